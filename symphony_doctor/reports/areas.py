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
from symphony_doctor.model.report import CheckResult, Report, ReportedFinding, Status
from symphony_doctor.reports._area_facts import Count, degraded_streams, fact_of
from symphony_doctor.reports._coverage import counts
from symphony_doctor.reports._words import listing, plural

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


class State(StrEnum):
    """State of an area."""

    PASSED = "passed"
    WARNING = "warning"
    FAILED = "failed"
    SKIPPED = "skipped"
    """No check found anything, but an important part of the evidence is missing."""


class Area(Struct, frozen=True):
    """An area with its state."""

    name: str
    state: State
    text: str
    is_optional: bool = False
    """all of its checks need something that was not given"""
    is_repetition: bool = False
    """its text only repeats a finding"""
    count: Count | None = None


def areas_of(report: Report) -> tuple[Area, ...]:
    """Return the areas whose checks were selected."""
    results = by_key((area_of(each.code), each) for each in report.applicable)
    findings = by_key((area_of(each.code), each) for each in report.findings if each.severity > Severity.INFO)
    names = (name for name in (*AREAS, OTHER) if name in results)
    down = down_nodes(report)
    areas = (_area(name, results[name], findings.get(name, []), report, down) for name in names)
    return tuple(_as_tried(each, results[each.name]) if each.name == "Load balancer" else each for each in areas)


def _as_tried(area: Area, results: list[CheckResult]) -> Area:
    """Let a load balancer pass only for the connections that went through it: a correct file may not be loaded."""
    tried = [result for result in results if result.code in _CONNECTIONS]
    works = [_CONNECTIONS[result.code] for result in tried if result.status is Status.PASSED]
    left = [result for result in tried if result.status is Status.SKIPPED]
    unknown = [result for result in left if any(gap.missing.reason is not Reason.NOT_GIVEN for gap in result.gaps)]
    is_offline = all(gap.missing.reason in _NOT_TRIED for result in left for gap in result.gaps)
    if area.state in {State.WARNING, State.FAILED}:
        return area
    if not left:
        is_working = works and area.state is State.PASSED
        return replace(area, text=f"it forwards {listing(works)}") if is_working else area
    # the closed connections are read anyway, but they do not show that a load balancer works
    of_file = [result for result in results if result.code == "LB001"]
    is_unnamed = is_offline and any(result.status is Status.SKIPPED and is_optional(result) for result in of_file)
    if area.state is State.SKIPPED and not works and is_offline:
        return replace(area, is_optional=area.is_optional or is_unnamed)
    if not works:
        has_file = any(result.status is Status.PASSED for result in of_file)
        done = "file is correct; " if has_file and area.state is State.PASSED else ""
        return Area(area.name, State.SKIPPED, f"{done}not tried: {main_reason(unknown or left[:1])}", is_unnamed)
    text = f"{listing(works)} {'works' if len(works) == 1 else 'work'}; "
    if unknown or area.state is State.SKIPPED:
        return Area(area.name, State.SKIPPED, text + (main_reason(unknown) if unknown else area.text))
    names = [_CONNECTIONS[result.code] for result in left]
    return Area(area.name, State.PASSED, f"{text}{listing(names)} {'was' if len(names) == 1 else 'were'} not tried")


@cache
def area_of(code: str) -> str:
    """Return the area that a check belongs to."""
    return next((name for name, codes in AREAS.items() if any(is_of_family(code, each) for each in codes)), OTHER)


def down_nodes(report: Report) -> frozenset[str]:
    """Return the nodes whose servers are known to be down."""
    return frozenset(node.name for node in report.overview.nodes if node.state is NodeState.DOWN)


def is_skipped_for(result: CheckResult, down: frozenset[str]) -> bool:
    """Tell whether a check was skipped only because of nodes that are down: the report explains these already."""
    return bool(result.gaps) and all(gap.node in down for gap in result.gaps)


def is_optional(result: CheckResult) -> bool:
    """Tell whether a skipped check needs something that was not given, such as a load balancer's configuration."""
    return not result.unproven and all(gap.node is None for gap in result.gaps)


def _area(
    name: str, results: list[CheckResult], findings: list[ReportedFinding], report: Report, down: frozenset[str]
) -> Area:
    if findings:
        worst = max(found.severity for found in findings)
        state = (
            State.FAILED
            if worst > Severity.WARNING and any(found.cause is None for found in findings)
            else State.WARNING
        )
        is_symptom = name == "Streams" and all(found.cause is not None for found in findings)
        if is_symptom and (degraded := degraded_streams(report.overview)):
            return Area(name, state, degraded.text, count=degraded.count)
        # only this line says how it is known that a node is down
        has_reason = name == "Nodes" and len(down) == 1
        return Area(name, state, _finding_text(name, findings, report), is_repetition=not has_reason)
    crashed = [result for result in results if result.status is Status.CRASHED]
    if crashed:
        return Area(name, State.FAILED, f"{plural(len(crashed), 'check')} crashed")
    return _area_without_findings(name, results, report, down)


def _area_without_findings(name: str, results: list[CheckResult], report: Report, down: frozenset[str]) -> Area:
    """Return the row that states what was seen, or else why the checks were skipped."""
    if muted_count := sum(area_of(found.code) == name for found in report.muted):
        return Area(name, State.SKIPPED, f"{plural(muted_count, 'finding')} muted")
    skipped = [result for result in results if result.status is Status.SKIPPED]
    lacking = [result for result in skipped if not (is_optional(result) or is_skipped_for(result, down))]
    # a fact about the area would hide that the selected check was skipped
    fact = None if report.is_narrowed and skipped else fact_of(name, report)
    if fact is not None:
        unproven = [result for result in lacking if result.unproven]
        if fact.is_complete and unproven:
            return Area(name, State.SKIPPED, f"{fact.text}; partly checked: {main_reason(unproven)}", count=fact.count)
        return Area(name, State.PASSED if fact.is_complete else State.SKIPPED, fact.text, count=fact.count)
    if len(skipped) == len(results) and not any(result.passed_on for result in skipped):
        return Area(name, State.SKIPPED, f"not checked: {main_reason(skipped)}", all(map(is_optional, skipped)))
    if needed := [result for result in skipped if not is_optional(result)]:
        return Area(name, State.SKIPPED, f"partly checked: {main_reason(lacking or needed)}")
    return Area(name, State.PASSED, "no new problem" if report.since else "no problem found")


def merge_skipped(areas: Iterable[Area]) -> list[Area]:
    """Combine the areas whose checks were skipped for the same reason, in the place of the first of them."""
    groups = by_key((area.text if area.state is State.SKIPPED else area.name, area) for area in areas)
    return [replace(group[0], name=", ".join(area.name for area in group)) for group in groups.values()]


def check_counts(report: Report) -> dict[str, str]:
    """Count the checks that found nothing, by area."""
    results = by_key((area_of(result.code), result) for result in report.applicable)
    return {name: counts(of_area, "check") for name, of_area in results.items()}


def main_reason(skipped: Iterable[CheckResult]) -> str:
    """Return the reason that most of some skipped checks have, without the address where it differs by node."""
    reasons: Counter[str] = Counter()
    for result in skipped:
        reasons.update(_without_node(gap.missing) for gap in result.gaps)
    return one_line(reasons.most_common(1)[0][0]) if reasons else "unknown reason"


def _without_node(missing: Missing) -> str:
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
    if name == "Nodes" and (down := down_nodes(report)):
        how = next((node.how for node in report.overview.nodes if node.name in down), "") if len(down) == 1 else ""
        reason = f": {one_line(how)}" if how else ""
        return f"{listing(sorted(down), 3)} {'is' if len(down) == 1 else 'are'} down{reason}"
    worst = max(found.severity for found in findings)
    roots = [found for found in findings if found.cause is None]
    first = next(found for found in roots or findings if roots or found.severity is worst)
    others = sum(not (first.is_summary and found.cause == first.id) for found in findings) - 1
    more = f". {plural(others, 'other finding')}" if others else ""
    return f"{one_line(first.finding.title)}{more}"
