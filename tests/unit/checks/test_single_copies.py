"""A single copy on a node that is down: its size is unknown, so scaling by hand comes with the size that fits."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.api import Cluster, Missing, Reason, Running, Seen
from symphony_doctor.testing import USER, changed, healthy, stream_state

from .judging import only
from .stream_states import plus


def with_lost_holder(limit: int) -> Cluster:
    """Return a cluster whose node2 is down. Only its disk has a stream, and the others may store ``limit`` bytes."""
    state = stream_state("KV_few", USER, ("node2",))
    cluster = plus(healthy(), state)
    held = tuple(replace(each, state=None) for each in cluster.nodes[1].streams.get())
    down = Seen(Running(up=False, how="its port"), "n")
    cluster = changed(cluster, "node2", running=down, jetstream=Missing.of(Reason.REFUSED), streams=Seen(held, "disk"))
    for node in cluster.nodes[::2]:
        cluster = changed(cluster, node.name, jetstream=Seen(replace(node.jetstream.get(), max_storage=limit), "JSZ"))
    return cluster


def test_js001_fault_the_command_by_hand_names_the_size_that_fits() -> None:
    """The only copy is on a node that is down, and the other nodes have room for a small stream."""
    checked, by_hand = only("JS001", with_lost_holder(500 * 2**20)).remedies
    assert checked.action == "stream.set-replicas"
    assert "shows at most 100 MB. Only then" in by_hand.title
    assert by_hand.action is None


def test_js001_fault_no_command_by_hand_where_little_fits() -> None:
    """The other nodes have so little room that only `fix` may scale the stream."""
    assert len(only("JS001", with_lost_holder(50 * 2**20)).remedies) == 1
