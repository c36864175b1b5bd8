"""A saved report, for repairing only those of its findings that still exist unchanged."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from symphony_doctor.errors import InputError
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.plan import DeclinedStep
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.sources.files.reading import read_text

_SCHEMA = "symphony-doctor/report/v1"
_LIMIT = 256 * 1024 * 1024


class _Remedy(msgspec.Struct):
    action: str | None = None
    parameters: dict[str, str] = msgspec.field(default_factory=dict)


class _Finding(msgspec.Struct):
    id: str
    code: str
    title: str
    remedies: tuple[_Remedy, ...] = ()


class SavedReport(msgspec.Struct):
    """The fields of a saved report that a repair uses."""

    schema: str
    generated_at: str
    findings: tuple[_Finding, ...]


def read_saved(path: Path) -> SavedReport:
    """Read a report that ``run --format json`` wrote; raise ``InputError``."""
    found = read_text(path, _LIMIT)
    if isinstance(found, Missing):
        raise InputError(f"--report: {found.why}")
    try:
        saved = msgspec.json.decode(found.value, type=SavedReport)
    except (*NOT_JSON, ValueError) as error:
        raise InputError(f"--report: {path} is not a report of this doctor: {error}") from None
    if saved.schema != _SCHEMA:
        raise InputError(f"--report: {path} has schema {saved.schema!r}; expected {_SCHEMA!r}")
    return saved


def limit_to_saved(report: Report, saved: SavedReport) -> tuple[Report, tuple[DeclinedStep, ...]]:
    """Limit a fresh report to the findings of the saved one. Also return why its other findings are not repaired."""
    fresh = {found.id: found for found in report.findings}
    kept: list[ReportedFinding] = []
    declined: list[DeclinedStep] = []
    for finding in saved.findings:
        proposed = next((each for each in finding.remedies if each.action is not None), None)
        now = fresh.get(finding.id)
        if now is not None and (proposed is None or _proposes(now, proposed.action, proposed.parameters)):
            kept.append(now)
        elif proposed is not None and proposed.action is not None:
            reason = (
                "the finding no longer exists"
                if now is None
                else f"the cluster changed since the report of {saved.generated_at}: it now needs a different repair"
            )
            declined.append(DeclinedStep(finding.id, finding.code, finding.title, proposed.action, reason))
    ids = {found.id for found in kept}
    return replace(report, findings=tuple(found for found in report.findings if found.id in ids)), tuple(declined)


def _proposes(found: ReportedFinding, action: str | None, parameters: Mapping[str, Any]) -> bool:
    return any(each.action == action and dict(each.parameters) == dict(parameters) for each in found.finding.remedies)
