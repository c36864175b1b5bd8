"""SARIF 2.1.0, as code hosts and editors read it: each finding with the lines of the files that prove it."""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from itertools import chain
from typing import Any, Final, TypeAlias
from urllib.parse import quote

from symphony_doctor.formats.printable import one_line, printable
from symphony_doctor.model.finding import EvidenceEntry, Finding, Severity, Subject
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import CheckResult, CheckStatus, Report, ReportedFinding
from symphony_doctor.output.reports._problems import remedy_text_lines
from symphony_doctor.output.reports._summary import muted_by
from symphony_doctor.output.reports.json_v1 import without_commands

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
    """Render a report as one SARIF run: checks are rules, findings are results, and failures are notifications."""
    rules = _rules(report)
    config_paths = {node.name: node.config for node in report.nodes if node.config}
    places = chain.from_iterable(
        _places(reported.finding, config_paths) for reported in (*report.findings, *report.muted)
    )
    # for each node, the directory that the paths of its files are written relative to
    base_directories = _base_directories(places)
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
        "originalUriBaseIds": {
            one_line(source): {"uri": _directory_uri(path)} for source, path in base_directories.items()
        },
        "columnKind": "utf16CodeUnits",
        "results": _results(report, rules, config_paths, base_directories),
    }
    document = json.dumps({"$schema": SCHEMA, "version": VERSION, "runs": [run]}, indent=2, allow_nan=False)
    # escape "##", because a CI system would obey ##[command] in the output
    return without_commands(document) + "\n"


def _results(
    report: Report, rule_codes: Iterable[str], config_paths: Mapping[str, str], base_directories: Mapping[str, str]
) -> list[_Object]:
    """Return a SARIF result for each finding. Muted findings come last, as suppressed results with their reason."""
    rule_indexes = {code: index for index, code in enumerate(rule_codes)}
    results = []
    for reported in report.findings:
        result = _result(reported, rule_indexes[reported.code], config_paths, base_directories)
        if report.since is not None:
            # a report with a baseline has only new or worse findings
            result["baselineState"] = "new"
        results.append(result)
    mute_reasons = {muted.id: mute_result.mute.reason for muted, mute_result, _ in muted_by(report)}
    for muted in report.muted:
        suppression = {"kind": "external"}
        if muted.id in mute_reasons:
            suppression["justification"] = one_line(mute_reasons[muted.id])
        result = _result(muted, rule_indexes[muted.code], config_paths, base_directories)
        results.append(result | {"suppressions": [suppression]})
    return results


def _rules(report: Report) -> dict[str, _Object]:
    """Return a SARIF rule for each check, by its code. A finding whose check has no result gets a minimal rule."""
    rules = {result.code: _rule(result) for result in report.results}
    for reported in (*report.findings, *report.muted):
        rules.setdefault(reported.code, {"id": one_line(reported.code), "name": one_line(reported.name)})
    return rules


def _rule(result: CheckResult) -> _Object:
    """Return a check as a SARIF rule, with its explanation and its default severity where these are known."""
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
    """Describe the run for SARIF, with a notification for each unusable input and each crashed or skipped check."""
    end_time = datetime.fromtimestamp(report.generated_at, UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
    notifications = [_notification("error", text) for text in report.problems]
    notifications += [_notification("warning", text) for text in report.unseen]
    for result in report.results:
        if result.status is CheckStatus.CRASHED:
            notifications.append(_notification("error", f"crashed: {result.reason}", result.code))
        elif result.status is CheckStatus.SKIPPED:
            notifications.append(_notification("warning" if result.unproven else "note", result.reason, result.code))
    has_failed = bool(report.problems or report.results_of(CheckStatus.CRASHED))
    return {"executionSuccessful": not has_failed, "endTimeUtc": end_time, "toolExecutionNotifications": notifications}


def _notification(level: str, text: str, code: str | None = None) -> _Object:
    about = {"associatedRule": {"id": one_line(code)}} if code else {}
    return {"level": level, "message": {"text": one_line(text)}, **about}


def _result(
    reported: ReportedFinding, rule_index: int, config_paths: Mapping[str, str], base_directories: Mapping[str, str]
) -> _Object:
    """Return a finding as a SARIF result. Its nodes, cause and remedies are custom properties."""
    finding = reported.finding
    message_lines = [finding.title]
    if finding.detail:
        message_lines.append(finding.detail)
    message_lines += [
        f"{entry.source}, {entry.where}: expected {entry.expected}, found {entry.actual}" for entry in finding.evidence
    ]
    subject_location = {"logicalLocations": [_logical_location(finding.subject)]}
    locations = [
        _location(source, place, base_directories) | subject_location
        for source, place in _places(finding, config_paths)
    ]
    return {
        "ruleId": one_line(reported.code),
        "ruleIndex": rule_index,
        "level": _LEVELS[reported.severity],
        "message": {"text": "\n".join(map(one_line, message_lines))},
        "locations": locations,
        "partialFingerprints": {FINGERPRINT: one_line(reported.id)},
        "properties": {
            "severity": reported.severity.word,
            "nodes": list(map(one_line, finding.nodes)),
            "cause": one_line(reported.cause) if reported.cause else None,
            "remedies": [
                {
                    "title": one_line(remedy.text),
                    "lines": list(remedy_text_lines(remedy)),
                    "risk": remedy.risk.value,
                    "commands": list(remedy.lines),
                }
                for remedy in finding.remedies
            ],
        },
    }


def _logical_location(subject: Subject) -> _Object:
    name = one_line(subject.name)
    account = f"{one_line(subject.account)}/" if subject.account else ""
    return {"name": name, "kind": one_line(subject.kind), "fullyQualifiedName": f"{account}{name}"}


def _precise_place(entry: EvidenceEntry) -> str:
    """Return the place of a piece of evidence, with the line and the column if a parser's error begins with them."""
    match = re.match(rf"{re.escape(entry.where)}:\d+(?::\d+)?(?=: )", entry.actual)
    return match[0] if match else entry.where


def _places(finding: Finding, config_paths: Mapping[str, str]) -> list[_Place]:
    """Return the places in files that the evidence of a finding names.

    If there is none, return the first line of a node's nats.config: GitHub refuses a result without a file.

    Each place is a pair: the source of the evidence, usually a node, and a match with the groups path, line and column.
    ``config_paths`` has the path of nats.config by node.
    """
    evidence_places = dict.fromkeys((entry.source, _precise_place(entry)) for entry in finding.evidence)
    file_places = [(source, where) for source, where in evidence_places if _is_file(source, where, config_paths)]
    if not file_places:
        # prefer a node of the finding, then any node
        node = next((name for name in (*finding.nodes, *config_paths) if name in config_paths), "")
        file_places = [(node, f"{config_paths.get(node, _CONFIG)}:1")]
    places = []
    for source, where in file_places:
        if place := _PLACE.fullmatch(where):
            places.append((source, place))
    return places


def _is_file(source: str, where: str, config_paths: Mapping[str, str]) -> bool:
    """Tell whether a place is a file and not an endpoint. A relative path must belong to a node or a load balancer."""
    if where.startswith("/"):
        return True
    if source == "load balancer":
        return re.search(r":\d+$", where) is not None
    directories = set(map(posixpath.dirname, config_paths.values()))
    node_files = ("nats.config", "symphony.config", "accounts/", "storage/")
    return any(where.startswith(f"{directory}/" if directory else node_files) for directory in directories)


def _location(source: str, place: re.Match[str], bases: Mapping[str, str]) -> _Object:
    """Return the SARIF location of a ``place``, a match with the groups path, line and column.

    An absolute path is written relative to the base directory of its ``source``, the node that has the file. A relative
    path gets no base: code hosts look for it in the repository.
    """
    path = place["path"]
    artifact = {"uri": _uri_path(posixpath.normpath(path))}
    if path.startswith("/"):
        artifact = {
            "uri": _uri_path(posixpath.relpath(_normal_absolute_path(path), bases[source])),
            "uriBaseId": one_line(source),
        }
    physical: _Object = {"artifactLocation": artifact}
    if place["line"]:
        physical["region"] = {"startLine": int(place["line"])}
        if place["column"]:
            physical["region"]["startColumn"] = int(place["column"])
    return {"physicalLocation": physical}


def _base_directories(places: Iterable[_Place]) -> dict[str, str]:
    """Return for each source the directory that contains all its absolute paths. A viewer can map it to another one."""
    files = ((source, place["path"]) for source, place in places)
    directories = by_key(
        (source, posixpath.dirname(_normal_absolute_path(path))) for source, path in files if path.startswith("/")
    )
    return {source: posixpath.commonpath(paths) for source, paths in directories.items()}


def _normal_absolute_path(path: str) -> str:
    return posixpath.normpath("/" + path.lstrip("/"))


def _directory_uri(path: str) -> str:
    return f"file://{_uri_path(path).rstrip('/')}/"


def _uri_path(path: str) -> str:
    return quote(path, safe="/", errors="backslashreplace")
