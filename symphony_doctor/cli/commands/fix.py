"""``symphony-doctor fix``: plan and apply repairs, tell what was repaired, put it back."""

from __future__ import annotations

import os
from functools import partial
from pathlib import Path

import click
from msgspec.structs import replace

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.cli.backup_secrets import BACKUP, KEY_FILE, PASSPHRASE_FILE, secret_for
from symphony_doctor.cli.commands.checks import CHECKS_DIR, carry_checks
from symphony_doctor.cli.commands.run import CHECKS_AND_REPORT, REPAIRS, WATCH, ReportOptions, WatchOptions, diagnose
from symphony_doctor.cli.commands.verify import RATE, verification_of
from symphony_doctor.cli.completion import complete_nodes
from symphony_doctor.cli.option_groups import GroupedGroup, hide_options
from symphony_doctor.cli.options import Option
from symphony_doctor.cli.repair_options import (
    ACCOUNT_ACCESS,
    JOURNAL,
    LOST,
    SERVICE,
    YES,
    YES_DESTRUCTIVE,
    change_options,
)
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import DEBUG_PODS, OFFLINE, RUNNING_CLUSTER, evidence_options
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.common.errors import UsageError
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.workflows.diagnose import new_secrets


@click.group("fix", cls=GroupedGroup, invoke_without_command=True)
@evidence_options(samples=1)
@CHECKS_AND_REPORT
@WATCH
@REPAIRS.plus(
    LOST,
    Option(
        "--value-of",
        metavar="NODE",
        default="",
        shell_complete=complete_nodes,
        help="Copy the settings that were changed on NODE to the other nodes.",
    ),
    Option(
        "--report",
        "saved",
        metavar="FILE",
        type=UserPath(),
        help="Repair only findings of this JSON report that still exist.",
    ),
)
@click.option(
    "--verify",
    "streams",
    metavar="STREAM",
    multiple=True,
    help="Verify the messages of this stream in place of Symphony's small buckets. Can be repeated.",
)
@RATE
@BACKUP.but(help="Backups from which a replaced identity is restored.")
@KEY_FILE.but(help="Private key of that backup.")
@PASSPHRASE_FILE.but(help="File with the passphrase of that backup.  [default: ask]")
def command(
    target: ClusterOptions,
    reporting: ReportOptions,
    watching: WatchOptions,
    options: RepairOptions,
    streams: tuple[str, ...],
    rate: str | None,
    backup: Path | None,
    key: Path | None,
    passphrase_file: Path | None,
) -> int | None:
    """Repair the findings of a new diagnosis or a saved report. Shows the plan, asks, and verifies the result.

    The exit status shows the state of the cluster after the repair. It is 1 if a repair failed.

    \b
    Examples:
      symphony-doctor fix --ssh --sudo
      symphony-doctor fix --ssh --sudo --dry-run
      symphony-doctor fix --node /opt/symphony --creds system.creds --dry-run
      symphony-doctor fix log
      symphony-doctor fix undo 0f7656
    """  # noqa: D301 - \b keeps click from joining lines
    if click.get_current_context().invoked_subcommand is not None:
        return None  # click goes on to `fix log` or `fix undo`
    # `streams` are the values of --verify
    if rate is not None and not streams:
        raise UsageError("--rate works only with --verify")
    verification = verification_of(streams, rate) if streams else None
    request = replace(request_of(target, is_for_change=True), verification=verification)
    if backup is not None:
        request = replace(request, backups=backup)
    # the key of a backup is read, or asked for, only if a repair needs it
    options = replace(options, backup_secret=partial(secret_for, key_file=key, passphrase_file=passphrase_file))
    return diagnose(request, reporting, watching, options, fix=True, say_on_stdout=reporting.format_ == "terminal")


hide_options(command, "bundles", "watch", "every", "capture", "keep")


@command.command("log")
@JOURNAL
def log(journal: Path | None) -> None:
    """List all planned, completed and interrupted steps, oldest first.

    \b
    Example:
      symphony-doctor fix log
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.changes.repairs.history import history
    from symphony_doctor.changes.session.journal import default_directory, open_journal
    from symphony_doctor.formats.printable import one_line

    entries = open_journal(journal or default_directory(os.environ), new_secrets()).entries()
    current_cluster = ""
    for step in history(entries):
        # a step has several entries in the journal; the last one is the current one
        entry = step.last
        if entry.cluster != current_cluster:
            current_cluster = entry.cluster
            click.echo(f"Cluster {one_line(current_cluster)}" if current_cluster else "Another cluster")
        click.echo(f"{entry.step}  {entry.at}  {one_line(step.state)}  {entry.action}  {one_line(entry.title)}")
        if entry.words:
            click.echo(f"    {one_line(entry.words)}")


@command.command("undo")
@click.argument("step", required=False)
@RUNNING_CLUSTER.plus(DEBUG_PODS, OFFLINE)
@change_options(YES, YES_DESTRUCTIVE, *ACCOUNT_ACCESS, SERVICE)
@CHECKS_DIR
def undo_steps(
    step: str | None, target: ClusterOptions, options: RepairOptions, checks_directories: tuple[Path, ...]
) -> None:
    """Undo the last plan, or the plan or step that STEP names. `fix log` lists all steps.

    \b
    Examples:
      symphony-doctor fix undo --ssh --sudo
      symphony-doctor fix undo 0f7656
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.sources.request import Request
    from symphony_doctor.workflows.fix.undo import undo
    from symphony_doctor.workflows.sessions import open_session

    # the commands that the doctor suggests must repeat these directories
    carry_checks(checks_directories)
    session = open_session(Request(environment=os.environ), replace(options, restart=True))
    # `undo` builds the request for the cluster later, in another thread. That thread needs click's context to mask the
    # secrets that it reads
    context = click.get_current_context()
    build_request = partial(context.invoke, request_of, target, is_for_change=True)
    run_interruptible(undo(session, step, build_request, checks_directories))
