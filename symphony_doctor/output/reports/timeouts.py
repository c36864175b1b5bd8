"""Messages about reads that timed out. They are printed first, because they explain an incomplete report."""

from __future__ import annotations

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports._words import listing


def timeout_lines(report: Report) -> list[str]:
    """Return each timeout once, after the nodes that had it."""
    lines = []
    for gaps in by_key((_kind(gap.missing), gap) for gap in report.timeouts).values():
        reasons = {one_line(gap.missing.why) for gap in gaps}
        why = reasons.pop() if len(reasons) == 1 else "their logs could not be read in time"
        names = listing(gap.node for gap in gaps if gap.node)
        lines.append(f"{names}: {why}" if names else why)
    return lines


def _kind(missing: Missing) -> Reason | str:
    """Return what timeouts on one line have in common. The nodes of one host have logs with different names."""
    return Reason.LOG_TIMED_OUT if missing.reason is Reason.LOG_TIMED_OUT else one_line(missing.why)


def timeout_text(report: Report) -> str:
    """Return a summary of the timeouts without a final period, or an empty string if there are none."""
    if not report.timeouts:
        return ""
    names = listing(sorted(gap.node for gap in report.timeouts if gap.node), 3) or "the cluster"
    is_only_log = all(gap.missing.reason is Reason.LOG_TIMED_OUT for gap in report.timeouts)
    return f"Reading the log of {names} timed out" if is_only_log else f"Reading {names} timed out"
