"""The plan of a join: the current state, the files that change, the effect on the data, and the refusals.

Planning changes nothing. Any uncertainty raises an error that names the missing information.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.changes.derivation.node_files import NodeConfiguration, PlannedNode, plan_nodes, read_nodes
from symphony_doctor.changes.derivation.route_hosts import resolve
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.login import LoginEndpoint, connect
from symphony_doctor.changes.jetstream.server_reports import ServerState, StreamRecord, read_all_streams, read_state
from symphony_doctor.changes.join.certificates import certificate_copies
from symphony_doctor.changes.join.context import find_endpoint, request_for, require_tested, with_own_data
from symphony_doctor.changes.join.copies import free_beside_copy, require_room
from symphony_doctor.changes.join.directories import require_usable_directories
from symphony_doctor.changes.join.fence import with_new_route_password
from symphony_doctor.changes.join.memory import NamedLoss, refillable_mirrors, restart_losses, with_refills
from symphony_doctor.changes.join.replacement import (
    Replacement,
    plan_replacement,
    require_lost,
    require_quorum_nodes,
    state_from_files,
    stream_keys,
)
from symphony_doctor.changes.join.replicas import without_room
from symphony_doctor.changes.join.stored_streams import orphan_warning, require_all_served, stored_streams
from symphony_doctor.changes.join.torn_members import require_nothing_newer, torn_among
from symphony_doctor.changes.nodes.files import FileCopy
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.changes.session.system_key import node_with_operator_seed
from symphony_doctor.common.errors import InputError, UsageError
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.server import Greeting
from symphony_doctor.model.server_versions import PURGES_AT_FIRST_SEQ
from symphony_doctor.safety.prediction import Prediction
from symphony_doctor.safety.room import NodeRoom, Room, StreamUse
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.request import Request


class JoinPlan(Struct, frozen=True):
    """The plan of a join: the nodes with their new files, the primary's streams, and the expected losses."""

    nodes: tuple[PlannedNode, ...]
    grows: bool = False
    """the primary is in a cluster with a quorum, which the join extends"""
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
        accounts_on_disk = self.replacement.accounts if self.replacement else ()
        return {*accounts_on_disk, *(stream.account for stream in with_own_data(self.streams))}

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
        """Return the first way in which the later plan ``now`` differs from what the user has confirmed in this one.

        That is the primary's quorum, a node's configuration or membership, or a new loss. Return an empty string if the
        confirmation still holds.
        """
        # The kind of join must stay. ``grows``: the primary's cluster has a quorum, and gets more nodes. ``inherits``:
        # it has none, and the new nodes get the names of lost ones and a copy of the primary's store
        if (self.grows, self.inherits) != (now.grows, now.inherits):
            article = "a" if now.grows else "no"
            return f"{self.nodes[0].name} has {article} quorum now"
        for old, new in zip(self.nodes, now.nodes, strict=True):
            if node_change := _describe_node_change(old, new):
                return node_change
        confirmed_losses = self.loss_texts
        new_losses = (text for key, text in now.loss_texts.items() if key not in confirmed_losses)
        return next(new_losses, "")

    @property
    def loss_texts(self) -> dict[tuple[str, str], str]:
        """Return the description of each loss, by account and name."""
        return {loss.key: loss.text for loss in self.losses}


def _describe_node_change(old: PlannedNode, new: PlannedNode) -> str:
    """Say how a node's present files or its membership have changed between two plans; empty if they have not."""
    if (old.before.nats, old.before.symphony) != (new.before.nats, new.before.symphony):
        return f"the configuration of {old.name} was edited"
    if old.is_member != new.is_member:
        verb = "joined" if new.is_member else "left"
        return f"{old.name} has {verb} the cluster"
    return ""


class _JoinSurvey(Struct, frozen=True):
    """What was read about the nodes of a join and about the primary's cluster, before the kind of join is decided."""

    files: Sequence[NodeConfiguration]
    """the present configuration of each node; the primary is the first"""
    replaced: Sequence[str]
    """the names of the lost servers"""
    torn: Collection[str]
    """the replaced servers that are among the new nodes, and have streams but no Raft state"""
    access: Request
    primary: ServerState
    members: frozenset[str]
    """the meta leader and its peers; empty unless the primary is in a cluster with a quorum"""
    cluster: Cluster
    streams: tuple[StreamRecord, ...]

    @property
    def needs_key(self) -> bool:
        """Tell whether the join must make its own signing key, since no system-account credentials were given."""
        return self.access.credentials is None


class _JoinLayout(Struct, frozen=True):
    """The nodes of a join with their new files, and the copies of the primary's store that the join makes."""

    nodes: tuple[PlannedNode, ...]
    store_bytes: int = 0
    """the size of one copy; 0 if none is made"""
    new_nodes_get_store: bool = False


async def plan_join(
    shells: Sequence[NodeShell],
    addresses: Mapping[str, str],
    session: ChangeSession,
    replaced: Sequence[str] = (),
    mark: str = "",
) -> JoinPlan:
    """Examine all nodes and plan the join. Raises ``UsageError`` or ``InputError`` to refuse it.

    The first of the ``shells`` is the primary, whose data the cluster gets. ``replaced`` names lost servers, and
    ``mark`` is the ID of the join. There are three kinds of join: a cluster with a quorum gets more nodes, the last
    node of a cluster is copied to the nodes that replace the others, or a single instance becomes a cluster.

    Without the system account, only a replacement is planned in full; any other plan has just the new files.
    Afterwards the session has the state of the primary's cluster.
    """
    files = await read_nodes(shells, addresses)
    # the replaced servers that are among the new nodes, and have streams but no Raft state
    torn = await torn_among(files[1:], replaced)
    access = session.request
    if access.credentials is not None:
        state, leader, streams = await _query_primary(files[0], access, access.credentials, replaced, torn)
    elif replaced:
        state = await _primary_from_files(files, session)
        streams = ()
        leader = state if state.leader else None
    else:
        return JoinPlan(plan_nodes(files, members=await _stored_members(files)))

    members = frozenset((leader.name, *leader.peers)) if leader is not None else frozenset[str]()
    nodes = plan_nodes(files, members=members, former=frozenset(replaced))
    cluster = await _observe_members(session, nodes, access, reads_meta_log=bool(replaced))
    # flag the mirrors in memory that their origins fill again, so that they do not count as data to keep
    streams = with_refills(streams, refillable_mirrors(cluster))
    survey = _JoinSurvey(files, replaced, torn, access, state, members, cluster, streams)

    if leader is not None:
        _require_extensible_cluster(survey, leader)
        layout = _JoinLayout(nodes)
    else:
        layout = await _lay_out_without_quorum(survey, nodes, mark)
    return await _complete_plan(survey, layout, session)


def _require_extensible_cluster(survey: _JoinSurvey, leader: ServerState) -> None:
    """Refuse to add nodes to a cluster with a quorum, unless its members can safely get new routes.

    The replaced peers must be down, all other peers must be listed and up, and no node may have a stream that the meta
    group does not know, because a restart would delete that stream.
    """
    require_lost(survey.cluster, survey.files, survey.members, survey.replaced)
    _require_all_members(survey.files, leader, survey.replaced)
    _require_all_assigned(survey.cluster)


async def _lay_out_without_quorum(survey: _JoinSurvey, nodes: tuple[PlannedNode, ...], join_id: str) -> _JoinLayout:
    """Decide which nodes get a copy of the store of a primary that has no meta leader, or refuse the join.

    The primary is either the last node of a cluster, or a single instance. In the first case, the new nodes take the
    names of the lost ones and get a copy of its store. In both cases, the primary needs room for a backup of its store.
    """
    primary = survey.primary
    # refuse a NATS version with which the doctor was not tested
    await require_tested(nodes, survey.access, primary.version)
    if _is_last_node_of_cluster(survey):
        require_quorum_nodes(nodes[0].name, survey.cluster, len(nodes) - 1, survey.replaced, survey.torn)
        # the new nodes take the names of the lost ones, so a new route password keeps the lost machines out
        renamed_nodes = with_new_route_password(plan_nodes(survey.files, inherited=survey.replaced), join_id)
        store_bytes = await require_room(renamed_nodes, survey.streams, primary.version)
        return _JoinLayout(renamed_nodes, store_bytes, new_nodes_get_store=True)

    if survey.replaced:
        raise UsageError(f"--replace: {nodes[0].name} is not in a cluster")
    await _require_adoptable(nodes[0], primary, survey.streams)
    store_bytes = await require_room(nodes[:1], survey.streams, primary.version)
    return _JoinLayout(nodes, store_bytes)


def _is_last_node_of_cluster(survey: _JoinSurvey) -> bool:
    """Tell whether a primary without a quorum has stream assignments of a meta group, which the new nodes need too.

    Without the system account, this is assumed for every primary that runs in cluster mode.
    """
    return survey.primary.is_clustered and (survey.needs_key or bool(Prediction(survey.cluster).assignments))


async def _complete_plan(survey: _JoinSurvey, layout: _JoinLayout, session: ChangeSession) -> JoinPlan:
    """Return the plan of a join whose nodes are laid out, after the checks that all kinds of join have in common.

    The plan also says what the join costs: the streams on the new nodes that are moved aside, the data that is lost,
    and the streams that get too few replicas. Raises ``UsageError`` or ``InputError`` to refuse the join.
    """
    nodes = layout.nodes
    primary = survey.primary
    # the certificate files that each node must get from the members
    tls_files = {node.name: await certificate_copies(node, nodes) for node in nodes}
    await require_usable_directories(nodes)
    unused_stream_counts = await _unused_stream_counts(
        nodes, survey.files[0], _known_stream_keys(survey), survey.replaced, survey.torn
    )

    replacement = None
    losses = list[NamedLoss]()
    if survey.replaced:
        await _require_resolvable_routes(nodes)
        replacement, losses = plan_replacement(
            survey.cluster, nodes, survey.replaced, inherits=layout.new_nodes_get_store, needs_key=survey.needs_key
        )
    if survey.needs_key:
        # the join must read and compare all streams, which without credentials needs the operator's seed
        _require_operator_seed(session)
    has_quorum = bool(primary.leader)
    if not has_quorum:
        # only a cluster with a quorum keeps serving; any other primary restarts
        losses += restart_losses(survey.streams, primary, nodes[0].network.cluster_name)
    # find the streams for whose additional replicas the joined cluster will lack storage
    room = await _future_room(survey.cluster, nodes, survey.streams, primary, layout.store_bytes)
    streams_without_room = without_room(room, with_own_data(survey.streams), replicas_wanted(len(nodes)))

    return JoinPlan(
        nodes=nodes,
        grows=has_quorum,
        state=primary,
        streams=survey.streams,
        held=unused_stream_counts,
        size=layout.store_bytes,
        inherits=layout.new_nodes_get_store,
        losses=tuple(losses),
        limited=streams_without_room,
        replacement=replacement,
        warning=await orphan_warning([node for node in nodes if node.is_member]),
        tls_files=tls_files,
    )


def _known_stream_keys(survey: _JoinSurvey) -> set[tuple[str, str]]:
    """Return the account and the name of each stream of the primary's cluster.

    No server reports a stream that only replaced nodes had, but the files of the running nodes still show it.
    """
    keys_on_disk = stream_keys(survey.cluster) if survey.replaced else ()
    return {stream.key for stream in survey.streams}.union(keys_on_disk)


async def _observe_members(
    session: ChangeSession, nodes: Sequence[PlannedNode], access: Request, *, reads_meta_log: bool
) -> Cluster:
    """Point the session at those ``nodes`` that are in the primary's cluster, and read their state."""
    request = request_for(access, [node for node in nodes if node.is_member])
    session.read_from(replace(request, reads_meta_log=reads_meta_log))
    return await session.observe()


async def _stored_members(files: Sequence[NodeConfiguration]) -> frozenset[str]:
    """Return the servers that are in the primary's cluster by their files, and have streams. They keep their stores."""
    configured = [node for node in files if files[0].hosts_in_routes and node.is_in_cluster_of(files[0])]
    return frozenset([node.server_name for node in configured if node.server_name and await stored_streams(node)])


async def _primary_from_files(files: Sequence[NodeConfiguration], session: ChangeSession) -> ServerState:
    """Return the state of the primary without the system account. Raises ``InputError`` if it is down."""
    _, greeting = await _endpoint(files[0], session.request)
    configured = [files[0], *(node for node in files[1:] if node.is_in_cluster_of(files[0]))]
    places = tuple(replace(node.shell.place, name=None) for node in configured)
    request = replace(session.request, directories=places, servers=(), read_logs=False)
    return state_from_files(await session.at(request).observe(), greeting)


async def _endpoint(files: NodeConfiguration, access: Request) -> tuple[LoginEndpoint, Greeting]:
    endpoint = await find_endpoint(files.client, access)
    if isinstance(endpoint, Missing):
        raise InputError(f"{files.shell.name} does not respond: {endpoint.why}. Start it first")
    return endpoint


def _require_operator_seed(session: ChangeSession) -> None:
    try:
        node_with_operator_seed(session.access, session.cluster)
    except RepairRefused as error:
        raise UsageError(f"cannot read and compare all streams: {error}") from None


async def _require_resolvable_routes(nodes: Sequence[PlannedNode]) -> None:
    """Raise ``InputError`` if a new node does not know a host in its routes."""
    for node in nodes:
        resolved = {} if node.is_member else await resolve(node.shell, node.after.hosts_in_routes)
        for host, addresses in resolved.items():
            is_ipv6_address = ":" in host
            if not addresses and not is_ipv6_address:
                raise InputError(f"{node.shell.name} cannot resolve {host}. Add that name to its DNS or its /etc/hosts")


async def _future_room(
    cluster: Cluster,
    nodes: Sequence[PlannedNode],
    streams: Sequence[StreamRecord],
    primary: ServerState,
    copy_bytes: int,
) -> Room:
    """Return the storage limits and use that the cluster will have once all nodes run, before streams get replicas.

    The members of a cluster with a quorum keep running, so their present figures apply. Those of all other nodes follow
    from their planned nats.config, their memory, and their disk after the primary's backup of ``copy_bytes``.
    """
    current_room = Room.of_cluster(cluster)
    has_quorum = bool(primary.leader)
    primary_node = nodes[0]
    uses = _stream_uses(streams, nodes, has_quorum=has_quorum)

    node_rooms = _present_rooms_of_members(current_room, nodes) if has_quorum else []
    for node in _nodes_that_start_anew(nodes, has_quorum=has_quorum):
        if node.after.config is None:
            continue
        free_bytes = await free_beside_copy(node, primary_node, copy_bytes)
        memory_bytes = await _system_memory(node.shell)
        node_uses = uses if node.is_member else []
        # the version of a new node is unknown until it runs
        version = primary.version if node.is_member else ""
        node_room = NodeRoom.configured(
            node.name,
            node.after.config,
            free_disk=free_bytes,
            system_memory=memory_bytes,
            version=version,
            holds=node_uses,
        )
        node_rooms.append(node_room)
    return Room.of(node_rooms, current_room.accounts.values(), uses)


def _present_rooms_of_members(room: Room, nodes: Sequence[PlannedNode]) -> list[NodeRoom]:
    """Return the present storage limits and use of those ``nodes`` that are in the primary's cluster already."""
    member_names = {node.name for node in nodes if node.is_member}
    return [node_room for node_room in room.nodes if node_room.name in member_names]


def _nodes_that_start_anew(nodes: Sequence[PlannedNode], *, has_quorum: bool) -> list[PlannedNode]:
    """Return the nodes that a join starts with new files: all except the members of a cluster with a quorum."""
    return [node for node in nodes if not (has_quorum and node.is_member)]


def _stream_uses(streams: Sequence[StreamRecord], nodes: Sequence[PlannedNode], *, has_quorum: bool) -> list[StreamUse]:
    """Return how much storage each stream uses, and on which nodes, before a join gives it more replicas.

    In a cluster with a quorum, a stream stays on the members that have it. Otherwise it is only on the primary, which
    is the first of the ``nodes``.
    """
    member_names = {node.name for node in nodes if node.is_member}
    uses = []
    for stream in streams:
        replica_nodes = sorted(member_names.intersection(stream.copies)) if has_quorum else [nodes[0].name]
        use = StreamUse.from_api(
            stream.account, stream.config, size=stream.size, nodes=replica_nodes, consumers=len(stream.consumers)
        )
        uses.append(use)
    return uses


async def _system_memory(shell: NodeShell) -> int | None:
    """Return the memory of a node's machine in bytes; ``None`` if it is unknown."""
    kibibytes = await shell.run("awk '/^MemTotal:/ {print $2}' /proc/meminfo || :", what="read its memory")
    return int(kibibytes) * 1024 if kibibytes.strip().isdigit() else None


async def _query_primary(
    files: NodeConfiguration, access: Request, login: Credentials, replaced: Sequence[str], torn: Collection[str]
) -> tuple[ServerState, ServerState | None, tuple[StreamRecord, ...]]:
    """Query and return the primary's state, the meta leader's state or ``None``, and the streams of the cluster.

    A leader without a quorum counts as no leader. Two kinds of peers do not count for that quorum: ``replaced`` ones
    that do not respond, and ``torn`` ones, which have no Raft state. Raises ``InputError`` if the primary does not
    respond.
    """
    endpoint, greeting = await _endpoint(files, access)
    name = greeting.server_name
    try:
        async with connect([endpoint], login, access.seconds) as system:
            state = await read_state(system, name)
            if state is None:
                raise InputError(f"{name} does not report its state. Use system-account credentials for --creds")
            leader = await read_state(system, state.leader) if state.leader else None
            if leader is not None:
                leader = await _without_dead_peers(system, leader, replaced)
                if not _has_quorum(leader, torn):
                    state = replace(state, leader="")
                    leader = None
            servers = (leader.name, *leader.peers) if leader is not None else (name,)
            return state, leader, await read_all_streams(system, servers)
    except RepairRefused as error:
        raise InputError(f"{name}: {error}") from None


async def _without_dead_peers(system: JetStreamClient, leader: ServerState, replaced: Sequence[str]) -> ServerState:
    """Return the meta leader's state without those of the ``replaced`` peers that do not respond.

    After a peer is killed, the leader still reports it as current for some seconds.
    """
    dead = [peer for peer in leader.peers if peer in replaced and await read_state(system, peer) is None]
    return replace(leader, peers=tuple(peer for peer in leader.peers if peer not in dead))


def _has_quorum(leader: ServerState, torn: Collection[str]) -> bool:
    """Tell whether the meta leader and its current peers are a majority of the meta group.

    Being the leader does not prove that, because a leader notices only after a while that it has lost the quorum. The
    ``torn`` servers do not count, because they have no Raft state.
    """
    voters = {leader.name, *leader.peers}.difference(torn)
    return len(voters) > leader.size // 2


def _require_all_members(files: Sequence[NodeConfiguration], leader: ServerState, replaced: Sequence[str]) -> None:
    """Raise ``UsageError`` unless each server of the primary's cluster is specified and running, or is replaced."""
    running_members = {leader.name, *leader.peers}
    unlisted = running_members - {node.server_name for node in files}
    if unlisted:
        raise UsageError(
            f"{files[0].server_name} is in a cluster with {', '.join(sorted(unlisted))}. Add the directories of all "
            "its nodes: their routes change too. --ssh finds those that SSH reaches"
        )
    down_count = leader.size - len({*running_members, *replaced})
    if down_count > 0:
        more = "more " if replaced else ""
        verb = "is" if down_count == 1 else "are"
        raise UsageError(
            f"{down_count} {more}of the {leader.size} nodes of the cluster "
            f"{verb} down. Start each, or add --replace NAME if its machine is lost"
        )


def _require_all_assigned(cluster: Cluster) -> None:
    """Raise ``InputError`` if a restart would lose streams."""
    for name, streams in Prediction(cluster).unassigned.items():
        raise InputError(
            f"{name} has {len(streams)} streams that its cluster does not know. Its next restart deletes them. "
            f"{doctor_command('run')} shows how to keep them (DL001)"
        )


async def _require_adoptable(primary: PlannedNode, state: ServerState, streams: Sequence[StreamRecord]) -> None:
    """Raise ``InputError`` unless a new cluster can take over every stream of the primary.

    The primary restarts, so its version must not purge streams that have a ``first_seq``. And its server must serve
    exactly the streams on its disk, because the cluster deletes those that it does not know.
    """
    names_with_first_seq = [
        stream.name
        for stream in streams
        if stream.is_file and stream.config.get("first_seq", 0) > 1 and stream.messages
    ]
    if names_with_first_seq and state.version in PURGES_AT_FIRST_SEQ:
        raise InputError(
            f"NATS {state.version} loses the messages of stream {names_with_first_seq[0]} at any restart, due to "
            "first_seq. Back the stream up, and upgrade first"
        )
    await require_all_served(primary, streams)


async def _unused_stream_counts(
    nodes: Sequence[PlannedNode],
    primary: NodeConfiguration,
    cluster_streams: Collection[tuple[str, str]],
    replaced: Sequence[str],
    torn: Collection[str],
) -> dict[str, int]:
    """Return the number of streams on the disk of each new node that has any. The join moves these streams aside.

    ``cluster_streams`` has the account and the name of each stream of the cluster. Raises ``InputError`` if a new node
    has data in those accounts that the cluster may lack. A ``torn`` node, which has streams but no Raft state, is
    compared with the primary. Any other node with the name of a ``replaced`` one must have no such data at all.
    """
    cluster_accounts = {account for account, _ in cluster_streams}
    new_nodes = [node for node in nodes if not node.is_member]
    counts = {}
    for node in new_nodes:
        on_disk = await stored_streams(node.before)
        in_cluster_accounts = [(account, name) for account, name in on_disk if account in cluster_accounts]
        if node.name in torn:
            await require_nothing_newer(node.before, primary)
        elif node.name in replaced:
            _require_lost_disk(node, in_cluster_accounts)
        _require_known_streams(node, in_cluster_accounts, cluster_streams)
        if on_disk:
            counts[node.name] = len(on_disk)
    return counts


def _require_lost_disk(node: PlannedNode, streams_of_cluster: Sequence[tuple[str, str]]) -> None:
    """Raise ``InputError`` if a node that is said to be lost still has streams of the cluster on its disk."""
    if streams_of_cluster:
        raise InputError(
            f"{node.name}: {node.before.store} has {len(streams_of_cluster)} streams of this cluster, so its disk "
            "is not lost. Start this node, or move the directory away if it is not needed"
        )


def _require_known_streams(
    node: PlannedNode, node_streams: Sequence[tuple[str, str]], cluster_streams: Collection[tuple[str, str]]
) -> None:
    """Raise ``InputError`` if a new node has a stream that the cluster lacks. Each stream is an account and a name.

    The join moves the store of a new node aside, so no server would serve that stream afterwards.
    """
    only_here = [name for account, name in node_streams if (account, name) not in cluster_streams]
    if only_here:
        raise InputError(
            f"{node.name}: {node.before.store} has {len(only_here)} streams that the primary does not have, such "
            f"as {only_here[0]}. Move the directory away if they are not needed, or choose the other node as the "
            "primary"
        )
