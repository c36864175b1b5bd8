"""Whether the doctor's own copies fit on the disk of a store, and leave its server the room that it needs."""

from __future__ import annotations

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.retention import number
from symphony_doctor.model.sizes import format_size
from symphony_doctor.safety.preflight import with_headroom
from symphony_doctor.safety.room import default_file_limit


def reserved_on(node: Node | None) -> int:
    """Return the bytes that the known file streams of a node reserve with ``max_bytes``."""
    streams = () if node is None else items_of(node.streams)
    return sum(max(0, number(stream.config, "max_bytes")) for stream in streams if stream.config.is_file)


def lack_of_room(
    copy_bytes: int,
    *,
    free_bytes: int,
    store_bytes: int,
    config: NatsConfig | None,
    version: str,
    reserved_bytes: int = 0,
) -> str:
    """Return why the doctor must not put a backup of ``copy_bytes`` on the disk of a store; empty if it may.

    The backup must fit with headroom. It must also leave room for the server: without ``max_file`` in its
    ``config``, a server derives its storage limit from the free space at its start, and does not load streams beyond
    that limit.

    ``store_bytes`` is the size of the store, and ``reserved_bytes`` the sum of ``max_bytes`` of its file streams.
    ``version`` is that of the server, or empty if unknown.
    """
    if not copy_bytes:
        return ""
    requirement = f"a copy needs {format_size(copy_bytes)}"
    if copy_bytes > free_bytes:
        return f"{requirement}, but only {format_size(free_bytes)} are free"
    free_bytes_after_copy = free_bytes - copy_bytes
    if with_headroom(copy_bytes) > free_bytes:
        return (
            f"{requirement}, and would leave only {format_size(free_bytes_after_copy)} for the server. Enlarge the disk"
        )
    if _has_fixed_file_limit(config):
        return ""  # the limit does not depend on the free space
    limit = default_file_limit(free_bytes_after_copy, store_bytes, version)
    if limit < with_headroom(store_bytes):
        usage = f"it stores {format_size(store_bytes)}"
    elif limit < reserved_bytes:
        usage = f"its streams reserve {format_size(reserved_bytes)} with max_bytes"
    else:
        return ""
    return (
        f"{requirement}. That lowers the server's limit to {format_size(limit)}, and {usage}. "
        "Set jetstream.max_file, or enlarge the disk"
    )


def _has_fixed_file_limit(config: NatsConfig | None) -> bool:
    """Tell whether nats.config is known to set jetstream.max_file to a value that is not negative."""
    max_file = config.jetstream.max_file if config and config.jetstream else None
    return max_file is not None and max_file >= 0
