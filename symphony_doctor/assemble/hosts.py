"""Nodes without a configuration: hosts that SSH could not read, and data directories that were given alone."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import PurePosixPath

from msgspec.structs import replace

from symphony_doctor.assemble.addresses import RouteMap, split
from symphony_doctor.assemble.node_draft import NodeDraft, with_files
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.remote.host import split_location


def is_unread_host(files: NodeFiles) -> bool:
    """Tell whether only the host of a node is known, and not its configuration."""
    is_remote = files.directory.startswith("ssh://") and files.host not in {"", *LOOPBACK_HOSTS}
    return is_remote and isinstance(files.nats_config, Missing)


def with_data_directories(files: list[NodeFiles]) -> list[NodeFiles]:
    """Mark the directories that have data and no configuration. Where other nodes have both in one, it is lost."""

    def has_data(node: NodeFiles) -> bool:
        own = PurePosixPath(split_location(node.directory)[1])
        parts = (each.where for each in (node.account_files, node.stream_directories) if isinstance(each, Seen))
        return any(PurePosixPath(each).is_relative_to(own) for each in parts)

    def marked(node: NodeFiles) -> NodeFiles:
        is_absent = all(
            isinstance(each, Missing) and each.is_absence for each in (node.nats_config, node.symphony_config)
        )
        why = Missing.of(Reason.ONLY_DATA, node.directory)
        return replace(node, nats_config=why, symphony_config=why) if is_absent and has_data(node) else node

    is_flat = any(isinstance(each.nats_config, Seen) and has_data(each) for each in files)
    return files if is_flat else list(map(marked, files))


def with_unread_hosts(
    members: list[NodeDraft], routes: RouteMap, unread: Iterable[NodeFiles]
) -> tuple[list[NodeDraft], list[NodeFiles]]:
    """Give the files of each host to the node at that host. Also return those at which no node is known."""
    found = list(members)
    left = []
    for files in unread:
        there = [at for at, each in enumerate(found) if each.directory is None and _is_at(each, files, routes)]
        if len(there) == 1:
            member = found[there[0]]
            found[there[0]] = replace(member, node=with_files(member.node, files), directory=files.directory)
        else:
            left.append(files)
    return found, left


def _is_at(member: NodeDraft, files: NodeFiles, routes: RouteMap) -> bool:
    name = member.node.name
    addresses = [address for address, target in (*routes.targets.items(), *routes.expected) if target == name]
    addresses += filter(None, (member.node.client_url,))
    hosts = {each.lower() for each in (name, *(split(address)[0] for address in addresses))}
    host = files.host.lower()
    # SSH and the routes may name one host with and without its domain
    return files.given_name == name or bool({host, _label(host)} & hosts) or host in map(_label, hosts)


def _label(host: str) -> str:
    """Return a host name without its domain; an IP address stays whole."""
    return host if host.rpartition(".")[2].isdigit() else host.partition(".")[0]
