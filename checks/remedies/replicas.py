"""Procedures that give streams their replicas again."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Aside,
    Cluster,
    Copies,
    Discard,
    Goal,
    Iterable,
    Iterator,
    MoveAside,
    Node,
    Pause,
    Remedy,
    Risk,
    Seen,
    Stream,
    StreamKey,
    Vote,
    Wait,
    on_each,
    quorum_of,
    replicas_wanted,
)

from ..common.wording import account_words, listing, verb
from .commands import (
    START,
    STOP,
    WAIT,
    nats,
    option,
    peer_removal,
)
from .paths import beside_store
from .procedures import MAX_STREAMS, discard, owner, step, while_stopped
from .scaling import can_replicate, config_of, missing_tier, scale_down_and_back, scale_later

_ALL_REPLICATED = Wait(f"{Goal.CURRENT.value},JS001", 5)

_MAX_REMEDIES = 5
"""Streams that a finding has a remedy of their own for: the next report has the next ones."""


def bring_back(cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...]) -> Remedy:
    """Start the node that has the last copies, and give their streams replicas on other nodes."""
    up = sum(not node.is_down for node in cluster.nodes if node.name not in names)
    wanted = replicas_wanted(up + len(names))
    if any(cluster.node(name) is None for name in names):
        wanted = min(wanted, 3)  # a removed node leaves again: not every other node has to be a replica
    commands = [*step(f"1. Start {listing(names)}", *on_each(names, START))]
    commands += step("2. Wait until the cluster is healthy", WAIT)
    if wanted > 1:
        commands += _replicate(cluster, names, streams, wanted)
    return Remedy(
        f"Start {listing(names)} and add replicas on other nodes. Only then replace or remove "
        f"{verb(len(names), 'it', 'them')}",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _replicate(
    cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...], wanted: int
) -> Iterator[AnyStep]:
    """Yield the steps that copy the streams of some nodes to others, and then take removed nodes out again."""
    replicable: list[tuple[StreamKey, int]] = []
    single: list[str] = []
    for key in streams:
        config = config_of(cluster, key)
        if can_replicate(config):
            replicable.append((key, config.num_replicas if config is not None else 1))
        else:
            single.append(key.name)
    yield from scale_later("3. Add replicas", replicable, wanted)
    if single:
        yield from step(
            f"Keep {listing(names)} until you have a backup of {listing(single)}: persist_mode async allows no replicas"
        )
        return
    for name in names:
        if cluster.node(name) is None:
            yield from _remove(name)


def _remove(name: str) -> Iterator[AnyStep]:
    """Yield the commands that remove a node again that was started for its data."""
    # the state of consumers follows that of their stream
    yield from step("4. Wait until all replicas are current", Pause(15), _ALL_REPLICATED)
    yield from step(f"5. Stop {name} again, and remove it immediately", STOP, node=name)
    yield from step(
        "6. Remove it from the meta group, with system-account credentials",
        replace(peer_removal(name, name), is_prepared=True),
    )


def replicas_of(cluster: Cluster, node: Node) -> Discard:
    """Return what a node gives up with its Raft logs: the leader of each replicated stream then overrules its copy."""
    held = (each for each in cluster.streams if node.name in each.listed_by and each.config.num_replicas > 1)
    return discard(node, (StreamKey(each.account, each.name) for each in held))


def fetch_again(cluster: Cluster, node: Node, streams: Iterable[Stream]) -> Remedy:
    """Let a node get streams anew from their leaders: its own copies and its Raft logs are moved aside.

    Its other streams stay, also those with a single copy.
    """
    every = tuple(streams)[:MAX_STREAMS]
    store = node.store.value.path if isinstance(node.store, Seen) else node.jetstream.get().store_dir
    kept = f"{beside_store(node, store)}/diverged"
    logs = MoveAside(
        f"{store}/{node.system_account.get()}/_js_", Aside(kept, "/_js_"), discards=replicas_of(cluster, node)
    )
    copies = (
        MoveAside(f"{store}/{each.account}/streams/{each.name}", Aside(kept, f"/{each.name}-{each.account[:8]}"))
        for each in every
    )
    return Remedy(
        f"Move {verb(len(every), 'the copy', 'the copies')} on {node.name} aside, and let it fetch "
        f"{listing(dict.fromkeys(each.name for each in every))} from the other nodes",
        while_stopped(
            (node.name,),
            *step("2. Move its copies and its Raft logs aside", logs, *copies, node=node.name),
            stop=f"only {node.name}",
            start="it. It copies the streams from the other nodes",
        ),
        Risk.DISRUPTIVE,
    )


def refill(cluster: Cluster, stream: Stream, source: Node | None = None) -> Remedy:
    """Make the replicas of a stream anew from the copy of its leader, which ``source`` becomes first."""
    goal = f"Scale {stream.name} to 1 replica, which deletes the other copies, and then back"
    if need := missing_tier(cluster, stream, 1):
        return Remedy(f"Add a tier first. {need.sentence}. Then run symphony-doctor again", ())
    down, back = scale_down_and_back(stream, stream.config.num_replicas, 1, goal)
    # a server that is given the stream again before it has deleted its copy keeps the old messages
    commands: list[AnyStep] = [down, Pause(10), back]
    leader = source.peer_name if source is not None else ""
    if leader:
        # servers before 2.11 elect any replica
        commands[:0] = _step_down(stream, leader), *step(f"Repeat that until {leader} is the leader")
    return Remedy(
        f"{goal}. Use credentials of account {owner(cluster, stream.account)}",
        tuple(commands),
        Risk.DISRUPTIVE,
        "stream.refill",
        (("account", stream.account), ("leader", leader), ("stream", stream.name)),
        is_choice=True,
    )


def rebuild(cluster: Cluster, copies: Copies, node: Node, votes: list[Vote]) -> tuple[Remedy, ...]:
    """Choose the next step. A new replica gets its messages from the leader, so a copy that stays must lead first."""
    # where the node leads and alone differs, its stop is enough for that
    misled = [vote for vote in votes if not vote.is_leader_kept and len(vote.odd) > 1]
    if not misled and _can_fetch(cluster, node):
        own = {(vote.stream.account, vote.stream.name) for vote in votes}
        cost = copies.cost((replicas_of(cluster, node),))
        if all((each.stream.account, each.stream.name) in own for each in cost.conflicts):
            return (fetch_again(cluster, node, [vote.stream for vote in votes]),)
    misled = [vote for vote in votes if not vote.is_leader_kept]
    if misled:
        return tuple(
            _lead(cluster, vote.stream, whole)
            for vote in misled[:_MAX_REMEDIES]
            if (whole := next((cluster.node(copy.node) for copy in vote.kept if copy.is_current), None)) is not None
        )
    # with its Raft logs the node would give up the best copy of another stream
    return tuple(refill(cluster, vote.stream) for vote in votes[:_MAX_REMEDIES] if _can_fetch(cluster, node))


def _lead(cluster: Cluster, stream: Stream, node: Node) -> Remedy:
    """Let a node lead. The next step waits for the next report: servers before 2.11 elect any replica."""
    return Remedy(
        f"Make {node.name} the leader of {stream.name}, with credentials of account "
        f"{account_words(cluster, stream.account)}. Do not restart a node. Then run symphony-doctor again",
        (_step_down(stream, node.peer_name),),
        Risk.DISRUPTIVE,
        "stream.move-leader",
        (("account", stream.account), ("leader", node.peer_name), ("stream", stream.name)),
    )


def _step_down(stream: Stream, preferred: str) -> AnyStep:
    options = (*option("--preferred", preferred), "-f")
    return replace(nats("stream", "cluster", "step-down", name=stream.name, options=options), account=stream.account)


def _can_fetch(cluster: Cluster, node: Node) -> bool:
    """Return whether the other nodes have a quorum without this one."""
    quorum = quorum_of(cluster)
    others = [each for each in cluster.nodes if each.name in quorum.members and each.is_up and each is not node]
    return len(others) >= quorum.needed and isinstance(node.system_account, Seen)
