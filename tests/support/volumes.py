"""Clusters in Docker Compose and in Kubernetes whose nodes can lose their volumes.

The containers run ``images.INSTANCE``. Each has an address of its own, and the servers have the names of the pods.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import shutil
from abc import ABC, abstractmethod
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.layout import NodeAddress
from tests.support.containers import Daemon
from tests.support.images import INSTANCE, INSTANCE_USER
from tests.support.kubernetes import Kubernetes, wait
from tests.support.pod_nodes import PODS, configure
from tests.support.program import free_port

FILES = ("nats.config", "symphony.config")
WIZARD = "wizard"
FAILING = "failing"
DATA_ONLY = "data only"
"""A node on an empty volume shows the wizard, or fails, or has its configuration elsewhere and starts."""

_NUMBERS = count()


def stopped_lab(root: Path) -> Lab:
    """Return a filled lab whose servers have the names of the pods."""

    async def make() -> Lab:
        addresses = [NodeAddress(pod, free_port(), free_port(), free_port(), free_port()) for pod in PODS]
        async with Lab.running(root, addresses=addresses) as lab:
            return lab

    return asyncio.run(make())


class Installation(ABC):
    """Three nodes with the files of a lab. ``layout`` is one of ``WIZARD``, ``FAILING`` and ``DATA_ONLY``."""

    environment: dict[str, str]
    access: str
    """the option with which the doctor finds the nodes"""

    def __init__(self, lab: Lab, folder: Path, layout: str) -> None:
        self.lab = lab
        self.folder = folder
        self.layout = layout
        self.name = f"site{os.getpid()}x{next(_NUMBERS)}"
        self.data = "/var/lib/symphony" if layout == DATA_ONLY else "/opt/symphony"
        self.command = ["symphony", "-c", f"{'/etc/symphony' if layout == DATA_ONLY else self.data}/nats.config"]
        self.wizard = "no" if layout == FAILING else "yes"
        configure(folder / "files", lab.root)
        for node in PODS:
            shutil.rmtree(folder / "files" / node / "ui")
        _give_to_instance(folder / "files")

    @contextlib.contextmanager
    def running(self) -> Iterator[Installation]:
        """Run the nodes until the block ends."""
        try:
            self._start()
            yield self
        finally:
            self._remove()

    def _fill(self, node: str, volume: Path) -> None:
        ignored = shutil.ignore_patterns(*FILES) if self.layout == DATA_ONLY else None
        shutil.copytree(self.folder / "files" / node, volume, dirs_exist_ok=True, ignore=ignored)
        _give_to_instance(volume)

    @abstractmethod
    def address(self, node: str) -> str:
        """Return the current address of a node."""

    @abstractmethod
    def url(self, node: str) -> str:
        """Return the value of ``--node`` for a node whose configuration is on its volume."""

    @abstractmethod
    def volume(self, node: str) -> Path:
        """Return the directory of a node's current volume."""

    @abstractmethod
    def lose_volume(self, node: str) -> None:
        """Give a node a new container and a new, empty volume."""

    @abstractmethod
    def restart(self, node: str) -> None:
        """Give a node a new container with the same volume."""

    @abstractmethod
    def _start(self) -> None: ...

    @abstractmethod
    def _remove(self) -> None: ...


def _give_to_instance(top: Path) -> None:
    for path in (top, *top.rglob("*")):
        os.chown(path, INSTANCE_USER, INSTANCE_USER)


class ComposeProject(Installation):
    """A service with a named volume for each node. Separate configuration is a directory of the project."""

    access = "--docker"

    def __init__(self, daemon: Daemon, lab: Lab, folder: Path, layout: str) -> None:
        super().__init__(lab, folder, layout)
        self.daemon = daemon
        self.environment = daemon.environment

    def address(self, node: str) -> str:
        return f"10.92.0.{2 + PODS.index(node)}"

    def url(self, node: str) -> str:
        return f"docker://{self.name}-{node}-1{self.data}"

    def volume(self, node: str) -> Path:
        return Path(self.daemon.docker("volume", "inspect", "--format={{.Mountpoint}}", f"{self.name}_{node}"))

    def lose_volume(self, node: str) -> None:
        self._compose("kill", node)
        self._compose("rm", "--force", node)
        self.daemon.docker("volume", "rm", f"{self.name}_{node}")
        self._compose("up", "--detach", node)

    def restart(self, node: str) -> None:
        self._compose("up", "--detach", "--force-recreate", node)

    def _compose(self, *arguments: str) -> None:
        self.daemon.docker("compose", "-f", self.folder / "compose.yaml", *arguments)

    def _start(self) -> None:
        project = {
            "name": self.name,
            "services": {node: self._service(node) for node in PODS},
            "volumes": {node: {} for node in PODS},
            "networks": {"default": {"ipam": {"config": [{"subnet": "10.92.0.0/24"}]}}},
        }
        (self.folder / "compose.yaml").write_text(json.dumps(project))
        self._compose("create")
        for node in PODS:
            self._fill(node, self.volume(node))
            if self.layout == DATA_ONLY:
                shutil.rmtree(self.folder / "files" / node / "storage")
                shutil.rmtree(self.folder / "files" / node / "accounts")
        self._compose("start")

    def _service(self, node: str) -> dict[str, Any]:
        configuration = [f"./files/{node}:/etc/symphony"] if self.layout == DATA_ONLY else []
        return {
            "image": INSTANCE, "command": self.command, "working_dir": self.data, "restart": "unless-stopped",
            "environment": {"WIZARD": self.wizard}, "volumes": [f"{node}:{self.data}", *configuration],
            "networks": {"default": {"ipv4_address": self.address(node)}},
            "extra_hosts": {name: self.address(name) for name in PODS},
        }  # fmt: skip

    def _remove(self) -> None:
        self._compose("down", "--volumes", "--timeout=0")


_ANNOUNCE = (
    """printf '%-31s\\n' "$IP $POD" | dd of=/etc/hosts bs=32 seek=${POD#symphony-} conv=notrunc 2>/dev/null; """
    'exec "$@"'
)
"""There is no name server: the pods share a file of hosts, in which each writes the line with its address."""


class StatefulSet(Installation):
    """Pods with a claim each, which binds a local volume. Separate configuration is one Secret for all pods."""

    def __init__(self, kubernetes: Kubernetes, lab: Lab, folder: Path, layout: str) -> None:
        super().__init__(lab, folder, layout)
        self.kubernetes = kubernetes
        self.environment = kubernetes.environment
        self.access = f"--kubernetes={self.name}"
        self._volumes: dict[str, Path] = {}

    def address(self, node: str) -> str:
        return (self.folder / "hosts").read_text().splitlines()[PODS.index(node)].split()[0]

    def url(self, node: str) -> str:
        return f"k8s://{self.name}/{node}{self.data}"

    def volume(self, node: str) -> Path:
        return self._volumes[node]

    def lose_volume(self, node: str) -> None:
        self._provide_volume(node)
        self.kubectl("delete", "persistentvolumeclaim", f"data-{node}", "--wait=false")
        self.kubectl("delete", "pod", node)
        started = "jsonpath={.status.containerStatuses[*].containerID}"

        def has_started() -> bool:
            # the controller does not watch claims: if it made the pod while the old claim was still there, only a
            # change of the StatefulSet lets it make the new claim
            self.kubectl("annotate", "--overwrite", "statefulset", "symphony", f"attempt={next(_NUMBERS)}")
            return bool(self.kubectl("get", "pod", node, "--ignore-not-found", "-o", started))

        wait(has_started, f"a new {node}")

    def restart(self, node: str) -> None:
        self.kubectl("delete", "pod", node)

    def share(self, files: dict[str, str]) -> None:
        """Replace the files in the Secret, and wait until each pod has them."""
        self.kubernetes.apply(
            kubernetes_object("Secret", {"name": "symphony", "namespace": self.name}, stringData=files)
        )

        def have_files() -> bool:
            # the kubelet refreshes the Secret of a pod that has changed, and otherwise after a minute or so
            self.kubectl("annotate", "--overwrite", "pods", "--all", f"attempt={next(_NUMBERS)}")
            mounted = (self.kubectl("exec", pod, "--", "cat", "/etc/symphony/nats.config") for pod in PODS)
            return all(text == files["nats.config"] for text in mounted)

        wait(have_files, "the new Secret")

    def kubectl(self, *arguments: str) -> str:
        """Run kubectl in the namespace of the pods."""
        return self.kubernetes.kubectl("--namespace", self.name, *arguments)

    def _provide_volume(self, node: str) -> None:
        """Create an empty volume that root owns, as a provisioner does, for the next claim of a node."""
        name = f"{self.name}-volume{next(_NUMBERS)}"
        self._volumes[node] = self.folder / name
        (self.folder / name / "lost+found").mkdir(mode=0o700, parents=True)
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        specification = {
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"}, "local": {"path": str(self.volume(node))},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            "claimRef": {"namespace": self.name, "name": f"data-{node}"},
        }  # fmt: skip
        self.kubernetes.apply(kubernetes_object("PersistentVolume", {"name": name}, spec=specification))

    def _start(self) -> None:
        (self.folder / "hosts").write_text(f"{'#':31}\n" * len(PODS))
        _give_to_instance(self.folder / "hosts")
        for node in PODS:
            self._provide_volume(node)
            self._fill(node, self.volume(node))
        self.kubernetes.apply(kubernetes_object("Namespace", {"name": self.name}), *self._objects())

    def _objects(self) -> list[dict[str, object]]:
        return self._objects_with(self._workload())

    def _objects_with(self, workload: dict[str, Any]) -> list[dict[str, object]]:
        metadata = {"name": "symphony", "namespace": self.name}
        budget = {"maxUnavailable": 1, "selector": workload["selector"]}
        return [
            kubernetes_object("Secret", metadata, stringData=self.shared_files()),
            kubernetes_object("StatefulSet", metadata, "apps/v1", spec=workload),
            kubernetes_object("PodDisruptionBudget", metadata, "policy/v1", spec=budget),
        ]

    def _workload(self) -> dict[str, Any]:
        labels = {"app.kubernetes.io/name": "symphony"}
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}}
        return {
            "replicas": len(PODS), "serviceName": "symphony", "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": self._pod()},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        }  # fmt: skip

    def shared_files(self) -> dict[str, str]:
        """Return the content of the Secret, from the files of the first node."""
        files = {name: (self.folder / "files" / PODS[0] / name).read_text() for name in FILES}
        text = re.sub(r"server_name: .*", "server_name: $POD", files["nats.config"])
        return files | {"nats.config": text.replace("routes: [", f"routes: [\nnats-route://{PODS[0]}:6222")}

    def _pod(self) -> dict[str, Any]:
        mounts = {"data": self.data, "hosts": "/etc/hosts"}
        volumes = [{"name": "hosts", "hostPath": {"path": str(self.folder / "hosts")}}]
        if self.layout == DATA_ONLY:
            mounts["files"] = "/etc/symphony"
            volumes.append({"name": "files", "secret": {"secretName": "symphony"}})
        fields = {"POD": "metadata.name", "IP": "status.podIP"}
        variables = [{"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in fields.items()]
        container = {
            "name": "symphony", "image": INSTANCE, "workingDir": self.data,
            "command": ["sh", "-c", _ANNOUNCE, "sh", *self.command],
            "env": [*variables, {"name": "WIZARD", "value": self.wizard}],
            "volumeMounts": [{"name": name, "mountPath": path} for name, path in mounts.items()],
        }  # fmt: skip
        return {"securityContext": {"fsGroup": INSTANCE_USER}, "containers": [container], "volumes": volumes}

    def _remove(self) -> None:
        self.kubectl("delete", "statefulset,pods", "--all", "--force", "--grace-period=0")


def kubernetes_object(kind: str, metadata: dict[str, str], version: str = "v1", **parts: object) -> dict[str, object]:
    return {"apiVersion": version, "kind": kind, "metadata": metadata, **parts}
