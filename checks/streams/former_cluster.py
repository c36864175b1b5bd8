"""Streams that belong to a former name of the cluster (JS041)."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    Edit,
    Finding,
    Gap,
    Iterator,
    Kind,
    Remedy,
    Risk,
    Seen,
    SettingChange,
    Severity,
    Start,
    Stop,
    StreamKey,
    Subject,
    Wait,
    check,
    has_gateways,
    on_each,
    plural,
    replicas_wanted,
)
from symphony_doctor.internal_api import assignments_in, gaps_of, meta_logs, node_finding

from ..common.causes import DIVIDED
from ..common.wording import listing, verb
from .data_loss_wording import distinct_streams, stream_evidence, stream_names


@check(
    "JS041",
    name="cluster-renamed",
    severity=Severity.WARNING,
    needs=(Kind.CLUSTER_NAME,),
    explained_by=DIVIDED,
)
def cluster_renamed(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The cluster was renamed, and older streams still belong to its former name.

    What it means: the streams work, but the servers look for new replicas only in a cluster with the former name. They
    refuse to scale such a stream up ('no suitable peers for placement', 10005), and cannot replace a removed peer.
    It is an error if one of these streams has too few replicas.

    How it is seen: the log of the meta group has another cluster for a stream than the name that all nodes have. The
    doctor reads that log if a stream has one replica, a node is down, or it has no access to the system account.

    What else it could be: nothing, unless gateways lead to a cluster with that name. The check is then silent.

    By hand: stop all nodes, set cluster.name back on each, and start them. Nodes with different names refuse each
    other, so a rolling restart does not work. To keep the new name, back up, delete and restore the older streams.

    Verify: `nats stream edit STREAM --replicas 3` succeeds.
    """
    yield from gaps_of(cluster, Kind.CLUSTER_NAME)
    streams_by_name = streams_by_former_name(cluster)
    if not streams_by_name:
        return

    streams = distinct_streams(streams_by_name.values())
    blocks_repair = any(_needs_more_replicas(cluster, key) for key in streams)
    recreate_streams = Remedy(
        "Back up, delete and restore these streams", (), Risk.DESTRUCTIVE, condition="the new name must stay"
    )
    yield node_finding(
        title=f"The cluster was renamed: {plural(len(streams), 'stream')} still "
        f"{verb(len(streams), 'belongs', 'belong')} to {listing(sorted(streams_by_name))}",
        detail=f"The servers will refuse more replicas for {stream_names(streams)}, "
        "with 'no suitable peers for placement'.",
        subject=Subject("cluster", "former name"),
        nodes=(node.name for node in cluster.nodes),
        evidence=stream_evidence("cluster", "the state of the meta group", "the current cluster.name", streams),
        remedies=(_rename_back(cluster, streams_by_name), recreate_streams),
        severity=Severity.ERROR if blocks_repair else None,
    )


def _needs_more_replicas(cluster: Cluster, key: StreamKey) -> bool:
    stream = cluster.stream(key.account, key.name)
    return stream is not None and stream.config.is_file and stream.config.num_replicas < replicas_wanted(cluster.size)


def _rename_back(cluster: Cluster, streams_by_name: dict[str, list[StreamKey]]) -> Remedy:
    """Return the remedy that gives the cluster the former name with the most streams.

    All nodes stop together, because nodes with different cluster names refuse each other.
    """
    former_name = max(sorted(streams_by_name), key=lambda name: len(streams_by_name[name]))
    costs = ["Clients have no service while the nodes are down"]
    other_streams = _assigned_clusters(cluster).keys() - set(streams_by_name[former_name])
    if other_streams:
        costs.append(f"The same problem then affects {stream_names(sorted(other_streams))}")
    nodes = [node.name for node in cluster.nodes]
    return Remedy(
        f"Set cluster.name back to {former_name} in nats.config on all nodes, while all are stopped",
        (
            *on_each(nodes, Stop()),
            *on_each(nodes, Edit(("nats.config",), SettingChange("cluster.name"))),
            *on_each(nodes, Start()),
            Wait(minutes=3),
        ),
        Risk.DISRUPTIVE,
        costs=tuple(costs),
    )


def streams_by_former_name(cluster: Cluster) -> dict[str, list[StreamKey]]:
    """Return the streams that are assigned to another cluster name than all nodes have, by that name.

    The result is empty if the nodes do not agree on a name, or if gateways may lead to a cluster with the other name.
    """
    configured_names = {node.cluster_name.value for node in cluster.nodes if isinstance(node.cluster_name, Seen)}
    if len(configured_names - {None}) != 1 or has_gateways(cluster):
        return {}
    # A server keeps its old cluster name until it restarts, even if its file has a new one. A name that a server still
    # runs with is therefore not a former name
    running_names = {node.greeting.value.cluster for node in cluster.nodes if isinstance(node.greeting, Seen)}
    streams_by_name: dict[str, list[StreamKey]] = {}
    for key, name in _assigned_clusters(cluster).items():
        if name not in configured_names and name not in running_names:
            streams_by_name.setdefault(name, []).append(key)
    return streams_by_name


def _assigned_clusters(cluster: Cluster) -> dict[StreamKey, str]:
    """Return the cluster of each stream, from the newest log of the meta group."""
    newest = max((meta for _, meta in meta_logs(cluster)), key=lambda meta: meta.index, default=None)
    assignments = assignments_in(newest) if newest is not None else {}
    return {key: assignment.cluster for key, assignment in assignments.items() if assignment.cluster}
