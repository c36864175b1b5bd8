"""Applies the typed steps of a remedy, in their order.

Nothing is deleted. A replaced file is renamed first, and an undo renames it back. If one step needs a person, such as
one with the credentials of a tenant, the whole remedy is refused.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, cast

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.nodes.copy_marker import CopyMarker
from symphony_doctor.changes.nodes.owners import former_owners, restore_owners
from symphony_doctor.changes.nodes.shell import NodeFailed
from symphony_doctor.changes.repairs.actions._procedure_markers import (
    first_change_index,
    last_change_index,
    plan_markers,
    remove_markers,
    write_markers,
)
from symphony_doctor.changes.repairs.actions._procedure_preflight import require_feasible, require_reachable
from symphony_doctor.changes.repairs.actions._procedure_steps import (
    ExecutableStep,
    ReplacedPath,
    changed_node,
    compose_contents,
    execute_step,
    path_as_text,
    paths_to_replace,
    restore_paths,
    shell_of_node,
)
from symphony_doctor.changes.repairs.actions._procedure_turns import ProcedureTurn
from symphony_doctor.changes.repairs.actions._shared import split_names
from symphony_doctor.changes.repairs.step_io import StepHarmful, StepIO
from symphony_doctor.changes.session.session import GateRefused
from symphony_doctor.common.errors import DoctorError
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.action import (
    PROCEDURE,
    REBUILDS,
    Action,
    ActionIO,
    ActionStep,
    Refusal,
    RepairFailed,
    RepairRefused,
)
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, doctor_command
from symphony_doctor.model.finding import Remedy, Risk
from symphony_doctor.model.lookup import by_key, node_of
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.steps import (
    AnyStep,
    BackupLocation,
    ChangeOwner,
    CopyConfiguration,
    CopyFiles,
    DeriveConfiguration,
    Edit,
    Goal,
    MakeDirectory,
    Move,
    MoveAside,
    MoveTorn,
    OkToStop,
    Pause,
    Restart,
    Start,
    Stop,
    Verbatim,
    Wait,
)
from symphony_doctor.model.words import join_names, plural
from symphony_doctor.safety.client_service import could_restart
from symphony_doctor.safety.gate import Gate
from symphony_doctor.safety.only_copies import DataPlacement, OnlyCopy
from symphony_doctor.safety.prediction import Danger, PossibleLoss, PredictedLoss, Prediction
from symphony_doctor.safety.refusal import describe_risk
from symphony_doctor.safety.rejoining import expired_peers
from symphony_doctor.safety.server_files import ONLY_TESTED, untested_version_refusal, versions_in

_EDIT_OPERATIONS: Final = frozenset({"set", "unset", "add", "remove", "replace"})
_IN_STORE: Final = lazy_pattern(r"(?:^|/)jetstream/(?:A[A-Z2-7]{55}|[^/]+/(?:streams|_js_))(?:/|$)")
_ENDANGERED: Final = "endangered"
"""The parameter with the nodes that kept their data only because they were still running."""
_DANGERS_OF_FILES: Final = frozenset(
    {
        Danger.UNASSIGNED,
        Danger.STORE_CHANGE,
        Danger.STORE_GONE,
        Danger.RENAME,
        Danger.SECOND_COPY,
        Danger.UNFINISHED_COPY,
    }
)
"""The losses at a start that come back with a node's files. The others end when it stops leading, or lose no stream."""
_GOALS: Final = {
    Goal.UP.value: "the nodes are up",
    Goal.HEALTHY.value: "the nodes are healthy",
    Goal.CURRENT.value: "the nodes are healthy, and their replicas are in sync",
}
_NO_VERSION: Final = (
    f"no server responds, so the NATS version is unknown. {ONLY_TESTED}. If the log shows one of these, run the "
    "printed commands by hand"
)


class FormerOwners(Struct, frozen=True):
    """A directory whose entries a procedure gives to another user. The file ``kept`` lists their former owners."""

    node: str
    path: str
    kept: str


def _explain_stopped(nodes: Sequence[str]) -> str:
    """Return the message for nodes that the doctor leaves stopped, because a store may still be torn (damaged)."""
    if len(nodes) > 1:
        state = f"{join_names(nodes)} stay stopped, because a store may still be torn"
    else:
        state = f"{nodes[0]} stays stopped, because its store may still be torn"
    return f"{state}. {doctor_command('run')} shows the next step"


def is_repeatable(encoded_steps: str) -> bool:
    """Tell whether a new plan can continue a procedure, wherever it was interrupted. Its steps are given as JSON.

    That holds for the rebuild of one node, which leaves no step half done and moves nothing that it needs later. A
    rebuild is recognised by changing only one node, without a ``Move`` or a copy of a whole directory or configuration.
    """
    try:
        steps = _decode_steps(encoded_steps)
    except msgspec.DecodeError:
        return False
    for step in steps:
        copies_whole_directory = isinstance(step, CopyFiles) and not step.members
        if copies_whole_directory or isinstance(step, Move | CopyConfiguration):
            return False
    return len(_changed_nodes(steps)) == 1


def is_irreversible(encoded_steps: str) -> bool:
    """Tell whether a procedure replaces vanished stores, which an undo would empty again. Its steps are given as JSON.

    Such a procedure is recognised by moving damaged parts of a store aside, without being the rebuild of a single node
    (``is_repeatable``).
    """
    try:
        steps = _decode_steps(encoded_steps)
    except msgspec.DecodeError:
        return False
    return _moves_torn_parts(steps) and not is_repeatable(encoded_steps)


def can_be_undone(step: ActionStep, action: Action) -> bool:
    """Tell whether an applied step of any action has an undo. A procedure needs changed files for that."""
    if step.action != PROCEDURE:
        return action.undo is not None
    only_controls_nodes = not any(map(_changes_files, steps_in(step)))
    return not only_controls_nodes and not is_irreversible(step["steps"])


def _changed_nodes(steps: Iterable[ExecutableStep]) -> tuple[str, ...]:
    """Return the nodes that some steps change. A node that is only copied from keeps running, also during an undo."""
    unique_names = dict.fromkeys(changed_node(step) for step in steps)
    return tuple(name for name in unique_names if name)


def is_procedure(remedy: Remedy) -> bool:
    """Tell whether a remedy is a procedure: it names no action, and the doctor executes its steps.

    The steps must stop a node, or move, copy or create files or change their owner. Or they all just wait for certain
    checks to pass. Edits and restarts alone do not count.
    """
    steps = remedy.procedure
    if remedy.action is not None or not steps:
        return False
    if all(isinstance(step, Wait) and step.codes for step in steps):
        return True
    changing_types = (Stop, Move, MoveTorn, ChangeOwner, MakeDirectory, CopyFiles, CopyConfiguration)
    return any(isinstance(step, changing_types) for step in steps)


def parameters_of(remedy: Remedy) -> dict[str, str]:
    """Return the parameters with which the action ``PROCEDURE`` applies a remedy, above all its steps as JSON.

    If a step needs a person, the only parameter is ``refused``, with the reason. Steps that change nothing and that the
    doctor cannot execute, such as inspections, are omitted.
    """
    executable: list[ExecutableStep] = []
    for step in remedy.procedure:
        if reason := _why_by_hand(step):
            return {"refused": reason}
        if isinstance(step, ExecutableStep):
            # drop the printed heading and the list of discarded replicas, which the execution does not need
            executable.append(replace(step, heading="", discards=None))
    try:
        steps = msgspec.json.encode(executable).decode()
    except UnicodeEncodeError:
        return {"refused": "a file name is not valid UTF-8. Do this by hand"}
    return {"title": remedy.title, "risk": remedy.risk, "steps": steps, REBUILDS: remedy.rebuilds}


def _why_by_hand(step: AnyStep) -> str:
    """Return why the doctor cannot execute a step of a remedy; empty if it can, or may skip the step."""
    if isinstance(step, OkToStop):
        # the safety check before a stop; its refusal is empty if the stop is safe
        return step.refusal
    if isinstance(step, Edit) and (step.change is None or step.change.operation not in _EDIT_OPERATIONS):
        return f"edit {' and '.join(step.files)} by hand"
    if isinstance(step, Verbatim):
        return _why_command_by_hand(step)
    if isinstance(step, ExecutableStep) or step.only_reads:
        return ""
    return f"do this by hand: {step.heading}" if step.heading else "one of its commands needs a person"


def _why_command_by_hand(step: Verbatim) -> str:
    """Return why the doctor does not run a free-form command; empty if it has no arguments, and so is a comment."""
    command = step.command
    if command.withheld:
        return command.withheld  # the reason why the command cannot even be shown
    return "the doctor does not run its commands. Run them by hand" if command.arguments else ""


def steps_in(step: ActionStep) -> tuple[ExecutableStep, ...]:
    """Return the typed steps of a planned step; none unless it is a procedure."""
    return _decode_steps(step["steps"]) if step.action == PROCEDURE else ()


def _decode_steps(text: str) -> tuple[ExecutableStep, ...]:
    return msgspec.json.decode(text, type=tuple[ExecutableStep, ...])


def _plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan one step of `fix` that executes all typed steps of a procedure, which ``parameters`` has as JSON.

    The step is destructive if its stops lose the only replica of some data. The user must then confirm it with the
    name of its first node.
    """
    if "steps" not in parameters:
        return Refusal(parameters.get("refused", "the remedy has no steps"))
    steps = _decode_steps(parameters["steps"])
    if reason := _why_refused(steps, cluster):
        return Refusal(reason)

    losses = _losses_in_memory(steps, cluster)
    loses_only_copy = any(isinstance(loss, OnlyCopy) for loss in losses)
    risk = Risk.DESTRUCTIVE if loses_only_copy else Risk(parameters["risk"])
    changes = _describe_changes(steps, losses)
    nodes = _changed_nodes(steps)
    return (
        ActionStep(
            action=PROCEDURE,
            parameters=_step_parameters(parameters, nodes, cluster),
            title=parameters["title"],
            where=", ".join(nodes) or "the cluster",
            changes=changes,
            risk=risk,
            confirm=nodes[0] if risk is Risk.DESTRUCTIVE else "",
        ),
    )


def _losses_in_memory(steps: Sequence[ExecutableStep], cluster: Cluster) -> tuple[OnlyCopy | PossibleLoss, ...]:
    """Return the data in memory that is lost, or may be, when the ``steps`` stop and start their nodes in order."""
    operations = [(step.operation, step.node) for step in steps if step.operation and step.node]
    return DataPlacement(cluster).lost_in_turn(operations)


def _describe_changes(steps: Sequence[ExecutableStep], losses: Iterable[OnlyCopy | PossibleLoss]) -> tuple[str, ...]:
    """Return the lines of a procedure in the plan: what each step does on which node, and then what is lost."""
    lines: list[str] = []
    for step in steps:
        prefix = f"{step.node}: " if step.node else ""
        lines.extend(prefix + line for line in _describe_step(step))
    lines.extend(f"loses {loss.words}" if isinstance(loss, OnlyCopy) else describe_risk(loss) for loss in losses)
    return tuple(lines)


def _step_parameters(
    remedy_parameters: Mapping[str, str], nodes: Sequence[str], cluster: Cluster
) -> tuple[tuple[str, str], ...]:
    """Return the parameters of the step for a procedure that changes ``nodes``.

    Besides the typed steps, they record what a rollback or an undo must know: which of the nodes run now, and which
    of those could lose data if they started again with their present files.
    """
    running = [node.name for node in cluster.nodes if node.is_up and node.name in nodes]
    parameters = [("nodes", ",".join(nodes)), ("running", ",".join(running)), ("steps", remedy_parameters["steps"])]
    if endangered := _endangered_by_start(running, cluster):
        parameters.append((_ENDANGERED, ",".join(endangered)))
    if remedy_parameters.get(REBUILDS):
        parameters.append((REBUILDS, remedy_parameters[REBUILDS]))
    return tuple(parameters)


def _endangered_by_start(names: Sequence[str], cluster: Cluster) -> list[str]:
    """Return those of the running nodes ``names`` that would lose data if they started with their present files."""
    prediction = Prediction(cluster)
    other_server_names = {node.peer_name for node in cluster.nodes if node.name not in names}
    endangered = []
    for name in names:
        # under another node's name, it would accept writes to that node's streams
        shares_server_name = node_of(cluster, name).peer_name in other_server_names
        risks = prediction.forecast(Operation.RESTART, [name]).risks
        # A ``PredictedLoss`` is certain, and counts only if the node's files cause it, as with a changed store_dir. Any
        # other risk is a loss that cannot be ruled out, and always counts.
        has_risk_in_files = any(
            not isinstance(risk, PredictedLoss) or risk.danger in _DANGERS_OF_FILES for risk in risks
        )
        if shares_server_name or has_risk_in_files:
            endangered.append(name)
    return endangered


def _endangered_nodes(step: ActionStep) -> Sequence[str]:
    """Return the nodes that must not start after a step's files are restored."""
    return split_names(dict(step.parameters).get(_ENDANGERED, ""))


def _without_undisturbed(names: Sequence[str], step: ActionStep) -> list[str]:
    """Return those of the nodes ``names`` that a rollback or an undo of a procedure may stop.

    If the procedure only derived configuration files, the servers that kept running are omitted. Their old files were
    damaged, and may prevent a start.
    """
    only_derives_files = all(isinstance(part, DeriveConfiguration | Wait) for part in _decode_steps(step["steps"]))
    if not only_derives_files:
        return list(names)
    return [name for name in names if name not in split_names(step["running"])]


def _explain_endangered(nodes: Sequence[str]) -> str:
    """Return the message for nodes that the doctor leaves stopped, because a start would lose data."""
    verb = "stay" if len(nodes) > 1 else "stays"
    state = f"{join_names(nodes)} {verb} stopped, because a start with the restored files can lose data"
    return f"{state}. {doctor_command('run')} shows the next step"


def _why_refused(steps: Sequence[ExecutableStep], cluster: Cluster) -> str:
    """Return why the steps of a procedure must not run; empty if they may.

    They must not name an unknown node. If they stop just one node, that must be able to rejoin the others. And they may
    change parts of a store only for NATS versions whose file layout the doctor was tested with.
    """
    return (
        _refuse_unknown_node(steps, cluster)
        or _refuse_stop_without_return(steps, cluster)
        or _refuse_untested_store_change(steps, cluster)
    )


def _refuse_unknown_node(steps: Sequence[ExecutableStep], cluster: Cluster) -> str:
    """Return a refusal if a step names a node that the cluster does not have; otherwise an empty string."""
    step_nodes = [step.node for step in steps]
    for name in (*_changed_nodes(steps), *step_nodes):
        if name and cluster.node(name) is None:
            return f"{name} is not a node of the cluster"
    return ""


def _refuse_stop_without_return(steps: Sequence[ExecutableStep], cluster: Cluster) -> str:
    """Return a refusal if the steps stop a single running node whose peers have expired route certificates.

    Its open routes still work, but it would reject these peers after its start. Otherwise return an empty string.
    """
    stopped_nodes = {step.node for step in steps if isinstance(step, Stop | Restart)}
    for node in cluster.nodes:
        is_stopped_alone = stopped_nodes == {node.name} and node.is_up
        if is_stopped_alone and (reason := expired_peers(cluster, node)):
            return f"{node.name} could not rejoin, because {reason}. Renew these first"
    return ""


def _refuse_untested_store_change(steps: Sequence[ExecutableStep], cluster: Cluster) -> str:
    """Return a refusal if the steps change parts of a store, and the NATS version is unknown or untested."""
    if not any(_changes_part_of_store(step) for step in steps):
        return ""
    versions = versions_in(cluster)
    return untested_version_refusal(versions) if versions else _NO_VERSION


def _changes_part_of_store(step: ExecutableStep) -> bool:
    """Tell whether a step relies on the layout of a store. To move or copy a whole store does not."""
    if isinstance(step, MoveTorn):
        return True
    if isinstance(step, CopyFiles):
        # without members, the target directory itself is written
        members = step.members or ("",)
        paths = [f"{path_as_text(step.target)}/{member}" for member in members]
    elif isinstance(step, Move):
        paths = [path_as_text(step.path), path_as_text(step.target)]
    else:
        return False
    return any(_IN_STORE.search(path) for path in paths)


def _describe_step(step: ExecutableStep) -> Iterator[str]:
    """Yield the lines that describe a step in the plan."""
    if isinstance(step, Stop | Start | Restart):
        verb = "start" if isinstance(step, Start) else step.operation
        yield f"{verb} Symphony"
    elif isinstance(step, Move | MoveTorn | ChangeOwner | CopyFiles):
        yield _describe_file_step(step)
    elif isinstance(step, CopyConfiguration | DeriveConfiguration | Edit):
        yield from _describe_configuration_step(step)
    elif isinstance(step, Wait):
        yield f"wait up to {plural(step.minutes, 'minute')} until {_GOALS.get(step.codes, 'the problem is gone')}"
    elif isinstance(step, Pause):
        yield f"wait {step.seconds} s"


def _describe_file_step(step: Move | MoveTorn | ChangeOwner | CopyFiles) -> str:
    """Return the line of the plan for a step that moves or copies files, or changes their owner."""
    if isinstance(step, Move):
        destination = "aside" if isinstance(step.target, BackupLocation) else f"to {step.target}"
        return f"move {step.path} {destination}"
    if isinstance(step, MoveTorn):
        parts = plural(len(step.parts), "torn part")
        return f"move what is left of {parts} of {step.store} aside"
    if isinstance(step, ChangeOwner):
        content = " and its content" if step.is_tree else ""
        return f"give {step.path}{content} to user {step.user}"
    return _describe_copy(step)


def _describe_configuration_step(step: CopyConfiguration | DeriveConfiguration | Edit) -> Iterator[str]:
    """Yield the lines of the plan for a step that writes a node's configuration files."""
    if isinstance(step, CopyConfiguration):
        yield f"copy symphony.config and nats.config from {step.source}, but keep its own name and addresses"
        yield "if nats.config names shared TLS files that are missing, copy these too"
    elif isinstance(step, DeriveConfiguration):
        if not step.files:
            yield "repair the TLS files, and keep the old ones beside them"
        for damaged in step.files:
            yield f"derive {damaged.file} from {join_names(damaged.sources)}"
    elif step.change:
        yield f"{step.files[0]}: {step.change.operation} {step.change.key} {step.change.value}"


def _describe_copy(step: CopyFiles) -> str:
    """Describe a copy of files for the plan. Name the members of the directory unless all of them are copied."""
    copies_everything = step.members in {(), (".",)}
    members = "" if copies_everything else f"{', '.join(step.members)} in "
    return f"copy {members}{_describe_path(step.path)} to {_describe_path(step.target)} on {step.to}"


def _describe_path(path: str | BackupLocation) -> str:
    return f"a backup of {path.base}{path.below}" if isinstance(path, BackupLocation) else path


async def _apply(procedure_step: ActionStep, action_io: ActionIO) -> str:
    """Compose the files of a procedure, write the state for its undo to the journal, and execute its steps.

    After a failure, the files of the nodes that it has stopped are restored, unless one of them has run with its new
    files. If the procedure moves damaged ("torn") parts of a store aside, the stopped nodes stay down.
    """
    steps = _decode_steps(procedure_step["steps"])
    if all(isinstance(step, Wait) for step in steps):
        return await _wait_for_self_repair(steps, action_io)

    # compose all files first, so that an error comes before any change
    files_of_steps = await compose_contents(steps, action_io)
    step_io = cast("StepIO", action_io)
    cluster = step_io.cluster
    await require_feasible(steps, action_io, cluster)

    markers = await plan_markers(steps, action_io)
    replaced = await paths_to_replace(steps, files_of_steps, action_io)
    await _write_undo_record(procedure_step, steps, replaced, markers, action_io)

    # the rebuild of one node waits only for that node's health; otherwise this is empty, for the whole cluster
    awaited_node = _node_to_await(procedure_step)
    # ``turn`` tracks the nodes that the steps have stopped and started, for the handling of a failure
    turn = ProcedureTurn()
    # A marker file keeps a node from being started while it gets a copy of a store. It is written before the first
    # step that changes the node, and removed after the last one.
    markers_to_write = by_key((first_change_index(steps, cluster.node(marker.node)), marker) for marker in markers)
    markers_to_remove = by_key((last_change_index(steps, marker.node), marker) for marker in markers)
    done_count = 0
    try:
        for index, (step, files) in enumerate(zip(steps, files_of_steps, strict=True)):
            await write_markers(markers_to_write.get(index, ()), action_io)
            turn.begin(step)
            await execute_step(step, files, action_io, awaited_node)
            await remove_markers(markers_to_remove.get(index, ()), action_io)
            turn.end(step)
            done_count += 1
            if isinstance(step, Wait):
                await _require_moved_stores_in_use(steps[:done_count], action_io)
    except (DoctorError, StepHarmful) as error:
        running = [name for name in procedure_step.stops if node_of(cluster, name).is_up]
        # a node that ran with its former files does not start with the new ones
        has_failed_start = any(name in running and step_io.has_failed_to_start(name) for name in turn.started)
        failure = StepHarmful if has_failed_start or isinstance(error, StepHarmful) else RepairFailed
        if _must_keep_new_files(turn, error, procedure_step, step_io, cluster):
            # the runner may start the other nodes, whose files are complete
            step_io.leave_stopped(_changed_nodes(part for part in steps[done_count:] if _changes_files(part)))
            # if a node ran before, the runner decides what goes back
            advice = "" if running else f". {doctor_command('fix undo', action_io.mark)} restores all files"
            raise failure(f"{error}{advice}") from None
        try:
            if _must_stay_stopped(turn, steps):
                raise RepairFailed(f"{error}. {_explain_stopped(turn.stopped)}") from None
            message = await _roll_back(error, procedure_step, replaced, action_io, turn=turn, markers=markers)
        finally:
            # a node that the rollback has not started must not run
            step_io.leave_stopped(turn.nodes)
        raise failure(message) from None
    return _describe_result(steps, replaced)


def _changes_files(step: ExecutableStep) -> bool:
    return not isinstance(step, Stop | Start | Restart | Wait | Pause)


async def _require_moved_stores_in_use(done_steps: Iterable[ExecutableStep], action_io: ActionIO) -> None:
    """Raise ``StepHarmful`` if a server has made a new store where the steps have moved its own away.

    Symphony can override store_dir. Such a server fetches its replicas again and looks healthy, so the procedure would
    take the stores of all further nodes too.
    """
    vacated_stores: dict[tuple[str, str], str] = {}
    for step in done_steps:
        if isinstance(step, Move) and isinstance(step.target, str):
            vacated_stores.pop((changed_node(step), step.target), None)
            if posixpath.basename(step.path) == "jetstream":
                vacated_stores[changed_node(step), step.path] = step.target
    for (name, path), target in vacated_stores.items():
        shell = shell_of_node(action_io, name)
        if any(map(is_account_key, await shell.names(shell.path(path)))):
            raise StepHarmful(f"{name} does not use its store in {target}, and has made a new one in {path}")


async def _wait_for_self_repair(waits: Iterable[ExecutableStep], action_io: ActionIO) -> str:
    """Execute a procedure that only waits, and return its result. It changes nothing, so it needs no undo record."""
    for step in waits:
        await execute_step(step, {}, action_io)
    return "the servers repaired it by themselves"


def _must_keep_new_files(
    turn: ProcedureTurn, error: Exception, step: ActionStep, step_io: StepIO, before: Cluster
) -> bool:
    """Tell whether a failed procedure must leave its new files in place, instead of restoring the former ones.

    Before any start, the former files can be restored. After a start, a node may have run with its new files.
    """
    return turn.has_started and not _can_go_back(turn, error, step, step_io, before)


def _must_stay_stopped(turn: ProcedureTurn, steps: Iterable[ExecutableStep]) -> bool:
    """Tell whether a failed procedure must leave nodes stopped, because their stores may still have damaged parts."""
    return bool(turn.stopped) and _moves_torn_parts(steps)


async def _write_undo_record(
    procedure_step: ActionStep,
    steps: Sequence[ExecutableStep],
    replaced: Sequence[ReplacedPath],
    markers: Sequence[CopyMarker],
    action_io: ActionIO,
) -> None:
    """Save the present owners of files whose owner will change, and write all that an undo needs to the journal."""
    nodes = split_names(procedure_step["nodes"])
    running = split_names(procedure_step["running"])
    owners = [await _record_owners(step, action_io) for step in steps if isinstance(step, ChangeOwner)]
    before = {"replaced": replaced, "owners": owners, "nodes": nodes, "running": running, "markers": markers}
    action_io.began(msgspec.to_builtins(before))


def _node_to_await(procedure_step: ActionStep) -> str:
    """Return the one node whose health a procedure waits for, or an empty string if it waits for the whole cluster.

    A repeatable procedure is the rebuild of one node. It waits only for that node, because another may need a repair
    too.
    """
    nodes = split_names(procedure_step["nodes"])
    return nodes[0] if is_repeatable(procedure_step["steps"]) else ""


def _can_go_back(turn: ProcedureTurn, error: Exception, step: ActionStep, step_io: StepIO, before: Cluster) -> bool:
    """Tell whether a failed procedure may restore the files of its last stopped nodes, although it has tried a start.

    A procedure stops and starts its nodes in turns, and ``turn`` is the one that failed. None of its nodes may have
    run with its new files. They must be able to run again as they did ``before`` the procedure.
    """
    if not turn.stopped or not turn.is_independent:
        return False  # no node is left to restore, or one has already run with new files in an earlier turn
    if _moves_torn_parts(_decode_steps(step["steps"])):
        return False  # the damaged parts of a store must never be put back
    if _may_have_run(_launched_nodes(turn, error), step_io, before.majority):
        return False
    if not turn.started:
        return True  # only earlier turns have started nodes
    endangered = _endangered_nodes(step)
    return all(name not in endangered and could_restart(before, node_of(before, name)) for name in turn.nodes)


def _launched_nodes(turn: ProcedureTurn, error: Exception) -> list[str]:
    """Return the nodes for which a failed turn has launched a process. A start that the gate refused launched none."""
    was_start_refused = isinstance(error, GateRefused) and turn.starting in turn.stopped
    refused_nodes = [turn.starting] if was_start_refused else []
    return [name for name in turn.started if name not in refused_nodes]


def _may_have_run(launched_nodes: list[str], step_io: StepIO, majority: int) -> bool:
    """Tell whether one of the launched nodes may have run, so that its new files can hold new data."""
    if len(launched_nodes) >= majority:
        return True  # even if all have failed by now, a majority can have acknowledged writes before that
    return not all(step_io.has_failed_to_start(name) for name in launched_nodes)


async def _roll_back(
    error: Exception,
    step: ActionStep,
    replaced: Sequence[ReplacedPath],
    action_io: ActionIO,
    *,
    turn: ProcedureTurn,
    markers: Sequence[CopyMarker],
) -> str:
    """Restore the ``replaced`` paths after a procedure has failed with ``error``, and return the message for the user.

    A procedure can stop and start its nodes in several turns. The nodes of finished turns keep their new files, and
    only those of the last ``turn`` are restored. Nodes that ran before the procedure start again, unless that loses
    data.
    """
    if turn.finished:
        replaced = [entry for entry in replaced if entry.node in turn.nodes]
        markers = [marker for marker in markers if marker.node in turn.nodes]
    if not replaced and not turn.stopped:
        return str(error)  # nothing was changed

    # a node whose turn has not come keeps running
    to_stop = _without_undisturbed(turn.nodes, step)
    formerly_running = [name for name in split_names(step["running"]) if name in to_stop]
    endangered = [name for name in formerly_running if name in _endangered_nodes(step)]
    to_start = [name for name in formerly_running if name not in endangered]
    await _restore_files(replaced, markers, action_io, stop=to_stop, start=to_start)
    return _describe_rollback(error, replaced, turn, endangered)


def _describe_rollback(
    error: Exception, replaced: Sequence[ReplacedPath], turn: ProcedureTurn, endangered: list[str]
) -> str:
    """Return the message after a rollback: the error, whose files were restored, and which nodes stay stopped."""
    messages = [str(error)]
    if replaced and turn.finished:
        messages.append(f"the files of {join_names(turn.nodes)} were restored")
    elif replaced:
        messages.append("all files were restored")
    if endangered:
        messages.append(_explain_endangered(endangered))
    return "; ".join(messages)


async def _restore_files(
    replaced: Sequence[ReplacedPath],
    markers: Sequence[CopyMarker],
    action_io: ActionIO,
    *,
    stop: Sequence[str],
    start: Sequence[str],
) -> None:
    """Stop the nodes in ``stop``, restore the ``replaced`` paths, and start the nodes in ``start``.

    Meanwhile, the ``markers`` of an unfinished copy keep other commands from starting the nodes whose stores change. A
    marker that an earlier copy has left stays, and its node is not started.
    """
    await restore_paths((), action_io, stop=stop, start=())
    for marker in markers:
        # a full disk may be the cause of the rollback, and must not prevent it
        with suppress(NodeFailed):
            await write_markers((marker,), action_io)
    await restore_paths(replaced, action_io, stop=(), start=())
    own_markers = [marker for marker in markers if not marker.is_inherited]
    await remove_markers(own_markers, action_io)
    nodes_with_marker = {marker.node for marker in markers if marker.is_inherited}
    startable_nodes = [name for name in start if name not in nodes_with_marker]
    await restore_paths((), action_io, stop=(), start=startable_nodes)


def _describe_result(steps: Sequence[ExecutableStep], replaced: Sequence[ReplacedPath]) -> str:
    """Return the message for a procedure that has succeeded: the steps that ran, each kind once with its nodes."""
    nodes_by_effect = by_key((_effect_of(step), changed_node(step)) for step in steps)
    results = [f"{effect} {join_names(dict.fromkeys(nodes))}" for effect, nodes in nodes_by_effect.items() if effect]
    if not all(entry.is_new for entry in replaced):
        results.append("the old content is kept")
    return "; ".join(results)


def _effect_of(step: ExecutableStep) -> str:  # noqa: C901 - one case for each type
    """Return what an executed step has done, as the words before its node's name: "stopped" for "stopped node2".

    Return an empty text for a step that the result does not mention, such as a wait.
    """
    match step:
        case Stop():
            return "stopped"
        case Start():
            return "started"
        case Restart():
            return "restarted"
        case MoveAside():
            return f"moved {_short_name_of(step.path)} aside on"
        case Move():
            return f"moved {_short_name_of(step.path)} on"
        case MoveTorn():
            return "moved the torn parts of the store aside on"
        case ChangeOwner():
            return f"set the owner of {_short_name_of(step.path)} on"
        case CopyFiles():
            return _effect_of_copy(step)
        case CopyConfiguration():
            return f"copied the configuration from {step.source} to"
        case DeriveConfiguration():
            return f"derived {join_names(step.names)} on"
        case Edit() if step.change:
            return f"changed {step.change.key} in {step.files[0]} on"
        case _:
            return ""


def _effect_of_copy(step: CopyFiles) -> str:
    """Return what a copy has done, as the words before the name of the node that received it."""
    copies_everything = step.members in {(), (".",)}
    content = _short_name_of(path_as_text(step.path)) if copies_everything else "directories"
    return f"copied {content} on" if step.node == step.to else f"copied {content} from {step.node} to"


def _short_name_of(path: str) -> str:
    """Return a path's name for a message. Store files and JWTs, which can be thousands, get a collective name."""
    if _IN_STORE.search(path):
        return "parts of the store"
    return "account JWTs" if path.endswith(".jwt") else posixpath.basename(path)


def _moves_torn_parts(steps: Iterable[ExecutableStep]) -> bool:
    """Tell whether any step moves damaged files or directories out of a JetStream store."""
    return any(isinstance(step, MoveTorn) for step in steps)


async def _record_owners(step: ChangeOwner, action_io: ActionIO) -> FormerOwners:
    """Store the present owners of the entries that a step will change next to the journal, for the undo."""
    name = step.node or ""
    node = action_io.node(name)
    path = node.path(step.path)
    listing = await former_owners(node, step)
    return FormerOwners(name, path, kept=action_io.keep(listing))


def left_stopped_by_undo(step: ActionStep, before: Mapping[str, Any]) -> list[str]:
    """Return the nodes that are stopped after the undo of a procedure. ``before`` is the state in its journal entry.

    If the procedure has replaced files, these are the nodes that did not run before it, and those that would lose data
    by a start with their former files. If it has also moved damaged ("torn") parts of a store aside, all nodes that the
    undo stops stay stopped. If it has only changed the owners of files, its nodes stop only if none of them ran before.
    """
    if not before["replaced"]:
        # nodes that were down with the former owners of their files cannot run with these again
        was_down_for_owners = before.get("owners") and not before["running"]
        return list(before["nodes"]) if was_down_for_owners else []
    # this omits the running servers for which the procedure has only derived configuration files
    stopping = _without_undisturbed(before["nodes"], step)
    if _moves_torn_parts(_decode_steps(step["steps"])):
        return stopping
    return [name for name in stopping if name not in before["running"] or name in _endangered_nodes(step)]


def _require_quorum_afterwards(left_stopped: Sequence[str], cluster: Cluster) -> None:
    """Raise ``RepairRefused`` if the cluster has a quorum, and an undo would end it."""
    running = {node.name for node in cluster.nodes if node.is_up}
    stopping = sorted(running.intersection(left_stopped))
    leaves_minority = len(running) - len(stopping) < cluster.majority
    if stopping and leaves_minority and Gate(cluster).has_quorum:
        raise RepairRefused(
            f"{join_names(stopping)} could not run with the former files, so the cluster would lose its quorum. "
            f"Nothing was changed. If a fault is left, {doctor_command('run')} shows its repair"
        )


async def _undo(step: ActionStep, before: Mapping[str, Any], action_io: ActionIO) -> str:
    """Restore the paths and the file owners that a procedure has changed, from its journal record ``before``.

    Damaged ("torn") parts that it has moved out of a store never come back. If files of such a node are restored, the
    node stays stopped. So does a node that would lose data by a start with its restored files.

    Raises ``RepairRefused`` before any change if there is nothing to undo, if nodes would start with empty stores, or
    if the nodes that stay stopped would cost the quorum.
    """
    replaced = msgspec.convert(before["replaced"], type=tuple[ReplacedPath, ...])
    owners = msgspec.convert(before.get("owners", ()), type=tuple[FormerOwners, ...])
    had_torn_store = _moves_torn_parts(_decode_steps(step["steps"]))
    if is_irreversible(step["steps"]):
        raise RepairRefused("an undo would start these nodes with empty stores, which can outvote the data")
    if not (replaced or owners or had_torn_store):
        raise RepairRefused("nothing to undo: no file was replaced")

    nodes = before["nodes"]
    left_stopped = left_stopped_by_undo(step, before)
    _require_quorum_afterwards(left_stopped, cast("StepIO", action_io).cluster)
    await require_reachable(nodes, action_io)
    action_io.began(before)
    # marker files keep other commands from starting a node while its store is being replaced
    markers = msgspec.convert(before.get("markers", ()), type=tuple[CopyMarker, ...])
    if replaced:
        stopping = _without_undisturbed(nodes, step)
        starting = [name for name in stopping if name not in left_stopped]
        await _restore_files(replaced, markers, action_io, stop=stopping, start=starting)
    else:
        # there is no path to restore, so only stop the nodes that cannot run with the former owners
        await restore_paths((), action_io, stop=left_stopped, start=())
    await _restore_former_owners(owners, action_io)
    return _describe_undo(step, nodes, replaced, owners, had_torn_store=had_torn_store)


async def _restore_former_owners(owners: Sequence[FormerOwners], action_io: ActionIO) -> None:
    """Give the files of each directory back to their former owners, the last changed directory first."""
    for directory in reversed(owners):
        node = action_io.node(directory.node)
        owner_listing = await action_io.read(directory.kept)
        await restore_owners(node, directory.path, owner_listing or b"")


def _describe_undo(
    step: ActionStep,
    nodes: list[str],
    replaced: Sequence[ReplacedPath],
    owners: Sequence[FormerOwners],
    *,
    had_torn_store: bool,
) -> str:
    """Return the message after the undo of a procedure: what was restored on ``nodes``, and which stay stopped.

    ``had_torn_store`` means that the procedure moved damaged parts of a store aside, which an undo does not put back.
    """
    messages = []
    if replaced:
        messages.append(f"restored {plural(len(replaced), 'path')} on {', '.join(nodes)}")
        stopped = _without_undisturbed(nodes, step)
        endangered = [name for name in _endangered_nodes(step) if name in stopped]
        if endangered and not had_torn_store:
            messages.append(_explain_endangered(endangered))
    if owners:
        messages.append(f"restored the former owners on {', '.join(nodes)}")
    if had_torn_store:
        messages.append("the torn parts of the store stay aside, because a server could lead with them")
        if replaced:
            messages.append(_explain_stopped(nodes))
    return "; ".join(messages)


procedure = Action(
    name=PROCEDURE,
    title="Stop nodes, replace files or directories, and start the nodes again",
    plan=_plan,
    apply=_apply,
    undo=_undo,
    needs_quorum=False,
    repairs_identity=True,
    reveals_faults=True,
    stops_are_gated=True,
    undo_stops_all_nodes=True,
)
