"""Whether the doctor's own copies fit on the disk of a store, and leave its server the room that it needs."""

from __future__ import annotations

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.retention import number
from symphony_doctor.model.sizes import size_words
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
    """Return why copies of ``copy_bytes`` must not be made on a disk; empty if they may.

    The server then starts with a store of ``store_bytes`` and with ``config``. An unknown ``version`` is empty.
    ``reserved_bytes`` is the sum of ``max_bytes`` of its streams on disk: it does not load those beyond its limit.
    """
    if not copy_bytes:
        return ""
    needs = f"a copy needs {size_words(copy_bytes)}"
    if copy_bytes > free_bytes:
        return f"{needs}, but only {size_words(free_bytes)} are free"
    left_bytes = free_bytes - copy_bytes
    if with_headroom(copy_bytes) > free_bytes:
        return f"{needs}, and would leave only {size_words(left_bytes)} for the server. Enlarge the disk"
    max_file = config.jetstream.max_file if config and config.jetstream else None
    if max_file is not None and max_file >= 0:
        return ""
    limit = default_file_limit(left_bytes, store_bytes, version)
    if limit < with_headroom(store_bytes):
        usage = f"it stores {size_words(store_bytes)}"
    elif limit < reserved_bytes:
        usage = f"its streams reserve {size_words(reserved_bytes)} with max_bytes"
    else:
        return ""
    return (
        f"{needs}. That lowers the server's limit to {size_words(limit)}, and {usage}. "
        "Set jetstream.max_file, or enlarge the disk"
    )
