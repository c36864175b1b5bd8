"""The decisions of a rolling restart, on clusters made by hand: consent, order, recovery and the record."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.session.journal import Journal
from symphony_doctor.changes.session.leaders import LeaderMoveCounts, LedGroup, leads_of, meta_leader
from symphony_doctor.changes.session.restarter import Restarter, in_order
from symphony_doctor.changes.session.runner.node_steps import RestartNode, await_new_accounts, missing_accounts
from symphony_doctor.changes.session.runner.record import RESUMABLE_SECONDS, PlanJob, PlanRecord, open_record
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.finding import Finding, Severity, Subject
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.server import Health
from symphony_doctor.safety.gate import AcceptedRisks, Gate, RefusalKind
from symphony_doctor.safety.recovery import is_reporting, lagging_streams_of, losses
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import changed, healthy
from symphony_doctor.testing.parts import USER
from tests.support.sessions import NO_FINDINGS, FakeSession, without
from tests.support.virtual_time import run

from .held_streams import NODES, after, cache, holding, stream

EVERYTHING = AcceptedRisks(pauses=True, unknown=True, losses=frozenset(NODES))


def left(cluster: Cluster, name: str, accepted_risks: AcceptedRisks) -> set[RefusalKind]:
    gate = Gate(cluster)
    found = gate.gate_refusals((name,), Operation.RESTART)
    return {each.ground for each in found if not accepted_risks.covers(each, gate.stopping((name,)))}


def shell(folder: Path, name: str = "node1") -> NodeShell:
    return NodeShell(name, NodeDirectory(folder), {"PATH": "/usr/bin:/bin"}, "true {action}")


def test_each_cost_needs_its_own_consent() -> None:
    cluster = holding(healthy(), stream("CACHE", ("node2",), 1, 9, storage="memory"))
    assert left(cluster, "node2", AcceptedRisks(unknown=True)) == {RefusalKind.MEMORY, RefusalKind.SINGLE_COPY}
    assert left(cluster, "node2", AcceptedRisks(pauses=True, losses=frozenset({"node1"}))) == {RefusalKind.MEMORY}
    assert left(cluster, "node2", AcceptedRisks(pauses=True, losses=frozenset({"node2"}))) == set()


def test_a_stream_with_two_replicas_may_pause() -> None:
    cluster = holding(healthy(), stream("PAIR", ("node1", "node2"), 1, 9))
    assert (left(cluster, "node2", AcceptedRisks()), left(cluster, "node2", EVERYTHING)) == (
        {RefusalKind.REPLICAS},
        set(),
    )


def test_no_consent_covers_the_quorum_or_a_replica_that_is_behind() -> None:
    assert RefusalKind.QUORUM in left(without(healthy(), "node3"), "node2", EVERYTHING)
    assert left(after(cache(1500, node2=300), cache(1600, node2=900)), "node3", EVERYTHING) == {RefusalKind.REPLICAS}


def test_nodes_that_are_down_come_first_and_the_meta_leader_last() -> None:
    cluster = healthy()
    leader = meta_leader(cluster)
    first, second = (name for name in NODES if name != leader)
    assert in_order(cluster, (leader, second, first)) == [second, first, leader]
    assert in_order(without(cluster, second), NODES) == [second, first, leader]


def test_a_leader_does_not_move_while_a_follower_lacks_messages() -> None:
    def successors(cluster: Cluster, *avoid: str) -> list[tuple[str, ...]]:
        return [each.successors for each in leads_of(cluster, cluster.nodes[0], avoid) if each.stream == "CACHE"]

    assert successors(cache(1500)) == [("node2", "node3")]
    assert successors(cache(1500), "node2") == [("node3",)]
    assert successors(after(cache(1500, node2=300), cache(1600, node2=900))) == []


def test_a_replica_that_its_leader_calls_current_is_awaited_until_it_has_the_messages(tmp_path) -> None:
    before = cache(1500)
    assert lagging_streams_of(before, after(cache(1500, node2=300), cache(1600, node2=900)), "node2") == {
        (USER, "CACHE"): 600
    }
    samples = [cache(1600, node2=300), cache(1700, node2=1650), cache(1800)]

    session = FakeSession(tmp_path, look=lambda: (NO_FINDINGS, samples.pop(0)))
    assert run(Restarter(ConfirmedChange(session), AcceptedRisks()).recover("node2", (NO_FINDINGS, before)))
    # the second sample has all that the first one had
    assert (session.said, len(samples)) == ([], 1)


def test_a_server_that_no_longer_lists_its_streams_has_not_returned() -> None:
    blind = changed(healthy(), "node2", jetstream=Missing.of(Reason.NO_CREDENTIALS))
    assert (is_reporting(healthy(), blind, "node2"), is_reporting(blind, blind, "node2")) == (False, True)


@pytest.mark.parametrize(
    ("first", "last", "storage", "is_lost"),
    [(1, 3, "file", True), (1, 99, "file", True), (20, 99, "file", False), (1, 3, "memory", False)],
    ids=["went back", "began again and has passed its old end", "went on", "the gate has named it"],
)
def test_a_stream_that_lost_messages_is_noticed(first: int, last: int, storage: str, *, is_lost: bool) -> None:
    before, now = (
        holding(healthy(), stream("S", ("node2",), *ends, storage=storage)) for ends in ((10, 50), (first, last))
    )
    assert bool([*losses(before, now)]) == is_lost


def record(folder: Path, command: str = "up", *, later: float = 0.0, identity: str = "A") -> PlanRecord:
    return open_record(Journal(folder, lambda _: ()), PlanJob.of(identity, NODES, command), now=time.time() + later)


def restart_of(name: str) -> RestartNode:
    return RestartNode(name, None, AcceptedRisks())


def test_only_the_same_recent_and_unfinished_restart_is_continued(tmp_path: Path) -> None:
    first = record(tmp_path, "TOKEN=hunter2 up")
    first.plan(map(restart_of, NODES))
    first.write(restart_of("node2"), "done")
    assert "hunter2" not in first.journal.path.read_text()
    assert record(tmp_path, "TOKEN=hunter2 up").phase_of(restart_of("node2")) == "done"
    for changes in ({"later": RESUMABLE_SECONDS + 60}, {"later": -RESUMABLE_SECONDS - 60}, {"identity": "B"}):
        assert record(tmp_path, "TOKEN=hunter2 up", **changes).last == {}
    assert record(tmp_path, "another command").last == {}
    for name in NODES:
        first.write(restart_of(name), "done")
    assert record(tmp_path, "TOKEN=hunter2 up").last == {}


def test_a_restart_is_finished_when_another_one_has_started_its_last_node(tmp_path: Path) -> None:
    failed = record(tmp_path)
    for name, phase in zip(NODES, ("done", "done", "starting"), strict=True):
        failed.write(restart_of(name), phase)
    failed.fail(restart_of("node3"), "it is down")
    last = record(tmp_path).last_of(restart_of("node3"))
    assert (last.phase, last.words) == ("starting", "it is down")
    record(tmp_path, "").write(restart_of("node3"), "done")
    assert record(tmp_path).last == {}


def test_the_name_of_a_node_stays_one_word_of_the_command(tmp_path: Path) -> None:
    name = "a {directory}; $(b) 'c'"
    folder = tmp_path / "d e"
    folder.mkdir()
    asyncio.run(shell(folder, name).maintain("printf %s {node} > {directory}/name"))
    assert (folder / "name").read_text() == name


def test_a_failed_command_is_reported_with_its_last_lines(tmp_path: Path) -> None:
    with pytest.raises(NodeFailed, match=r"(?s)status 7\n  12\n.*  20\n  why$"):
        asyncio.run(shell(tmp_path).maintain("seq 20; echo why >&2; exit 7"))


def test_a_stalled_replica_gets_a_new_leader_once(tmp_path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its server names it in the health check. The stalled node is not a successor."""
    monkeypatch.setattr("symphony_doctor.changes.session.restarter._STALL_SECONDS", -1.0)
    problem = f"JetStream stream '{USER} > CACHE' is not current: group node unhealthy"
    stalled = changed(cache(1500, node2=300), "node2", health=Seen(Health(ok=False, problems=(problem,)), "HEALTHZ"))
    samples = [stalled, stalled, cache(1500)]
    moves = list[LedGroup]()

    async def mover(_keys, _: Cluster, leads: Sequence[LedGroup]) -> LeaderMoveCounts:
        moves.extend(leads)
        return LeaderMoveCounts(moved=len(leads))

    monkeypatch.setattr("symphony_doctor.changes.session.restarter.move_leaders", mover)
    session = FakeSession(tmp_path, look=lambda: (NO_FINDINGS, samples.pop(0)))
    assert run(Restarter(ConfirmedChange(session), AcceptedRisks()).recover("node2", (NO_FINDINGS, cache(1500))))
    assert moves == [LedGroup("node1", USER, ("node3",), "CACHE")]


def test_the_gate_asks_again_if_a_server_fails_to_respond_once(tmp_path) -> None:
    session = FakeSession(tmp_path)
    blind = session.remember(changed(healthy(), "node2", jetstream=Missing.of(Reason.NO_CREDENTIALS)))
    assert left(blind, "node2", AcceptedRisks()) == {RefusalKind.UNKNOWN}
    assert run(session.gate_refusals(["node2"], Operation.RESTART, AcceptedRisks())) == ()


@pytest.mark.parametrize("is_new", [True, False])
def test_only_an_account_that_went_missing_during_the_restart_is_awaited(tmp_path, is_new) -> None:
    finding = Finding("The JWT is missing", "", Subject("account", "A"), ("node1",), (), ())
    lacking = replace(NO_FINDINGS, findings=(ReportedFinding("a", "AC001", "", Severity.ERROR, finding, None, ""),))
    reports = [lacking, NO_FINDINGS]
    session = FakeSession(tmp_path, (lacking, healthy()), lambda: (reports.pop(0), healthy()))
    run(await_new_accounts(session, missing_accounts(NO_FINDINGS if is_new else lacking), 60))
    assert len(reports) == (0 if is_new else 2)
