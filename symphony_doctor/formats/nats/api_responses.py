"""The responses of the JetStream API and of JSZ, with the fields that the doctor uses and the names of nats-server.

A configuration stays the server's own JSON: an update resets omitted keys, and a newer server has more settings.
"""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Any, Generic, TypeAlias, TypeVar

from msgspec import Meta, Struct

from symphony_doctor.model import timing
from symphony_doctor.safety.ledger import ConsumerCopy, ConsumerPosition, StreamCopy, is_durable, origin_key

T = TypeVar("T")

Config = dict[str, Any]


Time: TypeAlias = Annotated[datetime, Meta(tz=True)]
"""A timestamp with a time zone. Without one, it would be read as local time."""

Whole: TypeAlias = Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)]
"""A signed 64-bit integer. JSON allows larger numbers, which a report could not encode."""


class ApiError(Struct, frozen=True):
    """The ``error`` in a response. ``code`` is like an HTTP status; only the JetStream API adds an ``err_code``."""

    code: Whole = 0
    err_code: Whole = 0
    description: str = ""

    @property
    def text(self) -> str:
        """Return the description with the JetStream error code, such as ``stream not found (10059)``."""
        return f"{self.description} ({self.err_code})"


class ErrorResponse(Struct, frozen=True):
    """Any response, of which only the error is decoded."""

    error: ApiError | None = None


class AccountLimits(Struct, frozen=True):
    """The bytes, streams and consumers that an account may have; -1 without a limit."""

    max_memory: int = -1
    max_storage: int = -1
    max_streams: int = -1
    max_consumers: int = -1
    max_ack_pending: int = -1
    memory_max_stream_bytes: int = -1
    storage_max_stream_bytes: int = -1
    max_bytes_required: bool = False


class AccountUsage(Struct, frozen=True):
    """The bytes that an account stores with all replicas ($JS.API.INFO). ``tiers`` have the same form."""

    limits: AccountLimits = AccountLimits()
    memory: int = 0
    storage: int = 0
    consumers: int = 0
    tiers: dict[str, AccountUsage] = {}
    error: ApiError | None = None


class FollowerInfo(Struct, frozen=True):
    """A follower in a Raft group. ``peer`` is its id, and ``active`` the nanoseconds since the last contact."""

    name: str = ""
    peer: str = ""
    current: bool = False
    offline: bool = False
    active: int = 0

    @property
    def is_current(self) -> bool:
        """Tell whether it is online, and has all entries."""
        return self.current and not self.offline


class RaftGroupInfo(Struct, frozen=True):
    """A Raft group. ``desired`` is set while a server from 2.15 on changes its peers, or those of its consumers.

    ``rescue`` is true while META.RESCUE keeps the quorum of the meta group below a majority.
    """

    name: str = ""
    leader: str = ""
    replicas: tuple[FollowerInfo, ...] = ()
    desired: dict[str, Any] | None = None
    cluster_size: int = 0
    quorum_needed: int | None = None
    rescue: bool = False


class Replicated(Struct, frozen=True, kw_only=True):
    """A stream or a consumer."""

    config: Config = {}
    created: str = ""
    cluster: RaftGroupInfo = RaftGroupInfo()

    @property
    def members(self) -> int:
        """Return how many servers store it."""
        return 1 + len(self.cluster.replicas)

    @property
    def is_led(self) -> bool:
        """Tell whether it has a leader or needs none. Until the election, a response has no state."""
        return bool(self.cluster.leader) or not (self.cluster.name or self.cluster.replicas)

    def is_settled(self, replicas: int) -> bool:
        """Tell whether the leader reports exactly ``replicas`` replicas, all of them current."""
        are_current = all(replica.is_current for replica in self.cluster.replicas)
        return self.is_led and self.members == replicas and are_current and not self.cluster.desired

    def servers(self, sender: str) -> tuple[str, tuple[str, ...]]:
        """Return the leader and the sorted names of all members. Without a group, the response's ``sender`` leads."""
        leader = self.cluster.leader
        if not leader and not self.cluster.replicas:
            leader = sender
        members = {leader, *(replica.name for replica in self.cluster.replicas)} - {""}
        return leader, tuple(sorted(members))


class Sequences(Struct, frozen=True):
    """A position of a consumer."""

    stream_seq: int
    consumer_seq: int


class ConsumerInfo(Replicated, frozen=True):
    """CONSUMER.INFO, or a consumer in JSZ."""

    name: str
    delivered: Sequences
    ack_floor: Sequences
    num_ack_pending: int = 0
    num_pending: int = 0

    def as_copy(self, sender: str) -> ConsumerCopy:
        """Convert the consumer to the ledger's type."""
        delivered = ConsumerPosition(self.delivered.stream_seq, self.delivered.consumer_seq)
        floor = ConsumerPosition(self.ack_floor.stream_seq, self.ack_floor.consumer_seq)
        return ConsumerCopy(self.name, self.config, self.created, delivered, floor, *self.servers(sender))


class StreamContents(Struct, frozen=True):
    """The contents of a stream. ``consumer_count`` counts only the consumers on the server that responds."""

    messages: int
    bytes: int
    first_seq: int
    last_seq: int
    first_ts: str | None = None
    last_ts: str | None = None
    consumer_count: int = 0
    num_subjects: int = 0

    @property
    def span(self) -> float:
        """Return the seconds between the first and the last message; 0 if that is unknown."""
        first, last = self.times
        return max(0.0, last - first)

    @property
    def times(self) -> tuple[float, float]:
        """Return when its first and its last message were stored, in Unix seconds; 0 for both if one is unknown."""
        try:
            first = datetime.fromisoformat(self.first_ts or "").timestamp()
            last = datetime.fromisoformat(self.last_ts or "").timestamp()
        except ValueError:
            return 0.0, 0.0
        # a server reports the year 1 or 1970 for a time that it does not know
        return (first, last) if self.messages and min(first, last) > 0 else (0.0, 0.0)


class StreamInfo(Replicated, frozen=True):
    """STREAM.INFO, or a stream in JSZ. ``mirror`` and ``sources`` have the settings and the state of its origins."""

    state: StreamContents
    ts: str = ""
    mirror: Config | None = None
    sources: tuple[Config, ...] = ()
    consumer_detail: tuple[ConsumerInfo, ...] = ()

    @property
    def name(self) -> str:
        """Return the name of the stream."""
        return str(self.config["name"])

    @property
    def replicas(self) -> int:
        """Return the configured number of replicas."""
        return int(self.config["num_replicas"])

    @property
    def version(self) -> str:
        """Return the version of the server that responded; empty before 2.11."""
        return str((self.config.get("metadata") or {}).get("_nats.ver", ""))

    @property
    def silent(self) -> dict[str, float]:
        """Return the seconds since the last contact with each origin, -1 for never."""
        origins = (self.mirror,) if self.mirror else self.sources
        active = {origin_key(origin): origin.get("active", -1) for origin in origins}
        return {
            key: nanoseconds / timing.NANOSECONDS if nanoseconds >= 0 else -1.0 for key, nanoseconds in active.items()
        }

    def as_copy(self, sender: str = "") -> StreamCopy:
        """Convert the stream with its durable consumers to the ledger's type.

        The ledger records streams before a change, to show later that nothing was lost. ``sender`` is the name of the
        server that has reported the stream.
        """
        leader, members = self.servers(sender)
        consumers = tuple(consumer.as_copy(sender) for consumer in self.consumer_detail if is_durable(consumer.config))
        return StreamCopy(
            self.name,
            self.config,
            self.created,
            self.state.messages,
            self.state.first_seq,
            self.state.last_seq,
            leader,
            members,
            self.silent,  # the seconds since the last contact with each origin of a mirror or source
            consumers,
            self.state.span,  # the seconds between its first and its last message
            *self.state.times,
        )


class Confirmation(Struct, frozen=True):
    """The response to a change that returns no state."""

    success: bool = False


class StoredStreamMessage(Struct, frozen=True):
    """A stored message."""

    subject: str
    seq: int
    time: str
    hdrs: bytes = b""
    data: bytes = b""


class ListPage(Struct, Generic[T], frozen=True):
    """A page of a list of streams or consumers. ``missing`` and ``offline`` name those that did not respond."""

    total: int
    limit: int
    streams: list[T] | None = None
    consumers: list[T] | None = None
    missing: list[str] | None = None
    offline: dict[str, str] | None = None


class AccountDetail(Struct, frozen=True):
    """The streams of an account on one server."""

    id: str = ""
    stream_detail: tuple[StreamInfo, ...] = ()


class JszReport(Struct, frozen=True):
    """The JetStream state of one server."""

    meta_cluster: RaftGroupInfo | None = None
    account_details: tuple[AccountDetail, ...] = ()
