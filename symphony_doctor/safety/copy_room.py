"""Whether the doctor's own copies fit on the disk of a store, and leave its server the room that it needs."""

from __future__ import annotations

from typing import Final

from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.sizes import size_words

_DEFAULT_SHARE: Final = 0.75
"""Without max_file, a server's limit is this share of the space that is free at its start (``dynJetStreamConfig``)."""


def lack_of_room(copy_bytes: int, *, free_bytes: int, store_bytes: int, config: NatsConfig | None, version: str) -> str:
    """Return why copies of ``copy_bytes`` must not be made on a disk; empty if they may.

    The server then starts with a store of ``store_bytes`` and with ``config``. An unknown ``version`` is empty.
    """
    del version
    if not copy_bytes:
        return ""
    needs = f"a copy needs {size_words(copy_bytes)}"
    if copy_bytes > free_bytes:
        return f"{needs}, but only {size_words(free_bytes)} are free"
    has_fixed_limit = config is not None and config.jetstream is not None and config.jetstream.max_file is not None
    limit = int((free_bytes - copy_bytes) * _DEFAULT_SHARE)
    if not has_fixed_limit and limit <= store_bytes:
        return (
            f"{needs}. That lowers the server's limit to {size_words(limit)}, and it stores {size_words(store_bytes)}. "
            "Set jetstream.max_file, or enlarge the disk"
        )
    return ""
