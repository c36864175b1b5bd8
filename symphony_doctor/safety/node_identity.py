"""Determines the identity, server name, address and store of a node from the other nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.container_files import is_in_container
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.lookup import items_of, meta_view
from symphony_doctor.model.raft import name_of_peer, peer_id
from symphony_doctor.safety.next_start import store_in_use
from symphony_doctor.safety.node_store import StreamKey, assignments_in, held_streams, meta_logs, stream_directories
from symphony_doctor.safety.prediction import Prediction


class RoutePlan(Struct, frozen=True):
    """The route addresses, as ``host:port``, of one node and of all others."""

    own: str
    others: tuple[str, ...]


def operators_of(node: Node) -> frozenset[str]:
    """Return the public keys of the operators whose valid JWTs are in the files of a node."""
    tokens: list[object] = []
    if isinstance(node.nats_config, Seen):
        tokens += (operator.value for operator in node.nats_config.value.operators)
    if isinstance(node.symphony_config, Seen):
        tokens += (token.value for token in node.symphony_config.value.tokens)
    valid = (token for token in tokens if isinstance(token, Token) and token.signature_valid)
    return frozenset(token.subject for token in valid if token.kind == "operator")


def is_stranger(cluster: Cluster, node: Node) -> bool:
    """Tell whether the files of the nodes show several identities, or this node has the store of another."""
    if len({operators for other in cluster.nodes if (operators := operators_of(other))}) > 1:
        return True
    if not stream_directories(node) or not isinstance(node.store, Seen):
        return False
    others = (other.system_account for other in cluster.nodes if other is not node)
    system_accounts = {account.value for account in others if isinstance(account, Seen)}
    is_replaced = stream_directories(node) <= made_alone(cluster, node).keys()
    return system_accounts.isdisjoint(node.store.value.accounts) and not is_replaced


def made_alone(cluster: Cluster, node: Node) -> dict[StreamKey, str]:
    """Return the replicated streams that a member created again while it ran alone, each with its Raft group.

    Such a copy has other messages under the same numbers, and no server notices that after the node has rejoined.
    """
    config = node.nats_config
    name = own_name(cluster, node)
    has_routes = isinstance(config, Seen) and config.value.cluster is not None and bool(config.value.cluster.routes)
    if has_routes or name is None:
        return {}
    # a server that runs alone reports no Raft groups, so the disks of the others decide
    assignments = assignments_in(*(meta for other, meta in meta_logs(cluster) if other is not node))
    found = {}
    for directory in items_of(node.stream_directories):
        key = StreamKey(directory.account, directory.name)
        assigned = assignments.get(key)
        is_replica = assigned is not None and len(assigned.peers) > 1 and peer_id(name) in assigned.peers
        if assigned is not None and is_replica and directory.config is not None and directory.config.num_replicas == 1:
            found[key] = assigned.raft_group
    return found


def unknown_streams(cluster: Cluster, node: Node) -> frozenset[StreamKey]:
    """Return the streams of a node of which no other node knows. It may have created them while it ran alone."""
    known = set(Prediction(cluster).assignments or ())
    for other in cluster.nodes:
        if other is not node:
            known |= held_streams(other)
    # a server keeps the streams of an account that no longer exists
    return frozenset(key for key in held_streams(node) - known if cluster.account(key.account) is not None)


def meta_peers(cluster: Cluster) -> dict[str, str | None]:
    """Return the peers of the meta group by id, with their names if a server reports them."""
    found: dict[str, str | None] = {}
    for node in cluster.nodes:
        if isinstance(node.store, Seen) and isinstance(node.store.value.meta, Seen):
            for peer in node.store.value.meta.value.peers:
                found.setdefault(peer, None)
    for node in cluster.nodes:
        view = meta_view(node)
        for replica in view.replicas if view is not None else ():
            found[replica.peer or peer_id(replica.name)] = replica.name if replica.has_name else None
    return found


def own_name(cluster: Cluster, node: Node) -> str | None:
    """Return the server name under which the cluster knows a node; ``None`` if the evidence does not decide it."""
    others = [other for other in cluster.nodes if other is not node]
    taken = {other.server_name.value for other in others if isinstance(other.server_name, Seen)}
    candidates = [name for name in _possible_names(cluster, node) if name not in taken]
    peers = meta_peers(cluster)
    if not peers:
        # without the meta group as a witness, only a cluster without data can take a guess
        has_data = any(map(held_streams, cluster.nodes))
        certain = {*_used_names(node)} if has_data else candidates
        return next((name for name in candidates if name in certain), None)
    # a leader does not list itself
    leaders = {peer_id(view.leader) for member in cluster.nodes if (view := meta_view(member))}
    for name in candidates:
        if peer_id(name) in peers or peer_id(name) in leaders:
            return name
    left = peers.keys() - set(map(peer_id, taken))
    if len(left) != 1 or len(taken) < len(others):
        return None
    peer = left.pop()
    return peers[peer] or name_of_peer(peer, sorted(taken))


def _used_names(node: Node) -> Iterator[str]:
    """Yield the names in the server, the file and the log of a node."""
    if isinstance(node.server_name, Seen) and node.server_name.value:
        yield node.server_name.value
    for log in items_of(node.log):
        yield from filter(None, (log.server_name, *log.former_names))


def _possible_names(cluster: Cluster, node: Node) -> Iterator[str]:
    """Yield the names that a node may have in the meta group, the most likely first."""
    yield from _used_names(node)
    yield node.name
    for address in _addresses(cluster, node.name, reader=node):
        host = address.rpartition(":")[0]
        yield from (host, host.partition(".")[0])


def route_plan(cluster: Cluster, node: Node) -> RoutePlan | None:
    """Return the addresses for the cluster block of a node; ``None`` unless its own and another one are known."""
    own = _addresses(cluster, node.name, reader=node)
    others = []
    for other in cluster.nodes:
        if other is not node:
            others += _addresses(cluster, other.name, reader=node)[:1]
    return RoutePlan(own[0], tuple(others)) if own and others else None


def _addresses(cluster: Cluster, name: str, reader: Node) -> list[str]:
    """Return the route addresses of a node: those that ``reader`` uses already, then the most common ones."""
    counts: Counter[str] = Counter()
    for node in cluster.nodes:
        weight = cluster.size if node is reader and node.name != name else 1
        for route in items_of(node.configured_routes):
            if route.targets == (name,):
                counts[route.address] += weight
    return [address for address, _ in counts.most_common()] or _unclaimed_addresses(cluster, name)


def _unclaimed_addresses(cluster: Cluster, name: str) -> list[str]:
    """Return the address in the routes that is left for a node whose own file does not show its route port."""
    routes = [route for node in cluster.nodes for route in items_of(node.configured_routes)]
    unclaimed = list(dict.fromkeys(route.address for route in routes if not route.targets and not route.is_foreign))
    named = [address for address in unclaimed if name in {address.rpartition(":")[0], address.partition(".")[0]}]
    placed = {route.targets[0] for route in routes if len(route.targets) == 1}
    is_last = all(node.name in placed for node in cluster.nodes if node.name != name)
    found = named or (unclaimed if is_last else [])
    return found if len(found) == 1 else []


def known_store(node: Node) -> str:
    """Return the store_dir that has the data of a node, as its server sees it; empty if unknown."""
    store = store_in_use(node)
    # the doctor reads a Compose service at the source of its volume, which the server does not see
    has_other_paths = is_in_container(node) or isinstance(node.pod, Seen)
    if not store and stream_directories(node) and isinstance(node.store, Seen) and not has_other_paths:
        store = node.store.value.path
    if not store:
        store = next((log.store_directories[-1] for log in items_of(node.log) if log.store_directories), "")
    # without store_dir, a server uses a temporary directory
    return "" if store.endswith("/nats/jetstream") else store.removesuffix("/jetstream")
