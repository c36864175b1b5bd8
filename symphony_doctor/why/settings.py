"""The settings that are in effect for a request, by names such as ``stream.max_age``."""

from __future__ import annotations

import fnmatch
import re
from collections import Counter
from collections.abc import Iterable, Iterator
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
_UNLIMITED: Final = "-1"
_MAX_SHOWN_SETTINGS: Final = 8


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


def in_effect(context: RequestContext, *patterns: str, changed: bool = False, named: bool = False) -> str:
    """Return a sentence with the settings that match some glob patterns; empty if none of them is set.

    ``changed`` adds the settings that a refused request would change, and ``named`` those that the error names.
    """
    if not (patterns or changed or named):
        return ""
    values_by_key = _values_by_key(context)
    keys = []
    if changed:
        keys += _changed_keys(context, values_by_key)
    if named:
        keys += _keys_named_in(context.complaint.error, values_by_key)
    for pattern in patterns:
        keys += fnmatch.filter(values_by_key, pattern)
    if not keys:
        return ""
    assignments = []
    for key in dict.fromkeys(keys):
        distinct_values = dict.fromkeys(_shown(key, value) for value in values_by_key[key])
        assignments.append(f"{key} = {first_few(distinct_values, 4)}")
    return f"In effect: {'; '.join(assignments[:_MAX_SHOWN_SETTINGS])}."


def _values_by_key(context: RequestContext) -> dict[str, list[str]]:
    """Return the values of each setting that is set. The items of a list share one key."""
    leaves: list[tuple[str, str]] = []
    for prefix, section in _settings(context):
        flatten(section, prefix, leaves)
    values_by_key: dict[str, list[str]] = {}
    for path, json_value in leaves:
        key = re.sub(r"\.\d+\b", "", path)
        value = json_value.strip('"')
        # metadata and descriptions can have any text of a tenant
        if value != _UNLIMITED and not re.search(r"\.(metadata|description)", key):
            values_by_key.setdefault(key, []).append(value)
    return values_by_key


def _changed_keys(context: RequestContext, values_by_key: dict[str, list[str]]) -> list[str]:
    """Return the keys of the current and of the requested value, for each setting that a refused request changes."""
    kind = "consumer" if context.complaint.consumer else "stream"
    exists = f"{kind}.name" in values_by_key
    if not exists:
        return []
    keys = []
    for key, values in values_by_key.items():
        if not key.startswith("request."):
            continue
        current_key = key.replace("request", kind, 1)
        if current_key not in values_by_key:
            keys.append(key)
        elif values_by_key[current_key] != values:
            keys += [current_key, key]
    return keys


def _keys_named_in(error: str, keys: Iterable[str]) -> list[str]:
    """Return the stream and consumer settings of several words that an error names: MaxRequestBatch is max_batch."""
    error_letters = re.sub(r"[^a-z]|request", "", error.lower())
    named_keys = []
    for key in keys:
        if key.startswith(("stream.", "consumer.")) and "_" in key:
            _, _, setting = key.partition(".")
            if setting.replace("_", "") in error_letters:
                named_keys.append(key)
    return named_keys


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
