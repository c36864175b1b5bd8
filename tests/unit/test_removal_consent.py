"""`remove-node` stops for a risk that has appeared since its confirmation, or since an interrupted call."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.session.runner.node_steps import RestartNode
from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.safety.gate import AcceptedRisks
from symphony_doctor.safety.ledger import LedgerRecord
from symphony_doctor.testing import healthy
from symphony_doctor.workflows import remove_node, remove_node_steps
from symphony_doctor.workflows.remove_node_state import RemovalFacts, RemovalState
from tests.support.sessions import NO_FINDINGS, FakeSession


def removal_of_node3(folder, *confirmed):
    diagnosis = (NO_FINDINGS, healthy())
    session = FakeSession(folder, diagnosis, lambda: diagnosis)
    session.options = replace(session.options, confirmed=frozenset(confirmed))
    removal = remove_node.NodeRemoval("node3", session, AcceptedRisks())
    removal._state = RemovalState("node3", session)
    return removal


def plan(*lost, doubts=()):
    return SimpleNamespace(lost=lost, doubts=doubts, is_up=True, addresses=())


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
    removal._state.removal = later
    assert removal._state.has_unaccepted_loss is stops


def record_again(folder, monkeypatch, durable_names):
    """Continue a removal whose earlier call has recorded the consumer "old". A client has created "new" since."""
    monkeypatch.setattr(remove_node_steps, "deleted_consumers", lambda *arguments: {"old", "new"} - {*arguments[-1]})
    monkeypatch.setattr(RemovalState, "streams", SimpleNamespace(record=AsyncMock(return_value=durable_names)))
    state = removal_of_node3(folder)._state
    state.removal = plan()
    state.replan = AsyncMock(return_value=plan())
    state.load_stream_records = lambda: ("old",)
    asyncio.run(remove_node_steps.RecordStreams(state).apply(SimpleNamespace(session=state.session)))
    return state.stream_records


def test_a_continued_removal_stops_for_a_new_consumer_without_a_durable_name(tmp_path, monkeypatch):
    with pytest.raises(RepairRefused, match="can delete them: new"):
        record_again(tmp_path, monkeypatch, ("old",))


def test_a_new_durable_consumer_leaves_the_earlier_records_in_place(tmp_path, monkeypatch):
    assert record_again(tmp_path, monkeypatch, ("old", "new")) == ("old",)


def call_with_differences(folder, monkeypatch, present, differences, *confirmed):
    """Run the record and a comparison of one call. ``present`` is what a new record would have."""
    records = (LedgerRecord(present, ()),)

    async def compare(compared):
        return [] if compared == records else differences

    monkeypatch.setattr(remove_node_steps, "deleted_consumers", lambda *_: ())
    monkeypatch.setattr(
        RemovalState, "streams", SimpleNamespace(record=AsyncMock(return_value=records), compare=compare)
    )
    state = removal_of_node3(folder, *confirmed)._state
    state.removal = SimpleNamespace(**vars(plan()), node="node3")
    state.replan = AsyncMock(return_value=state.removal)
    for step in (remove_node_steps.RecordStreams(state), remove_node_steps.CompareReplicas(state)):
        asyncio.run(step.apply(SimpleNamespace(session=state.session)))
    return state


def test_a_loss_fails_each_further_call_until_the_name_accepts_it(tmp_path, monkeypatch):
    call_with_differences(tmp_path, monkeypatch, "full", [])
    for _ in range(2):
        with pytest.raises(RepairFailed, match=r"(?s)ORDERS is empty.*--yes-destructive node3"):
            call_with_differences(tmp_path, monkeypatch, "emptied", ["ORDERS is empty"])
    state = call_with_differences(tmp_path, monkeypatch, "emptied", ["ORDERS is empty"], "node3")
    assert state.accepted_differences == ("ORDERS is empty",)


def test_the_name_accepts_no_difference_that_was_not_reported_yet(tmp_path, monkeypatch):
    call_with_differences(tmp_path, monkeypatch, "full", [], "node3")
    with pytest.raises(RepairFailed, match="ORDERS is empty"):
        call_with_differences(tmp_path, monkeypatch, "emptied", ["ORDERS is empty"], "node3")


def test_a_lost_record_is_not_replaced_silently(tmp_path, monkeypatch):
    Path(call_with_differences(tmp_path, monkeypatch, "full", []).facts.records).unlink()
    with pytest.raises(RepairRefused, match="Cannot read the first record"):
        call_with_differences(tmp_path, monkeypatch, "emptied", [])


def test_the_removal_that_an_earlier_release_has_begun_is_continued(tmp_path):
    state = removal_of_node3(tmp_path)._state
    parameters = {"node": "node3", "identity": state.record.job.cluster}
    progress = {"records": "kept/1", "addresses": ["node3:6222"], "is_emptied": True, "restarting": "node2"}
    state.session.journal.step("remove-a1b2c3", "node.remove", "Remove", "node3", **parameters).write(
        "planned", "restart of node2: stopping", progress
    )
    for _ in range(2):
        continued = removal_of_node3(tmp_path)._state
        assert (continued.is_continued, continued.facts) == (
            True,
            RemovalFacts("kept/1", ("node3:6222",), is_emptied=True),
        )
        assert RestartNode("node2", continued.record, AcceptedRisks()).has_stopped(healthy())
    continued.record.finish()
    assert not removal_of_node3(tmp_path)._state.is_continued
