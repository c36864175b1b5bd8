"""JS010 and JS011: configurations of streams and numbers of replicas, on snapshots."""

from __future__ import annotations

import pytest

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    HeldStream,
    Kind,
    Seen,
    StreamConfig,
    StreamState,
    Subject,
)
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import SYMPHONY, USER, changed, healthy, judge, rebuilt, replace, without

from .judging import causes, only, silent, without_account
from .stream_states import BUCKET, leader, seen_by_leader, with_state, without_directory


def on_disk(cluster: Cluster, name: str, **settings: str) -> Cluster:
    """Give one node's file of the bucket these settings."""
    node = cluster.node(name)
    assert node is not None
    directories = tuple(
        replace(each, config=replace(each.config, settings=tuple(sorted(settings.items()))))
        if each.name == BUCKET and each.config is not None
        else each
        for each in node.stream_directories.get()
    )
    return changed(cluster, name, stream_directories=Seen(directories, f"/{name}"))


def everywhere(cluster: Cluster, **settings: str) -> Cluster:
    for node in cluster.nodes:
        cluster = on_disk(cluster, node.name, **settings)
    pairs = tuple(sorted(settings.items()))
    return with_state(cluster, BUCKET, lambda state: replace(state, config=replace(state.config, settings=pairs)))


def offline(cluster: Cluster) -> Cluster:
    """Take away what servers say: the streams are those of the files."""
    cluster = without(cluster, Kind.JETSTREAM)
    nodes = [
        replace(
            node,
            streams=Seen(
                tuple(
                    HeldStream(each.account, each.config, None)
                    for each in node.stream_directories.get()
                    if each.config is not None
                ),
                "files",
            ),
        )
        for node in cluster.nodes
    ]
    return rebuilt(cluster, nodes)


def test_js010_absent() -> None:
    """The files of all nodes and the leader have the same configuration."""
    assert judge("JS010", everywhere(healthy(), max_age="5", num_replicas="3")).result.status is CheckStatus.PASSED


def test_js010_one_file_differs_from_the_leader() -> None:
    cluster = on_disk(everywhere(healthy(), max_age="5"), "node3", max_age="6")
    (finding,) = judge("JS010", cluster).findings
    (evidence,) = finding.evidence
    assert (finding.subject, finding.nodes) == (Subject("stream", BUCKET, USER), ("node3",))
    assert finding.title == "The on-disk configuration of stream KV_jobs differs on node3: max_age"
    assert (evidence.expected, evidence.actual) == (f"max_age 5 (JSZ of {leader(cluster)})", "max_age 6")


def test_js010_all_files_differ_from_the_leader() -> None:
    """A change that no file has yet is one, though the files agree with each other."""
    cluster = everywhere(healthy(), max_age="5")
    for name in ("node1", "node2", "node3"):
        cluster = on_disk(cluster, name)
    (finding,) = judge("JS010", cluster).findings
    assert finding.nodes == ("node1", "node2", "node3")
    assert {entry.actual for entry in finding.evidence} == {"max_age (not set)"}


def test_js010_one_file_differs_from_the_others() -> None:
    cluster = offline(on_disk(everywhere(healthy(), max_age="5"), "node3", max_age="6"))
    (finding,) = judge("JS010", cluster).findings
    assert finding.nodes == ("node3",)
    assert finding.evidence[0].expected == "max_age 5 (meta.inf of node1)"


def test_js010_a_follower_does_not_decide_the_expected_configuration() -> None:
    """If the leader did not respond, the expected configuration is the one in the files of most nodes."""
    cluster = everywhere(healthy(), max_age="5")
    cluster = on_disk(cluster, "node3", max_age="6")
    cluster = without(cluster, Kind.STREAMS, [leader(cluster)])
    (finding,) = judge("JS010", cluster).findings
    assert finding.nodes == ("node3",)
    assert finding.evidence[0].expected == "max_age 5 (meta.inf of node1)"


def test_js010_of_two_files_neither_is_known_to_be_right() -> None:
    cluster = everywhere(healthy(), max_age="5")
    cluster = offline(on_disk(cluster, "node3", max_age="6"))
    cluster = without(cluster, Kind.STREAM_DIRECTORIES, ["node1"])
    (finding,) = judge("JS010", cluster).findings
    assert finding.nodes == ("node2", "node3")
    assert finding.title == "The on-disk configuration of stream KV_jobs differs between node2 and node3: max_age"
    assert "do not show which configuration is correct" in finding.detail
    assert [(entry.expected, entry.actual) for entry in finding.evidence] == [
        ("the same max_age on all nodes", "max_age 5"), ("the same max_age on all nodes", "max_age 6"),
    ]  # fmt: skip


def test_js010_a_tie_of_the_most_frequent_ones_is_a_tie() -> None:
    """Two, two and one: neither of the two is known to be right, whatever the fifth has."""
    cluster = everywhere(healthy(5), max_age="5")
    for name, age in (("node2", "6"), ("node4", "6"), ("node5", "7")):
        cluster = on_disk(cluster, name, max_age=age)
    (finding,) = judge("JS010", offline(cluster)).findings
    assert finding.nodes == ("node1", "node2", "node3", "node4", "node5")


@pytest.mark.parametrize("code", ["JS002", "JS003", "AC001", "AC003"])
def test_js010_is_not_explained_by_what_concerns_another_stream_or_account(code: str) -> None:
    """node3 lacks another stream, or another account: that is no reason for the other configuration of this one."""
    other = "KV_symphony_roles"
    cluster = on_disk(everywhere(healthy(), max_age="5"), "node3", max_age="6")
    cluster = without_directory(cluster, "node3", other)
    cluster = seen_by_leader(cluster, other, "node3", offline=True)
    cluster = without_account(cluster, "node3", SYMPHONY)
    assert judge(code, cluster).findings
    assert causes(cluster, "JS010", code) == {BUCKET: ""}


def test_js010_near_miss_scaling() -> None:
    """While a stream is scaled, its number of replicas reaches the files one after the other."""
    cluster = on_disk(everywhere(healthy(), num_replicas="3"), "node2", num_replicas="1")
    assert silent("JS010", cluster)
    assert silent("JS010", offline(cluster))


def test_js010_near_miss_encrypted() -> None:
    """A file that its server alone can read proves nothing, and nothing is reported."""
    cluster = healthy()
    node = cluster.node("node2")
    assert node is not None
    locked = tuple(
        replace(each, config=None, flaw="an encrypted one", encrypted=True) for each in node.stream_directories.get()
    )
    outcome = judge("JS010", changed(cluster, "node2", stream_directories=Seen(locked, "/node2")))
    assert (outcome.result.status, outcome.result.unproven) == (CheckStatus.SKIPPED, False)


def with_replicas(cluster: Cluster, count: int, storage: str = "file") -> Cluster:
    def change(state: StreamState) -> StreamState:
        config = StreamConfig(BUCKET, storage, count, None, (), ())
        return replace(state, config=config)

    return with_state(cluster, BUCKET, change)


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_js011_absent(nodes: int) -> None:
    """Every stream has as many replicas as the cluster's size asks for."""
    assert judge("JS011", healthy(nodes)).result.status is CheckStatus.PASSED


@pytest.mark.parametrize(("nodes", "count"), [(1, 2), (3, 5), (4, 4)])
def test_js011_more_than_the_policy(nodes: int, count: int) -> None:
    (finding,) = judge("JS011", with_replicas(healthy(nodes), count)).findings
    assert finding.subject == Subject("stream", BUCKET, USER)
    assert ("but the cluster has only" in finding.title) is (count > nodes)
    assert finding.evidence[0].where == "JSZ"
    assert finding.remedies[0].lines == (f"nats kv edit jobs --replicas {replicas_wanted(nodes)}",)
    assert finding.remedies[0].is_choice or finding.remedies[0].action is None


def test_js011_with_two_nodes_left_no_single_copy_is_recommended() -> None:
    (finding,) = judge("JS011", with_replicas(healthy(2), 3)).findings
    assert finding.remedies[0].title.startswith("Add a third node")
    assert finding.remedies[0].lines == ("nats server list",)


def test_js011_in_the_files() -> None:
    """Two of five nodes are gone: by meta.inf alone, on the nodes that have the directory."""
    five = offline(healthy(5))
    (finding,) = (
        each for each in judge("JS011", rebuilt(five, five.nodes[:3])).findings if each.subject.name == BUCKET
    )
    assert finding.nodes == ("node1", "node2", "node3")
    assert finding.evidence == (EvidenceEntry("node1", "meta.inf", "num_replicas 3", "num_replicas 5"),)


def test_js011_near_miss_in_memory_on_every_node() -> None:
    """A stream in memory may have a replica on every node, whatever the cluster's size asks for."""
    assert judge("JS011", with_replicas(healthy(4), 4, "memory")).findings == ()


def test_js011_in_memory_on_more_nodes_than_there_are() -> None:
    assert len(judge("JS011", with_replicas(healthy(3), 5, "memory")).findings) == 1


def with_meta(*, is_broken: bool = False) -> Cluster:
    """One copy's meta.inf on node2 tells no configuration."""
    cluster = healthy()
    node = cluster.node("node2")
    assert node is not None
    directories = tuple(
        replace(each, config=None, flaw="meta.inf:1:264: cut off", is_broken=is_broken) if each.name == BUCKET else each
        for each in node.stream_directories.get()
    )
    return changed(cluster, "node2", stream_directories=Seen(directories, "/node2"))


def test_js010_a_broken_meta_inf() -> None:
    """It is there, and it is no configuration: of that node, and of no other."""
    (finding,) = judge("JS010", with_meta(is_broken=True)).findings
    assert (finding.subject, finding.nodes) == (Subject("stream", BUCKET, USER), ("node2",))
    assert "cut off" in finding.evidence[0].actual


def test_js010_broken_files_are_told_node_by_node() -> None:
    cluster = with_meta(is_broken=True)
    broken = cluster.nodes[1].stream_directories
    findings = judge("JS010", changed(cluster, "node1", stream_directories=broken)).findings
    assert [finding.nodes for finding in findings] == [("node1",), ("node2",)]


def test_js010_near_miss_a_meta_inf_that_is_being_written() -> None:
    """What changed while it was read proves nothing."""
    outcome = judge("JS010", with_meta())
    assert (outcome.findings, outcome.result.status) == ((), CheckStatus.SKIPPED)


def test_js010_near_miss_default_of_sources() -> None:
    """Only servers before 2.14 give a duplicate window to a stream with sources."""
    sources = {"sources.0.name": "ORDERS"}
    assert silent("JS010", on_disk(everywhere(healthy(), **sources), "node2", duplicate_window="120", **sources))
    assert only("JS010", on_disk(everywhere(healthy()), "node2", duplicate_window="120"))


@pytest.mark.parametrize(("replicas", "action"), [(1, "stream.resubmit"), (3, None)])
def test_js010_the_only_replica_gets_its_file_back_without_a_restart(replicas: int, action: str | None) -> None:
    """A start would ignore the stream."""
    cluster = with_meta(is_broken=True)
    streams = (replace(each, config=replace(each.config, num_replicas=replicas)) for each in cluster.streams)
    findings = judge("JS010", replace(cluster, streams=tuple(streams))).findings
    assert [finding.remedies[0].action for finding in findings] == [action]
