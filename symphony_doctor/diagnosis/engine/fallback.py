"""Removes the findings of catch-all checks that a more specific finding already covers."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from itertools import chain

from symphony_doctor.diagnosis.engine.explain import explain
from symphony_doctor.diagnosis.engine.run import CheckOutcome
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Finding, Severity, Subject
from symphony_doctor.model.report import ReportedFinding


def without_explained(outcomes: Sequence[CheckOutcome], cluster: Cluster) -> Sequence[CheckOutcome]:
    """Drop the findings of catch-all checks (``is_fallback``) that have a cause, or whose object has another finding.

    As related findings they would come and go with the timing of a log, and each would be new in a baseline.
    """
    if not any(outcome.check.is_fallback and outcome.findings for outcome in outcomes):
        return outcomes
    # the findings to drop, each with the code of its check
    redundant = _redundant_findings(outcomes)
    filtered_outcomes = []
    for outcome in outcomes:
        if outcome.check.is_fallback:
            remaining = (finding for finding in outcome.findings if (outcome.check.code, finding) not in redundant)
            filtered_outcomes.append(outcome.with_results(remaining, (), cluster))
        else:
            filtered_outcomes.append(outcome)
    return tuple(filtered_outcomes)


def _redundant_findings(outcomes: Sequence[CheckOutcome]) -> set[tuple[str, Finding]]:
    """Return the findings of catch-all checks that add nothing, each with the code of its check.

    A finding adds nothing if it has a cause, or if a warning or error of a specific check is about the same stream or
    about its account.
    """
    fallback_codes = {outcome.check.code for outcome in outcomes if outcome.check.is_fallback}
    # this links each finding to its cause: `cause` is the id of the finding that explains it, or None
    all_findings = explain(outcomes)
    fallbacks = [item for item in all_findings if item.code in fallback_codes]
    faulty_subjects = _subjects_of_specific_faults(all_findings, fallback_ids={item.id for item in fallbacks})
    # the accounts and streams among these subjects; a consumer counts as its stream
    faulty_objects = set(chain.from_iterable(map(_objects, faulty_subjects)))

    return {(item.code, item.finding) for item in fallbacks if _adds_nothing(item, faulty_objects, faulty_subjects)}


def _adds_nothing(
    fallback: ReportedFinding, faulty_objects: Container[Subject], faulty_subjects: Container[Subject]
) -> bool:
    """Tell whether other findings already explain or cover the finding of a catch-all check.

    ``faulty_subjects`` are the subjects of the warnings and errors of specific checks. ``faulty_objects`` are the
    streams and accounts among them, where a consumer counts as its stream.
    """
    if fallback.cause is not None:
        return True
    subject = fallback.finding.subject
    return subject in faulty_objects or Subject("account", subject.account or "") in faulty_subjects


def _subjects_of_specific_faults(findings: Sequence[ReportedFinding], fallback_ids: set[str]) -> set[Subject]:
    """Return the subjects of all warnings and errors, except those of catch-all findings and of their symptoms.

    A symptom of a catch-all finding is left out because it cannot also explain that finding.
    """
    specific = (item for item in findings if item.id not in fallback_ids and item.cause not in fallback_ids)
    return {item.finding.subject for item in specific if item.severity > Severity.INFO}


def _objects(subject: Subject) -> Iterator[Subject]:
    """Yield an account, a stream or the stream of a consumer. Some log lines name a stream without its account."""
    if subject.kind == "account":
        yield subject
    elif subject.kind in {"stream", "consumer"}:
        stream = subject.name.partition(" > ")[0]
        yield from (Subject("stream", stream, subject.account), Subject("stream", stream))
