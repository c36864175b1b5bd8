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
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.errors import InputError
from symphony_doctor.formats.position import FormatError
from symphony_doctor.formats.services import compose_file
from symphony_doctor.formats.services.compose_file import NAMES, OVERRIDES
from symphony_doctor.formats.services.interpolation import interpolate, raw_templates_of, templates_of, values_of
from symphony_doctor.model.evidence import Reason, Seen
from symphony_doctor.sources.discovery.container import Container, Mounted
from symphony_doctor.sources.discovery.docker import Docker
from symphony_doctor.sources.discovery.search import FILES, SYMPHONY, FoundNode, Search, directories_in
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.files.reading import directory_at, is_directory, read_raw, read_text, text_of
from symphony_doctor.sources.node.directory import NodeDirectory

_VOLUMES = "/var/lib/docker/volumes"
_LIMIT = 256 * 1024
_INSIDE = ("symphony", "config", "conf", "etc", "data")
"""Subdirectories of a mount that may contain the configuration."""


class _Files(Struct, frozen=True):
    """Compose files of a project, its directory and its variables; ``own`` are those of its .env file alone."""

    paths: tuple[Path, ...]
    directory: Path
    variables: Mapping[str, str]
    own: Mapping[str, str]


def find_docker(root: Path, working: Path, project: str, environment: Mapping[str, str], docker: Docker) -> Search:
    """Find the nodes of the Compose project that contains ``working``, or whose name or path is ``project``.

    Raises ``InputError`` for an invalid Compose file.
    """
    search = Search(root)
    if "/" in project:
        # a project name cannot contain a slash, so this is a path
        files = _at(search, working / project, environment)
        project = ""
    else:
        files = _files(search, working, project, environment, docker)
    if files is None:
        return search
    described = _described(files, project, docker, search)
    places = _Places(search, files, described, described.name or "", docker)
    nodes = [_as_running(found, docker, _control(files, project, service.name)) for service, found in _nodes_of(places)]
    complete = [found for found in nodes if _is_file(found.node.nats_config) or _has_container(found.node)]
    if complete and len(complete) < len(nodes):
        # a service that others extend, most often
        search.notices += [
            f"skipped, because it has no nats.config: {each.why}" for each in nodes if each not in complete
        ]
        nodes = complete
    # Traefik's labels cover only this machine, so those of a single node do not show that others are missing
    labelled = _labelled(described, nodes) if len(nodes) > 1 else False
    for found in nodes:
        # a single node takes its server name, because the service has the same name on every machine
        node = found.node if len(nodes) > 1 else replace(found.node, name=None)
        if labelled and node.container is not None:
            node = replace(node, container=replace(node.container, labelled_in=files.paths[0]))
        search.found.append(FoundNode(node, found.why))
    return search


def _as_running(found: FoundNode, docker: Docker, control: str) -> FoundNode:
    """Return a node as the daemon runs it: the Compose file may have changed since the start."""
    container = docker.as_running(found.node.container or Container())
    return FoundNode(replace(found.node, container=container, service=control), found.why + _ports(container))


def _has_container(node: NodeDirectory) -> bool:
    return node.container is not None and bool(node.container.output_of)


def _labelled(project: compose_file.Project, nodes: Iterable[FoundNode]) -> bool:
    """Tell whether the service of a node has labels for Traefik."""
    names = {found.node.container.service for found in nodes if found.node.container is not None}
    labels = (name for service in project.services if service.name in names for name, _ in service.labels)
    return any(name.lower().startswith(("traefik.http.", "traefik.tcp.")) for name in labels)


def _control(files: _Files, project: str, service: str) -> str:
    """Return the command that controls a service, from any directory."""
    options = [word for path in files.paths for word in ("-f", str(path.absolute()))]
    named = ["-p", project] if project else []
    return f"{shlex.join(['docker', 'compose', *named, *options])} {{action}} {shlex.quote(service)}"


def _files(
    search: Search, working: Path, project: str, environment: Mapping[str, str], docker: Docker
) -> _Files | None:
    separator = environment.get("COMPOSE_PATH_SEPARATOR") or ":"
    named = environment.get("COMPOSE_FILE") or _own_variables(working).get("COMPOSE_FILE", "")
    paths = tuple(working / part for part in named.split(separator) if part)
    if paths:
        return _with_variables(paths, environment)
    for folder in (working, *working.parents):
        found = _in_folder(folder)
        if found:
            return _with_variables(found, environment)
    search.note(f"{', '.join(NAMES)} in {working} and above")
    running = docker.compose_files(project)
    if isinstance(running, str):
        search.note(f"running projects ({running})")
        return None
    search.note("running projects")
    notices = {name: files for name, files in running if not project or name == project}
    if len(notices) > 1:
        notices = {name: files for name, files in notices.items() if SYMPHONY.search(name)}
    if len(notices) != 1:
        return None
    return _with_variables(tuple(Path(file) for file in next(iter(notices.values()))), environment)


def _at(search: Search, place: Path, environment: Mapping[str, str]) -> _Files | None:
    """Return the Compose files at ``place``, which is a file or a directory."""
    found = (place,) if place.is_file() else _in_folder(place)
    search.note(str(place))
    return _with_variables(found, environment) if found else None


def _in_folder(folder: Path) -> tuple[Path, ...]:
    for name in NAMES:
        if (folder / name).is_file():
            return (folder / name, *[folder / each for each in OVERRIDES if (folder / each).is_file()][:1])
    return ()


def _own_variables(directory: Path) -> dict[str, str]:
    return templates_of(text_of(read_text(directory / ".env", _LIMIT)))


def _with_variables(paths: tuple[Path, ...], environment: Mapping[str, str]) -> _Files:
    directory = paths[0].parent
    # the shell's variables override those of .env, and .env may refer to them
    own = _own_variables(directory)
    return _Files(paths, directory, values_of(own, environment), _resolved(own.items(), {}))


def _resolved(written: Iterable[tuple[str, str]], variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables whose value is certain. Those of the shell that started the project are unknown."""
    found: dict[str, str] = {}
    for name, value in written:
        try:
            found[name] = interpolate(value, {**found, **variables}, all_set=True)
        except ValueError:
            found.pop(name, None)
    # Swarm expands templates such as {{.Task.Slot}} differently for each task
    return {name: value for name, value in found.items() if "{{" not in value}


def _described(files: _Files, project: str, docker: Docker, search: Search) -> compose_file.Project:
    contents = [(read_raw(path, "--docker", _LIMIT), str(path)) for path in files.paths]
    try:
        variables = {**files.variables, **({"COMPOSE_PROJECT_NAME": project} if project else {})}
        read_other = partial(_read_other, files.directory)
        described = compose_file.parse(contents, variables, read_other, _normalized(files.directory.absolute().name))
        # prefer the result of `docker compose config`; the parser above is the fallback
        whole = docker.resolved(files.paths, project)
        complete = _complete(whole, described) if isinstance(whole, bytes) else None
        if complete is not None:
            return complete
        if described.is_whole:
            return described
    except FormatError as error:
        raise InputError(f"--docker: {error}") from None
    why = whole if isinstance(whole, str) else "docker compose config returned no project"
    search.notices.append(f"files that {files.paths[0]} includes or extends were not read ({why})")
    search.note(f"without the files that {files.paths[0]} includes or extends ({why})")
    return described


def _complete(whole: bytes, described: compose_file.Project) -> compose_file.Project | None:
    """Parse the output of `docker compose config`, and complete it from ``described``. Return ``None`` if invalid."""
    try:
        complete = compose_file.parse([(whole, "docker compose config")], {})
    except FormatError:
        return None
    written = {each.name: each for each in described.services}
    # keep the variables as written: docker mixes in the doctor's environment and the content of env_file
    services = [
        replace(each, environment=written[each.name].environment, env_files=written[each.name].env_files)
        if each.name in written
        else replace(each, environment=())
        for each in complete.services
    ]
    # it leaves out the services of profiles that are not active
    known = {each.name for each in services}
    services += [each for each in described.services if each.name not in known]
    return replace(complete, services=tuple(services)) if complete.services else None


def _read_other(directory: Path, path: str) -> bytes | None:
    found = read_text(_clean(directory / path), _LIMIT)
    return found.value if isinstance(found, Seen) else None


def _normalized(name: str) -> str:
    """Return the name that Compose gives a project in a directory."""
    return re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-")


class _Places(Struct, frozen=True):
    """The locations of a project's mounts on this machine."""

    search: Search
    files: _Files
    project: compose_file.Project
    name: str
    docker: Docker

    def mounted(self, mount: compose_file.Mount) -> Mounted:
        """Return a mount with its local directory, or with the reason why it has none."""
        if not mount.is_volume:
            written = mount.source.replace("~", self.files.variables.get("HOME", "~"), 1)
            return Mounted(mount.target, self._here(written))
        volume = self.project.volumes.get(mount.source, compose_file.Volume(None, None))
        if volume.device is not None:
            return Mounted(mount.target, self._here(volume.device))
        name = volume.name or f"{self.name}_{mount.source}"
        usual = self.search.at(_VOLUMES) / name / "_data"
        # only root may look into Docker's directory
        if isinstance(found := directory_at(usual), Seen) or found.reason is Reason.PERMISSION_DENIED:
            return Mounted(mount.target, usual)
        notices = self.docker.mountpoint(name)
        if isinstance(notices, Path) and is_directory(self.search.at(notices)):
            return Mounted(mount.target, self.search.at(notices))
        why = notices if isinstance(notices, str) else f"docker reports {notices}, which is not on this machine"
        why = f"volume {name} is not in {_VOLUMES}; {why}"
        self.search.notices.append(f"{why}. Its content was not read")
        self.search.note(why)
        return Mounted(mount.target, None, why)

    def _here(self, written: str) -> Path:
        path = Path(written)
        return self.search.at(path) if path.is_absolute() else _clean(self.files.directory / path)


def _clean(path: Path) -> Path:
    """Take ``.`` and ``..`` out of a path, as Compose does."""
    return Path(os.path.normpath(path))


def _nodes_of(places: _Places) -> Iterator[tuple[compose_file.Service, FoundNode]]:
    """Yield the services that are nodes, each with its node."""
    services = places.project.services
    containers = {service.name: _container_of(places, service) for service in services}
    configured = {service.name: _with_files(places, service, containers[service.name]) for service in services}
    for service in services:
        peers = (configured[other.name] for other in services if _runs_same_program(service, other))
        found = configured[service.name] or _without_files(containers[service.name], filter(None, peers))
        if found is not None:
            by = f"mounted by service {service.name} in {places.files.paths[0]}"
            yield service, FoundNode(found.node, f"{found.why} {by}")
        elif SYMPHONY.search(service.name) or SYMPHONY.search(service.image):
            _note_no_node(places, containers[service.name])


def _container_of(places: _Places, service: compose_file.Service) -> Container:
    if not service.mounts:
        return Container(service=service.name)
    return Container(
        service.names,
        tuple(places.mounted(each) for each in service.mounts),
        service.ports,
        own_network=not service.host_network,
        environment=_environment(places, service),
        project=places.name,
        service=service.name,
        working_directory=service.directory or "",
    )


def _with_files(places: _Places, service: compose_file.Service, container: Container) -> FoundNode | None:
    """Return the node of a service, if one of its mounts contains a node's configuration."""
    if not container.mounts:
        return None
    node = _by_mounted_files(service.name, container)
    if node is not None:
        return FoundNode(node, node.nats_config.name)
    for directory, said in _candidates(places, service, container):
        if places.search.is_node(directory):
            return FoundNode(NodeDirectory(directory, service.name, container), said)
    return None


def _runs_same_program(service: compose_file.Service, other: compose_file.Service) -> bool:
    return service.image == other.image and service.words[:1] == other.words[:1]


def _without_files(container: Container, peers: Iterable[FoundNode]) -> FoundNode | None:
    """Return the node whose volume was replaced: it has a mount where a peer has its configuration."""
    for peer in peers:
        inside = peer.node.container.inside(peer.node.directory) if peer.node.container is not None else None
        directory = container.outside(str(inside), Path("/")) if inside is not None else None
        if isinstance(directory, Path) and is_directory(directory):
            return FoundNode(NodeDirectory(directory, container.service, container), f"{inside}, without nats.config,")
    return None


def _note_no_node(places: _Places, container: Container) -> None:
    """Record where the configuration of a service was searched. Its arguments and variables may contain secrets."""
    service = f"service {container.service} of {places.files.paths[0]}"
    if not container.mounts:
        places.search.note(f"{service}, which has no mounts")
        return
    for mount in container.mounts:
        if mount.source is not None:
            places.search.note(f"{mount.source} (mounted by {service})")
    places.search.notices.append(
        f"service {container.service} looks like a node, but none of its mounts contains nats.config"
    )


def _by_mounted_files(name: str, container: Container) -> NodeDirectory | None:
    """Return the node whose nats.config is a single-file mount. The file may have any name on the host."""
    config = next(
        (each for each in container.mounts if each.target.name == "nats.config" and _is_file(each.source)), None
    )
    if config is None or config.source is None:
        return None
    home = config.target.parent
    symphony = container.outside(str(home / "symphony.config"), Path("/"))
    directory = next((each.source for each in container.mounts if each.target == home and each.source), None)
    if (
        directory is None
        and config.source.name == "nats.config"
        and symphony == config.source.parent / "symphony.config"
    ):
        return NodeDirectory(config.source.parent, name, container)
    return NodeDirectory(
        directory or config.source.parent,
        name,
        container,
        mounted_config=config.source,
        mounted_symphony=symphony if isinstance(symphony, Path) else None,
    )


def _is_file(path: Path | None) -> bool:
    return path is not None and LOCAL.kind(path) == "file"


def _environment(places: _Places, service: compose_file.Service) -> dict[str, str]:
    """Return the variables of a service. ``environment`` overrides ``env_file``."""
    own = {"COMPOSE_PROJECT_NAME": places.name, **places.files.own}
    written = [item for file in service.env_files for item in _templates(places, file).items()]
    set_here = dict(service.environment)
    # values in `environment` cannot refer to the variables of env_file
    found = {name: value for name, value in _resolved(written, own).items() if name not in set_here}
    for name, value in service.environment:
        found |= _resolved([(name, value)], own)
    return found


def _templates(places: _Places, file: compose_file.EnvFile) -> dict[str, str]:
    found = read_text(places.files.directory / file.path, _LIMIT)
    return (raw_templates_of if file.is_raw else templates_of)(text_of(found))


def _candidates(places: _Places, service: compose_file.Service, container: Container) -> Iterator[tuple[Path, str]]:
    sources = [each.source for each in container.mounts if each.source is not None]
    yield from ((each.parent, each.name) for each in sources if each.name in FILES)
    values = [*service.values, service.directory]
    for file in service.env_files:
        values += _templates(places, file).values()
    named = [*directories_in([*service.words], service.directory or None), *directories_in(values, None)]
    for inside in named:
        outside = container.outside(inside, Path("/"))
        if isinstance(outside, Path):
            yield outside, inside
    yield from ((each, each.name) for each in sources)
    yield from ((each / name, f"{each.name}/{name}") for each in sources for name in _INSIDE)


def _ports(container: Container) -> str:
    if not container.own_network:
        return ""
    if shown := ", ".join(dict.fromkeys(f"{inside} as {outside}" for inside, _, outside in container.ports)):
        return f"; ports {shown}"
    return (
        f"; address {container.address}"
        if container.address
        else "; no published port, so its server is unreachable from here"
    )
