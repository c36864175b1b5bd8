"""The findings of `run` that are on the path of a request, whether or not a link has asked for their checks."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.model.check import is_of_family
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.why.way import LinkState, Note, Way

_BESIDE_REQUESTS: Final = (
    # backups, the web interface and the probe
    *("BK", "EX", "PR", "UI", "SY001", "SY002", "SY003", "SY004", "SY006", "LB001", "LB002", "LB003", "LB005", "LB009"),
    # risks for a later start or failure
    *("AC005", "AC013", "CF005", "CF008", "CF014", "DL004", "JS011", "JS015", "JS021", "QU003", "RT002", "RT005"),
    *("K8002", "K8003", "K8004", "K8007"),
)
"""Checks and families whose faults do not affect a request of a NATS client now. Any other check may."""

_OF_EXPIRY: Final = ("ID006", "SV003")
"""Their warnings are about a time in the future."""

_LINK_OF_SUBJECT: Final = {"account": "account", "stream": "stream", "consumer": "consumer"}


def findings_on_path(way: Way) -> Iterator[tuple[str, Note]]:
    """Yield each finding that can affect the request as a possible cause, with the name of its link."""
    for found in way.report.findings:
        if found.severity > Severity.INFO and _is_on_path(way, found):
            link = _LINK_OF_SUBJECT.get(found.finding.subject.kind, "servers")
            yield link, Note(found.finding.title, "", LinkState.PASSED, found)


def _is_on_path(way: Way, found: ReportedFinding) -> bool:
    if not way.is_about(found, way.complaint):
        return False
    if found.code in _OF_EXPIRY:
        return found.severity >= Severity.ERROR
    link = _LINK_OF_SUBJECT.get(found.finding.subject.kind)
    if link in {"stream", "consumer"}:
        # without a name, only the error tells whether the request uses JetStream
        return bool(way.complaint.stream) or way.error.concerns("stream") or way.error.concerns("consumer")
    return not any(is_of_family(found.code, family) for family in _BESIDE_REQUESTS)
