"""The audit: compares every replica with what the clients recorded. Each function returns its complaints."""

from __future__ import annotations

import asyncio
import base64
import json
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Collection, Iterable, Iterator
from functools import partial

from nats.aio.client import Client

from symphony_doctor.lab import buckets, control, layout, sample_data
from tests.untidy import clients, reading
from tests.untidy.data import SECOND, Json, Name, Stream
from tests.untidy.reading import eventually
from tests.untidy.record import ConsumerRecord, Message, StreamRecord
from tests.untidy.site import Site, connected

WITHIN = 120.0
"""Seconds for anything that heals by itself. A mirror that lost its origin can wait 40 s for its next attempt."""

_MAX_SKIPPED = 5
_MAX_DROPPED_DELETIONS = 3
"""A consumer acknowledges one message at a time, so each stop of a server meets about one deletion."""
_RECORD_OVERHEAD = 60
"""More than the bytes that a server counts for a message beside its subject and data."""


async def after_change(site: Site) -> list[str]:
    """Audit, restart every node, and audit again. The clients must have stopped."""
    # a restart and a leader change both cure a mirror that stopped following, so the first audit has neither
    if complaints := await audit(site):
        return complaints
    await restart(site)
    return [f"after the restart: {each}" for each in await audit(site, is_last=True)]


async def audit(site: Site, *, is_last: bool = False, within: float = WITHIN) -> list[str]:
    """Write to every stream, then compare the state of all replicas and the messages of the leaders.

    The last audit also reads the messages of every other replica, and consumes all that is left.
    """
    async with connected(site) as connections:
        written = [each for each in site.streams if each.is_written]
        found = await _all(_can_write(site, connections[each.account], each, within) for each in written)
        found += await _all(_follows(site, connections[name[0]], name, within) for name in site.records)
        found += await eventually(partial(_states, site), within, "replicas")
        replicas = await reading.replicas(site.lab)
        found += await _all(
            _contents(site, connections[name[0]], name, list(replicas[name]) if is_last else [])
            for name, record in site.records.items()
            if name in replicas and not record.may_be_lost
        )
        if is_last:
            found += await _all(
                _drain(site, connections[name[0]], name, consumer, within)
                for name, record in site.records.items()
                for consumer, each in record.consumers.items()
                if not each.may_restart
            )
    found += [*_repeated(site), *_claims(site)]
    # pytest shortens the list in a failed assertion
    print("audit:", *found or ["no complaints"], sep="\n  ", file=sys.stderr)  # noqa: T201
    return found


async def expect_losses_in_memory(site: Site) -> None:
    """Note that what has its only copy in memory does not survive a restart."""
    for name, held in (await reading.replicas(site.lab)).items():
        record = site.records[name]
        is_in_memory = record.config["storage"] == "memory"
        record.may_be_lost |= is_in_memory and len(held) == 1
        for consumer, each in record.consumers.items():
            if is_in_memory or each.config.get("mem_storage"):
                each.may_restart |= len(consumer_replicas(held, consumer)) == 1


async def restart(site: Site) -> None:
    """Restart one node after the other. What has its only copy in memory is expected to be lost."""
    await expect_losses_in_memory(site)
    for node in site.lab.nodes:
        if node.pid is not None:
            await site.lab.restart_node(node.name)
            await recover(site, node.name)


async def recover(site: Site, node: str) -> None:
    """Wait until the replicas of a started node are whole, before the next one goes. The audit reports what is not."""
    await eventually(partial(_recovered, site), WITHIN, node)


async def replica_counts(site: Site) -> dict[Name, int]:
    """Return how many servers hold each stream."""
    return {name: len(held) for name, held in (await reading.replicas(site.lab)).items()}


async def _all(audits: Iterable[Awaitable[list[str]]]) -> list[str]:
    return [complaint for found in await asyncio.gather(*audits) for complaint in found]


def _label(name: Name) -> str:
    return " > ".join(name)


def _some(numbers: Iterable[int]) -> str:
    ordered = sorted(numbers)
    ellipsis = ", ..." if len(ordered) > 8 else ""
    return f"{len(ordered)} ({', '.join(map(str, ordered[:8]))}{ellipsis})"


async def _recovered(site: Site) -> list[str]:
    lab = site.lab
    if len(lab.urls()) > 1:
        # a new machine can have inherited the name of a lost server
        async with lab.system_client() as system:
            names = frozenset(await control.ping(system, "JSZ", expect=len(lab.urls())))
            if len(names) < len(lab.urls()):
                return [f"only {sorted(names)} respond"]
            if complaint := await sample_data.why_unsettled(system, names):
                return [complaint]
    return await _states(site)


async def _can_write(site: Site, client: Client, stream: Stream, within: float) -> list[str]:
    record = site.records[stream.account, stream.name]

    async def write() -> list[str]:
        await clients.write(client, stream, record)
        return []

    if record.may_be_lost:
        return []
    return await eventually(write, within, f"{stream.account} > {stream.name}: cannot write")


async def _follows(site: Site, client: Client, name: Name, within: float) -> list[str]:
    async def behind() -> list[str]:
        found = []
        for origin in site.origins(name):
            last = site.records[origin].messages[-1]
            if await reading.message(client, name[1], {"last_by_subj": last.subject}) is None:
                found.append(f"{_label(name)}: does not follow {origin[1]}")
        return found

    return [] if site.records[name].may_be_lost else await eventually(behind, within, _label(name))


async def _states(site: Site) -> list[str]:
    replicas = await reading.replicas(site.lab)
    is_cluster = len(site.lab.urls()) > 1
    unknown = () if site.has_other_streams else replicas.keys() - site.records.keys()
    found = [f"{_label(name)}: no client created this stream" for name in unknown]
    for name, record in site.records.items():
        if name in replicas:
            complaints = _stream_state(record, replicas[name], is_cluster=is_cluster)
            found += [f"{_label(name)}: {each}" for each in complaints]
        elif not record.may_be_lost:
            found.append(f"{_label(name)}: the stream is gone")
    return found


def _stream_state(record: StreamRecord, held: dict[str, Json], *, is_cluster: bool) -> Iterator[str]:
    for server, detail in held.items():
        if changed := _changes(record.config, {**detail["config"], "num_replicas": record.config["num_replicas"]}):
            yield f"the configuration changed on {server}: {changed}"
        if detail["config"]["num_replicas"] != len(held):
            yield f"{server} expects {detail['config']['num_replicas']} replicas, and {list(held)} have one"
        if is_cluster and not detail.get("stream_raft_group"):
            yield f"the meta group does not know it, so {server} will delete it"
    states = {server: (each["state"]["messages"], each["state"]["last_seq"]) for server, each in held.items()}
    if not replicas_agree(record, states.values()) and not record.may_be_lost:
        yield f"the replicas differ in messages and last sequence: {states}"
    for name, consumer in record.consumers.items():
        complaints = _consumer_state(consumer, consumer_replicas(held, name), len(held))
        yield from (f"consumer {name} {each}" for each in complaints)


def replicas_agree(record: StreamRecord, states: Collection[tuple[int, int]]) -> bool:
    """Tell whether replicas with these numbers of messages and last sequences are as equal as the servers keep them.

    A server drops a deletion that it applies while it shuts down (`deleteMsgOp` in `applyStreamEntries`, NATS 2.15.1).
    In a queue, its replica then keeps that acknowledged message until it becomes the leader.
    """
    if len({last_sequence for _, last_sequence in states}) > 1:
        return False
    counts = [count for count, _ in states]
    surplus = max(counts) - min(counts)
    if surplus == 0 or record.may_keep_more:
        return True
    if record.config["retention"] == "limits" or surplus > _MAX_DROPPED_DELETIONS:
        return False
    unacknowledged = [message for message in record.messages if not _is_consumed(record, message)]
    return min(counts) >= len(unacknowledged)


def consumer_replicas(held: dict[str, Json], name: str) -> dict[str, Json]:
    return {
        server: each
        for server, detail in held.items()
        for each in detail.get("consumer_detail") or ()
        if each["name"] == name
    }


def _consumer_state(record: ConsumerRecord, held: dict[str, Json], stream_replicas: int) -> Iterator[str]:
    if not held and record.may_restart:
        return
    expected = record.config.get("num_replicas") or stream_replicas
    if len(held) != expected:
        yield f"is on {list(held)}; expected {expected} replicas"
    floor = next(n for n in range(len(record.acknowledged) + 1) if n + 1 not in record.acknowledged)
    for server, detail in held.items():
        if changed := _changes(record.config, detail["config"]):
            yield f"has another configuration on {server}: {changed}"
        position = (detail["ack_floor"]["stream_seq"], detail["delivered"]["stream_seq"])
        least = (floor, max(record.acknowledged, default=0))
        if not record.may_restart and (position[0] < least[0] or position[1] < least[1]):
            yield f"went back on {server}: acknowledged and delivered up to {position}; expected {least}"


def _changes(before: Json, after: Json) -> Json:
    """Return the settings that differ, without the metadata that servers keep for themselves."""

    def settings(config: Json) -> Json:
        metadata = {key: value for key, value in config.get("metadata", {}).items() if not key.startswith("_nats.")}
        if "sources" in config:
            # only servers before 2.14 fill in a default
            config = {**config, "duplicate_window": 0}
        return {key: value for key, value in {**config, "metadata": metadata}.items() if value}

    old = settings(before)
    new = settings(after)
    return {key: (old.get(key), new.get(key)) for key in sorted({*old, *new}) if old.get(key) != new.get(key)}


async def _contents(site: Site, client: Client, name: Name, servers: list[str]) -> list[str]:
    """Read the replicas of these servers, or only that of the leader."""
    found = []
    try:
        if len(servers) < 2:
            stored = await reading.messages(client, name[1])
            return [f"{_label(name)}: {each}" for each in _compare(site, name, stored)]
        for server in servers:
            stored = await reading.messages_on(client, name[1], server)
            found += [f"{_label(name)} on {server}: {each}" for each in _compare(site, name, stored)]
    except clients.FAILURES as error:
        found.append(f"{_label(name)}: cannot be read: {error!r}")
    return found


def _compare(site: Site, name: Name, stored: list[Message]) -> Iterator[str]:
    record = site.records[name]
    records = [record, *(site.records[each] for each in site.origins(name))]
    expected = {message.identity: message for each in reversed(records) for message in each.messages}
    known = set(expected).union(*(each.uncertain for each in records))
    counts = Counter(each.identity for each in stored)
    missing = [each for each in expected.values() if each.identity not in counts]
    lost = [each.sequence for each in missing if not _may_be_gone(record, each, stored)]
    if len(lost) > (_MAX_SKIPPED if record.may_skip else 0):
        yield f"acknowledged messages are missing: {_some(lost)}"
    if doubled := [each.sequence for each in stored if counts[each.identity] > 1]:
        yield f"messages are doubled: {_some(doubled)}"
    if strange := [each.sequence for each in stored if each.identity not in known]:
        yield f"messages were deleted, or never published: {_some(strange)}"
    moved = [each.sequence for each in stored if expected.get(each.identity, each).sequence != each.sequence]
    if moved and "sources" not in record.config:
        yield f"messages have another sequence: {_some(moved)}"


def _is_consumed(record: StreamRecord, message: Message) -> bool:
    """Tell whether every consumer has sent an acknowledgement for this message."""
    return all(message.sequence in consumer.attempted for consumer in record.consumers.values())


def _may_be_gone(record: StreamRecord, message: Message, stored: list[Message]) -> bool:
    """Tell whether the retention or a limit of the stream removes this message."""
    config = record.config
    if config["retention"] != "limits":
        return _is_consumed(record, message)
    # the server's clock for a message starts a moment before its acknowledgement arrives
    if config["max_age"] and time.monotonic() - message.sent > config["max_age"] / SECOND - 5:
        return True
    newer = [each for each in stored if each.sequence > message.sequence]
    if 0 < config["max_msgs_per_subject"] <= sum(each.subject == message.subject for each in newer):
        return True
    return bool(0 < config["max_bytes"] < sum(len(each.subject) + len(each.data) + _RECORD_OVERHEAD for each in newer))


async def _drain(site: Site, client: Client, name: Name, consumer: str, within: float) -> list[str]:
    """Consume all that is left: a consumer that skipped a message never delivers it."""
    record = site.records[name].consumers[consumer]
    where = f"{_label(name)}: consumer {consumer}"
    record.held.clear()

    async def rest() -> list[str]:
        await clients.consume(client, name[1], consumer, record, batch=1000)
        state = await buckets.request(client, f"CONSUMER.INFO.{name[1]}.{consumer}")
        left = state["num_pending"] + state["num_ack_pending"]
        return [f"{where} does not deliver its last {left} messages"] if left else []

    found = await eventually(rest, within, where)
    wanted = {each.sequence for stream in (name, *site.origins(name)) for each in site.records[stream].messages}
    if skipped := wanted - record.attempted:
        found.append(f"{where} never delivered messages: {_some(skipped)}")
    return found


def _repeated(site: Site) -> Iterator[str]:
    for name, record in site.records.items():
        for consumer, each in record.consumers.items():
            if each.repeated and not each.may_restart:
                where = f"{_label(name)}: consumer {consumer}"
                yield f"{where} delivered acknowledged messages again: {_some(each.repeated)}"


def _claims(site: Site) -> Iterator[str]:
    """Compare the JWT of each account in every running node's resolver: limits, keys, imports and exports."""
    lab = site.lab
    for node in (each for each in lab.nodes if each.pid is not None):
        for account in (lab.keys.identity.symphony, *lab.keys.users):
            path = node.directory / layout.ACCOUNTS / f"{account.key}.jwt"
            if not path.exists():
                yield f"{account.name}: {node.name} does not have its JWT"
            elif changed := _changes(_nats_claims(account.jwt), _nats_claims(path.read_text())):
                yield f"{account.name}: its JWT changed on {node.name}: {changed}"


def _nats_claims(jwt: str) -> Json:
    claims: Json = json.loads(base64.urlsafe_b64decode(jwt.split(".")[1] + "=="))["nats"]
    return claims
