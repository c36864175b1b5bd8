"""The ledger: streams and consumers before a change, compared with every replica afterwards.

``changes.jetstream.ledger`` sends the requests. A ``LedgerRecord`` is stored with ``msgspec.to_builtins`` and read with
``msgspec.convert``.

Clients keep writing and servers respond at different moments, so the counts of two replicas need not be equal. A
follower is complete only if two readings show ``ReplicaRelation.SAME`` between it and its leader, in both directions.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from enum import StrEnum
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.model import timing
from symphony_doctor.model.copy_comparison import ReplicaComparison, ReplicaNumbers, ReplicaRelation
from symphony_doctor.model.retention import SIZE_LIMITS
from symphony_doctor.model.scaling_mark import without_replica_limit, without_scaling_note

_REMOVING_SETTINGS: Final = ("max_age", "allow_msg_ttl", "allow_rollup_hdrs", "allow_msg_schedules", "mirror")


class ConsumerPosition(Struct, frozen=True):
    """A consumer's position, as a stream sequence and a consumer sequence."""

    stream: int
    consumer: int

    def is_before(self, other: ConsumerPosition) -> bool:
        """Tell whether both the stream sequence and the consumer sequence are lower than in another position.

        One is not enough: only a leader skips filtered messages, and a recreated consumer counts from zero.
        """
        return self.stream < other.stream and self.consumer < other.consumer


class ConsumerCopy(Struct, frozen=True):
    """A durable consumer as one server reports it. ``members`` are the servers with a replica, in that report."""

    name: str
    config: dict[str, Any]
    created: str
    delivered: ConsumerPosition
    acknowledged: ConsumerPosition
    leader: str
    members: tuple[str, ...]


class StreamCopy(Struct, frozen=True):
    """A stream as one server reports it. ``silent`` has the seconds since contact with each origin, -1 for never."""

    name: str
    config: dict[str, Any]
    created: str
    messages: int
    first: int
    last: int
    leader: str
    members: tuple[str, ...]
    silent: dict[str, float] = {}
    consumers: tuple[ConsumerCopy, ...] = ()
    span: float = 0.0
    """the seconds between its first and its last message; 0 if unknown"""
    first_at: float = 0.0
    last_at: float = 0.0
    """when these two were stored, in Unix seconds; 0 if unknown"""

    @property
    def expired_below(self) -> int:
        """Return the first sequence if all earlier messages have expired by now, or do so in a moment; else 0."""
        max_age = (self.config.get("max_age") or 0) / timing.NANOSECONDS
        return self.first if 0 < max_age <= self.span + timing.REPLICATION else 0

    def on(self, server: str, since: int = 0) -> ReplicaNumbers:
        """Return the messages from the sequence ``since`` on, as the numbers of a current replica on ``server``."""
        first = max(self.first, since)
        messages = max(0, self.messages - (first - self.first))
        return ReplicaNumbers(node=server, last=self.last, last_at=0.0, messages=messages, first=first, is_current=True)


class LedgerRecord(Struct, frozen=True):
    """Streams of one account before a change. ``full`` are the limits that were reached already."""

    account: str
    streams: tuple[StreamCopy, ...]
    full: tuple[str, ...] = ()


class LedgerReading(Struct, frozen=True):
    """Copies by stream and server at about one moment.

    ``has_followers`` is false if only leaders were queried. ``absent`` are the streams that are known not to exist.
    """

    copies: dict[str, dict[str, StreamCopy]]
    absent: frozenset[str] = frozenset()
    has_followers: bool = True

    def leader(self, stream: str) -> StreamCopy | None:
        """Return the leader's copy; ``None`` unless exactly one server reports itself as the leader."""
        leaders = [copy for server, copy in self.copies.get(stream, {}).items() if copy.leader == server]
        return leaders[0] if len(leaders) == 1 else None


class DifferenceKind(StrEnum):
    """Kind of a difference."""

    UNKNOWN = "unknown"
    MISSING = "missing"
    MESSAGES = "messages"
    POSITION = "position"
    CONFIGURATION = "configuration"
    STALLED = "stalled"
    FULL = "full"


class LedgerDifference(Struct, frozen=True):
    """A difference from the record, or a failure to compare. ``server`` has the incomplete copy.

    ``stream`` is empty if the difference concerns the whole account.
    """

    kind: DifferenceKind
    stream: str
    text: str
    server: str = ""
    consumer: str = ""
    leader_lacks: bool = False
    """the incomplete copy is the leader's"""


def is_durable(config: Mapping[str, Any]) -> bool:
    """Tell whether a consumer is durable, and not an internal one of a mirror or a source."""
    is_internal = config.get("direct") or config.get("sourcing")
    return bool(config.get("durable_name")) and not is_internal


def origin_key(origin: Mapping[str, Any]) -> str:
    """Return a text that identifies the origin in a stream's ``mirror``, or in an entry of its ``sources``.

    It is a JSON list that begins with the origin's name, and serves as the key in ``StreamCopy.silent``.
    """
    parts = (origin.get(key) for key in ("name", "external", "filter_subject", "subject_transforms"))
    return json.dumps([_without_defaults(part) or None for part in parts], sort_keys=True)


def followed_origins(silent: Mapping[str, float]) -> list[str]:
    """Return the keys of the origins that a mirror or a stream with sources had recent contact with.

    ``silent`` has the seconds since the last contact by ``origin_key``, and -1 for never.
    """
    return [key for key, seconds in silent.items() if 0 <= seconds <= timing.SOURCE_STALLED]


def has_limits(account_info: Mapping[str, Any]) -> bool:
    """Tell whether the storage of an account is limited, by the response to $JS.API.INFO."""
    for tier in _tiers(account_info).values():
        limits = tier.get("limits") or {}
        if limits.get("max_storage", -1) > 0 or limits.get("max_memory", -1) > 0:
            return True
    return False


def _tiers(account_info: Mapping[str, Any]) -> Mapping[str, Mapping[str, Any]]:
    """Return the usage and limits of an account by tier, such as ``R3``. Without tiers, there is one with no name."""
    return account_info.get("tiers") or {"": account_info}


def full_limits(account_info: Mapping[str, Any]) -> tuple[str, ...]:
    """Describe each storage limit that an account has reached, by its response to $JS.API.INFO.

    An account has a limit for files and one for memory, either in total or for each tier, such as ``R3``.
    """
    reached: list[str] = []
    for tier_name, tier in _tiers(account_info).items():
        in_tier = f" in tier {tier_name}" if tier_name else ""
        full_kinds = [kind for kind in ("storage", "memory") if _is_tier_full(tier_name, tier, kind)]
        reached.extend(f"the {kind} limit of the account{in_tier}" for kind in full_kinds)
    return tuple(reached)


def _is_tier_full(tier_name: str, tier: Mapping[str, Any], kind: str) -> bool:
    """Tell whether a tier of an account uses all of its ``kind`` of space: "storage" or "memory".

    The limit of a tier is for one replica, so tier R3 with a limit of 1 GB is full at 3 GB (jetstream.go,
    wouldExceedLimits). A negative limit means that there is none. An unused tier is never full.
    """
    replicas = int(tier_name[1:]) if tier_name[1:].isdigit() else 1
    limits = tier.get("limits") or {}
    used: int = tier.get(kind, 0)
    limit: int = limits.get(f"max_{kind}", -1) * replicas
    return limit >= 0 and used >= limit and used > 0


def full_servers(varz: Mapping[str, Mapping[str, Any]]) -> tuple[str, ...]:
    """Describe each storage limit that a server has reached. ``varz`` has the VARZ responses by server name."""
    reached = []
    for server, response in sorted(varz.items()):
        jetstream = response.get("jetstream") or {}
        config = jetstream.get("config") or {}
        usage = jetstream.get("stats") or {}
        for kind, option in (("storage", "max_file"), ("memory", "max_mem")):
            limit = config.get(f"max_{kind}", 0)
            used = usage.get(kind, 0)
            if 0 < limit <= used:
                reached.append(f"{option} of {server}")
    return tuple(reached)


def newly_full(record: LedgerRecord, full: Iterable[str]) -> list[LedgerDifference]:
    """Return a difference for each storage limit that the change has filled.

    ``full`` describes the limits that are reached now, and ``record.full`` those that were before the change.
    """
    return [
        LedgerDifference(DifferenceKind.FULL, "", f"{limit} is reached, so clients cannot write")
        for limit in full
        if limit not in record.full
    ]


def settings_changed(before: Mapping[str, Any], after: Mapping[str, Any]) -> list[str]:
    """Return the keys in which two configurations differ, ignoring defaults and the server's metadata."""
    old = _without_defaults(before)
    new = _without_defaults(after)
    return sorted(key for key in {*old, *new} if old.get(key) != new.get(key))


def _without_defaults(value: Any) -> Any:  # noqa: ANN401 - any JSON
    """Return a JSON value without the server's ``_nats.`` metadata and the keys that are empty, zero or false."""
    if isinstance(value, list):
        return [_without_defaults(element) for element in value]
    if not isinstance(value, Mapping):
        return value
    stripped_object = {}
    for key, member in value.items():
        if key.startswith("_nats."):
            continue
        if stripped_member := _without_defaults(member):
            stripped_object[key] = stripped_member
    return stripped_object


def compare(
    record: LedgerRecord,
    earlier: LedgerReading,
    later: LedgerReading,
    replicas: Mapping[str, int],
    *,
    allows_deletion: bool,
) -> list[LedgerDifference]:
    """Return how streams differ from their ``record`` of before a change, and how their replicas differ.

    While clients write, one reading cannot show whether a replica lacks messages. So there are two readings from
    after the change: ``later`` began when ``earlier`` was complete. They may also be the same reading.

    ``replicas`` are the planned replica counts by stream. ``allows_deletion`` means that the change cannot delete
    streams or consumers. If one is missing or was recreated, a client must have done that, so it is not a
    difference.
    """
    differences: list[LedgerDifference] = []
    for recorded in record.streams:
        name = recorded.name
        if name in later.absent:
            if not allows_deletion:
                differences.append(LedgerDifference(DifferenceKind.MISSING, name, f"stream {name} is missing"))
            continue
        leader_copy = _copy_of_stable_leader(name, earlier, later)
        if leader_copy is None:
            differences.append(LedgerDifference(DifferenceKind.UNKNOWN, name, f"stream {name} has no leader"))
            continue
        is_recreated_by_client = allows_deletion and _is_recreated(recorded, leader_copy)
        if not is_recreated_by_client:
            differences += _compare_messages(recorded, leader_copy)
            planned_replicas = replicas.get(name, recorded.config["num_replicas"])
            differences += _compare_configuration(recorded, leader_copy, planned_replicas)
            differences += _compare_origins(recorded, leader_copy)
            differences += _compare_consumers(recorded, earlier, later, allows_deletion=allows_deletion)
        if later.has_followers:
            differences += _compare_followers(recorded, leader_copy, earlier.copies[name], later.copies[name])
    return differences


def _copy_of_stable_leader(stream: str, earlier: LedgerReading, later: LedgerReading) -> StreamCopy | None:
    """Return the later report of a stream's leader; ``None`` unless the same server leads it in both readings."""
    earlier_copy = earlier.leader(stream)
    later_copy = later.leader(stream)
    if earlier_copy is None or later_copy is None or earlier_copy.leader != later_copy.leader:
        return None
    return later_copy


def _is_recreated(before: StreamCopy | ConsumerCopy, now: StreamCopy | ConsumerCopy) -> bool:
    """Tell whether a stream or consumer was recreated, by its creation times; false if one of them is unknown.

    A small difference is ignored, because a server and the meta group record slightly different times.
    """
    if not (before.created and now.created):
        return False
    time_between = datetime.fromisoformat(now.created) - datetime.fromisoformat(before.created)
    return time_between.total_seconds() > timing.CLOCK_TOLERANCE


def _is_behind(copy: ConsumerCopy, other: ConsumerCopy) -> bool:
    """Tell whether a copy of a consumer has acknowledged or delivered less than another one."""
    return copy.acknowledged.is_before(other.acknowledged) or copy.delivered.is_before(other.delivered)


def _describe_contents(copy: ReplicaNumbers) -> str:
    return f"{copy.messages} messages up to sequence {copy.last}"


def _may_remove(config: Mapping[str, Any]) -> bool:
    """Tell whether a stream's configuration lets acknowledgements, expiry, limits or clients remove messages."""
    if config.get("retention", "limits") != "limits":
        return True
    if any(config.get(key) for key in _REMOVING_SETTINGS):
        return True
    if any(config.get(key, -1) > 0 for key in SIZE_LIMITS):
        return True
    return not config.get("deny_delete") or not config.get("deny_purge")


def lost_messages(
    stream: str, before: ReplicaNumbers, now: ReplicaNumbers, *, is_mirror: bool = False, may_remove: bool = True
) -> str:
    """Return a sentence if a stream has lost messages since ``before``; else an empty string.

    It has if its last sequence went back, or its first one did, which is normal only for a mirror. Removed messages
    count too, unless the configuration of the stream allows removals (``may_remove``).
    """
    # a stream that restarted empty can already have passed its former last sequence
    began_again = bool(before.messages and now.messages) and now.first < before.first and not is_mirror
    has_forbidden_removals = now.removed > before.removed and not may_remove
    if now.last < before.last or began_again or has_forbidden_removals:
        return f"stream {stream} had {_describe_contents(before)}, but has {_describe_contents(now)} on {now.node}"
    return ""


def _compare_messages(before: StreamCopy, now: StreamCopy) -> Iterator[LedgerDifference]:
    """Yield a difference if the leader of a stream has lost messages since ``before``."""
    old = before.on(before.leader)
    new = now.on(now.leader)
    is_mirror = bool(now.config.get("mirror"))
    text = lost_messages(now.name, old, new, is_mirror=is_mirror, may_remove=_may_remove(before.config))
    if not text and _reuses_sequences(before, now):
        text = f"stream {now.name} has lost its messages on {now.leader}: a newer one has the sequence {now.first}"
    if text:
        yield LedgerDifference(DifferenceKind.MESSAGES, now.name, text, server=now.leader, leader_lacks=True)


def _reuses_sequences(before: StreamCopy, now: StreamCopy) -> bool:
    """Tell whether a stream began again, although its writers have brought the numbers back to where they were.

    No removal can put a newer message at a sequence that was in use before.
    """
    return now.first <= before.last and 0 < before.last_at < now.first_at - timing.CLOCK_TOLERANCE


def _compare_configuration(before: StreamCopy, now: StreamCopy, replicas: int) -> Iterator[LedgerDifference]:
    """Yield a difference if a stream has other settings than before, or not the planned number of ``replicas``."""
    # ignore the temporary settings that an interrupted scaling had left
    expected = {**without_scaling_note(before.config), "num_replicas": replicas}
    if changed := settings_changed(expected, now.config):
        yield LedgerDifference(
            DifferenceKind.CONFIGURATION,
            now.name,
            f"the configuration of stream {now.name} differs in {', '.join(changed)}",
        )
    elif len(now.members) != replicas:
        yield LedgerDifference(
            DifferenceKind.UNKNOWN, now.name, f"stream {now.name} is on {len(now.members)} of {replicas} servers"
        )


def _compare_origins(before: StreamCopy, now: StreamCopy) -> Iterator[LedgerDifference]:
    """Yield a difference for each origin that a stream followed before, and has no recent contact with.

    An origin is a stream that it mirrors or sources. ``silent`` has the seconds since contact with each, -1 for never.
    """
    for key in followed_origins(before.silent):
        seconds_since_contact = now.silent.get(key, -1)
        if not 0 <= seconds_since_contact <= timing.SOURCE_CONTACT:
            origin_name = json.loads(key)[0]  # see origin_key
            yield LedgerDifference(DifferenceKind.STALLED, now.name, f"stream {now.name} does not follow {origin_name}")


def _compare_followers(
    recorded: StreamCopy, current: StreamCopy, earlier: Mapping[str, StreamCopy], later: Mapping[str, StreamCopy]
) -> Iterator[LedgerDifference]:
    """Compare each replica of a stream with the leader, and yield a difference for the side that lacks messages.

    ``recorded`` is the stream before the change, and ``current`` the leader's latest report. ``earlier`` and ``later``
    are two readings of the replicas after the change, by server. The leader is a member too, so it is also compared
    with its own earlier reading.
    """
    name = current.name
    for server in current.members:
        if server not in earlier or server not in later:
            yield LedgerDifference(
                DifferenceKind.UNKNOWN, name, f"{server} does not report its replica of stream {name}", server
            )
            continue
        comparison = _compare_unexpired_messages((server, current.leader), earlier, later)
        follower = comparison.copies[server]
        leader = comparison.copies[current.leader]
        text = (
            f"stream {name} has {_describe_contents(follower)} on {server}, "
            f"but {_describe_contents(leader)} on its leader {current.leader}"
        )
        is_leader = server == current.leader
        if _follower_lacks_messages(comparison, follower, leader):
            yield LedgerDifference(DifferenceKind.MESSAGES, name, text, server=server, leader_lacks=is_leader)
        if _leader_lacks_messages(comparison, follower, leader, recorded):
            yield LedgerDifference(DifferenceKind.MESSAGES, name, text, server=current.leader, leader_lacks=True)


def _compare_unexpired_messages(
    servers: tuple[str, str], earlier: Mapping[str, StreamCopy], later: Mapping[str, StreamCopy]
) -> ReplicaComparison:
    """Return the comparison of a stream's replicas on two servers, from an ``earlier`` and a ``later`` reading.

    Each server removes expired messages by its own timer, so only messages that have expired on neither are compared.
    The stream's retention policy is not passed on, because a scaling can change it between the readings. The comparison
    then allows for any kind of removal.
    """
    first_unexpired = max(later[server].expired_below for server in servers)
    later_replicas = {server: later[server].on(server, since=first_unexpired) for server in servers}
    earlier_replicas = {server: earlier[server].on(server, since=first_unexpired) for server in servers}
    return ReplicaComparison(later_replicas, earlier_replicas)


def _follower_lacks_messages(comparison: ReplicaComparison, follower: ReplicaNumbers, leader: ReplicaNumbers) -> bool:
    """Tell whether a follower is not proven to have all messages of its leader.

    ``comparison.lag(a, b)`` is how far ``a`` is behind ``b``. ``ReplicaRelation.SAME`` means that ``a`` lacks nothing
    of ``b``.
    """
    # the follower is ahead and has removed more. Its newer messages may have replaced those, but the leader cannot
    # confirm that before it has them too
    if comparison.lag(leader, follower) and follower.removed > leader.removed:
        return True
    return comparison.relation(follower, leader) is not ReplicaRelation.SAME


def _leader_lacks_messages(
    comparison: ReplicaComparison, follower: ReplicaNumbers, leader: ReplicaNumbers, recorded: StreamCopy
) -> bool:
    """Tell whether a follower may have messages that its leader lacks. ``recorded`` is the stream before the change.

    ``comparison.lag(a, b)`` is how far ``a`` is behind ``b``. ``ReplicaRelation.SAME`` means that ``a`` lacks nothing
    of ``b``.
    """
    # When a single copy is scaled up, some server versions let a new replica begin after all existing messages. Its
    # numbers then differ from the leader's, but it has no message that the leader lacks
    was_single_copy = recorded.members == (leader.node,)
    has_skipped_old_messages = leader.first <= recorded.last < follower.first and leader.removed < follower.removed
    if was_single_copy and has_skipped_old_messages and not comparison.lag(leader, follower):
        return False
    # a follower that is behind still has messages that the leader has rightly removed
    if comparison.lag(follower, leader):
        return False
    return comparison.relation(leader, follower) is not ReplicaRelation.SAME and follower != leader


def _consumer_copies(reading: LedgerReading, stream: str) -> dict[str, dict[str, ConsumerCopy]]:
    """Return the copies of a stream's consumers, by consumer name and then by server."""
    copies: dict[str, dict[str, ConsumerCopy]] = {}
    for server, stream_copy in reading.copies[stream].items():
        for consumer in stream_copy.consumers:
            # if only leaders were queried, the report comes from the consumer's leader, which may not be the stream's
            reporting_server = server if reading.has_followers else consumer.leader
            copies_by_server = copies.setdefault(consumer.name, {})
            copies_by_server[reporting_server] = consumer
    return copies


def _compare_consumers(
    stream: StreamCopy, earlier: LedgerReading, later: LedgerReading, *, allows_deletion: bool
) -> Iterator[LedgerDifference]:
    """Yield a difference for each recorded consumer of a stream that is missing, leaderless, changed or set back.

    ``stream`` is the record from before a change; ``earlier`` and ``later`` are two readings after it. With
    ``allows_deletion``, a missing or recreated consumer is attributed to a client. One with an inactive threshold may
    always be missing, because it expires.
    """
    earlier_by_consumer = _consumer_copies(earlier, stream.name)
    later_by_consumer = _consumer_copies(later, stream.name)
    stream_replicas = max(copy.config["num_replicas"] for copy in later.copies[stream.name].values())
    for recorded in stream.consumers:
        copy_by_server = later_by_consumer.get(recorded.name, {})
        consumer_label = _describe_consumer(stream, recorded)
        leader_copy = _consumer_leader(copy_by_server)
        if leader_copy is None:
            yield from _missing_or_leaderless(stream, recorded, copy_by_server, allows_deletion=allows_deletion)
            continue
        if allows_deletion and _is_recreated(recorded, leader_copy):
            continue
        if changed := _changed_consumer_settings(stream, recorded, leader_copy, stream_replicas):
            text = f"the configuration of {consumer_label} differs in {', '.join(changed)}"
            yield LedgerDifference(DifferenceKind.CONFIGURATION, stream.name, text, consumer=recorded.name)
        # Compare the position on each server with the record, and with the leader's position at the earlier reading.
        # If the leader gave no earlier report, only the record counts.
        leader = leader_copy.leader
        earlier_copy_by_server = earlier_by_consumer.get(recorded.name, {})
        earlier_leader_copy = earlier_copy_by_server.get(leader, recorded)
        queried_servers = leader_copy.members if later.has_followers else (leader,)
        for server in queried_servers:
            yield from _compare_position(
                stream, recorded, earlier_leader_copy, copy_by_server.get(server), server, is_leader=server == leader
            )


def _missing_or_leaderless(
    stream: StreamCopy, recorded: ConsumerCopy, copy_by_server: Mapping[str, ConsumerCopy], *, allows_deletion: bool
) -> Iterator[LedgerDifference]:
    """Yield the difference for a recorded consumer that no server leads after a change.

    If some server still has a copy, the consumer has no leader, and its state is unknown. Otherwise it is missing.
    That is not reported if clients may have deleted it (``allows_deletion``), or if it has an inactive threshold,
    after which it expires.
    """
    label = _describe_consumer(stream, recorded)
    if copy_by_server:
        yield LedgerDifference(DifferenceKind.UNKNOWN, stream.name, f"{label} has no leader", consumer=recorded.name)
        return
    may_be_deleted = allows_deletion or recorded.config.get("inactive_threshold")
    if not may_be_deleted:
        yield LedgerDifference(DifferenceKind.MISSING, stream.name, f"{label} is missing", consumer=recorded.name)


def _consumer_leader(copies: Mapping[str, ConsumerCopy]) -> ConsumerCopy | None:
    """Return the copy of the first server that reports itself as the leader of a consumer.

    ``copies`` are by server name. A report without a leader can have the empty name, and is skipped.
    """
    for server, copy in copies.items():
        if server and copy.leader == server:
            return copy
    return None


def _changed_consumer_settings(
    stream: StreamCopy, recorded: ConsumerCopy, current: ConsumerCopy, stream_replicas: int
) -> list[str]:
    """Return the keys of a consumer's settings that have changed, except a replica count that its stream dictates.

    ``stream`` and ``recorded`` are from before the change, ``current`` and ``stream_replicas`` from after it. The
    temporary settings that an interrupted scaling had left on the consumer or its stream do not count.
    """
    expected = without_replica_limit(recorded.config)
    if replicas := expected.get("num_replicas", 0):
        # a consumer cannot have more replicas than its stream. With interest or work queue retention, it must have
        # exactly as many
        retention = without_scaling_note(stream.config).get("retention")
        is_dictated = replicas > stream_replicas or retention != "limits"
        if is_dictated:
            expected = {**expected, "num_replicas": current.config.get("num_replicas")}
    # at an update by a client, an older server can add the durable name as the name
    return settings_changed({"name": recorded.name, **expected}, {"name": recorded.name, **current.config})


def _compare_position(
    stream: StreamCopy,
    recorded: ConsumerCopy,
    earlier_leader_copy: ConsumerCopy,
    copy: ConsumerCopy | None,
    server: str,
    *,
    is_leader: bool,
) -> Iterator[LedgerDifference]:
    """Yield a difference if a server does not report its ``copy`` of a consumer, or if that copy is behind.

    It must have reached the position that was ``recorded`` before the change. It must also have delivered as much as
    the leader had at the first of two readings after the change. With ``is_leader``, the server leads the consumer.
    """
    consumer_label = _describe_consumer(stream, recorded)
    if copy is None:
        text = f"{server} does not report {consumer_label}"
        yield LedgerDifference(DifferenceKind.UNKNOWN, stream.name, text, server=server, consumer=recorded.name)
        return
    if _is_behind(copy, recorded):
        expected = recorded
    elif copy.delivered.is_before(earlier_leader_copy.delivered):
        expected = earlier_leader_copy
    else:
        return
    text = f"{consumer_label} was at {_describe_progress(expected)}, but is at {_describe_progress(copy)} on {server}"
    yield LedgerDifference(
        DifferenceKind.POSITION, stream.name, text, server=server, consumer=recorded.name, leader_lacks=is_leader
    )


def _describe_consumer(stream: StreamCopy, consumer: ConsumerCopy) -> str:
    return f"consumer {consumer.name} of stream {stream.name}"


def _describe_progress(copy: ConsumerCopy) -> str:
    return f"{copy.delivered.stream} delivered and {copy.acknowledged.stream} acknowledged"


def server_with_original(before: StreamCopy, differences: Iterable[LedgerDifference]) -> str:
    """Return the server whose copy of a stream may replace all others; empty if a person has to decide.

    That is the server that had the only replica ``before`` the change, if no difference blames it and every comparison
    was possible. With several older copies, counts are not enough: each may have messages that the others lack.
    """
    of_stream = [difference for difference in differences if difference.stream == before.name]
    for difference in of_stream:
        if difference.server == before.leader or difference.kind is DifferenceKind.UNKNOWN:
            return ""
    return before.leader if len(before.members) == 1 else ""
