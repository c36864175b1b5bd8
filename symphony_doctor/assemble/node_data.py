"""The streams and accounts that a node holds."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from symphony_doctor.assemble.missing_reasons import better_reason
from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.cluster import HeldStream, Node
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import MetaStore, StreamDirectory, StreamListing, StreamState
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import Running


class NodeData:
    """What follows from files: of nodes that hold the same it is one value."""

    def __init__(self, nodes: Iterable[Node], listings: Iterable[StreamListing]) -> None:
        # the log of a node that is down is out of date
        metas = (
            node.store.value.meta for node in nodes if isinstance(node.store, Seen) and isinstance(node.greeting, Seen)
        )
        read = [each for each in metas if isinstance(each, Seen) and _has_configs(each.value)]
        self.meta = max(read, key=lambda each: each.value.index, default=None)
        """the newest state of the meta group, if it has the configurations of the streams"""
        self.listings = tuple(listings)
        self._streams: dict[int, tuple[HeldStream, ...]] = {}
        self._accounts: dict[int, frozenset[str]] = {}

    def streams(self, directories: tuple[StreamDirectory, ...]) -> tuple[HeldStream, ...]:
        """Return the streams whose configuration could be read."""
        if id(directories) not in self._streams:
            self._streams[id(directories)] = tuple(
                HeldStream(each.account, each.config, None) for each in directories if each.config is not None
            )
        return self._streams[id(directories)]

    def unreadable(self, directories: Seen[tuple[StreamDirectory, ...]]) -> Missing | None:
        """Return why a store has more streams than ``streams`` returns, if it is encrypted."""
        is_short = len(self.streams(directories.value)) < len(directories.value)
        is_encrypted = is_short and any(each.encrypted for each in directories.value)
        return Missing.of(Reason.ENCRYPTED, directories.where) if is_encrypted else None

    def accounts(self, files: tuple[AccountFile, ...]) -> frozenset[str]:
        """Return the public keys of the accounts."""
        if id(files) not in self._accounts:
            self._accounts[id(files)] = frozenset(each.account for each in files)
        return self._accounts[id(files)]


def _has_configs(meta: MetaStore) -> bool:
    """Tell whether a log names the streams of the cluster. That of a node which never had a leader is empty."""
    return bool(meta.assignments) and all(each.config is not None for each in meta.assignments or ())


def streams_of(
    node: Node, name: Evidence[str], running: Evidence[Running], held: NodeData
) -> Evidence[tuple[HeldStream, ...]]:
    """Return the streams that a node holds: by its server, else by all that its disk and other servers show."""
    if isinstance(node.jetstream, Seen):
        return Seen(
            tuple(HeldStream(state.account, state.config, state) for state in node.jetstream.value.streams),
            "JSZ",
            node.jetstream.lacking,
        )
    directories = node.stream_directories
    stored: Evidence[tuple[HeldStream, ...]] = (
        Seen(held.streams(directories.value), directories.where, directories.lacking or held.unreadable(directories))
        if isinstance(directories, Seen)
        else better_reason(node.jetstream, directories)
    )
    is_up = isinstance(running, Seen) and running.value.up
    if not is_up or isinstance(name, Missing) or (held.meta is None and not held.listings):
        return stored
    found = {(each.account, each.config.name): each for each in (stored.value if isinstance(stored, Seen) else ())}
    found |= {(each.account, each.config.name): each for each in _placed_on(name.value, held)}
    failed = next((each.streams for each in held.listings if isinstance(each.streams, Missing)), None)
    if held.meta is not None:
        return Seen(tuple(found.values()), stored.where if isinstance(stored, Seen) else held.meta.where, failed)
    if isinstance(stored, Seen):
        return Seen(tuple(found.values()), stored.where, stored.lacking or failed)
    return Seen(tuple(found.values()), "STREAM.LIST", failed or stored)


def _placed_on(server_name: str, held: NodeData) -> Iterator[HeldStream]:
    """Yield the streams that the meta group has assigned to a server, then those that it lists."""
    peer = peer_id(server_name)
    for each in held.meta.value.assignments or () if held.meta is not None else ():
        if peer in each.peers and each.config is not None:
            yield HeldStream(each.account, each.config, None, is_assigned=True)
    for listing in held.listings:
        for state in listing.streams.value if isinstance(listing.streams, Seen) else ():
            if _is_reported_by(server_name, state):
                yield HeldStream(state.account, state.config, state)


def _is_reported_by(server_name: str, state: StreamState) -> bool:
    if state.leader:
        return state.leader == server_name
    # a server that runs alone names neither a leader nor replicas
    return not state.replicas or any(replica.name == server_name and not replica.offline for replica in state.replicas)
