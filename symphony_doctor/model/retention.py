"""Which messages a stream keeps: its retention policy and its limits."""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Any, Final

from symphony_doctor.model.jetstream import Consumer, Stream, StreamConfig, StreamState
from symphony_doctor.model.timing import NANOSECONDS

SIZE_LIMITS: Final = ("max_msgs", "max_bytes", "max_msgs_per_subject")
LIMITS: Final = ("max_age", *SIZE_LIMITS)

MIN_DURABLE_THRESHOLD: Final = 3600 * NANOSECONDS
"""Smallest inactive threshold at which a client expects its consumer to survive a pause."""

_MAX_DIGITS: Final = 19
"""The digits of the server's largest number. Python refuses to read one with thousands."""


def led_state(stream: Stream | None) -> StreamState | None:
    """Return the state of a stream if its leader reported it; a follower's can be behind."""
    return stream.state if stream is not None and stream.by_leader else None


def setting(config: StreamConfig, key: str) -> str:
    """Return a setting without quotation marks; empty if it is not set, false or zero."""
    return dict(config.settings).get(key, "").strip('"')


def number(config: StreamConfig, key: str) -> int:
    """Return a numeric setting; 0 if it is not set, negative or not a number. Durations are in nanoseconds."""
    text = setting(config, key)
    return int(text) if text.isdecimal() and len(text) <= _MAX_DIGITS else 0


def limit(config: StreamConfig, key: str) -> float:
    """Return a limit of a stream; infinite if it is not set."""
    return number(config, key) or inf


def max_age(config: StreamConfig) -> float:
    """Return the seconds after which messages expire; infinite if they do not."""
    return limit(config, "max_age") / NANOSECONDS


def removes_acknowledged(config: StreamConfig) -> bool:
    """Tell whether a stream is a work queue or has interest retention."""
    return setting(config, "retention") not in {"", "limits"}


def inherits_replicas(num_replicas: int, *, has_durable_name: bool, is_queue: bool) -> bool:
    """Tell whether a consumer has as many replicas as its stream (consumer.go, ConsumerConfig.replicas).

    ``is_queue`` means that the stream ``removes_acknowledged`` messages. Any other consumer without ``num_replicas``
    is created with one replica.
    """
    return not num_replicas and (has_durable_name or is_queue)


def consumer_replicas(consumer: Consumer, stream: StreamConfig) -> int:
    """Return the number of replicas that a consumer is meant to have."""
    is_queue = removes_acknowledged(stream)
    if inherits_replicas(consumer.num_replicas, has_durable_name=consumer.has_durable_name, is_queue=is_queue):
        return stream.num_replicas
    # a scaling of the stream can give a named consumer more replicas, which its configuration does not show
    return consumer.num_replicas or 1 + len(consumer.followers)


def has_durable_position(config: Mapping[str, Any]) -> bool:
    """Tell whether a consumer's position must outlast its client, by its configuration from the JetStream API."""
    return outlasts_client(
        config.get("durable_name", ""), config.get("ack_policy", "none"), config.get("inactive_threshold", 0)
    )


def outlasts_client(durable_name: str, ack_policy: str, inactive_threshold: int) -> bool:
    """Tell whether a client can expect the position of a consumer to stay. The threshold is in nanoseconds."""
    return bool(durable_name) or (ack_policy != "none" and inactive_threshold >= MIN_DURABLE_THRESHOLD)


def refuses_when_full(config: StreamConfig) -> bool:
    """Tell whether a stream at max_msgs or max_bytes refuses new messages, instead of removing old ones."""
    return setting(config, "discard") == "new"


def reached_limit(state: StreamState) -> str | None:
    """Return ``max_msgs`` or ``max_bytes`` if a stream has no room for another message of its usual size."""
    if state.messages >= limit(state.config, "max_msgs"):
        return "max_msgs"
    needed_bytes = state.stored_bytes / max(1, state.messages)
    if not refuses_when_full(state.config):
        # sizes vary, and a large message replaces several small ones
        needed_bytes = max(needed_bytes, 0.1 * state.stored_bytes)
    return "max_bytes" if state.stored_bytes + needed_bytes > limit(state.config, "max_bytes") else None
