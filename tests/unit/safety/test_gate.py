"""One gate answers for `ok-to-stop`, for `fix`, and for printed restarts."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    NOT_ASKED,
    Cluster,
    Edit,
    Finding,
    HeldStream,
    Operation,
    Remedy,
    Restart,
    Risk,
    Seen,
    Severity,
    Start,
    Stop,
    Subject,
    Wait,
    check,
)
from symphony_doctor.changes.join.stops import refusals_of_next_start
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.jetstream import MetaView
from symphony_doctor.output.reports.stopping import stopping_document, stopping_lines
from symphony_doctor.safety.gate import Gate
from symphony_doctor.safety.stopping import stopping
from symphony_doctor.testing import changed, healthy
from symphony_doctor.testing.parts import NOW, USER, stream_state
from tests.support.sessions import refusal
from tests.unit.held_streams import with_meta_log

from .. import forbidding  # noqa: TID252

ASK = "symphony-doctor ok-to-stop node2"
RESTART = "sudo systemctl restart symphony"
EDIT_AND_RESTART = (Edit(("nats.config",), node="node2"), Restart(node="node2"))


def printed(cluster: Cluster, *steps: object, repairs_start: bool = False) -> Remedy:
    @check("XX001", name="x", severity=Severity.ERROR, needs=(), repairs_start=repairs_start)
    def found(_: Cluster):
        """Find something."""
        yield Finding("It", "", Subject("node", "node2"), (), (), (Remedy("Do it", steps, without_restart="Do"),))

    return diagnose([found], cluster).findings[0].finding.remedies[0]


@pytest.mark.parametrize(("state", "words"), forbidding.STATES.items(), ids=lambda each: getattr(each, "__name__", ""))
def test_all_give_the_same_objection(state, words: str) -> None:
    cluster = state("node2")
    assert stopping_document(stopping(cluster, ("node2",)))["ok"] is False
    assert words in "\n".join(stopping_lines(stopping(cluster, ("node2",)), 3))
    assert words in refusal(Gate(cluster), "node2", Operation.RESTART)
    remedy = printed(cluster, *EDIT_AND_RESTART)
    assert remedy.text.startswith("Do. First: Do not restart node2 yet: ")
    assert words in remedy.preconditions[0]
    assert remedy.lines == ("# Edit nats.config",)


@pytest.mark.parametrize(
    "cluster",
    [
        healthy(),
        forbidding.with_tls({}),
        forbidding.expired_certificate("node2", NOW + 60),
        forbidding.chain_without_intermediate("node3"),
        forbidding.only_copy_in_memory("node3"),
    ],
    ids=["healthy", "TLS", "expires soon", "certificate of another node", "memory of another node"],
)
def test_a_restart_that_the_gate_allows_asks_again_when_it_is_pasted(cluster: Cluster) -> None:
    assert refusal(Gate(cluster), "node2", Operation.RESTART) == ""
    _, ask, restart = printed(cluster, *EDIT_AND_RESTART).blocks
    assert (ask.lines, restart.text, restart.lines) == ((ASK,), "If that worked, on node2:", (RESTART,))


def test_a_person_decides_whether_a_stream_with_one_replica_may_pause() -> None:
    ask, decision, restart = printed(forbidding.with_single_copy("node2", "file"), Restart(node="node2")).blocks
    assert (ask.lines, restart.lines) == ((ASK,), (RESTART,))
    assert decision.text == "Then: Go on only if you accept that 1 stream would be unavailable"


def test_nodes_that_were_not_asked_are_not_taken_for_down() -> None:
    cluster = healthy()
    cluster = replace(
        cluster, nodes=tuple(replace(each, running=NOT_ASKED, jetstream=NOT_ASKED) for each in cluster.nodes)
    )
    remedy = printed(cluster, Restart(node="node2"))
    assert remedy.title == "Do it"
    assert "Go on only if it says yes" in remedy.blocks[1].text


def test_a_certificate_that_its_own_ca_file_rejects_is_a_doubt_without_the_other_files() -> None:
    cluster = forbidding.chain_without_intermediate("node2")
    for name in ("node1", "node3"):
        cluster = changed(cluster, name, nats_config=NOT_ASKED)
    assert stopping_document(stopping(cluster, ("node2",)))["ok"] is None
    assert "its own CA file rejects" in refusal(Gate(cluster), "node2", Operation.RESTART)


@pytest.mark.parametrize("state", [forbidding.broken_configuration, forbidding.expired_certificate])
def test_the_remedy_that_lets_a_node_come_back_may_restart_it(state) -> None:
    assert printed(state("node2"), *EDIT_AND_RESTART, repairs_start=True).lines[-3:] == (ASK, "# on node2", RESTART)


def test_a_node_that_hangs_is_restarted_although_another_one_is_down() -> None:
    cluster = forbidding.another_node_is_down("node2")
    hung = changed(cluster, "node2", running=Seen(replace(cluster.node("node2").running.get(), up=False), ""))
    assert printed(hung, Restart(node="node2")).lines == (RESTART,)


def test_only_the_remedy_that_renames_it_restarts_a_node_with_the_name_of_another() -> None:
    server = Seen(replace(healthy().node("node2").server.get(), server_name="node1"), "VARZ")
    config = replace(
        healthy().node("node2").nats_config.get(), server_name=healthy().nodes[0].nats_config.get().server_name
    )
    twice = changed(
        healthy(), "node2", server_name=Seen("node1", "VARZ"), server=server, nats_config=Seen(config, "nats.config")
    )
    steps = (Edit(("nats.config",), node="node2"), Restart(node="node2", is_prepared=True))
    assert printed(twice, *steps, repairs_start=True).lines == ("# Edit nats.config", RESTART)
    assert RESTART not in printed(twice, *steps).lines


def test_only_the_restart_of_the_forbidden_node_is_left_out() -> None:
    steps = (Restart(node="node1"), Wait(), Restart(node="node2"), Wait(), Restart(node="node3"))
    remedy = printed(forbidding.only_copy_in_memory("node2"), *steps)
    assert [node for node, lines in remedy.steps if RESTART in lines] == ["node1", "node3"]


def test_a_procedure_is_withheld_whole_unless_it_stops_the_cluster_on_purpose() -> None:
    cluster = forbidding.another_node_is_down("node2")
    one = printed(cluster, Stop(node="node2"), Start(node="node2", is_prepared=True))
    assert (one.lines, one.refused_action) == ((), "nodes.procedure")
    assert one.preconditions[0].startswith("Do not stop node2 yet: 1 node would remain up")
    names = ("node1", "node2", "node3")
    every = printed(
        cluster, *(Stop(node=each) for each in names), *(Start(node=each, is_prepared=True) for each in names)
    )
    assert every.title == "Do it"
    assert [each.lines for each in every.blocks] == [(f"sudo systemctl {each} symphony",) for each in ("stop", "start")]


@pytest.mark.parametrize(
    ("meta", "is_refused"),
    [
        pytest.param(MetaView("node1", 1, ()), True, id="after a forced quorum"),
        pytest.param(MetaView("", 1, ()), False, id="it refuses writes already"),
        pytest.param(None, False, id="a single instance"),
    ],
)
def test_the_last_node_of_a_cluster_is_not_restarted(meta, is_refused) -> None:
    jetstream = replace(healthy(1).node("node1").jetstream.get(), meta=meta)
    remedy = printed(changed(healthy(1), "node1", jetstream=Seen(jetstream, "JSZ")), Restart(node="node1"))
    assert ("node1 is the last node of its cluster" in remedy.text) == is_refused
    assert (RESTART not in remedy.lines) == is_refused


def test_no_consent_covers_a_start_on_the_store_of_another_node() -> None:
    cluster = forbidding.shared_store("node2")
    gate = Gate(cluster)
    assert "same store as node1" in gate.absolute_refusal(cluster.node("node2")).text
    assert gate.gate_refusals(("node2",), Operation.START) == (gate.absolute_refusal(cluster.node("node2")),)
    assert refusals_of_next_start(cluster, ("node2",)) == [gate.absolute_refusal(cluster.node("node2"))]
    assert gate.absolute_refusal(cluster.node("node3")) is None


def with_absent_servers(names: tuple[str, ...], *, hangs: bool, storage: str = "memory") -> Cluster:
    """Return a cluster in which node1 reports a stream with three replicas, and some other nodes do not respond."""
    cluster = healthy()
    node = cluster.node("node1")
    state = stream_state("TASKS", USER, ("node1", "node2", "node3"), storage=storage)
    jetstream = replace(node.jetstream.get(), streams=(*node.jetstream.get().streams, state))
    held = (*node.streams.get(), HeldStream(USER, state.config, state))
    cluster = changed(cluster, "node1", jetstream=Seen(jetstream, "JSZ"), streams=Seen(held, "JSZ"))
    running = Seen(replace(node.running.get(), up=False, hangs=hangs), "")
    for name in names:
        cluster = changed(cluster, name, running=running, jetstream=NOT_ASKED, streams=NOT_ASKED)
    return with_meta_log(cluster, names[0])


def test_the_restart_of_a_majority_that_hangs_names_the_streams_in_memory() -> None:
    cluster = with_absent_servers(("node2", "node3"), hangs=True)
    loss = "the messages of memory stream TASKS (unless a running replica keeps them)"
    assert [gate_refusal.items for gate_refusal in Gate(cluster).gate_refusals(("node2",))] == [(loss,)]
    remedy = printed(cluster, Restart(node="node2"))
    assert (remedy.text, remedy.risk) == (f"Do it. Cost: This loses {loss}", Risk.DESTRUCTIVE)


@pytest.mark.parametrize(
    "cluster",
    [
        with_absent_servers(("node2",), hangs=True),
        with_absent_servers(("node2", "node3"), hangs=False),
        with_absent_servers(("node2", "node3"), hangs=True, storage="file"),
    ],
    ids=["a minority hangs", "the memory is gone already", "a stream on disk"],
)
def test_other_absent_servers_have_no_memory_to_lose(cluster: Cluster) -> None:
    assert Gate(cluster).gate_refusals(("node2",)) == ()
