"""Messages about reads that timed out. They are printed first, because they explain an incomplete report."""

from __future__ import annotations

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.evidence import Reason
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report
from symphony_doctor.reports._words import listing


def timeout_lines(report: Report) -> list[str]:
    """Return each timeout once, after the nodes that had it."""
    lines = []
    for why, nodes in by_key((one_line(gap.missing.why), gap.node) for gap in report.timeouts).items():
        names = listing(filter(None, nodes))
        lines.append(f"{names}: {why}" if names else why)
    return lines


def timeout_words(report: Report) -> str:
    """Return a summary of the timeouts without a final period, or an empty string if there are none."""
    if not report.timeouts:
        return ""
    names = listing(sorted(gap.node for gap in report.timeouts if gap.node), 3) or "the cluster"
    is_only_log = all(gap.missing.reason is Reason.LOG_TIMED_OUT for gap in report.timeouts)
    return f"Reading the log of {names} timed out" if is_only_log else f"Reading {names} timed out"
