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
from symphony_doctor.model.jetstream import Stream, StreamDirectory, reported_accounts
from symphony_doctor.model.keys import keys_trusted_by
from symphony_doctor.model.lookup import by_key, items_of, reported_consumers
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.unloaded import unloaded_copies


def build_cluster(nodes: Iterable[Node], observed_at: float) -> Cluster:
    """Build the cluster of its nodes; everything else in it is derived from them."""
    everyone = tuple(nodes)
    accounts = _accounts(everyone)
    account_names = {account.key: account.name for account in accounts}
    streams = _with_unloaded(_streams(everyone, account_names), everyone, account_names)
    streams = _with_all_consumers(streams, everyone)
    return Cluster(
        observed_at=observed_at,
        name=_name(everyone),
        nodes=everyone,
        streams=streams,
        accounts=accounts,
        symphony_account=_symphony_account(everyone, streams),
    )


def _name(nodes: tuple[Node, ...]) -> str:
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
            known = newest.get(account.key)
            if known is None or rank(account) > rank(known):
                newest[account.key] = account
    return tuple(newest[key] for key in sorted(newest))


_Key: TypeAlias = tuple[str, str]
"""The account and the name of a stream."""

_Found: TypeAlias = tuple[_Key, tuple[str, ...], HeldStream | StreamDirectory]
"""What the nodes of these names have of a stream, all of them the very same."""

F = TypeVar("F", HeldStream, StreamDirectory)


def _in_order(evidence: Iterable[tuple[str, Evidence[tuple[F, ...]]]], name: str) -> Iterator[Iterator[_Found]]:
    """Sort each value once, with the names of the nodes that have it: large stores are mostly one value."""
    key = attrgetter("account", name)
    for alike in by_key((id(each.value), (node, each)) for node, each in evidence if isinstance(each, Seen)).values():
        ordered = sorted(alike[0][1].value, key=key)
        yield zip(map(key, ordered), repeat(tuple(node for node, _ in alike)), ordered)


def _found(nodes: tuple[Node, ...]) -> Iterator[_Found]:
    """Give what nodes have of each stream, by account and name, one after the other: there may be very many."""
    return merge(
        *_in_order(((node.name, node.streams) for node in nodes), "config.name"),
        *_in_order(((node.name, node.stream_directories) for node in nodes), "name"),
        key=itemgetter(0),
    )


def _streams(nodes: tuple[Node, ...], account_names: dict[str, str]) -> tuple[Stream, ...]:
    server_names = {node.name: node.server_name.value for node in nodes if isinstance(node.server_name, Seen)}
    telling = {node.name for node in nodes if isinstance(node.jetstream, Seen) and node.jetstream.value.enabled}
    reported = {node.name: accounts for node in nodes if (accounts := reported_accounts(node.jetstream)) is not None}
    # most streams are on the same nodes
    sets: dict[tuple[str, ...], frozenset[str]] = {(): frozenset()}

    def of(names: tuple[str, ...]) -> frozenset[str]:
        return sets[names] if names in sets else sets.setdefault(names, frozenset(names))

    # so are most leaders
    all_leaders: dict[tuple[str, ...], tuple[str, ...]] = {}
    found = []
    for key, every in groupby(_found(nodes), key=itemgetter(0)):
        held: list[tuple[tuple[str, ...], HeldStream]] = []
        directories: tuple[str, ...] = ()
        for _, names, each in every:
            if isinstance(each, HeldStream):
                held.append((names, each))
            else:
                directories += names
        if not held:
            continue
        first = held[0][1]
        live = [(names, stream, stream.state) for names, stream in held if stream.state is not None]
        # of its members one at least would list it: it was deleted while the nodes that still hold it were down
        if telling and not live and telling.isdisjoint(directories):
            silent = len(nodes) - len(telling) + sum(key[0] not in accounts for accounts in reported.values())
            if silent < first.config.num_replicas:
                continue
        name = account_names.get(key[0], "")
        if not live:
            assigned = of(tuple(name for names, each in held if each.is_assigned for name in names))
            found.append(Stream(key[0], name, first.config, None, False, (), of(()), of(directories), assigned))  # noqa: FBT003
            continue
        by_leader = next((each for each in live if each[2].leader in map(server_names.get, each[0])), None)
        leaders = tuple(sorted({state.leader for _, _, state in live if state.leader}))
        _, chosen, state = by_leader or live[0]
        found.append(
            Stream(
                account=key[0],
                account_name=name,
                config=chosen.config,
                state=state,
                by_leader=by_leader is not None,
                leaders=all_leaders.setdefault(leaders, leaders),
                listed_by=of(tuple(name for names, _, _ in live for name in names)),
                directories=of(directories),
            )
        )
    return tuple(found)


def _with_unloaded(
    streams: tuple[Stream, ...], nodes: tuple[Node, ...], account_names: dict[str, str]
) -> tuple[Stream, ...]:
    """Add the streams that are assigned and stored, and that no server lists because none has loaded them."""
    assigned = unloaded_copies(nodes)
    if not assigned:
        return streams
    unlisted = assigned.keys() - {(stream.account, stream.name) for stream in streams}
    configs = by_key(
        ((directory.account, directory.name), (node.name, directory.config))
        for node in nodes
        for directory in items_of(node.stream_directories)
        if directory.config is not None and (directory.account, directory.name) in unlisted
    )
    added = [
        Stream(
            account=account,
            account_name=account_names.get(account, ""),
            config=stored[0][1],
            state=None,
            by_leader=False,
            leaders=(),
            listed_by=frozenset(),
            directories=frozenset(node for node, _ in stored),
            assigned=frozenset(assigned[account, name]),
        )
        for (account, name), stored in configs.items()
    ]
    return tuple(sorted((*streams, *added), key=attrgetter("account", "name")))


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
    """Return the owner of most system buckets, else the one account beside the system account that is preloaded.

    Where none is, as in what `nsc generate config` writes, it is the account of symphony.config.
    """
    owners = Counter(
        stream.account for stream in streams if stream.name in SYSTEM_BUCKETS and stream.config.mirror is None
    )
    preloaded: Counter[str] = Counter()
    named: Counter[str] = Counter()
    for node in nodes:
        system_accounts = _system_accounts_of(node)
        preloaded.update(each.account for each in items_of(node.preload) if each.account not in system_accounts)
        for located in node.symphony_config.value.tokens if isinstance(node.symphony_config, Seen) else ():
            if located.value.kind == "account" and located.value.subject not in system_accounts:
                named[located.value.subject] += 1
    for counted in (owners, preloaded, named):
        if counted:
            return min(counted, key=lambda account: (-counted[account], account))
    return None
