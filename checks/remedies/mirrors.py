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

_LARGEST = 64 * 2**20
"""Bytes: no server accepts a higher max_payload."""

_ONLY_NEW_VERSIONS = ("--metadata", "_nats.req.level=0")
"""The server sets this key itself. Versions of `nats kv edit` that would drop the mirror do not know the option."""


def copy_again(cluster: Cluster, mirror: Stream, origin: Stream) -> Remedy:
    """Delete a mirror and create it again."""
    first = "Back up the mirror, delete it" if mirror.config.is_file else "Delete the mirror"
    consumers = " and its consumers" if mirror.state is not None and mirror.state.consumers else ""
    by_hand = Remedy(
        f"{first} and create it again. It loses the messages that {origin.name} does not have{consumers}. "
        f"{login(cluster, mirror.account)}",
        recreate_mirror(cluster, mirror),
        Risk.DESTRUCTIVE,
    )
    return with_request(by_hand, "recreate-mirror", mirror)


def purge_removed(cluster: Cluster, mirror: Stream, origin: Stream, first_sequence: int) -> Remedy:
    """Remove the messages before the origin's first one. `nats stream purge` would ask a question for a bucket."""
    by_hand = Remedy(
        f"If the messages were removed from {origin.name} on purpose, purge them from the mirror too. It may have "
        f"their only copy. {login(cluster, mirror.account)}",
        (Nats(("req", f"$JS.API.STREAM.PURGE.{mirror.name}", f'{{"seq":{first_sequence}}}')),),
        Risk.DESTRUCTIVE,
    )
    return with_request(by_hand, "purge", mirror, seq=first_sequence)


def expire_alike(cluster: Cluster, mirror: Stream, origin: Stream) -> Remedy:
    """Give the mirror of a bucket the TTL of that bucket."""
    ttl = int(retention.limit(origin.config, "max_age"))
    window = {"duplicate_window": ttl} if ttl < retention.number(mirror.config, "duplicate_window") else {}
    by_hand = Remedy(
        f"Give the mirror the TTL (max_age) of {origin.name}. It then removes the expired keys, of which it has the "
        f"only copy. {login(cluster, mirror.account)}",
        (set_ttl(mirror.config, ttl),),
        Risk.DESTRUCTIVE,
    )
    return with_request(by_hand, "update", mirror, max_age=ttl, **window)


def set_ttl(mirror: StreamConfig, nanoseconds: int) -> Nats:
    """Return the command that sets max_age of a mirror. For a bucket, `nats stream edit` asks a question."""
    ttl = f"{nanoseconds / timing.NANOSECONDS:f}".rstrip("0").rstrip(".") + "s"
    if is_plain_bucket(mirror) and not any(path.startswith("metadata.") for path, _ in mirror.settings):
        return Nats(("kv", "edit"), mirror.name[3:], ("--ttl", ttl, *_ONLY_NEW_VERSIONS), version="0.3.2")
    command = edit_stream(mirror.name, mirror, "--max-age", ttl)
    # the server refuses a longer window
    window = ("--dupe-window", ttl) if nanoseconds < retention.limit(mirror, "duplicate_window") < inf else ()
    return replace(command, options=(*command.options, *window))


def accept_alike(cluster: Cluster, stream: Stream, origin: Stream) -> Remedy:
    """Let a stream accept messages as large as those of its origin."""
    size = int(min(_LARGEST, retention.limit(origin.config, "max_msg_size")))
    by_hand = Remedy(
        f"Raise max_msg_size, so that each message of {origin.name} fits. {login(cluster, stream.account)}",
        (edit_stream(stream.name, stream.config, "--max-msg-size", size),),
    )
    return with_request(by_hand, "update", stream, max_msg_size=size)


def reconnect(cluster: Cluster, stream: Stream, what: str = "connects to the origin") -> Remedy:
    """Make a replicated stream subscribe and connect to its origins again, which each new leader does."""
    by_hand = Remedy(
        f"Make the stream elect a new leader, which {what} again. {login(cluster, stream.account)}",
        (nats("stream", "cluster", "step-down", name=stream.name, options=("-f",)),),
    )
    return with_request(by_hand, "step-down", stream)
