"""Which messages a stream keeps: its retention policy and its limits."""

from __future__ import annotations

from math import inf

from symphony_doctor.api import Stream, StreamConfig, StreamState

from .streams import limit_of

NANOSECONDS = 10**9

LIMITS = ("max_age", "max_msgs", "max_bytes", "max_msgs_per_subject")


def led_state(stream: Stream) -> StreamState | None:
    """Return the state of a stream if its leader reported it; a follower's can be behind."""
    return stream.state if stream.by_leader else None


def setting(config: StreamConfig, key: str) -> str:
    """Return a setting without quotation marks; empty if it is not set, false or zero."""
    return dict(config.settings).get(key, "").strip('"')


def limit(config: StreamConfig, key: str) -> float:
    """Return a limit of a stream; infinite if it is not set. ``max_age`` is in nanoseconds."""
    found = limit_of({key: setting(config, key)}, key)
    return found if found > 0 else inf


def removes_acknowledged(config: StreamConfig) -> bool:
    """Tell whether a stream is a work queue or has interest retention."""
    return setting(config, "retention") in {"workqueue", "interest"}


def refuses_when_full(config: StreamConfig) -> bool:
    """Tell whether a stream at max_msgs or max_bytes refuses new messages, instead of removing old ones."""
    return setting(config, "discard") == "new"


def reached_limit(state: StreamState) -> str | None:
    """Return ``max_msgs`` or ``max_bytes`` if a stream has no room for another message of its usual size."""
    if state.messages >= limit(state.config, "max_msgs"):
        return "max_msgs"
    usual = state.stored_bytes / max(1, state.messages)
    # sizes vary, and a large message replaces several small ones
    room = max(usual, 0.0 if refuses_when_full(state.config) else 0.1 * state.stored_bytes)
    return "max_bytes" if state.stored_bytes + room > limit(state.config, "max_bytes") else None
