"""Random streams under random limits, each in an account of its own. The seed decides everything."""

from __future__ import annotations

import json
import random
import time
from contextlib import suppress

import nats.errors

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.lab import control

STREAM = "S"
_HOUR = 3600 * 10**9
_KB = 1024
_UNLIMITED = {"mem_storage": -1, "disk_storage": -1, "streams": -1, "consumer": -1}
_HEADERS = (b"", b"", b"Plain: 1\r\n", b"Twice: 1\r\nTwice: 2\r\n", b"Odd:  \xff\xfe \r\n", b"Nats-Msg-Id: %d\r\n")


async def limit(lab, name, jetstream=(), tier=0, **others):
    """Give an account these limits, and no others. Create it if it is new."""
    if all(each.name != name for each in lab.keys.users):
        lab.add_account(name)
    key = next(each.key for each in lab.keys.users if each.name == name)
    claims = jwt_make.account_claims(key, name)
    limits = {**_UNLIMITED, **dict(jetstream)}
    claims["nats"]["limits"] |= others | ({"tiered_limits": {f"R{tier}": limits}} if tier else limits)
    jwt = jwt_make.encode(claims, lab.keys.identity.operator_signing_seed, issued_at=int(time.time()))
    async with lab.system_client() as system:
        await control.push_account(system, jwt, expect=sum(each.pid is not None for each in lab.nodes))


async def content(lab, account):
    """Return all that a client sees of the stream, apart from times and replicas."""
    async with lab.client(account) as connection:
        client = JetStreamClient(connection, 20).for_new_streams()
        info = await client.find_stream(STREAM)
        messages = []
        at = 1
        if info is None:
            return None
        while found := await client.message(STREAM, at, next_of=">"):
            messages.append((found.seq, found.subject, found.hdrs, found.data))
            at = found.seq + 1
        metadata = {key: value for key, value in (info.config.get("metadata") or {}).items() if key[0] != "_"}
        return {
            "streams": sorted(await client.stream_names()),
            "config": {**info.config, "num_replicas": 0, "metadata": metadata},
            "last": info.state.last_seq,
            "messages": messages,
            "to do": {each.name: each.num_pending + each.num_ack_pending for each in await client.consumers(STREAM)},
        }


class Draw:
    """One stream. ``obstacle`` names a change after the backup for which a restore may refuse or fail."""

    def __init__(self, lab, seed):
        self.lab = lab
        self.account = f"draw{seed}"
        self.random = random.Random(seed)  # noqa: S311
        pick = self.pick
        self.config = {
            "name": STREAM,
            "subjects": ["s.>"],
            "storage": pick("file", "file", "memory"),
            "retention": pick("limits", "limits", "limits", "workqueue", "interest"),
            "num_replicas": pick(1, 3, 3),
            "discard": pick("old", "new"),
            "max_msgs": pick(-1, -1, 20),
            "max_bytes": pick(-1, -1, 100 * _KB, 2000 * _KB),
            "max_msgs_per_subject": pick(-1, -1, 1, 3),
            "max_age": pick(0, 0, _HOUR),
            "first_seq": pick(0, 0, 0, 1000),
            "compression": pick("none", "none", "s2"),
            "deny_delete": pick(0, 0, 1) == 1,
            "republish": pick(None, None, {"src": "s.>", "dest": "again.>"}),
            "subject_transform": pick(None, None, None, {"src": "s.>", "dest": "t.>"}),
        }
        self.tier = pick(0, 0, 0, self.config["num_replicas"])
        self.limits = {
            "streams": pick(-1, -1, 1),
            "max_bytes_required": self.config["max_bytes"] > 0 and pick(0, 1) == 1,
        }
        self.payload = pick(-1, -1, 32 * _KB)
        self.is_tight = pick(0, 0, 1) == 1
        self.obstacle = pick(*[""] * 8, "manifest", "manifest", "storage", "consumers", "pending", "payload", "subject")
        self.largest = 0

    def pick(self, *choices):
        return self.random.choice(choices)

    async def create(self):
        await limit(self.lab, self.account, self.limits, self.tier, payload=self.payload)
        async with self.lab.client(self.account) as connection:
            client = JetStreamClient(connection, 20)
            await client.create_stream(self.config)
            consumers = [{"durable_name": "pull"}, {"durable_name": "push", "deliver_subject": "pushed"}]
            count = self.pick(0, 1, 1 if self.config["retention"] == "workqueue" else 2)
            for each in consumers[:count]:
                await client.create_consumer(STREAM, {**each, "ack_policy": "explicit", "max_ack_pending": 500})
            await self._use(client, has_consumer=bool(count))

    async def go_on(self):
        """Use the stream after its backup, and then change the limits."""
        async with self.lab.client(self.account) as connection:
            client = JetStreamClient(connection, 20)
            await self._use(client, has_consumer=False)
            if self.obstacle == "subject":
                with suppress(RequestFailed):
                    config = {**(await client.stream(STREAM)).config, "republish": None, "subject_transform": None}
                    await client.update_stream({**config, "subjects": ["moved.>"]})
                    await client.create_stream({**self.config, "name": "OTHER"})
        copies = 1 if self.tier else self.config["num_replicas"]
        room = copies * (max(self.largest, self.config["max_bytes"]) * 5 // 4 + 16 * _KB) if self.is_tight else -1
        room = max(1, self.largest * self.pick(1, 2, 5) // 3) if self.obstacle == "storage" else room
        lowered = {"consumers": {"consumer": 1}, "pending": {"max_ack_pending": 100}}.get(self.obstacle, {})
        limits = {**self.limits, **lowered, "mem_storage": room, "disk_storage": room}
        payload = 4 * _KB if self.obstacle == "payload" else self.payload
        await limit(self.lab, self.account, limits, self.tier, payload=payload)

    async def _use(self, client, *, has_consumer):
        pick = self.pick
        stored = []
        for _ in range(pick(0, 1, 5, 40, 40)):
            lines = pick(*_HEADERS).replace(b"%d", b"%d" % self.random.getrandbits(60))
            data = self.random.randbytes(pick(0, 10, 10, 2000, 20000))
            raw = await self._publish(client, data, lines and b"NATS/1.0\r\n" + lines + b"\r\n")
            stored += filter(None, [raw.get("seq")])
        for sequence in self.random.sample(stored, min(len(stored), pick(0, 0, 3))):
            # NATS 2.10.26 damages a compressed block in which it erases a message
            body = {"seq": sequence, "no_erase": self.config["compression"] == "s2"}
            await client.request(f"$JS.API.STREAM.MSG.DELETE.{STREAM}", json.dumps(body).encode())
        for _ in range(pick(0, 3) if has_consumer else 0):
            with suppress(nats.errors.NoRespondersError):
                job = await client.nats.request(
                    f"$JS.API.CONSUMER.MSG.NEXT.{STREAM}.pull", b'{"no_wait":true}', 20, old_style=True
                )
                if job.reply:
                    await client.request(job.reply, b"")
        if pick(*[0] * 9, 1):
            await client.request(f"$JS.API.STREAM.PURGE.{STREAM}", b"")
        info = await client.stream(STREAM)
        self.largest = max(self.largest, info.state.bytes)
        lowered = pick(*[{}] * 5, {"max_msg_size": 100}, {"max_msg_size": 100}, {"max_consumers": 1}, {"sealed": True})
        # not every version allows each
        with suppress(RequestFailed):
            await client.update_stream({**info.config, **lowered})

    async def _publish(self, client, data, headers):
        try:
            return await client.deliver(f"s.{self.pick(*'abcdefgh')}", dict, data, headers)
        except RequestFailed as error:
            # only a refusal by a limit is expected
            if (error.code or 0) <= 0:
                raise
            return {}
