"""Quorum: whether a majority of the nodes is up."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    SYSTEM_BUCKETS,
    Claim,
    ClaimKind,
    Cluster,
    ConfiguredRoute,
    Doctor,
    EvidenceEntry,
    FatalLine,
    Finding,
    Gap,
    Iterator,
    Kind,
    LogKind,
    Missing,
    Node,
    Prediction,
    Reason,
    Remedy,
    RequestEffect,
    Running,
    Seen,
    Severity,
    StreamKey,
    Subject,
    check,
    known,
    peer_id,
    plural,
    quorum_of,
)
from symphony_doctor.internal_api import (
    START_FAILED,
    Blocker,
    DataPlacement,
    about_members,
    doctor_command,
    is_host_unreachable,
    is_unformed,
    items_of,
    node_finding,
    node_of,
    require,
    separated_nodes,
)

from ..common.causes import AT_RISK, UNFORMED, anywhere, on_same_node
from ..common.failure_causes import fatal_line, outdated_fatal_line, start_obstacle
from ..common.ongoing_complaints import events_of
from ..common.pods import has_no_pod
from ..common.route_targets import host_of
from ..common.streams import PAIR
from ..common.wording import listing, verb
from ..remedies.commands import LIST_SERVERS, rescue
from ..remedies.lost_machines import give_up_nodes, removal_loss, replace_machines
from ..remedies.network import dial_failure
from ..remedies.replacing import form_again, has_no_stream
from ..remedies.starting import bring_up, list_loading

_CANNOT_START = on_same_node("JS037", "CF006", "CF007", "CF001", "CF015", "ID005", "RT004", "K8001", "SV008")
"""A node whose configuration or pod keeps its server from starting."""

_EXPLAINED = (*(cause for cause in AT_RISK if cause.code != "DL003"), *_CANNOT_START)
"""Nodes that must not be started yet, or cannot be."""


@about_members
@check(
    "QU001",
    name="quorum-lost",
    severity=Severity.CRITICAL,
    transient=True,
    needs=(Kind.RUNNING,),
    explained_by=_EXPLAINED,
    affects_requests=RequestEffect.LIKELY,
)
def quorum_lost(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Less than a majority of the nodes is up and connected: JetStream refuses writes.

    What it means: 'the internal data store requires a majority quorum before it can accept operations (2 of
    3 nodes, or 3 of 5)' (specification, Start the cluster). The servers count the peers of the meta group. A node
    that was removed from the routes is still a peer until it is removed from the meta group too. A node
    that runs does not count if it has no route to the others, or no JetStream.

    How it is seen: a node is up if its server responds or another server has a route to it; it is down if neither its
    client port nor its route port responds, while another server of the cluster does. Servers still list a route for
    minutes after a host stops responding, so a node that does not respond through that route is down. If no server
    responds, a node is down if its ports are closed and its log ends with a stop. On another host, closed ports are
    enough. If the log of a node ends with a fatal line, that line is the reason. Fix it before the start. Only the
    start is left if the disk has room again, or if the owner, file, setting or port in that line has changed since.
    Without such a line, the store can show the reason: its disk is full or read-only, it has a wrong owner (JS037), or
    it is damaged (JS025).

    What else it could be: a network fault between the doctor and the nodes. Or a server that is still loading its
    streams, as the log shows: that can take minutes, and begins again if you restart it.

    By hand: start the nodes that are down. Do not remove them from the meta group and do not delete anything: they may
    have the only copy of the data. If their machines are lost, use `symphony-doctor join --replace`.
    If a running node is outside the cluster, repair it first: that needs none of the nodes that are down.

    Verify: `nats server list` shows a majority, and `nats server report jetstream` a leader.
    """
    running = yield from require(cluster, lambda node: node.running)
    down = _down_nodes(running)
    quorum = quorum_of(cluster)
    up_count = quorum.votes(quorum.members - {*down})
    if separated := separated_nodes(cluster):
        yield _separation_finding(cluster, running, sorted(separated))
    if not down or up_count >= quorum.needed:
        return
    # a node whose state is unknown was counted as up
    is_count_exact = quorum.members <= running.keys()
    at_most = "" if is_count_exact else "at most "
    # the meta group can have other peers than the nodes, such as a removed one
    voters = "nodes" if quorum.size == cluster.size else "peers"
    title = (
        f"Quorum is lost: {at_most}{up_count} of {quorum.size} {voters} "
        f"{verb(up_count, 'is', 'are')} up, {quorum.needed} {verb(quorum.needed, 'is', 'are')} needed"
    )
    removed_peers = _mention_removed_peers([peer.name for peer in quorum.removed])
    detail = f"{_describe_down(cluster, down)}.{removed_peers} Replicated streams need a quorum for writes."
    # the last resorts shrink the cluster to the nodes that are up, so the state of every peer must be known, and no
    # peer may be in another cluster behind a gateway
    can_go_on_without = up_count > 0 and is_count_exact and not quorum.remote
    last_resorts = _without_quorum(cluster, up_count) if can_go_on_without else ()
    yield _outage_finding(cluster, running, down, title, detail, *last_resorts)


def _separation_finding(cluster: Cluster, running: dict[str, Seen[Running]], separated: list[str]) -> Finding:
    """Return the finding that enough nodes are up for a quorum, but the ``separated`` ones take no part in it."""
    down = _down_nodes(running)
    outside = f"{listing(separated)} {verb(len(separated), 'is', 'are')} outside the cluster"
    if len(down) + len(separated) == cluster.size:
        outside = "the other nodes are not connected"
    finding = _outage_finding(
        cluster,
        running,
        down,
        title=f"Quorum is lost: {_describe_down(cluster, down)}, and {outside}",
        detail=f"Writes that need a quorum have stopped. Enough nodes are up for one, even without {listing(down)}.",
    )
    # a node that is only stopped is the quickest way back to a quorum
    if not all(is_host_unreachable(cluster, node_of(cluster, name)) for name in down):
        return finding
    rejoin = Remedy(
        f"Bring {listing(separated)} back into the cluster",
        (),
        blockers=(Blocker((), frozenset(("", name) for name in separated)),),
    )
    last_resorts = (replace(remedy, is_last_resort=True) for remedy in finding.remedies)
    return replace(finding, remedies=(rejoin, *last_resorts))


def _mention_removed_peers(names: list[str]) -> str:
    """Return a sentence, with a leading space, on former nodes that still count as peers; empty without any."""
    if not names:
        return ""
    if len(names) == 1:
        return f" Removed or renamed node {listing(names)} still counts as a peer."
    return f" Removed or renamed nodes {listing(names)} still count as peers."


def _without_quorum(cluster: Cluster, up_count: int) -> tuple[Remedy, ...]:
    """Return the remedies for the case that the nodes which are down never return.

    If those nodes are known only from routes and no stream exists yet, a new cluster can form without them. Otherwise
    the remaining nodes must be rescued with a smaller quorum.
    """
    existing = [node for node in cluster.nodes if node.known_from != ("routes",)]
    only_in_routes = [node.name for node in cluster.nodes if node not in existing]
    if not only_in_routes or not has_no_stream(cluster, existing):
        return rescue(cluster, up_count // 2 + 1)
    condition = f"{listing(only_in_routes)} {verb(len(only_in_routes), 'does', 'do')} not exist"
    return (replace(form_again(existing), condition=condition),)


@about_members
@check(
    "QU002",
    name="quorum-at-risk",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.RUNNING,),
    explained_by=(*_EXPLAINED, *on_same_node("SV009", kind="node", severity=Severity.ERROR)),
    affects_requests=RequestEffect.LIKELY,
)
def quorum_at_risk(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Exactly a majority of the nodes is up: if one more fails, all writes stop.

    What it means: the cluster works, but has no redundancy.

    How it is seen: as for QU001.

    What else it could be: a node that is restarting; use --wait to check again later.

    By hand: start the node that is down. Do not restart other nodes before it is healthy. If its machine is lost,
    use `symphony-doctor join --replace`, or `symphony-doctor remove-node NODE` if three nodes remain.

    Verify: `nats server list` shows every node.
    """
    running, gaps = known(cluster, lambda node: node.running)
    yield from gaps
    down = _down_nodes(running)
    quorum = quorum_of(cluster)
    up_count = quorum.votes(quorum.members - {*down})
    if down and not gaps and up_count == quorum.needed and not separated_nodes(cluster):
        # the meta group can have other peers than the nodes, such as a removed one
        voters = "nodes" if quorum.size == cluster.size else "peers"
        yield _outage_finding(
            cluster,
            running,
            down,
            title=f"{_describe_down(cluster, down)}: the quorum is at risk",
            detail=f"{quorum.needed} of {quorum.size} {voters} are up, the minimum for a quorum. "
            "If one more node fails, writes will stop.",
        )


@check(
    "QU004",
    name="node-down",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.RUNNING,),
    explained_by=(*_EXPLAINED, *on_same_node("SV009", kind="node", severity=Severity.ERROR), *UNFORMED),
    affects_requests=RequestEffect.LIKELY,
)
def node_down(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node is down; the quorum is not at risk yet.

    What it means: the replicas on this node are missing. The cluster works, but tolerates one failure less.

    How it is seen: as for QU001. If the quorum is at risk or lost, QU002 or QU001 reports the node instead. A
    single instance has no quorum: if it is down, this finding is critical.

    What else it could be: a node that is restarting; use --wait to check again later. Without system-account
    credentials, it could also be a firewall between the doctor and the node.

    By hand: start the node. If its host does not respond, check the host and the network. If it is permanently lost,
    use `symphony-doctor join --replace`, or `symphony-doctor remove-node NODE` for a smaller cluster.

    Verify: `nats server list` shows every node.
    """
    running, gaps = known(cluster, lambda node: node.running)
    yield from gaps
    down = _down_nodes(running)
    if down and is_unformed(cluster):
        is_only_node = cluster.size == 1
        detail = "It is the only instance." if is_only_node else "The nodes are not a cluster yet."
        finding = _outage_finding(cluster, running, down, _describe_down(cluster, down), detail)
        yield replace(finding, severity=Severity.CRITICAL if is_only_node else None)
        return
    quorum = quorum_of(cluster)
    # peers of the meta group that are up, or whose state is unknown; each gap is one node of unknown state
    not_down = quorum.votes(quorum.members - {*down})
    has_spare_node = not_down > quorum.needed
    # QU002 reports a bare majority only if the state of every node is known
    is_unproven_majority = bool(gaps) and not_down == quorum.needed
    if down and (has_spare_node or is_unproven_majority) and not separated_nodes(cluster):
        unknown = f", the state of {len(gaps)} is unknown" if gaps else ""
        # the meta group can have other peers than the nodes, such as a removed one
        voters = "nodes" if quorum.size == cluster.size else "peers"
        yield _outage_finding(
            cluster,
            running,
            down,
            title=_describe_down(cluster, down),
            detail=f"{not_down - len(gaps)} of {quorum.size} {voters} are up{unknown}; {quorum.needed} are needed.",
        )


def _is_unread(node: Node) -> bool:
    """Tell whether the files of a node were not read, and its pod is not known to be absent."""
    return node.directory is None and not has_no_pod(node)


def _down_nodes(running: dict[str, Seen[Running]]) -> tuple[str, ...]:
    return tuple(sorted(node for node, seen in running.items() if not seen.value.up))


def _describe_down(cluster: Cluster, down: tuple[str, ...]) -> str:
    nodes = [node for node in cluster.nodes if node.name in down]
    state = "still loading" if all(node.loading for node in nodes) else "down"
    return f"{listing(down)} {verb(len(down), 'is', 'are')} {state}"


def _name_unavailable(cluster: Cluster, down: tuple[str, ...], streams: tuple[StreamKey, ...]) -> str:
    """Name some ``streams`` with their accounts, and the consumers of other streams that wait for the nodes ``down``.

    Users' mirrors have the names of the system buckets, so they are counted.
    """
    mirrors = _mirrors_of_system_buckets(cluster, streams)
    peers_down = {peer_id(node_of(cluster, name).peer_name) for name in down}
    consumers = [
        f"consumer {consumer.name} of {_name_with_account(cluster, consumer.stream)} "
        f"({plural(len(consumer.peers), 'replica')})"
        for consumer, absent_peers in DataPlacement(cluster).offline_consumers.items()
        if absent_peers <= peers_down
    ]
    names = [_name_with_account(cluster, key) for key in streams if key not in mirrors]
    parts = [listing(names, most=4), listing(consumers, most=2)]
    if mirrors:
        parts.append(f"{plural(len(mirrors), 'mirror')} of system buckets in users' accounts")
    return "; ".join(filter(None, parts))


def _mirrors_of_system_buckets(cluster: Cluster, keys: tuple[StreamKey, ...]) -> set[StreamKey]:
    assignments = Prediction(cluster).assignments or {}
    return {key for key in keys if key in assignments and assignments[key].is_mirror and key.name in SYSTEM_BUCKETS}


def _name_with_account(cluster: Cluster, key: StreamKey) -> str:
    account = cluster.account(key.account)
    return f"{key.name} of account {account.name}" if account and account.name else key.name


def _blocks_streams(cluster: Cluster, down: tuple[str, ...], unavailable: tuple[StreamKey, ...]) -> bool:
    """Tell whether streams that matter are unavailable, and the nodes that they need show no sign of returning.

    The mirrors of system buckets in users' accounts do not matter, because Symphony creates them again.
    """
    if _may_return(cluster, down):
        return False
    for key in unavailable:
        is_mirror_of_user = key.name in SYSTEM_BUCKETS and key.account != cluster.symphony_account
        if not is_mirror_of_user:
            return True
    # if no node's files were read, `unavailable` is empty because the placement of the streams is unknown. A stream
    # with two replicas and no leader then shows that it waits for a node that is down
    return any(
        stream.state and not stream.by_leader and stream.config.num_replicas == PAIR for stream in cluster.streams
    )


def _may_return(cluster: Cluster, down: tuple[str, ...]) -> bool:
    """Tell whether any of the nodes that are down shows a sign that it will return."""
    # a server that has a process, or is loading its streams, may be back soon
    if any(node.loading or node.has_process for node in cluster.nodes if node.name in down):
        return True
    # an "emptied" node has lost its disk, but its machine exists. The remedy of DL003 fills its new disk
    return any(name in Prediction(cluster).emptied for name in down)


def _outage_finding(
    cluster: Cluster,
    running: dict[str, Seen[Running]],
    down: tuple[str, ...],
    title: str,
    detail: str,
    *last_resorts: Remedy,
) -> Finding:
    """Return the finding for nodes that are down, with what their logs show and the data that waits for them.

    Streams and consumers are named only while the cluster has a quorum. If the nodes only seem to be down because
    their host names do not resolve, the finding gets another title and other remedies.

    ``detail`` describes the quorum. ``last_resorts`` are listed after the start of the nodes.
    """
    quorum = quorum_of(cluster)
    has_quorum = quorum.votes(quorum.members - {*down}) >= quorum.needed and not separated_nodes(cluster)
    unavailable = Prediction(cluster).unavailable_without(down) if has_quorum else ()
    fatal_lines = _fatal_lines(cluster, down)
    unwritable_stores = _unwritable_stores(cluster, down)
    sentences = [f"{name} cannot start: the disk of its store {disk.text}." for name, disk in unwritable_stores.items()]
    sentences.append(detail)
    claims: tuple[Claim, ...] = ()
    if unavailable:
        stream_names = tuple((key.account, key.name) for key in unavailable)
        claims = (Claim(ClaimKind.WRITE_FAILS, streams=stream_names),)
    if has_quorum and (effects := _name_unavailable(cluster, down, unavailable)):
        sentences.append(f"Unavailable until {listing(down)} {verb(len(down), 'is', 'are')} up: {effects}.")
    sentences += _describe_logs(cluster, down, fatal_lines)

    remedies, warnings = _outage_remedies(cluster, down, unavailable, last_resorts, has_quorum=has_quorum)
    sentences += warnings
    # the nodes may be up, and only their host names fail. No remedy may then treat them as lost
    if resolve_names := _remedy_for_unresolved_names(cluster, down):
        title = f"Quorum is lost: the host names of {listing(down)} do not resolve"
        remedies = (resolve_names, *bring_up(cluster, down))

    finding = node_finding(
        title=title,
        detail=" ".join(sentences),
        subject=Subject("cluster", "quorum"),
        nodes=down,
        evidence=_outage_evidence(running, fatal_lines, unwritable_stores),
        remedies=remedies,
        claims=claims,
    )
    # the nodes can be down for different reasons, so other findings explain this one only if they cover all the nodes
    return replace(finding, needs_cause_on_each_node=len(finding.nodes) > 1)


def _outage_remedies(
    cluster: Cluster,
    down: tuple[str, ...],
    unavailable: tuple[StreamKey, ...],
    last_resorts: tuple[Remedy, ...],
    *,
    has_quorum: bool,
) -> tuple[tuple[Remedy, ...], list[str]]:
    """Return the remedies for nodes that are down, and any warnings about them for the finding's detail.

    The remedies replace lost machines, start the nodes, and then list the ``last_resorts``. If a quorum is left and
    the ``unavailable`` streams wait for nodes that may never return, one more remedy gives these nodes up.
    """
    replacements = replace_machines(cluster)
    remedies = (*replacements, *bring_up(cluster, down), *last_resorts)
    may_give_up = has_quorum and remedies and _blocks_streams(cluster, down, unavailable)
    if not may_give_up:
        return remedies, []
    giving_up = give_up_nodes(cluster, down)
    # Beside a replacement, giving up is offered only if `remove-node` can do it. Otherwise the replacement is the way
    # out, so the operator must learn what it loses.
    if replacements and not _uses_remove_node(giving_up):
        return remedies, [f"A replacement {removal_loss(cluster, down)}."]
    return (*remedies, giving_up), []


def _uses_remove_node(remedy: Remedy) -> bool:
    return any(isinstance(step, Doctor) and step.command == "remove-node" for step in remedy.commands)


def _fatal_lines(cluster: Cluster, names: tuple[str, ...]) -> dict[str, FatalLine]:
    """Return the fatal line of each of some nodes whose log ends with one that still applies."""
    lines = {node.name: fatal_line(node) for node in cluster.nodes if node.name in names}
    return {name: line for name, line in lines.items() if line is not None}


def _unwritable_stores(cluster: Cluster, names: tuple[str, ...]) -> dict[str, FatalLine]:
    """Return the state of the disk of each of some nodes that it keeps from starting, unless the log has a reason."""
    stores = {}
    for name in names:
        node = node_of(cluster, name)
        obstacle = start_obstacle(node)
        if obstacle is not None and obstacle != fatal_line(node):
            stores[name] = obstacle
    return stores


def _describe_logs(cluster: Cluster, down: tuple[str, ...], fatal_lines: dict[str, FatalLine]) -> list[str]:
    """Return sentences on how the logs of the nodes that are down end: with a fatal line, loading, or a shutdown."""
    sentences = [f"The log of {name} ends with: {line.text}." for name, line in fatal_lines.items()]
    down_nodes = [node_of(cluster, name) for name in down]
    shut_down = []
    for node in down_nodes:
        if node.name in fatal_lines:
            continue  # described above
        # a fatal line is outdated if its cause has been removed since
        if outdated_line := outdated_fatal_line(node):
            sentences.append(f"{node.name} stopped with: {outdated_line.text}. The cause seems to be gone.")
        if failure := _failed_start(node):
            sentences.append(f"systemd did not start {node.name}: {failure.rstrip('.')}.")
        elif _was_shut_down_cleanly(node):
            shut_down.append(node.name)
    sentences += (f"{node.name} is loading {list_loading(node.loading)}." for node in down_nodes if node.loading)
    if shut_down:
        logs_end = verb(len(shut_down), f"log of {listing(shut_down)} ends", f"logs of {listing(shut_down)} end")
        sentences.append(f"The {logs_end} with a clean shutdown.")
    return sentences


def _failed_start(node: Node) -> str:
    """Return why systemd has not started a node since its server's last run; empty if the log has no such line."""
    events = [event for event in events_of(items_of(node.log), LogKind.OTHER) if event.about == START_FAILED]
    # one attempt logs its reason, and then that a process has exited
    latest = max((event.last_at or 0.0 for event in events), default=0.0)
    last_attempt = [event for event in events if (event.last_at or 0.0) > latest - 1]
    return min(last_attempt, key=lambda event: event.last_at or 0.0).text if last_attempt else ""


def _was_shut_down_cleanly(node: Node) -> bool:
    logs = items_of(node.log)
    return bool(logs) and all(log.stopped for log in logs)


def _remedy_for_unresolved_names(cluster: Cluster, down: tuple[str, ...]) -> Remedy | None:
    """Return the remedy for name resolution if all nodes but one count as down only because their names do not resolve.

    Such nodes were neither read nor reached, so they may be up. In any other case, return ``None``.
    """
    unresolved = list(_unresolved_routes(cluster))
    unresolved_nodes = {route.targets[0] for _, route in unresolved if len(route.targets) == 1}
    unread_nodes = {name for name in down if _is_unread(node_of(cluster, name))}
    if not unresolved or len(unread_nodes & unresolved_nodes) != cluster.size - 1:
        return None
    dialling_node, route = unresolved[0]
    _, remedy = dial_failure(cluster, dialling_node, host_of(route.address))
    return remedy


def _unresolved_routes(cluster: Cluster) -> Iterator[tuple[str, ConfiguredRoute]]:
    """Yield each configured route whose host name does not resolve, after the name of the node that has the route."""
    for node in cluster.nodes:
        for route in items_of(node.configured_routes):
            if isinstance(route.probe, Missing) and route.probe.reason is Reason.UNRESOLVED:
                yield node.name, route


def _outage_evidence(
    running: dict[str, Seen[Running]], fatal_lines: dict[str, FatalLine], unwritable_stores: dict[str, FatalLine]
) -> Iterator[EvidenceEntry]:
    """Yield how each node was seen to be up or down, and then what keeps it from starting."""
    for node, seen in sorted(running.items()):
        state = "up" if seen.value.up else "down"
        yield EvidenceEntry(node, seen.where, "up", f"{state}: {seen.value.how}")
    for node, line in fatal_lines.items():
        yield EvidenceEntry(node, line.where, "no fatal line", line.text)
    for node, disk in unwritable_stores.items():
        yield EvidenceEntry(node, disk.where, "a writable disk", f"the disk {disk.text}")


@check(
    "QU003",
    name="even-cluster",
    severity=Severity.WARNING,
    needs=(),
    # servers of one name are counted apart, and one of them is to be no node
    explained_by=anywhere("RT004", "RT013", "K8010"),
    affects_requests=RequestEffect.NONE,
)
def even_cluster(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The cluster has an even number of nodes, which adds no fault tolerance.

    What it means: 4 nodes tolerate one failure, the same as 3. 2 nodes tolerate none, and have one replica of each
    stream (specification, Cluster Sizing).

    How it is seen: the doctor counts the nodes in the given directories, the servers that respond, and the routes that
    most nodes have.

    What else it could be: a node will be added or removed soon.

    By hand: add a node with `symphony-doctor join`, or remove one with `symphony-doctor remove-node NODE`.

    Verify: `nats server list` shows an odd number.
    """
    size = cluster.size
    if size % 2:
        return
    if not any(isinstance(node.nats_config, Seen) or isinstance(node.server, Seen) for node in cluster.nodes):
        # without a nats.config or a server's report, nodes that are down or cut off may be missing from the count
        yield Gap(None, Missing.of(Reason.UNKNOWN, detail="the number of nodes"))
        return
    tolerated_failures = size - cluster.majority
    if size == PAIR:
        detail = "If one of the two nodes fails, the quorum will be lost, and writes will stop."
    else:
        detail = f"{size} nodes tolerate {plural(tolerated_failures, 'failed node')}, the same as {size - 1} nodes."
    resize = f"Add a node with {doctor_command('join')}"
    if tolerated_failures:
        resize += f", or remove one with {doctor_command('remove-node', 'NODE')}"
    yield node_finding(
        title=f"The cluster has {size} nodes: an even number adds no fault tolerance",
        detail=detail,
        subject=Subject("cluster", "size"),
        evidence=(
            EvidenceEntry(node.name, "", "an odd number of nodes", f"found in: {', '.join(node.known_from)}")
            for node in cluster.nodes
        ),
        remedies=Remedy(resize, (LIST_SERVERS,)),
    )
