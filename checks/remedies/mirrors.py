"""Remedies that make a mirror equal to its origin again."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Nats, Remedy, Risk, Stream

from ..common.retention import NANOSECONDS, limit, setting
from ..common.wording import account_words
from .commands import nats
from .recreating import recreate_mirror
from .scaling import edit_stream, is_plain_bucket

_ONLY_NEW_VERSIONS = ("--metadata", "_nats.req.level=0")
"""The server sets this key itself. Versions of `nats kv edit` that would drop the mirror do not know the option."""


def copy_again(cluster: Cluster, mirror: Stream, origin: Stream) -> Remedy:
    """Delete a mirror and create it again."""
    first = "Back up the mirror, delete it" if mirror.config.is_file else "Delete the mirror"
    consumers = " and its consumers" if mirror.state is not None and mirror.state.consumers else ""
    return Remedy(
        f"{first} and create it again. It loses the messages that {origin.name} does not have{consumers}. "
        f"{_login(cluster, mirror)}",
        recreate_mirror(cluster, mirror),
        Risk.DESTRUCTIVE,
    )


def purge_removed(cluster: Cluster, mirror: Stream, origin: Stream, first_sequence: int) -> Remedy:
    """Remove the messages before the origin's first one. `nats stream purge` would ask a question for a bucket."""
    return Remedy(
        f"If the messages were removed from {origin.name} on purpose, purge them from the mirror too. It may have "
        f"their only copy. {_login(cluster, mirror)}",
        (Nats(("req", f"$JS.API.STREAM.PURGE.{mirror.name}", f'{{"seq":{first_sequence}}}')),),
        Risk.DESTRUCTIVE,
    )


def expire_alike(cluster: Cluster, mirror: Stream, origin: Stream) -> Remedy:
    """Give the mirror of a bucket the TTL of that bucket."""
    config, age = mirror.config, int(limit(origin.config, "max_age"))
    ttl = f"{age // NANOSECONDS}s" if age % NANOSECONDS == 0 else f"{age / NANOSECONDS:f}s"
    if is_plain_bucket(config) and not any(path.startswith("metadata.") for path, _ in config.settings):
        command = Nats(("kv", "edit"), mirror.name[3:], ("--ttl", ttl, *_ONLY_NEW_VERSIONS), version="0.3.2")
    else:
        command = edit_stream(mirror.name, config, "--max-age", ttl)
        if setting(config, "duplicate_window") and limit(config, "duplicate_window") > age:
            command = replace(command, options=(*command.options, "--dupe-window", ttl))
    return Remedy(
        f"Give the mirror the TTL (max_age) of {origin.name}. It then removes the expired keys, of which it has the "
        f"only copy. {_login(cluster, mirror)}",
        (command,),
        Risk.DESTRUCTIVE,
    )


def reconnect(cluster: Cluster, stream: Stream) -> Remedy:
    """Make a replicated stream connect to its origins again, which each new leader does."""
    return Remedy(
        f"Make the stream elect a new leader, which connects to the origin again. {_login(cluster, stream)}",
        (nats("stream", "cluster", "step-down", name=stream.name, options=("-f",)),),
    )


def _login(cluster: Cluster, stream: Stream) -> str:
    return f"Use credentials of account {account_words(cluster, stream.account)}"
