"""The end of a repair: its final report, the next commands, and whether it has failed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.repairs.executor import SETTLE_SECONDS
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.action import Action
from symphony_doctor.model.check import Check
from symphony_doctor.model.command import Operation, shell_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import Permit, StepVerdict
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports._next_steps import repair_step
from symphony_doctor.output.reports.plan import manual_tasks_text, next_text
from symphony_doctor.output.reports.timeouts import timeout_text
from symphony_doctor.safety.dropped_settings import dropped_settings
from symphony_doctor.workflows.diagnose import for_this_reader, with_feasible_commands
from symphony_doctor.workflows.fix.planner import with_permits
from symphony_doctor.workflows.fix.progress import RepairProgress
from symphony_doctor.workflows.fix.selection import planner_for


class RepairResult(Struct, frozen=True):
    """The end of a repair. ``report`` is about the selected checks, and decides the exit status.

    ``shown`` is the report for a person; ``None`` if nothing was changed, and the messages have the next step.
    """

    report: Report
    shown: Report | None
    has_failed: bool


async def report_result(
    session: ChangeSession,
    progress: RepairProgress,
    actions: Mapping[str, Action],
    report: Report,
    *,
    chosen: Sequence[Check],
    shown: Sequence[Check],
    was_aborted: bool,
) -> RepairResult:
    """Print the problems that remain after a repair, and return its result.

    ``report`` is the last one of the ``chosen`` checks. ``shown`` are the checks of the report that the caller prints
    afterwards, or empty if it prints none. If these are more than the chosen ones, the cluster is diagnosed again.
    """
    report = await _with_next_commands(report, session, progress, actions)
    has_failed = was_aborted or _has_failed(progress, report)
    if shown and not progress.has_changed:
        # nothing has changed, so no new diagnosis is needed
        shown_report = _conclude_without_changes(session, progress, report, chosen)
        return RepairResult(report, shown=shown_report, has_failed=has_failed)

    if len(shown) > len(chosen):
        final_report = await _diagnose_whole_cluster(session, progress, actions, shown, report)
    else:
        final_report = report
        if not shown and _may_have_caused_unselected_errors(session, progress, chosen):
            await _print_unselected_errors(session, progress, actions, chosen)
    _print_manual_tasks(session, progress, final_report, is_shown=bool(shown))
    return RepairResult(report, shown=final_report, has_failed=has_failed)


def _conclude_without_changes(
    session: ChangeSession, progress: RepairProgress, report: Report, chosen: Sequence[Check]
) -> Report | None:
    """End a `fix` that has changed nothing. Return the ``report`` if the caller should print it, or else ``None``.

    If `fix` had nothing to do, a person needs the findings of the whole report. Otherwise the plan has shown the
    findings already, and it is enough to print the next command.
    """
    if _needs_full_report(session, progress, report):
        return report
    if report.timeouts:
        session.dialogue.notify(f"{timeout_text(report)}, so the diagnosis is incomplete.")
    _print_next_command(session, report, chosen)
    return None


async def _diagnose_whole_cluster(
    session: ChangeSession,
    progress: RepairProgress,
    actions: Mapping[str, Action],
    checks: Sequence[Check],
    selected_report: Report,
) -> Report:
    """Run more ``checks`` than the user has selected for the repair, and return their report.

    Only the ``selected_report`` decides the exit status. So if that is healthy and the wider report is not, tell the
    user why the command succeeds although it shows problems.
    """
    settled_report = await _settled_report(session, progress, checks)
    wider_report = await _with_next_commands(settled_report, session, progress, actions)
    if selected_report.is_healthy and not wider_report.is_healthy:
        session.dialogue.notify("The selected checks pass, and decide the exit status. The whole cluster:")
    return wider_report


def _may_have_caused_unselected_errors(
    session: ChangeSession, progress: RepairProgress, chosen: Sequence[Check]
) -> bool:
    """Tell whether a repair may have started nodes, which can cause errors that none of the ``chosen`` checks finds."""
    return len(chosen) < len(session.checks) and progress.has_changed and progress.may_restart


def _print_manual_tasks(session: ChangeSession, progress: RepairProgress, report: Report, *, is_shown: bool) -> None:
    """List what is left to do by hand, if `fix` has run steps or was allowed to restart nodes.

    ``is_shown`` means that the ``report`` itself is printed afterwards.
    """
    if progress.outcomes or progress.may_restart:
        session.dialogue.notify(manual_tasks_text(report, is_shown=is_shown, width=session.dialogue.width))


def _needs_full_report(session: ChangeSession, progress: RepairProgress, report: Report) -> bool:
    """Tell whether a `fix` that has changed nothing should end with the whole report, not only the next command.

    It should if it had nothing to do, and does not just lack options. Then only a person can repair what is left, and
    needs the findings: `fix` may be the first command that has read all nodes.
    """
    needs_options = not session.dialogue.can_ask and repair_step(report) is not None
    return not progress.had_work and not needs_options


async def _settled_report(session: ChangeSession, progress: RepairProgress, checks: Sequence[Check]) -> Report:
    """Return the persistent findings of some checks, once new errors have had the time to pass."""
    await session.wait_for(progress.has_settled, SETTLE_SECONDS, checks)
    if not session.report.is_healthy:
        # with a wait, findings count only if they last
        await session.diagnose(checks, 0.0)
    return session.report


async def _print_unselected_errors(
    session: ChangeSession, progress: RepairProgress, actions: Mapping[str, Action], chosen: Sequence[Check]
) -> None:
    """Print the new errors that a report of the ``chosen`` checks omits, and the next command.

    The start of a node can cause them after its step was verified, such as a replica that drops messages.
    """
    report = await _settled_report(session, progress, session.checks)
    report = await _with_next_commands(report, session, progress, actions)
    chosen_codes = {check.code for check in chosen}
    errors = []
    for reported in report.roots:
        is_unreported = reported.id not in progress.seen_ids and reported.code not in chosen_codes
        if is_unreported and reported.severity >= Severity.ERROR:
            errors.append(reported)
            session.dialogue.notify(
                f"New error outside the selection: {reported.code} {one_line(reported.finding.title)}"
            )
    if errors:
        _print_next_command(session, replace(report, findings=tuple(errors)), session.checks)


async def _with_next_commands(
    report: Report, session: ChangeSession, progress: RepairProgress, actions: Mapping[str, Action]
) -> Report:
    """Add the next commands to a report, and what only the repair knows: pending restarts, differences in streams."""
    restart_command = _restart_command(session, progress.nodes_awaiting_restart(session.cluster), actions)
    differences: list[str] = []
    for outcome in progress.outcomes:
        differences.extend(outcome.differences)
    report = replace(report, differences=tuple(dict.fromkeys(differences)), pending_restart=restart_command)
    options = with_permits(session.options, progress.used_permits)
    attempted = progress.attempted_ids | progress.refused_ids
    return await with_feasible_commands(report, session.cluster, session.request, options, attempted)


def _restart_command(session: ChangeSession, nodes: Sequence[str], actions: Mapping[str, Action]) -> tuple[str, ...]:
    """Return the command that restarts some nodes, with the options that the gate demands; empty without nodes."""
    cluster = session.cluster
    # omit a node whose new files drop settings: the gate has refused that restart to `fix`
    nodes = [node.name for node in cluster.nodes if node.name in nodes and not dropped_settings(cluster, node)]
    if not nodes:
        return ()
    # plan each restart with all permits, only to learn which of them it uses
    planner = planner_for(session, actions)
    permits: set[Permit] = set()
    for name in nodes:
        restart = planner.restart(name, Operation.RESTART, frozenset(Permit))
        permits.update(restart.permits)
    # the command `restart` needs no option that permits a restart
    flags = (*Permit.options(permits - {Permit.RESTART}), *session.options.service_options)
    return ("symphony-doctor", "restart", *nodes, *flags, *session.request.options)


def _has_failed(progress: RepairProgress, final_report: Report) -> bool:
    """Tell whether a step has failed, or a restart is still pending although the doctor was allowed to make it.

    A step that was refused or seemed not to help does not count if its finding is gone in the end.
    """
    remaining_ids = {reported.id for reported in final_report.findings}
    for outcome in progress.outcomes:
        if (
            outcome.verdict in {StepVerdict.NOT_FIXED, StepVerdict.REFUSED}
            and outcome.planned.finding not in remaining_ids
        ):
            continue
        if outcome.verdict.is_failure:
            return True
    return progress.may_restart and bool(final_report.pending_restart)


def _print_next_command(session: ChangeSession, report: Report, chosen: Sequence[Check]) -> None:
    """Print the command to run after a repair that has changed nothing. It keeps the user's selection of checks."""
    if report.next_reads_nodes:
        diagnose_command = report.next_command
    else:
        diagnose_command = ("symphony-doctor", "run", *session.request.options)
    report = replace(report, is_narrowed=len(chosen) < len(session.checks))
    session.dialogue.notify(next_text(for_this_reader(report), shell_line(*diagnose_command), session.dialogue.width))
