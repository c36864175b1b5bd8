"""Which streams a server version can scale safely."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from symphony_doctor.model.jetstream import Stream, StreamConfig, StreamState
from symphony_doctor.model.retention import number, setting
from symphony_doctor.model.server_versions import (
    ELECTION_GUARD,
    OUTDATED_PEERS,
    SKIPS_OLD_MESSAGES,
    SOURCE_POSITIONS,
    STAGED_SCALING,
    UNGUARDED_CONSUMERS,
)

_NEARLY_FULL_FRACTION: Final = 0.8

ONLY_ONE_REPLICA: Final = "a stream with persist_mode async can have only one replica"


def is_staged(version: str) -> bool:
    """Tell whether a server version, 2.15 or later, scales a stream before its consumers. False if it is empty."""
    return version in STAGED_SCALING


def scales_consumers_separately(version: str) -> bool:
    """Tell whether a server version needs separate requests to scale the consumers of a stream.

    The consumers are then limited to their one replica while the stream is scaled, and get more afterwards.
    """
    return version in UNGUARDED_CONSUMERS


def needs_second_update(version: str, had: int, wanted: int) -> bool:
    """Tell whether a stream or a consumer needs another update after it is scaled up, to correct its peers.

    A replica that joins an existing Raft group gets the former peers when it catches up. If it then becomes the leader,
    the other replicas do not count it as a peer, and their servers are unhealthy. Any update sets the peers again
    (jetstream_cluster.go, ``createRaftGroup``).
    """
    return 1 < had < wanted and version in OUTDATED_PEERS


def must_use_limits_retention(config: Mapping[str, Any], version: str) -> bool:
    """Tell whether an interest stream must have limits retention while it is scaled.

    Otherwise its new replicas would drop the messages that arrive before they have the consumers.
    """
    return config.get("retention") == "interest" and version in ELECTION_GUARD


def can_skip_messages(version: str, had: int) -> bool:
    """Tell whether a new replica can lack the older messages, so that the replicas must be compared afterwards."""
    return had == 1 and version in SKIPS_OLD_MESSAGES


def is_single_by_rule(config: StreamConfig | Mapping[str, Any]) -> bool:
    """Tell whether servers refuse to replicate a stream (stream.go, ``checkStreamCfgLocked``)."""
    mode = setting(config, "persist_mode") if isinstance(config, StreamConfig) else config.get("persist_mode")
    return mode == "async"


def stages(config: Mapping[str, Any], state: Mapping[str, Any], version: str, had: int, wanted: int) -> list[int]:
    """Return the replica counts to pass through when a stream is scaled from ``had`` to ``wanted``; often none.

    New replicas are empty. If they are a majority and may vote, they can elect an empty leader, which loses the
    data. So a stream at risk grows in steps: 1 to 5 becomes 1, 2, 3, 5, and the result is ``[2, 3]``.

    Before 2.12, any stream that has had messages or has consumers is at risk. From 2.12 on (``ELECTION_GUARD``),
    empty replicas do not vote. Until 2.15, a work queue with consumers is still at risk. ``config`` and ``state``
    have the keys of STREAM.INFO.
    """
    if version in ELECTION_GUARD:
        # the consumers of a work queue cannot be scaled apart from it
        is_at_risk = (
            scales_consumers_separately(version)
            and config.get("retention") == "workqueue"
            and state.get("consumer_count")
        )
    else:
        is_at_risk = state["last_seq"] or state.get("consumer_count")
    if not is_at_risk:
        return []
    return [replicas for replicas in (2, 3) if had < replicas < wanted]


def scaling_refusal(config: Mapping[str, Any], state: Mapping[str, Any], version: str) -> str:
    """Return why a stream cannot get more replicas safely; empty if it can.

    There are three reasons. The servers do not replicate a stream with ``persist_mode: async``. Before 2.15, a
    stream with sources that drops its messages would copy them again. And an interest stream that needs limits
    retention during the scaling may be too full for that. ``config`` and ``state`` have the keys of STREAM.INFO.
    """
    if is_single_by_rule(config):
        return ONLY_ONE_REPLICA
    acks_remove_messages = config.get("retention", "limits") != "limits"
    drops_messages = acks_remove_messages or _is_drained(state)
    if config.get("sources") and drops_messages and version not in SOURCE_POSITIONS:
        return (
            "before nats-server 2.15, a new leader finds its position in a source by its messages, "
            "so this stream would receive messages twice. Upgrade the servers first"
        )
    return limits_retention_refusal(config, state) if must_use_limits_retention(config, version) else ""


def _is_drained(state: Mapping[str, Any]) -> bool:
    """Tell whether a stream has had messages, but has none now. ``state`` has the keys of STREAM.INFO."""
    return bool(state["last_seq"]) and not state["messages"]


def limits_retention_refusal(config: Mapping[str, Any], state: Mapping[str, Any]) -> str:
    """Return why an interest stream must not be switched to limits retention while it is scaled; empty if it may.

    With limits retention, the stream keeps acknowledged messages, and so grows. If it is already close to max_msgs
    or max_bytes, it could then discard old messages that are not acknowledged yet. ``config`` and ``state`` have the
    keys of STREAM.INFO.
    """
    if config.get("discard") == "new":
        return ""  # at a limit, the stream rejects new messages and keeps the old ones
    for limit, usage_key in (("max_msgs", "messages"), ("max_bytes", "bytes")):
        threshold = config.get(limit, -1) * _NEARLY_FULL_FRACTION
        if 0 < threshold < state[usage_key]:
            return (
                f"the stream keeps acknowledged messages while it is scaled, and is so close to {limit} that they "
                f"would displace others. Raise {limit}, or let the consumers catch up"
            )
    return ""


def api_config(config: StreamConfig) -> dict[str, Any]:
    """Return the settings of a stream that decide whether it can be scaled safely, with the keys of STREAM.INFO."""
    settings: dict[str, Any] = {"sources": config.sources}
    for key in ("retention", "discard", "persist_mode"):
        if text := setting(config, key):
            settings[key] = text
    for key in ("max_msgs", "max_bytes"):
        settings[key] = number(config, key)
    return settings


def api_state(state: StreamState) -> dict[str, int]:
    """Return the counts of a stream that decide whether it can be scaled safely, with the keys of STREAM.INFO."""
    return {
        "last_seq": state.last_sequence,
        "messages": state.messages,
        "bytes": state.stored_bytes,
        "consumer_count": state.consumers,
    }


def stream_scaling_refusal(stream: Stream, versions: Iterable[str]) -> str:
    """Return the first reason why one of these server versions cannot safely add replicas to a stream; else empty.

    If the stream's state is unknown, only a configuration that forbids replication counts.
    """
    if stream.state is None:
        return ONLY_ONE_REPLICA if is_single_by_rule(stream.config) else ""
    config = api_config(stream.config)
    state = api_state(stream.state)
    for version in versions:
        if reason := scaling_refusal(config, state, version):
            return reason
    return ""
