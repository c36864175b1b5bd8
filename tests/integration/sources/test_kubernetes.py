"""Nodes in pods of a real Kubernetes: found, read and asked with nothing but kubectl.

The cluster has one machine, with kubelet and containerd. Volumes are ``hostPath`` or claims of local volumes, and
Ingress objects have no controller.
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import certificates
from symphony_doctor.lab.cluster import Lab
from tests.measure.places.runtimes import Pods
from tests.support.containers import paste
from tests.support.how_to import Documented
from tests.support.images import IMAGE, save_layer, save_without_shell
from tests.support.kubernetes import CAN_RUN, WHY, Kubernetes, cluster, import_image, wait
from tests.support.pod_nodes import PODS, configure
from tests.support.program import Done, doctor

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not CAN_RUN, reason=WHY)]

RELEASE = os.environ.get("SYMPHONY_DOCTOR_RELEASE", "")
JOB = Path(__file__).parents[3] / "packaging" / "container" / "job.yaml"

NAMESPACE = "prod"
WITHIN = 200.0
"""Seconds for one run: other tests keep the machine busy."""

NODES = ("node1", "node2", "node3")
_LABELS = {"app.kubernetes.io/name": "symphony"}
_START = """printf '%-31s\\n' "$IP $POD" | dd of=/etc/hosts bs=32 seek=${POD#symphony-} conv=notrunc
cd /opt/symphony; while [ ! -e nats.config ]; do sleep 0.1; done
httpd -p 8080 -h ui; exec nats-server -c /opt/symphony/nats.config"""


def workload(data: Path, namespace: str = NAMESPACE) -> dict[str, Any]:
    """Return a StatefulSet whose pods have a directory each, and wait for its nats.config.

    There is no name server: the pods share a file of hosts, in which each has a line of its own for its address.
    """
    container = {
        "name": "symphony", "image": f"docker.io/library/{IMAGE}", "imagePullPolicy": "Never",
        "command": ["sh", "-c", _START], "ports": [{"containerPort": 4222}],
        "env": [
            {"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}
            for name, path in (("POD", "metadata.name"), ("IP", "status.podIP"))
        ],
        "volumeMounts": [
            {"name": "data", "mountPath": "/opt/symphony", "subPathExpr": "$(POD)"},
            {"name": "data", "mountPath": "/etc/hosts", "subPath": "hosts"},
        ],
    }  # fmt: skip
    pod = {
        "terminationGracePeriodSeconds": 1,
        "containers": [container],
        "volumes": [{"name": "data", "hostPath": {"path": str(data), "type": "DirectoryOrCreate"}}],
    }
    return {
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "symphony", "namespace": namespace},
        "spec": {
            "replicas": len(PODS), "serviceName": "symphony", "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": _LABELS}, "template": {"metadata": {"labels": _LABELS}, "spec": pod},
        },
    }  # fmt: skip


def budget(namespace: str = NAMESPACE) -> dict[str, Any]:
    """Return what lets one pod of the StatefulSet be evicted at a time."""
    return {
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
        "metadata": {"name": "symphony", "namespace": namespace},
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": _LABELS}},
    }  # fmt: skip


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory: pytest.TempPathFactory, origin: Path) -> Iterator[Kubernetes]:
    root = tmp_path_factory.mktemp("kubernetes")
    (root / "data").mkdir()
    (root / "data" / "hosts").write_text(f"{'#':31}\n" * len(PODS))
    with cluster(root / "cluster") as found:
        found.apply(
            {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}},
            workload(root / "data"),
            budget(),
        )
        configure(root / "data", origin)
        started = "jsonpath={.items[*].status.containerStatuses[*].state.running.startedAt}"
        wait(
            lambda: len(found.kubectl("get", "pods", "-n", NAMESPACE, "-o", started).split()) == len(PODS),
            "containers that run",
        )
        credentials = ("--creds", str(origin / "credentials" / "system.creds"))
        wait(
            lambda: run(found, "--wait", "30s", "--ignore=K8003", *credentials).report["summary"]["error"] == 0,
            "a healthy cluster",
        )
        yield found


def run(kubernetes: Kubernetes, *arguments: str, environment: dict[str, str] | None = None) -> Done:
    return doctor(
        "run", "--kubernetes", "--format", "json", "--timeout", "20s", *arguments,
        environment=environment or kubernetes.environment, within=WITHIN,
    )  # fmt: skip


@pytest.mark.extended
def test_nodes_are_found_and_asked_through_kubectl(
    kubernetes: Kubernetes, origin: Path, documented: Documented, tmp_path: Path
) -> None:
    folder = origin / "credentials"
    environment = kubernetes.environment
    access = ("--creds=system.creds", "--timeout=20s")
    documented.run(" fix ", folder, more=(*access, f"--journal={tmp_path}/journal"), environment=environment)
    done = documented.run(" run ", folder, more=(*access, "--format=json"), environment=environment)

    # there is one machine
    assert done.codes == {"K8003"}
    coverage = done.report["summary"]["coverage"]
    assert [sorted(coverage[source]) for source in ("files", "nats", "info", "http", "logs")] == [list(PODS)] * 5
    # addresses that exist only during the run are of no use to anybody
    assert "127.0.0.1" not in done.out


def test_k8001_fault_and_k8002_fault_and_k8003_fault_and_k8004_fault_and_k8005_fault_and_k8006_fault(
    kubernetes: Kubernetes, origin: Path
) -> None:
    """A careless chart: scratch volumes, a probe of readiness, no budget, no affinity, and too little memory."""
    namespace = "careless"
    careless = workload(origin, namespace)
    pod = careless["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    pod["volumes"].append({"name": "scratch", "emptyDir": {}})
    container["volumeMounts"] = [
        {"name": "data", "mountPath": "/seed", "readOnly": True},
        {"name": "scratch", "mountPath": "/opt/symphony"},
    ]
    start = """cp -r /seed/node$((${POD#symphony-} + 1))/. /opt/symphony
[ $POD != symphony-2 ] || exec tail /dev/zero
exec sleep 100000"""
    container["command"] = ["sh", "-c", start]
    container["resources"] = {"limits": {"memory": "64Mi"}}
    container["livenessProbe"] = {
        "httpGet": {"path": "/api/v1/ready", "port": 8080}, "periodSeconds": 300, "initialDelaySeconds": 300,
    }  # fmt: skip
    ports = {
        name: re.search(r"websocket \{[^}]*port: (\d+)", (origin / name / "nats.config").read_text()) for name in NODES
    }
    service = {
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": namespace},
        "spec": {
            "selector": _LABELS,
            "ports": [{"name": name, "port": int(port[1])} for name, port in ports.items() if port is not None],
        },
    }  # fmt: skip
    kubernetes.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}, careless, service)

    def codes() -> set[str]:
        done = doctor(
            "run", "--offline", "--kubernetes", namespace, "--format", "json", "--timeout", "20s",
            environment=kubernetes.environment, within=WITHIN,
        )  # fmt: skip
        return {code for code in done.codes if code.startswith("K8")} if done.out else set()

    wait(lambda: codes() == {"K8011", *(f"K800{number}" for number in range(1, 7))}, "all findings on pods")
    kubernetes.apply(
        {
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {
                "name": "web", "namespace": namespace,
                "annotations": {"nginx.ingress.kubernetes.io/affinity": "cookie"},
            },
            "spec": {"defaultBackend": {"service": {"name": "web", "port": {"name": "node1"}}}},
        }
    )  # fmt: skip
    wait(lambda: codes() == {"K8011", *(f"K800{number}" for number in range(1, 6))}, "no finding on affinity")
    kubernetes.kubectl("delete", "namespace", namespace, "--wait=false")


def test_k8007_fault_a_deployment_gives_servers_the_names_of_its_pods(kubernetes: Kubernetes) -> None:
    """Each restart makes a pod of another name, and with it another server."""
    namespace = "deployed"
    config = """server_name: $POD
port: 4222
jetstream { store_dir: /data }
cluster { name: east, port: 6222, routes: [nats-route://web:6222] }
"""
    container = {
        "name": "symphony", "image": f"docker.io/library/{IMAGE}", "imagePullPolicy": "Never",
        "command": ["sleep", "100000"], "ports": [{"containerPort": 4222}],
        "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "volumeMounts": [{"name": "files", "mountPath": "/opt/symphony"}],
    }  # fmt: skip
    pod = {"containers": [container], "volumes": [{"name": "files", "configMap": {"name": "files"}}]}
    kubernetes.apply(
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}},
        {
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "files", "namespace": namespace},
            "data": {"nats.config": config, "symphony.config": '{"network": {"uiport": 8080}}'},
        },
        {
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "symphony", "namespace": namespace},
            "spec": {
                "replicas": 3, "selector": {"matchLabels": _LABELS},
                "template": {"metadata": {"labels": _LABELS}, "spec": pod},
            },
        },
    )  # fmt: skip

    def found() -> list[int]:
        done = doctor(
            "run", "--offline", "--kubernetes", namespace, "--format", "json", "--timeout", "20s",
            environment=kubernetes.environment, within=WITHIN,
        )  # fmt: skip
        findings = done.report["findings"] if done.out else []
        return [len(each["nodes"]) for each in findings if each["code"] == "K8007"]

    wait(lambda: found() == [3], "a finding on three pods")
    kubernetes.kubectl("delete", "namespace", namespace, "--wait=false")


def test_the_configuration_of_a_pod_that_does_not_run_is_read(kubernetes: Kubernetes, tmp_path: Path) -> None:
    """Its container ends at once, because a brace is missing: the ConfigMap and the Secret have the files."""
    namespace = "broken"
    broken = workload(tmp_path, namespace)
    pod = broken["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    container["command"] = ["nats-server", "-c", "/etc/symphony/nats.config"]
    container["volumeMounts"] = [
        {"name": "nats", "mountPath": "/etc/symphony/nats.config", "subPath": "nats.config"},
        {"name": "symphony", "mountPath": "/etc/symphony/symphony.config", "subPath": "symphony.config"},
    ]
    pod["volumes"] = [
        {"name": "nats", "configMap": {"name": "nats"}},
        {"name": "symphony", "secret": {"secretName": "symphony"}},
    ]
    scope = {"namespace": namespace}
    kubernetes.apply(
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}},
        {
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "nats", **scope},
            "data": {"nats.config": "port: 4222\njetstream {\n  store_dir: /data\n"},
        },
        {
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "symphony", **scope},
            "stringData": {"symphony.config": '{"network": {"uiport": 8080}}'},
        },
        broken,
    )  # fmt: skip

    def has_ended() -> bool:
        path = "jsonpath={.items[*].status.containerStatuses[*].restartCount}"
        counts = kubernetes.kubectl("get", "pods", "-n", namespace, "-o", path).split()
        return len(counts) == len(PODS) and "0" not in counts

    wait(has_ended, "containers that have ended")

    def findings() -> list[tuple[str, bool]]:
        done = doctor(
            "run", "--offline", "--kubernetes", namespace, "--format", "json", "--timeout", "20s",
            environment=kubernetes.environment, within=WITHIN,
        )  # fmt: skip
        brace = "/etc/symphony/nats.config:4:1: expected a closing brace"
        return [(each["title"], brace in each["detail"]) for each in done.findings("CF001")]

    # a container that is started again at the moment is read as one that runs
    title = "Cannot read nats.config on symphony-0, symphony-1 and symphony-2"
    wait(lambda: findings() == [(title, True)], "one finding for all pods")
    kubernetes.kubectl("delete", "namespace", namespace, "--wait=false")


def test_nodes_in_pods_are_repaired_restarted_and_put_back(
    kubernetes: Kubernetes, origin: Path, tmp_path: Path
) -> None:
    access = ("--kubernetes", NAMESPACE, "--timeout", "20s", "--creds", str(origin / "credentials" / "system.creds"))
    journal = ("--journal", str(tmp_path / "journal"))

    def call(*arguments: str) -> Done:
        return doctor(*arguments, environment=kubernetes.environment, within=400)

    path = kubernetes.root.parent / "data" / "symphony-1" / "nats.config"
    healthy = path.read_text()
    broken = healthy.replace("name: symphony-cluster", "name: other")
    path.write_text(broken)
    kubernetes.kubectl("delete", "pod", "-n", NAMESPACE, "symphony-1")
    wait(lambda: call("run", "--select", "RT001", *access).status == 1, "the fault")

    plan = call("fix", "--dry-run", "--restart", *access, *journal)
    done = call("run", "--fix", "--yes", "--restart", *access, *journal)

    assert f"with:  kubectl -n {NAMESPACE} delete pod symphony-1" in plan.out, plan.out
    assert done.status == 0, done.out + done.err
    assert path.read_text() == healthy
    undone = call("fix", "undo", "--yes", *journal)
    assert undone.status == 0, undone.out + undone.err
    assert path.read_text() == broken
    path.write_text(healthy)
    wait(lambda: call("ok-to-stop", "symphony-1", *access).status == 0, "a cluster in which a node can be stopped")


def test_pods_are_restarted_in_turn(kubernetes: Kubernetes, origin: Path, tmp_path: Path) -> None:
    """Without a command, each pod is deleted. With one it is stopped, and starts again if the command fails."""
    access = (f"--kubernetes={NAMESPACE}", "--timeout=20s", f"--creds={origin}/credentials/system.creds")

    def restart(*arguments: str) -> Done:
        options = (*access, "--yes", f"--journal={tmp_path}")
        done = doctor("restart", *arguments, *options, environment=kubernetes.environment, within=900)
        print(done.out, done.err)  # noqa: T201
        return done

    def pods() -> set[str]:
        return set(
            kubernetes.kubectl("get", "pods", "-n", NAMESPACE, "-o", "jsonpath={.items[*].metadata.uid}").split()
        )

    before = pods()
    assert restart().status == 0
    after = pods()
    assert len(after - before) == len(PODS)
    upgrade = ("symphony-1", "--run", f"test -e {tmp_path}/ready")
    failed = restart(*upgrade)
    assert (failed.status, "started again: symphony-1" in failed.out) == (1, True)
    assert "@stopped" not in kubernetes.kubectl("get", "pods", "-n", NAMESPACE, "-o", "json")
    (tmp_path / "ready").touch()
    assert restart(*upgrade).status == 0
    assert pods() == after
    assert run(kubernetes, "--wait=2m", "--ignore=K8003", access[-1]).status == 0


@pytest.mark.parametrize("by_hand", [False, True])
def test_a_store_is_moved_while_its_pod_is_stopped(
    kubernetes: Kubernetes, origin: Path, tmp_path: Path, *, by_hand: bool
) -> None:
    """A store_dir outside the volume is refused first: the second pod would take the data with it."""
    access = (f"--kubernetes={NAMESPACE}", "--timeout=20s", f"--creds={origin}/credentials/system.creds")
    node = kubernetes.root.parent / "data" / "symphony-2"
    new = f"moved-{by_hand}"
    config = node / "nats.config"
    identity = ("get", "pods", "-n", NAMESPACE, "-o", "jsonpath={.items[*].metadata.uid}")

    def call(*arguments: str) -> Done:
        return doctor(*arguments, *access, environment=kubernetes.environment, within=400)

    def with_store(path: str) -> dict[str, Any]:
        config.write_text(re.sub(r"store_dir: .*", f'store_dir: "{path}"', config.read_text()))
        return call("run", "--format=json").findings("DL004")[0]

    assert call("run", "--wait=2m", "--ignore=K8003").status == 0
    pods = kubernetes.kubectl(*identity)
    blocks = {each.stat().st_ino for each in node.rglob("streams/*/msgs")}
    (refusal,) = with_store("/elsewhere")["remedies"][0]["commands"]
    assert "is not on a persistent volume" in refusal
    assert "persistent volume" in " ".join(call("fix", "--dry-run", "--restart").out.split())
    finding = with_store(f"/opt/symphony/{new}")

    if by_hand:
        # first the doctor tries it, in a namespace that refuses the second pod
        policy = ("label", "namespace", NAMESPACE)
        kubernetes.kubectl(*policy, "pod-security.kubernetes.io/enforce=restricted")
        refused = call("run", "--fix", "--yes", "--restart", "--select=DL004", f"--journal={tmp_path}")
        kubernetes.kubectl(*policy, "pod-security.kubernetes.io/enforce-")
        assert "PodSecurity" in refused.out + refused.err
        assert "@stopped" not in kubernetes.kubectl("get", "pods", "-n", NAMESPACE, "-o", "json")
        assert "sudo" not in paste(kubernetes.environment, finding)
    else:
        done = call("run", "--fix", "--yes", "--restart", f"--journal={tmp_path}")
        assert done.status == 0, done.out + done.err

    assert {each.stat().st_ino for each in (node / new).rglob("streams/*/msgs")} == blocks != set()
    assert kubernetes.kubectl(*identity) == pods
    assert call("run", "--wait=2m", "--ignore=K8003").status == 0


def test_a_pod_that_was_left_stopped_is_the_only_root_cause(kubernetes: Kubernetes, origin: Path) -> None:
    """Its server has another name than the pod, which only its log reveals."""
    access = (f"--kubernetes={NAMESPACE}", f"--creds={origin}/credentials/system.creds", "--ignore=K8003")
    kubernetes.kubectl("set", "image", "-n", NAMESPACE, "pod/symphony-0", f"symphony={IMAGE}@stopped")

    def roots() -> list[dict[str, Any]]:
        done = run(kubernetes, *access)
        found = [each for each in done.report["findings"] if not each["cause"] and each["severity"] == "error"]
        return found if "QU002" in done.codes else []

    wait(lambda: [each["title"] for each in roots()] == ["Pod symphony-0 is stopped for a repair"], "one root cause")
    paste(kubernetes.environment, run(kubernetes, *access).findings("K8001")[0])
    assert run(kubernetes, "--wait=2m", *access).status == 0


@pytest.mark.skipif(shutil.which("nats") is None, reason="needs the nats command line")
def test_an_account_is_pushed_through_a_forwarded_port(kubernetes: Kubernetes, origin: Path, tmp_path: Path) -> None:
    """First by hand, then by the doctor. A bundle has the same finding."""
    access = (f"--kubernetes={NAMESPACE}", "--timeout=20s", f"--creds={origin}/credentials/system.creds")
    first, second, *_ = (
        kubernetes.root.parent / "data" / "symphony-1" / "accounts" / f"{each.key}.jwt"
        for each in Lab.open(origin).keys.users
    )

    def call(*arguments: str) -> Done:
        return doctor(*arguments, *access, environment=kubernetes.environment, within=400)

    first.unlink()
    collected = call("bundle", "collect", f"--output={tmp_path}/bundle.tar.gz")
    assert collected.status == 0, collected.err
    with tarfile.open(tmp_path / "bundle.tar.gz") as archive:
        assert sum(name.endswith("/log-tail.txt") for name in archive.getnames()) == len(PODS)
    (bundled,) = doctor("run", "--format=json", f"--bundle={tmp_path}/bundle.tar.gz").findings("AC001")
    assert "kubectl -n prod exec" in "".join(bundled["remedies"][0]["commands"])
    assert ":4222 >/dev/null &" in paste(kubernetes.environment, call("run", "--format=json").findings("AC001")[0])
    assert first.exists()
    second.unlink()
    done = call("run", "--fix", "--yes", f"--journal={tmp_path}/journal")
    assert second.exists(), done.out + done.err


def test_k8008_fault_and_k8009_fault_a_chart_that_never_starts(kubernetes: Kubernetes, tmp_path: Path) -> None:
    """The first pod waits for a quorum, so no second one is created. The Ingress names two wrong ports."""
    namespace = "ordered"
    scope = {"name": "symphony", "namespace": namespace}
    ordered = workload(tmp_path, namespace)
    ordered["spec"]["podManagementPolicy"] = "OrderedReady"
    pod = ordered["spec"]["template"]["spec"]
    pod["volumes"] = [{"name": "files", "projected": {"sources": [{"configMap": {"name": "symphony"}}]}}]
    (container,) = pod["containers"]
    container["command"] = ["nats-server", "-c", "/etc/symphony/nats.config"]
    container["volumeMounts"] = [{"name": "files", "mountPath": "/etc/symphony"}]
    container["readinessProbe"] = {"httpGet": {"path": "/healthz", "port": 8222}}
    container["env"].append({"name": "PORT", "valueFrom": {"configMapKeyRef": {"name": "symphony", "key": "port"}}})
    config = """server_name: $POD, port: $PORT, http: 8222, jetstream { store_dir: /tmp }
cluster { name: east, port: 6222, routes: [nats://symphony-1.symphony:6222, nats://symphony-2.symphony:6222] }
"""
    paths = [
        {
            "path": f"/{port}",
            "pathType": "Prefix",
            "backend": {"service": {"name": "symphony", "port": {"number": port}}},
        }
        for port in (80, 81, 4222)
    ]
    ports = [{"name": "ui", "port": 80, "targetPort": 8080}, {"name": "nats", "port": 4222}]
    kubernetes.apply(
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}},
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": scope, "data": {"nats.config": config, "port": "4222"}},
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": scope,
            "spec": {"clusterIP": "None", "selector": _LABELS, "ports": ports},
        },
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "Ingress",
            "metadata": scope,
            "spec": {"rules": [{"http": {"paths": paths}}]},
        },
        ordered,
    )
    wait(lambda: "Running" in kubernetes.kubectl("get", "pods", "-n", namespace), "the first pod")

    def found() -> dict[str, Any]:
        done = run(kubernetes, "--offline", f"--kubernetes={namespace}", "--select=K8008,K8009")
        return {each["title"]: each for each in done.report["findings"]}

    before = found()
    hidden = "Service symphony hides pods from routes until they are ready"
    assert before.keys() == {
        hidden,
        "StatefulSet symphony starts each pod only after the previous one is ready",
        "Ingress symphony uses port 81, which Service symphony does not forward",
        "Ingress symphony forwards HTTP to the NATS client port",
    }
    paste(kubernetes.environment, before[hidden])
    assert found().keys() == before.keys() - {hidden}
    assert kubernetes.kubectl("get", "pods", "-n", namespace, "-o", "name").split() == ["pod/symphony-0"]
    kubernetes.kubectl("delete", "namespace", namespace, "--wait=false")


def deployment(node: Path, data: Path) -> dict[str, Any]:
    """Return a Deployment for one node of a lab, whose store is the root of a volume."""
    labels = {"node": node.name}
    paths = {"files": (node, "/opt/symphony"), "data": (data, "/data")}
    container = {
        "name": "symphony", "image": IMAGE, "workingDir": "/opt/symphony",
        "command": ["nats-server", "-c", "/opt/symphony/nats.config"],
        "volumeMounts": [{"name": name, "mountPath": inside} for name, (_, inside) in paths.items()],
    }  # fmt: skip
    volumes = [{"name": name, "hostPath": {"path": str(outside)}} for name, (outside, _) in paths.items()]
    pod = {"hostNetwork": True, "containers": [container], "volumes": volumes}
    return {
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": node.name, "namespace": "single"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    }  # fmt: skip


@pytest.mark.parametrize(("fault", "code"), [("wizard-per-node", "ID004"), ("cluster-name", "RT001")])
def test_pods_of_deployments_are_repaired(kubernetes: Kubernetes, tmp_path: Path, fault: str, code: str) -> None:
    """The first repair replaces stores on volumes, the second one restarts a pod. Each pod keeps its name."""

    async def make() -> Lab:
        async with Lab.running(tmp_path / "lab") as lab:
            await lab.break_(fault)
            return lab

    lab = asyncio.run(make())
    kubernetes.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "single"}})
    for node in lab.nodes:
        config = node.directory / "nats.config"
        config.write_text(config.read_text().replace('"storage"', '"/data"'))
        kubernetes.apply(deployment(node.directory, (node.directory / "storage").rename(tmp_path / node.name)))
    streams = {each.relative_to(tmp_path / "node1") for each in (tmp_path / "node1").glob("jetstream/*/streams/*")}
    kubernetes.kubectl("wait", "-n", "single", "--for=condition=Available", "deployments", "--all")
    pods = kubernetes.kubectl("get", "pods", "-n", "single", "-o", "name").split()
    access = ("--kubernetes=single", "--timeout=20s", f"--creds={lab.system_credentials}", "--ignore=UI001")

    def call(*arguments: str) -> Done:
        return doctor("run", *arguments, *access, environment=kubernetes.environment, within=600)

    def configurations() -> set[str]:
        return {(each.directory / "nats.config").read_text() for each in lab.nodes}

    broken = configurations()
    wait(lambda: code in call("--format=json").codes, "the fault")
    confirmed = (f"--yes-destructive={each.removeprefix('pod/')}" for each in pods)
    done = call("--fix", "--yes", "--restart", *confirmed, f"--journal={tmp_path}/journal")
    is_replicated = all((tmp_path / name / each).is_dir() for name in NODES for each in streams)
    repaired = configurations()
    undoing = ("fix", "undo", "--yes", f"--journal={tmp_path}/journal", *access[:-1])
    undone = doctor(*undoing, environment=kubernetes.environment, within=600)
    after = kubernetes.kubectl("get", "pods", "-n", "single", "-o", "name").split()
    kubernetes.kubectl("delete", "deployments", "-n", "single", "--all", "--cascade=foreground")

    assert done.status == 0, done.out + done.err
    assert after == pods
    assert done.err.count("done: Restart ") <= 1, f"an ignored finding causes no restart: {done.err}"
    assert streams
    assert is_replicated
    assert undone.status == 0, undone.out + undone.err
    assert configurations() & broken > repaired & broken, undone.out


def test_a_certificate_need_not_name_the_forwarded_address(kubernetes: Kubernetes, tmp_path: Path) -> None:
    """Its issuer is still verified."""
    lab = asyncio.run(Lab.create(tmp_path / "lab", nodes=1, tls=True))
    asyncio.run(lab.stop())
    certificates.write_certificate(lab.root, "node1", ("symphony.example.com",))
    pods = Pods(kubernetes)
    node = lab.nodes[0].directory
    # the doctor would trust the authority that the pod names
    config = node / "nats.config"
    config.write_text(re.sub(r'ca_file: "[^"]*",?', "", config.read_text()))
    pods.start(node, ["nats-server", "-c", f"{node}/nats.config"])
    try:
        kubernetes.kubectl("wait", "--for=condition=Ready", "pod/node1")
        access = ("--kubernetes=default", f"--creds={lab.system_credentials}")
        trusting = (*access, f"--tlsca={lab.authority}")
        wait(lambda: run(kubernetes, *trusting).report["summary"]["coverage"]["nats"] == ["node1"], "a login")
        assert run(kubernetes, *access).report["summary"]["coverage"]["nats"] == ["node1"]
        # the server keeps the former certificate, which the files of the pod no longer vouch for
        certificates.write_certificate(lab.root, "node1", ("symphony.example.com",))
        assert "the certificate is not trusted" in run(kubernetes, *access).out
    finally:
        pods.remove(node)


def with_claim(kubernetes: Kubernetes, node: Path, namespace: str, image: str, **scratch: str) -> None:
    """Run a node as a pod whose directory is a bound PersistentVolumeClaim; ``scratch`` are paths of emptyDirs."""
    scope = {"name": node.name, "namespace": namespace}
    size = {"storage": "1Gi"}
    volume = f"{namespace}-{node.name}"
    modes = {"accessModes": ["ReadWriteOnce"]}
    machine = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    container = {
        "name": "symphony", "image": image, "workingDir": "/opt/symphony",
        "command": ["nats-server", "-c", "/opt/symphony/nats.config"],
        "volumeMounts": [{"name": name, "mountPath": at} for name, at in {"data": "/opt/symphony", **scratch}.items()],
    }  # fmt: skip
    volumes = [
        {"name": "data", "persistentVolumeClaim": {"claimName": node.name}},
        *({"name": name, "emptyDir": {}} for name in scratch),
    ]
    local = {"local": {"path": str(node)}, "nodeAffinity": {"required": {"nodeSelectorTerms": [machine]}}}
    claim = {**modes, "volumeName": volume, "resources": {"requests": size}}
    pod = {"hostNetwork": True, "securityContext": {"fsGroup": 2000}, "containers": [container], "volumes": volumes}
    kubernetes.apply(
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}},
        {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": volume},
            "spec": {**modes, **local, "capacity": size},
        },
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": scope, "spec": claim},
        {"apiVersion": "v1", "kind": "Pod", "metadata": scope, "spec": pod},
    )


def test_a_pod_without_a_shell_is_read_through_a_debug_pod(
    kubernetes: Kubernetes, documented: Documented, tmp_path: Path
) -> None:
    """Nothing changes on its volume. Its store is an emptyDir, which must be unknown, not empty."""
    lab = asyncio.run(Lab.create(tmp_path / "lab", nodes=1))
    asyncio.run(lab.stop())
    node = lab.nodes[0].directory
    import_image(kubernetes.root, save_without_shell(tmp_path / "image.tar", "bare:1"))
    with_claim(kubernetes, node, "bare", "bare:1", store="/opt/symphony/storage")
    wait(lambda: "Running" in kubernetes.kubectl("get", "pods", "-n", "bare"), "the pod")
    (node / "private").touch(0o600)
    before = (node / "private").stat()
    access = ("--kubernetes=bare", f"--creds={lab.system_credentials}")

    def debug(pattern: str, status: int) -> Done:
        names = {NAMESPACE: "bare", "busybox": IMAGE}
        more = (access[1], "--format=json", "--timeout=20s")
        return documented.run(
            pattern, tmp_path, names=names, more=more, environment=kubernetes.environment, status=status
        )

    assert "Use --debug-pods busybox" in run(kubernetes, *access).out
    assert "image that has a shell" in debug("--debug-pods$", 3).out
    # nothing listens on the UI port, which is an error
    done = debug("busybox", 1)

    assert done.check("CF001")["status"] == "passed"
    assert done.report["summary"]["coverage"]["nats"] == ["node1"]
    assert "is not on a volume that a debug pod can mount" in done.check("K8002")["reason"]
    assert (node / "private").stat() == before
    assert kubernetes.kubectl("get", "pods", "-n", "bare", "-o", "name").split() == ["pod/node1"]
    kubernetes.kubectl("delete", "namespace", "bare", "--wait=false")


def test_a_pod_in_a_restart_loop_is_read_and_repaired(kubernetes: Kubernetes, tmp_path: Path) -> None:
    """The cause is in nats.config on its claim."""
    lab = asyncio.run(Lab.create(tmp_path / "lab"))
    asyncio.run(lab.stop())
    config = lab.nodes[2].directory / "nats.config"
    config.write_text(re.sub(r"server_name: .*\n", "", config.read_text()))
    for node in lab.nodes:
        with_claim(kubernetes, node.directory, "looping", IMAGE)
    wait(lambda: "CrashLoopBackOff" in kubernetes.kubectl("get", "pods", "-n", "looping"), "the restart loop")
    access = ("--kubernetes=looping", "--timeout=20s", f"--creds={lab.system_credentials}", "--ignore=UI001,K8003")

    def call(*arguments: str) -> Done:
        return doctor("run", *arguments, *access, environment=kubernetes.environment, within=600)

    def roots(*arguments: str) -> list[str]:
        findings = call("--format=json", *arguments).report["findings"]
        return [each["code"] for each in findings if not each["cause"] and each["severity"] == "error"]

    wait(lambda: roots() == ["K8001"], "the pod as the only root cause")
    assert "requires `server_name`" in call("--format=json").out
    wait(lambda: roots("--debug-pods") == ["RT004"], "the setting as the only root cause")
    done = call("--debug-pods", "--fix", "--yes", "--restart", f"--journal={tmp_path}/journal")

    assert "server_name" in config.read_text(), done.out + done.err
    assert call("--wait=3m", "--ignore=K8").status == 0
    assert kubernetes.kubectl("get", "pods", "-n", "looping", "-o", "name").split() == [f"pod/{each}" for each in NODES]
    kubernetes.kubectl("delete", "namespace", "looping", "--wait=false")


def test_the_missing_permission_is_named(kubernetes: Kubernetes) -> None:
    """First none at all, then one after the other; the doctor says which one to ask for."""
    rules = [({"resources": ["pods"], "verbs": ["get", "list"]}, "pods/exec")]
    rules.append(({"resources": ["pods/exec"], "verbs": ["create", "get"]}, "pods/portforward"))
    viewer = kubernetes.environment_of("viewer")
    nothing = doctor("run", "--kubernetes", NAMESPACE, environment=viewer)
    assert nothing.status == 2
    assert "cannot list pods" in nothing.err
    given: list[dict[str, Any]] = []
    for rule, missing in rules:
        given.append({"apiGroups": [""], **rule})
        api = "rbac.authorization.k8s.io"
        scope = {"name": "viewer", "namespace": NAMESPACE}
        kubernetes.apply(
            {"apiVersion": f"{api}/v1", "kind": "Role", "metadata": scope, "rules": given},
            {
                "apiVersion": f"{api}/v1", "kind": "RoleBinding", "metadata": scope,
                "roleRef": {"apiGroup": api, "kind": "Role", "name": "viewer"},
                "subjects": [{"apiGroup": api, "kind": "User", "name": "viewer"}],
            },
        )  # fmt: skip
        url = f"k8s://{NAMESPACE}/symphony-0/opt/symphony"

        def message(missing: str = missing, url: str = url) -> bool:
            done = doctor("run", "--node", url, "--timeout", "20s", environment=viewer, within=WITHIN)
            text = " ".join((done.out + done.err).split())
            return f"your Kubernetes user cannot create {missing} -n {NAMESPACE}" in text

        wait(message, f"the message about {missing}")


@pytest.mark.skipif(not RELEASE, reason="SYMPHONY_DOCTOR_RELEASE does not name the files of a release")
def test_the_job_diagnoses_a_cluster_without_permissions(kubernetes: Kubernetes, origin: Path, tmp_path: Path) -> None:
    """There is no name server: the Job gets the address of a pod."""
    job = JOB.read_text()
    image = re.search(r"image: (\S+)", job)
    assert image is not None
    settings = {"Entrypoint": ["/usr/bin/symphony-doctor"], "User": "65532:65532"}
    layer = (Path(RELEASE) / "root-amd64.tar").read_bytes()
    import_image(kubernetes.root, save_layer(tmp_path / "image.tar", layer, settings, image[1]))
    here = ("-n", NAMESPACE)
    address = kubernetes.kubectl("get", "pod", PODS[0], *here, "-o", "jsonpath={.status.podIP}")
    credentials = f"--from-file={origin / 'credentials' / 'system.creds'}"
    kubernetes.kubectl("create", "secret", "generic", "symphony-doctor", credentials, *here)
    kubernetes.kubectl("apply", *here, "-f", "-", data=job.replace("//symphony:", f"//{address}:"))
    kubernetes.kubectl("wait", "--for=condition=complete", "job/symphony-doctor", "--timeout=50s", *here)

    assert "No problem found" in kubernetes.kubectl("logs", "job/symphony-doctor", *here)
