"""Choice of the identity to keep when nodes have different ones, and the steps to share it."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import (
    SYSTEM_BUCKETS,
    AnyStep,
    BackupLocation,
    ByHand,
    Cluster,
    ClusterReplicas,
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
    plural,
    pod_of,
)
from symphony_doctor.internal_api import gaps_in, held_by, is_absent, meta_leader, meta_view, node_of

from ..common.unread import find_out
from ..common.wording import listing, verb
from .backups import back_up_streams, replicate_restored, require_backups, restore_stream
from .commands import PREPARED_START, STOP, WAIT, edit_file
from .paths import (
    accounts_of,
    copy_accounts,
    copy_store,
    directory_argument,
    move_store_aside,
    part_backup_path,
    storage_of,
    store_of,
)
from .procedures import account_label, discard, step

ADAPT_COPY = "In the copy, set the node's own network.uiport, server_name, ports and cluster block"
_START_WITH_NEW_IDENTITY = replace(PREPARED_START, is_replaced=True)


class DataWeight(NamedTuple):
    """The amount of data on some nodes. Comparisons use the fields in this order."""

    user_streams: int
    """the number of streams without Symphony's system buckets"""
    all_streams: int
    user_messages: int
    """the sum of the last sequences of the user streams"""


def group_to_keep(cluster: Cluster, grouped: list[tuple[str, ...]]) -> tuple[str, ...]:
    """Return the group of nodes whose identity (operator and system account) all nodes should get.

    ``grouped`` has two or more groups of nodes with the same identity, the largest first. The first rule that applies
    decides:

    1. If system_account was changed on some nodes, keep the group that still has the original account.
    2. If the group with the most data shares no stream with the largest group, they never were one cluster. Keep the
       group with the most data, provided that it has streams.
    3. If the two largest groups have the same size, keep the group with the most data.
    4. Keep the largest group.
    """
    unchanged_group = _group_with_original_system_account(cluster, grouped)
    if unchanged_group is not None:
        return unchanged_group
    largest = grouped[0]
    with_most_data = max(grouped, key=lambda group: weight(cluster, group))
    its_streams = held_by(cluster, *with_most_data)
    if its_streams and its_streams.isdisjoint(held_by(cluster, *largest)):
        return with_most_data
    is_tie = len(largest) <= len(grouped[1])
    return with_most_data if is_tie else largest


def _group_with_original_system_account(cluster: Cluster, grouped: list[tuple[str, ...]]) -> tuple[str, ...] | None:
    """Return the group that still has the system account which other nodes had before their setting was changed.

    The meta group of that account is the one that knows the streams. Return ``None`` if no group has the account, or
    if the changed nodes did not all have the same account before.
    """
    former_accounts = {former_system_account(node) for node in cluster.nodes} - {None}
    if len(former_accounts) != 1:
        return None
    for group in grouped:
        if {_system_account(cluster, name) for name in group} == former_accounts:
            return group
    return None


def weight(cluster: Cluster, names: Iterable[str]) -> DataWeight:
    """Return how much data some nodes hold. The highest sequence of a stream on them counts as its messages."""
    nodes = tuple(names)
    user_streams = user_streams_on(cluster, nodes)
    replicas = ClusterReplicas(cluster)
    messages = 0
    for key in user_streams:
        stream = cluster.stream(key.account, key.name)
        if stream is not None:
            last_sequences = [replica.last for replica in replicas.of(stream).values() if replica.node in nodes]
            messages += max(last_sequences, default=0)
    return DataWeight(user_streams=len(user_streams), all_streams=len(held_by(cluster, *nodes)), user_messages=messages)


def nodes_to_keep_and_foreign(cluster: Cluster) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the nodes with the NATS operator that the cluster should keep, and the nodes with another one.

    Both are empty if all nodes agree. A node whose operator is unknown is in neither.
    """
    operators, _ = known(cluster, lambda node: node.operator)
    grouped = groups(operators, lambda operator: frozenset(operator.keys))
    if len(grouped) < 2:  # noqa: PLR2004 - one group is agreement
        return (), ()
    nodes_to_keep = group_to_keep(cluster, grouped)
    return nodes_to_keep, tuple(sorted(set(operators) - set(nodes_to_keep)))


def join_arguments(cluster: Cluster, primary: str) -> tuple[str, ...] | None:
    """Return the node directories for `symphony-doctor join`, that of ``primary`` first; ``None`` if it cannot be used.

    `join` needs the directories of all nodes, outside containers, and must know the streams of each. It cannot be used
    if servers of another cluster were found, or if a meta group already has streams, as in a cluster that lost its
    quorum.
    """
    directories = {
        node.name: directory_argument(node) for node in cluster.nodes if node.directory and pod_of(node) is None
    }
    unread_nodes = nodes_with_unknown_data(cluster, directories)
    has_all_directories = len(directories) >= cluster.size
    if not has_all_directories or cluster.foreign_servers:
        return None
    has_assigned_streams = bool(Prediction(cluster).assignments)
    if has_assigned_streams or unread_nodes:
        return None
    primary_directory = directories.pop(primary)
    return (primary_directory, *directories.values())


def join_instances(cluster: Cluster, instances: list[str]) -> Remedy:
    """Return the remedy that makes a cluster of all nodes, around the one of some ``instances`` with most streams."""
    primary = max(instances, key=lambda name: len(held_by(cluster, name)))
    directories = join_arguments(cluster, primary)
    return Remedy(
        f"Join the other nodes to {primary} with the `join` command, which keeps its data",
        (Doctor("join", directories),) if directories else (),
        Risk.DISRUPTIVE,
        condition=f"{primary} has the data to keep; else name that node first" if len(instances) > 1 else "",
    )


def keep_one(cluster: Cluster, primary: str, foreign: Iterable[str], directories: tuple[str, ...]) -> Remedy:
    """Return the remedy that joins all nodes to ``primary``, whose data stays in the cluster.

    The ``foreign`` nodes have another identity (operator and accounts). Accounts cannot be merged, so their data only
    stays on their disks. ``directories`` are the node directories for `symphony-doctor join`, that of ``primary``
    first.
    """
    primary_node = node_of(cluster, primary)
    foreign_nodes = [node_of(cluster, name) for name in foreign]
    commands: list[AnyStep] = []
    # Every connected server must confirm the temporary signing keys that join uses. A server with another identity
    # does not confirm them, so only the primary may run.
    for node in cluster.nodes:
        if node.name != primary and node.is_up:
            commands += step("Stop the other nodes", STOP, node=node.name)
    if not primary_node.is_up:
        # join reads the streams from the running server
        commands += step(
            f"Start only {primary}. No other node has its identity, so it deletes nothing",
            PREPARED_START,
            Pause(10),
            node=primary,
        )

    login_account = _account_needing_credentials(cluster, primary_node)
    heading = "The data of the first node stays. Give system credentials of that node with --creds"
    # These steps run no command. They only declare which streams are discarded, so that the loss can be predicted.
    commands += [ByHand(heading=heading, discards=discard(node, held_streams(node))) for node in foreign_nodes]
    commands.append(Doctor("join", directories, login_account, heading=heading))
    return Remedy(
        f"Keep the data of {primary}, and join the other nodes to it",
        tuple(commands),
        Risk.DISRUPTIVE,
        action="cluster.join",
        parameters=(("primary", primary),),
        costs=(f"The data of {listing(node.name for node in foreign_nodes)} is moved aside and stays on the disk",),
    )


def _account_needing_credentials(cluster: Cluster, node: Node) -> str | None:
    """Return the system account of a node that runs but gave the doctor no report; ``None`` for any other node.

    The doctor's credentials may belong to another identity than this node has. The operator must then give `join`
    credentials for the node's own system account.
    """
    rejects_credentials = node.is_up and isinstance(node.server, Missing)
    return _system_account(cluster, node.name) if rejects_credentials else None


def choice_of_data(cluster: Cluster, names: Iterable[str]) -> str:
    """Return the sentence that asks the operator whose data to keep. The node with the most data comes first."""
    weights = {name: weight(cluster, (name,)) for name in names}
    descriptions = []
    for name in sorted(weights, key=lambda name: weights[name], reverse=True):
        data = weights[name]
        description = f"{name} has {plural(data.all_streams, 'stream')}"
        if data.user_messages:
            description += f", and users wrote at least {plural(data.user_messages, 'message')}"
        descriptions.append(description)
    return f"Decide whose data stays in the cluster: {'; '.join(descriptions)}"


def source_of(cluster: Cluster, group: Iterable[str]) -> str:
    """Return the node of a group to copy the configuration from: the one that holds the most streams."""
    return max(group, key=lambda name: len(held_by(cluster, name)))


def user_streams_on(cluster: Cluster, names: Iterable[str]) -> frozenset[StreamKey]:
    """Return the streams on the disks of some nodes, without Symphony's system buckets."""
    return frozenset(key for key in held_by(cluster, *names) if key.name not in SYSTEM_BUCKETS)


def nodes_with_unknown_data(cluster: Cluster, names: Iterable[str]) -> tuple[str, ...]:
    """Return the nodes that have neither a complete list of streams nor readable stream directories."""
    unknown = []
    for name in names:
        node = cluster.node(name)
        if node is None:
            continue
        has_complete_list = isinstance(node.streams, Seen) and not node.streams.lacking
        if not has_complete_list and gaps_in(node.name, node.stream_directories):
            unknown.append(node.name)
    return tuple(unknown)


def _system_account(cluster: Cluster, name: str) -> str | None:
    """Return the public key of a node's system account; ``None`` if it is unknown."""
    node = cluster.node(name)
    return node.system_account.value if node is not None and isinstance(node.system_account, Seen) else None


def share_identity(cluster: Cluster, kept: tuple[str, ...], others: Iterable[str]) -> Remedy:
    """Return the remedy that gives the ``others`` the identity of the ``kept`` nodes, without deleting their data.

    The identity is the operator and the system account. The remedy backs up the streams that only the others have,
    copies the configuration from one kept node (the source) to them, and restores those streams. It also replaces
    their ``accounts/``, or the discarded accounts would spread to all nodes. Their ``storage/`` is moved aside
    unless it belongs to the meta group that is kept.

    If stores or files that decide these steps were not read, the remedy only asks for access to them.
    """
    source = source_of(cluster, kept)
    targets = tuple(others)
    unread_nodes = nodes_with_unknown_data(cluster, (*kept, *targets))
    if unread_nodes:
        return _read_stores(cluster, unread_nodes)
    streams_to_save = _streams_to_save(cluster, kept, targets)
    targets_losing_store = _nodes_losing_store(cluster, source, targets)
    if not targets_losing_store and not isinstance(node_of(cluster, source).nats_config, Seen):
        # Every target keeps its store, so it has been a member of this cluster before. A smaller repair may then be
        # enough, but only the unread nats.config of the source can show that.
        return find_out(cluster, [source], f"what {listing(targets)} must change")
    # a majority of empty nodes would outvote the data, so they get a copy of the source's store before they start
    must_copy_storage = _would_outvote_data(cluster, targets_losing_store, kept)

    commands = list(_back_up(cluster, targets, streams_to_save))
    commands += _replace_identities(cluster, source, targets, streams_to_save, starts=not must_copy_storage)
    if must_copy_storage:
        commands += _start_with_copies(cluster, source, targets_losing_store)
    commands += _restore(cluster, source, targets, streams_to_save)
    commands += replicate_restored("Add the replicas", cluster, streams_to_save)

    order = ", one node at a time" if len(targets) > 1 and not must_copy_storage else ""

    return Remedy(
        f"Copy symphony.config and nats.config from {source} to {listing(targets)}{order}",
        tuple(commands),
        Risk.DISRUPTIVE,
        preconditions=_backup_preconditions(len(streams_to_save), targets),
        follow_ups=_follow_ups_of_copy(source, must_copy_storage=must_copy_storage),
    )


def _nodes_losing_store(cluster: Cluster, source: str, targets: Iterable[str]) -> list[str]:
    """Return the ``targets`` whose store is moved aside when they get the identity of the node ``source``."""
    return [name for name in targets if not keeps_store(cluster, source, node_of(cluster, name))]


def _backup_preconditions(stream_count: int, nodes: tuple[str, ...]) -> tuple[str, ...]:
    """Return the precondition to back up the streams that only ``nodes`` have; nothing if there are none."""
    if not stream_count:
        return ()
    return (f"Back up {plural(stream_count, 'stream')} of {listing(nodes)}",)


def _follow_ups_of_copy(source: str, *, must_copy_storage: bool) -> tuple[str, ...]:
    """Return the tasks that follow after the configuration files of ``source`` were copied to other nodes."""
    if must_copy_storage:
        return (ADAPT_COPY, f"Copy the storage of {source}")
    return (ADAPT_COPY,)


def _would_outvote_data(cluster: Cluster, emptied: Collection[str], kept: tuple[str, ...]) -> bool:
    """Tell whether the ``emptied`` nodes are a majority, while the ``kept`` nodes have streams.

    If two of three nodes start with empty stores, they outvote the only node with data. They must therefore get a copy
    of its storage before either of them starts.
    """
    return len(emptied) >= cluster.majority and bool(held_by(cluster, *kept))


def _replace_identities(
    cluster: Cluster, source: str, targets: Iterable[str], saved: tuple[StreamKey, ...], *, starts: bool
) -> Iterator[AnyStep]:
    """Yield the steps that give the ``targets`` the identity of ``source``, one after the other.

    Each of the ``saved`` streams has its backup on the first target that has the stream. The backup is checked there
    before the data is moved aside. With ``starts``, each target starts before the next one stops.
    """
    unchecked_backups = set(saved)
    for name in targets:
        node = node_of(cluster, name)
        saved_here = unchecked_backups & held_streams(node)
        unchecked_backups -= saved_here
        yield from _replace_identity(cluster, source, node, saved, saved_here, starts=starts)


def _streams_to_save(cluster: Cluster, kept: tuple[str, ...], targets: tuple[str, ...]) -> tuple[StreamKey, ...]:
    """Return the user streams that no store would have once the ``targets`` get the identity of the ``kept`` nodes."""
    only_on_targets = user_streams_on(cluster, targets) - user_streams_on(cluster, kept)
    targets_keeping_store = [name for name in targets if keeps_store(cluster, kept[0], node_of(cluster, name))]
    return tuple(sorted(only_on_targets - held_by(cluster, *targets_keeping_store)))


def _read_stores(cluster: Cluster, names: tuple[str, ...]) -> Remedy:
    """Return the remedy that asks for access to some stores. Any of them could have the only copy of the data."""
    return Remedy(
        f"Run symphony-doctor again once it can read the {verb(len(names), 'store', 'stores')} of {listing(names)}: "
        "the identity to keep depends on the data there",
        tuple(
            Inspect(("ls", "-l", NodePath(storage_of(node_of(cluster, name)))), as_root=True, node=name)
            for name in names
        ),
    )


def keeps_store(cluster: Cluster, source: str, node: Node) -> bool:
    """Tell whether a node can keep its store when it gets the identity of ``source``.

    It can if the store has a directory for the system account of ``source``, which holds the state of that meta group.
    """
    account = _system_account(cluster, source)
    return account is not None and account in _stored_accounts(node)


def _stored_accounts(node: Node) -> tuple[str, ...]:
    """Return the accounts that have a directory in the store."""
    return node.store.value.accounts if isinstance(node.store, Seen) else ()


def _replace_identity(
    cluster: Cluster,
    source: str,
    node: Node,
    saved: Iterable[StreamKey],
    saved_here: Iterable[StreamKey],
    *,
    starts: bool,
) -> Iterator[AnyStep]:
    """Yield the steps that stop a node, move its data aside, and give it the accounts and configuration of ``source``.

    ``saved`` are all streams that the procedure backs up; ``saved_here`` are those with their backup on this node.
    With ``starts``, the steps end by starting the node and waiting for it.
    """
    yield from step(
        f"Stop {node.name} and move its data aside",
        *require_backups(saved_here),
        STOP,
        *_move_data_aside(cluster, source, node, saved),
        node=node.name,
    )
    yield from copy_accounts(f"Copy the account JWTs of {source} to {node.name}", node_of(cluster, source), node)
    heading = f"Copy the configuration of {source}. Set the uiport, server_name, ports and cluster block of {node.name}"
    yield from step(heading, CopyConfiguration(source), node=node.name)
    if starts:
        yield from step(heading, _START_WITH_NEW_IDENTITY, node=node.name)
        yield from step(f"Wait until {node.name} is healthy", WAIT)


def _move_data_aside(cluster: Cluster, source: str, node: Node, saved: Iterable[StreamKey]) -> Iterator[AnyStep]:
    """Yield the steps that move aside the directories of a node that do not fit the identity of ``source``.

    These are its account JWTs and its store. If the store belongs to the meta group of ``source``, it stays, and only
    the directory of a differing system account leaves it. The ``saved`` streams have a backup, so they do not count as
    discarded.
    """
    destination_by_path: dict[str, BackupLocation] = {}
    if keeps_store(cluster, source, node):
        system_account = _system_account(cluster, node.name)
        if system_account != _system_account(cluster, source) and system_account in _stored_accounts(node):
            # the node has started with this system account, and has begun a second meta group
            destination_by_path[f"{store_of(node)}/{system_account}"] = part_backup_path(node, str(system_account))
    elif not is_absent(node.store):
        unsaved = user_streams_on(cluster, (node.name,)).difference(saved)
        yield move_store_aside(node, discard(node, unsaved))
    if not is_absent(node.account_files):
        jwt_directory = accounts_of(node)
        destination_by_path[jwt_directory] = BackupLocation(jwt_directory)
    for path, destination in destination_by_path.items():
        yield MoveAside(path, destination)


def _start_with_copies(cluster: Cluster, source: str, targets: list[str]) -> Iterator[AnyStep]:
    """Yield the commands that give the store of one node to others, and start all nodes with it."""
    heading = f"Stop {source} and copy its storage"
    yield from step(heading, STOP, node=source)
    for name in targets:
        yield from step(heading, *copy_store(node_of(cluster, source), node_of(cluster, name)))
    for node in cluster.nodes:
        start = _START_WITH_NEW_IDENTITY if node.name in targets else PREPARED_START
        yield from step("Only if all copies succeeded: start all nodes", start, node=node.name)
    yield from step("Wait until the cluster is healthy", WAIT)


def _back_up(cluster: Cluster, targets: Iterable[str], streams: Collection[StreamKey]) -> Iterator[AnyStep]:
    """Yield the commands that back up each stream on the first target that has it, before its identity changes.

    ``targets`` are the nodes that get another identity. One that does not serve its streams is first started alone.
    """
    unsaved = set(streams)
    for name in targets:
        node = node_of(cluster, name)
        streams_here = sorted(unsaved & held_streams(node))
        if not streams_here:
            continue
        unsaved.difference_update(streams_here)
        # a server can be backed up if it runs alone, or if its cluster has a meta leader
        serves_streams = isinstance(node.jetstream, Seen) and (meta_view(node) is None or meta_leader(node))
        if not serves_streams:
            yield from step(
                f"Remove the cluster block of {name} and start it alone",
                STOP,
                edit_file("nats.config"),
                PREPARED_START,
                Pause(10),
                node=name,
            )
        yield from back_up_streams("", cluster, node, streams_here, whole_accounts=True)


def _restore(cluster: Cluster, source: str, targets: Iterable[str], streams: Iterable[StreamKey]) -> Iterator[AnyStep]:
    """Yield the commands that restore streams, each on the host that has its backup.

    That is the first of the nodes ``targets`` that has the stream. By then they have the accounts of the node
    ``source``, which are matched to their previous accounts by name. A stream whose name is in use in that account is
    not restored.
    """
    names_in_use = {(account_label(cluster, key.account), key.name) for key in held_by(cluster, source)}
    streams_by_node = {name: held_streams(node_of(cluster, name)) for name in targets}
    for key in streams:
        backup_node = next(name for name, node_streams in streams_by_node.items() if key in node_streams)
        account_name = account_label(cluster, key.account)
        if (account_name, key.name) in names_in_use:
            yield from step(
                f"Account {account_name} has another {key.name}. That of {backup_node} stays in its backup",
                node=backup_node,
            )
            continue
        names_in_use.add((account_name, key.name))
        yield from step(
            f"Restore, with credentials that {source} accepts for account {account_name}",
            restore_stream(cluster, key),
            node=backup_node,
            account=key.account,
        )
