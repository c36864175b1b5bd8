"""Saved keys and objects, written as new revisions, and the way back.

Each write names the revision that it replaces, so a client's write always wins. It carries the name of its step, by
which an undo knows it even after a kill. The replaced messages are on disk before the first write.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Collection, Iterable
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from symphony_doctor.atomic_files import write_all, writing
from symphony_doctor.backup.keys.comparison import Comparison, Key, LiveBucket
from symphony_doctor.changes.journal import StepRecord
from symphony_doctor.formats.nats.buckets import MARK, edited
from symphony_doctor.formats.nats.stream_archive import Archive
from symphony_doctor.jetstream.client import PATIENCE, retry
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.errors import TEMPORARY, Code, RequestFailed, RequestUncertain
from symphony_doctor.jetstream.responses import Config, Message, StreamInfo
from symphony_doctor.polling import poll

ACTION: Final = "backup.restore-keys"
OVERTAKEN: Final = "A client wrote it meanwhile, and that value stays"

_HEADERS: Final = 112
"""Bytes of the headers that a write adds, at most."""
_RECORD: Final = 34
_WRONG_REVISION: Final = frozenset({Code.WRONG_LAST_SEQUENCE, Code.WRITE_IN_FLIGHT})
_PASSING: Final = TEMPORARY | _WRONG_REVISION


def kept_file(record: StepRecord) -> Path:
    """Return the private file with the messages that a step has replaced."""
    return record.journal.directory / f"overwritten-{record.template.step}.jsonl"


class WholeBucketOnly(RequestFailed):
    """A setting of the bucket rules out the restore of single keys."""


def require_single_writes(config: Config) -> None:
    """Raise ``WholeBucketOnly`` unless a bucket stores a guarded write as it is."""
    # a counter takes only increments, and those without a guard, so a client's increment could be undone
    if config.get("allow_msg_counter"):
        raise WholeBucketOnly("Its keys are counters, so it can only be replaced as a whole")
    for setting in ("sealed", "no_ack", "subject_transform"):
        if config.get(setting):
            raise WholeBucketOnly(f"The bucket has the setting {setting}, so it can only be replaced as a whole")


def require_room(info: StreamInfo, writes: Iterable[tuple[str, int, int | None]]) -> None:
    """Raise ``RequestFailed`` unless writes fit: each is subject, size and replaced size. No other key may go."""
    count = info.state.messages
    size = info.state.bytes
    for subject, new, old in writes:
        is_added = old is None or info.config.get("max_msgs_per_subject") != 1
        count += is_added
        size += max(0, new + _HEADERS + (_RECORD + len(subject.encode()) if is_added else -(old or 0)))
    for name, needed in (("max_msgs", count), ("max_bytes", size)):
        if 0 < info.config.get(name, 0) < needed:
            raise RequestFailed(f"The bucket is too full. Raise its {name} to {needed:,}, or choose fewer keys")


class Writer(LiveBucket, frozen=True):
    """The writes to one bucket."""

    async def check(self, found: Comparison, keys: Collection[Key]) -> int:
        """Note the error of each key that cannot be written, and return the largest size of a message."""
        info = await self.client.stream(self.bucket.stream)
        config = info.config
        writes = list[tuple[str, int, int | None]]()
        limit: int = min(each for each in (self.client.max_payload, config.get("max_msg_size", 0)) if each > 0)
        if f"{self.bucket.prefix()}>" not in (config.get("subjects") or ()):
            raise RequestFailed("The bucket accepts no writes: it follows another one, or a restore has closed it")
        require_single_writes(config)
        for key in keys:
            chunks = found.chunks.get(key.info.nuid, []) if key.info else []
            if max(key.size, key.live_size) + _HEADERS > limit:
                key.error = f"With its guard, the old or new value exceeds the message limit of {limit:,} bytes"
            elif key.info and len(chunks) != (key.info.chunks or 0):
                key.error = "The backup lacks a part of its content. Choose another backup with --at"
            elif not key.error:
                writes.append((key.subject, key.size, key.live_size if key.revision else None))
                writes += ((info.name, min(limit, it - at), None) for _, it in chunks for at in range(0, it, limit))
        require_room(info, writes)
        return limit

    async def restore(self, found: Comparison, record: StepRecord) -> None:
        """Write the pending keys, and note the result in each. Also raises ``OSError``."""
        step = record.template.step
        keys = found.pending

        async def keep(key: Key) -> None:
            if (now := await self.last(key.subject)).seq == key.revision:
                write_all(handle, msgspec.json.encode(now) + b"\n")
            else:
                key.error = OVERTAKEN

        async def write(key: Key) -> None:
            try:
                saved = archive.message(key.sequence)
                data = await self._with_chunks(found, archive, saved.data, f"{_nuid(step)}{key.sequence:x}", limit)
                await self._put(key.subject, saved.headers, data, key.revision, step)
                key.is_restored = True
            except RequestFailed as error:
                if error.code in _PASSING or isinstance(error, RequestUncertain):
                    raise
                key.error = error.reason

        with writing(kept_file(record)) as handle:
            await for_each(keep, keys, self.at_once)
        record.began({"keys": len(keys)})
        size = 1 if self.bucket.has_objects else 4 * self.at_once
        with found.archive() as archive:
            for at in range(0, len(keys), size):
                # clients can fill the bucket meanwhile
                limit = await self.check(found, batch := keys[at : at + size])
                await for_each(write, (each for each in batch if not each.error), self.at_once)
        await self.sweep([step] if any(each.error for each in keys) else [])

    async def _with_chunks(self, found: Comparison, archive: Archive, data: bytes, nuid: str, limit: int) -> bytes:
        """Upload an object's content and return its new description. A renamed object can have the old ``nuid``."""
        if not (info := self.bucket.info(data)) or not info.chunks:
            return data
        digest = hashlib.sha256()
        count = 0
        for sequence, _ in found.chunks[info.nuid]:
            digest.update(chunk := archive.message(sequence).data)
            for at in range(0, len(chunk), limit):
                await self.client.deliver(self.bucket.prefix("C") + nuid, object, chunk[at : at + limit])
                count += 1
        computed = f"SHA-256={base64.urlsafe_b64encode(digest.digest()).decode()}"
        if info.digest and info.digest[4:].rstrip("=") != computed[4:].rstrip("="):
            raise RequestFailed("Its saved content does not match its digest. Choose another backup with --at")
        return edited(data, nuid=nuid, chunks=count)

    async def _put(self, subject: str, stored: bytes, data: bytes, revision: int, step: str = "") -> None:
        """Write a key that has this revision. The guard makes it safe to send it again after a lost response."""

        async def once() -> None:
            guard = b"Nats-Expected-Last-Subject-Sequence: %d" % revision
            if self.is_serial:
                last = (await self.client.stream(self.bucket.stream)).state.last_seq
                if (await self.last(subject)).seq == revision:
                    guard = b"Nats-Expected-Last-Sequence: %d" % last
            try:
                await self.client.deliver(subject, object, data, self.bucket.headers(stored, guard, step))
            except RequestFailed as error:
                if error.code not in _WRONG_REVISION or (now := await self.last(subject)).seq == revision:
                    raise
                if self.digest(now) != self.bucket.digest(stored, data):
                    raise RequestFailed(OVERTAKEN) from None

        await retry(once, poll(PATIENCE + self.client.seconds, 0.02), _PASSING)

    async def sweep(self, steps: Collection[str]) -> None:
        """Remove the chunks that these steps have uploaded, and that belong to no object."""
        if not steps or not self.bucket.has_objects:
            return
        start = self.bucket.prefix("C")
        names = f"{self.bucket.prefix()}>"
        own = {it for it in await self.subjects(f"{start}>") if any(it.startswith(start + _nuid(x)) for x in steps)}
        messages = await for_each(self.last, await self.subjects(names) if own else (), self.at_once)
        own -= {start + info.nuid for each in messages if (info := self.bucket.info(each.data)) and not info.deleted}
        # an object that has vanished since the listing can have another name now
        for subject in own if all(each.seq for each in messages) else ():
            await self.client.change(f"$JS.API.STREAM.PURGE.{self.bucket.stream}", object, {"filter": subject})

    async def undo(self, record: StepRecord) -> dict[str, str]:
        """Put back what a step has replaced. Return the reason for each key that stays. Also raises ``OSError``."""
        step = record.template.step
        left = dict[str, str]()

        async def put_back(former: Message, now: Message) -> None:
            headers, data = (former.hdrs, former.data) if former.seq else self.bucket.deletion(now.data)
            try:
                if MARK + step.encode() not in now.hdrs.splitlines():
                    left[now.subject] = OVERTAKEN
                elif await self.lacks_chunks(data):
                    left[now.subject] = "Its former content is no longer in the bucket"
                else:
                    await self._put(now.subject, headers, data, now.seq)
            except RequestFailed as error:
                if error.code in _PASSING:
                    raise
                left[now.subject] = error.reason

        with kept_file(record).open("rb") as file:
            while batch := [msgspec.json.decode(each, type=Message) for each in islice(file, self.at_once)]:
                both = zip(batch, await for_each(self.last, (each.subject for each in batch)), strict=True)
                pairs = [(old, now) for old, now in both if self.digest(old) != self.digest(now)]
                # any other bucket refuses what does not fit
                if pairs and (info := await self.client.stream(self.bucket.stream)).config.get("discard") != "new":
                    require_room(info, ((a.subject, len(a.hdrs + a.data), len(b.hdrs + b.data)) for a, b in pairs))
                await for_each(lambda pair: put_back(*pair), pairs)
        await self.sweep([step])
        return {self.bucket.name(subject): why for subject, why in left.items()}


def _nuid(step: str) -> str:
    """Return the start of the ``nuid`` of each object that a step writes."""
    return hashlib.sha256(step.encode()).hexdigest()[:14]
