"""Streams and consumers with settings of many kinds: each of them must be accepted again by a cluster."""

from __future__ import annotations

import contextlib
from typing import Any

from nats.aio.client import Client

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.errors import LabError
from tests.measure.remedies import contents

_SECOND = 1_000_000_000

STREAMS: dict[str, dict[str, Any]] = {
    "PLAIN": {"description": 'a "quoted" text', "metadata": {"owner": "a"}},
    "QUEUE": {"retention": "workqueue"},
    "INTEREST": {"retention": "interest"},
    "LIMITED": {"max_msgs": 5, "max_age": 3600 * _SECOND, "max_bytes": 1_000_000, "max_msg_size": 5000},
    "FULL": {"max_msgs_per_subject": 1, "discard": "new", "discard_new_per_subject": True},
    "SMALL": {"compression": "s2", "duplicate_window": 5 * _SECOND, "max_consumers": 7},
    "LATE": {"first_seq": 1000},
    "TIDY": {"deny_delete": True, "deny_purge": True, "allow_rollup_hdrs": False, "allow_direct": True},
    "MAPPED": {"subject_transform": {"src": "MAPPED.*", "dest": "MAPPED.x.{{wildcard(1)}}"}},
    "LOUD": {"republish": {"src": "LOUD.>", "dest": "copy.LOUD.>"}},
    "BOUND": {"consumer_limits": {"inactive_threshold": 600 * _SECOND, "max_ack_pending": 50}},
    "COPY": {"mirror": {"name": "PLAIN"}},
    "JOINED": {"sources": [{"name": "PLAIN"}, {"name": "LATE", "opt_start_seq": 1001}]},
    "FADING": {"allow_msg_ttl": True, "subject_delete_marker_ttl": 60 * _SECOND, "allow_rollup_hdrs": True},
    "COUNTER": {"allow_msg_counter": True},
    "BATCHED": {"allow_atomic": True, "allow_batched": True},
}

CONSUMERS: dict[str, dict[str, Any]] = {
    "patient": {"ack_policy": "explicit", "ack_wait": 60 * _SECOND, "max_deliver": 5, "max_waiting": 20},
    "backoff": {"ack_policy": "explicit", "max_deliver": 4, "backoff": [_SECOND, 2 * _SECOND, 5 * _SECOND]},
    "late": {"ack_policy": "explicit", "deliver_policy": "by_start_sequence", "opt_start_seq": 2},
    "timed": {"ack_policy": "all", "deliver_policy": "by_start_time", "opt_start_time": "2026-01-01T00:00:00Z"},
    "last": {"ack_policy": "none", "deliver_policy": "last_per_subject", "filter_subject": "PLAIN.>"},
    "several": {"ack_policy": "explicit", "filter_subjects": ["PLAIN.1", "PLAIN.2"]},
    "pushed": {"ack_policy": "explicit", "deliver_subject": "pushed.PLAIN", "deliver_group": "g", "headers_only": True},
    "paced": {"ack_policy": "explicit", "deliver_subject": "paced.PLAIN", "rate_limit_bps": 1000, "flow_control": True,
              "idle_heartbeat": 5 * _SECOND},
    "brief": {"ack_policy": "explicit", "inactive_threshold": 900 * _SECOND, "mem_storage": True, "sample_freq": "50%"},
    "paused": {"ack_policy": "explicit", "pause_until": "2030-01-01T00:00:00Z", "metadata": {"a": "b"}},
    "pinned": {"ack_policy": "explicit", "priority_groups": ["a"], "priority_policy": "overflow"},
}  # fmt: skip


async def fill(client: Client) -> list[str]:
    """Create all streams that this version of the server knows, with messages; return the names of the others."""
    refused = []
    for name, more in STREAMS.items():
        config = {"name": name, "storage": "file", "num_replicas": 1, **more}
        if "mirror" not in more and "sources" not in more:
            config["subjects"] = [f"{name}.>"]
        try:
            await buckets.create_streams(client, [config])
        except LabError:
            refused.append(name)
            continue
        if "subjects" in config and name not in {"COUNTER", "INTEREST"}:
            await contents.publish(client, name, 8)
    for name, more in CONSUMERS.items():
        body = {"stream_name": "PLAIN", "config": {"durable_name": name, **more}}
        try:
            await buckets.request(client, f"CONSUMER.DURABLE.CREATE.PLAIN.{name}", body)
        except LabError:
            refused.append(name)
    # JOINED has all of PLAIN, and LATE without its first message
    await control.until(lambda: _complaint(client, {"COPY": 8, "JOINED": 15}), within=30)
    with contextlib.suppress(LabError):
        await contents.acknowledge(client, "QUEUE", 3)
    return refused


async def _complaint(client: Client, expected: dict[str, int]) -> str | None:
    for name, count in expected.items():
        messages = (await buckets.request(client, f"STREAM.INFO.{name}"))["state"]["messages"]
        if messages != count:
            return f"{name} has {messages} messages, expected {count}"
    return None
