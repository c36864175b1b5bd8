"""Decoding of JSZ responses, page by page, into values of the model.

Only the fields in use are declared, and others are ignored. A wrong type raises an error that names the JSON path.

Streams and consumers have narrower types here than in ``formats.nats.api_responses``, because a diagnosis decodes
tens of thousands of them. The shared types would build a dict for each configuration; here that of a stream stays
raw bytes until it is needed. These types also accept ``null`` and missing fields, so that a diagnosis can use a
partial response.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from operator import attrgetter
from sys import intern

import msgspec
from msgspec.structs import astuple, replace

from symphony_doctor.formats.nats.api_responses import ApiError, Time, Whole
from symphony_doctor.model import timing
from symphony_doctor.model.jetstream import (
    ApiRequests,
    Consumer,
    Delivery,
    JetStream,
    MetaSnapshot,
    MetaView,
    Replica,
    StreamConfig,
    StreamState,
    UpstreamState,
)
from symphony_doctor.model.retention import MIN_DURABLE_THRESHOLD, outlasts_client
from symphony_doctor.sources.nats.monitoring import clamp_counter
from symphony_doctor.sources.nats.session import StreamConfigs
from symphony_doctor.sources.node.stream_configs import StreamConfigReader

_TENTH_OF_SECOND = 100_000_000
"""Nanoseconds in a tenth of a second."""
_NEEDED_LEVEL = re.compile(rb'"_nats\.req\.level":"(\d{1,4})"')


class _ClusterReplica(msgspec.Struct):
    name: str
    current: bool = False
    offline: bool = False
    active: Whole = 0
    lag: int = 0
    peer: str = ""


class _StreamCluster(msgspec.Struct):
    leader: str = ""
    raft_group: str = ""
    leader_since: Time | None = None
    replicas: tuple[_ClusterReplica, ...] | None = ()


_NO_CLUSTER = _StreamCluster()


class _Upstream(msgspec.Struct):
    name: str = ""
    lag: int = 0
    active: Whole = 0
    error: ApiError | None = None


class _State(msgspec.Struct):
    messages: int = 0
    bytes: int = 0
    first_seq: int = 0
    first_ts: Time | None = None
    last_seq: int = 0
    last_ts: Time | None = None
    consumer_count: int = 0


class _StreamDetail(msgspec.Struct):
    name: str
    created: Time | None = None
    config: msgspec.Raw = msgspec.Raw()
    cluster: _StreamCluster | None = None
    state: _State = msgspec.field(default_factory=_State)
    mirror: _Upstream | None = None
    sources: tuple[_Upstream, ...] | None = ()
    stream_raft_group: str = ""


class _Named(msgspec.Struct):
    name: str


class _ListedStream(_StreamDetail):
    name: str = ""


class StreamList(msgspec.Struct):
    """One page of ``$JS.API.STREAM.LIST``. ``missing`` are the streams whose leader did not respond."""

    total: Whole = 0
    limit: Whole = 0
    streams: tuple[_ListedStream, ...] | None = ()
    missing: tuple[str, ...] | None = ()
    error: ApiError | None = None

    def __post_init__(self) -> None:
        """Take the name of each stream from its configuration."""
        for stream in self.streams or ():
            stream.name = msgspec.json.decode(stream.config, type=_Named).name


class _Api(msgspec.Struct):
    level: Whole = 0
    total: int | None = None
    errors: int = 0
    inflight: int = 0


class _AccountDetail(msgspec.Struct):
    name: str
    id: str = ""
    api: _Api = msgspec.field(default_factory=_Api)
    stream_detail: tuple[_StreamDetail, ...] | None = ()


class _MetaSnapshot(msgspec.Struct):
    pending_entries: int = 0
    pending_size: int = 0
    last_time: Time | None = None
    last_duration: Whole = 0


class _MetaCluster(msgspec.Struct):
    pending: Whole | None = None
    snapshot: _MetaSnapshot | None = None
    leader: str = ""
    cluster_size: Whole = 0
    replicas: tuple[_ClusterReplica, ...] | None = ()


class _JszConfig(msgspec.Struct):
    max_memory: Whole = 0
    max_storage: Whole = 0
    store_dir: str = ""


class Jsz(msgspec.Struct):
    """JSZ with accounts, streams and configuration; one page of accounts."""

    disabled: bool = False
    config: _JszConfig = msgspec.field(default_factory=_JszConfig)
    memory: int = 0
    storage: int = 0
    reserved_memory: int = 0
    reserved_storage: int = 0
    total: Whole = 0
    api: _Api = msgspec.field(default_factory=_Api)
    meta_cluster: _MetaCluster | None = None
    account_details: tuple[_AccountDetail, ...] | None = ()

    @property
    def account_keys(self) -> list[str]:
        """Return the accounts on this page, in its order."""
        return [account.id or account.name for account in self.account_details or ()]


class _Position(msgspec.Struct):
    stream_seq: int = 0
    consumer_seq: int = 0
    last_active: Time | None = None


class _ConsumerConfig(msgspec.Struct):
    max_ack_pending: Whole = 0
    ack_policy: str = ""
    priority_policy: str = "none"
    durable_name: str = ""
    inactive_threshold: Whole = 0
    mem_storage: bool = False
    num_replicas: Whole = 0
    max_deliver: Whole = 0
    deliver_policy: str = "all"
    filter_subject: str = ""
    filter_subjects: tuple[str, ...] | None = ()


class _ConsumerDetail(msgspec.Struct):
    name: str
    created: Time | None = None
    config: _ConsumerConfig = msgspec.field(default_factory=_ConsumerConfig)
    cluster: _StreamCluster | None = None
    delivered: _Position = msgspec.field(default_factory=_Position)
    ack_floor: _Position = msgspec.field(default_factory=_Position)
    num_ack_pending: int = 0
    num_pending: int = 0
    num_redelivered: int = 0
    num_waiting: int = 0
    push_bound: bool = False
    paused: bool = False
    ts: Time | None = None


class _StreamEnd(msgspec.Struct):
    last_seq: int = 0
    messages: int = 0


class _ConsumerStream(msgspec.Struct):
    name: str
    state: _StreamEnd = msgspec.field(default_factory=_StreamEnd)
    consumer_detail: tuple[_ConsumerDetail, ...] | None = ()


class _ConsumerAccount(msgspec.Struct):
    name: str
    id: str = ""
    stream_detail: tuple[_ConsumerStream, ...] | None = ()


class JszConsumers(msgspec.Struct):
    """JSZ with consumers; one page of accounts."""

    account_details: tuple[_ConsumerAccount, ...] | None = ()


def consumers(page: JszConsumers) -> Iterator[Consumer]:
    """Yield the consumers that the reporting server leads, and those without a leader.

    A server lists every replica except its own. So if the leader is among the listed replicas, it is another server.
    """
    for account in page.account_details or ():
        for stream in account.stream_detail or ():
            for consumer in stream.consumer_detail or ():
                group = consumer.cluster or _NO_CLUSTER
                if group.leader not in {replica.name for replica in group.replicas or ()}:
                    yield _consumer(account.id or account.name, stream, consumer, group)


def removed(page: JszConsumers) -> Iterator[tuple[str, int]]:
    """Yield the name of each stream, and the number of its sequences up to the last one that have no message."""
    for account in page.account_details or ():
        for stream in account.stream_detail or ():
            yield stream.name, clamp_counter(stream.state.last_seq) - clamp_counter(stream.state.messages)


def _consumer(account: str, stream: _ConsumerStream, detail: _ConsumerDetail, group: _StreamCluster) -> Consumer:
    """Convert a consumer of JSZ to the model. Its last activity is the latest of creation, delivery and ack."""
    config = detail.config
    activity_times = (detail.created, detail.delivered.last_active, detail.ack_floor.last_active)
    needs_acks = config.ack_policy != "none"
    return Consumer(
        account=account,
        stream=stream.name,
        name=detail.name,
        leader=group.leader,
        # the messages that are not delivered yet
        waiting=clamp_counter(detail.num_pending),
        unacknowledged=clamp_counter(detail.num_ack_pending),
        limit=max(0, config.max_ack_pending) if needs_acks else 0,
        acknowledged=clamp_counter(detail.ack_floor.stream_seq),
        has_client=detail.push_bound or detail.num_waiting > 0,
        is_paused=detail.paused,
        active_at=max((time.timestamp() for time in activity_times if time is not None), default=0.0),
        # a priority policy can hold messages back
        has_conditions=config.priority_policy not in {"", "none"},
        # the servers whose replicas do not respond to the leader
        unheard=tuple(_unreachable_replicas(detail)),
        repeated=_min_redeliveries(detail.ack_floor, detail.delivered) if detail.num_ack_pending else 0,
        is_durable=outlasts_client(config.durable_name, config.ack_policy, config.inactive_threshold),
        # the server keeps it for at least an hour without a client
        is_kept=config.inactive_threshold >= MIN_DURABLE_THRESHOLD,
        has_durable_name=bool(config.durable_name),
        is_in_memory=config.mem_storage,
        num_replicas=clamp_counter(config.num_replicas),
        followers=tuple(replica.label for replica in _replicas(group.replicas)),
        delivery=_delivery(detail, stream.state),
    )


def _delivery(consumer: _ConsumerDetail, stream: _StreamEnd) -> Delivery:
    """Return which messages a consumer selects, and how far it has delivered those of its stream."""
    config = consumer.config
    return Delivery(
        sequence=clamp_counter(consumer.delivered.stream_seq),
        redelivered=clamp_counter(consumer.num_redelivered),
        max_deliver=clamp_counter(config.max_deliver),
        filters=tuple(map(intern, filter(None, (config.filter_subject, *(config.filter_subjects or ()))))),
        policy=intern(config.deliver_policy),
        stream_end=clamp_counter(stream.last_seq),
        count=clamp_counter(consumer.delivered.consumer_seq),
    )


def _min_redeliveries(acknowledged: _Position, delivered: _Position) -> int:
    """Return a lower bound of redeliveries: the deliveries since the ack floor, minus the messages in that range."""
    deliveries = delivered.consumer_seq - acknowledged.consumer_seq
    return clamp_counter(max(0, deliveries - (delivered.stream_seq - acknowledged.stream_seq)))


def _unreachable_replicas(consumer: _ConsumerDetail) -> Iterator[str]:
    """Yield the names or ids of the replicas that the leader cannot reach. A new leader gets time for first contact."""
    group = consumer.cluster or _NO_CLUSTER
    may_leader_be_new = (
        group.leader_since is None
        or consumer.ts is None
        or (consumer.ts - group.leader_since).total_seconds() < timing.LOST_QUORUM
    )
    for replica in _replicas(group.replicas):
        has_lost_contact = replica.active > timing.LOST_QUORUM
        never_had_contact = not replica.active and not replica.current
        if replica.offline or has_lost_contact or (never_had_contact and not may_leader_be_new):
            yield replica.label


class JszPages:
    """The JSZ of one server, joined page by page: all of the JSON would take several times the memory of its values.

    If ``known`` is set, pages can omit stream configurations. ``lacks_configs`` is true if a stream is not in it.
    Streams share their values with those of an ``earlier`` sample of the same server.
    """

    def __init__(
        self, read_config: StreamConfigReader, known: StreamConfigs | None = None, earlier: Iterable[StreamState] = ()
    ) -> None:
        """Prepare to collect the pages of one server's JSZ response.

        ``read_config`` converts the JSON of a stream's configuration, and ``known`` is a cache of converted ones.
        ``earlier`` are the streams of the previous sample, grouped by account; their objects are reused to save memory.
        """
        self._earlier_streams = {
            account: tuple(streams) for account, streams in groupby(earlier, attrgetter("account"))
        }
        self._read_config = read_config
        self._cached_configs = known
        self.lacks_configs = False
        """a page has omitted the configuration of a stream that is not in the cache"""
        self._first_page: Jsz | None = None
        self._accounts: list[str] = []
        self._account_api: list[ApiRequests] = []
        """the API counters of the accounts that have errors"""
        self._streams: list[StreamState] = []
        self._replicas: dict[tuple[object, ...], tuple[Replica, ...]] = {}
        """equal lists of replicas, so that many streams share one object"""

    def add(self, page: Jsz) -> int:
        """Convert the streams of the next page, and return the number of its accounts. The page loses its accounts."""
        accounts = page.account_details or ()
        # the first page is kept for the values of the server, but its accounts would hold much memory
        page.account_details = ()
        self._first_page = self._first_page or page
        for account in accounts:
            key = intern(account.id or account.name)
            self._accounts.append(key)
            # the API counters are kept only for accounts with errors
            if account.api.errors:
                self._account_api.append(_api_requests(account.api, key))
            # the streams of the previous sample, whose unchanged objects are reused to save memory
            earlier_by_name = {stream.config.name: stream for stream in self._earlier_streams.get(key, ())}
            self._streams += [
                _reuse_earlier_sample(self._stream(key, detail), earlier_by_name)
                for detail in account.stream_detail or ()
            ]
        return len(accounts)

    def listed(self, account: str, page: StreamList) -> list[StreamState]:
        """Return the streams on a page that the leaders have reported to a user of their account."""
        return [
            self._stream(account, stream) for stream in page.streams or () if stream.name not in (page.missing or ())
        ]

    @property
    def needs_configs(self) -> bool:
        """Return whether the request must include stream configurations."""
        return self._cached_configs is None

    @property
    def accounts(self) -> int:
        """Return the number of accounts that were added."""
        return len(self._accounts)

    @property
    def total(self) -> int:
        """Return the total number of accounts that the first page reports, or 0 if no page was added."""
        return self._first_page.total if self._first_page is not None else 0

    def jetstream(self) -> JetStream:
        """Return the server's JetStream state: its totals from the first page, and the streams of all pages."""
        first = self._first_page or Jsz()
        return JetStream(
            enabled=not first.disabled,
            store_dir=first.config.store_dir,
            max_memory=first.config.max_memory,
            max_storage=first.config.max_storage,
            memory=clamp_counter(first.memory),
            storage=clamp_counter(first.storage),
            reserved_memory=clamp_counter(first.reserved_memory),
            reserved_storage=clamp_counter(first.reserved_storage),
            meta=_meta(first.meta_cluster),
            accounts=tuple(self._accounts),
            streams=tuple(self._streams),
            api_level=first.api.level,
            api=_api_requests(first.api) if first.api.total is not None else None,
            account_api=tuple(self._account_api),
        )

    def _intern_replicas(self, replicas: tuple[_ClusterReplica, ...]) -> tuple[Replica, ...]:
        """Return interned replicas. The last contact is rounded up to 0.1 s, so that most streams share one tuple."""
        for replica in replicas:
            tenths_rounded_up = -(-replica.active // _TENTH_OF_SECOND)
            replica.active = tenths_rounded_up * _TENTH_OF_SECOND
        key = tuple(map(astuple, replicas))
        interned = self._replicas.get(key)
        if interned is None:
            interned = self._replicas[key] = _replicas(replicas)
        return interned

    def _config(self, account: str, stream: _StreamDetail) -> tuple[StreamConfig, int]:
        """Return the configuration of a stream and the API level that it needs, from the cache if possible."""
        if self._cached_configs is not None:
            cached = self._cached_configs.get((account, stream.name))
            if cached is not None:
                return cached
            self.lacks_configs = True
        data = bytes(stream.config)
        return self._read_config.answered(data, stream.name, account), _needed_level(data)

    def _stream(self, account: str, stream: _StreamDetail) -> StreamState:
        """Convert a stream of JSZ or STREAM.LIST to the model. A time that the server does not know becomes 0."""
        cluster = stream.cluster or _NO_CLUSTER
        state = stream.state
        config, level = self._config(account, stream)
        upstreams = ((stream.mirror,) if stream.mirror else ()) + (stream.sources or ())
        return StreamState(
            account=account,
            config=config,
            created_at=stream.created.timestamp() if stream.created else 0.0,
            leader=intern(cluster.leader),
            raft_group=intern(stream.stream_raft_group or cluster.raft_group),
            replicas=self._intern_replicas(cluster.replicas or ()),
            messages=clamp_counter(state.messages),
            stored_bytes=clamp_counter(state.bytes),
            last_sequence=clamp_counter(state.last_seq),
            led_since=cluster.leader_since.timestamp() if cluster.leader_since else 0.0,
            first_sequence=clamp_counter(state.first_seq),
            first_at=max(0.0, state.first_ts.timestamp()) if state.first_ts else 0.0,
            last_at=max(0.0, state.last_ts.timestamp()) if state.last_ts else 0.0,
            consumers=clamp_counter(state.consumer_count),
            api_level=level,
            upstreams=tuple(map(_upstream, upstreams)),
        )


def _reuse_earlier_sample(stream: StreamState, earlier: Mapping[str, StreamState]) -> StreamState:
    """Return ``stream``, reusing the objects of its earlier sample to save memory. Usually only contacts change."""
    earlier_sample = earlier.get(stream.config.name)
    if earlier_sample is None:
        return stream
    with_new_contacts = replace(earlier_sample, replicas=stream.replicas, upstreams=stream.upstreams)
    return with_new_contacts if with_new_contacts == stream else stream


def _upstream(upstream: _Upstream) -> UpstreamState:
    return UpstreamState(
        intern(upstream.name),
        clamp_counter(upstream.lag),
        upstream.active / timing.NANOSECONDS if upstream.active >= 0 else -1.0,
        upstream.error.description if upstream.error else None,
    )


def _meta(meta: _MetaCluster | None) -> MetaView | None:
    if meta is None:
        return None
    snapshot = _snapshot(meta.snapshot) if meta.snapshot else None
    return MetaView(meta.leader, meta.cluster_size, _replicas(meta.replicas), meta.pending, snapshot)


def _snapshot(snapshot: _MetaSnapshot) -> MetaSnapshot:
    return MetaSnapshot(
        clamp_counter(snapshot.pending_entries),
        clamp_counter(snapshot.pending_size),
        max(0.0, snapshot.last_time.timestamp()) if snapshot.last_time else 0.0,
        snapshot.last_duration / timing.NANOSECONDS,
    )


def _api_requests(api: _Api, account: str = "") -> ApiRequests:
    # a counter of requests in flight that went below zero is reported as a number near 2**64
    in_flight = clamp_counter(api.inflight) if api.inflight < 2**63 else 0
    return ApiRequests(clamp_counter(api.total or 0), clamp_counter(api.errors), in_flight, account)


def _replicas(replicas: tuple[_ClusterReplica, ...] | None) -> tuple[Replica, ...]:
    """Convert the followers of a Raft group to the model, sorted by name. The last contact becomes seconds."""
    return tuple(
        Replica(
            intern(replica.name),
            replica.current,
            replica.offline,
            replica.active / timing.NANOSECONDS,
            clamp_counter(replica.lag),
            intern(replica.peer),
        )
        for replica in sorted(replicas or (), key=lambda replica: replica.name)
    )


def _needed_level(config: bytes) -> int:
    """Return the API level in the metadata that the server writes itself."""
    match = _NEEDED_LEVEL.search(config)
    return int(match[1]) if match else 0
