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

_MAX_STOP_SECONDS: Final = 3600.0
"""Seconds within which the expiry of a message of the origin counts as imminent."""

_MAX_RESPONSE_GAP_SECONDS: Final = 60.0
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
        origin_name = mirror.config.mirror or ""
        api_prefix = setting(mirror.config, "mirror.external.api")
        if not api_prefix:
            origin = self._cluster.stream(mirror.account, origin_name)
            return (origin,) if origin is not None else ()
        if api_prefix.startswith("$JS."):
            return ()  # the origin is in another JetStream domain
        # The origin is in another account. A mirror of that name counts only if there is no original stream.
        originals, mirrors = self._streams_by_name.get(origin_name, ([], []))
        return tuple(stream for stream in originals or mirrors if stream.account != mirror.account)

    def refill(self, mirror: Stream) -> Refill:
        """Return how much of a mirror its origin (the mirrored stream) could restore if the mirror restarted empty."""
        if is_system_view(mirror.config.mirror or "", mirror.config.storage):
            return Refill.WHOLE  # Symphony creates a user's view of a system bucket again
        # several accounts can export a stream of the mirrored name, so there can be several possible origins
        results = {_refill_from(mirror, origin, self._cluster.observed_at) for origin in self.of(mirror)}
        if len(results) == 1:
            return results.pop()
        if results:
            return Refill.UNKNOWN  # the possible origins disagree
        return self._refill_without_origin(mirror)

    def may_pause(self, mirror: Stream) -> bool:
        """Tell whether no limit of its origin can drop a message that a mirror would keep, however long it pauses."""
        if is_system_view(mirror.config.mirror or "", mirror.config.storage):
            return True
        return not any(_lower_limits(origin.config, mirror.config) for origin in self.of(mirror))

    def _refill_without_origin(self, mirror: Stream) -> Refill:
        """Return how much of a mirror could be restored, although the doctor has found no stream that it mirrors."""
        if mirror.state is None:
            return Refill.UNKNOWN  # no server reports the mirror
        if not mirror.state.messages:
            return Refill.WHOLE  # an empty mirror has nothing to lose
        # a deleted origin restores nothing, but an external one may exist where the doctor does not see it
        is_origin_deleted = self._knows_all_streams and not setting(mirror.config, "mirror.external.api")
        return Refill.PARTIAL if is_origin_deleted else Refill.UNKNOWN

    @cached_property
    def _knows_all_streams(self) -> bool:
        return all(isinstance(node.jetstream, Seen) and node.jetstream.lacking is None for node in self._cluster.nodes)

    @cached_property
    def _streams_by_name(self) -> dict[str, tuple[list[Stream], list[Stream]]]:
        """The streams of all accounts by name, in two lists: the originals, and the mirrors."""
        by_name: dict[str, tuple[list[Stream], list[Stream]]] = {}
        for stream in self._cluster.streams:
            originals, mirrors = by_name.setdefault(stream.name, ([], []))
            if stream.config.mirror is None:
                originals.append(stream)
            else:
                mirrors.append(stream)
        return by_name


def _refill_from(mirror: Stream, origin: Stream, now: float) -> Refill:
    """Return how much of a mirror one origin could restore."""
    if mirror.state is None or origin.state is None:
        return Refill.UNKNOWN
    if _drops_sooner(origin.state, mirror.config, now) or _origin_lacks_messages(mirror.state, origin.state, now):
        return Refill.PARTIAL
    return Refill.WHOLE


def _drops_sooner(origin: StreamState, mirror: StreamConfig, now: float) -> bool:
    """Tell whether the origin may soon drop messages that its mirror keeps.

    It does so if it removes acknowledged messages, or if it is near a limit that is lower than that of the mirror. Near
    means half full, or old enough to expire within an hour.
    """
    config = origin.config
    if removes_acknowledged(config):
        return True
    oldest_message_at = origin.first_at if origin.messages else now
    is_near = {
        "max_msgs": 2 * origin.messages >= limit(config, "max_msgs"),
        "max_bytes": 2 * origin.stored_bytes >= limit(config, "max_bytes"),
        "max_age": now + _MAX_STOP_SECONDS - oldest_message_at >= max_age(config),
        "max_msgs_per_subject": True,  # the state has no numbers for single subjects
    }
    return any(is_near[key] for key in _lower_limits(config, mirror))


def _lower_limits(origin: StreamConfig, mirror: StreamConfig) -> list[str]:
    """Return the limits at which an origin drops messages that its mirror keeps."""
    refusing = ("max_msgs", "max_bytes") if refuses_when_full(origin) else ()
    return [key for key in LIMITS if key not in refusing and limit(origin, key) < limit(mirror, key)]


def _origin_lacks_messages(mirror: StreamState, origin: StreamState, now: float) -> bool:
    """Tell whether the origin lacks messages that its mirror has. The two were not read at the same instant."""
    is_mirror_expiring = mirror.first_at + max_age(mirror.config) < now + _MAX_RESPONSE_GAP_SECONDS
    if not mirror.messages or is_mirror_expiring:
        return False  # the mirror has nothing to lose, or is about to drop its oldest message too
    if _was_origin_recreated(mirror, origin):
        return True
    if _may_origin_have_just_replaced_messages(mirror, origin):
        # Only the counts are comparable then. With max_bytes not even they are: a large message replaces several.
        return _has_more_messages(mirror, origin) and not number(origin.config, "max_bytes")
    return mirror.first_sequence < origin.first_sequence or _has_more_messages(mirror, origin)


def _was_origin_recreated(mirror: StreamState, origin: StreamState) -> bool:
    """Tell whether a mirror has a message from before its origin began, so that the origin was created again.

    An origin that was restored from a backup is younger than its own messages. It begins with its first message then.
    """
    origin_began_at = min(origin.created_at, origin.first_at or origin.created_at)
    return 0 < mirror.first_at < origin_began_at - timing.CLOCK_TOLERANCE


def _may_origin_have_just_replaced_messages(mirror: StreamState, origin: StreamState) -> bool:
    """Tell whether an origin has limits, and new messages that the mirror has not copied yet.

    These have pushed old messages out of the origin. The mirror still has the old ones, but only for the moment.
    """
    return mirror.last_sequence < origin.last_sequence and any(number(origin.config, key) for key in LIMITS)


def _has_more_messages(mirror: StreamState, origin: StreamState) -> bool:
    """Tell whether a mirror has more messages than its origin, without those that came after the origin was read."""
    sequences_ahead = max(0, mirror.last_sequence - origin.last_sequence)
    return mirror.messages - sequences_ahead > origin.messages
