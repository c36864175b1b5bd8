"""Parser of the replica count in a response of cirata.services.cluster.info.

The field name is not public, so the parser takes a count only under a key that can mean nothing else.
"""

from __future__ import annotations

from typing import Final

from symphony_doctor.formats.json_places import json_or_none
from symphony_doctor.formats.patterns import lazy_pattern

_MAX_REPLICAS: Final = 99
_MAX_LEVELS: Final = 6
_KEY: Final = lazy_pattern(r"(?i:(?:num|default|recommended|desired)?[-_]?replica(?:s|tion)?[-_]?(?:count|factor)?)")
"""Not ``maxReplicas`` or ``replicas_online``, which are other numbers."""


def replica_count(body: bytes) -> int | None:
    """Return the outermost replica count in a JSON response; ``None`` without exactly one. Never raises."""
    level = [json_or_none(body)]
    for _ in range(_MAX_LEVELS):
        counts: set[int] = set()
        next_level: list[object] = []
        for value in level:
            if isinstance(value, dict):
                counts.update(part for key, part in value.items() if _KEY.fullmatch(key) and _is_count(part))
                next_level.extend(value.values())
            elif isinstance(value, list):
                next_level.extend(value)
        if counts:
            return counts.pop() if len(counts) == 1 else None
        level = next_level
    return None


def _is_count(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and 0 < value <= _MAX_REPLICAS
