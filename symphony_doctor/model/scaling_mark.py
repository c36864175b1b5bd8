"""The entry that a stream has in its metadata while the doctor scales it."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.model.jetstream import StreamConfig

SCALING_KEY: Final = "symphony-doctor.scaling"
"""Key in the metadata of a stream, from the first request of a scaling to its last."""

_PATH: Final = f"metadata.{SCALING_KEY}"
_VALUE: Final = re.compile(r"replicas=([1-5]) held=([01]) upstreams=([0-9]{1,6})")


class ScalingNote(Struct, frozen=True):
    """The target of a scaling in progress, as the doctor has noted it in the metadata of the stream.

    With ``is_held``, the stream has limits retention in place of interest retention until the scaling ends.
    ``upstreams`` is the number of origins that it followed before.
    """

    replicas: int
    is_held: bool
    upstreams: int

    @property
    def text(self) -> str:
        """Return the value in the metadata."""
        return f"replicas={self.replicas} held={self.is_held:d} upstreams={self.upstreams}"


def scaling_note_of(config: Mapping[str, Any]) -> ScalingNote | None:
    """Return the scaling in progress by a stream's configuration from the JetStream API; ``None`` without one."""
    return _parse(str((config.get("metadata") or {}).get(SCALING_KEY, "")))


def mark_in(config: StreamConfig) -> ScalingNote | None:
    """Return the scaling that the doctor has begun on a stream and not finished; ``None`` without one."""
    return next((_parse(value.strip('"')) for path, value in config.settings if path == _PATH), None)


def _parse(text: str) -> ScalingNote | None:
    match = _VALUE.fullmatch(text)
    if match is None:
        return None
    replicas, held_flag, upstreams = match.groups()
    return ScalingNote(int(replicas), is_held=held_flag == "1", upstreams=int(upstreams))


def with_scaling_note(config: Mapping[str, Any], mark: ScalingNote) -> dict[str, Any]:
    """Return the configuration that a stream has while it is scaled."""
    retention = {"retention": "limits"} if mark.is_held else {}
    return {**config, **retention, "metadata": {**(config.get("metadata") or {}), SCALING_KEY: mark.text}}


def without_scaling_note(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a stream's configuration without the metadata key of a scaling, and with its original retention."""
    mark = scaling_note_of(config)
    retention = {"retention": "interest"} if mark is not None and mark.is_held else {}
    metadata = {key: value for key, value in (config.get("metadata") or {}).items() if key != SCALING_KEY}
    return {**config, **retention, "metadata": metadata}


def limited_to_one_replica(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration with which a consumer keeps its one replica while its stream gets more."""
    return {**config, "num_replicas": 1, "metadata": {**(config.get("metadata") or {}), SCALING_KEY: "pinned"}}


def without_replica_limit(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a consumer's configuration as it was before the doctor limited it to one replica; any other unchanged."""
    metadata = dict(config.get("metadata") or {})
    was_limited = metadata.pop(SCALING_KEY, None)
    if not was_limited:
        return dict(config)
    return {**config, "num_replicas": 0, "metadata": metadata}
