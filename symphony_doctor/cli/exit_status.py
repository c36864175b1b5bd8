"""Exit status of a run, and the report of its errors."""

from __future__ import annotations

import re
import sys
from typing import TYPE_CHECKING

from symphony_doctor.model.command import doctor_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import CheckStatus, Report

if TYPE_CHECKING:
    from collections.abc import Sequence

    from symphony_doctor.output.terminal.invocation import CommandInvocation


UNPROVEN = 3
INTERRUPTED = 130
TERMINATIONS = (129, 143)
"""The statuses after SIGHUP and SIGTERM."""

_MAX_LINE_CHARACTERS = 2000
"""Maximum characters in a line of an error message, which can quote a path of any length from a file."""


def report_failure(message: str, status: int, arguments: Sequence[str], reason: str = "") -> int:
    """Print why a command failed, and return the exit status. With ``--format nagios``, print and return UNKNOWN.

    ``reason`` is a shorter text for the one line that Nagios shows; by default that line has the ``message``.
    """
    if message:
        from symphony_doctor.formats.printable import printable
        from symphony_doctor.output.terminal.prose import print_notice

        print_notice(f"symphony-doctor: {redact_message(printable(message))}")
    # the failure can come before the options are parsed, so search the raw arguments, joined by NUL. This matches
    # `--format nagios`, `--format=nagios`, `-o nagios`, and short forms such as `-qonagios`
    is_nagios_format = re.search(r"(^|\0)(--format[=\0]|-[qv]*o\0?)nagios(\0|$)", "\0".join(arguments))
    if is_nagios_format:
        from symphony_doctor.output.reports.nagios import PluginStatus, unknown

        print(unknown(reason or message), end="")  # noqa: T201 - Nagios reads standard output
        return PluginStatus.UNKNOWN.value
    return status


def redact_message(message: str) -> str:
    """Return a message with possible secrets masked, and with overlong lines truncated."""
    from symphony_doctor.formats.secrets.find import mask

    # "--creds: PATH" looks like the assignment of a secret; splitting there keeps the path visible
    parts = re.split(r"(?<=creds: )|(?<=nkey: )|(?<=tlskey: )", message)
    message = "".join(mask(part, lambda _: "***") for part in parts)
    return "\n".join(
        line if len(line) <= _MAX_LINE_CHARACTERS else f"{line[:_MAX_LINE_CHARACTERS]}…" for line in message.split("\n")
    )


def report_crash(error: Exception, status: int, arguments: Sequence[str], invocation: CommandInvocation) -> int:
    """Report an error in the doctor's own code, with the path of the crash log, and return the status."""
    import os

    from symphony_doctor.changes.session.journal import default_directory
    from symphony_doctor.cli.crash import place_of, traceback_of, write_crash_log

    if invocation.debug:
        sys.stderr.write(traceback_of(error, invocation))
    reason = f"internal error: {type(error).__name__}{place_of(error)}"
    try:
        log = write_crash_log(error, invocation, arguments, default_directory(os.environ))
    except Exception:  # noqa: BLE001 - memory may be used up, and the first error matters
        log = None
    if log is not None:
        advice = f"The crash log is {log}. It contains no secrets. Attach it to a bug report."
    elif invocation.debug:
        advice = "Attach the traceback above to a bug report. It contains no secrets."
    else:
        advice = f"Run {doctor_line('--debug')} with the same command to see the traceback."
    return report_failure(f"{reason}\n{advice}", status, arguments, reason)


def exit_status(
    report: Report, threshold: Severity, format_: str = "terminal", *, has_failed_repair: bool = False
) -> int:
    """Return the exit status of a run. The first of these that applies wins.

    130: the run was interrupted. 4: a check crashed, or the doctor had another problem of its own. 1: a repair
    failed, or a finding reaches the ``threshold``. 3: the result is unproven. Otherwise the status is 0.

    The format ``nagios`` has the statuses of a Nagios plugin, and ignores the threshold.
    """
    if format_ == "nagios":
        from symphony_doctor.output.reports.nagios import status_of

        return status_of(report).value
    if report.is_interrupted:
        return INTERRUPTED
    if report.results_of(CheckStatus.CRASHED) or report.problems:
        return 4
    if has_failed_repair or any(finding.severity >= threshold for finding in report.findings):
        return 1
    return UNPROVEN if report.is_unproven else 0
