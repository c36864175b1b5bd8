"""The data that the removal of a backup loses: the only copy of a stream, or most of its keys or messages."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.backup.restore.origins import Key
from symphony_doctor.changes.backup.saved_gaps import saved_key_count
from symphony_doctor.formats.backup_manifest import BadBackupError, SavedStream
from symphony_doctor.formats.nats.buckets import Bucket
from symphony_doctor.formats.nats.stream_archive import Archive
from symphony_doctor.sources.backups import Backup, describe

_MAX_MESSAGES: Final = 50_000
_MAX_BYTES: Final = 8 * 1024 * 1024
"""The largest bucket whose keys are compared by name. Reading more would delay every backup."""


class BackupLoss(Struct, frozen=True):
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


class _StreamAtRisk:
    """A saved stream, and how much of it the copies that were compared so far lack."""

    def __init__(self, backup: Backup, saved: SavedStream) -> None:
        """Start to track how much of a saved stream would be lost if its ``backup`` were removed."""
        self.saved = saved
        self._backup = backup
        self._has_copy = False
        """another backup has the stream"""
        self._is_read = False
        """``_read_once`` has set the following attributes"""
        self._keys: set[bytes] | None = None
        """the subjects of the keys that no compared backup has; ``None`` if only counts can be compared"""
        self._total = 0
        """the number of keys or messages, of which ``_lost`` are in no compared backup"""
        self._lost = 0

    @property
    def is_covered(self) -> bool:
        """Tell whether another backup has the stream, and at most half of its keys or messages would be lost."""
        return self._has_copy and 2 * self._lost <= self._total

    def compare(self, other: Backup, copy: SavedStream) -> None:
        """Reduce the stream's loss by the content of its ``copy`` in an ``other`` backup.

        The loss, ``_lost``, is the number of keys or messages that no other backup has. If the keys of both copies
        can be read, they are compared by name. Otherwise, only their numbers are compared.
        """
        self._has_copy = True
        if _content_signature(copy) == _content_signature(self.saved):
            self._lost = 0
            return
        self._read_once()
        other_keys = _read_keys(other, copy) if self._keys else None
        if self._keys and other_keys is not None:
            self._keys -= other_keys
            self._lost = min(self._lost, len(self._keys))
        else:
            self.compare_count(_count_keys_or_messages(other, copy))

    def compare_count(self, count: int) -> None:
        """Lower the number of keys or messages that only this backup has, given that another one has ``count``."""
        self._has_copy = True
        if count >= self.saved.messages:
            self._lost = 0
            return
        self._read_once()
        self._lost = min(self._lost, max(0, self._total - count))

    def as_loss(self) -> BackupLoss:
        """Return the part of the stream that none of the compared copies has."""
        self._read_once()
        saved = self.saved
        account_names = {account.id: account.name for account in self._backup.manifest.accounts}
        return BackupLoss(
            folder=self._backup.folder,
            key=saved.key,
            account_name=account_names[saved.account] or saved.account,
            noun=self._noun(),
            total=self._total,
            lost=self._lost,
            is_only_copy=not self._has_copy,
        )

    def _noun(self) -> str:
        """Return the unit of the counts. The objects of a store that was not read are counted as messages."""
        if _is_key_value(self.saved):
            return "key"
        return "message" if self._keys is None else "object"

    def _read_once(self) -> None:
        """Count the keys or messages of the saved stream, on the first call only. They all start out as lost.

        The comparisons with other backups then reduce that loss. If the keys cannot be read by name, a stream that
        empties itself through its retention or ``max_age`` counts as empty.
        """
        if self._is_read:
            return
        self._is_read = True
        self._keys = _read_keys(self._backup, self.saved)
        config = self.saved.config
        empties_itself = config.get("retention", "limits") != "limits" or config.get("max_age", 0) > 0
        if self._keys is not None:
            self._total = len(self._keys)
        elif not empties_itself:
            self._total = _count_keys_or_messages(self._backup, self.saved)
        self._lost = self._total


def losses_of(folder: Path, remaining_folders: Collection[Path]) -> list[BackupLoss]:
    """Return the data that is lost if the backup in ``folder`` is removed, and only the ``remaining_folders`` stay."""
    return [stream.as_loss() for stream in _uncovered_streams(folder, remaining_folders)]


def expected_losses(
    folder: Path, remaining_folders: Collection[Path], newest: Path, expected_streams: ExpectedStreams
) -> list[BackupLoss]:
    """Predict the data that is lost if the backup in ``folder`` is removed after the next backup has been saved.

    The backups in ``remaining_folders`` stay. A stream is at risk if they have no copy of it, or less than half of
    its content. The next backup does not exist yet, so it is estimated in two ways. The first uses the message
    counts in ``expected_streams``. Counts do not show deleted keys, so the second uses the ``newest`` existing
    backup in its place. If both find a loss in a stream, the first is reported.
    """
    uncovered = _uncovered_streams(folder, remaining_folders)
    losses = _losses_by_expected_counts(uncovered, expected_streams)
    if uncovered and folder != newest:
        for loss in losses_of(folder, {*remaining_folders, newest}):
            # no other existing backup has the stream, but the next one will
            will_have_copy = loss.is_only_copy and loss.key in expected_streams.messages
            if not will_have_copy:
                losses.setdefault(loss.key, loss)
    return list(losses.values())


def _losses_by_expected_counts(
    streams_at_risk: Iterable[_StreamAtRisk], expected_streams: ExpectedStreams
) -> dict[Key, BackupLoss]:
    """Return the loss of each stream that the next backup will lack, or will have with less than half of its content.

    If the streams of an account could not all be listed, the next backup may have one that is not expected. No loss is
    predicted for such a stream.
    """
    losses = {}
    for stream in streams_at_risk:
        key = stream.saved.key
        if key in expected_streams.messages:
            stream.compare_count(expected_streams.messages[key])
        elif stream.saved.account in expected_streams.unlisted:
            continue
        if not stream.is_covered:
            losses[key] = stream.as_loss()
    return losses


def _uncovered_streams(folder: Path, remaining_folders: Collection[Path]) -> list[_StreamAtRisk]:
    """Return the streams that would lose much if the backup in ``folder`` were removed, each with its loss so far.

    These are the streams of which the backups in ``remaining_folders`` have no copy, or less than half of the keys
    or messages. The list is empty if ``folder`` has no usable backup.
    """
    backup = describe(folder).backup
    if backup is None:
        return []
    uncovered = {saved.key: _StreamAtRisk(backup, saved) for saved in backup.manifest.streams if saved.files}
    for other in _nearest_first(folder, remaining_folders):
        _drop_covered_streams(uncovered, other)
        if not uncovered:
            break
    return list(uncovered.values())


def _drop_covered_streams(streams_at_risk: dict[Key, _StreamAtRisk], other: Backup) -> None:
    """Compare the streams at risk with their copies in an ``other`` backup, and remove those that are then covered.

    A stream is covered once the compared backups have at least half of its keys or messages. A copy counts only if
    its archive exists.
    """
    for copy in other.manifest.streams:
        stream = streams_at_risk.get(copy.key)
        if stream is None:
            continue
        has_archive = copy.archive is not None and other.has(copy.archive)
        if not has_archive:
            continue
        stream.compare(other, copy)
        if stream.is_covered:
            del streams_at_risk[copy.key]


def _nearest_first(folder: Path, others: Collection[Path]) -> Iterator[Backup]:
    """Open the usable backups after ``folder`` and then those before it, one at a time and the nearest first.

    The next later one usually has all keys, so that no further one is read.
    """
    later = sorted(other for other in others if other.name > folder.name)
    earlier = sorted((other for other in others if other.name < folder.name), reverse=True)
    for other in (*later, *earlier):
        if backup := describe(other).backup:
            yield backup


def _content_signature(saved: SavedStream) -> tuple[object, ...]:
    """Return a value that is equal for two copies of a stream with the same archive and counts."""
    digest = saved.archive.sha256 if saved.archive else None
    return digest, saved.messages, saved.last_seq


def _is_key_value(saved: SavedStream) -> bool:
    return saved.is_bucket and not Bucket(saved.name).has_objects


def _count_keys_or_messages(backup: Backup, saved: SavedStream) -> int:
    """Return the number of keys of a key-value bucket, deleted ones included; else the number of messages."""
    if _is_key_value(saved):
        with suppress(BadBackupError):
            return saved_key_count(backup, saved) or saved.messages
    return saved.messages


def _read_keys(backup: Backup, saved: SavedStream) -> set[bytes] | None:
    """Return the subjects of the keys or objects that a restore would bring back.

    Return ``None`` if the stream is not a bucket, is too large, or cannot be read.
    """
    is_too_large = saved.messages > _MAX_MESSAGES or saved.bytes > _MAX_BYTES
    if not saved.is_bucket or is_too_large:
        return None
    bucket = Bucket(saved.name)
    prefix = bucket.prefix().encode()
    now = datetime.now(UTC)
    keys = set()
    with suppress(OSError, ValueError), backup.open(saved.files[-1]) as file:
        for message in Archive(file, saved.first_seq).messages(lambda subject: subject.startswith(prefix)):
            is_delete_marker = not bucket.digest(message.headers, message.data)
            if is_delete_marker or message.is_expired(saved.config, now):
                keys.discard(message.name)
            else:
                keys.add(message.name)
        return keys
    return None
