"""Files and directories that options name, checked before anything is gathered."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from symphony_doctor.cli.user_path import expand_home
from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.evidence import EvidenceState, Missing
from symphony_doctor.output.terminal.prose import print_notice
from symphony_doctor.sources.files import packed
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.files.reading import directory_at
from symphony_doctor.sources.logs.files import LogFile
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node.paths import has_data
from symphony_doctor.sources.remote.container_host import (
    ContainerHost,
    ContainerUrlError,
    is_container,
    parse_container,
)
from symphony_doctor.sources.remote.host import SshUrlError, is_host_name, is_remote, parse

_MAX_LISTED_NODES: Final = 5


def balancer_file(path: Path, option: str = "--load-balancer") -> Path:
    """Return the path of a load balancer's configuration. Raises ``UsageError`` if it does not exist."""
    if not os.path.lexists(path):
        raise UsageError(f"{option}: {path} does not exist. Expected the configuration of a load balancer")
    return path


def log_file(text: str) -> LogFile:
    """Read one ``--log [NAME=]FILE``."""
    name, file = _split_name(text)
    path = Path(expand_home(file))
    status = directory_at(path)
    # a denied permission does not stop the diagnosis: the report names the file
    is_denied = isinstance(status, Missing) and status.state is EvidenceState.DENIED
    if not os.path.isfile(path) and not is_denied:  # noqa: PTH113 - it does not raise
        fault = "does not exist" if not os.path.exists(path) else "is not a file"  # noqa: PTH110 - it does not raise
        raise UsageError(
            f"--log: {file} {fault}. Expected a node's log, or the output of `journalctl -ao json` or `docker compose "
            "logs`"
        )
    return LogFile(path, name)


def _split_name(text: str) -> tuple[str | None, str]:
    """Split ``[NAME=]PATH``. The text before the first equals sign is a name only if it contains no slash."""
    name, equals, path = text.partition("=")
    return (name, path) if equals and name and "/" not in name else (None, text)


def is_local_node(text: str) -> bool:
    """Tell whether ``[NAME=]DIR`` is a directory on this machine."""
    return not is_remote(text) and not is_remote(_split_name(text)[1])


def with_absolute_path(text: str) -> str:
    """Return ``[NAME=]PATH`` with a path that works from any directory."""
    name, path = (None, text) if is_remote(text) else _split_name(text)
    if is_remote(path) or is_container(path):
        return text
    full = Path(expand_home(path)).absolute()
    return str(full) if name is None else f"{name}={full}"


def _node(text: str, *, sudo: bool) -> NodeDirectory:
    # an equals sign inside an ssh:// URL does not separate a name
    name, directory = (None, text) if is_remote(text) else _split_name(text)
    if not directory:
        raise UsageError(f"--node {text!r} has no directory; check for an unset shell variable")
    return node_at(name, directory, sudo=sudo)


def node_at(name: str | None, directory: str, *, sudo: bool, option: str = "--node") -> NodeDirectory:
    """Return the node at a local path, an SSH URL or a container URL. A ``UsageError`` names the ``option``."""
    try:
        if is_container(directory):
            container, path = parse_container(directory)
            return NodeDirectory(path, name, host=container, service=container.service)
        if is_remote(directory):
            host, path = parse(directory, sudo=sudo)
            return NodeDirectory(path, name, host=host)
    except (ContainerUrlError, SshUrlError) as error:
        raise UsageError(f"{option}: {error}") from None
    path = Path(expand_home(directory))
    _require_directory(path, directory, option)
    if not _is_node(path):
        path = _intended_directory(path, directory, option)
    return NodeDirectory(path, name)


def _require_directory(path: Path, written: str, option: str) -> None:
    """Raise ``UsageError`` unless a path is a directory, or is closed to this user.

    The message has a hint if the user has named an archive, or something that looks like a host.
    """
    if _is_archive(path):
        raise UsageError(
            f"{option}: {path} is an archive. Unpack it, and name the directory of the node. "
            "For a bundle from `bundle collect`, use --bundle"
        )
    status = directory_at(path)
    if isinstance(status, Missing) and status.state is not EvidenceState.DENIED:
        _, _, without_user = written.rpartition("@")
        looks_like_host = is_host_name(without_user) and ":" not in written
        hint = f". For a host, use ssh://{written}" if looks_like_host else ""
        raise UsageError(f"{option}: {status.why}. Expected a node's Symphony directory with symphony.config{hint}")


def _intended_directory(path: Path, written: str, option: str) -> Path:
    """Return the directory that the user means with one that has no configuration files.

    For the data directory of a node, that is the directory with its configuration. Otherwise the path stays as it is.
    Raises ``UsageError`` for a directory whose subdirectories are nodes.
    """
    if nodes_inside := _nodes_in(path):
        examples = ", ".join(map(str, nodes_inside[:_MAX_LISTED_NODES]))
        raise UsageError(
            f"{option}: {written} is not the directory of a node, but contains some. Use {option} for each: {examples}"
        )
    if not has_data(path, LOCAL):
        return path
    from symphony_doctor.sources.discovery.local import node_directory_with_data

    configuration_directory = node_directory_with_data(path)
    if configuration_directory is None:
        return path
    print_notice(printable(f"{option}: {written} has the data of the node in {configuration_directory}"))
    return configuration_directory


def _is_archive(path: Path) -> bool:
    try:
        if not path.is_file():
            return False
        with path.open("rb") as file:
            return packed.packing_of(file.read(packed.HEAD)) is not None
    except OSError:
        return False


def _is_node(path: Path) -> bool:
    node = NodeDirectory(path)
    return any(map(os.path.lexists, (node.symphony_config, node.nats_config)))


def _nodes_in(path: Path) -> list[Path]:
    """Return the sorted subdirectories that are nodes; none if the directory cannot be read."""
    try:
        return sorted(child for child in path.iterdir() if _is_node(child))
    except OSError:
        return []


def new_node(text: str, *, sudo: bool) -> NodeDirectory:
    """Parse ``[NAME=]DIR`` for a node whose directory may not exist yet. Raises ``UsageError``."""
    name, directory = (None, text) if is_remote(text) else _split_name(text)
    if not directory:
        raise UsageError(f"{text!r} has no directory; check for an unset shell variable")
    if is_container(directory):
        raise UsageError(f"{text}: cannot join a node in a container. Use the directory of its volume")
    if is_remote(directory):
        return node_at(name, directory, sudo=sudo, option=text)
    return NodeDirectory(Path(expand_home(directory)).absolute(), name)


def node_directories(
    texts: tuple[str, ...], *, sudo: bool = False, has_peers: bool = False
) -> tuple[NodeDirectory, ...]:
    """Parse every ``--node``. Raises ``UsageError`` if a directory or a name occurs twice.

    ``--sudo`` has no use in containers, so it is refused if all nodes are containers. The exception is
    ``has_peers``: the option ``--ssh`` then reads further nodes, which may need sudo.
    """
    nodes: list[NodeDirectory] = []
    text_by_identity: dict[str, str] = {}
    for text in texts:
        node = _node(text, sudo=sudo)
        identity = node.identity
        if identity in text_by_identity:
            raise UsageError(f"--node: {text} and {text_by_identity[identity]} are the same directory")
        if node.name is not None and any(node.name == other.name for other in nodes):
            raise UsageError(f"--node: two directories are named {node.name}")
        text_by_identity[identity] = text
        nodes.append(node)
    if sudo and _are_all_containers(nodes) and not has_peers:
        raise UsageError("--sudo is only for nodes on this machine and for ssh:// nodes")
    return tuple(nodes)


def _are_all_containers(nodes: list[NodeDirectory]) -> bool:
    """Tell whether there are nodes, and each of them is read inside a container."""
    return bool(nodes) and all(isinstance(node.host, ContainerHost) for node in nodes)
