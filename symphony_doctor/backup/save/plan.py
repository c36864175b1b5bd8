"""The plan of a backup: which streams, in which order, with which access, and how much space they need."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.backup.folder import EarlierCopies, EarlierCopy
from symphony_doctor.backup.retention.losses import ExpectedStreams
from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.backup_manifest import Omission, SavedStream
from symphony_doctor.jetstream.server_reports import StreamRecord
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Assignment, Stream
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.safety.node_store import meta_logs

Key = tuple[str, str]

NO_ACCESS: Final = "no credentials for the account"

_OVERHEAD: Final = 16 * 1024
"""Bytes for the directory and the files of an empty stream."""

_LONGEST_CHAIN: Final = 16
"""Streams can source each other in a circle."""


class PlannedStream(Struct, frozen=True):
    """A stream in the order of the backup: by ``phase`` across accounts, and then by ``depth`` in its account.

    A mirror is saved before its origin. If it were ahead of its restored origin, it would skip that many new messages.
    """

    size: int = 0
    leader: str = ""
    phase: int = 0
    depth: int = 0
    space: int = 0
    """the estimated bytes on the disk; 0 if it seems unchanged"""
    messages: int | None = None
    """``None`` if no server has reported them"""


class SavePlan(Struct, frozen=True):
    """The streams of each account to log in to, by name. The accounts' own lists decide what is saved."""

    accounts: dict[str, dict[str, PlannedStream]]
    temporary_keys: tuple[str, ...]
    """the accounts that need one"""
    missing: tuple[Omission, ...]
    excluded: frozenset[Key]
    warnings: tuple[str, ...]
    sees_all: bool
    """every server has listed its streams"""
    assigned: Mapping[Key, Assignment]
    """the streams in the meta log, if that was read"""
    unchanged: Mapping[str, list[EarlierCopy]] = {}
    """the accounts that need no login, unless one of these copies is damaged"""

    @property
    def streams(self) -> list[PlannedStream]:
        """Return the streams of all accounts."""
        return [each for streams in self.accounts.values() for each in streams.values()]

    @property
    def space(self) -> int:
        """Return the estimated bytes that the backup adds to the disk."""
        return sum(each.space for each in self.streams)

    @property
    def expected_streams(self) -> ExpectedStreams:
        """Return what the backup will probably contain."""
        messages = {}
        unlisted = set() if self.sees_all else set(self.accounts)
        for account, streams in self.accounts.items():
            for name, stream in streams.items():
                if stream.messages is None:
                    unlisted.add(account)
                else:
                    messages[account, name] = stream.messages
        return ExpectedStreams(messages, unlisted)


def plan_save(cluster: Cluster, access: RepairAccess, earlier: EarlierCopies, exclude: Collection[str]) -> SavePlan:
    """Plan a backup. ``exclude`` has ``ACCOUNT`` or ``ACCOUNT/STREAM``. Raises ``UsageError``."""
    excluded = frozenset(key for each in exclude for key in _excluded(each, cluster))
    live = [each for each in cluster.streams if each.listed_by or each.assigned]
    ranks = _ranks(live)
    accounts: dict[str, dict[str, PlannedStream]] = {}
    # the log of a node that is down or cut off can be old
    logs = [meta for node, meta in meta_logs(cluster) if isinstance(node.jetstream, Seen)]
    assigned = {(each.account, each.stream): each for meta in logs for each in meta.assignments or ()}
    if not (sees_all := _sees_all_streams(cluster)):
        # only an account's own list has the streams of servers that do not respond
        able = {each.key for each in cluster.accounts if each.token.grants_jetstream} - {system_account(cluster)}
        accounts = {key: {} for key in sorted(able & {account for account, _ in assigned} if assigned else able)}
    for each in (each for each in live if (each.account, each.name) not in excluded):
        size = each.state.stored_bytes if each.state and not is_definition(each) else 0
        leader = each.state.leader if each.state else ""
        messages = each.state.messages if each.state else None
        planned = PlannedStream(size, leader, *ranks[each.account, each.name], _space(each, size, earlier), messages)
        accounts.setdefault(each.account, {})[each.name] = planned
    accounts = {key: streams for key, streams in accounts.items() if (key, "") not in excluded}
    locked = {key for key in accounts if not access.can(key, cluster)}
    warnings = [f"Excluded: {first_few(sorted(exclude), 10)}"] if exclude else []
    unloaded = [each.name for each in cluster.streams if not (each.listed_by or each.assigned)]
    if unloaded and sees_all:
        warnings.append(
            f"Not saved, because no server has loaded them from its disk: {plural(len(unloaded), 'stream')} "
            f"({first_few(unloaded, 3)}). Run {doctor_command('run')} for the reason"
        )
    return SavePlan(
        accounts={key: streams for key, streams in accounts.items() if key not in locked},
        temporary_keys=tuple(key for key in accounts if key not in locked and not access.has_key(key, cluster)),
        missing=tuple(Omission(key, "", NO_ACCESS) for key in sorted(locked)),
        excluded=excluded,
        warnings=tuple(warnings),
        sees_all=sees_all,
        assigned=assigned,
    )


def unchanged_accounts(
    plan: SavePlan, reported: Iterable[StreamRecord], earlier: EarlierCopies, doubtful: Collection[str]
) -> Iterator[tuple[str, list[EarlierCopy]]]:
    """Yield the accounts whose streams, as all servers have ``reported`` them, equal earlier copies."""
    live = {each.key: each for each in reported}
    copies = defaultdict(list)
    for key in {*live, *earlier, *plan.assigned} - plan.excluded:
        same = (each for each in earlier.get(key, ()) if key in live and _is_same(live[key], each.stream))
        copies[key[0]].append(None if key[0] in doubtful else next(same, None))
    for account, streams in plan.accounts.items():
        # an origin must not be older than its mirror in another account
        if copies[account] and all(copies[account]) and not any(each.phase for each in streams.values()):
            yield account, [each for each in copies[account] if each]


def _is_same(live: StreamRecord, saved: SavedStream) -> bool:
    def own(config: Mapping[str, Any]) -> dict[str, Any]:
        """Leave out what a server adds to some of its responses."""
        metadata = (config.get("metadata") or {}).items()
        return {**config, "metadata": {key: value for key, value in metadata if not key.startswith("_nats.")}}

    durable = [each for each in live.consumers if each.is_durable]
    now = {it.name: (it.created, own(it.config), it.acknowledged, it.delivered, it.counts[1], 0) for it in durable}
    then = {
        it.name: (it.created, own(it.config), it.acknowledged, it.delivered, it.deliveries, it.pending)
        for it in saved.consumers
    }
    had = saved.created, saved.messages, saved.bytes, saved.first_seq, saved.last_seq
    has_same = bool(saved.fingerprint) and had == (live.created, live.messages, live.size, live.first, live.last)
    has_same &= len(saved.positions) == len(saved.config.get("sources") or ())  # older backups have none
    is_led = live.leader in live.copies and all(each.is_by_leader for each in durable)
    return is_led and now == then and own(live.config) == own(saved.config) and (has_same or not saved.files)


def is_definition(stream: Stream) -> bool:
    """Tell whether a stream is a mirror in memory, whose messages are not saved."""
    return stream.config.mirror is not None and not stream.config.is_file


def _excluded(text: str, cluster: Cluster) -> list[Key]:
    account, _, stream = text.partition("/")
    keys = {each.key for each in cluster.accounts if account in {each.key, each.name}}
    keys |= {each.account for each in cluster.streams if each.account == account}
    if len(keys) != 1:
        why = "several accounts have this name; use the public key" if keys else "the cluster has no such account"
        raise UsageError(f"--exclude {text}: {why}")
    return [(key, stream) for key in keys]


def _sees_all_streams(cluster: Cluster) -> bool:
    views = [each.jetstream.value for each in cluster.nodes if isinstance(each.jetstream, Seen)]
    is_partial = any(isinstance(each.jetstream, Seen) and each.jetstream.lacking for each in cluster.nodes)
    peers = max((each.meta.size for each in views if each.meta), default=0)
    return not is_partial and len(views) >= max(peers, cluster.size)


def _space(stream: Stream, size: int, earlier: EarlierCopies) -> int:
    copies = [each.stream for each in earlier.get((stream.account, stream.name), ())]
    state = stream.state
    if state and any(
        each.fingerprint and (each.last_seq, each.messages) == (state.last_sequence, state.messages) for each in copies
    ):
        return 0
    # an earlier archive shows how well the stream compresses
    share = next((each.archive.size / each.bytes for each in copies if each.archive and each.bytes), 1.0)
    return _OVERHEAD + int(size * min(1.0, 1.25 * share))


def _ranks(streams: Collection[Stream]) -> Mapping[Key, tuple[int, int]]:
    """Return phase and depth of each stream, so that each origin comes after the streams that copy from it."""
    edges = list(_origins(streams))
    ranks: dict[Key, tuple[int, int]] = defaultdict(lambda: (0, 0))
    for _ in range(_LONGEST_CHAIN):
        for copy, origin in edges:
            phase, depth = ranks[copy]
            ranks[origin] = max(ranks[origin], (phase, depth + 1) if copy[0] == origin[0] else (phase + 1, 0))
    return ranks


def _origins(streams: Collection[Stream]) -> Iterator[tuple[Key, Key]]:
    """Yield each stream with each of its possible origins. One in another account is known only by its name."""
    owners = defaultdict(list)
    for each in streams:
        # the tenants' copies of a stream often have its name, and are not each other's origins
        if each.name not in {each.config.mirror, *each.config.sources}:
            owners[each.name].append(each.account)
    for each in (each for each in streams if not is_definition(each)):
        for name in filter(None, (each.config.mirror, *each.config.sources)):
            is_external = any("external" in path or '"external"' in value for path, value in each.config.settings)
            for account in {each.account, *(owners[name] if is_external else ())}:
                if (account, name) != (each.account, each.name):
                    yield (each.account, each.name), (account, name)
