"""JUnit XML, as CI systems read it: each check is a test case, what it found are its failures."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Final
from xml.etree.ElementTree import Element, SubElement, indent, tostring

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import CheckResult, CheckStatus, Report, ReportedFinding
from symphony_doctor.output.reports._problems import remedy_lines, remedy_text_lines

_FORBIDDEN: Final = re.compile(r"[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""What no XML 1.0 document may hold, not even escaped."""


def to_junit(report: Report) -> str:
    """Render a report as one test suite. A finding above info is a failure, a crashed check an error."""
    suites = Element("testsuites")
    suite = SubElement(suites, "testsuite", _suite_attributes(report))
    for result in report.results:
        findings = [reported for reported in report.findings if reported.code == result.code]
        muted = [reported for reported in report.muted if reported.code == result.code]
        _add_test_case(suite, result, findings, muted)
    for number, problem in enumerate((*report.problems, *report.unseen), 1):
        case = SubElement(suite, "testcase", classname="symphony-doctor", name=f"evidence {number}", time="0")
        SubElement(case, "error", message=_xml_line(problem), type="unavailable")
    indent(suites)
    return f'<?xml version="1.0" encoding="UTF-8"?>\n{tostring(suites, encoding="unicode")}\n'


def _suite_attributes(report: Report) -> dict[str, str]:
    """Return the name, the time and the counts of the test suite.

    Each unavailable input is a further test with an error. A check whose faults are all muted counts as skipped.
    """
    crashed = report.results_of(CheckStatus.CRASHED)
    failed_codes = {reported.code for reported in report.findings if reported.severity > Severity.INFO}
    muted_codes = {reported.code for reported in report.muted} - failed_codes - {result.code for result in crashed}
    # ``problems`` are errors such as a broken plugin; ``unseen`` is requested evidence that is missing
    unavailable_count = len(report.problems) + len(report.unseen)
    return {
        "name": _xml_line(report.cluster_name) or "unnamed cluster",
        "tests": str(len(report.results) + unavailable_count),
        "failures": str(len(failed_codes)),
        "errors": str(len(crashed) + unavailable_count),
        "skipped": str(len(report.results_of(CheckStatus.SKIPPED)) + len(muted_codes)),
        "time": f"{sum(result.duration_ms for result in report.results) / 1000:.3f}",
        "timestamp": datetime.fromtimestamp(report.generated_at, UTC).strftime("%Y-%m-%dT%H:%M:%S"),
    }


def _add_test_case(
    suite: Element, result: CheckResult, findings: list[ReportedFinding], muted: list[ReportedFinding]
) -> None:
    """Add one check as a test case. Its findings above info are failures; its notes and muted findings are output."""
    case = SubElement(
        suite,
        "testcase",
        classname=f"symphony-doctor.{_xml_line(result.code)[:2]}",
        name=f"{_xml_line(result.code)} {_xml_line(result.name)}",
        time=f"{result.duration_ms / 1000:.3f}",
    )
    if result.status is CheckStatus.CRASHED:
        SubElement(case, "error", message=_xml_line(result.reason), type="crashed")
    elif result.status is CheckStatus.SKIPPED:
        SubElement(case, "skipped", message=_xml_line(result.reason))
    elif _is_muted(findings, muted):
        SubElement(case, "skipped", message=f"muted: {_xml_line(muted[0].finding.title)}")
    for reported in findings:
        if reported.severity > Severity.INFO:
            failure = SubElement(
                case, "failure", message=_xml_line(reported.finding.title), type=reported.severity.word
            )
            failure.text = _details(reported)
        else:
            SubElement(case, "system-out").text = _xml_line(reported.finding.title)
    for reported in muted:
        SubElement(
            case, "system-out"
        ).text = f"muted: {reported.severity.word.upper()} {_xml_line(reported.finding.title)}"


def _is_muted(findings: list[ReportedFinding], muted: list[ReportedFinding]) -> bool:
    """Tell whether all that a check found above info is muted."""
    return bool(muted) and all(reported.severity is Severity.INFO for reported in findings)


def _details(reported: ReportedFinding) -> str:
    """Return the text of a failure: the nodes, the detail, the evidence, the cause and the remedies of a finding."""
    finding = reported.finding
    facts = []
    if finding.nodes:
        facts.append(f"on {', '.join(finding.nodes)}")
    if finding.detail:
        facts.append(finding.detail)
    facts += [
        f"{entry.source}, {entry.where}: expected {entry.expected}, found {entry.actual}" for entry in finding.evidence
    ]
    if reported.cause:
        facts.append(f"explained by {reported.cause}")
    lines = [_xml_line(fact) for fact in facts]
    for remedy in finding.remedies:
        action, *parts = remedy_text_lines(remedy)
        lines.append(f"{_valid_xml(action)}:")
        lines += [f"  {_valid_xml(line)}" for line in (*parts, *remedy_lines(remedy))]
    return "\n".join(lines)


def _xml_line(text: str) -> str:
    return _valid_xml(one_line(text))


def _valid_xml(text: str) -> str:
    return _FORBIDDEN.sub("\ufffd", text)
