"""JS016: copies of a stream that stay different."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Operation, Prediction, Seen
from symphony_doctor.model.cluster import ONE_SAMPLE
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.model.steps import MoveAside
from symphony_doctor.model.stored_copy import StoredCopies, StoredCopy
from symphony_doctor.testing import NOW, SYMPHONY, changed, healthy, judge

from .judging import only, silent, with_streams

BUCKET = "KV_symphony_business_units"
"""Its leader is node1."""


def with_copies(
    messages: dict[str, int], *, ago: dict[str, float] | None = None, current: bool = True, lag: int = 0
) -> Cluster:
    """Give each server so many messages of a bucket, the last one so many seconds old."""

    def change(node: str, state: StreamState) -> StreamState:
        if state.config.name != BUCKET:
            return state
        replicas = tuple(
            replace(each, current=current, active=0.1 if current else 0.0, lag=lag) if each.name == "node3" else each
            for each in state.replicas
        )
        count = messages[node]
        at = NOW - (ago or {}).get(node, 300)
        return replace(state, messages=count, last_sequence=count, last_at=at, replicas=replicas)

    return with_streams(healthy(), change)


def sampled(earlier: Cluster, now: Cluster) -> Cluster:
    return replace(now, earlier=Seen(replace(earlier, observed_at=NOW - 5), "an earlier sample"))


def once(cluster: Cluster) -> Cluster:
    """Leave out the earlier sample."""
    return replace(cluster, earlier=ONE_SAMPLE)


OTHER_HISTORY = with_copies(
    {"node1": 125, "node2": 125, "node3": 400}, ago={"node1": 5, "node2": 5, "node3": 90}, current=False, lag=9
)


def test_js016_fault_two_nodes_were_restored_from_a_backup() -> None:
    """One answer of each server is enough: the longer copy has the older end."""
    finding = only("JS016", once(OTHER_HISTORY))
    assert finding.title == f"Stream {BUCKET} has different messages on node3 than on the leader"
    assert finding.detail.startswith("Do not restart node1. The replica on node3 could become the leader")
    lines = finding.remedies[0].lines
    assert any(each.startswith("sudo mv -T /node3/storage/jetstream/") and "_js_" in each for each in lines)
    # who has the longer copy, and has not the newest messages, is no last copy
    assert judge("DL002", OTHER_HISTORY).findings == ()


def moved_paths(cluster: Cluster, node: str = "node3") -> list[str]:
    """Return the last part of each path that the repair of a node moves aside."""
    (finding,) = (each for each in judge("JS016", once(cluster)).findings if each.nodes == (node,))
    return [step.path.rpartition("/")[2] for step in finding.remedies[0].procedure if isinstance(step, MoveAside)]


DAMAGED = changed(
    with_copies({"node1": 50, "node2": 50, "node3": 49}),
    "node3",
    stored_copies=Seen(StoredCopies((StoredCopy(SYMPHONY, BUCKET, compared=2),)), "store"),
)
GROUP = next(stream.state.raft_group for stream in DAMAGED.streams if stream.name == BUCKET)


def test_the_repair_of_a_damaged_replica_keeps_the_raft_logs_of_other_streams() -> None:
    assert moved_paths(DAMAGED) == [GROUP, BUCKET]


@pytest.mark.parametrize(
    "cluster", [OTHER_HISTORY, with_copies({"node1": 400, "node2": 125, "node3": 125}, ago={"node1": 90})]
)
def test_all_raft_logs_go_if_most_nodes_may_come_from_a_backup(cluster: Cluster) -> None:
    assert moved_paths(cluster) == ["_js_", BUCKET]


@pytest.mark.parametrize("group", ["", "../../streams"])
def test_a_raft_group_without_a_usable_name_is_no_part_of_a_path(group: str) -> None:
    cluster = with_streams(DAMAGED, lambda _node, state: replace(state, raft_group=group))
    assert moved_paths(cluster) == ["_js_", BUCKET]


def test_a_stream_in_memory_has_no_directory_to_move() -> None:
    cluster = with_streams(DAMAGED, lambda _node, state: replace(state, config=replace(state.config, storage="memory")))
    assert moved_paths(cluster) == [GROUP]


def test_a_later_repair_does_not_find_the_copies_that_an_earlier_one_moved_aside() -> None:
    later = replace(OTHER_HISTORY, observed_at=OTHER_HISTORY.observed_at + 1)
    folders = [
        next(line for line in only("JS016", once(each)).remedies[0].lines if line.startswith("sudo mkdir "))
        for each in (OTHER_HISTORY, later)
    ]
    assert folders[0] != folders[1]


def test_js016_fault_the_restored_node_leads() -> None:
    """Two nodes agree and have newer messages than their leader: its copy differs, and they must keep running."""
    cluster = with_copies({"node1": 400, "node2": 125, "node3": 125}, ago={"node1": 300, "node2": 90, "node3": 90})
    finding = only("JS016", once(cluster))
    assert "on node1 than on most" in finding.title
    assert finding.detail.startswith("Do not restart node2 and node3. node1 is the leader")
    assert "copy on node1 aside" in finding.remedies[0].title
    assert f"fetch {BUCKET}" in finding.remedies[0].title
    assert finding.decision.startswith(f"Decide which copy of {BUCKET} stays")


def test_a_restart_of_the_leader_is_refused_while_another_copy_could_win() -> None:
    """The servers elect the longest log."""
    prediction = Prediction(OTHER_HISTORY)
    assert not prediction.forecast(Operation.RESTART, ["node1"]).is_safe
    assert prediction.forecast(Operation.RESTART, ["node2"]).is_safe


def test_js016_fault_healthy_replicas_differ_at_rest() -> None:
    """Nothing was written for minutes, and one replica lacks a message."""
    assert only("JS016", once(with_copies({"node1": 50, "node2": 50, "node3": 49}))).nodes == ("node3",)


def test_js016_fault_the_difference_stays_between_two_samples() -> None:
    """The last message is new, and nothing came since the earlier sample."""
    cluster = with_copies({"node1": 50, "node2": 50, "node3": 49}, ago=dict.fromkeys(("node1", "node2", "node3"), 8))
    assert only("JS016", sampled(cluster, cluster)).nodes == ("node3",)


def test_js016_near_miss_servers_were_asked_while_a_client_wrote() -> None:
    """Each was asked at another moment."""
    new = dict.fromkeys(("node1", "node2", "node3"), 0.1)
    before, now = (with_copies({"node1": n, "node2": n + 2, "node3": n + 5}, ago=new) for n in (50, 90))
    assert silent("JS016", once(now))
    assert silent("JS016", sampled(before, now))


def test_js016_near_miss_a_replica_catches_up() -> None:
    """The leader knows that it is behind."""
    cluster = with_copies({"node1": 5000, "node2": 5000, "node3": 100}, current=False, lag=4900)
    assert silent("JS016", once(cluster))


def test_js016_absent_in_a_healthy_cluster() -> None:
    """All copies are the same."""
    assert silent("JS016", healthy())
