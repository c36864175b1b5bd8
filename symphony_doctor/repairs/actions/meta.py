"""Actions on the meta group: remove a stale peer, and rescue a quorum that is permanently lost."""

from __future__ import annotations

import re
from collections.abc import Mapping

from symphony_doctor.jetstream.client import until
from symphony_doctor.jetstream.responses import Confirmation, Group, Jsz
from symphony_doctor.model import timing
from symphony_doctor.model.action import Access, Action, ActionIO, Refusal, RepairFailed, RepairRefused, Step
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation, with_doctor_commands
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.jetstream import Replica
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.quorum import quorum_of
from symphony_doctor.repairs.actions._words import (
    DIAGNOSE,
    SETTLE,
    client_of,
    meta_views,
    missing_parameters,
    running_nodes,
)
from symphony_doctor.safety.prediction import Prediction

_RESCUE_SINCE = (2, 15)
_JSZ = "$SYS.REQ.SERVER.PING.JSZ"
_PING = "$SYS.REQ.SERVER.PING"
_REMOVE = "$JS.API.SERVER.REMOVE"
_RESCUE = "$JS.API.META.RESCUE"
_NO_ACCOUNT = "the system account is unknown. Run the doctor on a node, or use --node"

_REPLACE = "To replace the lost machines instead, see the `join` command of `symphony-doctor run --ssh`"


def _plan_remove(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    lacking = missing_parameters(parameters, "peer")
    system = system_account(cluster)
    if lacking or system is None:
        return Refusal(lacking or _NO_ACCOUNT)
    name = parameters["peer"]
    peer_id = parameters.get("peer_id", "")
    alive = _is_server(cluster, name)
    if alive:
        return Refusal(alive)
    views = meta_views(cluster)
    if not views:
        # no server was asked; the step itself asks the leader before it removes the peer
        return (removal_step(name, peer_id, system, quorum_of(cluster).size),)
    leaders = [(node, view) for node, view in views.items() if view.leader == _server_name(cluster, node)]
    if len(leaders) != 1:
        return Refusal("no single meta leader confirms that the peer is offline. Start the nodes that are down")
    replica = next((each for each in leaders[0][1].replicas if _is_peer(each.name, name, peer_id)), None)
    if replica is None:
        return Refusal(f"{peer_id or name} is not a peer of the meta group. {DIAGNOSE}")
    if not _is_silent(replica):
        return Refusal(
            f"the meta leader had contact with {name} {replica.active:.0f} s ago. Never remove a peer that still "
            "responds"
        )
    size = leaders[0][1].size
    return (removal_step(name, peer_id, system, size),)


def removal_step(name: str, peer_id: str, system: str, size: int) -> Step:
    """Return the step that removes a peer from a meta group of ``size`` peers. It refuses a peer that responds."""
    return Step(
        action="meta.remove-peer",
        parameters=(("peer", name), ("peer_id", peer_id)),
        title=f"Remove {name} from the meta group permanently",
        where="the meta group",
        changes=(
            f"meta group: {size} peers, quorum {size // 2 + 1} -> {size - 1} peers, quorum {(size - 1) // 2 + 1}",
            f"if {name} starts again under this name, its replicas of all streams are not used",
        ),
        risk=Risk.DESTRUCTIVE,
        access=Access(system, (_JSZ, _PING, _REMOVE)),
        confirm=name,
        operation=Operation.REMOVE,
        targets=(peer_id or name,),
    )


def _is_server(cluster: Cluster, name: str) -> str | None:
    """Return the reason why a name belongs to a live server or a node; ``None`` if it belongs to neither."""
    for node in cluster.nodes:
        if name == node.name or name == _server_name(cluster, node.name):
            return f"{name} is a node of this cluster. Never remove a peer that is a node"
        routes = node.routes.value if isinstance(node.routes, Seen) else ()
        if any(route.remote_name == name for route in routes):
            return f"{node.name} has a route to {name}. Never remove a peer that still responds"
    return None


def _server_name(cluster: Cluster, node: str) -> str | None:
    found = cluster.node(node)
    return found.server_name.value if found is not None and isinstance(found.server_name, Seen) else None


def _is_peer(shown: str, name: str, peer_id: str) -> bool:
    # a leader without contact to the peer since its start reports the peer id instead of the name
    return shown == name or bool(peer_id and f"(peerID: {peer_id})" in shown)


def _is_silent(replica: Replica) -> bool:
    return not replica.current and (replica.offline or replica.active > timing.LOST_QUORUM)


async def _apply_remove(step: Step, action_io: ActionIO) -> str:
    name = step["peer"]
    peer_id = step["peer_id"]
    if await _answers(action_io, name):
        raise RepairRefused(f"{name} responds now. Never remove a peer that still responds")
    meta = _leader_of(await _metas(action_io))
    peer = next((each for each in meta.replicas if _is_peer(each.name, name, peer_id)), None)
    if peer is None:
        raise RepairRefused(f"the cluster changed since the plan: {peer_id or name} is not a peer of the meta group")
    if peer.current or not (peer.offline or peer.active > timing.LOST_QUORUM * timing.NANOSECONDS):
        raise RepairRefused(f"the meta leader has contact with {name}. Never remove a peer that still responds")
    action_io.began({"peer": name, "peer_id": peer.peer, "cluster_size": meta.cluster_size})
    await _remove(action_io, name, peer.peer)
    return f"{name} is no longer a peer"


async def _remove(action_io: ActionIO, name: str, peer_id: str) -> None:
    body = {"peer_id": peer_id} if peer_id else {"peer": name}
    if not (await client_of(action_io).change(_REMOVE, Confirmation, body)).success:
        raise RepairFailed(f"the meta leader did not confirm that it removed {name}")


def _plan_rescue(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    system = system_account(cluster)
    alive = running_nodes(cluster)
    views = meta_views(cluster)
    if system is None:
        return Refusal(_NO_ACCOUNT)
    if any(view.leader for view in views.values()):
        return Refusal(f"the meta group has a leader, so a rescue is not needed. {DIAGNOSE}")
    way_out = with_doctor_commands(_REPLACE) if parameters.get("lost") else "Start a majority of the nodes"
    unreachable = [node.name for node in alive if node.name not in views]
    if unreachable or not views:
        unread = ", ".join(unreachable) or "the servers"
        return Refusal(f"the meta group state of {unread} was not read, which needs the system account. {way_out}")
    old = [node.name for node in alive if not _can_rescue(node)]
    if old:
        return Refusal(f"{', '.join(old)}: servers before 2.15 do not support META.RESCUE. {way_out}")
    size = max(view.size for view in views.values())
    names = {_server_name(cluster, node.name) for node in alive}
    quorum = size // 2 + 1
    lost = frozenset(filter(None, parameters.get("lost", "").split(",")))
    gone = {replica.name for view in views.values() for replica in view.replicas} - names
    gone |= {_server_name(cluster, node.name) or node.name for node in cluster.nodes if not node.is_up}
    absent = sorted(name for name in gone if name)
    refusal = _may_come_back(cluster, absent, lost, len(alive), quorum)
    if refusal is not None:
        return refusal
    needed = len(alive) // 2 + 1
    return (
        Step(
            action="meta.rescue",
            parameters=(
                ("lost", ",".join(absent)),
                ("quorum_needed", str(needed)),
                ("servers", ",".join(sorted(name for name in names if name))),
            ),
            title=f"Force a quorum of {needed} in the meta group and remove {', '.join(absent)} permanently",
            where="the meta group",
            changes=(
                f"quorum of the meta group: {quorum} of {size} -> {needed} of {len(alive)}",
                "writes that had not reached the remaining servers are lost",
                f"{', '.join(absent)} must never start again with the present storage",
                *_lost_streams(cluster, absent),
            ),
            risk=Risk.DESTRUCTIVE,
            access=Access(system, (_JSZ, _PING, _REMOVE, _RESCUE)),
            confirm=cluster.name,
        ),
    )


def _lost_streams(cluster: Cluster, lost: list[str]) -> tuple[str, ...]:
    """Return a line for the plan that lists the streams whose only copies are on the lost nodes."""
    streams = dict.fromkeys(each.name for each in Prediction(cluster).last_copies(lost))
    return (f"streams that lose their only copy and come back empty: {', '.join(streams)}",) if streams else ()


def _can_rescue(node: Node) -> bool:
    version = node.server.value.version if isinstance(node.server, Seen) else ""
    match = re.match(r"(\d+)\.(\d+)", version)
    return match is not None and (int(match[1]), int(match[2])) >= _RESCUE_SINCE


def _may_come_back(
    cluster: Cluster, absent: list[str], lost: frozenset[str], alive: int, quorum: int
) -> Refusal | None:
    if alive >= quorum:
        return Refusal(f"{alive} servers are up, which is a majority. Wait for their election, or repair the routes")
    unknown = sorted(lost - set(absent))
    if unknown:
        return Refusal(f"--lost {', '.join(unknown)}: no node of that name is down. Correct the option")
    at_hand = sorted(
        node.name
        for node in cluster.nodes
        if not node.is_up and (isinstance(node.stream_directories, Seen) or isinstance(node.nats_config, Seen))
    )
    if at_hand:
        return Refusal(
            f"{', '.join(at_hand)} still {'has' if len(at_hand) == 1 else 'have'} files. Start it, because a majority "
            "could still come back"
        )
    open_ = [name for name in absent if name not in lost]
    if open_:
        return Refusal(
            f"a majority could still come back. Start {', '.join(absent)}. If a node and its storage are permanently "
            f"lost, use {' '.join(f'--lost {name}' for name in open_)}"
        )
    return None


async def _apply_rescue(step: Step, action_io: ActionIO) -> str:
    lost = step["lost"].split(",")
    servers = set(step["servers"].split(","))
    for name in lost:
        if await _answers(action_io, name):
            raise RepairRefused(f"{name} responds now, so a majority can come back")
    metas = await _metas(action_io)
    if set(metas) != servers:
        raise RepairRefused(
            f"the cluster changed since the plan: responses from {', '.join(sorted(metas)) or 'no server'}"
        )
    if any(meta.leader for meta in metas.values()):
        raise RepairRefused("the cluster changed since the plan: the meta group has a leader")
    # without a leader every server lists all peers, itself too
    ids = {each.name: each.peer for meta in metas.values() for each in meta.replicas}
    unforeseen = set(ids) - servers - set(lost)
    if unforeseen:
        raise RepairRefused(f"the cluster changed since the plan: {', '.join(sorted(unforeseen))} is also a peer")
    action_io.began({"peers": ids, "quorum_needed": {name: meta.quorum_needed for name, meta in metas.items()}})
    body = {"quorum_needed": int(step["quorum_needed"])}
    confirmed, errors = await client_of(action_io).change_all(_RESCUE, body, len(servers))
    if not confirmed:
        raise RepairFailed(f"no server applied the rescue: {'; '.join(errors) or 'no response'}")
    if not await until(lambda: _has_leader(action_io), SETTLE):
        raise RepairFailed(f"no meta leader was elected within {SETTLE:g} s")
    for name in (each for each in lost if each in ids):
        await _remove(action_io, name, ids[name])
    return f"the meta group has a leader again, and {', '.join(lost)} {'is' if len(lost) == 1 else 'are'} removed"


async def _has_leader(action_io: ActionIO) -> bool:
    return any(meta.leader for meta in (await _metas(action_io)).values())


async def _answers(action_io: ActionIO, name: str) -> bool:
    return name in await client_of(action_io).servers(_PING, object, enough=lambda found: name in found)


async def _metas(action_io: ActionIO) -> dict[str, Group]:
    """Ask every server for its view of the meta group, by server name."""
    found = await client_of(action_io).servers(_JSZ, Jsz)
    return {name: each.meta_cluster for name, each in found.items() if each and each.meta_cluster}


def _leader_of(metas: Mapping[str, Group]) -> Group:
    leaders = [meta for name, meta in metas.items() if meta.leader == name]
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
)
