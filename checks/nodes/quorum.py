"""Quorum: whether a majority of the nodes is up."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    SYSTEM_BUCKETS,
    Claim,
    ClaimKind,
    Cluster,
    Doctor,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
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
    plural,
    quorum_of,
)
from symphony_doctor.internal_api import items_of, node_finding, node_of, require

from ..common.causes import AT_RISK, anywhere, on_same_node
from ..common.failure_causes import fatal_line, outdated_fatal_line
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

_EXPLAINED = (*(each for each in AT_RISK if each.code != "DL003"), *_CANNOT_START)
"""Nodes that must not be started yet, or cannot be."""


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
    """Less than a majority of the nodes is up: JetStream refuses writes.

    What it means: 'the internal data store requires a majority quorum before it can accept operations (2 of
    3 nodes, or 3 of 5)' (specification, Start the cluster). The servers count the peers of the meta group. A node
    that was removed from the routes is still a peer until it is removed from the meta group too.

    How it is seen: a node is up if its server responds or another server has a route to it; it is down if neither its
    client port nor its route port responds, while another server of the cluster does. Servers still list a route for
    minutes after a host stops responding, so a node that does not respond through that route is down. If no server
    responds, a node is down if its ports are closed and its log ends with a stop. On another host, closed ports are
    enough. If the log of a node ends with a fatal line, that line is the reason. Fix it before the start. Only the
    start is left if the disk has room again, or if the owner, file, setting or port in that line has changed since.

    What else it could be: a network fault between the doctor and the nodes. Or a server that is still loading its
    streams, as the log shows: that can take minutes, and begins again if you restart it.

    By hand: start the nodes that are down. Do not remove them from the meta group and do not delete anything: they may
    have the only copy of the data. If their machines are lost, use `symphony-doctor join --replace`.

    Verify: `nats server list` shows a majority, and `nats server report jetstream` a leader.
    """
    values = yield from require(cluster, lambda node: node.running)
    down = _down(values)
    quorum = quorum_of(cluster)
    up = quorum.votes(quorum.members - {*down})
    if down and up < quorum.needed:
        counted = "nodes" if quorum.size == cluster.size else "peers"
        removed = [peer.name for peer in quorum.removed]
        is_exact = quorum.members <= values.keys()
        noun, count = ("node", "counts as a peer") if len(removed) == 1 else ("nodes", "count as peers")
        still = f" Removed or renamed {noun} {listing(removed)} still {count}." if removed else ""
        yield _finding(
            cluster,
            values,
            down,
            f"Quorum is lost: {'' if is_exact else 'at most '}{up} of {quorum.size} {counted} "
            f"{verb(up, 'is', 'are')} up, {quorum.needed} {verb(quorum.needed, 'is', 'are')} needed",
            f"{_state(cluster, down)}.{still} Replicated streams need a quorum for writes.",
            *(_without_quorum(cluster, up) if up and is_exact and not quorum.remote else ()),
        )


def _without_quorum(cluster: Cluster, up: int) -> tuple[Remedy, ...]:
    """Return what to do if the nodes that are down never come: a new cluster can form without them."""
    there = [node for node in cluster.nodes if node.known_from != ("routes",)]
    unseen = [node.name for node in cluster.nodes if node not in there]
    if not unseen or not has_no_stream(cluster, there):
        return rescue(cluster, up // 2 + 1)
    condition = f"{listing(unseen)} {verb(len(unseen), 'does', 'do')} not exist"
    return (replace(form_again(there), condition=condition),)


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
    values, gaps = known(cluster, lambda node: node.running)
    yield from gaps
    down = _down(values)
    quorum = quorum_of(cluster)
    if down and not gaps and quorum.votes(quorum.members - {*down}) == quorum.needed:
        counted = "nodes" if quorum.size == cluster.size else "peers"
        yield _finding(
            cluster,
            values,
            down,
            f"{_state(cluster, down)}: the quorum is at risk",
            f"{quorum.needed} of {quorum.size} {counted} are up, the minimum for a quorum. "
            "If one more node fails, writes will stop.",
        )


@check(
    "QU004",
    name="node-down",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.RUNNING,),
    explained_by=(*_EXPLAINED, *on_same_node("SV009", kind="node", severity=Severity.ERROR)),
    affects_requests=RequestEffect.LIKELY,
)
def node_down(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node is down; the quorum is not at risk yet.

    What it means: the replicas on this node are missing. The cluster works, but tolerates one failure less.

    How it is seen: as for QU001. If the quorum is at risk or lost, QU002 or QU001 reports the node instead.

    What else it could be: a node that is restarting; use --wait to check again later. Without system-account
    credentials, it could also be a firewall between the doctor and the node.

    By hand: start the node. If its host does not respond, check the host and the network. If it is permanently lost,
    use `symphony-doctor join --replace`, or `symphony-doctor remove-node NODE` for a smaller cluster.

    Verify: `nats server list` shows every node.
    """
    values, gaps = known(cluster, lambda node: node.running)
    yield from gaps
    down = _down(values)
    quorum = quorum_of(cluster)
    up = quorum.votes(quorum.members - {*down})
    if down and (up > quorum.needed or (gaps and up == quorum.needed)):
        unknown = f", the state of {len(gaps)} is unknown" if gaps else ""
        counted = "nodes" if quorum.size == cluster.size else "peers"
        yield _finding(
            cluster,
            values,
            down,
            _state(cluster, down),
            f"{up - len(gaps)} of {quorum.size} {counted} are up{unknown}; {quorum.needed} are needed.",
        )


def _is_unread(node: Node) -> bool:
    """Tell whether the files of a node were not read, and its pod is not known to be absent."""
    return node.directory is None and not has_no_pod(node)


def _down(values: dict[str, Seen[Running]]) -> tuple[str, ...]:
    return tuple(sorted(node for node, seen in values.items() if not seen.value.up))


def _state(cluster: Cluster, down: tuple[str, ...]) -> str:
    nodes = [node for node in cluster.nodes if node.name in down]
    state = "still loading" if all(node.loading for node in nodes) else "down"
    return f"{listing(down)} {verb(len(down), 'is', 'are')} {state}"


def _unavailable(cluster: Cluster, keys: tuple[StreamKey, ...]) -> str:
    """Name streams with their accounts. Users' mirrors have the names of the system buckets, so they are counted."""
    assigned = Prediction(cluster).assignments or {}
    mirrors = {each for each in keys if each in assigned and assigned[each].is_mirror and each.name in SYSTEM_BUCKETS}
    names = [
        f"{each.name} of account {account.name}"
        if (account := cluster.account(each.account)) and account.name
        else each.name
        for each in keys
        if each not in mirrors
    ]
    counted = f"{plural(len(mirrors), 'mirror')} of system buckets in users' accounts" if mirrors else ""
    return "; ".join(filter(None, (listing(names, most=4) if names else "", counted)))


def _blocks_streams(cluster: Cluster, down: tuple[str, ...], unavailable: tuple[StreamKey, ...]) -> bool:
    """Tell whether streams wait for nodes that show no sign of life. Symphony creates its users' mirrors again."""
    if any(node.loading or node.has_process for node in cluster.nodes if node.name in down):
        return False
    if any(name in Prediction(cluster).emptied for name in down):
        return False  # its machine exists, and DL003 fills its new disk
    if any(key.name not in SYSTEM_BUCKETS or key.account == cluster.symphony_account for key in unavailable):
        return True
    # without the files of a node, the assignments are unknown
    return any(
        stream.state and not stream.by_leader and stream.config.num_replicas == PAIR for stream in cluster.streams
    )


def _finding(
    cluster: Cluster,
    values: dict[str, Seen[Running]],
    down: tuple[str, ...],
    title: str,
    detail: str,
    *further: Remedy,
) -> Finding:
    ends = {node.name: fatal for node in cluster.nodes if node.name in down and (fatal := fatal_line(node)) is not None}
    logs = {name: items_of(node_of(cluster, name).log) for name in down if name not in ends}
    stopped = [name for name, own in logs.items() if own and all(log.stopped for log in own)]
    words = [f"The log of {node} ends with: {fatal.text}." for node, fatal in ends.items()]
    outdated = {name: outdated_fatal_line(node_of(cluster, name)) for name in logs}
    words += (
        f"{name} stopped with: {line.text}. The cause seems to be gone." for name, line in outdated.items() if line
    )
    quorum = quorum_of(cluster)
    has_quorum = quorum.votes(quorum.members - {*down}) >= quorum.needed
    lacking = Prediction(cluster).unavailable_without(down) if has_quorum else ()
    unavailable = tuple((key.account, key.name) for key in lacking)
    if lacking:
        streams = _unavailable(cluster, lacking)
        words.insert(0, f"Unavailable until {listing(down)} {verb(len(down), 'is', 'are')} up: {streams}.")
    words += (f"{name} is loading {list_loading(its)}." for name in down if (its := node_of(cluster, name).loading))
    if stopped:
        ending = verb(len(stopped), f"log of {listing(stopped)} ends", f"logs of {listing(stopped)} end")
        words.append(f"The {ending} with a clean shutdown.")
    replacing = replace_machines(cluster)
    remedies = (*replacing, *bring_up(cluster, down), *further)
    if has_quorum and remedies and _blocks_streams(cluster, down, lacking):
        way_out = give_up_nodes(cluster, down)
        if replacing and not any(
            isinstance(step, Doctor) and step.command == "remove-node" for step in way_out.commands
        ):
            words.append(f"A replacement {removal_loss(cluster, down)}.")
        else:
            remedies += (way_out,)
    # nodes that were neither read nor found may be up
    unread = {(name,) for name in down if _is_unread(node_of(cluster, name))}
    routes = ((node.name, to) for node in cluster.nodes for to in items_of(node.configured_routes))
    lost = [(name, to) for name, to in routes if isinstance(to.probe, Missing) and to.probe.reason is Reason.UNRESOLVED]
    if lost and len(unread & {to.targets for _, to in lost}) == cluster.size - 1:
        title = f"Quorum is lost: the host names of {listing(down)} do not resolve"
        remedies = (dial_failure(cluster, lost[0][0], host_of(lost[0][1].address))[1], *bring_up(cluster, down))
    finding = node_finding(
        title=title,
        detail=" ".join((detail, *words)),
        subject=Subject("cluster", "quorum"),
        nodes=down,
        evidence=(
            *(
                EvidenceEntry(node, seen.where, "up", f"{'up' if seen.value.up else 'down'}: {seen.value.how}")
                for node, seen in sorted(values.items())
            ),
            *(EvidenceEntry(node, fatal.where, "no fatal line", fatal.text) for node, fatal in ends.items()),
        ),
        remedies=remedies,
        claims=(Claim(ClaimKind.WRITE_FAILS, streams=unavailable),) if unavailable else (),
    )
    return replace(finding, needs_cause_on_each_node=len(finding.nodes) > 1)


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
    if not any(isinstance(it, Seen) for node in cluster.nodes for it in (node.nats_config, node.server)):
        # only configured routes name a node that is down or cut off
        yield Gap(None, Missing.of(Reason.UNKNOWN, detail="the number of nodes"))
        return
    tolerates = size - cluster.majority
    yield node_finding(
        title=f"The cluster has {size} nodes: an even number adds no fault tolerance",
        detail=(
            "If one of the two nodes fails, the quorum will be lost, and writes will stop."
            if size == 2  # noqa: PLR2004 - a special case
            else f"{size} nodes tolerate {plural(tolerates, 'failed node')}, the same as {size - 1} nodes."
        ),
        subject=Subject("cluster", "size"),
        evidence=(
            EvidenceEntry(node.name, "", "an odd number of nodes", f"found in: {', '.join(node.known_from)}")
            for node in cluster.nodes
        ),
        remedies=Remedy(
            f"Add or remove a node, so that the cluster has {size - 1} or {size + 1}"
            + (", with symphony-doctor join or remove-node" if tolerates else ""),
            (LIST_SERVERS,),
        ),
    )
