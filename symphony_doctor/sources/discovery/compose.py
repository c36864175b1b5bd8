"""``--docker [PROJECT]``: the nodes of a Compose project, identified by the mounts of its services.

The files can be read without Docker. If docker is available, it resolves includes and finds volumes outside the default
directory. Anything that stays unresolved is reported as a notice.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path, PurePosixPath

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.common.errors import InputError
from symphony_doctor.formats.position import FormatError
from symphony_doctor.formats.services import compose_file
from symphony_doctor.formats.services.compose_file import NAMES, OVERRIDES
from symphony_doctor.formats.services.interpolation import interpolate, raw_templates_of, templates_of, values_of
from symphony_doctor.model.evidence import Reason, Seen
from symphony_doctor.sources.discovery.container import Container, ContainerMount
from symphony_doctor.sources.discovery.docker import Docker
from symphony_doctor.sources.discovery.search import FILES, SYMPHONY, FoundNode, NodeSearch, directories_in
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.files.reading import directory_at, is_directory, read_raw, read_text, text_of
from symphony_doctor.sources.node.directory import NodeDirectory

_VOLUMES = "/var/lib/docker/volumes"
_LIMIT = 256 * 1024
_USUAL_SUBDIRECTORIES = ("symphony", "config", "conf", "etc", "data")
"""Subdirectories of a mount that may contain the configuration."""


class _ProjectFiles(Struct, frozen=True):
    """The Compose files of a project, and its directory.

    ``variables`` come from the doctor's environment and the .env file, ``env_file_variables`` from that file alone.
    """

    paths: tuple[Path, ...]
    directory: Path
    variables: Mapping[str, str]
    env_file_variables: Mapping[str, str]


def find_docker(root: Path, working: Path, project: str, environment: Mapping[str, str], docker: Docker) -> NodeSearch:
    """Find the nodes of a Compose project, and return the search with them and with the places that were tried.

    ``project`` is a name or a path. If it is empty, the project is the one that contains the directory ``working``.
    Raises ``InputError`` for an invalid Compose file.
    """
    search = NodeSearch(root)
    if "/" in project:
        # a project name cannot contain a slash, so this is a path
        files = _project_files_at(search, working / project, environment)
        project = ""
    else:
        files = _find_project_files(search, working, project, environment, docker)
    if files is None:
        return search
    definition = _read_project(files, project, docker, search)
    locator = _MountLocator(search, files, definition, definition.name or "", docker)
    nodes = []
    for service, found in _nodes_of(locator):
        nodes.append(_as_running(found, docker, _control_command(files, project, service.name)))
    nodes = _without_template_services(nodes, search)

    if len(nodes) == 1:
        # A single node probably has its peers on other machines, where the service has the same name. So it drops
        # that name, and later takes its server name. Its Traefik labels are not read: they cover only this machine.
        nodes = [FoundNode(replace(nodes[0].node, name=None), nodes[0].why)]
    elif _has_traefik_labels(definition, nodes):
        # the Compose file is then also the configuration of the load balancer
        nodes = [_with_labels_file(found, files.paths[0]) for found in nodes]
    search.found += nodes
    return search


def _without_template_services(nodes: list[FoundNode], search: NodeSearch) -> list[FoundNode]:
    """Drop the nodes that have neither a nats.config nor a container, with a notice. Keep all if none would remain.

    Such a service most often exists only so that others can extend it.
    """
    real_nodes = [found for found in nodes if _is_file(found.node.nats_config) or _has_container(found.node)]
    if not real_nodes:
        return nodes
    skipped = [found for found in nodes if found not in real_nodes]
    search.notices += [f"skipped, because it has no nats.config: {found.why}" for found in skipped]
    return real_nodes


def _with_labels_file(found: FoundNode, compose_path: Path) -> FoundNode:
    """Record in a node's container which Compose file has the labels for Traefik."""
    if found.node.container is None:
        return found
    container = replace(found.node.container, labelled_in=compose_path)
    return FoundNode(replace(found.node, container=container), found.why)


def _as_running(found: FoundNode, docker: Docker, control: str) -> FoundNode:
    """Return a node as the daemon runs it: the Compose file may have changed since the start."""
    container = docker.as_running(found.node.container or Container())
    return FoundNode(replace(found.node, container=container, service=control), found.why + _describe_ports(container))


def _has_container(node: NodeDirectory) -> bool:
    return node.container is not None and bool(node.container.output_of)


def _has_traefik_labels(project: compose_file.Project, nodes: Iterable[FoundNode]) -> bool:
    """Tell whether the service of a node has labels for Traefik."""
    node_services = {found.node.container.service for found in nodes if found.node.container is not None}
    labels = []
    for service in project.services:
        if service.name in node_services:
            labels += [label.lower() for label, _ in service.labels]
    return any(label.startswith(("traefik.http.", "traefik.tcp.")) for label in labels)


def _control_command(files: _ProjectFiles, project: str, service: str) -> str:
    """Return the command that controls a service, from any directory."""
    command = ["docker", "compose"]
    if project:
        command += ["-p", project]
    for path in files.paths:
        command += ["-f", str(path.absolute())]
    return f"{shlex.join(command)} {{action}} {shlex.quote(service)}"


def _find_project_files(
    search: NodeSearch, working: Path, project: str, environment: Mapping[str, str], docker: Docker
) -> _ProjectFiles | None:
    """Find the Compose files of a project; ``None`` without any. ``search`` records where nothing was found.

    Like Compose, use COMPOSE_FILE from the environment or from .env, else the nearest files in or above the
    directory ``working``. Without those, ask the Docker daemon for the files of the running ``project``.
    """
    paths = _files_in_compose_variable(working, environment) or _nearest_compose_files(working)
    if not paths:
        search.note(f"{', '.join(NAMES)} in {working} and above")
        paths = _files_of_running_project(search, project, docker)
    return _with_variables(paths, environment) if paths else None


def _files_in_compose_variable(working: Path, environment: Mapping[str, str]) -> tuple[Path, ...]:
    """Return the files that COMPOSE_FILE lists, in the environment or else in the .env of the directory ``working``."""
    separator = environment.get("COMPOSE_PATH_SEPARATOR") or ":"
    file_list = environment.get("COMPOSE_FILE") or _env_file_templates(working).get("COMPOSE_FILE", "")
    return tuple(working / part for part in file_list.split(separator) if part)


def _nearest_compose_files(working: Path) -> tuple[Path, ...]:
    """Return the Compose files in the directory ``working``, or in the nearest directory above it that has any."""
    for folder in (working, *working.parents):
        if paths := _compose_files_in(folder):
            return paths
    return ()


def _files_of_running_project(search: NodeSearch, project: str, docker: Docker) -> tuple[Path, ...]:
    """Return the Compose files that the daemon knows for ``project``; none if the project is unknown or ambiguous.

    Without a name, the project is the only one that has containers, or the only one with Symphony in its name.
    """
    running = docker.compose_files(project)
    if isinstance(running, str):  # an error message in place of the projects
        search.note(f"running projects ({running})")
        return ()
    search.note("running projects")  # for the list of places that were searched
    files_by_project = {name: files for name, files in running if not project or name == project}
    if len(files_by_project) > 1:
        files_by_project = {name: files for name, files in files_by_project.items() if SYMPHONY.search(name)}
    if len(files_by_project) != 1:
        return ()
    (files,) = files_by_project.values()
    return tuple(map(Path, files))


def _project_files_at(search: NodeSearch, place: Path, environment: Mapping[str, str]) -> _ProjectFiles | None:
    """Return the Compose files at ``place``, which is a file or a directory."""
    paths = (place,) if place.is_file() else _compose_files_in(place)
    search.note(str(place))
    return _with_variables(paths, environment) if paths else None


def _compose_files_in(folder: Path) -> tuple[Path, ...]:
    """Return the Compose file of a folder, and its override file if it has one; none without a Compose file."""
    for name in NAMES:
        if (folder / name).is_file():
            overrides = [folder / override for override in OVERRIDES if (folder / override).is_file()]
            return (folder / name, *overrides[:1])
    return ()


def _env_file_templates(directory: Path) -> dict[str, str]:
    return templates_of(text_of(read_text(directory / ".env", _LIMIT)))


def _with_variables(paths: tuple[Path, ...], environment: Mapping[str, str]) -> _ProjectFiles:
    directory = paths[0].parent
    # the shell's variables override those of .env, and .env may refer to them
    templates = _env_file_templates(directory)
    return _ProjectFiles(paths, directory, values_of(templates, environment), _certain_variables(templates.items(), {}))


def _certain_variables(templates: Iterable[tuple[str, str]], variables: Mapping[str, str]) -> dict[str, str]:
    """Expand some (name, template) pairs, and return the variables whose value is certain.

    A template may refer to ``variables`` and to earlier pairs. One that needs any other variable is omitted, because
    the shell that started the project is unknown.
    """
    values: dict[str, str] = {}
    for name, value in templates:
        try:
            values[name] = interpolate(value, {**values, **variables}, all_set=True)
        except ValueError:
            values.pop(name, None)
    # Swarm expands templates such as {{.Task.Slot}} differently for each task
    return {name: value for name, value in values.items() if "{{" not in value}


def _read_project(files: _ProjectFiles, project: str, docker: Docker, search: NodeSearch) -> compose_file.Project:
    """Parse the Compose files of a project. Raises ``InputError`` if they are not valid.

    The result of ``docker compose config`` is preferred, because it resolves all includes. Without it, the doctor's own
    parser suffices. If that could not read an included file, ``search`` gets a notice.
    """
    contents = [(read_raw(path, "--docker", _LIMIT), str(path)) for path in files.paths]
    variables = dict(files.variables)
    if project:
        variables["COMPOSE_PROJECT_NAME"] = project
    read_included = partial(_read_included, files.directory)
    default_name = _default_project_name(files.directory.absolute().name)
    try:
        parsed = compose_file.parse(contents, variables, read_included, default_name)
    except FormatError as error:
        raise InputError(f"--docker: {error}") from None

    output_or_error = docker.resolved(files.paths, project)
    if isinstance(output_or_error, str):
        why = output_or_error
    elif (merged := _merge_docker_output(output_or_error, parsed)) is not None:
        return merged
    else:
        why = "docker compose config returned no project"
    if not parsed.is_whole:
        search.notices.append(f"files that {files.paths[0]} includes or extends were not read ({why})")
        search.note(f"without the files that {files.paths[0]} includes or extends ({why})")
    return parsed


def _merge_docker_output(output: bytes, parsed: compose_file.Project) -> compose_file.Project | None:
    """Parse the ``output`` of ``docker compose config``, and correct it with the doctor's own ``parsed`` project.

    Return ``None`` if the output is not valid, or has no services.
    """
    try:
        from_docker = compose_file.parse([(output, "docker compose config")], {})
    except FormatError:
        return None
    if not from_docker.services:
        return None
    parsed_services = {service.name: service for service in parsed.services}
    services = [_with_written_variables(service, parsed_services.get(service.name)) for service in from_docker.services]
    # docker leaves out the services of profiles that are not active
    active_names = {service.name for service in services}
    services += [service for service in parsed.services if service.name not in active_names]
    return replace(from_docker, services=tuple(services))


def _with_written_variables(
    from_docker: compose_file.ComposeService, written: compose_file.ComposeService | None
) -> compose_file.ComposeService:
    """Return a service from docker's output with only the variables that are ``written`` in the Compose file.

    Docker mixes in the doctor's own environment and the content of env_file.
    """
    if written is None:
        return replace(from_docker, environment=())
    return replace(from_docker, environment=written.environment, env_files=written.env_files)


def _read_included(directory: Path, path: str) -> bytes | None:
    content = read_text(_clean(directory / path), _LIMIT)
    return content.value if isinstance(content, Seen) else None


def _default_project_name(name: str) -> str:
    """Return the name that Compose gives a project in a directory."""
    return re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-")


class _MountLocator(Struct, frozen=True):
    """The locations of a project's mounts on this machine."""

    search: NodeSearch
    files: _ProjectFiles
    project: compose_file.Project
    name: str
    docker: Docker

    def mounted(self, mount: compose_file.Mount) -> ContainerMount:
        """Return a mount with its directory on this machine, or with the reason why it has none."""
        if not mount.is_volume:
            source = mount.source.replace("~", self.files.variables.get("HOME", "~"), 1)
            return ContainerMount(mount.target, self._host_path(source))
        volume = self.project.volumes.get(mount.source, compose_file.Volume(None, None))
        if volume.device is not None:
            return ContainerMount(mount.target, self._host_path(volume.device))
        return self._named_volume(mount, volume.name or f"{self.name}_{mount.source}")

    def _named_volume(self, mount: compose_file.Mount, name: str) -> ContainerMount:
        """Locate the volume ``name``: in Docker's default directory, else where the daemon reports it.

        If it is in neither place on this machine, the mount has no source, and the search gets a notice.
        """
        default_path = self.search.at(_VOLUMES) / name / "_data"
        directory = directory_at(default_path)
        # only root may look into Docker's directory, so a denial does not show that the volume is elsewhere
        if isinstance(directory, Seen) or directory.reason is Reason.PERMISSION_DENIED:
            return ContainerMount(mount.target, default_path)
        mountpoint = self.docker.mountpoint(name)
        if isinstance(mountpoint, str):  # an error message in place of a path
            failure = mountpoint
        elif is_directory(self.search.at(mountpoint)):
            return ContainerMount(mount.target, self.search.at(mountpoint))
        else:
            failure = f"docker reports {mountpoint}, which is not on this machine"
        why = f"volume {name} is not in {_VOLUMES}; {failure}"
        self.search.notices.append(f"{why}. Its content was not read")
        self.search.note(why)
        return ContainerMount(mount.target, None, why)

    def _host_path(self, written: str) -> Path:
        path = Path(written)
        return self.search.at(path) if path.is_absolute() else _clean(self.files.directory / path)


def _clean(path: Path) -> Path:
    """Take ``.`` and ``..`` out of a path, as Compose does."""
    return Path(os.path.normpath(path))


def _nodes_of(locator: _MountLocator) -> Iterator[tuple[compose_file.ComposeService, FoundNode]]:
    """Yield the services that are nodes, each with its node.

    A service is a node if it mounts a configuration, or if it runs the same program as such a service and has lost
    its files. One that only looks like Symphony by its name or image is noted in the search.
    """
    services = locator.project.services
    containers = {service.name: _container_of(locator, service) for service in services}
    configured = {service.name: _configured_node(locator, service, containers[service.name]) for service in services}
    for service in services:
        peers = (configured[other.name] for other in services if _runs_same_program(service, other))
        found = configured[service.name] or _emptied_node(containers[service.name], filter(None, peers))
        if found is not None:
            origin = f"mounted by service {service.name} in {locator.files.paths[0]}"
            yield service, FoundNode(found.node, f"{found.why} {origin}")
        elif _looks_like_symphony(service):
            _note_no_node(locator, containers[service.name])


def _looks_like_symphony(service: compose_file.ComposeService) -> bool:
    """Tell whether the name or the image of a service mentions Symphony."""
    return bool(SYMPHONY.search(service.name) or SYMPHONY.search(service.image))


def _container_of(locator: _MountLocator, service: compose_file.ComposeService) -> Container:
    """Return the container of a service as the Compose files define it. Without mounts, only its name matters."""
    if not service.mounts:
        return Container(service=service.name)
    return Container(
        service.names,
        tuple(locator.mounted(mount) for mount in service.mounts),
        service.ports,
        own_network=not service.host_network,
        environment=_environment(locator, service),
        project=locator.name,
        service=service.name,
        working_directory=service.directory or "",
    )


def _configured_node(
    locator: _MountLocator, service: compose_file.ComposeService, container: Container
) -> FoundNode | None:
    """Return the node of a service, if one of its mounts contains a node's configuration."""
    if not container.mounts:
        return None
    node = _by_mounted_files(service.name, container)
    if node is not None:
        return FoundNode(node, node.nats_config.name)
    for directory, description in _candidate_directories(locator, service, container):
        if locator.search.is_node(directory):
            return FoundNode(NodeDirectory(directory, service.name, container), description)
    return None


def _runs_same_program(service: compose_file.ComposeService, other: compose_file.ComposeService) -> bool:
    return service.image == other.image and service.words[:1] == other.words[:1]


def _emptied_node(container: Container, peers: Iterable[FoundNode]) -> FoundNode | None:
    """Return the node of a container whose volume was replaced by an empty one; ``None`` if it is no such node.

    It is recognized by a mount at the path where one of its ``peers`` has its configuration.
    """
    for peer in peers:
        # translate the peer's directory to its path in the container, and that back to this container's mount
        container_path = peer.node.container.inside(peer.node.directory) if peer.node.container is not None else None
        if container_path is None:
            continue
        directory = container.outside(str(container_path), Path("/"))
        if isinstance(directory, Path) and is_directory(directory):
            node = NodeDirectory(directory, container.service, container)
            return FoundNode(node, f"{container_path}, without nats.config,")  # the caller completes this sentence
    return None


def _note_no_node(locator: _MountLocator, container: Container) -> None:
    """Record where the configuration of a service was searched. Its arguments and variables may contain secrets."""
    service = f"service {container.service} of {locator.files.paths[0]}"
    if not container.mounts:
        locator.search.note(f"{service}, which has no mounts")
        return
    for mount in container.mounts:
        if mount.source is not None:
            locator.search.note(f"{mount.source} (mounted by {service})")
    locator.search.notices.append(
        f"service {container.service} looks like a node, but none of its mounts contains nats.config"
    )


def _by_mounted_files(name: str, container: Container) -> NodeDirectory | None:
    """Return the node of a container that mounts nats.config as a single file; ``None`` if it does not.

    On the host, that file may have any name, and symphony.config may be elsewhere. The node then records both paths.
    """
    config_mount = _mount_of_nats_config(container)
    if config_mount is None or config_mount.source is None:
        return None
    nats_config = config_mount.source
    container_directory = config_mount.target.parent
    # the path on this machine of the symphony.config that is beside nats.config in the container
    symphony_config = container.outside(str(container_directory / "symphony.config"), Path("/"))
    mounted_directory = _source_of_mount_at(container, container_directory)

    has_usual_layout = nats_config.name == "nats.config" and symphony_config == nats_config.parent / "symphony.config"
    if mounted_directory is None and has_usual_layout:
        return NodeDirectory(nats_config.parent, name, container)  # the host has both files in one directory too
    return NodeDirectory(
        mounted_directory or nats_config.parent,
        name,
        container,
        mounted_config=nats_config,
        mounted_symphony=symphony_config if isinstance(symphony_config, Path) else None,
    )


def _mount_of_nats_config(container: Container) -> ContainerMount | None:
    """Return the first mount that puts a file of this machine into a container under the name nats.config."""
    mounts = (mount for mount in container.mounts if mount.target.name == "nats.config" and _is_file(mount.source))
    return next(mounts, None)


def _source_of_mount_at(container: Container, target: PurePosixPath) -> Path | None:
    """Return the path on this machine that is mounted exactly at ``target`` in a container, if there is one."""
    sources = (mount.source for mount in container.mounts if mount.target == target and mount.source)
    return next(sources, None)


def _is_file(path: Path | None) -> bool:
    return path is not None and LOCAL.kind(path) == "file"


def _environment(locator: _MountLocator, service: compose_file.ComposeService) -> dict[str, str]:
    """Return the variables of a service whose value is certain. ``environment`` overrides ``env_file``."""
    project_variables = {"COMPOSE_PROJECT_NAME": locator.name, **locator.files.env_file_variables}
    templates: list[tuple[str, str]] = []
    for file in service.env_files:
        templates += _templates(locator, file).items()
    overridden = {name for name, _ in service.environment}
    from_files = _certain_variables(templates, project_variables)
    variables = {name: value for name, value in from_files.items() if name not in overridden}
    # values in `environment` cannot refer to the variables of env_file, so each is expanded alone
    for name, template in service.environment:
        variables |= _certain_variables([(name, template)], project_variables)
    return variables


def _templates(locator: _MountLocator, file: compose_file.EnvFile) -> dict[str, str]:
    """Return the unexpanded variables of a service's ``env_file``; none if it cannot be read."""
    text = text_of(read_text(locator.files.directory / file.path, _LIMIT))
    return raw_templates_of(text) if file.is_raw else templates_of(text)


def _candidate_directories(
    locator: _MountLocator, service: compose_file.ComposeService, container: Container
) -> Iterator[tuple[Path, str]]:
    """Yield the directories on this machine that may have a service's configuration, the likeliest first.

    Each comes with a short description for the user. The order is: beside a mounted configuration file, the paths in
    the service's command and variables, the mounts themselves, and their usual subdirectories.
    """
    mounted_paths = [mount.source for mount in container.mounts if mount.source is not None]
    yield from ((path.parent, path.name) for path in mounted_paths if path.name in FILES)

    for container_path in _directories_named_by(locator, service):
        host_path = container.outside(container_path, Path("/"))
        if isinstance(host_path, Path):  # otherwise no readable mount contains the path
            yield host_path, container_path

    yield from ((path, path.name) for path in mounted_paths)
    for path in mounted_paths:
        yield from ((path / name, f"{path.name}/{name}") for name in _USUAL_SUBDIRECTORIES)


def _directories_named_by(locator: _MountLocator, service: compose_file.ComposeService) -> list[str]:
    """Return the directories in a container that a service names: in its command, variables and working directory."""
    variable_values = [*service.values, service.directory]
    for file in service.env_files:
        variable_values += _templates(locator, file).values()
    in_command = directories_in([*service.words], base=service.directory or None)
    in_variables = directories_in(variable_values, base=None)
    return [*in_command, *in_variables]


def _describe_ports(container: Container) -> str:
    """Return how a container is reached, as a suffix for the description of its node; empty on the host's network."""
    if not container.own_network:
        return ""
    mappings = dict.fromkeys(f"{inside} as {outside}" for inside, _, outside in container.ports)
    if mappings:
        return f"; ports {', '.join(mappings)}"
    if container.address:
        return f"; address {container.address}"
    return "; no published port, so its server is unreachable from here"
