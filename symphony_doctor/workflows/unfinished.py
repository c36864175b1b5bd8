"""Names the work of an interrupted command in a report, as long as some of it is left."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.changes.join.record import Phase, RecordFile
from symphony_doctor.changes.repairs.actions.procedure import is_irreversible, is_repeatable
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.journal import Journal, JournalEntry, last_entry_by_step
from symphony_doctor.changes.session.runner.record import RESUMABLE_SECONDS
from symphony_doctor.changes.session.unfinished_work import REMOVE_NODE, PlannedWork, current_work, left_down
from symphony_doctor.common.errors import InputError
from symphony_doctor.legacy.unmarked_copies import unmarked_copy_warning
from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.quorum import quorum_of
from symphony_doctor.model.report import CheckStatus, Report, UnfinishedCommand
from symphony_doctor.model.words import join_names
from symphony_doctor.remedies.containers import needs_second_pod, pod_of
from symphony_doctor.safety.recovery import still_runs
from symphony_doctor.safety.removal import find_node
from symphony_doctor.sources.request import Request


def with_unfinished(report: Report, cluster: Cluster, journal: Path) -> Report:
    """Add to a report the interrupted commands that the ``journal`` directory records.

    Calls that continue each other have the same job, and only the newest one with work left is listed.
    """
    newest_by_job: dict[tuple[str, str], UnfinishedCommand] = {}
    for work in current_work(cluster, journal):
        if work.command == "restart":
            unfinished = _describe_restart(work, cluster)
        elif work.command == "join":
            unfinished = _describe_join(work, journal)
        elif work.command == REMOVE_NODE:
            unfinished = _describe_removal(work, cluster)
        else:
            unfinished = _describe_fix(work, report, cluster, journal)
        if unfinished is not None:
            newest_by_job.setdefault((work.command, work.job), unfinished)
    return replace(report, unfinished=tuple(newest_by_job.values()))


def without_removed_nodes(request: Request, cluster: Cluster, journal: Path) -> Request:
    """Return the request without the directories of the nodes that an unfinished `remove-node` has removed as peers.

    Such a node must not count as down: every remedy would bring it back.
    """
    removed_places = set()
    for work in current_work(cluster, journal):
        node = find_node(cluster, work.job) if work.command == REMOVE_NODE else None
        if node is not None and _is_removed(node, work, cluster):
            removed_places.add(node.directory)
    remaining = tuple(directory for directory in request.directories if directory.place not in removed_places)
    # on the removed node itself, its directory is the only way to the others
    return replace(request, directories=remaining) if remaining and remaining != request.directories else request


def _is_removed(node: Node, work: PlannedWork, cluster: Cluster) -> bool:
    return node.name not in quorum_of(cluster).members and node.name in left_down(work, cluster)


def _describe_removal(work: PlannedWork, cluster: Cluster) -> UnfinishedCommand | None:
    """Describe how far an interrupted `remove-node` has come; ``None`` if the operator has kept the node after all."""
    node = find_node(cluster, work.job)
    down = left_down(work, cluster)
    if node is None or _is_removed(node, work, cluster):
        state = f"{work.job} has left the cluster. Never start it: it would delete its streams"
    elif node.name in down:
        state = f"{work.job} is stopped, and still a peer"
    elif cluster.observed_at - work.at < RESUMABLE_SECONDS:
        state = f"{work.job} is still a peer"
    else:
        return None
    if others := [name for name in down if node is None or name != node.name]:
        state += f". {_still_down_text(others)}"
    return _unfinished_command(work, state, work.arguments)


def _describe_restart(work: PlannedWork, cluster: Cluster) -> UnfinishedCommand | None:
    """Describe the nodes that an interrupted `restart` has left down or not reached; ``None`` without such nodes."""
    down = left_down(work, cluster)
    waiting = _not_restarted(work, cluster)
    states = []
    if down:
        states.append(_still_down_text(down))
    if waiting:
        verb = "were" if len(waiting) > 1 else "was"
        states.append(f"{join_names(waiting)} {verb} not restarted")
    return _unfinished_command(work, "; ".join(states), work.arguments) if states else None


def _describe_join(work: PlannedWork, journal: Path) -> UnfinishedCommand | None:
    """Describe how far an interrupted `join` has come; ``None`` if it was completed or undone since."""
    try:
        record = RecordFile(journal, work.job).load()
    except InputError:
        return None
    if record is None or record.phase in {Phase.COMPLETE, Phase.CONFIGURED_ONLY, Phase.WITHDRAWN}:
        return None
    return _unfinished_command(work, f'its last step was "{record.phase}"', work.arguments)


def _describe_fix(work: PlannedWork, report: Report, cluster: Cluster, journal: Path) -> UnfinishedCommand | None:
    """Describe the most urgent work that an interrupted `fix` has left undone; ``None`` if nothing remains.

    In order of urgency: nodes that are still down, findings that remain, nodes that still need their restart, and
    findings whose check was skipped in the ``report``.
    """
    # a `fix` that has started nodes can leave restore points behind, which count as its remaining findings
    work = _with_restore_points(work, report)
    down = left_down(work, cluster)
    if down:
        return _describe_stopped_nodes(work, down, cluster, journal)

    unrepaired = _unrepaired_codes(work, report)
    if unrepaired:
        verb = "are" if len(unrepaired) > 1 else "is"
        return _unfinished_command(work, f"{join_names(unrepaired)} {verb} not repaired", work.arguments)

    waiting = _not_restarted(work, cluster)
    if waiting:
        state = f"its changes are not in effect until a restart of {join_names(waiting)}"
        return _unfinished_command(work, state, _with_access_options(work, "restart", *waiting, *work.permits))

    unchecked = _unchecked_codes(work, report)
    if unchecked:
        state = f"this diagnosis cannot see whether it repaired {join_names(unchecked)}"
        return _unfinished_command(work, state, work.arguments)
    return None


def _unrepaired_codes(work: PlannedWork, report: Report) -> Sequence[str]:
    """Return the check codes of the findings that a `fix` was to repair, and that the ``report`` still has."""
    current_ids = {finding.id for finding in report.findings}
    return _codes([finding_id for finding_id in work.findings if finding_id in current_ids])


def _unchecked_codes(work: PlannedWork, report: Report) -> list[str]:
    """Return the check codes of the findings that a `fix` was to repair, and whose check the ``report`` skipped."""
    skipped = {result.code for result in report.results_of(CheckStatus.SKIPPED)}
    return [code for code in _codes(work.findings) if code in skipped]


def _with_restore_points(work: PlannedWork, report: Report) -> PlannedWork:
    """Extend the work of a `fix` that starts nodes by the restore points (DL009) that it has left."""
    # the findings on single nodes are second copies, which no repair removes
    cluster_findings = (reported for reported in report.findings if reported.finding.subject.kind == "cluster")
    restore_point_ids = tuple(reported.id for reported in cluster_findings if reported.code == "DL009")
    if not restore_point_ids or not work.nodes:
        return work
    has_selection = any(argument.startswith("--select") for argument in work.arguments)
    arguments = (*work.arguments, "--select", "DL009") if has_selection else work.arguments
    return replace(work, findings=(*work.findings, *restore_point_ids), arguments=arguments)


def _describe_stopped_nodes(
    work: PlannedWork, down: Sequence[str], cluster: Cluster, journal: Path
) -> UnfinishedCommand:
    """Describe the nodes that `fix` has left ``down``. Offer to start them, unless their files are incomplete."""
    step = _half_done_step(work, down, journal)
    if step:
        return _describe_half_done_step(work, step, down, cluster)
    if warning := unmarked_copy_warning(cluster, journal):
        return _unfinished_command(work, warning, ())
    arguments = _with_debug_pods(_arguments_with_start(work), cluster)
    return _unfinished_command(work, _still_down_text(down), arguments)


def _codes(finding_ids: Sequence[str]) -> list[str]:
    """Return the sorted codes of the checks with which the ids of some findings begin."""
    return sorted({finding_id.partition("-")[0] for finding_id in finding_ids})


def _still_down_text(names: Sequence[str]) -> str:
    verb = "are" if len(names) > 1 else "is"
    return f"{join_names(names)} {verb} still down"


def _not_restarted(work: PlannedWork, cluster: Cluster) -> list[str]:
    """Return the nodes that the work must restart, and that still run the same server process."""
    return [name for name, old_id in sorted(work.servers.items()) if still_runs(cluster, name, old_id)]


def _half_done_step(work: PlannedWork, down: Sequence[str], directory: Path) -> str:
    """Return the id of a step that was interrupted while it replaced files on stopped nodes; empty without one.

    These nodes must not start with half of the new files. ``directory`` is that of the journal.
    """
    try:
        entries = Journal(directory, lambda _: ()).entries()
    except InputError:
        return ""
    for step_id, entry in last_entry_by_step(entries).items():
        if step_id in work.steps and _needs_undo(entry) and _replaces_files_on(entry, down):
            return step_id
    return ""


def _needs_undo(last_entry: JournalEntry) -> bool:
    """Tell whether a step's last journal entry shows an interrupted procedure that should be undone.

    A repeatable procedure should not, because a new plan can continue it. Nor should an irreversible one, because its
    undo would start nodes with empty stores.
    """
    is_interrupted_procedure = last_entry.action == PROCEDURE and last_entry.phase == journals.BEGAN
    if not is_interrupted_procedure:
        return False
    procedure = last_entry.parameters.get("steps", "")
    return not is_repeatable(procedure) and not is_irreversible(procedure)


def _replaces_files_on(entry: JournalEntry, down: Sequence[str]) -> bool:
    """Tell whether the step of a journal entry replaces files, and all its nodes are among those that are ``down``."""
    # `before` has the notes for an undo: the step's nodes, and the files that it replaces
    stopped_nodes = entry.before.get("nodes", ())
    return bool(entry.before.get("replaced")) and set(down).issuperset(stopped_nodes)


def _describe_half_done_step(
    work: PlannedWork, step_id: str, down: Sequence[str], cluster: Cluster
) -> UnfinishedCommand:
    """Describe a repair step that was interrupted while it replaced files on the nodes that are ``down``.

    Offer its undo only if the logs show that no node has run with the new files.
    """
    # `down` has no node whose log shows a later start, so it is enough that the logs were read
    has_all_logs = all(items_of(node.log) for node in cluster.nodes if node.name in down)
    if has_all_logs:
        state = f"{_still_down_text(down)}, and step {step_id} is half done. Undo it before any start"
        return _unfinished_command(work, state, _with_access_options(work, "fix", "undo", step_id))
    state = f"{_still_down_text(down)}, and step {step_id} may be half done. Read the logs before any start"
    return _unfinished_command(work, state, _with_access_options(work, "run"))


def _with_access_options(work: PlannedWork, *arguments: str) -> tuple[str, ...]:
    """Return the ``arguments`` with the options by which an interrupted command reached the nodes.

    Return nothing if these options were not stored, because they may contain a secret.
    """
    return () if work.options is None else (*arguments, *work.options)


def _arguments_with_start(work: PlannedWork) -> tuple[str, ...]:
    """Return the arguments of a repair, extended to start the nodes that it has left down; none if none were stored."""
    if not work.arguments:
        return ()
    arguments = list(work.arguments)
    if any(argument.startswith("--select") for argument in work.arguments):
        # The QU checks report stopped nodes. Once the nodes with vanished stores (DL008) have stopped,
        # they are an empty majority or wait for their copy (DL002).
        codes = "QU,DL002" if "DL008" in _codes(work.findings) else "QU"
        arguments += ["--select", codes]
    if "--restart" not in work.arguments:
        arguments.append("--restart")
    return tuple(arguments)


def _with_debug_pods(arguments: tuple[str, ...], cluster: Cluster) -> tuple[str, ...]:
    """Add ``--debug-pods`` if a repair needs it to read the pods that it has left stopped."""
    if not arguments:
        return ()
    pods = (pod_of(node) for node in cluster.nodes)
    is_needed = any(needs_second_pod(pod) for pod in pods if pod is not None)
    is_given = any(argument.startswith("--debug-pods") for argument in arguments)
    if is_needed and not is_given:
        return (*arguments, "--debug-pods")
    return arguments


def _unfinished_command(work: PlannedWork, state: str, arguments: Sequence[str]) -> UnfinishedCommand:
    """Return the report's entry on some work: its ``state``, and the command to run next if there are ``arguments``."""
    began = datetime.fromtimestamp(work.at, UTC).strftime("%H:%M UTC")
    command = shell_line("symphony-doctor", *arguments) if arguments else ""
    if command and work.directory not in {"", str(Path.cwd())}:
        command = f"{shell_line('cd', work.directory)} && {command}"
    return UnfinishedCommand(work.command, f"`{work.command}` of {began} did not finish: {state}", command)
