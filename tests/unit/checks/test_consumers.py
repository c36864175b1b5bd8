"""CO001, CO003 and CO004: consumers that deliver nothing, have no clients, or repeat messages."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Consumer, Delivery, EvidenceState, Missing, Seen, peer_id
from symphony_doctor.model.cluster import ONE_SAMPLE
from symphony_doctor.model.jetstream import Assignment, ConsumerAssignment
from symphony_doctor.testing import NOW, USER, changed, healthy, judge

from .judging import jetstream_of, only, silent, skipped
from .links import GHOST, with_peers
from .node_data import NODES, down, known_streams

BILLING = Consumer(
    account=USER,
    stream="ORDERS",
    name="billing",
    leader="node2",
    waiting=1950,
    unacknowledged=50,
    limit=50,
    acknowledged=0,
    has_client=False,
    is_paused=False,
    active_at=NOW - 300,
)


def having(*consumers: Consumer) -> Cluster:
    """Give node2 these consumers, in one sample."""
    found = replace(jetstream_of(healthy(), "node2"), consumers=consumers)
    return replace(changed(healthy(), "node2", jetstream=Seen(found, "JSZ")), earlier=ONE_SAMPLE)


def sampled(before: Consumer, now: Consumer) -> Cluster:
    return replace(having(now), earlier=Seen(replace(having(before), observed_at=NOW - 2), "an earlier sample"))


def test_co001_fault_the_limit_is_reached() -> None:
    """Its client has acknowledged nothing for minutes."""
    finding = only("CO001", having(BILLING))
    assert finding.title == ("Consumer billing of stream ORDERS is stalled: 50 of 50 messages are unacknowledged")
    assert finding.detail.startswith("1950 messages")
    assert "no acknowledgement for 5 min" in finding.detail
    assert "nats consumer info ORDERS billing" in finding.remedies[0].lines


def test_co001_fault_nothing_moves_between_two_samples() -> None:
    """It reached the limit just now."""
    recent = replace(BILLING, active_at=NOW - 4)
    assert only("CO001", sampled(recent, recent)).nodes == ("node2",)


@pytest.mark.parametrize(
    "consumer",
    [
        replace(BILLING, unacknowledged=49),
        replace(BILLING, waiting=0),
        replace(BILLING, limit=0, unacknowledged=0),
        replace(BILLING, is_paused=True),
        replace(BILLING, active_at=NOW - 2),
    ],
    ids=["below the limit", "nothing waits", "without a limit", "paused", "active"],
)
def test_co001_near_miss_a_consumer_in_order(consumer: Consumer) -> None:
    """Nobody has to do anything."""
    assert silent("CO001", having(consumer))


def test_co001_near_miss_one_message_after_the_other() -> None:
    """A limit of 1 keeps the order: it is reached whenever the client works."""
    one = replace(BILLING, limit=1, unacknowledged=1, active_at=NOW - 4)
    assert silent("CO001", sampled(one, one))


def test_co001_absent_in_a_healthy_cluster() -> None:
    """There are no consumers."""
    assert silent("CO001", healthy())


def test_co002_fault_no_leader() -> None:
    """All servers that have it report it, and none knows its leader."""
    cluster = having(replace(BILLING, leader=""))
    reported = replace(jetstream_of(cluster, "node1"), consumers=(replace(BILLING, leader=""),))
    finding = only("CO002", changed(cluster, "node1", jetstream=Seen(reported, "JSZ")))
    assert finding.title == "Consumer billing of stream ORDERS has no leader"
    assert finding.nodes == ("node1", "node2")
    assert finding.remedies[0].title.startswith("Check whether")


def test_co002_near_miss_an_election_after_a_start() -> None:
    """A consumer elects its leader some seconds after its servers have started."""
    cluster = having(replace(BILLING, leader=""))
    server = cluster.nodes[0].server.get()
    started = changed(cluster, "node1", server=Seen(replace(server, started_at=NOW - 4), "VARZ"))
    assert "an election can take 10 s" in skipped("CO002", started)


def test_co002_fault_a_client_waits_in_vain() -> None:
    """Messages and a client wait, and nothing is delivered: the client can do nothing about it."""
    finding = only("CO002", having(replace(BILLING, unacknowledged=3, has_client=True)))
    assert finding.title == "Consumer billing of stream ORDERS delivers nothing to a waiting client"
    assert finding.remedies[0].lines == ("nats consumer cluster step-down ORDERS billing",)


def test_co002_fault_a_replica_whose_server_is_known_by_its_id() -> None:
    """The leader has not heard node3 since it was elected, so it knows no name; other peers are no nodes."""
    finding = only("CO002", having(replace(BILLING, unheard=(peer_id("node3"), peer_id("gone")))))
    assert set(finding.nodes) == {peer_id("gone"), "node3"}


@pytest.mark.parametrize(
    "consumer",
    [
        replace(BILLING, has_client=True),
        replace(BILLING, unacknowledged=3, has_client=True, active_at=NOW - 5),
        replace(BILLING, unacknowledged=3, has_client=True, has_conditions=True),
        replace(BILLING, unacknowledged=3),
    ],
    ids=["at its limit", "active", "a client that waits for more messages", "no client"],
)
def test_co002_near_miss(consumer: Consumer) -> None:
    """The server does what it should."""
    assert silent("CO002", having(consumer))


def test_co002_absent_in_a_healthy_cluster() -> None:
    """There are no consumers."""
    assert silent("CO002", healthy())


def idle(count: int, **changes: object) -> Cluster:
    every = (replace(BILLING, name=f"run-{number}", unacknowledged=0, **changes) for number in range(count))
    return having(*every)


def test_co003_fault_a_consumer_for_each_start_of_a_client() -> None:
    """Hundreds of durable consumers, and no client."""
    finding = only("CO003", idle(300))
    assert finding.title == "Stream ORDERS has 300 consumers that no client uses"
    assert finding.remedies[0].lines == ("nats consumer report ORDERS",)


@pytest.mark.parametrize(
    "cluster", [idle(100), idle(300, has_client=True), idle(300, active_at=NOW - 1)], ids=["few", "used", "active"]
)
def test_co003_near_miss(cluster: Cluster) -> None:
    """A few, or consumers with clients."""
    assert silent("CO003", cluster)


def test_co003_near_miss_ephemeral_consumers_during_restarts() -> None:
    """Each listing of a bucket's keys leaves one for some minutes. Thousands are a leak."""
    assert silent("CO003", idle(300, is_durable=False, delivery=Delivery(0)))
    assert only("CO003", idle(1001, is_durable=False, delivery=Delivery(0)))


def test_co003_absent_in_a_healthy_cluster() -> None:
    """There are no consumers."""
    assert silent("CO003", healthy())


@pytest.mark.parametrize("code", ["CO001", "CO003"])
def test_consumers_that_were_not_read_are_not_called_healthy(code: str) -> None:
    """A server with more than ten thousand is not asked about them."""
    lacking = Missing(EvidenceState.NOT_ASKED, "the server has more than 10,000 consumers", "JSZ")
    found = replace(jetstream_of(healthy(), "node2"), consumers_lacking=lacking)
    cluster = changed(healthy(), "node2", jetstream=Seen(found, "JSZ"))
    assert "more than 10,000 consumers" in skipped(code, cluster)
    assert judge(code, cluster).findings == ()


REPEATING = replace(BILLING, unacknowledged=1, acknowledged=41, repeated=99, active_at=NOW - 5)


def test_co004_says_where_the_client_fails() -> None:
    finding = only("CO004", having(REPEATING))
    assert "billing of stream ORDERS" in finding.title
    assert " 99 times" in finding.title
    assert finding.detail.endswith("1 message after position 41.")


def test_co004_absent() -> None:
    """Each message is delivered once."""
    assert silent("CO004", having(BILLING))


def test_co004_near_miss_a_client_that_was_restarted() -> None:
    """What the client had received before its restart is delivered again, or it is hours ago."""
    assert silent("CO004", having(replace(REPEATING, repeated=5)))
    assert silent("CO004", having(replace(REPEATING, active_at=NOW - 7200)))


def test_co003_fault_watchers_that_the_server_keeps_for_long() -> None:
    """They are ephemeral, but their inactive threshold is a day."""
    assert only("CO003", idle(300, is_durable=False, is_kept=True, delivery=Delivery(0)))


def placed(*nodes: str, stream_nodes: tuple[str, ...] = NODES, size: int = 3) -> Cluster:
    """Let the log of the meta group have the consumer worker on some nodes."""
    worker = ConsumerAssignment("worker", tuple(map(peer_id, nodes)))
    peers = tuple(map(peer_id, stream_nodes))
    return known_streams(
        healthy(size), Assignment(USER, "ORDERS", len(peers), "file", peers, narrow_consumers=(worker,))
    )


@pytest.mark.parametrize(
    ("cluster", "replicas", "outage"),
    [
        (down(placed("node3"), "node3"), "its only replica is on node3", "(1 replica)"),
        (down(placed("node1", "node3"), "node3"), "1 of its 2 replicas is on node3", "(2 replicas)"),
        (
            down(placed(*NODES, stream_nodes=(*NODES, "node4", "node5"), size=5), "node2", "node3"),
            "2 of its 3 replicas are on node2 and node3",
            "(3 replicas)",
        ),
    ],
)
def test_co002_fault_the_replicas_are_on_nodes_that_are_down(cluster: Cluster, replicas: str, outage: str) -> None:
    """The stream keeps its quorum, but its consumer does not."""
    finding = only("CO002", cluster)
    assert finding.title == f"Consumer worker of stream ORDERS is offline: {replicas}"
    assert finding.remedies[0].title.startswith("Start Symphony on")
    detail = only("QU002", cluster).detail
    assert "consumer worker of ORDERS" in detail
    assert outage in detail


def test_co002_fault_the_only_replica_is_on_a_stale_peer() -> None:
    """No node is down, but the consumer is placed on a removed one."""
    assert only("CO002", with_peers(placed("node4"), GHOST)).nodes == ("node4",)


@pytest.mark.parametrize(
    "cluster",
    [placed("node3"), down(placed("node1"), "node3"), down(placed("node3", stream_nodes=("node3",)), "node3")],
    ids=["all are up", "another node is down", "the stream is unavailable too"],
)
def test_co002_near_miss_a_consumer_with_one_replica(cluster: Cluster) -> None:
    """Its replica is on a running node, or the outage of its stream says more."""
    assert judge("CO002", cluster).findings == ()
