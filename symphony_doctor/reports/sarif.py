"""SARIF 2.1.0, as code hosts and editors read it: each finding with the lines of the files that prove it."""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Any, Final, TypeAlias
from urllib.parse import quote

from symphony_doctor.formats.printable import one_line, printable
from symphony_doctor.model.finding import EvidenceEntry, Finding, Severity, Subject
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import CheckResult, Report, ReportedFinding, Status
from symphony_doctor.reports._problems import described
from symphony_doctor.reports._summary import muted_by
from symphony_doctor.reports.json_v1 import without_commands

VERSION: Final = "2.1.0"
SCHEMA: Final = "https://docs.oasis-open.org/sarif/sarif/v2.1.0/errata01/os/schemas/sarif-schema-2.1.0.json"
FINGERPRINT: Final = "symphonyDoctorFinding/v1"

_PLACE: Final = re.compile(r"(?P<path>.+?)(?::(?P<line>[1-9]\d{0,8})(?::(?P<column>[1-9]\d{0,8}))?)?", re.DOTALL)
_CONFIG: Final = "nats.config"
_LEVELS: Final = {
    Severity.CRITICAL: "error",
    Severity.ERROR: "error",
    Severity.WARNING: "warning",
    Severity.INFO: "note",
}

_Object: TypeAlias = dict[str, Any]
_Place: TypeAlias = tuple[str, re.Match[str]]
"""A source, and a path with line and column."""


def to_sarif(report: Report) -> str:
    """Render a report as one run: rules, results with places, and what was not had as notifications."""
    rules = _rules(report)
    numbers = {code: number for number, code in enumerate(rules)}
    every = (*report.findings, *report.muted)
    configs = {node.name: node.config for node in report.nodes if node.config}
    bases = _bases(place for found in every for place in _places(found.finding, configs))
    reasons = {found.id: {"justification": one_line(by.mute.reason)} for found, by, _ in muted_by(report)}
    run: _Object = {
        "tool": {
            "driver": {
                "name": "symphony-doctor",
                "semanticVersion": one_line(report.doctor_version),
                "rules": list(rules.values()),
            }
        },
        "automationDetails": {"id": f"symphony-doctor/{one_line(report.cluster_name)}/"},
        "invocations": [_invocation(report)],
        "originalUriBaseIds": {one_line(source): {"uri": _directory(path)} for source, path in bases.items()},
        "columnKind": "utf16CodeUnits",
        "results": [
            *(
                _result(found, numbers[found.code], configs, bases, new=report.since is not None)
                for found in report.findings
            ),
            *(
                _result(found, numbers[found.code], configs, bases, new=False)
                | {"suppressions": [{"kind": "external", **reasons.get(found.id, {})}]}
                for found in report.muted
            ),
        ],
    }
    document = json.dumps({"$schema": SCHEMA, "version": VERSION, "runs": [run]}, indent=2, allow_nan=False)
    return without_commands(document) + "\n"


def _rules(report: Report) -> dict[str, _Object]:
    rules = {result.code: _rule(result) for result in report.results}
    for found in (*report.findings, *report.muted):
        rules.setdefault(found.code, {"id": one_line(found.code), "name": one_line(found.name)})
    return rules


def _rule(result: CheckResult) -> _Object:
    rule: _Object = {"id": one_line(result.code), "name": one_line(result.name)}
    if result.explanation:
        title, _, _rest = result.explanation.strip().partition("\n")
        rule["shortDescription"] = {"text": one_line(title)}
        rule["fullDescription"] = {"text": one_line(title)}
        rule["help"] = {"text": printable(result.explanation).strip()}
    if result.severity is not None:
        rule["defaultConfiguration"] = {"level": _LEVELS[result.severity]}
        rule["properties"] = {"severity": result.severity.word}
    return rule


def _invocation(report: Report) -> _Object:
    at = datetime.fromtimestamp(report.generated_at, UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
    notes = [_notification("error", text) for text in report.problems]
    notes += [_notification("warning", text) for text in report.unseen]
    for result in report.results:
        if result.status is Status.CRASHED:
            notes.append(_notification("error", f"crashed: {result.reason}", result.code))
        elif result.status is Status.SKIPPED:
            notes.append(_notification("warning" if result.unproven else "note", result.reason, result.code))
    failed = bool(report.problems or report.results_of(Status.CRASHED))
    return {"executionSuccessful": not failed, "endTimeUtc": at, "toolExecutionNotifications": notes}


def _notification(level: str, text: str, code: str | None = None) -> _Object:
    about = {"associatedRule": {"id": one_line(code)}} if code else {}
    return {"level": level, "message": {"text": one_line(text)}, **about}


def _result(
    found: ReportedFinding, number: int, configs: Mapping[str, str], bases: Mapping[str, str], *, new: bool
) -> _Object:
    finding = found.finding
    lines = [finding.title, *([finding.detail] if finding.detail else [])]
    lines += [
        f"{each.source}, {each.where}: expected {each.expected}, found {each.actual}" for each in finding.evidence
    ]
    logical = {"logicalLocations": [_logical(finding.subject)]}
    locations = [_location(source, place, bases) | logical for source, place in _places(finding, configs)]
    result: _Object = {
        "ruleId": one_line(found.code),
        "ruleIndex": number,
        "level": _LEVELS[found.severity],
        "message": {"text": "\n".join(map(one_line, lines))},
        "locations": locations,
        "partialFingerprints": {FINGERPRINT: one_line(found.id)},
        "properties": {
            "severity": found.severity.word,
            "nodes": list(map(one_line, finding.nodes)),
            "cause": one_line(found.cause) if found.cause else None,
            "remedies": [
                {
                    "title": one_line(remedy.text),
                    "lines": list(described(remedy)),
                    "risk": remedy.risk.value,
                    "commands": list(remedy.lines),
                }
                for remedy in finding.remedies
            ],
        },
    }
    return result | ({"baselineState": "new"} if new else {})


def _logical(subject: Subject) -> _Object:
    name = one_line(subject.name)
    account = f"{one_line(subject.account)}/" if subject.account else ""
    return {"name": name, "kind": one_line(subject.kind), "fullyQualifiedName": f"{account}{name}"}


def _exact(entry: EvidenceEntry) -> str:
    """Return where it stands; the words of a parser begin with the line and the column in that file."""
    found = re.match(rf"{re.escape(entry.where)}:\d+(?::\d+)?(?=: )", entry.actual)
    return found[0] if found else entry.where


def _places(finding: Finding, configs: Mapping[str, str]) -> list[_Place]:
    """Return the places in files, and at least one: GitHub refuses a document in which a result has no file."""
    named = dict.fromkeys((each.source, _exact(each)) for each in finding.evidence)
    files = [(source, where) for source, where in named if _is_file(source, where, configs)]
    if not files:
        node = next((each for each in (*finding.nodes, *configs) if each in configs), "")
        files = [(node, f"{configs.get(node, _CONFIG)}:1")]
    return [(source, place) for source, where in files if (place := _PLACE.fullmatch(where))]


def _is_file(source: str, where: str, configs: Mapping[str, str]) -> bool:
    """Tell a path from an endpoint. A relative path is in the directory of a node, or is of a load balancer."""
    if where.startswith("/"):
        return True
    if source == "load balancer":
        return re.search(r":\d+$", where) is not None
    directories = {posixpath.dirname(each) for each in configs.values()}
    inside = ("nats.config", "symphony.config", "accounts/", "storage/")
    return any(where.startswith(f"{each}/" if each else inside) for each in directories)


def _location(source: str, place: re.Match[str], bases: Mapping[str, str]) -> _Object:
    """Return a place in a file. A relative path has no base: code hosts look for it in the repository."""
    path = place["path"]
    artifact = {"uri": _quoted(posixpath.normpath(path))}
    if path.startswith("/"):
        artifact = {"uri": _quoted(posixpath.relpath(_normal(path), bases[source])), "uriBaseId": one_line(source)}
    physical: _Object = {"artifactLocation": artifact}
    if place["line"]:
        physical["region"] = {"startLine": int(place["line"])}
        if place["column"]:
            physical["region"]["startColumn"] = int(place["column"])
    return {"physicalLocation": physical}


def _bases(places: Iterable[_Place]) -> dict[str, str]:
    """Return for each source the directory that all its files are in: a viewer may set another in its place."""
    files = ((source, place["path"]) for source, place in places)
    directories = by_key((source, posixpath.dirname(_normal(path))) for source, path in files if path.startswith("/"))
    return {source: posixpath.commonpath(paths) for source, paths in directories.items()}


def _normal(path: str) -> str:
    return posixpath.normpath("/" + path.lstrip("/"))


def _directory(path: str) -> str:
    return f"file://{_quoted(path).rstrip('/')}/"


def _quoted(path: str) -> str:
    return quote(path, safe="/", errors="backslashreplace")
