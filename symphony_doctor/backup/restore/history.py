"""The entries of restores in the journal, by which a second call knows what the first one has done."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct

from symphony_doctor.backup.restore.origins import Key
from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.journal import Entry, Journal

RESTORE: Final = "backup.restore"
STREAM: Final = "backup.restore-stream"
ACCOUNT: Final = "backup.restore-account"
REPLACED: Final = "backup.save-replaced"
MIRROR: Final = "backup.record-mirror"
NODE: Final = "backup.restore-node"


class History(Struct, frozen=True):
    """Earlier restores of one backup.

    ``streams`` has the server's time at which each stream was complete. ``unfinished`` are those of calls that were
    interrupted or failed. ``begun`` are those whose names were free when their upload began, which has not ended.
    ``replaced_streams`` has the folder with the copy of each stream whose replacement, by any backup, has not ended.
    """

    streams: Mapping[Key, str] = {}
    unfinished: frozenset[Key] = frozenset()
    accounts: frozenset[str] = frozenset()
    begun: frozenset[Key] = frozenset()
    replaced_streams: Mapping[Key, str] = {}
    mirrors: Mapping[Key, str] = {}
    """the definitions of the mirrors that unfinished calls had to rebuild, and whether they were allowed to"""

    @classmethod
    def read(cls, entries: Iterable[Entry], backup: str) -> History:  # noqa: C901 - one branch for each action
        """Collect what the entries of a journal report as done."""
        streams: dict[Key, str] = {}
        unfinished: set[Key] = set()
        accounts: set[str] = set()
        begun: set[Key] = set()
        replaced_streams: dict[Key, str] = {}
        mirrors: dict[Key, str] = {}
        for entry in entries:
            values = entry.parameters
            if entry.action == REPLACED and "folder" in values:
                key = values["account"], values["stream"]
                if entry.phase == journals.PLANNED:
                    replaced_streams[key] = values["folder"]
                elif replaced_streams.get(key) == values["folder"]:
                    del replaced_streams[key]
            if entry.action == STREAM:
                (begun.add if entry.phase == journals.PLANNED else begun.discard)((values["account"], values["stream"]))
                # the stream of that name is no longer the one that was restored
                streams.pop((values["account"], values["stream"]), None)
            if values.get("backup") != backup or entry.phase != journals.DONE:
                continue
            if entry.action == STREAM:
                key = values["account"], values["stream"]
                streams[key] = values["complete"]
                unfinished.add(key)
            elif entry.action == MIRROR:
                mirrors[key := (values["account"], values["stream"])] = values["definition"]
                unfinished.discard(key)
            elif entry.action == ACCOUNT:
                accounts.add(values["account"])
            elif entry.action == RESTORE:
                unfinished = set()
                mirrors = {}
        return cls(streams, frozenset(unfinished), frozenset(accounts), frozenset(begun), replaced_streams, mirrors)


class Recorder:
    """Writer of the entries of one call."""

    def __init__(self, journal: Journal, backup: str) -> None:
        self.journal = journal
        self.plan = secrets.token_hex(3)
        self._backup = backup
        self._numbers: dict[tuple[str, str], int] = {}

    def entry(self, action: str, title: str, *, phase: str = journals.DONE, words: str = "", **values: str) -> Entry:
        """Return an entry. Those with the same action and title belong to one step."""
        step = f"{self.plan}-{self._numbers.setdefault((action, title), len(self._numbers) + 1)}"
        return self.journal.step(step, action, title, backup=self._backup, **values).entry(phase, words)

    def write(self, action: str, title: str, *, phase: str = journals.DONE, words: str = "", **values: str) -> None:
        """Append one entry. Raises ``JournalError``."""
        self.journal.append(self.entry(action, title, phase=phase, words=words, **values))
