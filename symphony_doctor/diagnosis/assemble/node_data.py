"""The streams and accounts that a node holds."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain

from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble.missing_reasons import better_reason
from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.cluster import HeldStream, Node
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import MetaStore, StreamDirectory, StreamListing, StreamState
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.membership import runs_alone
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import Running


class NodeData:
    """The streams and accounts that follow from the nodes' files. Nodes with the same files share one value."""

    def __init__(self, nodes: Iterable[Node], listings: Iterable[StreamListing]) -> None:
        """Choose the newest log of the meta group among the running nodes, and keep the listings of accounts."""
        # the log of a node that is down is out of date
        metas = (
            node.store.value.meta for node in nodes if isinstance(node.store, Seen) and isinstance(node.greeting, Seen)
        )
        usable_metas = [meta for meta in metas if isinstance(meta, Seen) and _has_configs(meta.value)]
        self.meta = max(usable_metas, key=lambda meta: meta.value.index, default=None)
        """the newest state of the meta group, if it has the configurations of the streams"""
        self.listings = tuple(listings)
        self._streams: dict[int, tuple[HeldStream, ...]] = {}
        self._accounts: dict[int, frozenset[str]] = {}

    def streams(self, directories: tuple[StreamDirectory, ...]) -> tuple[HeldStream, ...]:
        """Return the streams whose configuration could be read."""
        if id(directories) not in self._streams:
            self._streams[id(directories)] = tuple(
                HeldStream(directory.account, directory.config, None)
                for directory in directories
                if directory.config is not None
            )
        return self._streams[id(directories)]

    def unreadable(self, directories: Seen[tuple[StreamDirectory, ...]]) -> Missing | None:
        """Return why a store has more streams than ``streams`` returns, if it is encrypted."""
        lacks_streams = len(self.streams(directories.value)) < len(directories.value)
        is_encrypted = lacks_streams and any(directory.encrypted for directory in directories.value)
        return Missing.of(Reason.ENCRYPTED, directories.where) if is_encrypted else None

    def accounts(self, files: tuple[AccountFile, ...]) -> frozenset[str]:
        """Return the public keys of the accounts."""
        if id(files) not in self._accounts:
            self._accounts[id(files)] = frozenset(file.account for file in files)
        return self._accounts[id(files)]


def _has_configs(meta: MetaStore) -> bool:
    """Tell whether a log names the streams of the cluster. That of a node which never had a leader is empty."""
    return bool(meta.assignments) and all(assignment.config is not None for assignment in meta.assignments or ())


def streams_of(
    node: Node, name: Evidence[str], running: Evidence[Running], node_data: NodeData
) -> Evidence[tuple[HeldStream, ...]]:
    """Return the streams of which a node has a replica. ``name`` is its server name.

    The server's own report is best. Without it, the directories on its disk count. For a running node, the streams that
    the meta group's log or the listings of accounts place on it are added to those.
    """
    if isinstance(node.jetstream, Seen):
        reported = tuple(HeldStream(state.account, state.config, state) for state in node.jetstream.value.streams)
        return Seen(reported, "JSZ", node.jetstream.lacking)
    on_disk = _streams_on_disk(node, node.jetstream, node_data)
    is_up = isinstance(running, Seen) and running.value.up
    has_other_sources = node_data.meta is not None or bool(node_data.listings)
    if is_up and has_other_sources and isinstance(name, Seen):
        return _with_placed_streams(on_disk, name.value, node_data, is_alone=runs_alone(node))
    return on_disk


def _streams_on_disk(node: Node, why_unreported: Missing, node_data: NodeData) -> Evidence[tuple[HeldStream, ...]]:
    """Return the streams that have a directory in the store of a node whose server has not reported its streams.

    If the disk was not read either, return the more helpful of the two reasons.
    """
    directories = node.stream_directories
    if not isinstance(directories, Seen):
        return better_reason(why_unreported, directories)
    why_incomplete = directories.lacking or node_data.unreadable(directories)
    return Seen(node_data.streams(directories.value), directories.where, why_incomplete)


def _with_placed_streams(
    on_disk: Evidence[tuple[HeldStream, ...]], server_name: str, node_data: NodeData, *, is_alone: bool
) -> Seen[tuple[HeldStream, ...]]:
    """Return the streams on a node's disk, plus those that the meta group's log or STREAM.LIST place on its server.

    The result is marked as incomplete, by the third argument of ``Seen``, if STREAM.LIST has failed for some account.
    The meta group's log names all streams. Without that log, the result is also incomplete unless the disk was read in
    full.
    """
    stored_streams = on_disk.value if isinstance(on_disk, Seen) else ()
    placed_streams = _led_alone(server_name, node_data) if is_alone else _placed_on(server_name, node_data)
    streams = _last_entry_of_each_stream(chain(stored_streams, placed_streams))
    failed_listing = _first_failed_listing(node_data)
    if node_data.meta is not None:
        where = on_disk.where if isinstance(on_disk, Seen) else node_data.meta.where
        return Seen(streams, where, failed_listing)
    if isinstance(on_disk, Seen):
        return Seen(streams, on_disk.where, on_disk.lacking or failed_listing)
    # only the listings are known, and ``on_disk`` is the reason why the disk was not read
    return Seen(streams, "STREAM.LIST", failed_listing or on_disk)


def _last_entry_of_each_stream(entries: Iterable[HeldStream]) -> tuple[HeldStream, ...]:
    """Return one entry for each stream. Later entries come from better sources, so they replace earlier ones."""
    by_key = {(stream.account, stream.config.name): stream for stream in entries}
    return tuple(by_key.values())


def _first_failed_listing(node_data: NodeData) -> Missing | None:
    """Return the reason why STREAM.LIST has failed for some account; ``None`` if it has failed for none."""
    failures = (listing.streams for listing in node_data.listings if isinstance(listing.streams, Missing))
    return next(failures, None)


def _placed_on(server_name: str, node_data: NodeData) -> Iterator[HeldStream]:
    """Yield the streams that the meta group has assigned to a server, then those that it reports in a listing."""
    peer = peer_id(server_name)
    if node_data.meta is not None:
        for assignment in node_data.meta.value.assignments or ():
            if peer in assignment.peers and assignment.config is not None:
                yield HeldStream(assignment.account, assignment.config, None, is_assigned=True)
    for listing in node_data.listings:
        for state in items_of(listing.streams):
            if _is_reported_by(server_name, state):
                yield HeldStream(state.account, state.config, state)


def _is_reported_by(server_name: str, state: StreamState) -> bool:
    if state.leader:
        return state.leader == server_name
    return any(replica.name == server_name and not replica.offline for replica in state.replicas)


def _led_alone(server_name: str, node_data: NodeData) -> Iterator[HeldStream]:
    """Yield the listed streams of a server that runs alone. It is their leader, but only JSZ reports that."""
    for listing in node_data.listings:
        for state in items_of(listing.streams):
            if not state.replicas and state.leader in {"", server_name}:
                yield HeldStream(state.account, state.config, replace(state, leader=server_name))
