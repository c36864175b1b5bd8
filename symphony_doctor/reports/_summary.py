"""Summary of a run in reports: its outcome in numbers, the coverage and the skipped checks."""

from __future__ import annotations

import posixpath
from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.overview import NodeState, Verified
from symphony_doctor.model.probe import ProbeResults
from symphony_doctor.model.reason import Reason, sentence
from symphony_doctor.model.report import (
    CheckResult,
    MuteResult,
    MuteState,
    NodeCoverage,
    Report,
    ReportedFinding,
    Status,
)
from symphony_doctor.model.words import join_names
from symphony_doctor.reports._coverage import access_words, counts
from symphony_doctor.reports._next_steps import NextStep
from symphony_doctor.reports._problems import Problem, problems_of
from symphony_doctor.reports._words import by_severity, listing, plural
from symphony_doctor.reports.areas import area_of, down_nodes, is_optional, is_skipped_for, main_reason
from symphony_doctor.reports.episode_words import headline_of, time_of_day, worst_incident
from symphony_doctor.reports.fingerprint_help import fingerprint_help
from symphony_doctor.reports.probed import passed_words, probe_lines
from symphony_doctor.reports.timeouts import timeout_words
from symphony_doctor.reports.verified import verified_lines


def muted_words(report: Report) -> str:
    """Count what is muted, to stand at the end of a sentence; empty where nothing is."""
    return f", {plural(len(report.muted), 'finding')} muted" if report.muted else ""


def muted_by(report: Report) -> Iterator[tuple[ReportedFinding, MuteResult, int]]:
    """Yield each finding that is muted by itself, with its mute, and how many findings are folded beneath it."""
    by_id = {item.id: item for item in report.muted}
    beneath = Counter(cause for item in report.muted for cause in _causes(by_id, item))
    seen: set[str] = set()
    for muting in report.mutes:
        for id_ in muting.findings:
            if id_ in by_id and id_ not in seen:
                seen.add(id_)
                yield by_id[id_], muting, beneath[id_]


def _causes(by_id: dict[str, ReportedFinding], item: ReportedFinding) -> set[str]:
    """Return the ids of what explains a finding, at any depth."""
    causes: set[str] = set()
    while item.cause is not None and item.cause not in causes:
        causes.add(item.cause)
        if item.cause not in by_id:
            break
        item = by_id[item.cause]
    return causes


def mute_lines(report: Report) -> Iterator[Notice]:
    """Yield what is muted and why, then the mutes that are over, then those that mute nothing."""
    for item, muting, count in muted_by(report):
        folded = f", with {plural(count, 'related finding')}" if count else ""
        words = f"{item.severity.word.upper()} {one_line(item.code)} {one_line(item.finding.title)}{folded}"
        yield Notice("Muted", f"{words}: {one_line(muting.mute.reason)} (until {muting.mute.until})")
    for muting in report.mutes:
        about = f"{one_line(muting.mute.code)} on {one_line(muting.mute.object)}"
        where = one_line(muting.mute.where)
        if muting.state is MuteState.WORSE:
            text = f"{about} was muted as {muting.limit.word}, but it or a related finding is worse now ({where})"
            yield Notice("Mute ended", text, loud=True)
        elif muting.state is MuteState.EXPIRED:
            text = f"{about} was muted until {muting.mute.until}: {one_line(muting.mute.reason)} ({where})"
            yield Notice("Mute ended", text, loud=bool(muting.over))
        elif muting.state is MuteState.UNUSED:
            yield Notice("Mute unused", f"{about}: no such finding ({where})")


def threshold_words(report: Report) -> Iterator[str]:
    """Yield each threshold that is not the usual one: with it other things are found."""
    for each in report.thresholds:
        yield f"{one_line(each.code)} {one_line(each.name)} = {each.value:g}, default {each.usual:g}"


_SOURCES: Final = {"files": "files", "nats": "NATS", "info": "INFO"}
"""The sources that every node can be looked at by, and what they are called."""

_LABELS: Final = {**_SOURCES, "http": "HTTP", "account": "STATZ"}
"""The UI ports are named where they answered; that they did not is said by the check about them."""

_NARROWED: Final = "This covers only the selected checks, not the whole cluster"

_OUTCOMES: Final = {
    "passed": Status.PASSED,
    "failed": Status.FAILED,
    "skipped": Status.SKIPPED,
    "CRASHED": Status.CRASHED,
}


class Notice(Struct, frozen=True):
    """A line under a label; ``loud`` is one that takes something from the verdict's worth."""

    label: str
    text: str
    loud: bool = False


class Verdict(Struct, frozen=True):
    """One sentence; ``severity`` of the worst finding, ``proven`` where all is well and all was looked at."""

    text: str
    severity: Severity | None
    proven: bool
    next_steps: tuple[NextStep, ...] = ()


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
    at = datetime.fromtimestamp(report.generated_at, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    return f"symphony-doctor {one_line(report.doctor_version)}, {at}"


def earlier_words(report: Report) -> str:
    """Name the worst incident of the last 24 hours, if the cluster has no problem now."""
    timeline = report.overview.timeline
    is_diagnosis = report.overview.probe is None and report.overview.verified is None
    if timeline is None or not is_diagnosis or any(each.severity > Severity.INFO for each in report.findings):
        return ""
    # what still goes on is for the checks to judge
    worst = worst_incident(each for each in timeline.episodes if not each.is_open)
    return f"At {time_of_day(worst.at)[:5]} {headline_of(worst)}" if worst is not None else ""


def partial_view(report: Report) -> str:
    """Say how much was seen, such as ``from node1``; empty if requested evidence is missing or a node is not up."""
    is_up = all(node.state is NodeState.UP for node in report.overview.nodes)
    is_flawed = report.is_interrupted or report.problems or report.results_of(Status.CRASHED)
    if not is_up or is_flawed or report.is_unproven or report.is_partial or any(node.missing for node in report.nodes):
        return ""
    read = [node.name for node in report.nodes if "files" in node.sources]
    if not read:
        return ""
    return f"from {listing(read, 3)}" if len(read) < len(report.nodes) else "without the system account"


def counted_verdict(report: Report) -> Verdict:
    """Judge the run, with the counts of its findings and checks. Monitoring systems depend on this text."""
    problems = [item for item in problems_of(report, verbose=True) if not item.is_note]
    severity = max((item.severity for item in report.findings), default=None)
    doubts = doubts_of(report)
    if problems:
        found = f"{_problem_words(problems, report)}{muted_words(report)}"
        return Verdict(". ".join([found, *doubts]), severity, proven=False)
    if report.differences or report.pending_restart:
        return Verdict(". ".join(doubts), severity, proven=False)
    is_read = any(node.sources for node in report.nodes)
    if not is_read or not report.results:
        lack = "No check ran" if is_read else "Could not connect to any node"
        return Verdict(". ".join([lack, *doubts]), severity, proven=False)
    left = [item for item in report.since.still if item.severity > Severity.INFO] if report.since else []
    if left:
        still = f"No new problem{_since(report)}; {_remaining(len(left))}{muted_words(report)}"
        worst = max(item.severity for item in left)
        return Verdict(". ".join([still, *doubts]), worst, proven=False)
    if (probe := report.overview.probe) is not None:
        return _probe_verdict(report, probe, severity)
    if (verified := report.overview.verified) is not None and not report.findings:
        return _verified_verdict(report, verified, doubts)
    return _verdict_without_problems(report, severity, doubts)


def _verdict_without_problems(report: Report, severity: Severity | None, doubts: list[str]) -> Verdict:
    """Return the verdict of a diagnosis that has found nothing but notes."""
    idle = len(_not_given(report))
    has_skipped = bool(skipped_checks(report))
    passed = sum(result.status is Status.PASSED for result in report.applicable)
    checks = f"{plural(passed, 'check')} passed"
    notes = f", {plural(len(report.findings), 'note')}" if report.findings else ""
    if report.timeouts:
        incomplete = f"{timeout_words(report)}, so the diagnosis is incomplete: {counts(report.applicable, 'check')}"
        others = [doubt for doubt in doubts if doubt not in {timeout_words(report), skipped_words(report)}]
        text = ". ".join([f"{incomplete}{notes}{muted_words(report)}", *others])
        return Verdict(text, severity, proven=False)
    if doubts and not report.is_narrowed and (where := partial_view(report)):
        text = f"Healthy as seen {where}: {counts(report.applicable, 'check')}{notes}{muted_words(report)}"
        return Verdict(text, severity, proven=True)
    if doubts:
        # a node whose configuration is unknown may be down
        start = "" if report.is_narrowed else "No problem found, but not everything was checked: "
        start = "The diagnosis is incomplete: " if report.has_unread_config else start
        if (rest := counts(skipped_checks(report), "check")) in doubts:
            checks = counts(report.applicable, "check")
            doubts = [each for each in doubts if each != rest]
        text = ". ".join([f"{start}{checks}{muted_words(report)}", *doubts])
        return Verdict(text, severity, proven=doubts == [_NARROWED] and not has_skipped)
    skipped = f", {idle} skipped" if idle else ""
    return Verdict(f"Healthy: {checks}{skipped}{notes}{muted_words(report)}", severity, proven=True)


def _probe_verdict(report: Report, probe: ProbeResults, severity: Severity | None) -> Verdict:
    """Return the verdict of a `probe` without problems. It does not cover cluster health."""
    place = passed_words(probe)
    if report.is_unproven or report.is_interrupted or report.problems or report.results_of(Status.CRASHED):
        text = f"No failure {place}, but the probe is incomplete" if place else "The probe is incomplete"
        # the lines below the matrix have the reasons of steps, but not that of nodes that were not found
        lacking = [gap.missing.why for each in report.results for gap in each.gaps if gap.node is None]
        why = f": {one_line(lacking[0])}" if lacking and place and len(report.nodes) < 2 else ""  # noqa: PLR2004
        return Verdict(f"{text}{muted_words(report)}{why}", severity, proven=False)
    return Verdict(f"Probe passed {place}".rstrip() + muted_words(report), severity, proven=True)


def _verified_verdict(report: Report, verified: Verified, doubts: list[str]) -> Verdict:
    """Return the verdict of a `verify` run without findings. It does not cover cluster health."""
    if not verified.copies:
        return Verdict("No stream was verified", None, proven=False)
    streams = plural(verified.streams, "stream")
    text = f"No damage found in {streams} on {listing(verified.nodes, 3)}{muted_words(report)}"
    if report.is_unproven or report.is_interrupted or report.problems or report.results_of(Status.CRASHED):
        text = ". ".join([f"{text}, but not everything was verified", *doubts])
        return Verdict(text, None, proven=False)
    return Verdict(text, None, proven=True)


def access_problems(report: Report) -> tuple[str, ...]:
    """Return each problem of the access to the cluster once, with its remedy: nothing else can be proven before."""
    nodes: dict[str, dict[str, None]] = {}
    places = _denied_places(report)
    # credentials that one node accepts are good: that another one rejects them is a fault of the cluster
    is_accepted = any("nats" in node.sources for node in report.nodes)
    is_accepted |= any(area_of(each.code) == "Identity" for each in report.findings)
    for gap in (gap for result in report.results for gap in result.gaps):
        missing = gap.missing
        if missing.reason in _ACCESS and gap.node is not None:
            if is_accepted and missing.reason in {*_REJECTED, Reason.NOT_SYSTEM_ACCOUNT}:
                continue
            where = "" if missing.reason in _REJECTED else places.get((gap.node, missing.reason), missing.where)
            text = sentence(missing.reason, where, missing.detail, missing.name)
            text += "" if report.next_command and not report.next_reads_nodes else _ACCESS[missing.reason]
            nodes.setdefault(text, {})[gap.node] = None
    every = len(report.nodes)
    return (
        *(
            f"{f'All {every} nodes' if len(named) == every > 1 else listing(named)}: {one_line(text)}"
            for text, named in nodes.items()
        ),
        *_unreachable(report, {name for named in nodes.values() for name in named}),
    )


def _denied_places(report: Report) -> dict[tuple[str, Reason], str]:
    """Return one place for all the files of a node that may not be read: their common directory, or their list."""
    paths: dict[tuple[str, Reason], set[str]] = {}
    for gap in (gap for result in report.results for gap in result.gaps):
        if gap.node and (reason := gap.missing.reason) in {Reason.PERMISSION_DENIED, Reason.REMOTE_PERMISSION_DENIED}:
            paths.setdefault((gap.node, reason), set()).add(gap.missing.where)
    common = {key: posixpath.commonpath(each) for key, each in paths.items() if all(x.startswith("/") for x in each)}
    return {key: listing(sorted(paths[key]), 4) if path == "/" else path for key, path in common.items()}


def _unreachable(report: Report, reported: set[str]) -> Iterator[str]:
    """Yield why no file of a node could be read, or nothing at all, but for nodes that a finding calls down."""
    known = down_nodes(report) | reported | {gap.node for gap in report.timeouts}
    for node in report.nodes:
        source, _, why = node.missing[0].partition(": ") if node.missing else ("", "", "")
        if (
            source
            and node.name not in known
            and (not node.sources or (source == "files" and source not in node.sources))
        ):
            yield one_line(why or source)


_REJECTED: Final = frozenset({Reason.CREDENTIALS_REFUSED, Reason.IDENTITY_REFUSED})

_ACCESS: Final = {
    Reason.IDENTITY_REFUSED: ". Use credentials of the system account (--creds FILE)",
    Reason.CREDENTIALS_REFUSED: ". Use credentials of the system account (--creds FILE)",
    Reason.NOT_SYSTEM_ACCOUNT: "",
    Reason.PERMISSION_DENIED: "",
    Reason.LINK_NOT_FOLLOWED: "",
    Reason.ONLY_DATA: "",
    Reason.REMOTE_PERMISSION_DENIED: "",
    Reason.KUBERNETES_PERMISSION: "",
}
"""Reasons that only the person who runs the doctor can remove, each with what its sentence does not say yet."""


def footer(report: Report, *, verbose: bool) -> tuple[Notice, ...]:
    """Return what was looked at, what was not and why, and what failed by itself."""
    crashed = [
        Notice("CRASHED", f"{_check_label(result)}: {one_line(result.reason)}", loud=True)
        for result in report.results_of(Status.CRASHED)
    ]
    broken = [Notice("Unusable", one_line(problem), loud=True) for problem in report.problems]
    skipped = skipped_checks(report)
    partly = tuple(result for result in report.results_of(Status.FAILED) if result.reason)
    return (
        *crashed,
        *([Notice("Interrupted", "the report is incomplete", loud=True)] if report.is_interrupted else ()),
        *broken,
        *_became(report),
        *mute_lines(report),
        *(Notice("Threshold", text) for text in threshold_words(report)),
        *([Notice("Access", words)] if (words := access_words(report)) else ()),
        Notice("Read", _evidence_summary(report)),
        *(Notice(label, text) for label, text in verified_lines(report.overview.verified)),
        *(Notice(label, text) for label, text in probe_lines(report.overview.probe)),
        *([Notice("Not read", lacking)] if (lacking := _sources(report, _SOURCES, given=False)) else ()),
        *(Notice("Unavailable", one_line(why), loud=True) for why in report.unseen),
        *(Notice("Unfinished", one_line(earlier.text), loud=True) for earlier in report.unfinished),
        *(Notice("Differs", one_line(text), loud=True) for text in report.differences),
        *_by_reason("Skipped", skipped),
        *_by_reason("Incomplete", partly),
        *_by_reason("Optional", _not_given(report)),
        *_masked(report),
        *missing_lines(report.nodes, "" if verbose else "\n".join(result.reason for result in (*skipped, *partly))),
    )


def notices(report: Report) -> tuple[Notice, ...]:
    """Return what an operator must know besides the findings: crashes, unusable input, changes, ended mutes."""
    skipped = {"Access", "Read", "Not read", "Skipped", "Incomplete", "Optional", "Muted", "Mute unused", "Masked"}
    # these stand below the matrix
    skipped |= {label for label, _ in probe_lines(report.overview.probe)}
    nodes = {node.name for node in report.nodes if node.missing}
    return tuple(
        line
        for line in footer(report, verbose=False)
        if line.label not in skipped and not (line.label == "Unavailable" and nodes and line.text not in report.unseen)
    )


def _masked(report: Report) -> Iterator[Notice]:
    entries = (entry for reported in report.findings for entry in reported.finding.evidence)
    how = fingerprint_help((entry.source, entry.where, f"{entry.actual} {entry.expected}") for entry in entries)
    if how is not None:
        yield Notice("Masked", one_line(how))


def _remaining(count: int) -> str:
    return f"{plural(count, 'older finding')} remain{'s' if count == 1 else ''}"


def _since(report: Report) -> str:
    return f" since {one_line(report.since.at)}" if report.since else ""


def _became(report: Report) -> Iterator[Notice]:
    """Tell what became of the findings of the report that this one was narrowed by."""
    if report.since is None:
        return
    for label, items in (
        ("Resolved", report.since.gone),
        ("Remains", report.since.still),
        ("Unknown", report.since.unknown),
    ):
        for item in items:
            yield Notice(label, f"{item.severity.word.upper()} {one_line(item.code)} {one_line(item.title)}")
    if not (report.since.gone or report.since.still or report.since.unknown):
        yield Notice("Baseline", "no finding existed before")


def skipped_checks(report: Report) -> tuple[CheckResult, ...]:
    """Return the skipped checks that are not optional."""
    optional = {result.code for result in _not_given(report)}
    return tuple(each for each in report.applicable if each.status is Status.SKIPPED and each.code not in optional)


def _not_given(report: Report) -> tuple[CheckResult, ...]:
    """Return the checks that lack only optional input, such as a load balancer, if every node was fully read."""
    if any(not {"files", "nats"} <= set(node.sources) for node in report.nodes):
        return ()
    return tuple(each for each in report.applicable if each.status is Status.SKIPPED and not each.unproven)


def _problem_words(problems: list[Problem], report: Report) -> str:
    """Count the problems by severity, and the findings that they explain: ``1 error, 2 related findings``."""
    explained = sum(len(problem.explained) for problem in problems)
    text = by_severity(problem.severity for problem in problems)
    text += f", {plural(explained, 'related finding')}" if explained else ""
    if report.since is None:
        return text
    older = f"; {_remaining(len(report.since.still))}" if report.since.still else ""
    return f"New{_since(report)}: {text}{older}"


def doubts_of(report: Report) -> list[str]:
    """Return a sentence without its full stop for each reason not to call the cluster healthy."""
    crashed = len(report.results_of(Status.CRASHED))
    doubts = ["The run was interrupted and is incomplete"] if report.is_interrupted else []
    if report.timeouts:
        doubts.append(timeout_words(report))
    if report.differences:
        doubts.append(f"The repair left {plural(len(report.differences), 'difference')} from the state before it")
    if report.pending_restart:
        doubts.append("The repair is not in effect until a restart")
    if crashed:
        doubts.append(f"{plural(crashed, 'check')} crashed")
    if report.overview.probe is not None:
        # the matrix shows what was not tried
        return doubts
    skipped = skipped_checks(report)
    if skipped:
        doubts.append(skipped_words(report))
    lacking = sum(bool(node.missing or not node.sources) for node in report.nodes)
    if lacking and not skipped:
        doubts.append(f"Some data of {plural(lacking, 'node')} could not be read")
    if report.unseen:
        doubts.append(f"{plural(len(report.unseen), 'given source')} could not be used")
    if report.problems:
        doubts.append(f"{plural(len(report.problems), 'input')} could not be used")
    return [*doubts, _NARROWED] if report.is_narrowed else doubts


def skipped_words(report: Report) -> str:
    """Say in one sentence, without its full stop, how many checks were skipped and why."""
    skipped = skipped_checks(report)
    if not skipped:
        return "Some evidence is missing"
    count = f"{plural(len(skipped), 'check')} skipped"
    down = down_nodes(report)
    needed = [result for result in skipped if not is_optional(result)]
    is_explained = bool(report.next_command or access_problems(report))
    if (
        is_explained
        and any(result.passed_on for result in skipped)
        and not all(is_skipped_for(each, down) for each in needed)
    ):
        return counts(skipped, "check")
    if needed and all(is_skipped_for(result, down) for result in needed):
        verb = "is" if len(down) == 1 else "are"
        return f"{plural(len(needed), 'check')} skipped because {listing(sorted(down), 3)} {verb} down"
    if report.timeouts or access_problems(report) or not any(result.gaps for result in needed):
        return count
    in_part = [result for result in needed if result.passed_on]
    if 2 * len(in_part) > len(skipped):
        nodes = Counter(tuple(dict.fromkeys(gap.node or "" for gap in result.gaps)) for result in in_part)
        lacking, _ = nodes.most_common(1)[0]
        others = f"; {plural(len(skipped) - len(in_part), 'check')} skipped" if len(in_part) < len(skipped) else ""
        words = f"{plural(len(in_part), 'check')} did not cover {listing(lacking, 3)}"
        return f"{words}: {main_reason(in_part)}{others}"
    lead = "; main reason" if len(skipped) > 1 else ""
    return f"{count}{lead}: {main_reason(needed)}"


def _evidence_summary(report: Report) -> str:
    others = dict.fromkeys(source for node in report.nodes for source in node.sources if source not in _SOURCES)
    outcomes = ", ".join(
        f"{count} {word}" for word, status in _OUTCOMES.items() if (count := len(report.results_of(status)))
    )
    counted = plural(len(report.results), "check")
    read_from = _sources(report, (*_SOURCES, *others), given=True)
    return f"{read_from or 'nothing'}; {counted}{f': {outcomes}' if outcomes else ''}"


def _sources(report: Report, sources: Iterable[str], *, given: bool) -> str:
    """Say which sources gave which nodes, or did not: ``files and NATS of all 3 nodes, INFO of node1``."""
    by_nodes: dict[tuple[str, ...], list[str]] = {}
    for source in sources:
        nodes = tuple(node.name for node in report.nodes if (source in node.sources) is given)
        if nodes:
            by_nodes.setdefault(nodes, []).append(_LABELS.get(source) or one_line(source))
    every = [node.name for node in report.nodes]
    return "; ".join(f"{join_names(names)} of {_of(list(nodes), every)}" for nodes, names in by_nodes.items())


def _of(nodes: list[str], every: list[str]) -> str:
    return f"all {len(every)} nodes" if len(nodes) == len(every) > 1 else listing(nodes)


def _check_label(result: CheckResult) -> str:
    origin = one_line(result.origin)
    return f"{one_line(result.code)} {one_line(result.name)}{f' ({origin})' if origin else ''}"


def _by_reason(label: str, results: Iterable[CheckResult]) -> list[Notice]:
    codes = by_key(((it.unproven, one_line(it.reason) or "unknown reason"), one_line(it.code)) for it in results)
    return [Notice(label, f"{' '.join(found)}: {reason}", loud) for (loud, reason), found in codes.items()]


def missing_lines(every: Iterable[NodeCoverage], said: str) -> list[Notice]:
    """Return what could not be had of nodes, but for what the reasons of checks already say."""
    nodes: dict[str, list[str]] = {}
    for node in every:
        for missing in node.missing:
            why = missing.partition(": ")[2] or missing
            if not any(node.name in line and why in line for line in said.split("\n")):
                nodes.setdefault(one_line(missing), []).append(node.name)
    return [Notice("Unavailable", f"{listing(names)}: {why}", loud=True) for why, names in nodes.items()]


def lacking_lines(nodes: Iterable[NodeCoverage], unseen: Iterable[str]) -> Iterator[str]:
    """Say what was asked for and could not be had, and why; and where nothing at all was seen, that."""
    every = tuple(nodes)
    yield from (f"Unavailable: {one_line(why)}" for why in unseen)
    yield from (f"{line.label}: {line.text}" for line in missing_lines(every, ""))
    if not any(node.sources for node in every):
        yield "Read: nothing"
