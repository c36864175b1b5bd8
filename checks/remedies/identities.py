"""Choice of the identity to keep when nodes have different ones, and the steps to share it."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace
from symphony_doctor.api import (
    SYSTEM_BUCKETS,
    AnyStep,
    Aside,
    ByHand,
    Cluster,
    Copies,
    CopyConfiguration,
    Doctor,
    Inspect,
    Missing,
    MoveAside,
    Node,
    NodePath,
    Pause,
    Prediction,
    Remedy,
    Risk,
    Seen,
    StreamKey,
    former_system_account,
    groups,
    held_streams,
    known,
    path_argument,
    plural,
    pod_of,
)
from symphony_doctor.internal_api import gaps_in, held_by, is_absent, meta_leader, meta_view, node_of

from ..common.wording import listing, verb
from .backups import back_up_streams, replicate_restored, require_backups, restore_stream
from .commands import PREPARED_START, STOP, WAIT, open_file
from .paths import accounts_of, copy_accounts, copy_store, move_store_aside, storage_of
from .procedures import MAX_STREAMS, discard, owner, step


def group_to_keep(cluster: Cluster, grouped: list[tuple[str, ...]]) -> tuple[str, ...]:
    """Return the group of nodes whose identity the others get: that of the data, however many nodes have another one.

    Where the groups hold copies of the same streams they were one cluster, and the identity of most nodes is kept.
    """
    former = {account for node in cluster.nodes if (account := former_system_account(node)) is not None}
    for group in grouped:
        if len(former) == 1 and former == {_system_account(cluster, name) for name in group}:
            return group  # its meta group is the one that knows the streams
    largest = grouped[0]
    richest = max(grouped, key=lambda group: weight(cluster, group))
    was_one = held_by(cluster, *largest) & held_by(cluster, *richest) or not held_by(cluster, *richest)
    return largest if was_one and len(largest) > len(grouped[1]) else richest


def weight(cluster: Cluster, names: Iterable[str]) -> tuple[int, int, int]:
    """Return how much data some nodes hold: streams of users, then all streams, then the messages that users wrote."""
    every = tuple(names)
    data = data_of(cluster, every)
    streams = (cluster.stream(key.account, key.name) for key in data)
    copies = Copies(cluster)
    messages = sum(
        max((copy.last for copy in copies.of(each).values() if copy.node in every), default=0)
        for each in filter(None, streams)
    )
    return len(data), len(held_by(cluster, *every)), messages


def kept_and_foreign(cluster: Cluster) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the nodes whose operator is kept, and those with another one; nothing where all have the same."""
    operators, _ = known(cluster, lambda node: node.operator)
    grouped = groups(operators, lambda operator: frozenset(operator.keys))
    if len(grouped) < 2:  # noqa: PLR2004 - one group is agreement
        return (), ()
    kept = group_to_keep(cluster, grouped)
    return kept, tuple(sorted(set(operators) - set(kept)))


def join_arguments(cluster: Cluster, primary: str) -> tuple[str, ...] | None:
    """Return the directories for `symphony-doctor join` with the data of one node; ``None`` where it cannot be used.

    It needs the directories of all nodes, and does not take over the meta group of a cluster that lost its quorum.
    """
    places = {
        node.name: node.directory if node.directory.startswith("ssh://") else path_argument(node.directory)
        for node in cluster.nodes
        if node.directory and pod_of(node) is None
    }
    unknown = has_unknown_data(cluster, places)
    if len(places) < cluster.size or cluster.foreign_servers or Prediction(cluster).assignments or unknown:
        return None
    return (places.pop(primary), *places.values())


def keep_one(cluster: Cluster, primary: str, foreign: Iterable[str], places: tuple[str, ...]) -> Remedy:
    """Keep the data of one identity in the cluster. That of the others stays on their disks: accounts cannot merge."""
    nodes = [node_of(cluster, name) for name in foreign]
    # a temporary key needs a response from every connected server, and those of another identity give none
    running = (node.name for node in cluster.nodes if node.name != primary and node.is_up)
    stop = [command for name in running for command in step("Stop the other nodes", STOP, node=name)]
    # join reads the streams from the running server
    start = step(
        f"Start only {primary}. No other node has its identity, so it deletes nothing",
        PREPARED_START,
        Pause(10),
        node=primary,
    )
    # credentials that the doctor was given can be those of another identity
    is_rejected = node_of(cluster, primary).is_up and isinstance(node_of(cluster, primary).server, Missing)
    account = _system_account(cluster, primary) if is_rejected else None
    heading = "The data of the first node stays. Give system credentials of that node with --creds"
    commands = [
        *stop,
        *(() if node_of(cluster, primary).is_up else start),
        *(ByHand(heading=heading, discards=discard(node, held_streams(node))) for node in nodes),
        Doctor("join", places, account, heading=heading),
    ]
    return Remedy(
        f"Keep the data of {primary}, and join the other nodes to it. "
        f"The data of {listing(node.name for node in nodes)} is moved aside and stays on the disk",
        tuple(commands),
        Risk.DISRUPTIVE,
        "cluster.join",
        (("primary", primary),),
    )


def choice_of_data(cluster: Cluster, names: Iterable[str]) -> str:
    """Return the decision between nodes of several identities, with what each of them holds."""
    weights = {name: weight(cluster, (name,)) for name in names}
    holdings = (
        f"{name} has {plural(streams, 'stream')}"
        + (f", and users wrote at least {plural(messages, 'message')}" if messages else "")
        for name, (_, streams, messages) in sorted(weights.items(), key=lambda item: item[1], reverse=True)
    )
    return f"Decide whose data stays in the cluster: {'; '.join(holdings)}"


def source_of(cluster: Cluster, group: Iterable[str]) -> str:
    """Return the node of a group to copy the configuration from: the one that holds the most streams."""
    return max(group, key=lambda name: len(held_by(cluster, name)))


def data_of(cluster: Cluster, names: Iterable[str]) -> frozenset[StreamKey]:
    """Return the streams on the disks of some nodes, without the buckets that Symphony makes by itself."""
    return frozenset(key for key in held_by(cluster, *names) if key.name not in SYSTEM_BUCKETS)


def has_unknown_data(cluster: Cluster, names: Iterable[str]) -> tuple[str, ...]:
    """Return the nodes of which it is not known what they hold."""
    nodes = (
        node
        for node in map(cluster.node, names)
        if node is not None and (not isinstance(node.streams, Seen) or node.streams.lacking)
    )
    return tuple(node.name for node in nodes if gaps_in(node.name, node.stream_directories))


def _system_account(cluster: Cluster, name: str) -> str | None:
    node = cluster.node(name)
    return node.system_account.value if node is not None and isinstance(node.system_account, Seen) else None


def share_identity(cluster: Cluster, kept: tuple[str, ...], others: Iterable[str]) -> Remedy:
    """Give some nodes the identity of ``kept``, one node after the other; nothing that they hold is deleted.

    ``accounts/`` is replaced, or the discarded accounts would spread to all nodes. ``storage/`` is moved aside unless
    it belongs to the meta group that is kept. Streams that only the others have are backed up before and restored.
    """
    source = source_of(cluster, kept)
    targets = tuple(others)
    unknown = has_unknown_data(cluster, (*kept, *targets))
    if unknown:
        return _read_stores(cluster, unknown)
    own = data_of(cluster, targets) - data_of(cluster, kept)
    keeping = (name for name in targets if keeps_store(cluster, kept[0], node_of(cluster, name)))
    lost = tuple(sorted(own - held_by(cluster, *keeping)))
    foreign = [name for name in targets if not keeps_store(cluster, source, node_of(cluster, name))]
    # empty stores would outvote the only copy of the data
    at_once = len(foreign) >= cluster.majority and bool(held_by(cluster, *kept))
    commands = [*_back_up(cluster, targets, lost)]
    left = set(lost)
    for node in (node_of(cluster, name) for name in targets):
        commands += _replace(cluster, source, node, lost, left & held_streams(node), starts=not at_once)
        left -= held_streams(node)
    if at_once:
        commands += _start_with_copies(cluster, source, foreign)
    commands += _restore(cluster, source, targets, lost)
    commands += replicate_restored("Add the replicas", cluster, lost)
    backup = f"Back up {plural(len(lost), 'stream')} of {listing(targets)} first. Then copy" if lost else "Copy"
    return Remedy(
        f"{backup} symphony.config and nats.config from {source} to {listing(targets)}"
        + (", one node at a time" if len(targets) > 1 and not at_once else "")
        + ". In the copy, set the node's own network.uiport, server_name, ports and cluster block"
        + (f". Then copy the storage of {source}" if at_once else ""),
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _read_stores(cluster: Cluster, names: tuple[str, ...]) -> Remedy:
    """Ask for the evidence without which the only copy of the data could be moved aside."""
    return Remedy(
        f"Run symphony-doctor again once it can read the {verb(len(names), 'store', 'stores')} of {listing(names)}. "
        "The identity to keep depends on the data there",
        tuple(
            Inspect(("ls", "-l", NodePath(storage_of(node_of(cluster, name)))), as_root=True, node=name)
            for name in names
        ),
    )


def keeps_store(cluster: Cluster, source: str, node: Node) -> bool:
    """Return whether a store has the state of the meta group that is kept."""
    account = _system_account(cluster, source)
    return account is not None and account in _accounts(node)


def _accounts(node: Node) -> tuple[str, ...]:
    """Return the accounts that have a directory in the store."""
    return node.store.value.accounts if isinstance(node.store, Seen) else ()


def _replace(
    cluster: Cluster,
    source: str,
    node: Node,
    saved: Iterable[StreamKey],
    backed_up: Iterable[StreamKey],
    *,
    starts: bool,
) -> Iterator[AnyStep]:
    moved: dict[str, Aside] = {}
    store: Iterable[AnyStep] = ()
    storage = storage_of(node)
    if not keeps_store(cluster, source, node):
        if not is_absent(node.store):
            unsaved = discard(node, data_of(cluster, (node.name,)).difference(saved))
            store = (move_store_aside(node, unsaved),)
    elif (own := _system_account(cluster, node.name)) != _system_account(cluster, source) and own in _accounts(node):
        # the meta group that the node began with its own system account, if it has started since
        moved[f"{storage}/jetstream/{own}"] = Aside(f"{storage}.{own}")
    if not is_absent(node.account_files):
        accounts = accounts_of(node)
        moved[accounts] = Aside(accounts)
    yield from step(
        f"Stop {node.name} and move its data aside",
        *require_backups(backed_up),
        STOP,
        *store,
        *(MoveAside(old, new) for old, new in moved.items()),
        node=node.name,
    )
    yield from copy_accounts(f"Copy the account JWTs of {source} to {node.name}", node_of(cluster, source), node)
    yield from step(
        f"Copy the configuration of {source}. Set the uiport, server_name, ports and cluster block of {node.name}",
        CopyConfiguration(source),
        *((_START,) if starts else ()),
        node=node.name,
    )
    if starts:
        yield from step(f"Wait until {node.name} is healthy", WAIT)


_START = replace(PREPARED_START, is_replaced=True)


def _start_with_copies(cluster: Cluster, source: str, targets: list[str]) -> Iterator[AnyStep]:
    """Yield the commands that give the store of one node to others, and start all nodes with it."""
    heading = f"Stop {source} and copy its storage"
    yield from step(heading, STOP, node=source)
    for name in targets:
        yield from step(heading, *copy_store(node_of(cluster, source), node_of(cluster, name)))
    for node in cluster.nodes:
        start = _START if node.name in targets else PREPARED_START
        yield from step("Only if all copies succeeded: start all nodes", start, node=node.name)
    yield from step("Wait until the cluster is healthy", WAIT)


def _back_up(cluster: Cluster, targets: Iterable[str], streams: Collection[StreamKey]) -> Iterator[AnyStep]:
    """Yield the commands that save streams of nodes whose identity is given up, while they still have it."""
    left = set(streams)
    for name in targets:
        node = node_of(cluster, name)
        own = sorted(left & held_streams(node))
        if not own:
            continue
        left.difference_update(own)
        is_served = isinstance(node.jetstream, Seen) and (meta_view(node) is None or meta_leader(node))
        if not is_served:
            yield from step(
                f"Remove the cluster block of {name} and start it alone",
                STOP,
                open_file("nats.config"),
                PREPARED_START,
                Pause(10),
                node=name,
            )
        yield from back_up_streams("", cluster, node, own, whole_accounts=True)


def _restore(cluster: Cluster, source: str, targets: Iterable[str], streams: Iterable[StreamKey]) -> Iterator[AnyStep]:
    """Yield the commands that restore streams, each on the host that has its backup.

    Accounts of two identities are matched by their names. A stream whose name is then in use stays in its backup.
    """
    taken = {(owner(cluster, key.account), key.name) for key in held_by(cluster, source)}
    held = {name: held_streams(node_of(cluster, name)) for name in targets}
    every = tuple(streams)
    for key in every[:MAX_STREAMS]:
        holder = next(name for name, there in held.items() if key in there)
        account = owner(cluster, key.account)
        if (account, key.name) in taken:
            yield from step(
                f"Account {account} has another {key.name}. That of {holder} stays in its backup", node=holder
            )
            continue
        taken.add((account, key.name))
        yield from step(
            f"Restore, with credentials that {source} accepts for account {account}",
            restore_stream(cluster, key),
            node=holder,
            account=key.account,
        )
    if len(every) > MAX_STREAMS:
        yield from step(f"Restore the other {len(every) - MAX_STREAMS} streams in the same way")
