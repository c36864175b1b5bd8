"""Removes the wrapper of a structured logger from a line: key-value pairs, JSON, or Go's default logger.

Symphony passes the lines of its embedded server through its own logger, which quotes them and adds fields. The result
has the form of nats-server's own lines, ``[ERR] message``, so that each pattern is written for one form only.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from symphony_doctor.formats.json_places import json_or_none
from symphony_doctor.formats.patterns import lazy_pattern

TIME_KEYS: Final = ("__REALTIME_TIMESTAMP", "time", "timestamp", "@timestamp", "ts", "t", "date")

_LEVEL_KEYS: Final = ("level", "lvl")
_ERROR_KEYS: Final = ("error", "err")
_WRAPPER_KEYS: Final = frozenset({"msg", *TIME_KEYS, *_LEVEL_KEYS, *_ERROR_KEYS})
_OF_SERVER: Final = ("component", "nats")
_TAGS: Final = {
    "trace": "TRC",
    "debug": "DBG",
    "info": "INF",
    "notice": "INF",
    "warn": "WRN",
    "warning": "WRN",
    "error": "ERR",
    "fatal": "FTL",
    "panic": "FTL",
}

_RUNTIME_PREFIX: Final = lazy_pattern(r"\d{4}-\d\d-\d\dT[\d:.,+Z-]{8,30} (?:std(?:out|err) [FP] )?")
"""The line prefix of `docker logs --timestamps` and of the container runtimes of Kubernetes."""
_DEFAULT_LOGGER: Final = lazy_pattern(r"\d{4}/\d\d/\d\d [\d:.]{8,18} (DEBUG|INFO|WARN|ERROR)(?:[+-]\d{1,3})? ")
_PAIR: Final = lazy_pattern(r'([\w.@-]{1,100})=(?:"((?:[^"\\]|\\.)*+)(?:"|\\?$)|([^\s"]*+))(?: +|$)')
"""A value may lack its closing quote, because long lines are truncated."""
_FIRST_PAIR: Final = lazy_pattern(r" (?=[\w.@-]{1,100}=)")
_ESCAPE: Final = lazy_pattern(r"\\(?:x([0-9a-f]{2})|u([0-9a-f]{4})|(.))")
_CONTROLS: Final = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
_NEEDS_QUOTES: Final = lazy_pattern(r'[\s"]')
_OWN_TAG: Final = lazy_pattern(r"(?:\[\d{1,7}\] )?(?:[\d/]{10} [\d:.]{8,18} )?\[(?:TRC|DBG|INF|WRN|ERR|FTL)\] ")


def unwrap(text: str) -> str:
    """Return the message of a line without its wrapper. A line without a known wrapper is returned unchanged."""
    prefix = _RUNTIME_PREFIX.match(text)
    line = text[prefix.end() :] if prefix else text
    if line.startswith("{"):
        fields = json_or_none(line)
    elif start := _DEFAULT_LOGGER.match(line):
        fields = {"level": start[1], **_message_and_pairs(line[start.end() :])}
    else:
        fields = _read_pairs(line) if "msg=" in line else None
    if not isinstance(fields, dict) or not isinstance(fields.get("msg"), str):
        return text
    return join_fields(fields)


def join_fields(fields: Mapping[str, object]) -> str:
    """Return the fields of a logger as one message: its level, ``msg``, the other fields, and at last its error.

    For example, ``{"level": "warn", "msg": "Slow", "peer": "n2", "error": "EOF"}`` gives ``[WRN] Slow peer=n2, error:
    EOF``.
    """
    message = str(fields["msg"]).rstrip("\r\n")
    level, *_ = re.split(r"[+-]", _first_text(fields, _LEVEL_KEYS))  # Go has levels such as WARN+2
    tag = _TAGS.get(level.lower())
    # a message of nats-server can already begin with a tag such as [WRN]
    if tag and not _OWN_TAG.match(message):
        message = f"[{tag}] {message}"
    parts = [message]
    for key, value in fields.items():
        # omit the message, time, level and error, and the field component=nats
        belongs_to_wrapper = key in _WRAPPER_KEYS or (key, value) == _OF_SERVER
        if not belongs_to_wrapper and isinstance(value, str | int):
            parts.append(f"{key}={_quoted(str(value))}")
    error = _first_text(fields, _ERROR_KEYS)
    # Go prints "<nil>" for no error
    ending = "" if error in {"", "<nil>"} else f", error: {error}"
    return " ".join(parts) + ending


def _first_text(fields: Mapping[str, object], keys: tuple[str, ...]) -> str:
    for key in keys:
        if isinstance(value := fields.get(key), str):
            return value
    return ""


def _message_and_pairs(text: str) -> dict[str, str]:
    """Split a line of Go's default logger, which does not quote the message before its pairs."""
    server_suffix = f" {'='.join(_OF_SERVER)}"
    if text.endswith(server_suffix):
        # a line of the embedded server has no other pairs, whatever its message contains
        return {"msg": text.removesuffix(server_suffix)}
    first_pair = _FIRST_PAIR.search(text)
    pairs = _read_pairs(text[first_pair.end() :]) if first_pair else None
    if first_pair is None or pairs is None:
        return {"msg": text}
    pairs.pop("level", None)
    return {**pairs, "msg": text[: first_pair.start()]}


def _read_pairs(text: str) -> dict[str, str] | None:
    """Return the values of ``key=value key="quoted value"``; ``None`` if the text contains anything else."""
    pairs: dict[str, str] = {}
    position = 0
    while position < len(text):
        pair = _PAIR.match(text, position)
        if pair is None:
            return None
        key, quoted, bare = pair.groups()
        pairs.setdefault(key, bare if quoted is None else _ESCAPE.sub(_unescape, quoted))
        position = pair.end()
    return pairs


def _unescape(escape: re.Match[str]) -> str:
    if number := escape[1] or escape[2]:
        return chr(int(number, 16))
    return _CONTROLS.get(escape[3], escape[3])


def _quoted(value: str) -> str:
    """Keep a value with spaces in quotes, so that the search for secrets finds its end."""
    if not _NEEDS_QUOTES.search(value):
        return value
    escaped = value.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
