"""The entries of restores in the journal, from which a later run continues an interrupted one."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.backup.restore.origins import Key
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.journal import Journal, JournalEntry

RESTORE: Final = "backup.restore"
STREAM: Final = "backup.restore-stream"
ACCOUNT: Final = "backup.restore-account"
REPLACED: Final = "backup.save-replaced"
MIRROR: Final = "backup.record-mirror"
NODE: Final = "backup.restore-node"


class RestoreHistory(Struct, frozen=True):
    """Earlier restores of one backup.

    ``streams`` has the server's time at which each stream was complete. ``unfinished`` are those of runs that were
    interrupted or failed. ``begun`` are those whose names were free when their upload began, which has not ended.
    ``replaced_streams`` has the folder with the copy of each stream whose replacement, by any backup, has not ended.
    """

    streams: Mapping[Key, str] = {}
    unfinished: frozenset[Key] = frozenset()
    accounts: frozenset[str] = frozenset()
    begun: frozenset[Key] = frozenset()
    replaced_streams: Mapping[Key, str] = {}
    mirrors: Mapping[Key, str] = {}
    """the definitions of the mirrors that unfinished runs had to rebuild, and whether they were allowed to"""

    @classmethod
    def read(cls, entries: Iterable[JournalEntry], backup: str) -> RestoreHistory:
        """Return what earlier restores of a backup have done, according to the ``entries`` of the journal.

        ``backup`` is the backup's ID. Its completed steps count. Uploads and replacements of streams that have not
        ended count whichever backup they came from.
        """
        reader = _HistoryReader()
        for entry in entries:
            reader.track_replacement(entry)
            reader.track_upload(entry)
            if entry.parameters.get("backup") == backup and entry.phase == journals.DONE:
                reader.add_completed_step(entry)
        return cls(
            streams=reader.streams,
            unfinished=frozenset(reader.unfinished),
            accounts=frozenset(reader.accounts),
            begun=frozenset(reader.begun),
            replaced_streams=reader.replaced_streams,
            mirrors=reader.mirrors,
        )


class _HistoryReader(Struct):
    """The fields of a ``RestoreHistory`` while the journal is read, from its oldest entry to its newest."""

    streams: dict[Key, str] = {}
    unfinished: set[Key] = set()
    accounts: set[str] = set()
    begun: set[Key] = set()
    replaced_streams: dict[Key, str] = {}
    mirrors: dict[Key, str] = {}

    def track_replacement(self, entry: JournalEntry) -> None:
        """Remember the folder with the copy of a replaced stream, until an entry ends that replacement.

        The phase ``PLANNED`` begins a replacement, and any other phase with the same folder ends it.
        """
        if entry.action != REPLACED or "folder" not in entry.parameters:
            return
        key = _stream_key(entry)
        folder = entry.parameters["folder"]
        if entry.phase == journals.PLANNED:
            self.replaced_streams[key] = folder
        elif self.replaced_streams.get(key) == folder:
            del self.replaced_streams[key]

    def track_upload(self, entry: JournalEntry) -> None:
        """Note the start or the end of a stream's upload, from any backup."""
        if entry.action != STREAM:
            return
        key = _stream_key(entry)
        if entry.phase == journals.PLANNED:
            self.begun.add(key)
        else:
            self.begun.discard(key)
        # the stream of that name is no longer the one that was restored before
        self.streams.pop(key, None)

    def add_completed_step(self, entry: JournalEntry) -> None:
        """Update the history for a journal entry that records a completed step of a restore.

        A restored stream and a recorded mirror belong to an unfinished run until an entry records a whole restore as
        done.
        """
        if entry.action == STREAM:
            key = _stream_key(entry)
            # the server's time at which the stream was completely loaded
            self.streams[key] = entry.parameters["complete"]
            self.unfinished.add(key)
        elif entry.action == MIRROR:
            key = _stream_key(entry)
            self.mirrors[key] = entry.parameters["definition"]
            # the mirror is about to be rebuilt, so an earlier restore of it no longer counts
            self.unfinished.discard(key)
        elif entry.action == ACCOUNT:
            self.accounts.add(entry.parameters["account"])
        elif entry.action == RESTORE:
            # a whole run has succeeded, so nothing is left to continue
            self.unfinished.clear()
            self.mirrors.clear()


def _stream_key(entry: JournalEntry) -> Key:
    return entry.parameters["account"], entry.parameters["stream"]


class Recorder:
    """Writer of the journal entries of one run of a restore."""

    def __init__(self, journal: Journal, backup: str) -> None:
        """Start a run with a new random ID. ``backup`` is the ID of the backup that it restores."""
        self.journal = journal
        self.plan_id = secrets.token_hex(3)
        self._backup = backup
        self._step_numbers: dict[tuple[str, str], int] = {}
        """the number of each step in this run, by its action and title"""

    def entry(
        self, action: str, title: str, *, phase: str = journals.DONE, words: str = "", **values: str
    ) -> JournalEntry:
        """Return an entry without writing it. Entries with the same action and title belong to one step.

        ``words`` describes the outcome for the operator, and ``values`` become the parameters of the step.
        """
        number = self._step_numbers.setdefault((action, title), len(self._step_numbers) + 1)
        step = self.journal.step(f"{self.plan_id}-{number}", action, title, backup=self._backup, **values)
        return step.entry(phase, words)

    def write(self, action: str, title: str, *, phase: str = journals.DONE, words: str = "", **values: str) -> None:
        """Append one entry. Raises ``JournalError``.

        ``words`` describes the outcome for the operator, and ``values`` become the parameters of the step.
        """
        self.journal.append(self.entry(action, title, phase=phase, words=words, **values))
