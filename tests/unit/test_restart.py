"""Which nodes a repair restarts, and which it leaves alone."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session.repair_access import repair_access_of
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.legacy.commands import to_typed_steps, with_procedure
from symphony_doctor.model.action import Action, ActionStep
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command, Operation
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.finding import Finding, Remedy, Risk, Severity, Subject
from symphony_doctor.model.kubernetes import Pod, PodMount, is_persistent
from symphony_doctor.model.plan import Permit, PlannedRestart
from symphony_doctor.model.quorum import absent_members
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.safety.gate import Gate
from symphony_doctor.safety.prediction import Prediction
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import healthy
from symphony_doctor.workflows.fix.planner import Planner
from symphony_doctor.workflows.fix.repair import diagnose_and_repair
from symphony_doctor.workflows.fix.restarts import Restarts, due_restarts
from symphony_doctor.workflows.sessions import open_session
from tests.support.sessions import NO_FINDINGS, FakeSession, refusal, run_steps, without

START = Command(("sudo", "systemctl", "start", "symphony"), "node2", operation=Operation.START)
RESTART = Command(("sudo", "systemctl", "restart", "symphony"), "node1", operation=Operation.RESTART)
LOG = Command(("sudo", "journalctl", "-u", "symphony"), "node2")
EDITING = ActionStep("x", (), "t", "w", (), Risk.SAFE)
EDIT = Command(("nats", "stream", "edit", "S"))


def report(*remedies: tuple[Command, ...]) -> Report:
    findings = []
    for number, commands in enumerate(remedies):
        finding = Finding(
            "title", "", Subject("node", str(number)), (), (), (with_procedure(Remedy("Do it", commands)),)
        )
        findings.append(ReportedFinding(f"XX001-{number}", "XX001", "x", Severity.ERROR, finding, None, ""))
    return Report("0.1.0", 0.0, "c", (), (), tuple(findings), ())


def restart_nodes(session: FakeSession, confirmed: list[PlannedRestart], ignored: Collection[str] = ()) -> set[str]:
    restarts = Restarts(session, confirmed, ignored=ignored)
    asyncio.run(run_steps(ConfirmedChange(session), restarts.steps(())))
    return restarts.restarted


def test_nodes_that_are_down_come_first() -> None:
    assert list(due_restarts(report((RESTART,), (START, LOG)), ()).items()) == [
        ("node2", Operation.START),
        ("node1", Operation.RESTART),
    ]


def test_a_restart_that_is_part_of_more_is_not_taken_out_of_it() -> None:
    assert due_restarts(report((EDIT, RESTART)), ()) == {}


def test_a_restart_that_follows_a_look_is_for_people() -> None:
    """They install a new certificate in between, for example."""
    assert due_restarts(report((Command(("grep", "-n", "cert_file", "nats.config"), "node1"), RESTART)), ()) == {}


def test_a_restart_that_did_not_help_is_not_repeated() -> None:
    found = report((RESTART,), (START,))
    assert due_restarts(found, (), {("XX001-0", "node1")}) == {"node2": Operation.START}


def test_no_second_node_is_restarted_while_one_is_down() -> None:
    cluster = healthy(3)
    assert refusal(Gate(cluster), "node1", Operation.RESTART) == ""
    down = [replace(node, running=Seen(replace(node.running.get(), up=False), "")) for node in cluster.nodes[2:]]
    weak = replace(cluster, nodes=(*cluster.nodes[:2], *down))
    assert "Quorum" in refusal(Gate(weak), "node1", Operation.RESTART)


@pytest.mark.parametrize("kind", ["persistentVolumeClaim", "emptyDir", ""])
def test_no_pod_is_deleted_with_its_data(kind: str) -> None:
    cluster = healthy(3)
    first = cluster.nodes[0]
    path = first.store.get().real_path or first.store.get().path
    mounts = (PodMount(path, kind, "data", is_persistent(kind)),) if kind else ()
    pod = Pod("prod", first.name, "main", "StatefulSet symphony", "m", 0, "", None, "", mounts, None)
    changed = replace(
        cluster, nodes=(replace(first, pod=Seen(pod, ""), directory="k8s://prod/node1/opt"), *cluster.nodes[1:])
    )
    is_safe = kind == "persistentVolumeClaim"
    assert (refusal(Gate(changed), first.name, Operation.RESTART) == "") == is_safe
    (command,) = RemedyRenderer(changed).commands(to_typed_steps((RESTART,)))
    assert isinstance(command, Command)
    assert (command.arguments, not command.withheld) == (("kubectl", "-n", "prod", "delete", "pod", "node1"), is_safe)


def test_a_rehearsal_lists_the_restarts_in_their_order_with_the_commands_and_the_obstacles() -> None:
    """Those of files that steps change are among them, and those of findings that steps repair are not."""
    step = ActionStep("x", (), "t", "w", (), Risk.SAFE, afterwards=(RESTART,), waits=True)
    actions = {"x": Action("x", "", lambda given, _: (step if given else EDITING,), None, needs_quorum=False)}
    found = report((replace(RESTART, node="node2"),), (START,), (replace(RESTART, node="node3"),), ())
    repaired, *others, edited = found.findings
    repaired = repaired.with_remedies((*repaired.finding.remedies, Remedy("Repair", (), action="x")))
    edited = edited.with_remedies((Remedy("Edit", (), action="x", parameters=(("key", "a"),)),))

    def restarts(cluster, *findings):
        cluster = replace(cluster, nodes=tuple(replace(each, directory=f"/{each.name}") for each in cluster.nodes))
        request = Request((NodeDirectory(Path("/node1")), NodeDirectory(Path("/node2"), service="own {action}")))
        planner = Planner(cluster, request, RepairOptions(restart=True), actions, {})
        return planner.plan("p", replace(found, findings=findings), frozenset(Permit), restarting=findings).restarts

    assert [(each.node, each.command, each.refusal) for each in restarts(healthy(), repaired, *others, edited)] == [
        ("node2", "own start", ""),
        ("node1", "systemctl restart symphony", ""),
        ("node3", "", ""),
    ]
    (restart,) = restarts(without(healthy(), "node3"), edited)
    assert "Quorum" in restart.refusal


@pytest.mark.parametrize("agreed", [True, False])
def test_nothing_is_restarted_without_agreement(agreed: bool, tmp_path: Path) -> None:  # noqa: FBT001
    cluster = healthy(3)
    ran = tmp_path / "ran"
    seen = (report((RESTART,)), cluster)
    shell = NodeShell("node1", NodeDirectory(tmp_path), {"PATH": "/usr/bin:/bin"}, f"echo {{action}} >> {ran}")
    session = FakeSession(tmp_path, seen, lambda: (NO_FINDINGS, cluster) if ran.exists() else seen, shells=[shell])
    done = restart_nodes(session, [PlannedRestart("node1", "restart")] if agreed else [])
    assert done == ({"node1"} if agreed else set())
    assert (ran.read_text().split() if ran.exists() else []) == (["stop", "start"] if agreed else [])
    assert ("1. done: Restart node1" in "".join(session.said)) == agreed


def test_all_planned_nodes_start_although_an_unselected_check_reports_the_last(tmp_path: Path) -> None:
    ran = tmp_path / "ran"
    third = replace(START, node="node3")
    later = report((third,))
    later = replace(later, findings=(replace(later.findings[0], code="YY001"),))
    states = [(report((START, third)), healthy()), (later, healthy()), (NO_FINDINGS, healthy())]
    ran.touch()
    shells = [
        NodeShell(name, NodeDirectory(tmp_path), {"PATH": "/usr/bin:/bin"}, f"echo {name}-{{action}} >> {ran}")
        for name in ("node2", "node3")
    ]
    session = FakeSession(tmp_path, states[0], lambda: states[len(ran.read_text().split())], shells=shells)
    restart_nodes(session, [PlannedRestart(each.name, "start") for each in shells], {"YY001"})
    assert ran.read_text().split() == ["node2-start", "node3-start"]


def test_a_confirmed_start_that_is_no_longer_needed_is_omitted(tmp_path: Path) -> None:
    ran = tmp_path / "ran"
    seen = (report((START, replace(START, node="node3"))), healthy())
    shells = [
        NodeShell(name, NodeDirectory(tmp_path), {"PATH": "/usr/bin:/bin"}, f"echo {name}-{{action}} >> {ran}")
        for name in ("node2", "node3")
    ]
    session = FakeSession(tmp_path, seen, lambda: (NO_FINDINGS, healthy()) if ran.exists() else seen, shells=shells)
    restart_nodes(session, [PlannedRestart(shell.name, "start") for shell in shells])
    assert ran.read_text().split() == ["node2-start"]


def test_an_election_is_waited_for(tmp_path: Path) -> None:
    """While a leader changes, nobody knows whether a node may stop: a moment later it is known."""
    cluster = healthy(3)
    first, *others = cluster.nodes
    electing = replace(first, jetstream=Missing.of(Reason.STREAM_LEADER_CHANGED, "JSZ", name="KV_a"))
    seen = (report((RESTART,)), replace(cluster, nodes=(electing, *others)))

    ran = tmp_path / "ran"
    looks = iter([seen])
    shell = NodeShell("node1", NodeDirectory(tmp_path), {"PATH": "/usr/bin:/bin"}, f"echo {{action}} >> {ran}")
    session = FakeSession(tmp_path, seen, lambda: next(looks, (NO_FINDINGS, cluster)), shells=[shell])
    assert restart_nodes(session, [PlannedRestart("node1", "restart")]) == {"node1"}


def test_a_node_without_routes_is_restarted_though_it_has_single_copies() -> None:
    """The others work without it already, and its streams cannot be scaled before the restart."""
    cluster = healthy(3)
    assert absent_members(cluster) == frozenset()
    nodes = []
    for node in cluster.nodes:
        reported = node.jetstream.get()
        assert reported.meta is not None
        replicas = tuple(replace(each, offline=each.name == "node2") for each in reported.meta.replicas)
        nodes.append(
            replace(node, jetstream=Seen(replace(reported, meta=replace(reported.meta, replicas=replicas)), "JSZ"))
        )
    apart = replace(cluster, nodes=tuple(nodes))
    assert absent_members(apart) == {"node2"}
    single = next(each for each in cluster.streams if each.state is not None and each.config.mirror is None)
    assert single.state is not None
    config = replace(single.config, num_replicas=1)
    single = replace(single, config=config, state=replace(single.state, leader="node2", replicas=()))
    assert "1 stream would be unavailable" in refusal(
        Gate(replace(cluster, streams=(single,))), "node2", Operation.RESTART
    )
    assert refusal(Gate(replace(apart, streams=(single,))), "node2", Operation.RESTART) == ""
    assert "at risk" in Prediction(apart).refusal(needs_quorum=True)


def test_a_node_under_the_name_of_another_one_is_restarted_though_consumers_miss_it() -> None:
    """The replica that is missing is its own: it comes back with the name."""
    cluster = healthy(3)
    nodes = [
        replace(
            node,
            server_name=Seen("node1" if node.name == "node2" else node.name, "VARZ"),
            server=Seen(replace(node.server.get(), server_name="node1" if node.name == "node2" else node.name), "VARZ"),
        )
        for node in cluster.nodes
    ]
    twice = replace(cluster, nodes=tuple(nodes))
    assert absent_members(twice) == {"node2"}
    assert refusal(Gate(twice), "node2", Operation.RESTART) == ""


@pytest.mark.parametrize(
    ("services", "expected"),
    [
        ({}, ["docker compose start a", "systemctl start symphony", "systemctl start symphony"]),
        ({"node2": "own {action}"}, ["docker compose start a", "own start", "systemctl start symphony"]),
        ({"": "all {action}"}, ["all start"] * 3),
    ],
    ids=["found", "for one node", "for all nodes"],
)
def test_a_node_is_controlled_by_its_own_service(tmp_path: Path, services: dict[str, str], expected: list[str]) -> None:
    """An option goes before the inventory and the Compose project."""
    places = [tmp_path / name for name in ("a", "b", "c")]
    found = (NodeDirectory(places[0], service="docker compose {action} a"), *map(NodeDirectory, places[1:]))
    cluster = healthy()
    nodes = zip(cluster.nodes, places, strict=True)
    cluster = replace(cluster, nodes=tuple(replace(node, directory=str(place)) for node, place in nodes))
    shells = repair_access_of(Request(found), RepairOptions(restart=True, services=services), cluster).shells
    assert [each.service_command("start") for each in shells.values()] == expected


def test_a_healthy_cluster_is_diagnosed_once(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    reports = []

    def cluster_of(_: object) -> Cluster:
        reports.append(1)
        return healthy(3)

    monkeypatch.setattr("symphony_doctor.workflows.second_sample.cluster_of", cluster_of)
    options = RepairOptions(yes=True, restart=True, journal=tmp_path)
    done = asyncio.run(diagnose_and_repair(open_session(Request(), options), ()))
    assert done.report.roots == ()
    assert not done.has_failed
    assert len(reports) == 1
