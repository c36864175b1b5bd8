"""Preflight: whether there is room for a list of changes to the replicas of streams.

A server accepts most changes that do not fit. It compares only ``max_bytes`` beforehand, and then counts every replica
against the limits, so that writes fail. Ask before the first change::

    room = Room.of_cluster(cluster)
    for verdict in preflight(room, [Change(room.streams[account, name], replicas=3), ...]):
        if not verdict.fits:
            refuse(verdict.reason)

For servers that do not run yet, make the room of plain values::

    streams = [StreamUse.from_api(account, info["config"], size=info["state"]["bytes"], nodes=["node1"]), ...]
    nodes = [NodeRoom.configured("node1", config, free_disk=free, holds=streams), NodeRoom.configured("node2", ...)]
    room = Room.of(nodes, [AccountRoom.of(token), ...], streams)

Changes are judged in order. One that fits reduces the room for later ones, and a refused one does not. So put the
important streams first. A refusal has a ``Need`` for each shortage, with a limit that is enough for all changes of the
list. An unknown value also refuses a change that depends on it: see ``PreflightVerdict.is_unknown``.

The counting is that of nats-server (``selectPeerGroup``, ``checkBytesLimits``, ``wouldExceedLimits``):

- A limit without tiers counts every replica. A tier counts each stream once, and only those with its replicas.
- The sum of ``max_bytes`` is limited in the same way, apart from the stored bytes. Older servers multiply that of
  every stream of the account by the replicas of the changed one (``MULTIPLIES_ALL_RESERVATIONS``).
- The server chooses nodes by cluster, tags, ``max_bytes`` and ``max_ha_assets``, and not by the size of the stream.
  So every node that it may choose must have room for the data.
- A server at its limit cannot lead, so it cannot fill new replicas: see ``source_needs``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from enum import StrEnum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.identity import Tier
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.server_versions import MULTIPLIES_ALL_RESERVATIONS
from symphony_doctor.model.sizes import UNITS, format_size
from symphony_doctor.safety.room import UNLIMITED, AccountRoom, NodeRoom, Room, Space, StreamUse

HEADROOM_PERCENT: Final = 10
"""The part of a limit that stays free for clients. If less is free already, changes may use this part of the rest."""

MAX_UNCHECKED_BYTES: Final = 16 * 1024 * 1024
"""Bytes that all changes together may add to a node whose room is unknown, as it is without the system account."""

_FULL_PERCENT: Final = 99
"""The usage from which a server counts as full, because the next messages can take it over its limit."""

_ASSUMED_SIZES_IN_BYTES: Final = (100 * 2**30, 10 * 2**30, 2**30, 100 * 2**20)

NO_PLACEMENT_TAG: Final = "!jetstream"


class ReplicaChange(Struct, frozen=True):
    """A stream and its wanted replica count. A stream that is not in the room is new, and has no ``nodes``."""

    stream: StreamUse
    replicas: int


class Shortage(StrEnum):
    """The kind of resource that a change lacks."""

    UNKNOWN = "unknown"
    TIER = "tier"
    ACCOUNT_STORAGE = "account-storage"
    ACCOUNT_STREAMS = "account-streams"
    ACCOUNT_CONSUMERS = "account-consumers"
    MAX_BYTES = "max-bytes"
    NODES = "nodes"
    PLACEMENT = "placement"
    NODE_STORAGE = "node-storage"
    DISK = "disk"
    HA_ASSETS = "ha-assets"
    VERSION = "version"


class Need(Struct, frozen=True):
    """One reason why a change does not fit.

    ``subject`` is an account's key or a node's name, and ``needed`` the limit that is enough. ``sentence`` is for
    people, and has no full stop.
    """

    shortage: Shortage
    subject: str
    sentence: str
    needed: int | None = None


class PreflightVerdict(Struct, frozen=True):
    """The result of the preflight for one change."""

    change: ReplicaChange
    needs: tuple[Need, ...]

    @property
    def fits(self) -> bool:
        """Tell whether the change is proven to fit."""
        return not self.needs

    @property
    def is_unknown(self) -> bool:
        """Tell whether the change is refused only for lack of evidence."""
        return bool(self.needs) and all(need.shortage is Shortage.UNKNOWN for need in self.needs)

    @property
    def reason(self) -> str:
        """Return why the change does not fit, a sentence for each need, without the last full stop; else empty."""
        return ". ".join(need.sentence for need in self.needs)


def preflight(room: Room, changes: Iterable[ReplicaChange]) -> tuple[PreflightVerdict, ...]:
    """Judge in order whether each change of a replica count fits the limits of the nodes and accounts in ``room``.

    A change that fits leaves less room for later ones. A stream may be changed only once.
    """
    wanted = tuple(changes)
    judge = _Preflight(room, wanted)
    return tuple(map(judge.verdict, wanted))


def preflight_scaling(cluster: Cluster, wanted: Iterable[tuple[Stream, int]]) -> tuple[PreflightVerdict, ...]:
    """Judge in order whether the cluster has room for each pair of a stream and its wanted replica count."""
    scalings = tuple(wanted)
    if not scalings:
        return ()
    room = Room.of_cluster(cluster)
    return preflight(room, _as_changes(room, scalings))


def preflight_unmeasured(cluster: Cluster, wanted: Iterable[tuple[Stream, int]]) -> tuple[PreflightVerdict, ...]:
    """Judge pairs of a stream and its wanted replica count, with an assumed size for all streams of unknown size.

    Return the verdicts for the largest of a few round sizes at which all changes fit. That size is in
    ``PreflightVerdict.change.stream``. Return none if the wanted streams all have known sizes, or if even the smallest
    fails.
    """
    scalings = tuple(wanted)
    if all(stream.state is not None for stream, _ in scalings):
        return ()
    room = Room.of_cluster(cluster)
    # the largest size comes first
    for size in _ASSUMED_SIZES_IN_BYTES:
        assumed_streams = {
            key: replace(stream, size=size) for key, stream in room.streams.items() if stream.size is None
        }
        assumed_room = replace(room, streams={**room.streams, **assumed_streams})
        verdicts = preflight(assumed_room, _as_changes(assumed_room, scalings))
        if all(verdict.fits for verdict in verdicts):
            return verdicts
    return ()


def source_needs(room: Room, stream: StreamUse) -> list[Need]:
    """Return a need for more storage on each node with a replica of the stream, if all of these nodes are full.

    A new replica is filled from the leader, and a full server gives up the lead of a Raft group (raft.go,
    ``outOfResources``). The stream then has no leader, or an empty replica becomes its leader. The list is empty if
    one of these nodes is not known to be full.
    """
    needs = []
    setting = "jetstream.max_file" if stream.is_file else "jetstream.max_mem"
    for node in room.nodes:
        if node.name not in stream.nodes:
            continue
        space = _space(stream, node)
        if space.limit is None or space.limit <= 0 or 100 * space.used < _FULL_PERCENT * space.limit:
            return []  # this node may have room, and one is enough
        needed = _rounded_up(with_headroom(space.used))
        sentence = (
            f"{node.name} is full, and cannot fill new replicas. "
            f"It needs {setting} of {_describe_size(needed)}; it has {format_size(space.limit)}"
        )
        needs.append(Need(Shortage.NODE_STORAGE, node.name, sentence, needed))
    return needs


def _as_changes(room: Room, scalings: Iterable[tuple[Stream, int]]) -> list[ReplicaChange]:
    """Return a change for each pair of a stream and its wanted replica count, with the stream's usage in ``room``."""
    return [ReplicaChange(room.streams[stream.account, stream.name], replicas) for stream, replicas in scalings]


class _Measure(StrEnum):
    """The quantity that a usage counter counts."""

    STORED = "stored"
    RESERVED = "reserved"
    MAX_BYTES = "max_bytes of each stream, once"
    UNMEASURED = "streams of unknown size"
    STREAMS = "streams"
    ASSETS = "HA assets"


class _UsageKey(Struct, frozen=True, gc=False):
    """The key of a usage counter."""

    measure: _Measure
    owner: str
    """the public key of an account, or the name of a node"""
    tier: int | None = None
    """the replica count of an account's tier; 0 for an account without tiers, and ``None`` for a node"""
    is_file: bool | None = None
    """``None`` if files and memory are counted together"""


class _Preflight:
    """The usage counters of a preflight: before any change, after the accepted ones, and after all requested ones."""

    def __init__(self, room: Room, changes: tuple[ReplicaChange, ...]) -> None:
        """Prepare to judge ``changes`` one by one, with counters for the usage of nodes and accounts."""
        self._room = room
        self._has_old_server = any(node.version in MULTIPLIES_ALL_RESERVATIONS for node in room.nodes if node.version)
        """a server is known to count the reserved bytes of an account in the former way"""
        self._before = self._present_usage({change.stream.account for change in changes})
        """the usage before any change"""
        self._accepted = self._before.copy()
        """the usage with the changes that were found to fit so far"""
        self._requested = self._before.copy()
        """the usage with all changes, so that a refusal can name a limit that is enough for all"""
        for change in changes:
            self._requested.update(self._growth(change, self._candidate_nodes(change)))

    def _present_usage(self, accounts: set[str]) -> Counter[_UsageKey]:
        """Return the usage of all nodes and of some accounts before any change."""
        usage = Counter[_UsageKey]()
        for node in self._room.nodes:
            usage[_UsageKey(_Measure.ASSETS, node.name)] = node.ha_assets
            for is_file, space in ((True, node.file), (False, node.memory)):
                usage[_UsageKey(_Measure.STORED, node.name, is_file=is_file)] = space.used
                usage[_UsageKey(_Measure.RESERVED, node.name, is_file=is_file)] = space.reserved
        for stream in self._room.streams.values():
            if stream.account in accounts:
                usage.update(self._account_use(stream, stream.replicas))
        return usage

    def verdict(self, change: ReplicaChange) -> PreflightVerdict:
        """Judge the next change. If it has no ``needs``, add its usage, so that later changes have less room."""
        nodes, placement_needs = self._possible_nodes_and_needs(change)
        growth = self._growth(change, nodes)
        needs = [*self._account_needs(change, growth), *placement_needs]
        for node in nodes:
            needs += self._replica_needs(change.stream, node)
        if not needs:
            self._accepted.update(growth)
        return PreflightVerdict(change, tuple(dict.fromkeys(needs)))

    def _account_use(self, stream: StreamUse, replicas: int) -> dict[_UsageKey, int]:
        """Return the usage that a stream with this replica count charges to its account; none if no tier applies.

        A tier has the account's limits for one replica count. ``tier.replicas`` is 0 for an account without tiers.
        """
        account = self._room.accounts.get(stream.account)
        tier = account.tier(replicas) if account else None
        if tier is None:
            return {}
        # a tier counts each stream once, and a limit without tiers counts every replica
        charged = 1 if tier.replicas else replicas
        return {
            _UsageKey(_Measure.STORED, stream.account, tier.replicas, stream.is_file): (stream.size or 0) * charged,
            _UsageKey(_Measure.RESERVED, stream.account, tier.replicas, stream.is_file): stream.max_bytes * charged,
            _UsageKey(_Measure.MAX_BYTES, stream.account, tier.replicas, stream.is_file): stream.max_bytes,
            _UsageKey(_Measure.UNMEASURED, stream.account, tier.replicas, stream.is_file): 1
            if stream.size is None
            else 0,
            _UsageKey(_Measure.STREAMS, stream.account, tier.replicas): 1,
        }

    def _growth(self, change: ReplicaChange, nodes: Iterable[NodeRoom]) -> Counter[_UsageKey]:
        """Return how much a change adds to each usage counter, if all of ``nodes`` get a new replica."""
        stream = change.stream
        growth = Counter(self._account_use(stream, change.replicas))
        # an existing stream adds only the difference from its present usage
        if (stream.account, stream.name) in self._room.streams:
            growth.subtract(self._account_use(stream, stream.replicas))
        for node in nodes:
            growth[_UsageKey(_Measure.STORED, node.name, is_file=stream.is_file)] = stream.size or 0
            growth[_UsageKey(_Measure.RESERVED, node.name, is_file=stream.is_file)] = stream.max_bytes
            growth[_UsageKey(_Measure.ASSETS, node.name)] = _added_raft_groups(change)
        # a single replica has no Raft group yet, so its node gets the groups too
        if stream.replicas == 1:
            for name in stream.nodes:
                growth[_UsageKey(_Measure.ASSETS, name)] = _added_raft_groups(change)
        return growth

    def _leaves_headroom(self, key: _UsageKey, added_bytes: int, limit: int) -> bool:
        """Tell whether a usage counter can grow by ``added_bytes`` and leave enough of its limit for clients.

        Either ``HEADROOM_PERCENT`` of the limit stay free, or this change and those accepted so far together use at
        most that percentage of the space that was free before them.
        """
        if added_bytes <= 0:
            return True
        before = self._before[key]
        after = self._accepted[key] + added_bytes
        if 100 * after <= (100 - HEADROOM_PERCENT) * limit:
            return True
        return 100 * (after - before) <= HEADROOM_PERCENT * (limit - before)

    def _sufficient_limit(self, owner: str, tier: int | None, *, is_file: bool) -> int:
        """Return a round storage limit in bytes with which all requested changes fit, for files or for memory.

        ``owner`` is an account's key, with the replica count of its ``tier``, or a node's name, with ``tier`` ``None``.
        """
        stored_key = _UsageKey(_Measure.STORED, owner, tier, is_file)
        reserved_key = _UsageKey(_Measure.RESERVED, owner, tier, is_file)
        stored = max(self._requested[stored_key], self._accepted[stored_key])
        reserved = max(self._requested[reserved_key], self._accepted[reserved_key])
        limit = max(with_headroom(stored), reserved, 1)
        if tier is None:
            # a server adds a new stream's max_bytes to the larger of the stored and the reserved bytes
            newly_reserved = reserved - self._before[reserved_key]
            limit = max(limit, stored + newly_reserved)
        return _rounded_up(limit)

    def _account_needs(self, change: ReplicaChange, growth: Counter[_UsageKey]) -> Iterator[Need]:
        """Yield a need for each limit of the stream's account that a change exceeds, or that cannot be judged.

        A need describes a shortage, with the limit that would end it. ``growth`` is the usage that the change adds.
        """
        stream = change.stream
        account = self._room.accounts.get(stream.account)
        if account is None:
            account = AccountRoom(key=stream.account, name=stream.account, tiers=None)
        if account.tiers is None:
            yield Need(Shortage.UNKNOWN, account.key, f"The limits of account {account.name} are unknown")
            return
        tier = account.tier(change.replicas)
        if tier is None:
            yield _missing_tier(account, change.replicas)
            return
        label = _describe_tier(account, tier)
        yield from _per_stream_needs(stream, tier, label)
        if need := self._stream_count_need(account, tier, growth):
            yield need
        if need := self._account_storage_need(change, account, tier, growth):
            yield need
        elif self._is_usage_unknown(stream, account, tier, growth):
            yield Need(Shortage.UNKNOWN, account.key, f"{label} has limits, and its usage is unknown")

    def _stream_count_need(self, account: AccountRoom, tier: Tier, growth: Counter[_UsageKey]) -> Need | None:
        """Return a need if the ``growth`` from a change gives an account's tier more streams than it allows.

        The need names a limit that is enough for all requested changes. A limit of 0 or less means unlimited.
        """
        key = _UsageKey(_Measure.STREAMS, account.key, tier.replicas)
        count = self._accepted[key] + growth[key]
        if tier.max_streams <= 0 or count <= tier.max_streams:
            return None
        needed = max(self._requested[key], count)
        sentence = f"{_describe_tier(account, tier)} needs a limit of {needed} streams; it has {tier.max_streams}"
        return Need(Shortage.ACCOUNT_STREAMS, account.key, sentence, needed)

    def _account_storage_need(
        self, change: ReplicaChange, account: AccountRoom, tier: Tier, growth: Counter[_UsageKey]
    ) -> Need | None:
        """Return a need if the ``growth`` from a change exceeds the storage limit of an account's tier.

        The bytes that its streams reserve with ``max_bytes`` must fit the limit, and the bytes that they store must
        leave headroom below it. A limit of 0 allows nothing.
        """
        is_file = change.stream.is_file
        limit = tier.max_file if is_file else tier.max_memory
        if limit < 0:
            return None  # unlimited
        reserved = self._reserved_after(change, account, tier, growth)
        stored_key = _UsageKey(_Measure.STORED, account.key, tier.replicas, is_file)
        fits = limit > 0 and reserved <= limit and self._leaves_headroom(stored_key, growth[stored_key], limit)
        if fits:
            return None
        needed = max(self._sufficient_limit(account.key, tier.replicas, is_file=is_file), _rounded_up(reserved))
        medium = "disk" if is_file else "memory"
        requirement = f"a {medium} storage limit of {_describe_size(needed)}"
        sentence = f"{_describe_tier(account, tier)} needs {requirement}; it has {format_size(limit)}"
        return Need(Shortage.ACCOUNT_STORAGE, account.key, sentence, needed)

    def _reserved_after(
        self, change: ReplicaChange, account: AccountRoom, tier: Tier, growth: Counter[_UsageKey]
    ) -> int:
        """Return the bytes that the servers count as reserved in an account's tier after the ``growth`` from a change.

        In an account without tiers, older servers can count more: they add up ``max_bytes`` of all its streams, and
        multiply that sum by the replicas of the one stream that changes.
        """
        is_file = change.stream.is_file
        reserved_key = _UsageKey(_Measure.RESERVED, account.key, tier.replicas, is_file)
        reserved = self._accepted[reserved_key] + growth[reserved_key]
        has_tiers = tier.replicas != 0
        if has_tiers or not self._has_old_server:
            return reserved
        max_bytes_key = _UsageKey(_Measure.MAX_BYTES, account.key, tier.replicas, is_file)
        total_max_bytes = self._accepted[max_bytes_key] + growth[max_bytes_key]
        return max(reserved, total_max_bytes * change.replicas)

    def _is_usage_unknown(
        self, stream: StreamUse, account: AccountRoom, tier: Tier, growth: Counter[_UsageKey]
    ) -> bool:
        """Tell whether a tier's limit cannot be judged, because streams of the account or their sizes are unknown.

        A storage limit, unless negative for unlimited, needs all streams and their sizes. A limit on the number of
        streams needs all streams, but only if ``growth``, the usage that the change adds, alters that number.
        """
        storage_limit = tier.max_file if stream.is_file else tier.max_memory
        if storage_limit >= 0:
            key = _UsageKey(_Measure.UNMEASURED, account.key, tier.replicas, stream.is_file)
            unmeasured_streams = self._accepted[key] + growth[key]
            return unmeasured_streams != 0 or not account.is_complete
        changes_stream_count = growth[_UsageKey(_Measure.STREAMS, account.key, tier.replicas)] != 0
        return tier.max_streams > 0 and changes_stream_count and not account.is_complete

    def _candidate_nodes(self, change: ReplicaChange) -> list[NodeRoom]:
        """Return the nodes that could get a new replica if they had room; none if the change adds no replica."""
        stream = change.stream
        if change.replicas <= len(stream.nodes):
            return []
        return [
            node for node in self._room.nodes if node.name not in stream.nodes and not _placement_mismatch(stream, node)
        ]

    def _possible_nodes_and_needs(self, change: ReplicaChange) -> tuple[list[NodeRoom], list[Need]]:
        """Return every node that the server may choose for a new replica, and the needs that prevent the placement."""
        stream = change.stream
        replica_nodes = [node for node in self._room.nodes if node.name in stream.nodes]
        needs = self._first_raft_group_needs(change, replica_nodes)
        new_replicas = change.replicas - len(stream.nodes)
        if new_replicas <= 0:
            return [], needs
        needs += source_needs(self._room, stream)
        eligible, placement_needs = self._place_new_replicas(change, new_replicas, replica_nodes)
        return eligible, needs + placement_needs

    def _first_raft_group_needs(self, change: ReplicaChange, replica_nodes: list[NodeRoom]) -> list[Need]:
        """Return the needs of the node that has the only replica of a stream; none for a replicated stream.

        A stream with one replica has no Raft group yet. So when it is scaled up, its own node needs room for one too.
        """
        if change.stream.replicas != 1:
            return []
        asset_needs = [self._asset_need(change, node) for node in replica_nodes]
        return [need for need in asset_needs if need is not None]

    def _place_new_replicas(
        self, change: ReplicaChange, new_replicas: int, replica_nodes: list[NodeRoom]
    ) -> tuple[list[NodeRoom], list[Need]]:
        """Return the nodes that are eligible for the new replicas of a stream, and the needs if they are too few.

        Only the first shortage is reported: too few nodes at all, too few eligible ones, or too few whose tags differ
        from each other and from those of the ``replica_nodes``, which have a replica already.
        """
        other_nodes = [node for node in self._room.nodes if node.name not in change.stream.nodes]
        need_by_node = {node.name: self._placement_need(change, node) for node in other_nodes}
        eligible = [node for node in other_nodes if need_by_node[node.name] is None]
        if len(need_by_node) < new_replicas:
            sentence = f"{change.replicas} replicas need {change.replicas} nodes; there are {len(self._room.nodes)}"
            return eligible, [Need(Shortage.NODES, "", sentence, change.replicas)]
        if len(eligible) < new_replicas:
            return eligible, [need for need in need_by_node.values() if need is not None]
        return self._apply_unique_tags(change, replica_nodes, eligible)

    def _apply_unique_tags(
        self, change: ReplicaChange, replica_nodes: list[NodeRoom], eligible: list[NodeRoom]
    ) -> tuple[list[NodeRoom], list[Need]]:
        """Narrow the ``eligible`` nodes by each server's ``jetstream.unique_tag``. Return the rest, and any needs."""
        needs = []
        for prefix in sorted({node.unique_tag for node in self._room.nodes if node.unique_tag}):
            eligible, need = _with_unique_tags(change, prefix, replica_nodes, eligible)
            if need is not None:
                needs.append(need)
        return eligible, needs

    def _placement_need(self, change: ReplicaChange, node: NodeRoom) -> Need | None:
        """Return the first reason why the server would not choose a node for a new replica."""
        if need := _placement_mismatch(change.stream, node):
            return need
        if need := self._reservation_need(change.stream, node):
            return need
        return self._asset_need(change, node)

    def _reservation_need(self, stream: StreamUse, node: NodeRoom) -> Need | None:
        """Return a need if a node is known to have no room to reserve the ``max_bytes`` of a stream."""
        limit = _space(stream, node).limit
        if not stream.max_bytes or limit is None or limit == UNLIMITED:
            return None
        stored = self._accepted[_UsageKey(_Measure.STORED, node.name, is_file=stream.is_file)]
        reserved = self._accepted[_UsageKey(_Measure.RESERVED, node.name, is_file=stream.is_file)]
        # a server adds max_bytes to the larger of its stored and its reserved bytes
        required = max(stored, reserved) + stream.max_bytes
        if required <= limit:
            return None
        return self._node_storage_need(stream, node, limit, min_bytes=required)

    def _node_storage_need(self, stream: StreamUse, node: NodeRoom, limit: int, min_bytes: int = 0) -> Need:
        """Return the need to raise the storage ``limit`` of a node, for all changes and to at least ``min_bytes``."""
        needed = max(self._sufficient_limit(node.name, tier=None, is_file=stream.is_file), _rounded_up(min_bytes))
        setting = "jetstream.max_file" if stream.is_file else "jetstream.max_mem"
        sentence = f"{node.name} needs {setting} of {_describe_size(needed)}; it has {format_size(limit)}"
        return Need(Shortage.NODE_STORAGE, node.name, sentence, needed)

    def _asset_need(self, change: ReplicaChange, node: NodeRoom) -> Need | None:
        """Return a need if a change would give a node more Raft groups than its ``max_ha_assets``, if that is set.

        Changes that were accepted earlier count too. The need names a limit that is enough for all requested ones.
        """
        added = _added_raft_groups(change)
        if not node.max_ha_assets or not added:
            return None
        key = _UsageKey(_Measure.ASSETS, node.name)
        count = self._accepted[key] + added
        if count <= node.max_ha_assets:
            return None
        needed = max(self._requested[key], count)
        sentence = f"{node.name} needs jetstream.limits.max_ha_assets of {needed}; it has {node.max_ha_assets}"
        return Need(Shortage.HA_ASSETS, node.name, sentence, needed)

    def _replica_needs(self, stream: StreamUse, node: NodeRoom) -> Iterator[Need]:
        """Yield the reasons why a node that the server may choose is not proven to be fit for a new replica."""
        if node.api_level is not None and node.api_level < stream.api_level:
            levels = f"JetStream API level {stream.api_level}; it has {node.api_level}"
            yield Need(Shortage.VERSION, node.name, f"{node.name} needs a server with {levels}", stream.api_level)
        if stream.tags and node.tags is None:
            yield Need(Shortage.UNKNOWN, node.name, f"The server tags of {node.name} are unknown")
        yield from self._space_needs(stream, node)

    def _space_needs(self, stream: StreamUse, node: NodeRoom) -> Iterator[Need]:
        """Yield needs unless the messages of a stream are proven to fit the storage limit and the disk of a node."""
        if stream.size is None:
            if _space(stream, node).limit is None:
                yield _unknown_room(stream, node)
            yield Need(Shortage.UNKNOWN, stream.account, "The size of the stream is unknown")
            return
        yield from self._storage_limit_needs(stream, stream.size, node)
        if stream.is_file:
            yield from self._disk_needs(stream.size, node)

    def _storage_limit_needs(self, stream: StreamUse, size: int, node: NodeRoom) -> Iterator[Need]:
        """Yield a need if a stream of ``size`` bytes may not fit the storage limit of a node.

        If the limit is unknown, that is tolerated while this change and those accepted before it together add at most
        ``MAX_UNCHECKED_BYTES``.
        """
        limit = _space(stream, node).limit
        key = _UsageKey(_Measure.STORED, node.name, is_file=stream.is_file)
        if limit is None:
            added_bytes = self._accepted[key] - self._before[key] + size
            if added_bytes > MAX_UNCHECKED_BYTES:
                yield _unknown_room(stream, node)
            return
        if limit < 0:
            return  # unlimited
        is_full = self._accepted[key] >= limit
        if is_full or not self._leaves_headroom(key, size, limit):
            yield self._node_storage_need(stream, node, limit)

    def _disk_needs(self, size: int, node: NodeRoom) -> Iterator[Need]:
        """Yield a need if ``size`` bytes, with the changes accepted before, exceed the known free disk space of a node.

        The need names enough space for all requested changes, so that the operator has to free space only once.
        """
        key = _UsageKey(_Measure.STORED, node.name, is_file=True)
        added_bytes = self._accepted[key] - self._before[key] + size
        if node.free_disk is None or with_headroom(added_bytes) <= node.free_disk:
            return
        requested_bytes = self._requested[key] - self._before[key]
        needed = _rounded_up(with_headroom(max(added_bytes, requested_bytes)))
        sentence = f"{node.name} needs {format_size(needed)} of free disk space; it has {format_size(node.free_disk)}"
        yield Need(Shortage.DISK, node.name, sentence, needed)


def _missing_tier(account: AccountRoom, replicas: int) -> Need:
    """Return the need of an account whose JWT has no limits for this replica count, or no JetStream at all."""
    if account.tiers:
        tier_names = ", ".join(f"R{tier.replicas}" for tier in account.tiers)
        requirement = f"the tier R{replicas} in its JWT, which has only {tier_names}"
    else:
        requirement = "JetStream in its JWT"
    return Need(Shortage.TIER, account.key, f"Account {account.name} needs {requirement}")


def _describe_tier(account: AccountRoom, tier: Tier) -> str:
    """Return the subject of a sentence about limits: the tier, or the account if it has no tiers."""
    return f"Tier R{tier.replicas} of account {account.name}" if tier.replicas else f"Account {account.name}"


def _per_stream_needs(stream: StreamUse, tier: Tier, label: str) -> Iterator[Need]:
    """Yield a need for each limit on single streams that a stream exceeds in the tier of its account.

    ``label`` names the tier or the account at the start of a sentence. A limit of 0 or less means unlimited.
    """
    size_limit = tier.max_stream_file if stream.is_file else tier.max_stream_memory
    if tier.max_bytes_required and not stream.max_bytes:
        yield Need(Shortage.MAX_BYTES, stream.account, f"{label} requires max_bytes, and the stream has none")
    if 0 < size_limit < stream.max_bytes:
        needed = _describe_size(stream.max_bytes)
        sentence = f"{label} needs a limit of {needed} for one stream; it has {format_size(size_limit)}"
        yield Need(Shortage.MAX_BYTES, stream.account, sentence, stream.max_bytes)
    if 0 < tier.max_consumers < stream.consumers:
        sentence = f"{label} needs a limit of {stream.consumers} consumers; it has {tier.max_consumers}"
        yield Need(Shortage.ACCOUNT_CONSUMERS, stream.account, sentence, stream.consumers)


def _placement_mismatch(stream: StreamUse, node: NodeRoom) -> Need | None:
    """Return why the server never chooses a node for a stream, however much room it has; ``None`` if it may.

    The node must run JetStream, and match the cluster and the tags of the stream's placement. If its tags are
    unknown, they exclude nothing.
    """
    if not node.is_available:
        return Need(Shortage.NODES, node.name, f"JetStream must run on {node.name}")
    if stream.cluster and node.cluster and stream.cluster != node.cluster:
        sentence = f"The placement of the stream needs cluster {stream.cluster}, not {node.cluster}"
        return Need(Shortage.PLACEMENT, "", sentence)
    if node.tags is None:
        return None
    return _forbidden_tag_need(stream, node.name, node.tags) or _lacking_tag_need(stream, node.name, node.tags)


def _forbidden_tag_need(stream: StreamUse, node_name: str, server_tags: tuple[str, ...]) -> Need | None:
    """Return a need if a server has a tag that excludes it: for this stream (as ``!ssd`` excludes ssd), or for all."""
    forbidden_tags = {tag.removeprefix("!").lower() for tag in stream.tags if tag.startswith("!")}
    forbidden_tags.add(NO_PLACEMENT_TAG)
    if excluded := forbidden_tags.intersection(server_tags):
        return Need(Shortage.PLACEMENT, node_name, f"The server tag {min(excluded)} excludes {node_name}")
    return None


def _lacking_tag_need(stream: StreamUse, node_name: str, server_tags: tuple[str, ...]) -> Need | None:
    """Return a need if a server lacks tags that a stream's placement requires, which are those without ``!``."""
    lacking = [tag for tag in stream.tags if not tag.startswith("!") and tag.lower() not in server_tags]
    if not lacking:
        return None
    noun = "tags" if len(lacking) > 1 else "tag"
    return Need(Shortage.PLACEMENT, node_name, f"{node_name} needs the server {noun} {', '.join(lacking)}")


def _with_unique_tags(
    change: ReplicaChange, prefix: str, replica_nodes: list[NodeRoom], nodes: list[NodeRoom]
) -> tuple[list[NodeRoom], Need | None]:
    """Filter the ``nodes`` for new replicas by ``jetstream.unique_tag``. Also return a need if too few remain.

    With the ``prefix`` az:, for example, each replica must be on a server with a different tag, such as az:1 and
    az:2. The ``replica_nodes`` have a replica already, so their tags are taken. If the tags of a node are unknown,
    all candidates are returned, with a need for these tags.
    """
    # a placement that names such a tag overrides the rule
    if any(tag.removeprefix("!").startswith(prefix) for tag in change.stream.tags):
        return nodes, None
    for node in (*replica_nodes, *nodes):
        if node.tags is None:
            return nodes, Need(Shortage.UNKNOWN, node.name, f"The server tags of {node.name} are unknown")
    allowed = _nodes_with_unused_tag(nodes, replica_nodes, prefix)
    free_tags = {_tag_with_prefix(node, prefix) for node in allowed}
    new_replicas = change.replicas - len(change.stream.nodes)
    if len(free_tags) >= new_replicas:
        return allowed, None
    sentence = f"{change.replicas} nodes need different server tags with the prefix {prefix} (jetstream.unique_tag)"
    return allowed, Need(Shortage.PLACEMENT, "", sentence)


def _nodes_with_unused_tag(nodes: list[NodeRoom], replica_nodes: list[NodeRoom], prefix: str) -> list[NodeRoom]:
    """Return the ``nodes`` that have a tag with this prefix which none of the ``replica_nodes`` has."""
    used_tags = {_tag_with_prefix(replica_node, prefix) for replica_node in replica_nodes}
    allowed = []
    for node in nodes:
        tag = _tag_with_prefix(node, prefix)
        if tag and tag not in used_tags:
            allowed.append(node)
    return allowed


def _tag_with_prefix(node: NodeRoom, prefix: str) -> str:
    """Return the first server tag of a node that has this prefix, or an empty string."""
    for tag in node.tags or ():
        if tag.startswith(prefix):
            return tag
    return ""


def _added_raft_groups(change: ReplicaChange) -> int:
    """Return how many Raft groups a replica adds to its node: the stream's, and one for each consumer.

    This assumes that all consumers are replicated too. A stream with one replica has no Raft group.
    """
    return 1 + change.stream.consumers if change.replicas > 1 else 0


def _space(stream: StreamUse, node: NodeRoom) -> Space:
    """Return the storage of a node that a stream uses: files or memory."""
    return node.file if stream.is_file else node.memory


def _unknown_room(stream: StreamUse, node: NodeRoom) -> Need:
    medium = "storage" if stream.is_file else "memory"
    return Need(Shortage.UNKNOWN, node.name, f"The free {medium} of {node.name} is unknown")


def with_headroom(size: int) -> int:
    """Return the smallest limit of which ``size`` bytes leave ``HEADROOM_PERCENT`` free."""
    return _divide_rounding_up(100 * size, 100 - HEADROOM_PERCENT)


def _rounded_up(size: int) -> int:
    """Round bytes up to a whole number of the largest unit that fits ten times, or else of KiB."""
    unit_bytes = 2**10
    # the largest unit comes first
    for _, factor in UNITS:
        if size >= 10 * factor:
            unit_bytes = factor
            break
    return _divide_rounding_up(size, unit_bytes) * unit_bytes


def _divide_rounding_up(dividend: int, divisor: int) -> int:
    return (dividend + divisor - 1) // divisor


def _describe_size(size: int) -> str:
    """Return a size with its bytes: tools do not agree on what a MB is."""
    return f"{format_size(size)} ({size:,} bytes)"
