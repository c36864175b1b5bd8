"""Names the work of an interrupted `restart` or `fix` in a report, as long as the cluster shows that some is left."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.journal import Journal, last_of_each
from symphony_doctor.changes.unfinished_work import Work, abandoned_work, identity_of, is_expired
from symphony_doctor.errors import InputError
from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.report import Report, Status, UnfinishedCommand
from symphony_doctor.model.words import join_names
from symphony_doctor.repairs.actions.procedure import is_irreversible, is_repeatable
from symphony_doctor.safety.node_store import is_store_empty
from symphony_doctor.safety.recovery import still_runs
from symphony_doctor.steps.containers import needs_second_pod, pod_of


def with_unfinished(report: Report, cluster: Cluster, journal: Path) -> Report:
    """Return the report with the newest unfinished call of each job in the directory of a journal."""
    found: dict[tuple[str, str], UnfinishedCommand] = {}
    for _, work in abandoned_work(journal):
        if work.identity != identity_of(cluster) or is_expired(work, cluster.observed_at):
            continue
        left = _of_restart(work, cluster) if work.command == "restart" else _of_fix(work, report, cluster, journal)
        if left is not None:
            found.setdefault((work.command, work.job), left)
    return replace(report, unfinished=tuple(found.values()))


def _of_restart(work: Work, cluster: Cluster) -> UnfinishedCommand | None:
    down = _left_down(work, cluster)
    waiting = _not_restarted(work, cluster)
    states = []
    if down:
        states.append(_still_down(down))
    if waiting:
        states.append(f"{join_names(waiting)} {'were' if waiting[1:] else 'was'} not restarted")
    return _unfinished(work, "; ".join(states), work.arguments) if states else None


def _of_fix(work: Work, report: Report, cluster: Cluster, journal: Path) -> UnfinishedCommand | None:
    if down := _left_down(work, cluster):
        if step := _half_done_step(work, down, journal):
            return _of_half_done_step(work, step, down, cluster)
        if empty := _without_their_copy(work, down, cluster):
            state = (
                f"do not start {join_names(empty)} without a store. First rename jetstream.new there to jetstream, "
                "or copy the store of a stopped node"
            )
            return _unfinished(work, state, ())
        return _unfinished(work, _still_down(down), _with_volumes(_with_start(work), cluster))
    ids = {found.id for found in report.findings}
    if remaining := _codes([finding for finding in work.findings if finding in ids]):
        state = f"{join_names(remaining)} {'are' if remaining[1:] else 'is'} not repaired"
        return _unfinished(work, state, work.arguments)
    if waiting := _not_restarted(work, cluster):
        restart = _with_options(work, "restart", *waiting, *work.permits)
        return _unfinished(work, f"its changes are not in effect until a restart of {join_names(waiting)}", restart)
    skipped = {result.code for result in report.results_of(Status.SKIPPED)}
    if unseen := [code for code in _codes(work.findings) if code in skipped]:
        return _unfinished(work, f"this diagnosis cannot see whether it repaired {join_names(unseen)}", work.arguments)
    return None


def _without_their_copy(work: Work, down: Sequence[str], cluster: Cluster) -> list[str]:
    """Return the nodes that still lack the copy of a store, if so few that no check holds back their start.

    A node that starts empty can drop the messages of an interest stream.
    """
    if {"DL002", "DL008"}.isdisjoint(_codes(work.findings)):
        return []
    empty = [node.name for node in cluster.nodes if is_store_empty(node)]
    return [name for name in empty if name in down] if cluster.size - len(empty) >= cluster.majority else []


def _codes(findings: Sequence[str]) -> list[str]:
    return sorted({finding.partition("-")[0] for finding in findings})


def _still_down(names: Sequence[str]) -> str:
    return f"{join_names(names)} {'are' if names[1:] else 'is'} still down"


def _not_restarted(work: Work, cluster: Cluster) -> list[str]:
    return [name for name, former in sorted(work.servers.items()) if still_runs(cluster, name, former)]


def _left_down(work: Work, cluster: Cluster) -> list[str]:
    """Return the nodes of the work that are down. One that has started since is down for another reason."""
    down = (node for node in cluster.nodes if node.name in work.nodes and node.is_down)
    return [node.name for node in down if all((log.started_at or 0.0) < work.at for log in items_of(node.log))]


def _half_done_step(work: Work, down: Sequence[str], directory: Path) -> str:
    """Return the id of a procedure that was replacing files on stopped nodes. They must not start with half of them."""
    try:
        entries = Journal(directory, lambda _: ()).entries()
    except InputError:
        return ""
    for step, entry in last_of_each(entries).items():
        if step in work.steps and entry.action == PROCEDURE and entry.phase == journals.BEGAN:
            steps = entry.parameters.get("steps", "")
            if is_repeatable(steps) or is_irreversible(steps):
                continue
            stopped = entry.before.get("nodes", ())
            if entry.before.get("replaced") and set(down).issuperset(stopped):
                return step
    return ""


def _of_half_done_step(work: Work, step: str, down: Sequence[str], cluster: Cluster) -> UnfinishedCommand:
    """Offer the undo only if the logs show that no node has run with the new files."""
    if all(items_of(node.log) for node in cluster.nodes if node.name in down):
        state = f"{_still_down(down)}, and step {step} is half done. Undo it before any start"
        return _unfinished(work, state, _with_options(work, "fix", "undo", step))
    state = f"{_still_down(down)}, and step {step} may be half done. Read the logs before any start"
    return _unfinished(work, state, _with_options(work, "run"))


def _with_options(work: Work, *words: str) -> tuple[str, ...]:
    return () if work.options is None else (*words, *work.options)


def _with_start(work: Work) -> tuple[str, ...]:
    """Extend a repair to the nodes that it has left down: other checks report them."""
    arguments = work.arguments
    if not arguments:
        return ()
    # once the nodes with vanished stores have stopped, they are an empty majority
    codes = "QU,DL002" if "DL008" in _codes(work.findings) else "QU"
    selection = ("--select", codes) if any(word.startswith("--select") for word in arguments) else ()
    return (*arguments, *selection, *(() if "--restart" in arguments else ("--restart",)))


def _with_volumes(arguments: tuple[str, ...], cluster: Cluster) -> tuple[str, ...]:
    """Let a repair read the pods that it has left stopped."""
    is_needed = any(pod and needs_second_pod(pod) for pod in map(pod_of, cluster.nodes))
    is_given = any(word.startswith("--debug-pods") for word in arguments)
    return (*arguments, "--debug-pods") if arguments and is_needed and not is_given else arguments


def _unfinished(work: Work, state: str, arguments: Sequence[str]) -> UnfinishedCommand:
    began = datetime.fromtimestamp(work.at, UTC).strftime("%H:%M UTC")
    command = shell_line("symphony-doctor", *arguments) if arguments else ""
    if command and work.directory not in {"", str(Path.cwd())}:
        command = f"{shell_line('cd', work.directory)} && {command}"
    return UnfinishedCommand(work.command, f"`{work.command}` of {began} did not finish: {state}", command)
