"""The keys or objects of a saved bucket, compared with those in the cluster. No value stays in memory."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Final, Literal

from msgspec import Struct

from symphony_doctor.backup.live_messages import list_subjects, requests_at_once
from symphony_doctor.backup.restore.plan import account_names
from symphony_doctor.formats.backup_manifest import BadBackupError, SavedStream
from symphony_doctor.formats.nats.buckets import Bucket, ObjectInfo
from symphony_doctor.formats.nats.s2 import S2Error
from symphony_doctor.formats.nats.stream_archive import Archive
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.responses import Message
from symphony_doctor.sources.backups import Backup

MISSING: Final = ("deleted", "damaged")


class Key(Struct, gc=False):
    """A key or an object. ``sequence`` is that in the backup, ``revision`` that in the cluster; 0 is none."""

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

    client: JetStream
    bucket: Bucket
    is_serial: bool = False
    """writes expect the last sequence of the whole stream, and not that of their key"""

    @property
    def at_once(self) -> int:
        """Return how many values can be under way."""
        return 1 if self.is_serial else requests_at_once(self.client)

    async def last(self, subject: str) -> Message:
        """Return the newest message of a key. If it has none, the sequence is 0."""
        return await self.client.message(self.bucket.stream, subject) or Message(subject, 0, "")

    def digest(self, message: Message) -> bytes:
        """Return the digest of a value; empty if the key has none."""
        return self.bucket.digest(message.hdrs, message.data) if message.seq else b""

    async def subjects(self, pattern: str) -> dict[str, int]:
        """Return the number of messages on each subject."""
        return (await list_subjects(self.client, self.bucket.stream, pattern)).counts

    async def lacks_chunks(self, data: bytes) -> bool:
        """Tell whether a message describes an object whose content is not all there."""
        if not (info := self.bucket.info(data)) or not info.chunks:
            return False
        return sum((await self.subjects(self.bucket.prefix("C") + info.nuid)).values()) < info.chunks


class Comparison:
    """The ``keys`` of one bucket that match the patterns and differ. ``matched`` also counts the equal ones."""

    def __init__(self, backup: Backup, saved: SavedStream, patterns: Sequence[str] = ()) -> None:
        self.backup = backup
        self.saved = saved
        self.bucket = Bucket(saved.name)
        self.keys = list[Key]()
        self.matched = 0
        self.error = ""
        self.advice = list[str]()
        self.label = f"{account_names(backup.manifest)[saved.account]}/{saved.name}"
        self.chunks: dict[str, list[tuple[int, int]]] = {}
        """sequence and size of the saved chunks, by the ``nuid`` of their object"""
        self.deleted_at = 0
        """the sequence of the last deletion of a matching key before the backup"""
        self._matches = self.bucket.matcher(patterns)
        self._archive: Archive | None = None

    @property
    def pending(self) -> list[Key]:
        """Return the keys that a restore has yet to write."""
        return [each for each in self.keys if each.is_wanted and not (each.is_restored or each.error or self.error)]

    @contextmanager
    def archive(self) -> Iterator[Archive]:
        """Open the saved messages. Raises ``BadBackupError``."""
        try:
            with self.backup.open(self.saved.files[-1]) as file:
                self._archive = self._archive or Archive(file, self.saved.first_seq)
                self._archive.file = file
                yield self._archive
        except (S2Error, OSError) as error:
            raise BadBackupError(f"cannot read {self.saved.name} in {self.backup.folder}: {error}") from None

    async def read(self) -> None:
        """Read the saved keys, whose state is then unknown."""
        # an interrupt closes the file, which ends the thread
        with self.archive() as archive:
            self.keys = await asyncio.to_thread(self._saved_keys, archive)
        self.matched = len(self.keys)

    def _saved_keys(self, archive: Archive) -> list[Key]:
        bucket = self.bucket
        found = dict[str, Key]()
        now = datetime.now(UTC)
        for each in archive.messages(bool if bucket.has_objects else self._matches):
            subject = each.name.decode(errors="replace")
            size = len(each.headers) + len(each.data)
            if self._matches(each.name):
                is_old = each.is_expired(self.saved.config, now)
                digest = bucket.digest(each.headers, each.data)
                found[subject] = Key(subject, each.sequence, digest, size, is_old, bucket.info(each.data))
            elif subject.startswith(start := bucket.prefix("C")):
                self.chunks.setdefault(subject.removeprefix(start), []).append((each.sequence, size))
        self.deleted_at = max((each.sequence for each in found.values() if not each.digest), default=0)
        return sorted((each for each in found.values() if each.digest), key=lambda each: each.sequence)

    async def compare(self, client: JetStream, *, with_added: bool = False) -> list[Key]:
        """Return the keys that differ. Raises ``RequestFailed`` and ``BadBackupError``."""
        live = LiveBucket(client, self.bucket)

        async def compare(key: Key) -> None:
            if "\ufffd" in key.subject or {"*", ">"} & {*key.subject.split(".")}:
                key.error = "The name has a wildcard or is not UTF-8, so no server can look it up"
                return
            now = await live.last(key.subject)
            key.revision, key.live_size, digest = now.seq, len(now.hdrs) + len(now.data), live.digest(now)
            if digest == key.digest:
                key.state = "damaged" if digest and await live.lacks_chunks(now.data) else "same"
            elif digest:
                key.state = "changed" if key.digest else "added"
            else:
                key.state = "expired" if key.is_expired else "deleted"

        await self.read()
        if with_added:
            others = (await live.subjects(f"{self.bucket.prefix()}>")).keys() - {each.subject for each in self.keys}
            self.keys += (Key(each) for each in sorted(others) if self._matches(each.encode()))
        await for_each(compare, self.keys, live.at_once)
        self.keys = [each for each in self.keys if each.state != "same"]
        return self.keys
