"""Keeps of a catch-all check only what no other finding explains."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from symphony_doctor.engine.explain import explain
from symphony_doctor.engine.run import Outcome
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Severity, Subject


def without_explained(outcomes: Sequence[Outcome], cluster: Cluster) -> Sequence[Outcome]:
    """Drop the findings of checks with ``is_fallback`` that have a cause, or whose object has another finding.

    As related findings they would come and go with the timing of a log, and each would be new in a baseline.
    """
    if not any(each.check.is_fallback and each.findings for each in outcomes):
        return outcomes
    fallbacks = {each.check.code for each in outcomes if each.check.is_fallback}
    found = explain(outcomes)
    own_ids = {each.id for each in found if each.code in fallbacks}
    # the symptoms of such a finding do not explain it
    others = [each for each in found if each.id not in own_ids and each.cause not in own_ids]
    subjects = {each.finding.subject for each in others if each.severity > Severity.INFO}
    covered = {each for subject in subjects for each in _objects(subject)}
    explained = {
        (each.code, each.finding)
        for each in found
        if each.code in fallbacks
        and (
            each.cause is not None
            or each.finding.subject in covered
            or Subject("account", each.finding.subject.account or "") in subjects
        )
    }
    return tuple(
        each.with_results((found for found in each.findings if (each.check.code, found) not in explained), (), cluster)
        if each.check.is_fallback
        else each
        for each in outcomes
    )


def _objects(subject: Subject) -> Iterator[Subject]:
    """Yield an account, a stream or the stream of a consumer. Some log lines name a stream without its account."""
    if subject.kind == "account":
        yield subject
    elif subject.kind in {"stream", "consumer"}:
        stream = subject.name.partition(" > ")[0]
        yield from (Subject("stream", stream, subject.account), Subject("stream", stream))
