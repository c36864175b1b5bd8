"""Summary of a run in reports: its outcome in numbers, the coverage and the skipped checks."""

from __future__ import annotations

import posixpath
from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from itertools import chain
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.finding import Gap, Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.overview import NodeState, Verified
from symphony_doctor.model.probe import ProbeResults
from symphony_doctor.model.reason import Reason, sentence
from symphony_doctor.model.report import (
    CheckResult,
    CheckStatus,
    MuteResult,
    MuteState,
    NodeCoverage,
    Report,
    ReportedFinding,
)
from symphony_doctor.model.words import join_names
from symphony_doctor.output.reports._coverage import access_text, counts
from symphony_doctor.output.reports._next_steps import NextStep
from symphony_doctor.output.reports._problems import ReportProblem, problems_of
from symphony_doctor.output.reports._words import by_severity, listing, plural
from symphony_doctor.output.reports.areas import area_of, down_nodes, is_optional, is_skipped_for, main_reason
from symphony_doctor.output.reports.episode_text import headline_of, time_of_day, worst_incident
from symphony_doctor.output.reports.fingerprint_help import fingerprint_help
from symphony_doctor.output.reports.probed import passed_text, probe_lines
from symphony_doctor.output.reports.timeouts import timeout_text
from symphony_doctor.output.reports.verified import verified_lines


def muted_text(report: Report) -> str:
    """Return ``, 2 findings muted`` for the end of a sentence; empty if nothing is muted."""
    return f", {plural(len(report.muted), 'finding')} muted" if report.muted else ""


def muted_by(report: Report) -> Iterator[tuple[ReportedFinding, MuteResult, int]]:
    """Yield each finding that a mute matches, with the first such mute and the number of findings that it explains."""
    muted_by_id = {muted.id: muted for muted in report.muted}
    related_counts = Counter[str]()
    for muted in report.muted:
        related_counts.update(_cause_ids(muted_by_id, muted))
    yielded_ids: set[str] = set()
    for mute_result in report.mutes:
        for finding_id in mute_result.findings:
            if finding_id in muted_by_id and finding_id not in yielded_ids:
                yielded_ids.add(finding_id)
                yield muted_by_id[finding_id], mute_result, related_counts[finding_id]


def _cause_ids(by_id: dict[str, ReportedFinding], reported: ReportedFinding) -> set[str]:
    """Return the IDs of the cause of a finding, of the cause of that cause, and so on."""
    causes: set[str] = set()
    while reported.cause is not None and reported.cause not in causes:
        causes.add(reported.cause)
        if reported.cause not in by_id:
            break
        reported = by_id[reported.cause]
    return causes


def mute_lines(report: Report) -> Iterator[Notice]:
    """Yield a notice for each muted finding, and then for each mute that has ended or matches nothing."""
    for muted, mute_result, related_count in muted_by(report):
        related = f", with {plural(related_count, 'related finding')}" if related_count else ""
        headline = f"{muted.severity.word.upper()} {one_line(muted.code)} {one_line(muted.finding.title)}{related}"
        yield Notice("Muted", f"{headline}: {one_line(mute_result.mute.reason)} (until {mute_result.mute.until})")
    for mute_result in report.mutes:
        target = f"{one_line(mute_result.mute.code)} on {one_line(mute_result.mute.object)}"
        where = one_line(mute_result.mute.where)
        if mute_result.state is MuteState.WORSE:
            text = f"{target} was muted as {mute_result.limit.word}, but it or a related finding is worse now ({where})"
            yield Notice("Mute ended", text, loud=True)
        elif mute_result.state is MuteState.EXPIRED:
            text = f"{target} was muted until {mute_result.mute.until}: {one_line(mute_result.mute.reason)} ({where})"
            # emphasise the notice only if the expired mute still matches findings, which are now visible again
            yield Notice("Mute ended", text, loud=bool(mute_result.over))
        elif mute_result.state is MuteState.UNUSED:
            yield Notice("Mute unused", f"{target}: no such finding ({where})")


def threshold_words(report: Report) -> Iterator[str]:
    """Yield each threshold that differs from its default, because it changes what the checks find."""
    for threshold in report.thresholds:
        name = f"{one_line(threshold.code)} {one_line(threshold.name)}"
        yield f"{name} = {threshold.value:g}, default {threshold.usual:g}"


_SOURCES: Final = {"files": "files", "nats": "NATS", "info": "INFO"}
"""The sources that every node can have, with their names in reports."""

_LABELS: Final = {**_SOURCES, "http": "HTTP", "account": "STATZ"}
"""The names of all sources. UI ports are listed only if they responded, because a check reports the others."""

_ONLY_SELECTED_CHECKS_DOUBT: Final = "This covers only the selected checks, not the whole cluster"

_OUTCOMES: Final = {
    "passed": CheckStatus.PASSED,
    "failed": CheckStatus.FAILED,
    "skipped": CheckStatus.SKIPPED,
    "CRASHED": CheckStatus.CRASHED,
}


class Notice(Struct, frozen=True):
    """A labelled line of a report. It is ``loud`` if it makes the verdict less reliable."""

    label: str
    text: str
    loud: bool = False


class ReportVerdict(Struct, frozen=True):
    """The conclusion of a report.

    ``severity`` is that of the worst finding. ``proven`` means that no problem was found and nothing needed is
    missing. With ``lacks_comparison``, such a cluster is still not called healthy: its replicas were not compared.
    """

    text: str
    severity: Severity | None
    proven: bool
    next_steps: tuple[NextStep, ...] = ()
    lacks_comparison: bool = False

    @property
    def is_healthy(self) -> bool:
        """Tell whether the report may present its subject as healthy."""
        return self.proven and not self.lacks_comparison


def heading(report: Report) -> str:
    """Name the cluster and count what it consists of: ``symphony: 3 nodes, 35 streams``."""
    name = one_line(report.cluster_name) or "Unnamed cluster"
    if not report.nodes:
        return f"{name}: no nodes found"
    streams = len(report.overview.streams)
    counts = [plural(len(report.nodes), "node")]
    if streams:
        bound = "at least " if report.overview.may_lack_streams else ""
        counts.append(bound + plural(streams, "stream"))
    return f"{name}: {', '.join(counts)}"


def made_by(report: Report) -> str:
    """Return the version of the doctor and the time of the report."""
    generated_at = datetime.fromtimestamp(report.generated_at, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    return f"symphony-doctor {one_line(report.doctor_version)}, {generated_at}"


def earlier_text(report: Report) -> str:
    """Name the worst incident of the last 24 hours. Return an empty string if the cluster has a problem now."""
    timeline = report.overview.timeline
    is_diagnosis = report.overview.probe is None and report.overview.verified is None
    if timeline is None or not is_diagnosis:
        return ""
    if any(reported.severity > Severity.INFO for reported in report.findings):
        return ""
    # an episode that still goes on is for the checks to judge
    worst = worst_incident(episode for episode in timeline.episodes if not episode.is_open)
    if worst is None:
        return ""
    hour_and_minute = time_of_day(worst.at)[:5]
    return f"At {hour_and_minute} {headline_of(worst)}"


def partial_view(report: Report) -> str:
    """Return the limit of a healthy verdict: ``from node1``, or ``without the system account``.

    Return an empty string if the run is too incomplete for such a verdict, or if a node is not up.
    """
    are_all_up = all(node.state is NodeState.UP for node in report.overview.nodes)
    if not are_all_up or _is_incomplete(report):
        return ""
    lacks_node_evidence = report.is_partial or any(node.missing for node in report.nodes)
    read_nodes = [node.name for node in report.nodes if "files" in node.sources]
    if lacks_node_evidence or not read_nodes:
        return ""
    return f"from {listing(read_nodes, 3)}" if len(read_nodes) < len(report.nodes) else "without the system account"


def state_without_problems(report: Report) -> str:
    """Return the words for a cluster without a problem. It is healthy only if its replicas were compared."""
    return "Healthy" if report.overview.are_replicas_compared else "No problem found"


def comparison_text(report: Report) -> str:
    """Return a sentence, without its full stop, on how far the replicas were compared; empty if there are none."""
    overview = report.overview
    replicated = {stream.stream for stream in overview.streams if stream.num_replicas > 1}
    if overview.are_replicas_compared:
        return "Replicas were compared by message count only" if replicated else ""
    if overview.may_lack_streams or replicated <= set(overview.uncompared):
        return "Replicas were not compared"
    return f"Replicas of {listing(overview.uncompared, 3)} were not compared"


def _is_incomplete(report: Report) -> bool:
    """Tell whether the run lacks requested evidence, was interrupted, had unusable input, or had a crashed check."""
    return bool(
        report.is_unproven or report.is_interrupted or report.problems or report.results_of(CheckStatus.CRASHED)
    )


def counted_verdict(report: Report) -> ReportVerdict:
    """Return the verdict with the counts of findings and checks. Monitoring systems depend on this text.

    The first case that applies decides the first sentence. The reasons to doubt the result follow it.
    """
    severity = max((reported.severity for reported in report.findings), default=None)
    doubts = doubts_of(report)
    bad_verdict = (
        _verdict_on_problems(report, severity, doubts)
        or _verdict_on_incomplete_run(report, severity, doubts)
        or _verdict_on_older_problems(report, doubts)
    )
    if bad_verdict is not None:
        return bad_verdict

    # the commands `probe` and `verify` have verdicts of their own
    if report.overview.probe is not None:
        return _probe_verdict(report, report.overview.probe, severity)
    if report.overview.verified is not None and not report.findings:
        return _verified_verdict(report, report.overview.verified, doubts)
    return _verdict_without_problems(report, severity, doubts)


def _verdict_on_problems(report: Report, severity: Severity | None, doubts: list[str]) -> ReportVerdict | None:
    """Return the verdict that counts a report's problems, followed by the ``doubts``; ``None`` if it has only notes."""
    problems = [problem for problem in problems_of(report, verbose=True) if not problem.is_note]
    if not problems:
        return None
    problem_counts = f"{_problem_text(problems, report)}{muted_text(report)}"
    return ReportVerdict(". ".join([problem_counts, *doubts]), severity, proven=False)


def _verdict_on_incomplete_run(report: Report, severity: Severity | None, doubts: list[str]) -> ReportVerdict | None:
    """Return the verdict if a repair is incomplete, no node was read, or no check ran; otherwise ``None``."""
    is_repair_incomplete = report.differences or report.pending_restart
    if is_repair_incomplete:
        sentences = doubts
    elif not any(node.sources for node in report.nodes):
        sentences = ["Could not connect to any node", *doubts]
    elif not report.results:
        sentences = ["No check ran", *doubts]
    else:
        return None
    return ReportVerdict(". ".join(sentences), severity, proven=False)


def _verdict_on_older_problems(report: Report, doubts: list[str]) -> ReportVerdict | None:
    """Return the verdict "No new problem" if problems of an earlier report persist; otherwise ``None``.

    A run that compares with an earlier report keeps the findings of both apart from its new ones, in ``since.still``.
    """
    older_findings = report.since.still if report.since else ()
    older_problems = [older for older in older_findings if older.severity > Severity.INFO]
    if not older_problems:
        return None
    nothing_new = f"No new problem{_since(report)}; {_older_findings_text(len(older_problems))}{muted_text(report)}"
    worst = max(older.severity for older in older_problems)
    return ReportVerdict(". ".join([nothing_new, *doubts]), worst, proven=False)


def _verdict_without_problems(report: Report, severity: Severity | None, doubts: list[str]) -> ReportVerdict:
    """Return the verdict of a diagnosis that has found nothing but notes.

    ``doubts`` are sentences on what the run did not cover. The verdict is proven if there are none, or if they come
    only from limited access. After a timeout, the diagnosis is called incomplete.
    """
    notes = f", {plural(len(report.findings), 'note')}" if report.findings else ""
    ending = f"{notes}{muted_text(report)}"
    if report.timeouts:
        return ReportVerdict(_timed_out_text(report, ending, doubts), severity, proven=False)
    if not doubts:
        optional_count = len(_optional_checks(report))
        skipped = f", {optional_count} skipped" if optional_count else ""
        return _proven_verdict(report, f": {_passed_checks_text(report)}{skipped}{ending}", severity)
    # such as "from node1" or "without the system account"; empty unless limited access is the only doubt
    limit = "" if report.is_narrowed else partial_view(report)
    if limit:
        return _proven_verdict(report, f" as seen {limit}: {counts(report.applicable, 'check')}{ending}", severity)
    return _doubtful_verdict(report, severity, doubts)


def _proven_verdict(report: Report, ending: str, severity: Severity | None) -> ReportVerdict:
    sentences = (state_without_problems(report) + ending, comparison_text(report))
    lacks_comparison = not report.overview.are_replicas_compared
    return ReportVerdict(". ".join(filter(None, sentences)), severity, proven=True, lacks_comparison=lacks_comparison)


def _timed_out_text(report: Report, ending: str, doubts: list[str]) -> str:
    """Say that a timeout has left the diagnosis incomplete, and add the ``doubts`` that this sentence does not cover.

    ``ending`` closes the first sentence, with the numbers of notes and muted findings.
    """
    incomplete = f"{timeout_text(report)}, so the diagnosis is incomplete: {counts(report.applicable, 'check')}"
    already_stated = {timeout_text(report), skipped_text(report)}
    other_doubts = [doubt for doubt in doubts if doubt not in already_stated]
    return ". ".join([f"{incomplete}{ending}", *other_doubts])


def _doubtful_verdict(report: Report, severity: Severity | None, doubts: list[str]) -> ReportVerdict:
    """Return the verdict of a diagnosis that has found no problem, but did not check everything.

    ``doubts`` are the sentences that say what was not covered. The verdict counts as proven only if the user has
    narrowed the run to some checks, all of these passed, and that selection is the only doubt.
    """
    if report.has_unread_config:
        # a node whose configuration is unknown may be down
        opening = "The diagnosis is incomplete: "
    elif report.is_narrowed:
        opening = ""
    else:
        opening = "No problem found, but not everything was checked: "

    skipped = skipped_checks(report)
    skipped_counts = counts(skipped, "check")
    if skipped_counts in doubts:
        # this doubt is only a count, so it joins the count of the passed checks
        check_counts = counts(report.applicable, "check")
        doubts = [doubt for doubt in doubts if doubt != skipped_counts]
    else:
        check_counts = _passed_checks_text(report)
    text = ". ".join([f"{opening}{check_counts}{muted_text(report)}", *doubts])
    return ReportVerdict(text, severity, proven=doubts == [_ONLY_SELECTED_CHECKS_DOUBT] and not skipped)


def _passed_checks_text(report: Report) -> str:
    passed_count = sum(result.status is CheckStatus.PASSED for result in report.applicable)
    return f"{plural(passed_count, 'check')} passed"


def _all_gaps(report: Report) -> Iterator[Gap]:
    return chain.from_iterable(result.gaps for result in report.results)


def _probe_verdict(report: Report, probe: ProbeResults, severity: Severity | None) -> ReportVerdict:
    """Return the verdict of a `probe` without problems. It does not cover cluster health."""
    place = passed_text(probe)
    if not _is_incomplete(report):
        return ReportVerdict(f"Probe passed {place}".rstrip() + muted_text(report), severity, proven=True)
    text = f"No failure {place}, but the probe is incomplete" if place else "The probe is incomplete"
    text += muted_text(report)
    # the lines below the matrix explain each step, but not why no further node was found
    cluster_reasons = [gap.missing.why for gap in _all_gaps(report) if gap.node is None]
    has_several_nodes = len(report.nodes) > 1
    if cluster_reasons and place and not has_several_nodes:
        text += f": {one_line(cluster_reasons[0])}"
    return ReportVerdict(text, severity, proven=False)


def _verified_verdict(report: Report, verified: Verified, doubts: list[str]) -> ReportVerdict:
    """Return the verdict of a `verify` run without findings. It does not cover cluster health."""
    if not verified.copies:
        return ReportVerdict("No stream was verified", None, proven=False)
    streams = plural(verified.streams, "stream")
    text = f"No damage found in {streams} on {listing(verified.nodes, 3)}{muted_text(report)}"
    if _is_incomplete(report):
        text = ". ".join([f"{text}, but not everything was verified", *doubts])
        return ReportVerdict(text, None, proven=False)
    return ReportVerdict(text, None, proven=True)


def access_problems(report: Report) -> tuple[str, ...]:
    """Return a line for each problem of the doctor's access, with the affected nodes and the remedy.

    Reports show these first, because nothing else can be proven until they are solved.
    """
    nodes_by_problem = _nodes_by_access_problem(report)
    lines = []
    named_nodes: set[str] = set()
    for problem, nodes in nodes_by_problem.items():
        is_on_all_nodes = len(nodes) == len(report.nodes) > 1
        label = f"All {len(nodes)} nodes" if is_on_all_nodes else listing(nodes)
        lines.append(f"{label}: {one_line(problem)}")
        named_nodes.update(nodes)
    return (*lines, *_unreadable_node_lines(report, named_nodes))


def _nodes_by_access_problem(report: Report) -> dict[str, dict[str, None]]:
    """Map the sentence about each denied access to the nodes that have it, as an ordered set.

    A sentence ends with advice on getting the access, unless the report already suggests a command for that.
    """
    denied_places = _denied_places(report)
    # a suggested command that reads the files of further nodes does not replace the advice on a denied access
    offers_better_access = report.next_command and not report.next_reads_nodes
    nodes_by_problem: dict[str, dict[str, None]] = {}
    for node, reason, missing in _denied_accesses(report):
        # without the address, all nodes that reject the credentials share one sentence
        where = "" if reason in _REJECTED else denied_places.get((node, reason), missing.where)
        problem = sentence(reason, where, missing.detail, missing.name)
        if not offers_better_access:
            problem += _ACCESS_ADVICE[reason]
        nodes_by_problem.setdefault(problem, {})[node] = None
    return nodes_by_problem


def _denied_accesses(report: Report) -> Iterator[tuple[str, Reason, Missing]]:
    """Yield the node, the reason and the missing evidence of each denial that better access could overcome."""
    would_other_credentials_fail = _is_rejection_fault_of_cluster(report)
    for gap in _all_gaps(report):
        reason = gap.missing.reason
        if reason not in _ACCESS_ADVICE or gap.node is None:
            continue  # the gap is not about the access to a node
        blames_credentials = reason in _REJECTED or reason is Reason.NOT_SYSTEM_ACCOUNT
        if not (blames_credentials and would_other_credentials_fail):
            yield gap.node, reason, gap.missing


def _is_rejection_fault_of_cluster(report: Report) -> bool:
    """Tell whether the cluster is to blame for a rejected login: a node accepted it, or an identity check failed."""
    was_login_accepted = any("nats" in node.sources for node in report.nodes)
    return was_login_accepted or any(area_of(reported.code) == "Identity" for reported in report.findings)


def _denied_places(report: Report) -> dict[tuple[str, Reason], str]:
    """Return, by node and reason, one place that stands for all files which the doctor may not read.

    The place is their common directory, or their list if they share only the root. Relative paths give no place.
    """
    denied_paths: dict[tuple[str, Reason], set[str]] = {}
    for gap in _all_gaps(report):
        reason = gap.missing.reason
        if gap.node and reason in {Reason.PERMISSION_DENIED, Reason.REMOTE_PERMISSION_DENIED}:
            denied_paths.setdefault((gap.node, reason), set()).add(gap.missing.where)
    places = {}
    for node_and_reason, paths in denied_paths.items():
        if all(path.startswith("/") for path in paths):
            directory = posixpath.commonpath(paths)
            places[node_and_reason] = listing(sorted(paths), 4) if directory == "/" else directory
    return places


def _unreadable_node_lines(report: Report, named_nodes: set[str]) -> Iterator[str]:
    """Yield the reason for each node of which no file, or nothing at all, could be read.

    Skip the nodes that the report already explains: ``named_nodes``, and those that are down or timed out.
    """
    explained_nodes = down_nodes(report) | named_nodes | {gap.node for gap in report.timeouts}
    for node in report.nodes:
        if node.name in explained_nodes or not node.missing:
            continue
        source, _, reason = node.missing[0].partition(": ")
        lacks_all_files = source == "files" and source not in node.sources
        if source and (lacks_all_files or not node.sources):
            yield one_line(reason or source)


_REJECTED: Final = frozenset({Reason.CREDENTIALS_REFUSED, Reason.IDENTITY_REFUSED})

_ACCESS_ADVICE: Final = {
    Reason.IDENTITY_REFUSED: ". Use credentials of the system account (--creds FILE)",
    Reason.CREDENTIALS_REFUSED: ". Use credentials of the system account (--creds FILE)",
    Reason.NOT_SYSTEM_ACCOUNT: "",
    Reason.PERMISSION_DENIED: "",
    Reason.LINK_NOT_FOLLOWED: "",
    Reason.SERVICE_DENIED: "",
    Reason.ONLY_DATA: "",
    Reason.REMOTE_PERMISSION_DENIED: "",
    Reason.KUBERNETES_PERMISSION: "",
}
"""The reasons that only the operator can remove, each with the advice that its usual sentence lacks."""


def footer(report: Report, *, verbose: bool) -> tuple[Notice, ...]:
    """Return all notices at the end of a report: failures of the run, mutes, what was read, and what was skipped."""
    return (
        *_failure_notices(report),
        *_baseline_notices(report),
        *mute_lines(report),
        *(Notice("Threshold", text) for text in threshold_words(report)),
        *_evidence_notices(report),
        *(_sync_notices(report) if verbose else ()),
        *(Notice("Unfinished", one_line(command.text), loud=True) for command in report.unfinished),
        *(Notice("Differs", one_line(text), loud=True) for text in report.differences),
        *_coverage_notices(report, verbose=verbose),
    )


def _sync_notices(report: Report) -> Iterator[Notice]:
    """Yield how often the servers sync their stores. That is a choice between speed and safety, and so no finding."""
    if intervals := report.overview.sync_intervals:
        risk = "" if intervals == ("always",) else ": a power failure can lose acknowledged messages"
        yield Notice("Sync", f"by nats.config, sync_interval is {listing(intervals)}{risk}")


def _failure_notices(report: Report) -> Iterator[Notice]:
    """Yield the notices on what went wrong in the run itself: crashed checks, an interruption, and unusable input."""
    for result in report.results_of(CheckStatus.CRASHED):
        yield Notice("CRASHED", f"{_check_label(result)}: {one_line(result.reason)}", loud=True)
    if report.is_interrupted:
        yield Notice("Interrupted", "the report is incomplete", loud=True)
    for problem in report.problems:
        yield Notice("Unusable", one_line(problem), loud=True)


def _coverage_notices(report: Report, *, verbose: bool) -> Iterator[Notice]:
    """Yield the notices on the checks that lacked evidence, and then on the evidence that each node lacks."""
    skipped = skipped_checks(report)
    # these found a fault, but also lacked some evidence
    incomplete = [result for result in report.results_of(CheckStatus.FAILED) if result.reason]
    yield from _notices_by_reason("Skipped", skipped)
    yield from _notices_by_reason("Incomplete", incomplete)
    yield from _notices_by_reason("Optional", _optional_checks(report))
    yield from _masking_notices(report)
    # only a verbose report repeats for each node what the reasons of checks already state
    stated_reasons = "" if verbose else "\n".join(result.reason for result in (*skipped, *incomplete))
    yield from missing_lines(report.nodes, stated_reasons)


def _evidence_notices(report: Report) -> Iterator[Notice]:
    """Yield how the cluster was accessed, what was read, and what was not."""
    if access := access_text(report):
        yield Notice("Access", access)
    yield Notice("Read", _evidence_summary(report))
    yield from (Notice(label, text) for label, text in verified_lines(report.overview.verified))
    yield from (Notice(label, text) for label, text in probe_lines(report.overview.probe))
    if unread_sources := _describe_sources(report, _SOURCES, were_read=False):
        yield Notice("Not read", unread_sources)
    yield from (Notice("Unavailable", one_line(reason), loud=True) for reason in report.unseen)


def notices(report: Report) -> tuple[Notice, ...]:
    """Return the notices that even a short report shows: crashes, unusable input, changes and ended mutes."""
    hidden = {"Access", "Read", "Not read", "Skipped", "Incomplete", "Optional", "Muted", "Mute unused", "Masked"}
    # the lines of a probe stand below its matrix
    hidden |= {label for label, _ in probe_lines(report.overview.probe)}
    lacks_node_evidence = any(node.missing for node in report.nodes)
    shown = []
    for notice in footer(report, verbose=False):
        is_about_one_node = notice.label == "Unavailable" and lacks_node_evidence and notice.text not in report.unseen
        if notice.label not in hidden and not is_about_one_node:
            shown.append(notice)
    return tuple(shown)


def _masking_notices(report: Report) -> Iterator[Notice]:
    """Yield how to see the real value, if the evidence shows a secret as a fingerprint."""
    entries = chain.from_iterable(reported.finding.evidence for reported in report.findings)
    advice = fingerprint_help((entry.source, entry.where, f"{entry.actual} {entry.expected}") for entry in entries)
    if advice is not None:
        yield Notice("Masked", one_line(advice))


def _older_findings_text(count: int) -> str:
    verb = "remains" if count == 1 else "remain"
    return f"{plural(count, 'older finding')} {verb}"


def _since(report: Report) -> str:
    return f" since {one_line(report.since.at)}" if report.since else ""


def _baseline_notices(report: Report) -> Iterator[Notice]:
    """Yield for each finding of the baseline whether it is resolved, remains or is unknown; nothing without one."""
    if report.since is None:
        return
    for label, findings in (
        ("Resolved", report.since.gone),
        ("Remains", report.since.still),
        ("Unknown", report.since.unknown),
    ):
        for finding in findings:
            yield Notice(label, f"{finding.severity.word.upper()} {one_line(finding.code)} {one_line(finding.title)}")
    if not (report.since.gone or report.since.still or report.since.unknown):
        yield Notice("Baseline", "no finding existed before")


def skipped_checks(report: Report) -> tuple[CheckResult, ...]:
    """Return the skipped checks that are not optional."""
    optional_codes = {result.code for result in _optional_checks(report)}
    skipped = [result for result in report.applicable if result.status is CheckStatus.SKIPPED]
    return tuple(result for result in skipped if result.code not in optional_codes)


def _optional_checks(report: Report) -> tuple[CheckResult, ...]:
    """Return the checks that lack only optional input, such as a load balancer, if every node was fully read."""
    if any(not {"files", "nats"} <= set(node.sources) for node in report.nodes):
        return ()
    return tuple(result for result in report.applicable if result.status is CheckStatus.SKIPPED and not result.unproven)


def _problem_text(problems: list[ReportProblem], report: Report) -> str:
    """Count the problems by severity, and the findings that they explain: ``1 error, 2 related findings``."""
    explained = sum(len(problem.explained) for problem in problems)
    text = by_severity(problem.severity for problem in problems)
    text += f", {plural(explained, 'related finding')}" if explained else ""
    if report.since is None:
        return text
    older = f"; {_older_findings_text(len(report.since.still))}" if report.since.still else ""
    return f"New{_since(report)}: {text}{older}"


def doubts_of(report: Report) -> list[str]:
    """Return a sentence without its full stop for each reason not to call the cluster healthy."""
    doubts = []
    if report.is_interrupted:
        doubts.append("The run was interrupted and is incomplete")
    if report.timeouts:
        doubts.append(timeout_text(report))
    if report.differences:
        doubts.append(f"The repair left {plural(len(report.differences), 'difference')} from the state before it")
    if report.pending_restart:
        doubts.append("The repair is not in effect until a restart")
    if crashed := report.results_of(CheckStatus.CRASHED):
        doubts.append(f"{plural(len(crashed), 'check')} crashed")
    # the matrix of a probe already shows what was not tried
    if report.overview.probe is None:
        doubts += _coverage_doubts(report)
    return doubts


def _coverage_doubts(report: Report) -> list[str]:
    """Return a sentence for each way in which the run did not cover the whole cluster."""
    doubts = []
    incomplete_nodes = [node for node in report.nodes if node.missing or not node.sources]
    if skipped_checks(report):
        doubts.append(skipped_text(report))
    elif incomplete_nodes:
        doubts.append(f"Some data of {plural(len(incomplete_nodes), 'node')} could not be read")
    if report.unseen:  # requested evidence that is missing and belongs to no node
        doubts.append(f"{plural(len(report.unseen), 'given source')} could not be used")
    if report.problems:  # such as a broken plugin
        doubts.append(f"{plural(len(report.problems), 'input')} could not be used")
    if report.is_narrowed:
        doubts.append(_ONLY_SELECTED_CHECKS_DOUBT)
    return doubts


def skipped_text(report: Report) -> str:
    """Return one sentence, without its full stop, on how many checks were skipped and why.

    Optional checks are counted, but never give the reason.
    """
    skipped = skipped_checks(report)
    if not skipped:
        return "Some evidence is missing"
    needed = [result for result in skipped if not is_optional(result)]
    if not needed:
        return f"{plural(len(skipped), 'check')} skipped"
    down = down_nodes(report)
    if all(is_skipped_for(result, down) for result in needed):
        verb = "is" if len(down) == 1 else "are"
        return f"{plural(len(needed), 'check')} skipped because {listing(sorted(down), 3)} {verb} down"
    return _skipped_without_reason(report, skipped, needed) or _skipped_with_reason(len(skipped), needed)


def _skipped_without_reason(report: Report, skipped: tuple[CheckResult, ...], needed: list[CheckResult]) -> str:
    """Return a text such as "6 checks skipped" if it needs no reason; an empty string if the caller should add one.

    No reason is needed if the report already shows it as a problem of access or as a timeout, or if none of the
    ``needed`` (not optional) checks knows one. If some skipped checks have passed on a part of the nodes, the
    report's suggestion of a command with more access is explanation enough.
    """
    has_access_problems = bool(access_problems(report))
    passed_on_some_nodes = any(result.passed_on for result in skipped)
    if passed_on_some_nodes and (has_access_problems or report.next_command):
        return counts(skipped, "check")  # this counts the partly passed checks apart from the skipped ones
    is_reason_known = any(result.gaps for result in needed)
    if has_access_problems or report.timeouts or not is_reason_known:
        return f"{plural(len(skipped), 'check')} skipped"
    return ""


def _skipped_with_reason(skipped_count: int, needed: list[CheckResult]) -> str:
    """Return how many checks were skipped, with the main reason among the ``needed`` (not optional) ones.

    If most checks have passed on the nodes that they could read, the text names the other nodes instead.
    """
    partly_passed = [result for result in needed if result.passed_on]
    if 2 * len(partly_passed) > skipped_count:
        fully_skipped_count = skipped_count - len(partly_passed)
        return _uncovered_nodes_text(partly_passed, fully_skipped_count)
    lead = "; main reason" if skipped_count > 1 else ""
    return f"{plural(skipped_count, 'check')} skipped{lead}: {main_reason(needed)}"


def _uncovered_nodes_text(partly_passed: list[CheckResult], other_skipped_count: int) -> str:
    """State which nodes these checks most often did not cover, and why. Count the other skipped checks too."""
    uncovered_counts = Counter[tuple[str, ...]]()
    for result in partly_passed:
        uncovered_nodes = tuple(dict.fromkeys(gap.node or "" for gap in result.gaps))
        uncovered_counts[uncovered_nodes] += 1
    [(most_often_uncovered, _)] = uncovered_counts.most_common(1)
    text = f"{plural(len(partly_passed), 'check')} did not cover {listing(most_often_uncovered, 3)}"
    text += f": {main_reason(partly_passed)}"
    if other_skipped_count:
        text += f"; {plural(other_skipped_count, 'check')} skipped"
    return text


def _evidence_summary(report: Report) -> str:
    """State what was read and how the checks ended: ``files of all 3 nodes; 40 checks: 39 passed, 1 failed``."""
    used_sources = chain.from_iterable(node.sources for node in report.nodes)
    usual_sources_first = dict.fromkeys(chain(_SOURCES, used_sources))
    read_sources = _describe_sources(report, usual_sources_first, were_read=True) or "nothing"
    text = f"{read_sources}; {plural(len(report.results), 'check')}"
    count_by_outcome = {outcome: len(report.results_of(status)) for outcome, status in _OUTCOMES.items()}
    outcomes = ", ".join(f"{count} {outcome}" for outcome, count in count_by_outcome.items() if count)
    return f"{text}: {outcomes}" if outcomes else text


def _describe_sources(report: Report, sources: Iterable[str], *, were_read: bool) -> str:
    """List the sources that were read, or those that were not: ``files and NATS of all 3 nodes; INFO of node1``."""
    labels_by_nodes: dict[tuple[str, ...], list[str]] = {}
    for source in sources:
        nodes = tuple(node.name for node in report.nodes if (source in node.sources) is were_read)
        if nodes:
            labels_by_nodes.setdefault(nodes, []).append(_LABELS.get(source) or one_line(source))
    return "; ".join(
        f"{join_names(labels)} of {_name_nodes(nodes, len(report.nodes))}" for nodes, labels in labels_by_nodes.items()
    )


def _name_nodes(nodes: tuple[str, ...], cluster_size: int) -> str:
    return f"all {cluster_size} nodes" if len(nodes) == cluster_size > 1 else listing(nodes)


def _check_label(result: CheckResult) -> str:
    label = f"{one_line(result.code)} {one_line(result.name)}"
    origin = one_line(result.origin)
    return f"{label} ({origin})" if origin else label


def _notices_by_reason(label: str, results: Iterable[CheckResult]) -> list[Notice]:
    """Return a notice for each reason, with the codes of its checks. It is loud if requested evidence is missing."""
    codes_by_reason = by_key(
        ((result.unproven, one_line(result.reason) or "unknown reason"), one_line(result.code)) for result in results
    )
    return [
        Notice(label, f"{' '.join(codes)}: {reason}", loud=is_unproven)
        for (is_unproven, reason), codes in codes_by_reason.items()
    ]


def missing_lines(nodes: Iterable[NodeCoverage], stated_reasons: str) -> list[Notice]:
    """Return a notice for each piece of evidence that nodes lack, unless a line of ``stated_reasons`` covers it."""
    stated_lines = stated_reasons.split("\n")
    names_by_missing: dict[str, list[str]] = {}
    for node in nodes:
        for missing in node.missing:
            _source, _, reason = missing.partition(": ")
            is_stated = any(node.name in line and (reason or missing) in line for line in stated_lines)
            if not is_stated:
                names_by_missing.setdefault(one_line(missing), []).append(node.name)
    return [
        Notice("Unavailable", f"{listing(names)}: {missing}", loud=True) for missing, names in names_by_missing.items()
    ]


def missing_evidence_lines(nodes: Iterable[NodeCoverage], unseen: Iterable[str]) -> Iterator[str]:
    """Yield a line for each piece of requested evidence that is missing, and another one if nothing was read."""
    all_nodes = tuple(nodes)
    yield from (f"Unavailable: {one_line(why)}" for why in unseen)
    yield from (f"{line.label}: {line.text}" for line in missing_lines(all_nodes, ""))
    if not any(node.sources for node in all_nodes):
        yield "Read: nothing"
