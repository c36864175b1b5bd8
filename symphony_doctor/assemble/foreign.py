"""Servers of another cluster: nodes may have routes to them, and they are no members.

A server is foreign where it rejects a user that other servers accept, and the meta group is complete without it.
Else it is a node with another identity, as is one whose directory or address was given, or that has a replica of a
stream. Without any user, several servers beside a complete meta group are foreign: nodes would have joined it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from symphony_doctor.assemble.addresses import RouteMap
from symphony_doctor.assemble.node_draft import NodeDraft
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.jetstream import StreamListing
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import ForeignServer, RouteGreeting
from symphony_doctor.sources.observation import NodeFiles, ServerAnswers


def foreign_answers(
    files: Iterable[NodeFiles], answers: Iterable[ServerAnswers], listings: Iterable[StreamListing]
) -> dict[str, ServerAnswers]:
    """Return what foreign servers answered, by their ids."""
    every = tuple(answers)
    nodes = tuple(files)
    # a node without routes has joined no other cluster
    presumed = {each.directory for each in nodes if each.is_presumed and not _has_no_routes(each)}
    own = [each for each in nodes if not each.is_presumed]
    named = {each.server_name for each in own} | _replica_holders(listings)
    accepting = {each.server_id for each in every if isinstance(each.server, Seen) or isinstance(each.ping, Seen)}
    given = {each.server_id for each in every if each.address and not each.is_found and each.directory not in presumed}
    size, peers = _peers(own, every)
    outside = {
        each.server_id: each
        for each in sorted(every, key=lambda each: each.refusal is not None)
        if each.server_id is not None
        and each.server_id not in accepting | given
        and each.server_name not in named
        and len(peers) >= size
        and peer_id(each.server_name or "") not in peers
    }
    if not size and len(outside) >= len(accepting) and not any(isinstance(each.server, Seen) for each in every):
        return {}  # the peers are unknown, and these servers may be most of them
    if accepting:
        return {key: each for key, each in outside.items() if each.refusal is not None}
    is_complete = size > 1 and peers <= {peer_id(each.server_name or "") for each in every}
    return outside if is_complete and len(outside) > 1 else {}


def _replica_holders(listings: Iterable[StreamListing]) -> set[str]:
    """Return the names of the servers that the leaders of streams list as their replicas."""
    streams = (stream for listing in listings for stream in items_of(listing.streams))
    return {replica.name for stream in streams for replica in stream.replicas}


def _has_no_routes(node: NodeFiles) -> bool:
    config = node.nats_config
    return isinstance(config, Seen) and config.value.cluster is None and config.value.lacking("cluster") is None


def _peers(files: Iterable[NodeFiles], answers: Iterable[ServerAnswers]) -> tuple[int, frozenset[str]]:
    """Return the size of the meta group and the ids of its peers: as a server reports them, else as they are stored."""
    groups = [(each.meta_group.value, each.server_name) for each in answers if isinstance(each.meta_group, Seen)]
    if not groups:
        return stored_peers(files)
    peers = {peer.peer_id for group, _ in groups for peer in group.peers} | {peer_id(name or "") for _, name in groups}
    return min(group.size for group, _ in groups), frozenset(peers)


def stored_peers(nodes: Iterable[Node | NodeFiles]) -> tuple[int, frozenset[str]]:
    """Return the size of the meta group and the ids of its peers, by the newest state on a disk; 0 if none was read."""
    metas = (node.store.value.meta for node in nodes if isinstance(node.store, Seen))
    newest = max((each.value for each in metas if isinstance(each, Seen)), key=lambda each: each.index, default=None)
    return (newest.size, frozenset(newest.peers)) if newest is not None else (0, frozenset())


def without_foreign_addresses(
    routes: RouteMap,
    members: Iterable[NodeDraft],
    probes: Mapping[str, Evidence[RouteGreeting]],
    foreign: Mapping[str, ServerAnswers],
) -> RouteMap:
    """Expect no node at an address where a foreign server is."""
    if not foreign:
        return routes
    joined = {member.node.name for member in members if _joins(member.node, foreign)}

    def is_foreign(address: str) -> bool:
        probe = probes.get(address)
        if isinstance(probe, Seen) and probe.value.server_id:
            return probe.value.server_id in foreign
        # a route port with TLS tells no name, and one that is not reached from here tells nothing
        return any(address == each.address for name in joined for each in routes.listed.get(name, ()))

    return replace(routes, expected=tuple(each for each in routes.expected if not is_foreign(each[0])))


def foreign_servers(nodes: Iterable[Node], foreign: Mapping[str, ServerAnswers]) -> tuple[ForeignServer, ...]:
    """Describe the foreign servers, each with the nodes that have a route to it."""
    every = tuple(nodes)
    return tuple(
        ForeignServer(
            name=answers.server_name or server_id,
            client_address=answers.refusal.where if answers.refusal else answers.address,
            why=answers.refusal.why if answers.refusal else "it is not a peer of the meta group",
            routed_by=tuple(node.name for node in every if _is_routed(node, server_id, answers)),
        )
        for server_id, answers in sorted(foreign.items(), key=lambda item: (item[1].server_name or "", item[0]))
    )


def without_foreign_routes(node: Node, foreign: Mapping[str, ServerAnswers]) -> Node:
    """Leave the routes to foreign servers out of a node's, and mark those that it is configured with."""
    if not foreign:
        return node
    if isinstance(node.configured_routes, Seen):
        found = node.configured_routes.value
        marked = [each for each in found if isinstance(each.probe, Seen) and each.probe.value.server_id in foreign]
        if not marked and _joins(node, foreign):
            unaimed = [route for route in found if not route.targets]
            marked = unaimed if len(unaimed) == 1 else []
        configured = tuple(replace(route, is_foreign=True) if route in marked else route for route in found)
        node = replace(node, configured_routes=replace(node.configured_routes, value=configured))
    if isinstance(node.routes, Seen):
        own = tuple(route for route in node.routes.value if route.remote_id not in foreign)
        node = replace(node, routes=replace(node.routes, value=own))
    return node


def _is_routed(node: Node, server_id: str, foreign: ServerAnswers) -> bool:
    """Tell whether a node has a route to a foreign server: it reports one, or it advertises the same addresses."""
    if isinstance(node.server, Seen) and isinstance(node.routes, Seen):
        return any(route.remote_id == server_id for route in node.routes.value)
    if isinstance(node.greeting, Missing) or isinstance(foreign.greeting, Missing):
        return False
    return not set(node.greeting.value.connect_urls).isdisjoint(foreign.greeting.value.connect_urls)


def _joins(node: Node, foreign: Mapping[str, ServerAnswers]) -> bool:
    """Tell whether a node made a route to a foreign server because it is configured with it."""
    return isinstance(node.routes, Seen) and any(
        route.configured and route.remote_id in foreign for route in node.routes.value
    )
