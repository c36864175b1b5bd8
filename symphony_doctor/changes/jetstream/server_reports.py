"""The reports of single servers on their state and on all their streams. Join records store them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.formats.nats.api_responses import ConsumerInfo, JszReport, RaftGroupInfo, StreamInfo
from symphony_doctor.safety.ledger import ConsumerCopy, ConsumerPosition, StreamCopy, is_durable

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
        acknowledged_count, delivered_count = self.counts
        acknowledged = ConsumerPosition(self.acknowledged, acknowledged_count)
        delivered = ConsumerPosition(self.delivered, delivered_count)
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


async def read_state(system: JetStreamClient, server: str) -> ServerState | None:
    """Query the state of one server by its name; ``None`` if it does not respond."""
    varz = await system.server(server, "VARZ", _Varz)
    jsz = await system.server(server, "JSZ", JszReport)
    if varz is None or jsz is None:
        return None
    meta = jsz.meta_cluster or RaftGroupInfo()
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


async def read_streams(system: JetStreamClient, server: str) -> tuple[StreamRecord, ...]:
    """Return all streams of all accounts that a server has, with their consumers. Raises ``RequestFailed``.

    JSZ is read in pages of accounts. If there are several, the pages are compared with a list of all accounts, and
    each account that they have missed is requested by its key.
    """

    async def request_jsz(**options: object) -> dict[str, tuple[StreamInfo, ...]]:
        jsz = await system.server(server, "JSZ", JszReport, _LISTING_SECONDS, accounts=True, **options)
        if jsz is None:
            raise RequestFailed(f"{server} does not list its streams")
        return {detail.id: detail.stream_detail for detail in jsz.account_details}

    with_details = {"streams": True, "consumer": True, "config": True}
    streams_by_account = await request_jsz(**with_details, limit=_ACCOUNTS_PER_PAGE)
    is_page_full = len(streams_by_account) == _ACCOUNTS_PER_PAGE
    if is_page_full:
        all_accounts = await request_jsz(limit=_ALL_ACCOUNTS)
        for offset in range(_ACCOUNTS_PER_PAGE, len(all_accounts), _ACCOUNTS_PER_PAGE):
            streams_by_account |= await request_jsz(**with_details, limit=_ACCOUNTS_PER_PAGE, offset=offset)
        # the first page is not sorted before 2.10.28 and 2.11.2, and accounts come and go between pages
        for account in all_accounts.keys() - streams_by_account.keys():
            streams_by_account |= await request_jsz(**with_details, account=account)
    records: list[StreamRecord] = []
    for account, streams in streams_by_account.items():
        records.extend(_stream_record(server, account, stream) for stream in streams)
    return tuple(records)


async def read_all_streams(system: JetStreamClient, servers: Iterable[str]) -> tuple[StreamRecord, ...]:
    """Return the streams of several servers, each once: with the state of its leader, and the consumers of all."""
    merged: dict[tuple[str, str], StreamRecord] = {}
    for server in servers:
        for stream in await read_streams(system, server):
            merged[stream.key] = _merge_reports(merged[stream.key], stream) if stream.key in merged else stream
    return tuple(merged.values())


def _stream_record(server: str, account: str, info: StreamInfo) -> StreamRecord:
    """Convert a stream as one server reports it. ``copies`` has only that server's replica."""
    # without the internal consumers that servers create for mirrors and sources
    consumers = (consumer for consumer in info.consumer_detail if consumer.config and not consumer.config.get("direct"))
    leader, _ = info.servers(server)
    return StreamRecord(
        account=account,
        name=info.name,
        config=info.config,
        messages=info.state.messages,
        first=info.state.first_seq,
        last=info.state.last_seq,
        consumers=tuple(_consumer_record(server, consumer) for consumer in consumers),
        leader=leader,
        copies={server: info.state.last_seq},
        created=info.created,
        size=info.state.bytes,
        silent=info.silent,  # the seconds since the last contact with each stream that it mirrors or sources
        late=tuple(replica.name for replica in info.cluster.replicas if not replica.is_current),
    )


def _consumer_record(server: str, info: ConsumerInfo) -> ConsumerRecord:
    """Convert a consumer as one server reports it. One without a leader's name counts as reported by its leader."""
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


def _merge_reports(first: StreamRecord, second: StreamRecord) -> StreamRecord:
    """Merge two servers' reports of a stream, with the replicas and the consumers of both.

    The state is that of the leader's report, or else of the one that is furthest. Each server lists only the consumers
    that it hosts. If both list one, the report of that consumer's leader is preferred.
    """

    def authority(report: StreamRecord) -> tuple[bool, int, int]:
        is_by_leader = report.leader in report.copies  # `copies` has the servers that the report comes from
        return is_by_leader, report.last, report.messages

    consumers: dict[str, ConsumerRecord] = {}
    for consumer in (*first.consumers, *second.consumers):
        earlier = consumers.get(consumer.name)
        if earlier is None:
            consumers[consumer.name] = consumer
        else:
            preferred = consumer if consumer.is_by_leader and not earlier.is_by_leader else earlier
            consumers[consumer.name] = replace(preferred, copies=earlier.copies | consumer.copies)
    best_report = max(first, second, key=authority)
    return replace(best_report, consumers=tuple(consumers.values()), copies=first.copies | second.copies)
