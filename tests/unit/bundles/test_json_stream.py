"""A document has the same values wherever a block of it ends."""

from __future__ import annotations

import json

import pytest

from symphony_doctor.bundles.json_stream import JsonStream


@pytest.mark.parametrize("value", ["0.25", "-12.5", "1e-05", "2.5E+20", "1e5", "1234", "true", "null", r'"ä\u00e4"'])
def test_a_value_that_the_end_of_a_block_cuts(value: str) -> None:
    document = f'{{"one":{value},"other":{value}}}'.encode()
    for at in range(1, len(document)):
        blocks = iter((document[:at], document[at:], b""))
        stream = JsonStream(lambda _, blocks=blocks: next(blocks))
        assert {name: stream.value() for name in stream.fields()} == json.loads(document), at
        stream.end()
