"""Areas of a cluster, one line each: what was seen there, or what was not and why."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from enum import StrEnum
from functools import cache
from pathlib import PurePosixPath
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.check import is_of_family
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.overview import NodeState
from symphony_doctor.model.report import CheckResult, CheckStatus, Report, ReportedFinding
from symphony_doctor.output.reports._area_facts import AreaFact, Count, degraded_streams, fact_of
from symphony_doctor.output.reports._coverage import counts
from symphony_doctor.output.reports._words import listing, plural

AREAS: Final = {
    "Nodes": ("QU", "SV", "K8", "LG001", "LG005"),
    "Configuration": ("CF",),
    "Identity": ("ID",),
    "Routes": ("RT", "LG004"),
    "Accounts": ("AC", "LG002"),
    "Streams": ("JS", "DL", "CO", "LG003"),
    "Services": ("UI", "EX", "SY", "LB009"),
    "Load balancer": ("LB",),
    "Backups": ("BK",),
    "Probe": ("PR",),
}
"""The areas in the order of the report, each with the codes, or beginnings of codes, of its checks."""

_CONNECTIONS: Final = {"LB005": "HTTP", "LB006": "WebSocket", "LB007": "NATS"}
"""The checks that connect through a load balancer."""

_NOT_TRIED: Final = frozenset({Reason.NOT_GIVEN, Reason.OFFLINE, Reason.NOT_REQUESTED})

_WITHOUT_NODE: Final = {
    Reason.NO_DIRECTORY: "files were not read ({options})",
    Reason.SERVER_DOWN: "a server is down",
    Reason.NO_POD: "a pod does not exist",
}
"""Texts for the reasons whose usual sentence begins with "its", and so needs the name of a node before it."""

OTHER: Final = "Other checks"
"""The area of checks from plugins."""


class AreaState(StrEnum):
    """State of an area."""

    PASSED = "passed"
    WARNING = "warning"
    FAILED = "failed"
    SKIPPED = "skipped"
    """No check found anything, but an important part of the evidence is missing."""


class Area(Struct, frozen=True):
    """An area with its state."""

    name: str
    state: AreaState
    text: str
    is_optional: bool = False
    """all of its checks need something that was not given"""
    is_repetition: bool = False
    """its text only repeats a finding"""
    count: Count | None = None


def areas_of(report: Report) -> tuple[Area, ...]:
    """Return the row of each area that has selected checks, in the order of the report."""
    results_by_area = by_key((area_of(result.code), result) for result in report.applicable)
    faults = [reported for reported in report.findings if reported.severity > Severity.INFO]
    faults_by_area = by_key((area_of(fault.code), fault) for fault in faults)
    down = down_nodes(report)
    areas = []
    for name in (*AREAS, OTHER):
        if name in results_by_area:
            area = _area_row(name, results_by_area[name], faults_by_area.get(name, []), report, down)
            if name == "Load balancer":
                # it passes only for the protocols that were tried through the load balancer
                area = _load_balancer_row(area, results_by_area[name])
            areas.append(area)
    return tuple(areas)


def _load_balancer_row(area: Area, results: list[CheckResult]) -> Area:
    """Correct the overview row of the load balancer, so that it passes only for the protocols that were tried.

    A correct configuration file is not enough, because the load balancer may not have loaded it. ``area`` is the row so
    far, and ``results`` are those of its checks.
    """
    if area.state in {AreaState.WARNING, AreaState.FAILED}:
        return area
    working = _protocols_of(_connection_checks(results, CheckStatus.PASSED))
    untried = _connection_checks(results, CheckStatus.SKIPPED)
    if working and untried:
        return _partly_tried_load_balancer_row(area, working, untried)
    if untried:
        return _untried_load_balancer_row(area, results, untried)
    if working and area.state is AreaState.PASSED:
        return replace(area, text=f"it forwards {listing(working)}")
    return area


def _connection_checks(results: list[CheckResult], status: CheckStatus) -> list[CheckResult]:
    """Return the results with this ``status`` of the checks that connect through the load balancer."""
    return [result for result in results if result.code in _CONNECTIONS and result.status is status]


def _protocols_of(connection_checks: list[CheckResult]) -> list[str]:
    """Return the protocol that each of these checks uses to connect through the load balancer."""
    return [_CONNECTIONS[result.code] for result in connection_checks]


def _partly_tried_load_balancer_row(area: Area, working: list[str], untried: list[CheckResult]) -> Area:
    """Return the row of a load balancer through which the ``working`` protocols work, while others were not tried.

    The row passes only if the ``untried`` checks were skipped because the user gave them nothing to try. If a failure
    has prevented one of them, the row is skipped and gives the reason.
    """
    verb = "works" if len(working) == 1 else "work"
    working_text = f"{listing(working)} {verb}"
    prevented = [result for result in untried if _was_prevented(result)]
    if prevented or area.state is AreaState.SKIPPED:
        reason = main_reason(prevented) if prevented else area.text
        return Area(area.name, AreaState.SKIPPED, f"{working_text}; {reason}")
    untried_protocols = _protocols_of(untried)
    verb = "was" if len(untried_protocols) == 1 else "were"
    return Area(area.name, AreaState.PASSED, f"{working_text}; {listing(untried_protocols)} {verb} not tried")


def _untried_load_balancer_row(area: Area, results: list[CheckResult], untried: list[CheckResult]) -> Area:
    """Return the overview row of a load balancer through which no connection was made. Such a row never passes.

    ``area`` is the row so far, ``results`` are those of all its checks, and ``untried`` are the skipped checks that
    would connect through it. The row is optional if the user gave no load balancer at all: neither its file, nor an
    address to try.
    """
    was_nothing_requested = all(map(_was_not_requested, untried))
    is_not_given = was_nothing_requested and _is_file_not_given(results)
    if area.state is AreaState.SKIPPED and was_nothing_requested:
        # the row already says why it is skipped
        return replace(area, is_optional=area.is_optional or is_not_given)

    # a failure that prevented a connection is a better reason than an option that the user left out
    prevented = [result for result in untried if _was_prevented(result)]
    text = f"not tried: {main_reason(prevented or untried[:1])}"
    if area.state is AreaState.PASSED and _has_file_passed(results):
        text = f"file is correct; {text}"
    return Area(area.name, AreaState.SKIPPED, text, is_optional=is_not_given)


def _file_checks(results: list[CheckResult]) -> list[CheckResult]:
    """Return the result of the check that reads the load balancer's configuration file, if it is among ``results``."""
    return [result for result in results if result.code == "LB001"]


def _is_file_not_given(results: list[CheckResult]) -> bool:
    """Tell whether the check of the load balancer's file was skipped because the user gave no file."""
    return any(result.status is CheckStatus.SKIPPED and is_optional(result) for result in _file_checks(results))


def _has_file_passed(results: list[CheckResult]) -> bool:
    """Tell whether the check of the load balancer's file has run and found no fault."""
    return any(result.status is CheckStatus.PASSED for result in _file_checks(results))


def _was_prevented(result: CheckResult) -> bool:
    """Tell whether a check was skipped for another reason than input that the user did not give."""
    return any(gap.missing.reason is not Reason.NOT_GIVEN for gap in result.gaps)


def _was_not_requested(result: CheckResult) -> bool:
    return all(gap.missing.reason in _NOT_TRIED for gap in result.gaps)


@cache
def area_of(code: str) -> str:
    """Return the area that a check belongs to."""
    for name, families in AREAS.items():
        if any(is_of_family(code, family) for family in families):
            return name
    return OTHER


def down_nodes(report: Report) -> frozenset[str]:
    """Return the nodes whose servers are known to be down."""
    return frozenset(node.name for node in report.overview.nodes if node.state is NodeState.DOWN)


def is_skipped_for(result: CheckResult, down: frozenset[str]) -> bool:
    """Tell whether a check was skipped only because of nodes that are down: the report explains these already."""
    return bool(result.gaps) and all(gap.node in down for gap in result.gaps)


def is_optional(result: CheckResult) -> bool:
    """Tell whether a skipped check needs something that was not given, such as a load balancer's configuration."""
    return not result.unproven and all(gap.node is None for gap in result.gaps)


def _area_row(
    name: str, results: list[CheckResult], findings: list[ReportedFinding], report: Report, down: frozenset[str]
) -> Area:
    """Return the overview row of an area such as "Streams": from its findings, or else from its checks' results."""
    if findings:
        return _area_with_findings(name, findings, report, down)
    crashed = [result for result in results if result.status is CheckStatus.CRASHED]
    if crashed:
        return Area(name, AreaState.FAILED, f"{plural(len(crashed), 'check')} crashed")
    return _area_without_findings(name, results, report, down)


def _area_with_findings(name: str, findings: list[ReportedFinding], report: Report, down: frozenset[str]) -> Area:
    """Return the overview row of an area that has findings. ``down`` are the nodes that are down.

    The area fails if it has an error and a root cause. If all its findings are only symptoms of faults in other areas,
    it gets a warning.
    """
    has_error = any(reported.severity > Severity.WARNING for reported in findings)
    has_root_cause = any(reported.cause is None for reported in findings)
    state = AreaState.FAILED if has_error and has_root_cause else AreaState.WARNING
    if name == "Streams" and not has_root_cause:
        # the streams only suffer from a fault elsewhere, so count them instead of repeating a finding
        degraded = degraded_streams(report.overview)
        if degraded:
            return Area(name, state, degraded.text, count=degraded.count)
    # most rows only repeat the title of a finding. The row for one node that is down adds how that is known
    explains_down_node = name == "Nodes" and len(down) == 1
    return Area(name, state, _finding_text(name, findings, report), is_repetition=not explains_down_node)


def _area_without_findings(name: str, results: list[CheckResult], report: Report, down: frozenset[str]) -> Area:
    """Return the overview row of an area without findings, such as "Streams". ``down`` are the nodes that are down.

    The row shows the first that applies: the number of muted findings; a fact that was seen, such as "35 streams, all
    healthy"; or what became of its checks.
    """
    muted_count = sum(area_of(muted.code) == name for muted in report.muted)
    if muted_count:
        return Area(name, AreaState.SKIPPED, f"{plural(muted_count, 'finding')} muted")
    skipped = [result for result in results if result.status is CheckStatus.SKIPPED]
    # if the user has selected the checks, a fact about the area would hide that one of them was skipped
    fact = None if report.is_narrowed and skipped else fact_of(name, report)
    if fact is not None:
        return _area_with_fact(name, fact, _unexplained_skips(skipped, down))
    return _area_by_check_status(name, results, skipped, report, down)


def _area_by_check_status(
    name: str, results: list[CheckResult], skipped: list[CheckResult], report: Report, down: frozenset[str]
) -> Area:
    """Return the overview row that says whether an area without findings was not checked, partly checked, or passed.

    ``skipped`` are those of the area's ``results`` that could not run, and ``down`` are the nodes that are down.
    """
    if _was_nothing_checked(results, skipped):
        return Area(
            name, AreaState.SKIPPED, f"not checked: {main_reason(skipped)}", is_optional=not _without_optional(skipped)
        )
    # a skipped optional check, such as one that needs a load balancer's file, does not keep the area from passing
    if needed := _without_optional(skipped):
        # prefer a reason other than the nodes that are down
        reason = main_reason(_unexplained_skips(skipped, down) or needed)
        return Area(name, AreaState.SKIPPED, f"partly checked: {reason}")
    # ``since`` is set if the report is compared with an earlier one
    return Area(name, AreaState.PASSED, "no new problem" if report.since else "no problem found")


def _without_optional(skipped: list[CheckResult]) -> list[CheckResult]:
    """Return the ``skipped`` checks that are not optional. An optional one needs, say, a load balancer's file."""
    return [result for result in skipped if not is_optional(result)]


def _unexplained_skips(skipped: list[CheckResult], down: frozenset[str]) -> list[CheckResult]:
    """Return the ``skipped`` checks that are neither optional, nor skipped only because the nodes ``down`` are down."""
    return [result for result in _without_optional(skipped) if not is_skipped_for(result, down)]


def _was_nothing_checked(results: list[CheckResult], skipped: list[CheckResult]) -> bool:
    """Tell whether all checks of an area were skipped, and none of them has passed on even one node."""
    return len(skipped) == len(results) and not any(result.passed_on for result in skipped)


def _area_with_fact(name: str, fact: AreaFact, skipped: list[CheckResult]) -> Area:
    """Return the overview row that states a fact, such as "35 streams, all healthy".

    The row passes only if the fact is complete, and no ``skipped`` check lacks evidence that the user asked to read.
    """
    unproven = [result for result in skipped if result.unproven]
    if fact.is_complete and unproven:
        return Area(name, AreaState.SKIPPED, f"{fact.text}; partly checked: {main_reason(unproven)}", count=fact.count)
    state = AreaState.PASSED if fact.is_complete else AreaState.SKIPPED
    return Area(name, state, fact.text, count=fact.count)


def merge_skipped(areas: Iterable[Area]) -> list[Area]:
    """Combine the areas whose checks were skipped for the same reason, in the place of the first of them."""
    groups = by_key((area.text if area.state is AreaState.SKIPPED else area.name, area) for area in areas)
    merged = []
    for group in groups.values():
        names = ", ".join(area.name for area in group)
        merged.append(replace(group[0], name=names))
    return merged


def check_counts(report: Report) -> dict[str, str]:
    """Count the checks that found nothing, by area."""
    results = by_key((area_of(result.code), result) for result in report.applicable)
    return {name: counts(of_area, "check") for name, of_area in results.items()}


def main_reason(skipped: Iterable[CheckResult]) -> str:
    """Return the reason that most of some skipped checks have, without the address where it differs by node."""
    reasons: Counter[str] = Counter()
    for result in skipped:
        reasons.update(_reason_without_node(gap.missing) for gap in result.gaps)
    return one_line(reasons.most_common(1)[0][0]) if reasons else "unknown reason"


def _reason_without_node(missing: Missing) -> str:
    """Return why evidence is missing, in words that are the same for all nodes, so that reasons can be counted."""
    if missing.reason is None:
        return missing.why
    if missing.reason in _WITHOUT_NODE and not missing.detail:
        return _WITHOUT_NODE[missing.reason].format(options=node_options("--ssh, --node"))
    # the subject must be the same on all nodes, unlike a path or an address
    subjects = {
        Reason.NOT_FOUND: PurePosixPath(missing.where).name,
        Reason.UNRESOLVED: "a host name",
        Reason.REFUSED: "a port",
    }
    return replace(missing, where=subjects.get(missing.reason, "")).why


def _finding_text(name: str, findings: list[ReportedFinding], report: Report) -> str:
    """Return the text of an overview row with findings: the title of the main finding, and the number of the others.

    If nodes are down, the row "Nodes" says that instead.
    """
    down = down_nodes(report)
    if name == "Nodes" and down:
        return _down_nodes_text(report, down)
    main = _main_finding(findings)
    # the title of a summary already stands for its related findings
    summarised_count = sum(reported.cause == main.id for reported in findings) if main.is_summary else 0
    other_count = len(findings) - summarised_count - 1
    title = one_line(main.finding.title)
    return f"{title}. {plural(other_count, 'other finding')}" if other_count else title


def _main_finding(findings: list[ReportedFinding]) -> ReportedFinding:
    """Return the first finding that is a root cause. If other findings explain them all, return the most severe one."""
    roots = [reported for reported in findings if reported.cause is None]
    return roots[0] if roots else max(findings, key=lambda reported: reported.severity)


def _down_nodes_text(report: Report, down: frozenset[str]) -> str:
    """Name the nodes that are down. For a single node, add how that is known."""
    names = listing(sorted(down), 3)
    if len(down) > 1:
        return f"{names} are down"
    evidence = next((node.how for node in report.overview.nodes if node.name in down), "")
    return f"{names} is down: {one_line(evidence)}" if evidence else f"{names} is down"
