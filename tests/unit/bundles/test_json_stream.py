"""A document has the same values wherever a block of it ends."""

from __future__ import annotations

import json
from collections.abc import Iterable

import pytest

from symphony_doctor.sources.bundles.json_stream import JsonStream, PieceError


@pytest.mark.parametrize("value", ["0.25", "-12.5", "1e-05", "2.5E+20", "1e5", "1234", "true", "null", r'"ä\u00e4"'])
def test_a_value_that_the_end_of_a_block_cuts(value: str) -> None:
    document = f'{{"one":{value},"other":{value}}}'.encode()
    for at in range(1, len(document)):
        blocks = iter((document[:at], document[at:], b""))
        stream = JsonStream(lambda _, blocks=blocks: next(blocks))
        assert {name: stream.value() for name in stream.fields()} == json.loads(document), at
        stream.end()


def read_list(stream: JsonStream, items: Iterable[str]) -> tuple[str, ...]:
    found: list[str] = []
    for each in items:
        stream.add(found, each)
    return stream.once(found)


def test_equal_lists_count_once() -> None:
    stream = JsonStream(lambda _: b"", limits={"str": 5})
    first = read_list(stream, "cadb")
    assert read_list(stream, "cadb") is first


def test_equal_sorted_lists_count_once_in_any_order_of_their_items() -> None:
    stream = JsonStream(lambda _: b"", limits={"str": 5})
    first = read_list(stream, "abcd")
    found = []
    for each in "dcba":
        stream.add(found, each, order=str)
    assert stream.once(sorted(found)) is first


def test_a_longer_list_of_the_same_items_is_refused() -> None:
    stream = JsonStream(lambda _: b"", limits={"str": 5})
    read_list(stream, "abcd")
    found = []
    for each in "aaaa":
        stream.add(found, each, order=str)
    with pytest.raises(PieceError, match="more than 5 of str"):
        stream.add(found, "a", order=str)


def test_another_list_is_refused_at_its_first_item_beyond_the_limit() -> None:
    stream = JsonStream(lambda _: b"", limits={"str": 5})
    other = iter("wxyz")
    read_list(stream, "abcd")
    with pytest.raises(PieceError, match="more than 5 of str"):
        read_list(stream, other)
    assert list(other) == ["y", "z"]
