"""The audit accepts a few acknowledged messages that a replica of a queue has kept, and no other difference."""

from __future__ import annotations

import pytest

from tests.untidy.audit import replicas_agree
from tests.untidy.record import ConsumerRecord, Message, StreamRecord

pytestmark = pytest.mark.quick


def _twenty_messages_of_which_ten_are_consumed(retention):
    messages = [Message("jobs", str(sequence).encode(), sequence) for sequence in range(1, 21)]
    worker = ConsumerRecord(attempted=set(range(3, 13)))
    return StreamRecord({"retention": retention}, messages, consumers={"worker": worker})


@pytest.mark.parametrize(
    ("retention", "states", "agree"),
    [
        pytest.param("workqueue", [(10, 20), (10, 20), (10, 20)], True, id="equal"),
        pytest.param("workqueue", [(10, 20), (11, 20), (10, 20)], True, id="one dropped deletion"),
        pytest.param("interest", [(10, 20), (13, 20), (11, 20)], True, id="three dropped deletions"),
        pytest.param("workqueue", [(10, 20), (14, 20), (10, 20)], False, id="more than a stop explains"),
        pytest.param("workqueue", [(10, 20), (9, 20), (10, 20)], False, id="one replica lacks a job"),
        pytest.param("workqueue", [(9, 20), (10, 20), (9, 20)], False, id="two replicas lack a job"),
        pytest.param("workqueue", [(10, 20), (11, 21), (10, 20)], False, id="another last sequence"),
        pytest.param("limits", [(20, 20), (21, 20), (20, 20)], False, id="not a queue"),
    ],
)
def test_replicas_may_differ_only_in_a_few_consumed_messages(retention, states, agree):
    assert replicas_agree(_twenty_messages_of_which_ten_are_consumed(retention), states) == agree
