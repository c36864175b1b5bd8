"""The words for reads that have timed out. They come first, because they are why a report is incomplete."""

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
    """Say in one sentence, without its full stop, what has timed out; empty if nothing has."""
    if not report.timeouts:
        return ""
    names = listing(sorted(gap.node for gap in report.timeouts if gap.node), 3) or "the cluster"
    is_only_log = all(gap.missing.reason is Reason.LOG_TIMED_OUT for gap in report.timeouts)
    return f"Reading the log of {names} timed out" if is_only_log else f"Reading {names} timed out"
