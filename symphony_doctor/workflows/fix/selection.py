"""Plans the findings that the user has selected, and explains why the plan omits others."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence

from msgspec.structs import replace

from symphony_doctor.changes.repairs.plan import is_choice
from symphony_doctor.changes.repairs.saved_report import limit_to_saved, read_saved
from symphony_doctor.changes.session.node_services import services_in
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.model.action import Action
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.plan import Permit, RefusedStep
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.words import join_names
from symphony_doctor.workflows.fix.planner import Planner, WholePlan, refuse_findings
from symphony_doctor.workflows.fix.progress import RepairProgress
from symphony_doctor.workflows.fix.restarts import restarts_for
from symphony_doctor.workflows.fix.steps import edited_nodes


def planner_for(session: ChangeSession, actions: Mapping[str, Action]) -> Planner:
    """Return a planner for the newest state of a session's cluster."""
    services = services_in(session.cluster, session.request)
    return Planner(session.cluster, session.request, session.options, actions, services)


def plan_selected(
    session: ChangeSession,
    planner: Planner,
    name: str,
    report: Report,
    permits: frozenset[Permit],
    progress: RepairProgress,
) -> WholePlan:
    """Plan the findings that the user has selected. ``name`` becomes the id of the plan.

    The plan also lists the findings that another command would repair, each with its reason: it needs more ``permits``,
    its cause is not selected, it needs a decision, or it has changed since the saved report of ``--report``.
    """
    options = session.options
    changed_since_saved: tuple[RefusedStep, ...] = ()
    if options.saved is not None:
        report, changed_since_saved = limit_to_saved(report, read_saved(options.saved))
    report, open_choices = _select_findings(session, report, progress)

    # the session's report has all checks, so it also knows the causes that are not selected
    cause_by_id = _cause_by_symptom(session.report)
    root_causes = _except_ids(report.roots, cause_by_id)
    whole_plan = planner.plan(name, report, permits, restarting=root_causes, tried=progress.tried)
    unrepaired = _except_ids(report.roots, whole_plan.repaired)

    # A refused repair is "foreseen" if this plan removes the cause of its refusal. A later round makes it, so it is not
    # listed as unrepaired.
    if session.dialogue.can_ask or Permit.RESTART in permits:
        whole_plan = _with_foreseen(whole_plan, report)
        unrepaired = [reported for reported in unrepaired if reported not in whole_plan.foreseen]

    all_permits = frozenset(Permit)
    if not progress.has_changed and permits != all_permits:
        # plan each check again with all permits, to tell the user which further options would make its repair possible
        for findings in _grouped_by_check(unrepaired):
            report_of_check = replace(report, findings=tuple(findings))
            restarting = _except_ids(findings, cause_by_id)
            trial_plan = planner.plan(name, report_of_check, all_permits, restarting=restarting, tried=progress.tried)
            whole_plan = _refuse_for_permits(whole_plan, findings, trial_plan, permits)
    whole_plan = _refuse_symptom_restarts(whole_plan, unrepaired, cause_by_id)
    whole_plan = refuse_findings(whole_plan, _choices_to_list(open_choices, progress), options.why_not_chosen)
    return whole_plan.with_refused([*whole_plan.plan.refused_steps, *changed_since_saved])


def _cause_by_symptom(report: Report) -> dict[str, str]:
    """Return the ID of the cause of each finding that has one, by the ID of that finding."""
    return {reported.id: reported.cause for reported in report.findings if reported.cause is not None}


def _choices_to_list(open_choices: list[ReportedFinding], progress: RepairProgress) -> list[ReportedFinding]:
    """Return the findings that a plan lists as needing a decision: root findings that are warnings or errors.

    A choice that the user has just answered is not listed again.
    """
    unanswered = [choice for choice in open_choices if choice.id not in progress.decisions]
    return [choice for choice in unanswered if choice.severity > Severity.INFO and choice.cause is None]


def _with_foreseen(whole_plan: WholePlan, report: Report) -> WholePlan:
    """Return a plan in which refused repairs count as foreseen, if the plan removes the cause of their refusal.

    A later round can make these repairs, so they are no longer listed as refused.
    """
    repaired_ids = whole_plan.repaired
    removed_causes = _as_refusal_causes(report, repaired_ids)
    refusals = whole_plan.plan.refused_steps
    unblocked_ids = {refusal.finding for refusal in refusals if not removed_causes.isdisjoint(refusal.causes)}
    foreseen_ids = unblocked_ids - repaired_ids
    foreseen = [reported for reported in report.roots if reported.id in foreseen_ids]
    whole_plan = replace(whole_plan, foreseen=(*whole_plan.foreseen, *foreseen))
    return whole_plan.with_refused(refusal for refusal in refusals if refusal.finding not in foreseen_ids)


def _as_refusal_causes(report: Report, finding_ids: frozenset[str]) -> set[tuple[str, str]]:
    """Return some findings of a report in the form in which a refusal names its causes: a check code and a node.

    Each finding also appears with an empty node name, which stands for any node.
    """
    causes: set[tuple[str, str]] = set()
    for reported in report.findings:
        if reported.id in finding_ids:
            causes.update((reported.code, name) for name in ("", *reported.finding.nodes))
    return causes


def _is_unrelated_warning(session: ChangeSession, reported: ReportedFinding, progress: RepairProgress) -> bool:
    """Tell whether a finding would interrupt a repair with a question, although it is only a warning.

    That holds for a warning that the confirmed plan does not have, unless it is on a node whose files the plan has
    changed, or new on a node that the plan has started.
    """
    would_interrupt = progress.has_changed and session.dialogue.can_ask
    if not would_interrupt or reported.severity >= Severity.ERROR:
        return False
    is_symptom = reported.cause is not None
    if reported.id in progress.confirmed_ids or is_symptom or session.options.chooses(reported):
        return False
    return not _may_follow_from_repair(reported, progress)


def _may_follow_from_repair(reported: ReportedFinding, progress: RepairProgress) -> bool:
    """Tell whether a finding may be a consequence of what the repair has done so far.

    It may if it is on a node whose files were changed. It also may if it is new since the first diagnosis, and is
    either on a node that was started or on no particular node.
    """
    nodes = reported.finding.nodes
    applied_steps = (outcome.planned for outcome in progress.outcomes if outcome.verdict.is_made)
    if not edited_nodes(applied_steps).isdisjoint(nodes):
        return True
    is_new = reported.id not in progress.first_ids
    return is_new and (not nodes or not progress.started_nodes.isdisjoint(nodes))


def _is_short_after_start(reported: ReportedFinding, progress: RepairProgress) -> bool:
    """Tell whether a node that this command has started lacks messages, and has no additional ones.

    A server that starts empty can drop the messages of an interest stream, and could then lead without them. So the
    confirmation of its start covers the refill of that replica.
    """
    finding = reported.finding
    # JS003 has the same repair, but its replica may still catch up
    if reported.code != "JS016" or finding.decision:
        return False
    return progress.started_nodes.issuperset(finding.nodes)


def _select_findings(
    session: ChangeSession, report: Report, progress: RepairProgress
) -> tuple[Report, list[ReportedFinding]]:
    """Return a report with only the findings to plan, and the selected findings that are left out as open choices.

    An open choice is a repair that needs a decision which the user has not made. The report also omits the findings
    that are not selected, and warnings that are unrelated to the repair in progress.
    """
    selected = _except_ids(report.findings, _unselected_ids(session, report, progress))
    has_errors = any(reported.severity >= Severity.ERROR for reported in selected)
    open_choices = [
        reported for reported in selected if _is_open_choice(session, reported, progress, has_errors=has_errors)
    ]
    to_plan = _except_ids(selected, {choice.id for choice in open_choices})
    return replace(report, findings=tuple(to_plan)), open_choices


def _unselected_ids(session: ChangeSession, report: Report, progress: RepairProgress) -> set[str]:
    """Return the IDs of the findings that the options exclude, and of warnings unrelated to the repair in progress."""
    ids = set(session.options.unselected_findings(report))
    ids.update(reported.id for reported in report.roots if _is_unrelated_warning(session, reported, progress))
    return ids


def _except_ids(findings: Iterable[ReportedFinding], ids: Container[str]) -> list[ReportedFinding]:
    """Return the findings whose ID is not among ``ids``."""
    return [reported for reported in findings if reported.id not in ids]


def _grouped_by_check(findings: Iterable[ReportedFinding]) -> Iterable[Sequence[ReportedFinding]]:
    """Group the findings by the code of their check."""
    return by_key((reported.code, reported) for reported in findings).values()


def _is_open_choice(
    session: ChangeSession, reported: ReportedFinding, progress: RepairProgress, *, has_errors: bool
) -> bool:
    """Tell whether a finding stays out of the plan, because its repair is a choice that the user has not made.

    The options can make the choice. So can a person at a terminal, who is asked about the choices in the plan, but
    only for a warning or worse. If the report ``has_errors``, or after a change, that person is not asked about a
    warning.
    """
    was_declined = progress.decisions.get(reported.id) is False
    if was_declined:
        return True
    # The last case is a replica that lacks messages on a node which this command has started. The confirmation of that
    # start covers the refill of the replica.
    needs_no_decision = (
        session.options.chooses(reported) or not is_choice(reported) or _is_short_after_start(reported, progress)
    )
    if needs_no_decision:
        return False
    return not (session.dialogue.can_ask and _is_worth_asking(reported, progress, has_errors=has_errors))


def _is_worth_asking(reported: ReportedFinding, progress: RepairProgress, *, has_errors: bool) -> bool:
    """Tell whether a person at a terminal should be asked whether to repair a finding.

    Nobody is asked about an info. Nor is a new question asked about a warning while the report ``has_errors``, or
    after a change. And a yes or no cannot settle a repair that must choose between the values of different nodes.
    """
    if reported.severity <= Severity.INFO:
        return False
    is_undecided_warning = reported.severity < Severity.ERROR and reported.id not in progress.decisions
    if is_undecided_warning and (has_errors or progress.has_changed):
        return False
    return not any(remedy.values_of for remedy in reported.finding.remedies)


def _refuse_for_permits(
    whole_plan: WholePlan, findings: Iterable[ReportedFinding], trial_plan: WholePlan, granted: frozenset[Permit]
) -> WholePlan:
    """Return the plan, with "the repair needs OPTION" as the reason for the findings that further options would repair.

    ``trial_plan`` was made for the same ``findings`` with all permits. A finding that is refused already keeps its
    reason, unless ``--system-key`` is among the missing options. That option gives access to the system account, and
    a lack of that access is itself a cause of refusals.
    """
    # a permit is an option that allows a kind of change, such as --restart; ``granted`` are those that the user gave
    missing_permits = trial_plan.permits - granted
    if not missing_permits:
        return whole_plan
    repairable_ids = trial_plan.repaired
    if Permit.SYSTEM_KEY not in missing_permits:
        repairable_ids -= {refused_steps.finding for refused_steps in whole_plan.plan.refused_steps}
    repairable = [reported for reported in findings if reported.id in repairable_ids]
    return refuse_findings(whole_plan, repairable, f"the repair needs {join_names(Permit.options(missing_permits))}")


def _refuse_symptom_restarts(
    whole_plan: WholePlan, findings: Iterable[ReportedFinding], causes: Mapping[str, str]
) -> WholePlan:
    """Refuse the findings that call for a restart but are only symptoms. ``causes`` maps their IDs to their causes."""
    for reported in findings:
        if reported.id in causes and restarts_for(reported):
            # the ID of a finding begins with the code of its check
            cause_code, _, _ = causes[reported.id].partition("-")
            whole_plan = refuse_findings(whole_plan, [reported], f"its cause is {cause_code}. Repair that first")
    return whole_plan
