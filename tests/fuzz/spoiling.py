"""Files and answers that were sound, spoilt by chance: bytes, lines, and JSON of right form and wrong shape."""

from __future__ import annotations

import base64
import json
import re
from random import Random
from typing import Any, Final

_BYTES: Final = (
    b"\0", b"\xff", b"\xc3", b"\xed\xa0\x80", b"\xef\xbb\xbf", b"\r", b"\n", b"\\", b"'", b'"', b"{", b"}", b"[", b"]",
    b"(", b")", b",", b";", b":", b"=", b"#", b"/", b"$", b"${", b"%", b"%%", b" ", b"\t", b"-", b".", b"0", b"9" * 30,
    b"<<", b"&a", b"*a", b"!!", b"!!int ", b"!!float ", b"!!timestamp ", b"!!binary ", b"- ", b"? ", b"|", b"> ", b"~",
    b"@", b"://", b"\x1b[31m", b"\xe2\x80\xae", b"\xe2\x80\xa8", b"\x85", b"eyJ", b"null", b"\xd9\xa4", b"\xc2\xb2",
)  # fmt: skip

WRONG: Final = (
    "null", "true", "false", "0", "-1", "1", "1.5", "-0.0", "1e400", "-1e400", "NaN", "Infinity", "-Infinity",
    "9223372036854775807", "9223372036854775808", "-9223372036854775809", "18446744073709551616", "1" + "0" * 400,
    "1" * 5000, '""', '" "', '"x"', '"0"', '"1e9"', '"\\ud800"', '"\\udc00x"', '"\\u0000"', '"\\u001b[2J"',
    '"\\u202e"', '"a\\nb"', '"../../etc/passwd"', '"/"', '"a/b"', '"[::1]:4222"', '"host:99999"', '"host:x"',
    '"nats://u:p@h:1"', '"[::1"', '"\\u0664"', "[]", "[[]]", "[null]", "[0]", '["x"]', '["x","x"]', "{}",
    '{"":0}', '{"a":{}}', '{"name":null}', '{"name":5}', "[{}]", '[{"name":"x"}]', '[{"name":"x"},{"name":"x"}]',
    "[" * 1500 + "]" * 1500, '{"a":' * 300 + "0" + "}" * 300, "[" + "0," * 9999 + "0]", '"' + "x" * 70000 + '"',
    '"0001-01-01T00:00:00Z"', '"0001-01-01T00:00:00"', '"9999-12-31T23:59:59"', '"9999-12-31T23:59:59-14:00"',
    '"0001-01-01T00:00:00+14:00"', '"2026-02-30T00:00:00Z"', '"1969-12-31T23:59:59"', '"2026-11-26"', "1e18", "1e308",
)  # fmt: skip
"""JSON that stands where something else is expected."""

_TOKEN: Final = re.compile(rb"eyJ[\w-]+\.(eyJ[\w-]+)\.[\w-]+")
_MARK: Final = "~wrong~"


_MAX_BYTES: Final = 400_000
"""Bytes: what grows beyond that is left as it was."""


def spoil(random: Random, data: bytes) -> bytes:
    """Change a file or an answer in one to four places, in whatever way it can be changed."""
    for _ in range(random.choice((1, 1, 2, 4))):
        ways = [_bytes, _lines]
        if data[:1] in {b"{", b"["}:
            ways = [_json, _json, _json, _bytes]
        if _TOKEN.search(data):
            ways.append(_claims)
        spoilt = random.choice(ways)(random, data)
        data = spoilt if len(spoilt) <= _MAX_BYTES else data
    return data


def _bytes(random: Random, data: bytes) -> bytes:
    at = random.randrange(len(data) + 1)
    other = random.randrange(len(data) + 1)
    until = min(len(data), at + random.choice((1, 1, 2, 5, 20, 200)))
    return random.choice(
        (
            data[:at] + random.choice(_BYTES) + data[at:],
            data[:at] + random.choice(_BYTES) + data[until:],
            data[:at] + random.choice(_BYTES) * 300 + data[at:],
            data[:at] + data[until:],
            data[:at] + data[other : other + 60] + data[at:],
            data[:at],
        )
    )


def _lines(random: Random, data: bytes) -> bytes:
    lines = data.split(b"\n")
    at = random.randrange(len(lines))
    other = random.randrange(len(lines))
    kind = random.randrange(5)
    if kind == 0:
        lines.insert(other, lines[at])
    elif kind == 1:
        del lines[at]
    elif kind == 2:
        lines[at] = lines[at].lstrip() if lines[at][:1].isspace() else b"  " + lines[at]
    elif kind == 3:
        lines[at], lines[other] = lines[other], lines[at]
    else:
        words = lines[at].split(b" ")
        words[random.randrange(len(words))] = random.choice(lines[other].split(b" "))
        lines[at] = b" ".join(words)
    return b"\n".join(lines)


def _json(random: Random, data: bytes) -> bytes:
    """Put something of a wrong shape into a document, take something out, or say it twice."""
    try:
        return _reshaped(random, json.loads(data))
    except (ValueError, RecursionError):
        return _bytes(random, data)


def _reshaped(random: Random, document: Any) -> bytes:
    places = list(_places(document))
    if not places:
        return random.choice(WRONG).encode()
    within, key = _found(document, random.choice(places))
    wrong = random.choice(WRONG)
    kind = random.randrange(10)
    if kind == 0:
        del within[key]
    elif kind == 1 and isinstance(within, dict):
        within[f"{_MARK}{key}"] = within[key]
    elif kind == 2 and isinstance(within, list):
        within *= random.choice((2, 300))
    else:
        if kind == 3:
            other, name = _found(document, random.choice(places))
            wrong = json.dumps(other[name])
        within[key] = _MARK
    text = json.dumps(document, separators=(",", ":"))
    # a key that is marked is one that stands there twice
    return text.replace(f'"{_MARK}"', wrong).replace(_MARK, "").encode()


def _claims(random: Random, data: bytes) -> bytes:
    """Change what a JWT claims; its signature is then another's."""
    found = random.choice(list(_TOKEN.finditer(data)))
    # it may have been cut before: one character more than whole bytes is no base64
    claims = found[1][:-1] if len(found[1]) % 4 == 1 else found[1]
    spoilt = _json(random, base64.urlsafe_b64decode(claims + b"=" * (-len(claims) % 4)))
    written = base64.urlsafe_b64encode(spoilt).rstrip(b"=")
    return data[: found.start(1)] + written + data[found.end(1) :]


def _places(value: Any, path: tuple[Any, ...] = ()) -> Any:
    members = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    if len(path) < 60:
        for key, inner in members:
            yield (*path, key)
            yield from _places(inner, (*path, key))


def _found(document: Any, path: tuple[Any, ...]) -> tuple[Any, Any]:
    for key in path[:-1]:
        document = document[key]
    return document, path[-1]
