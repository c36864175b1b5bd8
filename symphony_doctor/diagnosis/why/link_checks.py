"""The findings and the missing evidence of the checks that belong to a link."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from symphony_doctor.diagnosis.why.context import LinkState, Note, RequestContext, unchecked_note
from symphony_doctor.model.check import is_of_family
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.reason import Reason
from symphony_doctor.model.report import CheckResult, CheckStatus, ReportedFinding
from symphony_doctor.model.traits import RequestEffect
from symphony_doctor.model.words import first_few

_ONLY_ON_REQUEST: Final = frozenset({Reason.NOT_REQUESTED, Reason.ONE_SAMPLE, Reason.NOT_GIVEN})
"""Evidence for which the operator has to ask, such as a second sample or the contents of the stores."""


def checks_of_link(context: RequestContext, link: str) -> list[CheckResult]:
    """Return the results of the checks whose findings a link would show.

    Omit the checks that cannot affect a request, and those that were skipped only for optional or absent evidence.
    """
    relevant = (
        result for result in context.report.applicable if result.traits.affects_requests is not RequestEffect.NONE
    )
    return [result for result in relevant if result.traits.link == link and not _is_unrequested(result)]


def _is_unrequested(result: CheckResult) -> bool:
    """Tell whether a check was skipped only for evidence that is optional or does not exist."""
    return result.status is CheckStatus.SKIPPED and bool(result.gaps) and not _reasons_of_skipping(result)


def _reasons_of_skipping(result: CheckResult) -> list[str]:
    """Return why a check has crashed or lacks evidence. Optional evidence, and proven absences, do not count."""
    if result.status is CheckStatus.CRASHED:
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
        yield unchecked_note(f"{first_few(codes, 3)} skipped: {reason}")


def findings_on_path(context: RequestContext) -> Iterator[tuple[str, Note]]:
    """Yield each finding that can affect the request as a possible cause, with the name of its link."""
    for reported in context.report.findings:
        if reported.severity > Severity.INFO and _is_on_path(context, reported):
            yield reported.traits.link, Note(reported.finding.title, "", LinkState.PASSED, reported)


def _is_on_path(context: RequestContext, reported: ReportedFinding) -> bool:
    """Tell whether a finding can affect the request of the complaint."""
    if reported.traits.affects_requests is RequestEffect.NONE or not context.is_about(reported, context.complaint):
        return False
    if reported.traits.affects_requests is RequestEffect.ONLY_ERRORS:
        return reported.severity >= Severity.ERROR
    if is_of_family(reported.code, "LB") and not context.complaint.error:
        return False  # a load balancer does not change what a stream contains
    if reported.finding.subject.kind in {"stream", "consumer"}:
        # without a stream name, infer from the error whether the request uses JetStream
        return bool(context.complaint.stream) or context.error.concerns("stream") or context.error.concerns("consumer")
    return True
