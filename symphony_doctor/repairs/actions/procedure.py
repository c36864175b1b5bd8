"""Applies the typed steps of a remedy, in their order.

Nothing is deleted. A replaced file is renamed first, and an undo renames it back. If one step needs a person, such as
one with the credentials of a tenant, the whole remedy is refused.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.session import GateRefused
from symphony_doctor.errors import DoctorError
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.action import (
    PROCEDURE,
    REBUILDS,
    Action,
    ActionIO,
    Refusal,
    RepairFailed,
    RepairRefused,
    Step,
)
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.finding import Remedy, Risk
from symphony_doctor.model.steps import (
    AnyStep,
    ChangeOwner,
    CopyConfiguration,
    CopyFiles,
    DeriveConfiguration,
    Edit,
    MakeDirectory,
    Move,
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
from symphony_doctor.repairs.actions._owners import former_owners, restore_owners
from symphony_doctor.repairs.actions._procedure_steps import (
    Executable,
    Replaced,
    compose_contents,
    execute_step,
    marked_path,
    paths_to_replace,
    restore_paths,
)
from symphony_doctor.safety.only_copies import Holdings, OnlyCopy
from symphony_doctor.safety.refusal import danger_words
from symphony_doctor.safety.server_files import ONLY_TESTED, untested, versions_in

_EDITS: Final = frozenset({"set", "unset", "add", "remove", "replace"})
_IN_STORE: Final = lazy_pattern(r"(?:^|/)jetstream/(?:A[A-Z2-7]{55}|[^/]+/(?:streams|_js_))(?:/|$)")
_NO_VERSION: Final = (
    f"no server responds, so the NATS version is unknown. {ONLY_TESTED}. If the log shows one of these, run the "
    "printed commands by hand"
)


class FormerOwners(Struct, frozen=True):
    """A directory whose entries a procedure gives to another user. The file ``kept`` lists their former owners."""

    node: str
    path: str
    kept: str


def _stays_down(nodes: Sequence[str]) -> str:
    state = f"{nodes[0]} stays stopped, because its store may still be torn"
    if len(nodes) > 1:
        state = f"{join_names(nodes)} stay stopped, because a store may still be torn"
    return f"{state}. {doctor_command('run')} shows the next step"


def is_repeatable(steps: str) -> bool:
    """Tell whether a new plan continues the encoded steps of a procedure, wherever they were interrupted.

    That holds for the rebuild of one node, which leaves no step half done and moves nothing that it needs later.
    """
    try:
        every = _decoded(steps)
    except msgspec.DecodeError:
        return False
    copies = [step for step in every if isinstance(step, CopyFiles)]
    is_adding = all(step.members for step in copies)
    return (
        is_adding and len(_nodes(every)) == 1 and not any(isinstance(step, Move | CopyConfiguration) for step in every)
    )


def is_irreversible(steps: str) -> bool:
    """Tell whether the encoded steps of a procedure replace vanished stores, which an undo would empty again."""
    try:
        return _moves_torn_parts(_decoded(steps)) and not is_repeatable(steps)
    except msgspec.DecodeError:
        return False


def _nodes(steps: Iterable[Executable]) -> tuple[str, ...]:
    """Return the nodes that some steps change. A node that is only copied from keeps running, also during an undo."""
    names = (step.to if isinstance(step, CopyFiles) else step.node for step in steps)
    return tuple(dict.fromkeys(filter(None, names)))


def is_procedure(remedy: Remedy) -> bool:
    """Return whether a remedy without an action stops nodes or changes their files, or only waits for the servers."""
    steps = remedy.procedure
    if remedy.action is not None or not steps:
        return False
    return all(isinstance(each, Wait) and each.codes for each in steps) or any(
        isinstance(each, Stop | Move | MoveTorn | ChangeOwner | MakeDirectory | CopyFiles | CopyConfiguration)
        for each in steps
    )


def parameters_of(remedy: Remedy) -> dict[str, str]:
    """Return the parameters of the action for a remedy: its steps, or why a person must take them."""
    found: list[Executable] = []
    for step in remedy.procedure:
        if reason := _why_by_hand(step):
            return {"refused": reason}
        if isinstance(step, Executable):
            found.append(replace(step, heading="", discards=None))
    try:
        steps = msgspec.json.encode(found).decode()
    except UnicodeEncodeError:
        return {"refused": "a file name is not valid UTF-8. Do this by hand"}
    return {"title": remedy.title, "risk": remedy.risk, "steps": steps, REBUILDS: remedy.rebuilds}


def _why_by_hand(step: AnyStep) -> str:
    if isinstance(step, OkToStop):
        return step.refusal
    if isinstance(step, Edit) and (step.change is None or step.change.operation not in _EDITS):
        return f"edit {' and '.join(step.files)} by hand"
    if isinstance(step, Verbatim):
        command = step.command
        return command.withheld or (
            "the doctor does not run its commands. Run them by hand" if command.arguments else ""
        )
    if isinstance(step, Executable) or step.only_reads:
        return ""
    return f"do this by hand: {step.heading}" if step.heading else "one of its commands needs a person"


def steps_in(step: Step) -> tuple[Executable, ...]:
    """Return the typed steps of a planned step; none unless it is a procedure."""
    return _decoded(step["steps"]) if step.action == PROCEDURE else ()


def _decoded(text: str) -> tuple[Executable, ...]:
    return msgspec.json.decode(text, type=tuple[Executable, ...])


def _plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    if "steps" not in parameters:
        return Refusal(parameters.get("refused", "the remedy has no steps"))
    every = _decoded(parameters["steps"])
    nodes = _nodes(every)
    unknown = [name for name in (*nodes, *(each.node for each in every)) if name and cluster.node(name) is None]
    if unknown:
        return Refusal(f"{unknown[0]} is not a node of the cluster")
    if any(map(_changes_part_of_store, every)):
        versions = versions_in(cluster)
        if reason := untested(versions) if versions else _NO_VERSION:
            return Refusal(reason)
    running = [node.name for node in cluster.nodes if node.is_up]
    lost = Holdings(cluster).lost_in_turn((each.operation, each.node) for each in every if each.operation and each.node)
    risk = Risk.DESTRUCTIVE if any(isinstance(each, OnlyCopy) for each in lost) else Risk(parameters["risk"])
    costs = (f"loses {each.words}" if isinstance(each, OnlyCopy) else danger_words(each) for each in lost)
    return (
        Step(
            action=PROCEDURE,
            parameters=(
                ("nodes", ",".join(nodes)),
                ("running", ",".join(name for name in running if name in nodes)),
                ("steps", parameters["steps"]),
                *([(REBUILDS, parameters[REBUILDS])] if parameters.get(REBUILDS) else []),
            ),
            title=parameters["title"],
            where=", ".join(nodes) or "the cluster",
            changes=(
                *(f"{each.node}: {text}" if each.node else text for each in every for text in _words(each)),
                *costs,
            ),
            risk=risk,
            confirm=nodes[0] if risk is Risk.DESTRUCTIVE else "",
        ),
    )


def _changes_part_of_store(step: Executable) -> bool:
    """Tell whether a step relies on the layout of a store. To move or copy a whole store does not."""
    if isinstance(step, MoveTorn):
        return True
    if isinstance(step, CopyFiles):
        return any(_IN_STORE.search(f"{marked_path(step.target)}/{each}") for each in step.members or ("",))
    return isinstance(step, Move) and any(_IN_STORE.search(marked_path(each)) for each in (step.path, step.target))


def _words(step: Executable) -> Iterator[str]:  # noqa: C901 - one case for each type
    """Yield the description of a step for the plan."""
    if isinstance(step, Stop | Start | Restart):
        yield f"{'start' if isinstance(step, Start) else step.operation} Symphony"
    elif isinstance(step, Move):
        yield f"move {step.path} to {marked_path(step.target)}"
    elif isinstance(step, MoveTorn):
        yield f"move what is left of {plural(len(step.parts), 'torn part')} of {step.store} to {marked_path(step.target)}"
    elif isinstance(step, ChangeOwner):
        yield f"give {step.path}{' and its content' if step.is_tree else ''} to user {step.user}"
    elif isinstance(step, CopyFiles):
        what = f"{', '.join(step.members)} in " if step.members not in {(), (".",)} else ""
        yield f"copy {what}{marked_path(step.path)} to {marked_path(step.target)} on {step.to}"
    elif isinstance(step, CopyConfiguration):
        yield f"copy symphony.config and nats.config from {step.source}, but keep its own name and addresses"
    elif isinstance(step, DeriveConfiguration):
        yield from (f"derive {damaged.file} from {join_names(damaged.sources)}" for damaged in step.files)
    elif isinstance(step, Edit) and (change := step.change):
        yield f"{step.files[0]}: {change.operation} {change.key} {change.value}"
    elif isinstance(step, Wait):
        yield f"wait up to {step.minutes}m until {step.codes} finds no problem"
    elif isinstance(step, Pause):
        yield f"wait {step.seconds} s"


async def _apply(step: Step, action_io: ActionIO) -> str:
    every = _decoded(step["steps"])
    if all(isinstance(each, Wait) for each in every):
        for each in every:
            await execute_step(each, {}, action_io)
        return "the servers repaired it by themselves"
    # compose all files first, so that an error comes before any change
    contents = await compose_contents(every, action_io)
    replaced = await paths_to_replace(every, contents, action_io)
    nodes, running = (tuple(filter(None, step[name].split(","))) for name in ("nodes", "running"))
    owners = [await _record_owners(each, action_io) for each in every if isinstance(each, ChangeOwner)]
    before = {"replaced": replaced, "owners": owners, "nodes": nodes, "running": running}
    action_io.began(msgspec.to_builtins(before))
    # another node may need a repair of its own, which comes next
    awaited = nodes[0] if is_repeatable(step["steps"]) else ""
    has_started = False
    stopped = list[str]()
    try:
        for each, files in zip(every, contents, strict=True):
            has_started |= isinstance(each, Start | Restart)
            await execute_step(each, files, action_io, awaited)
            stopped += [each.node or ""] if isinstance(each, Stop) else []
    except DoctorError as error:
        if has_started:
            raise RepairFailed(f"{error}. {doctor_command('fix undo', action_io.mark)} restores all files") from None
        if isinstance(error, GateRefused):
            nodes, running = tuple(stopped), tuple(name for name in running if name in stopped)
        if stopped and _moves_torn_parts(every):
            raise RepairFailed(f"{error}. {_stays_down(stopped)}") from None
        if replaced or stopped:
            await restore_paths(replaced, nodes, running, action_io)
        raise RepairFailed(f"{error}; all files were restored" if replaced else str(error)) from None
    return _result(every, replaced)


def _result(steps: Sequence[Executable], replaced: Sequence[Replaced]) -> str:
    results = []
    if any(isinstance(step, ChangeOwner) for step in steps):
        results.append("corrected the owner of the data")
    if _moves_torn_parts(steps):
        results.append("the node copies its torn parts from the other nodes")
    if replaced or not results:
        results.append(f"replaced {plural(len(replaced), 'path')}; the old content is kept")
    return "; ".join(results)


def _moves_torn_parts(steps: Iterable[Executable]) -> bool:
    return any(isinstance(step, MoveTorn) for step in steps)


async def _record_owners(step: ChangeOwner, action_io: ActionIO) -> FormerOwners:
    name = step.node or ""
    node = action_io.node(name)
    return FormerOwners(name, node.path(step.path), action_io.keep(await former_owners(node, step)))


async def _undo(step: Step, before: Mapping[str, Any], action_io: ActionIO) -> str:
    replaced = msgspec.convert(before["replaced"], type=tuple[Replaced, ...])
    owners = msgspec.convert(before.get("owners", ()), type=tuple[FormerOwners, ...])
    is_refilled = is_repeatable(step["steps"]) and _moves_torn_parts(_decoded(step["steps"]))
    if is_irreversible(step["steps"]):
        raise RepairRefused("an undo would start these nodes with empty stores, which can outvote the data")
    if not replaced and not owners and not is_refilled:
        raise RepairRefused("nothing to undo: no file was replaced")
    action_io.began(before)
    nodes = before["nodes"]
    running = before["running"]
    results = []
    if replaced:
        await restore_paths(replaced, nodes, () if is_refilled else running, action_io)
        results.append(f"restored {plural(len(replaced), 'path')} on {', '.join(nodes)}")
    elif owners and not running:
        await restore_paths((), nodes, (), action_io)
    for former in reversed(owners):
        await restore_owners(action_io.node(former.node), former.path, await action_io.read(former.kept) or b"")
    if owners:
        results.append(f"restored the former owners on {', '.join(nodes)}")
    if is_refilled:
        results.append("the torn parts of the store stay aside, because a server could lead with them")
    if is_refilled and replaced:
        results.append(_stays_down(nodes))
    return "; ".join(results)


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
