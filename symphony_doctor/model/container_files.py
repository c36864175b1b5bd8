"""Files of nodes in containers: their volumes, the objects that provide them, and whether a change would last."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable
from typing import Final

from msgspec import Struct

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.kubernetes import Pod
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.words import join_names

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
    """Tell whether a restart may delete the data of a node, because its pod then gets a new container.

    The store is safe only if it is known to be on a persistent volume, or not to exist.
    """
    if not isinstance(node.pod, Seen) or not node.pod.value.namespace:
        return False  # not in Kubernetes
    pod = node.pod.value
    if isinstance(node.store, Seen):
        return not _is_on_persistent_volume(pod, node.store.value.real_path or node.store.value.path)
    if node.store.is_absence:
        return False
    return _has_volatile_files(pod)  # the store may be anywhere in the pod


def _has_volatile_files(pod: Pod) -> bool:
    """Tell whether a pod has any place for a store that a restart may delete.

    The files of a running container are such a place. A container that has ended has lost its own files already, so
    only those volumes of its pod that are not persistent are left to lose.
    """
    container_runs = not pod.waiting
    # /tmp is not taken for a place of the store
    has_volatile_volume = any(not mount.is_persistent and mount.path != "/tmp" for mount in pod.mounts)  # noqa: S108
    return container_runs or has_volatile_volume


def _is_on_persistent_volume(pod: Pod, path: str) -> bool:
    mount = pod.mount(path)
    return mount is not None and mount.is_persistent


class ObjectKey(Struct, frozen=True):
    """A key of a ConfigMap or a Secret, which pods mount as a file. ``kind`` is spelled as for kubectl."""

    namespace: str
    kind: str
    name: str
    key: str

    @property
    def owner(self) -> str:
        """Return the object, as in ``Secret symphony``."""
        kind = "Secret" if self.kind == "secret" else "ConfigMap"
        return f"{kind} {self.name}"


def object_key(pod: Pod, path: str) -> ObjectKey | None:
    """Return the origin of a file that a pod gets from a ConfigMap or a Secret; ``None`` for any other file."""
    mount = pod.mount(path)
    if mount is None or mount.kind not in _OBJECTS:
        return None
    key = dict(mount.keys).get(path, posixpath.basename(path))
    return ObjectKey(pod.namespace, _OBJECTS[mount.kind], mount.name, key)


def origin_of(node: Node | None, file: str) -> ObjectKey | None:
    """Return the key of the ConfigMap or Secret that provides a file of a node; ``None`` if none does.

    ``file`` is the name of a configuration file, or the path of any other file.
    """
    if node is None or not isinstance(node.pod, Seen) or not is_in_container(node):
        return None
    config_paths = {"nats.config": node.nats_config.where, "symphony.config": node.symphony_config.where}
    path = config_paths.get(file, "")
    if not path.endswith(f"/{file}"):
        path = posixpath.join(node.host_directory or "", file)
    return object_key(node.pod.value, path)


def describe_keys(origins: Iterable[ObjectKey]) -> str:
    """Return a text such as ``keys tls.crt and tls.key of Secret symphony-tls``."""
    parts = []
    for owner, keys in by_key((origin.owner, origin.key) for origin in origins).items():
        unique_keys = list(dict.fromkeys(keys))
        noun = "keys" if len(unique_keys) > 1 else "key"
        parts.append(f"{noun} {join_names(unique_keys)} of {owner}")
    return join_names(parts)


def object_with_config(node: Node) -> str:
    """Return the Secret or ConfigMap from which a pod has its nats.config, such as ``Secret symphony``; else empty."""
    origin = origin_of(node, "nats.config")
    return origin.owner if origin is not None else ""


def why_unchangeable(pod: Pod, path: str) -> str:
    """Return why a change of a file is impossible or would not last; empty if it would last."""
    if not pod.namespace:
        return ""  # a container of Docker
    if origin := object_key(pod, path):
        return f"{path} in pod {pod.name} is the {describe_keys([origin])}, which the doctor does not change"
    mount = pod.mount(path)
    if mount is None or not mount.is_persistent or mount.kind == "projected":
        return f"{path} in pod {pod.name} is not on a persistent volume. Change the image or the chart"
    return ""
