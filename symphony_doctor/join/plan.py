"""The plan of a join: the current state, the files that change, the effect on the data, and the obstacles.

Planning changes nothing. Any uncertainty raises an error that names the missing information.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.changes.session import ChangeSession
from symphony_doctor.changes.system_key import seed_holder
from symphony_doctor.derivation.node_files import NodeFiles, PlannedNode, plan_nodes, read_nodes
from symphony_doctor.derivation.route_hosts import resolve
from symphony_doctor.errors import InputError, UsageError
from symphony_doctor.jetstream.login import Endpoint, connect
from symphony_doctor.jetstream.server_reports import ServerState, StreamRecord, read_all_streams, read_state
from symphony_doctor.join.certificates import certificate_copies
from symphony_doctor.join.context import find_endpoint, request_for, require_tested, with_own_data
from symphony_doctor.join.copies import free_beside_copy, require_room
from symphony_doctor.join.directories import require_usable_directories
from symphony_doctor.join.fence import fenced
from symphony_doctor.join.memory import NamedLoss, refilled, restart_losses, with_refills
from symphony_doctor.join.replacement import (
    Replacement,
    plan_replacement,
    require_lost,
    require_quorum_nodes,
    state_from_files,
    stream_keys,
)
from symphony_doctor.join.replicas import without_room
from symphony_doctor.join.stored_streams import orphan_warning, require_all_served, stored_streams
from symphony_doctor.join.torn_members import require_nothing_newer, torn_among
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.server import Greeting
from symphony_doctor.model.server_versions import PURGES_AT_FIRST_SEQ
from symphony_doctor.operations.files import FileCopy
from symphony_doctor.operations.shell import NodeShell
from symphony_doctor.safety.prediction import Prediction
from symphony_doctor.safety.room import NodeRoom, Room, StreamUse
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.request import Request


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
    replacement: Replacement | None = None
    warning: str = ""
    """names the streams of an existing cluster that the join cannot reach"""
    tls_files: Mapping[str, Sequence[FileCopy]] = field(default_factory=dict)
    """the TLS files that each node gets"""

    @property
    def accounts(self) -> set[str]:
        """Return the accounts in which the join works."""
        known = self.replacement.accounts if self.replacement else ()
        return {*known, *(stream.account for stream in with_own_data(self.streams))}

    @property
    def is_complete(self) -> bool:
        """Tell whether there is nothing left to do."""
        wanted = replicas_wanted(len(self.nodes))
        return (
            self.grows
            and not (self.replacement and (self.replacement.removed or self.replacement.key_node))
            and all(node.is_member and not any(node.changes()) for node in self.nodes)
            and all(stream.config["num_replicas"] >= wanted for stream in with_own_data(self.streams))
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
        return {loss.key: loss.text for loss in self.losses}


async def plan_join(
    shells: Sequence[NodeShell],
    addresses: Mapping[str, str],
    session: ChangeSession,
    replaced: Sequence[str] = (),
    mark: str = "",
) -> JoinPlan:
    """Examine all nodes and plan the join. Raises ``UsageError`` or ``InputError`` for an obstacle.

    Only a replacement is planned in full without the system account. Afterwards the session has the state of the
    primary's cluster.
    """
    files = await read_nodes(shells, addresses)
    torn = await torn_among(files[1:], replaced)
    access = session.request
    needs_key = access.credentials is None
    if access.credentials is not None:
        state, leader, streams = await _primary(files[0], access, access.credentials, replaced, torn)
    elif replaced:
        state = await _primary_from_files(files, session)
        streams = ()
        leader = state if state.leader else None
    else:
        return JoinPlan(plan_nodes(files, members=await _stored_members(files)))
    members = frozenset((leader.name, *leader.peers)) if leader is not None else frozenset[str]()
    nodes = plan_nodes(files, members=members, former=frozenset(replaced))
    size = 0
    inherits = False
    session.read_from(
        replace(request_for(access, [node for node in nodes if node.is_member]), reads_meta_log=bool(replaced))
    )
    cluster = await session.observe()
    streams = with_refills(streams, refilled(cluster))
    if leader is not None:
        require_lost(cluster, files, members, replaced)
        _must_have_all_members(files, leader, replaced)
        _must_be_healthy(cluster)
    else:
        await require_tested(nodes, access, state.version)
        inherits = state.is_clustered and (needs_key or bool(Prediction(cluster).assignments))
        if inherits:
            require_quorum_nodes(nodes[0].name, cluster, len(nodes) - 1, replaced, torn)
            nodes = fenced(plan_nodes(files, inherited=replaced), mark)
        elif replaced:
            raise UsageError(f"--replace: {nodes[0].name} is not in a cluster")
        else:
            await _must_be_adoptable(nodes[0], state, streams)
        size = await require_room(nodes if inherits else nodes[:1], streams, state.version)
    tls_files = {node.name: await certificate_copies(node, nodes) for node in nodes}
    await require_usable_directories(nodes)
    known = {stream.key for stream in streams} | {*(stream_keys(cluster) if replaced else ())}
    held = {node.name: await _held(node, files[0], known, replaced, torn) for node in nodes if not node.is_member}
    held = {name: count for name, count in held.items() if count}
    replacement = None
    losses = list[NamedLoss]()
    if replaced:
        await _must_resolve_routes(nodes)
        replacement, losses = plan_replacement(cluster, nodes, replaced, inherits=inherits, needs_key=needs_key)
    if needs_key:
        _must_have_operator_seed(session)
    losses += [] if state.leader else restart_losses(streams, state, nodes[0].network.cluster_name)
    room = await _future_room(cluster, nodes, streams, state, size)
    limited = without_room(room, with_own_data(streams), replicas_wanted(len(nodes)))
    warning = await orphan_warning([node for node in nodes if node.is_member])
    return JoinPlan(
        nodes, bool(state.leader), state, streams, held, size, inherits, tuple(losses), limited, replacement, warning,
        tls_files,
    )  # fmt: skip


async def _stored_members(files: Sequence[NodeFiles]) -> frozenset[str]:
    """Return the servers that are in the primary's cluster by their files, and have streams. They keep their stores."""
    configured = [node for node in files if files[0].hosts_in_routes and node.is_in_cluster_of(files[0])]
    return frozenset([node.server_name for node in configured if node.server_name and await stored_streams(node)])


async def _primary_from_files(files: Sequence[NodeFiles], session: ChangeSession) -> ServerState:
    """Return the state of the primary without the system account. Raises ``InputError`` if it is down."""
    _, greeting = await _endpoint(files[0], session.request)
    configured = [files[0], *(node for node in files[1:] if node.is_in_cluster_of(files[0]))]
    places = tuple(replace(node.shell.place, name=None) for node in configured)
    request = replace(session.request, directories=places, servers=(), read_logs=False)
    return state_from_files(await session.at(request).observe(), greeting)


async def _endpoint(files: NodeFiles, access: Request) -> tuple[Endpoint, Greeting]:
    found = await find_endpoint(files.client, access)
    if isinstance(found, Missing):
        raise InputError(f"{files.shell.name} does not respond: {found.why}. Start it first")
    return found


def _must_have_operator_seed(session: ChangeSession) -> None:
    try:
        seed_holder(session.access, session.cluster)
    except RepairRefused as error:
        raise UsageError(f"cannot read and compare all streams: {error}") from None


async def _must_resolve_routes(nodes: Sequence[PlannedNode]) -> None:
    """Raise ``InputError`` if a new node does not know a host in its routes."""
    for node in nodes:
        resolved = {} if node.is_member else await resolve(node.shell, node.after.hosts_in_routes)
        for host, addresses in resolved.items():
            if not addresses and ":" not in host:
                raise InputError(f"{node.shell.name} cannot resolve {host}. Add that name to its DNS or its /etc/hosts")


async def _future_room(
    cluster: Cluster,
    nodes: Sequence[PlannedNode],
    streams: Sequence[StreamRecord],
    primary: ServerState,
    copy_bytes: int,
) -> Room:
    """Return the room of the cluster once all nodes run, before any stream gets replicas."""
    now = Room.of_cluster(cluster)
    grows = bool(primary.leader)
    names = {node.name for node in nodes if node.is_member}
    uses = [
        StreamUse.from_api(
            stream.account,
            stream.config,
            size=stream.size,
            nodes=sorted(names.intersection(stream.copies)) if grows else (nodes[0].name,),
            consumers=len(stream.consumers),
        )
        for stream in streams
    ]
    rooms = [room for room in now.nodes if grows and room.name in names]
    for node in nodes:
        if node.after.config is not None and not (grows and node.is_member):
            free = await free_beside_copy(node, nodes[0], copy_bytes)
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


async def _primary(
    files: NodeFiles, access: Request, login: Credentials, replaced: Sequence[str], torn: Collection[str]
) -> tuple[ServerState, ServerState | None, tuple[StreamRecord, ...]]:
    """Query the primary's state, the meta leader's state and the streams. Raises ``InputError`` without a response."""
    endpoint, greeting = await _endpoint(files, access)
    name = greeting.server_name
    try:
        async with connect([endpoint], login, access.seconds) as system:
            state = await read_state(system, name)
            if state is None:
                raise InputError(f"{name} does not report its state. Use system-account credentials for --creds")
            leader = await read_state(system, state.leader) if state.leader else None
            if leader is not None:
                # a leader reports a killed peer as current for some seconds
                dead = [peer for peer in leader.peers if peer in replaced and await read_state(system, peer) is None]
                leader = replace(leader, peers=tuple(peer for peer in leader.peers if peer not in dead))
            if leader is not None and len({leader.name, *leader.peers}.difference(torn)) <= leader.size // 2:
                # a leader notices only after a while that it has lost the quorum
                state = replace(state, leader="")
                leader = None
            holders = (leader.name, *leader.peers) if leader is not None else (name,)
            return state, leader, await read_all_streams(system, holders)
    except RepairRefused as error:
        raise InputError(f"{name}: {error}") from None


def _must_have_all_members(files: Sequence[NodeFiles], leader: ServerState, replaced: Sequence[str]) -> None:
    """Raise ``UsageError`` unless each server of the primary's cluster is specified and running, or is replaced."""
    current = {leader.name, *leader.peers}
    missing = current - {node.server_name for node in files}
    if missing:
        raise UsageError(
            f"{files[0].server_name} is in a cluster with {', '.join(sorted(missing))}. Add the directories of all its "
            "nodes: their routes change too. --ssh finds those that SSH reaches"
        )
    if (down := leader.size - len({*current, *replaced})) > 0:
        raise UsageError(
            f"{down} {'more ' if replaced else ''}of the {leader.size} nodes of the cluster "
            f"{'is' if down == 1 else 'are'} down. Start each, or add --replace NAME if its machine is lost"
        )


def _must_be_healthy(cluster: Cluster) -> None:
    """Raise ``InputError`` if a restart would lose streams."""
    for name, streams in Prediction(cluster).unassigned.items():
        raise InputError(
            f"{name} has {len(streams)} streams that its cluster does not know. Its next restart deletes them. "
            f"{doctor_command('run')} shows how to keep them (DL001)"
        )


async def _must_be_adoptable(primary: PlannedNode, state: ServerState, streams: Sequence[StreamRecord]) -> None:
    """Raise ``InputError`` unless a new cluster can take over every stream of the primary."""
    numbered = [
        stream.name
        for stream in streams
        if stream.is_file and stream.config.get("first_seq", 0) > 1 and stream.messages
    ]
    if numbered and state.version in PURGES_AT_FIRST_SEQ:
        raise InputError(
            f"NATS {state.version} loses the messages of stream {numbered[0]} at any restart, due to "
            "first_seq. Back the stream up, and upgrade first"
        )
    await require_all_served(primary, streams)


async def _held(
    node: PlannedNode,
    primary: NodeFiles,
    known: Collection[tuple[str, str]],
    replaced: Sequence[str],
    torn: Collection[str],
) -> int:
    """Count the streams on the disk of a joining node. Raises ``InputError`` for data of the primary's identity.

    ``known`` are the streams of the cluster. A node with the name of a ``replaced`` one must not have any of its data,
    unless it is ``torn`` and the primary has all that data too.
    """
    held = await stored_streams(node.before)
    accounts = {account for account, _ in known}
    own = [key for key in held if key[0] in accounts]
    if node.name in torn:
        await require_nothing_newer(node.before, primary)
    elif node.name in replaced and own:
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
