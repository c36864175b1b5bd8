"""Remedies that make a mirror equal to its origin again."""

from __future__ import annotations

from math import inf

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Nats, Remedy, Risk, Stream, StreamConfig
from symphony_doctor.internal_api import edit_stream, is_plain_bucket, retention, timing

from ..common.wording import login
from .commands import nats
from .recreating import recreate_mirror
from .requests import with_request

_MAX_PAYLOAD_BYTES = 64 * 2**20
"""No server accepts a higher max_payload."""

_ONLY_NEW_VERSIONS = ("--metadata", "_nats.req.level=0")
"""The server sets this key itself. Versions of `nats kv edit` that would drop the mirror do not know the option."""


def copy_again(cluster: Cluster, mirror: Stream, origin: Stream) -> Remedy:
    """Return the remedy that deletes a mirror and creates it again, so that it copies its origin from the start."""
    opening = "Back up the mirror, delete it" if mirror.config.is_file else "Delete the mirror"
    consumers = ", and its consumers" if mirror.state is not None and mirror.state.consumers else ""
    remedy = Remedy(
        f"{opening} and create it again",
        recreate_mirror(cluster, mirror),
        Risk.DESTRUCTIVE,
        preconditions=(login(cluster, mirror.account),),
        costs=(f"It loses the messages that {origin.name} does not have{consumers}",),
    )
    return with_request(remedy, "recreate-mirror", mirror)


def purge_removed(cluster: Cluster, mirror: Stream, origin: Stream, first_sequence: int) -> Remedy:
    """Return the remedy that purges the messages before ``first_sequence``, which the origin lacks, from a mirror.

    It sends a raw request, because for a bucket `nats stream purge` would prompt for a confirmation.
    """
    remedy = Remedy(
        "Purge the messages from the mirror too",
        (Nats(("req", f"$JS.API.STREAM.PURGE.{mirror.name}", f'{{"seq":{first_sequence}}}')),),
        Risk.DESTRUCTIVE,
        condition=f"they were removed from {origin.name} on purpose",
        preconditions=(login(cluster, mirror.account),),
        costs=("The mirror may have their only copy",),
    )
    # add the purge request that `fix` sends in place of the command
    return with_request(remedy, "purge", mirror, seq=first_sequence)


def expire_alike(cluster: Cluster, mirror: Stream, origin: Stream) -> Remedy:
    """Return the remedy that gives the mirror of a bucket the TTL of that bucket."""
    ttl_nanoseconds = int(retention.limit(origin.config, "max_age"))
    settings = {"max_age": ttl_nanoseconds}
    # the server refuses a duplicate window that is longer than max_age
    if ttl_nanoseconds < retention.number(mirror.config, "duplicate_window"):
        settings["duplicate_window"] = ttl_nanoseconds
    remedy = Remedy(
        f"Give the mirror the TTL (max_age) of {origin.name}",
        (set_ttl(mirror.config, ttl_nanoseconds),),
        Risk.DESTRUCTIVE,
        preconditions=(login(cluster, mirror.account),),
        costs=("The mirror removes the expired keys, of which it has the only copy",),
    )
    # add the stream update that `fix` sends in place of the command
    return with_request(remedy, "update", mirror, **settings)


def set_ttl(mirror: StreamConfig, nanoseconds: int) -> Nats:
    """Return the command that sets max_age of a mirror.

    For a bucket, `nats stream edit` would prompt for a confirmation. So the command is `nats kv edit` if that keeps all
    settings of the mirror.
    """
    seconds = nanoseconds / timing.NANOSECONDS
    seconds_without_trailing_zeros = f"{seconds:f}".rstrip("0").rstrip(".")
    ttl = f"{seconds_without_trailing_zeros}s"
    # Old versions of `nats kv edit` would drop the mirror setting. ``_ONLY_NEW_VERSIONS`` is a --metadata option that
    # they do not know, so they fail instead. But that option could replace the mirror's own metadata
    has_metadata = any(path.startswith("metadata.") for path, _ in mirror.settings)
    if is_plain_bucket(mirror) and not has_metadata:
        bucket = mirror.name[len("KV_") :]
        return Nats(("kv", "edit"), bucket, ("--ttl", ttl, *_ONLY_NEW_VERSIONS), version="0.3.2")
    command = edit_stream(mirror.name, mirror, "--max-age", ttl)
    # the server refuses a duplicate window that is longer than max_age; inf means that none is set
    if nanoseconds < retention.limit(mirror, "duplicate_window") < inf:
        return replace(command, options=(*command.options, "--dupe-window", ttl))
    return command


def accept_alike(cluster: Cluster, stream: Stream, origin: Stream) -> Remedy:
    """Return the remedy that raises max_msg_size of a stream, so that every message of its origin fits."""
    size = int(min(_MAX_PAYLOAD_BYTES, retention.limit(origin.config, "max_msg_size")))
    remedy = Remedy(
        f"Raise max_msg_size, so that each message of {origin.name} fits",
        (edit_stream(stream.name, stream.config, "--max-msg-size", size),),
        preconditions=(login(cluster, stream.account),),
    )
    return with_request(remedy, "update", stream, max_msg_size=size)


def reconnect(cluster: Cluster, stream: Stream, effect: str = "connects to the origin") -> Remedy:
    """Return the remedy that makes a replicated stream elect a new leader.

    Each new leader subscribes and connects to the origins again. ``effect`` describes that in the title.
    """
    remedy = Remedy(
        f"Make the stream elect a new leader, which {effect} again",
        (nats("stream", "cluster", "step-down", name=stream.name, options=("-f",)),),
        preconditions=(login(cluster, stream.account),),
    )
    return with_request(remedy, "step-down", stream)
