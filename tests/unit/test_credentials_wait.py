"""`credentials` waits for a replica that one sample shows as behind, before it refuses a restart."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.session.system_access import PUSH_ONLY
from symphony_doctor.model.action import Refusal
from symphony_doctor.model.cluster import ONE_SAMPLE
from symphony_doctor.testing import healthy
from symphony_doctor.workflows import credentials
from tests.unit.checks.judging import with_streams

REFUSAL = Refusal("no node may restart")


def behind(_node, state):
    replicas = (replace(each, current=False, lag=1) if each.name == "node3" else each for each in state.replicas)
    return replace(state, replicas=tuple(replicas))


class Session:
    """It sees the next of some clusters each time that it waits."""

    access = shells = None
    dialogue = SimpleNamespace(can_ask=False)

    def __init__(self, *clusters):
        self.cluster, *self.later = clusters

    async def wait_for(self, is_reached, _seconds, **_options):
        self.cluster = self.later.pop(0)
        return is_reached(None)


HEALTHY = replace(healthy(), earlier=ONE_SAMPLE)
BEHIND = with_streams(HEALTHY, behind)


@pytest.mark.parametrize(("later", "expected"), [(HEALTHY, PUSH_ONLY), (BEHIND, REFUSAL)])
def test_a_later_sample_decides(later, expected, monkeypatch):
    monkeypatch.setattr(
        credentials, "plan_key", lambda cluster, *_, **_options: REFUSAL if cluster is BEHIND else PUSH_ONLY
    )
    session = Session(BEHIND, later)
    assert asyncio.run(credentials.plan_key_after_catch_up(session)) == expected
    assert session.later == []


def test_another_refusal_comes_at_once(monkeypatch):
    monkeypatch.setattr(credentials, "plan_key", lambda *_, **_options: REFUSAL)
    session = Session(HEALTHY, HEALTHY)
    assert asyncio.run(credentials.plan_key_after_catch_up(session)) == REFUSAL
    assert session.later == [HEALTHY]
