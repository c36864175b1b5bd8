"""``run --wait``: says on standard error what is still waited for."""

from __future__ import annotations

import sys
from collections.abc import Iterable

from symphony_doctor.model.check import Check
from symphony_doctor.model.report import Report
from symphony_doctor.reports.waiting import waiting_lines
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.terminal.prose import print_notice, wrapped_prose


def tell_waiting(before: Report | None, now: Report, checks: Iterable[Check], left: float, secrets: Secrets) -> None:
    """Say what is still waited for, with ``left`` seconds to go, where that has changed since ``before``."""
    transient = frozenset(check.code for check in checks if check.transient)
    for line in waiting_lines(before, now, transient, max(0.0, left)):
        print_notice(wrapped_prose(sys.stderr, [secrets.redact(line)]))


def tell_interrupted() -> None:
    """Say that the report that follows is not complete."""
    print_notice("symphony-doctor: interrupted; the report is incomplete")
