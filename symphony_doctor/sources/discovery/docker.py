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
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen, State
from symphony_doctor.model.kubernetes import ContainerExit, Pod, PodMount, is_persistent
from symphony_doctor.sources.discovery.container import Container, Mounted
from symphony_doctor.sources.discovery.program import ask
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import ContainerHost

_MAX_OUTPUT_BYTES = 4 * 1024 * 1024


ITS_OWN_PATHS = (Mounted(PurePosixPath("/"), Path("/")),)
"""The mounts of a container whose files are read inside it: every path is as the container has it."""


_NO_POD = Missing.of(Reason.LACKS, detail="such objects", name="Docker")
_RUNNING = frozenset({"running", "created", "paused"})
_STOPPED = frozenset({0, 137, 143})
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
        """Return the state of the container as a ``Pod``, which the checks read."""
        state = self.state
        is_stopped = state.status == "exited" and state.exit_code in _STOPPED and not state.oom_killed
        # Docker reports the year 1 for a container that has never exited
        ended = None if state.finished_at.startswith("0001") else seconds_of(state.finished_at)
        reason = "OOMKilled" if state.oom_killed else "Error" if state.exit_code else "Completed"
        return Pod(
            namespace="",
            name=self.name.lstrip("/"),
            container="",
            workload="",
            machine="",
            restarts=self.restart_count,
            waiting="" if state.status in _RUNNING or is_stopped else state.status,
            last_exit=ContainerExit(reason, state.exit_code, ended, out_of_memory=state.oom_killed)
            if ended is not None
            else None,
            memory_limit=f"{self.host_config.memory:,} bytes" if self.host_config.memory else "",
            mounts=tuple(
                PodMount(each.destination, each.type, each.name, is_persistent(each.type)) for each in self.mounts
            ),
            liveness=None,
            budgets=_NO_POD,
            services=_NO_POD,
            ingress_routes=_NO_POD,
            zone=_NO_POD,
            image=self.image.removeprefix("sha256:")[:12],
            user=self.config.user,
            is_stopped=state.status not in {"running", "paused"},
        )

    @property
    def container(self) -> Container:
        """Return the container's environment, and its addresses as seen from the daemon's machine."""
        networks = tuple(self.network_settings.networks.values())
        ports = [
            (int(inside.partition("/")[0]), each.host_ip, int(each.host_port))
            for inside, outside in self.network_settings.ports.items()
            for each in outside or ()
            if re.fullmatch(r"\d{1,5}/tcp", inside) and re.fullmatch(r"\d{1,5}", each.host_port)
        ]
        addresses = [each.ip_address for each in networks if each.ip_address]
        aliases = (alias for each in networks for alias in each.aliases or ())
        return Container(
            names=frozenset({self.name.lstrip("/"), self.config.hostname, *aliases, *addresses}),
            mounts=ITS_OWN_PATHS,
            ports=tuple(ports),
            own_network=self.host_config.network_mode != "host",
            environment=dict(each.partition("=")[::2] for each in self.config.env or ()),
            address=addresses[0] if addresses else "",
            working_directory=self.config.working_dir,
            is_unprivileged=self.config.user.partition(":")[0] not in {"", "0", "root"},
            likely_user=self._likely_user(),
        )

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
        """Return the projects that have containers, each with its Compose files, or an error message."""
        label = "com.docker.compose.project"
        wanted = f"{label}={project}" if project else label
        shown = f'{{{{.Label "{label}"}}}}\t{{{{.Label "{label}.config_files"}}}}'
        output = self._ask("ps", "--all", "--filter", f"label={wanted}", "--format", shown)
        if isinstance(output, str):
            return output
        rows = dict.fromkeys(output.decode("utf-8", "replace").splitlines())
        pairs = (row.partition("\t")[::2] for row in rows)
        return tuple((name, tuple(files.split(","))) for name, files in pairs if name and files)

    def resolved(self, files: tuple[Path, ...], project: str) -> bytes | str:
        """Return the merged Compose configuration as JSON, or an error message. This needs no daemon."""
        options = [part for file in files for part in ("--file", str(file))]
        named = ["--project-name", project] if project else []
        return self._ask("compose", *options, *named, "config", "--format", "json")

    def container(self, name: str) -> Container | str:
        """Return the network and the environment of a container, or an error message."""
        found = self._inspected(name)
        return found if isinstance(found, str) else found.container

    def pod(self, name: str) -> Evidence[Pod]:
        """Return the state of a container."""
        found = self._inspected(name)
        where = f"container {name}"
        return Missing.of(Reason.NO_CONNECTION, where, found) if isinstance(found, str) else Seen(found.pod, where)

    def memory_mounts(self, name: str) -> tuple[str, ...] | None:
        """Return the paths at which a container mounts a tmpfs; ``None`` if the container is unknown."""
        found = self._inspected(name)
        if isinstance(found, str):
            return None
        return (*(found.host_config.tmpfs or ()), *(each.destination for each in found.mounts if each.type == "tmpfs"))

    def volumes(self, name: str) -> DockerVolumes:
        """Return the mounts, image and user of a container; all empty if it cannot be inspected."""
        found = self._inspected(name)
        if isinstance(found, str):
            return DockerVolumes()
        binds = {each.destination: each for each in found.mounts if each.type == "bind"}
        outside = {
            path: each.source for path, each in binds.items() if not each.is_writable or Path(each.source).is_file()
        }
        return DockerVolumes(
            outside=outside if outside and self.is_local else {},
            mounts=tuple(each.destination for each in found.mounts),
            image=found.image,
            user=found.config.user,
        )

    @property
    def is_local(self) -> bool:
        """Tell whether the daemon runs on this machine, so that its paths are local."""
        found = self._ask("context", "inspect", "--format", "{{.Endpoints.docker.Host}}")
        return isinstance(found, bytes) and found.startswith(b"unix://")

    def name_of_service(self, project: str, service: str) -> str | Missing:
        """Return the name of the container of a Compose service."""
        labels = (f"com.docker.compose.project={project}", f"com.docker.compose.service={service}")
        filters = [part for label in labels for part in ("--filter", f"label={label}")]
        found = self._ask("ps", "--all", *filters, "--format", "{{.Names}}")
        if isinstance(found, str):
            return replace(Missing.of(Reason.NO_CONNECTION, detail=found), state=State.NOT_ASKED)
        names = found.decode("utf-8", "replace").split()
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
        """Return a Compose service with the names, ports, network and variables that its container really has."""
        name = self.name_of_service(described.project, described.service)
        found = self._inspected(name) if isinstance(name, str) else ""
        if isinstance(found, str):
            return described
        real = found.container
        described = replace(
            described,
            working_directory=real.working_directory,
            is_unprivileged=real.is_unprivileged,
            likely_user=real.likely_user,
        )
        if found.state.status != "running":
            return replace(described, output_of=found.pod.name)
        return replace(
            described,
            names=described.names | real.names,
            ports=real.ports,
            own_network=real.own_network,
            environment=real.environment,
            # a last resort: the network of a rootless daemon is not reachable
            address=real.address if real.address and not real.ports and self.is_local else "",
            output_of=found.pod.name,
        )

    def _inspected(self, name: str) -> _Inspected | str:
        found = self._ask("container", "inspect", "--", name)
        if isinstance(found, str):
            return found
        try:
            return msgspec.json.decode(found, type=tuple[_Inspected, ...])[0]
        except (msgspec.MsgspecError, ValueError, IndexError):
            return "docker container inspect returned no container"

    def _ask(self, *arguments: str) -> bytes | str:
        asked = f"docker {arguments[0]}"
        if self.program is None:
            return self.why
        answer = ask(self.program, arguments, self.environment, asked, _MAX_OUTPUT_BYTES)
        if isinstance(answer, str) or not answer.status:
            return answer if isinstance(answer, str) else answer.output
        # do not quote docker's error, which may contain secrets from the files
        words = answer.errors.lower()
        if "daemon" in words or "connect" in words:
            return f"{asked}: the docker daemon does not respond, or this user has no access to it"
        return f"{asked} failed with status {answer.status}"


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
    found = []
    for node in nodes:
        is_docker = isinstance(node.host, ContainerHost) and node.host.program == "docker"
        container = docker.container(node.host.host) if is_docker and node.host is not None else ""
        found.append(node if isinstance(container, str) else replace(node, container=container))
    return tuple(found)
