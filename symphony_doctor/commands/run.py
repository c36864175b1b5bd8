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
from typing import Any, Never, TypeVar

import click
from msgspec.structs import replace

from symphony_doctor.cli.baseline import BASELINE, narrow
from symphony_doctor.cli.completion import complete_codes
from symphony_doctor.cli.exit_status import exit_status
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import DURATION, codes
from symphony_doctor.cli.repair_options import add_repair_options, read_repair_options
from symphony_doctor.cli.request import evidence_options
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.commands.checks import CHECKS_DIR
from symphony_doctor.console.interrupts import run_interruptible
from symphony_doctor.console.invocation import is_debugging
from symphony_doctor.console.output import check_writable, is_colored, is_screen, write_clean
from symphony_doctor.engine.summarise import summarise
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.reports import FORMATS
from symphony_doctor.reports._words import one_line
from symphony_doctor.reports.changes import change_lines
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.deadline import pause_after
from symphony_doctor.sources.nats.session import Session
from symphony_doctor.sources.node_hosts import node_hosts
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.check_selection import choose, load_checks, not_loaded, providers
from symphony_doctor.workflows.diagnose import diagnose_cluster, new_secrets, write

F = TypeVar("F", bound=Callable[..., Any])

_MOST_CHANGES = 6
_KEPT = 10
_USUAL_PAUSE = 5.0
_LONGEST_PAUSE = 60.0
_SHARE = 0.01
"""Of a core, which watching a healthy cluster may use."""

_FINDING = lazy_pattern(r"[A-Z]{2,5}\d{3}-[0-9a-f]{10}\S*")
_CLEARED = "\x1b[H\x1b[2J\x1b[3J"
"""Cursor home, screen and what was scrolled out cleared (ECMA-48, xterm)."""


def watch_options(function: F) -> F:
    """Add the options of looking again and again."""
    every = click.option(
        "--every",
        type=DURATION,
        metavar="S",
        help="With --watch: time between two diagnoses.  [default: 5s; up to 60s while a large cluster is healthy]",
    )
    capture = click.option(
        "--capture",
        metavar="DIR",
        type=UserPath(file_okay=False),
        help="With --watch: write a bundle to DIR whenever a root cause appears.",
    )
    keep = click.option(
        "--keep", type=click.IntRange(1), metavar="N", help=f"With --capture: keep the newest N.  [default: {_KEPT}]"
    )
    watch = click.option("--watch", is_flag=True, help="Repeat the diagnosis until Ctrl-C.")
    return watch(every(capture(keep(function))))


def check(*, others: dict[str, bool]) -> None:
    """Refuse options that make no sense with --watch; raise ``UsageError``."""
    given = [name for name, is_given in others.items() if is_given]
    if given:
        raise UsageError(f"--watch cannot be used with {' or '.join(given)}")


async def keep_watching(
    run_checks: Callable[..., Awaitable[Report]],
    request: Request,
    known: Secrets,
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
    changes: deque[str] = deque(maxlen=_MOST_CHANGES)
    async with node_hosts(request.directories, request.environment) as hosts, Session() as session:
        while True:
            began, used = time.monotonic(), _processor_seconds()
            report = await run_checks(replace(request, session=session), hosts=hosts)
            await session.tidy()
            shown = summarise(report)
            lines = list(change_lines(before, shown))
            changes.extend(lines if before is not None else ())
            if save is not None:
                save(report)
            else:
                _show(shown, lines, changes, known, color=color)
            if capture is not None and (words := await capture(report)):
                changes.append(line := f"{time.strftime('%H:%M:%S', time.gmtime())} {one_line(words)}")
                _show(shown, [line], changes, known, color=color)
            before = shown
            pause = every or watch_pause(_processor_seconds() - used, is_healthy=report.is_healthy)
            await asyncio.sleep(max(0.1, pause - (time.monotonic() - began)))
            await hosts.reconnect()


def _show(report: Report, lines: list[str], changes: Iterable[str], known: Secrets, *, color: bool) -> None:
    """Redraw a terminal, with the latest ``changes`` above the verdict; elsewhere print the new ``lines``."""
    if is_screen(sys.stdout):
        from symphony_doctor.reports.text.screen import to_screen

        page = to_screen(report, width=shutil.get_terminal_size().columns, color=color, changes=tuple(changes))
        write_clean(_CLEARED + page, known)
    elif lines:
        write_clean("".join(f"{line}\n" for line in lines), known)
    sys.stdout.flush()


def _capturing(
    directory: Path | None, keep: int, request: Request, known: Secrets
) -> Callable[[Report], Awaitable[str]] | None:
    if directory is None:
        return None
    from symphony_doctor.workflows.capture import Capturer

    return Capturer(directory, keep, request, known).consider


def watch_pause(used: float, *, is_healthy: bool) -> float:
    """Return the seconds from one look to the next, by the processor seconds that a look takes."""
    return min(pause_after(used, _USUAL_PAUSE, share=_SHARE), _LONGEST_PAUSE) if is_healthy else _USUAL_PAUSE


def _processor_seconds() -> float:
    """Return the processor time of the doctor and of the processes that it has waited for."""
    return sum(os.times()[:4])


@click.command("run", cls=GroupedCommand)
@evidence_options(samples=1)
@click.option(
    "--select",
    "selected",
    multiple=True,
    metavar="CODES",
    shell_complete=complete_codes,
    help="Run only these checks; prefixes work: RT,JS001. For a repair, also the ID of a finding.",
)
@click.option(
    "--ignore",
    "ignored",
    multiple=True,
    metavar="CODES",
    shell_complete=complete_codes,
    help="Do not run these checks.",
)
@CHECKS_DIR
@click.option(
    "--fail-on",
    type=click.Choice([severity.word for severity in Severity]),
    default=Severity.ERROR.word,
    show_default=True,
    help="Exit 1 at this severity or higher.",
)
@click.option(
    "-o",
    "--format",
    "format_",
    type=click.Choice(sorted(FORMATS)),
    default="terminal",
    show_default=True,
    help="Format of the report.",
)
@click.option("--json", "format_", flag_value="json", help="Same as --format json.")
@click.option("--output", metavar="FILE", type=UserPath(dir_okay=False), help="File to write the report to.")
@click.option("--wait", type=DURATION, metavar="D", help="Retry until healthy, for at most D.")
@watch_options
@BASELINE
@click.option("--no-color", is_flag=True, help="Disable colours, like NO_COLOR in the environment.")
@click.option("-v", "--verbose", count=True, help="Show evidence and skipped checks.")
@click.option("-q", "--quiet", is_flag=True, help="Print only the verdict.")
@click.option("--fix", is_flag=True, help="Repair the cluster. Shows the plan and asks first.")
@add_repair_options
def command(
    request: Request,
    selected: tuple[str, ...],
    ignored: tuple[str, ...],
    checks_directories: tuple[Path, ...],
    fail_on: str,
    format_: str,
    output: Path | None,
    wait: float | None,
    watch: bool,
    every: float | None,
    capture: Path | None,
    keep: int | None,
    no_color: bool,
    verbose: int,
    quiet: bool,
    fix: bool,
    baseline: Any = None,  # noqa: ANN401 - a ReportV1, which is imported late
    saved: Path | None = None,
    say_on_stdout: bool = False,  # noqa: FBT002 - by name, from fix
    **repairs: Any,  # noqa: ANN401 - as click hands them over
) -> int:
    """Diagnose a cluster from its node directories, its NATS servers, or both.

    \b
    Examples:
      symphony-doctor run --node /opt/symphony
      symphony-doctor run --node n1=./node1 --node n2=./node2 --node n3=./node3 --offline
      symphony-doctor run --server nats://node1:4222 --creds system.creds
      symphony-doctor run --node /opt/symphony --creds system.creds --fix
      symphony-doctor run --node /opt/symphony --creds system.creds --watch
    """  # noqa: D301 - \b keeps click from joining lines
    if request.bundles and (fix or wait):
        raise UsageError("--bundle contains past data and cannot be used with --wait, --fix or fix")
    unused = {"--dry-run": repairs["dry_run"], "--yes": repairs["yes"], "--restart": repairs["restart"]}
    if not fix and any(unused.values()):
        raise UsageError(f"{next(name for name, is_given in unused.items() if is_given)} works only with --fix")
    if (capture is not None and not watch) or (keep is not None and capture is None):
        raise UsageError("--keep works only with --capture" if capture is None else "--capture works only with --watch")
    verbosity = -1 if quiet else verbose + bool(verbose and is_debugging())
    if watch:
        if format_ != "terminal" and output is None:
            raise UsageError("--watch with --format also needs --output FILE, which is replaced after each diagnosis")
        bundle, is_narrowed = bool(request.bundles), baseline is not None
        check(others={"--fix": fix, "--wait": bool(wait), "--bundle": bundle, "--baseline": is_narrowed})
    loaded = load_checks(checks_directories, request.judging)
    findings = frozenset(each for each in codes(selected) if _FINDING.fullmatch(each))
    if findings and not fix:
        raise UsageError(f"--select {min(findings)} is the ID of a finding, which works only with fix. Use its code")
    wanted = [each.partition("-")[0] if each in findings else each for each in codes(selected)]
    checks = choose(loaded, wanted, codes(ignored))
    if output is not None:
        check_writable(output)
    repair_options = replace(read_repair_options(**repairs, saved=saved), findings=findings)
    request = replace(request, repair_credentials=repair_options.credentials)
    known, problems, has_failed = new_secrets(), not_loaded(loaded), False
    run_checks = partial(diagnose_cluster, checks=checks, known=known, problems=problems)
    if fix:
        from symphony_doctor.workflows.fix import RepairSetting, diagnose_and_repair

        setting = RepairSetting(request, loaded.checks, known, providers(checks_directories))
        is_shown = format_ == "terminal" and output is None
        tell = partial(click.echo, err=not say_on_stdout)
        report, has_failed = run_interruptible(
            diagnose_and_repair(setting, repair_options, checks, problems, wait or 0.0, tell, is_shown=is_shown)
        )
    elif watch:
        save = partial(write, known=known, format_=format_, output=output, verbosity=verbosity) if output else None
        watching = partial(keep_watching, run_checks, request, known, every=every, color=not no_color, save=save)
        run_interruptible(watching(capture=_capturing(capture, keep or _KEPT, request, known)))
    else:
        report = run_interruptible(run_checks(request, wait=wait or 0.0, stoppable=True))
    report = narrow(report, baseline)
    write(report, known, format_=format_, output=output, color=not no_color, verbosity=verbosity)
    return exit_status(report, Severity[fail_on.upper()], format_, has_failed_repair=has_failed)
