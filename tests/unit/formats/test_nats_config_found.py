"""What comparing the reader with nats-server 2.15.1 on files made by chance has found; the server said so of each."""

from __future__ import annotations

import pytest

from symphony_doctor.formats.nats.config import Array, Map, Scalar, Unknown, Value, parse
from symphony_doctor.formats.position import FormatError

FILES = {"inc.conf": b"i: 1\n", "sub/deep.conf": b"include ../inc.conf\n"}
ENVIRONMENT = {"MORE": "1\nother: 2", "EMPTY": "", "CYCLE": "[$CYCLE]", "INNER": "[$EMPTY, $MORE]"}
FLOAT_TOO_LARGE = b"a: " + b"9" * 400 + b".5"

ACCEPTED: tuple[tuple[bytes, object], ...] = (
    (b"a [1k2]", {"a": ["1k2"]}),
    (b"a: 1k2", {"a": "1k2"}),
    (b"a: -5mx", {"a": "-5mx"}),
    (b"a [-64e]", {"a": ["-64e"]}),
    (b"a: 10E", {"a": -8446744073709551616}),
    (b"a: -9223372036854775808", {"a": -(2**63)}),
    (b"a: 0000000000000000000000001", {"a": 1}),
    (b"a: -1.5.6", {"a": "-1.5.6"}),
    (b'a: "\\xc3\\xa9\\xff"', {"a": "é\ufffd"}),
    (b"a: \xe2\x82", {"a": "\ufffd\ufffd"}),
    (b"a\x1cb: 1", {"a\x1cb": 1}),
    (b"a:\xc2\xa01", {"a": "\xa01"}),
    (b"a\xc2\xa01", {"a": 1}),
    (b"m { a: 1 / b: 2 }", {"m": {"a": 1, "b": 2}}),
    (b"m { /a: 1\n }", {"m": {"a": 1}}),
    (b"m { / /\n: 1\n }", {"m": {" /": 1}}),
    (b"a: 1 /", {"a": 1}),
    (b"a: (\nb\n)", {"a": "\nb\n)"}),
    (b"a: (\nb\n)\n", {"a": "\nb\n"}),
    (b"include /inc.conf", {"i": 1}),
    (b"include nosub/../inc.conf", {"i": 1}),
    (b"include sub/deep.conf", {"i": 1}),
    (b"a: $MORE", {"a": 1}),
    (b"a: $EMPTY", {"a": ""}),
    (b"a: $INNER", {"a": ["", 1]}),
    (b"{ a: 1 } b: 2", {"a": 1, "b": 2}),
    (b"{ a: 1 / }", {"a": 1}),
    (b"{ { a: 1 }, b: 2 }", {"a": 1, "b": 2}),
    (b"{ { a: 1 } # c\n b: 2 }", {"a": 1, "b": 2}),
    (b"{ a: 1\n", {"a": 1}),
    (b'"}"', {}),
)

REFUSED = (
    b"a: 9223372036854775808",
    FLOAT_TOO_LARGE,
    b"a: \xd9\xa4",
    b"a: 1\xd9\xa4",
    b"a [/b]",
    b"/a: 1",
    b"/\n}",
    b"\x1c",
    b"include \xc2\xa0inc.conf",
    b"a: $CYCLE",
    b"a: [$CYCLE]",
    b"{ { a: 1 } b: 2 }",
    b"{ a: 1",
    b"a: '",
)

REFUSED_ON_PURPOSE = (
    b"a { b: }",
    b"a: 1kbb",
    b'a: [1, "',
    b'"',
    b"a: 0000-01-01T00:00:00Z",
    b"a: 1\0\nb: 2",
)
"""The server takes these; docs/limits.md says why the doctor does not."""


def read(data: bytes) -> object:
    def read_include(path: str) -> bytes:
        if path not in FILES:
            raise FileNotFoundError(path)
        return FILES[path]

    return plain(parse(data, "main.conf", read_include=read_include, environment=ENVIRONMENT))


def plain(value: Value) -> object:
    match value:
        case Map():
            return {entry.key: plain(entry.value) for entry in value.entries}
        case Array():
            return [plain(item) for item in value.items]
        case Scalar():
            return value.value
        case Unknown():
            raise AssertionError(value)


@pytest.mark.parametrize(("data", "expected"), ACCEPTED, ids=repr)
def test_accepted_with_the_servers_values(data: bytes, expected: object) -> None:
    assert read(data) == expected


@pytest.mark.parametrize("data", [*REFUSED, *REFUSED_ON_PURPOSE], ids=lambda data: repr(data[:30]))
def test_refused_with_a_place(data: bytes) -> None:
    with pytest.raises(FormatError, match=r"^main\.conf:[0-9]+:[0-9]+: expected "):
        read(data)
