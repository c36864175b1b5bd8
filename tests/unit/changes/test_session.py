"""The session of a change, on clusters that are made by hand: its locks, and the gate at the moment of a stop."""

import re
from contextlib import nullcontext
from pathlib import Path

import pytest
from msgspec.structs import replace

import symphony_doctor
from symphony_doctor.changes.nodes import services
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session.lock import locked
from symphony_doctor.changes.session.session import ClusterChanged, Declined, GateRefused
from symphony_doctor.changes.session.system_access import KeyPlan, require_accepted_loss
from symphony_doctor.common.errors import LockedError, UsageError
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import NOT_ASKED
from symphony_doctor.safety.gate import AcceptedRisks, Gate, RefusalKind
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import changed, healthy
from tests.support.sessions import NO_FINDINGS, FakeSession, without
from tests.support.virtual_time import run
from tests.unit.held_streams import NODES, holding, stream

WHOLE = healthy()
WEAK = without(healthy(), "node3")


@pytest.fixture(autouse=True)
def controlled(monkeypatch):
    calls = []

    async def control(shell, action):
        calls.append(f"{action} {shell.name}")

    monkeypatch.setattr(services, "control", control)
    return calls


def session_of(folder, *states):
    """Return a session that has planned with the first state, and then sees the others; the last one for ever."""
    for name in NODES:
        (folder / name).mkdir()
    first, *later = [(NO_FINDINGS, each) for each in states]
    shells = [NodeShell(name, NodeDirectory(folder / name), {}, "") for name in NODES]
    looks = iter(later)
    return FakeSession(folder, first, lambda: next(looks, (NO_FINDINGS, states[-1])), shells=shells)


async def stop(session, name="node2"):
    async with session.change() as change:
        await change.stop([session.shells[name]], AcceptedRisks(pauses=True, unknown=True))


@pytest.mark.parametrize(
    ("states", "error"),
    [((WHOLE, WEAK), ClusterChanged), ((WHOLE, WHOLE, WEAK), GateRefused), ((WEAK,), GateRefused)],
    ids=["during the prompt", "after the second diagnosis", "before the plan"],
)
def test_no_node_stops_after_another_one_has_failed(tmp_path, controlled, states, error):
    with pytest.raises(error):
        run(stop(session_of(tmp_path, *states)))
    assert controlled == []


def test_one_missed_response_is_not_a_lost_node(tmp_path, controlled):
    run(stop(session_of(tmp_path, WHOLE, WEAK, WHOLE)))
    assert controlled == ["stop node2"]


def test_a_change_inside_another_keeps_all_locks_until_the_outer_one_ends(tmp_path):
    session = session_of(tmp_path, WHOLE)
    folders = [tmp_path, *(tmp_path / each for each in NODES)]

    async def nested():
        async with session.change():
            await stop(session)
            for folder in folders:
                with pytest.raises(LockedError), locked([folder]):
                    pass

    run(nested())
    with locked(folders), pytest.raises(LockedError) as refused:
        run(stop(session))
    assert "Nothing was changed" not in str(refused.value)


def test_only_a_node_that_is_down_may_stay_without_a_lock(tmp_path, controlled):
    session = session_of(tmp_path, WHOLE, WEAK)
    (tmp_path / "node3").rmdir()
    with pytest.raises(UsageError, match=r"cannot lock .*node3.*Nothing was changed"):
        run(stop(session, "node3"))
    session.remember(WEAK)
    run(stop(session, "node3"))
    assert controlled == ["stop node3"]


CACHED = holding(WHOLE, stream("CACHE", ("node2",), 1, 9, storage="memory"))


@pytest.mark.parametrize(
    ("planned", "now", "names", "is_gated", "grounds"),
    [
        pytest.param(WHOLE, CACHED, ["node2"], True, {RefusalKind.MEMORY}, id="new data in memory"),
        pytest.param(CACHED, CACHED, ["node2"], True, set(), id="a loss that the plan has named"),
        pytest.param(WEAK, WEAK, ["node2"], False, {RefusalKind.QUORUM}, id="an undo while another node is down"),
        pytest.param(WEAK, WEAK, ["node3"], False, set(), id="an undo on the node that is down"),
        pytest.param(WHOLE, WEAK, ["node3", "node2"], True, set(), id="a planned outage"),
    ],
)
def test_a_step_of_fix_has_only_the_consent_of_its_plan(planned, now, names, is_gated, grounds):
    accepted_risks = Gate(planned).accepted_risks_of_step(names, is_gated=is_gated)
    assert {
        each.ground for each in Gate(now).unaccepted_refusals(names[-1:], Operation.STOP, accepted_risks)
    } == grounds


def test_only_the_frame_makes_a_change():
    """The import contract protects the services; this protects the object that uses them."""
    sources = Path(symphony_doctor.__file__).parent.rglob("*.py")
    users = (path for path in sources if path.name == "session.py" or "changes.session" in path.read_text())
    assert [path.name for path in users if re.search(r"\bConfirmedChange\(", path.read_text())] == ["session.py"]


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_the_restart_of_a_single_server_for_the_key_needs_its_name(tmp_path, is_confirmed):
    cluster = changed(healthy(1), "node1", jetstream=NOT_ASKED)
    session = FakeSession(tmp_path, (NO_FINDINGS, cluster))
    session.options = replace(session.options, confirmed=frozenset({"node1"} if is_confirmed else ()))
    with nullcontext() if is_confirmed else pytest.raises(Declined, match=r"in memory.*--yes-destructive node1"):
        require_accepted_loss(session, KeyPlan("node1", is_extra=True, lines=()))
