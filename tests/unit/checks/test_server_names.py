"""RT004: a server's name is its own."""

from __future__ import annotations

from pathlib import Path

import pytest

from symphony_doctor.changes.repairs.actions.procedure import parameters_of, procedure
from symphony_doctor.model.cluster import Cluster, HeldStream, Kind
from symphony_doctor.model.command import Command, Operation
from symphony_doctor.model.configuration import ConfigProblem
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, EvidenceState, Missing, Seen
from symphony_doctor.model.finding import EvidenceEntry, Remedy, Subject
from symphony_doctor.model.identity import Located
from symphony_doctor.model.jetstream import Assignment, MetaStore
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.rebuild import RebuildPart
from symphony_doctor.model.steps import DeriveConfiguration, MoveAside, Start, Stop
from symphony_doctor.remedies import rebuild
from symphony_doctor.safety.prediction import Danger, Prediction
from symphony_doctor.safety.refusal import refusal_of_forecast
from symphony_doctor.testing import SYSTEM, changed, healthy, replace, without
from symphony_doctor.testing.parts import log

from .judging import found, only, silent, skipped
from .links import node_of
from .node_data import down, holding, single
from .trees import Tree


def test_rt004_absent_on_three_nodes() -> None:
    """Each server has a name of its own."""
    assert silent("RT004", healthy())


def test_rt004_near_miss_names_unlike_the_directories(tmp_path: Path) -> None:
    """Server names that have nothing to do with hosts or directories, also such as differ in case alone."""
    tree = Tree(tmp_path)
    for name, called in (("node1", "Alpha"), ("node2", "alpha"), ("node3", '"third server"')):
        tree.replace(name, "nats.config", f"server_name: {name}", f"server_name: {called}")
    cluster = tree.cluster()
    assert cluster.size == 3
    assert silent("RT004", cluster)


def test_rt004_near_miss_single_node_without_a_name(tmp_path: Path) -> None:
    """The page sets server_name with the cluster block: a single node has none, and loses nothing by it."""
    tree = Tree(tmp_path, nodes=1)
    tree.replace("node1", "nats.config", "server_name: node1\n", "")
    assert silent("RT004", tree.cluster())


def test_rt004_fault_no_name_by_the_greeting_alone() -> None:
    """A server without a name calls itself by its id, which its greeting tells without credentials."""
    cluster = healthy()
    greeting = node_of(cluster, "node2").greeting
    assert isinstance(greeting, Seen)
    cluster = changed(
        cluster,
        "node2",
        server=Missing(EvidenceState.NOT_ASKED, "no credentials"),
        greeting=Seen(replace(greeting.value, server_name="NAB", server_id="NAB"), greeting.where),
        server_name=Seen("NAB", "INFO"),
    )
    finding = only("RT004", cluster)
    assert (finding.title, finding.subject) == ("node2 has no server_name", Subject("node", "node2"))


def test_rt004_fault_no_name_in_the_files_of_two_nodes() -> None:
    """Two nodes are a cluster, in which a server needs a name: the one that its directory has is set."""
    cluster = changed(healthy(2), "node2", server_name=Missing(EvidenceState.ABSENT, "not set", "node2/nats.config"))
    finding = only("RT004", cluster)
    assert finding.evidence == (EvidenceEntry("node2", "node2/nats.config", "a unique server_name", "none"),)
    assert dict(finding.remedies[0].parameters) == {
        "file": "nats.config", "key": "server_name", "nodes": "node2", "operation": "set", "value": "node2",
    }  # fmt: skip


def test_rt004_near_miss_a_node_that_was_not_asked() -> None:
    """Lack of evidence is no lack of a name."""
    assert skipped("RT004", changed(healthy(), "node2", server_name=Missing(EvidenceState.TIMED_OUT, "no answer")))


def test_rt004_sets_no_name_that_another_server_has() -> None:
    """node2's server has no name, node3's is called node2, and no peer is left: which name is free is for people."""
    cluster = changed(without(healthy(), Kind.JETSTREAM), "node3", server_name=Seen("node2", "VARZ"))
    cluster = changed(cluster, "node2", server_name=Missing(EvidenceState.ABSENT, "not set"))
    remedy = only("RT004", cluster).remedies[0]
    assert (remedy.action, remedy.lines[0]) == (None, "# Edit nats.config")


@pytest.mark.parametrize("name", ["node2 at 10.0.0.9:4222", "/opt/symphony", "node\x07"])
def test_rt004_sets_no_name_that_a_server_cannot_have(name: str) -> None:
    cluster = healthy()
    nameless = replace(node_of(cluster, "node2"), name=name, server_name=Missing(EvidenceState.ABSENT, "not set"))
    assert only("RT004", replace(cluster, nodes=(*cluster.nodes, nameless))).remedies[0].action is None


def test_rt004_fault_the_former_name_is_set_again() -> None:
    """Under any other name the node would delete its copies, and leave a peer behind that still counts."""
    cluster = changed(healthy(), "node2", server_name=Seen("node1", "VARZ"))
    finding = only("RT004", cluster)
    assert (finding.subject, finding.nodes) == (Subject("node", "node1"), ("node1", "node2"))
    (remedy,) = finding.remedies
    assert "nats.config on node2:" in remedy.title
    assert "its former name" in remedy.title
    assert dict(remedy.parameters)["value"] == "node2"
    assert {each.node for each in remedy.commands if isinstance(each, Command)} == {"node2"}


def test_rt004_fault_renames_the_one_that_holds_nothing() -> None:
    """No peer is left: a new node has the name of another one."""
    cluster = _added(healthy())
    empty = changed(cluster, "new", stream_directories=Seen((), "storage"))
    title = only("RT004", empty).remedies[0].title
    assert title.startswith("Edit nats.config on new:")
    assert "set a server_name" in title


def test_rt004_fault_a_new_node_with_a_copied_store() -> None:
    """Both hold data: no command renames either of them, as it would delete its copies."""
    cluster = _added(healthy())
    server = node_of(cluster, "new").server.get()
    (remedy,) = only(
        "RT004", changed(cluster, "new", server=Seen(replace(server, started_at=server.started_at + 60), "VARZ"))
    ).remedies
    assert remedy.condition == "new, which started last, is a copy of the other node"
    assert not [each for each in remedy.commands if isinstance(each, Command) and each.operation is not None]
    (remedy,) = only("RT004", cluster).remedies
    assert remedy.title.startswith("Find out which")
    assert "node1 and new" in remedy.title


def _added(cluster: Cluster) -> Cluster:
    """Return a cluster with one more node, which was made as a copy of node1."""
    return replace(cluster, nodes=(*cluster.nodes, replace(node_of(cluster, "node1"), name="new")))


@pytest.mark.parametrize(
    ("directories", "streams", "empty"),
    [
        (Missing(EvidenceState.ABSENT, "no storage"), None, True),
        (Missing(EvidenceState.NOT_ASKED, "no directory"), Seen((), "JSZ"), True),
        (Missing(EvidenceState.NOT_ASKED, "no directory"), None, False),
        (Missing(EvidenceState.NOT_ASKED, "no directory"), Missing(EvidenceState.TIMED_OUT, "no answer"), False),
    ],
    ids=["no storage", "none by its server", "some by its server", "not known"],
)
def test_rt004_calls_a_node_empty_that_is_known_to_be(
    directories: Missing,
    streams: Evidence[tuple[HeldStream, ...]] | None,
    empty: bool,  # noqa: FBT001
) -> None:
    cluster = changed(_added(healthy()), "new", stream_directories=directories)
    if streams is not None:
        cluster = changed(cluster, "new", streams=streams)
    assert only("RT004", cluster).remedies[0].title.startswith("Edit nats.config on new: set a server_name") is empty


def test_rt004_a_name_that_is_in_the_file_already_needs_a_restart_alone() -> None:
    node = healthy().node("node2")
    assert node is not None
    server = replace(node.server.get(), server_name="node1")
    cluster = changed(healthy(), "node2", server_name=Seen("node1", "VARZ"), server=Seen(server, "VARZ"))
    remedy = only("RT004", cluster).remedies[0]
    assert (remedy.action, remedy.title.partition(":")[0]) == (None, "Restart Symphony on node2")


def _with_twins(**former_names: str) -> Cluster:
    """Return a cluster in which hosts ``a`` and ``b`` are both called node3, with the former names in their logs."""
    cluster = healthy()
    first, second, third = cluster.nodes
    twins = [replace(second, name="a", server_name=third.server_name), replace(third, name="b")]
    cluster = without(replace(cluster, nodes=(first, *twins)), Kind.CONFIGURED_ROUTES)
    for host, name in former_names.items():
        cluster = changed(cluster, host, log=Seen((log("node3", former_names=(name,)),), "journal"))
    return cluster


def _with_single_copy(cluster: Cluster, host: str, assigned_to: str) -> Cluster:
    """Put a stream with one replica on the disk of a host."""
    node = node_of(cluster, host)
    directory = replace(node.stream_directories.get()[0], name="ONLY")
    assignment = Assignment(directory.account, "ONLY", 1, "file", (peer_id(assigned_to),))
    meta = MetaStore("SYS", 3, tuple(map(peer_id, ("node1", "node2", "node3"))), 9, (assignment,))
    store = replace(node.store.get(), meta=Seen(meta, "_meta_"))
    directories = (*node.stream_directories.get(), directory)
    return changed(cluster, host, store=Seen(store, "storage"), stream_directories=Seen(directories, "storage"))


def _renamed_by_fix(cluster: Cluster) -> str | None:
    (remedy,) = only("RT004", cluster).remedies
    return dict(remedy.parameters).get("nodes")


@pytest.mark.parametrize("host", ["a", "b"])
def test_rt004_the_log_or_the_store_shows_the_renamed_node(host: str) -> None:
    assert _renamed_by_fix(_with_twins(**{host: "node2"})) == host
    assert _renamed_by_fix(_with_single_copy(_with_twins(), host, "node2")) == host


@pytest.mark.parametrize(
    "cluster",
    [
        _with_twins(),
        _with_twins(a="node2", b="node2"),
        _with_single_copy(_with_twins(a="node2"), "b", "node2"),
        _with_single_copy(_with_twins(a="node2"), "a", "node3"),
    ],
    ids=["no evidence", "both logs", "the store contradicts the log", "the suspect has data of its present name"],
)
def test_rt004_the_operator_decides_if_the_evidence_does_not(cluster: Cluster) -> None:
    (remedy,) = only("RT004", cluster).remedies
    assert remedy.title.startswith("Decide which")
    assert "a and b was called node2" in remedy.title
    assert remedy.action is None
    assert not [each for each in remedy.commands if isinstance(each, Command) and each.operation is not None]


def _with_copy_on_owner() -> Cluster:
    """Host a was node2 and runs as node3. The real node3, on host b, has a stream with one replica."""
    return _with_single_copy(_with_twins(a="node2"), "b", "node3")


def test_rt004_moves_a_second_copy_aside_before_the_renamed_server_starts() -> None:
    (remedy,) = only("RT004", _with_single_copy(_with_copy_on_owner(), "a", "node3")).remedies

    stop, move, start = [step for step in remedy.procedure if isinstance(step, Stop | MoveAside | Start)]
    assert (type(stop), type(move), type(start)) == (Stop, MoveAside, Start)
    assert move.node == "a"
    assert move.path.endswith("/streams/ONLY")
    assert remedy.action is None


@pytest.mark.parametrize(("name", "endangered"), [("a", "a"), ("node1", None)])
def test_no_undo_starts_a_server_under_the_name_of_another(name, endangered) -> None:
    remedy = Remedy("Restart it", (), procedure=(Stop(node=name), Start(node=name)))
    (step,) = procedure.plan(parameters_of(remedy), _with_twins(a="node2"))
    assert dict(step.parameters).get("endangered") == endangered


def test_rt004_renames_a_server_that_has_made_no_second_copy() -> None:
    assert _renamed_by_fix(_with_copy_on_owner()) == "a"


def test_rt004_renames_no_server_whose_unread_store_may_have_a_second_copy() -> None:
    cluster = changed(_with_copy_on_owner(), "a", stream_directories=Missing(EvidenceState.DENIED, "permission denied"))

    (remedy,) = only("RT004", cluster).remedies
    assert "whether a new name would delete messages of ONLY" in remedy.title
    assert remedy.action is None


@pytest.mark.parametrize(("last_name", "is_refused"), [("node1", True), ("node3", False)])
def test_a_stopped_server_keeps_the_copy_that_it_made_under_another_name(last_name, is_refused) -> None:
    """Under its own name, node3 can only have the directory from a copied store, which has no writes of its own."""
    cluster = _with_single_copy(_with_single_copy(healthy(), "node1", "node1"), "node3", "node1")
    stopped = replace(node_of(cluster, "node3").running.get(), up=False)
    cluster = changed(cluster, "node3", running=Seen(stopped, "systemd"), log=Seen((log(last_name),), "journal"))

    losses = Prediction(cluster).forecast(Operation.START, ["node3"]).losses
    assert (Danger.SECOND_COPY in {loss.danger for loss in losses}) is is_refused


_ENCRYPTED = Missing(EvidenceState.NOT_ASKED, "the store is encrypted")
_ENCRYPTED_META = MetaStore("SYS", 3, tuple(map(peer_id, ("node1", "node2", "node3"))), 9, None, is_encrypted=True)


def _without_assignments(cluster: Cluster, *, replicas: int | None) -> Cluster:
    """No server reports, and no meta log is readable. The streams have so many replicas; ``None`` if unknown."""
    for node in cluster.nodes:
        held = (replace(each, config=replace(each.config, num_replicas=replicas)) for each in node.streams.get())
        cluster = changed(
            cluster,
            node.name,
            jetstream=Missing(EvidenceState.NOT_ASKED, "no credentials"),
            store=Seen(replace(node.store.get(), meta=Seen(_ENCRYPTED_META, "_meta_")), "storage"),
            streams=Seen(tuple(held), "storage") if replicas else Seen((), "storage", lacking=_ENCRYPTED),
        )
    return cluster


@pytest.mark.parametrize("replicas", [None, 1])
def test_rt004_advises_no_rename_while_a_second_copy_cannot_be_excluded(replicas) -> None:
    (remedy,) = only("RT004", _without_assignments(_with_twins(a="node2"), replicas=replicas)).remedies

    assert remedy.preconditions[0].startswith("Do not set server_name to node2 on a yet")
    assert (remedy.action, remedy.commands) == (None, ())


def test_rt004_needs_no_assignments_if_every_stream_is_replicated() -> None:
    assert _renamed_by_fix(_without_assignments(_with_twins(a="node2"), replicas=3)) == "a"


@pytest.mark.parametrize(("last_name", "is_doubted"), [("node1", True), ("node3", False)])
def test_the_start_under_another_name_is_not_safe_without_the_assignments(last_name, is_doubted) -> None:
    cluster = _without_assignments(healthy(), replicas=None)
    stopped = replace(node_of(cluster, "node3").running.get(), up=False)
    cluster = changed(cluster, "node3", running=Seen(stopped, "systemd"), log=Seen((log(last_name),), "journal"))

    forecast = Prediction(cluster).forecast(Operation.START, ["node3"])
    assert ("second copy on node3" in refusal_of_forecast(Operation.START, forecast)) is is_doubted


@pytest.mark.parametrize(("replicas", "is_offered"), [(None, False), (1, False), (3, True)])
def test_no_rebuild_renames_a_server_that_may_have_a_second_copy(monkeypatch, replicas, is_offered) -> None:
    cluster = _without_assignments(_with_twins(a="node2"), replicas=replicas)
    rename = DeriveConfiguration((), "node2", "a:6222", (), "", node="a")
    monkeypatch.setattr(rebuild, "file_repair", lambda *_: RebuildPart(("nats.config",), (rename,)))

    assert (rebuild.rebuild(cluster, node_of(cluster, "a")) is not None) is is_offered


def test_rt004_each_node_gets_its_own_name_back_if_all_have_that_of_one() -> None:
    cluster = healthy()
    for name in ("node2", "node3"):
        cluster = changed(cluster, name, server_name=Seen("node1", "VARZ"))
    names = {finding.nodes: dict(finding.remedies[0].parameters)["value"] for finding in found("RT004", cluster)}
    assert names == {("node1", "node2"): "node2", ("node1", "node3"): "node3"}


def refusing_its_name(*streams: Assignment) -> Cluster:
    """Let the stopped node3 be the peer "Symphony 3", with a nats.config that its upgraded server refuses."""
    cluster = healthy()
    config = cluster.node("node3").nats_config.get()
    name = Located("Symphony 3", "nats.config:1:14")
    problem = ConfigProblem(name.where, "server_name: a name must not contain spaces", since="2.11")
    config = Seen(replace(config, server_name=name, problems=(problem,)), "nats.config")
    cluster = changed(cluster, "node3", nats_config=config, server_name=Seen(name.value, name.where), version=NOT_ASKED)
    state = Seen(MetaStore(SYSTEM, 3, tuple(map(peer_id, ("node1", "node2", name.value))), 40, streams), "storage")
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, store=Seen(replace(node.store.get(), meta=state), "storage"))
    return down(cluster, "node3")


def test_a_name_with_a_space_is_replaced_and_its_old_peer_removed() -> None:
    (remedy,) = only("CF001", refusing_its_name()).remedies
    assert remedy.title == "Set server_name to Symphony-3 on node3, and start it"
    assert "the old peer Symphony 3 must be removed" in remedy.follow_ups[0]


@pytest.mark.parametrize(
    "cluster",
    [holding(refusing_its_name(single("Symphony 3")), "node3", "ORDERS"), down(refusing_its_name(), "node2")],
    ids=["it has an only copy", "another node is down"],
)
def test_a_name_with_a_space_stays_while_a_new_one_would_do_harm(cluster: Cluster) -> None:
    (remedy,) = only("CF001", cluster).remedies
    assert remedy.title.startswith("Run node3 with nats-server 2.10")
    assert not remedy.procedure
