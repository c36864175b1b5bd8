"""Detection of nginx settings that break WebSocket handshakes: HTTP version, Upgrade and Connection headers.

Both are hop-by-hop headers that nginx drops unless it is told to send them. ``proxy_set_header`` lines are
inherited from the outer block only by a block that has none of its own: one line in a location is enough
to lose all that stand in its server.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.formats.position import FormatError
from symphony_doctor.formats.proxies.nginx_tree import Directive, place_of
from symphony_doctor.formats.proxies.nginx_variables import Maps
from symphony_doctor.formats.secrets.harmless import Unlisted
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.load_balancer import HandshakeBlocker
from symphony_doctor.model.words import plural

VERSION: Final = "proxy_http_version 1.1"
UPGRADE: Final = "proxy_set_header Upgrade $http_upgrade"
CONNECTION: Final = 'proxy_set_header Connection "upgrade"'
EMPTY: Final = '""'


class HandshakeSettings(Struct, frozen=True):
    """The handshake settings of a block: HTTP version, headers by lower-case name, and shadowed outer headers."""

    version: Directive | None = None
    headers: Mapping[str, Directive] = field(default_factory=dict)
    shadowed: Mapping[str, Directive] = field(default_factory=dict)
    missing: Directive | None = None
    """an include whose file is missing: it may set any of them"""

    def within(self, block: Iterable[Directive]) -> HandshakeSettings:
        """Return the settings in effect in a nested block. Raises ``FormatError``."""
        headers: dict[str, Directive] = {}
        level = self
        for directive in block:
            if directive.name == "proxy_http_version":
                level = replace(level, version=_require_arguments(directive, 1))
            elif directive.name == "include":
                # an include that is still in the tree names a missing file, which may set anything
                level = replace(level, missing=directive)
            elif directive.name == "proxy_set_header":
                name, _ = _require_arguments(directive, 2).arguments
                headers.setdefault(name.lower(), directive)
        if not headers:
            return level
        # one proxy_set_header in a block replaces all those of the outer blocks
        return replace(level, headers=headers, shadowed={**self.shadowed, **self.headers})


def handshake_blockers(
    level: HandshakeSettings, where: str, maps: Maps, redact: Callable[[str], str]
) -> Evidence[tuple[HandshakeBlocker, ...]]:
    """Return the settings that stop the ``proxy_pass`` at ``where`` from forwarding a WebSocket handshake.

    A handshake needs HTTP/1.1 and the headers Upgrade and Connection, which nginx drops by default. The result is
    unknown if a missing include may correct the faults, or if there are none but the value of a header is unknown.

    ``level`` has the settings in effect at that place, and ``maps`` resolves the variables of nginx's ``map`` blocks.
    ``redact`` masks secrets in the texts that are quoted.
    """
    blockers = list(_version_blockers(level.version, where, redact))
    undecided: Missing | None = None
    for name, expected, is_valid in (("upgrade", UPGRADE, _is_websocket), ("connection", CONNECTION, _asks_upgrade)):
        header = level.headers.get(name)
        if header is None:
            blockers.append(HandshakeBlocker(where, expected, _why_absent(name, level)))
            continue
        written_name, written_value = header.arguments
        # the value that the header gets during a handshake; None if it is unknown
        value = maps.in_handshake(written_value)
        shown_value = redact(header_value(written_value)) or EMPTY
        shown = f"proxy_set_header {written_name} {shown_value}"
        if value is None:
            why = f"{shown}: the configuration alone does not show its value in a handshake"
            undecided = Missing.of(Reason.UNREADABLE, header.where, why)
        elif not is_valid(value):
            blockers.append(HandshakeBlocker(header.where, expected, shown))
    missing_include = level.missing
    if blockers and missing_include is not None:
        why = f"the file {redact(missing_include.arguments[0])} is missing, which may set headers"
        return Missing.of(Reason.UNREADABLE, missing_include.where, why)
    if undecided is not None and not blockers:
        return undecided
    return Seen(tuple(blockers), where)


def _version_blockers(
    version: Directive | None, where: str, redact: Callable[[str], str]
) -> Iterator[HandshakeBlocker]:
    """Yield a blocker unless ``proxy_http_version`` is set to 1.1."""
    if version is None:
        yield HandshakeBlocker(where, VERSION, "not set: HTTP/1.0 before nginx 1.29.7")
    elif version.arguments[0] != "1.1":
        shown = redact(header_value(version.arguments[0]))
        yield HandshakeBlocker(version.where, VERSION, f"proxy_http_version {shown}")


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


def _why_absent(name: str, level: HandshakeSettings) -> str:
    if name in level.shadowed:
        return f"not set: the headers of this block replace the one at {level.shadowed[name].where}"
    return "not set"


def _require_arguments(directive: Directive, count: int) -> Directive:
    if len(directive.arguments) != count:
        expected = f"{directive.name} with {plural(count, 'argument')}"
        raise FormatError(place_of(directive), expected, str(len(directive.arguments)))
    return directive
