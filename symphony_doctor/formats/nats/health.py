"""Parser of an instance's health endpoint: JSON whose field names are not public.

It collects the readable leaves that do not indicate health. A value is shown if it names a state, or if its key marks
it as a message. Other values are masked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from symphony_doctor.formats.json_places import json_or_none
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets import harmless

MAX_WORDS: Final = 8
_LONGEST: Final = 120
_MAX_LEVELS: Final = 6
_WELL: Final = frozenset({"", "ok", "healthy", "up", "ready", "connected", "running", "pass", "passing", "true"})
_NO_COMPLAINT: Final = frozenset({"version", "timestamp", "time", "uptime", "name", "product", "build", "commit"})


def complaints(body: bytes, show: Callable[[str], str]) -> tuple[str, ...]:
    """Return ``path: value`` for a few of the leaves that do not indicate health.

    ``show`` masks a secret. Never raises: invalid JSON gives an empty result.
    """
    # the deepest leaves describe single components, which is more useful than the overall status
    found = sorted(_leaves(json_or_none(body), (), 0), key=lambda leaf: -len(leaf[0]))
    return tuple(
        f"{_short(secret_values.mask('.'.join(path), show))}: {_displayed(path, value, show)}"
        for path, value in found[:MAX_WORDS]
    )


def _leaves(value: object, path: tuple[str, ...], level: int) -> Iterator[tuple[tuple[str, ...], str]]:
    if level > _MAX_LEVELS:
        return
    if isinstance(value, dict):
        for key, part in value.items():
            yield from _leaves(part, (*path, str(key)), level + 1)
    elif isinstance(value, list):
        for index, part in enumerate(value):
            yield from _leaves(part, (*path, str(index)), level + 1)
    elif isinstance(value, str) and value.strip().lower() not in _WELL and not _NO_COMPLAINT & set(path[-1:]):
        yield path, value
    elif value is False:
        yield path, "false"


_STATES: Final = lazy_pattern(
    r"(?i:(?:not |un|dis|re)?(?:ok|healthy|ready|connect(?:ed|ing)|available|reachable|running|started)|down|degraded|"
    r"fail(?:ed|ing|ure)?|error|warn(?:ing)?|critical|offline|closed|start(?:ing|up)|stopp(?:ed|ing)|pending|unknown|"
    r"initiali[sz]ing|time(?:d )?out|refused|lost|missing|bootstrap|maintenance|draining|false|no)"
)
_MESSAGES: Final = frozenset(
    {"status", "state", "health", "message", "error", "errors", "reason", "detail", "details", "cause", "description"}
)


def _displayed(path: tuple[str, ...], value: str, show: Callable[[str], str]) -> str:
    if _STATES.fullmatch(value):
        return value
    key = next((name for name in reversed(path) if not name.isdigit()), "").lower()
    shape = harmless.Shape.NAME if key in _MESSAGES else None
    return _short(harmless.shown(shape, " ".join(value.split()), show, names=path)[0])


def _short(text: str) -> str:
    line = " ".join(text.split())
    return line if len(line) <= _LONGEST else f"{line[:_LONGEST]}…"
