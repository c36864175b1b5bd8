"""The pods that nodes run in, as the Kubernetes API server reports them."""

from __future__ import annotations

from pathlib import PurePosixPath
from typing import Final

from msgspec import Struct

from symphony_doctor.model.evidence import NOT_ASKED, Evidence

STOPPED: Final = "@stopped"
"""Makes the name of an image invalid, which keeps the container of a pod stopped."""

DATA_VOLUMES: Final = frozenset({"persistentVolumeClaim", "hostPath", "nfs", "volume", "bind"})
"""Kinds of volumes of Kubernetes and Docker that a second container can mount."""

READABLE_VOLUMES: Final = DATA_VOLUMES | {"configMap", "secret", "projected"}
"""Kinds of volumes that have the same files in a second pod."""

_VOLATILE: Final = frozenset({"emptyDir", "ephemeral", "tmpfs"})
VOLUME_KINDS: Final = READABLE_VOLUMES | _VOLATILE
"""All kinds that checks and remedies distinguish."""

FILE_FIELDS: Final = frozenset({"args", "command", "env", "envFrom", "volumeMounts", "volumes", "workingDir"})
"""The fields of a template that decide which files a server gets."""

READINESS_FIELDS: Final = frozenset({"ports", "readinessProbe", "startupProbe"})
TEMPLATE_FIELDS: Final = FILE_FIELDS | READINESS_FIELDS | {"image", "livenessProbe", "resources"}
"""All fields that checks and remedies distinguish."""

_READY_FOR_TRAFFIC: Final = ("/ready", "/health")
"""Endpoints of Symphony that fail while the cluster has no quorum, although the process works."""

_MAX_ORDINAL_DIGITS: Final = 10


def is_persistent(kind: str) -> bool:
    """Tell whether a volume of that kind outlasts the container."""
    return kind not in _VOLATILE


def needs_quorum(path: str) -> bool:
    """Tell whether an HTTP endpoint of Symphony or of nats-server fails while the cluster has no quorum."""
    path, _, query = path.partition("?")
    if path.rstrip("/") == "/healthz":
        return "js-server-only" not in query and "js-enabled" not in query
    return path.rstrip("/").endswith(_READY_FOR_TRAFFIC)


class PodMount(Struct, frozen=True):
    """A directory or file that is mounted in a container.

    ``kind`` is the volume type in the pod's specification, such as ``persistentVolumeClaim`` or ``emptyDir``. With
    ``is_persistent``, its files outlast the container.
    """

    path: str
    kind: str
    name: str
    is_persistent: bool
    keys: tuple[tuple[str, str], ...] = ()
    """the full path and the key of each file that a ConfigMap or Secret provides under another name"""
    deleted_claim: str = ""
    """the name of its claim, if that was deleted and stays only as long as the pod"""


class Probe(Struct, frozen=True):
    """A probe of a container. ``path`` is empty unless it is an HTTP probe.

    ``seconds`` is how long the probe must fail before the container is killed. One that ``needs_quorum`` fails while
    the cluster has none, although the process works.
    """

    path: str
    seconds: int
    needs_quorum: bool
    field: str = ""
    """its field in the container, such as ``readinessProbe``; empty unless the kubelet makes an HTTP request"""
    delay: int = 0
    """the seconds after the start of the container until its first result, at most"""


class ContainerExit(Struct, frozen=True):
    """The last termination of a container. ``at`` is in Unix seconds."""

    reason: str
    status: int
    at: float | None
    out_of_memory: bool = False


class PodService(Struct, frozen=True):
    """A Service that spreads connections over pods, to these ``ports`` of them.

    With ``has_affinity`` each client stays on one pod.
    """

    name: str
    ports: tuple[int, ...]
    has_affinity: bool


class IngressRoute(Struct, frozen=True):
    """A rule of an Ingress that forwards to a Service of a pod.

    ``service_port`` is as the rule names it. ``port`` is that of the pod, ``None`` if the Service lacks the port.
    With ``uses_tls``, the controller starts TLS with the pod. With ``is_passthrough``, it forwards the client's TLS.
    """

    ingress: str
    service: str
    service_port: str
    port: int | None
    uses_tls: bool = False
    is_passthrough: bool = False


class GoverningService(Struct, frozen=True):
    """The Service that ``spec.serviceName`` of a StatefulSet names. It gives each pod its DNS name."""

    exists: bool
    is_headless: bool = False
    selects_pods: bool = False
    publishes_unready_pods: bool = False


class Rollout(Struct, frozen=True):
    """A change of a StatefulSet's template that has not reached all pods, or has not made all of them ready.

    ``former_revision`` is the number of the last revision with which all pods were ready. Under OnDelete, it is the
    newest former revision that a ready pod has.
    """

    former_revision: int
    changed_fields: tuple[str, ...]
    pinned_pods: tuple[str, ...] = ()
    """the pods that get the former template again when they are deleted, such as those below a partition"""


class StatefulSet(Struct, frozen=True):
    """The desired state of some pods. The settings are those of the node's container in the template."""

    namespace: str
    name: str
    container: str
    replicas: int
    pods: tuple[str, ...]
    """the names of its pods that exist"""
    first_ordinal: int = 0
    starts_in_order: bool = False
    """it creates and replaces a pod only while those before it are ready"""
    replaces_pods: bool = True
    """it replaces running pods after a change of the template; otherwise a person must delete them"""
    selector: tuple[tuple[str, str], ...] = ()
    service_name: str = ""
    service: Evidence[GoverningService] = NOT_ASKED
    ready_probes: tuple[Probe, ...] = ()
    """the readiness probe and the startup probe"""
    liveness: Probe | None = None
    memory_limit: str = ""
    former_memory_limit: str = ""
    """the limit before the last change of it; empty if there was none, or if it is unknown"""
    rollout: Rollout | None = None
    claims: tuple[str, ...] = ()
    """the claims of its pods that are not deleted; none if they are unknown"""
    partition: int = 0
    """a rollout leaves out so many of the first pods"""
    max_unavailable: int | None = None
    """the pods that a rollout lets be unready at once; with ``None``, it does not count them"""

    @property
    def wanted_pods(self) -> tuple[str, ...]:
        """Return the names of the pods that ``spec.replicas`` asks for."""
        ordinals = range(self.first_ordinal, self.first_ordinal + self.replicas)
        return tuple(f"{self.name}-{ordinal}" for ordinal in ordinals)

    def ordinal_of(self, pod: str) -> int | None:
        """Return the number in the name of a pod; ``None`` if no pod of this StatefulSet can have the name."""
        prefix, _, number = pod.rpartition("-")
        is_number = number.isascii() and number.isdigit() and len(number) < _MAX_ORDINAL_DIGITS
        return int(number) if prefix == self.name and is_number else None


class Pod(Struct, frozen=True):
    """The pod of a node, and the container in it that runs the node; or a container of Docker, without a namespace.

    ``machine`` is empty before the pod is scheduled. ``waiting`` is why the container does not run, such as
    ``CrashLoopBackOff``; it is empty while the container runs or starts. ``workload`` is the kind and the name of the
    object that creates the pod. ``budgets`` are the names of the PodDisruptionBudgets that select it. ``services`` are
    the Services that select it, except headless ones.
    """

    namespace: str
    name: str
    container: str
    workload: str
    machine: str
    restarts: int
    waiting: str
    last_exit: ContainerExit | None
    memory_limit: str
    mounts: tuple[PodMount, ...]
    liveness: Probe | None
    budgets: Evidence[tuple[str, ...]] = NOT_ASKED
    services: Evidence[tuple[PodService, ...]] = NOT_ASKED
    ingress_routes: Evidence[tuple[IngressRoute, ...]] = NOT_ASKED
    """the rules of Ingresses that forward to its Services"""
    zone: Evidence[str] = NOT_ASKED
    """the zone of its machine; empty unless the machines are in at least three zones"""
    ready_probe: Probe | None = None
    """a readiness or startup probe that needs a quorum"""
    starts_in_order: Evidence[bool] = NOT_ASKED
    """its StatefulSet creates the next pod only when this one is ready"""
    hidden_by: str = ""
    """the headless Service that publishes its name only while it is ready"""
    image: str = ""
    """the image of the container"""
    user: str = ""
    """the user of a Docker container"""
    is_stopped: bool = False
    """a Docker container does not run, or a pod was stopped for a repair"""
    files_manifest: str = ""
    """JSON of a pod with the same data volumes; empty if there are none"""
    is_terminating: bool = False
    """the pod was deleted, and ends within its grace period"""
    stateful_set: Evidence[StatefulSet] = NOT_ASKED
    """the StatefulSet that creates the pod; absent if another kind of object does"""
    is_ready: bool | None = None
    """it passes its probes; ``None`` if that is unknown"""
    unready_since: float | None = None
    """when it was created or ceased to be ready, in Unix seconds"""
    is_outdated: bool = False
    """it was made from a former template of its StatefulSet"""
    outdated_fields: tuple[str, ...] = ()
    """the fields that differ in the present template; empty if only metadata does, or if they are unknown"""
    max_evictions: int | None = None
    """the pods that its PodDisruptionBudget lets be evicted at once; ``None`` without a budget, or if unknown"""

    @property
    def files_name(self) -> str:
        """Return the name of the helper pod that mounts the volumes while this pod is stopped."""
        return f"{self.name}-files"

    @property
    def root_name(self) -> str:
        """Return the name of the helper pod in which root changes the owners in the volumes."""
        return f"{self.name}-chown"

    def mount(self, path: str) -> PodMount | None:
        """Return the innermost mount that contains a path; ``None`` for the container's own file system."""
        enclosing_mounts = [mount for mount in self.mounts if PurePosixPath(path).is_relative_to(mount.path)]
        return max(enclosing_mounts, key=lambda mount: len(mount.path), default=None)
