"""The preflight of a restore: how many replicas each stream gets, and which streams do not fit at all."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.backup.restore.origins import Key
from symphony_doctor.changes.jetstream.trials import trial_name
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.nats.api_responses import Config
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.server_versions import TAR_COUNTS_AGAINST_LIMITS
from symphony_doctor.safety.preflight import HEADROOM_PERCENT, ReplicaChange, Shortage, preflight
from symphony_doctor.safety.room import NodeRoom, Room, Space, StreamUse
from symphony_doctor.safety.scaling import is_single_by_rule


class Fit(Struct, frozen=True):
    """The replicas of a stream, 0 if it does not fit. ``reason`` explains a count below that of the policy."""

    replicas: int
    reason: str = ""


def saved_replicas(stream: SavedStream) -> int:
    """Return the replicas that a stream had."""
    return max(1, stream.config.get("num_replicas") or 1)


def consumer_replicas(stream: SavedStream) -> int:
    """Return the highest replica count that a consumer of the stream sets for itself; 0 if all inherit theirs."""
    return max((consumer.config.get("num_replicas") or 0 for consumer in stream.consumers), default=0)


def fit_streams(room: Room, streams: Sequence[SavedStream]) -> dict[Key, Fit]:
    """Choose the replica count with which each saved stream is restored; 0 if the stream does not fit at all.

    A stream gets the count of the policy, or else the one that it had, or else one replica. ``room`` has the limits and
    the usage of servers and accounts. Existing streams of the same names count as deleted.
    """
    room = _after_deleting(room, {stream.key for stream in streams})
    # the replica counts that remain to be tried for each stream, the highest first
    choices = {stream.key: _allowed_replica_counts(room, stream) for stream in streams}
    # why a stream gets another count than that of the policy, or is not restored
    reasons = {}
    for stream in streams:
        if constraint := _replica_constraint(stream, len(room.nodes)):
            reasons[stream.key] = constraint
    candidates = [stream for stream in streams if choices[stream.key]]
    counts = _lower_until_fitting(room, candidates, choices, reasons)
    return {stream.key: Fit(counts.get(stream.key, 0), reasons.get(stream.key, "")) for stream in streams}


def _lower_until_fitting(
    room: Room, streams: Sequence[SavedStream], choices: Mapping[Key, list[int]], reasons: dict[Key, str]
) -> dict[Key, int]:
    """Lower replica counts until the streams fit together, and return the count of each stream that is not given up.

    ``choices`` has the counts to try for each stream, the highest first; a rejected count is removed from it.
    ``reasons`` receives why a stream was lowered or given up. Each round takes the first measure that applies:

    1. Lower the counts of the streams that are too large.
    2. Give up the streams that would not fit even if all had their lowest counts.
    3. Lower the counts of other streams, so that a further replica never takes the room of a whole stream.
    """
    while True:
        counts = _highest_counts(streams, choices)
        refused = _refusals(room, streams, counts)
        if not refused:
            return counts

        # a share of each account's limit normally stays free, but it can be used instead of giving up a stream
        room_up_to_limits = _without_headroom(room)
        over_limit = _refusals(room_up_to_limits, streams, counts)
        if too_large := _too_large_streams(streams, choices, refused, over_limit):
            _lower_counts(too_large, choices, reasons)
        elif never_fitting := _refusals(room_up_to_limits, streams, _lowest_counts(streams, choices)):
            reasons.update(never_fitting)
            streams = [stream for stream in streams if stream.key not in never_fitting]
        elif others := _streams_to_make_room(_reducible_streams(streams, choices), over_limit):
            _lower_counts(dict.fromkeys(others, "Other streams need the room"), choices, reasons)
        else:
            # the streams need only the share that normally stays free, or no count can be lowered
            return counts


def _highest_counts(streams: Sequence[SavedStream], choices: Mapping[Key, list[int]]) -> dict[Key, int]:
    """Return the highest replica count that remains to be tried for each stream."""
    return {stream.key: choices[stream.key][0] for stream in streams}


def _lowest_counts(streams: Sequence[SavedStream], choices: Mapping[Key, list[int]]) -> dict[Key, int]:
    """Return the lowest replica count that each stream can have."""
    return {stream.key: choices[stream.key][-1] for stream in streams}


def _reducible_streams(streams: Sequence[SavedStream], choices: Mapping[Key, list[int]]) -> list[Key]:
    """Return the streams that still have a lower replica count to try."""
    return [stream.key for stream in streams if len(choices[stream.key]) > 1]


def _too_large_streams(
    streams: Sequence[SavedStream],
    choices: Mapping[Key, list[int]],
    refused: Mapping[Key, str],
    over_limit: Collection[Key],
) -> dict[Key, str]:
    """Return the ``refused`` streams that must and can take a lower replica count, each with its reason.

    Some streams are refused only because they need the share of their account's limit that normally stays free. They
    may use that share for the replicas that they had when saved, but not for additional ones. A stream that is
    ``over_limit`` does not fit even with that share. ``choices`` has each stream's current count, then the lower ones.
    """
    saved_counts = {stream.key: saved_replicas(stream) for stream in streams}
    too_large = {}
    for key, reason in refused.items():
        current_count, *lower_counts = choices[key]
        has_additional_replicas = current_count > saved_counts[key]
        if lower_counts and (has_additional_replicas or key in over_limit):
            too_large[key] = reason
    return too_large


def _lower_counts(to_lower: Mapping[Key, str], choices: Mapping[Key, list[int]], reasons: dict[Key, str]) -> None:
    """Drop the highest replica count of each stream in ``to_lower``, and record why, unless it has a reason already."""
    for key, reason in to_lower.items():
        choices[key].pop(0)
        reasons.setdefault(key, reason)


def _streams_to_make_room(reducible: list[Key], over_limit: Collection[Key]) -> list[Key]:
    """Choose the streams that give up replicas for those that are ``over_limit``, preferably in the same accounts.

    ``reducible`` are the streams whose replica count can still be lowered.
    """
    if not over_limit:
        return []
    full_accounts = {account for account, _ in over_limit}
    in_full_accounts = [(account, name) for account, name in reducible if account in full_accounts]
    return in_full_accounts or reducible


def fewer_replicas(stream: SavedStream, refused: int) -> int:
    """Return the replica count to try after the servers have ``refused`` one; 0 if no lower one exists.

    It is the saved count if that is lower, or else the fewest that the stream's consumers allow.
    """
    fewest = max(1, consumer_replicas(stream))
    return max((count for count in (saved_replicas(stream), fewest) if count < refused), default=0)


def load_refusal(room: Room, saved: SavedStream, configs: Iterable[Config], unpacked: int, consumers: int) -> str:
    """Return why a server would refuse to load an archive with each of these ``configs``; empty if one of them fits.

    ``room`` has the limits and the usage of servers and accounts. The existing stream of the same name counts as
    deleted. ``unpacked`` is the size of the archive's tar file, and ``consumers`` the number of its consumers.

    Each configuration is a fallback for the one before it, so the reason for the last one is returned. But if the
    account forbids a fallback outright, that explains little, and the earlier reason stays.
    """
    room = _after_deleting(room, {saved.key})
    tar_bytes = unpacked if _may_count_tar(room) else 0
    reason = ""
    for config in configs:
        use = StreamUse.from_api(saved.account, config, size=0, nodes=(), consumers=consumers)
        use_with_tar = replace(use, max_bytes=use.max_bytes + tar_bytes)
        (verdict,) = preflight(room, [ReplicaChange(use, use.replicas)])
        (verdict_with_tar,) = preflight(room, [ReplicaChange(use_with_tar, use.replicas)])
        # the tar file counts against the storage, but not against the account's rules for a stream's max_bytes
        needs_of_tar = [need for need in verdict_with_tar.needs if need.shortage is not Shortage.MAX_BYTES]
        unmet_needs = [*verdict.needs, *needs_of_tar]
        if not unmet_needs:
            return ""
        first_need = unmet_needs[0]
        is_forbidden_by_account = first_need.shortage in {Shortage.TIER, Shortage.MAX_BYTES}
        if not reason or not is_forbidden_by_account:
            reason = first_need.sentence
    return reason


def _may_count_tar(room: Room) -> bool:
    """Tell whether any server may count the unpacked tar file of a restore against the storage limits.

    Some versions do (stream.go, ``RestoreStream``). A server of an unknown version can be one of them.
    """
    return any(not node.version or node.version in TAR_COUNTS_AGAINST_LIMITS for node in room.nodes)


def has_room_beside(room: Room, saved: SavedStream, replicas: int, size: int) -> bool:
    """Tell whether a trial stream of ``size`` bytes, and a temporary file as large, fit beside the existing streams."""
    use = StreamUse.from_api(saved.account, saved.config, size=2 * size, nodes=())
    # without its name, the trial counts as an additional stream, and not as a change of the existing one
    trial = replace(use, name="", max_bytes=size + 1)
    return preflight(room, [ReplicaChange(trial, replicas)])[0].fits


def _possible_replica_counts(stream: SavedStream, node_count: int) -> list[int]:
    """Return the replica counts that the settings of a stream and of its consumers permit, the highest first.

    Normally these are the count of the policy, the saved one if it is lower, and 1, each raised to the count that a
    consumer requires. The list is empty if a consumer needs more nodes than exist.
    """
    preferred = replicas_wanted(node_count)
    required_by_consumers = consumer_replicas(stream)
    if is_single_by_rule(stream.config):
        return [1]
    if required_by_consumers > node_count:
        return []
    if required_by_consumers and stream.config.get("retention", "limits") != "limits":
        # a work queue or an interest stream must have as many replicas as its consumers
        return [required_by_consumers]
    if stream.method == "definition":
        # this is a mirror in memory; Symphony chooses its replicas, so it gets no more than it had
        preferred = min(preferred, saved_replicas(stream))
    counts = {preferred, min(preferred, saved_replicas(stream)), 1}
    return sorted({max(count, required_by_consumers) for count in counts}, reverse=True)


def _allowed_replica_counts(room: Room, stream: SavedStream) -> list[int]:
    """Return the highest possible replica count of a stream, then the lower ones for which its account has a tier."""
    counts = _possible_replica_counts(stream, len(room.nodes))
    account = room.accounts.get(stream.account)
    if not counts or account is None:
        return counts
    highest, *lower = counts
    return [highest] + [count for count in lower if account.tier(count)]


def _replica_constraint(stream: SavedStream, node_count: int) -> str:
    """Return why a stream or its consumers rule out the replica count of the policy; empty if they do not."""
    preferred = replicas_wanted(node_count)
    if is_single_by_rule(stream.config) and preferred > 1:
        return "A stream with persist_mode async can have only one replica"
    required = consumer_replicas(stream)
    if required > node_count:
        return f"A consumer has {required} replicas, and needs as many nodes"
    must_match_consumers = required and stream.config.get("retention", "limits") != "limits"
    if must_match_consumers and required != preferred:
        return f"A consumer sets its replicas to {required}, and the stream must have as many"
    return ""


def _refusals(room: Room, streams: Sequence[SavedStream], replicas: Mapping[Key, int]) -> dict[Key, str]:
    """Return the reason for each stream that does not fit if all are created together with these replica counts."""
    changes = []
    for stream in streams:
        use = StreamUse.from_api(
            stream.account, stream.config, size=stream.bytes, nodes=(), consumers=len(stream.consumers)
        )
        changes.append(ReplicaChange(use, replicas[stream.key]))
    verdicts = {stream.key: verdict for stream, verdict in zip(streams, preflight(room, changes), strict=True)}
    return {key: verdict.reason for key, verdict in verdicts.items() if not verdict.fits}


def _after_deleting(room: Room, keys: set[Key]) -> Room:
    """Return the room after the deletion of some streams, and of their trial streams from an interrupted restore."""
    keys = keys | {(account, trial_name(name)) for account, name in keys}
    deleted = [room.streams[key] for key in keys if key in room.streams]
    remaining = {key: stream for key, stream in room.streams.items() if key not in keys}
    nodes = tuple(_node_after_deleting(node, deleted) for node in room.nodes)
    return Room(nodes, room.accounts, remaining)


def _node_after_deleting(node: NodeRoom, deleted: Sequence[StreamUse]) -> NodeRoom:
    """Return the storage that a node will have once its replicas of the ``deleted`` streams are gone."""
    on_node = [stream for stream in deleted if node.name in stream.nodes]
    on_disk = [stream for stream in on_node if stream.is_file]
    in_memory = [stream for stream in on_node if not stream.is_file]
    return replace(
        node,
        file=_space_after_deleting(node.file, on_disk),
        memory=_space_after_deleting(node.memory, in_memory),
        free_disk=_free_disk_after_deleting(node, on_disk),
    )


def _free_disk_after_deleting(node: NodeRoom, deleted: Sequence[StreamUse]) -> int | None:
    """Return the free bytes on a node's disk without the ``deleted`` file streams; ``None`` if that is unknown."""
    if node.free_disk is None:
        return None
    return node.free_disk + sum(stream.size or 0 for stream in deleted)


def _space_after_deleting(space: Space, deleted: Sequence[StreamUse]) -> Space:
    """Return a server's file or memory storage without the usage and the reservations of the ``deleted`` streams."""
    used = space.used - sum(stream.size or 0 for stream in deleted)
    reserved = space.reserved - sum(stream.max_bytes for stream in deleted)
    return Space(space.limit, max(0, used), max(0, reserved))


def _without_headroom(room: Room) -> Room:
    """Return a room in which each account can be filled up to its limits, although the preflight keeps a headroom."""
    accounts = dict(room.accounts)
    for key, account in room.accounts.items():
        if not account.tiers:
            continue
        tiers = tuple(
            replace(tier, max_file=_add_headroom(tier.max_file), max_memory=_add_headroom(tier.max_memory))
            for tier in account.tiers
        )
        accounts[key] = replace(account, tiers=tiers)
    return replace(room, accounts=accounts)


def _add_headroom(limit: int) -> int:
    """Raise a limit by the share that the preflight keeps free, rounding up. Zero and unlimited stay as they are."""
    if limit <= 0:
        return limit
    usable_percent = 100 - HEADROOM_PERCENT
    return (limit * 100 + usable_percent - 1) // usable_percent
