"""Removes the repairs that could spread a wrong identity."""

from __future__ import annotations

from collections.abc import Sequence

from symphony_doctor.model.finding import Remedy, Severity
from symphony_doctor.model.report import ReportedFinding, root_id


def without_repairs_for_wrong_identity(findings: Sequence[ReportedFinding]) -> tuple[ReportedFinding, ...]:
    """Leave only the remedies that change nothing to the findings whose root cause casts doubt on the files' identity.

    Their checks take the files, or most of them, for right. So they can advise to copy the wrong identity over the last
    right one, or to reissue a JWT that is valid. A finding that remains after the repair gets its remedies back.
    """
    by_id = {item.id: item for item in findings}
    doubting_ids = {item.id for item in findings if _doubts_identity_in_files(item)}
    result = []
    for item in findings:
        depends_on_identity = item.cause is not None and root_id(item, by_id) in doubting_ids
        if depends_on_identity and item.severity > Severity.INFO:
            result.append(item.with_remedies(filter(_changes_nothing, item.finding.remedies)))
        else:
            result.append(item)
    return tuple(result)


def _doubts_identity_in_files(item: ReportedFinding) -> bool:
    """Return whether a finding reports a wrong identity in the files, or two identities with no known correct one."""
    if item.code == "ID004":
        return all(map(_changes_nothing, item.finding.remedies))
    return item.code == "ID008"


def _changes_nothing(remedy: Remedy) -> bool:
    return remedy.action is None and all(step.only_reads for step in remedy.procedure)
