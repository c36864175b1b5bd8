"""The objects of Kubernetes that a Helm chart installs for a shape."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from symphony_doctor.lab import certificates, layout
from tests.hosts.machine import SERVICE_USER
from tests.support import kubernetes

from .shapes import FULL_HEALTH, STATEFUL_SET, Chart, Shape

Object = dict[str, Any]

NAMESPACE = "prod"
HEADLESS_SERVICE = "symphony-headless"
CLIENT_SERVICE = "symphony"
CONFIG_SECRET = "symphony-config"
TLS_SECRET = "symphony-tls"
IMAGE = "docker.io/library/symphony:1.4.9"
NAME_VARIABLE = "POD_NAME"
MONITORING_PORT = 8222

POD_DOMAIN = f"{HEADLESS_SERVICE}.{NAMESPACE}.svc.{kubernetes.DOMAIN}"
CLIENT_HOST = f"{CLIENT_SERVICE}.{NAMESPACE}.svc.{kubernetes.DOMAIN}"

_LABELS = {"app.kubernetes.io/name": "symphony"}
_PORTS = {"nats": 4222, "cluster": 6222, "ui": 8080, "ws": 9222}
_STORAGE = {"accessModes": ["ReadWriteOnce"], "storageClassName": "disks"}
_VOLUME_SIZE = {"storage": "4Gi"}


def namespace() -> Object:
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}


def headless_service() -> Object:
    return _service(HEADLESS_SERVICE, ("nats", "cluster"), clusterIP="None", publishNotReadyAddresses=True)


def client_service() -> Object:
    return _service(CLIENT_SERVICE, ("nats", "ui", "ws"))


def disruption_budget() -> Object:
    specification = {"maxUnavailable": 1, "selector": {"matchLabels": {**_LABELS}}}
    return _object("policy/v1", "PodDisruptionBudget", STATEFUL_SET, spec=specification)


def secret(name: str, files: Mapping[str, bytes]) -> Object:
    return _object("v1", "Secret", name, data={key: base64.b64encode(value).decode() for key, value in files.items()})


def claim_of(pod: str) -> str:
    return f"data-{pod}"


def volume(pod: str, directory: Path) -> Object:
    """Return a local volume that only the claim of one pod can bind."""
    on_machine = {"key": "kubernetes.io/hostname", "operator": "In", "values": [kubernetes.MACHINE]}
    specification = {
        **_STORAGE,
        "capacity": _VOLUME_SIZE,
        "local": {"path": str(directory)},
        "claimRef": {"namespace": NAMESPACE, "name": claim_of(pod)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_machine]}]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": pod}, "spec": specification}


def stateful_set(shape: Shape, configuration: str, data: str) -> Object:
    """Return the StatefulSet, whose pods have their files in these two directories."""
    chart = shape.chart
    assert chart is not None
    container = _container(chart, configuration, data)
    pod: Object = {
        "terminationGracePeriodSeconds": 10,
        # if the server were process 1, its end would kill the stand-in's child before that has logged the reason
        "shareProcessNamespace": True,
        "containers": [container],
        "volumes": [{"name": "tmp", "emptyDir": {}}],
    }
    if not chart.runs_as_root:
        ids = dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"), SERVICE_USER)
        pod["securityContext"] = {"runAsNonRoot": True, "fsGroupChangePolicy": "OnRootMismatch", **ids}
        container["securityContext"] = {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        }
    if chart.has_shared_secret:
        _mount_secret(pod, "config", CONFIG_SECRET, configuration)
    if chart.has_shared_secret and shape.has_tls:
        _mount_secret(pod, "tls", TLS_SECRET, f"{configuration}/{certificates.FOLDER}")
    claim = {"metadata": {"name": "data"}, "spec": {**_STORAGE, "resources": {"requests": _VOLUME_SIZE}}}
    specification = {
        "replicas": len(shape.nodes),
        "serviceName": HEADLESS_SERVICE,
        "podManagementPolicy": chart.policy,
        "selector": {"matchLabels": {**_LABELS}},
        "template": {"metadata": {"labels": {**_LABELS}}, "spec": pod},
        "volumeClaimTemplates": [claim],
    }
    return _object("apps/v1", "StatefulSet", STATEFUL_SET, spec=specification)


def request_of(path: str) -> Object:
    """Return the ``httpGet`` of a probe that asks a path."""
    return {"path": path, "port": "monitor" if path.startswith(FULL_HEALTH) else "ui"}


def _container(chart: Chart, configuration: str, data: str) -> Object:
    ports = _PORTS | ({"monitor": MONITORING_PORT} if chart.has_monitoring else {})
    container = {
        "name": "symphony",
        "image": IMAGE,
        # the machine reaches no registry
        "imagePullPolicy": "Never",
        "command": ["symphony", "-c", f"{configuration}/{layout.NATS_CONFIG}"],
        "workingDir": data,
        "env": [{"name": NAME_VARIABLE, "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "ports": [{"name": name, "containerPort": port} for name, port in ports.items()],
        "resources": {"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"memory": "1Gi"}},
        "readinessProbe": {"httpGet": request_of(chart.readiness), "periodSeconds": 2, "timeoutSeconds": 5},
        "volumeMounts": [{"name": "data", "mountPath": data}, {"name": "tmp", "mountPath": "/tmp"}],  # noqa: S108
    }
    if chart.liveness:
        timing = {"initialDelaySeconds": 10, "periodSeconds": 10, "timeoutSeconds": 5}
        container["livenessProbe"] = {"httpGet": request_of(chart.liveness), **timing}
    return container


def _mount_secret(pod: Object, volume_name: str, secret_name: str, path: str) -> None:
    pod["volumes"].append({"name": volume_name, "secret": {"secretName": secret_name, "defaultMode": 0o440}})
    pod["containers"][0]["volumeMounts"].append({"name": volume_name, "mountPath": path, "readOnly": True})


def _service(name: str, port_names: tuple[str, ...], **settings: object) -> Object:
    ports = [{"name": port_name, "port": _PORTS[port_name]} for port_name in port_names]
    return _object("v1", "Service", name, spec={"selector": {**_LABELS}, "ports": ports, **settings})


def _object(version: str, kind: str, name: str, **content: object) -> Object:
    metadata = {"name": name, "namespace": NAMESPACE, "labels": {**_LABELS, "app.kubernetes.io/managed-by": "Helm"}}
    return {"apiVersion": version, "kind": kind, "metadata": metadata, **content}
