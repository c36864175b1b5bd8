"""Access of the commands that change a cluster: credentials, files and services, as a diagnosis has found them."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.access import RepairAccess, log_in
from symphony_doctor.changes.node_services import likely_service, services_in
from symphony_doctor.changes.node_shell import NodeShell, shell_of
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.model.action import Access
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.sources.nats.credentials import Credentials, by_account
from symphony_doctor.sources.nats.own_users import REPAIR_SUBJECTS
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.host import split_location
from symphony_doctor.sources.request import Request
from symphony_doctor.steps.containers import pod_of

_JOIN_LASTS: Final = 24 * 3600.0
"""Seconds: a server closes the connection of a user that expires, and a join can copy stores for hours."""


def repair_access_of(request: Request, repair_options: RepairOptions, cluster: Cluster) -> RepairAccess:
    """Return the accounts that were given credentials for, and the nodes whose files can be changed."""
    given = [*repair_options.credentials, *filter(None, (request.credentials, *request.further_credentials))]
    directories: dict[str, Path] = {}
    remote: dict[str, NodeShell] = {}
    reachable = shells_of(request, repair_options, cluster)
    for node in cluster.nodes:
        for each in request.directories:
            symphony = each.directory / "symphony.config" if each.host is None else each.symphony_config
            files = (str(each.directory / "nats.config"), str(symphony))
            # a directory of another host may have the same path
            if node.directory != each.place or (node.nats_config.where, node.symphony_config.where) != files:
                continue
            if each.host is None:
                directories[node.name] = each.directory
            else:
                remote[node.name] = reachable[node.name]
    stoppable = {name: each for name, each in reachable.items() if each.works_while_stopped}
    shells = stoppable if repair_options.restart else {}
    named = {node.name for node in cluster.nodes if any(node.client_url == each.text for each in request.servers)}
    pods = {name: each for name, each in reachable.items() if each.pod is not None and name not in named}
    # the TLS files that a bundle names are not those of this machine
    own = [node for node in cluster.nodes if node.name in directories and not request.bundles]
    return RepairAccess(
        by_account(given),
        directories,
        request.tls.with_nodes(node.nats_config.value for node in own if isinstance(node.nats_config, Seen)),
        shells,
        remote,
        repair_options.temporary_keys,
        pods,
        request.uses_seeds,
        tuple(
            split_location(node.directory or "")[0] + node.account_files.where
            for node in cluster.nodes
            if node.name in {*directories, *remote} and isinstance(node.account_files, Seen)
        ),
    )


def shells_of(request: Request, repair_options: RepairOptions, cluster: Cluster) -> dict[str, NodeShell]:
    """Return the nodes whose files and service can be reached, by name."""
    services = repair_options.services
    places = {each.place: each for each in request.directories}
    found = services_in(cluster, request)
    return {
        node.name: shell_of(
            node.name,
            with_working_directory(replace(places[node.directory], name=node.name), node),
            request.environment,
            services.get(node.name) or services.get("") or found[node.directory] or likely_service(node, cluster.nodes),
            pod_of(node),
        )
        for node in cluster.nodes
        if node.directory in places
    }


def with_working_directory(place: NodeDirectory, node: Node) -> NodeDirectory:
    """Return the directory of a node with that of its server. Containers have their own paths."""
    working = node.working_directory if place.container is None and pod_of(node) is None else None
    return replace(place, working_directory=Path(working)) if working else place


async def system_user(repair_access: RepairAccess, cluster: Cluster) -> Credentials:
    """Return a user of the system account for a join: the given one, else a new one. Raises ``RepairRefused``."""
    access = Access(system_account(cluster) or "", REPAIR_SUBJECTS)
    return await log_in(access, repair_access, cluster, time.time(), _JOIN_LASTS)
