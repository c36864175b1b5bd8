"""Data that a majority of empty or older stores would outvote (DL002, DL005)."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import (
    ClaimKind,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterable,
    Iterator,
    Kind,
    Mapping,
    Missing,
    Node,
    Position,
    Prediction,
    Reason,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    Store,
    StreamKey,
    Subject,
    check,
    held_streams,
    plural,
)
from symphony_doctor.internal_api import (
    MetaStore,
    awaits_copy,
    gaps_of,
    held_by,
    is_absent,
    node_finding,
    node_of,
    retention,
    timing,
)

from ..common.causes import DIVIDED, anywhere
from ..common.wording import listing, verb
from ..remedies.lost_machines import replace_machines
from ..remedies.paths import marker_of
from ..remedies.replacing import can_replace_others, copy_storage, has_all_replicated_streams, start_in_order
from ..remedies.unfinished_copies import finish_copy, release
from .data_loss_wording import MAX_EVIDENCE, claim_on, only_in_backups, stream_evidence, stream_names

_CLOCK_SKEW_SECONDS = 2 * timing.CLOCK_TOLERANCE
"""The assumed difference between the clocks of two stopped nodes, which cannot be read."""


@check(
    "DL002",
    name="empty-majority",
    severity=Severity.CRITICAL,
    needs=(Kind.STORE, Kind.RUNNING),
    # nodes of another identity do not vote, and the remedy for the identity copies the storage too
    explained_by=(*DIVIDED, *anywhere("DL008")),
    protects_data=True,
    compares=True,
    affects_requests=RequestEffect.LIKELY,
)
def empty_majority(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Nodes with empty stores would outvote the only nodes with data.

    What it means: servers with empty stores count toward the quorum. If they are a majority, they elect a leader
    without any streams, and the data of the other nodes is lost. This happens when two of three machines are replaced.

    How it is seen: most nodes have empty stores, another node has data, and there is no meta leader. After an
    election, the sign is a replica that is not current but has more messages than its leader. If its last message is
    recent, a second sample must confirm that it receives no more. The check also reports the file unfinished-copy,
    which an interrupted repair leaves in store_dir.

    What else it could be: the storage directory is not mounted yet.

    By hand: do not start the empty nodes. Stop the node with the data, copy its storage/ to the others, start all.

    Verify: `nats server report jetstream` shows a leader and all streams.
    """
    yield from gaps_of(cluster, Kind.STORE, Kind.RUNNING)
    # the prediction tells which nodes have data, which are empty, and which replicas lose against the majority
    prediction = Prediction(cluster)
    # Case 1: the election is over, and leaders lack messages that another node has.
    yield from _outvoted_findings(cluster, prediction)
    if prediction.maybe_outvoted:
        detail = f"a replica of {stream_names(prediction.maybe_outvoted)} has more messages than its leader"
        yield Gap(None, Missing.of(Reason.UNCONFIRMED, detail=detail))

    # Case 2: a repair was interrupted before it had copied a store to all empty nodes.
    joined, waiting = _nodes_with_marker(cluster, prediction)
    # the marker on a node that has joined is a mere leftover, unless a replica may have more messages than its leader
    if not prediction.outvoted and not prediction.maybe_outvoted:
        yield from map(_left_marker_finding, joined)
    if waiting:
        yield _unfinished_copy_finding(cluster, prediction, waiting)
        return

    # Case 3: the election is still to come, and the empty nodes would win it.
    if _is_majority_certainly_empty(cluster, prediction):
        yield _empty_majority_finding(cluster, prediction)


def _nodes_with_marker(cluster: Cluster, prediction: Prediction) -> tuple[list[Node], list[Node]]:
    """Return the nodes with the file unfinished-copy in two lists: those that have joined the cluster, and the rest.

    A repair leaves this marker on each node that is to get a copy of a store. If the operator has started such a node
    by hand and it follows a leader, replication fills its store. The rest still wait for the copy.
    """
    marked = [node for node in cluster.nodes if awaits_copy(node)]
    joined = [node for node in marked if node.is_up and _has_joined(cluster, prediction, node)]
    waiting = [node for node in marked if node not in joined]
    return joined, waiting


def _is_majority_certainly_empty(cluster: Cluster, prediction: Prediction) -> bool:
    """Tell whether nodes with empty stores would win the election, and it is known for each whether its server runs.

    A directory without storage/ may be only a copy of a node's configuration, so it does not prove an empty store.
    """
    empty = prediction.empty_majority
    are_states_known = all(isinstance(node.running, Seen) for node in cluster.nodes if node.name in empty)
    return bool(empty) and are_states_known


def _has_joined(cluster: Cluster, prediction: Prediction, node: Node) -> bool:
    """Tell whether a running node is part of a majority that includes a node with data and without a marker."""
    running = [other for other in cluster.nodes if other.is_up]
    has_source = any(held_streams(other) and not awaits_copy(other) for other in running)
    return has_source and len(running) >= cluster.majority and node.name not in prediction.empty_majority


def _marker_evidence(node: Node) -> EvidenceEntry:
    return EvidenceEntry(node.name, marker_of(node), "no marker of an unfinished copy", "present")


def _left_marker_finding(node: Node) -> Finding:
    """Return the finding that a node runs in the cluster, although it has the marker of an unfinished copy.

    A repair writes this marker file before it copies another node's store to the node, and the doctor starts no node
    that has it. The remedy moves it aside. If the interrupted repair has moved the node's former store aside,
    that store can have the only copy of streams. Then `fix` applies the remedy only if the operator selects it.
    """
    detail = "It was started by hand. The doctor does not restart it while it has the marker."
    replaced = node.store.get().replaced
    if replaced is not None:
        detail += f" Keep {replaced.path}: it may have the only messages of streams with one replica."
    return node_finding(
        title=f"{node.name} runs with the marker of an unfinished copy",
        detail=detail,
        nodes=(node.name,),
        evidence=(_marker_evidence(node),),
        remedies=replace(release(node), is_choice=replaced is not None),
    )


def _unfinished_copy_finding(cluster: Cluster, prediction: Prediction, waiting: list[Node]) -> Finding:
    """Return the finding that an interrupted repair has not yet copied a store to the ``waiting`` nodes.

    The remedy finishes the copy from the newest node that has streams and no marker. It also fills the other nodes
    of an empty majority, which could otherwise outvote the data.

    The marker is the file unfinished-copy, which a repair leaves on the nodes that await the copy. An empty majority is
    a majority of nodes with empty stores.
    """
    targets = [node for node in cluster.nodes if node in waiting or node.name in prediction.empty_majority]
    sources = _nodes_to_copy_from(cluster)
    names = listing(node.name for node in waiting)
    return node_finding(
        title=f"The copy of a store to {names} is not complete",
        detail=f"Do not start {names} yet. A node with an empty or older store can outvote the data, or drop messages.",
        subject=Subject("cluster", "storage"),
        nodes=tuple(node.name for node in targets),
        evidence=[_marker_evidence(node) for node in waiting],
        remedies=tuple(finish_copy(cluster, targets, _newest_first(cluster, sources))),
    )


def _nodes_to_copy_from(cluster: Cluster) -> list[str]:
    """Return the nodes whose store was read and has streams, and that do not wait for a copy themselves."""
    readable = [node for node in cluster.nodes if isinstance(node.store, Seen)]
    return [node.name for node in readable if held_streams(node) and not awaits_copy(node)]


def _empty_majority_finding(cluster: Cluster, prediction: Prediction) -> Finding:
    """Return the finding that the nodes with empty stores would outvote those that hold the data.

    If the first node with data has all replicated streams, its store is copied to the empty nodes. Otherwise the nodes
    start in order, the empty ones last. For new machines, `join --replace` is offered before either.
    """
    empty = prediction.empty_majority
    nodes_with_data = prediction.holders
    not_started = [name for name in empty if not node_of(cluster, name).is_up]
    if not_started:
        advice = f"Do not start {listing(not_started)} before you copy the storage there."
    else:
        advice = f"Stop {listing(empty)} now, and copy the storage there."

    # this is `join --replace`, or nothing unless all empty nodes are new machines
    remedies = list(_fill_new_machines(cluster, prediction))
    if has_all_replicated_streams(cluster, nodes_with_data[0]):
        remedies.append(copy_storage(cluster, nodes_with_data[0], empty))
    else:
        remedies.append(start_in_order(cluster, (*_newest_first(cluster, nodes_with_data), *empty)))

    streams = held_by(cluster, *nodes_with_data)
    evidence = []
    for node in cluster.nodes:
        actual = "present" if node.name in nodes_with_data else "missing"
        evidence.append(EvidenceEntry(node.name, node.store.where, "the state of the meta group", actual))
    return node_finding(
        title=f"{listing(empty)} {verb(len(empty), 'has an empty store', 'have empty stores')} and would outvote "
        f"{listing(nodes_with_data)}",
        detail=f"{listing(nodes_with_data)} {verb(len(nodes_with_data), 'has', 'have')} the only copy of the data. "
        f"{advice}",
        subject=Subject("cluster", "storage"),
        nodes=empty,
        evidence=evidence,
        remedies=remedies,
        # the claim states the same in a structured form, which can be tested against the cluster
        claims=(claim_on(ClaimKind.ONLY_COPY, streams, nodes_with_data),) if streams else (),
    )


def _fill_new_machines(cluster: Cluster, prediction: Prediction) -> tuple[Remedy, ...]:
    """Return the remedy with `join --replace`, if all empty nodes are SSH hosts without a nats.config; else nothing.

    That command makes the operator confirm each lost stream by name.

    A host without a nats.config is a machine that was just replaced. ``prediction.empty_majority`` names the nodes with
    empty stores, and ``prediction.emptied`` has the streams that only such a node had.
    """
    nodes = [node_of(cluster, name) for name in prediction.empty_majority]
    for node in nodes:
        is_ssh_host = (node.directory or "").startswith("ssh://")
        if not is_ssh_host or not is_absent(node.nats_config):
            return ()
    lost_streams: list[StreamKey] = []
    for node in nodes:
        lost_streams += prediction.emptied.get(node.name, ())
    loss = only_in_backups(lost_streams) if lost_streams else ""
    return replace_machines(cluster, prediction.empty_majority, loss)


def _newest_first(cluster: Cluster, names: Iterable[str]) -> tuple[str, ...]:
    """Sort nodes by their stores, the newest first: by the meta group's Raft index, then by the last message."""
    stores = {node.name: node.store.value for node in cluster.nodes if isinstance(node.store, Seen)}
    sort_keys = {}
    for name in names:
        store = stores[name]
        meta_index = store.meta.value.index if isinstance(store.meta, Seen) else 0
        last_written_at = max((position.written_at for position in store.positions), default=0.0)
        sort_keys[name] = (-meta_index, -last_written_at, name)
    return tuple(sorted(sort_keys, key=lambda name: sort_keys[name]))


def _outvoted_findings(cluster: Cluster, prediction: Prediction) -> Iterator[Finding]:
    """Yield a finding for each node that is already outvoted: it has messages that the leaders of its streams lack."""
    for name, streams in sorted(prediction.outvoted.items()):
        if has_all_replicated_streams(cluster, name):
            others = tuple(node.name for node in cluster.nodes if node.name != name)
            remedy = copy_storage(cluster, name, others)
        else:
            remedy = Remedy(
                f"Decide for each stream which copy is right, because other nodes have streams that {name} lacks",
                (),
                preconditions=(f"Keep a copy of the storage of {name}",),
            )
        yield node_finding(
            title=f"{name} has the only complete copy of {plural(len(streams), 'stream')}",
            detail=f"{stream_names(streams)} {verb(len(streams), 'is', 'are')} empty or incomplete on the other nodes. "
            f"Do not restart {name}, or it can delete its own messages.",
            nodes=(name,),
            evidence=stream_evidence(name, "JSZ", "the same number of messages on the leader", streams),
            remedies=remedy,
            # the claim states the same in a structured form, which can be tested against the cluster
            claims=(claim_on(ClaimKind.ONLY_COPY, streams, (name,)),),
        )


@check(
    "DL005",
    name="mixed-restore",
    severity=Severity.CRITICAL,
    needs=(Kind.STORE, Kind.STREAM_DIRECTORIES),
    protects_data=True,
    compares=True,
    affects_requests=RequestEffect.LIKELY,
)
def mixed_restore(cluster: Cluster, *, seconds_apart: float = 20.0) -> Iterator[Finding | Gap]:
    """The stores are from different times: the newest data would be rolled back.

    What it means: the newest messages or streams are only on a minority of the nodes, for example after a restore from
    backups of different times. After the start the majority decides, and they are deleted.

    How it is seen: a node has a stream that the state of the meta group on most disks does not know yet. Or the last
    message of a stream is neither in the store nor in the Raft log of most replicas, or is more than seconds_apart
    newer than theirs. The doctor compares the last message of up to 20 replicated streams, and only while less than a
    majority of the servers runs.

    What else it could be: copies that were made while the servers were running.

    By hand: copy storage/ of the newest node to all others before the first start. If another node has newer messages
    of some streams, or may have, start the nodes one at a time instead, from the newest store to the oldest.

    Verify: the last sequence of every stream is that of the newest copy.
    """
    yield from gaps_of(cluster, Kind.STORE, Kind.STREAM_DIRECTORIES)
    running = [node.name for node in cluster.nodes if node.is_up]
    if len(running) >= cluster.majority:
        return  # the election has already decided which data stays
    if any(awaits_copy(node) for node in cluster.nodes):
        return  # a repair has not finished copying a store, and check DL002 reports that
    stores = {node.name: node.store.value for node in cluster.nodes if isinstance(node.store, Seen)}
    newer_copies = _newer_copies_at_risk(cluster, stores, running, seconds_apart)
    if newer_copies:
        yield _mixed_restore_finding(cluster, stores, newer_copies)


def _newer_copies_at_risk(
    cluster: Cluster, stores: Mapping[str, Store], running_nodes: list[str], seconds_apart: float
) -> dict[str, dict[StreamKey, _NewerCopy]]:
    """Return the replicas that have data which the majority lacks, by node and then by stream.

    The majority can lack a whole stream that was created later, or the last messages of a stream. The replicas on
    ``running_nodes`` are not at risk, because a running server votes in the next election.
    """
    newer_copies: dict[str, dict[StreamKey, _NewerCopy]] = {}
    for copy in (*_later_streams(cluster, stores), *_later_messages(cluster, stores, seconds_apart)):
        if copy.node not in running_nodes:
            newer_copies.setdefault(copy.node, {})[copy.stream] = copy
    return newer_copies


def _mixed_restore_finding(
    cluster: Cluster, stores: Mapping[str, Store], newer_copies: Mapping[str, Mapping[StreamKey, _NewerCopy]]
) -> Finding:
    """Return the finding on the node with the most replicas that are newer than those of the majority.

    ``stores`` and ``newer_copies`` are by node. The remedy copies that node's store to all others, if that loses
    nothing. Otherwise it starts the nodes one at a time, from the newest store to the oldest.
    """
    newest_node = max(newer_copies, key=lambda name: (len(newer_copies[name]), name))
    others = tuple(name for name in sorted(stores) if name != newest_node)
    streams = sorted(newer_copies[newest_node])
    newest_nodes = _nodes_with_newer_copy(streams, newer_copies)
    outvoting = [name for name in others if name not in newest_nodes]
    evidence = _evidence_of_first(streams, newer_copies[newest_node])
    if can_replace_others(cluster, newest_node):
        remedy = copy_storage(cluster, newest_node, others)
    else:
        remedy = start_in_order(cluster, _newest_first(cluster, stores))
    return node_finding(
        title=f"The stores are from different times: the newest data is only on {listing(newest_nodes)}",
        detail=f"Do not start the nodes yet. {listing(outvoting or others)} would outvote {listing(newest_nodes)}, "
        f"and the newest messages of {stream_names(streams)} would be deleted.",
        subject=Subject("cluster", "storage"),
        nodes=(newest_node,),
        evidence=evidence,
        remedies=remedy,
        # the claim states the same in a structured form, which can be tested against the cluster
        claims=(claim_on(ClaimKind.ONLY_COPY, streams, newest_nodes),),
    )


def _nodes_with_newer_copy(
    streams: list[StreamKey], newer_copies: Mapping[str, Mapping[StreamKey, _NewerCopy]]
) -> list[str]:
    """Return the sorted names of the nodes that have a newer replica than the majority for any of the ``streams``.

    There can be several: in a cluster of five nodes, two nodes can have the newer data and still be a minority.
    """
    return [name for name, copies in sorted(newer_copies.items()) if not copies.keys().isdisjoint(streams)]


def _evidence_of_first(streams: list[StreamKey], copies: Mapping[StreamKey, _NewerCopy]) -> list[EvidenceEntry]:
    """Return the evidence that a node's replicas are newer, for at most ``MAX_EVIDENCE`` of the ``streams``."""
    evidence: list[EvidenceEntry] = []
    for key in streams[:MAX_EVIDENCE]:
        evidence += copies[key].evidence
    return evidence


class _NewerCopy(NamedTuple):
    """A node's copy of a stream, with data that the majority lacks."""

    node: str
    stream: StreamKey
    evidence: tuple[EvidenceEntry, ...]


def _later_messages(cluster: Cluster, stores: Mapping[str, Store], seconds_apart: float) -> Iterator[_NewerCopy]:
    """Yield the newest copy of each stream whose last message a majority of the replicas has never received.

    ``stores`` are by node name. A shorter replica has missed the message if its last one is more than ``seconds_apart``
    older, or if its Raft log shows that.
    """
    # a position is the sequence and the time of the last message in one node's replica
    for key, positions in _positions_by_stream(stores).items():
        stream = cluster.stream(key.account, key.name)
        replicas = stream.config.num_replicas if stream is not None else len(positions)
        newest_node = max(positions, key=lambda name: (positions[name].last_sequence, positions[name].written_at))
        newest = positions[newest_node]
        # if acknowledgements remove messages, the last one on a disk need not be the last one that arrived
        keeps_messages = stream is not None and not retention.removes_acknowledged(stream.config)
        lacking = [
            copy
            for copy in positions.values()
            if _lacks_newest(copy, newest, seconds_apart, keeps_messages=keeps_messages)
        ]
        does_majority_lack = 2 * len(lacking) > replicas
        if replicas > 1 and does_majority_lack:
            yield _NewerCopy(newest_node, key, _last_sequence_evidence(stores, key, positions, newest))


def _last_sequence_evidence(
    stores: Mapping[str, Store], stream: StreamKey, positions: Mapping[str, Position], newest: Position
) -> tuple[EvidenceEntry, ...]:
    """Return an entry for each node that compares the last sequence of its replica with that of the newest one."""
    expected = f"{stream.name} up to {newest.last_sequence}"
    return tuple(
        EvidenceEntry(name, stores[name].path, expected, f"up to {positions[name].last_sequence}")
        for name in sorted(positions)
    )


def _positions_by_stream(stores: Mapping[str, Store]) -> dict[StreamKey, dict[str, Position]]:
    """Return the position of the last message in each store, by stream and then by node."""
    positions: dict[StreamKey, dict[str, Position]] = {}
    for name, store in stores.items():
        for position in store.positions:
            key = StreamKey(position.account, position.stream)
            positions.setdefault(key, {})[name] = position
    return positions


def _lacks_newest(copy: Position, newest: Position, seconds_apart: float, *, keeps_messages: bool) -> bool:
    """Tell whether a replica has the newest message neither in its store nor in its Raft log.

    ``copy`` is the last message of this replica, and ``newest`` that of the longest one. A shorter replica lacks it if
    its last message is more than ``seconds_apart`` older. With ``keeps_messages``, for a stream that keeps acknowledged
    messages, it also lacks it if its Raft log ends (``logged_at``) before the newest message was written.
    """
    if copy.last_sequence >= newest.last_sequence:
        return False
    is_much_older = copy.last_sequence > 0 and newest.written_at - copy.written_at > seconds_apart
    if is_much_older:
        return True
    if not keeps_messages or copy.logged_at is None:
        return False
    return copy.logged_at < newest.written_at - _CLOCK_SKEW_SECONDS


def _later_streams(cluster: Cluster, stores: Mapping[str, Store]) -> Iterator[_NewerCopy]:
    """Yield the replicas of streams that were created after the newest state of the meta group that a majority has.

    ``stores`` are by node name. Suppose that three nodes have the meta group's log up to index 90, 70 and 60. Two nodes
    are a quorum, so a quorum has reached 70. Only the first node knows a stream that was created at index 80.
    """
    meta_states = _states_of_one_meta_group(stores)
    if not meta_states:
        return
    newest_first = sorted(meta_states, key=lambda name: -meta_states[name].index)
    newest_state = meta_states[newest_first[0]]
    quorum = newest_state.size // 2 + 1
    if len(newest_first) < quorum:
        return  # too few states were read to know that of the majority
    newer_minority = newest_first[: quorum - 1]
    older_nodes = newest_first[quorum - 1 :]
    later_streams = _streams_assigned_since(meta_states[older_nodes[0]], newest_state)
    if later_streams is None:
        return
    for name in newer_minority:
        # a directory proves that the stream existed: it is created only after a majority has stored the assignment
        for key in later_streams & held_by(cluster, name):
            expected = f"{key.name} is known, as on {name}"
            evidence = tuple(
                EvidenceEntry(other, stores[other].path, expected, "not known yet") for other in older_nodes
            )
            yield _NewerCopy(name, key, evidence)


def _states_of_one_meta_group(stores: Mapping[str, Store]) -> dict[str, MetaStore]:
    """Return the state of the meta group in each store where it was read, by node.

    The result is empty if the stores have different system accounts, since they then belong to different meta groups.
    """
    meta_states = {name: store.meta.value for name, store in stores.items() if isinstance(store.meta, Seen)}
    system_accounts = {state.system_account for state in meta_states.values()}
    return meta_states if len(system_accounts) == 1 else {}


def _streams_assigned_since(older: MetaStore, newer: MetaStore) -> set[StreamKey] | None:
    """Return the streams that only the newer state of the meta group has; ``None`` if the older one was unreadable."""
    if older.assignments is None:
        return None
    streams = {StreamKey(assigned.account, assigned.stream) for assigned in newer.assignments or ()}
    streams -= {StreamKey(assigned.account, assigned.stream) for assigned in older.assignments}
    return streams
