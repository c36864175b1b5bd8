"""The settings that are in effect for a request, by names such as ``stream.max_age``."""

from __future__ import annotations

import fnmatch
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from symphony_doctor.formats.nats.stream_meta import flatten
from symphony_doctor.model import retention
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.lookup import by_key, items_of, reported_consumers
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.subjects import overlap, own_subjects
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import first_few
from symphony_doctor.why.context import RequestContext
from symphony_doctor.why.responses import AccountLimits, AccountUsage, ConsumerState, clients_in, parsed
from symphony_doctor.why.users import rights_of

_DURATIONS: Final = ("max_age", "duplicate_window", "ack_wait", "backoff", "_threshold", "_heartbeat", "max_expires")
_OF_STATE: Final = ("messages", "stored_bytes", "first_sequence", "last_sequence", "consumers")
_OF_JETSTREAM: Final = ("max_storage", "reserved_storage", "max_memory", "reserved_memory")
_SIZES: Final = ("bytes", "storage", "memory", "payload", "_size")


def requested_consumers(context: RequestContext) -> Seen[list[ConsumerState]] | None:
    """Return the consumers with their whole configuration, if a server has responded to the request for them."""
    live = context.live.consumers
    return live if isinstance(live, Seen) and (live.value or not live.lacking) else None


def consumers_of(context: RequestContext) -> Evidence[list[ConsumerState]]:
    """Return the consumers of the stream. A diagnosis, and so a bundle, has only a part of their configuration."""
    about = context.complaint
    nodes = context.cluster.nodes
    reasons = (it if isinstance(it := node.jetstream, Missing) else it.value.consumers_lacking for node in nodes)
    if (live := requested_consumers(context)) is not None:
        # a consumer with one replica can be on a node that is down
        down = Missing.of(Reason.SERVER_DOWN) if any(each.is_down for each in nodes) else None
        return Seen(live.value, live.where, live.lacking or down)
    found = [
        ConsumerState(
            it.name,
            {"max_ack_pending": it.limit, "filter_subjects": [*it.delivery.filters] if it.delivery else []},
            {"leader": it.leader},
            num_pending=it.waiting,
            num_ack_pending=it.unacknowledged,
            push_bound=it.has_client,
            paused=it.is_paused,
        )
        for it in reported_consumers(*nodes)
        if about.account in {"", it.account} and about.stream in {"", it.stream}
    ]
    return Seen(found, "JSZ", next(filter(None, reasons), None if nodes else context.live.lacking))


def in_effect(context: RequestContext, patterns: str) -> str:
    """Return a sentence with the settings that match some patterns; empty if none of them is set.

    ``named`` stands for the settings that the error names, and ``changed`` for those that a refused request changes.
    """
    flat: list[tuple[str, str]] = []
    for path, part in _settings(context) if patterns else ():
        flatten(part, path, flat)
    pairs = ((re.sub(r"\.\d+\b", "", path), value.strip('"')) for path, value in flat)
    # metadata and descriptions can have any text of a tenant
    every = by_key(each for each in pairs if each[1] != "-1" and not re.search(r"\.(metadata|description)", each[0]))
    error = re.sub(r"[^a-z]|request", "", context.complaint.error.lower())
    own = [key for key in every if key.startswith(("stream.", "consumer."))]
    kind = "consumer" if context.complaint.consumer else "stream"
    requested = {key.replace("request", kind, 1): key for key in every if key.startswith("request.")}
    changed = [(old, new) for old, new in requested.items() if every.get(old) != every[new] and f"{kind}.name" in every]
    special = {
        "named": [key for key in own if "_" in key and key.partition(".")[2].replace("_", "") in error],
        "changed": [key for pair in changed for key in pair if key in every],
    }
    keys = dict.fromkeys(it for each in patterns.split() for it in special.get(each) or fnmatch.filter(every, each))
    found = [f"{key} = {first_few(dict.fromkeys(_shown(key, it) for it in every[key]), 4)}" for key in keys]
    return f"In effect: {'; '.join(found[:8])}." if found else ""


def _shown(key: str, value: str) -> str:
    if not re.fullmatch("[0-9]{1,19}", value):
        return value[:100]
    if key.endswith(_DURATIONS):
        return f"{int(value) / NANOSECONDS:.9f}".rstrip("0").rstrip(".") + " s"
    return size_words(int(value)) if key.endswith(_SIZES) else value


def _settings(context: RequestContext) -> Iterator[tuple[str, object]]:
    about = context.complaint
    live = context.live
    claims = context.live.claims.get(context.complaint.account, {})
    streams = [each for each in context.cluster.streams if each.account == about.account]
    refused = next((each.request for each in items_of(live.advisories or live.lacking) if each.error), "")
    # in a cluster, headers precede the request
    request = parsed(refused.rpartition("\r\n\r\n")[2], dict[str, Any]) or {}
    subjects = [str(each) for each in it] if isinstance(it := request.get("subjects"), list) else [about.subject or ">"]
    clients = sorted((it for _, it in clients_in(live.clients)), key=lambda it: -it.subscriptions)
    yield "account", claims.get("limits") or _reported_limits(live.usage)
    yield "object", about.entry if about.stream.startswith("OBJ_") else None
    yield "user", live.user and rights_of(live.user, claims)
    yield "request", request.get("config", request)
    yield "subscriptions", [f"{each.subscriptions:,} of {each.label}" for each in clients[:2]]
    yield "consumer.client", [each.label for _, each in clients_in(live.readers)]
    for consumer in items_of(consumers_of(context)) if context.stream else ():
        filters = consumer.config.get("filter_subject") or consumer.config.get("filter_subjects") or "no filter"
        yield "consumers", f"{consumer.name} ({filters})"
        if about.consumer in {"", consumer.name}:
            yield "consumer", consumer.config | {"name": consumer.name, "waiting_pulls": consumer.num_waiting}
    used = Counter[str]()
    for stream in sorted(streams, key=lambda it: it.name.startswith(("KV_", "OBJ_"))):
        config = stream.config
        state = stream.state
        yield "streams", [f"{stream.name} ({it})" for it in own_subjects(config) for x in subjects if overlap(it, x)]
        size = max(state.stored_bytes if state else 0, retention.number(config, "max_bytes"))
        used[f"used_or_reserved_{config.storage}_bytes"] += size * config.num_replicas
        if stream is context.stream:
            yield "stream", {path: value.strip('"') for path, value in config.shown.items()}
            yield "state", state and {key: getattr(state, key) for key in _OF_STATE}
    yield "account", used
    yield "account", _largest_streams(streams)
    yield from _of_nodes(context.cluster)


def _largest_streams(streams: list[Stream]) -> dict[str, list[str]]:
    """Return the streams that use or reserve the most, with all replicas, for each kind of storage."""
    entries = []
    for stream in streams:
        stored = stream.state.stored_bytes if stream.state else 0
        reserved = retention.number(stream.config, "max_bytes")
        size = max(stored, reserved) * stream.config.num_replicas
        if size:
            words = f"{stream.name} ({'reserves' if reserved > stored else 'uses'} {size_words(size)})"
            entries.append((size, f"used_most_of_{stream.config.storage}_by", words))
    return by_key((key, words) for _, key, words in sorted(entries, reverse=True))


def _reported_limits(usage: Evidence[AccountUsage] | None) -> dict[str, object] | None:
    """Return the JetStream limits that the servers report to a user, by their names in an account JWT."""
    if not isinstance(usage, Seen):
        return None
    if tiers := usage.value.tiers:
        return {"tiered_limits": {name: _as_claims(tier.limits) for name, tier in tiers.items()}}
    return _as_claims(usage.value.limits)


def _as_claims(limits: AccountLimits) -> dict[str, object]:
    return {
        "disk_storage": limits.max_storage,
        "mem_storage": limits.max_memory,
        "streams": limits.max_streams,
        "consumer": limits.max_consumers,
    }


def _of_nodes(cluster: Cluster) -> Iterator[tuple[str, object]]:
    yield "nodes", cluster.size
    for node in cluster.nodes:
        if isinstance(node.greeting, Seen):
            yield f"client_port.{'with' if node.greeting.value.tls_required else 'without'}_tls", node.client_url
        if isinstance(node.server, Seen):
            server = node.server.value
            yield "server", dict(server.settings) | {"version": server.version, "tags": [*(server.tags or ())]}
        if isinstance(node.jetstream, Seen):
            yield "jetstream", {key: getattr(node.jetstream.value, key) for key in _OF_JETSTREAM}
