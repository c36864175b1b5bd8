"""``symphony-doctor backup restore`` and ``backup restore-node``."""

from __future__ import annotations

import os
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.cli.backup_secrets import KEY_FILE, PASSPHRASE_FILE, secret_for
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import JSON, Option
from symphony_doctor.cli.privileges import use_local_sudo
from symphony_doctor.cli.repair_options import (
    ACCOUNT_ACCESS,
    DRY_RUN,
    SERVICE,
    SYSTEM_KEY,
    YES,
    YES_DESTRUCTIVE,
    change_options,
)
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import RUNNING_CLUSTER, SUDO
from symphony_doctor.cli.time_options import TIME, last_second
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.common.errors import UsageError
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.invocation import carry
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.host import is_remote, parse

if TYPE_CHECKING:
    from symphony_doctor.changes.session.session import ChangeSession
    from symphony_doctor.sources.backups import Backup


AT: Final = Option(
    "--at",
    "latest_time",
    metavar="TIME",
    type=TIME,
    callback=last_second,
    help="Use the last backup up to this time (UTC) or age.",
)
ACCOUNTS: Final = Option(
    "--account", "accounts", multiple=True, metavar="NAME", help="Only this account, by name or key (repeatable)."
)
STREAMS: Final = Option("--stream", "streams", multiple=True, metavar="NAME", help="Only this stream (repeatable).")
_KEYS: Final = Option("--keys", multiple=True, metavar="PATTERN", help="Only these keys or objects; '>' is all.")


@click.command("restore", cls=GroupedCommand)
@click.argument("directory", metavar="[DIR]", type=UserPath(), required=False)
@AT
@ACCOUNTS
@STREAMS
@_KEYS
@click.option("--missing", is_flag=True, help="Only the keys or objects that were deleted since the backup.")
@click.option("--deleted-accounts", is_flag=True, help="Also restore accounts that were deleted after the backup.")
@change_options(
    DRY_RUN,
    YES,
    YES_DESTRUCTIVE.but(help="Save and replace the existing stream NAME.", shell_complete=None),
    *ACCOUNT_ACCESS,
    SYSTEM_KEY,
    SERVICE,
)
@RUNNING_CLUSTER
@JSON
def restore(
    directory: Path | None,
    latest_time: datetime | None,
    accounts: tuple[str, ...],
    streams: tuple[str, ...],
    keys: tuple[str, ...],
    missing: bool,
    deleted_accounts: bool,
    is_json: bool,
    target: ClusterOptions,
    options: RepairOptions,
) -> int:
    """Restore accounts, streams and consumers into a running cluster.

    DIR is one backup, or a directory of backups, whose newest is used. The default is `backups` of the inventory. An
    existing stream is replaced only if it is empty, or confirmed by name and saved first. An interrupted restore
    continues with the same command. On new hosts, run `backup restore-node` first.

    \b
    Examples:
      symphony-doctor backup restore /var/backups/symphony --temporary-keys
      symphony-doctor backup restore --account alice --stream ORDERS --dry-run
      symphony-doctor backup restore --account alice --stream KV_users --keys 'eu.>' --missing
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.changes.backup.restore.plan import RestoreSelection
    from symphony_doctor.workflows.backup import restore as workflow
    from symphony_doctor.workflows.backup.keys import KeyCommand

    restores_only_keys = bool(keys or missing)
    if restores_only_keys and (options.confirmed or deleted_accounts):
        raise UsageError("--keys and --missing cannot be used with --yes-destructive or --deleted-accounts")
    session, backup = _open_session_and_backup(directory, latest_time, target, options, is_json)
    selection = RestoreSelection(accounts, streams, options.confirmed, deleted_accounts)
    if restores_only_keys:
        return run_interruptible(KeyCommand(session, backup, keys, missing).run(selection))
    return run_interruptible(workflow.restore(backup, selection, session))


@click.command("diff", cls=GroupedCommand)
@click.argument("directory", metavar="[DIR]", type=UserPath(), required=False)
@AT
@ACCOUNTS
@STREAMS
@_KEYS
@change_options(DRY_RUN, YES, *ACCOUNT_ACCESS, SYSTEM_KEY, SERVICE)
@RUNNING_CLUSTER
@JSON
def diff(accounts: tuple[str, ...], streams: tuple[str, ...], keys: tuple[str, ...], **others: Any) -> int:  # noqa: ANN401
    """List the keys and objects that were added, changed or deleted since a backup, without their values.

    \b
    Example:
      symphony-doctor backup diff /var/backups/symphony --at yesterday --stream KV_users
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.changes.backup.restore.plan import RestoreSelection
    from symphony_doctor.workflows.backup.keys import KeyCommand

    session, backup = _open_session_and_backup(**others)
    key_command = KeyCommand(session, backup, keys, is_diff=True)
    return run_interruptible(key_command.run(RestoreSelection(accounts, streams)))


def _open_session_and_backup(
    directory: Path | None, latest_time: datetime | None, target: ClusterOptions, options: RepairOptions, is_json: bool
) -> tuple[ChangeSession, Backup]:
    """Open a session for changes to the cluster, and the backup to use: the last one up to the time of ``--at``.

    Without ``directory``, take ``backups`` of the inventory. Raises ``UsageError`` if that is missing too.
    """
    from symphony_doctor.sources.backups import open_backup
    from symphony_doctor.workflows.sessions import open_session

    request = request_of(target, is_for_change=True)
    directory = directory or request.backups
    if directory is None:
        raise UsageError("no backup specified. Give DIR, or set `backups` in the inventory")
    session = open_session(request, options, is_json=is_json)
    backup = open_backup(directory, latest_time)
    carry(backup=(str(backup.folder),))  # the commands that the doctor suggests must name the same backup
    return session, backup


@click.command("restore-node")
@click.argument("directory", metavar="DIR", type=UserPath())
@click.argument("node", metavar="NODE")
@click.argument("target", metavar="TARGET")
@AT
@KEY_FILE
@PASSPHRASE_FILE.but(help="File with the passphrase.  [default: ask]")
@SUDO.but(help="Become root with sudo on the host of TARGET.")
@change_options(DRY_RUN, YES, YES_DESTRUCTIVE.but(metavar="NODE", help="Replace files that differ, and keep copies."))
@JSON
def restore_node(
    directory: Path,
    node: str,
    target: str,
    latest_time: datetime | None,
    key: Path | None,
    passphrase_file: Path | None,
    sudo: bool,
    is_json: bool,
    options: RepairOptions,
) -> int:
    """Restore the identity and the configuration of NODE to the Symphony directory TARGET.

    TARGET is on this host, or ssh://[USER@]HOST[:PORT]/DIR. No file outside it is written, and no service is started.
    Use this when all nodes are lost. To replace one node of a running cluster, use `join`.

    \b
    Examples:
      symphony-doctor backup restore-node /mnt/backups node1 /opt/symphony
      symphony-doctor backup restore-node /mnt/backups node2 ssh://node2/opt/symphony --key age.key
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.changes.nodes.shell import shell_of
    from symphony_doctor.sources.backups import open_backup
    from symphony_doctor.sources.request import Request
    from symphony_doctor.workflows.backup import restore as workflow
    from symphony_doctor.workflows.sessions import open_session

    if sudo and not is_remote(target):
        # starts this command again under sudo, if that is needed and allowed
        use_local_sudo()
    # the commands that the doctor suggests must reach the same node, and name the same backup
    node_option = ("--node", target) if is_remote(target) else ()
    sudo_option = ("--sudo",) if sudo else ()
    carry(cluster=(*node_option, *sudo_option))
    backup = open_backup(directory, latest_time)
    carry(backup=(str(backup.folder),))
    # the last argument is the command that starts and stops the node: none, because no service is started
    shell = shell_of(node, _target_directory(target, node, sudo=sudo), os.environ, "")
    session = open_session(Request(environment=os.environ), options, is_json=is_json)
    read_secret = partial(secret_for, backup.manifest.identity, key, passphrase_file)
    return run_interruptible(workflow.restore_node(backup, read_secret, shell, session))


def _target_directory(target: str, node: str, *, sudo: bool) -> NodeDirectory:
    """Parse the argument TARGET, a local path or an SSH URL with a directory. Raises ``UsageError``."""
    try:
        host, path = parse(target, sudo=sudo) if is_remote(target) else (None, Path(target).absolute())
    except ValueError as error:
        raise UsageError(f"TARGET: {error}") from None
    directory = NodeDirectory(path, node, host=host)
    if directory.is_only_host:
        raise UsageError(f"TARGET: {target!r} has no directory. Expected ssh://[USER@]HOST[:PORT]/DIR")
    return directory
