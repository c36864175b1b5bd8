"""A StatefulSet as a Helm chart installs it: one Secret for all pods, routes through a headless Service, and probes.

Without changes, it has the settings that docs/containers.md recommends.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

from symphony_doctor.lab.cluster import Lab
from tests.support.images import INSTANCE, INSTANCE_USER
from tests.support.kubernetes import DOMAIN, Kubernetes, wait
from tests.support.pod_nodes import PODS
from tests.support.volumes import DATA_ONLY, StatefulSet, kubernetes_object

HEADLESS = "symphony-headless"
SECRET = "symphony"
PING = {"path": "/api/v1/ping", "port": "ui"}
NEEDS_QUORUM = {"path": "/healthz", "port": "monitor"}

_LABELS = {"app.kubernetes.io/name": "symphony"}
_PORTS = {"nats": 4222, "cluster": 6222, "monitor": 8222, "ui": 8080, "ws": 9222}


class Chart(StatefulSet):
    """``workload`` and ``service`` are the specifications of these objects, to be changed before the start."""

    def __init__(self, kubernetes: Kubernetes, lab: Lab, folder: Path) -> None:
        super().__init__(kubernetes, lab, folder, DATA_ONLY)
        self.workload = self._workload() | {"serviceName": HEADLESS}
        self.service: dict[str, Any] = {
            "clusterIP": "None", "publishNotReadyAddresses": True, "selector": _LABELS,
            "ports": [{"name": name, "port": _PORTS[name]} for name in ("nats", "cluster")],
        }  # fmt: skip

    @property
    def container(self) -> dict[str, Any]:
        """The container in the template of ``workload``."""
        return self.workload["template"]["spec"]["containers"][0]

    def address(self, node: str) -> str:
        found = self.kubectl("get", "pod", node, "--ignore-not-found", "-o", "jsonpath={.status.podIP}")
        # no server listens there, so a client fails at once
        return found or "127.0.0.1"

    def patch_container(self, **settings: object) -> None:
        """Change the container in the template of the StatefulSet."""
        template = {"spec": {"containers": [{"name": "symphony", **settings}]}}
        self.kubectl("patch", "statefulset", "symphony", "-p", json.dumps({"spec": {"template": template}}))

    def pods(self) -> dict[str, dict[str, Any]]:
        """Return the pods that exist, by name."""
        listed = json.loads(self.kubectl("get", "pods", "-o", "json"))["items"]
        return {pod["metadata"]["name"]: pod for pod in listed}

    def wait_for_rollout(self) -> None:
        def has_ended() -> bool:
            found = json.loads(self.kubectl("get", "statefulset", "symphony", "-o", "json"))
            status = found["status"]
            is_current = status.get("observedGeneration") == found["metadata"]["generation"]
            counts = {status.get(name) for name in ("replicas", "readyReplicas", "updatedReplicas")}
            return is_current and counts == {found["spec"]["replicas"]}

        wait(has_ended, "the end of the rollout")

    def shared_files(self) -> dict[str, str]:
        files = super().shared_files()
        routes = "".join(f"    nats-route://{pod}.{HEADLESS}.{self.name}.svc.{DOMAIN}:6222\n" for pod in PODS)
        text = re.sub(r"routes: \[[^]]*\]", f"no_advertise: true\n  routes: [\n{routes}  ]", files["nats.config"])
        return files | {"nats.config": f"{text}\nhttp_port: {_PORTS['monitor']}\n"}

    def _objects(self) -> list[dict[str, object]]:
        service = kubernetes_object("Service", {"name": HEADLESS, "namespace": self.name}, spec=self.service)
        return [*self._objects_with(self.workload), service]

    def _pod(self) -> dict[str, Any]:
        container = {
            "name": "symphony", "image": INSTANCE, "workingDir": self.data, "command": self.command,
            "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
            "ports": [{"name": name, "containerPort": port} for name, port in _PORTS.items()],
            "resources": {"limits": {"memory": "512Mi"}},
            "readinessProbe": {"httpGet": PING, "periodSeconds": 2, "timeoutSeconds": 5},
            "volumeMounts": [{"name": "data", "mountPath": self.data}, {"name": "files", "mountPath": "/etc/symphony"}],
        }  # fmt: skip
        return {
            "securityContext": {"runAsNonRoot": True, "fsGroup": INSTANCE_USER},
            "containers": [container],
            "volumes": [{"name": "files", "secret": {"secretName": SECRET}}],
        }
