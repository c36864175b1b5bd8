"""The data that the removal of a backup loses: the only copy of a stream, or most of its keys or messages."""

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
        """Lower the loss by the stream's ``copy`` in another backup: by key if both can be read, else by count.

        The loss, ``_lost``, counts the keys or messages that only this backup has. ``_keys`` holds those keys, if
        known.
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

    def as_loss(self) -> Loss:
        """Return the part of the stream that none of the compared copies has."""
        self._read_once()
        saved = self.saved
        account_names = {account.id: account.name for account in self._backup.manifest.accounts}
        return Loss(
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
        """Count the stream's keys or messages on the first call. All count as lost until a copy is compared.

        If the keys were not read, a stream that empties itself through its retention or ``max_age`` counts as empty.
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


def losses_of(folder: Path, kept: Collection[Path]) -> list[Loss]:
    """Return the data that the removal of the backup in ``folder`` loses, if the ``kept`` backups stay."""
    return [content.as_loss() for content in _uncovered_streams(folder, kept)]


def expected_losses(
    folder: Path, kept: Collection[Path], newest: Path, expected_streams: ExpectedStreams
) -> list[Loss]:
    """Predict the data that the removal of ``folder`` loses, if the ``kept`` backups stay and the next one is saved.

    The streams that the kept backups do not cover are first compared with the message counts that the next backup is
    expected to have. Counts do not show deleted keys, so a second comparison uses the ``newest`` existing backup in
    place of the next one. If both find a loss in a stream, the first is reported.
    """
    losses = {}
    uncovered = _uncovered_streams(folder, kept)
    for content in uncovered:
        key = content.saved.key
        if key in expected_streams.messages:
            content.compare_count(expected_streams.messages[key])
        # the streams of an unlisted account are not all known, so the next backup may still have this one
        is_unknown = key not in expected_streams.messages and content.saved.account in expected_streams.unlisted
        if not (content.is_covered or is_unknown):
            losses[key] = content.as_loss()
    if uncovered and folder != newest:
        for loss in losses_of(folder, {*kept, newest}):
            # no other existing backup has the stream, but the next one will
            will_have_copy = loss.is_only_copy and loss.key in expected_streams.messages
            if not will_have_copy:
                losses.setdefault(loss.key, loss)
    return list(losses.values())


def _uncovered_streams(folder: Path, kept: Collection[Path]) -> list[_Content]:
    """Return the streams in ``folder`` of which the ``kept`` backups have no copy, or less than half of the content."""
    backup = describe(folder).backup
    if backup is None:
        return []
    uncovered = {saved.key: _Content(backup, saved) for saved in backup.manifest.streams if saved.files}
    for other in _nearest_first(folder, kept):
        for copy in other.manifest.streams:
            content = uncovered.get(copy.key)
            if content is None:
                continue
            if copy.archive is None or not other.has(copy.archive):
                continue
            content.compare(other, copy)
            if content.is_covered:
                del uncovered[copy.key]
        if not uncovered:
            break
    return list(uncovered.values())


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
