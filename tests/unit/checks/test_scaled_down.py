"""K8010 and the removal of pods: a StatefulSet has fewer replicas than the cluster has nodes."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.api import Cluster, Missing, Reason, Seen
from symphony_doctor.changes.repairs.actions.dropped_pods import remove
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.action import Refusal
from symphony_doctor.model.kubernetes import StatefulSet
from symphony_doctor.output.reports.stopping import scaling_lines
from symphony_doctor.safety.removal import RemovalPlan, Treatment, plan_removal
from symphony_doctor.testing import changed, healthy, installed_checks, rebuilt
from symphony_doctor.testing.parts import USER, stream_state

from .judging import only, silent, skipped
from .pods import POD


def scaled(nodes: int, replicas: int, *, running: int | None = None, peers: int | None = None) -> Cluster:
    """Return pods of which the first ones are ``running`` and ``peers``; by default the wanted ones, and all."""
    cluster = healthy(nodes)
    names = [f"symphony-{number}" for number in range(nodes)]
    stateful_set = StatefulSet("prod", "symphony", "symphony", replicas, tuple(names[:replicas]))
    peer_count = peers or nodes
    for number, node in enumerate(cluster.nodes):
        pod = replace(POD, name=names[number], machine=f"m{number}", stateful_set=Seen(stateful_set, "statefulset"))
        state = node.jetstream.get()
        meta = replace(state.meta, size=peer_count, replicas=state.meta.replicas[: peer_count - 1])
        cluster = changed(cluster, node.name, pod=Seen(pod, "pod"), jetstream=Seen(replace(state, meta=meta), "JSZ"))
        if number >= (running or replicas):
            down = Seen(replace(node.running.get(), up=False), "pod")
            refused = Missing.of(Reason.REFUSED, node.name)
            cluster = changed(cluster, node.name, running=down, jetstream=refused, server=refused)
    return cluster


def test_k8010_the_way_back_is_first_and_the_way_on_is_a_choice() -> None:
    finding = only("K8010", scaled(5, 3))
    back, on = finding.remedies
    assert finding.nodes == ("node4", "node5")
    assert back.lines == ("kubectl -n prod scale statefulset symphony --replicas=5",)
    assert (on.action, on.is_choice, on.is_alternative) == (remove.name, True, True)


def test_k8010_explains_the_nodes_that_are_down() -> None:
    report = diagnose(installed_checks(), scaled(3, 2))
    causes = {found.code: found.cause for found in report.findings}
    assert causes["K8010"] is None
    assert causes["QU002"].startswith("K8010")
    assert not only("QU002", scaled(3, 2)).remedies


def test_k8010_without_a_quorum_has_only_the_way_back_and_requires_the_claims() -> None:
    (back,) = only("K8010", scaled(3, 1)).remedies
    assert "get pvc data-symphony-1 data-symphony-2 && kubectl" in back.lines[0]


def test_k8010_near_miss_a_removed_peer_must_not_be_scaled_back() -> None:
    """A pod beyond spec.replicas is no longer a peer."""
    assert silent("K8010", scaled(4, 3, peers=3))


def test_k8010_absent() -> None:
    """All pods that the StatefulSet asks for run, or the nodes are not pods."""
    assert silent("K8010", scaled(3, 3))
    assert silent("K8010", healthy())


def test_k8010_near_miss_a_wanted_pod_is_down_or_a_dropped_one_still_runs() -> None:
    """A pod within spec.replicas is down, or one beyond it has not ended yet."""
    assert silent("K8010", scaled(3, 3, running=2))
    assert silent("K8010", scaled(4, 3, running=4))


def test_k8010_is_skipped_without_the_permission_for_stateful_sets() -> None:
    denied = Missing.of(Reason.KUBERNETES_PERMISSION, "kubectl get statefulsets", "list statefulsets -n prod")
    cluster = changed(healthy(), "node1", pod=Seen(replace(POD, stateful_set=denied), "pod"))
    assert "list statefulsets" in skipped("K8010", cluster)


def _plan(cluster: Cluster, name: str) -> RemovalPlan | Refusal:
    return plan_removal(cluster, name, lambda _: True)


def test_all_dropped_pods_leave_together() -> None:
    removal = _plan(scaled(5, 3), "node5")
    assert [server for _, server in removal.peers] == ["node5", "node4"]
    assert removal.addresses == ("node4:6222", "node5:6222")
    assert {plan.replicas for plan in removal.treated(Treatment.LOWER)} == {3}


def test_two_remaining_pods_keep_both_copies() -> None:
    assert {plan.replicas for plan in _plan(scaled(3, 2), "node3").treated(Treatment.LOWER)} == {2}


def test_only_the_last_of_more_than_three_pods_can_leave() -> None:
    assert "remove-node symphony-4" in _plan(scaled(5, 5), "node2").reason
    assert "Keep spec.replicas" in _plan(scaled(3, 3), "node3").reason
    assert isinstance(_plan(scaled(5, 5), "node5"), RemovalPlan)


def test_fix_refuses_if_a_dropped_pod_has_the_only_copy() -> None:
    cluster = scaled(4, 3)
    assert not isinstance(remove.plan({}, cluster), Refusal)
    state = stream_state("ONE", USER, ["node4"])
    last = cluster.nodes[-1]
    directory = replace(last.stream_directories.get()[0], account=USER, name="ONE", config=state.config)
    last = replace(last, stream_directories=Seen((directory,), "store"))
    assert "ONE" in remove.plan({}, rebuilt(cluster, (*cluster.nodes[:-1], last))).reason


def test_ok_to_stop_says_how_to_scale_down() -> None:
    assert "remove-node symphony-4" in " ".join(scaling_lines(scaled(5, 5), ["node1"]))
    assert "remove-node" not in " ".join(scaling_lines(scaled(3, 3), ["node3"]))
    assert not list(scaling_lines(healthy(), ["node1"]))
