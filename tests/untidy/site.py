"""A lab that holds the data set, and the record of what its clients put there."""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from nats.aio.client import Client

from symphony_doctor.lab import buckets, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.processes import LabProcess
from symphony_doctor.lab.state import LabNodeState
from tests.hosts.lab import HostLab, lab_of_hosts
from tests.hosts.machine import Machine
from tests.untidy import clients, data, reading
from tests.untidy.data import Name, Stream
from tests.untidy.record import ConsumerRecord, StreamRecord

_FILLING = 30
_ACKNOWLEDGED = 4
_PENDING = 2
_WITHIN = 90.0
_MOVED_WITHIN = 120.0
_PLACEMENTS = 100

AS_JOINED = data.UNFIT | {("alice", "TAGGED")}
"""The streams that keep a single replica after ``join``, whose new nodes have no tags."""


@dataclass
class Site:
    """The lab's directory, the streams of the data set that its server supports, and a record of every stream."""

    root: Path
    minor_version: int = 0
    streams: tuple[Stream, ...] = data.STREAMS
    records: dict[Name, StreamRecord] = field(default_factory=dict)
    hosts: HostLab | None = None
    has_other_streams: bool = False
    """other clients use the streams outside the data set, so these are not recorded"""

    @property
    def lab(self) -> Lab:
        """The lab as it is now: the doctor starts and stops nodes from other processes."""
        return self.hosts or Lab.open(self.root)

    @property
    def accounts(self) -> list[str]:
        return sorted({account for account, _ in self.records})

    def origins(self, name: Name) -> list[Name]:
        """Return the streams that a stream mirrors or sources."""
        config = self.records[name].config
        origins = [config["mirror"]] if "mirror" in config else config.get("sources", [])
        return [("symphony" if "external" in each else name[0], each["name"]) for each in origins]


@asynccontextmanager
async def running(
    root: Path,
    *,
    nodes: int,
    server: Path | None = None,
    encrypted: bool = False,
    single: frozenset[Name] | None = None,
    streams: tuple[Stream, ...] = data.STREAMS,
) -> AsyncIterator[Site]:
    """Start a lab, fill it with the data set in single replicas, and stop all of its nodes at the end.

    With ``single``, only these streams have one replica, and the others three. The first node then has all single
    copies, those of consumers too.
    """

    class Configured(Lab):
        def start_server(self, node: LabNodeState) -> LabProcess:
            _configure(self.root / node.address.name, encrypted=encrypted)
            return super().start_server(node)

    options = {"user_accounts": 1, "mirror_replicas": 1 if single is None else 3}
    lab = await Configured.create(root, nodes=nodes, server=server, detached=True, **options)
    site = Site(lab.root, streams=streams)
    try:
        await data.add_accounts(lab)
        await fill(site, single)
        yield site
    finally:
        await site.lab.stop()


@contextmanager
def on_hosts(
    folder: Path, *, single: frozenset[Name], server: Path | None = None, streams: tuple[Stream, ...] = data.STREAMS
) -> Iterator[Site]:
    """Boot three hosts, and fill their cluster likewise."""

    class Configured(HostLab):
        def power_on(self, host: str) -> Machine:
            _configure(self.root / host, encrypted=False)
            return super().power_on(host)

    options = {"server": server, "user_accounts": 1, "mirror_replicas": 3}
    with lab_of_hosts(folder, base=Configured, **options) as lab, lab.following():
        site = Site(lab.root, streams=streams, hosts=lab)
        asyncio.run(data.add_accounts(lab))
        asyncio.run(fill(site, single))
        yield site


def _configure(directory: Path, *, encrypted: bool) -> None:
    path = directory / layout.NATS_CONFIG
    tags = [data.EVERYWHERE, data.FIRST_NODE_ONLY] if directory.name == "node1" else [data.EVERYWHERE]
    tags.append(directory.name)
    key = '  key: "a key for the untidy data"\n' if encrypted else ""
    text = path.read_text().replace("jetstream {\n", f"server_tags: [{', '.join(tags)}]\n\njetstream {{\n{key}")
    layout.write_private(path, text)


async def fill(site: Site, single: frozenset[Name] | None, replicas: int = 3) -> None:
    """Create and fill the streams of a site. See ``running`` for ``single``."""
    lab = site.lab
    keys = {each.name: each.key for each in (lab.keys.identity.symphony, *lab.keys.users)}
    async with lab.system_client() as system:
        site.minor_version = system.connected_server_version.minor or 0
    has_ttls = site.minor_version > 10
    site.streams = tuple(each for each in site.streams if has_ttls or "allow_msg_ttl" not in each.settings)
    site.records = {(each.account, each.name): StreamRecord() for each in site.streams}
    async with connected(site) as connections:

        async def for_each(step: Callable[[Client, Stream, StreamRecord], Awaitable[None]]) -> None:
            await asyncio.gather(
                *(step(connections[each.account], each, site.records[each.account, each.name]) for each in site.streams)
            )

        # origins first: a mirror without its origin waits long for its next attempt
        for stream in site.streams:
            config = stream.config(keys[stream.account])
            if single is not None and (stream.account, stream.name) not in single:
                config["num_replicas"] = replicas
            await buckets.request(connections[stream.account], f"STREAM.CREATE.{stream.name}", config, within=_WITHIN)
        if single is not None:
            await place(site, lab.nodes[0].name, *single)
        await for_each(_create_consumers)
        if single is not None:
            await for_each(partial(_gather_single_consumers, lab.nodes[0].name))
        await for_each(_publish)
        await for_each(_await_origins)
        await buckets.request(connections["alice"], "STREAM.PURGE.RECENT", {"keep": 5}, within=_WITHIN, attempt=10)
        await _record(site, connections)
        await for_each(_acknowledge)


@asynccontextmanager
async def connected(site: Site) -> AsyncIterator[dict[str, Client]]:
    """Connect as a user of every account."""
    async with AsyncExitStack() as stack:
        yield {each: await stack.enter_async_context(site.lab.client(each)) for each in site.accounts}


async def _create_consumers(client: Client, stream: Stream, record: StreamRecord) -> None:
    for name in stream.consumers:
        await _create_consumer(client, stream, name)
        record.consumers[name] = ConsumerRecord()


async def _create_consumer(client: Client, stream: Stream, name: str) -> None:
    config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": 4 * data.SECOND, **stream.consumers[name]}
    body = {"stream_name": stream.name, "config": config}
    await buckets.request(client, f"CONSUMER.DURABLE.CREATE.{stream.name}.{name}", body, within=_WITHIN)


async def _gather_single_consumers(node: str, client: Client, stream: Stream, _: StreamRecord) -> None:
    """Create each consumer with one replica again, until the servers happen to put it on a node."""
    for name, settings in stream.consumers.items():
        if settings.get("num_replicas") != 1:
            continue
        for _attempt in range(_PLACEMENTS):
            state = await buckets.request(client, f"CONSUMER.INFO.{stream.name}.{name}", within=_WITHIN)
            if state["cluster"]["leader"] == node:
                break
            await buckets.request(client, f"CONSUMER.DELETE.{stream.name}.{name}", attempt=_WITHIN)
            await _create_consumer(client, stream, name)
        else:
            raise LabError(f"the servers do not put the consumer {name} of {stream.name} on {node}")


async def _publish(client: Client, stream: Stream, record: StreamRecord) -> None:
    async def rest() -> list[str]:
        while stream.is_written and record.published < _FILLING:
            await clients.write_and_delete(client, stream, record, size=stream.size)
        return []

    await _require(rest, stream)


async def _await_origins(client: Client, stream: Stream, _: StreamRecord) -> None:
    async def behind() -> list[str]:
        answer = await reading.info(client, stream.name)
        origins = [answer["mirror"]] if "mirror" in answer else answer.get("sources", [])
        counts = [
            (await reading.info(client, each["name"]))["state"]["messages"]
            for each in origins
            if "external" not in each
        ]
        # a stream of another account cannot be asked
        expected = sum(counts) + _FILLING * (len(origins) - len(counts))
        return [] if answer["state"]["messages"] >= expected else [f"{stream.name} is behind its origin"]

    await _require(behind, stream)


async def _acknowledge(client: Client, stream: Stream, record: StreamRecord) -> None:
    """Leave each consumer behind, with pending messages between acknowledged ones."""

    async def rest() -> list[str]:
        for name, consumer in record.consumers.items():
            if len(consumer.acknowledged) < 2 * _ACKNOWLEDGED:
                await clients.consume(client, stream.name, name, consumer, batch=_ACKNOWLEDGED)
            if not consumer.held:
                await clients.consume(client, stream.name, name, consumer, batch=_PENDING, hold=True)
        return [name for name, each in record.consumers.items() if len(each.acknowledged) < 2 * _ACKNOWLEDGED]

    await _require(rest, stream)


async def _record(site: Site, connections: dict[str, Client]) -> None:
    """Record configurations and messages of all streams, those of the lab included."""
    for name, held in (await reading.replicas(site.lab)).items():
        if site.has_other_streams and name not in site.records:
            continue
        detail = next(iter(held.values()))
        record = site.records.setdefault(name, StreamRecord())
        record.config = detail["config"]
        sent = {each.identity: each for each in record.messages}
        record.messages = [
            sent.get(each.identity, each) for each in await reading.messages(connections[name[0]], name[1])
        ]
        for each in (consumer for copy in held.values() for consumer in copy.get("consumer_detail") or ()):
            if each["name"] in record.consumers:
                record.consumers[each["name"]].config = each["config"]


async def _require(probe: Callable[[], Awaitable[list[str]]], stream: Stream) -> None:
    if complaints := await reading.eventually(probe, _WITHIN, stream.name):
        raise LabError(f"cannot fill {stream.name}: {complaints}")


async def place(site: Site, server: str, *names: data.Name) -> None:
    """Move streams with one replica to a server. Each has its name as a tag."""
    keys = {each.name: each.key for each in (site.lab.keys.identity.symphony, *site.lab.keys.users)}
    async with site.lab.system_client() as system:

        async def misplaced() -> list[str]:
            held = await reading.replicas(site.lab)
            left = [name for name in names if list(held.get(name, ())) != [server]]
            for account, stream in (name for name in left if len(held.get(name, ())) == 1):
                subject = f"$JS.API.ACCOUNT.STREAM.MOVE.{keys[account]}.{stream}"
                await system.request(subject, json.dumps({"tags": [server]}).encode(), timeout=30)
            return [stream for _, stream in left]

        assert await reading.eventually(misplaced, _MOVED_WITHIN, server) == []


async def lose_node(site: Site, name: str) -> None:
    """Kill a node, and remove its directory."""
    lab = site.lab
    await lab.stop_node(name, kill=True)
    lab.state.nodes = [node for node in lab.state.nodes if node.address.name != name]
    lab.save()
    shutil.rmtree(site.root / name)


def forget_memory(site: Site) -> None:
    """Expect no longer that the streams and consumers in memory exist."""
    for name, record in list(site.records.items()):
        if record.config["storage"] == "memory":
            del site.records[name]
        for consumer in [name for name, consumer in record.consumers.items() if consumer.config.get("mem_storage")]:
            del record.consumers[consumer]
    site.streams = tuple(stream for stream in site.streams if (stream.account, stream.name) in site.records)
