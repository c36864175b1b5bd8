"""Discovery of the members of the cluster from all observations.

A node is known from its files (a directory that was given), from NATS (a server that answered, or that
another server has routes to) and from routes (an address that nodes are configured to connect to).
These need not agree. Believed, in this order:

1. every directory given is a node, whatever the servers say;
2. every server that answered is a node; it is the one with its ``server_name``, else the one whose
   nats.config names its address and whose store it uses, else that of a directory without a readable nats.config: the
   one of its name, or where one such directory and one such server are left over, that one; else one more node;
3. every server that another server has routes to is a node, unless it is of another cluster (see ``foreign``), or it is
   silent on them and a directory could not be read: then it is the node of that directory;
4. an address that more than half of the nodes are configured to connect to, or that answers as a route
   port, and at which no node above is, is a node that is down or was not looked at: it bears the name
   that it answers with, or that of the one unaccounted peer of the meta group where there is just one
   such address and one such peer, else it is called by its host. Half of the nodes are enough if the host has the
   name of such a peer.

A peer of the meta group alone is no node: it may be a ghost of one that was removed. An address alone is none either
where all peers of the meta group are known nodes, and those that list the address have no route to one of them: that
node has moved, and it was its address.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from pathlib import PurePath

from msgspec.structs import replace

from symphony_doctor.assemble.addresses import RouteMap, lacks_route_port, split
from symphony_doctor.assemble.foreign import stored_peers
from symphony_doctor.assemble.node_draft import NodeDraft, drafts_from_files, empty_draft, with_absent_pods
from symphony_doctor.assemble.scope import Scope
from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.model.certificate import Port
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.container_files import is_in_container
from symphony_doctor.model.evidence import NOT_ASKED, Missing, Reason, Seen
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.lookup import by_key, items_of, meta_view, runs_on_its_host
from symphony_doctor.model.names import format_address, is_address
from symphony_doctor.model.raft import name_of_peer, peer_id
from symphony_doctor.model.stateful_sets import shared_stateful_set
from symphony_doctor.sources.observation import SYSTEM_ANSWERS, NodeFiles, ServerAnswers, UiAnswers


def find_members(
    files: Iterable[NodeFiles],
    answers: Iterable[ServerAnswers],
    unreachable: frozenset[str],
    scope: Scope,
    foreign: frozenset[str] = frozenset(),
) -> list[NodeDraft]:
    """Return the nodes known from files, from answers, and from the routes that servers have.

    ``unreachable`` are the names of servers that did not answer by way of those that have a route to them, ``foreign``
    the ids of servers of another cluster.
    """
    members = drafts_from_files(files, scope)
    failed: list[ServerAnswers] = []
    left: list[tuple[ServerAnswers, str]] = []
    # of two servers with one name, the one of the directory with that name comes first
    own = {(member.directory, member.server_name) for member in members if member.directory is not None}
    for answered in sorted(answers, key=lambda each: (each.directory, each.server_name) not in own):
        name = answered.server_name
        if name is None:
            failed.append(answered)
        elif not _take(members, answered, name):
            left.append((answered, name))
    asked = frozenset(answered.directory for answered in failed if answered.directory is not None)
    _place_left(members, left, asked, scope)
    for answered in failed:
        _place_failed(members, answered)
    _name_by_servers(members)
    _name_by_hosts(members)
    _name_blank_container(members)
    _from_routes(members, unreachable, foreign, scope)
    return members


def _name_by_servers(members: list[NodeDraft]) -> None:
    """Replace the name of a host by that of its server, once it is known. A server without a name reports its id."""
    for at, member in enumerate(members):
        reported = (each.value for each in (member.node.server, member.node.greeting) if isinstance(each, Seen))
        name = next((each.server_name for each in reported if each.server_name != each.server_id), None)
        if (
            member.is_named_by_host
            and name
            and all(name not in {each.node.name, each.server_name} for each in members if each is not member)
        ):
            members[at] = replace(member, node=replace(member.node, name=name), server_name=name)


def _name_by_hosts(members: list[NodeDraft]) -> None:
    """Call servers without a unique name by their hosts, so that no remedy sends the operator to the wrong one."""
    peers = stored_peers(member.node for member in members)[1]
    claims = by_key((member.server_name, index) for index, member in enumerate(members) if member.server_name)
    twins = [indexes for indexes in claims.values() if len(indexes) > 1]
    nameless = [[index] for index, member in enumerate(members) if _is_nameless(member)]
    for indexes in (*twins, *nameless):
        hosts = {index: _as_peer(host, peers) for index in indexes if (host := _host_of(members[index]))}
        other_names = {member.node.name for index, member in enumerate(members) if index not in hosts}
        are_distinct = len(set(hosts.values())) == len(hosts) and other_names.isdisjoint(hosts.values())
        if not are_distinct:
            continue
        for index, host in hosts.items():
            members[index] = replace(members[index], node=replace(members[index].node, name=host))


def _name_blank_container(members: list[NodeDraft]) -> None:
    """Call the one container without a nats.config by the one peer of the meta group that no other node is."""
    unnamed = [index for index, member in enumerate(members) if member.server_name is None]
    if len(unnamed) != 1:
        return
    blank = members[unnamed[0]]
    is_named_by_directory = blank.node.name == PurePath(blank.directory or "").name
    if not (is_in_container(blank.node) and is_named_by_directory and isinstance(blank.node.nats_config, Missing)):
        return
    peers = (_meta_peers(members) or _stored_names(members, ())) - {member.server_name for member in members}
    if len(peers) == 1 and peers.isdisjoint(member.node.name for member in members):
        members[unnamed[0]] = replace(blank, node=replace(blank.node, name=peers.pop()))


def _is_nameless(member: NodeDraft) -> bool:
    """Tell whether a node's server runs under its id, or its readable nats.config sets no name."""
    if member.server_name is None:
        return isinstance(member.node.nats_config, Seen)
    return member.server_name == member.server_id


def _as_peer(host: str, peers: frozenset[str]) -> str:
    """Return a host name without its domain if the meta group has a peer of that name, else the whole name."""
    label = host.partition(".")[0]
    return label if peer_id(label) in peers else host


def _host_of(member: NodeDraft) -> str:
    """Return the host of a node's directory, else of its client port; empty if that does not identify the node."""
    if member.directory is not None:
        return member.host
    host = split(member.node.client_url)[0] if member.node.client_url else ""
    return "" if host in LOOPBACK_HOSTS else host


def with_ui(members: list[NodeDraft], answers: Iterable[UiAnswers]) -> list[NodeDraft]:
    """Give each node what its UI port answered."""
    every = list(answers)
    by_directory = {each.directory: each.ui for each in every if each.directory}
    by_client = {each.client: each.ui for each in every if each.client and not each.directory}
    found = (
        by_directory.get(member.directory or "") or by_client.get(member.node.client_url or "") for member in members
    )
    return [
        replace(member, node=replace(member.node, ui=ui)) if ui is not None else member
        for member, ui in zip(members, found, strict=True)
    ]


def with_expected(
    members: list[NodeDraft], routes: RouteMap, answers: Iterable[ServerAnswers], scope: Scope
) -> list[NodeDraft]:
    """Add the nodes that are known only from routes or from an address that was given and is silent."""
    known = {member.server_name for member in members}
    # a node whose own address is not known is the node of some such address, and maybe bears the peer's name
    unplaced = [member for member in members if is_unplaced(member, routes)]
    silent = [address for address, answering in routes.expected if answering is None]
    peers = sorted(
        (_meta_peers(members) or _stored_names(members, silent))
        - known
        - {*(member.node.name for member in unplaced), *(answering for _, answering in routes.expected)}
    )
    if not peers and (_is_complete(members) or _has_stored_peers(members, routes)):
        # all peers answer: it is a former address, or a load balancer before the routes; beside an even number of peers
        # it is more likely the last node of the cluster, which has never started
        even = len(members) % 2 == 0
        silent = [address for address in silent if even and not _is_former(address, members, routes)]
        silent = [address for address in silent if not _is_of_dropped_pod(address, members)]
    addresses = silent[len(unplaced) :]
    # as many unaccounted peers as addresses: they are these, though it is not known which is which
    names = peers if len(peers) == len(addresses) else [_name_at(each, routes, members) for each in addresses]
    known_from = ("routes", "nats") if names is peers else ("routes",)
    labels = {member.node.name for member in members}
    everyone = [
        *members,
        *(
            _expected(answering, ("routes", "nats"), scope)
            for _, answering in routes.expected
            if answering is not None and answering not in labels
        ),
        *(_expected(name, known_from, scope) for name in names if name not in labels),
    ]
    return _with_silent(with_absent_pods(everyone), answers, scope)


def _name_at(address: str, routes: RouteMap, members: Iterable[NodeDraft]) -> str:
    """Return the name for an unknown node at an address: that of its pod in a StatefulSet, else that of its host."""
    label = split(address)[0].partition(".")[0]
    stateful_set = shared_stateful_set(member.node for member in members)
    is_pod = stateful_set is not None and stateful_set.ordinal_of(label) is not None
    return label if is_pod else routes.name_at(address)


def _is_of_dropped_pod(address: str, members: Iterable[NodeDraft]) -> bool:
    """Tell whether an address is that of a pod beyond ``spec.replicas``, which its StatefulSet will not start."""
    label = split(address)[0].partition(".")[0]
    stateful_set = shared_stateful_set(member.node for member in members)
    if stateful_set is None or stateful_set.ordinal_of(label) is None:
        return False
    return label not in stateful_set.wanted_pods


def _is_complete(members: Iterable[NodeDraft]) -> bool:
    """Tell whether the servers that answer are all the peers that the meta leader counts."""
    answering = {member.server_name for member in members if isinstance(member.node.jetstream, Seen)}
    views = filter(None, (meta_view(member.node) for member in members))
    return any(
        view.leader in answering
        and view.size == len(answering)
        and all(replica.has_name and replica.name in answering for replica in view.replicas)
        for view in views
    )


def _stored_names(members: list[NodeDraft], addresses: Iterable[str]) -> set[str]:
    """Return the names of the peers on a disk. It has only their ids, so hosts and similar names are tried."""
    hosts = [name for each in addresses for name in (split(each)[0], split(each)[0].partition(".")[0])]
    tried = [*hosts, *(member.server_name for member in members if member.server_name)]
    by_id = {peer_id(name): name for name in tried}
    found = (
        by_id.get(peer) or name_of_peer(peer, tried) for peer in stored_peers(member.node for member in members)[1]
    )
    return set(filter(None, found))


def _has_stored_peers(members: list[NodeDraft], routes: RouteMap) -> bool:
    """Tell whether the servers that greet are all the peers on a disk, where no server reports the meta group.

    If no server greets, the directories count instead.
    """
    size, peers = stored_peers(member.node for member in members)
    present = [member for member in members if member.server_id] or members
    names = [*(member.server_name for member in present), *(name for _, name in routes.expected)]
    return not _meta_peers(members) and 0 < size <= len(peers) and peers <= {peer_id(name) for name in names if name}


def _is_former(address: str, members: Iterable[NodeDraft], routes: RouteMap) -> bool:
    """Tell whether the nodes that list an address all lack a route to one known node: it was at that address."""
    listers = {name for name, listed in routes.listed.items() if any(each.address == address for each in listed)}
    reached = {routes.targets.get(each.address) for name in listers for each in routes.listed[name]}
    return any(member.node.name not in listers | reached for member in members)


def is_unplaced(member: NodeDraft, routes: RouteMap) -> bool:
    """Tell whether a node's route address is not known: neither its configuration nor its server told it."""
    node = member.node
    reported = isinstance(node.server, Seen) or (
        isinstance(node.nats_config, Seen)
        and node.nats_config.value.lacking("cluster.listen", "cluster.host", "cluster.port") is None
    )
    return not routes.leads_to(node.name) and (not reported or member.server_name is None or _has_lost_port(node))


def _has_lost_port(node: Node) -> bool:
    """Tell whether a node lacks its route port, and its store is not that of an instance which always ran alone."""
    if not lacks_route_port(node):
        return False
    was_member = isinstance(node.store, Seen) and isinstance(node.store.value.meta, Seen)
    return was_member or not items_of(node.stream_directories)


def _unplaced(members: Iterable[NodeDraft], answers: Iterable[ServerAnswers]) -> list[ServerAnswers]:
    """Return the addresses that did not respond and belong to no node."""
    placed = {member.node.client_url for member in members}
    placed |= {_without_domain(address) for address in placed if address is not None}
    silent = (each for each in answers if each.address and each.server_name is None and _was_tried(each))
    return [each for each in silent if each.directory is None and each.address not in placed]


def _was_tried(answers: ServerAnswers) -> bool:
    return not (isinstance(answers.greeting, Missing) and answers.greeting.reason is Reason.NOT_FORWARDED)


def _without_domain(address: str) -> str:
    """Return ``host:port`` with the short name of the host, as people type it."""
    host, port = split(address)
    return address if is_address(host) else format_address(host.partition(".")[0], port)


def _with_silent(members: list[NodeDraft], answers: Iterable[ServerAnswers], scope: Scope) -> list[NodeDraft]:
    """Give the addresses that were asked for and are silent to the nodes that nothing else was heard of."""
    silent = _unplaced(members, answers)
    unreachable = [at for at, member in enumerate(members) if member.node.client_url is None]
    if len(silent) == 1 and len(unreachable) == 1:
        members[unreachable[0]] = replace(members[unreachable[0]], node=_with(members[unreachable[0]].node, silent[0]))
    elif silent and unreachable:
        # which address is whose cannot be told: none of them answers
        why = "; ".join(each.greeting.why for each in silent if isinstance(each.greeting, Missing))
        for at in unreachable:
            lost = Missing.of(Reason.NO_CONNECTION, detail=f"none of the given addresses responds: {why}")
            members[at] = replace(members[at], node=replace(members[at].node, greeting=lost))
    elif not scope.credentials:
        members = [
            *members,
            *(NodeDraft(_with(empty_draft(each.address, ("nats",), scope), each), None) for each in silent),
        ]
    return members


def unreachable_addresses(members: Iterable[NodeDraft], answers: Iterable[ServerAnswers]) -> tuple[str, ...]:
    """Say of the addresses that were asked for, are silent and are of no node why they are."""
    everyone = list(members)
    if any(member.node.client_url is None for member in everyone):
        return ()  # they may be of a node that was not heard: it says so
    return tuple(each.greeting.why for each in _unplaced(everyone, answers) if isinstance(each.greeting, Missing))


def _take(members: list[NodeDraft], answered: ServerAnswers, name: str) -> bool:
    """Give the answers to the node whose server it is; tell whether there is one."""
    server_id = answered.server_id
    same_server = [i for i, member in enumerate(members) if member.server_id == server_id]
    same_name = [i for i, member in enumerate(members) if member.server_name == name and member.server_id is None]
    same_directory = [
        i
        for i, member in enumerate(members)
        if answered.directory is not None and member.directory == answered.directory and member.server_id is None
    ]
    agreed = [i for i in same_name if i in same_directory]
    # a node without a server name has none to recognise it by: its address is all there is
    unnamed = [i for i in same_directory if members[i].server_name is None]
    chosen = same_server or agreed or (same_name if len(same_name) == 1 else unnamed or same_name)
    if chosen:
        at = chosen[0]
        member = members[at]
        members[at] = replace(member, node=_with(member.node, answered), server_id=server_id)
    return bool(chosen)


def _place_left(
    members: list[NodeDraft], left: list[tuple[ServerAnswers, str]], asked: frozenset[str], scope: Scope
) -> None:
    """Give the servers that no file names to the directories that could not be read; the others are further nodes.

    ``asked`` are the directories whose servers did not answer at their own address.
    """
    rest = []
    _place_by_settings(members, left, asked)
    for answered, name in left:
        if _take(members, answered, name):
            continue  # another address of a server that was placed meanwhile
        own = [
            at
            for at, member in enumerate(members)
            if (_is_unread(member, asked) and member.node.name == name) or _is_renamed(member, answered)
        ]
        if own:
            _give(members, own[0], answered, name)
        else:
            rest.append((answered, name))
    unread = [at for at, member in enumerate(members) if _is_unread(member, asked)]
    is_certain = len(unread) == len({answered.server_id for answered, _ in rest}) == 1
    if is_certain:
        # a directory or a host with the name of another peer is that peer's
        label = members[unread[0]].node.name.partition(".")[0]
        is_certain = label == rest[0][1] or peer_id(label) not in stored_peers(each.node for each in members)[1]
    for answered, name in rest:
        if _take(members, answered, name):
            continue
        if is_certain:
            _give(members, unread[0], answered, name)
            continue
        taken = {member.node.name for member in members}
        at = next((each.address for each, _ in rest if each.server_id == answered.server_id and each.address), "")
        label = name if name not in taken else f"{name} at {at or answered.server_id}"
        node = _with(empty_draft(label, ("nats",), scope), answered)
        members.append(NodeDraft(node, name, server_id=answered.server_id))


def _place_by_settings(members: list[NodeDraft], left: list[tuple[ServerAnswers, str]], asked: frozenset[str]) -> None:
    """Give servers to the directories whose nats.config has their ports and routes, though not their names.

    Only where a directory fits one server and that server no other directory.
    """
    servers = {answered.server_id: (answered, name) for answered, name in reversed(left)}
    fitting = {
        at: [server for server, (answered, _) in servers.items() if _has_settings_of(member, answered)]
        for at, member in enumerate(members)
        if _is_unread(member, asked)
    }
    fits = Counter(server for found in fitting.values() for server in found)
    for at, found in fitting.items():
        if len(found) == 1 and fits[found[0]] == 1:
            _give(members, at, *servers[found[0]])


def _has_settings_of(member: NodeDraft, answered: ServerAnswers) -> bool:
    """Tell whether a server runs with the routes and the ports that a nats.config sets."""
    if isinstance(member.node.nats_config, Missing) or isinstance(answered.server, Missing):
        return False
    config = member.node.nats_config.value
    server = answered.server.value
    cluster = config.cluster
    websocket = server.listener(Port.WEBSOCKET)
    if cluster is None or config.lacking("cluster.routes") is not None:
        return False
    routes = {(route.host, route.port) for route in cluster.routes}
    return (
        routes == {route_address(url) for url in server.cluster_routes}
        and (cluster.listen is None or cluster.listen.port == server.cluster_port)
        and (config.websocket is None or websocket is None or config.websocket.port == websocket.number)
    )


def without_duplicates(members: list[NodeDraft]) -> tuple[list[NodeDraft], tuple[str, ...]]:
    """Leave out directories of which the server is one of the nodes, but not known to be which; say so of each.

    That is certain where the servers that answer are all the peers that the meta group has.
    """
    doubles = [
        member
        for member in members
        if _is_unread(member) and member.node.client_url is None and isinstance(member.node.nats_config, Seen)
    ]
    if not doubles or not _is_complete(members):
        return members, ()
    return [member for member in members if member not in doubles], tuple(
        f"{member.node.name} was skipped because its server is unknown: {member.node.nats_config.value.unresolved.why}"
        for member in doubles
        if isinstance(member.node.nats_config, Seen)
    )


def _is_renamed(member: NodeDraft, answered: ServerAnswers) -> bool:
    """Tell whether a server runs with the store of a directory whose nats.config has another name for it by now."""
    if member.server_id is not None or member.directory is None or member.directory != answered.directory:
        return False
    if isinstance(answered.jetstream, Missing):
        instance = member.node.instance
        is_stopped = isinstance(instance, Seen) and instance.value.is_running is False
        # the node's own process would have ended if another server had its port; so would a second node on its host
        return runs_on_its_host(member.node) or (bool(member.host) and not is_stopped)
    store = member.node.store
    return isinstance(store, Seen) and _is_path_of(answered.jetstream.value.store_dir, store.value.path)


def _is_path_of(used: str, path: str) -> bool:
    """Compare the store that a server reports with a path; a relative one belongs to a working directory not known."""
    return bool(used) and (used == path or (not used.startswith("/") and path.endswith(f"/{used.removeprefix('./')}")))


def _give(members: list[NodeDraft], at: int, answered: ServerAnswers, name: str) -> None:
    member = members[at]
    node = _with(member.node, answered)
    has_name = name != answered.server_id
    if has_name and node.name == member.server_name and all(name != each.node.name for each in members):
        node = replace(node, name=name)  # until the next start the node has the name that it runs with
    members[at] = replace(member, node=node, server_name=name, server_id=answered.server_id)


def _is_unread(member: NodeDraft, asked: frozenset[str] = frozenset()) -> bool:
    """Tell whether it is a directory that does not tell its server's name, and has no server yet."""
    config = member.node.nats_config
    tells = isinstance(config, Seen) and config.value.lacking("server_name") is None
    return member.directory not in {None, *asked} and member.server_id is None and not tells


def _place_failed(members: list[NodeDraft], answered: ServerAnswers) -> None:
    for at, member in enumerate(members):
        if answered.directory is not None and member.directory == answered.directory:
            if member.server_id is None:
                members[at] = replace(member, node=_with(member.node, answered))
            return


def _with(node: Node, answered: ServerAnswers) -> Node:
    """Take over what was answered, and keep what another address of the same server already gave."""
    changes = {
        name: getattr(answered, name)
        for name in ("greeting", *SYSTEM_ANSWERS, "ping")
        if getattr(answered, name) != NOT_ASKED and not isinstance(getattr(node, name), Seen)
    }
    if isinstance(answered.routes, Seen) and (isinstance(node.routes, Missing) or node.routes.is_inferred):
        # responses to a ping show only that a route exists
        changes["routes"] = replace(answered.routes, is_inferred=isinstance(answered.ping, Seen))
    changes["certificates"] = Seen((*items_of(node.certificates), *answered.certificates), "")
    known_from = node.known_from
    if answered.server_name is not None and "nats" not in known_from:
        known_from = (*known_from, "nats")
    url = node.client_url or answered.address or None
    return replace(node, known_from=known_from, client_url=url, **changes)


def _from_routes(members: list[NodeDraft], unreachable: frozenset[str], foreign: frozenset[str], scope: Scope) -> None:
    """Add the servers that others have routes to, though nothing answered for them.

    A host that is gone is in routes for minutes, and its directory cannot be read: who is silent may be one of those.
    """
    names = {member.server_name for member in members}
    ids = {*foreign, *(member.server_id for member in members)}
    unread = [member for member in members if member.directory and not member.server_name and not member.server_id]
    lost = unreachable - names
    if len(lost) <= len(unread):
        names |= lost
    if len(lost) == len(unread) == 1:
        # findings about replicas name the server, and the operator can have called its directory otherwise
        (name,) = lost
        named = replace(unread[0].node, server_name=Seen(name, "ROUTEZ"))
        members[members.index(unread[0])] = replace(unread[0], node=named)
    for member in list(members):
        for route in items_of(member.node.routes):
            if route.remote_name and route.remote_name not in names and route.remote_id not in ids:
                names.add(route.remote_name)
                members.append(_expected(route.remote_name, ("nats",), scope))


def _expected(name: str, known_from: tuple[str, ...], scope: Scope) -> NodeDraft:
    return NodeDraft(empty_draft(name, known_from, scope), name if "nats" in known_from else None)


def _meta_peers(members: Iterable[NodeDraft]) -> set[str]:
    """Return the names that meta groups list: of nodes, and of what may be ghosts."""
    names: set[str] = set()
    for member in members:
        jetstream = member.node.jetstream
        group = member.node.meta_group
        if isinstance(jetstream, Seen) and jetstream.value.meta is not None:
            names |= {replica.name for replica in jetstream.value.meta.replicas if replica.has_name}
        if isinstance(group, Seen):
            names |= {peer.name for peer in group.value.peers if peer.name}
    return names
