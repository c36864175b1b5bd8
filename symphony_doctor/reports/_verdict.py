"""The verdict for people: the state of the cluster, whether clients can write, and what is in doubt."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.model.words import join_names
from symphony_doctor.reports._next_steps import next_steps
from symphony_doctor.reports._problems import problems_of
from symphony_doctor.reports._summary import (
    Verdict,
    counted_verdict,
    doubts_of,
    muted_words,
    partial_view,
    skipped_checks,
    skipped_words,
)
from symphony_doctor.reports._words import plural
from symphony_doctor.reports._writes import writes_of
from symphony_doctor.reports.timeouts import timeout_words


def verdict(report: Report) -> Verdict:
    """Judge the run: never healthier than what was proven."""
    judged = counted_verdict(report)
    judged = replace(judged, next_steps=tuple(next_steps(report, is_healthy=judged.proven)))
    problems = _problem_counts(report)
    # these have another subject: a probe, the stored messages, the changes since a baseline, or some checks
    is_about_checks = report.is_narrowed and not problems
    if report.overview.probe or report.overview.verified or report.since or is_about_checks:
        return judged
    sentences = _sentences(report, problems, is_proven=judged.proven)
    return replace(judged, text=". ".join(filter(None, sentences)))


def one_line_verdict(report: Report) -> str:
    """Return the whole report as one line: the cluster, the verdict, the first problem."""
    judged = verdict(report)
    name = one_line(report.cluster_name) or "unnamed cluster"
    first = next((item for item in problems_of(report, verbose=True) if not item.is_note), None)
    about = f" - {first.code} {first.title}" if first else ""
    more = f". {judged.next_steps[0].line}" if judged.next_steps and not first else ""
    return f"{name} ({plural(len(report.nodes), 'node')}): {judged.text}{about}{more}"


def _sentences(report: Report, problems: str, *, is_proven: bool) -> list[str]:
    """Return the sentences of the verdict, without their full stops. Some can be empty."""
    # the area rows already report the skipped checks
    skipped = skipped_words(report)
    doubts = [doubt for doubt in doubts_of(report) if doubt != skipped]
    muted = muted_words(report)
    writes = writes_of(report).text
    if problems:
        return [f"The cluster has {problems}{muted}", writes[:1].upper() + writes[1:], *doubts]
    if report.differences or report.pending_restart:
        return doubts
    if not any(node.sources for node in report.nodes):
        return ["Could not connect to any node", *doubts]
    if not report.results:
        return ["No check ran", *doubts]
    if is_proven:
        state = f"Healthy as seen {partial_view(report)}" if skipped_checks(report) else "Healthy"
        return [f"{state}: {writes or 'no problem was found'}{muted}"]
    other_doubts = [doubt for doubt in doubts if doubt != timeout_words(report)]
    return [_incomplete_state(report) + muted, *other_doubts]


def _incomplete_state(report: Report) -> str:
    """Describe a diagnosis that has found no problem, but cannot call the cluster healthy."""
    if report.timeouts:
        return f"{timeout_words(report)}, so the diagnosis is incomplete"
    if report.has_unread_config:
        # a node whose configuration is unknown may be down
        return "The diagnosis is incomplete: a configuration file could not be read"
    return "No problem found, but not everything was checked"


def _problem_counts(report: Report) -> str:
    """Count the root causes, the worst first: ``1 critical problem and 2 warnings``."""
    counts = Counter(problem.severity for problem in problems_of(report, verbose=True) if not problem.is_note)
    nouns = {Severity.CRITICAL: "critical problem", Severity.INFO: "problem"}
    worst_first = sorted(counts, reverse=True)
    return join_names(plural(counts[severity], nouns.get(severity, severity.word)) for severity in worst_first)
