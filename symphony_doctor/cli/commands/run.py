"""``symphony-doctor run``: gather, judge, report."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Never

import click
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.session.journal import default_directory
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.cli.baseline import BASELINE, narrow
from symphony_doctor.cli.commands.checks import CHECKS_DIR, carry_checks
from symphony_doctor.cli.completion import complete_codes
from symphony_doctor.cli.exit_status import exit_status
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import NO_COLOR, WAIT, Option, OptionSet, split_codes
from symphony_doctor.cli.repair_options import (
    ACCOUNT_ACCESS,
    ALLOW_PAUSE,
    DRY_RUN,
    LOST,
    SERVICE,
    SYSTEM_KEY,
    YES,
    YES_DESTRUCTIVE,
    change_options,
)
from symphony_doctor.cli.report_format import format_options, warn_of_plain_text
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import evidence_options
from symphony_doctor.cli.time_options import DURATION
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.common.errors import UsageError
from symphony_doctor.diagnosis.engine.summarise import summarise
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.printable import one_line
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports import FORMATS
from symphony_doctor.output.reports.changes import change_lines
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.invocation import is_debugging
from symphony_doctor.output.terminal.output import check_writable, is_colored, is_interactive, write_clean
from symphony_doctor.output.terminal.prose import is_screen
from symphony_doctor.sources.deadline import pause_after
from symphony_doctor.sources.nats.session import Session
from symphony_doctor.sources.node_hosts import node_hosts
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.check_selection import choose, load_checks, not_loaded, providers
from symphony_doctor.workflows.diagnose import diagnose_cluster, for_this_reader, new_secrets, write

if TYPE_CHECKING:
    from symphony_doctor.diagnosis.engine.load import LoadedChecks
    from symphony_doctor.model.check import Check
    from symphony_doctor.output.reports.json_v1 import ReportV1

_MAX_CHANGES = 6
_DEFAULT_KEPT_BUNDLES = 10
_USUAL_PAUSE_SECONDS = 5.0
_MAX_PAUSE_SECONDS = 60.0
_MAX_PROCESSOR_SHARE = 0.01
"""The share of one core that watching a healthy cluster may use."""

_FINDING_ID = lazy_pattern(r"(?:[A-Z]{2,5}|K8)\d{3}-[0-9a-f]{10}\S*")
_CLEAR_SCREEN = "\x1b[H\x1b[2J\x1b[3J"
"""Cursor home, screen and what was scrolled out cleared (ECMA-48, xterm)."""


class ReportOptions(Struct, frozen=True):
    """The options that select checks and shape their report."""

    fail_on: str
    format_: str
    output: Path | None
    baseline: ReportV1 | None
    no_color: bool
    verbose: int
    quiet: bool
    selected: tuple[str, ...] = ()
    ignored: tuple[str, ...] = ()
    checks_directories: tuple[Path, ...] = ()
    wait: float | None = None

    def write(self, report: Report, secrets: Secrets) -> None:
        """Write the report to its file or to standard output."""
        verbosity = -1 if self.quiet else self.verbose + bool(self.verbose and is_debugging())
        write(report, secrets, format_=self.format_, output=self.output, color=not self.no_color, verbosity=verbosity)

    def finish(
        self, report: Report, secrets: Secrets, *, has_failed_repair: bool = False, shown: Report | None = None
    ) -> int:
        """Write the final report, or the one that is ``shown`` in its place, and return its exit status."""
        report = narrow(report, self.baseline)
        self.write(report if shown is None else narrow(shown, self.baseline), secrets)
        return exit_status(report, Severity[self.fail_on.upper()], self.format_, has_failed_repair=has_failed_repair)


class WatchOptions(Struct, frozen=True):
    """The options that repeat a diagnosis."""

    watch: bool = False
    every: float | None = None
    capture: Path | None = None
    keep: int | None = None


def _report_options(**values: Any) -> ReportOptions:  # noqa: ANN401 - the values of the options
    options = ReportOptions(**values)
    warn_of_plain_text(options.output, options.format_, FORMATS)
    return options


FAIL_ON: Final = Option(
    "--fail-on",
    type=click.Choice([severity.word for severity in Severity]),
    default=Severity.ERROR.word,
    show_default=True,
    help="Exit 1 at this severity or higher.",
)
VERBOSE: Final = Option("-v", "--verbose", count=True, help="Show evidence and skipped checks.")
REPORT: Final = OptionSet(
    "reporting",
    _report_options,
    FAIL_ON,
    *format_options(FORMATS),
    BASELINE,
    NO_COLOR,
    VERBOSE,
    Option("-q", "--quiet", is_flag=True, help="Print only the verdict."),
)
CHECKS_AND_REPORT: Final = REPORT.plus(
    Option(
        "--select",
        "selected",
        multiple=True,
        metavar="CODES",
        shell_complete=complete_codes,
        help="Run only these checks; prefixes work: RT,JS001. For a repair, also the ID of a finding.",
    ),
    Option(
        "--ignore",
        "ignored",
        multiple=True,
        metavar="CODES",
        shell_complete=complete_codes,
        help="Do not run these checks.",
    ),
    CHECKS_DIR,
    WAIT,
)
WATCH: Final = OptionSet(
    "watching",
    WatchOptions,
    Option("--watch", is_flag=True, help="Repeat the diagnosis until Ctrl-C."),
    Option(
        "--every",
        type=DURATION,
        metavar="S",
        help="With --watch: time between two diagnoses.  [default: 5s; up to 60s while a large cluster is healthy]",
    ),
    Option(
        "--capture",
        metavar="DIR",
        type=UserPath(file_okay=False),
        help="With --watch: write a bundle to DIR whenever a root cause appears.",
    ),
    Option(
        "--keep",
        type=click.IntRange(1),
        metavar="N",
        help=f"With --capture: keep the newest N.  [default: {_DEFAULT_KEPT_BUNDLES}]",
    ),
)
NO_SSH: Final = Option(
    "--no-ssh", is_flag=True, help="Do not try SSH to the other nodes, as `run` otherwise does at a terminal."
)
FIX: Final = Option("--fix", is_flag=True, help="Repair the cluster. Shows the plan and asks first.")
REPAIRS: Final = change_options(
    DRY_RUN.but(help="With --fix: show the plan without changing anything."),
    YES,
    YES_DESTRUCTIVE,
    *ACCOUNT_ACCESS,
    Option("--restart", is_flag=True, help="With --fix: restart nodes if a repair needs it, one at a time."),
    ALLOW_PAUSE,
    SYSTEM_KEY,
    SERVICE,
)


async def keep_watching(
    run_checks: Callable[..., Awaitable[Report]],
    request: Request,
    secrets: Secrets,
    *,
    every: float | None,
    color: bool,
    save: Callable[[Report], None] | None = None,
    capture: Callable[[Report], Awaitable[str]] | None = None,
) -> Never:
    """Diagnose the cluster again and again until the user interrupts it, and show what changes.

    A diagnosis begins ``every`` seconds after the last one began. Without that value, the pause depends on the cost of
    a diagnosis. ``save`` writes each report to a file, instead of showing it. ``capture`` can write a bundle for a
    report, and then returns a notice. All diagnoses share their connections, and the data that rarely changes.
    """
    display = _WatchDisplay(secrets, color=is_colored(color=color))
    previous_summary: Report | None = None
    async with node_hosts(request.directories, request.environment) as hosts, Session() as session:
        while True:
            began = time.monotonic()
            processor_seconds_before = _processor_seconds()
            report = await run_checks(replace(request, session=session), hosts=hosts, before=previous_summary)
            await session.tidy()
            summary = summarise(report)
            if save is None:
                display.show_report(summary, previous_summary)
            else:
                display.record_changes(summary, previous_summary)
                save(report)
            if capture is not None and (notice := await capture(report)):
                display.show_notice(summary, notice)
            previous_summary = summary

            processor_seconds = _processor_seconds() - processor_seconds_before
            period = every or watch_pause(processor_seconds, is_healthy=report.is_healthy)
            elapsed = time.monotonic() - began
            await asyncio.sleep(max(0.1, period - elapsed))
            await hosts.reconnect()


class _WatchDisplay:
    """The output of ``--watch``. A terminal is redrawn with the latest changes; elsewhere each change is a line."""

    def __init__(self, secrets: Secrets, *, color: bool) -> None:
        self._secrets = secrets
        self._color = color
        self._latest_changes: deque[str] = deque(maxlen=_MAX_CHANGES)

    def record_changes(self, report: Report, previous: Report | None) -> list[str]:
        """Return a line for each change since the previous report. Remember them, unless this is the first report."""
        lines = list(change_lines(previous, report))
        if previous is not None:
            self._latest_changes.extend(lines)
        return lines

    def show_report(self, report: Report, previous: Report | None) -> None:
        """Show a new report, with its changes since the previous one."""
        self._show(report, self.record_changes(report, previous))

    def show_notice(self, report: Report, notice: str) -> None:
        """Show a notice like a change, with the time in UTC."""
        line = f"{time.strftime('%H:%M:%S', time.gmtime())} {one_line(notice)}"
        self._latest_changes.append(line)
        self._show(report, [line])

    def _show(self, report: Report, new_lines: list[str]) -> None:
        """Redraw a terminal, with the latest changes above the verdict; elsewhere print the new lines."""
        if is_screen(sys.stdout):
            from symphony_doctor.output.reports.text.screen import to_screen

            width = shutil.get_terminal_size().columns
            changes = tuple(self._latest_changes)
            page = to_screen(for_this_reader(report), width=width, color=self._color, changes=changes)
            write_clean(_CLEAR_SCREEN + page, self._secrets)
        elif new_lines:
            write_clean("".join(f"{line}\n" for line in new_lines), self._secrets)
        sys.stdout.flush()


def _capture_callback(
    directory: Path | None, keep: int, request: Request, secrets: Secrets
) -> Callable[[Report], Awaitable[str]] | None:
    """Return the function that writes a bundle when a root cause appears; ``None`` without ``--capture``."""
    if directory is None:
        return None
    from symphony_doctor.workflows.capture import Capturer

    return Capturer(directory, keep, request, secrets).consider


def watch_pause(processor_seconds: float, *, is_healthy: bool) -> float:
    """Return the seconds from one diagnosis to the next. For a healthy cluster, a costly diagnosis runs less often."""
    if not is_healthy:
        return _USUAL_PAUSE_SECONDS
    pause = pause_after(processor_seconds, _USUAL_PAUSE_SECONDS, share=_MAX_PROCESSOR_SHARE)
    return min(pause, _MAX_PAUSE_SECONDS)


def _processor_seconds() -> float:
    """Return the processor time of the doctor and of the processes that it has waited for."""
    return sum(os.times()[:4])


@click.command("run", cls=GroupedCommand)
@evidence_options(samples=1)
@NO_SSH
@CHECKS_AND_REPORT
@WATCH
@FIX
@REPAIRS.plus(LOST)
def command(
    target: ClusterOptions,
    reporting: ReportOptions,
    watching: WatchOptions,
    options: RepairOptions,
    fix: bool,
    no_ssh: bool,
) -> int:
    """Diagnose a cluster from its node directories, its NATS servers, or both.

    At a terminal, it also reads the other nodes through SSH, if their host keys are known and nothing asks a question.

    \b
    Examples:
      sudo symphony-doctor run                       # this node, and those that SSH reaches
      symphony-doctor run --ssh --sudo               # all nodes, also in a script
      symphony-doctor run --node ssh://node1 --sudo  # from a jump host
      symphony-doctor run --server nats://node1:4222 --creds system.creds
      symphony-doctor run --ssh --sudo --format html --output report.html
      symphony-doctor run --node n1=./node1 --node n2=./node2 --node n3=./node3 --offline
      symphony-doctor run --node /opt/symphony --creds system.creds --fix
      symphony-doctor run --node /opt/symphony --creds system.creds --watch
    """  # noqa: D301 - \b keeps click from joining lines
    if no_ssh and target.ssh is not None:
        raise UsageError("--no-ssh cannot be used with --ssh")
    is_for_person = is_interactive() and reporting.format_ == "terminal" and reporting.output is None
    # a repair must not widen its reach by itself, and a watch would log in again for hours
    tries_ssh = is_for_person and not (no_ssh or fix or watching.watch)
    request = request_of(target, is_for_change=fix, tries_ssh=tries_ssh)
    return diagnose(request, reporting, watching, options, fix=fix)


def _check_options(
    request: Request, reporting: ReportOptions, watching: WatchOptions, options: RepairOptions, *, fix: bool
) -> None:
    """Raise ``UsageError`` for options that contradict each other, or that need another option."""
    if request.bundles and (fix or reporting.wait):
        raise UsageError("--bundle contains past data and cannot be used with --wait, --fix or fix")
    if not fix:
        _reject_repair_flags(options)
    _check_capture_options(watching)
    if watching.watch:
        _check_watch_options(request, reporting, fix=fix)


def _reject_repair_flags(options: RepairOptions) -> None:
    """Raise ``UsageError`` for the first given flag that works only with ``--fix``."""
    repair_flags = {
        "--dry-run": options.dry_run,
        "--yes": options.yes,
        "--restart": options.restart,
        "--system-key": options.system_key,
        "--allow-pause": options.allow_pause,
    }
    for name, is_given in repair_flags.items():
        if is_given:
            raise UsageError(f"{name} works only with --fix")


def _check_capture_options(watching: WatchOptions) -> None:
    """Raise ``UsageError`` for ``--capture`` without ``--watch``, and for ``--keep`` without ``--capture``."""
    if watching.capture is not None and not watching.watch:
        raise UsageError("--capture works only with --watch")
    if watching.keep is not None and watching.capture is None:
        raise UsageError("--keep works only with --capture")


def _check_watch_options(request: Request, reporting: ReportOptions, *, fix: bool) -> None:
    """Raise ``UsageError`` for options that cannot be used with ``--watch``."""
    if reporting.format_ != "terminal" and reporting.output is None:
        raise UsageError("--watch with --format also needs --output FILE, which is replaced after each diagnosis")
    conflicting_options = {
        "--fix": fix,
        "--wait": bool(reporting.wait),
        "--bundle": bool(request.bundles),
        "--baseline": reporting.baseline is not None,
    }
    if given := [name for name, is_given in conflicting_options.items() if is_given]:
        raise UsageError(f"--watch cannot be used with {' or '.join(given)}")


def diagnose(
    request: Request,
    reporting: ReportOptions,
    watching: WatchOptions,
    options: RepairOptions,
    *,
    fix: bool,
    say_on_stdout: bool = False,
) -> int:
    """Run the selected checks on a cluster: once, repeatedly with ``--watch``, or with repairs. Return the exit status.

    With ``say_on_stdout``, a repair prints its plan and its progress to standard output.
    """
    _check_options(request, reporting, watching, options, fix=fix)
    # the commands that the report prints must load the same directories of checks
    carry_checks(reporting.checks_directories)
    loaded = load_checks(reporting.checks_directories, request.judging)
    check_codes, finding_ids = _parse_selection(reporting.selected, fix=fix)
    checks = choose(loaded, check_codes, split_codes(reporting.ignored))
    if reporting.output is not None:
        check_writable(reporting.output)
    request = replace(request, repair_credentials=options.credentials, journal=options.journal)
    journal = options.journal or default_directory(request.environment)
    diagnosis = _Diagnosis(request, loaded, checks, reporting, new_secrets(), journal)
    if fix:
        return diagnosis.repair(replace(options, findings=finding_ids), say_on_stdout=say_on_stdout)
    if watching.watch:
        diagnosis.watch(watching)  # it ends only with an interrupt
    return diagnosis.run_once()


def _parse_selection(selected: tuple[str, ...], *, fix: bool) -> tuple[list[str], frozenset[str]]:
    """Return the codes of the checks that ``--select`` needs, and the IDs of the findings that it names.

    An ID begins with the code of its check. Raises ``UsageError`` for an ID without a repair.
    """
    entries = split_codes(selected)
    finding_ids = frozenset(entry for entry in entries if _FINDING_ID.fullmatch(entry))
    if finding_ids and not fix:
        raise UsageError(f"--select {min(finding_ids)} is the ID of a finding, which works only with fix. Use its code")
    check_codes = [entry.partition("-")[0] if entry in finding_ids else entry for entry in entries]
    return check_codes, finding_ids


class _Diagnosis(Struct, frozen=True):
    """A cluster with the selected ``checks``, and the three ways to run them. ``loaded`` has all checks."""

    request: Request
    loaded: LoadedChecks
    checks: Sequence[Check]
    reporting: ReportOptions
    secrets: Secrets
    journal: Path

    def run_once(self) -> int:
        """Diagnose the cluster, write the report, and return the exit status."""
        wait = self.reporting.wait or 0.0
        report = run_interruptible(self._run_checks(self.request, wait=wait, stoppable=True))
        return self.reporting.finish(report, self.secrets)

    def watch(self, watching: WatchOptions) -> None:
        """Diagnose the cluster again and again until the user interrupts it.

        With ``--output``, each report is written to that file. With ``--capture``, bundles are saved too, and ``keep``
        limits their number.
        """
        save = partial(self.reporting.write, secrets=self.secrets) if self.reporting.output else None
        keep = watching.keep or _DEFAULT_KEPT_BUNDLES
        capture = _capture_callback(watching.capture, keep, self.request, self.secrets)
        color = not self.reporting.no_color
        run_interruptible(
            keep_watching(
                self._run_checks,
                self.request,
                self.secrets,
                every=watching.every,
                color=color,
                save=save,
                capture=capture,
            )
        )

    def repair(self, options: RepairOptions, *, say_on_stdout: bool) -> int:
        """Diagnose and repair the cluster, write the report of its new state, and return the exit status.

        ``say_on_stdout`` means that the messages of the repair go to standard output. The exit status comes from the
        report of the selected checks, also if a report of all checks is shown.
        """
        from symphony_doctor.workflows.fix.repair import diagnose_and_repair
        from symphony_doctor.workflows.sessions import open_session

        reporting = self.reporting
        load_errors = not_loaded(self.loaded)
        session = open_session(
            self.request, options, self.loaded.checks, load_errors, secrets=self.secrets, is_json=not say_on_stdout
        )
        # a person gets the final report of all checks, not only of those that were selected for the repair
        is_for_person = reporting.format_ == "terminal" and reporting.output is None
        # an empty selection stands for all checks that are not ignored
        shown_checks = choose(self.loaded, (), split_codes(reporting.ignored)) if is_for_person else ()
        plugins = providers(reporting.checks_directories)
        wait = reporting.wait or 0.0
        result = run_interruptible(diagnose_and_repair(session, self.checks, plugins, wait, shown=shown_checks))
        # without that full report, only the verdict follows the messages of the repair
        needs_only_verdict = result.shown is None and say_on_stdout and not reporting.verbose
        if needs_only_verdict:
            reporting = replace(reporting, quiet=True)
        # each report records whether it covers only some of the checks
        report = self._mark_if_narrowed(result.report)
        shown_report = self._mark_if_narrowed(result.shown) if result.shown else None
        return reporting.finish(report, self.secrets, has_failed_repair=result.has_failed, shown=shown_report)

    async def _run_checks(self, request: Request, **options: Any) -> Report:  # noqa: ANN401 - passed on
        problems = not_loaded(self.loaded)
        report = await diagnose_cluster(request, self.checks, self.secrets, self.journal, problems=problems, **options)
        return self._mark_if_narrowed(report)

    def _mark_if_narrowed(self, report: Report) -> Report:
        """Record in a report whether it covers only some of the checks."""
        # `verify` selects its checks itself, and has a verdict of its own
        is_narrowed = self.request.verification is None and len(report.results) < len(self.loaded.checks)
        return replace(report, is_narrowed=is_narrowed)
