"""Determines the identity, server name, address and store of a node from the other nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import chain

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, ConfiguredRoute, Node
from symphony_doctor.model.container_files import is_in_container
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import Assignment, StreamDirectory
from symphony_doctor.model.lookup import items_of, meta_view
from symphony_doctor.model.raft import name_of_peer, peer_id
from symphony_doctor.safety.next_start import store_in_use
from symphony_doctor.safety.node_store import (
    StreamKey,
    assignments_in,
    held_streams,
    meta_logs,
    meta_store,
    stream_directories,
)
from symphony_doctor.safety.prediction import Prediction


class RoutePlan(Struct, frozen=True):
    """The route addresses, as ``host:port``, of one node and of all others."""

    own: str
    others: tuple[str, ...]


def operators_of(node: Node) -> frozenset[str]:
    """Return the public keys of the operators whose valid JWTs are in the files of a node."""
    return frozenset(token.subject for token in _operator_tokens(node))


def _signed_system_accounts(node: Node) -> frozenset[str]:
    """Return the system accounts that a node's operator JWTs name. A server does not start with another one."""
    return frozenset(token.system_account for token in _operator_tokens(node) if token.system_account)


def _operator_tokens(node: Node) -> list[Token]:
    """Return the operator JWTs with valid signatures in the nats.config and the symphony.config of a node."""
    tokens: list[object] = []
    if isinstance(node.nats_config, Seen):
        tokens.extend(operator.value for operator in node.nats_config.value.operators)
    if isinstance(node.symphony_config, Seen):
        tokens.extend(token.value for token in node.symphony_config.value.tokens)
    valid_tokens = [token for token in tokens if isinstance(token, Token) and token.signature_valid]
    return [token for token in valid_tokens if token.kind == "operator"]


def has_identity_conflict(cluster: Cluster, node: Node) -> bool:
    """Tell whether the files of the nodes have different identities, or this node's store is from another cluster."""
    return _do_identities_differ(cluster) or _has_store_of_other_cluster(cluster, node)


def _do_identities_differ(cluster: Cluster) -> bool:
    """Tell whether the nodes' files name different operators, or operator JWTs with different system accounts."""
    for keys_of in (operators_of, _signed_system_accounts):
        key_sets = {keys_of(member) for member in cluster.nodes}
        key_sets.discard(frozenset())  # a node whose files have no identity contradicts no other node
        if len(key_sets) > 1:
            return True
    return False


def _has_store_of_other_cluster(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node's store has streams, but no directory for the system account of any other node."""
    stored_streams = stream_directories(node)
    if not stored_streams or not isinstance(node.store, Seen):
        return False
    # a member that has created all its streams again while it ran alone still belongs to the cluster
    if stored_streams <= streams_recreated_alone(cluster, node).keys():
        return False
    others = [other for other in cluster.nodes if other is not node]
    system_accounts = {other.system_account.value for other in others if isinstance(other.system_account, Seen)}
    return system_accounts.isdisjoint(node.store.value.accounts)


def streams_recreated_alone(cluster: Cluster, node: Node) -> dict[StreamKey, str]:
    """Return the replicated streams that a member recreated while it ran alone, each with its Raft group's name.

    A node runs alone if its nats.config has no routes. A stream that it has recreated then has other messages than
    the cluster's replicas under the same sequences, and no server notices that after the node has rejoined.
    """
    server_name = own_name(cluster, node)
    if _has_routes(node) or server_name is None:
        return {}
    # a server that runs alone reports no Raft groups, so take the assignments from the disks of the other nodes
    other_metas = [meta for other, meta in meta_logs(cluster) if other is not node]
    assignments = assignments_in(*other_metas)
    raft_groups = {}
    for directory in items_of(node.stream_directories):
        key = StreamKey(directory.account, directory.name)
        assignment = assignments.get(key)
        if assignment is not None and _is_recreated(directory, assignment, server_name):
            raft_groups[key] = assignment.raft_group
    return raft_groups


def _has_routes(node: Node) -> bool:
    """Tell whether a node's nats.config was read and has routes."""
    config = node.nats_config
    return isinstance(config, Seen) and config.value.cluster is not None and bool(config.value.cluster.routes)


def _is_recreated(directory: StreamDirectory, assignment: Assignment, server_name: str) -> bool:
    """Tell whether a server stores a stream with one replica, although the cluster assigns it one of several."""
    if directory.config is None:
        return False
    should_be_replica = len(assignment.peers) > 1 and peer_id(server_name) in assignment.peers
    return should_be_replica and directory.config.num_replicas == 1


def unknown_streams(cluster: Cluster, node: Node) -> frozenset[StreamKey]:
    """Return the streams of a node of which no other node knows. It may have created them while it ran alone."""
    known_elsewhere = set(Prediction(cluster).assignments or ())
    for other in cluster.nodes:
        if other is not node:
            known_elsewhere |= held_streams(other)
    # omit the streams of accounts that no longer exist, because a server does not delete those
    return frozenset(key for key in held_streams(node) - known_elsewhere if cluster.account(key.account) is not None)


def meta_peers(cluster: Cluster) -> dict[str, str | None]:
    """Return the server name of each meta group peer by its id; ``None`` if only the id is known, as from a disk."""
    names_by_peer: dict[str, str | None] = dict.fromkeys(_meta_peers_on_disks(cluster))
    for node in cluster.nodes:
        view = meta_view(node)
        if view is None:
            continue
        for replica in view.replicas:
            peer = replica.peer or peer_id(replica.name)
            names_by_peer[peer] = replica.name if replica.has_name else None
    return names_by_peer


def _meta_peers_on_disks(cluster: Cluster) -> Iterator[str]:
    """Yield the peer ids in the stored meta group state of each node."""
    for node in cluster.nodes:
        meta = meta_store(node)
        if isinstance(meta, Seen):
            yield from meta.value.peers


def own_name(cluster: Cluster, node: Node) -> str | None:
    """Return the server name under which the cluster knows a node; ``None`` if the evidence does not decide it.

    The candidates come from its server, file, log, node name and route hosts, without the names of other nodes. The
    first candidate that is a peer of the meta group wins. If none is, the node may be the one peer that is left over.
    """
    others = [other for other in cluster.nodes if other is not node]
    other_names = _known_server_names(others)
    candidates = [name for name in _possible_names(cluster, node) if name not in other_names]
    names_by_peer = meta_peers(cluster)
    if not names_by_peer:
        return _name_without_meta_group(cluster, node, candidates)

    # a meta leader lists only its followers, so it can be missing from names_by_peer
    peers = names_by_peer.keys() | _meta_leader_ids(cluster)
    for name in candidates:
        if peer_id(name) in peers:
            return name
    are_all_others_named = len(other_names) >= len(others)
    return _name_of_last_unclaimed_peer(names_by_peer, other_names) if are_all_others_named else None


def _known_server_names(nodes: list[Node]) -> set[str]:
    return {node.server_name.value for node in nodes if isinstance(node.server_name, Seen)}


def _meta_leader_ids(cluster: Cluster) -> set[str]:
    """Return the peer id of each server that a node reports as the meta leader."""
    views = [meta_view(node) for node in cluster.nodes]
    return {peer_id(view.leader) for view in views if view is not None}


def _name_without_meta_group(cluster: Cluster, node: Node, candidates: list[str]) -> str | None:
    """Choose a node's server name among ``candidates`` when no meta group can confirm it; ``None`` if none fits.

    Only a cluster without streams can risk a guess. In any other, the node must really have used the name.
    """
    if any(held_streams(member) for member in cluster.nodes):
        used_names = set(_used_names(node))
        candidates = [name for name in candidates if name in used_names]
    return candidates[0] if candidates else None


def _name_of_last_unclaimed_peer(names_by_peer: dict[str, str | None], claimed_names: set[str]) -> str | None:
    """Return the name of the only peer that has none of the ``claimed_names``; ``None`` unless exactly one remains.

    If only its id is known, try to derive the name from the claimed ones.
    """
    unclaimed_peers = names_by_peer.keys() - {peer_id(name) for name in claimed_names}
    if len(unclaimed_peers) != 1:
        return None
    peer = unclaimed_peers.pop()
    return names_by_peer[peer] or name_of_peer(peer, sorted(claimed_names))


def _used_names(node: Node) -> Iterator[str]:
    """Yield the server names that a node has used: the present one first, then those in its logs."""
    if isinstance(node.server_name, Seen) and node.server_name.value:
        yield node.server_name.value
    for log in items_of(node.log):
        for name in (log.server_name, *log.former_names):
            if name:
                yield name


def _possible_names(cluster: Cluster, node: Node) -> Iterator[str]:
    """Yield the names that a node may have in the meta group, the most likely first."""
    yield from _used_names(node)
    yield node.name
    for address in _route_addresses(cluster, node.name, reader=node):
        host, _, _ = address.rpartition(":")
        short_host, _, _ = host.partition(".")
        yield host
        yield short_host


def route_plan(cluster: Cluster, node: Node) -> RoutePlan | None:
    """Return the addresses for the cluster block of a node; ``None`` unless its own and another one are known."""
    own_addresses = _route_addresses(cluster, node.name, reader=node)
    other_addresses = []
    for other in cluster.nodes:
        if other is node:
            continue
        if addresses := _route_addresses(cluster, other.name, reader=node):
            other_addresses.append(addresses[0])
    if not own_addresses or not other_addresses:
        return None
    return RoutePlan(own=own_addresses[0], others=tuple(other_addresses))


def route_host(cluster: Cluster, node: Node) -> str:
    """Return the host under which most routes reach a node; empty if it is unknown."""
    addresses = _route_addresses(cluster, node.name, reader=node)
    return addresses[0].rpartition(":")[0].strip("[]") if addresses else ""


def _route_addresses(cluster: Cluster, name: str, reader: Node) -> list[str]:
    """Return the ``host:port`` addresses under which routes reach the node ``name``, the best first.

    ``reader`` is the node whose nats.config will get the address. Those that it uses already come first, then the most
    common ones. If no route is known to lead to the node, its address is guessed from those that lead to no node.
    """
    weight_by_address: Counter[str] = Counter()
    for node in cluster.nodes:
        # a route of the reader to another node outweighs the routes of all others
        is_preferred = node is reader and node.name != name
        weight = cluster.size if is_preferred else 1
        for route in items_of(node.configured_routes):
            if route.targets == (name,):
                weight_by_address[route.address] += weight
    if not weight_by_address:
        return _unclaimed_addresses(cluster, name)
    return [address for address, _ in weight_by_address.most_common()]


def _unclaimed_addresses(cluster: Cluster, name: str) -> list[str]:
    """Guess the route address of the node ``name`` among the routes that lead to no known node or other cluster.

    Prefer an address whose host has the node's name. Failing that, if routes lead to all other nodes, the address that
    is left over must be this node's. Return a list with the address, which is empty unless exactly one fits.
    """
    routes = list(chain.from_iterable(items_of(node.configured_routes) for node in cluster.nodes))
    unclaimed = {route.address for route in routes if not route.targets and not route.is_foreign}
    candidates = [address for address in unclaimed if _has_host(address, name)]
    if not candidates and _lead_to_all_nodes_except(routes, cluster, name):
        candidates = list(unclaimed)
    return candidates if len(candidates) == 1 else []


def _has_host(address: str, name: str) -> bool:
    """Tell whether an address is on the host ``name``, as node2:6222 and node2.example.com:6222 are on node2."""
    host, _, _ = address.rpartition(":")
    short_host, _, _ = address.partition(".")
    return name in {host, short_host}


def _lead_to_all_nodes_except(routes: list[ConfiguredRoute], cluster: Cluster, name: str) -> bool:
    """Tell whether each node other than ``name`` is the only target of one of these routes."""
    reached_nodes = {route.targets[0] for route in routes if len(route.targets) == 1}
    return all(node.name in reached_nodes for node in cluster.nodes if node.name != name)


def known_store(cluster: Cluster, node: Node) -> str:
    """Return the store_dir that has a node's data, as its server sees it; empty if unknown or not needed."""
    configs = (peer.nats_config.value for peer in cluster.nodes if isinstance(peer.nats_config, Seen))
    if any(config.is_set_by_symphony("jetstream.store_dir") for config in configs):
        return ""
    store = _store_with_data(node)
    # this is the default store in the temporary directory, which a server uses without store_dir
    if store.endswith("/nats/jetstream"):
        return ""
    return store.removesuffix("/jetstream")


def _store_with_data(node: Node) -> str:
    """Return the path of a node's store: from its server, else from its disk, else from its log; empty if unknown."""
    if store := store_in_use(node):
        return store
    # in a container or a pod, the server can see its store under another path than the doctor does
    is_containerized = is_in_container(node) or isinstance(node.pod, Seen)
    path_on_disk = node.store.value.path if isinstance(node.store, Seen) else ""
    if path_on_disk and stream_directories(node) and not is_containerized:
        return path_on_disk
    for log in items_of(node.log):
        if log.store_directories:
            return log.store_directories[-1]
    return ""
