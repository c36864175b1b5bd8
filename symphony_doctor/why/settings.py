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
from symphony_doctor.model.jetstream import Consumer, Stream
from symphony_doctor.model.lookup import by_key, consumer_count_words, items_of, reported_consumers
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.subjects import overlap, own_subjects
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import first_few
from symphony_doctor.why.context import RequestContext
from symphony_doctor.why.responses import AccountLimits, AccountUsage, ConsumerState, LiveEvidence, clients_in, parsed
from symphony_doctor.why.users import rights_of

_DURATION_SUFFIXES: Final = (
    "max_age",
    "duplicate_window",
    "ack_wait",
    "backoff",
    "_threshold",
    "_heartbeat",
    "max_expires",
)
_STATE_FIELDS: Final = ("messages", "stored_bytes", "first_sequence", "last_sequence")
_JETSTREAM_FIELDS: Final = ("max_storage", "reserved_storage", "max_memory", "reserved_memory")
_SIZE_SUFFIXES: Final = ("bytes", "storage", "memory", "payload", "_size")
_UNLIMITED: Final = "-1"
_MAX_SHOWN_SETTINGS: Final = 8


def requested_consumers(context: RequestContext) -> Seen[list[ConsumerState]] | None:
    """Return the consumers with their whole configuration, if a server has responded to the request for them."""
    consumers = context.live.consumers
    if not isinstance(consumers, Seen):
        return None
    # an empty list proves nothing if a server has not responded
    if consumers.lacking and not consumers.value:
        return None
    return consumers


def consumers_of(context: RequestContext) -> Evidence[list[ConsumerState]]:
    """Return the consumers of the stream: those that `why` has requested, else those that the diagnosis has seen."""
    complaint = context.complaint
    nodes = context.cluster.nodes
    requested = requested_consumers(context)
    if requested is not None:
        lacking = requested.lacking
        # a consumer with one replica can be on a node that is down
        if lacking is None and any(node.is_down for node in nodes):
            lacking = Missing.of(Reason.SERVER_DOWN)
        return Seen(requested.value, requested.where, lacking)
    consumers = [
        _as_consumer_state(consumer)
        for consumer in reported_consumers(*nodes)
        if complaint.account in {"", consumer.account} and complaint.stream in {"", consumer.stream}
    ]
    return Seen(consumers, "JSZ", lacking=_gap_in_consumers(context))


def _as_consumer_state(consumer: Consumer) -> ConsumerState:
    """Convert a consumer of a diagnosis or a bundle, which has only a part of its configuration."""
    filters = list(consumer.delivery.filters) if consumer.delivery else []
    return ConsumerState(
        name=consumer.name,
        config={"max_ack_pending": consumer.limit, "filter_subjects": filters},
        cluster={"leader": consumer.leader},
        num_pending=consumer.waiting,
        num_ack_pending=consumer.unacknowledged,
        push_bound=consumer.has_client,
        paused=consumer.is_paused,
    )


def _gap_in_consumers(context: RequestContext) -> Missing | None:
    """Return the first reason why the diagnosis may have missed consumers."""
    if not context.cluster.nodes:
        return context.live.lacking
    for node in context.cluster.nodes:
        if isinstance(node.jetstream, Missing):
            return node.jetstream
        if node.jetstream.value.consumers_lacking:
            return node.jetstream.value.consumers_lacking
    return None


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
        distinct_values = dict.fromkeys(_format_value(key, value) for value in values_by_key[key])
        assignments.append(f"{key} = {first_few(distinct_values, 4)}")
    return f"In effect: {'; '.join(assignments[:_MAX_SHOWN_SETTINGS])}."


def _values_by_key(context: RequestContext) -> dict[str, list[str]]:
    """Return the values of each setting by its dotted key, except unlimited ones and free text.

    List indexes are removed from the keys, so the items of a list share one key.
    """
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
    """Return the keys of the current and of the requested value, for each setting that a refused request changes.

    For example, ``stream.max_age`` and ``request.max_age``. A setting without a current value has only the latter. The
    result is empty if the stream or the consumer does not exist yet.
    """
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
    """Return the ``keys`` of the stream and consumer settings that an error names.

    Only letters are compared, without the word "request", so MaxRequestBatch matches ``consumer.max_batch``. Settings
    of a single word are skipped, because they would match ordinary text.
    """
    error_letters = re.sub(r"[^a-z]|request", "", error.lower())
    named_keys = []
    for key in keys:
        if key.startswith(("stream.", "consumer.")) and "_" in key:
            _, _, setting = key.partition(".")
            if setting.replace("_", "") in error_letters:
                named_keys.append(key)
    return named_keys


def _format_value(key: str, value: str) -> str:
    """Format the value of a setting: a duration in seconds, a size with its unit, and a long text cut off."""
    if not re.fullmatch("[0-9]{1,19}", value):
        return value[:100]
    if key.endswith(_DURATION_SUFFIXES):
        return f"{int(value) / NANOSECONDS:.9f}".rstrip("0").rstrip(".") + " s"
    return size_words(int(value)) if key.endswith(_SIZE_SUFFIXES) else value


def _settings(context: RequestContext) -> Iterator[tuple[str, object]]:
    """Yield all settings that concern the request, as pairs of a key prefix and a value, which can be nested.

    The patterns in errors.toml select from these keys. They include facts such as the clients with most subscriptions.
    """
    complaint = context.complaint
    live = context.live
    claims = live.claims.get(complaint.account, {})
    yield "account", claims.get("limits") or _reported_limits(live.usage)
    if complaint.stream.startswith("OBJ_"):
        yield "object", complaint.entry  # the name of the requested object
    if live.user:
        yield "user", rights_of(live.user, claims)
    refused_request = _refused_request(live)
    # a request for a consumer has its settings under "config"; one for a stream has them at the top
    yield "request", refused_request.get("config", refused_request)

    clients = [peer for _, peer in clients_in(live.clients)]
    clients.sort(key=lambda peer: peer.subscriptions, reverse=True)
    yield "subscriptions", [f"{peer.subscriptions:,} of {peer.label}" for peer in clients[:2]]
    yield "consumer.client", [peer.label for _, peer in clients_in(live.readers)]
    if context.stream:
        yield from _consumer_settings(context)

    # find overlapping streams by the complaint's subject, or by the subjects in a refused request to create a stream
    subjects = [complaint.subject or ">"]
    if isinstance(refused_request.get("subjects"), list):
        subjects = [str(subject) for subject in refused_request["subjects"]]
    yield from _stream_settings(context, subjects)
    yield from _node_settings(context.cluster)


def _refused_request(live: LiveEvidence) -> dict[str, Any]:
    """Return the JSON body of the first refused request among the advisories; empty without one."""
    if live.advisories is None:
        return {}
    for advisory in items_of(live.advisories):
        if advisory.error:
            # in a cluster, headers precede the body
            _, _, body = advisory.request.rpartition("\r\n\r\n")
            return parsed(body, dict[str, Any]) or {}
    return {}


def _consumer_settings(context: RequestContext) -> Iterator[tuple[str, object]]:
    """Yield the filters of each consumer of the stream, and the configuration of the named one, or else of all."""
    for consumer in items_of(consumers_of(context)):
        filters = consumer.config.get("filter_subject") or consumer.config.get("filter_subjects")
        yield "consumers", f"{consumer.name} ({filters or 'no filter'})"
        if context.complaint.consumer in {"", consumer.name}:
            yield "consumer", consumer.config | {"name": consumer.name, "waiting_pulls": consumer.num_waiting}


def _stream_settings(context: RequestContext, subjects: list[str]) -> Iterator[tuple[str, object]]:
    """Yield facts about the account's streams, as pairs of a key prefix and a value.

    ``streams`` names those that take one of ``subjects``. ``stream`` and ``state`` describe that of the request.
    ``account`` has the bytes that all of them use, or reserve through max_bytes.
    """
    streams = [stream for stream in context.cluster.streams if stream.account == context.complaint.account]
    buckets_last = sorted(streams, key=lambda stream: stream.name.startswith(("KV_", "OBJ_")))
    used_bytes = Counter[str]()
    for stream in buckets_last:
        config = stream.config
        state = stream.state
        for pattern in own_subjects(config):
            if any(overlap(pattern, subject) for subject in subjects):
                yield "streams", f"{stream.name} ({pattern})"
        size = max(state.stored_bytes if state else 0, retention.number(config, "max_bytes"))
        used_bytes[f"used_or_reserved_{config.storage}_bytes"] += size * config.num_replicas
        if stream is context.stream:
            yield "stream", {path: value.strip('"') for path, value in config.shown.items()}
            if state:
                yield "state", {key: getattr(state, key) for key in _STATE_FIELDS}
                yield "state.consumers", state.consumers and consumer_count_words(context.cluster, stream)
    yield "account", used_bytes
    yield "account", _largest_streams(streams)


def _largest_streams(streams: list[Stream]) -> dict[str, list[str]]:
    """Describe the bytes that each stream uses or reserves with all replicas, by storage kind, the largest first."""
    entries = []
    for stream in streams:
        stored = stream.state.stored_bytes if stream.state else 0
        reserved = retention.number(stream.config, "max_bytes")
        size = max(stored, reserved) * stream.config.num_replicas
        if size:
            verb = "reserves" if reserved > stored else "uses"
            description = f"{stream.name} ({verb} {size_words(size)})"
            entries.append((size, f"used_most_of_{stream.config.storage}_by", description))
    return by_key((key, description) for _, key, description in sorted(entries, reverse=True))


def _reported_limits(usage: Evidence[AccountUsage] | None) -> dict[str, object] | None:
    """Return the JetStream limits that the servers report to a user, by their names in an account JWT."""
    if not isinstance(usage, Seen):
        return None
    if tiers := usage.value.tiers:
        return {"tiered_limits": {name: _as_claims(tier.limits) for name, tier in tiers.items()}}
    return _as_claims(usage.value.limits)


def _as_claims(limits: AccountLimits) -> dict[str, object]:
    """Return JetStream limits under the names that they have in an account JWT."""
    return {
        "disk_storage": limits.max_storage,
        "mem_storage": limits.max_memory,
        "streams": limits.max_streams,
        "consumer": limits.max_consumers,
    }


def _node_settings(cluster: Cluster) -> Iterator[tuple[str, object]]:
    """Yield the size of the cluster, and the client port, server settings and JetStream limits of each node."""
    yield "nodes", cluster.size
    for node in cluster.nodes:
        if isinstance(node.greeting, Seen):
            prefix = "client_port.with_tls" if node.greeting.value.tls_required else "client_port.without_tls"
            yield prefix, node.client_url
        if isinstance(node.server, Seen):
            server = node.server.value
            yield "server", dict(server.settings) | {"version": server.version, "tags": list(server.tags or ())}
            yield "server", dict(server.jetstream_limits)
        if isinstance(node.jetstream, Seen):
            yield "jetstream", {key: getattr(node.jetstream.value, key) for key in _JETSTREAM_FIELDS}
