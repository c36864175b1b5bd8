"""Addresses, names and paths of listeners, as all load balancers write them."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Final

from symphony_doctor.formats.host_port import host_port

_EVERY_ADDRESS: Final = frozenset({"*", "0.0.0.0", "::"})  # noqa: S104 - read, not bound
_NAME: Final = re.compile(r"(?:\*\.)?[a-z0-9][a-z0-9_.-]{0,252}|[0-9a-f:]{2,45}")
_PATH: Final = re.compile(r"/[A-Za-z0-9_./~-]{0,255}")


def bind_address(text: str, default: int | None = None) -> tuple[str, int | None] | None:
    """Split ``443``, ``:443`` or ``host:443``. The host is empty for all addresses. ``None`` for anything else."""
    if text.isdecimal():
        text = f":{text}"
    split = host_port(f"*{text}" if text.startswith(":") else text, default)
    if split is None:
        return None
    host, port = split
    if "@" in host or "{" in host:
        return None
    return ("", port) if host in _EVERY_ADDRESS else (host, port)


def host_names(written: Iterable[str], redact: Callable[[str], str]) -> tuple[str, ...]:
    """Return the host names and ``*.`` wildcards among some words, in lower case, each once."""
    names = dict.fromkeys(word.lower().rstrip(".") for word in written)
    return tuple(name for name in names if _NAME.fullmatch(name) and redact(name) == name)


def plain_path(written: str, redact: Callable[[str], str]) -> str | None:
    """Return a URL path that can be requested as it is; ``None`` for a pattern, or one that may contain a secret."""
    return written if _PATH.fullmatch(written) and redact(written) == written else None
