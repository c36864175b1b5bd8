"""``run --wait``: says on standard error what is still waited for."""

from __future__ import annotations

import sys
from collections.abc import Collection

from symphony_doctor.diagnosis.engine.waiting import needs_operator
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.check import Check
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports.waiting import futile_line, waiting_lines
from symphony_doctor.output.terminal.prose import print_notice, wrapped_prose


def print_waiting(
    before: Report | None, now: Report, checks: Collection[Check], seconds_left: float, secrets: Secrets
) -> None:
    """Print what the run still waits for, if that has changed since the report ``before``."""
    transient_codes = frozenset(check.code for check in checks if check.transient)
    persistent_codes = frozenset(check.code for check in checks if needs_operator(check))
    for line in waiting_lines(before, now, transient_codes, persistent_codes, max(0.0, seconds_left)):
        print_notice(wrapped_prose(sys.stderr, [secrets.redact(line)]))


def print_futile_wait(report: Report) -> None:
    """Say why the wait ends before its time."""
    print_notice(futile_line(report))


def print_interrupted() -> None:
    """Say that the report that follows is not complete."""
    print_notice("symphony-doctor: interrupted; the report is incomplete")
