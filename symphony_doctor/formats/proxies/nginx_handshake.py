"""Detection of nginx settings that break WebSocket handshakes: HTTP version, Upgrade and Connection headers.

Both are hop-by-hop headers that nginx drops unless it is told to send them. ``proxy_set_header`` lines are
inherited from the outer block only by a block that has none of its own: one line in a location is enough
to lose all that stand in its server.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.formats.position import FormatError
from symphony_doctor.formats.proxies.nginx_tree import Directive, place_of
from symphony_doctor.formats.proxies.nginx_variables import Maps
from symphony_doctor.formats.secrets.harmless import Unlisted
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.load_balancer import Obstacle
from symphony_doctor.model.words import plural

VERSION: Final = "proxy_http_version 1.1"
UPGRADE: Final = "proxy_set_header Upgrade $http_upgrade"
CONNECTION: Final = 'proxy_set_header Connection "upgrade"'
EMPTY: Final = '""'


class Level(Struct, frozen=True):
    """The handshake settings of a block: HTTP version, headers by lower-case name, and shadowed outer headers."""

    version: Directive | None = None
    headers: Mapping[str, Directive] = field(default_factory=dict)
    shadowed: Mapping[str, Directive] = field(default_factory=dict)
    missing: Directive | None = None
    """an include whose file is missing: it may set any of them"""

    def within(self, block: Iterable[Directive]) -> Level:
        """Return the settings in effect in a nested block. Raises ``FormatError``."""
        own: dict[str, Directive] = {}
        level = self
        for each in block:
            if each.name == "proxy_http_version":
                level = replace(level, version=_taking(each, 1))
            elif each.name == "include":
                level = replace(level, missing=each)
            elif each.name == "proxy_set_header":
                own.setdefault(_taking(each, 2).arguments[0].lower(), each)
        return replace(level, headers=own, shadowed={**self.shadowed, **self.headers}) if own else level


def obstacles(level: Level, where: str, maps: Maps, show: Callable[[str], str]) -> Evidence[tuple[Obstacle, ...]]:
    """Return the settings that stop the ``proxy_pass`` at ``where`` from forwarding a handshake."""
    found: list[Obstacle] = []
    undecided: Missing | None = None
    version = level.version
    if version is None:
        found.append(Obstacle(where, VERSION, "not set: HTTP/1.0 before nginx 1.29.7"))
    elif version.arguments[0] != "1.1":
        found.append(Obstacle(version.where, VERSION, f"proxy_http_version {show(header_value(version.arguments[0]))}"))
    for name, line, passes in (("upgrade", UPGRADE, _is_websocket), ("connection", CONNECTION, _asks_upgrade)):
        header = level.headers.get(name)
        if header is None:
            found.append(Obstacle(where, line, _absent(name, level)))
            continue
        value = maps.in_handshake(header.arguments[1])
        shown = f"proxy_set_header {header.arguments[0]} {show(header_value(header.arguments[1])) or EMPTY}"
        if value is None:
            why = f"{shown}: the configuration alone does not show its value in a handshake"
            undecided = Missing.of(Reason.UNREADABLE, header.where, why)
        elif not passes(value):
            found.append(Obstacle(header.where, line, shown))
    if found and level.missing is not None:
        why = f"the file {show(level.missing.arguments[0])} is missing, which may set headers"
        return Missing.of(Reason.UNREADABLE, level.missing.where, why)
    return undecided if undecided is not None and not found else Seen(tuple(found), where)


_HEADER_VALUE: Final = re.compile(
    r"(?i:(?:upgrade|websocket|close|keep-alive|te|h2c?|http/\d\.\d|\d(?:\.\d)?"
    r"|\$\w+|\$\{\w+\}|%\[[\w.,()-]*\]|[ ,;]+)*)"
)


def header_value(value: str) -> str:
    """Return the value of a handshake header. Mark an unusual one for masking, because it may be a secret."""
    return value if _HEADER_VALUE.fullmatch(value) else Unlisted(value)


def _is_websocket(value: str) -> bool:
    return value.lower() == "websocket"


def _asks_upgrade(value: str) -> bool:
    return "upgrade" in (word.strip().lower() for word in value.split(","))


def _absent(name: str, level: Level) -> str:
    if name in level.shadowed:
        return f"not set: the headers of this block replace the one at {level.shadowed[name].where}"
    return "not set"


def _taking(directive: Directive, count: int) -> Directive:
    if len(directive.arguments) != count:
        expected = f"{directive.name} with {plural(count, 'argument')}"
        raise FormatError(place_of(directive), expected, str(len(directive.arguments)))
    return directive
