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
_LONGEST_VALUE = 128 * 1024
"""Characters of an environment variable that Linux accepts."""
_HELPER = {"app.kubernetes.io/managed-by": "symphony-doctor"}
_REPAIR_SECONDS = 86_400
_DEBUG_SECONDS = 900
"""Lifetime of a debug pod, in case the doctor is killed before it can delete the pod."""
_STARTING = frozenset({"ContainerCreating", "PodInitializing"})


class ApiObject(Struct, rename="camel", frozen=True):
    """An object of the API: keys that are not named here are skipped."""


class Owner(ApiObject, frozen=True):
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
    owner_references: tuple[Owner, ...] = ()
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


class Variable(ApiObject, frozen=True):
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
    env: tuple[Variable, ...] = ()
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
    def obstacle(self) -> str:
        """Return why no container is started, as ``kubectl get pods`` names it."""
        waiting = (each.state.waiting.reason for each in self.init_container_statuses if each.state.waiting)
        unscheduled = next((each.reason for each in self.conditions if each.reason == "Unschedulable"), "")
        return next((f"Init:{each}" for each in waiting if each not in _STARTING), unscheduled)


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
        return next((f"{each.kind} {each.name}" for each in self.metadata.owner_references), "")

    @property
    def is_helper(self) -> bool:
        """Tell whether it only gives access to the files of another pod."""
        return _has(self.metadata.labels, _HELPER)

    def environment_of(self, container: ContainerSpec, read: ReadValues = lambda _kind, _name: {}) -> dict[str, str]:
        """Return the environment variables of a container whose values are known."""
        fields = {
            "metadata.name": self.metadata.name,
            "metadata.namespace": self.metadata.namespace,
            "spec.nodeName": self.spec.node_name,
            "status.podIP": self.status.pod_ip,
            **{f"metadata.labels['{name}']": value for name, value in self.metadata.labels.items()},
        }
        found = {} if self.spec.host_network else {"HOSTNAME": self.spec.hostname or self.metadata.name}
        for whole in container.env_from:
            for kind, named in (("configMap", whole.config_map_ref), ("secret", whole.secret_ref)):
                found |= {whole.prefix + key: text for key, text in read(kind, named.name).items()} if named else {}
        for each in container.env:
            source = each.value_from
            if source is None:
                value = _expanded(each.value or "", found)
            elif named := source.config_map_key_ref or source.secret_key_ref:
                value = read("secret" if source.secret_key_ref else "configMap", named.name).get(named.key)
            else:
                value = fields.get(source.field_ref.field_path) if source.field_ref else None
            found.pop(each.name, None)
            if value is not None:
                found[each.name] = value
        return found

    def files_manifest(self, container: ContainerSpec) -> str:
        """Return JSON of an idle pod with the machine, user and data volumes of a container; empty without any."""
        volumes = [each for each in self.spec.volumes if DATA_VOLUMES & each.keys()]
        spec = self._idle_spec(container, container.image.removesuffix(STOPPED), volumes, is_read_only=False)
        return msgspec.json.encode({"metadata": {"labels": _HELPER}, "spec": spec}).decode() if spec else ""

    def debug_manifest(self, container: ContainerSpec, image: str) -> str:
        """Return JSON of a short-lived pod that can only read the volumes of a container; empty without any."""
        volumes = [_read_only(each) for each in self.spec.volumes if READABLE_VOLUMES & each.keys()]
        spec = self._idle_spec(container, image, volumes, is_read_only=True)
        if not spec:
            return ""
        spec |= {"restartPolicy": "Never", "automountServiceAccountToken": False}
        spec |= _filled(activeDeadlineSeconds=_DEBUG_SECONDS, imagePullSecrets=self.spec.image_pull_secrets)
        # it ends with its owner, so it cannot keep a volume from a new pod on another machine
        owner = {"apiVersion": "v1", "kind": "Pod", "name": self.metadata.name, "uid": self.metadata.uid}
        return msgspec.json.encode({"metadata": {"labels": _HELPER, "ownerReferences": [owner]}, "spec": spec}).decode()

    def _idle_spec(
        self, container: ContainerSpec, image: str, volumes: list[dict[str, object]], *, is_read_only: bool
    ) -> dict[str, object]:
        variables = self.environment_of(container)
        mounts = []
        for each in container.volume_mounts:
            if any(each.name == volume.get("name") for volume in volumes):
                below = each.sub_path or _expanded(each.sub_path_expr, variables)
                if below is None:
                    return {}
                mounts.append(_filled(name=each.name, mountPath=each.mount_path, subPath=below, readOnly=is_read_only))
        idle = _filled(
            name="files",
            image=image,
            imagePullPolicy="IfNotPresent",
            command=["sleep", str(_DEBUG_SECONDS if is_read_only else _REPAIR_SECONDS)],
            volumeMounts=mounts,
            securityContext=container.security_context,
        )
        spec = _filled(
            nodeName=self.spec.node_name,
            terminationGracePeriodSeconds=1,
            securityContext=self.spec.security_context,
            containers=[idle],
            volumes=[each for each in volumes if any(mount.get("name") == each.get("name") for mount in mounts)],
        )
        return spec if mounts else {}

    def status_of(self, container: str) -> ContainerStatus:
        """Return the state of a container; the empty one before it was made."""
        found = (each for each in self.status.container_statuses if each.name == container)
        return next(found, ContainerStatus(container))

    def described(self, container: ContainerSpec, deleted_claims: Collection[str] = ()) -> Pod:
        """Convert to the model's ``Pod``. ``container`` is the one that runs the node."""
        volumes = {str(each.get("name")): each for each in self.spec.volumes}
        mounts = []
        for mount in container.volume_mounts:
            sub_path = mount.sub_path or _expanded(mount.sub_path_expr, self.environment_of(container)) or ""
            placed = VolumeMount(mount.name, mount.mount_path, sub_path)
            mounts.append(_described_mount(placed, volumes.get(mount.name, {}), deleted_claims))
        status = self.status_of(container.name)
        ended = status.state.terminated or status.last_state.terminated
        # between two restarts, the kubelet reports the container as terminated for a while
        halted = status.state.waiting or status.state.terminated
        waiting = halted.reason if halted is not None else ""
        readiness = self.status.readiness
        is_ready = readiness.status == "True"
        changed_at = seconds_of(readiness.last_transition_time or self.metadata.creation_timestamp)
        obstacle = self.status.obstacle if status.state.running is None else ""
        return Pod(
            namespace=self.metadata.namespace,
            name=self.metadata.name,
            container=container.name,
            workload=self.workload,
            machine=self.spec.node_name,
            restarts=status.restart_count,
            waiting=obstacle or ("" if waiting in _STARTING else waiting),
            last_exit=ended.described if ended is not None else None,
            memory_limit=container.memory_limit,
            mounts=tuple(mounts),
            liveness=container.liveness,
            ready_probe=next((probe for probe in container.ready_probes if probe.needs_quorum), None),
            image=container.image.removesuffix(STOPPED),
            is_stopped=container.image.endswith(STOPPED),
            files_manifest=self.files_manifest(container),
            is_terminating=self.metadata.deletion_timestamp is not None,
            is_ready=is_ready,
            unready_since=None if is_ready else changed_at,
        )


def _described_mount(mount: VolumeMount, volume: Mapping[str, object], deleted_claims: Collection[str]) -> PodMount:
    """Convert to the model's ``PodMount``. A volume whose claim was deleted does not outlast the pod."""
    kind = next((key for key in volume if key != "name"), "")
    source = volume.get(kind)
    fields = source if isinstance(source, dict) else {}
    claim = str(fields.get("claimName", ""))
    deleted_claim = claim if claim in deleted_claims else ""
    return PodMount(
        mount.mount_path,
        kind,
        _object_name(volume) or mount.name,
        is_persistent(kind) and not deleted_claim,
        keys=_renamed_keys(mount, fields.get("items")) if kind in {"configMap", "secret"} else (),
        deleted_claim=deleted_claim,
    )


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


def _filled(**fields: object) -> dict[str, object]:
    return {name: value for name, value in fields.items() if value}


def _expanded(text: str, variables: Mapping[str, str]) -> str | None:
    """Replace each ``$(NAME)`` as the kubelet does; return ``None`` if a variable is unknown."""
    names = [name for name in _REFERENCE.findall(text) if name]
    if any(name not in variables for name in names) or sum(len(variables[name]) for name in names) > _LONGEST_VALUE:
        return None
    return _REFERENCE.sub(lambda found: variables[found[1]] if found[1] else "$", text)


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
        return _has(labels, self.match_labels) and all(_fulfils(labels, each) for each in self.match_expressions)


class _BudgetSpec(ApiObject, frozen=True):
    selector: Selector | None = None


class BudgetObject(ApiObject, frozen=True):
    """A PodDisruptionBudget."""

    metadata: Metadata = field(default_factory=Metadata)
    spec: _BudgetSpec = field(default_factory=_BudgetSpec)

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
        return bool(self.spec.selector) and _has(labels, self.spec.selector)

    def targets(self, pod: PodObject) -> dict[str, int]:
        """Return the ports of a pod, by the number and by the name of the Service's port."""
        named = {port.name: port.container_port for each in pod.spec.containers for port in each.ports if port.name}
        found: dict[str, int] = {}
        for each in self.spec.ports:
            target = each.target_port or each.port
            if (port := target if isinstance(target, int) else named.get(target)) is not None:
                found |= dict.fromkeys(filter(None, (str(each.port), each.name)), port)
        return found

    def described(self, pod: PodObject) -> PodService:
        """Convert to the model's ``PodService``, with the target ports on a pod."""
        known = tuple(dict.fromkeys(self.targets(pod).values()))
        has_affinity = self.spec.session_affinity != "None" or self.metadata.has_affinity
        return PodService(self.metadata.name, known, has_affinity)

    @property
    def is_headless(self) -> bool:
        """Tell whether the Service is headless: it gives pods DNS names, and balances no connections."""
        return self.spec.cluster_ip == "None"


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
        return frozenset(each.name for each in self._backends)

    @property
    def _backends(self) -> tuple[_BackendService, ...]:
        paths = (path.backend for rule in self.spec.rules for path in rule.http.paths)
        return tuple(dict.fromkeys(each.service for each in (self.spec.default_backend, *paths)))

    def routes(self, service: ServiceObject, pod: PodObject) -> Iterator[IngressRoute]:
        """Yield its rules that forward to a Service of a pod."""
        options = {key.rpartition("/")[2]: value.lower() for key, value in self.metadata.annotations.items()}
        targets = service.targets(pod)
        for each in self._backends:
            port = each.port.name or str(each.port.number)
            # with this name, the controller of AWS takes the target from an annotation
            if each.name == service.metadata.name and port != "use-annotation":
                yield IngressRoute(
                    self.metadata.name,
                    each.name,
                    port,
                    # ingress-nginx also accepts the number of the target port
                    targets.get(port, each.port.number if each.port.number in targets.values() else None),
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
    return tuple(parse_object(each, kind) for each in items if parse_object(each, _Kind).kind == name)


def _has(labels: dict[str, str], wanted: dict[str, str]) -> bool:
    return wanted.items() <= labels.items()


def _fulfils(labels: dict[str, str], expression: dict[str, object]) -> bool:
    key = str(expression.get("key"))
    operator = expression.get("operator")
    values = expression.get("values")
    is_in = labels.get(key) in (values if isinstance(values, list) else [])
    return {"In": is_in, "NotIn": not is_in, "Exists": key in labels, "DoesNotExist": key not in labels}.get(
        str(operator), False
    )


def seconds_of(text: str | None) -> float | None:
    """Convert a timestamp of Kubernetes or Docker to Unix seconds; ``None`` if it is invalid."""
    try:
        return datetime.fromisoformat(text or "").timestamp()
    except (ValueError, OverflowError):
        return None
