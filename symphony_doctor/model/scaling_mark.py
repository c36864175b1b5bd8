"""The mark that a stream has in its metadata while the doctor scales it."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.model.jetstream import StreamConfig

MARK: Final = "symphony-doctor.scaling"
"""Key in the metadata of a stream, from the first request of a scaling to its last."""

_PATH: Final = f"metadata.{MARK}"
_VALUE: Final = re.compile(r"replicas=([1-5]) held=([01]) upstreams=([0-9]{1,6})")


class Mark(Struct, frozen=True):
    """The target of a scaling in progress.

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
    return _parse(str((config.get("metadata") or {}).get(MARK, "")))


def mark_in(config: StreamConfig) -> Mark | None:
    """Return the mark of a stream in a snapshot."""
    return next((_parse(value.strip('"')) for path, value in config.settings if path == _PATH), None)


def _parse(text: str) -> Mark | None:
    found = _VALUE.fullmatch(text)
    return Mark(int(found[1]), found[2] == "1", int(found[3])) if found else None


def with_mark(config: Mapping[str, Any], mark: Mark) -> dict[str, Any]:
    """Return the configuration that a stream has while it is scaled."""
    held = {"retention": "limits"} if mark.is_held else {}
    return {**config, **held, "metadata": {**(config.get("metadata") or {}), MARK: mark.text}}


def without_mark(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a stream's configuration as it was before the mark was set."""
    mark = mark_of(config)
    held = {"retention": "interest"} if mark is not None and mark.is_held else {}
    metadata = {key: value for key, value in (config.get("metadata") or {}).items() if key != MARK}
    return {**config, **held, "metadata": metadata}


def pinned(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration with which a consumer keeps its one replica while its stream gets more."""
    return {**config, "num_replicas": 1, "metadata": {**(config.get("metadata") or {}), MARK: "pinned"}}


def unpinned(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a consumer's configuration as it was before it was pinned."""
    metadata = dict(config.get("metadata") or {})
    return {**config, "num_replicas": 0, "metadata": metadata} if metadata.pop(MARK, None) else dict(config)
