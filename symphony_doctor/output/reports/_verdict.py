"""The verdict for people: the state of the cluster, whether clients can write, and what is in doubt."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from msgspec.structs import replace

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.model.words import join_names
from symphony_doctor.output.reports._next_steps import next_steps
from symphony_doctor.output.reports._problems import problems_of
from symphony_doctor.output.reports._summary import (
    ReportVerdict,
    comparison_text,
    counted_verdict,
    doubts_of,
    muted_text,
    partial_view,
    skipped_checks,
    skipped_text,
    state_without_problems,
)
from symphony_doctor.output.reports._words import plural
from symphony_doctor.output.reports._writes import writes_of
from symphony_doctor.output.reports.timeouts import timeout_text


def verdict(report: Report) -> ReportVerdict:
    """Return the verdict for people, with the next steps. It never calls a cluster healthier than was proven."""
    counted = counted_verdict(report)
    counted = replace(counted, next_steps=tuple(next_steps(report, is_healthy=counted.proven)))
    problem_counts = _problem_counts(report)
    is_about_checks = report.is_narrowed and not problem_counts
    # these runs judge a probe, the stored messages, the changes since a baseline, or some checks, but not the cluster
    has_other_subject = report.overview.probe or report.overview.verified or report.since or is_about_checks
    if has_other_subject:
        return counted
    sentences = _sentences(report, problem_counts, is_proven=counted.proven)
    return replace(counted, text=". ".join(filter(None, sentences)))


def one_line_verdict(report: Report) -> str:
    """Return the whole report as one line: the cluster, the verdict, the first problem."""
    conclusion = verdict(report)
    name = one_line(report.cluster_name) or "unnamed cluster"
    first_problem = next((problem for problem in problems_of(report, verbose=True) if not problem.is_note), None)
    problem_text = f" - {first_problem.code} {first_problem.title}" if first_problem else ""
    next_step_text = f". {conclusion.next_steps[0].line}" if conclusion.next_steps and not first_problem else ""
    return f"{name} ({plural(len(report.nodes), 'node')}): {conclusion.text}{problem_text}{next_step_text}"


def _sentences(report: Report, problem_counts: str, *, is_proven: bool) -> list[str]:
    """Return the sentences of the verdict, without their full stops: the state of the cluster, then the doubts.

    ``problem_counts`` is a text such as ``2 errors``, and empty if there is no problem. Some sentences can be empty.

    A doubt is a sentence on what the diagnosis could not see. ``is_proven`` means that the run is complete enough to
    call the cluster healthy.
    """
    # the table above the verdict already reports the skipped checks
    doubts = _without_sentence(doubts_of(report), skipped_text(report))
    # ``muted`` is a suffix that counts the muted findings, and ``writes`` says whether clients can write
    muted = muted_text(report)
    writes = writes_of(report).text
    if problem_counts:
        return [f"The cluster has {problem_counts}{muted}", writes[:1].upper() + writes[1:], *doubts]
    # a repair has left differences or a pending restart, so the cluster is not called healthy
    if report.differences or report.pending_restart:
        return doubts
    if not any(node.sources for node in report.nodes):
        return ["Could not connect to any node", *doubts]
    if not report.results:
        return ["No check ran", *doubts]
    if is_proven:
        # "as seen from node1" and the next step say the same, and this first screen has no line to spare
        lacks_files = any("files" not in node.sources for node in report.nodes)
        is_implied = lacks_files and not report.overview.are_replicas_compared
        return [_proven_state(report, writes) + muted, "" if is_implied else comparison_text(report)]
    # the sentence on the incomplete state names the timeouts already
    other_doubts = _without_sentence(doubts, timeout_text(report))
    return [_incomplete_state(report) + muted, *other_doubts]


def _without_sentence(sentences: Iterable[str], unwanted: str) -> list[str]:
    """Return the sentences other than the ``unwanted`` one."""
    return [sentence for sentence in sentences if sentence != unwanted]


def _proven_state(report: Report, writes: str) -> str:
    """Describe a cluster without a problem. If checks were skipped, limit that, as in "... as seen from node1".

    ``writes`` is a phrase that says whether clients can write; it is empty if that is unknown.
    """
    state = state_without_problems(report)
    if skipped_checks(report):
        state += f" as seen {partial_view(report)}"
    if not writes and not report.overview.are_replicas_compared:
        return state
    return f"{state}: {writes or 'no problem was found'}"


def _incomplete_state(report: Report) -> str:
    """Describe a diagnosis that has found no problem, but cannot call the cluster healthy."""
    if report.timeouts:
        return f"{timeout_text(report)}, so the diagnosis is incomplete"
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
