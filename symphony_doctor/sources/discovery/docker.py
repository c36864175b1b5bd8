"""Queries through the docker command line. The program or its daemon may be absent."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path, PurePosixPath

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.formats.services.kubernetes_objects import seconds_of
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.kubernetes import ContainerExit, Pod, PodMount, is_persistent
from symphony_doctor.sources.discovery.container import Container, ContainerMount
from symphony_doctor.sources.discovery.program import ask
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import ContainerHost

_MAX_OUTPUT_BYTES = 4 * 1024 * 1024


ITS_OWN_PATHS = (ContainerMount(PurePosixPath("/"), Path("/")),)
"""The mounts of a container whose files are read inside it: every path is as the container has it."""


_NO_POD = Missing.of(Reason.LACKS, detail="such objects", name="Docker")
_RUNNING = frozenset({"running", "created", "paused"})
_STOP_STATUSES = frozenset({0, 137, 143})
"""Exit statuses of a container that was stopped on purpose."""


class _Network(Struct, rename="pascal"):
    ip_address: str = field(default="", name="IPAddress")
    aliases: tuple[str, ...] | None = None


class _Port(Struct, rename="pascal"):
    host_ip: str = field(default="", name="HostIp")
    host_port: str = ""


class _NetworkSettings(Struct, rename="pascal"):
    networks: dict[str, _Network] = field(default_factory=dict)
    ports: dict[str, tuple[_Port, ...] | None] = field(default_factory=dict)


class _Settings(Struct, rename="pascal"):
    env: tuple[str, ...] | None = None
    hostname: str = ""
    user: str = ""
    working_dir: str = ""


class _HostSettings(Struct, rename="pascal"):
    network_mode: str = ""
    memory: int = 0
    tmpfs: dict[str, str] | None = None


class _State(Struct, rename="pascal"):
    status: str = ""
    exit_code: int = 0
    oom_killed: bool = field(default=False, name="OOMKilled")
    finished_at: str = ""
    pid: int = 0


class _Mount(Struct, rename="pascal"):
    type: str
    destination: str
    name: str = ""
    source: str = ""
    is_writable: bool = field(default=True, name="RW")


class _Inspected(Struct, rename="pascal"):
    """What ``docker inspect`` returns of a container, as far as it is needed."""

    name: str
    network_settings: _NetworkSettings = field(default_factory=_NetworkSettings)
    config: _Settings = field(default_factory=_Settings)
    host_config: _HostSettings = field(default_factory=_HostSettings)
    state: _State = field(default_factory=_State)
    mounts: tuple[_Mount, ...] = ()
    restart_count: int = 0
    image: str = ""

    @property
    def pod(self) -> Pod:
        """Return the state of the container as a ``Pod``, so that the checks for Kubernetes apply to it too.

        ``waiting`` is Docker's status if the container is neither running nor stopped on purpose. What only Kubernetes
        has, such as a namespace or Services, is empty or missing.
        """
        state = self.state
        is_stopped_on_purpose = state.status == "exited" and state.exit_code in _STOP_STATUSES and not state.oom_killed
        is_state_expected = state.status in _RUNNING or is_stopped_on_purpose
        mounts = [
            PodMount(mount.destination, mount.type, mount.name, is_persistent(mount.type)) for mount in self.mounts
        ]
        return Pod(
            namespace="",
            name=self.name.lstrip("/"),
            container="",
            workload="",
            machine="",
            restarts=self.restart_count,
            waiting="" if is_state_expected else state.status,
            last_exit=self._last_exit(),
            memory_limit=f"{self.host_config.memory:,} bytes" if self.host_config.memory else "",
            mounts=tuple(mounts),
            liveness=None,
            budgets=_NO_POD,
            services=_NO_POD,
            ingress_routes=_NO_POD,
            zone=_NO_POD,
            image=self.image.removeprefix("sha256:")[:12],
            user=self.config.user,
            is_stopped=state.status not in {"running", "paused"},
        )

    def _last_exit(self) -> ContainerExit | None:
        """Return how the container last ended, in the terms of Kubernetes; ``None`` if it never has."""
        state = self.state
        # Docker reports the year 1 for a container that has never exited
        ended_at = None if state.finished_at.startswith("0001") else seconds_of(state.finished_at)
        if ended_at is None:
            return None
        if state.oom_killed:
            reason = "OOMKilled"
        elif state.exit_code:
            reason = "Error"
        else:
            reason = "Completed"
        return ContainerExit(reason, state.exit_code, ended_at, out_of_memory=state.oom_killed)

    @property
    def container(self) -> Container:
        """Return the container's environment, and its addresses as seen from the daemon's machine."""
        networks = self.network_settings.networks.values()
        addresses = [network.ip_address for network in networks if network.ip_address]
        names = {self.name.lstrip("/"), self.config.hostname, *addresses}
        for network in networks:
            names.update(network.aliases or ())
        assignments = (assignment.partition("=") for assignment in self.config.env or ())
        user, _, _ = self.config.user.partition(":")
        return Container(
            names=frozenset(names),
            mounts=ITS_OWN_PATHS,
            ports=self._published_ports(),
            own_network=self.host_config.network_mode != "host",
            environment={name: value for name, _, value in assignments},
            address=addresses[0] if addresses else "",
            working_directory=self.config.working_dir,
            is_unprivileged=user not in {"", "0", "root"},
            likely_user=self._likely_user(),
        )

    def _published_ports(self) -> tuple[tuple[int, str, int], ...]:
        """Return the container port, the host address and the host port of each published TCP port."""
        ports = []
        for port_and_protocol, bindings in self.network_settings.ports.items():
            if not re.fullmatch(r"\d{1,5}/tcp", port_and_protocol):
                continue
            container_port = int(port_and_protocol.removesuffix("/tcp"))
            valid_bindings = [binding for binding in bindings or () if re.fullmatch(r"\d{1,5}", binding.host_port)]
            ports += [(container_port, binding.host_ip, int(binding.host_port)) for binding in valid_bindings]
        return tuple(ports)

    def _likely_user(self) -> int | None:
        """Return the owner of the container's first process, or else its configured user, if that is a number."""
        with suppress(OSError):
            return Path(f"/proc/{self.state.pid}").stat().st_uid
        user = self.config.user.partition(":")[0]
        return int(user) if user.isdecimal() else None


class DockerVolumes(Struct, frozen=True):
    """The data needed to change a container's files from outside.

    ``outside`` are the mounts that are read-only or one file, which cannot be replaced in the container, with their
    path on this machine. While the container is stopped, another one with the same ``image`` and ``user`` changes files
    below the ``mounts``.
    """

    outside: Mapping[str, str] = field(default_factory=dict)
    mounts: tuple[str, ...] = ()
    image: str = ""
    user: str = ""


class Docker(Struct, frozen=True):
    """The docker command line. If ``program`` is ``None``, ``why`` has the reason."""

    program: str | None
    environment: Mapping[str, str]
    why: str = "docker is not installed"

    def mountpoint(self, volume: str) -> Path | str:
        """Return the directory of a volume on the daemon's machine, or an error message."""
        if volume.startswith("-"):
            return "docker would interpret this name as an option"
        output = self._ask("volume", "inspect", "--format", "{{.Mountpoint}}", volume)
        if isinstance(output, str):
            return output
        text = output.decode("utf-8", "replace").strip()
        return Path(text) if text.startswith("/") else "docker volume inspect returned no mountpoint"

    def compose_files(self, project: str) -> tuple[tuple[str, tuple[str, ...]], ...] | str:
        """Return the projects that have containers, each with its Compose files, or an error message.

        An empty ``project`` selects all projects. Docker records a project's files in a label of each container.
        """
        label = "com.docker.compose.project"
        label_filter = f"{label}={project}" if project else label
        row_format = f'{{{{.Label "{label}"}}}}\t{{{{.Label "{label}.config_files"}}}}'
        output = self._ask("ps", "--all", "--filter", f"label={label_filter}", "--format", row_format)
        if isinstance(output, str):
            return output
        projects = []
        # each container of a project repeats its row
        for row in dict.fromkeys(output.decode("utf-8", "replace").splitlines()):
            name, _, files = row.partition("\t")
            if name and files:
                projects.append((name, tuple(files.split(","))))
        return tuple(projects)

    def resolved(self, files: tuple[Path, ...], project: str) -> bytes | str:
        """Return the merged Compose configuration as JSON, or an error message. This needs no daemon."""
        options = []
        for file in files:
            options += ["--file", str(file)]
        if project:
            options += ["--project-name", project]
        return self._ask("compose", *options, "config", "--format", "json")

    def container(self, name: str) -> Container | str:
        """Return the network and the environment of a container, or an error message."""
        inspected = self._inspect(name)
        return inspected if isinstance(inspected, str) else inspected.container

    def pod(self, name: str) -> Evidence[Pod]:
        """Return the state of a container."""
        inspected = self._inspect(name)
        where = f"container {name}"
        return (
            Missing.of(Reason.NO_CONNECTION, where, inspected)
            if isinstance(inspected, str)
            else Seen(inspected.pod, where)
        )

    def memory_mounts(self, name: str) -> tuple[str, ...] | None:
        """Return the paths at which a container mounts a tmpfs; ``None`` if the container is unknown."""
        inspected = self._inspect(name)
        if isinstance(inspected, str):
            return None
        return (
            *(inspected.host_config.tmpfs or ()),
            *(mount.destination for mount in inspected.mounts if mount.type == "tmpfs"),
        )

    def volumes(self, name: str) -> DockerVolumes:
        """Return what is needed to change a container's files from outside; all empty if it cannot be inspected.

        That is its mounts, its image and its user. ``outside`` has the path on this machine of each bind mount that
        cannot be changed from inside.
        """
        inspected = self._inspect(name)
        if isinstance(inspected, str):
            return DockerVolumes()
        host_paths = _binds_unchangeable_from_inside(inspected.mounts)
        if host_paths and not self.is_local:
            host_paths = {}  # they are paths on the daemon's machine
        return DockerVolumes(
            outside=host_paths,
            mounts=tuple(mount.destination for mount in inspected.mounts),
            image=inspected.image,
            user=inspected.config.user,
        )

    @property
    def is_local(self) -> bool:
        """Tell whether the daemon runs on this machine, so that its paths are local."""
        endpoint = self._ask("context", "inspect", "--format", "{{.Endpoints.docker.Host}}")
        return isinstance(endpoint, bytes) and endpoint.startswith(b"unix://")

    def name_of_service(self, project: str, service: str) -> str | Missing:
        """Return the name of the container of a Compose service."""
        filters = []
        for label in (f"com.docker.compose.project={project}", f"com.docker.compose.service={service}"):
            filters += ["--filter", f"label={label}"]
        output = self._ask("ps", "--all", *filters, "--format", "{{.Names}}")
        if isinstance(output, str):
            return replace(Missing.of(Reason.NO_CONNECTION, detail=output), state=EvidenceState.NOT_ASKED)
        names = output.decode("utf-8", "replace").split()
        if not names:
            return Missing.of(Reason.LACKS, detail="container", name=f"service {service}")
        # `docker compose run` makes further containers of the service
        return min(names, key=lambda name: (f"{service}-run-" in name, name))

    def pod_of_service(self, project: str, service: str) -> Evidence[Pod]:
        """Return the state of a Compose service's container. Its mounts count as persistent: discovery found them."""
        name = self.name_of_service(project, service)
        pod = self.pod(name) if isinstance(name, str) else name
        volumes = (PodMount("/", "volume", "", is_persistent=True),)
        return replace(pod, value=replace(pod.value, mounts=volumes)) if isinstance(pod, Seen) else pod

    def as_running(self, described: Container) -> Container:
        """Correct a container, as a Compose file has ``described`` it, with what the daemon reports.

        The file may have changed since the start. The names, ports, network and variables are taken only from a running
        container. If the service has no container, the description stays as it is.
        """
        name = self.name_of_service(described.project, described.service)
        # anything but a name is the reason why no container was found
        if not isinstance(name, str):
            return described
        inspected = self._inspect(name)
        # a text is Docker's error message
        if isinstance(inspected, str):
            return described
        actual = inspected.container
        corrected = replace(
            described,
            working_directory=actual.working_directory,
            is_unprivileged=actual.is_unprivileged,
            likely_user=actual.likely_user,
            # the log is read from the output of this container
            output_of=inspected.pod.name,
        )
        if inspected.state.status != "running":
            return corrected
        # the container's own address is a last resort: the network of a rootless daemon is not reachable
        needs_own_address = bool(actual.address) and not actual.ports and self.is_local
        return replace(
            corrected,
            names=described.names | actual.names,
            ports=actual.ports,
            own_network=actual.own_network,
            environment=actual.environment,
            address=actual.address if needs_own_address else "",
        )

    def _inspect(self, name: str) -> _Inspected | str:
        output = self._ask("container", "inspect", "--", name)
        if isinstance(output, str):
            return output
        try:
            return msgspec.json.decode(output, type=tuple[_Inspected, ...])[0]
        except (msgspec.MsgspecError, ValueError, IndexError):
            return "docker container inspect returned no container"

    def _ask(self, *arguments: str) -> bytes | str:
        """Run docker. Return its output as bytes, or an error message as a string."""
        title = f"docker {arguments[0]}"
        if self.program is None:
            return self.why
        answer = ask(self.program, arguments, self.environment, title, _MAX_OUTPUT_BYTES)
        if isinstance(answer, str):
            return answer
        if answer.status == 0:
            return answer.output
        # do not quote docker's error, which may contain secrets from the files
        errors = answer.errors.lower()
        if "daemon" in errors or "connect" in errors:
            return f"{title}: the docker daemon does not respond, or this user has no access to it"
        return f"{title} failed with status {answer.status}"


def _binds_unchangeable_from_inside(mounts: Iterable[_Mount]) -> dict[str, str]:
    """Return the source of each bind mount that is read-only or a single file, by its path in the container."""
    binds = {mount.destination: mount for mount in mounts if mount.type == "bind"}
    return {
        path: mount.source for path, mount in binds.items() if not mount.is_writable or Path(mount.source).is_file()
    }


def docker_of(environment: Mapping[str, str], *, offline: bool = False) -> Docker:
    """Return the docker program in ``PATH``. Its daemon may run on another machine."""
    if offline:
        return Docker(None, environment, "--offline does not use docker")
    return Docker(shutil.which("docker", path=environment.get("PATH", "")), environment)


def with_running_containers(
    nodes: Iterable[NodeDirectory], environment: Mapping[str, str]
) -> tuple[NodeDirectory, ...]:
    """Return the nodes, with the daemon's description added to each ``docker://`` node.

    Errors are ignored here, because reading the node's files then fails too and reports the reason.
    """
    docker = docker_of(environment)

    def with_container(node: NodeDirectory) -> NodeDirectory:
        if not isinstance(node.host, ContainerHost) or node.host.program != "docker":
            return node
        container_or_error = docker.container(node.host.host)
        return node if isinstance(container_or_error, str) else replace(node, container=container_or_error)

    return tuple(map(with_container, nodes))
