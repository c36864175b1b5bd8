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
important streams first. A refusal has a ``Need`` for each obstacle, with a limit that is enough for all changes of the
list. An unknown value also refuses a change that depends on it: see ``Verdict.is_unknown``.

The counting is that of nats-server (``selectPeerGroup``, ``checkBytesLimits``, ``wouldExceedLimits``):

- A limit without tiers counts every replica. A tier counts each stream once, and only those with its replicas.
- The sum of ``max_bytes`` is limited in the same way, apart from the stored bytes. Servers before 2.12 multiply that
  of every stream of the account by the replicas of the changed one.
- The server chooses nodes by cluster, tags, ``max_bytes`` and ``max_ha_assets``, and not by the size of the stream.
  So every node that it may choose must have room for the data.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from enum import StrEnum
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.identity import Tier
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.sizes import UNITS, size_words
from symphony_doctor.safety.room import UNLIMITED, AccountRoom, NodeRoom, Room, Space, StreamUse

HEADROOM_PERCENT: Final = 10
"""The part of a limit that stays free for clients. If less is free already, changes may use this part of the rest."""

SMALL: Final = 16 * 1024 * 1024
"""Bytes that all changes together may add to a node whose room is unknown, as it is without the system account."""

_ASSUMED_SIZES: Final = (100 * 2**30, 10 * 2**30, 2**30, 100 * 2**20)

NO_PLACEMENT_TAG: Final = "!jetstream"


class Change(Struct, frozen=True):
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
    """One obstacle. ``subject`` is an account's key or a node's name, and ``needed`` the limit that is enough.

    ``sentence`` is for people, and has no full stop.
    """

    shortage: Shortage
    subject: str
    sentence: str
    needed: int | None = None


class Verdict(Struct, frozen=True):
    """The result of the preflight for one change."""

    change: Change
    needs: tuple[Need, ...]

    @property
    def fits(self) -> bool:
        """Tell whether the change is proven to fit."""
        return not self.needs

    @property
    def is_unknown(self) -> bool:
        """Tell whether the change is refused only for lack of evidence."""
        return bool(self.needs) and all(each.shortage is Shortage.UNKNOWN for each in self.needs)

    @property
    def reason(self) -> str:
        """Return the sentences of all needs, without a full stop at the end."""
        return ". ".join(each.sentence for each in self.needs)


def preflight(room: Room, changes: Iterable[Change]) -> tuple[Verdict, ...]:
    """Return a verdict for each change, in their order. A stream may be changed once."""
    wanted = tuple(changes)
    judge = _Judge(room, wanted)
    return tuple(map(judge.verdict, wanted))


def preflight_scaling(cluster: Cluster, wanted: Iterable[tuple[Stream, int]]) -> tuple[Verdict, ...]:
    """Return a verdict for each pair of a stream and its wanted replica count, in order."""
    every = tuple(wanted)
    if not every:
        return ()
    room = Room.of_cluster(cluster)
    return preflight(room, (Change(room.streams[each.account, each.name], replicas) for each, replicas in every))


def preflight_unmeasured(cluster: Cluster, wanted: Iterable[tuple[Stream, int]]) -> tuple[Verdict, ...]:
    """Return verdicts for the largest round size that every stream of unknown size may have; none if that is small.

    That size is in ``Verdict.change.stream``.
    """
    every = tuple(wanted)
    if all(each.state is not None for each, _ in every):
        return ()
    room = Room.of_cluster(cluster)
    for size in _ASSUMED_SIZES:
        sized = {key: replace(each, size=size) for key, each in room.streams.items() if each.size is None}
        assumed = replace(room, streams={**room.streams, **sized})
        changes = (Change(assumed.streams[each.account, each.name], replicas) for each, replicas in every)
        verdicts = preflight(assumed, changes)
        if all(each.fits for each in verdicts):
            return verdicts
    return ()


class _Measure(StrEnum):
    STORED = "stored"
    RESERVED = "reserved"
    MAX_BYTES = "max_bytes of each stream, once"
    UNMEASURED = "streams of unknown size"
    STREAMS = "streams"
    ASSETS = "HA assets"


_Key: TypeAlias = tuple[str, int | None, bool | None, _Measure]
"""A counter's key: account or node, tier (``None`` for a node), file or memory (``None`` for both), and measure."""


class _Judge:
    """The usage counters of a preflight: before any change, after the accepted ones, and after all requested ones."""

    def __init__(self, room: Room, changes: tuple[Change, ...]) -> None:
        self._room = room
        self._has_old_server = any(node.version.startswith(("2.9.", "2.10.", "2.11.")) for node in room.nodes)
        self._before = Counter[_Key]()
        for node in room.nodes:
            self._before[node.name, None, None, _Measure.ASSETS] = node.ha_assets
            for is_file, space in ((True, node.file), (False, node.memory)):
                self._before[node.name, None, is_file, _Measure.STORED] = space.used
                self._before[node.name, None, is_file, _Measure.RESERVED] = space.reserved
        changed = {change.stream.account for change in changes}
        for stream in room.streams.values():
            if stream.account in changed:
                self._before.update(self._account_use(stream, stream.replicas))
        self._now, self._all = self._before.copy(), self._before.copy()
        for change in changes:
            self._all.update(self._growth(change, self._new_nodes(change)))

    def verdict(self, change: Change) -> Verdict:
        """Judge the next change, and count it if it fits."""
        nodes, lacking = self._place(change)
        growth = self._growth(change, nodes)
        needs = [*self._account_needs(change, growth), *lacking]
        for node in nodes:
            needs += self._data_needs(change.stream, node)
        if not needs:
            self._now.update(growth)
        return Verdict(change, tuple(dict.fromkeys(needs)))

    def _account_use(self, stream: StreamUse, replicas: int) -> dict[_Key, int]:
        account = self._room.accounts.get(stream.account)
        tier = account.tier(replicas) if account else None
        if tier is None:
            return {}
        copies = 1 if tier.replicas else replicas
        return {
            (stream.account, tier.replicas, stream.is_file, _Measure.STORED): (stream.size or 0) * copies,
            (stream.account, tier.replicas, stream.is_file, _Measure.RESERVED): stream.max_bytes * copies,
            (stream.account, tier.replicas, stream.is_file, _Measure.MAX_BYTES): stream.max_bytes,
            (stream.account, tier.replicas, stream.is_file, _Measure.UNMEASURED): stream.size is None,
            (stream.account, tier.replicas, None, _Measure.STREAMS): 1,
        }

    def _growth(self, change: Change, nodes: Iterable[NodeRoom]) -> Counter[_Key]:
        stream = change.stream
        growth = Counter(self._account_use(stream, change.replicas))
        if (stream.account, stream.name) in self._room.streams:
            growth.subtract(self._account_use(stream, stream.replicas))
        for node in nodes:
            growth[node.name, None, stream.is_file, _Measure.STORED] = stream.size or 0
            growth[node.name, None, stream.is_file, _Measure.RESERVED] = stream.max_bytes
            growth[node.name, None, None, _Measure.ASSETS] = _assets(change)
        if stream.replicas == 1:
            for name in stream.nodes:
                growth[name, None, None, _Measure.ASSETS] = _assets(change)
        return growth

    def _leaves_headroom(self, key: _Key, more: int, limit: int) -> bool:
        before = self._before[key]
        after = self._now[key] + more
        if more <= 0 or 100 * after <= (100 - HEADROOM_PERCENT) * limit:
            return True
        return 100 * (after - before) <= HEADROOM_PERCENT * (limit - before)

    def _enough(self, owner: str, tier: int | None, *, is_file: bool) -> int:
        """Return a round limit with which all wanted changes fit."""
        stored, reserved = (
            max(self._all[owner, tier, is_file, each], self._now[owner, tier, is_file, each])
            for each in (_Measure.STORED, _Measure.RESERVED)
        )
        least = _with_headroom(stored)
        # a server adds a new stream's max_bytes to the larger of the stored and the reserved bytes
        more = reserved - self._before[owner, tier, is_file, _Measure.RESERVED]
        return _rounded_up(max(least, reserved, stored + more if tier is None else 0, 1))

    def _account_needs(self, change: Change, growth: Counter[_Key]) -> Iterator[Need]:
        stream = change.stream
        account = self._room.accounts.get(stream.account) or AccountRoom(stream.account, stream.account, None)
        if account.tiers is None:
            yield Need(Shortage.UNKNOWN, account.key, f"The limits of account {account.name} are unknown")
            return
        tier = account.tier(change.replicas)
        if tier is None:
            has = ", ".join(f"R{each.replicas}" for each in account.tiers)
            what = f"the tier R{change.replicas} in its JWT, which has only {has}" if has else "JetStream in its JWT"
            yield Need(Shortage.TIER, account.key, f"Account {account.name} needs {what}")
            return
        who = f"Tier R{tier.replicas} of account {account.name}" if tier.replicas else f"Account {account.name}"
        yield from _stream_limits(stream, tier, who)
        limit = tier.max_file if stream.is_file else tier.max_memory
        stored, reserved, unmeasured = (
            (account.key, tier.replicas, stream.is_file, each)
            for each in (_Measure.STORED, _Measure.RESERVED, _Measure.UNMEASURED)
        )
        streams = (account.key, tier.replicas, None, _Measure.STREAMS)
        if tier.max_streams > 0 and self._now[streams] + growth[streams] > tier.max_streams:
            count = max(self._all[streams], self._now[streams] + growth[streams])
            sentence = f"{who} needs a limit of {count} streams; it has {tier.max_streams}"
            yield Need(Shortage.ACCOUNT_STREAMS, account.key, sentence, count)
        reservations = self._now[reserved] + growth[reserved]
        if self._has_old_server and not tier.replicas:
            once = (account.key, 0, stream.is_file, _Measure.MAX_BYTES)
            reservations = max(reservations, (self._now[once] + growth[once]) * change.replicas)
        if limit >= 0 and (
            limit == 0 or reservations > limit or not self._leaves_headroom(stored, growth[stored], limit)
        ):
            enough = max(self._enough(account.key, tier.replicas, is_file=stream.is_file), _rounded_up(reservations))
            what = f"a {'disk' if stream.is_file else 'memory'} storage limit of {_exactly(enough)}"
            yield Need(Shortage.ACCOUNT_STORAGE, account.key, f"{who} needs {what}; it has {size_words(limit)}", enough)
        elif (limit >= 0 and self._now[unmeasured] + growth[unmeasured]) or (
            not account.is_complete and (limit >= 0 or (tier.max_streams > 0 and growth[streams]))
        ):
            yield Need(Shortage.UNKNOWN, account.key, f"{who} has limits, and its usage is unknown")

    def _new_nodes(self, change: Change) -> list[NodeRoom]:
        """Return the nodes that could get a replica if they had room."""
        stream = change.stream
        if change.replicas <= len(stream.nodes):
            return []
        return [each for each in self._room.nodes if each.name not in stream.nodes and not _mismatch(stream, each)]

    def _place(self, change: Change) -> tuple[list[NodeRoom], list[Need]]:
        """Return every node that the server may choose for a new replica, and the needs if they are too few."""
        stream = change.stream
        holders = [each for each in self._room.nodes if each.name in stream.nodes]
        needs: list[Need] = []
        if stream.replicas == 1:
            needs += filter(None, (self._asset_need(change, node) for node in holders))
        missing = change.replicas - len(stream.nodes)
        if missing <= 0:
            return [], needs
        obstacles = {
            node.name: _mismatch(stream, node) or self._reservation(stream, node) or self._asset_need(change, node)
            for node in self._room.nodes
            if node.name not in stream.nodes
        }
        nodes = [each for each in self._room.nodes if each.name in obstacles and obstacles[each.name] is None]
        if len(obstacles) < missing:
            sentence = f"{change.replicas} replicas need {change.replicas} nodes; there are {len(self._room.nodes)}"
            needs.append(Need(Shortage.NODES, "", sentence, change.replicas))
        elif len(nodes) < missing:
            needs += filter(None, obstacles.values())
        else:
            for prefix in sorted({each.unique_tag for each in self._room.nodes} - {""}):
                nodes, need = _with_unique_tags(change, prefix, holders, nodes)
                needs += filter(None, [need])
        return nodes, needs

    def _reservation(self, stream: StreamUse, node: NodeRoom) -> Need | None:
        limit = _space(stream, node).limit
        if not stream.max_bytes or limit is None or limit == UNLIMITED:
            return None
        taken = max(self._now[node.name, None, stream.is_file, each] for each in (_Measure.STORED, _Measure.RESERVED))
        if taken + stream.max_bytes <= limit:
            return None
        return self._larger_node(stream, node, limit, taken + stream.max_bytes)

    def _larger_node(self, stream: StreamUse, node: NodeRoom, limit: int, least: int = 0) -> Need:
        enough = max(self._enough(node.name, None, is_file=stream.is_file), _rounded_up(least))
        setting = "jetstream.max_file" if stream.is_file else "jetstream.max_mem"
        sentence = f"{node.name} needs {setting} of {_exactly(enough)}; it has {size_words(limit)}"
        return Need(Shortage.NODE_STORAGE, node.name, sentence, enough)

    def _asset_need(self, change: Change, node: NodeRoom) -> Need | None:
        key = (node.name, None, None, _Measure.ASSETS)
        after = self._now[key] + _assets(change)
        if not node.max_ha_assets or not _assets(change) or after <= node.max_ha_assets:
            return None
        count = max(self._all[key], after)
        sentence = f"{node.name} needs jetstream.limits.max_ha_assets of {count}; it has {node.max_ha_assets}"
        return Need(Shortage.HA_ASSETS, node.name, sentence, count)

    def _data_needs(self, stream: StreamUse, node: NodeRoom) -> Iterator[Need]:
        limit = _space(stream, node).limit
        key = (node.name, None, stream.is_file, _Measure.STORED)
        if node.api_level is not None and node.api_level < stream.api_level:
            what = f"JetStream API level {stream.api_level}; it has {node.api_level}"
            yield Need(Shortage.VERSION, node.name, f"{node.name} needs a server with {what}", stream.api_level)
        if stream.tags and node.tags is None:
            yield Need(Shortage.UNKNOWN, node.name, f"The server tags of {node.name} are unknown")
        if limit is None and (stream.size is None or self._now[key] + stream.size - self._before[key] > SMALL):
            yield _unknown_room(stream, node)
        if stream.size is None:
            yield Need(Shortage.UNKNOWN, stream.account, "The size of the stream is unknown")
            return
        if limit is not None and limit >= 0:
            is_full = self._now[key] >= limit
            if is_full or not self._leaves_headroom(key, stream.size, limit):
                yield self._larger_node(stream, node, limit)
        copied = self._now[key] + stream.size - self._before[key]
        if stream.is_file and node.free_disk is not None and _with_headroom(copied) > node.free_disk:
            enough = _rounded_up(_with_headroom(max(copied, self._all[key] - self._before[key])))
            sentence = f"{node.name} needs {size_words(enough)} of free disk space; it has {size_words(node.free_disk)}"
            yield Need(Shortage.DISK, node.name, sentence, enough)


def _stream_limits(stream: StreamUse, tier: Tier, who: str) -> Iterator[Need]:
    """Yield a need for each per-stream limit of a tier that the stream exceeds."""
    most = tier.max_stream_file if stream.is_file else tier.max_stream_memory
    if tier.max_bytes_required and not stream.max_bytes:
        yield Need(Shortage.MAX_BYTES, stream.account, f"{who} requires max_bytes, and the stream has none")
    if 0 < most < stream.max_bytes:
        sentence = f"{who} needs a limit of {_exactly(stream.max_bytes)} for one stream; it has {size_words(most)}"
        yield Need(Shortage.MAX_BYTES, stream.account, sentence, stream.max_bytes)
    if 0 < tier.max_consumers < stream.consumers:
        sentence = f"{who} needs a limit of {stream.consumers} consumers; it has {tier.max_consumers}"
        yield Need(Shortage.ACCOUNT_CONSUMERS, stream.account, sentence, stream.consumers)


def _mismatch(stream: StreamUse, node: NodeRoom) -> Need | None:
    """Return why the server never chooses a node for a stream, however much room it has."""
    if not node.is_available:
        return Need(Shortage.NODES, node.name, f"JetStream must run on {node.name}")
    if stream.cluster and node.cluster and stream.cluster != node.cluster:
        sentence = f"The placement of the stream needs cluster {stream.cluster}, not {node.cluster}"
        return Need(Shortage.PLACEMENT, "", sentence)
    if node.tags is None:
        return None
    excluded = {NO_PLACEMENT_TAG, *(tag[1:].lower() for tag in stream.tags if tag.startswith("!"))}.intersection(
        node.tags
    )
    if excluded:
        return Need(Shortage.PLACEMENT, node.name, f"The server tag {min(excluded)} excludes {node.name}")
    lacking = [tag for tag in stream.tags if not tag.startswith("!") and tag.lower() not in node.tags]
    if lacking:
        what = f"tag{'s' if len(lacking) > 1 else ''} {', '.join(lacking)}"
        return Need(Shortage.PLACEMENT, node.name, f"{node.name} needs the server {what}")
    return None


def _with_unique_tags(
    change: Change, prefix: str, holders: list[NodeRoom], nodes: list[NodeRoom]
) -> tuple[list[NodeRoom], Need | None]:
    """Return the nodes that ``jetstream.unique_tag`` allows, and a need if they have too few different tags."""
    if any(tag.removeprefix("!").startswith(prefix) for tag in change.stream.tags):
        return nodes, None
    unknown = next((each for each in (*holders, *nodes) if each.tags is None), None)
    if unknown is not None:
        return nodes, Need(Shortage.UNKNOWN, unknown.name, f"The server tags of {unknown.name} are unknown")

    def tag_of(node: NodeRoom) -> str:
        return next((tag for tag in node.tags or () if tag.startswith(prefix)), "")

    taken = {"", *map(tag_of, holders)}
    left = [each for each in nodes if tag_of(each) not in taken]
    if len(set(map(tag_of, left))) >= change.replicas - len(change.stream.nodes):
        return left, None
    sentence = f"{change.replicas} nodes need different server tags with the prefix {prefix} (jetstream.unique_tag)"
    return left, Need(Shortage.PLACEMENT, "", sentence)


def _assets(change: Change) -> int:
    """Return the Raft groups that a replica adds to its node, if all consumers are replicated too."""
    return 1 + change.stream.consumers if change.replicas > 1 else 0


def _space(stream: StreamUse, node: NodeRoom) -> Space:
    return node.file if stream.is_file else node.memory


def _unknown_room(stream: StreamUse, node: NodeRoom) -> Need:
    return Need(
        Shortage.UNKNOWN, node.name, f"The free {'storage' if stream.is_file else 'memory'} of {node.name} is unknown"
    )


def _with_headroom(size: int) -> int:
    return -(-100 * size // (100 - HEADROOM_PERCENT))


def _rounded_up(size: int) -> int:
    """Return the next size that has few digits, and is at most a tenth larger."""
    factor = next((factor for _, factor in UNITS if size >= 10 * factor), 2**10)
    return -(-size // factor) * factor


def _exactly(size: int) -> str:
    """Return a size with its bytes: tools do not agree on what a MB is."""
    return f"{size_words(size)} ({size:,} bytes)"
