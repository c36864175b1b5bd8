"""Actions on the meta group: remove a stale peer, and rescue a quorum that is permanently lost."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from symphony_doctor.changes.jetstream import meta_peers
from symphony_doctor.changes.jetstream.client import until
from symphony_doctor.changes.repairs.actions._shared import (
    DIAGNOSE_AGAIN,
    SETTLE_SECONDS,
    client_of,
    meta_views,
    missing_parameters,
    running_nodes,
    split_names,
)
from symphony_doctor.formats.nats.api_responses import Confirmation, JszReport, RaftGroupInfo
from symphony_doctor.model import timing
from symphony_doctor.model.action import Access, Action, ActionIO, ActionStep, Refusal, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation, with_doctor_commands
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.jetstream import MetaView, Replica
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.quorum import quorum_of
from symphony_doctor.model.server_versions import META_RESCUE
from symphony_doctor.model.words import first_few
from symphony_doctor.safety.gate import NODE_DOWN
from symphony_doctor.safety.only_copies import DataPlacement
from symphony_doctor.safety.prediction import Prediction

_JSZ = "$SYS.REQ.SERVER.PING.JSZ"
_PING = "$SYS.REQ.SERVER.PING"
_REMOVE = "$JS.API.SERVER.REMOVE"
_RESCUE = "$JS.API.META.RESCUE"
_NO_SYSTEM_ACCOUNT = "the system account is unknown. Run the doctor on a node, or use --node"

_REPLACE_ADVICE = "To replace the lost machines instead, see the `join` command of `symphony-doctor run --ssh`"


def _plan_remove(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan the removal of a stale peer from the meta group. Refuse a peer that is a node, or that still responds."""
    if lacking := missing_parameters(parameters, "peer"):
        return Refusal(lacking)
    system = system_account(cluster)
    if system is None:
        return Refusal(_NO_SYSTEM_ACCOUNT)
    name = parameters["peer"]
    peer_id = parameters.get("peer_id", "")
    if reason := _why_not_stale(cluster, name):
        return Refusal(reason)
    if refusal := _refuse_if_memory_is_lost(cluster, name):
        return refusal

    views_by_node = meta_views(cluster)
    if not views_by_node:
        # no server was asked; the step itself asks the leader before it removes the peer
        return (removal_step(name, peer_id, system, quorum_of(cluster).size),)
    leader_view = _diagnosed_leader_view(cluster, views_by_node)
    if leader_view is None:
        return Refusal(
            "no single meta leader confirms that the peer is offline. Start the nodes that are down", NODE_DOWN
        )
    if refusal := _refuse_unless_unreachable(leader_view, name, peer_id):
        return refusal
    return (removal_step(name, peer_id, system, leader_view.size),)


def _refuse_if_memory_is_lost(cluster: Cluster, name: str) -> Refusal | None:
    """Refuse to remove the peer ``name`` if a stream in memory could then elect an empty replica as its leader."""
    outvoted = [loss.name for loss in DataPlacement(cluster).outvoted_streams()]
    if not outvoted:
        return None
    return Refusal(
        f"{first_few(outvoted, 3)} could then elect an empty replica, and lose the messages in memory. "
        f"If {name} cannot return, use `join --replace` or `remove-node`, which ask you to confirm that loss"
    )


def _diagnosed_leader_view(cluster: Cluster, views_by_node: Mapping[str, MetaView]) -> MetaView | None:
    """Return the meta group as its leader sees it; ``None`` unless exactly one server reports itself as leader."""
    leader_views = [view for node, view in views_by_node.items() if view.leader == _server_name(cluster, node)]
    return leader_views[0] if len(leader_views) == 1 else None


def _refuse_unless_unreachable(leader_view: MetaView, name: str, peer_id: str) -> Refusal | None:
    """Refuse the removal of a server unless the meta leader lists it as a peer, and has lost contact with it."""
    matching = [replica for replica in leader_view.replicas if _is_peer(replica.name, name, peer_id)]
    if not matching:
        return Refusal(f"{peer_id or name} is not a peer of the meta group. {DIAGNOSE_AGAIN}")
    peer = matching[0]
    if not _is_unreachable(peer):
        return Refusal(
            f"the meta leader had contact with {name} {peer.active:.0f} s ago. Never remove a peer that still responds"
        )
    return None


def removal_step(name: str, peer_id: str, system: str, size: int) -> ActionStep:
    """Return the step that removes the peer ``name`` from a meta group of ``size`` peers.

    ``peer_id`` is its Raft id, or empty if unknown. ``system`` is the public key of the system account. When the step
    is applied, it refuses a peer that responds.
    """
    return ActionStep(
        action="meta.remove-peer",
        parameters=(("peer", name), ("peer_id", peer_id)),
        title=f"Remove {name} from the meta group permanently",
        where="the meta group",
        changes=(
            f"meta group: {size} peers, quorum {size // 2 + 1} -> {size - 1} peers, quorum {(size - 1) // 2 + 1}",
            f"if {name} starts again under this name, its replicas of all streams are not used",
        ),
        risk=Risk.DESTRUCTIVE,
        access=Access(system, (_PING, _REMOVE, *meta_peers.SUBJECTS)),
        confirm=name,
        operation=Operation.REMOVE,
        targets=(peer_id or name,),
    )


def _why_not_stale(cluster: Cluster, name: str) -> str | None:
    """Return the reason why a name belongs to a live server or a node; ``None`` if it belongs to neither."""
    for node in cluster.nodes:
        if name == node.peer_name:
            return f"{name} is a node of this cluster. Never remove a peer that is a node"
        routes = node.routes.value if isinstance(node.routes, Seen) else ()
        if any(route.remote_name == name for route in routes):
            return f"{node.name} has a route to {name}. Never remove a peer that still responds"
    return None


def _server_name(cluster: Cluster, node_name: str) -> str | None:
    """Return the NATS server name of a node; ``None`` if it is unknown."""
    node = cluster.node(node_name)
    if node is None or not isinstance(node.server_name, Seen):
        return None
    return node.server_name.value


def _is_peer(reported_name: str, name: str, peer_id: str) -> bool:
    """Tell whether a name in the leader's list of peers stands for the peer with this name or id."""
    # a leader without contact to the peer since its start reports the peer id instead of the name
    return reported_name == name or bool(peer_id and f"(peerID: {peer_id})" in reported_name)


def _is_unreachable(replica: Replica) -> bool:
    """Tell whether the leader has lost a replica: it is not current, and offline or without contact for too long."""
    return not replica.current and (replica.offline or replica.active > timing.LOST_QUORUM)


async def _apply_remove(step: ActionStep, action_io: ActionIO) -> str:
    """Ask the servers again whether the peer is unreachable, and only then remove it from the meta group."""
    name = step["peer"]
    peer_id = step["peer_id"]
    if await _responds(action_io, name):
        raise RepairRefused(f"{name} responds now. Never remove a peer that still responds")
    view = _view_of_leader(await _read_meta_views(action_io))
    confirmed_id = _confirm_unreachable(view, name, peer_id)
    action_io.began({"peer": name, "peer_id": confirmed_id, "cluster_size": view.cluster_size})
    await _remove_peer(action_io, name, confirmed_id)
    message = f"{name} is no longer a peer"
    warning = await meta_peers.store_removal(client_of(action_io), view.leader)
    return f"{message}. {warning}" if warning else message


def _confirm_unreachable(leader_view: RaftGroupInfo, name: str, peer_id: str) -> str:
    """Return the ID of a peer after checking that the meta leader has no contact with it. Raises ``RepairRefused``.

    The servers need minutes to mark a killed peer as offline, so a long silence counts too. So does no contact at all,
    which a new leader reports about a former leader that was killed.
    """
    matching = [replica for replica in leader_view.replicas if _is_peer(replica.name, name, peer_id)]
    if not matching:
        raise RepairRefused(f"the cluster changed since the plan: {peer_id or name} is not a peer of the meta group")
    peer = matching[0]
    # ``active`` is the time since the last contact in nanoseconds, or 0 if there has been none
    has_lost_contact = peer.offline or not peer.active or peer.active > timing.LOST_QUORUM * timing.NANOSECONDS
    if peer.current or not has_lost_contact:
        raise RepairRefused(f"the meta leader has contact with {name}. Never remove a peer that still responds")
    return peer.peer


async def _remove_peer(action_io: ActionIO, name: str, peer_id: str) -> None:
    """Ask the meta leader to remove a peer, by its id if that is known. Raises ``RepairFailed``."""
    body = {"peer_id": peer_id} if peer_id else {"peer": name}
    confirmation = await client_of(action_io).change(_REMOVE, Confirmation, body)
    if not confirmation.success:
        raise RepairFailed(f"the meta leader did not confirm that it removed {name}")


def _plan_rescue(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan to force a quorum among the running servers, and to remove all other peers from the meta group.

    This is the last resort after a majority is permanently lost. The parameter ``lost`` must name exactly the peers
    that do not run, and all running servers must support META.RESCUE.
    """
    system = system_account(cluster)
    if system is None:
        return Refusal(_NO_SYSTEM_ACCOUNT)
    views = meta_views(cluster)
    running = running_nodes(cluster)
    if _has_leader_with_majority(views, len(running)):
        return Refusal(f"the meta group has a leader, so a rescue is not needed. {DIAGNOSE_AGAIN}")
    lost_option = parameters.get("lost", "")
    advice = with_doctor_commands(_REPLACE_ADVICE) if lost_option else "Start a majority of the nodes"
    if reason := _why_rescue_is_impossible(running, views):
        return Refusal(f"{reason}. {advice}")

    old_size = max(view.size for view in views.values())
    absent = _absent_peers(cluster, views, _server_names(cluster, running))
    declared_lost = _peers_declared_lost(lost_option, absent, views)
    if refusal := _refuse_if_recoverable(cluster, absent, declared_lost, len(running), _majority_of(old_size)):
        return refusal
    return (_rescue_step(cluster, system, running, absent, old_size),)


def _majority_of(size: int) -> int:
    return size // 2 + 1


def _server_names(cluster: Cluster, nodes: Sequence[Node]) -> set[str | None]:
    return {_server_name(cluster, node.name) for node in nodes}


def _has_leader_with_majority(views: Mapping[str, MetaView], running_count: int) -> bool:
    """Tell whether a server reports a meta leader while a majority of the peers runs.

    A leader alone does not prove that the group is healthy. After an interrupted rescue, a minority keeps its forced
    leader for five minutes, although the lost peers have not been removed.
    """
    return any(view.leader and running_count >= _majority_of(view.size) for view in views.values())


def _why_rescue_is_impossible(running: Sequence[Node], views: Mapping[str, MetaView]) -> str:
    """Return why the running nodes cannot force a quorum; empty if they can.

    Each of them must have reported its view of the meta group, and must support META.RESCUE.
    """
    unread_nodes = [node.name for node in running if node.name not in views]
    if unread_nodes or not views:
        unread = ", ".join(unread_nodes) or "the servers"
        return f"the meta group state of {unread} was not read, which needs the system account"
    too_old = [node.name for node in running if not _supports_rescue(node)]
    if too_old:
        return f"{', '.join(too_old)}: servers before 2.15 do not support META.RESCUE"
    return ""


def _peers_declared_lost(lost_option: str, absent: list[str], views: Mapping[str, MetaView]) -> frozenset[str]:
    """Return the peers that the user has named with ``--lost``. ``absent`` are the peers that do not run.

    If a minority has a leader, an earlier rescue was interrupted, and may have removed some of the named peers already.
    Those are omitted, so that the same command can be repeated.
    """
    names = frozenset(split_names(lost_option))
    if any(view.leader for view in views.values()):
        return names.intersection(absent)
    return names


def _rescue_step(
    cluster: Cluster, system: str, running: Sequence[Node], absent: list[str], old_size: int
) -> ActionStep:
    """Return the step that shrinks a meta group of ``old_size`` peers to the running ones, and removes the absent."""
    old_quorum = _majority_of(old_size)
    new_quorum = _majority_of(len(running))
    running_servers = sorted(name for name in _server_names(cluster, running) if name)
    return ActionStep(
        action="meta.rescue",
        parameters=(
            ("lost", ",".join(absent)),
            ("quorum_needed", str(new_quorum)),
            ("servers", ",".join(running_servers)),
        ),
        title=f"Force a quorum of {new_quorum} in the meta group and remove {', '.join(absent)} permanently",
        where="the meta group",
        changes=(
            f"quorum of the meta group: {old_quorum} of {old_size} -> {new_quorum} of {len(running)}",
            "writes that had not reached the remaining servers are lost",
            f"{', '.join(absent)} must never start again with the present storage",
            *_describe_lost_streams(cluster, absent),
        ),
        risk=Risk.DESTRUCTIVE,
        access=Access(system, (_JSZ, _PING, _REMOVE, _RESCUE)),
        confirm=cluster.name,
    )


def _absent_peers(cluster: Cluster, views: Mapping[str, MetaView], running_servers: set[str | None]) -> list[str]:
    """Return the sorted server names of the meta peers that do not run.

    A leader knows all peers. Without one, each node that is not up counts too.
    """
    absent: set[str] = set()
    for view in views.values():
        absent.update(replica.name for replica in view.replicas if replica.name not in running_servers)
    has_leader = any(view.leader for view in views.values())
    for node in cluster.nodes:
        if not has_leader and not node.is_up:
            absent.add(_server_name(cluster, node.name) or node.name)
    return sorted(name for name in absent if name)


def _describe_lost_streams(cluster: Cluster, lost: list[str]) -> tuple[str, ...]:
    """Return a line for the plan that lists the streams whose only copies are on the lost nodes, if there are any."""
    streams = dict.fromkeys(stream.name for stream in Prediction(cluster).last_copies(lost))
    if not streams:
        return ()
    return (f"streams that lose their only copy and come back empty: {', '.join(streams)}",)


def _supports_rescue(node: Node) -> bool:
    """Tell whether a server is known to run a version that has META.RESCUE."""
    return isinstance(node.server, Seen) and node.server.value.version in META_RESCUE


def _refuse_if_recoverable(
    cluster: Cluster, absent: list[str], declared_lost: frozenset[str], running_count: int, quorum: int
) -> Refusal | None:
    """Refuse a forced quorum if a majority is up or could come back, or if ``--lost`` names a wrong peer.

    ``absent`` are the peers that do not run. ``declared_lost``, the values of ``--lost``, must name exactly these.
    """
    if running_count >= quorum:
        return Refusal(
            f"{running_count} servers are up, which is a majority. Wait for their election, or repair the routes"
        )
    unknown = sorted(declared_lost - set(absent))
    if unknown:
        return Refusal(f"--lost {', '.join(unknown)}: no node of that name is down. Correct the option")
    return _refuse_if_startable(cluster) or _refuse_unless_declared_lost(absent, declared_lost)


def _refuse_if_startable(cluster: Cluster) -> Refusal | None:
    """Refuse a forced quorum if a node that does not run still has its files, because it could be started instead."""
    startable = sorted(node.name for node in cluster.nodes if not node.is_up and _has_readable_files(node))
    if not startable:
        return None
    verb = "has" if len(startable) == 1 else "have"
    return Refusal(f"{', '.join(startable)} still {verb} files. Start it, because a majority could still come back")


def _refuse_unless_declared_lost(absent: list[str], declared_lost: frozenset[str]) -> Refusal | None:
    """Refuse a forced quorum unless the operator has declared with ``--lost`` that no ``absent`` peer will return."""
    missing_options = [f"--lost {name}" for name in absent if name not in declared_lost]
    if not missing_options:
        return None
    return Refusal(
        f"a majority could still come back. Start {', '.join(absent)}. If a node and its storage are permanently "
        f"lost, use {' '.join(missing_options)}"
    )


def _has_readable_files(node: Node) -> bool:
    return isinstance(node.stream_directories, Seen) or isinstance(node.nats_config, Seen)


async def _apply_rescue(step: ActionStep, action_io: ActionIO) -> str:
    """Force a leader of the meta group, unless an interrupted rescue has done so, and remove the lost peers."""
    lost = step["lost"].split(",")
    surviving_servers = set(step["servers"].split(","))
    views = await _confirm_outage(action_io, lost, surviving_servers)
    peer_id_by_name = _peer_ids(views)
    unforeseen = set(peer_id_by_name) - surviving_servers - set(lost)
    if unforeseen:
        raise RepairRefused(f"the cluster changed since the plan: {', '.join(sorted(unforeseen))} is also a peer")

    old_quorums = {name: view.quorum_needed for name, view in views.items()}
    action_io.began({"peers": peer_id_by_name, "quorum_needed": old_quorums})
    if not any(view.leader for view in views.values()):
        await _force_leader(action_io, int(step["quorum_needed"]), len(surviving_servers))
    for name in lost:
        if name in peer_id_by_name:
            await _remove_peer(action_io, name, peer_id_by_name[name])
    verb = "is" if len(lost) == 1 else "are"
    return f"the meta group has a leader again, and {', '.join(lost)} {verb} removed"


def _peer_ids(views: Mapping[str, RaftGroupInfo]) -> dict[str, str]:
    """Return the ID of each meta peer by its name. Without a leader, every server lists all peers, including itself."""
    peer_id_by_name: dict[str, str] = {}
    for view in views.values():
        peer_id_by_name.update((replica.name, replica.peer) for replica in view.replicas)
    return peer_id_by_name


async def _force_leader(action_io: ActionIO, quorum: int, server_count: int) -> None:
    """Lower the quorum of the meta group, and wait for its election. Raises ``RepairFailed``."""
    confirmed, errors = await client_of(action_io).change_all(_RESCUE, {"quorum_needed": quorum}, server_count)
    if not confirmed:
        raise RepairFailed(f"no server applied the rescue: {'; '.join(errors) or 'no response'}")
    if not await until(lambda: _has_leader(action_io), SETTLE_SECONDS):
        raise RepairFailed(f"no meta leader was elected within {SETTLE_SECONDS:g} s")


async def _confirm_outage(action_io: ActionIO, lost: list[str], servers: set[str]) -> dict[str, RaftGroupInfo]:
    """Check just before a rescue that the outage is still as planned. Return each server's view of the meta group.

    Raises ``RepairRefused`` if one of the ``lost`` servers responds, if the responding servers are not exactly
    ``servers``, or if they have elected a leader. A leader that an interrupted rescue has forced is accepted.
    """
    for name in lost:
        if await _responds(action_io, name):
            raise RepairRefused(f"{name} responds now, so a majority can come back")
    views = await _read_meta_views(action_io)
    if set(views) != servers:
        responders = ", ".join(sorted(views)) or "no server"
        raise RepairRefused(f"the cluster changed since the plan: responses from {responders}")
    is_forced = any(view.rescue for view in views.values())
    if not is_forced and any(view.leader for view in views.values()):
        raise RepairRefused(f"the meta group has a leader. {DIAGNOSE_AGAIN}")
    return views


async def _has_leader(action_io: ActionIO) -> bool:
    """Tell whether any server reports a leader of the meta group."""
    views = await _read_meta_views(action_io)
    return any(view.leader for view in views.values())


async def _responds(action_io: ActionIO, name: str) -> bool:
    """Ping all servers, and return true if the one with this name responds."""
    responses = await client_of(action_io).servers(_PING, object, enough=lambda received: name in received)
    return name in responses


async def _read_meta_views(action_io: ActionIO) -> dict[str, RaftGroupInfo]:
    """Ask every server for its view of the meta group, by server name."""
    responses = await client_of(action_io).servers(_JSZ, JszReport)
    return {name: jsz.meta_cluster for name, jsz in responses.items() if jsz and jsz.meta_cluster}


def _view_of_leader(views: Mapping[str, RaftGroupInfo]) -> RaftGroupInfo:
    """Return the meta group as its leader sees it. Raises ``RepairRefused`` unless exactly one server leads."""
    leaders = [view for name, view in views.items() if view.leader == name]
    if len(leaders) != 1:
        raise RepairRefused("the cluster changed since the plan: the meta group has no single leader")
    return leaders[0]


remove_peer = Action(
    name="meta.remove-peer",
    title="Remove a peer without a server from the meta group",
    plan=_plan_remove,
    apply=_apply_remove,
    why_no_undo="the removal of a peer cannot be undone; start its server to add it again",
)

rescue = Action(
    name="meta.rescue",
    title="Force a quorum among the remaining servers if the others are permanently lost",
    plan=_plan_rescue,
    apply=_apply_rescue,
    why_no_undo="a forced quorum cannot be undone",
    needs_quorum=False,
    reveals_faults=True,
)
