"""The replicas that `fix` may make the leader of a stream."""

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.repairs.actions.streams import move_leader
from symphony_doctor.model.action import Refusal
from symphony_doctor.testing import healthy
from symphony_doctor.testing.parts import USER
from tests.unit.held_streams import NODES, holding, stream


@pytest.mark.parametrize(("lag", "active", "is_refused"), [(2, 0.1, False), (5000, 0.1, True), (2, 30.0, True)])
def test_only_writes_in_flight_excuse_a_replica_that_is_not_current(lag, active, is_refused):
    state = stream("BUSY", NODES, 1, 100)
    followers = tuple(replace(replica, current=False, lag=lag, active=active) for replica in state.replicas)
    cluster = holding(healthy(), replace(state, replicas=followers))

    plan = move_leader.plan({"account": USER, "stream": "BUSY", "leader": followers[0].name}, cluster)

    assert isinstance(plan, Refusal) == is_refused, plan
