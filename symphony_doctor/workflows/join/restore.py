"""The streams that only a replaced machine had: the search for their backups, and their restore in a join."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.changes.backup.restore.plan import RestoreSelection
from symphony_doctor.changes.join.context import JoinContext
from symphony_doctor.changes.join.record import LostStream
from symphony_doctor.changes.join.text import wrapped
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.common.errors import DoctorError
from symphony_doctor.common.polling import poll
from symphony_doctor.model.backups import Backups
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.words import first_few
from symphony_doctor.sources import backup_directory
from symphony_doctor.sources.backups import read_backup
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.workflows.backup import restore as backup_restore
from symphony_doctor.workflows.backup import save as backup_save
from symphony_doctor.workflows.backup.keys import KeyCommand

_READ_SECONDS = 60.0
_ASSIGNMENT_SECONDS = 30.0
"""Seconds in which the meta group gives a lost stream to another node."""


async def with_backups(
    streams: Sequence[LostStream], directories: Sequence[Path], session: ChangeSession
) -> tuple[LostStream, ...]:
    """Return the streams, each with its newest backup in the ``directories``. Ask for more while a stream has none."""
    matched_streams = await _attach_newest_backups(streams, directories)
    while session.dialogue.can_ask and not session.options.dry_run:
        missing = [stream.name for stream in matched_streams if not stream.backup]
        if not missing:
            break
        answer = session.dialogue.ask(
            f"No backup has {first_few(missing, 3)}. Type the directory of another backup, or press Enter:  "
        )
        if not answer:
            break
        directories = (*directories, Path(answer))
        matched_streams = await _attach_newest_backups(streams, directories)
    return matched_streams


def saved_directories(session: ChangeSession) -> list[Path]:
    """Return the directories to which `backup save` has written according to the journal, each once."""
    entries = (entry for entry in session.journal.entries() if entry.action == backup_save.ACTION)
    return list(dict.fromkeys(Path(entry.where) for entry in entries))


async def _attach_newest_backups(streams: Sequence[LostStream], directories: Iterable[Path]) -> tuple[LostStream, ...]:
    """Return the streams, each with the folder of its newest backup if any of the directories has one."""
    catalogues = []
    for directory in directories:
        collected = await backup_directory.collect(directory.absolute(), Deadline.after(_READ_SECONDS))
        if isinstance(collected.backups, Seen):
            catalogues.append(collected.backups.value)

    return tuple(_with_newest_backup(stream, catalogues) for stream in streams)


def _with_newest_backup(stream: LostStream, catalogues: Iterable[Backups]) -> LostStream:
    """Return a stream with the folder of its newest backup in the ``catalogues``; unchanged if they have none."""
    lookups = [catalogue.stream(stream.account, stream.name) for catalogue in catalogues]
    backups = [backup for backup in lookups if backup is not None]
    if not backups:
        return stream
    newest = max(backups, key=lambda backup: backup.started_at)
    return replace(stream, backup=newest.folder)


def restore_lines(streams: Iterable[LostStream]) -> Iterator[str]:
    """Yield the lines of a plan on each stream that only a replaced node had."""
    for stream in streams:
        if stream.backup:
            yield from wrapped(f"{stream.name} is restored from {stream.backup}. Later writes to it are lost.")
        else:
            yield from wrapped(f"{stream.name} will be empty: no known backup has it. If one does, use --backup DIR.")


async def restore_streams(context: JoinContext) -> None:
    """Restore from backups the streams that only replaced nodes had, and record each success.

    Streams without a backup are skipped. A failure does not stop the join.
    """
    record = context.record
    for index, stream in enumerate(record.lost_streams):
        if stream.backup and not stream.is_restored:
            is_empty = await _is_empty(context, stream)
            try:
                is_restored = await _restore(stream, context.session, is_empty=is_empty)
            except DoctorError as error:
                context.notify(f"Cannot restore {stream.name}: {error}")
            else:
                record.lost_streams[index] = replace(stream, is_restored=is_restored)
                context.save()


async def _is_empty(context: JoinContext, lost: LostStream) -> bool:
    """Wait until another node leads a stream that was lost with its node, and tell whether it has no messages.

    Clients may have written to it since. A stream that gets no leader in time counts as empty.
    """
    async with context.system() as system:
        async for _ in poll(_ASSIGNMENT_SECONDS, 0.5):
            for stream in await context.streams(system):
                if stream.key == lost.key and stream.leader:
                    return not stream.messages
    return True


async def _restore(stream: LostStream, join_session: ChangeSession, *, is_empty: bool) -> bool:
    """Restore a lost stream from its backup, and return true on success. Newer messages are never replaced.

    ``is_empty`` means that the stream has no messages in the cluster. A bucket gets only its missing keys if clients
    have written to it since, or if its full restore fails.
    """
    backup = read_backup(Path(stream.backup))
    selection = RestoreSelection((stream.account,), (stream.name,), is_loss_confirmed=True)
    # Ask no questions, and drop the losses that the operator has confirmed for the join. Otherwise the restore could
    # replace messages that were written after the stream was lost
    options = replace(join_session.options, yes=True, confirmed=frozenset(), typed=_restore_arguments(stream))
    session = join_session.at(options=options, dialogue=replace(join_session.dialogue, yes=True))
    is_bucket = any(saved.key == stream.key and saved.is_bucket for saved in backup.manifest.streams)
    if is_empty or not is_bucket:
        status = await backup_restore.restore(backup, selection, session)
        if status == 0:
            return True
    if not is_bucket:
        return False
    status = await KeyCommand(session, backup, (), only_missing=True).run(selection)
    return status == 0


def _restore_arguments(stream: LostStream) -> tuple[str, ...]:
    """Return the doctor's arguments that restore a stream, with the placeholder DIR if it has no known backup."""
    selection = ("--account", stream.account, f"--stream={stream.name}")
    return ("backup", "restore", stream.backup or "DIR", *selection, "--temporary-keys")


def result_lines(streams: Iterable[LostStream]) -> Iterator[str]:
    """Yield the state of each lost stream, with the command that restores it if that is still to do."""
    for stream in streams:
        if stream.is_restored:
            yield from wrapped(f"{stream.name} is restored from {stream.backup}. Restart the clients that watch it.")
        else:
            advice = "To restore it" if stream.backup else "If you have a backup, replace DIR with its directory"
            yield from wrapped(f"WARNING: {stream.name} has lost its messages. {advice}:")
            yield f"  {shell_line('symphony-doctor', *_restore_arguments(stream))}"
