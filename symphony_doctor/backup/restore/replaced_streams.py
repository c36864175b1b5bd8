"""The streams that a restore replaces: each is kept, and known to load, until its replacement is open."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.backup.live_stream import read_stream
from symphony_doctor.backup.restore import history as restore_history
from symphony_doctor.backup.restore.capacity import fit_streams, saved_replicas
from symphony_doctor.backup.restore.history import Recorder
from symphony_doctor.backup.restore.origins import Key
from symphony_doctor.backup.restore.plan import Action, RestorePlan, StreamStep
from symphony_doctor.backup.restore.proof import prove, prove_settings
from symphony_doctor.backup.restore.replacing import StreamInTheWay, make_way, save_replaced
from symphony_doctor.backup.restore.stream import Loader
from symphony_doctor.backup.stream_copy import entry_of
from symphony_doctor.changes import journal as journals
from symphony_doctor.errors import DoctorError, JournalError
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.jetstream.errors import RequestFailed, RequestUncertain
from symphony_doctor.jetstream.ledger import read_full
from symphony_doctor.jetstream.responses import Config, StreamInfo
from symphony_doctor.model.mirroring import is_system_view
from symphony_doctor.safety.room import Room
from symphony_doctor.sources.backups import Backup, read_backup


def has_content(config: Config, last: int, consumers: int) -> bool:
    """Tell whether a stream is more than its definition. A user's view of a system bucket fills itself again."""
    is_view = is_system_view((config.get("mirror") or {}).get("name", ""), config.get("storage", ""))
    return bool(last or consumers) and not is_view


class ReplacedStreams(Struct):
    """The former streams of one restore. ``folders`` has the copy of each that this or an earlier call has deleted."""

    plan: RestorePlan
    room: Room
    recorder: Recorder
    folders: dict[Key, str]
    copies: dict[Key, list[str]]
    """all folders that this call has written"""
    _definitions: dict[Key, SavedStream] = {}
    _numbers: Iterator[int] = field(default_factory=lambda: count(1))

    async def clear(self, loader: Loader, step: StreamStep, *, is_first: bool) -> None:
        """Free the name of a step's stream. Raises ``StreamInTheWay`` or ``RequestFailed``, and then deletes nothing.

        Only the first stream is the former one. Another was created by a client while the name was free, and is saved.
        """
        client = loader.client
        key = step.saved.key

        async def check(info: StreamInfo) -> None:
            if is_first:
                await self._prove(loader, step.saved, step.replicas, info)

        async def save(info: StreamInfo) -> int:
            is_promised = key in self.plan.mirrors and step.action is Action.REPLACE and info.state.messages
            if not (is_promised or has_content(info.config, info.state.last_seq, info.state.consumer_count)):
                if is_first:
                    copy = entry_of(key[0], await read_stream(client, key[1]))
                    await self._prove(loader, copy, 0, info)
                    self._definitions[key] = copy
                return info.state.last_seq
            folder = self.recorder.journal.directory / "replaced" / f"{self.recorder.plan}-{next(self._numbers)}"
            try:
                copy = await save_replaced(client, loader.backup.manifest, step.saved, folder)
                if is_first:
                    await self._prove(replace(loader, backup=read_backup(folder)), copy, 0, info)
            except DoctorError:
                shutil.rmtree(folder, ignore_errors=True)
                raise
            self.copies.setdefault(key, []).append(str(folder))
            self._record(key, journals.PLANNED if is_first else journals.DONE, str(folder))
            return copy.last_seq

        if (deleted := await make_way(client, step, save, check)) and deleted.state.bytes:
            # the other servers learn later that the room is free
            await read_full(client, None, has_changed=True)

    async def _prove(self, loader: Loader, saved: SavedStream, replicas: int, live: StreamInfo) -> None:
        """Prove the stream of the backup, or without ``replicas`` the copy of the live one."""
        problem = "the backup would not load" if replicas else "it could not be put back after a failure"
        try:
            if not replicas:
                fit = fit_streams(self.room, [saved])[saved.key]
                if not (replicas := min(fit.replicas, saved_replicas(saved))):
                    raise RequestFailed(fit.reason)  # noqa: TRY301 - as the refusals of servers
            if not has_content(live.config, live.state.last_seq, live.state.consumer_count):
                await prove_settings(loader, saved, replicas, self.room)
            else:
                await prove(loader, saved, replicas, self.room, live.config)
        except RequestFailed as error:
            if isinstance(error, RequestUncertain):
                raise RequestFailed(f"It is unchanged, because its trial did not end: {error}") from None
            raise StreamInTheWay(f"It is unchanged, because {problem}: {error.reason}") from None

    def former(self, key: Key, backup: Backup) -> tuple[Backup, SavedStream] | None:
        """Return the stream to put back in place of that of a backup, with its own. Raises ``BadBackupError``."""
        if key in self.folders:
            own = read_backup(Path(self.folders[key]))
            if (copy := own.manifest.streams[0]).method == "messages" and copy.config.get("mirror"):
                copy = replace(copy, method="definition", meta=None, archive=None)  # a mirror accepts no writes
            return own, copy
        return (backup, self._definitions[key]) if key in self._definitions else None

    def release(self, key: Key) -> None:
        """Record that a stream is open again, so that no later call puts the copy back."""
        if folder := self.folders.pop(key, ""):
            with suppress(JournalError):
                self._record(key, journals.DONE, folder)
            if folder not in self.copies.setdefault(key, []):
                self.copies[key].insert(0, folder)

    def _record(self, key: Key, phase: str, folder: str) -> None:
        title = f"Save the existing stream {self.plan.label(key)}"
        values = {"account": key[0], "stream": key[1], "folder": folder}
        self.recorder.write(restore_history.REPLACED, title, phase=phase, words=f"in {folder}", **values)
        if phase == journals.PLANNED:
            self.folders[key] = folder
