"""The part of a join's plan that concerns lost machines. It needs no access to the system account."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from msgspec import Struct

from symphony_doctor.derivation.node_files import NodeFiles, PlannedNode
from symphony_doctor.errors import UsageError
from symphony_doctor.jetstream.server_reports import ServerState
from symphony_doctor.join.memory import NamedLoss
from symphony_doctor.join.record import LostStream
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, doctor_command
from symphony_doctor.model.mirroring import is_system_view
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import Greeting
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.lost_machines import name_of, stored_peers, voters
from symphony_doctor.safety.node_store import held_streams
from symphony_doctor.safety.only_copies import Content, OnlyCopy, lost_with
from symphony_doctor.safety.prediction import PossibleLoss, Prediction


class Replacement(Struct, frozen=True):
    """The replacement of the servers with some ``names``."""

    names: tuple[str, ...]
    removed: tuple[str, ...]
    """the names that no new node takes"""
    lost_streams: tuple[LostStream, ...]
    accounts: tuple[str, ...]
    """the accounts with streams on disk"""
    former_hosts: tuple[str, ...]
    key_node: str = ""
    """the node whose start brings the key of the system account, if that is needed"""


def state_from_files(cluster: Cluster, greeting: Greeting) -> ServerState:
    """Return the primary's view of the meta group from its disk. With a quorum, the primary counts as the leader."""
    name = greeting.server_name
    peers = stored_peers(cluster)
    if not peers:
        raise UsageError(f"--replace: {name} is not in a cluster" if not greeting.cluster else _unreadable(name))
    up = {node.peer_name for node in voters(cluster)}
    leader = name if 2 * len(up) > len(peers) else ""
    others = tuple(sorted(up - {name}))
    return ServerState(name, greeting.server_id, greeting.version, leader, others, len(peers), is_clustered=True)


def _unreadable(name: str) -> str:
    return f"cannot read the peers of the meta group in the store of {name}. {doctor_command('run')} shows why"


def require_lost(
    cluster: Cluster, files: Sequence[NodeFiles], current: Collection[str], replaced: Sequence[str]
) -> None:
    """Raise ``UsageError`` unless the ``replaced`` servers are all the peers that are not ``current``.

    A name that is current belongs to a new node that was started by hand, unless a further node is to take its place.
    """
    new_nodes = [node for node in files if node.server_name not in current]
    down = [name for name in replaced if name not in current]
    given = {node.server_name for node in files[1:]}
    for name in replaced:
        if name in current and (name not in given or len(new_nodes) > len(down)):
            raise UsageError(f"{name} is up. Stop it first, because --replace is for a node that is down")
    missing = stored_peers(cluster) - {*map(peer_id, current)}
    for name in down:
        # the peer can have been removed by hand, which leaves an even number
        if peer_id(name) not in missing and (missing or len(current) % 2):
            names = sorted(name_of(cluster, peer) or f"the peer with the ID {peer}" for peer in missing)
            state = f"it is not a peer. Down: {join_names(names)}" if missing else "no node of the cluster is down"
            raise UsageError(f"cannot replace {name}: {state}")


def plan_replacement(
    cluster: Cluster, nodes: Sequence[PlannedNode], replaced: Sequence[str], *, inherits: bool, needs_key: bool
) -> tuple[Replacement, list[NamedLoss]]:
    """Return the replacement of some servers by the planned nodes, and its losses."""
    members = {node.name for node in nodes if node.is_member}
    gone = [name for name in replaced if name not in members]
    found = lost_with(cluster, Operation.REMOVE, gone) if gone else ()
    lost_streams = tuple(
        LostStream(loss.account, loss.stream)
        for loss in found
        if isinstance(loss, OnlyCopy) and loss.content is Content.STREAM and not loss.may_survive
    )
    losses = [_named(loss, gone) for loss in found]
    if inherits:
        last = nodes[0].name
        losses += (
            NamedLoss(name, f"Writes that {name} acknowledged are lost if {last} never got them") for name in gone
        )
        losses += _in_memory(cluster, {loss.key for loss in losses}) if needs_key else ()
    accounts = {stream.account for stream in lost_streams}
    for node in cluster.nodes:
        accounts.update(key.account for key in held_streams(node))
    planned_names = {node.name for node in nodes}
    replacement = Replacement(
        tuple(replaced),
        tuple(name for name in gone if name not in planned_names),
        lost_streams,
        tuple(sorted(accounts)),
        _former_hosts(nodes),
        key_node(nodes, inherits=inherits).name if needs_key else "",
    )
    return replacement, losses


def key_node(nodes: Sequence[PlannedNode], *, inherits: bool) -> PlannedNode:
    """Return the node whose start costs least: one without a quorum, a new one, or the last that was specified."""
    return nodes[0] if inherits else next((node for node in nodes if not node.is_member), nodes[-1])


def _named(loss: OnlyCopy | PossibleLoss, gone: Sequence[str]) -> NamedLoss:
    if isinstance(loss, PossibleLoss):
        return NamedLoss(loss.node, f"It is unknown whether {loss.node} had the only copy of a stream or a consumer")
    return NamedLoss(loss.stream, f"Replacing {', '.join(gone)} loses {loss.words}", loss.account)


def _in_memory(cluster: Cluster, named: Collection[tuple[str, str]]) -> list[NamedLoss]:
    """Return the losses of a stop of the last node, by the log of the meta group."""
    losses = []
    for key, stream in (Prediction(cluster).assignments or {}).items():
        is_refilled = stream.is_mirror and is_system_view(key.name, stream.storage)
        if stream.storage != "file" and not is_refilled and (key.account, key.name) not in named:
            losses.append(NamedLoss(key.name, f"Stream {key.name} is in memory, and loses its messages", key.account))
    return losses


def _former_hosts(nodes: Sequence[PlannedNode]) -> tuple[str, ...]:
    """Return the hosts that the routes of the remaining nodes do not name any more."""
    before: set[str] = set()
    after: set[str] = set()
    for node in nodes:
        if node.is_member:
            before.update(node.before.hosts_in_routes)
        after.update(node.after.hosts_in_routes)
    return tuple(sorted(before - after))


def require_quorum_nodes(
    primary: str, cluster: Cluster, count: int, replaced: Sequence[str], torn: Collection[str]
) -> None:
    """Raise ``UsageError`` unless the primary is the last of its cluster, and ``count`` nodes replace the others.

    The ``torn`` servers may be up, because they have no Raft state.
    """
    lost = {peer: name_of(cluster, peer) for peer in stored_peers(cluster) - {peer_id(primary)}}
    running = {node.peer_name for node in voters(cluster) if peer_id(node.peer_name) in lost}
    if up := sorted(running.difference(torn)):
        raise UsageError(
            f"{primary} has no quorum, but {join_names(up)} is up as well, and can have newer data. join restores a "
            f"quorum only from the last node of a cluster. {doctor_command('run --ssh')} shows the repair"
        )
    if {*map(peer_id, replaced)} == lost.keys():
        if count != len(lost):
            raise UsageError(f"{primary} has no quorum. Specify {len(lost)} new nodes, one for each lost node")
        return
    names = sorted(name or f"a node with the peer ID {peer}" for peer, name in lost.items())
    options = " ".join(f"--replace {name or 'NAME'}" for name in sorted(lost.values()) if name not in replaced)
    if not options:
        raise UsageError(f"--replace: the only peers of {primary} are {join_names(names)}")
    raise UsageError(
        f"{primary} is in a cluster without a quorum, because {join_names(names)} are down. If their disks are lost, "
        f"specify {len(names)} new nodes and add {options}"
    )


def stream_keys(cluster: Cluster) -> Iterator[tuple[str, str]]:
    """Yield account and name of each stream that the meta group or a running server knows."""
    yield from ((key.account, key.name) for key in Prediction(cluster).assignments or ())
    for node in cluster.nodes:
        if node.is_up:
            yield from ((key.account, key.name) for key in held_streams(node))
