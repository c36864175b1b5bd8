"""The keys or objects of a saved bucket, compared with those in the cluster. No value stays in memory."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from typing import Final, Literal

from msgspec import Struct

from symphony_doctor.changes.backup.live_messages import list_subjects, requests_at_once
from symphony_doctor.changes.backup.restore.plan import account_names
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.formats.backup_manifest import BadBackupError, SavedStream
from symphony_doctor.formats.nats.api_responses import StoredStreamMessage
from symphony_doctor.formats.nats.buckets import Bucket, ObjectInfo
from symphony_doctor.formats.nats.s2 import S2Error
from symphony_doctor.formats.nats.stream_archive import Archive
from symphony_doctor.sources.backups import Backup

MISSING: Final = ("deleted", "damaged")


class ComparedKey(Struct, gc=False):
    """A key or an object. Its message has ``sequence`` in the backup and ``revision`` in the cluster; 0 if none."""

    subject: str
    sequence: int = 0
    digest: bytes = b""
    size: int = 0
    """bytes of headers and payload"""
    is_expired: bool = False
    info: ObjectInfo | None = None
    state: Literal["unknown", "same", "added", "changed", "deleted", "expired", "damaged"] = "unknown"
    revision: int = 0
    live_size: int = 0
    is_wanted: bool = False
    is_restored: bool = False
    error: str = ""


class LiveBucket(Struct, frozen=True):
    """A bucket in the cluster. Its leader responds, so no value is stale. Every method raises ``RequestFailed``."""

    client: JetStreamClient
    bucket: Bucket
    is_serial: bool = False
    """writes expect the last sequence of the whole stream, and not that of their key"""

    @property
    def at_once(self) -> int:
        """Return how many values may be read or written concurrently.

        With ``is_serial``, each write expects the stream's last sequence, so concurrent ones would fail.
        """
        return 1 if self.is_serial else requests_at_once(self.client)

    async def last(self, subject: str) -> StoredStreamMessage:
        """Return the newest message of a key. If it has none, the sequence is 0."""
        message = await self.client.message(self.bucket.stream, subject)
        return message or StoredStreamMessage(subject=subject, seq=0, time="")

    def digest(self, message: StoredStreamMessage) -> bytes:
        """Return the digest of a value; empty if the key has none."""
        return self.bucket.digest(message.hdrs, message.data) if message.seq else b""

    async def subjects(self, pattern: str) -> dict[str, int]:
        """Return the number of messages on each subject."""
        listing = await list_subjects(self.client, self.bucket.stream, pattern)
        return listing.counts

    async def lacks_chunks(self, data: bytes) -> bool:
        """Tell whether ``data`` describes an object of which the bucket lacks some chunks."""
        info = self.bucket.info(data)
        if not info or not info.chunks:
            return False
        chunk_subject = self.bucket.prefix("C") + info.nuid
        counts = await self.subjects(chunk_subject)
        return sum(counts.values()) < info.chunks


class BucketComparison:
    """The ``keys`` of one bucket that match the patterns and differ. ``matched`` also counts the equal ones."""

    def __init__(self, backup: Backup, saved: SavedStream, patterns: Sequence[str] = ()) -> None:
        """Prepare to compare a saved bucket with the cluster: the keys that match ``patterns``, or else all."""
        self.backup = backup
        self.saved = saved
        self.bucket = Bucket(saved.name)
        self.keys = list[ComparedKey]()
        """the matching keys; after ``compare``, only those that differ"""
        self.matched = 0
        """the number of saved keys that match, whether or not they differ"""
        self.error = ""
        """why the bucket as a whole cannot be compared or restored"""
        self.advice = list[str]()
        """lines for the operator, shown below the bucket's keys"""
        self.label = f"{account_names(backup.manifest)[saved.account]}/{saved.name}"
        self.chunks: dict[str, list[tuple[int, int]]] = {}
        """sequence and size of the saved chunks, by the ID (``nuid``) of their object"""
        self.deleted_at = 0
        """the sequence of the last deletion of a matching key before the backup"""
        self._matches = self.bucket.matcher(patterns)
        self._archive: Archive | None = None

    @property
    def pending(self) -> list[ComparedKey]:
        """Return the keys that a restore has yet to write."""
        if self.error:
            return []
        return [key for key in self.keys if key.is_wanted and not key.is_restored and not key.error]

    @property
    def has_errors(self) -> bool:
        """Tell whether the bucket or any of its keys has an error."""
        return bool(self.error) or any(key.error for key in self.keys)

    @contextmanager
    def archive(self) -> Iterator[Archive]:
        """Open the saved messages. Raises ``BadBackupError``."""
        try:
            with self.backup.open(self.saved.files[-1]) as file:
                # the archive is reused with each newly opened file, because it remembers the offsets of messages
                if self._archive is None:
                    self._archive = Archive(file, self.saved.first_seq)
                self._archive.file = file
                yield self._archive
        except (S2Error, OSError) as error:
            raise BadBackupError(f"cannot read {self.saved.name} in {self.backup.folder}: {error}") from None

    async def read(self) -> None:
        """Fill ``keys`` from the backup, without comparing them. Their state is ``unknown``."""
        # an interrupt closes the file, which ends the thread
        with self.archive() as archive:
            self.keys = await asyncio.to_thread(self._saved_keys, archive)
        self.matched = len(self.keys)

    def _saved_keys(self, archive: Archive) -> list[ComparedKey]:
        """Return the keys or objects in a bucket's archive that match the patterns and have a value, by sequence.

        A key has no value if its newest message is a delete marker, whose digest is empty. The highest sequence of
        these markers is stored in ``deleted_at``.
        """
        keys = self._read_newest_messages(archive)
        self.deleted_at = max((key.sequence for key in keys if not key.digest), default=0)
        with_value = (key for key in keys if key.digest)
        return sorted(with_value, key=lambda key: key.sequence)

    def _read_newest_messages(self, archive: Archive) -> list[ComparedKey]:
        """Return the newest message of each key or object in an archive that matches the patterns.

        An object store keeps the content of its objects in separate messages, the chunks. The same pass over the
        archive adds the sequence and size of each chunk to ``chunks``, under the ID (NUID) of its object.
        """
        bucket = self.bucket
        chunk_prefix = bucket.prefix("C")
        newest_by_subject = dict[str, ComparedKey]()
        now = datetime.now(UTC)
        # an object store is read without the filter, because the subjects of chunks do not match the patterns
        messages = archive.messages() if bucket.has_objects else archive.messages(self._matches)
        for message in messages:
            subject = message.name.decode(errors="replace")
            size = len(message.headers) + len(message.data)
            if self._matches(message.name):
                newest_by_subject[subject] = ComparedKey(
                    subject=subject,
                    sequence=message.sequence,
                    size=size,
                    is_expired=message.is_expired(self.saved.config, now),
                    digest=bucket.digest(message.headers, message.data),
                    info=bucket.info(message.data),
                )
            elif subject.startswith(chunk_prefix):
                nuid = subject.removeprefix(chunk_prefix)
                self.chunks.setdefault(nuid, []).append((message.sequence, size))
        return list(newest_by_subject.values())

    async def compare(self, client: JetStreamClient, *, with_added: bool = False) -> list[ComparedKey]:
        """Compare the saved keys with the cluster. Keep those that differ in ``keys``, and return them.

        ``with_added`` includes the keys that only the cluster has. Raises ``RequestFailed`` and ``BadBackupError``.
        """
        live = LiveBucket(client, self.bucket)
        await self.read()
        if with_added:
            self.keys += await self._unsaved_keys(live)
        await for_each(partial(_compare_key, live), self.keys, live.at_once)
        self.keys = [key for key in self.keys if key.state != "same"]
        return self.keys

    async def _unsaved_keys(self, live: LiveBucket) -> list[ComparedKey]:
        """Return the matching keys of the live bucket that have no value in the backup."""
        live_subjects = await live.subjects(f"{self.bucket.prefix()}>")
        unsaved_subjects = live_subjects.keys() - {key.subject for key in self.keys}
        return [ComparedKey(subject) for subject in sorted(unsaved_subjects) if self._matches(subject.encode())]


async def _compare_key(live: LiveBucket, key: ComparedKey) -> None:
    """Compare a key's value in the cluster with that in the backup, and store the result in ``key``.

    This sets its ``state``, ``revision`` and ``live_size``, or else its ``error``. ``key.digest`` is the digest of the
    saved value. An object is ``damaged`` if it is unchanged, but some of its chunks are missing in the cluster.
    """
    if not _can_look_up(key.subject):
        key.error = "The name has a wildcard or is not UTF-8, so no server can look it up"
        return
    current = await live.last(key.subject)
    live_digest = live.digest(current)
    key.revision = current.seq
    key.live_size = len(current.hdrs) + len(current.data)
    has_live_value = bool(live_digest)
    if live_digest == key.digest:
        is_damaged = has_live_value and await live.lacks_chunks(current.data)
        key.state = "damaged" if is_damaged else "same"
    else:
        key.state = _kind_of_difference(key, has_live_value=has_live_value)


def _can_look_up(subject: str) -> bool:
    """Tell whether a request can name exactly this subject: it has no wildcard, and no bytes that were not UTF-8."""
    has_invalid_bytes = "\ufffd" in subject
    tokens = subject.split(".")
    has_wildcard = "*" in tokens or ">" in tokens
    return not (has_invalid_bytes or has_wildcard)


def _kind_of_difference(key: ComparedKey, *, has_live_value: bool) -> Literal["changed", "added", "expired", "deleted"]:
    """Return what has happened to a key whose value in the cluster is not the saved one."""
    if has_live_value:
        has_saved_value = bool(key.digest)
        return "changed" if has_saved_value else "added"
    return "expired" if key.is_expired else "deleted"
