"""``backup save``: inspect the cluster, plan, ask, and write the backup."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from datetime import UTC, datetime
from pathlib import Path
from secrets import token_hex
from typing import Any, Final

import click
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor import __version__
from symphony_doctor.changes.backup import folder as folders
from symphony_doctor.changes.backup.identity import Encryption, encrypt_identity
from symphony_doctor.changes.backup.node_files import NodeConfigFiles, read_node_files, save_node, server_limits
from symphony_doctor.changes.backup.restore_problems import add_restore_warnings
from symphony_doctor.changes.backup.retention.policy import (
    BackupRemoval,
    BackupRetention,
    plan_removal,
    remove_backups,
    settle_removal,
)
from symphony_doctor.changes.backup.retention.text import removal_document, removal_plan_lines, removal_result_lines
from symphony_doctor.changes.backup.save.definitions import accounts_of_mirrors, definitions_of
from symphony_doctor.changes.backup.save.plan import SavePlan, plan_save, sees_all_streams, unchanged_accounts
from symphony_doctor.changes.backup.save.run import AccountSaver, NoSpaceError, StreamSaver, usable_space
from symphony_doctor.changes.backup.save.text import plan_document, plan_lines, saved_lines, summary, warning_lines
from symphony_doctor.changes.backup.stream_copy import make_directory, write_file
from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.jetstream.server_reports import StreamRecord, read_all_streams
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session import lasting_keys
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.dialogue import APPLY
from symphony_doctor.changes.session.session import ChangeSession, Declined
from symphony_doctor.changes.session.system_access import lacks_system_account
from symphony_doctor.changes.session.temporary_keys import TemporaryKeys
from symphony_doctor.common.errors import DoctorError, NoEvidenceError, NotDoneError, UsageError
from symphony_doctor.formats.backup_manifest import MANIFEST, BackupManifest, SavedFile, SavedIdentity
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command, doctor_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import operators_of, system_account
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.output.reports.stream_progress import StreamWorkProgress
from symphony_doctor.output.terminal.prose import is_screen
from symphony_doctor.safety.data_identity import DataIdentity
from symphony_doctor.safety.room import Room
from symphony_doctor.sources.backups import Backup, reason_of
from symphony_doctor.workflows.access_step import (
    accounts_needing_keys,
    get_system_account,
    keys_lines,
    offer,
    propose_keys,
)

ACTION: Final = "backup.save"

_LOGIN_SECONDS: Final = 24 * 3600.0
"""Seconds for which the backup's users are valid: a server closes the connection of a user that expires."""

_REDRAW_SECONDS: Final = 0.5
_LOG_INTERVAL_SECONDS: Final = 10.0


class SaveRequest(Struct, frozen=True):
    """The options of a backup. Without ``keep``, all backups stay."""

    directory: Path
    encryption: Encryption | None = None
    keep: BackupRetention | None = None
    exclude: tuple[str, ...] = ()


class _Prepared(Struct, frozen=True):
    """The plans of a backup and of the removal of old ones, with the inputs that the writing needs."""

    cluster: Cluster
    access: RepairAccess
    plan: SavePlan
    nodes: Sequence[NodeConfigFiles]
    interrupted: Path | None
    """the folder of an unfinished backup, which this one continues"""
    earlier: folders.EarlierCopies
    """the copies of streams in earlier backups, which can be reused"""
    removal: BackupRemoval


async def save(request: SaveRequest, session: ChangeSession) -> dict[str, Any]:
    """Back up a cluster, and return the JSON document of the result. Raises ``DoctorError``.

    If ``request.keep`` has a retention rule, remove the old backups that it does not keep.
    """
    session.read_from(replace(session.request, read_logs=False))
    directory = request.directory
    # as the user gave them: in a terminal, `_get_access` turns on --temporary-keys
    original_options = session.options
    is_dry_run = original_options.dry_run
    try:
        _require_backup_directory(directory)
        started_at = datetime.now(UTC)
        await _get_access(request, session)
        _require_cluster(session.cluster)
        # the lock covers the planning too, which reads the earlier backups
        async with _create_and_lock(directory, session, is_dry_run=is_dry_run):
            prepared = await _prepare(request, session)
            free_bytes = _show_plan(request, prepared, session)
            if is_dry_run:
                document = plan_document(
                    prepared.plan, directory, free_bytes, has_lasting_keys=original_options.lasting_keys
                )
                return document | removal_document(prepared.removal)
            if not prepared.plan.temporary_keys:
                # withdraw the proposal of temporary keys, because the user will not confirm any
                session.allow_temporary_keys(are_allowed=original_options.temporary_keys)
            async with _confirmed_change(request, prepared, session):
                if original_options.lasting_keys:
                    _record_lasting_keys(session)
                backup = await _write_and_journal(request, prepared, session, started_at)
            removal = _remove_old_backups(request, prepared, backup)
    except Declined:
        raise click.Abort from None
    except OSError as error:
        raise NotDoneError(f"cannot write the backup to {directory}: {reason_of(error)}") from None
    except RepairRefused as error:
        raise NoEvidenceError(f"cannot back up the cluster: {error}") from None
    _offer_temporary_keys(prepared.plan, session)
    session.dialogue.notify("\n".join(saved_lines(backup, removal_result_lines(removal))))
    return summary(backup) | removal_document(removal)


def _create_and_lock(
    directory: Path, session: ChangeSession, *, is_dry_run: bool
) -> AbstractAsyncContextManager[object]:
    """Create the directory of the backups, and return the context that locks it. A dry run does neither."""
    if is_dry_run:
        return nullcontext()
    make_directory(directory)
    return session.locks.held([directory])


def _record_lasting_keys(session: ChangeSession) -> None:
    """Record a journal step whose undo removes the signing keys that stay after the backup, and print that command."""
    undo_command = doctor_line("fix undo", lasting_keys.record(session))
    session.dialogue.notify(f"To remove the keys: {undo_command}")


def _remove_old_backups(request: SaveRequest, prepared: _Prepared, backup: Backup) -> BackupRemoval:
    """Remove the old backups that the retention rule does not keep, and return what was removed.

    The removal was planned before the new ``backup`` existed, so it was an estimate. An old backup stays if its
    removal would lose more than the plan showed.
    """
    removal = settle_removal(prepared.removal, request.keep, backup) if request.keep else BackupRemoval()
    remove_backups(request.directory, removal.folders)
    return removal


def _offer_temporary_keys(plan: SavePlan, session: ChangeSession) -> None:
    """Suggest ``--temporary-keys`` if the backup has left out accounts only for lack of a signing key."""
    missing_accounts = [omission.account for omission in plan.missing]
    if not session.options.temporary_keys and accounts_needing_keys(session, missing_accounts):
        session.dialogue.notify(offer(session, ["--temporary-keys"], purpose="include these accounts"))


def _require_backup_directory(directory: Path) -> None:
    """Raise ``UsageError`` if a path cannot hold backups, because it is a backup itself or a file."""
    if (directory / MANIFEST).exists():
        raise UsageError(f"{directory} is a backup. Specify the directory that contains it")
    if directory.exists() and not directory.is_dir():
        raise UsageError(f"{directory} is not a directory")


def _confirmed_change(
    request: SaveRequest, prepared: _Prepared, session: ChangeSession
) -> AbstractAsyncContextManager[object]:
    """Return the context in which the backup is written. It locks only the journal.

    On entry, it asks for confirmation if the backup adds signing keys, or has a rule for the removal of old backups.
    """
    if prepared.removal.folders:
        # an earlier confirmation of the access did not name these backups
        session.ask_again()
    needs_confirmation = bool(prepared.plan.temporary_keys or request.keep)
    # not exclusive, so that a doctor on another host can repair the cluster meanwhile
    return session.change(APPLY if needs_confirmation else "", is_exclusive=False)


async def _get_access(request: SaveRequest, session: ChangeSession) -> None:
    """Observe the cluster, and get access to the system account if that is missing.

    Raises ``RepairRefused`` if no node runs, and ``UsageError`` for a directory among a server's data.
    """
    # turn on --temporary-keys if a person will confirm the plan
    propose_keys(session)
    cluster = await session.observe()
    access = session.access
    if not any(node.is_up for node in cluster.nodes):
        raise RepairRefused("no node is running. A backup needs a running cluster")
    _require_outside_server_data(request.directory, cluster, access)
    if lacks_system_account(cluster, access):
        # this preliminary plan only shows which accounts allow no login
        plan = plan_save(cluster, access, earlier={}, exclude=request.exclude)
        inaccessible_accounts = [omission.account for omission in plan.missing]
        removal = f", and remove {request.keep}" if request.keep else ""
        await get_system_account(
            session, f"Then back up all streams to {request.directory}{removal}.", inaccessible_accounts
        )


def _require_cluster(cluster: Cluster) -> None:
    """Raise ``RepairRefused`` unless the servers can list all accounts and their streams."""
    reports = [node.jetstream.value for node in cluster.nodes if isinstance(node.jetstream, Seen)]
    with_jetstream = [report for report in reports if report.enabled]
    if not with_jetstream:
        raise RepairRefused(f"no server reports its streams. Run {doctor_command('run')} for the reason")
    if all(report.meta is not None and not report.meta.leader for report in with_jetstream):
        raise RepairRefused(f"the meta group has no leader. Run {doctor_command('run')} for the reason")


def _require_outside_server_data(directory: Path, cluster: Cluster, access: RepairAccess) -> None:
    """Raise ``UsageError`` if a directory is inside the JetStream store or the JWT directory of a local node.

    The server would read a backup there as its own data, and a repair could replace it.
    """
    for node in cluster.nodes:
        if node.name not in access.directories:
            continue
        data_paths = []
        if isinstance(node.store, Seen):
            data_paths.append(node.store.value.path)
        if isinstance(node.account_files, Seen):
            data_paths.append(node.account_files.where)
        for path in data_paths:
            if directory.resolve().is_relative_to(Path(path).resolve()):
                raise UsageError(f"{directory} is inside {path}, which belongs to {node.name}. Use another directory")


def _operators(cluster: Cluster) -> tuple[str, ...]:
    """Return the sorted public keys of the cluster's operators."""
    return tuple(sorted({operator.subject for operator in operators_of(cluster)}))


async def _prepare(request: SaveRequest, session: ChangeSession) -> _Prepared:
    """Read the earlier backups and the nodes' configuration files, and plan the new backup and the removal of old ones.

    No old backup is removed if a node's files have another identity than the cluster's data. Raises ``UsageError``
    if the latest backup in the directory is of another installation.
    """
    cluster = session.cluster
    access = session.access
    shells = session.shells
    backups = folders.latest_backups(request.directory)
    interrupted_folder = folders.interrupted_in(request.directory)
    latest = backups[0] if backups else None
    if latest:
        _require_same_operator(latest, cluster)
    earlier_copies = folders.earlier_copies(interrupted_folder, backups)
    node_files = await asyncio.gather(*(read_node_files(node, shells.get(node.name)) for node in cluster.nodes))
    plan = await _plan(request, session, earlier_copies, latest)
    plan = replace(plan, warnings=(*plan.warnings, *_identity_warnings(node_files, request.encryption)))
    if nodes_with_foreign_files := DataIdentity(cluster).foreign_files:
        # the earlier backups may have the last copies of the right files
        node_names = join_names(nodes_with_foreign_files)
        warning = (
            f"the files of {node_names} have another identity than the data, so no old backup is removed. "
            f"Run {doctor_command('run')} for the repair"
        )
        plan = replace(plan, warnings=(*plan.warnings, warning))
    return _Prepared(
        cluster=cluster,
        access=access,
        plan=plan,
        nodes=node_files,
        interrupted=interrupted_folder,
        earlier=earlier_copies,
        removal=BackupRemoval() if nodes_with_foreign_files else _plan_retention(request, cluster, plan, node_files),
    )


def _require_same_operator(backup: Backup, cluster: Cluster) -> None:
    """Raise ``UsageError`` if a backup names operators, and the cluster has none of them."""
    saved_operators = set(backup.manifest.operators)
    if saved_operators and saved_operators.isdisjoint(_operators(cluster)):
        raise UsageError(f"{backup.folder} is a backup of a cluster with another operator. Use another directory")


async def _plan(
    request: SaveRequest, session: ChangeSession, earlier: folders.EarlierCopies, latest: Backup | None
) -> SavePlan:
    """Plan a backup that logs in to as few accounts as possible, because a login can need a temporary signing key.

    No login is needed if an account has only mirrors in memory, or if all its streams equal their ``earlier`` copies.
    One is always needed if a stream failed in the ``latest`` backup, or to add a signing key for ``--lasting-keys``.
    """
    cluster = session.cluster
    has_lasting_keys = session.options.lasting_keys
    failed_accounts = _accounts_with_failed_streams(latest)
    mirrors_by_account = {} if has_lasting_keys else accounts_of_mirrors(cluster)

    # without a login, only the servers' reports to the system account show an account's streams
    reported: Sequence[StreamRecord] = ()
    may_avoid_logins = earlier or mirrors_by_account
    if may_avoid_logins and sees_all_streams(cluster):
        reported = await _read_streams(session)

    expected_mirrors = {
        account: names for account, names in mirrors_by_account.items() if account not in failed_accounts
    }
    definitions = definitions_of(expected_mirrors, reported)
    plan = plan_save(cluster, session.access, earlier, request.exclude, definitions)
    needing_login = failed_accounts.union(plan.temporary_keys) if has_lasting_keys else failed_accounts
    unchanged = dict(unchanged_accounts(plan, reported, earlier, needing_login))
    return replace(plan, unchanged=unchanged)


def _accounts_with_failed_streams(backup: Backup | None) -> set[str]:
    """Return the accounts of which a backup has failed to save some stream; none if there is no backup."""
    omissions = backup.manifest.missing if backup else ()
    return {omission.account for omission in omissions if omission.stream}


async def _read_streams(session: ChangeSession) -> Sequence[StreamRecord]:
    """Return the streams of all servers, with their whole configurations; none if the query fails."""
    with suppress(*FAILURES):
        async with session.keys.clients(session.cluster) as clients:
            system = await clients.system(("$SYS.REQ.SERVER.*.JSZ",))
            return await read_all_streams(system, (node.peer_name for node in session.cluster.nodes))
    return ()


def _plan_retention(
    request: SaveRequest, cluster: Cluster, plan: SavePlan, nodes: Sequence[NodeConfigFiles]
) -> BackupRemoval:
    """Plan the removal of old backups, with a stand-in for the manifest that the new one will have."""
    if not request.keep:
        return BackupRemoval()
    now = datetime.now(UTC)
    # the identity is the encrypted archive of the nodes' configuration; only its presence matters here
    has_identity = request.encryption is not None and any(files.by_path for files in nodes)
    placeholder_identity = SavedIdentity(SavedFile(path="", size=0, sha256=""))
    manifest = BackupManifest(
        started_at=now,
        finished_at=now,
        cluster=cluster.name,
        operators=_operators(cluster),
        missing=plan.missing,
        identity=placeholder_identity if has_identity else None,
    )
    return plan_removal(request.directory, request.keep, manifest, plan.expected_streams)


def _identity_warnings(nodes: Sequence[NodeConfigFiles], encryption: Encryption | None) -> Iterator[str]:
    """Yield a warning for each reason why the backup will lack original configuration files of the nodes.

    These files are the "identity". They contain seeds, so they are saved only with ``encryption``.
    """
    if not any(files.by_path for files in nodes):
        yield "The identity is not included, because no node's files were read. Use --node DIR"
        return
    if encryption is None:
        yield "The identity is not included. Use --recipient or --passphrase-file, or keep symphony.config elsewhere"
    yield from _unread_file_warnings(nodes)


def _unread_file_warnings(nodes: Sequence[NodeConfigFiles]) -> Iterator[str]:
    """Yield one warning for the nodes of which no file was read, and one for each node that was read only in part."""
    if unread_nodes := [files.node.name for files in nodes if not files.by_path]:
        yield f"The configuration of {first_few(unread_nodes, 5)} is not included. Use {node_options()}"
    for files in nodes:
        if files.by_path and files.unread:
            yield f"Cannot read {first_few(files.unread, 3)} on {files.node.name}"


def _show_plan(request: SaveRequest, prepared: _Prepared, session: ChangeSession) -> int:
    """Show the plan, and return the available bytes. Raises ``NoSpaceError``."""
    plan = prepared.plan
    free_bytes = usable_space(request.directory)
    account_names = {account.key: account.name for account in prepared.cluster.accounts}
    lines = list(plan_lines(plan, request.directory, free_bytes, account_names))
    lines += [f"  {line}" for line in _signing_key_lines(plan, session)]
    if prepared.interrupted:
        lines.append(f"  Continue the interrupted backup {prepared.interrupted.name}")
    if request.keep:
        lines += removal_plan_lines(request.keep, prepared.removal)
    if session.options.dry_run:
        lines += warning_lines(plan.warnings)
        lines.append("Dry run: nothing was changed.")
    session.dialogue.show(lines)
    if plan.space > free_bytes:
        raise NoSpaceError(
            f"{request.directory} has {format_size(free_bytes)} available; "
            f"the backup needs about {format_size(plan.space)}. Free some space, or use another directory"
        )
    return free_bytes


def _signing_key_lines(plan: SavePlan, session: ChangeSession) -> list[str]:
    """Return the lines of a plan on the accounts that get a signing key, and on the unchanged ones that need none."""
    keyless_accounts = set(plan.temporary_keys)
    unchanged = keyless_accounts.intersection(plan.unchanged)
    lines = keys_lines(session, keyless_accounts - unchanged)
    if lines and not session.options.lasting_keys:
        advice = offer(session, ["--lasting-keys"], without="--temporary-keys", purpose="add the keys only once")
        lines += advice.splitlines()
    if unchanged:
        lines.append(f"Unchanged, so no key unless a saved copy is damaged: {plural(len(unchanged), 'account')}")
    return lines


async def _write_and_journal(
    request: SaveRequest, prepared: _Prepared, session: ChangeSession, started_at: datetime
) -> Backup:
    """Write the backup as a step in the journal. An incomplete backup is recorded as failed."""
    step_id = f"backup-{token_hex(3)}"
    directory = str(request.directory)
    record = session.journal.step(
        step_id, ACTION, f"Back up the cluster to {directory}", directory, directory=directory
    )
    record.write(journals.PLANNED)
    try:
        backup = await _write_backup(request, prepared, session.keys, started_at, session.dialogue.secrets)
    except asyncio.CancelledError:
        session.dialogue.notify("Run the same command again to continue the backup.")
        raise
    except (DoctorError, OSError, RepairRefused) as error:
        with suppress(DoctorError):
            record.write(journals.FAILED, str(error))
        raise
    phase = journals.DONE if backup.manifest.is_whole else journals.FAILED
    record.write(phase, str(backup.folder))
    return backup


async def _write_backup(
    request: SaveRequest, prepared: _Prepared, keys: TemporaryKeys, started_at: datetime, secrets: Secrets
) -> Backup:
    """Write a prepared backup into its folder, and return it when its manifest is on the disk.

    It gets the streams, the account JWTs, and the nodes' configuration: encrypted as the identity, and readable
    without ``secrets``. Whatever could not be saved is listed in the manifest as missing.
    """
    cluster = prepared.cluster
    plan = prepared.plan
    folder = folders.OpenFolder(request.directory, prepared.interrupted, started_at)
    progress = StreamWorkProgress(len(plan.streams), sum(stream.size for stream in plan.streams))
    async with keys.clients(cluster, _LOGIN_SECONDS) as clients, _showing_progress(progress):
        account_saver = AccountSaver(clients, prepared.access)
        await account_saver.read()
        stream_saver = StreamSaver(plan, clients, folder, prepared.earlier, progress)
        await stream_saver.run()
        # the JWTs can have gained keys and revocations meanwhile
        with suppress(RepairRefused):
            await account_saver.read()
    identity = _write_identity(folder.path, prepared.nodes, request.encryption)
    missing_streams = [stream_saver.missing[key] for key in sorted(stream_saver.missing)]
    manifest = BackupManifest(
        doctor_version=__version__,
        started_at=started_at,
        finished_at=datetime.now(UTC),
        cluster=cluster.name,
        operators=_operators(cluster),
        system_account=system_account(cluster) or "",
        identity=identity,
        missing=(*plan.missing, *account_saver.missing.values(), *missing_streams),
        warnings=(*plan.warnings, *_skipped_stream_warnings(stream_saver)),
        nodes=tuple(save_node(folder.path, files, secrets.redact) for files in prepared.nodes),
        accounts=tuple(account_saver.write(folder.path)),
        streams=tuple(stream_saver.saved[key] for key in sorted(stream_saver.saved)),
        limits=server_limits(cluster.nodes),
    )
    # warn of streams that a later restore would refuse or change; the previous backup shows which ones are suspect
    latest_if_any = folders.latest_backups(request.directory)[:1]
    with_restore_warnings = add_restore_warnings(Backup(folder.path, manifest), latest_if_any, Room.of_cluster(cluster))
    return folder.finish(with_restore_warnings)


def _write_identity(
    folder: Path, nodes: Sequence[NodeConfigFiles], encryption: Encryption | None
) -> SavedIdentity | None:
    """Write the nodes' original files, encrypted, and return the entry; ``None`` without files or ``encryption``."""
    content_by_archive_name = {}
    for files in nodes:
        for path, archive_name in files.members.items():
            content_by_archive_name[archive_name] = files.by_path[path].content
    if encryption is None or not content_by_archive_name:
        return None
    file = write_file(folder, "identity.age", encrypt_identity(content_by_archive_name, encryption))
    return SavedIdentity(file, encryption.recipients, is_normalized=True)


def _skipped_stream_warnings(saver: StreamSaver) -> Iterator[str]:
    """Yield the warnings about trial streams and offline mirrors, which do not make a backup incomplete.

    A trial stream is a temporary one that a restore has created.
    """
    for name in saver.trials:
        yield f"Not saved: {name}, the trial stream of a restore"
    if saver.offline_mirrors:
        yield (
            f"Offline: {plural(len(saver.offline_mirrors), 'mirror')} in memory. Their configuration is from an "
            "earlier backup, or left out"
        )


@asynccontextmanager
async def _showing_progress(progress: StreamWorkProgress) -> AsyncIterator[None]:
    """Show the progress on standard error: in one line on a terminal, else in a new line now and then."""
    is_terminal = is_screen(sys.stderr)
    erase_line = "\r\x1b[K" if is_terminal else ""

    async def draw_periodically() -> None:
        while True:
            await asyncio.sleep(_REDRAW_SECONDS if is_terminal else _LOG_INTERVAL_SECONDS)
            click.echo(f"{erase_line}{progress.line()}", nl=not is_terminal, err=True)

    drawing = asyncio.create_task(draw_periodically())
    try:
        yield
    finally:
        drawing.cancel()
        click.echo(erase_line, nl=False, err=True)
