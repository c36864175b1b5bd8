"""Removes the repairs that would spread a wrong identity, while ID008 reports that files have one."""

from __future__ import annotations

from collections.abc import Sequence

from symphony_doctor.model.finding import Remedy, Severity
from symphony_doctor.model.report import ReportedFinding, root_id


def without_repairs_for_wrong_identity(findings: Sequence[ReportedFinding]) -> tuple[ReportedFinding, ...]:
    """Leave the findings that depend on ID008 only the remedies that change nothing.

    Their checks take the files, or most of them, for right. So they can advise to copy the wrong identity over the
    last right one, or to reissue a JWT that is valid. A finding that remains after the repair gets its remedies back.
    """
    by_id = {item.id: item for item in findings}
    result = []
    for item in findings:
        depends_on_identity = item.cause is not None and by_id[root_id(item, by_id)].code == "ID008"
        if depends_on_identity and item.severity > Severity.INFO:
            result.append(item.with_remedies(filter(_changes_nothing, item.finding.remedies)))
        else:
            result.append(item)
    return tuple(result)


def _changes_nothing(remedy: Remedy) -> bool:
    return remedy.action is None and all(step.only_reads for step in remedy.procedure)
