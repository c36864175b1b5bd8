"""Files of nodes in containers: their volumes, how a person edits them, and whether a change would last."""

from __future__ import annotations

from typing import Final

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.kubernetes import Pod

_OBJECTS: Final = {"configMap": "configmap", "secret": "secret"}
"""Volumes that are objects of the API server, as kubectl names them."""

SAME_IN_CHART: Final = "Helm or GitOps must get the same change, or it will undo this one"


def is_in_container(node: Node) -> bool:
    """Tell whether the files of a node were read inside a container."""
    return (node.directory or "").startswith(("docker://", "k8s://"))


def keeps_name(pod: Pod) -> bool:
    """Tell whether a container has the same name after a restart: a pod of a Deployment gets a new one."""
    return not pod.namespace or pod.workload.startswith("StatefulSet ")


def loses_data(node: Node) -> bool:
    """Tell whether a restart may delete the data of a node, as in a pod, which gets a new container.

    The store is safe only if it is known to be on a persistent volume, or not to exist.
    """
    if not isinstance(node.pod, Seen) or not node.pod.value.namespace:
        return False
    if not isinstance(node.store, Seen):
        return not node.store.is_absence
    mount = node.pod.value.mount(node.store.value.real_path or node.store.value.path)
    return mount is None or not mount.is_persistent


def edit_command(pod: Pod, path: str) -> tuple[str, ...]:
    """Return the command that edits a file of a container, or the ConfigMap or Secret that it comes from."""
    if not pod.namespace:
        return ("docker", "exec", "-it", pod.name, "vi", path)
    kubectl = ("kubectl", "-n", pod.namespace)
    mount = pod.mount(path)
    if mount is not None and mount.kind in _OBJECTS:
        return (*kubectl, "edit", _OBJECTS[mount.kind], mount.name)
    return (*kubectl, "exec", "-it", pod.name, "-c", pod.container, "--", "vi", path)


def object_with_config(node: Node) -> str:
    """Return the Secret or ConfigMap from which a pod has its nats.config, such as ``Secret symphony``; else empty."""
    if not isinstance(node.pod, Seen) or not isinstance(node.nats_config, Seen):
        return ""
    mount = node.pod.value.mount(node.nats_config.value.path)
    return f"{_OBJECTS[mount.kind]} {mount.name}" if mount is not None and mount.kind in _OBJECTS else ""


def why_unchangeable(pod: Pod, path: str) -> str:
    """Return why a change of a file is impossible or would not last; empty if it would last."""
    if not pod.namespace:
        return ""
    mount = pod.mount(path)
    if mount is not None and mount.kind in _OBJECTS:
        command = shell_line(*edit_command(pod, path))
        return f"{path} in pod {pod.name} is mounted from {_OBJECTS[mount.kind]} {mount.name}. Edit it with `{command}`"
    if mount is None or not mount.is_persistent or mount.kind == "projected":
        return f"{path} in pod {pod.name} is not on a persistent volume. Change the image or the chart"
    return ""
