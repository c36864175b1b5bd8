"""``symphony-doctor backup``: save, list, inspect, verify and restore backups."""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.cli.backup_secrets import KEY_FILE, PASSPHRASE_FILE, encryption_of, secret_for
from symphony_doctor.cli.commands import backup_restore
from symphony_doctor.cli.inventory import load_inventory
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import JSON, Option, OptionSet
from symphony_doctor.cli.repair_options import DRY_RUN, SAVE_ACCESS, SERVICE, YES, change_options
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.suggestions import SuggestingGroup
from symphony_doctor.cli.target_options import DEBUG_PODS, RUNNING_CLUSTER
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.common.errors import InputError, UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.invocation import carry
from symphony_doctor.output.terminal.output import print_document, write_json

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import datetime

    from symphony_doctor.sources.backups import Backup

_PATH: Final = UserPath()
_DIRECTORY: Final = click.argument("directory", metavar="[DIR]", type=_PATH, required=False)


def _count(text: str) -> float:
    return math.inf if text == "unlimited" else click.IntRange(0).convert(click.INT(text), None, None)


_KEEP: Final = OptionSet(
    "keep",
    lambda **counts: {name: count for name, count in counts.items() if count},
    Option("--keep", "newest", metavar="N", type=click.IntRange(1), help="Keep N backups, and remove older ones."),
    *(
        Option(f"--keep-{name}", name, metavar="N", type=_count, help=f"Likewise keep the last backup of N {periods}.")
        for name, periods in (("daily", "days"), ("weekly", "weeks"), ("monthly", "months"))
    ),
)


@click.group("backup", cls=SuggestingGroup)
def command() -> None:
    """Back up a running cluster, check a backup, or restore it.

    \b
    Examples:
      symphony-doctor backup save /var/backups/symphony --ssh --temporary-keys --passphrase-file /root/backup-passphrase
      symphony-doctor backup verify /var/backups/symphony
      symphony-doctor backup restore /var/backups/symphony --dry-run
    """  # noqa: D301 - \b keeps click from joining lines


command.add_command(backup_restore.diff)
command.add_command(backup_restore.restore)
command.add_command(backup_restore.restore_node)


@command.command("save", cls=GroupedCommand)
@_DIRECTORY
@click.option(
    "--recipient",
    "recipients",
    multiple=True,
    metavar="KEY",
    help="Encrypt the identity to this public key of age or SSH (repeatable).",
)
@PASSPHRASE_FILE.but(help="Encrypt the identity with this passphrase.")
@_KEEP
@click.option("--exclude", multiple=True, metavar="ACCOUNT[/STREAM]", help="Leave this out (repeatable).")
@change_options(DRY_RUN, YES.but(help="Do not ask before adding keys and removing old backups."), *SAVE_ACCESS, SERVICE)
@RUNNING_CLUSTER.plus(DEBUG_PODS)
@JSON
def save(
    directory: Path | None,
    recipients: tuple[str, ...],
    passphrase_file: Path | None,
    keep: dict[str, float],
    exclude: tuple[str, ...],
    is_json: bool,
    target: ClusterOptions,
    options: RepairOptions,
) -> int:
    """Back up all streams, consumers, accounts and configuration files of a running cluster.

    Each backup is a new folder in DIR, which defaults to `backups` in the inventory. An interrupted backup continues
    with the same command. The exit status is 1 if the backup is incomplete.

    \b
    Examples:
      symphony-doctor backup save /var/backups/symphony --ssh --temporary-keys --passphrase-file /root/backup-passphrase
      symphony-doctor backup save /var/backups/symphony --dry-run
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.changes.backup.retention.policy import BackupRetention
    from symphony_doctor.workflows.backup import save as backup_save
    from symphony_doctor.workflows.sessions import open_session

    encryption = encryption_of(recipients, passphrase_file)
    request = request_of(target, is_for_change=True)
    directory = directory or _require_directory(request.backups)
    retention = BackupRetention(**keep) if keep else None
    save_request = backup_save.SaveRequest(directory.absolute(), encryption, retention, exclude)
    session = open_session(request, options, is_json=is_json, needs_terminal=True)
    document = run_interruptible(backup_save.save(save_request, session))
    if is_json:
        write_json(document, session.dialogue.secrets)
    return 0 if document["whole"] else 1


def _require_directory(directory: Path | None) -> Path:
    if directory is None:
        raise UsageError("specify DIR, or set `backups` in the inventory")
    return directory


def _directory_of_inventory() -> Path:
    inventory = load_inventory(None, None, none=False)
    return _require_directory(inventory.backups if inventory is not None else None)


@command.command("list")
@_DIRECTORY
@backup_restore.ACCOUNTS
@backup_restore.STREAMS
@JSON
def list_(directory: Path | None, accounts: tuple[str, ...], streams: tuple[str, ...], *, is_json: bool) -> int:
    """List the backups in DIR with their state and message count. The exit status is 1 if none has the stream.

    \b
    Examples:
      symphony-doctor backup list /var/backups/symphony
      symphony-doctor backup list /var/backups/symphony --account alice --stream ORDERS
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.changes.backup.save.text import list_lines, list_row
    from symphony_doctor.sources.backups import list_backups

    backups = list_backups(directory or _directory_of_inventory())
    rows = [list_row(backup, accounts, streams) for backup in backups]
    rows.reverse()
    _print({"backups": rows} if is_json else list_lines(rows))
    return 0 if any(row["streams"] for row in rows) else 1


@command.command("inspect")
@_DIRECTORY
@backup_restore.AT
@click.option("--accounts", "is_brief", is_flag=True, help="List only the accounts, without their streams.")
@JSON
def inspect(directory: Path | None, latest_time: datetime | None, *, is_brief: bool, is_json: bool) -> int:
    """List the contents of a backup. DIR is its folder, or a directory whose newest complete backup is used.

    \b
    Examples:
      symphony-doctor backup inspect /var/backups/symphony
      symphony-doctor backup inspect /var/backups/symphony --at yesterday
    """  # noqa: D301 - \b keeps click from joining lines
    import msgspec

    from symphony_doctor.changes.backup.save.text import contents_lines, summary
    from symphony_doctor.sources.backups import all_folders, open_backup

    directory = directory or _directory_of_inventory()
    backup = open_backup(directory, latest_time)
    carry(backup=(str(backup.folder),))  # the commands that the doctor suggests must name the same backup
    other_folders = [folder for folder in all_folders(directory) if folder != backup.folder]
    document = {
        **summary(backup),
        "others": [*map(str, other_folders)],
        "manifest": msgspec.to_builtins(backup.manifest),
    }
    _print(document if is_json else contents_lines(backup, other_folders, is_detailed=not is_brief))
    return 0 if backup.manifest.is_whole else 1


@command.command("verify")
@_DIRECTORY
@backup_restore.AT
@click.option("--restore-test", is_flag=True, help="Also restore every stream into a temporary server on loopback.")
@PASSPHRASE_FILE.but(help="Also test that this passphrase decrypts the identity.")
@click.option("--ask-passphrase", is_flag=True, help="Also test a passphrase that you type.")
@KEY_FILE.but(help="Also test that this private key of age or SSH decrypts the identity.")
@JSON
def verify(
    directory: Path | None,
    latest_time: datetime | None,
    passphrase_file: Path | None,
    key: Path | None,
    *,
    ask_passphrase: bool,
    restore_test: bool,
    is_json: bool,
) -> int:
    """Compare the files of a backup with their digests.

    The exit status is 1 if the backup is damaged or incomplete, or if a test fails.

    \b
    Examples:
      symphony-doctor backup verify /var/backups/symphony
      symphony-doctor backup verify /var/backups/symphony --ask-passphrase
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.changes.backup.digests import damaged_files
    from symphony_doctor.sources.backups import open_backup

    directory = directory or _directory_of_inventory()
    backup = open_backup(directory, latest_time)
    carry(backup=(str(backup.folder),))  # the commands that the doctor suggests must name the same backup
    damaged = damaged_files(backup)

    # the saved identity is decrypted only if the user offers a secret, and if the files are intact
    has_secret = any((passphrase_file, key, ask_passphrase))
    tests_identity = has_secret and not damaged
    identity_error = _test_identity(backup, key, passphrase_file) if tests_identity else ""

    result = _verify_streams(backup, damaged, restore_test=restore_test)
    if tests_identity:
        _add_identity_result(result.document, result.lines, identity_error)
    _print(result.document if is_json else result.lines)
    has_passed = all((backup.manifest.is_whole, result.has_passed, not identity_error))
    return 0 if has_passed else 1


class _StreamVerification(NamedTuple):
    """The result of verifying the files and streams of a backup, as a JSON ``document`` and as ``lines`` of text."""

    document: dict[str, Any]
    lines: list[str]
    has_passed: bool


def _verify_streams(backup: Backup, damaged: dict[str, str], *, restore_test: bool) -> _StreamVerification:
    """Look for gaps in the streams of a backup, which are keys or messages that they lack, and describe the result.

    With ``restore_test``, also restore the streams into temporary servers. Both tests need intact files, so they are
    skipped if any file is ``damaged``. Damage or a failed restore fails the verification; a gap is only reported.
    """
    from symphony_doctor.changes.backup.save.text import reasons_document, summary, verified_lines
    from symphony_doctor.changes.backup.saved_gaps import find_gaps

    document = {**summary(backup), "damaged": [{"path": path, "reason": why} for path, why in damaged.items()]}
    gaps = {} if damaged else find_gaps(backup, backup.manifest.streams)
    if damaged or not restore_test:
        document["gaps"] = reasons_document(gaps)
        return _StreamVerification(document, list(verified_lines(backup, damaged, gaps)), has_passed=not damaged)

    from symphony_doctor.workflows.backup import trial as restore_trial

    # the trial reports the gaps that it is given, and those that it finds itself
    trial = run_interruptible(restore_trial.restore_test(backup, gaps))
    document["restore_test"] = trial.document()
    document["gaps"] = reasons_document(trial.gaps)
    lines = [*verified_lines(backup, damaged, trial.gaps), *trial.lines(backup)]
    return _StreamVerification(document, lines, has_passed=not trial.failed)


def _add_identity_result(document: dict[str, Any], lines: list[str], error: str) -> None:
    """Add the result of decrypting the identity to the JSON document and to the text. ``error`` is empty on success.

    A success goes below the heading of the text. A failure goes to the very end, where the reader looks for the
    verdict.
    """
    document["identity_test"] = {"passed": not error, "error": error or None}
    if error:
        lines.append(f"The test of the identity FAILED: {error}")
    else:
        lines.insert(1, "Your passphrase or key decrypts the identity.")


def _test_identity(backup: Backup, key_file: Path | None, passphrase_file: Path | None) -> str:
    """Return why the secret does not decrypt the identity; empty if it does."""
    from symphony_doctor.changes.backup.identity import decrypt_identity

    identity = backup.manifest.identity
    if identity is None:
        return "the backup was saved without it"
    secret = secret_for(identity, key_file, passphrase_file)
    try:
        decrypt_identity(backup, secret)
    except InputError as error:
        return str(error)
    return ""


def _print(output: dict[str, Any] | Iterable[str]) -> None:
    """Print a dictionary as JSON, and lines as text that is safe for a terminal."""
    text = json.dumps(output, indent=2) if isinstance(output, dict) else printable("\n".join(output))
    print_document(text + "\n")
