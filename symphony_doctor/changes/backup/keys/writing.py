"""Writing saved keys and objects as new revisions, and undoing that.

Each write names the revision that it replaces, so a client's write always wins. It carries the name of its step, by
which an undo recognises it even after a kill. The replaced messages are on disk before the first write.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Collection, Iterable
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct

from symphony_doctor.changes.atomic_files import write_all, writing
from symphony_doctor.changes.backup.keys.comparison import BucketComparison, ComparedKey, LiveBucket
from symphony_doctor.changes.jetstream.client import PATIENCE, retry
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.errors import TEMPORARY, Code, RequestFailed, RequestUncertain
from symphony_doctor.changes.session.journal import StepJournal
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.nats.api_responses import Config, StoredStreamMessage, StreamInfo
from symphony_doctor.formats.nats.buckets import RESTORED_BY_HEADER, with_json_fields
from symphony_doctor.formats.nats.stream_archive import Archive

ACTION: Final = "backup.restore-keys"
OVERTAKEN: Final = "A client wrote it meanwhile, and that value stays"

_ADDED_HEADER_BYTES: Final = 112
"""Bytes of the headers that a write adds, at most."""
_RECORD_OVERHEAD_BYTES: Final = 34
_WRONG_REVISION: Final = frozenset({Code.WRONG_LAST_SEQUENCE, Code.WRITE_IN_FLIGHT})
_RETRYABLE: Final = TEMPORARY | _WRONG_REVISION


def undo_file(record: StepJournal) -> Path:
    """Return the private file with the messages that a step has replaced."""
    return record.journal.directory / f"overwritten-{record.template.step}.jsonl"


class WholeBucketOnly(RequestFailed):
    """A setting of the bucket rules out the restore of single keys."""


def require_single_writes(config: Config) -> None:
    """Raise ``WholeBucketOnly`` unless a bucket stores and confirms a write with an expected revision, unchanged."""
    # a counter takes only increments without an expected revision, so a client's increment could be undone
    if config.get("allow_msg_counter"):
        raise WholeBucketOnly("Its keys are counters, so it can only be replaced as a whole")
    for setting in ("sealed", "no_ack", "subject_transform"):
        if config.get(setting):
            raise WholeBucketOnly(f"The bucket has the setting {setting}, so it can only be replaced as a whole")


class PlannedWrite(Struct, frozen=True, gc=False):
    """A message of ``size`` bytes. ``replaced_size`` is that of its subject's current message, if there is one."""

    subject: str
    size: int
    replaced_size: int | None


def require_room(info: StreamInfo, writes: Iterable[PlannedWrite]) -> None:
    """Raise ``RequestFailed`` unless the writes fit a bucket's limits, so that they displace no other key."""
    keeps_history = info.config.get("max_msgs_per_subject") != 1
    needed_messages = info.state.messages
    needed_bytes = info.state.bytes
    for write in writes:
        size = write.size + _ADDED_HEADER_BYTES
        # a write adds a message, unless it replaces the only one that the bucket keeps for its key
        if write.replaced_size is None or keeps_history:
            needed_messages += 1
            needed_bytes += size + _RECORD_OVERHEAD_BYTES + len(write.subject.encode())
        else:
            needed_bytes += max(0, size - write.replaced_size)
    for setting, needed in (("max_msgs", needed_messages), ("max_bytes", needed_bytes)):
        if 0 < info.config.get(setting, 0) < needed:
            raise RequestFailed(f"The bucket is too full. Raise its {setting} to {needed:,}, or choose fewer keys")


def _write_refusal(key: ComparedKey, saved_chunk_count: int, limit: int) -> str:
    """Return why a saved key or object cannot be written in messages of at most ``limit`` bytes; empty if it can."""
    # the live value must fit too, because an undo writes it again
    largest_write = max(key.size, key.live_size) + _ADDED_HEADER_BYTES
    if largest_write > limit:
        return f"With its guard, the old or new value exceeds the message limit of {limit:,} bytes"
    lacks_chunks = key.info and saved_chunk_count != (key.info.chunks or 0)
    if lacks_chunks:
        return "The backup lacks a part of its content. Choose another backup with --at"
    return ""


def _planned_writes(
    key: ComparedKey, chunks: Iterable[tuple[int, int]], stream_name: str, limit: int
) -> list[PlannedWrite]:
    """Return the messages that restore a key or object: its value, and its ``chunks`` in pieces of ``limit`` bytes."""
    replaced_size = key.live_size if key.revision else None
    writes = [PlannedWrite(key.subject, key.size, replaced_size)]
    for _sequence, chunk_size in chunks:
        for offset in range(0, chunk_size, limit):
            piece_size = min(limit, chunk_size - offset)
            # only the length of the subject counts, and the stream's name serves as an estimate
            writes.append(PlannedWrite(stream_name, piece_size, replaced_size=None))
    return writes


class _ChangedKey(NamedTuple):
    """The message that a key had before a restore, and its newest one."""

    former: StoredStreamMessage
    current: StoredStreamMessage


class KeyWriter(LiveBucket, frozen=True):
    """The writes to one bucket."""

    async def check(self, comparison: BucketComparison, keys: Collection[ComparedKey]) -> int:
        """Check whether saved ``keys`` can be written to the live bucket, and return its largest message size in bytes.

        A key that cannot be written gets the reason in its ``error``. Raises ``RequestFailed`` if the bucket accepts
        no writes of single keys, or if the remaining keys would exceed its limits and so displace others.
        """
        info = await self.client.stream(self.bucket.stream)
        size_limits = (self.client.max_payload, info.config.get("max_msg_size", 0))
        limit: int = min(size for size in size_limits if size > 0)
        self._require_writable(info.config)
        writes = []
        for key in keys:
            # only an object has ``info`` and chunks
            chunks = comparison.chunks.get(key.info.nuid, []) if key.info else []
            if refusal := _write_refusal(key, len(chunks), limit):
                key.error = refusal
            if not key.error:
                writes += _planned_writes(key, chunks, info.name, limit)
        require_room(info, writes)
        return limit

    def _require_writable(self, config: Config) -> None:
        """Raise ``RequestFailed`` unless the live bucket with this configuration accepts writes of single keys."""
        subjects = config.get("subjects") or ()
        listens_to_own_keys = f"{self.bucket.prefix()}>" in subjects
        if not listens_to_own_keys:
            raise RequestFailed("The bucket accepts no writes: it follows another one, or a restore has closed it")
        require_single_writes(config)

    async def restore(self, comparison: BucketComparison, record: StepJournal) -> None:
        """Write the pending keys of a comparison back to the live bucket, and set ``is_restored`` or ``error`` in each.

        Their current values are first saved to a file, for an undo. ``record`` is this restore's step in the
        journal. Raises ``RequestFailed`` and ``OSError``.
        """
        step_id = record.template.step
        keys = comparison.pending
        with writing(undo_file(record)) as handle:
            await for_each(partial(self._save_for_undo, handle), keys, self.at_once)
        record.began({"keys": len(keys)})
        # objects are restored one at a time, and keys in batches; `at_once` limits the concurrent requests
        batch_size = 1 if self.bucket.has_objects else 4 * self.at_once
        with comparison.archive() as archive:
            for start in range(0, len(keys), batch_size):
                batch = keys[start : start + batch_size]
                # each batch is checked again, because clients can fill the bucket meanwhile
                max_message_bytes = await self.check(comparison, batch)
                writable = [key for key in batch if not key.error]
                restore_key = partial(self._restore_key, comparison, archive, step_id, max_message_bytes)
                await for_each(restore_key, writable, self.at_once)
        # a failed object can leave uploaded chunks behind
        if any(key.error for key in keys):
            await self.remove_orphaned_chunks([step_id])

    async def _save_for_undo(self, handle: int, key: ComparedKey) -> None:
        """Append a key's current message to the undo file, or set its ``error`` if it changed since the comparison."""
        current = await self.last(key.subject)
        if current.seq == key.revision:
            write_all(handle, msgspec.json.encode(current) + b"\n")
        else:
            key.error = OVERTAKEN

    async def _restore_key(
        self, comparison: BucketComparison, archive: Archive, step_id: str, max_message_bytes: int, key: ComparedKey
    ) -> None:
        """Write one saved key or object to the live bucket, unless a client has changed it since the comparison.

        A definite refusal becomes the key's ``error``; temporary and uncertain failures are raised. ``step_id`` is
        the ID of this restore in the journal. It goes into a header of the write, and into an object's new ID
        (``nuid``), so that an undo can recognise both.
        """
        try:
            saved = archive.message(key.sequence)
            nuid = f"{_nuid_prefix(step_id)}{key.sequence:x}"
            data = await self._upload_chunks(comparison, archive, saved.data, nuid, max_message_bytes)
            await self._put(key.subject, saved.headers, data, key.revision, step_id)
            key.is_restored = True
        except RequestFailed as error:
            if error.code in _RETRYABLE or isinstance(error, RequestUncertain):
                raise
            key.error = error.reason

    async def _upload_chunks(
        self, comparison: BucketComparison, archive: Archive, data: bytes, nuid: str, limit: int
    ) -> bytes:
        """Upload the saved content of the object that ``data`` describes, and return its new description.

        The content gets a new ``nuid``, because a renamed object can have the old one. No piece exceeds ``limit``
        bytes. The ``data`` of a key, or of an object without content, is returned as it is.
        """
        info = self.bucket.info(data)
        if not info or not info.chunks:
            return data
        chunk_subject = self.bucket.prefix("C") + nuid
        digest = hashlib.sha256()
        piece_count = 0
        for sequence, _ in comparison.chunks[info.nuid]:
            chunk = archive.message(sequence).data
            digest.update(chunk)
            for offset in range(0, len(chunk), limit):
                await self.client.deliver(chunk_subject, object, chunk[offset : offset + limit])
                piece_count += 1
        # check the digest before the caller writes the description, which makes the chunks visible as an object
        computed = f"SHA-256={base64.urlsafe_b64encode(digest.digest()).decode()}"
        if info.digest and _comparable_digest(info.digest) != _comparable_digest(computed):
            raise RequestFailed("Its saved content does not match its digest. Choose another backup with --at")
        return with_json_fields(data, nuid=nuid, chunks=piece_count)

    async def _put(self, subject: str, headers: bytes, data: bytes, revision: int, step_id: str = "") -> None:
        """Write a key if it still has this ``revision``. Raises ``RequestFailed`` if a client wrote another value.

        The condition makes a retry safe after a lost response. ``step_id`` is the ID of the restore in the journal,
        if any. It goes into a header, by which an undo recognises the write.
        """

        async def try_write() -> None:
            """Send the write once. A refusal for the revision counts as success if the key has the wanted value."""
            guard = await self._guard_header(subject, revision)
            try:
                await self.client.deliver(subject, object, data, self.bucket.headers(headers, guard, step_id))
            except RequestFailed as error:
                if error.code not in _WRONG_REVISION:
                    raise
                current = await self.last(subject)
                if current.seq == revision:
                    # the key is unchanged, so a retry can succeed
                    raise
                has_wanted_value = self.digest(current) == self.bucket.digest(headers, data)
                if not has_wanted_value:
                    raise RequestFailed(OVERTAKEN) from None

        await retry(try_write, poll(PATIENCE + self.client.seconds, every=0.02), _RETRYABLE)

    async def _guard_header(self, subject: str, revision: int) -> bytes:
        """Return the header that makes a server refuse a write unless the key still has this revision.

        With ``is_serial``, an unchanged key is guarded by the last sequence of the whole stream. That is for mirrors
        before NATS 2.11.5, which check a key's expected revision themselves, and can stall on it.
        """
        if self.is_serial:
            info = await self.client.stream(self.bucket.stream)
            current = await self.last(subject)
            if current.seq == revision:
                return b"Nats-Expected-Last-Sequence: %d" % info.state.last_seq
        return b"Nats-Expected-Last-Subject-Sequence: %d" % revision

    async def remove_orphaned_chunks(self, step_ids: Collection[str]) -> None:
        """Remove the chunks that failed or undone restores have uploaded to an object store, if no object uses them.

        ``step_ids`` are the IDs of those restores in the journal. The subject of a chunk shows which restore has
        uploaded it.
        """
        if not step_ids or not self.bucket.has_objects:
            return
        uploaded = await self._chunks_uploaded_by(step_ids)
        if not uploaded:
            return
        in_use = await self._chunks_in_use()
        if in_use is None:
            return  # it is unknown which chunks are in use, so all stay
        for subject in uploaded - in_use:
            await self.client.change(f"$JS.API.STREAM.PURGE.{self.bucket.stream}", object, {"filter": subject})

    async def _chunks_uploaded_by(self, step_ids: Collection[str]) -> set[str]:
        """Return the subjects of the chunks that the restores with these IDs have uploaded to the object store."""
        chunk_prefix = self.bucket.prefix("C")
        step_prefixes = tuple(chunk_prefix + _nuid_prefix(step_id) for step_id in step_ids)
        chunk_subjects = await self.subjects(f"{chunk_prefix}>")
        return {subject for subject in chunk_subjects if subject.startswith(step_prefixes)}

    async def _chunks_in_use(self) -> set[str] | None:
        """Return the subjects of the chunks that live objects use.

        Return ``None`` if an object vanishes while the objects are read: it may have been renamed, and still use its
        chunks.
        """
        # each object has a description: the last message on its subject. Its sequence is 0 if that message is gone
        object_subjects = await self.subjects(f"{self.bucket.prefix()}>")
        descriptions = await for_each(self.last, object_subjects, self.at_once)
        if any(description.seq == 0 for description in descriptions):
            return None
        # the chunks of an object have the subject $O.BUCKET.C.NUID, with the ID from its description
        chunk_prefix = self.bucket.prefix("C")
        in_use = set()
        for description in descriptions:
            info = self.bucket.info(description.data)
            if info and not info.deleted:
                in_use.add(chunk_prefix + info.nuid)
        return in_use

    async def undo(self, record: StepJournal) -> dict[str, str]:
        """Revert the keys that a step has written. Return the reason for each that cannot be reverted, by its name.

        Raises ``RequestFailed`` and ``OSError``.
        """
        step_id = record.template.step
        failures = dict[str, str]()
        # the undo file has a line for each key, with the message that the key had before the restore
        with undo_file(record).open("rb") as file:
            while batch := [msgspec.json.decode(line, type=StoredStreamMessage) for line in islice(file, self.at_once)]:
                changes = await self._changes_since(batch)
                if changes:
                    await self._require_room_to_revert(changes)
                    await for_each(partial(self._revert, step_id, failures), changes)
        # the objects have their former content again, so the chunks that the restore uploaded are no longer used
        await self.remove_orphaned_chunks([step_id])
        return {self.bucket.name(subject): reason for subject, reason in failures.items()}

    async def _changes_since(self, former_messages: list[StoredStreamMessage]) -> list[_ChangedKey]:
        """Given the messages that keys had before a restore, return those keys whose current value differs."""
        current_messages = await for_each(self.last, [message.subject for message in former_messages])
        return [
            _ChangedKey(former, current)
            for former, current in zip(former_messages, current_messages, strict=True)
            if self.digest(former) != self.digest(current)
        ]

    async def _require_room_to_revert(self, changes: list[_ChangedKey]) -> None:
        """Raise ``RequestFailed`` if writing the former values would displace other keys."""
        info = await self.client.stream(self.bucket.stream)
        if info.config.get("discard") == "new":
            # the server refuses a write that does not fit
            return
        writes = [
            PlannedWrite(former.subject, len(former.hdrs + former.data), len(current.hdrs + current.data))
            for former, current in changes
        ]
        require_room(info, writes)

    async def _revert(self, step_id: str, failures: dict[str, str], change: _ChangedKey) -> None:
        """Undo the restore of one key: write its former value, or delete the key if it had none.

        The key is changed only if its current value is the one that the restore ``step_id`` wrote, so a client's
        later write stays. If the key is not reverted, the reason is added to ``failures``, by subject. Temporary
        errors are raised.
        """
        former, current = change
        # the sequence 0 means that the key had no message before the restore
        if former.seq:
            headers = former.hdrs
            data = former.data
        else:
            headers, data = self.bucket.deletion(current.data)
        is_written_by_step = RESTORED_BY_HEADER + step_id.encode() in current.hdrs.splitlines()
        try:
            if not is_written_by_step:
                failures[current.subject] = OVERTAKEN
            elif await self.lacks_chunks(data):
                failures[current.subject] = "Its former content is no longer in the bucket"
            else:
                await self._put(current.subject, headers, data, current.seq)
        except RequestFailed as error:
            if error.code in _RETRYABLE:
                raise
            failures[current.subject] = error.reason


def _comparable_digest(digest: str) -> str:
    """Return an object's digest without its leading ``SHA-`` and its padding, whose spelling does not matter."""
    return digest[len("SHA-") :].rstrip("=")


def _nuid_prefix(step_id: str) -> str:
    """Return the start of the ID (``nuid``) of each object that the restore ``step_id`` writes."""
    return hashlib.sha256(step_id.encode()).hexdigest()[:14]
