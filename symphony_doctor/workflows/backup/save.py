"""``backup save``: look at the cluster, plan, ask, and write the backup."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from datetime import UTC, datetime
from pathlib import Path
from secrets import token_hex
from typing import Any, Final

import click
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor import __version__
from symphony_doctor.backup import folder as folders
from symphony_doctor.backup.identity import Encryption, encrypt_identity
from symphony_doctor.backup.node_files import NodeFiles, read_node_files, save_node, server_limits
from symphony_doctor.backup.obstacles import examined
from symphony_doctor.backup.retention.policy import Removal, Retention, plan_removal, remove_backups, settle_removal
from symphony_doctor.backup.retention.text import removal_document, removal_plan_lines, removal_result_lines
from symphony_doctor.backup.save.plan import SavePlan, plan_save, unchanged_accounts
from symphony_doctor.backup.save.run import AccountSaver, NoSpaceError, StreamSaver, usable_space
from symphony_doctor.backup.save.text import plan_document, plan_lines, saved_lines, summary, warning_lines
from symphony_doctor.backup.stream_copy import make_directory, write_file
from symphony_doctor.changes import journal as journals
from symphony_doctor.changes import lasting_keys
from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.dialogue import APPLY
from symphony_doctor.changes.session import ChangeSession, Declined
from symphony_doctor.changes.system_access import lacks_system_account
from symphony_doctor.changes.temporary_keys import TemporaryKeys
from symphony_doctor.console.output import is_screen
from symphony_doctor.errors import DoctorError, NoEvidenceError, NotDoneError, UsageError
from symphony_doctor.formats.backup_manifest import MANIFEST, Manifest, SavedFile, SavedIdentity
from symphony_doctor.jetstream.errors import FAILURES
from symphony_doctor.jetstream.server_reports import read_all_streams
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command, doctor_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import operators_of, system_account
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.reports.stream_progress import Progress
from symphony_doctor.safety.room import Room
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.backups import Backup, reason_of
from symphony_doctor.workflows.access_step import get_system_account, keys_lines, needing_keys, offer, propose_keys

ACTION: Final = "backup.save"

_LASTS: Final = 24 * 3600.0
"""Seconds for which the backup's users are valid: a server closes the connection of a user that expires."""

_REDRAW: Final = 0.5
_LOG_EVERY: Final = 10.0


class SaveRequest(Struct, frozen=True):
    """The options of a backup. Without ``keep``, all backups stay."""

    directory: Path
    encryption: Encryption | None = None
    keep: Retention | None = None
    exclude: tuple[str, ...] = ()


class _Prepared(Struct, frozen=True):
    cluster: Cluster
    access: RepairAccess
    plan: SavePlan
    nodes: Sequence[NodeFiles]
    interrupted: Path | None
    earlier: folders.EarlierCopies
    removal: Removal


async def save(wanted: SaveRequest, session: ChangeSession) -> dict[str, Any]:
    """Back up a cluster, and return the JSON document of the result. Raises ``DoctorError``."""
    session.request = replace(session.request, read_logs=False)
    directory = wanted.directory
    is_dry = session.options.dry_run
    given = session.options
    try:
        if (directory / MANIFEST).exists():
            raise UsageError(f"{directory} is a backup. Specify the directory that contains it")
        if directory.exists() and not directory.is_dir():
            raise UsageError(f"{directory} is not a directory")
        started_at = datetime.now(UTC)
        await _get_access(wanted, session)
        _require_cluster(session.cluster)
        if not is_dry:
            make_directory(directory)
        # the plan reads the earlier backups
        async with nullcontext() if is_dry else session.locks.held([directory]):
            prepared = await _prepare(wanted, session)
            free = _show_plan(wanted, prepared, session)
            if is_dry:
                document = plan_document(prepared.plan, directory, free, lasts=given.lasting_keys)
                return document | removal_document(prepared.removal)
            session.options = session.options if prepared.plan.temporary_keys else given  # only confirmed keys
            # the confirmation of the access did not name these backups
            session.is_confirmed = session.is_confirmed and not prepared.removal.folders
            # a backup must not keep the doctors of other hosts from a repair
            async with session.change(APPLY if prepared.plan.temporary_keys or wanted.keep else "", is_exclusive=False):
                if given.lasting_keys:
                    session.dialogue.tell(
                        f"To remove the keys: {doctor_line('fix undo', lasting_keys.record(session))}"
                    )
                backup = await _recorded(wanted, prepared, session, started_at)
            removal = settle_removal(prepared.removal, wanted.keep, backup) if wanted.keep else Removal()
            remove_backups(directory, removal.folders)
    except Declined:
        raise click.Abort from None
    except OSError as error:
        raise NotDoneError(f"cannot write the backup to {directory}: {reason_of(error)}") from None
    except RepairRefused as error:
        raise NoEvidenceError(f"cannot back up the cluster: {error}") from None
    if not session.options.temporary_keys and needing_keys(session, (each.account for each in prepared.plan.missing)):
        session.dialogue.tell(offer(session, ["--temporary-keys"], purpose="include these accounts"))
    session.dialogue.tell("\n".join(saved_lines(backup, removal_result_lines(removal))))
    return summary(backup) | removal_document(removal)


async def _get_access(wanted: SaveRequest, session: ChangeSession) -> None:
    propose_keys(session)
    cluster = await session.observe()
    access = session.access
    if not any(each.is_up for each in cluster.nodes):
        raise RepairRefused("no node is running. A backup needs a running cluster")
    _require_outside(wanted.directory, cluster, access)
    if lacks_system_account(cluster, access):
        locked = [each.account for each in plan_save(cluster, access, {}, wanted.exclude).missing]
        removal = f", and remove {wanted.keep}" if wanted.keep else ""
        await get_system_account(session, f"Then back up all streams to {wanted.directory}{removal}.", locked)


def _require_cluster(cluster: Cluster) -> None:
    """Raise ``RepairRefused`` unless the servers can list all accounts and their streams."""
    views = [each.jetstream.value for each in cluster.nodes if isinstance(each.jetstream, Seen)]
    if not any(each.enabled for each in views):
        raise RepairRefused(f"no server reports its streams. Run {doctor_command('run')} for the reason")
    if all(each.meta is not None and not each.meta.leader for each in views if each.enabled):
        raise RepairRefused(f"the meta group has no leader. Run {doctor_command('run')} for the reason")


def _require_outside(directory: Path, cluster: Cluster, access: RepairAccess) -> None:
    """Raise ``UsageError`` for a directory among a server's data, which the server reads and repairs replace."""
    for node in (each for each in cluster.nodes if each.name in access.directories):
        places = [node.store.value.path] if isinstance(node.store, Seen) else []
        places += [node.account_files.where] if isinstance(node.account_files, Seen) else []
        for place in places:
            if directory.resolve().is_relative_to(Path(place).resolve()):
                raise UsageError(f"{directory} is inside {place}, which belongs to {node.name}. Use another directory")


def _operators(cluster: Cluster) -> tuple[str, ...]:
    return tuple(sorted({each.subject for each in operators_of(cluster)}))


async def _prepare(wanted: SaveRequest, session: ChangeSession) -> _Prepared:
    cluster = session.cluster
    access = session.access
    shells = session.shells
    backups = folders.latest_backups(wanted.directory)
    interrupted = folders.interrupted_in(wanted.directory)
    for each in backups[:1]:
        if each.manifest.operators and not {*each.manifest.operators} & {*_operators(cluster)}:
            raise UsageError(f"{each.folder} is a backup of a cluster with another operator. Use another directory")
    earlier = folders.earlier_copies(interrupted, backups)
    nodes = await asyncio.gather(*(read_node_files(each, shells.get(each.name)) for each in cluster.nodes))
    plan = plan_save(cluster, access, earlier, wanted.exclude)
    plan = replace(plan, warnings=(*plan.warnings, *_identity_warnings(nodes, wanted.encryption)))
    doubtful = {each.account for backup in backups[:1] for each in backup.manifest.missing if each.stream}
    doubtful.update(plan.temporary_keys if session.options.lasting_keys else ())
    if earlier and plan.sees_all:
        with suppress(*FAILURES):
            async with session.keys.clients(cluster) as clients:
                system = await clients.system(("$SYS.REQ.SERVER.*.JSZ",))
                reported = await read_all_streams(system, (each.peer_name for each in cluster.nodes))
            plan = replace(plan, unchanged=dict(unchanged_accounts(plan, reported, earlier, doubtful)))
    now = datetime.now(UTC)
    has_identity = wanted.encryption and any(each.found for each in nodes)
    new = Manifest(started_at=now, finished_at=now, cluster=cluster.name, operators=_operators(cluster))
    new = replace(new, missing=plan.missing, identity=SavedIdentity(SavedFile("", 0, "")) if has_identity else None)
    removal = plan_removal(wanted.directory, wanted.keep, new, plan.expected_streams) if wanted.keep else Removal()
    return _Prepared(cluster, access, plan, nodes, interrupted, earlier, removal)


def _identity_warnings(nodes: Sequence[NodeFiles], encryption: Encryption | None) -> Iterator[str]:
    if not any(each.found for each in nodes):
        yield "The identity is not included, because no node's files were read. Use --node DIR"
        return
    if encryption is None:
        yield "The identity is not included. Use --recipient or --passphrase-file, or keep symphony.config elsewhere"
    if absent := [each.node.name for each in nodes if not each.found]:
        yield f"The configuration of {first_few(absent, 5)} is not included. Use --ssh or --node"
    for each in (each for each in nodes if each.found and each.unread):
        yield f"Cannot read {first_few(each.unread, 3)} on {each.node.name}"


def _show_plan(wanted: SaveRequest, prepared: _Prepared, session: ChangeSession) -> int:
    """Show the plan, and return the available bytes. Raises ``NoSpaceError``."""
    plan = prepared.plan
    free = usable_space(wanted.directory)
    lines = [*plan_lines(plan, wanted.directory, free, {each.key: each.name for each in prepared.cluster.accounts})]
    keys = keys_lines(session, {*plan.temporary_keys} - {*plan.unchanged})
    if keys and not session.options.lasting_keys:
        keys += offer(session, ["--lasting-keys"], "--temporary-keys", "add the keys only once").splitlines()
    if idle := len({*plan.temporary_keys} & {*plan.unchanged}):
        keys += [f"Unchanged, so no key unless a saved copy is damaged: {plural(idle, 'account')}"]
    lines += [f"  {each}" for each in keys]
    lines += [f"  Continue the interrupted backup {prepared.interrupted.name}"] if prepared.interrupted else []
    if wanted.keep:
        lines += removal_plan_lines(wanted.keep, prepared.removal)
    lines += [*warning_lines(plan.warnings), "Dry run: nothing was changed."] if session.options.dry_run else []
    session.dialogue.tell("\n".join(lines))
    if plan.space > free:
        raise NoSpaceError(
            f"{wanted.directory} has {size_words(free)} available; the backup needs about {size_words(plan.space)}. "
            "Free some space, or use another directory"
        )
    return free


async def _recorded(wanted: SaveRequest, prepared: _Prepared, session: ChangeSession, started_at: datetime) -> Backup:
    step = f"backup-{token_hex(3)}"
    place = str(wanted.directory)
    record = session.journal.step(step, ACTION, f"Back up the cluster to {place}", place, directory=place)
    record.write(journals.PLANNED)
    try:
        backup = await _write(wanted, prepared, session.keys, started_at, session.dialogue.secrets)
    except asyncio.CancelledError:
        session.dialogue.tell("Run the same command again to continue the backup.")
        raise
    except (DoctorError, OSError, RepairRefused) as error:
        with suppress(DoctorError):
            record.write(journals.FAILED, str(error))
        raise
    record.write(journals.DONE if backup.manifest.is_whole else journals.FAILED, str(backup.folder))
    return backup


async def _write(
    wanted: SaveRequest, prepared: _Prepared, keys: TemporaryKeys, started_at: datetime, secrets: Secrets
) -> Backup:
    cluster = prepared.cluster
    plan = prepared.plan
    folder = folders.OpenFolder(wanted.directory, prepared.interrupted, started_at)
    progress = Progress(len(plan.streams), sum(each.size for each in plan.streams))
    async with keys.clients(cluster, _LASTS) as clients, _shown(progress):
        await (jwts := AccountSaver(clients, prepared.access)).read()
        saver = StreamSaver(plan, clients, folder, prepared.earlier, progress)
        await saver.run()
        with suppress(RepairRefused):
            await jwts.read()
    warnings = [*plan.warnings, *(f"Not saved: {each}, the trial stream of a restore" for each in saver.trials)]
    if saver.offline_mirrors:
        warnings.append(
            f"Offline: {plural(len(saver.offline_mirrors), 'mirror')} in memory. Their configuration is from an "
            "earlier backup, or left out"
        )
    originals = {name: each.found[path][1] for each in prepared.nodes for path, name in each.members.items()}
    identity = None
    if wanted.encryption is not None and originals:
        file = write_file(folder.path, "identity.age", encrypt_identity(originals, wanted.encryption))
        identity = SavedIdentity(file, wanted.encryption.recipients, is_normalized=True)
    manifest = Manifest(
        doctor_version=__version__,
        started_at=started_at,
        finished_at=datetime.now(UTC),
        cluster=cluster.name,
        operators=_operators(cluster),
        system_account=system_account(cluster) or "",
        identity=identity,
        missing=(*plan.missing, *jwts.missing.values(), *(saver.missing[key] for key in sorted(saver.missing))),
        warnings=tuple(warnings),
        nodes=tuple(save_node(folder.path, each, secrets.redact) for each in prepared.nodes),
        accounts=tuple(jwts.write(folder.path)),
        streams=tuple(saver.saved[key] for key in sorted(saver.saved)),
        limits=server_limits(cluster.nodes),
    )
    earlier = folders.latest_backups(wanted.directory)[:1]
    return folder.finish(examined(Backup(folder.path, manifest), earlier, Room.of_cluster(cluster)))


@asynccontextmanager
async def _shown(progress: Progress) -> AsyncIterator[None]:
    """Show the progress on standard error: in one line on a terminal, else in a new line now and then."""
    erase = "\r\x1b[K" if is_screen(sys.stderr) else ""

    async def draw() -> None:
        while True:
            await asyncio.sleep(_REDRAW if erase else _LOG_EVERY)
            click.echo(f"{erase}{progress.line()}", nl=not erase, err=True)

    drawing = asyncio.create_task(draw())
    try:
        yield
    finally:
        drawing.cancel()
        click.echo(erase, nl=False, err=True)
