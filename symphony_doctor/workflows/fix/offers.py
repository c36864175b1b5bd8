"""The command of `fix` for each finding whose repair the planner accepts, and the one command for all of them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.engine.isolation import log_traceback
from symphony_doctor.engine.load import load_actions
from symphony_doctor.engine.providers import BUILT_IN_ACTIONS, BUILT_IN_ORIGIN
from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Remedy, Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.plan import Permit
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.repairs.plan import is_choice
from symphony_doctor.sources.nats.credentials import by_account
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.fix.partial_edits import without_partial_edits
from symphony_doctor.workflows.fix.planner import Planner, WholePlan, permits_of

_ALIKE: Final = 3
"""From so many root findings of one check on, they share one command, as they share one place on the screen."""

_MAX_PLANNED: Final = 20
"""Findings of one check that are planned. Further ones get the command of these."""

_PLANNED_STREAMS: Final = 20_000
"""Each plan reads all streams, so a large cluster gets fewer plans: about this many streams for one check."""


def with_fix_commands(
    report: Report,
    cluster: Cluster,
    request: Request,
    options: tuple[str, ...],
    services: Mapping[str, str],
    *,
    given: RepairOptions | None = None,
    attempted: Collection[str] = (),
) -> Report:
    """Return the report with ``fix_arguments`` in each remedy of a root finding that `fix` would apply.

    ``repair_arguments`` is the one command for all of them.

    ``options`` reach the cluster, and ``services`` are the commands that control its nodes, by directory. After a
    repair with the ``given`` options, an ``attempted`` finding gets a command only if that permits more.
    """
    given = given or RepairOptions(credentials=request.repair_credentials)
    planner = Planner(cluster, request, given, load_actions([BUILT_IN_ACTIONS]).actions, services)
    lost = (word for name in given.lost for word in ("--lost", name))
    options = (*_verified(cluster, request), *given.service_options, *lost, *options)
    most = max(_ALIKE, min(_MAX_PLANNED, _PLANNED_STREAMS // max(1, len(cluster.streams))))
    offered: dict[str, ReportedFinding] = {}
    usual_plans: list[WholePlan] = []
    for selection, findings in _selections(report, most):
        sample = _sample(findings, most)
        try:
            whole = planner.plan("", replace(report, findings=sample), frozenset(Permit), restarting=sample)
        except Exception as error:  # noqa: BLE001 - a fault in one plan must not cost the diagnosis
            log_traceback(error)
            continue
        # the edit of another finding can be needed on the same node
        whole = replace(whole, plan=without_partial_edits(whole.plan, report, planner.actions))
        repaired = whole.repaired
        if whole.permits <= permits_of(given):
            repaired = repaired.difference(attempted)
        if any(found.id in repaired and found.severity > Severity.INFO and not is_choice(found) for found in sample):
            usual_plans.append(whole)
        flags = (*Permit.options(whole.permits), *_credentials([whole], request))
        selected = ",".join((selection, *sorted({it for each in sample for it in each.finding.remedies[0].brings})))
        command = ("symphony-doctor", "fix", "--select", selected, *flags, *options)
        actions = {each.finding: each.step.action for each in whole.plan.steps}
        kinds = {_kind(each): actions.get(each.id) for each in sample if each.id in repaired}
        reasons = {each.finding: each.reason for each in whole.plan.declined}
        planned = {each.id for each in sample}
        for found in findings:
            if found.id in repaired or (found.id not in planned and kinds.get(_kind(found))):
                offered[found.id] = _offering(found, actions.get(found.id, kinds[_kind(found)]), command)
            elif found.id in reasons:
                offered[found.id] = found.with_remedies(
                    _refused(it, reasons[found.id]) for it in found.finding.remedies
                )
    report = replace(report, findings=tuple(offered.get(each.id, each) for each in report.findings))
    if not usual_plans or request.verification is not None:
        return report
    permits = _permits_for_all(report, usual_plans, planner)
    is_selected = any(word.startswith(("--select", "--ignore")) for word in given.typed)
    if attempted and permits <= permits_of(given) and not is_selected:
        # this very command has just run
        return report
    flags = (*Permit.options(permits), *_credentials(usual_plans, request))
    return replace(report, repair_arguments=("symphony-doctor", "fix", *flags, *options))


def _permits_for_all(report: Report, plans: Sequence[WholePlan], planner: Planner) -> frozenset[Permit]:
    """Return the permits of some plans. If their repairs can reveal or unblock others, add the permits for those."""
    permits = frozenset(permit for whole in plans for permit in whole.permits)
    repaired = {finding for whole in plans for finding in whole.repaired}
    problems = [found for found in report.roots if found.severity > Severity.INFO]
    has_blocked_repair = any(found.id not in repaired and not is_choice(found) for found in problems)
    has_node_down = any(node.is_down for node in planner.cluster.nodes)
    # a node that must restart explains its symptoms, and some of them can have a second cause
    hides_faults = Permit.RESTART in permits and any(found.cause in repaired for found in report.findings)
    # the gate can object to a restart for a moment, such as during an election
    has_blocked_repair |= any(restart.obstacle for whole in plans for restart in whole.restarts)
    if has_blocked_repair or has_node_down or hides_faults or Permit.SYSTEM_KEY in permits:
        return permits | planner.later_permits
    return permits


def _selections(report: Report, most: int) -> Iterator[tuple[str, Sequence[ReportedFinding]]]:
    """Yield each value of ``--select`` with its root findings. Findings that share a restart share a command."""
    built_in = {each.code for each in report.results if each.origin == BUILT_IN_ORIGIN}
    every = Counter(each.code for each in report.findings)
    roots = by_key((each.code, each) for each in report.roots if each.code in built_in and each.finding.remedies)
    groups: dict[str, Sequence[ReportedFinding]] = {}
    for code, findings in roots.items():
        usual = [each for each in findings if not is_choice(each)]
        groups |= (
            {code: usual} if len(usual) >= _ALIKE or every[code] == len(usual) == 1 else {it.id: [it] for it in usual}
        )
        yield from [(each.id, [each]) for each in findings if is_choice(each)][:most]
    shared = {name: some for name, some in groups.items() if any(each.finding.remedies[0].alone for each in some)}
    yield from (each for each in groups.items() if each[0] not in shared)
    if shared:
        yield ",".join(shared), [each for some in shared.values() for each in some]


def _kind(found: ReportedFinding) -> tuple[str | None, ...]:
    return found.code, *(each.action for each in found.finding.remedies)


def _sample(findings: Sequence[ReportedFinding], most: int) -> tuple[ReportedFinding, ...]:
    """Return some findings, first one of each kind and account, because these decide which access is needed."""
    alike = by_key(((_kind(each), each.finding.subject.account), each) for each in findings).values()
    return (*(some[0] for some in alike), *(each for some in alike for each in some[1:]))[:most]


def _offering(found: ReportedFinding, action: str | None, command: tuple[str, ...]) -> ReportedFinding:
    remedies = found.finding.remedies
    if action in {PROCEDURE, None}:
        # the screen shows the first remedy
        remedies = tuple(sorted(remedies, key=lambda remedy: not remedy.rebuilds))
    chosen = next((each for each in remedies if (each.action or PROCEDURE) == action), remedies[0])
    offer = replace(chosen, fix_arguments=command, commands=chosen.commands or (Command(command),))
    return found.with_remedies(offer if each is chosen else each for each in remedies)


def _refused(remedy: Remedy, reason: str) -> Remedy:
    """Add the planner's reason to a remedy that has no way by hand."""
    if remedy.commands or reason in remedy.title or not (remedy.action or remedy.needs_system_account):
        return remedy
    return replace(remedy, title=f"{remedy.title}. The doctor cannot do this yet: {reason}")


def _verified(cluster: Cluster, request: Request) -> Iterator[str]:
    """Yield the options with which `fix` finds again what `verify` has found, without reading the other streams."""
    if request.verification is None:
        return
    stores = (node.stored_copies.value for node in cluster.nodes if isinstance(node.stored_copies, Seen))
    for name in sorted({each.stream for store in stores for each in store.copies if each.is_faulty}):
        yield from ("--verify", name)
    if request.verification.rate is not None:
        yield from ("--rate", str(request.verification.rate))


def _credentials(plans: Sequence[WholePlan], request: Request) -> Iterator[str]:
    steps = (planned.step for whole in plans for planned in whole.plan.steps)
    accounts = {step.access.account for step in steps if step.access is not None}
    for account, each in by_account(request.repair_credentials).items():
        if account in accounts and each.creds_file is not None:
            yield from ("--repair-creds", str(each.creds_file.absolute()))
