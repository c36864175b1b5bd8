"""The preflight of a restore: how many replicas each stream gets, and which streams do not fit at all."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.backup.restore.origins import Key
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.jetstream.responses import Config
from symphony_doctor.jetstream.trials import trial_name
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.safety.preflight import HEADROOM_PERCENT, Change, Shortage, Verdict, preflight
from symphony_doctor.safety.room import AccountRoom, NodeRoom, Room, Space, StreamUse
from symphony_doctor.safety.scaling import is_single_by_rule

_UNPACKS_FREELY: Final = re.compile(r"2\.10\.(1?\d|2[0-6])|2\.11\.0")
"""The servers that compare no limit with the size of a tar file."""


class Fit(Struct, frozen=True):
    """The replicas of a stream, 0 if it does not fit. ``reason`` explains a count below that of the policy."""

    replicas: int
    reason: str = ""


def saved_replicas(stream: SavedStream) -> int:
    """Return the replicas that a stream had."""
    return max(1, stream.config.get("num_replicas") or 1)


def consumer_replicas(stream: SavedStream) -> int:
    """Return the highest replica count that a consumer of the stream sets for itself; 0 if all inherit theirs."""
    return max((each.config.get("num_replicas") or 0 for each in stream.consumers), default=0)


def fit_streams(room: Room, streams: Sequence[SavedStream]) -> dict[Key, Fit]:
    """Give each stream the replicas of the policy, or else those that it had, or else one.

    Existing streams of the same names count as deleted. A further replica never takes the room of another stream.
    """
    room = _without(room, {each.key for each in streams})
    choices = {each.key: _with_tiers(room, each.account, _choices(each, len(room.nodes))) for each in streams}
    former = {each.key: saved_replicas(each) for each in streams}
    reasons = {each.key: why for each in streams if (why := _bound(each, len(room.nodes)))}
    left = [each for each in streams if choices[each.key]]
    while True:
        counts = {each.key: choices[each.key][0] for each in left}
        refused = {key: each.reason for key, each in _verdicts(room, left, counts).items() if not each.fits}
        # a stream may use the headroom for the replicas that it had
        crowded = _refusals(_verdicts(_without_headroom(room), left, counts)) if refused else {}
        lower = [key for key in refused if len(choices[key]) > 1 and (counts[key] > former[key] or key in crowded)]
        if refused and not lower:
            lowest = {key: choices[key][-1] for key in counts}
            final = _refusals(_verdicts(_without_headroom(room), left, lowest))
            if final:
                reasons |= final
                left = [each for each in left if each.key not in final]
                continue
            raised = [key for key in counts if len(choices[key]) > 1] if crowded else []
            lower = [key for key in raised if key[0] in {account for account, _ in crowded}] or raised
            refused = dict.fromkeys(lower, "Other streams need the room")
        if not lower:
            return {each.key: Fit(counts.get(each.key, 0), reasons.get(each.key, "")) for each in streams}
        for key in lower:
            choices[key].pop(0)
            reasons.setdefault(key, refused[key])


def fewer_replicas(stream: SavedStream, refused: int) -> int:
    """Return the count to try after the servers have refused one that the plan allowed; 0 if no lower one exists."""
    fewest = max(1, consumer_replicas(stream))
    return max((count for count in (saved_replicas(stream), fewest) if count < refused), default=0)


def load_obstacle(room: Room, saved: SavedStream, ways: Iterable[Config], unpacked: int, consumers: int) -> str:
    """Return why an archive fits with none of these configurations, once the stream of its name is deleted.

    A server adds the ``unpacked`` bytes of a tar file to the reservations (stream.go, ``RestoreStream``).
    """
    room = _without(room, {saved.key})
    reason = ""
    unpacked = 0 if all(_UNPACKS_FREELY.fullmatch(each.version) for each in room.nodes) else unpacked
    for config in ways:
        use = StreamUse.from_api(saved.account, config, size=0, nodes=(), consumers=consumers)
        larger = replace(use, max_bytes=use.max_bytes + unpacked)
        plain, more = (preflight(room, [Change(each, use.replicas)])[0].needs for each in (use, larger))
        if not (needs := [*plain, *(each for each in more if each.shortage is not Shortage.MAX_BYTES)]):
            return ""
        reason = reason if reason and needs[0].shortage in {Shortage.TIER, Shortage.MAX_BYTES} else needs[0].sentence
    return reason


def has_room_beside(room: Room, saved: SavedStream, replicas: int, size: int) -> bool:
    """Tell whether a trial can store so many bytes, and a temporary file of them, beside all streams."""
    use = StreamUse.from_api(saved.account, saved.config, size=2 * size, nodes=())
    return preflight(room, [Change(replace(use, name="", max_bytes=size + 1), replicas)])[0].fits


def _choices(stream: SavedStream, nodes: int) -> list[int]:
    """Return the possible replica counts, the best first."""
    wanted = replicas_wanted(nodes)
    own = consumer_replicas(stream)
    if is_single_by_rule(stream.config):
        return [1]
    if stream.method == "definition":
        # Symphony chooses the replicas of its mirrors in memory
        wanted = min(wanted, saved_replicas(stream))
    if own and stream.config.get("retention", "limits") != "limits":
        return [own] if own <= nodes else []
    counts = {wanted, min(wanted, saved_replicas(stream)), 1}
    return sorted({max(each, own) for each in counts}, reverse=True) if own <= nodes else []


def _with_tiers(room: Room, account: str, counts: list[int]) -> list[int]:
    """Return the best replica count, and the lower ones for which the account has limits."""
    limits = room.accounts.get(account)
    return counts[:1] + [each for each in counts[1:] if limits is None or limits.tier(each)]


def _bound(stream: SavedStream, nodes: int) -> str:
    """Return why a stream or its consumers rule out the count of the policy; empty if they do not."""
    if is_single_by_rule(stream.config) and replicas_wanted(nodes) > 1:
        return "A stream with persist_mode async can have only one replica"
    own = consumer_replicas(stream)
    if own > nodes:
        return f"A consumer has {own} replicas, and needs as many nodes"
    is_bound = own and stream.config.get("retention", "limits") != "limits" and own != replicas_wanted(nodes)
    return f"A consumer sets its replicas to {own}, and the stream must have as many" if is_bound else ""


def _verdicts(room: Room, streams: Sequence[SavedStream], counts: Mapping[Key, int]) -> dict[Key, Verdict]:
    def change(stream: SavedStream) -> Change:
        size = stream.bytes
        consumers = len(stream.consumers)
        use = StreamUse.from_api(stream.account, stream.config, size=size, nodes=(), consumers=consumers)
        return Change(use, counts[stream.key])

    verdicts = preflight(room, map(change, streams))
    return {each.key: verdict for each, verdict in zip(streams, verdicts, strict=True)}


def _refusals(verdicts: Mapping[Key, Verdict]) -> dict[Key, str]:
    return {key: each.reason for key, each in verdicts.items() if not each.fits}


def _without(room: Room, keys: set[Key]) -> Room:
    """Return the room after the deletion of some streams, and of the trial streams of an interrupted restore."""
    keys = keys | {(account, trial_name(name)) for account, name in keys}
    gone = [room.streams[key] for key in keys if key in room.streams]

    def freed(space: Space, own: list[StreamUse]) -> Space:
        used = sum(each.size or 0 for each in own)
        reserved = sum(each.max_bytes for each in own)
        return Space(space.limit, max(0, space.used - used), max(0, space.reserved - reserved))

    def node_of(node: NodeRoom) -> NodeRoom:
        own = [each for each in gone if node.name in each.nodes]
        files = [each for each in own if each.is_file]
        memory = [each for each in own if not each.is_file]
        disk = None if node.free_disk is None else node.free_disk + sum(each.size or 0 for each in files)
        return replace(node, file=freed(node.file, files), memory=freed(node.memory, memory), free_disk=disk)

    streams = {key: each for key, each in room.streams.items() if key not in keys}
    return Room(tuple(map(node_of, room.nodes)), room.accounts, streams)


def _without_headroom(room: Room) -> Room:
    """Return a room in which an account can be filled up to its limits."""

    def larger(limit: int) -> int:
        return -(-limit * 100 // (100 - HEADROOM_PERCENT)) if limit > 0 else limit

    def account_of(account: AccountRoom) -> AccountRoom:
        tiers = account.tiers and tuple(
            replace(each, max_file=larger(each.max_file), max_memory=larger(each.max_memory)) for each in account.tiers
        )
        return replace(account, tiers=tiers)

    return replace(room, accounts={key: account_of(each) for key, each in room.accounts.items()})
