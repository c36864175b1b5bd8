"""Nodes without a configuration: hosts that SSH could not read, and data directories that were given alone."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import PurePosixPath

from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble.addresses import RouteMap, split
from symphony_doctor.diagnosis.assemble.node_draft import NodeDraft, with_files
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.remote.host import split_location


def is_unread_host(files: NodeFiles) -> bool:
    """Tell whether only the host of a node is known, and not its configuration."""
    is_remote = files.directory.startswith("ssh://") and files.host not in {"", *LOOPBACK_HOSTS}
    return is_remote and isinstance(files.nats_config, Missing)


def with_data_directories(files: list[NodeFiles]) -> list[NodeFiles]:
    """Mark the directories that contain data but no configuration, so that their files do not count as lost.

    The operator has then given only the data directory. But if another node keeps its configuration and its data in
    one directory, nothing is marked: the configuration is really lost.
    """
    shares_directory_with_data = any(isinstance(node.nats_config, Seen) and _contains_data(node) for node in files)
    if shares_directory_with_data:
        return files
    return [_marked_if_only_data(node) for node in files]


def _contains_data(node: NodeFiles) -> bool:
    """Tell whether the account JWTs or the streams of a node lie inside the directory that was given for it."""
    _, directory = split_location(node.directory)
    data_paths = (data.where for data in (node.account_files, node.stream_directories) if isinstance(data, Seen))
    return any(PurePosixPath(path).is_relative_to(directory) for path in data_paths)


def _marked_if_only_data(node: NodeFiles) -> NodeFiles:
    configs = (node.nats_config, node.symphony_config)
    lacks_both_files = all(isinstance(config, Missing) and config.is_absence for config in configs)
    if not lacks_both_files or not _contains_data(node):
        return node
    only_data = Missing.of(Reason.ONLY_DATA, node.directory)
    return replace(node, nats_config=only_data, symphony_config=only_data)


def with_unread_hosts(
    members: list[NodeDraft], routes: RouteMap, unread: Iterable[NodeFiles]
) -> tuple[list[NodeDraft], list[NodeFiles]]:
    """Add what was read on each ``unread`` host to the one node that is at that host and has no directory yet.

    Return all nodes, and the hosts at which there is no such node, or more than one.
    """
    completed = list(members)
    unmatched_hosts = []
    for files in unread:
        indexes = [
            index
            for index, member in enumerate(completed)
            if member.directory is None and _is_at(member, files, routes)
        ]
        if len(indexes) == 1:
            member = completed[indexes[0]]
            completed[indexes[0]] = replace(member, node=with_files(member.node, files), directory=files.directory)
        else:
            unmatched_hosts.append(files)
    return completed, unmatched_hosts


def _is_at(member: NodeDraft, files: NodeFiles, routes: RouteMap) -> bool:
    """Tell whether a node is on the host of some files, by its name, its route addresses or its client address."""
    name = member.node.name
    addresses = [address for address, target in (*routes.targets.items(), *routes.expected) if target == name]
    if member.node.client_url:
        addresses.append(member.node.client_url)
    hosts_of_node = {name.lower(), *(host.lower() for host, _ in map(split, addresses))}
    ssh_host = files.host.lower()
    # SSH and the routes may name one host with and without its domain
    is_same_host = bool({ssh_host, _label(ssh_host)} & hosts_of_node) or ssh_host in map(_label, hosts_of_node)
    return files.given_name == name or is_same_host


def _label(host: str) -> str:
    """Return a host name without its domain; an IP address stays whole."""
    return host if host.rpartition(".")[2].isdigit() else host.partition(".")[0]
