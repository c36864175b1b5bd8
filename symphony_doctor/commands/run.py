"""``symphony-doctor run``: gather, judge, report."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Never

import click
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.journal import default_directory
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.cli.baseline import BASELINE, narrow
from symphony_doctor.cli.completion import complete_codes
from symphony_doctor.cli.exit_status import exit_status
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import NO_COLOR, WAIT, Option, OptionSet, codes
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
from symphony_doctor.cli.request import Target, request_of
from symphony_doctor.cli.target_options import evidence_options
from symphony_doctor.cli.time_options import DURATION
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.commands.checks import CHECKS_DIR, carry_checks
from symphony_doctor.console.interrupts import run_interruptible
from symphony_doctor.console.invocation import is_debugging
from symphony_doctor.console.output import check_writable, is_colored, is_interactive, write_clean
from symphony_doctor.engine.summarise import summarise
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.reports import FORMATS
from symphony_doctor.reports.changes import change_lines
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.deadline import pause_after
from symphony_doctor.sources.nats.session import Session
from symphony_doctor.sources.node_hosts import node_hosts
from symphony_doctor.sources.request import Request
from symphony_doctor.terminal.prose import is_screen
from symphony_doctor.workflows.check_selection import choose, load_checks, not_loaded, providers
from symphony_doctor.workflows.diagnose import diagnose_cluster, for_this_reader, new_secrets, write

if TYPE_CHECKING:
    from symphony_doctor.reports.json_v1 import ReportV1

_MAX_CHANGES = 6
_KEPT = 10
_USUAL_PAUSE = 5.0
_LONGEST_PAUSE = 60.0
_SHARE = 0.01
"""Of a core, which watching a healthy cluster may use."""

_FINDING = lazy_pattern(r"(?:[A-Z]{2,5}|K8)\d{3}-[0-9a-f]{10}\S*")
_CLEARED = "\x1b[H\x1b[2J\x1b[3J"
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
        "--keep", type=click.IntRange(1), metavar="N", help=f"With --capture: keep the newest N.  [default: {_KEPT}]"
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
    """Look every so many seconds until interrupted. A terminal is redrawn; elsewhere each change is a line.

    ``run_checks`` is given the request and the hosts of the nodes. Connections, and what rarely changes, last for all
    looks. ``save`` writes each report to a file instead. ``capture`` gets each report, and returns a line to show.
    """
    color = is_colored(color=color)
    before: Report | None = None
    changes: deque[str] = deque(maxlen=_MAX_CHANGES)
    async with node_hosts(request.directories, request.environment) as hosts, Session() as session:
        while True:
            began = time.monotonic()
            used = _processor_seconds()
            report = await run_checks(replace(request, session=session), hosts=hosts, before=before)
            await session.tidy()
            shown = summarise(report)
            lines = list(change_lines(before, shown))
            changes.extend(lines if before is not None else ())
            if save is not None:
                save(report)
            else:
                _show(shown, lines, changes, secrets, color=color)
            if capture is not None and (words := await capture(report)):
                changes.append(line := f"{time.strftime('%H:%M:%S', time.gmtime())} {one_line(words)}")
                _show(shown, [line], changes, secrets, color=color)
            before = shown
            pause = every or watch_pause(_processor_seconds() - used, is_healthy=report.is_healthy)
            await asyncio.sleep(max(0.1, pause - (time.monotonic() - began)))
            await hosts.reconnect()


def _show(report: Report, lines: list[str], changes: Iterable[str], secrets: Secrets, *, color: bool) -> None:
    """Redraw a terminal, with the latest ``changes`` above the verdict; elsewhere print the new ``lines``."""
    if is_screen(sys.stdout):
        from symphony_doctor.reports.text.screen import to_screen

        page = to_screen(
            for_this_reader(report), width=shutil.get_terminal_size().columns, color=color, changes=tuple(changes)
        )
        write_clean(_CLEARED + page, secrets)
    elif lines:
        write_clean("".join(f"{line}\n" for line in lines), secrets)
    sys.stdout.flush()


def _capturing(
    directory: Path | None, keep: int, request: Request, secrets: Secrets
) -> Callable[[Report], Awaitable[str]] | None:
    if directory is None:
        return None
    from symphony_doctor.workflows.capture import Capturer

    return Capturer(directory, keep, request, secrets).consider


def watch_pause(used: float, *, is_healthy: bool) -> float:
    """Return the seconds from one look to the next, by the processor seconds that a look takes."""
    return min(pause_after(used, _USUAL_PAUSE, share=_SHARE), _LONGEST_PAUSE) if is_healthy else _USUAL_PAUSE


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
    target: Target, reporting: ReportOptions, watching: WatchOptions, options: RepairOptions, fix: bool, no_ssh: bool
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
    return diagnose(request_of(target, is_for_change=fix, tries_ssh=tries_ssh), reporting, watching, options, fix=fix)


def _check_options(
    request: Request, reporting: ReportOptions, watching: WatchOptions, options: RepairOptions, *, fix: bool
) -> None:
    """Raise ``UsageError`` for options that contradict each other."""
    format_ = reporting.format_
    output = reporting.output
    wait = reporting.wait
    watch = watching.watch
    capture = watching.capture
    keep = watching.keep
    if request.bundles and (fix or wait):
        raise UsageError("--bundle contains past data and cannot be used with --wait, --fix or fix")
    unused = {"--dry-run": options.dry_run, "--yes": options.yes, "--restart": options.restart}
    unused |= {"--system-key": options.system_key, "--allow-pause": options.allow_pause}
    if not fix and any(unused.values()):
        raise UsageError(f"{next(name for name, is_given in unused.items() if is_given)} works only with --fix")
    if (capture is not None and not watch) or (keep is not None and capture is None):
        raise UsageError("--keep works only with --capture" if capture is None else "--capture works only with --watch")
    if watch:
        if format_ != "terminal" and output is None:
            raise UsageError("--watch with --format also needs --output FILE, which is replaced after each diagnosis")
        bundle = bool(request.bundles)
        is_narrowed = reporting.baseline is not None
        others = {"--fix": fix, "--wait": bool(wait), "--bundle": bundle, "--baseline": is_narrowed}
        if given := [name for name, is_given in others.items() if is_given]:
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
    """Diagnose, watch or repair a cluster, and return the exit status."""
    format_ = reporting.format_
    output = reporting.output
    wait = reporting.wait
    watch = watching.watch
    capture = watching.capture
    keep = watching.keep
    _check_options(request, reporting, watching, options, fix=fix)
    carry_checks(reporting.checks_directories)
    loaded = load_checks(reporting.checks_directories, request.judging)
    findings = frozenset(each for each in codes(reporting.selected) if _FINDING.fullmatch(each))
    if findings and not fix:
        raise UsageError(f"--select {min(findings)} is the ID of a finding, which works only with fix. Use its code")
    wanted = [each.partition("-")[0] if each in findings else each for each in codes(reporting.selected)]
    checks = choose(loaded, wanted, codes(reporting.ignored))
    if output is not None:
        check_writable(output)
    repair_options = replace(options, findings=findings)
    request = replace(request, repair_credentials=repair_options.credentials, journal=options.journal)
    secrets = new_secrets()
    problems = not_loaded(loaded)
    journal = options.journal or default_directory(request.environment)

    def marked(report: Report) -> Report:
        # `verify` selects its checks itself, and has a verdict of its own
        return replace(report, is_narrowed=request.verification is None and len(report.results) < len(loaded.checks))

    async def run_checks(request: Request, **options: Any) -> Report:  # noqa: ANN401 - passed on
        return marked(await diagnose_cluster(request, checks, secrets, journal, problems=problems, **options))

    if fix:
        from symphony_doctor.workflows.fix.repair import diagnose_and_repair
        from symphony_doctor.workflows.sessions import open_session

        session = open_session(
            request, repair_options, loaded.checks, problems, secrets=secrets, is_json=not say_on_stdout
        )
        shown = choose(loaded, (), codes(reporting.ignored)) if format_ == "terminal" and output is None else ()
        plugins = providers(reporting.checks_directories)
        done = run_interruptible(diagnose_and_repair(session, checks, plugins, wait or 0.0, shown=shown))
        if done.shown is None and say_on_stdout and not reporting.verbose:
            reporting = replace(reporting, quiet=True)
        return reporting.finish(
            marked(done.report), secrets, has_failed_repair=done.has_failed, shown=done.shown and marked(done.shown)
        )
    if watch:
        save = partial(reporting.write, secrets=secrets) if output else None
        repeat = partial(
            keep_watching, run_checks, request, secrets, every=watching.every, color=not reporting.no_color
        )
        run_interruptible(repeat(save=save, capture=_capturing(capture, keep or _KEPT, request, secrets)))
    return reporting.finish(run_interruptible(run_checks(request, wait=wait or 0.0, stoppable=True)), secrets)
