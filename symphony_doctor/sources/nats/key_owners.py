"""Whether the doctor that has added a temporary signing key still runs.

The key's tag has the id of its process. So has the name of that process's connection to the system account.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Iterable
from functools import cache

from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.sources.nats.monitoring import Connz


def process_id() -> str:
    """Return the id of this doctor, which is unique among all hosts."""
    return _random_id(os.getpid())


@cache
def _random_id(_pid: int) -> str:
    return secrets.token_hex(4)


def connection_name(owner: str) -> str:
    """Return the name of the connections with which a doctor changes a cluster."""
    return f"symphony-doctor repair {owner}"


def connected_owners(tokens: Iterable[Token], connz: Evidence[Connz]) -> tuple[tuple[str, bool | None], ...]:
    """Return each temporary key, and whether its owner is connected to the system account; ``None`` if unknown."""
    connections = (connz.value.connections or ()) if isinstance(connz, Seen) else ()
    names = {connection.name for connection in connections}
    is_whole = isinstance(connz, Seen) and connz.value.total <= len(connections)
    found = []
    for token in tokens:
        for key, owner in token.temporary_keys:
            is_connected = connection_name(owner) in names
            found.append((key, is_connected if is_connected or is_whole else None))
    return tuple(found)
