"""Whether a mirror can be filled again from its origin.

A mirror copies the messages that its origin has at that moment. Messages that the origin has dropped exist only in the
mirror.
"""

from __future__ import annotations

from enum import Enum, auto
from functools import cached_property
from typing import Final

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Stream, StreamConfig, StreamState
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.retention import (
    LIMITS,
    limit,
    max_age,
    number,
    refuses_when_full,
    removes_acknowledged,
    setting,
)

_LONGEST_STOP: Final = 3600.0
"""Seconds for which a node is expected to be down at most."""

_SAMPLING: Final = 60.0
"""Seconds by which the responses of two servers can be apart."""


class Refill(Enum):
    """How much of a mirror its origin can restore."""

    WHOLE = auto()
    PARTIAL = auto()
    """the origin has dropped messages that the mirror keeps, or is about to"""
    UNKNOWN = auto()
    """the origin is in another cluster or domain, or no server reports it"""


def is_system_view(name: str, storage: str) -> bool:
    """Tell whether a mirror is a user's view of a system bucket, which Symphony creates again."""
    return storage != "file" and name in SYSTEM_BUCKETS


class Origins:
    """The origins of the mirrors of a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def of(self, mirror: Stream) -> tuple[Stream, ...]:
        """Return the streams that can be the origin of a mirror: several accounts can export one of that name."""
        name = mirror.config.mirror or ""
        api = setting(mirror.config, "mirror.external.api")
        if not api:
            return tuple(filter(None, [self._cluster.stream(mirror.account, name)]))
        if api.startswith("$JS."):
            return ()  # the prefix of a JetStream domain
        originals, mirrors = self._by_name.get(name, ([], []))
        return tuple(each for each in originals or mirrors if each.account != mirror.account)

    def refill(self, mirror: Stream) -> Refill:
        """Return how much of a mirror its origin could restore if the mirror restarted empty."""
        if is_system_view(mirror.config.mirror or "", mirror.config.storage):
            return Refill.WHOLE
        found = {_refill(mirror, origin, self._cluster.observed_at) for origin in self.of(mirror)}
        if found or mirror.state is None:
            return found.pop() if len(found) == 1 else Refill.UNKNOWN
        if not mirror.state.messages:
            return Refill.WHOLE
        is_deleted = self._knows_all_streams and not setting(mirror.config, "mirror.external.api")
        return Refill.PARTIAL if is_deleted else Refill.UNKNOWN

    @cached_property
    def _knows_all_streams(self) -> bool:
        return all(isinstance(each.jetstream, Seen) and each.jetstream.lacking is None for each in self._cluster.nodes)

    @cached_property
    def _by_name(self) -> dict[str, tuple[list[Stream], list[Stream]]]:
        found: dict[str, tuple[list[Stream], list[Stream]]] = {}
        for each in self._cluster.streams:
            found.setdefault(each.name, ([], []))[each.config.mirror is not None].append(each)
        return found


def _refill(mirror: Stream, origin: Stream, now: float) -> Refill:
    if mirror.state is None or origin.state is None:
        return Refill.UNKNOWN
    is_partial = _drops_sooner(origin.state, mirror.config, now) or _has_more(mirror.state, origin.state, now)
    return Refill.PARTIAL if is_partial else Refill.WHOLE


def _drops_sooner(origin: StreamState, mirror: StreamConfig, now: float) -> bool:
    """Tell whether the origin is near a limit that the mirror does not have."""
    config = origin.config
    if removes_acknowledged(config):
        return True
    is_refusing = refuses_when_full(config)
    is_near = {
        "max_msgs": not is_refusing and 2 * origin.messages >= limit(config, "max_msgs"),
        "max_bytes": not is_refusing and 2 * origin.stored_bytes >= limit(config, "max_bytes"),
        "max_age": now + _LONGEST_STOP - (origin.first_at if origin.messages else now) >= max_age(config),
        "max_msgs_per_subject": True,
    }
    return any(is_near[key] and limit(config, key) < limit(mirror, key) for key in LIMITS)


def _has_more(mirror: StreamState, origin: StreamState, now: float) -> bool:
    """Tell whether the origin lacks messages of the mirror. The two were not read at the same instant."""
    expires = mirror.first_at + max_age(mirror.config) < now + _SAMPLING
    if not mirror.messages or expires:
        return False
    # an origin that was restored from a backup is younger than its own messages, too
    born = min(origin.created_at, origin.first_at or origin.created_at)
    if 0 < mirror.first_at < born - timing.CLOCK_TOLERANCE:
        return True  # the origin was deleted and created again
    ahead = mirror.last_sequence - origin.last_sequence
    # an origin with limits has already replaced messages that a mirror which is behind still has
    is_comparable = ahead >= 0 or not any(number(origin.config, key) for key in LIMITS)
    return (is_comparable and mirror.first_sequence < origin.first_sequence) or (
        mirror.messages - max(0, ahead) > origin.messages and (is_comparable or not _is_sized(origin.config))
    )


def _is_sized(config: StreamConfig) -> bool:
    """Tell whether one large message can replace several small ones."""
    return limit(config, "max_bytes") < float("inf")
