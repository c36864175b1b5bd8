"""Static evaluation of nginx variables, for WebSocket handshakes, proxy targets and hash keys.

A value that the configuration does not determine is unknown, and never guessed.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from itertools import product
from typing import Final, TypeAlias

from symphony_doctor.formats.proxies.nginx_tree import Directive

VARIABLE: Final = re.compile(r"\$(?:\{(\w+)\}|(\w+))")

_HANDSHAKE: Final = {"http_upgrade": "websocket", "http_connection": "Upgrade"}
"""The variables of the Upgrade and Connection headers, with the values in a browser's handshake."""

_OF_THE_CLIENT: Final = frozenset(
    {
        "binary_remote_addr", "remote_addr", "realip_remote_addr", "proxy_protocol_addr", "http_x_forwarded_for",
        "http_x_real_ip", "proxy_add_x_forwarded_for", "remote_user", "http_authorization",
        "ssl_client_fingerprint", "ssl_client_s_dn", "ssl_client_serial",
    }
)  # fmt: skip
_OF_THE_CONNECTION: Final = frozenset(
    {
        "connection", "connection_requests", "connection_time", "msec", "pid", "proxy_protocol_port",
        "realip_remote_port", "remote_port", "request_id", "request_length", "request_time", "time_iso8601",
        "time_local",
    }
)  # fmt: skip
_STEADY: Final = frozenset(
    {
        "host", "hostname", "http_host", "http_user_agent", "proxy_host", "scheme", "server_addr", "server_name",
        "server_port", "ssl_preread_server_name", "ssl_server_name",
    }
)  # fmt: skip

_MAX_PATTERN_CHARACTERS: Final = 100
"""Maximum characters of a pattern, and of the text that it is matched against."""

_RISKY_REGEX: Final = re.compile(r"\)[*+{]|(?:[*+}].*){5}|\{[0-9,]{4}|\[\[|--|&&|~~|\|\|", re.DOTALL)
"""Regex constructs that can be very slow, or that Python warns about and reads differently from nginx."""

_OF_GEO: Final = frozenset({"proxy", "proxy_recursive", "ranges", "delete"})
"""Directives of a ``geo`` block that do not define a value."""

_MAX_DEPTH = 5
"""Maximum depth of maps that refer to other maps."""


def names_in(text: str) -> tuple[str, ...]:
    """Return the names of the variables in a text, in order."""
    return tuple(match[1] or match[2] for match in VARIABLE.finditer(text))


def is_of_the_client(key: str) -> bool | None:
    """Tell whether the key of ``hash`` is the same for all connections of a client, as a cookie is.

    Return ``None`` if that is unknown, as for a variable that a map or another module sets.
    """
    names = [name.lower() for name in names_in(key)]
    if any(name in _OF_THE_CONNECTION for name in names):
        return False
    of_client = [name for name in names if name in _OF_THE_CLIENT or name.startswith("cookie_")]
    if of_client and all(name in of_client or name in _STEADY for name in names):
        return True
    return None


Values: TypeAlias = Mapping[str, tuple[str, ...]]
"""The values that a variable can have, by its name; one that is missing may have any."""

_UNEXPANDED: Final = frozenset({"scheme", "request_uri", "uri", "document_uri", "args", "is_args"})
"""Variables that do not select the server, and stay unexpanded."""

_MAX_VALUES: Final = 64


class Maps:
    """The ``map`` blocks of a configuration, and those of ``geo`` and ``split_clients``, which list values as well."""

    def __init__(self, blocks: Iterable[Directive]) -> None:
        """Collect the ``map`` and ``geo`` directives. Ignore those that lack a variable or a block.

        Both have the form ``map SOURCE $variable { KEY VALUE; ... }``, but ``geo`` may omit the source. The options
        in a ``geo`` block, such as ``ranges``, define no value and are left out.
        """
        # for each variable: the text that is looked up, and the entries of its block
        self._maps: dict[str, tuple[str, tuple[Directive, ...]]] = {}
        for block in blocks:
            match block.arguments:
                case (source, variable):
                    pass
                case (variable,):
                    source = "$remote_addr"  # the default of geo
                case _:
                    continue
            if block.block is not None and variable.startswith("$"):
                name = variable.removeprefix("$").strip("{}").lower()
                self._maps[name] = source, _entries_with_value(block.name, block.block)

    def in_handshake(self, text: str, depth: int = 0) -> str | None:
        """Expand the variables in a text for a WebSocket handshake; ``None`` if the result is unknown."""
        values: dict[str, str] = {}
        for name in names_in(text):
            value = self._handshake_value(name.lower(), depth)
            if value is None:
                return None
            values[name] = value
        return VARIABLE.sub(lambda match: values[match[1] or match[2]], text)

    def possible(self, text: str, values: Values, depth: int = 0) -> tuple[str, ...] | None:
        """Return every text that can result from replacing the variables; ``None`` if they are unknown or too many.

        A variable has its ``values`` from ``set``, or else any value that its map lists.

        For example, ``http://$pool/ws`` gives ``http://a/ws`` and ``http://b/ws`` if ``$pool`` can be ``a`` or ``b``.
        ``depth`` counts the maps that have led to this text, because their values can contain variables too.
        """
        beginnings = [""]
        offset = 0
        for match in VARIABLE.finditer(text):
            # a variable is written as ${name} or as $name
            name = (match[1] or match[2]).lower()
            options: tuple[str, ...] | None
            # a variable that does not select the server, such as $request_uri, stays as it is written
            if name in _UNEXPANDED:
                options = (match[0],)
            else:
                options = values.get(name) or self._listed_values(name, values, depth)
            if options is None or len(beginnings) * len(options) > _MAX_VALUES:
                return None
            constant = text[offset : match.start()]
            beginnings = [beginning + constant + option for beginning, option in product(beginnings, options)]
            offset = match.end()
        return tuple(dict.fromkeys(beginning + text[offset:] for beginning in beginnings))

    def _listed_values(self, name: str, values: Values, depth: int) -> tuple[str, ...] | None:
        """Return the non-empty values that the map of a variable lists; ``None`` without any, or if one is unknown.

        An entry of an nginx ``map`` is ``KEY VALUE;``. The variables in a value are replaced as well, with ``values``
        from ``set`` or through further maps. ``depth`` counts those maps, so that a cycle ends.
        """
        if name not in self._maps or depth > _MAX_DEPTH:
            return None
        _, entries = self._maps[name]
        listed: list[str] = []
        for entry in entries:
            if entry.name == "include":
                return None  # the missing file may list further values
            if entry.arguments:
                options = self.possible(entry.arguments[0], values, depth + 1)
                if options is None:
                    return None
                listed += filter(None, options)
        return tuple(dict.fromkeys(listed)) or None

    def _handshake_value(self, name: str, depth: int) -> str | None:
        """Return the value that a variable has during a WebSocket handshake; ``None`` if it is unknown."""
        if name in _HANDSHAKE:
            return _HANDSHAKE[name]
        if name not in self._maps or depth > _MAX_DEPTH:
            return None
        source, entries = self._maps[name]
        source_value = self.in_handshake(source, depth + 1)
        if source_value is None:
            return None
        chosen = _look_up(source_value, entries)
        return None if chosen is None else self.in_handshake(chosen, depth + 1)


def _look_up(source_value: str, entries: Iterable[Directive]) -> str | None:
    """Return the value that a ``map`` gives for a text; ``None`` if one of its patterns cannot be evaluated safely.

    As in nginx, the exact string wins, then the first pattern that matches, then the default.
    """
    default = ""
    value_of_first_match = None
    for entry in entries:
        if len(entry.arguments) != 1:
            continue  # a flag such as hostnames or volatile
        key = entry.name
        value = entry.arguments[0]
        if key == "default":
            default = value
        elif key.startswith("~"):
            pattern = _safe_pattern(key, source_value)
            if pattern is None:
                return None
            if value_of_first_match is None and pattern.search(source_value):
                value_of_first_match = value
        elif _is_exact_match(key, source_value):
            return value
    return default if value_of_first_match is None else value_of_first_match


def _safe_pattern(key: str, text: str) -> re.Pattern[str] | None:
    """Return the regular expression of a map key ``~PATTERN``; ``None`` if it is invalid, or risky for this text."""
    pattern = _compile_key(key)
    return None if len(text) > _MAX_PATTERN_CHARACTERS else pattern


def _is_exact_match(key: str, text: str) -> bool:
    """Tell whether a map key is this text, in any case. A leading backslash only escapes a key such as "default"."""
    return key.removeprefix("\\").lower() == text.lower()


def _entries_with_value(directive_name: str, entries: Iterable[Directive]) -> tuple[Directive, ...]:
    """Return the entries of a ``map`` or ``geo`` block, without the options of ``geo``, such as ``ranges``."""
    return tuple(entry for entry in entries if directive_name != "geo" or entry.name not in _OF_GEO)


def _compile_key(key: str) -> re.Pattern[str] | None:
    """Compile a key ``~PATTERN``, or ``~*PATTERN`` without case; return ``None`` if it is invalid or risky."""
    written = key.lstrip("~").removeprefix("*")
    if len(written) > _MAX_PATTERN_CHARACTERS or _RISKY_REGEX.search(written):
        return None
    flags = re.IGNORECASE if key.startswith("~*") else 0
    try:
        return re.compile(written, flags)
    except (re.error, ArithmeticError):
        return None
