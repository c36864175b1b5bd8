"""The processes of a remote node by their arguments alone: in a container, or while the host's disk hangs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from symphony_doctor.formats.services.command_line import is_server, program_of
from symphony_doctor.model.instance import Instance
from symphony_doctor.sources.discovery.search import directories_in
from symphony_doctor.sources.host.instance import files_of_server, latest_start, overrides_in
from symphony_doctor.sources.node.directory import NodeDirectory

if TYPE_CHECKING:
    from symphony_doctor.sources.remote.script import ServerProcess


def processes_of(node: NodeDirectory, reported: Iterable[ServerProcess]) -> list[ServerProcess]:
    """Return the server processes whose arguments or working directory name the node's directory.

    If a host has only one server, and its directory is not visible to this user, it counts as the node's.
    """
    servers = [process for process in reported if is_server(program_of(process.words))]
    matching = [process for process in servers if str(node.directory) in _directories(process)]
    is_hidden = len(servers) == 1 and not _directories(servers[0])
    return matching or (servers if is_hidden else [])


def container_instance(node: NodeDirectory, reported: Iterable[ServerProcess]) -> Instance | None:
    """Describe how a node in a container runs, from the processes that the container's shell has ``reported``.

    Return ``None`` if none of them belongs to the node. Several can, so the working directory is known only if they
    agree, and the latest start counts. The first field, the systemd unit, is empty. ``overrides`` are the command-line
    options that replace settings of nats.config.
    """
    processes = processes_of(node, reported)
    if not processes:
        return None
    directories = {process.directory for process in processes if process.directory}
    shared_working_directory = directories.pop() if len(directories) == 1 else ""
    return Instance(
        "",
        shared_working_directory,
        is_running=True,
        started_at=latest_start(process.started_at for process in processes),
        overrides=overrides_in(process.words for process in processes),
        open_files=files_of_server(process.open_files for process in processes),
    )


def _directories(process: ServerProcess) -> list[str]:
    named = directories_in(process.words[1:], process.directory or None)
    return [*named, process.directory] if process.directory else named
