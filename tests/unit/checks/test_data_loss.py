"""Data at risk: on directories as they lie on disks, and on snapshots of running clusters."""

from __future__ import annotations

import shutil
import struct
from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    Claim,
    ClaimKind,
    Cluster,
    Command,
    EvidenceState,
    Gap,
    Missing,
    Operation,
    Prediction,
    Reason,
    Seen,
    StreamKey,
)
from symphony_doctor.changes.repairs.actions.kept_streams import adopt
from symphony_doctor.diagnosis.engine.confirmation import unconfirmed_checks
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.action import Refusal
from symphony_doctor.model.cluster import ONE_SAMPLE
from symphony_doctor.model.identity import Located
from symphony_doctor.model.jetstream import (
    Assignment,
    MetaView,
    Position,
    StreamConfig,
    StreamDirectory,
    StreamState,
    UnusedStore,
)
from symphony_doctor.model.log import NEW_META_GROUP, LogEvent, LogKind
from symphony_doctor.model.server import Health, Running
from symphony_doctor.safety.gate import Gate
from symphony_doctor.testing import (
    NOW,
    SYMPHONY,
    USER,
    changed,
    healthy,
    installed_checks,
    judge,
    judge_all,
    log,
    rebuilt,
)

from .judging import only, silent, with_log, with_streams
from .meta_groups import assignment, entry, record, write_meta_group, write_stream
from .node_data import NODES, down, holding, known_streams, node_of, single, store, wizard_on_two
from .trees import Tree

ORDERS = StreamKey(USER, "ORDERS")


@pytest.fixture
def tree(tmp_path: Path) -> Tree:
    """Return three directories whose stores hold one replicated stream that the meta group knows."""
    made = Tree(tmp_path)
    for name in NODES:
        write_meta_group(store(made, name), made.identity.system.key, NODES, [assignment(USER, "ORDERS", *NODES)])
        write_stream(store(made, name), USER, "ORDERS", last=100)
        made.write(name, f"accounts/{USER}.jwt", made.user.jwt)
    return made


def lose_meta_group(tree: Tree, *names: str) -> None:
    for name in names:
        shutil.rmtree(store(tree, name) / tree.identity.system.key / "_js_")


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("code", ["DL001", "DL002", "DL003", "DL004", "DL005", "JS013"])
def test_a_stopped_cluster_is_at_no_risk(code: str, tree: Tree) -> None:
    assert judge(code, tree.cluster()).findings == ()


def two_disks_lost(tree: Tree) -> None:
    for name in NODES[1:]:
        shutil.rmtree(store(tree, name))


def store_renamed(tree: Tree) -> None:
    (tree.directory("node2") / "storage").rename(tree.directory("node2") / "storage.old")


@pytest.mark.quick_cases(2)
@pytest.mark.parametrize("fault", [wizard_on_two, two_disks_lost, store_renamed])
@pytest.mark.parametrize("late", NODES)
def test_no_remedy_moves_anything_outside_a_node(fault: Callable[[Tree], None], late: str, tree: Tree) -> None:
    """What a busy node did not show in time has no path, and that of its directory is none either."""
    fault(tree)
    cluster = tree.cluster()
    lost = Missing.of(Reason.READ_TIMED_OUT, node_of(cluster, late).directory or "")
    cluster = changed(cluster, late, store=lost, stream_directories=lost, streams=lost, account_files=lost)
    outcomes = judge_all(rebuilt(cluster, cluster.nodes)).values()
    remedies = [remedy for each in outcomes for finding in each.findings for remedy in finding.remedies]
    moves = [line.split() for remedy in remedies for line in remedy.lines if line.startswith("sudo mv ")]
    inside = tuple(f"{node.directory}/" for node in cluster.nodes)
    assert [line for line in moves if not all(word.startswith(inside) for word in line if word[0] == "/")] == []


# DL001


def test_dl001_fault_a_single_instance_gets_a_cluster_block(tree: Tree) -> None:
    """The streams were made by a server without a meta group; the other nodes are new."""
    lose_meta_group(tree, *NODES)
    for name in NODES[1:]:
        shutil.rmtree(store(tree, name))
    finding = only("DL001", tree.cluster())
    assert finding.title == "1 stream on node1 will be deleted: the meta group does not know it"
    assert finding.nodes == ("node1",)


def test_dl001_fault_on_two_nodes_both_are_backed_up_before_any_starts_as_a_member(tree: Tree) -> None:
    """Each start with a leader deletes what the meta group does not know, also on the node whose turn comes later."""
    for name in NODES[1:]:
        write_stream(store(tree, name), USER, f"ALONE-{name}", last=100, replicas=1)
    _, remedy = only("DL001", tree.cluster()).remedies
    commands = [each for each in remedy.commands if isinstance(each, Command)]
    saved = [at for at, each in enumerate(commands) if each.arguments[:3] == ("nats", "stream", "backup")]
    members = [at for at, each in enumerate(commands) if each.comment.startswith("5.")]
    assert [commands[at].node for at in saved] == list(NODES[1:])
    assert max(saved) < min(members)


def test_dl001_near_miss_streams_of_an_account_that_no_node_knows(tree: Tree) -> None:
    """No server loads them, so none deletes them: AC005 tells of them."""
    write_stream(store(tree, "node2"), "A" + "E" * 55, "ORDERS", last=100)
    assert judge("DL001", tree.cluster()).findings == ()
    (finding,) = judge("AC005", tree.cluster()).findings
    assert finding.nodes == ("node2",)
    keep, remove = finding.remedies
    assert "Do not restart node2" in keep.text
    assert not any("restart" in line for line in keep.lines)
    assert all(line.startswith("sudo mv -T ") for line in remove.lines if not line.startswith("#"))


def test_dl001_offers_no_repair_while_no_jwt_shows_the_identity_of_the_streams(tree: Tree) -> None:
    lose_meta_group(tree, *NODES)
    for name in NODES:
        for file in (tree.directory(name) / "accounts").iterdir():
            file.unlink()
    (remedy,) = only("DL001", replace(tree.cluster(), accounts=())).remedies
    assert (remedy.action, remedy.lines) == (None, ())
    assert "account JWTs" in remedy.title


def test_dl001_fault_the_meta_group_was_deleted_everywhere(tree: Tree) -> None:
    """One finding for all nodes; one server alone loads no replicated stream, so only the doctor can restore them."""
    lose_meta_group(tree, *NODES)
    finding = only("DL001", tree.cluster())
    assert finding.nodes == NODES
    (remedy,) = finding.remedies
    (line,) = remedy.lines
    assert remedy.action == "stream.adopt"
    assert line.startswith("symphony-doctor fix --select DL001,DL009 --restart ")


def test_dl001_fault_another_system_account_before_the_start(tree: Tree) -> None:
    """The meta group lives in the directory of the system account: with another one there is none."""
    other = "A" + "E" * 55
    former = tree.identity.system.key
    for name in NODES:
        (store(tree, name) / former).rename(store(tree, name) / other)
    (restore,) = only("DL001", tree.cluster()).remedies
    assert f"system_account {other}" in restore.text
    assert not any(" mv " in line for line in restore.lines)


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ("jetstream {", "jetstream {\n  enabled: false", "Add a jetstream block"),
        ("port:", "prt:", "Correct nats.config"),
    ],
)
def test_dl001_a_node_that_could_not_take_its_streams_back_is_not_stopped(tree, old, new, words) -> None:
    lose_meta_group(tree, *NODES)
    tree.write("node2", "nats.config", tree.read("node2", "nats.config").replace(old, new, 1))
    cluster = tree.cluster()
    (remedy,) = only("DL001", cluster).remedies
    assert (remedy.action, words in remedy.title, "on node2" in remedy.title) == (None, True, True)
    assert adopt.plan({}, cluster) == Refusal("with the present nats.config, JetStream would not start on node2")


def test_dl001_fault_another_system_account_while_the_servers_run() -> None:
    """All is well until the next restart: the file names another system account than the server has."""
    cluster = healthy()
    for node in cluster.nodes:
        server = replace(node.server.get(), system_account="A" + "E" * 55)
        kept = replace(node.store.get(), accounts=(SYMPHONY, USER, "A" + "E" * 55))
        cluster = changed(cluster, node.name, server=Seen(server, "VARZ"), store=Seen(kept, "storage"))
    finding = only("DL001", cluster)
    assert finding.nodes == NODES
    assert "system_account" in finding.remedies[0].text


def test_dl001_fault_a_bucket_made_while_the_node_ran_alone(tree: Tree) -> None:
    """The node knows the meta group, and the meta group never knew the bucket."""
    write_stream(store(tree, "node1"), USER, "KV_alone", replicas=1, last=3)
    finding = only("DL001", tree.cluster())
    assert finding.title.startswith("1 stream on node1")
    assert "KV_alone" in finding.detail
    # the server deletes its own copy in between: the backup must be on the host that restores it
    backups = [
        each
        for each in finding.remedies[1].commands
        if isinstance(each, Command) and {"backup", "restore"} & {*each.arguments}
    ]
    assert [each.node for each in backups] == ["node1", "node1"]


def test_dl001_absent_in_a_running_cluster() -> None:
    """Every stream is assigned."""
    assert silent("DL001", healthy())


def test_dl001_near_miss_a_stream_deleted_while_a_node_was_down(tree: Tree) -> None:
    """The node that was down still has the stream, and its own state knows it: it was deleted on purpose."""
    for name in NODES[:2]:
        shutil.rmtree(store(tree, name))
        write_meta_group(store(tree, name), tree.identity.system.key, NODES, [], index=50)
    assert judge("DL001", tree.cluster()).findings == ()


def test_dl001_near_miss_deleted_while_a_node_was_down_that_stopped_in_order(tree: Tree) -> None:
    """An orderly stop leaves a log that holds nothing but the mark of what was taken out of it."""
    test_dl001_near_miss_a_stream_deleted_while_a_node_was_down(tree)
    mark = struct.pack("<IQqH", 30, 40 | 1 << 62, 0, 0) + bytes(8)
    (store(tree, "node3") / tree.identity.system.key / "_js_" / "_meta_" / "msgs" / "1.blk").write_bytes(mark)
    assert judge("DL001", tree.cluster()).findings == ()


def test_dl001_near_miss_one_node_lost_its_meta_group(tree: Tree) -> None:
    """The others know the streams: the node learns them from the leader."""
    lose_meta_group(tree, "node2")
    assert judge("DL001", tree.cluster()).findings == ()


def test_dl001_near_miss_a_single_instance(tmp_path: Path) -> None:
    """Without a cluster block there is no meta group, and nothing is deleted."""
    alone = Tree(tmp_path, nodes=1)
    write_stream(store(alone, "node1"), USER, "ORDERS", replicas=1, last=3)
    alone.edit("node1", "nats.config", lambda text: text.partition("\ncluster {")[0] + "\n")
    assert judge("DL001", alone.cluster()).findings == ()


def test_dl001_near_miss_an_encrypted_store(tree: Tree) -> None:
    """The log of the meta group cannot be read: what it knows is unknown, and no stream is called lost."""
    for name in NODES:
        meta = store(tree, name) / tree.identity.system.key / "_js_" / "_meta_"
        (meta / "msgs" / "1.blk").write_bytes(bytes(range(256)) * 4)
    assert judge("DL001", tree.cluster()).findings == ()


# DL002


def emptied(tree: Tree, *names: str) -> Cluster:
    for name in names:
        shutil.rmtree(store(tree, name).parent)
    cluster = tree.cluster()
    for name in NODES:
        cluster = changed(cluster, name, running=Seen(Running(up=False, how="connection refused"), "INFO"))
    return cluster


def test_dl002_fault_two_machines_were_replaced(tree: Tree) -> None:
    """Two empty stores would elect a leader over the only full one."""
    cluster = emptied(tree, "node1", "node2")
    finding = only("DL002", cluster)
    assert finding.title == "node1 and node2 have empty stores and would outvote node3"
    assert not Prediction(cluster).forecast(Operation.START, ["node1"]).is_safe


def test_dl002_copies_the_accounts_to_a_node_without_them(tree: Tree) -> None:
    """With an empty resolver a server can lack the copied streams until its next start."""
    for file in (tree.directory("node1") / "accounts").iterdir():
        file.unlink()
    (remedy,) = only("DL002", emptied(tree, "node1", "node2")).remedies
    headings = {each.comment for each in remedy.commands if isinstance(each, Command)}
    assert {each for each in headings if "JWTs" in each} == {"2. Copy the account JWTs to node1"}


def test_dl002_fault_one_of_them_has_started(tree: Tree) -> None:
    """A server that has just started has a meta group without any entry: it is as empty as before."""
    shutil.rmtree(store(tree, "node1"))
    write_meta_group(store(tree, "node1"), tree.identity.system.key, NODES, index=0)
    assert only("DL002", emptied(tree, "node2")).nodes == ("node1", "node2")


def test_dl002_fault_the_only_copies_are_not_on_one_node(tree: Tree) -> None:
    """The nodes with data start before the empty ones."""
    write_stream(store(tree, "node3"), USER, "SHARED", last=10)
    cluster = emptied(tree, "node2")
    empty = cluster.nodes[1]
    five = replace(cluster, nodes=(*cluster.nodes, replace(empty, name="node4"), replace(empty, name="node5")))
    (remedy,) = only("DL002", five).remedies
    starts = [each.node for each in remedy.commands if isinstance(each, Command) and "start" in each.arguments]
    assert starts == ["node1", "node3", "node2", "node4", "node5"]


def test_dl002_near_miss_one_machine_was_replaced(tree: Tree) -> None:
    """Two nodes with the data are a majority."""
    assert judge("DL002", emptied(tree, "node1")).findings == ()


def test_dl002_near_miss_a_new_cluster(tmp_path: Path) -> None:
    """All stores are empty: there is nothing to lose."""
    cluster = Tree(tmp_path).cluster()
    for name in NODES:
        cluster = changed(cluster, name, running=Seen(Running(up=False, how="connection refused"), "INFO"))
    assert judge("DL002", cluster).findings == ()


def test_dl002_absent_in_a_running_cluster() -> None:
    """All nodes hold streams, and there is a leader."""
    assert silent("DL002", healthy())


def with_last(cluster: Cluster, stream: str, last: dict[str, int], *, behind: str) -> Cluster:
    """Let each server report another last message of a stream; the leader calls one replica not current."""

    def change(node: str, state: StreamState) -> StreamState:
        if state.config.name != stream:
            return state
        replicas = tuple(replace(each, current=each.name != behind, lag=9) for each in state.replicas)
        return replace(state, last_sequence=last[node], messages=last[node], replicas=replicas)

    return with_streams(cluster, change)


def test_dl002_fault_the_leader_has_less_than_a_replica() -> None:
    """The empty nodes were started: their leader has no messages, and node3 still has them."""
    name = next(each.name for each in healthy().streams if each.state and each.state.leader == "node1")
    finding = only("DL002", with_last(healthy(), name, {"node1": 0, "node2": 0, "node3": 50}, behind="node3"))
    assert finding.title == "node3 has the only complete copy of 1 stream"


@pytest.mark.parametrize("node_name", ["node3", "third-host"])
def test_dl002_fault_names_the_node_and_not_its_server(node_name: str) -> None:
    """A node can have another name than its server."""
    name = next(stream.name for stream in healthy().streams if stream.state and stream.state.leader == "node1")
    cluster = with_last(healthy(), name, {"node1": 0, "node2": 0, "node3": 50}, behind="node3")
    cluster = rebuilt(cluster, (*cluster.nodes[:2], replace(cluster.nodes[2], name=node_name)))
    finding = only("DL002", cluster)
    assert finding.nodes == (node_name,)
    assert f"Copy the storage of {node_name} to node1 and node2" in finding.remedies[0].title


def test_dl002_near_miss_a_replica_is_ahead_for_a_moment() -> None:
    """Servers are asked one after the other: a current replica may have newer messages than the leader had."""
    name = next(each.name for each in healthy().streams if each.state and each.state.leader == "node1")
    cluster = with_last(healthy(), name, {"node1": 50, "node2": 51, "node3": 52}, behind="")
    assert judge("DL002", cluster).findings == ()


def just_written(*samples: tuple[int, int, int]) -> Cluster:
    """Return samples, 2 s apart, of a stream with a new last message. node1 leads, and node3 is not current."""
    name = next(each.name for each in healthy().streams if each.state and each.state.leader == "node1")
    cluster = healthy()
    earlier = ONE_SAMPLE
    for last in samples:
        cluster = with_last(healthy(), name, dict(zip(NODES, last, strict=True)), behind="node3")
        cluster = replace(with_streams(cluster, lambda _, state: replace(state, last_at=NOW - 3)), earlier=earlier)
        earlier = Seen(replace(cluster, observed_at=NOW - 2), "an earlier sample")
    return cluster


def test_dl002_near_miss_a_busy_replica_responds_after_its_leader() -> None:
    """Seen under load: the leader reports the replica as not current, and it has stored more a moment later."""
    first = judge("DL002", just_written((223, 222, 238)))
    assert not first.findings
    assert unconfirmed_checks([first])
    assert silent("DL002", just_written((223, 222, 238), (459, 461, 481)))


def test_dl002_fault_the_empty_nodes_have_won_a_moment_ago() -> None:
    """The last message is new, so the second sample decides."""
    assert unconfirmed_checks([judge("DL002", just_written((0, 0, 50)))])
    assert only("DL002", just_written((0, 0, 50), (0, 0, 50))).nodes == ("node3",)


# DL003


def test_dl003_fault_the_only_copy_is_on_a_node_that_is_down() -> None:
    """It comes back with its node, unless that is replaced or removed."""
    cluster = holding(known_streams(down(healthy(), "node3"), single("node3")), "node3", "ORDERS")
    cluster = changed(cluster, "node3", log=Seen((log("node3", last_at=NOW - 3600),), "nats.log"))
    finding = only("DL003", cluster)
    assert finding.title == "1 stream exists only on node3"
    assert finding.claims == (Claim(ClaimKind.ONLY_COPY, ("node3",), streams=((USER, "ORDERS"),)),)
    assert not any("remove-node" in line for remedy in finding.remedies for line in remedy.lines)
    assert finding.remedies[0].lines[-1].startswith("symphony-doctor fix --select JS001 ")
    assert not Prediction(cluster).forecast(Operation.REMOVE, ["node3"]).is_safe
    assert Prediction(cluster).forecast(Operation.START, ["node3"]).is_safe


@pytest.mark.parametrize(
    "stream", [single("node3", storage="memory"), single("node3", is_mirror=True)], ids=["memory", "mirror"]
)
def test_dl003_near_miss_nothing_that_has_to_be_kept(stream: Assignment) -> None:
    """Memory streams are empty after a restart anyway, and mirrors are filled again."""
    cluster = holding(known_streams(down(healthy(), "node3"), stream), "node3", "ORDERS")
    assert judge("DL003", cluster).findings == ()


def test_dl003_near_miss_a_rolling_restart() -> None:
    """A node went down a moment ago and has its disk: what is there alone is back with it."""
    cluster = holding(known_streams(down(healthy(), "node3"), single("node3")), "node3", "ORDERS")
    assert judge("DL003", cluster).findings == ()


def test_dl003_near_miss_all_nodes_are_stopped() -> None:
    """Every copy is on a node that is down, for hours perhaps: nothing is wrong with that."""
    cluster = holding(known_streams(down(healthy(), *NODES), single("node3")), "node3", "ORDERS")
    for name in NODES:
        cluster = changed(cluster, name, log=Seen((log(name, last_at=NOW - 36000),), "nats.log"))
    assert judge("DL003", cluster).findings == ()


@pytest.mark.parametrize("misspelling", ["outes", "routes = ]"])
def test_dl003_near_miss_the_only_known_node_has_lost_its_routes(misspelling: str, tree: Tree) -> None:
    """The other peers of the meta group are not removed: nothing names them."""
    streams = [assignment(USER, "ORDERS", *NODES), assignment(USER, "KV_other", "node2")]
    lose_meta_group(tree, "node1")
    write_meta_group(store(tree, "node1"), tree.identity.system.key, NODES, streams)
    tree.edit("node1", "nats.config", lambda text: text.replace("routes", misspelling))
    assert judge("DL003", down(tree.cluster(["node1"]), "node1")).findings == ()


def test_dl003_near_miss_a_stopped_node_shares_a_stream_with_removed_ones(tree: Tree) -> None:
    """The stopped node returns with its copy."""
    lose_meta_group(tree, "node1")
    write_meta_group(
        store(tree, "node1"),
        tree.identity.system.key,
        (*NODES, "node4"),
        [assignment(USER, "ORDERS", "node1", "node4")],
        index=90,
    )
    assert judge("DL003", down(tree.cluster(), *NODES)).findings == ()


@pytest.mark.parametrize("stopped", [(), ("node3",)], ids=["quorum", "no quorum"])
def test_dl003_offers_to_give_up_a_removed_node(stopped: tuple[str, ...]) -> None:
    cluster = known_streams(healthy(), single("node4"))
    for node in cluster.nodes:
        jetstream = replace(node.jetstream.get(), meta=MetaView("node1", 4, ()))
        cluster = changed(cluster, node.name, jetstream=Seen(jetstream, "JSZ"))
    _, *ways_out = only("DL003", down(cluster, *stopped)).remedies
    assert len(ways_out) == (0 if stopped else 1)
    for removal in ways_out:
        assert (removal.condition, removal.is_alternative) == ("node4 is permanently lost", True)
        assert removal.lines[0].startswith("symphony-doctor remove-node node4 ")
        assert "ORDERS" in removal.costs[0]


def test_dl003_fault_the_disk_with_the_only_copy_is_new() -> None:
    """If the node starts, the stream is back, without its messages."""
    cluster = known_streams(down(healthy(), "node3"), single("node3"))
    finding = only("DL003", cluster)
    assert finding.title == "node3 had the only copy of 1 stream, and its disk is now empty"
    assert finding.claims == (Claim(ClaimKind.LOST, streams=((USER, "ORDERS"),)),)
    assert not Prediction(cluster).forecast(Operation.START, ["node3"]).is_safe


def test_dl003_fault_on_a_removed_node_while_no_server_names_the_peers() -> None:
    """After an election the leader gives the number of peers alone: one more than there are nodes."""
    cluster = known_streams(healthy(), single("node4"))
    for node in cluster.nodes:
        jetstream = replace(node.jetstream.get(), meta=MetaView("node1", 4, ()))
        cluster = changed(cluster, node.name, jetstream=Seen(jetstream, "JSZ"))
    assert "ORDERS" in only("DL003", cluster).detail


def test_dl003_absent_in_a_running_cluster() -> None:
    """Every node is up."""
    assert silent("DL003", healthy())


def test_dl003_fault_the_server_gets_another_name() -> None:
    """A server deletes what belongs to its former name."""
    cluster = known_streams(healthy(), single("node3"))
    config = node_of(cluster, "node3").nats_config.get()
    renamed = replace(config, server_name=Located("symphony-3", "nats.config:1:1"))
    cluster = changed(holding(cluster, "node3", "ORDERS"), "node3", nats_config=Seen(renamed, "nats.config"))
    finding = only("DL003", cluster)
    assert finding.title == "node3 will start with a new server_name and delete the only copy of 1 stream"
    assert finding.remedies[0].title == "Set server_name back to node3 in nats.config on node3 before the next start"
    assert not Prediction(cluster).forecast(Operation.RESTART, ["node3"]).is_safe


def test_dl003_fault_a_server_runs_under_another_name_and_still_has_its_streams() -> None:
    """Its former peer is no lost machine, so nothing may offer to remove that."""
    cluster = holding(known_streams(healthy(), single("node3")), "node3", "ORDERS")
    finding = only("DL003", changed(cluster, "node3", server_name=Seen("NAMELESS", "INFO")))
    assert (finding.title, finding.nodes) == ("1 stream belongs to the former server_name of node3", ("node3",))
    (remedy,) = finding.remedies
    assert remedy.title.startswith("Edit nats.config on node3: set server_name back to node3")


@pytest.mark.parametrize(("holder", "is_safe"), [("node1", True), ("node2", False)])
def test_a_node_gets_its_own_name_back_where_its_namesake_has_the_data(holder: str, is_safe: bool) -> None:  # noqa: FBT001
    """node2 runs as node1: what belongs to that name is on the disk of node1, unless it was made on node2."""
    cluster = known_streams(healthy(), single("node1"))
    server = replace(node_of(cluster, "node2").server.get(), server_name="node1")
    cluster = changed(cluster, "node2", server_name=Seen("node1", "VARZ"), server=Seen(server, "VARZ"))
    assert Prediction(holding(cluster, holder, "ORDERS")).forecast(Operation.RESTART, ["node2"]).is_safe is is_safe


def test_a_copy_that_misses_messages_is_not_a_whole_one() -> None:
    """Two replicas are behind: their leader must not be removed, though three nodes have the directory."""
    name = next(each.name for each in healthy().streams if each.state and each.state.leader == "node1")
    cluster = with_last(healthy(), name, {"node1": 50, "node2": 50, "node3": 10}, behind="node2")
    forecast = Prediction(with_replica(cluster, name, "node3")).forecast(Operation.REMOVE, ["node1"])
    assert [loss.node for loss in forecast.losses] == ["node1"]
    assert name in {key.name for key in forecast.losses[0].streams}


def with_replica(cluster: Cluster, stream: str, behind: str) -> Cluster:
    """Let the leader call one more replica not current."""

    def change(_: str, state: StreamState) -> StreamState:
        replicas = tuple(replace(each, current=False) if each.name == behind else each for each in state.replicas)
        return replace(state, replicas=replicas) if state.config.name == stream else state

    return with_streams(cluster, change)


@pytest.mark.parametrize("code", ["DL001", "DL002", "DL003", "DL004", "DL005", "JS013"])
def test_one_directory_of_three_puts_nothing_at_risk(code: str, tree: Tree) -> None:
    """The other nodes are known by their addresses alone: their streams are theirs."""
    shutil.rmtree(store(tree, "node1") / tree.identity.system.key)
    streams = [assignment(USER, "ORDERS", *NODES), assignment(USER, "KV_other", "node2")]
    write_meta_group(store(tree, "node1"), tree.identity.system.key, NODES, streams)
    assert judge(code, tree.cluster(["node1"])).findings == ()


# DL004 and JS013


def configured_store(cluster: Cluster, name: str, store_dir: str) -> Cluster:
    """Write another store_dir into the nats.config of a node."""
    config = node_of(cluster, name).nats_config.get()
    assert config.jetstream is not None
    block = replace(config.jetstream, store_dir=Located(store_dir, "nats.config:12:3"))
    return changed(cluster, name, nats_config=Seen(replace(config, jetstream=block), "nats.config"))


def test_dl004_fault_the_file_names_another_directory() -> None:
    """Each store is moved before its server starts again."""
    cluster = configured_store(configured_store(healthy(), "node1", "/data/nats"), "node2", "/data/nats")
    finding = only("DL004", cluster)
    assert finding.title == "node1 and node2 will start with a different store: store_dir was changed or replaced"
    assert any(
        "mv -T" in line and line.endswith(" /node1/storage/jetstream /data/nats/jetstream")
        for line in finding.remedies[0].lines
    )


def test_dl004_sets_store_dir_back_if_an_ignored_move_would_hide_an_only_copy() -> None:
    cluster = holding(known_streams(healthy(), single("node1")), "node1", "ORDERS")
    (remedy,) = only("DL004", configured_store(cluster, "node1", "/data/nats")).remedies
    assert (remedy.action, dict(remedy.parameters)["value"]) == ("config.set", "/node1/storage")
    assert "the only copy of ORDERS" in remedy.follow_ups[0]
    assert only("DL004", configured_store(cluster, "node2", "/data/nats")).remedies[0].title.startswith("Move")


def test_the_gate_names_a_changed_store_as_its_reason() -> None:
    gate = Gate(configured_store(healthy(), "node1", "/data/nats"))
    (gate_refusal,) = gate.gate_refusals(["node1"])
    assert (
        gate_refusal.text == "node1 would start with a different store, because its store_dir was changed or replaced"
    )
    assert gate.gate_refusals(["node2"]) == ()


def test_dl004_fault_changed_while_the_server_is_stopped(tree: Tree) -> None:
    """The configured store is empty, and the streams lie beside it."""
    tree.replace("node2", "nats.config", "storage", "bigdisk")
    finding = only("DL004", tree.cluster())
    assert finding.nodes == ("node2",)


def test_dl004_near_miss_the_store_is_empty_and_the_former_one_is_not_found() -> None:
    """There is no directory to move. DL008 and JS038 report a store that has vanished."""
    store_of_node = replace(node_of(healthy(), "node2").store.get(), accounts=())
    cluster = changed(
        healthy(),
        "node2",
        store=Seen(store_of_node, store_of_node.path),
        stream_directories=Seen((), "/node2/storage/jetstream"),
    )
    assert silent("DL004", cluster)
    assert only("JS038", cluster).title == "The store of node2 has vanished"


def test_dl004_absent_in_a_running_cluster() -> None:
    """The servers use the store of nats.config."""
    assert silent("DL004", healthy())


def test_dl004_near_miss_another_spelling_of_the_same_directory() -> None:
    """A relative path, a slash at the end and a detour lead to the same place."""
    cluster = healthy()
    for name, spelling in zip(NODES, ("storage/", "./storage", "/node3/x/../storage"), strict=True):
        cluster = configured_store(cluster, name, spelling)
    assert judge("DL004", cluster).findings == ()


def served_from(cluster: Cluster, name: str, store_dir: str) -> Cluster:
    """Let the server of a node report another store."""
    jetstream = replace(node_of(cluster, name).jetstream.get(), store_dir=store_dir)
    return changed(cluster, name, jetstream=Seen(jetstream, "JSZ"))


def test_dl004_near_miss_the_server_reports_a_relative_path() -> None:
    """In a container nats.config may name the whole path of what the server calls by its working directory."""
    cluster = configured_store(healthy(), "node1", "/data/storage")
    assert judge("DL004", served_from(cluster, "node1", "storage/jetstream")).findings == ()
    assert judge("DL004", served_from(cluster, "node1", "./storage/jetstream")).findings == ()


def test_dl004_fault_another_directory_than_the_relative_path() -> None:
    """The configured path does not end with the relative one that the server reports."""
    cluster = served_from(configured_store(healthy(), "node1", "/data/nats"), "node1", "storage/jetstream")
    assert only("DL004", cluster).nodes == ("node1",)


def test_js013_fault_the_streams_stayed_in_the_former_store(tree: Tree) -> None:
    """The servers have started with another directory, where other streams are by now."""
    for name in NODES:
        tree.replace(name, "nats.config", "storage", "bigdisk")
        write_meta_group(tree.directory(name) / "bigdisk" / "jetstream", tree.identity.system.key, NODES)
        write_stream(tree.directory(name) / "bigdisk" / "jetstream", USER, "KV_new", last=1)
    finding = only("JS013", tree.cluster())
    assert finding.title == "1 stream on node1, node2 and node3 is in a store that no server uses"
    assert "/storage/jetstream" in finding.detail


@pytest.mark.parametrize(("name", "is_offered"), [("storage.old", True), ("storage.part", False)])
def test_dl004_never_moves_half_of_a_copy_into_place(tree: Tree, name: str, *, is_offered: bool) -> None:
    (tree.directory("node2") / "storage").rename(tree.directory("node2") / name)
    (tree.directory("node2") / "storage").mkdir()
    assert bool(judge("DL004", tree.cluster()).findings) == is_offered


def test_js013_fault_the_server_works_in_another_directory() -> None:
    """store_dir is a relative path, and the server was started elsewhere: it has none of the streams on the disk."""
    cluster = healthy()
    for name in NODES:
        empty = replace(node_of(cluster, name).jetstream.get(), streams=(), store_dir="storage/jetstream")
        cluster = changed(cluster, name, jetstream=Seen(empty, "JSZ"))
    finding = only("JS013", replace(cluster, streams=()))
    assert finding.nodes == NODES
    assert "KV_symphony_roles" in finding.detail
    assert "/node1/storage/jetstream" in finding.detail


def test_js013_near_miss_the_operator_does_not_trust_the_accounts_of_the_streams() -> None:
    """The server has started with the right store, but with the operator of another cluster."""
    cluster = healthy()
    for node in cluster.nodes:
        empty = replace(node.jetstream.get(), streams=())
        (operator,) = node.server.get().operators
        other = replace(operator, subject="O" + "E" * 55, signing_keys=())
        server = replace(node.server.get(), operators=(other,))
        cluster = changed(cluster, node.name, jetstream=Seen(empty, "JSZ"), server=Seen(server, "VARZ"))
    assert silent("JS013", replace(cluster, streams=()))


def test_js013_near_miss_streams_that_the_server_is_still_loading() -> None:
    """A server that is not healthy yet may have the streams in a moment."""
    cluster = healthy()
    for name in NODES:
        empty = replace(node_of(cluster, name).jetstream.get(), streams=())
        recovers = Seen(Health(ok=False, problems=("JetStream is not current with the meta leader",)), "HEALTHZ")
        cluster = changed(cluster, name, jetstream=Seen(empty, "JSZ"), health=recovers)
    assert judge("JS013", replace(cluster, streams=())).findings == ()


def test_js013_fault_on_most_nodes_but_not_all(tree: Tree) -> None:
    """The former stores and the newer one of the third node have two histories: a person decides."""
    for name in ("node1", "node2"):
        tree.replace(name, "nats.config", "storage", "bigdisk")
        write_meta_group(tree.directory(name) / "bigdisk" / "jetstream", tree.identity.system.key, NODES)
        write_stream(tree.directory(name) / "bigdisk" / "jetstream", USER, "KV_new", last=1)
        write_stream(store(tree, name), USER, "GONE", last=10)
    (remedy,) = only("JS013", tree.cluster()).remedies
    assert remedy.commands == ()
    assert "node3 uses newer stores" in remedy.text


@pytest.mark.parametrize("peers", [("node1",), ("node2",), NODES, ()])
def test_js013_fault_one_node_goes_back_only_for_its_own_streams(tree: Tree, peers: tuple[str, ...]) -> None:
    """Its server deletes a stream that is assigned elsewhere or not at all, and other replicas outvote it."""
    lose_meta_group(tree, *NODES)
    known = [assignment(USER, "ORDERS", *NODES), *([assignment(USER, "OLD", *peers)] if peers else [])]
    for name in NODES:
        write_meta_group(store(tree, name), tree.identity.system.key, NODES, known)
    write_stream(tree.directory("node1") / "former" / "jetstream", USER, "OLD", replicas=1, last=10)
    (remedy,) = only("JS013", tree.cluster()).remedies
    assert bool(remedy.commands) == (peers == ("node1",))


def test_js013_fault_single_copies_on_most_nodes(tree: Tree) -> None:
    """No other node has a copy that could differ: they are taken from the former store."""
    lose_meta_group(tree, *NODES)
    known = [assignment(USER, "ORDERS", *NODES), *(assignment(USER, f"OF-{name}", name) for name in NODES[:2])]
    for name in NODES:
        write_meta_group(store(tree, name), tree.identity.system.key, NODES, known)
    for name in NODES[:2]:
        write_stream(tree.directory(name) / "former" / "jetstream", USER, f"OF-{name}", replicas=1, last=10)
    (remedy,) = only("JS013", tree.cluster()).remedies
    copies = [each for each in remedy.commands if isinstance(each, Command) and "diff" in each.arguments]
    assert [each.node for each in copies] == ["node1", "node2"]
    for each in copies:
        assert f"{tree.directory(each.node)}/former/jetstream/{USER}/streams/OF-{each.node}" in each.arguments


@pytest.mark.parametrize(("last_sequence", "warns"), [(-1, True), (0, False)], ids=["unread", "read"])
def test_js013_fault_names_the_single_copies_that_it_did_not_compare(last_sequence: int, *, warns: bool) -> None:
    """The server has created ORDERS again, and the doctor reads only a sample of the former store."""
    assigned = [replace(single(name), stream=f"OF-{name}") for name in NODES[:2]]
    cluster = holding(known_streams(healthy(), single("node1"), *assigned), "node1", "ORDERS")
    for name in NODES[:2]:
        positions = (Position(USER, f"OF-{name}", 50, NOW), Position(USER, "ORDERS", last_sequence, 0.0))
        used = replace(node_of(cluster, name).store.get(), unused=(UnusedStore("/old/jetstream", positions),))
        cluster = changed(cluster, name, store=Seen(used, used.path))
    (remedy,) = only("JS013", cluster).remedies
    assert remedy.title.startswith("Copy these streams")
    assert ("could not compare ORDERS." in remedy.text) == warns


def test_js013_fault_a_server_that_catches_up_is_waited_for() -> None:
    """It does not list its streams yet, so it is unknown whether the meta group still has this one."""
    used = node_of(healthy(), "node1").store.get()
    former = UnusedStore("/old/jetstream", (Position(USER, "OLD", 50, NOW),))
    cluster = changed(healthy(), "node1", store=Seen(replace(used, unused=(former,)), used.path))
    assert only("JS013", cluster).remedies[0].commands == ()
    recovers = Seen(Health(ok=False, problems=("JetStream is not current with the meta leader",)), "HEALTHZ")
    (remedy,) = only("JS013", changed(cluster, "node1", health=recovers)).remedies
    (line,) = (each for each in remedy.lines if not each.startswith("#"))
    assert " --wait " in line


def test_js013_near_miss_a_copy_of_what_is_there(tree: Tree) -> None:
    """A backup in the node's directory holds nothing that the store lacks."""
    shutil.copytree(tree.directory("node1") / "storage", tree.directory("node1") / "storage.before")
    assert judge("JS013", tree.cluster()).findings == ()


@pytest.mark.parametrize("unread_count", [0, 7])
def test_js013_lists_the_nodes_with_an_unknown_store_by_name(unread_count: int) -> None:
    cluster = healthy(7)
    former = UnusedStore("/old/jetstream", (Position(USER, "OLD", 50, NOW),))
    unread = Missing.of(Reason.READ_TIMED_OUT)
    names = [node.name for node in cluster.nodes[:unread_count]]
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, store=Seen(replace(node.store.get(), unused=(former,)), "storage"))
    for name in names:
        cluster = changed(cluster, name, nats_config=unread, jetstream=unread)
    check = next(check for check in installed_checks() if check.code == "JS013")
    assert [result.node for result in check(cluster) if isinstance(result, Gap)] == names


def test_js013_absent_in_a_running_cluster() -> None:
    """There is no other store."""
    assert silent("JS013", healthy())


# DL005


def at_positions(tree: Tree, *last: int, hours: tuple[float, ...] = (0, 0, 0)) -> Cluster:
    for name, position, hour in zip(NODES, last, hours, strict=True):
        shutil.rmtree(store(tree, name) / USER)
        write_stream(store(tree, name), USER, "ORDERS", last=position, at=NOW + 3600 * hour)
    return tree.cluster()


def test_dl005_fault_copies_of_different_moments(tree: Tree) -> None:
    """The newest copy alone has the last messages: the two others are the majority."""
    finding = only("DL005", at_positions(tree, 500, 100, 200, hours=(9, 1, 2)))
    assert finding.title == "The stores are from different times: the newest data is only on node1"


def test_dl005_fault_what_a_node_alone_has_is_put_back_from_its_own_store(tree: Tree) -> None:
    """The former store gets a name of its own: an older copy beside it must not be taken for it."""
    at_positions(tree, 500, 100, 200, hours=(9, 1, 2))
    write_stream(store(tree, "node2"), USER, "SINGLE", last=50, replicas=1)
    cluster = tree.cluster()
    lines = [line for line in only("DL005", cluster).remedies[0].lines if "storage.before" in line and "node2" in line]
    _, moved, put_back, _ = (line for line in lines if "reject_linked_backup" not in line)
    former = moved.split()[-1].removesuffix("/jetstream")
    assert moved.startswith("sudo mv -T ")
    assert former != str(store(tree, "node2").parent) + ".before"
    assert f"-C {former} " in put_back
    assert "SINGLE" in put_back
    later = only("DL005", replace(cluster, observed_at=cluster.observed_at + 60)).remedies[0].lines
    assert moved not in later


def test_dl005_fault_the_newest_store_lacks_a_replicated_stream(tree: Tree) -> None:
    """No store can replace the others: started from the newest to the oldest, each stream keeps its newest copy."""
    at_positions(tree, 500, 100, 200, hours=(9, 1, 2))
    for name, last in (("node2", 10), ("node3", 20)):
        write_stream(store(tree, name), USER, "SHARED", last=last)
    (remedy,) = only("DL005", tree.cluster()).remedies
    starts = [each.node for each in remedy.commands if isinstance(each, Command) and "start" in each.arguments]
    assert starts == ["node1", "node3", "node2"]
    assert not any(" cp " in line or " mv " in line for line in remedy.lines)


def test_dl005_near_miss_one_node_has_an_old_copy(tree: Tree) -> None:
    """The majority has the newest messages: the old copy catches up."""
    assert judge("DL005", at_positions(tree, 500, 500, 100, hours=(9, 9, 1))).findings == ()


def test_dl005_near_miss_stopped_under_load(tree: Tree) -> None:
    """A node that stops last may have messages of the last seconds that were not acknowledged."""
    assert judge("DL005", at_positions(tree, 520, 500, 500, hours=(0.001, 0, 0))).findings == ()


def with_raft_logs(tree: Tree, *ends: float | None) -> Cluster:
    """Give ORDERS on each node a Raft log whose last entry is of that time; ``None`` for an empty log."""
    for name, end in zip(NODES, ends, strict=True):
        folder = store(tree, name) / tree.identity.system.key / "_js_" / "S-ORDERS" / "msgs"
        folder.mkdir(parents=True)
        (folder / "1.blk").write_bytes(b"" if end is None else record(7, entry(), at=end))
    return tree.cluster()


@pytest.mark.parametrize("end", [None, NOW])
def test_dl005_fault_copies_that_are_seconds_apart(end: float | None, tree: Tree) -> None:
    """The Raft logs of the majority do not have the newest message either."""
    at_positions(tree, 500, 500, 520, hours=(0, 0, 0.001))
    assert only("DL005", with_raft_logs(tree, end, end, None)).nodes == ("node3",)


def test_dl005_near_miss_the_newest_messages_are_in_the_raft_log(tree: Tree) -> None:
    """A replica that stopped under load applies them at its start."""
    at_positions(tree, 500, 500, 520, hours=(0, 0, 0.001))
    assert judge("DL005", with_raft_logs(tree, None, NOW + 3.6, None)).findings == ()


def know_later_stream(tree: Tree, name: str, index: int) -> None:
    shutil.rmtree(store(tree, name) / tree.identity.system.key)
    streams = [assignment(USER, "ORDERS", *NODES), assignment(USER, "LATEST", "node3")]
    write_meta_group(store(tree, name), tree.identity.system.key, NODES, streams, index=index)


def test_dl005_fault_a_stream_was_created_between_the_copies(tree: Tree) -> None:
    """The state of the meta group on the two older disks does not know it."""
    know_later_stream(tree, "node3", 60)
    write_stream(store(tree, "node3"), USER, "LATEST", last=200, replicas=1)
    finding = only("DL005", tree.cluster())
    assert finding.nodes == ("node3",)
    assert "LATEST" in finding.detail


def test_dl005_near_miss_a_majority_knows_the_later_stream(tree: Tree) -> None:
    """The node that stopped last has some more entries in its log."""
    know_later_stream(tree, "node3", 60)
    know_later_stream(tree, "node2", 58)
    write_stream(store(tree, "node3"), USER, "LATEST", last=200, replicas=1)
    assert judge("DL005", tree.cluster()).findings == ()


def test_dl005_fault_another_store_has_the_newest_copy_of_one_stream(tree: Tree) -> None:
    """No store is replaced then."""
    at_positions(tree, 500, 100, 200, hours=(9, 1, 2))
    for name, last in zip(NODES, (10, 20, 20), strict=True):
        write_stream(store(tree, name), USER, "SHARED", last=last)
    (remedy,) = only("DL005", tree.cluster()).remedies
    assert remedy.title.startswith("Start the nodes in this order")


def test_dl005_absent_in_a_running_cluster() -> None:
    """Servers that run have started already."""
    assert silent("DL005", healthy())


# a node that runs alone


def alone(*, replicas: int) -> Cluster:
    """Return a single server that serves no stream, and whose disk has streams with so many replicas."""
    cluster = healthy(1)
    (node,) = cluster.nodes
    config = replace(node.nats_config.get(), cluster=None)
    on_disk = StreamDirectory(USER, "ORDERS", StreamConfig("ORDERS", "file", replicas, None, (), ()), None)
    return changed(
        cluster,
        node.name,
        nats_config=Seen(config, "nats.config"),
        jetstream=Seen(replace(node.jetstream.get(), meta=None, streams=()), "JSZ"),
        stream_directories=Seen((on_disk,), "storage"),
    )


def test_dl007_fault_the_cluster_block_was_taken_out() -> None:
    """The replicated streams are on the disk, and the server does not load them."""
    finding = only("DL007", alone(replicas=3))
    assert finding.title == "node1 runs without its cluster, and does not serve 1 replicated stream"
    assert not any("systemctl" in line for remedy in finding.remedies for line in remedy.lines)


def test_dl007_near_miss_a_cluster_was_reduced_to_one_node() -> None:
    """All streams were scaled to 1 replica before."""
    assert silent("DL007", alone(replicas=1))


def test_dl007_absent_in_a_healthy_cluster() -> None:
    """Every server is a member of the meta group."""
    assert silent("DL007", healthy())


def started(*streams: str, meta: str = "") -> list[tuple[float, str]]:
    """Return the lines of one start with these streams on the disk."""
    lines = [
        "[INF] Starting nats-server",
        '[INF]   Store Directory: "/node2/storage/jetstream"',
        *(f"[INF]   Starting restore for stream '{USER} > {name}'" for name in streams),
        *([f"[INF] JetStream cluster {meta}"] if meta else []),
        "[INF] Server is ready",
    ]
    return [(100, line) for line in lines]


def test_dl006_fault_a_stream_of_the_time_alone_is_deleted_without_a_line() -> None:
    """The log shows that the server had it when it returned, and not when it left."""
    lines = [*started("OLD"), *started("OLD", "NEW"), *started("OLD", "NEW", "KV_jobs", meta="recovering state")]
    assert only("DL006", with_log(healthy(), *lines)).detail.startswith("NEW is gone from that store.")


@pytest.mark.parametrize("first", ["", "recovering state"])
def test_dl006_near_miss_a_stream_was_deleted_on_purpose(first: str) -> None:
    """The node had it before it ran alone, or never ran alone."""
    lines = [*started(*(() if first else ("OLD",)), meta=first), *started("OLD", meta="recovering state")]
    assert silent("DL006", with_log(healthy(), *lines))


# data on several identities


def test_dl001_fault_data_on_several_identities(tree: Tree) -> None:
    """The node with the most messages is proposed, and a person decides."""
    wizard_on_two(tree)
    for name, account, last in (("node1", USER, 100), ("node2", SYMPHONY, 300)):
        shutil.rmtree(store(tree, name))
        write_stream(store(tree, name), account, "ORDERS", last=last, replicas=1)
        tree.write(name, f"accounts/{account}.jwt", tree.user.jwt)
    shutil.rmtree(store(tree, "node3"))
    report = diagnose(installed_checks(), tree.cluster())
    (finding,) = (each.finding for each in report.findings if each.code == "DL001")
    assert finding.decision == (
        "Decide whose data stays in the cluster: node2 has 1 stream, and users wrote at least 300 messages; "
        "node1 has 1 stream, and users wrote at least 100 messages"
    )
    (remedy,) = finding.remedies
    assert "ORDERS has messages up to 100 on node1" in remedy.text
    assert (remedy.action, remedy.refused_action) == (None, "cluster.join")
    assert remedy.lines[-1].split()[:3] == ["symphony-doctor", "join", str(tree.directory("node2"))]


# what a server writes to disk


def test_the_log_after_the_snapshot_counts(tree: Tree) -> None:
    """Streams that were added and deleted since the snapshot are known from the log."""
    import json

    add = b"\0" + json.dumps(assignment(USER, "KV_new", *NODES)).encode()
    drop = b"\2" + json.dumps(assignment(USER, "ORDERS", *NODES)).encode()
    written = record(41, entry(add)) + record(42, entry(drop))
    for name in NODES:
        (store(tree, name) / tree.identity.system.key / "_js_" / "_meta_" / "msgs" / "1.blk").write_bytes(written)
    prediction = Prediction(tree.cluster())
    assert set(prediction.assignments or ()) == {StreamKey(USER, "KV_new")}


def test_only_the_newest_state_is_read(tree: Tree) -> None:
    """With tens of thousands of streams one state takes seconds. That of the majority is read only if it is older."""
    assert sum(node.store.get().meta.get().assignments is not None for node in tree.cluster().nodes) == 1
    shutil.rmtree(store(tree, "node2") / tree.identity.system.key)
    write_meta_group(
        store(tree, "node2"), tree.identity.system.key, NODES, [assignment(USER, "ORDERS", *NODES)], index=60
    )
    metas = [node.store.get().meta.get() for node in tree.cluster().nodes]
    assert [each.assignments is not None for each in metas] == [True, True, False]
    assert [each.index for each in metas] == [40, 60, 40]


def test_a_node_whose_store_was_not_looked_at_is_a_risk_and_no_finding() -> None:
    """It is down, and no disk tells what it holds: removing it is not called safe."""
    cluster = down(healthy(), "node3")
    lost = Missing(EvidenceState.NOT_ASKED, "its directory was not given")
    cluster = changed(cluster, "node3", store=lost, stream_directories=lost)
    assert judge("DL003", cluster).findings == ()
    forecast = Prediction(cluster).forecast(Operation.REMOVE, ["node3"])
    assert (forecast.losses, [name for name, _ in forecast.unknown]) == ((), ["node3"])


# DL006


def deletion(name: str, stream: str, *, peer: str = NEW_META_GROUP) -> LogEvent:
    text = f"Detected orphaned stream '{USER} > {stream}', will cleanup"
    where = f"/{name}/nats.log:9"
    return LogEvent(LogKind.STREAM_DELETED, f"{USER} > {stream}", peer, 1, 1, NOW - 60, NOW - 60, text, where)


def test_dl006_absent_without_such_a_line() -> None:
    """The logs of a healthy cluster."""
    assert silent("DL006", healthy())


def test_dl006_near_miss_a_stream_deleted_while_the_node_was_down() -> None:
    """The server knew the meta group: it removes what was deleted on purpose."""
    cluster = changed(healthy(), "node1", log=Seen((log("node1", deletion("node1", "OLD", peer="")),), "nats.log"))
    assert judge("DL006", cluster).findings == ()


def test_dl006_names_what_was_deleted() -> None:
    cluster = changed(healthy(), "node1", log=Seen((log("node1", deletion("node1", "OLD")),), "nats.log"))
    finding = only("DL006", cluster)
    assert finding.title == "node1 deleted 1 stream that the new meta group did not know"
    assert "OLD" in finding.detail
    consumer = deletion("node2", "KV_jobs > billing")
    both = changed(cluster, "node2", log=Seen((log("node2", deletion("node2", "OLD"), consumer),), "nats.log"))
    title = "node1 and node2 deleted 1 stream and 1 durable consumer that the new meta group did not know"
    assert only("DL006", both).title == title
