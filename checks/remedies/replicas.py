"""Procedures that give streams their replicas again."""

from __future__ import annotations

import re
from collections.abc import Sequence

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    BackupLocation,
    Cluster,
    ClusterReplicas,
    Discard,
    Goal,
    Iterator,
    MoveAside,
    Node,
    Pause,
    Remedy,
    ReplicaChoice,
    Risk,
    Seen,
    Stream,
    StreamKey,
    Wait,
    on_each,
    quorum_of,
    replicas_wanted,
)
from symphony_doctor.internal_api import GROUP_NAME, Blocker, namespace_of, retention, timing, with_blocker

from ..common.wording import account_text, listing, verb
from .commands import (
    START,
    STOP,
    WAIT,
    nats,
    option,
    peer_removal,
)
from .paths import beside_store
from .procedures import account_label, discard, step, while_stopped
from .scaling import can_replicate, config_of, missing_tier, scale_down_and_back, scale_later

_ALL_REPLICATED = Wait(f"{Goal.CURRENT.value},JS001", minutes=5)

_MAX_REMEDIES = 5
"""The number of streams that get a separate remedy in one finding. The next report covers the next ones."""


def bring_back(cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...]) -> Remedy:
    """Return the remedy that starts the nodes with the last copies of some streams, and adds replicas on others.

    ``names`` are these nodes. One that was already removed from the cluster is removed again afterwards.
    """
    replicas = _replica_count_after_start(cluster, names)
    commands = [*step(f"1. Start {listing(names)}", *on_each(names, START))]
    commands += step("2. Wait until the cluster is healthy", WAIT)
    if replicas > 1:
        commands += _replicate(cluster, names, streams, replicas)
    remedy = Remedy(
        f"Start {listing(names)} and add replicas on other nodes",
        tuple(commands),
        Risk.DISRUPTIVE,
        preconditions=(f"Do not replace or remove {verb(len(names), 'this node', 'these nodes')} yet",),
    )
    # If check K8011 reports that the template of a pod's StatefulSet is wrong, that must be repaired before the start.
    causes = frozenset(("K8011", name) for name in names if namespace_of(cluster, name))
    if not causes:
        return remedy
    return with_blocker(remedy, Blocker((), causes))


def _replica_count_after_start(cluster: Cluster, names: tuple[str, ...]) -> int:
    """Return how many replicas a stream should have once the named nodes run again, beside those that are not down.

    If one of them was removed from the cluster, it returns only briefly. Three replicas are then enough to copy its
    data to other nodes.
    """
    available = [node for node in cluster.nodes if node.name not in names and not node.is_down]
    replicas = replicas_wanted(len(available) + len(names))
    includes_removed_node = any(cluster.node(name) is None for name in names)
    return min(replicas, 3) if includes_removed_node else replicas


def _replicate(
    cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...], wanted: int
) -> Iterator[AnyStep]:
    """Yield the steps that scale the streams of the nodes ``names`` to ``wanted`` replicas.

    Nodes that no longer belong to the cluster are then removed again, unless a stream cannot be replicated.
    """
    current_replicas: list[tuple[StreamKey, int]] = []
    unreplicable: list[str] = []
    for key in streams:
        config = config_of(cluster, key)
        if can_replicate(config):
            current_replicas.append((key, config.num_replicas if config is not None else 1))
        else:
            unreplicable.append(key.name)
    yield from scale_later("3. Add replicas", current_replicas, wanted)
    if unreplicable:
        yield from step(
            f"Keep {listing(names)} until you have a backup of {listing(unreplicable)}: "
            "persist_mode async allows no replicas"
        )
        return
    for name in names:
        if cluster.node(name) is None:
            yield from _remove_again(name)


def _remove_again(name: str) -> Iterator[AnyStep]:
    """Yield the commands that remove a node again, which had left the cluster and was started only for its data."""
    # the pause is for the consumers, which are replicated after their stream
    yield from step("4. Wait until all replicas are current", Pause(15), _ALL_REPLICATED)
    yield from step(f"5. Stop {name} again, and remove it immediately", STOP, node=name)
    yield from step(
        "6. Remove it from the meta group, with system-account credentials",
        replace(peer_removal(name, name), is_prepared=True),
    )


def _discard_replicas(cluster: Cluster, node: Node) -> Discard:
    """Return the declaration that a node discards its copies of all replicated streams.

    That is the effect of moving all its Raft logs aside: the leader of each stream then overrules the node's copy.
    """
    replicated = [
        stream for stream in cluster.streams if node.name in stream.listed_by and stream.config.num_replicas > 1
    ]
    return discard(node, (StreamKey(stream.account, stream.name) for stream in replicated))


def fetch_again(cluster: Cluster, node: Node, choices: Sequence[ReplicaChoice]) -> Remedy:
    """Return the remedy that moves a node's diverged replicas and their Raft logs aside.

    ``choices`` has one entry for each diverged stream. The node then fetches these streams from their leaders. Its
    other streams stay, also those with a single copy.
    """
    streams = [choice.stream for choice in choices]
    store = node.store.value.path if isinstance(node.store, Seen) else node.jetstream.get().store_dir
    destination = f"{beside_store(node, store)}/diverged"
    # the logs go first: an interrupted move must not leave a log without its messages
    moves = list(_move_raft_logs(cluster, node, choices, store, destination))
    for stream in streams:
        if not stream.config.is_file:
            continue  # it has no directory, and the stop drops its messages
        backup_path = BackupLocation(destination, f"/{stream.name}-{stream.account[:8]}")
        moves.append(MoveAside(f"{store}/{stream.account}/streams/{stream.name}", backup_path))
    changes = list(step("2. Move its copies and their Raft logs aside", *moves, node=node.name))
    if not all(choice.is_leader_kept for choice in choices):
        # without its log, the node would vote even for a replica that is behind
        changes += step("Wait until the other nodes have elected their leaders", Pause(int(timing.ELECTION)))
    return Remedy(
        f"Move {verb(len(streams), 'the copy', 'the copies')} on {node.name} aside, and let it fetch "
        f"{listing(dict.fromkeys(stream.name for stream in streams))} from the other nodes",
        while_stopped(
            (node.name,), *changes, stop=f"only {node.name}", start="it. It copies the streams from the other nodes"
        ),
        Risk.DISRUPTIVE,
    )


def _move_raft_logs(
    cluster: Cluster, node: Node, choices: Sequence[ReplicaChoice], store: str, destination: str
) -> Iterator[MoveAside]:
    """Yield the steps that move the Raft logs of a node's diverged streams from its ``store`` to ``destination``.

    The logs of its intact streams stay. A replica that has messages but no log applies the leader's recent entries a
    second time, and a repeated purge with ``keep`` removes too many messages. All logs go only if the node may have
    another history than the cluster, or if the Raft group of a stream is unknown.
    """
    raft_directory = f"{store}/{node.system_account.get()}/_js_"
    streams = [choice.stream for choice in choices]
    groups = {StreamKey(stream.account, stream.name): _raft_group_on(node, stream) for stream in streams}
    are_groups_known = all(groups.values())
    if not are_groups_known or any(_may_have_other_history(choice) for choice in choices):
        yield MoveAside(raft_directory, BackupLocation(destination, "/_js_"), discards=_discard_replicas(cluster, node))
        return
    for key, group in groups.items():
        backup_path = BackupLocation(destination, f"/{group}")
        yield MoveAside(f"{raft_directory}/{group}", backup_path, discards=discard(node, (key,)))


def _raft_group_on(node: Node, stream: Stream) -> str:
    """Return the directory name of a stream's Raft log; empty if it is unknown, or if the node's store lacks it."""
    group = stream.state.raft_group if stream.state is not None else ""
    if not re.fullmatch(GROUP_NAME, group):
        return ""
    layout = node.store.value.layout if isinstance(node.store, Seen) else None
    # the layout omits the groups of streams in memory, which have no log on disk
    is_absent = layout is not None and stream.config.is_file and group not in layout.raft_groups
    return "" if is_absent else group


def _may_have_other_history(choice: ReplicaChoice) -> bool:
    """Tell whether the diverged replicas of a stream may come from a split of the cluster's history, not from damage.

    The history splits if most nodes are restored from a backup. Then the Raft logs of all streams can differ, even
    where the messages are still equal.
    """
    if choice.has_purged:
        return False
    if choice.is_contested:
        return True
    newest_sequence = max(replica.last for replica in choice.kept)
    behind = [replica for replica in choice.odd if replica.last < newest_sequence]
    return len(behind) > len(choice.kept)


def refill(cluster: Cluster, stream: Stream, source: Node | None = None) -> Remedy:
    """Return the remedy that rebuilds the replicas of a stream from its leader, by scaling to 1 replica and back.

    If ``source`` is given, that node is made the leader first. If the account's JWT has limits by number of replicas
    (tiers), but none for 1 replica, the remedy only asks to add that tier.
    """
    goal = f"Scale {stream.name} to 1 replica, which deletes the other copies, and then back"
    if need := missing_tier(cluster, stream, 1):
        return Remedy(f"Add a tier: {need.sentence}", (), follow_ups=("Run symphony-doctor again",))
    scale_down, scale_back = scale_down_and_back(stream, stream.config.num_replicas, 1, goal)
    commands: list[AnyStep] = []
    leader = source.peer_name if source is not None else ""
    if leader:
        commands.append(_step_down(stream, leader))
        # servers before 2.11 elect any replica
        commands += step(f"Repeat that until {leader} is the leader")
    # pause, because a server that gets the stream again before it has deleted its copy keeps the old messages
    commands += (scale_down, Pause(10), scale_back)
    return Remedy(
        f"{goal}, with credentials of account {account_label(cluster, stream.account)}",
        tuple(commands),
        Risk.DISRUPTIVE,
        action="stream.refill",
        parameters=(("account", stream.account), ("leader", leader), ("stream", stream.name)),
        is_choice=True,
    )


def rebuild(cluster: Cluster, copies: ClusterReplicas, node: Node, votes: list[ReplicaChoice]) -> tuple[Remedy, ...]:
    """Return the next remedies for a node with diverged replicas; nothing if no repair is possible now.

    ``copies`` compares the replicas of all streams. For each diverged stream, ``votes`` says which replicas to keep.
    A new replica gets its messages from the leader, so the leader must be one of those. In order of preference:

    1. The node discards its replicas and fetches all these streams again.
    2. The streams whose leader has diverged get another leader.
    3. Each stream is refilled: scaled down and back up.
    """
    streams = [choice.stream for choice in votes]
    with_diverged_leader = [choice for choice in votes if not choice.is_leader_kept]
    if _can_fetch_safely(cluster, copies, node, votes):
        # A leader whose Raft log is newer than its messages sends nothing to a new replica. Scaling creates a new log,
        # so it is offered as a fallback.
        fallbacks = () if with_diverged_leader else (refill(cluster, streams[0]),)
        return fetch_again(cluster, node, votes), *fallbacks
    if with_diverged_leader:
        return tuple(_move_leaders(cluster, with_diverged_leader[:_MAX_REMEDIES]))
    if not _can_fetch(cluster, node):
        return ()  # scaling, too, needs a quorum of the other nodes and the system account
    # Scaling repairs one stream at a time, and stops no node.
    return tuple(refill(cluster, stream) for stream in streams[:_MAX_REMEDIES])


def _can_fetch_safely(cluster: Cluster, copies: ClusterReplicas, node: Node, votes: list[ReplicaChoice]) -> bool:
    """Tell whether a node can discard its replicas and fetch good ones from the leaders, without losing messages.

    ``votes`` has a replica choice for each diverged stream, in which ``odd`` are the diverged replicas. ``copies``
    compares the replicas of all streams, because the stop can let a diverged replica of another stream lead.
    """
    # If only this node has diverged, stopping it elects a good leader. A second diverged replica could lead instead.
    if any(not choice.is_leader_kept and len(choice.odd) > 1 for choice in votes):
        return False
    streams = [choice.stream for choice in votes]
    # A server that fetches an interest stream can drop the messages again, because it does not have the consumers yet.
    if any(retention.setting(stream.config, "retention") == "interest" for stream in streams):
        return False
    return _can_fetch(cluster, node) and _can_spare_node(cluster, copies, node, streams)


def _can_spare_node(cluster: Cluster, copies: ClusterReplicas, node: Node, diverged: list[Stream]) -> bool:
    """Tell whether no stream but the ``diverged`` ones loses messages if the other nodes overrule a node's replicas.

    ``copies`` compares the replicas of all streams. It reports a conflict if a discarded one has messages that would be
    lost.
    """
    diverged_keys = {(stream.account, stream.name) for stream in diverged}
    cost = copies.cost((_discard_replicas(cluster, node),))
    return all((conflict.stream.account, conflict.stream.name) in diverged_keys for conflict in cost.conflicts)


def _move_leaders(cluster: Cluster, choices: list[ReplicaChoice]) -> Iterator[Remedy]:
    """Yield a remedy for each diverged stream that makes a replica with the right messages its leader.

    That is the first current one among the replicas that its choice keeps. A stream without one is skipped.
    """
    for choice in choices:
        candidates = [replica.node for replica in choice.kept if replica.is_current]
        if not candidates:
            continue
        new_leader = cluster.node(candidates[0])
        if new_leader is not None:
            yield _lead(cluster, choice.stream, new_leader)


def _lead(cluster: Cluster, stream: Stream, node: Node) -> Remedy:
    """Return the remedy that makes a node the leader of a stream.

    Servers before 2.11 elect any replica, so further steps must wait for the next report.
    """
    return Remedy(
        f"Make {node.name} the leader of {stream.name}, with credentials of account "
        f"{account_text(cluster, stream.account)}",
        (_step_down(stream, node.peer_name),),
        Risk.DISRUPTIVE,
        action="stream.move-leader",
        parameters=(("account", stream.account), ("leader", node.peer_name), ("stream", stream.name)),
        preconditions=("Do not restart a node",),
        follow_ups=("Run symphony-doctor again",),
    )


def _step_down(stream: Stream, preferred: str) -> AnyStep:
    """Return the command that makes the leader of a stream step down in favour of the ``preferred`` server."""
    options = (*option("--preferred", preferred), "-f")
    return replace(nats("stream", "cluster", "step-down", name=stream.name, options=options), account=stream.account)


def _can_fetch(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node can fetch its streams again: the others have a quorum, and its system account is known."""
    quorum = quorum_of(cluster)
    running_voters = [
        other for other in cluster.nodes if other.name in quorum.members and other.is_up and other is not node
    ]
    return len(running_voters) >= quorum.needed and isinstance(node.system_account, Seen)
