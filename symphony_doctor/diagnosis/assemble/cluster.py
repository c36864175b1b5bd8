"""Cluster values that follow from all nodes: name, streams and accounts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import groupby, repeat
from operator import attrgetter, itemgetter
from typing import TypeAlias, TypeVar

from msgspec.structs import replace

from symphony_doctor.model.accounts import Account
from symphony_doctor.model.cluster import Cluster, HeldStream, Node
from symphony_doctor.model.effective import configured_system_account
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.jetstream import Stream, StreamConfig, StreamDirectory, reported_accounts
from symphony_doctor.model.keys import keys_trusted_by
from symphony_doctor.model.lookup import items_of, reported_consumers
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.unloaded import unloaded_replicas


def build_cluster(nodes: Iterable[Node], observed_at: float) -> Cluster:
    """Build a cluster from its nodes. Its name, streams, accounts and Symphony account are derived from them."""
    all_nodes = tuple(nodes)
    accounts = _accounts(all_nodes)
    account_names = {account.key: account.name for account in accounts}
    # add the streams that are assigned and on a disk, but that no server has loaded
    streams = _with_unloaded(_streams(all_nodes, account_names), all_nodes, account_names)
    # a server counts only the consumers that have a replica on it, so count those of all servers
    streams = _with_all_consumers(streams, all_nodes)
    return Cluster(
        observed_at=observed_at,
        name=_cluster_name(all_nodes),
        nodes=all_nodes,
        streams=streams,
        accounts=accounts,
        symphony_account=_symphony_account(all_nodes, streams),
    )


def _cluster_name(nodes: tuple[Node, ...]) -> str:
    """Return the cluster name that most nodes have. Without any, a single node gives its own name."""
    names = Counter(node.cluster_name.value for node in nodes if isinstance(node.cluster_name, Seen))
    if names:
        return min(names, key=lambda name: (-names[name], name))
    return nodes[0].name if len(nodes) == 1 else ""


def _accounts(nodes: tuple[Node, ...]) -> tuple[Account, ...]:
    """Return each account with its newest JWT. JWTs of a trusted operator come before all others."""
    trusted_keys = keys_trusted_by(nodes)

    def rank(account: Account) -> tuple[bool, int]:
        return account.token.issuer in trusted_keys, account.token.issued_at or 0

    newest: dict[str, Account] = {}
    for node in nodes:
        for account in items_of(node.account_claims):
            # a file can hold another account's JWT: it tells nothing of the account it is named for
            if account.token.subject != account.key:
                continue
            best_so_far = newest.get(account.key)
            if best_so_far is None or rank(account) > rank(best_so_far):
                newest[account.key] = account
    return tuple(newest[key] for key in sorted(newest))


_StreamKey: TypeAlias = tuple[str, str]
"""The account and the name of a stream."""

_StreamEvidence: TypeAlias = tuple[_StreamKey, tuple[str, ...], HeldStream | StreamDirectory]
"""A stream or its directory, after its key and the names of all nodes that have this very value."""

F = TypeVar("F", HeldStream, StreamDirectory)


def _sorted_evidence(
    evidence_by_node: Iterable[tuple[str, Evidence[tuple[F, ...]]]], name_attribute: str
) -> Iterator[Iterator[_StreamEvidence]]:
    """Yield the streams or directories of the nodes as sequences that are sorted by account and name.

    Nodes with equal stores share one tuple, which can be very long. Such a tuple is sorted and yielded only once,
    with the names of all its nodes.
    """
    stream_key = attrgetter("account", name_attribute)
    tuples_by_id: dict[int, tuple[F, ...]] = {}
    nodes_by_id: dict[int, list[str]] = {}
    for node, evidence in evidence_by_node:
        if isinstance(evidence, Seen):
            tuples_by_id[id(evidence.value)] = evidence.value
            nodes_by_id.setdefault(id(evidence.value), []).append(node)
    for tuple_id, items in tuples_by_id.items():
        ordered = sorted(items, key=stream_key)
        yield zip(map(stream_key, ordered), repeat(tuple(nodes_by_id[tuple_id])), ordered)


def _evidence_by_stream(nodes: tuple[Node, ...]) -> Iterator[_StreamEvidence]:
    """Yield the streams and directories of all nodes lazily, sorted by account and name. There may be very many."""
    return merge(
        *_sorted_evidence(((node.name, node.streams) for node in nodes), "config.name"),
        *_sorted_evidence(((node.name, node.stream_directories) for node in nodes), "name"),
        key=itemgetter(0),
    )


def _streams(nodes: tuple[Node, ...], account_names: dict[str, str]) -> tuple[Stream, ...]:
    """Merge what the nodes have of each stream into one ``Stream``, and return these sorted by account and name.

    A directory whose configuration is unknown does not make a stream. Neither do the remains of a deleted stream.
    """
    merger = _StreamMerger(nodes, account_names)
    streams = []
    for (account, _), evidence in groupby(_evidence_by_stream(nodes), key=itemgetter(0)):
        replicas: list[_Replica] = []
        nodes_with_directory: tuple[str, ...] = ()
        # an item is a stream with its configuration, or only a directory of that name
        for _, node_names, item in evidence:
            if isinstance(item, HeldStream):
                replicas.append((node_names, item))
            else:
                nodes_with_directory += node_names
        if not replicas:
            continue
        stream = merger.merge(account, replicas, nodes_with_directory)
        # the remains of a deleted stream merge to None
        if stream is not None:
            streams.append(stream)
    return tuple(streams)


_Replica: TypeAlias = tuple[tuple[str, ...], HeldStream]
"""The names of some nodes, and the stream as all of them have it. A plain tuple, as there can be very many."""


class _StreamMerger:
    """Merges the replicas of one stream after another. Most streams are on the same nodes, and share those sets."""

    def __init__(self, nodes: tuple[Node, ...], account_names: dict[str, str]) -> None:
        """Note which servers have reported their streams, which decides whether an unlisted stream is gone."""
        self._account_names = account_names
        self._server_names = {node.name: node.server_name.value for node in nodes if isinstance(node.server_name, Seen)}
        self._reporting_nodes = {
            node.name for node in nodes if isinstance(node.jetstream, Seen) and node.jetstream.value.enabled
        }
        self._unreporting_count = len(nodes) - len(self._reporting_nodes)
        # a server whose answer is incomplete has reported only some accounts
        reported_by_node = {node.name: reported_accounts(node.jetstream) for node in nodes}
        self._partial_reports = [accounts for accounts in reported_by_node.values() if accounts is not None]
        self._interned_sets: dict[tuple[str, ...], frozenset[str]] = {(): frozenset()}
        self._interned_leaders: dict[tuple[str, ...], tuple[str, ...]] = {}

    def merge(self, account: str, replicas: list[_Replica], nodes_with_directory: tuple[str, ...]) -> Stream | None:
        """Return the stream that has these replicas, or ``None`` if they are only the remains of a deleted stream.

        Its configuration and state are those that its leader reports, or else those of the first server that lists it.
        """
        listed_by: tuple[str, ...] = ()
        named_leaders = set()
        chosen: HeldStream | None = None
        is_from_leader = False
        for node_names, replica in replicas:
            if replica.state is None:
                continue  # it is known only from a disk or from the log of the meta group
            listed_by += node_names
            if replica.state.leader:
                named_leaders.add(replica.state.leader)
            if not is_from_leader:
                # the report is the leader's if it names one of its own nodes as the leader; after that, none replaces
                # it
                is_from_leader = replica.state.leader in map(self._server_names.get, node_names)
                if is_from_leader or chosen is None:
                    chosen = replica
        if chosen is None:
            return self._unlisted_stream(account, replicas, nodes_with_directory)
        leaders = tuple(sorted(named_leaders))
        return Stream(
            account=account,
            account_name=self._account_names.get(account, ""),
            config=chosen.config,
            state=chosen.state,
            by_leader=is_from_leader,
            # equal values are shared between streams, to save memory
            leaders=self._interned_leaders.setdefault(leaders, leaders),
            listed_by=self._node_set(listed_by),
            directories=self._node_set(nodes_with_directory),
        )

    def _unlisted_stream(
        self, account: str, replicas: list[_Replica], nodes_with_directory: tuple[str, ...]
    ) -> Stream | None:
        """Return a stream that no server lists, without a state; ``None`` if it was deleted during a downtime."""
        _, first_replica = replicas[0]
        if self._was_deleted(account, first_replica.config.num_replicas, nodes_with_directory):
            return None
        assigned_nodes: tuple[str, ...] = ()
        for node_names, replica in replicas:
            if replica.is_assigned:
                assigned_nodes += node_names
        return Stream(
            account=account,
            account_name=self._account_names.get(account, ""),
            config=first_replica.config,
            state=None,
            by_leader=False,
            leaders=(),
            listed_by=self._node_set(()),
            directories=self._node_set(nodes_with_directory),
            assigned=self._node_set(assigned_nodes),
        )

    def _was_deleted(self, account: str, num_replicas: int, nodes_with_directory: tuple[str, ...]) -> bool:
        """Tell whether a stream that no server lists must be gone, because a reporting server would have a replica.

        That is so if no reporting server has its directory, and the other nodes are too few for all its replicas.
        """
        if not self._reporting_nodes or not self._reporting_nodes.isdisjoint(nodes_with_directory):
            return False
        lacking_account = sum(account not in accounts for accounts in self._partial_reports)
        return self._unreporting_count + lacking_account < num_replicas

    def _node_set(self, names: tuple[str, ...]) -> frozenset[str]:
        if names not in self._interned_sets:
            self._interned_sets[names] = frozenset(names)
        return self._interned_sets[names]


def _with_unloaded(
    streams: tuple[Stream, ...], nodes: tuple[Node, ...], account_names: dict[str, str]
) -> tuple[Stream, ...]:
    """Add the streams that are assigned and stored, and that no server lists because none has loaded them.

    Their configuration comes from the first directory that has one, and they have no state.
    """
    assigned_nodes = unloaded_replicas(nodes)
    if not assigned_nodes:
        return streams
    unlisted_keys = assigned_nodes.keys() - {(stream.account, stream.name) for stream in streams}
    configs: dict[_StreamKey, StreamConfig] = {}
    nodes_with_directory: dict[_StreamKey, list[str]] = {}
    for node in nodes:
        for directory in items_of(node.stream_directories):
            key = (directory.account, directory.name)
            if directory.config is not None and key in unlisted_keys:
                configs.setdefault(key, directory.config)
                nodes_with_directory.setdefault(key, []).append(node.name)
    unloaded_streams = [
        Stream(
            account=account,
            account_name=account_names.get(account, ""),
            config=config,
            state=None,
            by_leader=False,
            leaders=(),
            listed_by=frozenset(),
            directories=frozenset(nodes_with_directory[account, name]),
            assigned=frozenset(assigned_nodes[account, name]),
        )
        for (account, name), config in configs.items()
    ]
    return tuple(sorted((*streams, *unloaded_streams), key=attrgetter("account", "name")))


def _with_all_consumers(streams: tuple[Stream, ...], nodes: tuple[Node, ...]) -> tuple[Stream, ...]:
    """Count the consumers on all servers. The state from one server omits those that have no replica there."""
    counts = Counter((consumer.account, consumer.stream) for consumer in reported_consumers(*nodes))

    def counted(stream: Stream) -> Stream:
        count = counts[stream.account, stream.name]
        if stream.state is None or count <= stream.state.consumers:
            return stream
        return replace(stream, state=replace(stream.state, consumers=count))

    return tuple(map(counted, streams)) if counts else streams


def _system_accounts_of(node: Node) -> set[str | None]:
    """Return the system account of a node, and that of its nats.config. They differ until it loads an edit."""
    in_effect = node.system_account.value if isinstance(node.system_account, Seen) else None
    written = configured_system_account(node.nats_config.value) if isinstance(node.nats_config, Seen) else None
    return {in_effect, written}


def _symphony_account(nodes: tuple[Node, ...], streams: tuple[Stream, ...]) -> str | None:
    """Return the public key of the account in which Symphony keeps its state, or ``None`` if nothing shows it.

    It is the owner of most system buckets. Without buckets, it is the account beside the system account that most
    nats.config files preload. If they preload none, as after `nsc generate config`, symphony.config decides.
    """
    counts = _count_bucket_owners(streams) or _count_preloaded_accounts(nodes) or _count_configured_accounts(nodes)
    return min(counts, key=lambda account: (-counts[account], account), default=None)


def _count_bucket_owners(streams: tuple[Stream, ...]) -> Counter[str]:
    """Count the system buckets of each account. Mirrors of them, which have the same names, do not count."""
    return Counter(
        stream.account for stream in streams if stream.name in SYSTEM_BUCKETS and stream.config.mirror is None
    )


def _count_preloaded_accounts(nodes: tuple[Node, ...]) -> Counter[str]:
    """Count how many nats.config files preload each account, other than the system account."""
    counts: Counter[str] = Counter()
    for node in nodes:
        system_accounts = _system_accounts_of(node)
        counts.update(entry.account for entry in items_of(node.preload) if entry.account not in system_accounts)
    return counts


def _count_configured_accounts(nodes: tuple[Node, ...]) -> Counter[str]:
    """Count the JWTs of each account in the symphony.config files, other than those of the system account."""
    counts: Counter[str] = Counter()
    for node in nodes:
        if isinstance(node.symphony_config, Seen):
            system_accounts = _system_accounts_of(node)
            for token in node.symphony_config.value.tokens:
                if token.value.kind == "account" and token.value.subject not in system_accounts:
                    counts[token.value.subject] += 1
    return counts
