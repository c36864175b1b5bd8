"""A single copy on a node that is down: its size is unknown, and so are its consumers, so only `fix` scales it."""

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


def test_js001_fault_no_command_by_hand_even_where_much_fits() -> None:
    """The version of the node that is down is unknown too."""
    (remedy,) = only("JS001", with_lost_holder(500 * 2**30)).remedies
    assert (remedy.action, remedy.lines) == ("stream.set-replicas", ())
    assert remedy.title.startswith("Scale to 3 replicas")
    assert remedy.preconditions[0] == "Wait until node2 is up"
