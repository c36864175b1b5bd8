"""The usage of the limits of accounts and servers."""

from __future__ import annotations

import re
from collections.abc import Iterator

from symphony_doctor.diagnosis.why.consumers import consumers_of
from symphony_doctor.diagnosis.why.existence import gaps_in_streams
from symphony_doctor.diagnosis.why.listened import declaration_in
from symphony_doctor.diagnosis.why.operations import NOT_ENABLED_FOR_ACCOUNT
from symphony_doctor.diagnosis.why.settings.model import RequestSetting
from symphony_doctor.model import retention
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.lookup import describe_consumer_count, items_of, node_of
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.words import first_few


def _streams_of_limit(setting: RequestSetting) -> list[Stream]:
    """Return the streams that count towards the JetStream limits of an account, or of one of its tiers."""
    tier = re.search(r"\.R(\d)\.$", setting.owner.prefix)
    streams = [stream for stream in setting.context.cluster.streams if stream.account == setting.owner.account]
    return [stream for stream in streams if not tier or stream.config.num_replicas == int(tier[1])]


def stream_count(setting: RequestSetting) -> int | None:
    """Return the number of streams that count towards a limit."""
    return None if gaps_in_streams(setting.context) else len(_streams_of_limit(setting))


def consumer_count(setting: RequestSetting) -> int | None:
    """Return the number of consumers of the request's stream. Every limit of consumers applies to one stream."""
    state = retention.led_state(setting.context.stream)
    return state.consumers if state else None


def names_of_consumers(setting: RequestSetting) -> str:
    """Describe the consumers of the request's stream."""
    context = setting.context
    if context.stream is None or not consumer_count(setting):
        return ""
    names = first_few((consumer.name for consumer in items_of(consumers_of(context))), 3)
    return f"Its consumers: {names or describe_consumer_count(context.cluster, context.stream)}."


def _taken_bytes(setting: RequestSetting) -> Iterator[tuple[int, str]]:
    """Yield the bytes that each stream takes of a storage limit, and a label such as ``ORDERS (1 GiB reserved)``.

    A stream takes its max_bytes in full, or else its size. A stream that takes nothing is omitted.
    """
    is_limit_of_tier = "tiered_limits" in setting.owner.prefix
    is_disk_limit = "disk" in setting.field.name
    for stream in _streams_of_limit(setting):
        if stream.config.is_file != is_disk_limit:
            continue
        stored = stream.state.stored_bytes if stream.state else 0
        reserved = retention.number(stream.config, "max_bytes")
        # the limit of a tier is for one replica
        counted_replicas = 1 if is_limit_of_tier else stream.config.num_replicas
        size = max(stored, reserved) * counted_replicas
        if size:
            kind_of_use = "reserved" if reserved > stored else "used"
            yield size, f"{stream.name} ({format_size(size)} {kind_of_use})"


def account_bytes(setting: RequestSetting) -> int | None:
    """Return the bytes that the streams of an account use or reserve."""
    if gaps_in_streams(setting.context):
        return None
    replicas, size = _requested_bytes(setting)
    requested = size if "tiered_limits" in setting.owner.prefix else size * replicas
    return requested + sum(size for size, _ in _taken_bytes(setting))


def _requested_bytes(setting: RequestSetting) -> tuple[int, int]:
    """Return the replicas and the max_bytes of a new stream that the client was seen to declare; 0, 0 without one."""
    declaration = declaration_in(setting.context)
    if declaration is None or not declaration.is_of_stream or setting.context.stream is not None:
        return 0, 0
    # a client can send any JSON
    declared_replicas = declaration.config.get("num_replicas")
    declared_bytes = declaration.config.get("max_bytes")
    replicas = max(1, declared_replicas) if isinstance(declared_replicas, int) else 1
    max_bytes = max(0, declared_bytes) if isinstance(declared_bytes, int) else 0
    return replicas, max_bytes


def largest_streams(setting: RequestSetting) -> str:
    """Name the streams that take the most of a storage limit."""
    names = [name for _, name in sorted(_taken_bytes(setting), reverse=True)]
    largest = f"The largest: {first_few(names, 2)}. " if names else ""
    return largest + requested_size(setting)


def requested_size(setting: RequestSetting) -> str:
    """Describe the size that the client's declaration reserves."""
    _, size = _requested_bytes(setting)
    return f"The client's declaration has max_bytes = {format_size(size)}." if size else ""


def is_storage_in_question(setting: RequestSetting) -> bool:
    """Tell whether a limit is for the kind of storage, disk or memory, that the request uses.

    The declaration that was seen decides, else the existing stream, else the error.
    """
    is_of_disk = "disk" in setting.field.name
    declaration = declaration_in(setting.context)
    if declaration is not None and declaration.is_of_stream:
        return is_of_disk == (declaration.config.get("storage") != "memory")
    if setting.context.stream is not None:
        return is_of_disk == setting.context.stream.config.is_file
    is_memory_error = re.search(r"(?i)memory|\b10028\b", setting.context.complaint.error) is not None
    # the error for a stream that is too large is the same for both kinds
    return is_of_disk != is_memory_error or setting.field.name.endswith("stream_bytes")


def disables_jetstream(setting: RequestSetting) -> bool:
    """Tell whether a storage limit of 0 fits the error. It does not if JetStream is off despite other storage."""
    has_storage = setting.owner.get("disk_storage") or setting.owner.get("mem_storage")
    return not (has_storage and NOT_ENABLED_FOR_ACCOUNT in setting.context.error.codes)


def lacks_storage_of_stream(setting: RequestSetting) -> bool:
    """Tell whether an account's limit is 0 for the kind of storage that the request's stream has.

    Without a stream, the disk limit counts if the account has neither kind.
    """
    stream = setting.context.stream
    has_neither = not setting.owner.get("disk_storage") and not setting.owner.get("mem_storage")
    is_of_stream = stream is not None and stream.config.is_file == ("disk" in setting.field.name)
    is_default_kind = stream is None and "disk" in setting.field.name
    return setting.number == 0 and (is_of_stream or (has_neither and is_default_kind))


def lacks_tier(setting: RequestSetting) -> bool:
    """Tell whether an account's tiers lack the one for the number of replicas of the request's stream."""
    stream = setting.context.stream
    return stream is not None and f"R{stream.config.num_replicas}" not in setting.value


def server_bytes(setting: RequestSetting) -> int | None:
    """Return the bytes that the streams on a server use or reserve."""
    jetstream = node_of(setting.context.cluster, setting.owner.node).jetstream
    if not isinstance(jetstream, Seen):
        return None
    _, requested = _requested_bytes(setting)
    if setting.field.name.endswith("max_file"):
        return requested + max(jetstream.value.reserved_storage, jetstream.value.storage)
    return requested + max(jetstream.value.reserved_memory, jetstream.value.memory)


def replicated_assets(setting: RequestSetting) -> int | None:
    """Return the streams and consumers with several replicas on a server."""
    server = node_of(setting.context.cluster, setting.owner.node).server
    return server.value.ha_assets if isinstance(server, Seen) else None
