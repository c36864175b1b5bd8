"""K8001 to K8009: pods, as the API server reports them."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    Cluster,
    ContainerExit,
    EvidenceState,
    IngressRoute,
    Missing,
    PodMount,
    PodService,
    Reason,
    RouteTrust,
    Seen,
    Severity,
)
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.tls_files import Condition, TlsFile, TlsFiles
from symphony_doctor.output.reports.text.screen import to_screen
from symphony_doctor.testing import NOW, changed, healthy, installed_checks, judge

from .judging import only, silent, skipped
from .node_data import down
from .pods import POD, probe

CODES = ("K8001", "K8002", "K8003", "K8004", "K8005", "K8006")


def pods(nodes: int = 3, each: dict[str, Any] | None = None, **first: Any) -> Cluster:
    """Return a healthy cluster in pods on a machine each, with other fields in ``each`` pod or in the first one."""
    cluster = healthy(nodes)
    for at, node in enumerate(cluster.nodes):
        fields = {"name": f"symphony-{at}", "machine": f"m{at}", **(each or {}), **(first if at == 0 else {})}
        cluster = changed(cluster, node.name, pod=Seen(replace(POD, **fields), "pod"))
    return cluster


@pytest.mark.parametrize("code", CODES)
def test_k8001_absent_and_k8002_absent_and_k8003_absent_and_k8004_absent_and_k8005_absent_and_k8006_absent(
    code: str,
) -> None:
    """Healthy pods on a machine each, and nodes that run in no pod."""
    assert silent(code, pods())
    assert silent(code, healthy())


@pytest.mark.parametrize("code", CODES)
def test_unknown_pods_are_not_healthy(code: str) -> None:
    unknown = Missing.of(Reason.KUBERNETES_PERMISSION, "kubectl get pods", "list pods -n prod")
    assert "list pods" in skipped(code, changed(healthy(), "node1", pod=unknown))


@pytest.mark.parametrize(
    ("fields", "title", "severity"),
    [
        (
            {"waiting": "CrashLoopBackOff", "restarts": 2},
            "Pod symphony-0 does not run: CrashLoopBackOff",
            Severity.ERROR,
        ),
        ({"waiting": "ImagePullBackOff"}, "Pod symphony-0 does not run: ImagePullBackOff", Severity.ERROR),
        (
            {"restarts": 1, "last_exit": ContainerExit("OOMKilled", 137, NOW - 60, out_of_memory=True)},
            "Pod symphony-0 was killed because it used more memory than its limit of 2Gi",
            Severity.WARNING,
        ),
        (
            {"restarts": 4, "last_exit": ContainerExit("Error", 1, NOW - 60)},
            "Pod symphony-0 restarted 4 times",
            Severity.WARNING,
        ),
    ],
)
def test_k8001(fields: dict[str, Any], title: str, severity: Severity) -> None:
    finding = only("K8001", pods(**fields))
    assert (finding.title, finding.severity) == (title, severity)


@pytest.mark.parametrize(
    "fields",
    [
        {"restarts": 1, "last_exit": ContainerExit("Error", 1, NOW - 60)},
        {"restarts": 9, "last_exit": ContainerExit("OOMKilled", 137, NOW - 7200, out_of_memory=True)},
    ],
)
def test_k8001_near_miss_the_pod_starts_or_runs_again(fields: dict[str, Any]) -> None:
    """A container ended once, or was killed hours ago."""
    assert silent("K8001", pods(**fields))


@pytest.mark.parametrize("mounts", [(), (PodMount("/", "emptyDir", "scratch", is_persistent=False),)])
def test_k8002(mounts: tuple[PodMount, ...]) -> None:
    assert only("K8002", pods(mounts=mounts)).title == "The JetStream store of node1 is not on a persistent volume"


def test_k8002_fault_a_compose_service_without_a_volume_for_its_store() -> None:
    """Known from the files alone: the container may not run."""
    store = Missing.of(Reason.NOT_MOUNTED, "/data/jetstream")
    finding = only("K8002", changed(healthy(), "node1", store=store))
    assert (finding.nodes, finding.evidence[0].where) == (("node1",), "/data/jetstream")


def test_k8002_near_miss_a_volume_that_cannot_be_read() -> None:
    """The store is on a volume of another machine."""
    store = Missing(EvidenceState.NOT_ASKED, "cannot read /data in the container: the volume is not here")
    assert "the volume is not here" in skipped("K8002", changed(healthy(), "node1", store=store))


def test_k8002_near_miss_only_another_directory_is_volatile() -> None:
    """The store is on a claim; a scratch volume is mounted elsewhere."""
    mounts = (
        *POD.mounts,
        PodMount("/cache", "emptyDir", "tmp", is_persistent=False),
        PodMount("/opt/sym", "emptyDir", "other", is_persistent=False),
    )
    assert silent("K8002", pods(mounts=mounts))


@pytest.mark.parametrize(("size", "together"), [(3, 2), (3, 3), (5, 3)])
def test_k8003(size: int, together: int) -> None:
    cluster = pods(size)
    for node in cluster.nodes[:together]:
        cluster = changed(cluster, node.name, pod=Seen(replace(POD, machine="m9"), "pod"))
    assert only("K8003", cluster).title == f"{together} of {size} nodes run on machine m9"


def test_k8003_near_miss_the_others_have_a_quorum() -> None:
    """Two of five nodes share a machine."""
    cluster = pods(5)
    for node in cluster.nodes[:2]:
        cluster = changed(cluster, node.name, pod=Seen(replace(POD, machine="m9"), "pod"))
    assert silent("K8003", cluster)


def test_k8004() -> None:
    nothing: dict[str, Any] = {"budgets": Seen((), "poddisruptionbudgets")}
    assert only("K8004", pods(each=nothing)).title == "No PodDisruptionBudget protects node1, node2 and node3"


def test_k8004_a_budget_that_allows_the_loss_of_the_quorum() -> None:
    finding = only("K8004", pods(each={"max_evictions": 2}))
    assert finding.title.endswith("allows 2 evictions at once")
    assert silent("K8004", pods(each={"max_evictions": 1}))
    assert silent("K8004", pods(5, each={"max_evictions": 2}))


def test_k8004_near_miss_one_pod_is_open_or_no_quorum_can_be_kept() -> None:
    """One pod without a budget, and a single node."""
    nothing: dict[str, Any] = {"budgets": Seen((), "poddisruptionbudgets")}
    assert silent("K8004", pods(**nothing))
    assert silent("K8004", pods(1, each=nothing))


@pytest.mark.parametrize("path", ["/api/v1/ready", "/api/v1/health", "/healthz", "/healthz?js-meta-only=true"])
def test_k8005(path: str) -> None:
    assert "fails without a quorum" in only("K8005", pods(liveness=probe(path))).title


@pytest.mark.parametrize("path", ["", "/", "/healthz?js-enabled-only=true", "/healthz?js-server-only=true"])
def test_k8005_near_miss_the_probe_asks_the_process_alone(path: str) -> None:
    """The probe asks whether the process works, or there is none."""
    assert silent("K8005", pods(liveness=probe(path)))
    assert silent("K8005", pods(liveness=None))


def test_k8006() -> None:
    loose: dict[str, Any] = {"services": Seen((PodService("web", (9222,), has_affinity=False),), "services")}
    assert only("K8006", pods(each=loose)).nodes == ("node1", "node2", "node3")


def test_k8006_near_miss_the_service_has_one_pod_or_other_ports() -> None:
    """A Service leads to one node, or to the client port."""
    loose: dict[str, Any] = {"services": Seen((PodService("web", (9222,), has_affinity=False),), "services")}
    assert silent("K8006", pods(**loose))
    assert silent(
        "K8006", pods(each={"services": Seen((PodService("nats", (4222,), has_affinity=False),), "services")})
    )


def named_by_pod(workload: str, nodes: int = 3) -> Cluster:
    """Return a cluster whose servers have the names of their pods, which a workload makes."""
    cluster = pods(nodes, {"workload": workload})
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, server_name=Seen(node.pod.get().name, "VARZ"))
    return cluster


def test_k8007_fault_pods_of_a_deployment() -> None:
    """Each restart makes a new server."""
    finding = only("K8007", named_by_pod("ReplicaSet symphony-5d8"))
    assert finding.title == "node1, node2 and node3 get a new server name with each restart"


def test_k8007_absent() -> None:
    """Pods of a StatefulSet, and nodes in no pods."""
    assert silent("K8007", healthy())
    assert silent("K8007", named_by_pod("StatefulSet symphony"))


def test_k8007_near_miss_the_names_stay() -> None:
    """A Deployment whose server names are fixed, pods that a person has named, and a single instance."""
    assert silent("K8007", named_by_pod(""))
    assert silent("K8007", pods(each={"workload": "ReplicaSet symphony-5d8"}))
    assert silent("K8007", named_by_pod("ReplicaSet symphony-5d8", 1))


def test_k8003_a_majority_in_one_zone() -> None:
    cluster = pods(each={"zone": Seen("a", "nodes")}, zone=Seen("b", "nodes"))
    assert only("K8003", cluster).title == "2 of 3 nodes run in zone a"
    assert silent("K8003", pods(zone=Seen("b", "nodes")))


def test_k8008_absent_and_k8009_absent() -> None:
    """Healthy pods behind an Ingress, and nodes in no pods."""
    assert all(silent(code, cluster) for code in ("K8008", "K8009") for cluster in (pods(), healthy()))


def test_k8008_near_miss_nothing_waits_for_the_probe() -> None:
    """Pods start in parallel and the routes do not use the Service; or the probe needs no quorum."""
    ordered, parallel = (Seen(each, "StatefulSet") for each in (True, False))
    ready = {"ready_probe": probe("/healthz"), "hidden_by": "unused"}
    assert silent("K8008", pods(each={**ready, "starts_in_order": parallel}))
    assert silent("K8008", pods(each={"starts_in_order": ordered}))
    assert only("K8008", pods(each={**ready, "starts_in_order": ordered})).severity is Severity.WARNING


def test_k8009_near_miss_the_protocol_fits() -> None:
    """TLS is passed through to the client port, or started with the UI port."""

    def behind(port: int, **options: bool) -> Cluster:
        return pods(each={"ingress_routes": Seen((IngressRoute("web", "web", "x", port, **options),), "ingresses")})

    assert silent("K8009", behind(4222, is_passthrough=True))
    assert silent("K8009", behind(8080, uses_tls=True))
    assert "WebSocket port without TLS" in only("K8009", behind(9222, uses_tls=True)).title


@pytest.mark.parametrize(("state", "advice"), [("exited", "Start Symphony"), ("restarting", "Find out why")])
def test_a_crashed_docker_container_is_started_unless_docker_does_that(state, advice):
    finding = only("K8001", pods(namespace="", waiting=state, last_exit=ContainerExit("Error", 2, NOW - 60)))
    assert finding.remedies[0].title.startswith(advice)


@pytest.mark.parametrize(("written_ago", "advice"), [(30, "Start Symphony"), (90, "Find out why")])
def test_a_crashing_pod_is_started_once_its_files_have_changed(written_ago, advice):
    cluster = pods(waiting="CrashLoopBackOff", last_exit=ContainerExit("Error", 1, NOW - 60))
    config = replace(cluster.node("node1").nats_config.get(), written_at=NOW - written_ago)
    finding = only("K8001", changed(cluster, "node1", nats_config=Seen(config, "nats.config")))
    assert finding.remedies[0].title.startswith(advice)


@pytest.mark.parametrize(("written_ago", "is_corrected"), [(30, True), (90, False)])
def test_the_restarts_before_a_change_of_the_tls_files_are_over(written_ago, is_corrected):
    cluster = pods(restarts=3, last_exit=ContainerExit("Error", 1, NOW - 60))
    file = TlsFile("/tls/server.pem", Condition.INTACT)
    trust = RouteTrust(file.path, (), "", ())
    files = TlsFiles(file, file, None, None, trust, False, True, written_at=NOW - written_ago)  # noqa: FBT003
    config = replace(cluster.node("node1").nats_config.get(), tls_files=files)
    findings = judge("K8001", changed(cluster, "node1", nats_config=Seen(config, "nats.config"))).findings
    assert len(findings) == (0 if is_corrected else 1)


def test_k8001_a_stopped_pod_is_started_and_needs_no_undo() -> None:
    """An undo leaves pods stopped, too."""
    (remedy,) = only("K8001", pods(waiting="InvalidImageName", is_stopped=True)).remedies
    assert "undo" not in remedy.title
    assert [(step.operation, step.is_prepared) for step in remedy.procedure] == [("start", False)]


@pytest.mark.parametrize(("namespace", "is_advised"), [("prod", False), ("", True)])
def test_only_a_node_outside_kubernetes_has_a_host_to_run_the_doctor_on(namespace, is_advised):
    cluster = down(pods(each={"namespace": namespace}), "node1", "node2", "node3")
    report = replace(diagnose(installed_checks(), cluster), lacks_access=True)
    assert ("run the doctor as root" in to_screen(report)) is is_advised
