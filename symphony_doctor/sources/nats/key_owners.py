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
    """Return each temporary key in ``tokens``, and whether the doctor that added it is connected.

    ``connz`` lists the clients of the system account. If the request has failed or the list has further pages, a
    doctor that is not listed may still be connected. The answer for its key is then ``None``.
    """
    client_names = set()
    is_complete = False
    if isinstance(connz, Seen):
        connections = connz.value.connections or ()
        client_names = {connection.name for connection in connections}
        is_complete = connz.value.total <= len(connections)
    keys = []
    for token in tokens:
        for key, owner in token.temporary_keys:
            is_connected = connection_name(owner) in client_names
            is_certain = is_connected or is_complete
            keys.append((key, is_connected if is_certain else None))
    return tuple(keys)
