"""All that clients can lose: messages, sequences, durable consumers and their acknowledgements."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

import nats.errors
from nats.aio.client import Client
from nats.js.api import ConsumerConfig

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common

ORDERS = "ORDERS"
LEGACY = "LEGACY"
CONSUMER = "billing"
_SIZES = {"alice": 2000, "bob": 100}
"""Messages in the stream of each user; 2,000 are enough for a truncated copy to differ."""

_BATCH = 200

Name = tuple[str, str]
"""The account's name and the stream's."""


@dataclass(frozen=True)
class Contents:
    """What a client finds in a stream. ``consumers`` are the durable ones, with the last message acknowledged."""

    messages: int
    first: int
    last: int
    digest: str
    is_mirror: bool = False
    consumers: Mapping[str, int] = field(default_factory=dict)


async def fill(lab: Lab, *, replicas: int | None = None, single_copies: bool = True) -> None:
    """Add streams with consumers that acknowledged a third: with ``replicas`` or as many as usual.

    With ``single_copies`` each node holds a stream that is on no other.
    """
    for account, size in _SIZES.items():
        if all(each.name != account for each in lab.keys.users):
            continue
        async with lab.client(account) as client:
            wanted = [configuration(ORDERS, replicas or lab.replicas)]
            await buckets.create_streams(client, wanted)
            await publish(client, ORDERS, size)
            await acknowledge(client, ORDERS, size // 3)
            if single_copies and account == "alice":
                await _single_copies(lab, client)


async def publish(client: Client, stream: str, count: int, *, first: int = 0) -> None:
    """Publish numbered messages, each acknowledged by the stream."""
    for start in range(first, first + count, _BATCH):
        numbers = range(start, min(start + _BATCH, first + count))
        await asyncio.gather(*(buckets.put(client, f"{stream}.{each}", b"%d:" % each + b"x" * 200) for each in numbers))


async def record(lab: Lab, *nodes: str) -> dict[Name, Contents]:
    """Read every stream of every account as its clients do, at the named nodes or at any that runs."""
    found: dict[Name, Contents] = {}
    for account in ("symphony", *(each.name for each in lab.keys.users)):
        try:
            async with lab.client(account, *nodes) as client:
                for info in await _listed(client, "STREAM", "streams"):
                    # one that cannot be read hides no other
                    with contextlib.suppress(LabError, nats.errors.Error, TimeoutError):
                        found[account, info["config"]["name"]] = await _contents(client, info)
        except (LabError, nats.errors.Error, TimeoutError, OSError):
            continue  # of an account that nobody can use, nothing is there
    return found


async def create_missing(lab: Lab) -> None:
    """Create the system buckets that do not exist, as Symphony does when it starts."""
    async with lab.client("symphony") as client:
        there = {info["config"]["name"] for info in await _listed(client, "STREAM", "streams")}
        missing = {buckets.system_stream(each) for each in buckets.SYSTEM_BUCKETS} - there
        await buckets.create_streams(client, (buckets.bucket_config(name, lab.replicas) for name in sorted(missing)))


def lost(before: Mapping[Name, Contents], after: Mapping[Name, Contents]) -> list[str]:
    """Say what clients saw before and do not see any more."""
    return [complaint for name, old in before.items() for complaint in _missing(name, old, after.get(name))]


def _missing(name: Name, old: Contents, new: Contents | None) -> Iterable[str]:
    where = " > ".join(name)
    if new is None:
        yield f"{where}: the stream is gone ({old.messages} messages)"
        return
    if old.is_mirror:
        return  # it is filled from its origin
    if new.messages < old.messages or new.last < old.last:
        yield f"{where}: {old.messages} messages up to {old.last}, now {new.messages} up to {new.last}"
    elif new.digest != old.digest:
        yield f"{where}: other messages than before"
    for consumer, acknowledged in old.consumers.items():
        if consumer not in new.consumers:
            yield f"{where}: consumer {consumer} is gone"
        elif new.consumers[consumer] < acknowledged:
            yield f"{where}: {consumer} acknowledged up to {acknowledged}, now {new.consumers[consumer]}"


async def differing_copies(lab: Lab) -> list[str]:
    """Say which replicas are not what their leader holds: a truncated copy becomes the leader one day."""
    names = {each.key: each.name for each in (lab.keys.identity.symphony, *lab.keys.users)}
    async with lab.system_client() as system:
        seen = await control.streams(system, expect=len(lab.urls()))
    states: dict[Name, dict[str, tuple[int, int, int]]] = {}
    for server, accounts in seen.items():
        for key, details in accounts.items():
            for stream, detail in details.items():
                state = detail["state"]
                if "mirror" not in detail["config"]:
                    held = (state["messages"], state["first_seq"], state["last_seq"])
                    states.setdefault((names.get(key, key), stream), {})[server] = held
    return [
        f"{' > '.join(name)}: the copies differ: {held}" for name, held in states.items() if len({*held.values()}) > 1
    ]


async def orphans(lab: Lab) -> list[str]:
    """Return the streams on servers of a cluster that no meta group assigned: the servers will delete them."""
    async with lab.system_client() as system:
        options = {"accounts": True, "streams": True, "config": True, "raft": True, "limit": 1024}
        answers = await control.ping(system, "JSZ", options, expect=len(lab.urls()))
    return [
        f"{detail['name']} on {server}"
        for server, answer in answers.items()
        if answer.get("meta_cluster")
        for account in answer.get("account_details") or ()
        for detail in account.get("stream_detail") or ()
        if not detail.get("stream_raft_group")
    ]


def configuration(name: str, replicas: int) -> dict[str, Any]:
    """Return the configuration of a stream on disk whose subjects begin with its name."""
    return {"name": name, "subjects": [f"{name}.>"], "storage": "file", "num_replicas": replicas}


async def _single_copies(lab: Lab, client: Client) -> None:
    """Put a stream of one replica on each node: of many replicas, the leader's is the one that stays."""
    everyone = common.names(lab)
    await asyncio.gather(*(_single_copy(lab, client, f"{LEGACY}-{name}", name, len(everyone)) for name in everyone))


async def _single_copy(lab: Lab, client: Client, stream: str, holder: str, replicas: int) -> None:
    await buckets.create_streams(client, [configuration(stream, replicas)])
    await publish(client, stream, 50)
    await acknowledge(client, stream, 20)
    await reduce_to_one_replica(lab, client, configuration(stream, 1), holder)


async def reduce_to_one_replica(lab: Lab, client: Client, single: dict[str, Any], holder: str) -> None:
    """Give a stream the configuration ``single``, which has one replica, and keep the replica on ``holder``.

    A new stream goes to the server with the most free space, so only scaling down can choose the node.
    """
    stream = single["name"]

    async def step_down() -> None:
        # NATS 2.10 refuses a preference, and elects any replica
        for body in ({"placement": {"preferred": holder}}, None):
            with contextlib.suppress(LabError):
                await buckets.request(client, f"STREAM.LEADER.STEPDOWN.{stream}", body, within=3)
                return

    async def complaint() -> str | None:
        # nobody responds during an election, and the one after a step-down can need a second round
        info = await buckets.request(client, f"STREAM.INFO.{stream}", within=45)
        if common.leader_of(lab, info) != holder:
            await step_down()
        elif info["config"]["num_replicas"] > 1:
            await buckets.request(client, f"STREAM.UPDATE.{stream}", single, attempt=5)
        elif not info["cluster"].get("replicas"):
            return None
        return f"{stream} is not on {holder} alone"

    await control.until(complaint, within=90, every=0.5)


async def acknowledge(client: Client, stream: str, count: int, *, consumer: str = CONSUMER, replicas: int = 0) -> None:
    """Make a durable consumer that acknowledged the first messages."""
    jetstream = client.jetstream(timeout=5)
    config = ConsumerConfig(durable_name=consumer, filter_subject=f"{stream}.>", num_replicas=replicas or None)
    subscription = await jetstream.pull_subscribe(f"{stream}.>", consumer, stream, config)
    deadline = time.monotonic() + 30
    while count:
        try:
            messages = await subscription.fetch(min(count, _BATCH), timeout=5)
        except (nats.errors.Error, TimeoutError):
            # a new consumer has no leader for a moment
            if time.monotonic() > deadline:
                raise
            continue
        await asyncio.gather(*(message.ack_sync(timeout=10) for message in messages))
        count -= len(messages)
    await subscription.unsubscribe()


async def _listed(client: Client, kind: str, member: str, stream: str = "") -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = []
    subject = f"{kind}.LIST{stream and '.'}{stream}"
    while True:
        answer = await buckets.request(client, subject, {"offset": len(found)}, attempt=5)
        page = answer.get(member) or []
        found += page
        if not page or len(found) >= answer["total"]:
            return found


async def _contents(client: Client, info: dict[str, Any]) -> Contents:
    config = info["config"]
    state = info["state"]
    consumers = {
        each["name"]: each["ack_floor"]["stream_seq"]
        for each in await _listed(client, "CONSUMER", "consumers", config["name"])
        if each["config"].get("durable_name")
    }
    is_mirror = "mirror" in config
    digest = "" if is_mirror else await _digest(client, config["name"], state["first_seq"], state["last_seq"])
    return Contents(state["messages"], state["first_seq"], state["last_seq"], digest, is_mirror, consumers)


async def _digest(client: Client, stream: str, first: int, last: int) -> str:
    hashed = hashlib.sha256()
    for start in range(first, last + 1, _BATCH):
        numbers = range(start, min(start + _BATCH, last + 1))
        for message in await asyncio.gather(*(_message(client, stream, each) for each in numbers)):
            hashed.update(message)
    return hashed.hexdigest()[:16]


async def _message(client: Client, stream: str, sequence: int) -> bytes:
    """Return a message with its sequence and subject; nothing where it was deleted or overwritten."""
    deadline = time.monotonic() + 10
    while True:
        try:
            reply = await client.request(f"$JS.API.STREAM.MSG.GET.{stream}", b'{"seq":%d}' % sequence, timeout=5)
        except (nats.errors.Error, TimeoutError):
            if time.monotonic() > deadline:
                raise
            continue
        answer = json.loads(reply.data)
        found = answer.get("message")
        if found is None and answer.get("error", {}).get("err_code") != 10037 and time.monotonic() < deadline:
            continue
        return json.dumps([found[key] for key in ("seq", "subject", "data")]).encode() if found else b""
