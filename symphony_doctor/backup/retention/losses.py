"""The streams that go with a removed backup, and those that lose most of their keys or messages with it."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from msgspec import Struct

from symphony_doctor.backup.restore.origins import Key
from symphony_doctor.backup.saved_gaps import saved_key_count
from symphony_doctor.formats.backup_manifest import BadBackupError, SavedStream
from symphony_doctor.formats.nats.buckets import Bucket
from symphony_doctor.formats.nats.stream_archive import Archive
from symphony_doctor.sources.backups import Backup, describe

_MAX_MESSAGES: Final = 50_000
_MAX_BYTES: Final = 8 * 1024 * 1024
"""The largest bucket whose keys are compared by name. Reading more would delay every backup."""


class Loss(Struct, frozen=True):
    """A stream of the backup in ``folder``. Of its ``total`` keys or messages, no other backup has ``lost``."""

    folder: Path
    key: Key
    account_name: str
    noun: str
    total: int
    lost: int
    is_only_copy: bool


class ExpectedStreams(Struct, frozen=True):
    """The ``messages`` of each stream that the next backup will have. ``unlisted`` accounts can have more streams."""

    messages: Mapping[Key, int] = {}
    unlisted: Collection[str] = ()


class _Content:
    """A saved stream, and how much of it the copies that were compared so far lack."""

    def __init__(self, backup: Backup, saved: SavedStream) -> None:
        self.saved = saved
        self._backup = backup
        self._has_copy = False
        self._is_read = False
        self._keys: set[bytes] | None = None
        self._total = 0
        self._lost = 0

    @property
    def is_covered(self) -> bool:
        """Tell whether other copies have at least half of it."""
        return self._has_copy and 2 * self._lost <= self._total

    def compare(self, other: Backup, copy: SavedStream) -> None:
        """Subtract the content of another backup."""
        self._has_copy = True
        if _identity(copy) == _identity(self.saved):
            self._lost = 0
            return
        self._read()
        other_keys = _read_keys(other, copy) if self._keys else None
        if self._keys and other_keys is not None:
            self._keys -= other_keys
            self._lost = min(self._lost, len(self._keys))
        else:
            self.compare_count(_count(other, copy))

    def compare_count(self, count: int) -> None:
        """Subtract a copy of which only the number of keys or messages is known."""
        self._has_copy = True
        if count >= self.saved.messages:
            self._lost = 0
            return
        self._read()
        self._lost = min(self._lost, max(0, self._total - count))

    def as_loss(self) -> Loss:
        """Return what no compared copy has."""
        self._read()
        saved = self.saved
        names = {account.id: account.name for account in self._backup.manifest.accounts}
        name = names[saved.account] or saved.account
        return Loss(self._backup.folder, saved.key, name, self._noun(), self._total, self._lost, not self._has_copy)

    def _noun(self) -> str:
        """Return the unit of the counts. The objects of a store that was not read are counted as messages."""
        if _is_key_value(self.saved):
            return "key"
        return "message" if self._keys is None else "object"

    def _read(self) -> None:
        if self._is_read:
            return
        self._is_read = True
        self._keys = _read_keys(self._backup, self.saved)
        config = self.saved.config
        empties_itself = config.get("retention", "limits") != "limits" or config.get("max_age", 0) > 0
        if self._keys is not None:
            self._total = len(self._keys)
        elif not empties_itself:
            self._total = _count(self._backup, self.saved)
        self._lost = self._total


def losses_of(folder: Path, kept: Collection[Path]) -> list[Loss]:
    """Return what goes with the backup in ``folder``, if the ``kept`` backups stay."""
    return [content.as_loss() for content in _uncovered(folder, kept)]


def expected_losses(
    folder: Path, kept: Collection[Path], newest: Path, expected_streams: ExpectedStreams
) -> list[Loss]:
    """Return what will go with a backup, if the ``kept`` backups stay and the next one is saved.

    Counts do not show deleted keys, so the ``newest`` backup stands in for the keys of the next one.
    """
    losses = {}
    uncovered = _uncovered(folder, kept)
    for content in uncovered:
        key = content.saved.key
        if key in expected_streams.messages:
            content.compare_count(expected_streams.messages[key])
        is_unknown = key not in expected_streams.messages and key[0] in expected_streams.unlisted
        if not (content.is_covered or is_unknown):
            losses[key] = content.as_loss()
    if uncovered and folder != newest:
        for loss in losses_of(folder, {*kept, newest}):
            will_have_copy = loss.is_only_copy and loss.key in expected_streams.messages
            if not will_have_copy:
                losses.setdefault(loss.key, loss)
    return list(losses.values())


def _uncovered(folder: Path, kept: Collection[Path]) -> list[_Content]:
    backup = describe(folder).backup
    if backup is None:
        return []
    left = {saved.key: _Content(backup, saved) for saved in backup.manifest.streams if saved.files}
    for other in _nearest_first(folder, kept):
        for copy in other.manifest.streams:
            content = left.get(copy.key)
            if content is not None and copy.archive is not None and other.has(copy.archive):
                content.compare(other, copy)
                if content.is_covered:
                    del left[copy.key]
        if not left:
            break
    return list(left.values())


def _nearest_first(folder: Path, others: Collection[Path]) -> Iterator[Backup]:
    """Open backups one at a time. The next later one usually has all keys, so that no further one is read."""
    later = sorted(other for other in others if other.name > folder.name)
    earlier = sorted((other for other in others if other.name < folder.name), reverse=True)
    for other in (*later, *earlier):
        if backup := describe(other).backup:
            yield backup


def _identity(saved: SavedStream) -> tuple[object, ...]:
    return saved.archive and saved.archive.sha256, saved.messages, saved.last_seq


def _is_key_value(saved: SavedStream) -> bool:
    return saved.is_bucket and not Bucket(saved.name).has_objects


def _count(backup: Backup, saved: SavedStream) -> int:
    """Return the keys of a key-value bucket, deleted ones included; else the messages."""
    if _is_key_value(saved):
        with suppress(BadBackupError):
            return saved_key_count(backup, saved) or saved.messages
    return saved.messages


def _read_keys(backup: Backup, saved: SavedStream) -> set[bytes] | None:
    """Return the subjects of the keys or objects that a restore would bring back; ``None`` unless they were read."""
    if not saved.is_bucket or saved.messages > _MAX_MESSAGES or saved.bytes > _MAX_BYTES:
        return None
    bucket = Bucket(saved.name)
    prefix = bucket.prefix().encode()
    now = datetime.now(UTC)
    keys = set()
    with suppress(OSError, ValueError), backup.open(saved.files[-1]) as file:
        for message in Archive(file, saved.first_seq).messages(lambda subject: subject.startswith(prefix)):
            if bucket.digest(message.headers, message.data) and not message.is_expired(saved.config, now):
                keys.add(message.name)
            else:
                keys.discard(message.name)
        return keys
    return None
