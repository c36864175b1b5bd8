"""Random buckets and object stores close to their limits, with writers that record what each key held and when."""

import asyncio
import base64
import hashlib
import json
import math
import random
import time
from collections import defaultdict
from dataclasses import dataclass

import nats.errors

from tests.support.backups import PATIENCE, ask

WRITERS = 4
CHUNK = 128 * 1024
ROLLUP = {"Nats-Rollup": "sub"}


@dataclass(frozen=True)
class Write:
    """A write that the server has not refused. Without a ``digest`` it deletes the key."""

    digest: str | None
    sent: float
    confirmed: float


def digest_of(value):
    return "SHA-256=" + base64.urlsafe_b64encode(hashlib.sha256(value).digest()).decode()


class RefusedError(Exception):
    """The stream is full."""


class BusyBucket:
    """A key-value bucket of about ``size`` bytes. Each key has one writer, so its writes have an order."""

    kind = "KV"

    def __init__(self, client, name, seed, size, value_size, **config):
        self.client = client
        self.name = name
        self.stream = f"{self.kind}_{name}"
        self.random = random.Random(f"{seed} {name}")  # noqa: S311
        self.value_size = value_size
        self.config = config
        self.history = config.get("max_msgs_per_subject", 1)
        self.keys = [f"k{number}" for number in range(size // value_size // self.history)]
        self.writes = defaultdict(list)
        self.is_writing = True

    async def create(self):
        subjects = [f"$KV.{self.name}.>" if self.kind == "KV" else f"$O.{self.name}.>"]
        config = {"name": self.stream, "subjects": subjects, "discard": "new", "allow_rollup_hdrs": True, **self.config}
        await ask(self.client, f"STREAM.CREATE.{self.stream}", config)

        async def fill(keys):
            for key in keys * self.history:
                await self._recorded(key, self._value())

        await asyncio.gather(*(fill(self.keys[writer::WRITERS]) for writer in range(WRITERS)))
        info = await self.info()
        headroom = info["state"]["bytes"] // 50 + 2 * WRITERS * self.value_size
        self.max_bytes = info["state"]["bytes"] + headroom
        await ask(self.client, f"STREAM.UPDATE.{self.stream}", info["config"] | {"max_bytes": self.max_bytes})

    async def info(self):
        return await ask(self.client, f"STREAM.INFO.{self.stream}")

    async def write(self):
        """Rewrite, delete and add keys while ``is_writing``. Some keys stay untouched, and some are hot."""
        untouched = self.random.choice((0.0, 0.2))
        used = [key for key in self.keys if self.random.random() >= untouched]
        await asyncio.gather(*(self._write(used[writer::WRITERS]) for writer in range(WRITERS)))

    async def _write(self, keys):
        position = 0
        while self.is_writing:
            # from the newest key down, which empties the blocks that a snapshot reads last
            position = (position - 1) % len(keys)
            draw = self.random.random()
            if draw < 0.05:
                await self._recorded(keys[position], None)
                keys[position] += "n"
            key = keys[0] if draw > 0.9 else self.random.choice(keys) if draw > 0.7 else keys[position]
            await self._recorded(key, self._value())

    def _value(self):
        size = self.random.randint(self.value_size * 3 // 4, self.value_size * 5 // 4)
        return self.random.randbytes(size * 3 // 4).ljust(size)

    async def _recorded(self, key, value):
        sent = time.time()
        digest = value and digest_of(value)
        try:
            await (self.put(key, value) if value else self.delete(key))
        except RefusedError:
            return
        except nats.errors.Error:
            self.writes[key].append(Write(digest, sent, math.inf))
        else:
            self.writes[key].append(Write(digest, sent, time.time()))

    async def publish(self, subject, data, headers=None):
        if error := json.loads((await self.client.request(subject, data, PATIENCE, headers=headers)).data).get("error"):
            raise RefusedError(error)

    async def purge(self, subject):
        await ask(self.client, f"STREAM.PURGE.{self.stream}", {"filter": subject})

    async def put(self, key, value):
        await self.publish(f"$KV.{self.name}.{key}", value)

    async def delete(self, key):
        subject = f"$KV.{self.name}.{key}"
        draw = self.random.random()
        if draw < 0.3:
            await self.purge(subject)
        elif draw < 0.6 and self.history == 1:
            await self.publish(subject, b"", {"KV-Operation": "DEL"})
        else:
            await self.publish(subject, b"", {"KV-Operation": "PURGE", **ROLLUP})

    async def message(self, **wanted):
        reply = await self.client.request(
            f"$JS.API.STREAM.MSG.GET.{self.stream}", json.dumps(wanted).encode(), PATIENCE
        )
        answer = json.loads(reply.data)
        assert "message" in answer or answer["error"]["err_code"] == 10037, answer
        message = answer.get("message", {})
        return message.get("seq", 0), base64.b64decode(message.get("data", ""))

    async def get(self, key):
        """Return the digest of a key's value, or ``None``."""
        _, value = await self.message(last_by_subj=f"$KV.{self.name}.{key}")
        return digest_of(value) if value else None

    def possible(self, key, start, end):
        """Return the digests that a key can have had between two times."""
        digests = {None}
        for write in self.writes[key]:
            if write.confirmed < start:
                digests = {write.digest}
            elif write.sent < end:
                digests.add(write.digest)
        return digests

    async def problems(self, start, end):
        """Compare the restored bucket with the record of a backup's time."""
        state = (await self.info())["state"]
        problems = [f"{self.stream} exceeds its limit"] if state["bytes"] > self.max_bytes else []
        for key in self.writes:
            found = await self.get(key)
            if found not in self.possible(key, start, end):
                problems.append(f"{self.stream}: {key} has {'a wrong' if found else 'no'} value")
        try:
            await self.put("after", b"x")
        except RefusedError as error:
            problems.append(f"{self.stream} refuses a write: {error}")
        return problems


class BusyObjectStore(BusyBucket):
    """An object store, used as nats.go does: first the chunks, then the description, then a purge of the old chunks."""

    kind = "OBJ"

    def __init__(self, *arguments, **config):
        super().__init__(*arguments, **config)
        self.nuids = {}

    def _description(self, key):
        return f"$O.{self.name}.M.{base64.urlsafe_b64encode(key.encode()).decode()}"

    async def put(self, key, value):
        nuid = self.random.randbytes(11).hex()
        starts = range(0, len(value), CHUNK)
        try:
            for start in starts:
                await self.publish(f"$O.{self.name}.C.{nuid}", value[start : start + CHUNK])
            await self._describe(key, nuid=nuid, size=len(value), chunks=len(starts), digest=digest_of(value))
        except RefusedError:
            await self.purge(f"$O.{self.name}.C.{nuid}")
            raise
        self.nuids[key] = nuid

    async def delete(self, key):
        await self._describe(key, nuid=self.nuids.get(key, ""), size=0, chunks=0, deleted=True)

    async def _describe(self, key, **fields):
        description = json.dumps({"name": key, "bucket": self.name, **fields}).encode()
        await self.publish(self._description(key), description, ROLLUP)
        if former := self.nuids.pop(key, ""):
            await self.purge(f"$O.{self.name}.C.{former}")

    async def get(self, key):
        _, data = await self.message(last_by_subj=self._description(key))
        if not data or (description := json.loads(data)).get("deleted"):
            return None
        sequence = 0
        content = b""
        for _ in range(description["chunks"]):
            subject = f"$O.{self.name}.C.{description['nuid']}"
            sequence, chunk = await self.message(seq=sequence + 1, next_by_subj=subject)
            content += chunk
        return description["digest"] if digest_of(content) == description["digest"] else "damaged"
