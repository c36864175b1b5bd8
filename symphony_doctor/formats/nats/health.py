"""Parser of an instance's health endpoint: JSON whose field names are not public.

It collects the readable leaves that do not indicate health. A value is shown if it names a state, or if its key marks
it as a message. Other values are masked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from symphony_doctor.formats.json_places import json_or_none
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets import harmless

MAX_COMPLAINTS: Final = 8
_MAX_CHARACTERS: Final = 120
_MAX_LEVELS: Final = 6
_HEALTHY_VALUES: Final = frozenset(
    {"", "ok", "healthy", "up", "ready", "connected", "running", "pass", "passing", "true"}
)
_INFORMATIVE_KEYS: Final = frozenset({"version", "timestamp", "time", "uptime", "name", "product", "build", "commit"})


def complaints(body: bytes, show: Callable[[str], str]) -> tuple[str, ...]:
    """Return ``path: value`` for a few of the leaves that do not indicate health.

    ``show`` masks a secret. Never raises: invalid JSON gives an empty result.
    """
    # the deepest leaves describe single components, which is more useful than the overall status
    leaves = sorted(_unhealthy_leaves(json_or_none(body), (), 0), key=lambda leaf: -len(leaf.path))
    lines = []
    for path, value in leaves[:MAX_COMPLAINTS]:
        shown_path = _shorten(secret_values.mask(".".join(path), show))
        lines.append(f"{shown_path}: {_shown_value(path, value, show)}")
    return tuple(lines)


class _Leaf(NamedTuple):
    path: tuple[str, ...]
    value: str


def _unhealthy_leaves(value: object, path: tuple[str, ...], level: int) -> Iterator[_Leaf]:
    """Yield each ``false`` in a JSON value, and each text that is neither a word for health nor mere information."""
    if level > _MAX_LEVELS:
        return
    if isinstance(value, dict):
        for key, part in value.items():
            yield from _unhealthy_leaves(part, (*path, str(key)), level + 1)
    elif isinstance(value, list):
        for index, part in enumerate(value):
            yield from _unhealthy_leaves(part, (*path, str(index)), level + 1)
    elif isinstance(value, str) and not _is_harmless_text(value, path):
        yield _Leaf(path, value)
    elif value is False:
        yield _Leaf(path, "false")


def _is_harmless_text(text: str, path: tuple[str, ...]) -> bool:
    """Tell whether a text in a health response says "healthy", or is under a key that only gives information."""
    is_information = bool(path) and path[-1] in _INFORMATIVE_KEYS
    return text.strip().lower() in _HEALTHY_VALUES or is_information


_STATES: Final = lazy_pattern(
    r"(?i:(?:not |un|dis|re)?(?:ok|healthy|ready|connect(?:ed|ing)|available|reachable|running|started)|down|degraded|"
    r"fail(?:ed|ing|ure)?|error|warn(?:ing)?|critical|offline|closed|start(?:ing|up)|stopp(?:ed|ing)|pending|unknown|"
    r"initiali[sz]ing|time(?:d )?out|refused|lost|missing|bootstrap|maintenance|draining|false|no)"
)
_MESSAGE_KEYS: Final = frozenset(
    {"status", "state", "health", "message", "error", "errors", "reason", "detail", "details", "cause", "description"}
)


def _shown_value(path: tuple[str, ...], value: str, show: Callable[[str], str]) -> str:
    """Return a value for display: a state as it is, a message without its secrets, and anything else masked."""
    if _STATES.fullmatch(value):
        return value
    innermost_key = next((name for name in reversed(path) if not name.isdigit()), "").lower()
    shape = harmless.Shape.NAME if innermost_key in _MESSAGE_KEYS else None
    text, _ = harmless.shown(shape, " ".join(value.split()), show, names=path)
    return _shorten(text)


def _shorten(text: str) -> str:
    line = " ".join(text.split())
    return line if len(line) <= _MAX_CHARACTERS else f"{line[:_MAX_CHARACTERS]}…"
