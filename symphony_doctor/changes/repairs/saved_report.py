"""A saved report, for repairing only those of its findings that still exist unchanged."""

from __future__ import annotations

from pathlib import Path

import msgspec
from msgspec.structs import replace

from symphony_doctor.common.errors import InputError
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.plan import RefusedStep
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.sources.files.reading import read_text

_SCHEMA = "symphony-doctor/report/v1"
_MAX_BYTES = 256 * 1024 * 1024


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
    text = read_text(path, _MAX_BYTES)
    if isinstance(text, Missing):
        raise InputError(f"--report: {text.why}")
    try:
        saved = msgspec.json.decode(text.value, type=SavedReport)
    except (*NOT_JSON, ValueError) as error:
        raise InputError(f"--report: {path} is not a report of this doctor: {error}") from None
    if saved.schema != _SCHEMA:
        raise InputError(f"--report: {path} has schema {saved.schema!r}; expected {_SCHEMA!r}")
    return saved


def limit_to_saved(report: Report, saved: SavedReport) -> tuple[Report, tuple[RefusedStep, ...]]:
    """Limit a fresh report to the findings of a saved report that still need the same repair.

    Return the limited report, and a refusal for each saved finding whose repair no longer applies.
    """
    fresh_findings = {reported.id: reported for reported in report.findings}
    selected_ids: set[str] = set()
    refusals: list[RefusedStep] = []
    for finding in saved.findings:
        refusal = _refusal_of(finding, fresh_findings.get(finding.id), saved.generated_at)
        if refusal is None:
            selected_ids.add(finding.id)
        else:
            refusals.append(refusal)
    findings = tuple(reported for reported in report.findings if reported.id in selected_ids)
    return replace(report, findings=findings), tuple(refusals)


def _refusal_of(finding: _Finding, fresh: ReportedFinding | None, saved_at: str) -> RefusedStep | None:
    """Return why the repair of a saved finding no longer applies; ``None`` if it does, or if the finding had none.

    ``fresh`` is the same finding in a new diagnosis, or ``None`` if it is gone.
    """
    action, parameters = _first_action(finding)
    if action is None:
        return None
    if fresh is None:
        reason = "the finding no longer exists"
    elif _proposes(fresh, action, parameters):
        return None
    else:
        reason = f"the cluster changed since the report of {saved_at}: it now needs a different repair"
    return RefusedStep(finding=finding.id, code=finding.code, problem=finding.title, action=action, reason=reason)


def _first_action(finding: _Finding) -> tuple[str | None, dict[str, str]]:
    """Return the action and the parameters of the first remedy that names an action."""
    for remedy in finding.remedies:
        if remedy.action is not None:
            return remedy.action, remedy.parameters
    return None, {}


def _proposes(reported: ReportedFinding, action: str | None, parameters: dict[str, str]) -> bool:
    """Tell whether a finding has a remedy with exactly this action and these parameters."""
    remedies = reported.finding.remedies
    return any(remedy.action == action and dict(remedy.parameters) == parameters for remedy in remedies)
