"""Streams whose last copy is on a node that is down, removed, emptied or renamed (DL003)."""

from __future__ import annotations

from functools import cache, partial
from itertools import chain
from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import (
    ClaimKind,
    Cluster,
    Finding,
    Gap,
    Iterator,
    Kind,
    Mapping,
    Node,
    Prediction,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Severity,
    StreamKey,
    Subject,
    check,
    on_each,
    peer_id,
    plural,
    quorum_of,
)
from symphony_doctor.internal_api import (
    gaps_of,
    held_by,
    is_host_unreachable,
    is_unusable,
    items_of,
    node_finding,
    node_of,
    peer_label,
    possible_former_names,
    returns_with_its_data,
    with_precondition,
)

from ..common.causes import on_same_node
from ..common.unread import find_out, unread
from ..common.wording import listing, verb
from ..remedies.commands import PREPARED_START, edit
from ..remedies.lost_machines import give_up_nodes, replace_machines
from ..remedies.replicas import bring_back
from ..remedies.restoring import restore_from_backup
from ..remedies.settings import keep_name, restore_named_storage
from ..remedies.stores import (
    restore_storage,
)
from .data_loss_wording import claim_on, only_in_backups, stream_evidence, stream_names


@check(
    "DL003",
    name="last-copy",
    severity=Severity.CRITICAL,
    needs=(Kind.STREAMS, Kind.RUNNING),
    # a server that runs under the name of another one does not serve its copies until it gets its former name again
    explained_by=on_same_node("RT004"),
    protects_data=True,
    link="stream",
    affects_requests=RequestEffect.CERTAIN,
)
def last_copy(cluster: Cluster, *, restart_seconds: int = 300) -> Iterator[Finding | Gap]:
    """The only complete copy of a stream is on a node that is down or was removed.

    What it means: the streams cannot be used until that node is back. If it is replaced, renamed or removed as a peer,
    the servers create the streams again, empty. The old node deletes its copies when it starts.

    How it is seen: the state of the meta group on disk names the peers of each stream; all of them are down, no longer
    configured, or without the directory of the stream. Memory streams and mirrors are exempt. A changed server_name has
    the same effect: the server deletes the streams of its former name as soon as it starts.

    What else it could be: a node under repair. A node that went down less than restart_seconds ago, and still has its
    disk, counts as restarting.

    By hand: start the node again, add replicas with `symphony-doctor fix --select JS001`, and only then replace or
    remove the node. If its disk is lost, `symphony-doctor join --replace` restores the streams from a backup. If
    it has left the cluster for good, `symphony-doctor remove-node` gives them up.

    Verify: `nats stream info STREAM` shows replicas on other nodes.
    """
    yield from gaps_of(cluster, Kind.STREAMS, Kind.RUNNING)
    prediction = Prediction(cluster)
    # every copy is reachable if all peers run under their usual names
    if prediction.is_whole:
        return
    yield from _unreachable_findings(cluster, prediction, restart_seconds)
    # nodes that are down and have lost their disk, with the streams that only they had
    for name, streams in sorted(prediction.emptied.items()):
        # the node is one of a majority with empty stores, or its next start would use another store directory
        if name in prediction.empty_majority or name in prediction.store_changes:
            continue  # DL002 and DL004 report these with their cause
        yield _emptied_disk_finding(cluster, name, streams, has_other_store=name in prediction.unused)
    # nodes that will delete streams, because they start under another server_name
    for name, streams in sorted(prediction.renamed.items()):
        yield _pending_rename_finding(cluster, name, streams)


class _RenamedServer(NamedTuple):
    """A running node, and a server_name that it may have had before."""

    node: str
    former_name: str


def _unreachable_findings(cluster: Cluster, prediction: Prediction, restart_seconds: int) -> Iterator[Finding]:
    """Yield a finding for each group of absent peers that have the only copies of some streams.

    A peer is also absent if its server runs under a new name, because a peer's id is a hash of the server name. If
    all peers of a group were renamed and no disk has their streams, those streams are already deleted. They are
    reported together, in one last finding.

    A node that went down less than ``restart_seconds`` ago is expected to return, and does not count as absent.
    """
    streams_by_replica_nodes = _unreachable_streams(cluster, prediction, restart_seconds)
    renamed_by_peer_name = _renamed_servers(cluster)
    on_any_disk = held_by(cluster, *(node.name for node in cluster.nodes))
    deleted: list[StreamKey] = []
    for replica_nodes, streams in sorted(streams_by_replica_nodes.items()):
        are_all_renamed = set(replica_nodes).issubset(renamed_by_peer_name)
        if are_all_renamed and on_any_disk.isdisjoint(streams):
            deleted += streams
        else:
            yield _absent_peers_finding(cluster, replica_nodes, tuple(sorted(streams)), renamed_by_peer_name)
    if deleted:
        former_names = {server.node: server.former_name for server in renamed_by_peer_name.values()}
        yield _deleted_by_renaming_finding(cluster, former_names, tuple(sorted(deleted)))


def _absent_peers_finding(
    cluster: Cluster,
    replica_nodes: tuple[str, ...],
    streams: tuple[StreamKey, ...],
    renamed_by_peer_name: Mapping[str, _RenamedServer],
) -> Finding:
    """Return the finding on streams that may still exist, but only on the absent peers ``replica_nodes``.

    If all these peers run under new names, their servers can serve the streams again once they have their former
    names. That advice is given only if all stores were read.
    """
    are_all_renamed = set(replica_nodes).issubset(renamed_by_peer_name)
    if are_all_renamed and not unread(cluster, Kind.STORE):
        servers = [renamed_by_peer_name[name] for name in replica_nodes]
        return _former_name_finding(replica_nodes, streams, sorted(servers))
    return _only_copy_finding(cluster, replica_nodes, streams, renamed_by_peer_name)


def _only_copy_finding(
    cluster: Cluster,
    replica_nodes: tuple[str, ...],
    streams: tuple[StreamKey, ...],
    renamed: Mapping[str, _RenamedServer],
) -> Finding:
    """Return the finding that some streams are only on ``replica_nodes``, which are down, removed or renamed.

    ``renamed`` has the running servers that may have been renamed, by their previous peer name. If a relevant store was
    not read, the title only claims that the streams are placed there, and the remedy is to read it. Otherwise the
    remedy is to replace or start these nodes.
    """
    nodes_to_read = _stores_to_read(cluster, replica_nodes, renamed)
    if nodes_to_read:
        verb_phrase = f"{verb(len(streams), 'is', 'are')} placed"
        loss = f"that can lose {stream_names(streams)}"
        nodes = tuple(renamed[name].node if name in renamed else name for name in replica_nodes)
        remedies = [find_out(cluster, nodes_to_read, "whether the data is still there")]
    else:
        verb_phrase = verb(len(streams), "exists", "exist")
        loss = f"the only {verb(len(streams), 'copy', 'copies')} of {stream_names(streams)} would be lost"
        nodes = replica_nodes
        remedies = [*_replace_lost_machines(cluster, replica_nodes), bring_back(cluster, replica_nodes, streams)]
        # peers that are no longer nodes of the cluster can also be removed, with the loss of their streams
        remedies += _give_up_removed(cluster, replica_nodes, streams, renamed)
    return node_finding(
        title=f"{plural(len(streams), 'stream')} {verb_phrase} only on {listing(replica_nodes)}",
        detail=f"Do not replace, rename or remove {listing(replica_nodes)}: {loss}.",
        subject=Subject("node", ", ".join(replica_nodes)),
        nodes=nodes,
        evidence=stream_evidence(replica_nodes[0], "the state of the meta group", "a copy on a running node", streams),
        remedies=remedies,
        # a claim repeats the title in machine-readable form, so it is made only if the stores prove it
        claims=() if nodes_to_read else (claim_on(ClaimKind.ONLY_COPY, streams, replica_nodes),),
    )


def _stores_to_read(
    cluster: Cluster, replica_nodes: tuple[str, ...], renamed: Mapping[str, _RenamedServer]
) -> list[str]:
    """Return the nodes whose unread stores could show whether the streams on ``replica_nodes`` still exist.

    These are the replica nodes themselves, because their disks may have been replaced. If one of them was renamed, any
    other server may have been renamed too, so every unread store counts.
    """
    is_any_renamed = any(name in renamed for name in replica_nodes)
    return [name for name in unread(cluster, Kind.STORE) if name in replica_nodes or is_any_renamed]


def _former_name_finding(
    replica_nodes: tuple[str, ...], streams: tuple[StreamKey, ...], servers: list[_RenamedServer]
) -> Finding:
    """Return the finding on streams that are still on the disks of some servers, which run under new names."""
    nodes = tuple(server.node for server in servers)
    former_names = listing(server.former_name for server in servers)
    return node_finding(
        title=f"{plural(len(streams), 'stream')} {verb(len(streams), 'belongs', 'belong')} to the former server_name "
        f"of {listing(nodes)}",
        detail=f"Do not replace or remove {listing(nodes)}. Under a new name, a server with JetStream deletes its "
        f"copies of {stream_names(streams)}.",
        subject=Subject("node", ", ".join(replica_nodes)),
        nodes=nodes,
        evidence=stream_evidence(nodes[0], "the state of the meta group", "assigned to this server name", streams),
        remedies=edit("nats.config", nodes, f"set server_name back to {former_names}"),
    )


def _give_up_removed(
    cluster: Cluster,
    replica_nodes: tuple[str, ...],
    streams: tuple[StreamKey, ...],
    renamed: Mapping[str, _RenamedServer],
) -> tuple[Remedy, ...]:
    """Return the remedy that removes peers which are no longer nodes of the cluster, and gives up their streams.

    Return nothing if one of ``replica_nodes`` is still a node, perhaps under a new name, or if the running nodes
    have no quorum for the removal. QU004 has the same remedy for a node that is down.
    """
    quorum = quorum_of(cluster)
    running = {node.name for node in cluster.nodes if node.is_up}
    is_any_still_a_node = any(cluster.node(name) or name in renamed for name in replica_nodes)
    if is_any_still_a_node or quorum.votes(running) < quorum.needed:
        return ()
    follow_up = (
        f"Restore {stream_names(streams)} from a backup, or delete and create {verb(len(streams), 'it', 'them')} again"
    )
    cost = f"The messages of {stream_names(streams)}"
    return (replace(give_up_nodes(cluster, replica_nodes), follow_ups=(follow_up,), costs=(cost,)),)


def _emptied_disk_finding(
    cluster: Cluster, name: str, streams: tuple[StreamKey, ...], *, has_other_store: bool
) -> Finding:
    """Return the finding on a stopped node whose disk is empty, and that had the only copies of some streams.

    With ``has_other_store``, the node has an unused store elsewhere, which may have the streams. The finding then does
    not claim that they are lost.
    """
    emptied = "store" if has_other_store else "disk"
    return node_finding(
        title=f"{name} had the only copy of {plural(len(streams), 'stream')}, and its {emptied} is now empty",
        detail=f"If {name} starts now, {stream_names(streams)} will be created again without data. "
        "Restore its storage from a backup first.",
        nodes=(name,),
        evidence=stream_evidence(name, node_of(cluster, name).store.where, "the directory of the stream", streams),
        # the alternatives: replace the machine, restore its storage, start it without the data, or start it and then
        # restore the streams from a backup
        remedies=(
            *replace_machines(cluster, emptied=(name,), loss=only_in_backups(streams)),
            restore_storage(cluster, name),
            _start_without(name, streams),
            _restore_after(f"Start {name} with its empty disk", cluster, streams),
        ),
        claims=() if has_other_store else (claim_on(ClaimKind.LOST, streams),),
    )


def _pending_rename_finding(cluster: Cluster, name: str, streams: tuple[StreamKey, ...]) -> Finding:
    """Return the finding on a node whose next start, under a new server_name, deletes the only copies of streams."""
    finding = node_finding(
        title=f"{name} will start with a new server_name and delete the only copy of {plural(len(streams), 'stream')}",
        detail=f"{stream_names(streams)} {verb(len(streams), 'belongs', 'belong')} to the former server_name. "
        f"Do not start {name} before you restore that name.",
        subject=Subject("setting", f"{name}/server_name"),
        nodes=(name,),
        evidence=stream_evidence(name, node_of(cluster, name).store.where, "assigned to this server name", streams),
        remedies=keep_name(cluster, name),
    )
    # the former name of a stopped node is a stale peer
    return replace(finding, explains=("JS007",))


def _replace_lost_machines(cluster: Cluster, replica_nodes: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Return the remedy that replaces lost machines; nothing if the host of one of them may be reachable.

    ``replica_nodes`` are the names of the absent peers with the only copies of some streams. One that is no longer a
    node of the cluster counts as unreachable.
    """
    for name in replica_nodes:
        node = cluster.node(name)
        if node is not None and not is_host_unreachable(cluster, node):
            return ()
    return replace_machines(cluster)


def _renamed_servers(cluster: Cluster) -> dict[str, _RenamedServer]:
    """Return the running servers that may have had another name, by the label of the peer that they were then."""
    renamed = {}
    for node in cluster.nodes:
        if not node.is_up and not node.has_process:
            continue
        for name in possible_former_names(node):
            renamed[peer_label(cluster, peer_id(name))] = _RenamedServer(node=node.name, former_name=name)
    return renamed


def _deleted_by_renaming_finding(
    cluster: Cluster, former_names: dict[str, str], streams: tuple[StreamKey, ...]
) -> Finding:
    """Return the finding that servers deleted streams when they started under new names.

    ``former_names`` has the previous server_name by node.
    """
    nodes = tuple(sorted(former_names))
    return node_finding(
        title=f"{listing(nodes)} deleted {plural(len(streams), 'stream')}, because {verb(len(nodes), 'it', 'they')} "
        f"started with a new server_name",
        detail=f"The meta group knows {verb(len(nodes), 'this server', 'these servers')} as "
        f"{listing([former_names[node] for node in nodes])}. "
        "A server with a new name deletes its copies of all streams. "
        f"{stream_names(streams)} {verb(len(streams), 'is', 'are')} only in your backups.",
        subject=Subject("cluster", "server_name"),
        nodes=nodes,
        evidence=stream_evidence(nodes[0], "the state of the meta group", "a copy on a running node", streams),
        remedies=(
            restore_named_storage(cluster, former_names),
            _restore_after("Set the former server_name again, and check that the streams are empty", cluster, streams),
        ),
        claims=(claim_on(ClaimKind.LOST, streams),),
    )


def _restore_after(precondition: str, cluster: Cluster, streams: tuple[StreamKey, ...]) -> Remedy:
    """Return the last resort that restores some streams from a backup, once a server has created them again."""
    return replace(with_precondition(restore_from_backup(cluster, streams), precondition), is_last_resort=True)


def _start_without(name: str, streams: tuple[StreamKey, ...]) -> Remedy:
    """Return the last resort for a node whose disk is permanently lost: start it without the data of its streams.

    Until then, the cluster lacks that node.
    """
    return Remedy(
        f"Start {name} with its empty disk",
        on_each((name,), PREPARED_START),
        Risk.DESTRUCTIVE,
        condition="no copy of that disk exists",
        costs=(f"{stream_names(streams)} will be empty",),
        is_last_resort=True,
    )


def _shows_other_nodes(node: Node) -> bool:
    """Tell whether a node's server reports its peers, or its nats.config has usable routes."""
    return isinstance(node.jetstream, Seen) or (
        bool(items_of(node.configured_routes)) and not is_unusable(node.nats_config)
    )


def _unreachable_streams(
    cluster: Cluster, prediction: Prediction, restart_seconds: int
) -> dict[tuple[str, ...], list[StreamKey]]:
    """Return the streams whose complete copies are all on nodes that are down or no longer configured.

    Each key is the sorted names of the nodes with these copies. A stream is omitted if one of them is expected to
    return, such as a node that went down less than ``restart_seconds`` ago.
    """
    down_name_by_peer = {prediction.peer(node.name): node.name for node in cluster.nodes if node.is_down}
    lost_peers = _lost_peers(cluster, prediction, down_name_by_peer, restart_seconds)
    # the streams of a node that is about to be renamed have a separate finding
    streams_of_renamed = set(chain.from_iterable(prediction.renamed.values()))

    label_of = cache(partial(peer_label, cluster))
    streams_by_replica_nodes: dict[tuple[str, ...], list[StreamKey]] = {}
    # `copies` has for each stream the ids of the peers with a complete copy
    for key, peers in prediction.copies.items():
        if peers and peers <= lost_peers and key not in streams_of_renamed:
            replica_nodes = tuple(sorted(map(label_of, peers)))
            streams_by_replica_nodes.setdefault(replica_nodes, []).append(key)
    return streams_by_replica_nodes


def _lost_peers(
    cluster: Cluster, prediction: Prediction, down_name_by_peer: Mapping[str, str], restart_seconds: int
) -> set[str]:
    """Return the ids of the peers that were removed from the configuration, or are down and not expected back.

    ``down_name_by_peer`` has the names of the nodes that are down, by peer id. A node is expected back if, for
    example, it went down less than ``restart_seconds`` ago.
    """
    returning_peers = {
        peer
        for peer, name in down_name_by_peer.items()
        if _is_expected_back(cluster, prediction, name, restart_seconds)
    }
    return (down_name_by_peer.keys() | _removed_peers(cluster, prediction)) - returning_peers


def _is_expected_back(cluster: Cluster, prediction: Prediction, name: str, restart_seconds: int) -> bool:
    """Tell whether a node that is down is expected to return with its data.

    It is if it went down less than ``restart_seconds`` ago, if the whole cluster is stopped, or if its StatefulSet is
    about to create its pod.
    """
    is_cluster_stopped = not any(node.is_up for node in cluster.nodes)
    return (
        prediction.is_restarting(name, restart_seconds)
        or is_cluster_stopped
        or returns_with_its_data(cluster, node_of(cluster, name))
    )


def _removed_peers(cluster: Cluster, prediction: Prediction) -> set[str]:
    """Return the ids of the peers that have a copy of a stream, but are none of the cluster's nodes.

    Return none unless all nodes are known, with their server names. A node whose name is unknown could be such a peer,
    and without the routes, further nodes could exist.
    """
    are_all_names_known = all(isinstance(node.server_name, Seen) for node in cluster.nodes)
    if not are_all_names_known or not any(map(_shows_other_nodes, cluster.nodes)):
        return set()
    configured_peers = {prediction.peer(node.name) for node in cluster.nodes}
    return set(chain.from_iterable(prediction.copies.values())) - configured_peers
