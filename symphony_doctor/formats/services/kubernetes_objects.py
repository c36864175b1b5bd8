"""Objects of Kubernetes as ``kubectl get -o json`` prints them, as far as they are needed."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import datetime
from typing import TypeVar

import msgspec
from msgspec import Struct, field

from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.kubernetes import (
    DATA_VOLUMES,
    READABLE_VOLUMES,
    STOPPED,
    ContainerExit,
    IngressRoute,
    Pod,
    PodMount,
    PodService,
    Probe,
    is_persistent,
    needs_quorum,
)

T = TypeVar("T")

_AFFINITY = re.compile(r"affinity|stick[yi]|persistence|hash-by")
_REFERENCE = re.compile(r"\$\$|\$\(([^()$]+)\)")
_URL_PATH = re.compile(r"(?:localhost|127\.0\.0\.1)(?::\d+)?(/[\w/?=&.-]*)")
_MAX_VALUE_CHARACTERS = 128 * 1024
"""Characters of an environment variable that Linux accepts."""
_HELPER_LABELS = {"app.kubernetes.io/managed-by": "symphony-doctor"}
_REPAIR_SECONDS = 86_400
_DEBUG_SECONDS = 900
"""Lifetime of a debug pod, in case the doctor is killed before it can delete the pod."""
_STARTING = frozenset({"ContainerCreating", "PodInitializing"})


class ApiObject(Struct, rename="camel", frozen=True):
    """An object of the API: keys that are not named here are skipped."""


class OwnerReference(ApiObject, frozen=True):
    """An owner reference."""

    kind: str
    name: str


class Metadata(ApiObject, frozen=True):
    """The metadata of an object."""

    name: str = ""
    namespace: str = ""
    uid: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    annotations: dict[str, str] = field(default_factory=dict)
    owner_references: tuple[OwnerReference, ...] = ()
    creation_timestamp: str | None = None
    deletion_timestamp: str | None = None

    @property
    def has_affinity(self) -> bool:
        """Tell whether an annotation asks an Ingress controller to keep each client on one pod."""
        texts = (f"{key}={value}".lower() for key, value in self.annotations.items())
        return any(_AFFINITY.search(text) and not text.endswith("false") for text in texts)


class ContainerPort(ApiObject, frozen=True):
    """A port that a container names."""

    container_port: int
    name: str = ""


class _FieldReference(ApiObject, frozen=True):
    field_path: str = ""


class _ObjectReference(ApiObject, frozen=True):
    name: str = ""
    key: str = ""


class _ValueSource(ApiObject, frozen=True):
    field_ref: _FieldReference | None = None
    config_map_key_ref: _ObjectReference | None = None
    secret_key_ref: _ObjectReference | None = None


class _VariablesSource(ApiObject, frozen=True):
    prefix: str = ""
    config_map_ref: _ObjectReference | None = None
    secret_ref: _ObjectReference | None = None


ReadValues = Callable[[str, str], Mapping[str, str]]
"""Returns the values of a ``configMap`` or a ``secret`` by its kind and name; none if it cannot be read."""


class ContainerVariable(ApiObject, frozen=True):
    """An environment variable; without a ``value`` it is a field of the pod, or from another object."""

    name: str
    value: str | None = None
    value_from: _ValueSource | None = None


class VolumeMount(ApiObject, frozen=True):
    """A volume in a container."""

    name: str
    mount_path: str
    sub_path: str = ""
    sub_path_expr: str = ""


class _HttpGet(ApiObject, frozen=True):
    path: str = "/"


class _Exec(ApiObject, frozen=True):
    command: tuple[str, ...] = ()


class ProbeSpec(ApiObject, frozen=True):
    """A liveness, readiness or startup probe."""

    http_get: _HttpGet | None = None
    exec: _Exec = field(default_factory=_Exec)
    initial_delay_seconds: int = 0
    period_seconds: int = 10
    failure_threshold: int = 3

    def described(self, field_name: str) -> Probe:
        """Convert to the model's ``Probe``. ``field_name`` is the field of the container that has it."""
        seconds = self.period_seconds * self.failure_threshold
        delay = self.initial_delay_seconds + self.period_seconds
        if self.http_get is not None:
            return Probe(self.http_get.path, seconds, needs_quorum(self.http_get.path), field_name, delay)
        url = _URL_PATH.search(" ".join(self.exec.command))
        path = url[1] if url else ""
        return Probe(path, seconds, needs_quorum(path), delay=delay)


class _Resources(ApiObject, frozen=True):
    limits: dict[str, str | int] = field(default_factory=dict)


class ContainerSpec(ApiObject, frozen=True):
    """A container as specified."""

    name: str
    image: str = ""
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    working_dir: str = ""
    env: tuple[ContainerVariable, ...] = ()
    ports: tuple[ContainerPort, ...] = ()
    volume_mounts: tuple[VolumeMount, ...] = ()
    env_from: tuple[_VariablesSource, ...] = ()
    liveness_probe: ProbeSpec | None = None
    readiness_probe: ProbeSpec | None = None
    startup_probe: ProbeSpec | None = None
    security_context: dict[str, object] = field(default_factory=dict)
    resources: _Resources = field(default_factory=_Resources)

    @property
    def memory_limit(self) -> str:
        """Return its memory limit as it is written; empty without one."""
        return str(self.resources.limits.get("memory", ""))

    @property
    def liveness(self) -> Probe | None:
        """Return its liveness probe."""
        return self.liveness_probe.described("livenessProbe") if self.liveness_probe is not None else None

    @property
    def ready_probes(self) -> tuple[Probe, ...]:
        """Return the probes that it must pass to become ready."""
        probes = {"readinessProbe": self.readiness_probe, "startupProbe": self.startup_probe}
        return tuple(probe.described(name) for name, probe in probes.items() if probe is not None)


class PodSpec(ApiObject, frozen=True):
    """A pod as specified; each volume is its name and one key with its kind."""

    containers: tuple[ContainerSpec, ...] = ()
    volumes: tuple[dict[str, object], ...] = ()
    node_name: str = ""
    hostname: str = ""
    subdomain: str = ""
    host_network: bool = False
    image_pull_secrets: tuple[dict[str, str], ...] = ()
    security_context: dict[str, object] = field(default_factory=dict)


class _WithReason(ApiObject, frozen=True):
    reason: str = ""


class _Terminated(ApiObject, frozen=True):
    exit_code: int = 0
    reason: str = ""
    finished_at: str | None = None

    @property
    def described(self) -> ContainerExit:
        """Convert to the model's ``ContainerExit``."""
        out_of_memory = self.reason == "OOMKilled"
        return ContainerExit(self.reason, self.exit_code, seconds_of(self.finished_at), out_of_memory=out_of_memory)


class _ContainerState(ApiObject, frozen=True):
    waiting: _WithReason | None = None
    terminated: _Terminated | None = None
    running: dict[str, object] | None = None


class ContainerStatus(ApiObject, frozen=True):
    """The status of a container."""

    name: str
    restart_count: int = 0
    state: _ContainerState = field(default_factory=_ContainerState)
    last_state: _ContainerState = field(default_factory=_ContainerState)


class _Condition(ApiObject, frozen=True):
    type: str = ""
    status: str = ""
    reason: str = ""
    last_transition_time: str | None = None


class PodStatus(ApiObject, frozen=True):
    """The status of a pod."""

    phase: str = ""
    pod_ip: str = field(default="", name="podIP")
    container_statuses: tuple[ContainerStatus, ...] = ()
    init_container_statuses: tuple[ContainerStatus, ...] = ()
    conditions: tuple[_Condition, ...] = ()

    @property
    def readiness(self) -> _Condition:
        """Return the condition ``Ready``, which a pod gets when it is scheduled."""
        return next((condition for condition in self.conditions if condition.type == "Ready"), _Condition())

    @property
    def blocker(self) -> str:
        """Return why no container is started, as ``kubectl get pods`` names it."""
        init_reasons = (status.state.waiting.reason for status in self.init_container_statuses if status.state.waiting)
        for reason in init_reasons:
            if reason not in _STARTING:
                return f"Init:{reason}"
        is_unschedulable = any(condition.reason == "Unschedulable" for condition in self.conditions)
        return "Unschedulable" if is_unschedulable else ""


class PodObject(ApiObject, frozen=True):
    """A pod."""

    metadata: Metadata = field(default_factory=Metadata)
    spec: PodSpec = field(default_factory=PodSpec)
    status: PodStatus = field(default_factory=PodStatus)

    @property
    def key(self) -> tuple[str, str]:
        """Return its namespace and its name."""
        return self.metadata.namespace, self.metadata.name

    @property
    def workload(self) -> str:
        """Return the kind and the name of the pod's owner; empty if it has none."""
        return next((f"{owner.kind} {owner.name}" for owner in self.metadata.owner_references), "")

    @property
    def is_helper(self) -> bool:
        """Tell whether it only gives access to the files of another pod."""
        return _has_labels(self.metadata.labels, _HELPER_LABELS)

    def environment_of(self, container: ContainerSpec, read: ReadValues = lambda _kind, _name: {}) -> dict[str, str]:
        """Return the environment variables of a container whose values are known.

        ``read`` returns the values of a ConfigMap or a Secret. As in Kubernetes, ``env`` overrides ``envFrom``.
        """
        environment = {} if self.spec.host_network else {"HOSTNAME": self.spec.hostname or self.metadata.name}
        for source in container.env_from:
            for kind, reference in (("configMap", source.config_map_ref), ("secret", source.secret_ref)):
                if reference:
                    environment |= {source.prefix + key: text for key, text in read(kind, reference.name).items()}
        for variable in container.env:
            value = self._value_of(variable, environment, read)
            # an earlier value is overridden even if the new one is unknown
            environment.pop(variable.name, None)
            if value is not None:
                environment[variable.name] = value
        return environment

    def _value_of(
        self, variable: ContainerVariable, earlier_variables: Mapping[str, str], read: ReadValues
    ) -> str | None:
        """Return the value of an entry of ``env``; ``None`` if it is unknown.

        It is a key of a ConfigMap or a Secret, a field of the pod, or a text that can refer to earlier variables.
        """
        source = variable.value_from
        if source is None:
            return _expand_references(variable.value or "", earlier_variables)
        if reference := source.config_map_key_ref or source.secret_key_ref:
            kind = "secret" if source.secret_key_ref else "configMap"
            return read(kind, reference.name).get(reference.key)
        if source.field_ref is None:
            return None
        pod_fields = {
            "metadata.name": self.metadata.name,
            "metadata.namespace": self.metadata.namespace,
            "spec.nodeName": self.spec.node_name,
            "status.podIP": self.status.pod_ip,
            **{f"metadata.labels['{name}']": value for name, value in self.metadata.labels.items()},
        }
        return pod_fields.get(source.field_ref.field_path)

    def files_manifest(self, container: ContainerSpec) -> str:
        """Return JSON of an idle pod with the machine, user and data volumes of a container; empty without any."""
        volumes = [volume for volume in self.spec.volumes if DATA_VOLUMES & volume.keys()]
        spec = self._idle_spec(container, container.image.removesuffix(STOPPED), volumes, is_read_only=False)
        return msgspec.json.encode({"metadata": {"labels": _HELPER_LABELS}, "spec": spec}).decode() if spec else ""

    def debug_manifest(self, container: ContainerSpec, image: str) -> str:
        """Return JSON of a short-lived pod that can only read the volumes of a container; empty without any."""
        volumes = [_read_only(volume) for volume in self.spec.volumes if READABLE_VOLUMES & volume.keys()]
        spec = self._idle_spec(container, image, volumes, is_read_only=True)
        if not spec:
            return ""
        spec |= {"restartPolicy": "Never", "automountServiceAccountToken": False}
        spec |= _without_empty(activeDeadlineSeconds=_DEBUG_SECONDS, imagePullSecrets=self.spec.image_pull_secrets)
        # it ends with its owner, so it cannot keep a volume from a new pod on another machine
        owner = {"apiVersion": "v1", "kind": "Pod", "name": self.metadata.name, "uid": self.metadata.uid}
        return msgspec.json.encode(
            {"metadata": {"labels": _HELPER_LABELS, "ownerReferences": [owner]}, "spec": spec}
        ).decode()

    def _idle_spec(
        self, container: ContainerSpec, image: str, volumes: list[dict[str, object]], *, is_read_only: bool
    ) -> dict[str, object]:
        """Return the spec of a pod that only sleeps, and so gives the doctor access to the files of a container.

        It runs on the same machine and as the same user, and mounts ``volumes`` where the container does. The spec is
        empty if the container mounts none of them, or if a path depends on an unknown variable.
        """
        mounts = self._mounts_of(container, volumes, is_read_only=is_read_only)
        if not mounts:
            return {}
        # the pod ends by itself, in case nobody deletes it: soon if it only serves a diagnosis, late for a repair
        lifetime_seconds = _DEBUG_SECONDS if is_read_only else _REPAIR_SECONDS
        idle_container = _without_empty(
            name="files",
            image=image,
            imagePullPolicy="IfNotPresent",
            command=["sleep", str(lifetime_seconds)],
            volumeMounts=mounts,
            securityContext=container.security_context,
        )
        mounted_names = [mount.get("name") for mount in mounts]
        return _without_empty(
            nodeName=self.spec.node_name,
            terminationGracePeriodSeconds=1,
            securityContext=self.spec.security_context,
            containers=[idle_container],
            volumes=[volume for volume in volumes if volume.get("name") in mounted_names],
        )

    def _mounts_of(
        self, container: ContainerSpec, volumes: list[dict[str, object]], *, is_read_only: bool
    ) -> list[dict[str, object]]:
        """Return ``volumeMounts`` that repeat how a container mounts these volumes; none if a sub-path is unknown."""
        variables = self.environment_of(container)
        volume_names = [volume.get("name") for volume in volumes]
        mounts = []
        for mount in container.volume_mounts:
            if mount.name not in volume_names:
                continue
            sub_path = mount.sub_path or _expand_references(mount.sub_path_expr, variables)
            if sub_path is None:
                return []
            mounts.append(
                _without_empty(name=mount.name, mountPath=mount.mount_path, subPath=sub_path, readOnly=is_read_only)
            )
        return mounts

    def status_of(self, container: str) -> ContainerStatus:
        """Return the state of a container; the empty one before it was made."""
        matching = (status for status in self.status.container_statuses if status.name == container)
        return next(matching, ContainerStatus(container))

    def described(self, container: ContainerSpec, deleted_claims: Collection[str] = ()) -> Pod:
        """Convert this object to the model's ``Pod``.

        ``container`` is the one that runs the node. ``deleted_claims`` are the names of deleted volume claims.
        """
        mounts = self._described_mounts(container, deleted_claims)
        status = self.status_of(container.name)
        last_termination = status.state.terminated or status.last_state.terminated
        readiness = self.status.readiness
        is_ready = readiness.status == "True"
        readiness_changed_at = seconds_of(readiness.last_transition_time or self.metadata.creation_timestamp)
        return Pod(
            namespace=self.metadata.namespace,
            name=self.metadata.name,
            container=container.name,
            workload=self.workload,
            machine=self.spec.node_name,
            restarts=status.restart_count,
            waiting=self._waiting_reason(status),
            last_exit=last_termination.described if last_termination is not None else None,
            memory_limit=container.memory_limit,
            mounts=mounts,
            liveness=container.liveness,
            ready_probe=next((probe for probe in container.ready_probes if probe.needs_quorum), None),
            # the doctor stops a pod by appending a suffix to the name of its image
            image=container.image.removesuffix(STOPPED),
            is_stopped=container.image.endswith(STOPPED),
            files_manifest=self.files_manifest(container),
            is_terminating=self.metadata.deletion_timestamp is not None,
            is_ready=is_ready,
            unready_since=None if is_ready else readiness_changed_at,
        )

    def _described_mounts(self, container: ContainerSpec, deleted_claims: Collection[str]) -> tuple[PodMount, ...]:
        """Convert the mounts of a container to the model's ``PodMount``, with the variables in their paths replaced."""
        volumes = {str(volume.get("name")): volume for volume in self.spec.volumes}
        mounts = []
        for mount in container.volume_mounts:
            sub_path = mount.sub_path or _expand_references(mount.sub_path_expr, self.environment_of(container)) or ""
            resolved_mount = VolumeMount(mount.name, mount.mount_path, sub_path)
            mounts.append(_described_mount(resolved_mount, volumes.get(mount.name, {}), deleted_claims))
        return tuple(mounts)

    def _waiting_reason(self, status: ContainerStatus) -> str:
        """Return why a container does not run, such as ``CrashLoopBackOff``; empty if it runs or is being created."""
        if status.state.running is None and (reason_of_pod := self.status.blocker):
            return reason_of_pod
        # between two restarts, the kubelet reports the container as terminated for a while
        halted = status.state.waiting or status.state.terminated
        if halted is None or halted.reason in _STARTING:
            return ""
        return halted.reason


def _described_mount(mount: VolumeMount, volume: Mapping[str, object], deleted_claims: Collection[str]) -> PodMount:
    """Convert a mount and its volume to the model's ``PodMount``.

    A volume whose claim was deleted is not persistent: it does not outlast the pod.
    """
    # besides its name, a volume has one key, which is its kind
    kind = next((key for key in volume if key != "name"), "")
    source = volume.get(kind)
    fields = source if isinstance(source, dict) else {}
    claim = str(fields.get("claimName", ""))
    deleted_claim = claim if claim in deleted_claims else ""
    outlasts_pod = is_persistent(kind) and not deleted_claim
    name = _object_name(volume) or mount.name
    keys = _renamed_keys(mount, fields.get("items")) if kind in {"configMap", "secret"} else ()
    return PodMount(mount.mount_path, kind, name, outlasts_pod, keys=keys, deleted_claim=deleted_claim)


def _renamed_keys(mount: VolumeMount, items: object) -> tuple[tuple[str, str], ...]:
    """Return the full path and the key of each file that ``items`` or ``subPath`` place in a container."""
    listed = [item for item in items if isinstance(item, dict)] if isinstance(items, list) else []
    keys = {str(item.get("path")): str(item.get("key")) for item in listed}
    if mount.sub_path:
        return ((mount.mount_path, keys.get(mount.sub_path, mount.sub_path)),)
    return tuple((f"{mount.mount_path.rstrip('/')}/{path}", key) for path, key in keys.items())


def _read_only(volume: dict[str, object]) -> dict[str, object]:
    """Return a volume whose files the kubelet does not change: it applies ``fsGroup`` to a writable claim."""
    claim = volume.get("persistentVolumeClaim")
    return volume | {"persistentVolumeClaim": claim | {"readOnly": True}} if isinstance(claim, dict) else volume


def _without_empty(**fields: object) -> dict[str, object]:
    return {name: value for name, value in fields.items() if value}


def _expand_references(text: str, variables: Mapping[str, str]) -> str | None:
    """Replace each ``$(NAME)`` as the kubelet does; return ``None`` if a variable is unknown."""
    names = [name for name in _REFERENCE.findall(text) if name]
    if (
        any(name not in variables for name in names)
        or sum(len(variables[name]) for name in names) > _MAX_VALUE_CHARACTERS
    ):
        return None
    return _REFERENCE.sub(lambda match: variables[match[1]] if match[1] else "$", text)


def _object_name(volume: Mapping[str, object]) -> str:
    """Return the name of the ConfigMap or Secret that a volume contains; nothing for another volume."""
    for kind, key in (("configMap", "name"), ("secret", "secretName")):
        source = volume.get(kind)
        if isinstance(source, dict):
            return str(source.get(key, ""))
    return ""


class Selector(ApiObject, frozen=True):
    """A selector of pods."""

    match_labels: dict[str, str] = field(default_factory=dict)
    match_expressions: tuple[dict[str, object], ...] = ()

    def selects(self, labels: dict[str, str]) -> bool:
        """Tell whether it selects a pod with these labels."""
        return _has_labels(labels, self.match_labels) and all(
            _fulfils(labels, expression) for expression in self.match_expressions
        )


class _BudgetSpec(ApiObject, frozen=True):
    selector: Selector | None = None


class _BudgetStatus(ApiObject, frozen=True):
    expected_pods: int = 0
    desired_healthy: int = 0


class BudgetObject(ApiObject, frozen=True):
    """A PodDisruptionBudget."""

    metadata: Metadata = field(default_factory=Metadata)
    spec: _BudgetSpec = field(default_factory=_BudgetSpec)
    status: _BudgetStatus = field(default_factory=_BudgetStatus)

    @property
    def max_evictions(self) -> int:
        """Return how many pods may be evicted while all are ready, as the controller has computed it."""
        return max(0, self.status.expected_pods - self.status.desired_healthy)

    def selects(self, labels: dict[str, str]) -> bool:
        """Tell whether it protects a pod with these labels."""
        return self.spec.selector is not None and self.spec.selector.selects(labels)


class _ServicePort(ApiObject, frozen=True):
    port: int
    name: str = ""
    target_port: int | str = 0


class _ServiceSpec(ApiObject, frozen=True):
    cluster_ip: str = field(default="", name="clusterIP")
    selector: dict[str, str] = field(default_factory=dict)
    session_affinity: str = "None"
    publish_not_ready_addresses: bool = False
    ports: tuple[_ServicePort, ...] = ()


class ServiceObject(ApiObject, frozen=True):
    """A Service."""

    metadata: Metadata = field(default_factory=Metadata)
    spec: _ServiceSpec = field(default_factory=_ServiceSpec)

    def selects(self, labels: dict[str, str]) -> bool:
        """Tell whether the Service selects a pod with these labels. Without a selector, it selects none."""
        return bool(self.spec.selector) and _has_labels(labels, self.spec.selector)

    def targets(self, pod: PodObject) -> dict[str, int]:
        """Map the number and the name of each port of the Service to the port of a pod that it leads to."""
        pod_ports_by_name = _named_ports(pod)
        targets: dict[str, int] = {}
        for service_port in self.spec.ports:
            target = service_port.target_port or service_port.port
            pod_port = target if isinstance(target, int) else pod_ports_by_name.get(target)
            if pod_port is None:
                continue  # the pod has no port of that name
            targets[str(service_port.port)] = pod_port
            if service_port.name:
                targets[service_port.name] = pod_port
        return targets

    def described(self, pod: PodObject) -> PodService:
        """Convert to the model's ``PodService``, with the target ports on a pod."""
        pod_ports = tuple(dict.fromkeys(self.targets(pod).values()))
        has_affinity = self.spec.session_affinity != "None" or self.metadata.has_affinity
        return PodService(self.metadata.name, pod_ports, has_affinity)

    @property
    def is_headless(self) -> bool:
        """Tell whether the Service is headless: it gives pods DNS names, and balances no connections."""
        return self.spec.cluster_ip == "None"


def _named_ports(pod: PodObject) -> dict[str, int]:
    """Return the number of each port that a container of the pod has given a name, by that name."""
    ports: dict[str, int] = {}
    for container in pod.spec.containers:
        ports |= {port.name: port.container_port for port in container.ports if port.name}
    return ports


class _BackendPort(ApiObject, frozen=True):
    name: str = ""
    number: int = 0


class _BackendService(ApiObject, frozen=True):
    name: str = ""
    port: _BackendPort = field(default_factory=_BackendPort)


class _Backend(ApiObject, frozen=True):
    service: _BackendService = field(default_factory=_BackendService)


class _IngressPath(ApiObject, frozen=True):
    backend: _Backend = field(default_factory=_Backend)


class _IngressHttp(ApiObject, frozen=True):
    paths: tuple[_IngressPath, ...] = ()


class _IngressRule(ApiObject, frozen=True):
    http: _IngressHttp = field(default_factory=_IngressHttp)


class _IngressSpec(ApiObject, frozen=True):
    default_backend: _Backend = field(default_factory=_Backend)
    rules: tuple[_IngressRule, ...] = ()


class IngressObject(ApiObject, frozen=True):
    """An Ingress."""

    metadata: Metadata = field(default_factory=Metadata)
    spec: _IngressSpec = field(default_factory=_IngressSpec)

    @property
    def services(self) -> frozenset[str]:
        """Return the names of the Services that it leads to."""
        return frozenset(backend.name for backend in self._backends)

    @property
    def _backends(self) -> tuple[_BackendService, ...]:
        backends = [self.spec.default_backend]
        for rule in self.spec.rules:
            backends += [path.backend for path in rule.http.paths]
        return tuple(dict.fromkeys(backend.service for backend in backends))

    def routes(self, service: ServiceObject, pod: PodObject) -> Iterator[IngressRoute]:
        """Yield the routes of this Ingress to a Service, each with the port at which it reaches the pod, if any."""
        # each controller has its own prefix for its annotations
        options = {key.rpartition("/")[2]: value.lower() for key, value in self.metadata.annotations.items()}
        pod_ports = service.targets(pod)
        for backend in self._backends:
            service_port = backend.port.name or str(backend.port.number)
            # with this name, the controller of AWS takes the target from an annotation
            if backend.name != service.metadata.name or service_port == "use-annotation":
                continue
            pod_port = pod_ports.get(service_port)
            if pod_port is None and backend.port.number in pod_ports.values():
                pod_port = backend.port.number  # ingress-nginx also accepts the number of the target port
            yield IngressRoute(
                self.metadata.name,
                backend.name,
                service_port,
                pod_port,
                uses_tls=options.get("backend-protocol") == "https",
                is_passthrough=options.get("ssl-passthrough") == "true",
            )


class MachineObject(ApiObject, frozen=True):
    """A node of Kubernetes."""

    metadata: Metadata = field(default_factory=Metadata)

    @property
    def zone(self) -> str:
        """Return its availability zone; empty if it has none."""
        return self.metadata.labels.get("topology.kubernetes.io/zone", "")


class ClaimObject(ApiObject, frozen=True):
    """A PersistentVolumeClaim."""

    metadata: Metadata = field(default_factory=Metadata)


class ConfigObject(ApiObject, frozen=True):
    """A ConfigMap, or a Secret, whose values are in base64."""

    data: dict[str, str] = field(default_factory=dict)
    binary_data: dict[str, bytes] = field(default_factory=dict)
    """the further values of a ConfigMap"""


def parse_object(data: bytes, kind: type[T]) -> T:
    """Return one object. Raises ``ValueError``."""
    try:
        return msgspec.json.decode(data, type=kind)
    except NOT_JSON as error:
        raise ValueError(f"expected a {kind.__name__}: {error}") from None


def parse_list(data: bytes, kind: type[T]) -> tuple[T, ...]:
    """Return the objects of a list. Raises ``ValueError``."""
    try:
        return msgspec.convert(msgspec.json.decode(data)["items"], type=tuple[kind, ...])  # type: ignore[valid-type]
    except (*NOT_JSON, KeyError, TypeError) as error:
        raise ValueError(f"expected a list of {kind.__name__}: {error}") from None


class _Kind(ApiObject, frozen=True):
    kind: str


class _List(ApiObject, frozen=True):
    items: tuple[msgspec.Raw, ...]


def objects_of_kind(data: bytes, name: str, kind: type[T]) -> tuple[T, ...]:
    """Return the objects of one kind from a list of several kinds. Raises ``ValueError``."""
    items = map(bytes, parse_object(data, _List).items)
    return tuple(parse_object(item, kind) for item in items if parse_object(item, _Kind).kind == name)


def _has_labels(labels: dict[str, str], wanted: dict[str, str]) -> bool:
    return wanted.items() <= labels.items()


def _fulfils(labels: dict[str, str], expression: dict[str, object]) -> bool:
    """Tell whether labels fulfil one of the ``matchExpressions`` of a selector. An unknown operator never matches."""
    key = str(expression.get("key"))
    values = expression.get("values")
    is_in = isinstance(values, list) and labels.get(key) in values
    by_operator = {"In": is_in, "NotIn": not is_in, "Exists": key in labels, "DoesNotExist": key not in labels}
    return by_operator.get(str(expression.get("operator")), False)


def seconds_of(text: str | None) -> float | None:
    """Convert a timestamp of Kubernetes or Docker to Unix seconds; ``None`` if it is invalid."""
    try:
        return datetime.fromisoformat(text or "").timestamp()
    except (ValueError, OverflowError):
        return None
