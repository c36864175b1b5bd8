"""Access of the commands that change a cluster: credentials, files and services, as a diagnosis has found them."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeShell, shell_of
from symphony_doctor.changes.session.access import RepairAccess, log_in
from symphony_doctor.changes.session.node_services import likely_service, services_in
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.model.action import Access
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.remedies.containers import pod_of
from symphony_doctor.sources.files.service_user import user_of
from symphony_doctor.sources.nats.credentials import Credentials, Tls, by_account
from symphony_doctor.sources.nats.own_users import REPAIR_SUBJECTS
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.host import split_location
from symphony_doctor.sources.request import Request

_JOIN_USER_SECONDS: Final = 24 * 3600.0
"""The lifetime of a join's user. A server disconnects a user that expires, and a join can copy stores for hours."""


def repair_access_of(request: Request, repair_options: RepairOptions, cluster: Cluster) -> RepairAccess:
    """Collect the means of a repair: the supplied credentials, and the nodes whose files and services it can change.

    Files can be changed only in a directory from which the diagnosis read them. A node can be stopped only if restarts
    are allowed and its files stay accessible. Directories and shells are keyed by node name.
    """
    credentials = _supplied_credentials(request, repair_options)

    shells = shells_of(request, repair_options, cluster)
    sources = _directories_read(request, cluster)
    local_directories = {name: source.directory for name, source in sources if source.host is None}
    remote_shells = {name: shells[name] for name, source in sources if source.host is not None}

    stoppable_shells = _usable_while_stopped(shells) if repair_options.restart else {}

    return RepairAccess(
        given=by_account(credentials),
        directories=local_directories,
        tls=_tls_with_local_nodes(request, cluster, local_directories),
        shells=stoppable_shells,
        remote=remote_shells,
        makes_keys=repair_options.temporary_keys,
        pods=_forwarded_pods(request, cluster, shells),
        uses_seeds=request.uses_seeds,
        users={name: shell.place.service_user for name, shell in shells.items()},
        resolvers=_resolver_directories(cluster, {*local_directories, *remote_shells}),
    )


def _supplied_credentials(request: Request, repair_options: RepairOptions) -> list[Credentials]:
    """Return the credentials that the user gave for repairs, followed by those for the diagnosis."""
    for_diagnosis = [user for user in (request.credentials, *request.further_credentials) if user]
    return [*repair_options.credentials, *for_diagnosis]


def _directories_read(request: Request, cluster: Cluster) -> list[tuple[str, NodeDirectory]]:
    """Pair the name of each node with each directory of the request from which the diagnosis read its files."""
    pairs: list[tuple[str, NodeDirectory]] = []
    for node in cluster.nodes:
        pairs.extend((node.name, directory) for directory in request.directories if _was_read_from(node, directory))
    return pairs


def _usable_while_stopped(shells: Mapping[str, NodeShell]) -> dict[str, NodeShell]:
    """Return the shells that still reach the files of their node after it has stopped."""
    return {name: shell for name, shell in shells.items() if shell.works_while_stopped}


def _was_read_from(node: Node, place: NodeDirectory) -> bool:
    """Tell whether the diagnosis read both configuration files of a node from this directory."""
    # both values include the host, because a directory of another host may have the same path
    if node.directory != place.place:
        return False
    nats_config = place.directory / "nats.config"
    symphony_config = place.directory / "symphony.config" if place.host is None else place.symphony_config
    return node.nats_config.where == str(nats_config) and node.symphony_config.where == str(symphony_config)


def _tls_with_local_nodes(request: Request, cluster: Cluster, local_names: Collection[str]) -> Tls:
    """Return the TLS settings of the request, completed from the nats.config of the nodes on this machine."""
    local_nodes = []
    # the TLS files that a bundle names are not those of this machine
    if not request.bundles:
        local_nodes = [node for node in cluster.nodes if node.name in local_names]
    return request.tls.with_nodes(node.nats_config.value for node in local_nodes if isinstance(node.nats_config, Seen))


def _forwarded_pods(request: Request, cluster: Cluster, shells: Mapping[str, NodeShell]) -> dict[str, NodeShell]:
    """Return the shells of the pods that need port forwarding, because the request does not name their servers."""
    server_urls = {server.text for server in request.servers}
    directly_reached = {node.name for node in cluster.nodes if node.client_url in server_urls}
    return {name: shell for name, shell in shells.items() if shell.pod is not None and name not in directly_reached}


def _resolver_directories(cluster: Cluster, node_names: Collection[str]) -> tuple[str, ...]:
    """Return the resolver directories of the named nodes, each prefixed with its host."""
    directories = []
    for node in cluster.nodes:
        if node.name in node_names and isinstance(node.account_files, Seen):
            host, _ = split_location(node.directory or "")
            directories.append(host + node.account_files.where)
    return tuple(directories)


def shells_of(request: Request, repair_options: RepairOptions, cluster: Cluster) -> dict[str, NodeShell]:
    """Return a shell for each node whose directory is in the request, by node name.

    Its service command is the first of: --service for this node, --service for all nodes, the detected command, and a
    guess from the other nodes.
    """
    directory_by_location = {directory.place: directory for directory in request.directories}
    # the empty name stands for all nodes
    default_service = repair_options.services.get("")
    detected_services = services_in(cluster, request)
    shells = {}
    for node in cluster.nodes:
        if node.directory not in directory_by_location:
            continue
        named_place = replace(directory_by_location[node.directory], name=node.name)
        place = with_service(named_place, node)
        service = repair_options.services.get(node.name) or default_service
        if not service:
            service = detected_services[node.directory] or likely_service(node, cluster.nodes)
        shells[node.name] = shell_of(node.name, place, request.environment, service, pod_of(node))
    return shells


def with_service(place: NodeDirectory, node: Node) -> NodeDirectory:
    """Return ``place`` with the user and the working directory of the node's server. A container's paths differ."""
    place = replace(place, service_user=user_of(node.instance.value if isinstance(node.instance, Seen) else None))
    is_in_container = place.container is not None or pod_of(node) is not None
    if is_in_container or not node.working_directory:
        return place
    return replace(place, working_directory=Path(node.working_directory))


async def system_user(repair_access: RepairAccess, cluster: Cluster) -> Credentials:
    """Return a user of the system account for a join: the given one, else a new one. Raises ``RepairRefused``."""
    access = Access(system_account(cluster) or "", REPAIR_SUBJECTS)
    return await log_in(access, repair_access, cluster, time.time(), _JOIN_USER_SECONDS)
