"""``symphony-doctor credentials``: write a user of the system account to a file."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

import click

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import FORCE, OUTPUT
from symphony_doctor.cli.repair_options import DRY_RUN, SERVICE, YES, YES_DESTRUCTIVE, change_options
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import INVENTORY, NODES
from symphony_doctor.cli.time_options import DURATION
from symphony_doctor.common.errors import InputError, UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.access import REPAIR_FILE, SYSTEM_FILE
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.output import check_writable, os_error_message, replace_file

_REPAIR_LIFETIME_SECONDS: Final = 3600.0


@click.command("credentials", cls=GroupedCommand)
@OUTPUT.but(help=f"File to write.  [default: {SYSTEM_FILE}; {REPAIR_FILE} with --repair]")
@click.option("--repair", is_flag=True, help="Allow changes, too: push JWTs, remove peers, move leaders.")
@click.option("--expires", type=DURATION, metavar="D", help="Lifetime, such as 90d.  [default: none; 1h with --repair]")
@FORCE.but(help="Replace a file that the doctor did not write.")
@change_options(
    DRY_RUN,
    YES,
    YES_DESTRUCTIVE.but(metavar="NODE", help="Let the restart of a single instance empty its streams in memory."),
    SERVICE,
)
@NODES.plus(*INVENTORY)
def command(
    target: ClusterOptions,
    options: RepairOptions,
    output: Path | None,
    repair: bool,
    expires: float | None,
    force: bool,
) -> int:
    """Write credentials of the system account to a file, for monitoring and for the nats command line.

    The user is signed by a seed in symphony.config, and cannot change anything without --repair. If the file has only
    the operator's seed, the system account gets a signing key first. That needs one restart of a node; the doctor
    shows the plan and asks. From then on, all commands have system access on every node. `fix undo` removes the key.

    \b
    Examples:
      symphony-doctor credentials
      symphony-doctor credentials --output monitoring.creds --expires 365d
      symphony-doctor credentials --repair
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.formats.nats.jwt_make import credentials_file
    from symphony_doctor.formats.nats.seeds import make_user
    from symphony_doctor.sources.nats.own_users import READ_SUBJECTS, REPAIR_SUBJECTS
    from symphony_doctor.workflows.access_step import diagnosis_command_line
    from symphony_doctor.workflows.check_selection import load_checks
    from symphony_doctor.workflows.credentials import find_signer
    from symphony_doctor.workflows.sessions import open_session

    path = output or Path(REPAIR_FILE if repair else SYSTEM_FILE)
    _check_output(path, force=force)
    request = request_of(target, is_for_change=True)
    session = open_session(request, options, load_checks(()).checks)
    signer = run_interruptible(find_signer(session))
    if signer is None:
        return 0  # a dry run has shown the plan for a signing key
    now = time.time()
    lifetime = expires or (_REPAIR_LIFETIME_SECONDS if repair else None)
    publish, subscribe = (REPAIR_SUBJECTS, (">",)) if repair else (READ_SUBJECTS, ("_INBOX.>",))
    user = make_user(signer.account, signer.seed, publish, subscribe, now, lifetime)
    _write_file(path, credentials_file(user.jwt, user.seed))
    _report_file(path, now, lifetime, is_for_repairs=repair)
    # this command may have changed the cluster, so suggest a diagnosis
    if session.locks.has_changed:
        session.dialogue.notify(f"Next: {diagnosis_command_line(session)}")
    return 0


def _write_file(path: Path, text: str) -> None:
    try:
        with replace_file(path) as file:
            file.write(text.encode())
    except OSError as error:
        raise UsageError(f"cannot write {path}: {os_error_message(error)}") from None


def _report_file(path: Path, now: float, lifetime: float | None, *, is_for_repairs: bool) -> None:
    expiry = time.strftime("expires %Y-%m-%d %H:%M UTC", time.gmtime(now + lifetime)) if lifetime else "does not expire"
    purpose = "for repairs" if is_for_repairs else "read-only"
    click.echo(printable(f"Wrote {path}: system account, {purpose}, {expiry}."))


def _check_output(path: Path, *, force: bool) -> None:
    """Raise ``UsageError`` before anything is changed, if the file cannot or must not be written."""
    if path.is_symlink() or (path.exists() and not path.is_file()):
        raise UsageError(f"--output: {path} is not a regular file")
    check_writable(path)
    if not force and path.exists() and not _is_written_by_doctor(path):
        raise UsageError(f"{path} exists, and the doctor did not write it. Use --force to replace it, or --output FILE")


def _is_written_by_doctor(path: Path) -> bool:
    """Tell whether a file contains credentials with the user name that the doctor gives to its users."""
    from symphony_doctor.formats.nats.seeds import USER_NAME
    from symphony_doctor.sources.nats.credentials import creds_file

    try:
        claims = creds_file(path).claims
    except InputError:
        return False
    return claims is not None and claims.name == USER_NAME
