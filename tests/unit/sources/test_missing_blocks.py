"""The listings of message blocks for which a diagnosis compares a large stream."""

import pytest

from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.content.block_files import BlockFile
from symphony_doctor.sources.content.verification import _is_block_missing


@pytest.mark.parametrize(
    ("replicas", "is_missing"),
    [
        pytest.param([(1, 2, 3), (1, 2, 3), (1, 2, 3)], False, id="equal"),
        pytest.param([(1, 2, 3), (2, 3), (1, 2, 3)], True, id="the first"),
        pytest.param([(1, 2, 3), (1, 3), (1, 2, 3)], True, id="one in the middle"),
        pytest.param([(1, 2, 3), (1, 2), (1, 2, 3)], False, id="a replica is behind"),
        pytest.param([(7, 8, 9), (1, 2, 3), (7, 8, 9)], False, id="a refilled replica has other numbers"),
        pytest.param([(1, 2, 3), (2, 3), (2, 3)], False, id="most have removed it"),
    ],
)
def test_a_block_is_missing_if_all_others_have_it_and_a_later_one_is_shared(replicas, is_missing):
    listings = [Seen(tuple(BlockFile(number, 8_000_000) for number in numbers), "msgs") for numbers in replicas]
    assert _is_block_missing(listings) == is_missing
