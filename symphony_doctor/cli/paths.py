"""Files and directories that options name, checked before anything is gathered."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from symphony_doctor.cli.user_path import expanded
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.evidence import Missing, State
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
from symphony_doctor.terminal.prose import print_notice

_MAX_NAMED: Final = 5


def balancer_file(path: Path, option: str = "--load-balancer") -> Path:
    """Return the path of a load balancer's configuration. Raises ``UsageError`` if it does not exist."""
    if not os.path.lexists(path):
        raise UsageError(f"{option}: {path} does not exist. Expected the configuration of a load balancer")
    return path


def log_file(text: str) -> LogFile:
    """Read one ``--log [NAME=]FILE``."""
    name, file = _named(text)
    path = Path(expanded(file))
    found = directory_at(path)
    # a denied permission does not stop the diagnosis: the report names the file
    if not os.path.isfile(path) and not (isinstance(found, Missing) and found.state is State.DENIED):  # noqa: PTH113
        what = "does not exist" if not os.path.exists(path) else "is not a file"  # noqa: PTH110 - it does not raise
        raise UsageError(
            f"--log: {file} {what}. Expected a node's log, or the output of `journalctl -ao json` or `docker compose "
            "logs`"
        )
    return LogFile(path, name)


def _named(text: str) -> tuple[str | None, str]:
    """Split ``[NAME=]PATH``. The text before the first equals sign is a name only if it contains no slash."""
    name, given, path = text.partition("=")
    return (name, path) if given and name and "/" not in name else (None, text)


def is_local_node(text: str) -> bool:
    """Tell whether ``[NAME=]DIR`` is a directory on this machine."""
    return not is_remote(text) and not is_remote(_named(text)[1])


def in_full(text: str) -> str:
    """Return ``[NAME=]PATH`` with a path that works from any directory."""
    name, path = (None, text) if is_remote(text) else _named(text)
    if is_remote(path) or is_container(path):
        return text
    full = Path(expanded(path)).absolute()
    return str(full) if name is None else f"{name}={full}"


def _node(text: str, *, sudo: bool) -> NodeDirectory:
    # an equals sign inside an ssh:// URL does not separate a name
    name, directory = (None, text) if is_remote(text) else _named(text)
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
    path = Path(expanded(directory))
    if _is_archive(path):
        raise UsageError(
            f"{option}: {path} is an archive. Unpack it, and name the directory of the node. "
            "For a bundle from `bundle collect`, use --bundle"
        )
    found = directory_at(path)
    if isinstance(found, Missing) and found.state is not State.DENIED:
        is_like_host = is_host_name(directory.rpartition("@")[2])
        otherwise = f". For a host, use ssh://{directory}" if is_like_host and ":" not in directory else ""
        raise UsageError(f"{option}: {found.why}. Expected a node's Symphony directory with symphony.config{otherwise}")
    if not _is_node(path) and (inside := _nodes_in(path)):
        raise UsageError(
            f"{option}: {directory} is not the directory of a node, but contains some. Use {option} for each: "
            f"{', '.join(map(str, inside[:_MAX_NAMED]))}"
        )
    if not _is_node(path) and has_data(path, LOCAL):
        from symphony_doctor.sources.discovery.local import configuration_of

        if (other := configuration_of(path)) is not None:
            print_notice(printable(f"{option}: {directory} has the data of the node in {other}"))
            path = other
    return NodeDirectory(path, name)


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
        return sorted(each for each in path.iterdir() if _is_node(each))
    except OSError:
        return []


def new_node(text: str, *, sudo: bool) -> NodeDirectory:
    """Parse ``[NAME=]DIR`` for a node whose directory may not exist yet. Raises ``UsageError``."""
    name, directory = (None, text) if is_remote(text) else _named(text)
    if not directory:
        raise UsageError(f"{text!r} has no directory; check for an unset shell variable")
    if is_container(directory):
        raise UsageError(f"{text}: cannot join a node in a container. Use the directory of its volume")
    if is_remote(directory):
        return node_at(name, directory, sudo=sudo, option=text)
    return NodeDirectory(Path(expanded(directory)).absolute(), name)


def node_directories(
    texts: tuple[str, ...], *, sudo: bool = False, has_peers: bool = False
) -> tuple[NodeDirectory, ...]:
    """Parse every ``--node``. Raises ``UsageError`` if a directory or a name occurs twice.

    ``sudo`` needs a node that is not in a container, or ``has_peers``, which is true with ``--ssh``.
    """
    found: list[NodeDirectory] = []
    places: dict[str, str] = {}
    for text in texts:
        node = _node(text, sudo=sudo)
        place = node.identity
        if place in places:
            raise UsageError(f"--node: {text} and {places[place]} are the same directory")
        if node.name is not None and any(node.name == other.name for other in found):
            raise UsageError(f"--node: two directories are named {node.name}")
        places[place] = text
        found.append(node)
    if sudo and not has_peers and found and all(isinstance(node.host, ContainerHost) for node in found):
        raise UsageError("--sudo is only for nodes on this machine and for ssh:// nodes")
    return tuple(found)
