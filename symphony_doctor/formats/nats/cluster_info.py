"""Parser of the replica count in a response of cirata.services.cluster.info.

The field name is not public. The parser takes the outermost count whose key contains "replica".
"""

from __future__ import annotations

from typing import Final

from symphony_doctor.formats.json_places import json_or_none

_MAX_REPLICAS: Final = 99
_MAX_LEVELS: Final = 6


def replica_count(body: bytes) -> int | None:
    """Return the outermost count in a JSON response whose key contains "replica"; ``None`` if there is none.

    The name of the field is not public, so the response is searched level by level. Never raises.
    """
    level = [json_or_none(body)]
    for _ in range(_MAX_LEVELS):
        next_level: list[object] = []
        for value in level:
            if isinstance(value, dict):
                for key, part in value.items():
                    if "replica" in str(key).lower() and _is_count(part):
                        return int(part)
                next_level.extend(value.values())
            elif isinstance(value, list):
                next_level.extend(value)
        level = next_level
    return None


def _is_count(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and 0 < value <= _MAX_REPLICAS
