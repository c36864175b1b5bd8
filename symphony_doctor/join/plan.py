"""The plan of a join: the current state, the files that change, the effect on the data, and the obstacles.

Planning changes nothing. Any uncertainty raises an error that names the missing information.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.changes.frame import Frame
from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.derivation.node_files import NodeFiles, PlannedNode, plan_nodes, read_nodes
from symphony_doctor.errors import InputError, UsageError
from symphony_doctor.jetstream.login import connect
from symphony_doctor.jetstream.server_reports import ServerState, StreamRecord, read_all_streams, read_state
from symphony_doctor.join.memory import NamedLoss, refilled, restart_losses, with_refills
from symphony_doctor.join.replicas import without_room
from symphony_doctor.join.site import find_endpoint, request_for, require_tested, with_own_data
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.quorum import quorum_of
from symphony_doctor.model.raft import name_of_peer, peer_id
from symphony_doctor.model.sizes import size_words
from symphony_doctor.safety.only_copies import lost_with
from symphony_doctor.safety.prediction import PossibleLoss, Prediction
from symphony_doctor.safety.room import NodeRoom, Room, StreamUse
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.request import Request

_FORGETS_NUMBERED: Final = re.compile(r"2\.10\.")
"""Versions that restore no message of a stream with first_seq: measured with 2.10.26, and not with 2.11.11."""


class JoinPlan(Struct, frozen=True):
    """The plan of a join: the nodes with their new files, the primary's streams, and the expected losses."""

    nodes: tuple[PlannedNode, ...]
    grows: bool = False
    state: ServerState | None = None
    streams: tuple[StreamRecord, ...] = ()
    held: Mapping[str, int] = field(default_factory=dict)
    """the number of streams on the disk of each joining node; they are kept but not used"""
    size: int = 0
    inherits: bool = False
    """the new nodes get the names of lost ones, and a copy of the primary's storage"""
    losses: tuple[NamedLoss, ...] = ()
    limited: Mapping[tuple[str, str], str] = field(default_factory=dict)
    """the streams without room for their replicas, each with the reason"""

    @property
    def is_complete(self) -> bool:
        """Tell whether there is nothing left to do."""
        wanted = replicas_wanted(len(self.nodes))
        return (
            self.grows
            and all(node.is_member and not any(node.changes()) for node in self.nodes)
            and all(each.config["num_replicas"] >= wanted for each in with_own_data(self.streams))
        )

    def difference(self, now: JoinPlan) -> str:
        """Return how a later plan differs in what the user has confirmed, or an empty string."""
        if (self.grows, self.inherits) != (now.grows, now.inherits):
            return f"{self.nodes[0].name} has {'a' if now.grows else 'no'} quorum now"
        for old, new in zip(self.nodes, now.nodes, strict=True):
            if (old.before.nats, old.before.symphony) != (new.before.nats, new.before.symphony):
                return f"the configuration of {old.name} was edited"
            if old.is_member != new.is_member:
                return f"{old.name} has {'joined' if new.is_member else 'left'} the cluster"
        shown = self.loss_texts
        return next((text for key, text in now.loss_texts.items() if key not in shown), "")

    @property
    def loss_texts(self) -> dict[tuple[str, str], str]:
        """Return the description of each loss, by account and name."""
        return {each.key: each.text for each in self.losses}


async def plan_join(
    shells: Sequence[NodeShell], addresses: Mapping[str, str], frame: Frame, replaced: Sequence[str] = ()
) -> JoinPlan:
    """Examine all nodes and plan the join. Raises ``UsageError`` or ``InputError`` for an obstacle.

    Afterwards the frame has the state of the primary's cluster.
    """
    files, access = await read_nodes(shells, addresses), frame.request
    if access.credentials is None:
        return JoinPlan(plan_nodes(files))
    state, leader, streams = await _primary(files[0], access, access.credentials, replaced)
    members = _members(files, state, leader, replaced)
    nodes = plan_nodes(files, members=members, former=frozenset(replaced))
    size, inherits = 0, False
    frame.request = request_for(access, [each for each in nodes if each.is_member])
    cluster = await frame.observe()
    streams = with_refills(streams, refilled(cluster))
    if state.leader:
        _must_be_healthy(cluster, replaced)
    else:
        await require_tested(nodes, access, state.version)
        inherits = state.is_clustered and bool(Prediction(cluster).assignments)
        if inherits:
            _must_replace_all(nodes[0].name, len(nodes) - 1, cluster, replaced)
            nodes = plan_nodes(files, inherited=replaced)
        elif replaced:
            raise UsageError(f"--replace: {nodes[0].name} is not in a cluster")
        else:
            await _must_be_adoptable(nodes[0], state, streams)
        size = await _must_have_space(nodes if inherits else nodes[:1], nodes[0].before.store)
    await _must_have_certificates(nodes)
    held = {node.name: await _held(node, streams, inherits=inherits) for node in nodes if not node.is_member}
    held = {name: count for name, count in held.items() if count}
    losses = [*_lost_with_nodes(cluster, replaced)]
    losses += [] if state.leader else restart_losses(streams, state, nodes[0].network.cluster_name)
    room = await _future_room(cluster, nodes, streams, state)
    limited = without_room(room, with_own_data(streams), replicas_wanted(len(nodes)))
    return JoinPlan(nodes, bool(state.leader), state, streams, held, size, inherits, tuple(losses), limited)


def _lost_with_nodes(cluster: Cluster, replaced: Sequence[str]) -> Iterator[NamedLoss]:
    """Yield the data that only the replaced nodes had. An unknown loss is confirmed by the node's name."""
    for each in lost_with(cluster, Operation.REMOVE, replaced) if replaced else ():
        if isinstance(each, PossibleLoss):
            yield NamedLoss(each.node, f"It is unknown whether {each.node} had the only copy of a stream or a consumer")
        else:
            yield NamedLoss(each.stream, f"Replacing {', '.join(replaced)} loses {each.words}", each.account)


async def _future_room(
    cluster: Cluster, nodes: Sequence[PlannedNode], streams: Sequence[StreamRecord], primary: ServerState
) -> Room:
    """Return the room of the cluster once all nodes run, before any stream gets replicas."""
    now, grows = Room.of_cluster(cluster), bool(primary.leader)
    names = {each.name for each in nodes if each.is_member}
    uses = [
        StreamUse.from_api(
            each.account,
            each.config,
            size=each.size,
            nodes=sorted(names.intersection(each.copies)) if grows else (nodes[0].name,),
            consumers=len(each.consumers),
        )
        for each in streams
    ]
    rooms = [each for each in now.nodes if grows and each.name in names]
    for node in nodes:
        if node.after.config is not None and not (grows and node.is_member):
            _, free = await node.shell.space(node.after.store)
            total = await node.shell.run("awk '/^MemTotal:/ {print $2}' /proc/meminfo || :", what="read its memory")
            memory = int(total) * 1024 if total.strip().isdigit() else None
            # the version of a new node is unknown until it runs
            holds, version = (uses, primary.version) if node.is_member else ([], "")
            rooms.append(
                NodeRoom.configured(
                    node.name, node.after.config, free_disk=free, system_memory=memory, version=version, holds=holds
                )
            )
    return Room.of(rooms, now.accounts.values(), uses)


async def _must_have_space(nodes: Sequence[PlannedNode], store: str) -> int:
    """Return the size of a store on the first node. Raises ``InputError`` if a node has no space for a copy."""
    size, free = await nodes[0].shell.space(f"{store}/jetstream")
    for node in nodes:
        if node is not nodes[0]:
            _, free = await node.shell.space(node.after.store)
        if size > free:
            raise InputError(
                f"{node.name}: a copy of {store} needs {size_words(size)}, but only {size_words(free)} are free"
            )
    return size


def _must_replace_all(primary: str, count: int, cluster: Cluster, replaced: Sequence[str]) -> None:
    """Raise ``UsageError`` unless the primary is the last of its cluster, and ``count`` nodes replace the others."""
    up = sorted(each.peer_name for each in cluster.nodes if each.is_up and each.peer_name != primary)
    if up:
        raise UsageError(
            f"{primary} is in a cluster without a quorum, but {', '.join(up)} is up as well. Start enough other nodes "
            "first"
        )
    lost = _lost_members(primary, cluster)
    if {*map(peer_id, replaced)} != lost.keys() or count != len(lost):
        names = [name or f"a node with the peer ID {peer}" for peer, name in lost.items()]
        options = " ".join(f"--replace {name or 'NAME'}" for name in lost.values())
        raise UsageError(
            f"{primary} is in a cluster without a quorum. Start {', '.join(names)} first. If their disks are lost, "
            f"specify {len(names)} new nodes and {options}. Each new node gets the name of an old one and a copy of "
            f"the data of {primary}"
        )


def _lost_members(primary: str, cluster: Cluster) -> dict[str, str]:
    """Return the names of the other members of the primary's cluster by peer id. An unknown name is empty."""
    stores = [each.store.value.meta for each in cluster.nodes if isinstance(each.store, Seen)]
    peers = {peer for each in stores if isinstance(each, Seen) for peer in each.value.peers}
    # after a restart, the primary knows the others only by their route addresses
    names = {peer_id(each.peer_name): each.peer_name for each in cluster.nodes if isinstance(each.server_name, Seen)}
    names |= {each.peer_id: each.name for each in quorum_of(cluster).removed if each.name != each.peer_id}
    found = {peer: names.get(peer) or name_of_peer(peer, (primary,)) or "" for peer in peers | names.keys()}
    return {peer: name for peer, name in sorted(found.items(), key=lambda each: each[1]) if name != primary}


async def _primary(
    files: NodeFiles, access: Request, login: Credentials, replaced: Sequence[str]
) -> tuple[ServerState, ServerState | None, tuple[StreamRecord, ...]]:
    """Query the primary's state, the meta leader's state and the streams. Raises ``InputError`` without a response."""
    found = await find_endpoint(files.client, access)
    if isinstance(found, Missing):
        raise InputError(f"{files.shell.name} does not respond: {found.why}. Start it first")
    endpoint, name = found[0], found[1].server_name
    try:
        async with connect([endpoint], login, access.seconds) as system:
            state = await read_state(system, name)
            if state is None:
                raise InputError(f"{name} does not report its state. Use system-account credentials for --creds")
            leader = await read_state(system, state.leader) if state.leader else None
            if leader is not None:
                # a leader reports a killed peer as current for some seconds
                dead = [each for each in leader.peers if each in replaced and await read_state(system, each) is None]
                leader = replace(leader, peers=tuple(each for each in leader.peers if each not in dead))
            if leader is not None and len(leader.peers) < leader.size // 2:
                # a leader notices only after a while that it has lost the quorum
                state, leader = replace(state, leader=""), None
            holders = (leader.name, *leader.peers) if leader is not None else (name,)
            return state, leader, await read_all_streams(system, holders)
    except RepairRefused as error:
        raise InputError(f"{name}: {error}") from None


def _members(
    files: Sequence[NodeFiles], state: ServerState, leader: ServerState | None, replaced: Sequence[str]
) -> frozenset[str]:
    """Return the servers of the primary's cluster. Raises ``UsageError`` unless all are specified and running."""
    if leader is None:
        return frozenset()
    current = {leader.name, *leader.peers}
    for name in replaced:
        if name in current:
            raise UsageError(f"{name} is up. Stop it first, because --replace only removes a node that is down")
        if leader.size == len(current):
            raise UsageError(f"cannot replace {name}: no node of the cluster is down")
    missing = current - {each.server_name for each in files}
    if missing:
        raise UsageError(
            f"{state.name} is in a cluster with {', '.join(sorted(missing))}. Add the directories of all its nodes, "
            "or use --ssh: their routes change too"
        )
    if leader.size > len(current) + len(replaced):
        raise UsageError(
            f"{leader.size - len(current)} of {leader.size} nodes of the cluster are down. Start them first, or "
            "replace one with --replace NAME"
        )
    return frozenset(current)


async def _must_have_certificates(nodes: Sequence[PlannedNode]) -> None:
    """Raise ``InputError`` if a certificate that nats.config names is not on its node."""
    for node in nodes:
        for each in node.after.config.certificate_files if node.after.config and not node.is_member else ():
            path = node.shell.data_path(each.path)
            if not await node.shell.exists(path):
                raise InputError(f"{node.name}: {path} does not exist. Install a certificate for this node first")


def _must_be_healthy(cluster: Cluster, replaced: Sequence[str]) -> None:
    """Raise ``InputError`` if a restart, or the removal of the ``replaced`` nodes, would lose streams."""
    prediction = Prediction(cluster)
    for name, streams in prediction.unassigned.items():
        raise InputError(
            f"{name} has {len(streams)} streams that its cluster does not know. Its next restart deletes them. "
            "`symphony-doctor run` shows how to keep them (DL001)"
        )
    for lost in prediction.forecast(Operation.REMOVE, replaced).risks:
        # a possible loss only needs a confirmation, because an encrypted store can never exclude it
        if not isinstance(lost, PossibleLoss):
            raise InputError(
                f"{lost.node} has the only copy of {len(lost.streams)} streams. Start it again and add replicas before "
                "it is replaced"
            )


async def _must_be_adoptable(primary: PlannedNode, state: ServerState, streams: Sequence[StreamRecord]) -> None:
    """Raise ``InputError`` unless a new cluster can take over every stream of the primary."""
    numbered = [each.name for each in streams if each.is_file and each.config.get("first_seq", 0) > 1 and each.messages]
    if numbered and _FORGETS_NUMBERED.match(state.version):
        raise InputError(
            f"NATS {state.version} loses the messages of stream {numbered[0]} at any restart, due to "
            "first_seq. Back the stream up, and upgrade first"
        )
    stored = await on_disk(primary)
    if gone := [each.name for each in streams if each.is_file and each.key not in stored]:
        raise InputError(
            f"{primary.name} serves {len(gone)} streams that are not in {primary.before.store}, such as {gone[0]}. A "
            "restart loses them. `symphony-doctor run` shows how to keep them"
        )
    unknown = sorted(stored - {each.key for each in streams})
    accounts = {name.removesuffix(".jwt") for name in await primary.shell.names(primary.before.accounts)}
    unserved = [key for key in unknown if key[0] in accounts]
    if unserved:
        raise InputError(
            f"{primary.name} has {len(unserved)} streams on its disk that its server does not serve, such as "
            f"{unserved[0][1]}. Check its log first: they would not be in the cluster"
        )


async def on_disk(node: PlannedNode) -> set[tuple[str, str]]:
    """Return account and name of each stream in the store of a node."""
    script = 'cd -- "$1/jetstream" 2>/dev/null || exit 0; for d in */streams/*/; do [ -d "$d" ] && echo "$d"; done; :'
    output = await node.shell.run(script, node.before.store, what=f"list {node.before.store}")
    parts = (line.rstrip("/").partition("/streams/") for line in output.decode("utf-8", "replace").splitlines())
    return {(account, name) for account, _, name in parts}


async def _held(node: PlannedNode, streams: Iterable[StreamRecord], *, inherits: bool) -> int:
    """Count the streams on the disk of a joining node. Raises ``InputError`` for data of the primary's identity.

    A node that ``inherits`` the name of a lost one must not have any data of the cluster.
    """
    held = await on_disk(node)
    known = {each.key for each in streams}
    accounts = {each.account for each in streams}
    own = [key for key in held if key[0] in accounts]
    if inherits and own:
        raise InputError(
            f"{node.name}: {node.before.store} has {len(own)} streams of this cluster, so its disk is not lost. Start "
            "this node, or move the directory away if it is not needed"
        )
    unique = [key for key in own if key not in known]
    if unique:
        raise InputError(
            f"{node.name}: {node.before.store} has {len(unique)} streams that the primary does not have, such as "
            f"{unique[0][1]}. Move the directory away if they are not needed, or choose the other node as the primary"
        )
    return len(held)
