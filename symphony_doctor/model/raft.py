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

    A server does not know the name of a peer that it has had no contact with since its start. Return ``None`` if no
    guess has this id.
    """
    for name in dict.fromkeys(names):
        for digits in _NUMBER.finditer(name):
            prefix = name[: digits.start()]
            suffix = name[digits.end() :]
            width = len(digits[0])
            for number in range(_MAX_NUMBERS):
                candidate = f"{prefix}{number:0{width}}{suffix}"
                if peer_id(candidate) == peer:
                    return candidate
    return None
