"""Servers of another cluster. Nodes may have routes to them, but they are not nodes.

A server is foreign if it rejects a user that other servers accept, and the meta group is complete without it.
Otherwise it is a node with another identity, as is one whose directory or address was given, or that has a replica
of a stream. Without any user, several servers beside a complete meta group are foreign: nodes would have joined it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble.addresses import RouteMap
from symphony_doctor.diagnosis.assemble.node_draft import NodeDraft
from symphony_doctor.model.cluster import ConfiguredRoute, Node
from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.jetstream import StreamListing
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import ForeignServer, RouteGreeting
from symphony_doctor.sources.observation import NodeFiles, ServerAnswers


def foreign_answers(
    files: Iterable[NodeFiles], answers: Iterable[ServerAnswers], listings: Iterable[StreamListing]
) -> dict[str, ServerAnswers]:
    """Return the answers of the servers that belong to another cluster, by server ID.

    An outsider is a server that is not a peer of the meta group, and that nothing else ties to this cluster. An
    outsider is foreign if it rejects a user whom other servers accept. If no server accepts a user, outsiders are
    foreign only if there are several, and all peers of the meta group have answered. When in doubt, no server is
    foreign.
    """
    all_answers = tuple(answers)
    all_files = tuple(files)
    # the size is 0 if the meta group is unknown
    group_size, peer_ids = _meta_group_peers(_without_presumed(all_files), all_answers)
    if len(peer_ids) < group_size:
        return {}  # any server may be one of the unknown peers
    outsiders = _outsiders(all_files, all_answers, listings, peer_ids)
    # without a known meta group, the outsiders may really be the cluster, and the accepting servers the foreign ones
    if not group_size and _may_be_most_of_cluster(outsiders, all_answers):
        return {}
    if _accepting_ids(all_answers):
        return _refusing_among(outsiders)
    is_group_complete = group_size > 1 and _have_all_answered(peer_ids, all_answers)
    return outsiders if is_group_complete and len(outsiders) > 1 else {}


def _without_presumed(files: Iterable[NodeFiles]) -> list[NodeFiles]:
    """Leave out the nodes that are known only from a route, because a route can lead to another cluster."""
    return [node for node in files if not node.is_presumed]


def _accepting_ids(answers: Iterable[ServerAnswers]) -> set[str | None]:
    return {answered.server_id for answered in answers if _accepts_user(answered)}


def _refusing_among(servers: Mapping[str, ServerAnswers]) -> dict[str, ServerAnswers]:
    return {server_id: answered for server_id, answered in servers.items() if answered.refusal is not None}


def _have_all_answered(peer_ids: frozenset[str], answers: Iterable[ServerAnswers]) -> bool:
    return peer_ids <= {peer_id(answered.server_name or "") for answered in answers}


def _outsiders(
    files: tuple[NodeFiles, ...],
    answers: tuple[ServerAnswers, ...],
    listings: Iterable[StreamListing],
    peer_ids: frozenset[str],
) -> dict[str, ServerAnswers]:
    """Return the servers that nothing ties to this cluster, by server ID.

    A server is tied to it if it accepts the user, is at a given address, is named in a given nats.config, has a replica
    of a listed stream, or is among the ``peer_ids`` of the meta group.
    """
    own_ids = _accepting_ids(answers) | _ids_at_given_addresses(files, answers)
    own_names = {node.server_name for node in _without_presumed(files)} | _servers_with_replicas(listings)
    outsiders = {}
    # refusals come last, so that they replace the other answers of the same server
    for answered in sorted(answers, key=lambda answered: answered.refusal is not None):
        is_own = answered.server_id in own_ids or answered.server_name in own_names
        if answered.server_id is not None and not is_own and peer_id(answered.server_name or "") not in peer_ids:
            outsiders[answered.server_id] = answered
    return outsiders


def _may_be_most_of_cluster(outsiders: Mapping[str, ServerAnswers], answers: tuple[ServerAnswers, ...]) -> bool:
    """Tell whether the servers that seem to be ``outsiders`` may instead be most of a cluster with unknown peers.

    That is so if no server has answered through the system account, and the servers that accept the user do not
    outnumber the outsiders.
    """
    has_system_access = any(isinstance(answered.server, Seen) for answered in answers)
    return not has_system_access and len(outsiders) >= len(_accepting_ids(answers))


def _accepts_user(answered: ServerAnswers) -> bool:
    return isinstance(answered.server, Seen) or isinstance(answered.ping, Seen)


def _ids_at_given_addresses(files: Iterable[NodeFiles], answers: Iterable[ServerAnswers]) -> set[str | None]:
    """Return the IDs of the servers whose address the operator gave, directly or through a directory.

    A directory that was only presumed counts too if its node has no routes, because it has joined no other cluster.
    """
    doubtful_directories = {node.directory for node in files if node.is_presumed and not _has_no_routes(node)}
    at_given_address = (answered for answered in answers if answered.address and not answered.is_found)
    return {answered.server_id for answered in at_given_address if answered.directory not in doubtful_directories}


def _servers_with_replicas(listings: Iterable[StreamListing]) -> set[str]:
    """Return the names of the servers that the leaders of streams list as their replicas."""
    names: set[str] = set()
    for listing in listings:
        for stream in items_of(listing.streams):
            names.update(replica.name for replica in stream.replicas)
    return names


def _has_no_routes(node: NodeFiles) -> bool:
    config = node.nats_config
    return isinstance(config, Seen) and config.value.cluster is None and config.value.lacking("cluster") is None


def _meta_group_peers(files: Iterable[NodeFiles], answers: Iterable[ServerAnswers]) -> tuple[int, frozenset[str]]:
    """Return the size of the meta group and the ids of its peers: as a server reports them, else as they are stored."""
    sizes = []
    peer_ids = set()
    for answered in answers:
        if isinstance(answered.meta_group, Seen):
            group = answered.meta_group.value
            sizes.append(group.size)
            peer_ids.add(peer_id(answered.server_name or ""))
            peer_ids.update(peer.peer_id for peer in group.peers)
    return (min(sizes), frozenset(peer_ids)) if sizes else stored_peers(files)


def stored_peers(nodes: Iterable[Node | NodeFiles]) -> tuple[int, frozenset[str]]:
    """Return the size of the meta group and the ids of its peers, by the newest state on a disk; 0 if none was read."""
    metas = (node.store.value.meta for node in nodes if isinstance(node.store, Seen))
    newest = max((meta.value for meta in metas if isinstance(meta, Seen)), key=lambda meta: meta.index, default=None)
    return (newest.size, frozenset(newest.peers)) if newest is not None else (0, frozenset())


def without_foreign_addresses(
    routes: RouteMap,
    members: Iterable[NodeDraft],
    probes: Mapping[str, Evidence[RouteGreeting]],
    foreign: Mapping[str, ServerAnswers],
) -> RouteMap:
    """Remove the addresses of servers of another cluster (``foreign``) from those at which a further node is expected.

    ``probes`` has the greeting of each route address, whose server ID decides. If a node's configured routes have
    connected it to a foreign server, one of the addresses in its nats.config must be that server's. So each of them
    that shows no server ID is taken for foreign.
    """
    if not foreign:
        return routes
    suspect_addresses: set[str] = set()
    for member in members:
        if _has_configured_foreign_route(member.node, foreign):
            suspect_addresses.update(route.address for route in routes.listed.get(member.node.name, ()))

    def is_foreign(address: str) -> bool:
        probe = probes.get(address)
        if isinstance(probe, Seen) and probe.value.server_id:
            return probe.value.server_id in foreign
        # a route port with TLS sends no name, and one that is unreachable from here sends nothing
        return address in suspect_addresses

    expected = tuple((address, name) for address, name in routes.expected if not is_foreign(address))
    return replace(routes, expected=expected)


def foreign_servers(nodes: Iterable[Node], foreign: Mapping[str, ServerAnswers]) -> tuple[ForeignServer, ...]:
    """Describe the foreign servers, sorted by name: why each is foreign, and which nodes have a route to it."""
    all_nodes = tuple(nodes)
    servers = []
    for server_id in sorted(foreign, key=lambda server_id: (foreign[server_id].server_name or "", server_id)):
        answers = foreign[server_id]
        server = ForeignServer(
            name=answers.server_name or server_id,
            client_address=answers.refusal.where if answers.refusal else answers.address,
            why=answers.refusal.why if answers.refusal else "it is not a peer of the meta group",
            routed_by=tuple(node.name for node in all_nodes if _is_routed(node, server_id, answers)),
        )
        servers.append(server)
    return tuple(servers)


def without_foreign_routes(node: Node, foreign: Mapping[str, ServerAnswers]) -> Node:
    """Remove a node's open routes to foreign servers, and mark the configured routes that lead to such servers.

    A foreign server belongs to another cluster; ``foreign`` has them by server id.
    """
    if not foreign:
        return node
    if isinstance(node.configured_routes, Seen):
        routes = node.configured_routes.value
        foreign_routes = _routes_to_foreign_servers(node, routes, foreign)
        marked_routes = tuple(replace(route, is_foreign=True) if route in foreign_routes else route for route in routes)
        node = replace(node, configured_routes=replace(node.configured_routes, value=marked_routes))
    if isinstance(node.routes, Seen):
        routes_in_cluster = tuple(route for route in node.routes.value if route.remote_id not in foreign)
        node = replace(node, routes=replace(node.routes, value=routes_in_cluster))
    return node


def _routes_to_foreign_servers(
    node: Node, routes: tuple[ConfiguredRoute, ...], foreign: Mapping[str, ServerAnswers]
) -> list[ConfiguredRoute]:
    """Return those of a node's configured ``routes`` that lead to a server of another cluster.

    The probe of a route, which is the greeting that the doctor received at its address, names the server there. The
    node's server may also report that it has dialled a foreign server, while no probe shows at which address. If
    exactly one route leads to no node of this cluster, it must then be that one.
    """
    by_probe = [route for route in routes if isinstance(route.probe, Seen) and route.probe.value.server_id in foreign]
    if by_probe or not _has_configured_foreign_route(node, foreign):
        return by_probe
    routes_to_no_node = [route for route in routes if not route.targets]
    return routes_to_no_node if len(routes_to_no_node) == 1 else []


def _is_routed(node: Node, server_id: str, foreign: ServerAnswers) -> bool:
    """Tell whether a node has a route to a foreign server: it reports one, or it advertises the same addresses."""
    if isinstance(node.server, Seen) and isinstance(node.routes, Seen):
        return any(route.remote_id == server_id for route in node.routes.value)
    if isinstance(node.greeting, Missing) or isinstance(foreign.greeting, Missing):
        return False
    return not set(node.greeting.value.connect_urls).isdisjoint(foreign.greeting.value.connect_urls)


def _has_configured_foreign_route(node: Node, foreign: Mapping[str, ServerAnswers]) -> bool:
    """Tell whether a node made a route to a foreign server because it is configured with it."""
    return isinstance(node.routes, Seen) and any(
        route.configured and route.remote_id in foreign for route in node.routes.value
    )
