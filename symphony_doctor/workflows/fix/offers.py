"""The command of `fix` for each finding whose repair the planner accepts, and the one command for all of them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from symphony_doctor.changes.repairs.plan import is_choice
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.system_access import PAUSE_COST
from symphony_doctor.diagnosis.engine.isolation import log_traceback
from symphony_doctor.diagnosis.engine.load import load_actions
from symphony_doctor.diagnosis.engine.providers import BUILT_IN_ACTIONS, BUILT_IN_ORIGIN
from symphony_doctor.diagnosis.engine.waits import with_waits
from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Blocker, Remedy, Severity, with_blocker
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.plan import Permit, PlannedRestart, RefusedStep
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.words import statements
from symphony_doctor.sources.nats.credentials import by_account
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.fix.partial_edits import without_partial_edits
from symphony_doctor.workflows.fix.planner import Planner, WholePlan, permits_of

_MIN_GROUP_SIZE: Final = 3
"""A check with at least this many root findings gets one command for them, as they share one place on the screen."""

_MAX_PLANNED_FINDINGS: Final = 20
"""Findings of one check that are planned. Further ones get the command of these."""

_MAX_PLANNED_STREAMS: Final = 20_000
"""Each plan reads all streams, so a large cluster gets fewer plans: about this many streams for one check."""


class _OfferContext(NamedTuple):
    """What all commands of `fix` that one report offers are built from."""

    planner: Planner
    request: Request
    given: RepairOptions
    """the options of the repair that has just run, or else the defaults"""
    attempted: Collection[str]
    """the IDs of the findings that this repair has dealt with"""
    selected: Collection[str]
    """the IDs of the findings that its options select"""
    common_options: tuple[str, ...]
    """the arguments with which each command ends"""


class _TrialResults(NamedTuple):
    """The results of the trial plans for all values of ``--select``."""

    offered_by_id: dict[str, ReportedFinding]
    """the findings that have gained a command, or the reason why there is none"""
    default_plans: list[WholePlan]
    """the plans that a `fix` without ``--select`` would apply too"""


def with_fix_commands(
    report: Report,
    cluster: Cluster,
    request: Request,
    options: tuple[str, ...],
    services: Mapping[str, str],
    *,
    given: RepairOptions | None = None,
    attempted: Collection[str] = (),
    obstacles: Mapping[str, str] | None = None,
) -> Report:
    """Return the report with the commands of `fix` to offer, which trial plans have shown to be possible.

    Each remedy of a root finding that `fix` would apply gets its command as ``fix_arguments``. The report gets one
    command for all problems as ``repair_arguments``, except after `verify` or if that command has just run.

    ``options`` are the command-line arguments that reach the cluster. ``services`` are the commands that control its
    nodes, by directory. After a repair, ``given`` are its options and ``attempted`` the IDs of the findings that it
    dealt with. These get a command again only if it has more permits. A finding whose ID is in ``obstacles`` gets
    that reason instead of a command.
    """
    obstacles = obstacles or {}
    given = given or RepairOptions(credentials=request.repair_credentials)
    planner = Planner(cluster, request, given, load_actions([BUILT_IN_ACTIONS]).actions, services)
    common_options = (*_verify_options(cluster, request), *given.service_options, *_lost_options(given), *options)
    selected = given.findings or {root.id for root in report.roots if not is_choice(root)}
    context = _OfferContext(planner, request, given, attempted, selected, common_options)
    sample_size = _sample_size(cluster)

    changed_by_id = {
        root.id: _with_dry_run_refusal(root, obstacles[root.id]) for root in report.roots if root.id in obstacles
    }
    trials = _try_selections(report, context, omitted_ids=obstacles, sample_size=sample_size)
    changed_by_id.update(trials.offered_by_id)
    report = replace(report, findings=tuple(changed_by_id.get(reported.id, reported) for reported in report.findings))
    # let each blocked remedy name the finding that must be repaired first
    report = with_waits(report)
    return _with_command_for_all(report, context, trials.default_plans)


def _try_selections(
    report: Report, context: _OfferContext, *, omitted_ids: Collection[str], sample_size: int
) -> _TrialResults:
    """Make a trial plan for each value of ``--select``, and give its command to the findings that the plan repairs.

    Planning is slow, so each plan covers a sample of at most ``sample_size`` findings. A command gets the permits and
    the credentials that its plan uses. The findings with the ``omitted_ids`` are not planned.
    """
    results = _TrialResults(offered_by_id={}, default_plans=[])
    for selection, findings in _selections(report, omitted_ids, max_choices=sample_size):
        sample = _sample(findings, sample_size)
        whole_plan = _try_plan(context.planner, report, sample)
        if whole_plan is None:
            continue  # the planner has failed
        repaired_ids = _worth_offering(whole_plan, context.given, context.attempted)
        if any(reported.id in repaired_ids and _is_default_repair(reported) for reported in sample):
            results.default_plans.append(whole_plan)
        flags = (*Permit.options(whole_plan.permits), *_options_of_steps([whole_plan], context))
        selected = _with_follow_ups(selection, sample)
        command = ("symphony-doctor", "fix", "--select", selected, *flags, *context.common_options)
        results.offered_by_id.update(_offers(findings, sample, whole_plan, repaired_ids, command))
    return results


def _with_command_for_all(report: Report, context: _OfferContext, plans: Sequence[WholePlan]) -> Report:
    """Return the report with one command of `fix`, without ``--select``, that applies all of the ``plans``.

    No command is added if there is no plan, if the report is from `verify`, or if that very command has just run.
    """
    if not plans or context.request.verification is not None:
        return report
    permits = _permits_for_all(report, plans, context.planner)
    if context.attempted and _has_just_run(permits, context.given):
        return report
    flags = (*Permit.options(permits), *_options_of_steps(plans, context))
    return replace(report, repair_arguments=("symphony-doctor", "fix", *flags, *context.common_options))


def _worth_offering(whole_plan: WholePlan, given: RepairOptions, attempted: Collection[str]) -> frozenset[str]:
    """Return the IDs of the findings that a plan repairs, except those for which it would repeat a failed attempt.

    A repair with the ``given`` options has just dealt with the ``attempted`` findings. Another attempt differs only if
    the plan uses a permit that those options lacked.
    """
    if whole_plan.permits <= permits_of(given):
        return whole_plan.repaired.difference(attempted)
    return whole_plan.repaired


def _has_just_run(permits: frozenset[Permit], given: RepairOptions) -> bool:
    """Tell whether the last repair, with the ``given`` options, was a `fix` of all findings with these permits."""
    had_selection = any(argument.startswith(("--select", "--ignore")) for argument in given.typed)
    return permits <= permits_of(given) and not had_selection


def _is_default_repair(reported: ReportedFinding) -> bool:
    """Tell whether a finding counts for the command that repairs everything: it is a problem, and not a choice."""
    return reported.severity > Severity.INFO and not is_choice(reported)


def _selections(
    report: Report, omitted_ids: Collection[str], max_choices: int
) -> Iterator[tuple[str, Sequence[ReportedFinding]]]:
    """Yield each value of ``--select`` that is worth a trial plan, with the root findings that it selects.

    A choice is a finding whose repair the operator must decide on. It is always selected by its own ID, for at most
    ``max_choices`` findings of a check. Other findings are selected by the code of their check if it has many findings
    or only one, and otherwise by their IDs. Selections whose findings share a restart are merged into one.
    """
    finding_counts = Counter(reported.code for reported in report.findings)
    findings_by_selection: dict[str, Sequence[ReportedFinding]] = {}
    for code, findings in _roots_by_code(report, omitted_ids).items():
        choices = list(filter(is_choice, findings))
        for choice in choices[:max_choices]:
            yield choice.id, [choice]

        ordinary = [reported for reported in findings if not is_choice(reported)]
        findings_by_selection.update(_select_by_code_or_id(code, ordinary, finding_counts[code]))
    yield from _merge_shared_restarts(findings_by_selection)


def _roots_by_code(report: Report, omitted_ids: Collection[str]) -> Mapping[str, Sequence[ReportedFinding]]:
    """Return the root findings with remedies by the code of their built-in check, except the ``omitted_ids``."""
    roots = _built_in_roots_with_remedies(report)
    return by_key((reported.code, reported) for reported in roots if reported.id not in omitted_ids)


def _built_in_roots_with_remedies(report: Report) -> list[ReportedFinding]:
    """Return the root findings that have a remedy, except those of plugins."""
    built_in_codes = {result.code for result in report.results if result.origin == BUILT_IN_ORIGIN}
    return [reported for reported in report.roots if reported.code in built_in_codes and reported.finding.remedies]


def _select_by_code_or_id(
    code: str, findings: Sequence[ReportedFinding], total_count: int
) -> dict[str, Sequence[ReportedFinding]]:
    """Return some findings of one check by the value of ``--select`` that selects them.

    That is the check's code if they are many, or if they are its only finding. ``total_count`` is the number of all
    findings of the check. Otherwise each finding is selected by its ID.
    """
    is_only_finding = len(findings) == 1 and total_count == 1
    if is_only_finding or len(findings) >= _MIN_GROUP_SIZE:
        return {code: findings}
    return {reported.id: [reported] for reported in findings}


def _merge_shared_restarts(
    groups: Mapping[str, Sequence[ReportedFinding]],
) -> Iterator[tuple[str, Sequence[ReportedFinding]]]:
    """Yield each value of ``--select`` in ``groups`` with its findings.

    Those whose findings share a restart come last, merged into one value, so that one command repairs them together.
    """
    merged_selections = []
    merged_findings: list[ReportedFinding] = []
    for selection, findings in groups.items():
        # ``alone``, the variant of a remedy with only its own restarts, is set only if it shares them with others
        shares_restart = any(reported.finding.remedies[0].alone for reported in findings)
        if shares_restart:
            merged_selections.append(selection)
            merged_findings.extend(findings)
        else:
            yield selection, findings
    if merged_selections:
        yield ",".join(merged_selections), merged_findings


def _with_follow_ups(selection: str, findings: Sequence[ReportedFinding]) -> str:
    """Extend a value of ``--select`` by the checks that find more to repair once these findings are repaired."""
    codes: set[str] = set()
    for reported in findings:
        codes.update(reported.finding.remedies[0].brings)
    return ",".join((selection, *sorted(codes)))


def _sample_size(cluster: Cluster) -> int:
    """Return how many findings of one selection to plan. Each plan reads all streams, so a large cluster gets fewer."""
    affordable = _MAX_PLANNED_STREAMS // max(1, len(cluster.streams))
    return max(_MIN_GROUP_SIZE, min(_MAX_PLANNED_FINDINGS, affordable))


def _sample(findings: Sequence[ReportedFinding], size: int) -> tuple[ReportedFinding, ...]:
    """Return up to ``size`` findings for a trial plan.

    One for each kind of repair and each account comes first, because these decide which access is needed.
    """
    groups = by_key(((_kind(reported), reported.finding.subject.account), reported) for reported in findings)
    representatives = []
    others = []
    for first, *rest in groups.values():
        representatives.append(first)
        others.extend(rest)
    return (*representatives, *others)[:size]


def _kind(reported: ReportedFinding) -> tuple[str | None, ...]:
    """Return the check of a finding and the actions of its remedies. Findings that share these get the same repair."""
    actions = [remedy.action for remedy in reported.finding.remedies]
    return (reported.code, *actions)


def _try_plan(planner: Planner, report: Report, findings: tuple[ReportedFinding, ...]) -> WholePlan | None:
    """Plan some findings of a report with all permits. Log an exception of the planner, and return ``None`` for it."""
    try:
        whole_plan = planner.plan("", replace(report, findings=findings), frozenset(Permit), restarting=findings)
    except Exception as error:  # noqa: BLE001 - a fault in one plan must not cost the diagnosis
        log_traceback(error)
        return None
    # the edits of a node work only together, so check them against the findings of the whole report too
    return replace(whole_plan, plan=without_partial_edits(whole_plan.plan, report, planner.actions))


def _offers(
    findings: Sequence[ReportedFinding],
    sample: Sequence[ReportedFinding],
    whole_plan: WholePlan,
    repaired_ids: Collection[str],
    command: tuple[str, ...],
) -> dict[str, ReportedFinding]:
    """Return findings by ID: with the ``command`` if the plan repairs them, or with its reason if it refuses them.

    The plan was made for only a ``sample`` of the ``findings``, and repairs the ``repaired_ids``. The findings outside
    the sample that are of the same kind as a repaired one get the command too. All others are left out.
    """
    action_by_id = _repair_actions(findings, sample, whole_plan, repaired_ids)
    refusals = {refused_step.finding: refused_step for refused_step in whole_plan.plan.refused_steps}
    costs = (PAUSE_COST,) if whole_plan.key is not None and whole_plan.key.pauses else ()
    offered = {}
    for reported in findings:
        if reported.id in action_by_id:
            offered[reported.id] = _with_command(reported, action_by_id[reported.id], command, costs)
        elif reported.id in refusals:
            remedies = [_with_refusal(remedy, refusals[reported.id]) for remedy in reported.finding.remedies]
            offered[reported.id] = reported.with_remedies(remedies)
    return offered


def _repair_actions(
    findings: Sequence[ReportedFinding],
    sample: Sequence[ReportedFinding],
    whole_plan: WholePlan,
    repaired_ids: Collection[str],
) -> dict[str, str | None]:
    """Return the action that would repair each repairable finding, by ID; ``None`` if its repair has no planned step.

    The plan was made for only a ``sample`` of the ``findings``, and repairs the ``repaired_ids``. A finding outside the
    sample is assumed to get the same action as a repaired one of its kind: with the same check and the same actions.
    """
    planned_actions = {planned.finding: planned.step.action for planned in whole_plan.plan.steps}
    action_by_kind = _actions_by_kind(sample, repaired_ids, planned_actions)
    sampled_ids = {reported.id for reported in sample}
    action_by_id = {}
    for reported in findings:
        action_of_kind = action_by_kind.get(_kind(reported))
        resembles_repaired = reported.id not in sampled_ids and action_of_kind
        if reported.id in repaired_ids or resembles_repaired:
            action_by_id[reported.id] = planned_actions.get(reported.id, action_of_kind)
    return action_by_id


def _actions_by_kind(
    sample: Sequence[ReportedFinding], repaired_ids: Collection[str], planned_actions: Mapping[str, str]
) -> dict[tuple[str | None, ...], str | None]:
    """Return the planned action for each kind of finding that is repaired. ``planned_actions`` are by finding ID."""
    return {_kind(reported): planned_actions.get(reported.id) for reported in sample if reported.id in repaired_ids}


def _with_command(
    reported: ReportedFinding, action: str | None, command: tuple[str, ...], costs: tuple[str, ...]
) -> ReportedFinding:
    """Put a command of `fix` and its further ``costs`` into the remedy with the planned ``action``, or the first one.

    ``action`` is ``PROCEDURE`` for a remedy that names no action, and ``None`` if the finding has no planned step. In
    both cases, a remedy that rebuilds a node moves to the front, because the screen shows only the first remedy. A
    remedy without manual commands also gets this one as its command.
    """
    remedies = reported.finding.remedies
    if action in {PROCEDURE, None}:
        remedies = tuple(sorted(remedies, key=lambda remedy: not remedy.rebuilds))
    chosen = _remedy_with_action(remedies, action)
    commands = chosen.commands or (Command(command),)
    offer = replace(chosen, fix_arguments=command, commands=commands, costs=(*chosen.costs, *costs))
    return reported.with_remedies(offer if remedy is chosen else remedy for remedy in remedies)


def _remedy_with_action(remedies: Sequence[Remedy], action: str | None) -> Remedy:
    """Return the first remedy with this ``action``, or else the first of all. No action counts as ``PROCEDURE``."""
    matching = [remedy for remedy in remedies if (remedy.action or PROCEDURE) == action]
    return matching[0] if matching else remedies[0]


def _with_refusal(remedy: Remedy, refused_steps: RefusedStep) -> Remedy:
    """Add the planner's refusal to a remedy that only the doctor can apply.

    Such a remedy has no manual commands. Any other is returned unchanged, as is one that has the reason already.
    """
    is_for_doctor = remedy.action or remedy.needs_system_account
    if not is_for_doctor or remedy.commands or refused_steps.reason in remedy.text:
        return remedy
    return with_blocker(
        remedy, Blocker(statements(f"The doctor cannot do this yet: {refused_steps.reason}"), refused_steps.causes)
    )


def _with_dry_run_refusal(reported: ReportedFinding, reason: str) -> ReportedFinding:
    """Put the refusal of a dry run into a finding's first remedy, before its manual steps, which may fail as well."""
    first, *others = sorted(reported.finding.remedies, key=lambda remedy: not remedy.rebuilds)
    # a reason is a clause, or else the sentences that tell a person what to do
    blocker = Blocker(statements(reason if reason[:1].isupper() else f"The repair is not possible yet: {reason}"))
    if reported.join_arguments and not first.rebuilds:
        first = replace(first, commands=(), procedure=())  # its only step is the refused command
    return reported.with_remedies((with_blocker(first, blocker), *others))


def _permits_for_all(report: Report, plans: Sequence[WholePlan], planner: Planner) -> frozenset[Permit]:
    """Return the permits for the one command that repairs everything: those that the ``plans`` use.

    If these repairs can unblock or reveal others, add every permit that the doctor could use in a later round.
    """
    permits: set[Permit] = set()
    repaired_ids: set[str] = set()
    restarts: list[PlannedRestart] = []
    for whole_plan in plans:
        permits.update(whole_plan.permits)
        repaired_ids.update(whole_plan.repaired)
        restarts.extend(whole_plan.restarts)

    has_blocked_repair = _leaves_problems(report, repaired_ids)
    # a restart that is unsafe now, such as during an election, may be allowed in a later round
    has_blocked_restart = any(restart.refusal for restart in restarts)
    may_reveal_more = _may_reveal_more_faults(report, planner.cluster, repaired_ids, permits)
    if has_blocked_repair or has_blocked_restart or may_reveal_more:
        permits.update(planner.later_permits)
    return frozenset(permits)


def _leaves_problems(report: Report, repaired_ids: Collection[str]) -> bool:
    """Tell whether a root finding that `fix` would repair by default is not among the ``repaired_ids``."""
    return any(_is_default_repair(reported) for reported in report.roots if reported.id not in repaired_ids)


def _may_reveal_more_faults(
    report: Report, cluster: Cluster, repaired_ids: Collection[str], permits: Collection[Permit]
) -> bool:
    """Tell whether a diagnosis after the repair of these findings, with these permits, can find new faults."""
    has_node_down = any(node.is_down for node in cluster.nodes)
    # many checks are skipped while a node is down, its configuration is unreadable, or the system account is missing
    if has_node_down or report.has_unread_config or Permit.SYSTEM_KEY in permits:
        return True
    # a finding that counts as the symptom of a repaired one can have a second cause, which shows after the restart
    return Permit.RESTART in permits and any(reported.cause in repaired_ids for reported in report.findings)


def _verify_options(cluster: Cluster, request: Request) -> Iterator[str]:
    """Yield the options with which `fix` finds again what `verify` has found, without reading the other streams."""
    if request.verification is None:
        return
    faulty_streams: set[str] = set()
    for node in cluster.nodes:
        if isinstance(node.stored_copies, Seen):
            faulty_streams.update(copy.stream for copy in node.stored_copies.value.copies if copy.is_faulty)
    for name in sorted(faulty_streams):
        yield from ("--verify", name)
    if request.verification.rate is not None:
        yield from ("--rate", str(request.verification.rate))


def _lost_options(given: RepairOptions) -> Iterator[str]:
    """Yield ``--lost NAME`` for each node that the user has declared lost."""
    for name in given.lost:
        yield from ("--lost", name)


def _options_of_steps(plans: Sequence[WholePlan], context: _OfferContext) -> Iterator[str]:
    """Yield the options that the steps of some plans need beside their permits: credentials and confirmations.

    A loss is confirmed only in an offer after `fix --yes`, which has just shown that step and could not ask. Without
    the confirmation, the offer would repeat the command that has just failed.
    """
    yield from _credential_options(plans, context.request)
    names: set[str] = set()
    for whole_plan in plans:
        if context.given.yes and whole_plan.permits <= permits_of(context.given):
            steps = whole_plan.plan.steps
            names.update(planned.step.confirm for planned in steps if planned.finding in context.selected)
    for name in sorted(filter(None, names)):
        yield f"--yes-destructive={name}"


def _credential_options(plans: Sequence[WholePlan], request: Request) -> Iterator[str]:
    """Yield ``--repair-creds FILE`` for the supplied credentials of each account that the plans log in to."""
    accounts = set()
    for whole_plan in plans:
        for planned in whole_plan.plan.steps:
            if planned.step.access is not None:
                accounts.add(planned.step.access.account)
    for account, credentials in by_account(request.repair_credentials).items():
        if account in accounts and credentials.creds_file is not None:
            yield from ("--repair-creds", str(credentials.creds_file.absolute()))
