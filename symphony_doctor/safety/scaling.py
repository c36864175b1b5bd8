"""Which streams a server version can scale safely, and the mark of a scaling that is not finished."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

MARK: Final = "symphony-doctor.scaling"
"""Key in the metadata of a stream, from the first request of a scaling to its last."""

_STAGED: Final = (2, 15)
"""From this version on, a stream gets its replicas before its consumers do, and stores how far it read its sources."""

_NEARLY_FULL: Final = 0.8
_VALUE: Final = re.compile(r"replicas=([1-5]) held=([01]) upstreams=([0-9]{1,6})")


class Mark(Struct, frozen=True):
    """What a scaling still has to reach.

    ``is_held``: the stream has limits retention in place of interest retention. ``upstreams`` is the number of origins
    that it followed before.
    """

    replicas: int
    is_held: bool
    upstreams: int

    @property
    def text(self) -> str:
        """Return the value in the metadata."""
        return f"replicas={self.replicas} held={self.is_held:d} upstreams={self.upstreams}"


def mark_of(config: Mapping[str, Any]) -> Mark | None:
    """Return the mark in a stream's configuration."""
    found = _VALUE.fullmatch(str((config.get("metadata") or {}).get(MARK, "")))
    return Mark(int(found[1]), found[2] == "1", int(found[3])) if found else None


def with_mark(config: Mapping[str, Any], mark: Mark) -> dict[str, Any]:
    """Return the configuration that a stream has while it is scaled."""
    held = {"retention": "limits"} if mark.is_held else {}
    return {**config, **held, "metadata": {**(config.get("metadata") or {}), MARK: mark.text}}


def without_mark(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration that the owner of a stream gave it."""
    mark = mark_of(config)
    held = {"retention": "interest"} if mark is not None and mark.is_held else {}
    metadata = {key: value for key, value in (config.get("metadata") or {}).items() if key != MARK}
    return {**config, **held, "metadata": metadata}


def is_staged(version: str) -> bool:
    """Tell whether a server version scales a stream first and its consumers later. An empty one is before 2.11."""
    return tuple(int(each) for each in re.findall(r"[0-9]{1,6}", version)[:2]) >= _STAGED


def needs_hold(config: Mapping[str, Any], version: str) -> bool:
    """Tell whether new replicas would drop the messages that arrive before they have the consumers."""
    return config.get("retention") == "interest" and is_staged(version)


def obstacle(config: Mapping[str, Any], state: Mapping[str, Any], version: str) -> str:
    """Return why a stream cannot get more replicas safely; empty if it can.

    ``config`` and ``state`` have the keys of STREAM.INFO.
    """
    forgets = config.get("retention", "limits") != "limits" or (state["last_seq"] and not state["messages"])
    if config.get("sources") and forgets and not is_staged(version):
        return (
            "before nats-server 2.15, a new leader finds its position in a source by the messages that it still has, "
            "so this stream would receive messages twice. Upgrade the servers first"
        )
    if needs_hold(config, version) and config.get("discard") != "new":
        for limit, used in (("max_msgs", "messages"), ("max_bytes", "bytes")):
            if 0 < config.get(limit, -1) * _NEARLY_FULL < state[used]:
                return (
                    f"the stream keeps acknowledged messages while it is scaled, and is so close to {limit} that they "
                    f"would displace others. Raise {limit}, or let the consumers catch up"
                )
    return ""
