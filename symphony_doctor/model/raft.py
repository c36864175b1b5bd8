"""Raft peer ids, as JetStream derives them from server names."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from functools import lru_cache

_DIGITS = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_NUMBER = re.compile(r"\d{1,3}")
_MAX_NUMBERS = 100


@lru_cache(maxsize=1024)
def peer_id(server_name: str) -> str:
    """Return the peer id of a server: eight characters that follow from its name alone (events.go)."""
    digest = hashlib.sha256(server_name.encode("utf-8", "surrogatepass")).digest()
    return "".join(_DIGITS[byte % len(_DIGITS)] for byte in digest[:8])


def name_of_peer(peer: str, names: Iterable[str]) -> str | None:
    """Guess the server name of a peer id by varying the numbers in ``names``, such as ``node4`` from ``node1``.

    A server does not know the name of a peer that it has had no contact with since its start.
    """
    for name in dict.fromkeys(names):
        for match in _NUMBER.finditer(name):
            for number in range(_MAX_NUMBERS):
                found = f"{name[: match.start()]}{number:0{len(match[0])}}{name[match.end() :]}"
                if peer_id(found) == peer:
                    return found
    return None
