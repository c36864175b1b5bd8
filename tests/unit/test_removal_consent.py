"""`remove-node` stops for a risk that has appeared since its confirmation, or since an interrupted call."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from symphony_doctor.model.action import RepairRefused
from symphony_doctor.safety.gate import Consent
from symphony_doctor.testing import healthy
from symphony_doctor.workflows import remove_node
from tests.support.sessions import NO_FINDINGS, FakeSession


def removal_of_node3(folder, *confirmed):
    diagnosis = (NO_FINDINGS, healthy())
    session = FakeSession(folder, diagnosis, lambda: diagnosis)
    session.options = replace(session.options, confirmed=frozenset(confirmed))
    return remove_node.NodeRemoval("node3", session, Consent())


def plan(*lost, doubts=()):
    return SimpleNamespace(lost=lost, doubts=doubts)


@pytest.mark.parametrize(
    ("confirmed", "later", "stops"),
    [
        (plan(), plan(), False),
        (plan(), plan(doubts=("unread",)), True),
        (plan("ORDERS"), plan("ORDERS"), False),
        (plan("ORDERS"), plan("ORDERS", "JOBS"), True),
        (plan("ORDERS"), plan("ORDERS", doubts=("unread",)), True),
        (plan(doubts=("unread",)), plan(doubts=("unread",)), False),
    ],
)
def test_a_confirmation_covers_only_the_risks_of_its_plan(tmp_path, confirmed, later, stops):
    removal = removal_of_node3(tmp_path, "node3")
    removal._confirm_losses(confirmed)
    assert removal._has_unaccepted_loss(later) is stops


def continued_removal(folder, monkeypatch, durable_names):
    """Return a removal whose earlier call has recorded the consumer "old". A client has created "new" since."""
    monkeypatch.setattr(remove_node, "deleted_consumers", lambda _cluster, _plan, records: {"old", "new"} - {*records})
    removal = removal_of_node3(folder)
    removal._journal = Mock(records=lambda: ("old",))
    removal._stream_work = lambda _: SimpleNamespace(record=AsyncMock(return_value=durable_names))
    return removal


def test_a_continued_removal_stops_for_a_new_consumer_without_a_durable_name(tmp_path, monkeypatch):
    removal = continued_removal(tmp_path, monkeypatch, ("old",))
    with pytest.raises(RepairRefused, match="can delete them: new"):
        asyncio.run(removal._record_streams(plan()))


def test_a_new_durable_consumer_leaves_the_earlier_records_in_place(tmp_path, monkeypatch):
    removal = continued_removal(tmp_path, monkeypatch, ("old", "new"))
    asyncio.run(removal._record_streams(plan()))
    assert removal._records == ("old",)
