"""What once took all memory: each takes a memory that its length alone decides. For time, see benchmarks/limits.py."""

from __future__ import annotations

import pytest

from .bounds import memory
from .readers import QUICK

MAX_MEMORY = 2000
"""Bytes of memory a byte."""

FEW = 15_000
"""Bytes where each allocation is counted: that takes its time."""

LARGE: dict[str, tuple[str, bytes]] = {
    "a long name before many values": ("meta", b'{"name":"a","%s":[%s1]}' % (b"k" * (FEW // 2), b"1," * (FEW // 4))),
    "many values at a depth": ("symphony-config", b'{"a":' * 190 + b"[" + b"0," * (FEW // 2) + b"0]" + b"}" * 190),
}


@pytest.mark.parametrize("case", LARGE)
def test_memory_is_of_the_length(case: str) -> None:
    name, data = LARGE[case]
    assert memory(QUICK[name], data) < MAX_MEMORY * FEW
