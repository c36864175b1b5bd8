"""The screens of recorded clusters say a thing once, and cut no word in half."""

import re

import pytest

from symphony_doctor.output.reports.text.page import cut
from tests.support.program import call
from tests.support.recordings import recording


def screen_of(name, bundle):
    return call("run", "--bundle", recording(name).bundle(bundle)).stdout


def test_the_related_findings_do_not_repeat_their_cause():
    screen = screen_of("lab/dead-node", "both")
    related = re.search(r"Related: .*(\n    .*)*", screen)[0]
    assert "ERROR  node2 is down" in screen
    assert "is down" not in related
    assert "The UI port of node2 refuses connections" in related


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("the size of pools is unknown", "the size of pools is…"),
        ("the size of pools is not known", "the size of pools is not…"),
        ("in /var/lib/symphony/storage/jetstream", "in /var/lib/symphony/sto…"),
        ("the size is unknown", "the size is unknown"),
    ],
)
def test_a_cut_text_ends_with_a_whole_word_or_a_part_of_a_long_name(text, expected):
    assert cut(text, 25) == expected
