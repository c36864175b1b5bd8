"""Which streams go into a restore point before a node starts, and when the server has deleted unassigned streams.

``prediction`` names the losses that it can foresee. These rules do not use it: a stream is kept unless there is
evidence that its node starts as it ran before, or that other nodes have it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import SettingChange
from symphony_doctor.model.effective import configured_system_account
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.jetstream import Assignment, Stream
from symphony_doctor.model.lookup import meta_leader, meta_view, reported_streams
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.steps import AnyStep, CopyFiles, Edit, Move, MoveAside, MoveTorn
from symphony_doctor.safety.empty_start import at_risk_in_start
from symphony_doctor.safety.gate import Gate
from symphony_doctor.safety.node_store import (
    StreamKey,
    assignments_in,
    meta_logs,
    meta_store,
    store_change,
    stream_directories,
)
from symphony_doctor.safety.second_copies import last_server_name
from symphony_doctor.safety.store_damage import StoreDamages


class LastRun(Struct, frozen=True):
    """How a server runs, or ran last. A text is empty if it is unknown."""

    server_name: str
    cluster_name: str
    system_account: str
    store: str
    version: str
    was_standalone: bool

    @classmethod
    def of(cls, node: Node) -> LastRun:
        """Return the values of a node's server. If it is down, they are those of its log or its files.

        If store_dir was changed under a running server, ``store`` is the path that it still uses, not the configured
        one.
        """
        pending_change = store_change(node) if node.is_up else None
        store_path = node.store.where
        if pending_change:
            store_path, _next_store_path = pending_change
        return cls(
            server_name=last_server_name(node),
            cluster_name=_text(node.cluster_name),
            system_account=_text(node.system_account),
            store=store_path,
            version=_text(node.version),
            was_standalone=isinstance(node.greeting, Seen) and not node.greeting.value.cluster,
        )

    def has_data_of(self, other: LastRun) -> bool:
        """Tell whether two runs of a server serve the same streams: as the same peer, and from the same store."""
        values = (
            (self.server_name, other.server_name),
            (self.system_account, other.system_account),
            (self.store, other.store),
        )
        is_changed = any(_is_known_to_change(own, others) for own, others in values)
        return not is_changed and self.was_standalone == other.was_standalone


def _text(evidence: Seen[str] | Missing) -> str:
    return evidence.value if isinstance(evidence, Seen) else ""


def starts_changed(node: Node, last_run: LastRun, stored_peers: Collection[str]) -> bool:
    """Tell whether a node's name, cluster, identity or store may differ from those with which its streams were written.

    ``stored_peers`` are the peer ids of the meta group in its store, under the system account of its nats.config.
    """
    if isinstance(node.nats_config, Missing):
        return True  # the next start is unknown
    config = node.nats_config.value
    # a name from the environment is known only from the server
    server_name = config.server_name.value if config.server_name else last_run.server_name
    joins_as_new_peer = last_run.was_standalone or peer_id(server_name) not in stored_peers
    if joins_as_new_peer:
        return True
    cluster_name = config.cluster.name.value if config.cluster and config.cluster.name else ""
    last_and_next_values = (
        (last_run.server_name, server_name),
        (last_run.cluster_name, cluster_name),
        (last_run.system_account, configured_system_account(config)),
        (last_run.store, node.store.where),
    )
    return any(_is_known_to_change(last, upcoming) for last, upcoming in last_and_next_values)


def _is_known_to_change(last: str, upcoming: str | None) -> bool:
    """Tell whether two values of a setting differ. An empty value is unknown, and does not count as a change."""
    return bool(last) and bool(upcoming) and last != upcoming


def changed_in_place(steps: Iterable[AnyStep]) -> frozenset[str]:
    """Return the nodes whose name, system account or store some steps change, and that keep their own streams.

    A node is omitted if its whole store is moved aside or replaced by that of another node. It then starts with no
    stream that only it has.
    """
    changed_nodes: set[str | None] = set()
    nodes_with_replaced_store: set[str | None] = set()
    for step in steps:
        match step:
            case CopyFiles(path=str(path)) if path.endswith("/jetstream") and step.to != step.node:
                nodes_with_replaced_store.add(step.to)
            case MoveAside() if step.path.endswith("/jetstream"):
                nodes_with_replaced_store.add(step.node)
            case Move() if "jetstream" in step.path.split("/"):
                changed_nodes.add(step.node)
            case MoveTorn() | Edit(change=SettingChange(key="server_name" | "system_account")):
                changed_nodes.add(step.node)
    return frozenset(name for name in changed_nodes - nodes_with_replaced_store if name)


def needs_protection(cluster: Cluster, node: Node, earlier_steps: Collection[AnyStep]) -> bool:
    """Tell whether only the doctor can start a node safely, after the ``earlier_steps`` of a printed remedy.

    That is so if the node has replicas without their Raft log, or must copy interest streams into an empty store.
    """
    own_steps = [step for step in earlier_steps if step.node == node.name]
    if any(isinstance(step, MoveAside) and step.path.endswith("/_js_") for step in own_steps):
        return any(node.name in stream.listed_by for stream in cluster.streams)
    gets_store = any(isinstance(step, CopyFiles) and "jetstream" in str(step.path) for step in earlier_steps)
    if gets_store or any(isinstance(step, Move | Edit) for step in own_steps):
        return False  # the node starts with other files than the snapshot has
    if at_risk_in_start(cluster, node):
        return True
    layout = node.store.value.layout if isinstance(node.store, Seen) else None
    if layout is None or not Gate(cluster).has_quorum:
        return False  # no peer can replace a replica, and the order of the printed starts can matter
    unlogged = StoreDamages(cluster).without_log(node, layout.raft_groups)
    return not stream_directories(node).isdisjoint(replica.key for replica in unlogged)


def assigned_streams(cluster: Cluster) -> set[StreamKey]:
    """Return the streams that a meta log has, or that a server runs with a Raft group."""
    logged = assignments_in(*(meta for _, meta in meta_logs(cluster)))
    grouped = (stream for stream in cluster.streams if stream.state is not None and stream.state.raft_group)
    return logged.keys() | {StreamKey(stream.account, stream.name) for stream in grouped}


def without_known_assignment(cluster: Cluster, node: Node) -> frozenset[StreamKey] | None:
    """Return the streams that a node will load and that no meta log has; ``None`` without evidence on that.

    If no log was read, they are the streams on its disk that its server does not serve.
    """
    if meta_logs(cluster):
        assigned = assigned_streams(cluster)
    elif isinstance(node.jetstream, Seen) and node.jetstream.lacking is None:
        assigned = {StreamKey(state.account, state.config.name) for state in reported_streams(node)}
    else:
        return None
    return frozenset(key for key in stream_directories(node) - assigned if key.name and _may_load(cluster, node, key))


def _may_load(cluster: Cluster, node: Node, key: StreamKey) -> bool:
    """Tell whether a server may find the account of a stream. Otherwise it neither loads nor deletes the stream."""
    if isinstance(node.accounts, Missing) or not is_account_key(key.account):
        return True
    return cluster.account(key.account) is not None


def replicated_on(cluster: Cluster, others: Iterable[Node], raft_groups: Collection[str]) -> set[StreamKey]:
    """Return the replicated streams in ``raft_groups`` that have a majority of their replicas running on ``others``.

    A stream is identified by its Raft group and not by its name, because a client can have deleted it and created
    another one with the same name.
    """
    running_names = {node.name for node in others if node.is_up}
    assignments = _assignments_on_running_nodes(cluster)
    streams = set()
    for stream in cluster.streams:
        key = StreamKey(stream.account, stream.name)
        if stream.state is not None and stream.state.raft_group:
            group = stream.state.raft_group
        else:
            group = assignments[key].raft_group if key in assignments else ""
        if group in raft_groups and _has_majority_on(stream, running_names):
            streams.add(key)
    return streams


def _assignments_on_running_nodes(cluster: Cluster) -> dict[StreamKey, Assignment]:
    """Return the stream assignments in the meta logs of the running nodes. Where they differ, the newest log wins."""
    logs = [meta for node, meta in meta_logs(cluster) if node.is_up]
    return assignments_in(*sorted(logs, key=lambda meta: meta.index))


def _has_majority_on(stream: Stream, node_names: set[str]) -> bool:
    """Tell whether a stream has several replicas, and more than half of them are on the named nodes."""
    replicas = stream.config.num_replicas
    replica_nodes = (stream.listed_by | stream.assigned) & node_names
    return replicas > 1 and 2 * len(replica_nodes) > replicas


def has_begun_orphan_timer(cluster: Cluster, node: Node) -> bool:
    """Tell whether a started server has a meta leader. That starts the timer of its orphan cleanup.

    The cleanup deletes the streams that have no assignment. If the server's view of the meta group is unknown, it is
    taken to have a leader if the cluster has a quorum, unless its files show that it has never had one.
    """
    if not node.is_up:
        return False
    if meta_view(node) is not None:
        return bool(meta_leader(node))
    meta = meta_store(node)
    has_never_had_leader = isinstance(meta, Seen) and meta.value.is_new
    return Gate(cluster).has_quorum and not has_never_had_leader
