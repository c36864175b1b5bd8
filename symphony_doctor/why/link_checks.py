"""Assigns each check of `run` to a link, which then has its findings and its lack of evidence."""

from __future__ import annotations

import string
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from symphony_doctor.model.check import is_of_family
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.reason import Reason
from symphony_doctor.model.report import CheckResult, ReportedFinding, Status
from symphony_doctor.model.words import first_few
from symphony_doctor.why.context import LinkState, Note, RequestContext, unchecked

_UNRELATED_TO_REQUESTS: Final = (
    # backups, the web interface and the probe
    *("BK", "EX", "PR", "UI", "SY001", "SY002", "SY003", "SY004", "SY006", "LB001", "LB002", "LB003", "LB005", "LB009"),
    # risks for a later start or failure
    *("AC005", "AC013", "CF005", "CF008", "CF014", "DL004", "JS011", "JS015", "JS021", "QU003", "RT002", "RT005"),
    *("K8002", "K8003", "K8004", "K8007"),
)
"""Checks and families whose faults do not affect a request of a NATS client now. Any other check may."""

_EXPIRY_CHECKS: Final = ("ID006", "SV003")
"""Their warnings are about a time in the future."""

_LINK_OF_CHECK: Final = {
    **dict.fromkeys(("SV005", "SV010", "SV011", "SV013", "SV015", "SV017", "SV018"), "client"),
    **dict.fromkeys(("JS006", "JS007", "JS014", "JS018", "JS019", "JS033", "JS034"), "servers"),
    **dict.fromkeys(("JS008", "JS029"), "mirror"),
    "JS028": "consumer",
    "DL003": "stream",
    "AC": "account",
    "CO": "consumer",
    "JS": "stream",
}
"""The link of a check, or else of its family. All others belong to the link ``servers``."""

_ONLY_ON_REQUEST: Final = frozenset({Reason.NOT_REQUESTED, Reason.ONE_SAMPLE, Reason.NOT_GIVEN})
"""Evidence for which the operator has to ask, such as a second sample or the contents of the stores."""


def _link_of(code: str) -> str:
    """Return the name of the link that shows the findings of a check."""
    if code in _LINK_OF_CHECK:
        return _LINK_OF_CHECK[code]
    family = code.rstrip(string.digits)
    return _LINK_OF_CHECK.get(family, "servers")


def _is_unrelated_to_requests(code: str) -> bool:
    """Tell whether the faults that a check finds cannot affect a client's request at present."""
    return any(is_of_family(code, family) for family in _UNRELATED_TO_REQUESTS)


def checks_of_link(context: RequestContext, link: str) -> list[CheckResult]:
    """Return the results of the checks whose findings a link would show.

    Omit the checks that cannot affect a request, and those that were skipped only for optional or absent evidence.
    """
    relevant = (result for result in context.report.applicable if not _is_unrelated_to_requests(result.code))
    return [result for result in relevant if _link_of(result.code) == link and not _is_unrequested(result)]


def _is_unrequested(result: CheckResult) -> bool:
    """Tell whether a check was skipped only for evidence that is optional or does not exist."""
    return result.status is Status.SKIPPED and bool(result.gaps) and not _reasons_of_skipping(result)


def _reasons_of_skipping(result: CheckResult) -> list[str]:
    """Return why a check has crashed or lacks evidence. Optional evidence, and proven absences, do not count."""
    if result.status is Status.CRASHED:
        return [result.reason]
    lacking = (gap.missing for gap in result.gaps if not gap.missing.is_absence)
    return sorted({missing.why for missing in lacking if missing.reason not in _ONLY_ON_REQUEST})


def skipped_checks(context: RequestContext, link: str) -> Iterator[Note]:
    """Yield the checks of a link that lack evidence, by reason. Such a check rules nothing out."""
    codes_of_reason = defaultdict(list)
    for result in checks_of_link(context, link):
        for reason in _reasons_of_skipping(result):
            codes_of_reason[reason].append(result.code)
    for reason, codes in codes_of_reason.items():
        yield unchecked(f"{first_few(codes, 3)} skipped: {reason}")


def findings_on_path(context: RequestContext) -> Iterator[tuple[str, Note]]:
    """Yield each finding that can affect the request as a possible cause, with the name of its link."""
    for reported in context.report.findings:
        if reported.severity > Severity.INFO and _is_on_path(context, reported):
            yield _link_of(reported.code), Note(reported.finding.title, "", LinkState.PASSED, reported)


def _is_on_path(context: RequestContext, reported: ReportedFinding) -> bool:
    """Tell whether a finding can affect the request of the complaint."""
    if not context.is_about(reported, context.complaint):
        return False
    if reported.code in _EXPIRY_CHECKS:
        return reported.severity >= Severity.ERROR  # a warning is about a future expiry
    if is_of_family(reported.code, "LB") and not context.complaint.error:
        return False  # a load balancer does not change what a stream contains
    if reported.finding.subject.kind in {"stream", "consumer"}:
        # without a stream name, infer from the error whether the request uses JetStream
        return bool(context.complaint.stream) or context.error.concerns("stream") or context.error.concerns("consumer")
    return not _is_unrelated_to_requests(reported.code)
