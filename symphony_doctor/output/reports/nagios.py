"""One line for Nagios, Icinga and their kin, with performance data and the exit status that they know."""

from __future__ import annotations

from enum import IntEnum

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import CheckStatus, Report
from symphony_doctor.output.reports._summary import counted_verdict
from symphony_doctor.output.reports._words import ascii_only

_SERVICE = "SYMPHONY"


class PluginStatus(IntEnum):
    """The exit status of a plugin (Monitoring Plugins Development Guidelines)."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


def status_of(report: Report) -> PluginStatus:
    """Return the exit status for a report. A finding takes precedence over missing evidence."""
    worst = max((reported.severity for reported in report.findings), default=Severity.INFO)
    if worst >= Severity.ERROR:
        return PluginStatus.CRITICAL
    if worst is Severity.WARNING or report.pending_restart:
        return PluginStatus.WARNING
    is_incomplete = report.is_unproven or report.problems or report.results_of(CheckStatus.CRASHED) or report.is_partial
    return PluginStatus.UNKNOWN if is_incomplete else PluginStatus.OK


def to_nagios(report: Report) -> str:
    """Render a report as ``SYMPHONY CRITICAL - text | critical=0 error=1 ...``, then a line for each root cause."""
    text = f"{report.cluster_name or 'unnamed cluster'}: {counted_verdict(report).text}"
    roots = report.roots
    if roots and roots[0].severity > Severity.INFO:
        text += f": {roots[0].code} {roots[0].finding.title}"
    lines = [f"{_SERVICE} {status_of(report).name} - {_plugin_text(text)} | {_performance_data(report)}"]
    lines += [
        _plugin_text(f"{root.severity.word.upper()} {root.code} {root.finding.title}")
        for root in roots
        if root.severity > Severity.INFO
    ]
    return "\n".join(lines) + "\n"


def _performance_data(report: Report) -> str:
    """Return the numbers of findings by severity, of checks by status, and of nodes, as ``name=count`` pairs."""
    counts = {severity.word: report.count(severity) for severity in reversed(Severity)}
    counts |= {status.value: len(report.results_of(status)) for status in CheckStatus}
    counts["nodes"] = len(report.nodes)
    if report.mutes:
        counts["muted"] = len(report.muted)
    return " ".join(f"{name}={count}" for name, count in counts.items())


def unknown(reason: str) -> str:
    """Return the line of a run that could not be made."""
    return f"{_SERVICE} {PluginStatus.UNKNOWN.name} - {_plugin_text(reason)}\n"


def _plugin_text(text: str) -> str:
    """Return a text as one ASCII line without a vertical bar, which would begin the performance data."""
    return ascii_only(one_line(text)).replace("|", "/")
