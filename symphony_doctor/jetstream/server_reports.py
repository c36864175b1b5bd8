"""The reports of single servers on their state and on all their streams. Join records store them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats.api_responses import ConsumerInfo, Group, Jsz, StreamInfo
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.errors import RequestFailed
from symphony_doctor.safety.ledger import ConsumerCopy, Position, StreamCopy, is_durable

_ACCOUNTS_PER_PAGE: Final = 256
_ALL_ACCOUNTS: Final = 2**31 - 1
_LISTING_SECONDS: Final = 30.0


_MEMORY: Final = "memory"


class ConsumerRecord(Struct, frozen=True):
    """A consumer and its position. ``acknowledged`` is the stream sequence of its ack floor."""

    name: str
    config: dict[str, Any]
    acknowledged: int
    delivered: int
    leader: str = ""
    is_by_leader: bool = True
    """the consumer's leader reported it; a follower's state can be older, or from another copy"""
    copies: dict[str, int] = {}
    """the last message acknowledged by the copy of each server"""
    created: str = ""
    counts: tuple[int, int] = (0, 0)
    """``acknowledged`` and ``delivered`` by the consumer's own sequence"""

    @property
    def is_durable(self) -> bool:
        """Tell whether the consumer persists without a client."""
        return is_durable(self.config)

    @property
    def is_kept(self) -> bool:
        """Tell whether its position survives a restart of its only server, if its stream does."""
        return self.is_durable and not self.config.get("mem_storage")

    def as_copy(self) -> ConsumerCopy:
        """Convert the consumer to the ledger's type."""
        acknowledged, delivered = map(Position, (self.acknowledged, self.delivered), self.counts)
        return ConsumerCopy(self.name, self.config, self.created, delivered, acknowledged, self.leader, (*self.copies,))


class StreamRecord(Struct, frozen=True):
    """A stream as its server reports it."""

    account: str
    name: str
    config: dict[str, Any]
    messages: int
    first: int
    last: int
    consumers: tuple[ConsumerRecord, ...] = ()
    leader: str = ""
    copies: dict[str, int] = {}
    """the last sequence in the copy of each server"""
    late: tuple[str, ...] = ()
    """servers whose replicas are not current, as the same server reports them"""
    created: str = ""
    size: int = 0
    refills: bool = False
    """it is a mirror whose origin is known to have all its messages"""
    silent: dict[str, float] = {}
    """seconds since the last contact with each of its origins"""

    def as_copy(self) -> StreamCopy:
        """Convert the stream to the ledger's type."""
        consumers = tuple(consumer.as_copy() for consumer in self.consumers if consumer.is_durable)
        state = self.messages, self.first, self.last
        return StreamCopy(
            self.name, self.config, self.created, *state, self.leader, (*self.copies,), self.silent, consumers
        )

    @property
    def key(self) -> tuple[str, str]:
        """Return account and name."""
        return self.account, self.name

    @property
    def is_file(self) -> bool:
        """Tell whether it survives a restart of its only server."""
        return self.config.get("storage") != _MEMORY

    @property
    def is_mirror(self) -> bool:
        """Tell whether its messages are those of another stream."""
        return bool(self.config.get("mirror"))


class ServerState(Struct, frozen=True):
    """The state of one server, and its view of the meta group."""

    name: str
    id: str
    version: str
    leader: str
    peers: tuple[str, ...]
    """the other peers that are current, as the leader reports them"""
    size: int
    is_clustered: bool
    tags: tuple[str, ...] = ()


class _Varz(Struct):
    server_id: str
    version: str = ""
    tags: tuple[str, ...] = ()


async def read_state(system: JetStream, server: str) -> ServerState | None:
    """Query the state of one server by its name; ``None`` if it does not respond."""
    varz = await system.server(server, "VARZ", _Varz)
    jsz = await system.server(server, "JSZ", Jsz)
    if varz is None or jsz is None:
        return None
    meta = jsz.meta_cluster or Group()
    return ServerState(
        name=server,
        id=varz.server_id,
        version=varz.version,
        leader=meta.leader,
        peers=tuple(replica.name for replica in meta.replicas if replica.is_current),
        size=meta.cluster_size,
        is_clustered=jsz.meta_cluster is not None,
        tags=varz.tags,
    )


async def read_streams(system: JetStream, server: str) -> tuple[StreamRecord, ...]:
    """Return all streams of all accounts that a server has, with their consumers."""

    async def accounts(**options: object) -> dict[str, tuple[StreamInfo, ...]]:
        answer = await system.server(server, "JSZ", Jsz, _LISTING_SECONDS, accounts=True, **options)
        if answer is None:
            raise RequestFailed(f"{server} does not list its streams")
        return {detail.id: detail.stream_detail for detail in answer.account_details}

    details = {"streams": True, "consumer": True, "config": True}
    by_account = await accounts(**details, limit=_ACCOUNTS_PER_PAGE)
    if len(by_account) == _ACCOUNTS_PER_PAGE:
        all_accounts = await accounts(limit=_ALL_ACCOUNTS)
        for offset in range(_ACCOUNTS_PER_PAGE, len(all_accounts), _ACCOUNTS_PER_PAGE):
            by_account |= await accounts(**details, limit=_ACCOUNTS_PER_PAGE, offset=offset)
        # the first page is not sorted before 2.10.28 and 2.11.2, and accounts come and go between pages
        for account in all_accounts.keys() - by_account.keys():
            by_account |= await accounts(**details, account=account)
    records: list[StreamRecord] = []
    for account, streams in by_account.items():
        records.extend(_record(server, account, stream) for stream in streams)
    return tuple(records)


async def read_all_streams(system: JetStream, servers: Iterable[str]) -> tuple[StreamRecord, ...]:
    """Return the streams of several servers, each once: with the state of its leader, and the consumers of all."""
    merged: dict[tuple[str, str], StreamRecord] = {}
    for server in servers:
        for stream in await read_streams(system, server):
            merged[stream.key] = _joined(merged[stream.key], stream) if stream.key in merged else stream
    return tuple(merged.values())


def _record(server: str, account: str, info: StreamInfo) -> StreamRecord:
    # without the internal consumers that servers create for mirrors and sources
    consumers = (consumer for consumer in info.consumer_detail if consumer.config and not consumer.config.get("direct"))
    return StreamRecord(
        account=account,
        name=info.name,
        config=info.config,
        messages=info.state.messages,
        first=info.state.first_seq,
        last=info.state.last_seq,
        consumers=tuple(_consumer(server, consumer) for consumer in consumers),
        leader=info.servers(server)[0],
        copies={server: info.state.last_seq},
        created=info.created,
        size=info.state.bytes,
        silent=info.silent,
        late=tuple(replica.name for replica in info.cluster.replicas if not replica.is_current),
    )


def _consumer(server: str, info: ConsumerInfo) -> ConsumerRecord:
    return ConsumerRecord(
        name=info.name,
        config=info.config,
        acknowledged=info.ack_floor.stream_seq,
        delivered=info.delivered.stream_seq,
        leader=info.cluster.leader,
        is_by_leader=info.cluster.leader in {"", server},
        copies={server: info.ack_floor.stream_seq},
        created=info.created,
        counts=(info.ack_floor.consumer_seq, info.delivered.consumer_seq),
    )


def _joined(first: StreamRecord, second: StreamRecord) -> StreamRecord:
    """Merge two servers' reports of a stream. Each server lists only the consumers that it hosts."""
    newest = max(first, second, key=lambda report: (report.leader in report.copies, report.last, report.messages))
    consumers: dict[str, ConsumerRecord] = {}
    for consumer in (*first.consumers, *second.consumers):
        known = consumers.get(consumer.name)
        best = consumer if known is None or (consumer.is_by_leader and not known.is_by_leader) else known
        consumers[consumer.name] = replace(best, copies={**(known.copies if known else {}), **consumer.copies})
    return replace(newest, consumers=tuple(consumers.values()), copies={**first.copies, **second.copies})
