"""The heading says when there can be more streams than were seen."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.api import Cluster, Missing, Reason, Replica, Seen
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.output.reports._summary import heading
from symphony_doctor.testing import changed, healthy


def is_lower_bound(cluster: Cluster) -> bool:
    return "at least" in heading(diagnose((), cluster))


def with_meta(name: str, **fields: object) -> Cluster:
    cluster = healthy()
    jetstream = cluster.node(name).jetstream.get()
    return changed(cluster, name, jetstream=Seen(replace(jetstream, meta=replace(jetstream.meta, **fields)), "JSZ"))


def test_the_count_is_exact_if_all_peers_report() -> None:
    assert not is_lower_bound(healthy())


def test_a_node_that_does_not_report_can_have_further_streams() -> None:
    assert is_lower_bound(changed(healthy(), "node3", jetstream=Missing.of(Reason.REQUEST_TIMED_OUT, "JSZ")))


def test_a_node_that_is_cut_off_can_lack_its_streams() -> None:
    assert is_lower_bound(with_meta("node3", leader=""))


def test_a_stale_peer_can_have_further_streams() -> None:
    replicas: tuple[Replica, ...] = healthy().node("node1").jetstream.get().meta.replicas
    stale = replace(replicas[0], name="node4", peer="", offline=True, current=False)
    assert is_lower_bound(with_meta("node1", size=4, replicas=(*replicas, stale)))
