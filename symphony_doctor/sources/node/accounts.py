"""The account JWTs that a resolver keeps in its directory."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen, State
from symphony_doctor.model.identity import Flaw, Token
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, FileSystem
from symphony_doctor.sources.files.partial_read import PartialRead, Reading, partly
from symphony_doctor.sources.node.store import AGAIN
from symphony_doctor.sources.node.tokens import TokenReader

SMALL_LIMIT: Final = 1024 * 1024
"""Bytes of a JWT; nats-server refuses larger ones."""

_DELETED: Final = ".jwt.deleted"
_MAX_DELETED: Final = 200


class ResolverDirectory(PartialRead):
    """A reader of a resolver's directory. It lists the accounts, and then reads each JWT.

    A broken or missing file is read a second time, because it is briefly empty or short while a server overwrites it. A
    file that is still missing then is omitted.
    """

    def __init__(self, directory: Path, read_token: TokenReader, files: FileSystem) -> None:
        """Store the arguments, without reading anything."""
        super().__init__(files)
        self.directory = directory
        self._read_token = read_token
        self._names: Evidence[tuple[str, ...]] | None = None
        self._found: dict[str, AccountFile | None] = {}
        self._left_out: set[str] = set()
        self.deleted: tuple[Token, ...] = ()

    def found(self, over: Missing | None = None, seconds: float = 0.0) -> Evidence[tuple[AccountFile, ...]]:
        """Return all accounts, with the unread ones marked. ``over`` is why reading ended after ``seconds``."""
        names = self._names
        if names is None or (isinstance(names, Missing) and not self.is_complete):
            return over or Missing.of(Reason.READ_TIMED_OUT, str(self.directory))
        if isinstance(names, Missing):
            return names
        known = self._found.copy()
        if not self.is_complete:
            # a broken or missing file may be in the middle of a write
            known = {name: file for name, file in known.items() if not _is_doubtful(file)}
        unread = sum(name not in known or _is_late(known[name]) for name in names.value)
        if not unread:
            files = tuple(file for name in names.value if (file := known[name]) is not None)
            return Seen(self._read_token.once(files), str(self.directory), _refused(files))
        total = len(names.value)
        what = f"{total - unread:,} of {total:,} account JWTs"
        lacking = partly(what, total - unread, total, None if self.is_complete else over, seconds)
        flaw = Flaw(lacking.state.value, "")
        every = (
            AccountFile(name, 0, flaw) if name not in known or _is_late(known[name]) else known[name]
            for name in names.value
        )
        return Seen(tuple(file for file in every if file is not None), str(self.directory), lacking)

    def is_fixed(self) -> bool:
        """Tell whether the directory is itself a symbolic link or a mount point."""
        if not isinstance(self._names, Seen):
            return False
        real_path = self.files.resolve(self.directory)
        if real_path != self.files.resolve(self.directory.parent) / self.directory.name:
            return True
        disk = self.files.disk(self.directory)
        return disk is not None and disk.mount == str(real_path)

    def _read(self, mine: Reading) -> None:
        if not isinstance(self._names, Seen):
            # the listing is never skipped as hung, because nothing can be read without it
            names = self.files.list_directory(self.directory, MAX_ENTRIES)
            if isinstance(names, Missing):
                self._names = names
                return
            self._names = replace(names, value=tuple(name for name in names.value if name.endswith(".jwt")))
            present = frozenset(self._names.value)
            deleted = (name for name in names.value if name.endswith(_DELETED))
            # accounts that exist again come first, because the number read is limited
            self.deleted = self._read_deleted(sorted(deleted, key=lambda name: name.rpartition(".")[0] not in present))
        known = self._found
        wanted = [
            name
            for name in self._names.value
            if name not in self._left_out and (name not in known or _is_late(known[name]))
        ]
        for name, found in self._contents(mine, wanted):
            known[name] = self._account_file(name, found)
        doubtful = {name: file for name, file in known.items() if _is_doubtful(file)}
        if doubtful:
            time.sleep(AGAIN)
            for name, found in self._contents(mine, [*doubtful]):
                known[name] = self._unless_changing(doubtful[name], self._account_file(name, found))

    def _read_deleted(self, names: Sequence[str]) -> tuple[Token, ...]:
        """Return the JWTs that a resolver keeps of deleted accounts."""
        found = (
            self._read_token(each.value)
            for each in self.files.read_files(self.directory, names[:_MAX_DELETED], SMALL_LIMIT)
            if isinstance(each, Seen)
        )
        return tuple(each for each in found if isinstance(each, Token))

    def _contents(self, mine: Reading, names: Sequence[str]) -> Iterator[tuple[str, Evidence[bytes]]]:
        contents = iter(self.files.read_files(self.directory, names, SMALL_LIMIT))
        for name in names:
            self.files.give_way()
            self._check(mine)
            mine.item = (name,)
            mine.since = time.monotonic()
            found = next(contents)
            mine.since = None
            yield name, found

    def _leave_out(self, item: tuple[str, ...]) -> None:
        self._left_out.update(item)

    def _account_file(self, name: str, found: Evidence[bytes]) -> AccountFile | None:
        if isinstance(found, Seen):
            return AccountFile(name, len(found.value), self._read_token(found.value))
        return None if found.is_absence else AccountFile(name, 0, Flaw(found.state.value, found.why))

    def _unless_changing(self, before: AccountFile | None, again: AccountFile | None) -> AccountFile | None:
        """Return the result of the second read. A file with a different flaw than before is marked as changing."""
        if again is None or not isinstance(again.token, Flaw) or again == before:
            return again
        why = f"{self.directory / again.name} changed while it was read"
        return replace(again, token=Flaw(State.CONTRADICTORY.value, why))


def _refused(files: tuple[AccountFile, ...]) -> Missing | None:
    """Return the reason why some files could not be read; ``None`` if all were read."""
    flaws = [file.token for file in files if file.is_unread and isinstance(file.token, Flaw)]
    if not flaws:
        return None
    why = f"{len(flaws):,} of {len(files):,} account JWTs could not be read: {flaws[0].detail}"
    return Missing(State(flaws[0].reason), why)


def _is_doubtful(file: AccountFile | None) -> bool:
    return file is None or (isinstance(file.token, Flaw) and not file.is_unread)


def _is_late(file: AccountFile | None) -> bool:
    return file is not None and isinstance(file.token, Flaw) and file.token.reason == State.TIMED_OUT.value
