"""The streams that a restore replaces. Each has a tested copy, for a rollback, until its replacement is open."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property, partial
from itertools import count
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.changes.backup.live_stream import read_stream
from symphony_doctor.changes.backup.restore import history as restore_history
from symphony_doctor.changes.backup.restore.capacity import fit_streams, saved_replicas
from symphony_doctor.changes.backup.restore.history import Recorder
from symphony_doctor.changes.backup.restore.origins import Key
from symphony_doctor.changes.backup.restore.plan import RestoreAction, RestorePlan, StreamDecision
from symphony_doctor.changes.backup.restore.proof import prove, prove_settings
from symphony_doctor.changes.backup.restore.replacing import StreamInTheWay, make_way, save_replaced
from symphony_doctor.changes.backup.restore.stream import Loader
from symphony_doctor.changes.backup.stream_copy import manifest_entry_of
from symphony_doctor.changes.jetstream.errors import RequestFailed, RequestUncertain
from symphony_doctor.changes.jetstream.ledger import read_reached_limits
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.common.errors import DoctorError, JournalError
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.nats.api_responses import Config, StreamInfo
from symphony_doctor.model.mirroring import is_system_view
from symphony_doctor.safety.room import Room
from symphony_doctor.sources.backups import Backup, read_backup


def has_content(config: Config, last_seq: int, consumer_count: int) -> bool:
    """Tell whether a stream is more than its definition. A user's view of a system bucket fills itself again."""
    mirror = config.get("mirror") or {}
    if is_system_view(mirror.get("name", ""), config.get("storage", "")):
        return False
    return bool(last_seq or consumer_count)


class RollbackCopy(NamedTuple):
    """A replaced stream, and the backup from which it is loaded if its replacement fails."""

    backup: Backup
    stream: SavedStream


class ReplacedStreams(Struct, dict=True):
    """The streams that a restore replaces. ``folders`` has the copy of each that this or an earlier run has deleted."""

    plan: RestorePlan
    room: Room
    recorder: Recorder
    folders: dict[Key, str]
    copies: dict[Key, list[str]]
    """all folders that this run has written"""
    _definitions: dict[Key, SavedStream] = {}
    """the replaced streams without content, which need no folder"""
    _folder_numbers: Iterator[int] = field(default_factory=lambda: count(1))

    async def clear(self, loader: Loader, step: StreamDecision, *, is_first: bool) -> None:
        """Free the name of the stream that a step restores: test the backup, then save and delete the existing stream.

        ``is_first`` means that the existing stream is the one that had the name before the restore. Only that one
        can be rolled back. A later one was created by a client while the name was free, and is only saved.

        Raises ``StreamInTheWay`` or ``RequestFailed``, and then deletes nothing.
        """

        async def prove_backup(info: StreamInfo) -> None:
            """Prove that the backup loads, before the first stream of its name is closed."""
            if is_first:
                await self._prove(loader, step.saved, info, replicas=step.replicas)

        save = partial(self._save_existing, loader, step, is_first=is_first)
        deleted = await make_way(loader.client, step, save, prove_backup)
        if deleted and deleted.state.bytes:
            # only the pause in this call is needed, in which the other servers learn that the storage is free again
            await read_reached_limits(loader.client, None, has_changed=True)

    async def _save_existing(self, loader: Loader, step: StreamDecision, info: StreamInfo, *, is_first: bool) -> int:
        """Save an existing stream, which is closed to clients, before a restore deletes it. Return its last sequence.

        The copy goes to a new folder beside the journal. Of a stream without content, only the definition is saved,
        in memory.

        ``is_first`` means that the stream had its name before the restore, and was not created by a client since.
        Its copy serves for a rollback, so it is also tested to load.
        """
        if self._needs_folder(step, info):
            return await self._save_to_folder(loader, step, info, is_first=is_first)
        if is_first:
            account, name = step.saved.key
            live = await read_stream(loader.client, name)
            definition = manifest_entry_of(account, live)
            await self._prove(loader, definition, info)
            self._definitions[step.saved.key] = definition
        return info.state.last_seq

    def _needs_folder(self, step: StreamDecision, info: StreamInfo) -> bool:
        """Tell whether a stream must be saved to a folder before it is deleted, because it has content to lose.

        A mirror can count as having no content of its own. But if the restore replaces a mirror with messages, the
        plan has promised to save it.
        """
        is_replaced_mirror = step.saved.key in self.plan.mirrors and step.action is RestoreAction.REPLACE
        if is_replaced_mirror and info.state.messages:
            return True
        return has_content(info.config, info.state.last_seq, info.state.consumer_count)

    async def _save_to_folder(self, loader: Loader, step: StreamDecision, info: StreamInfo, *, is_first: bool) -> int:
        """Save a live stream to a new folder beside the journal, record that folder, and return the last sequence.

        With ``is_first``, this is the stream from before the restore, which a rollback would load. Its copy is
        therefore tested to load. If the saving or the test fails, the folder is removed.
        """
        key = step.saved.key
        folder_name = f"{self.recorder.plan_id}-{next(self._folder_numbers)}"
        folder = self.recorder.journal.directory / "replaced" / folder_name
        try:
            copy = await save_replaced(loader.client, loader.backup.manifest, step.saved, folder)
            if is_first:
                copy_loader = replace(loader, backup=read_backup(folder))
                await self._prove(copy_loader, copy, info)
        except DoctorError:
            shutil.rmtree(folder, ignore_errors=True)
            raise
        self.copies.setdefault(key, []).append(str(folder))
        # a rollback loads the copy whose journal entry is PLANNED; an entry that is DONE only records the folder
        entry_state = journals.PLANNED if is_first else journals.DONE
        self._record(key, entry_state, str(folder))
        return copy.last_seq

    async def _prove(self, loader: Loader, saved: SavedStream, live: StreamInfo, *, replicas: int = 0) -> None:
        """Test that ``saved`` would load in place of the ``live`` stream. Raises ``StreamInTheWay`` if it would not.

        With ``replicas``, ``saved`` is the stream from the backup. Without, it is the copy of the live stream for a
        rollback, and gets as many of its replicas as fit. If the live stream has no content to lose, only the
        settings are tested. Raises ``RequestFailed`` if the outcome of the test is unknown.
        """
        problem = "the backup would not load" if replicas else "it could not be put back after a failure"
        try:
            if not replicas:
                replicas = self._rollback_replicas(saved)
            if has_content(live.config, live.state.last_seq, live.state.consumer_count):
                await prove(loader, saved, replicas, self._room_of(saved), live.config)
            else:
                await prove_settings(loader, saved, replicas, self._room_of(saved))
        except RequestFailed as error:
            if isinstance(error, RequestUncertain):
                raise RequestFailed(f"It is unchanged, because its trial did not end: {error}") from None
            raise StreamInTheWay(f"It is unchanged, because {problem}: {error.reason}") from None

    def _room_of(self, stream: SavedStream) -> Room:
        """Return the room of a stream's account. A preflight in the whole room would go through all streams."""
        return self._rooms.get(stream.account, self.room)

    @cached_property
    def _rooms(self) -> dict[str, Room]:
        return self.room.by_account()

    def _rollback_replicas(self, copy: SavedStream) -> int:
        """Return how many of its replicas a replaced stream could get back. Raises ``RequestFailed`` if none fits."""
        fit = fit_streams(self._room_of(copy), [copy])[copy.key]
        if not fit.replicas:
            raise RequestFailed(fit.reason)
        return min(fit.replicas, saved_replicas(copy))

    def rollback_copy(self, key: Key, backup: Backup) -> RollbackCopy | None:
        """Return what a rollback must load to bring back a replaced stream; ``None`` if nothing was saved.

        Normally that is a backup of this one stream in a folder of its own. Of a stream without content only the
        definition was saved, so it is returned with the ``backup`` that is being restored. Raises ``BadBackupError``.
        """
        if key in self.folders:
            copy_backup = read_backup(Path(self.folders[key]))
            stream = copy_backup.manifest.streams[0]
            if stream.method == "messages" and stream.config.get("mirror"):
                # its messages would have to be published again, but a mirror accepts no writes
                stream = replace(stream, method="definition", meta=None, archive=None)
            return RollbackCopy(copy_backup, stream)
        if key in self._definitions:
            return RollbackCopy(backup, self._definitions[key])
        return None

    def release(self, key: Key) -> None:
        """Record that a stream is open to clients again, so that no later run rolls it back.

        The folder with the replaced stream moves from ``folders``, which are for rollbacks, to ``copies``, which the
        result lists for the operator.
        """
        folder = self.folders.pop(key, "")
        if not folder:
            return
        with suppress(JournalError):
            self._record(key, journals.DONE, folder)
        reported_folders = self.copies.setdefault(key, [])
        if folder not in reported_folders:
            reported_folders.insert(0, folder)

    def _record(self, key: Key, phase: str, folder: str) -> None:
        """Write the folder of a stream's copy to the journal. The phase ``PLANNED`` makes it the rollback copy."""
        account, name = key
        title = f"Save the existing stream {self.plan.label(key)}"
        values = {"account": account, "stream": name, "folder": folder}
        self.recorder.write(restore_history.REPLACED, title, phase=phase, words=f"in {folder}", **values)
        if phase == journals.PLANNED:
            self.folders[key] = folder
