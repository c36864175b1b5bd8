"""The verdict on applied steps: whether their findings are gone, and whether they have caused new errors."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.action import Action, Step
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import Outcome, PlannedStep, Verdict
from symphony_doctor.model.reason import SLOW_READS
from symphony_doctor.model.report import Report, ReportedFinding, Status
from symphony_doctor.repairs.scaling_guard import Audit


class AppliedStep(Struct, frozen=True):
    """An applied step, with its action's message and whether that is an error."""

    planned: PlannedStep
    words: str
    has_failed: bool = False
    audit: Audit | None = None


def outcome_of(made: AppliedStep, action: Action, *, is_gone: bool, new: str) -> Outcome:
    """Return the outcome of an applied step. ``new`` lists the errors that appeared after it."""
    audit = made.audit
    if audit is not None and audit.is_rolled_back:
        return Outcome(made.planned, Verdict.ROLLED_BACK, audit.words)
    if audit is not None and audit.differences:
        words = f"{made.words}; {audit.words}. {_way_back(made.planned, action)}"
        return Outcome(made.planned, Verdict.WORSE, words, audit.differences)
    if audit is not None and (is_gone or not made.has_failed):
        made = replace(made, words=f"{made.words}; {audit.words}")
    if new:
        words = f"{made.words}; new findings: {new}. {_way_back(made.planned, action)}"
        return Outcome(made.planned, Verdict.WORSE, words)
    if is_gone:
        # a server that still runs with the former file is not repaired until it restarts
        is_pending = made.planned.step.waits and made.planned.step.afterwards
        return Outcome(made.planned, Verdict.WRITTEN if is_pending else Verdict.FIXED, made.words)
    if made.has_failed:
        return Outcome(made.planned, Verdict.FAILED, made.words)
    return Outcome(made.planned, Verdict.WRITTEN if made.planned.step.waits else Verdict.NOT_FIXED, made.words)


def has_unread_files(planned: PlannedStep, report: Report) -> bool:
    """Tell whether the check of a step lacks the files of its node, so that it cannot find the fault there."""
    nodes = {dict(planned.step.parameters).get("node", ""), *planned.step.stops}
    gaps = (gap for result in report.results if result.code == planned.code for gap in result.gaps)
    return any(gap.node in nodes and gap.missing.reason in SLOW_READS for gap in gaps)


def revealed_fault_test(
    steps: Sequence[Step], before: Report, former: Cluster
) -> Callable[[ReportedFinding, Cluster], bool]:
    """Return a test for the faults that a procedure has only made visible. It takes a finding with its cluster.

    They concern a stream that no server had before, or only nodes that had an error and that it did not touch. Or
    their check lacked the access that the start of a node has brought.
    """
    faulty = {name for found in before.findings if found.severity >= Severity.ERROR for name in found.finding.nodes}
    untouched = faulty.difference(name for step in steps for name in step.stops)
    skipped = {result.code for result in before.results_of(Status.SKIPPED)}
    directories = {node.directory for node in former.nodes if node.name in untouched} - {None}

    def is_uncovered(found: ReportedFinding, cluster: Cluster) -> bool:
        subject = found.finding.subject
        nodes = found.finding.nodes
        if subject.kind == "stream" and former.stream(subject.account or "", subject.name) is None:
            return True
        # a node without files is named after its host, until a peer that has started reports its server name
        names = untouched | {node.name for node in cluster.nodes if node.directory in directories}
        return found.code in skipped or (bool(nodes) and names.issuperset(nodes))

    return is_uncovered


def _way_back(planned: PlannedStep, action: Action) -> str:
    if action.undo is None:
        return f"The step cannot be rolled back: {action.why_no_undo}"
    return f"To roll it back, run {doctor_command('fix undo', planned.id)}"
