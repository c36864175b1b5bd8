"""The part of a join's plan that concerns lost machines. It needs no access to the system account."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec import Struct

from symphony_doctor.changes.derivation.node_files import NodeConfiguration, PlannedNode
from symphony_doctor.changes.jetstream.server_reports import ServerState
from symphony_doctor.changes.join.memory import NamedLoss
from symphony_doctor.changes.join.record import LostStream
from symphony_doctor.common.errors import UsageError
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, doctor_command
from symphony_doctor.model.mirroring import is_system_view
from symphony_doctor.model.peers import server_name_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import Greeting
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.lost_machines import stored_peers, voters
from symphony_doctor.safety.node_store import held_streams
from symphony_doctor.safety.only_copies import LostContent, OnlyCopy, lost_with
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
    """Return the primary's state in the meta group without the system account: from its store and its ``greeting``.

    The primary is the existing node whose cluster the new nodes join. The real meta leader is unknown without the
    system account. So the primary is named as the leader if most peers run, and an empty leader means that there is no
    quorum.

    Raises ``UsageError`` if the primary is not in a cluster, or if its peers cannot be read.
    """
    name = greeting.server_name
    peers = stored_peers(cluster)
    if not peers and not greeting.cluster:
        raise UsageError(f"--replace: {name} is not in a cluster")
    if not peers:
        raise UsageError(
            f"cannot read the peers of the meta group in the store of {name}. {doctor_command('run')} shows why"
        )
    running = {node.peer_name for node in voters(cluster)}
    has_quorum = 2 * len(running) > len(peers)
    leader = name if has_quorum else ""
    others = tuple(sorted(running - {name}))
    return ServerState(name, greeting.server_id, greeting.version, leader, others, len(peers), is_clustered=True)


def require_lost(
    cluster: Cluster, files: Sequence[NodeConfiguration], current: Collection[str], replaced: Sequence[str]
) -> None:
    """Raise ``UsageError`` unless each ``replaced`` server is a peer of the meta group that is down.

    ``current`` names the running members, and ``files`` begins with the primary. There are two exceptions. A replaced
    name may be running if it belongs to a new node that was started by hand. And a lost server may have been removed
    from the meta group by hand already.
    """
    _require_not_running(files, current, replaced)
    down_names = [name for name in replaced if name not in current]
    _require_peers(cluster, down_names, current)


def _require_not_running(files: Sequence[NodeConfiguration], running: Collection[str], replaced: Sequence[str]) -> None:
    """Raise ``UsageError`` if a ``replaced`` server is running, unless it is a new node that was started by hand.

    ``files`` are those of the nodes that the user has specified, the primary first. A new node can have taken the name
    of a lost one, so a running server of that name is not always the old one.
    """
    possible_new_nodes = _possible_new_nodes(files, running, replaced)
    for name in replaced:
        if name in running and name not in possible_new_nodes:
            raise UsageError(f"{name} is up. Stop it first, because --replace is for a node that is down")


def _possible_new_nodes(
    files: Sequence[NodeConfiguration], running: Collection[str], replaced: Sequence[str]
) -> set[str | None]:
    """Return the server names that count as new nodes of a replacement even if they are running already.

    These are the names in the ``files`` of the specified nodes, except the first node, which is the primary. But none
    counts if more nodes wait to be added than ``replaced`` servers are down. The surplus node would then take the place
    of a server that is running.
    """
    nodes_to_add = [node for node in files if node.server_name not in running]
    down_names = [name for name in replaced if name not in running]
    if len(nodes_to_add) > len(down_names):
        return set()
    return {node.server_name for node in files[1:]}


def _require_peers(cluster: Cluster, down_names: Sequence[str], running: Collection[str]) -> None:
    """Raise ``UsageError`` if one of the servers to replace, the ``down_names``, is not a peer of the meta group.

    The operator may have removed the lost server by hand already. That leaves an even number of peers, which are all
    running, such as two out of three. In that state any name is accepted.
    """
    down_peers = stored_peers(cluster) - {peer_id(name) for name in running}
    may_be_removed_already = not down_peers and len(running) % 2 == 0
    for name in down_names:
        if peer_id(name) not in down_peers and not may_be_removed_already:
            names = sorted(server_name_of(cluster, peer) or f"the peer with the ID {peer}" for peer in down_peers)
            reason = f"it is not a peer. Down: {join_names(names)}" if down_peers else "no node of the cluster is down"
            raise UsageError(f"cannot replace {name}: {reason}")


def plan_replacement(
    cluster: Cluster, nodes: Sequence[PlannedNode], replaced: Sequence[str], *, inherits: bool, needs_key: bool
) -> tuple[Replacement, list[NamedLoss]]:
    """Plan the replacement of lost servers by the planned nodes. Return it with the losses that the user must confirm.

    ``inherits`` means that the cluster has no quorum, so the new nodes get a copy of the primary's store. ``needs_key``
    means that the doctor has no access to the system account, and must add a signing key at the start of a node.
    """
    lost_servers = _not_yet_replaced(replaced, nodes)
    # the data that only the lost servers had
    predicted_losses = lost_with(cluster, Operation.REMOVE, lost_servers) if lost_servers else ()
    lost_streams = _certainly_lost_streams(predicted_losses)
    losses = [_as_named_loss(loss, lost_servers) for loss in predicted_losses]
    if inherits:
        losses += _unreplicated_write_losses(lost_servers, primary=nodes[0].name)
        if needs_key:
            # the primary must stop, and without the system account its memory streams are known only from its disk
            losses += _memory_stream_losses(cluster, {loss.key for loss in losses})

    replacement = Replacement(
        names=tuple(replaced),
        removed=_names_not_reused(lost_servers, nodes),
        lost_streams=lost_streams,
        accounts=_accounts_with_streams(cluster, lost_streams),
        former_hosts=_former_hosts(nodes),
        key_node=key_node(nodes, inherits=inherits).name if needs_key else "",
    )
    return replacement, losses


def _not_yet_replaced(replaced: Sequence[str], nodes: Sequence[PlannedNode]) -> list[str]:
    """Return the ``replaced`` server names, except those that a planned node already has as a member of the cluster."""
    member_names = {node.name for node in nodes if node.is_member}
    return [name for name in replaced if name not in member_names]


def _certainly_lost_streams(losses: Sequence[OnlyCopy | PossibleLoss]) -> tuple[LostStream, ...]:
    """Return the streams among predicted losses whose only replica is certainly gone."""
    return tuple(
        LostStream(loss.account, loss.stream)
        for loss in losses
        if isinstance(loss, OnlyCopy) and loss.content is LostContent.STREAM and not loss.may_survive
    )


def _unreplicated_write_losses(lost_servers: Sequence[str], primary: str) -> list[NamedLoss]:
    """Return a loss for each lost server: it may have acknowledged writes that the surviving primary never got."""
    return [
        NamedLoss(name, f"Writes that {name} acknowledged are lost if {primary} never got them")
        for name in lost_servers
    ]


def _names_not_reused(lost_servers: Sequence[str], nodes: Sequence[PlannedNode]) -> tuple[str, ...]:
    """Return the lost servers whose names none of the planned nodes takes."""
    planned_names = {node.name for node in nodes}
    return tuple(name for name in lost_servers if name not in planned_names)


def _accounts_with_streams(cluster: Cluster, lost_streams: Sequence[LostStream]) -> tuple[str, ...]:
    """Return the sorted accounts that have a stream on any node, or had one of the lost streams."""
    accounts = {stream.account for stream in lost_streams}
    for node in cluster.nodes:
        accounts.update(key.account for key in held_streams(node))
    return tuple(sorted(accounts))


def key_node(nodes: Sequence[PlannedNode], *, inherits: bool) -> PlannedNode:
    """Return the node that loads the new signing key of the system account: the one whose start costs least.

    That is the primary if it has no quorum (``inherits``), else the first new node, else the last specified node.
    """
    if inherits:
        return nodes[0]
    new_nodes = (node for node in nodes if not node.is_member)
    return next(new_nodes, nodes[-1])


def _as_named_loss(loss: OnlyCopy | PossibleLoss, lost_servers: Sequence[str]) -> NamedLoss:
    if isinstance(loss, PossibleLoss):
        return NamedLoss(loss.node, f"It is unknown whether {loss.node} had the only copy of a stream or a consumer")
    return NamedLoss(loss.stream, f"Replacing {', '.join(lost_servers)} loses {loss.words}", loss.account)


def _memory_stream_losses(cluster: Cluster, listed_keys: Collection[tuple[str, str]]) -> list[NamedLoss]:
    """Return a loss for each memory stream in the log of the meta group, except views and the ``listed_keys``."""
    losses = []
    for key, stream in (Prediction(cluster).assignments or {}).items():
        is_refilled = stream.is_mirror and is_system_view(key.name, stream.storage)
        if stream.storage != "file" and not is_refilled and (key.account, key.name) not in listed_keys:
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
    """Raise ``UsageError`` unless a join can restore the lost quorum from the store of the ``primary`` alone.

    No other peer may be up, because it could have newer data. The exception are the ``torn`` servers, whose stores have
    no Raft state. ``replaced`` must name exactly the other peers, and ``count``, the number of new nodes, must equal
    theirs.
    """
    other_peers = stored_peers(cluster) - {peer_id(primary)}
    name_by_peer = {peer: server_name_of(cluster, peer) for peer in other_peers}
    running = {node.peer_name for node in voters(cluster) if peer_id(node.peer_name) in other_peers}
    if intact := sorted(running.difference(torn)):
        raise UsageError(
            f"{primary} has no quorum, but {join_names(intact)} is up as well, and can have newer data. join restores "
            f"a quorum only from the last node of a cluster. {doctor_command('run --ssh')} shows the repair"
        )
    replaces_all_others = {peer_id(name) for name in replaced} == other_peers
    if not replaces_all_others:
        raise _wrong_replace_error(primary, name_by_peer, replaced)
    if count != len(other_peers):
        raise UsageError(f"{primary} has no quorum. Specify {len(other_peers)} new nodes, one for each lost node")


def _wrong_replace_error(primary: str, name_by_peer: Mapping[str, str], replaced: Sequence[str]) -> UsageError:
    """Return the error for ``--replace`` options that omit a peer of the primary, or name a server that is not a peer.

    ``name_by_peer`` has the name of each peer by its ID. The name is empty if it is unknown.
    """
    names = sorted(name or f"a node with the peer ID {peer}" for peer, name in name_by_peer.items())
    unreplaced = [name or "NAME" for name in sorted(name_by_peer.values()) if name not in replaced]
    if not unreplaced:
        return UsageError(f"--replace: the only peers of {primary} are {join_names(names)}")
    options = " ".join(f"--replace {name}" for name in unreplaced)
    return UsageError(
        f"{primary} is in a cluster without a quorum, because {join_names(names)} are down. If their disks are lost, "
        f"specify {len(names)} new nodes and add {options}"
    )


def stream_keys(cluster: Cluster) -> Iterator[tuple[str, str]]:
    """Yield account and name of each stream that the meta group or a running server knows."""
    yield from ((key.account, key.name) for key in Prediction(cluster).assignments or ())
    for node in cluster.nodes:
        if node.is_up:
            yield from ((key.account, key.name) for key in held_streams(node))
