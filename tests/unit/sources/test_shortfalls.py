"""What two readings of a busy interest stream prove about its replicas."""

from __future__ import annotations

import pytest

from symphony_doctor.sources.nats.shortfalls import RemovalCounts, shortfalls


def reading(*removed: int, acknowledged: int) -> RemovalCounts:
    return RemovalCounts(dict(zip("ABC", removed, strict=False)), acknowledged)


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        pytest.param(reading(100, 100, 102, acknowledged=100), {"C": 2}, id="two are lost"),
        pytest.param(reading(101, 101, 103, acknowledged=101), {"C": 1}, id="an acknowledgement hides one"),
        pytest.param(reading(100, 100, 102, acknowledged=102), {}, id="the others keep acknowledged messages"),
        pytest.param(reading(102, 102, 102, acknowledged=100), {}, id="no replica has what the consumer counts"),
        pytest.param(reading(acknowledged=100), {}, id="no other replica responds"),
    ],
)
def test_a_replica_lacks_what_a_consumer_needs_and_another_replica_has(
    later: RemovalCounts, expected: dict[str, int]
) -> None:
    assert shortfalls(reading(100, 100, 102, acknowledged=100), later) == expected
