"""A store whose streams were not listed in time, as behind a slow connection, is not a fault."""

from __future__ import annotations

import pytest

from symphony_doctor.api import Missing, Operation, Prediction, Reason, Seen, StreamDirectory
from symphony_doctor.safety.prediction import PredictedLoss
from symphony_doctor.testing import changed, healthy, judge_all


@pytest.mark.parametrize("names", [("node2",), ("node2", "node3"), ("node1", "node2", "node3")])
def test_no_check_and_no_forecast_takes_unlisted_streams_for_a_loss(names: tuple[str, ...]) -> None:
    cluster = healthy()
    for name in names:
        node = cluster.node(name)
        unlisted = tuple(StreamDirectory(account, "", None, None) for account in sorted(node.accounts.get()))
        late = Missing.of(Reason.READ_TIMED_OUT, "storage", "slow")
        cluster = changed(cluster, name, stream_directories=Seen(unlisted, node.stream_directories.where, late))
    assert [code for code, outcome in judge_all(cluster).items() if outcome.findings] == []
    risks = Prediction(cluster).forecast(Operation.RESTART, names[:1]).risks
    assert [each for each in risks if isinstance(each, PredictedLoss)] == []
