"""The ledger: streams and consumers before a change, compared with every replica afterwards.

``jetstream.ledger`` sends the requests. A ``Record`` is stored with ``msgspec.to_builtins`` and read with
``msgspec.convert``.

Clients keep writing and servers respond at different moments, so the counts of two replicas need not be equal. A
follower is complete only if two readings show ``Relation.SAME`` between it and its leader, in both directions.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from enum import StrEnum
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.model import timing
from symphony_doctor.model.copy_comparison import Comparison, Copy, Relation
from symphony_doctor.model.retention import SIZE_LIMITS
from symphony_doctor.model.scaling_mark import unpinned, without_mark

_EXPIRING: Final = ("max_age", "allow_msg_ttl", "allow_rollup_hdrs", "allow_msg_schedules", "mirror")


class Position(Struct, frozen=True):
    """A consumer's position, as a stream sequence and a consumer sequence."""

    stream: int
    consumer: int

    def is_before(self, other: Position) -> bool:
        """Tell whether both sequences are lower.

        One is not enough: only a leader skips filtered messages, and a recreated consumer counts from zero.
        """
        return self.stream < other.stream and self.consumer < other.consumer


class ConsumerCopy(Struct, frozen=True):
    """A durable consumer as one server reports it. ``members`` are the servers with a replica, in that report."""

    name: str
    config: dict[str, Any]
    created: str
    delivered: Position
    acknowledged: Position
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

    def on(self, server: str) -> Copy:
        """Return its numbers as the copy of a member of its group."""
        return Copy(server, self.last, 0.0, self.messages, self.first, is_current=True)


class Record(Struct, frozen=True):
    """Streams of one account before a change. ``full`` are the limits that were reached already."""

    account: str
    streams: tuple[StreamCopy, ...]
    full: tuple[str, ...] = ()


class Reading(Struct, frozen=True):
    """Copies by stream and server at about one moment.

    ``has_followers`` is false if only leaders were queried. ``absent`` are the streams that are known not to exist.
    """

    copies: dict[str, dict[str, StreamCopy]]
    absent: frozenset[str] = frozenset()
    has_followers: bool = True

    def leader(self, stream: str) -> StreamCopy | None:
        """Return the leader's copy; ``None`` unless exactly one server reports itself as the leader."""
        found = [copy for server, copy in self.copies.get(stream, {}).items() if copy.leader == server]
        return found[0] if len(found) == 1 else None


class Kind(StrEnum):
    """Kind of a difference."""

    UNKNOWN = "unknown"
    MISSING = "missing"
    MESSAGES = "messages"
    POSITION = "position"
    CONFIGURATION = "configuration"
    STALLED = "stalled"
    FULL = "full"


class Difference(Struct, frozen=True):
    """A difference from the record, or a failure to compare. ``server`` has the incomplete copy.

    ``stream`` is empty if the difference concerns the whole account.
    """

    kind: Kind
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
    """Return the key in ``StreamCopy.silent`` of a ``mirror`` or an entry of ``sources``."""
    parts = (origin.get(key) for key in ("name", "external", "filter_subject", "subject_transforms"))
    return json.dumps([_plain(part) or None for part in parts], sort_keys=True)


def followed(silent: Mapping[str, float]) -> list[str]:
    """Return the origins that a stream had recent contact with."""
    return [key for key, seconds in silent.items() if 0 <= seconds <= timing.SOURCE_STALLED]


def has_limits(account_info: Mapping[str, Any]) -> bool:
    """Tell whether the storage of an account is limited, by the response to $JS.API.INFO."""
    tiers = (account_info.get("tiers") or {"": account_info}).values()
    return any((each.get("limits") or {}).get(key, -1) > 0 for each in tiers for key in ("max_storage", "max_memory"))


def full_limits(account_info: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the storage limits that an account has reached, by the response to $JS.API.INFO."""
    found = []
    for name, tier in (account_info.get("tiers") or {"": account_info}).items():
        # the limit of a tier is for one replica (jetstream.go, wouldExceedLimits)
        replicas = int(name[1:]) if name[1:].isdigit() else 1
        for kind in ("storage", "memory"):
            used = tier.get(kind, 0)
            limit = (tier.get("limits") or {}).get(f"max_{kind}", -1)
            if 0 <= limit * replicas <= used and used:
                found.append(f"the {kind} limit of the account" + (f" in tier {name}" if name else ""))
    return tuple(found)


def full_servers(jsz: Mapping[str, Mapping[str, Any]]) -> tuple[str, ...]:
    """Return the storage limits that servers have reached, by the JSZ of each."""
    return tuple(
        f"{option} of {server}"
        for server, data in sorted(jsz.items())
        for kind, option in (("storage", "max_file"), ("memory", "max_mem"))
        if 0 < (data.get("config") or {}).get(f"max_{kind}", 0) <= data.get(kind, 0)
    )


def newly_full(record: Record, full: Iterable[str]) -> list[Difference]:
    """Return the limits that were not reached before."""
    return [
        Difference(Kind.FULL, "", f"{each} is reached, so clients cannot write")
        for each in full
        if each not in record.full
    ]


def settings_changed(before: Mapping[str, Any], after: Mapping[str, Any]) -> list[str]:
    """Return the keys in which two configurations differ, ignoring defaults and the server's metadata."""
    one = _plain(before)
    other = _plain(after)
    return sorted(key for key in {*one, *other} if one.get(key) != other.get(key))


def _plain(value: Any) -> Any:  # noqa: ANN401 - any JSON
    if isinstance(value, Mapping):
        return {key: plain for key, each in value.items() if not key.startswith("_nats.") and (plain := _plain(each))}
    return [_plain(each) for each in value] if isinstance(value, list) else value


def compare(
    record: Record, earlier: Reading, later: Reading, replicas: Mapping[str, int], *, allows_deletion: bool
) -> list[Difference]:
    """Return the differences from the record, and those between the replicas.

    ``later`` began after ``earlier`` was complete, or is the same reading. ``replicas`` are the planned replica counts
    by stream. With ``allows_deletion``, a missing or recreated stream or consumer is attributed to a client, because
    the change cannot delete any.
    """
    found: list[Difference] = []
    for before in record.streams:
        name = before.name
        first = earlier.leader(name)
        second = later.leader(name)
        if name in later.absent:
            found += [] if allows_deletion else [Difference(Kind.MISSING, name, f"stream {name} is missing")]
        elif first is None or second is None or first.leader != second.leader:
            found.append(Difference(Kind.UNKNOWN, name, f"stream {name} has no leader"))
        else:
            if not (allows_deletion and _is_new(before, second)):
                found += _messages(before, second)
                found += _configuration(before, second, replicas.get(name, before.config["num_replicas"]))
                found += _origins(before, second)
                found += _consumers(before, earlier, later, allows_deletion=allows_deletion)
            if later.has_followers:
                found += _followers(before, second, earlier.copies[name], later.copies[name])
    return found


def _is_new(before: StreamCopy | ConsumerCopy, now: StreamCopy | ConsumerCopy) -> bool:
    """Tell whether a stream or consumer was recreated. A server's and the meta group's times differ slightly."""
    if not (before.created and now.created):
        return False
    later = datetime.fromisoformat(now.created) - datetime.fromisoformat(before.created)
    return later.total_seconds() > timing.CLOCK_TOLERANCE


def _is_behind(copy: ConsumerCopy, other: ConsumerCopy) -> bool:
    return copy.acknowledged.is_before(other.acknowledged) or copy.delivered.is_before(other.delivered)


def _contents(copy: Copy) -> str:
    return f"{copy.messages} messages up to sequence {copy.last}"


def _may_remove(config: Mapping[str, Any]) -> bool:
    """Tell whether clients or limits can remove messages."""
    if config.get("retention", "limits") != "limits" or any(config.get(key) for key in _EXPIRING):
        return True
    return any(config.get(key, -1) > 0 for key in SIZE_LIMITS) or not (
        config.get("deny_delete") and config.get("deny_purge")
    )


def lost_messages(stream: str, before: Copy, now: Copy, *, is_mirror: bool = False, may_remove: bool = True) -> str:
    """Return a sentence if a stream has lost messages since ``before``; else an empty string."""
    # a stream that restarted empty can already have passed its former last sequence
    began_again = bool(before.messages and now.messages) and now.first < before.first and not is_mirror
    if now.last < before.last or began_again or (now.removed > before.removed and not may_remove):
        return f"stream {stream} had {_contents(before)}, but has {_contents(now)} on {now.node}"
    return ""


def _messages(before: StreamCopy, now: StreamCopy) -> Iterator[Difference]:
    old = before.on(before.leader)
    new = now.on(now.leader)
    is_mirror = bool(now.config.get("mirror"))
    if text := lost_messages(now.name, old, new, is_mirror=is_mirror, may_remove=_may_remove(before.config)):
        yield Difference(Kind.MESSAGES, now.name, text, now.leader, leader_lacks=True)


def _configuration(before: StreamCopy, now: StreamCopy, replicas: int) -> Iterator[Difference]:
    if changed := settings_changed({**without_mark(before.config), "num_replicas": replicas}, now.config):
        yield Difference(
            Kind.CONFIGURATION, now.name, f"the configuration of stream {now.name} differs in {', '.join(changed)}"
        )
    elif len(now.members) != replicas:
        yield Difference(Kind.UNKNOWN, now.name, f"stream {now.name} is on {len(now.members)} of {replicas} servers")


def _origins(before: StreamCopy, now: StreamCopy) -> Iterator[Difference]:
    for key, seconds in before.silent.items():
        if 0 <= seconds <= timing.SOURCE_STALLED and not 0 <= now.silent.get(key, -1) <= timing.SOURCE_CONTACT:
            yield Difference(Kind.STALLED, now.name, f"stream {now.name} does not follow {json.loads(key)[0]}")


def _followers(
    recorded: StreamCopy, led: StreamCopy, earlier: Mapping[str, StreamCopy], later: Mapping[str, StreamCopy]
) -> Iterator[Difference]:
    name = led.name
    for server in led.members:
        if server not in earlier or server not in later:
            yield Difference(Kind.UNKNOWN, name, f"{server} does not report its replica of stream {name}", server)
            continue
        now, before = ({each: copies[each].on(each) for each in (server, led.leader)} for copies in (later, earlier))
        # any removal is allowed, because a scaling can change the retention between two readings
        comparison = Comparison(now, before)
        copy = now[server]
        leader = now[led.leader]
        # a leader that is behind cannot confirm that later messages have replaced the removed ones
        is_unconfirmed = comparison.lag(leader, copy) and copy.removed > leader.removed
        short = [server] if is_unconfirmed or comparison.relation(copy, leader) is not Relation.SAME else []
        # on 2.10, a new replica skips all older messages if a new one reaches it first (jetstream_cluster.go,
        # applyStreamEntries). It then has fewer gaps than the former single copy, but nothing of its own
        has_skipped = recorded.members == (led.leader,) and leader.first <= recorded.last < copy.first
        has_skipped &= leader.removed < copy.removed and not comparison.lag(leader, copy)
        # a follower that is behind still has messages that the leader has rightly removed
        is_explained = has_skipped or comparison.lag(copy, leader)
        if comparison.relation(leader, copy) is not Relation.SAME and not is_explained and copy != leader:
            short.append(led.leader)
        text = f"stream {name} has {_contents(copy)} on {server}, but {_contents(leader)} on its leader {led.leader}"
        yield from (Difference(Kind.MESSAGES, name, text, each, leader_lacks=each == led.leader) for each in short)


def _consumer_copies(reading: Reading, stream: str) -> dict[str, dict[str, ConsumerCopy]]:
    """Return the copies of a stream's consumers, by name and server."""
    found: dict[str, dict[str, ConsumerCopy]] = {}
    for server, copy in reading.copies[stream].items():
        for each in copy.consumers:
            found.setdefault(each.name, {})[server if reading.has_followers else each.leader] = each
    return found


def _consumers(stream: StreamCopy, earlier: Reading, later: Reading, *, allows_deletion: bool) -> Iterator[Difference]:
    old = _consumer_copies(earlier, stream.name)
    new = _consumer_copies(later, stream.name)
    most = max(each.config["num_replicas"] for each in later.copies[stream.name].values())
    for before in stream.consumers:
        copies = new.get(before.name, {})
        title = f"consumer {before.name} of stream {stream.name}"
        leader = next((each for server, each in copies.items() if server and each.leader == server), None)
        if not copies:
            if not (allows_deletion or before.config.get("inactive_threshold")):
                yield Difference(Kind.MISSING, stream.name, f"{title} is missing", consumer=before.name)
            continue
        if leader is None:
            yield Difference(Kind.UNKNOWN, stream.name, f"{title} has no leader", consumer=before.name)
            continue
        if allows_deletion and _is_new(before, leader):
            continue
        # a consumer has no more replicas than its stream, and as many where acknowledgements remove messages
        owned = unpinned(before.config)
        configured = owned.get("num_replicas", 0)
        is_bound = configured and (configured > most or without_mark(stream.config).get("retention") != "limits")
        expected = {**owned, "num_replicas": leader.config.get("num_replicas")} if is_bound else owned
        # at an update, nats-server 2.10 adds the durable name as the name
        if changed := settings_changed({"name": before.name, **expected}, {"name": before.name, **leader.config}):
            text = f"the configuration of {title} differs in {', '.join(changed)}"
            yield Difference(Kind.CONFIGURATION, stream.name, text, consumer=before.name)
        led = old.get(before.name, {}).get(leader.leader, before)
        for server in leader.members if later.has_followers else (leader.leader,):
            copy = copies.get(server)
            if copy is None:
                yield Difference(Kind.UNKNOWN, stream.name, f"{server} does not report {title}", server, before.name)
            elif _is_behind(copy, before) or copy.delivered.is_before(led.delivered):
                known = before if _is_behind(copy, before) else led
                text = f"{title} was at {_progress(known)}, but is at {_progress(copy)} on {server}"
                yield Difference(Kind.POSITION, stream.name, text, server, before.name, server == leader.leader)


def _progress(copy: ConsumerCopy) -> str:
    return f"{copy.delivered.stream} delivered and {copy.acknowledged.stream} acknowledged"


def original_holder(before: StreamCopy, differences: Iterable[Difference]) -> str:
    """Return the server whose copy may replace all others; empty if a person has to decide.

    That is the server that had the only replica before the change, if it lacks nothing. With several older copies,
    counts are not enough: each may have messages that the others lack.
    """
    own = [each for each in differences if each.stream == before.name]
    is_doubtful = any(each.server == before.leader or each.kind is Kind.UNKNOWN for each in own)
    return before.leader if len(before.members) == 1 and not is_doubtful else ""
