"""The plan of a backup: which streams, in which order, with which access, and how much space they need."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from msgspec import Struct

from symphony_doctor.changes.backup.folder import EarlierCopies, EarlierCopy
from symphony_doctor.changes.backup.retention.losses import ExpectedStreams
from symphony_doctor.changes.jetstream.server_reports import ConsumerRecord, StreamRecord
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.backup_manifest import Omission, SavedConsumer, SavedStream
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Assignment, Stream
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.safety.node_store import meta_logs

Key = tuple[str, str]
"""The public key of an account, and the name of a stream."""

NO_ACCESS: Final = "no credentials for the account"

_OVERHEAD_BYTES: Final = 16 * 1024
"""Bytes for the directory and the files of an empty stream."""

_MAX_CHAIN_LENGTH: Final = 16
"""Streams can source each other in a circle."""


class _Rank(NamedTuple):
    """The position of a stream in the order of the backup, as ``PlannedStream`` explains it."""

    phase: int = 0
    depth: int = 0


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
    """The streams of each account to log in to, by name. The backup lists them again after the login."""

    accounts: dict[str, dict[str, PlannedStream]]
    temporary_keys: tuple[str, ...]
    """the accounts that need a temporary signing key"""
    missing: tuple[Omission, ...]
    excluded: frozenset[Key]
    warnings: tuple[str, ...]
    sees_all: bool
    """every server has listed its streams"""
    assigned: Mapping[Key, Assignment]
    """the streams in the meta log, if that was read"""
    unchanged: Mapping[str, list[EarlierCopy]] = {}
    """the accounts that need no login, unless one of these copies is damaged"""
    definitions: Mapping[str, list[SavedStream]] = {}
    """the accounts that need no login because they have only mirrors in memory, with the entries of these"""

    @property
    def streams(self) -> list[PlannedStream]:
        """Return the streams of all accounts."""
        streams: list[PlannedStream] = []
        for streams_by_name in self.accounts.values():
            streams.extend(streams_by_name.values())
        return streams

    @property
    def space(self) -> int:
        """Return the estimated bytes that the backup adds to the disk."""
        return sum(stream.space for stream in self.streams)

    @property
    def expected_streams(self) -> ExpectedStreams:
        """Return the expected message count of each stream, and the accounts for which some are unknown."""
        messages = {}
        # unless every server has listed its streams, any account can have further ones
        uncertain_accounts = set() if self.sees_all else set(self.accounts)
        for account, streams in self.accounts.items():
            for name, stream in streams.items():
                if stream.messages is None:
                    uncertain_accounts.add(account)
                else:
                    messages[account, name] = stream.messages
        return ExpectedStreams(messages, uncertain_accounts)


def plan_save(
    cluster: Cluster,
    access: RepairAccess,
    earlier: EarlierCopies,
    exclude: Collection[str],
    definitions: Mapping[str, list[SavedStream]] | None = None,
) -> SavePlan:
    """Decide which streams a backup saves and in which order, and which accounts need a signing key for the login.

    ``exclude`` has values of the form ``ACCOUNT`` or ``ACCOUNT/STREAM``. ``earlier`` has the streams of previous
    backups, for the estimate of the space. ``definitions`` has the manifest entries of the accounts that need no
    login, because they have only mirrors in memory. Any other account to which ``access`` allows no login is planned
    as missing. Raises ``UsageError`` if an exclusion names no account, or several.
    """
    definitions = definitions or {}
    excluded = frozenset(_parse_exclusion(text, cluster) for text in exclude)
    planned_streams = _plan_streams(_live_streams(cluster), excluded, earlier)
    assigned = _assignments(cluster)
    sees_all = sees_all_streams(cluster)

    streams_by_account: dict[str, dict[str, PlannedStream]] = {}
    if not sees_all:
        # Some servers do not respond, and their streams appear only in the list that an account itself requests. So
        # the backup also logs in to accounts in which no stream is known yet
        streams_by_account = {account: {} for account in _accounts_that_may_have_streams(cluster, assigned)}
    streams_by_account.update(planned_streams)

    included = _included_accounts(streams_by_account, excluded)
    without_login, needing_key = _check_logins(included, definitions, access, cluster)
    accessible = {account: streams_by_account[account] for account in included if account not in without_login}
    return SavePlan(
        accounts=accessible,
        temporary_keys=needing_key,
        missing=_omissions_for_no_access(without_login),
        excluded=excluded,
        warnings=tuple(_warnings(cluster, exclude, sees_all=sees_all)),
        sees_all=sees_all,
        assigned=assigned,
        definitions=definitions,
    )


def _live_streams(cluster: Cluster) -> list[Stream]:
    """Return the streams that a server lists or the meta group has assigned. Any other is only files on a disk."""
    return [stream for stream in cluster.streams if stream.listed_by or stream.assigned]


def _plan_streams(
    streams: Collection[Stream], excluded: Collection[Key], earlier: EarlierCopies
) -> dict[str, dict[str, PlannedStream]]:
    """Return the plan of each stream that is not ``excluded``, by account and stream name."""
    save_order = _ranks(streams)
    streams_by_account: dict[str, dict[str, PlannedStream]] = {}
    for stream in streams:
        key = (stream.account, stream.name)
        if key not in excluded:
            account_streams = streams_by_account.setdefault(stream.account, {})
            account_streams[stream.name] = _plan_stream(stream, save_order[key], earlier)
    return streams_by_account


def _included_accounts(accounts: Iterable[str], excluded: Collection[Key]) -> list[str]:
    """Return the accounts that are not excluded as a whole. Such an exclusion has an empty stream name."""
    return [account for account in accounts if (account, "") not in excluded]


def _omissions_for_no_access(accounts: Iterable[str]) -> tuple[Omission, ...]:
    """Return the manifest entries for accounts that are missing in a backup because the doctor cannot log in."""
    return tuple(Omission(account, stream="", reason=NO_ACCESS) for account in sorted(accounts))


def _check_logins(
    accounts: list[str], exempt: Collection[str], access: RepairAccess, cluster: Cluster
) -> tuple[set[str], tuple[str, ...]]:
    """Return the accounts to which ``access`` allows no login, and those whose login needs a temporary signing key.

    The ``exempt`` accounts are saved without a login, so they are in neither group.
    """
    needing_login = [account for account in accounts if account not in exempt]
    without_login = {account for account in needing_login if not access.can_log_in(account, cluster)}
    needing_key = tuple(
        account for account in needing_login if account not in without_login and not access.has_key(account, cluster)
    )
    return without_login, needing_key


def _assignments(cluster: Cluster) -> dict[Key, Assignment]:
    """Return the streams in the meta logs of the nodes that respond. The log of any other node can be old."""
    assignments = {}
    for node, meta in meta_logs(cluster):
        if isinstance(node.jetstream, Seen):
            for assignment in meta.assignments or ():
                assignments[assignment.account, assignment.stream] = assignment
    return assignments


def _accounts_that_may_have_streams(cluster: Cluster, assigned: Mapping[Key, Assignment]) -> list[str]:
    """Return the ordinary accounts with JetStream; if any assignment is known, only those that have one.

    ``assigned`` has the streams in the meta group's log, and is empty if that log was not read.
    """
    accounts = {account.key for account in cluster.accounts if account.token.grants_jetstream}
    accounts -= {system_account(cluster)}
    if assigned:
        accounts &= {account for account, _ in assigned}
    return sorted(accounts)


def _plan_stream(stream: Stream, rank: _Rank, earlier: EarlierCopies) -> PlannedStream:
    """Return the plan for one stream. Its size is 0 if it is unknown, or if only the configuration is saved.

    ``rank`` is its place in the order of saving. ``earlier`` has the streams of previous backups.
    """
    state = stream.state
    size = state.stored_bytes if state and not is_memory_mirror(stream) else 0
    return PlannedStream(
        size=size,
        leader=state.leader if state else "",
        phase=rank.phase,
        depth=rank.depth,
        space=_estimate_space(stream, size, earlier),
        messages=state.messages if state else None,
    )


def _warnings(cluster: Cluster, exclude: Collection[str], *, sees_all: bool) -> Iterator[str]:
    """Yield the warnings about streams that are not saved: the excluded ones, and those that exist only on a disk.

    The latter can be identified only with ``sees_all``, which means that every server has listed its streams.
    """
    if exclude:
        yield f"Excluded: {first_few(sorted(exclude), 10)}"
    unloaded = [stream.name for stream in cluster.streams if not (stream.listed_by or stream.assigned)]
    if unloaded and sees_all:
        yield (
            f"Not saved, because no server has loaded them from its disk: {plural(len(unloaded), 'stream')} "
            f"({first_few(unloaded, 3)}). Run {doctor_command('run')} for the reason"
        )


def unchanged_accounts(
    plan: SavePlan, reported: Iterable[StreamRecord], earlier: EarlierCopies, doubtful: Collection[str]
) -> Iterator[tuple[str, list[EarlierCopy]]]:
    """Yield each account that needs no login because none of its streams has changed, with their ``earlier`` copies.

    The new backup links those copies. ``reported`` has the streams that the servers report to the system account. An
    account in ``doubtful`` always counts as changed.
    """
    copies_by_account = _copies_of_unchanged_accounts(plan, reported, earlier, doubtful)
    for account, streams in plan.accounts.items():
        if account in plan.definitions:
            continue  # it has only mirrors in memory, and needs no login anyway
        if account in copies_by_account and not _is_origin_for_other_account(streams.values()):
            yield account, copies_by_account[account]


def _copies_of_unchanged_accounts(
    plan: SavePlan, reported: Iterable[StreamRecord], earlier: EarlierCopies, doubtful: Collection[str]
) -> dict[str, list[EarlierCopy]]:
    """Return the ``earlier`` copies of the streams of each account whose streams all equal such a copy.

    An account counts as changed if it is in ``doubtful``. It also does if an earlier backup or the meta group has a
    stream of it that the servers have not ``reported``. Streams that the plan excludes are ignored.
    """
    live_streams = {record.key: record for record in reported}
    copies_by_account = defaultdict(list)
    changed_accounts = set()
    all_keys = {*live_streams, *earlier, *plan.assigned}
    for key in all_keys - plan.excluded:
        account, _ = key
        if account in doubtful or key not in live_streams:
            changed_accounts.add(account)
        elif copy := _first_equal_copy(live_streams[key], earlier.get(key, ())):
            copies_by_account[account].append(copy)
        else:
            changed_accounts.add(account)
    return {account: copies for account, copies in copies_by_account.items() if account not in changed_accounts}


def _is_origin_for_other_account(streams: Iterable[PlannedStream]) -> bool:
    """Tell whether another account mirrors or sources one of the streams, which puts it into a later ``phase``.

    Such a stream must be saved after its mirror, so an older copy cannot stand in for it. A mirror that is ahead of its
    restored origin would skip new messages.
    """
    return any(stream.phase > 0 for stream in streams)


def _first_equal_copy(live: StreamRecord, copies: Iterable[EarlierCopy]) -> EarlierCopy | None:
    """Return the first earlier copy since which a stream has not changed, if any."""
    for copy in copies:
        if _is_unchanged(live, copy.stream):
            return copy
    return None


def _is_unchanged(live: StreamRecord, saved: SavedStream) -> bool:
    """Tell whether a stream and its durable consumers are as they were saved, so that the saved copy can be reused.

    Only the reports of their leaders count. Without such a report, the stream counts as changed.
    """
    # ``copies`` has an entry for each server that has reported its replica
    if live.leader not in live.copies:
        return False
    if not _has_same_consumers(live, saved):
        return False
    if _without_server_metadata(live.config) != _without_server_metadata(saved.config):
        return False
    if not saved.files:
        # only the configuration of a mirror in memory is saved
        return True
    # a copy cannot be reused if it lacks the positions of its sources, as in older backups, or if it has no
    # fingerprint, because the stream changed during its snapshot
    has_source_positions = len(saved.positions) == len(saved.config.get("sources") or ())
    if not saved.fingerprint or not has_source_positions:
        return False
    saved_state = (saved.created, saved.messages, saved.bytes, saved.first_seq, saved.last_seq)
    live_state = (live.created, live.messages, live.size, live.first, live.last)
    return saved_state == live_state


def _has_same_consumers(live: StreamRecord, saved: SavedStream) -> bool:
    """Tell whether a stream has exactly the saved durable consumers, each unchanged and reported by its leader."""
    durable = [consumer for consumer in live.consumers if consumer.is_durable]
    if not all(consumer.is_by_leader for consumer in durable):
        return False
    live_by_name = {consumer.name: consumer for consumer in durable}
    saved_by_name = {consumer.name: consumer for consumer in saved.consumers}
    if live_by_name.keys() != saved_by_name.keys():
        return False
    return all(_is_consumer_unchanged(live_by_name[name], saved_by_name[name]) for name in live_by_name)


def _is_consumer_unchanged(live: ConsumerRecord, saved: SavedConsumer) -> bool:
    """Tell whether a consumer is as it was saved. One that had pending messages always counts as changed."""
    _, live_deliveries = live.counts
    return (
        saved.pending == 0
        and live.created == saved.created
        and live.acknowledged == saved.acknowledged
        and live.delivered == saved.delivered
        and live_deliveries == saved.deliveries
        and _without_server_metadata(live.config) == _without_server_metadata(saved.config)
    )


def _without_server_metadata(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a configuration without the metadata that a server adds to only some of its responses."""
    metadata = config.get("metadata") or {}
    user_metadata = {key: value for key, value in metadata.items() if not key.startswith("_nats.")}
    return {**config, "metadata": user_metadata}


def is_memory_mirror(stream: Stream) -> bool:
    """Tell whether a stream is a mirror in memory, whose messages are not saved."""
    return stream.config.mirror is not None and not stream.config.is_file


def _parse_exclusion(text: str, cluster: Cluster) -> Key:
    """Return the account's key and the stream's name, if any, for a value of ``--exclude``. Raises ``UsageError``."""
    name_or_key, _, stream_name = text.partition("/")
    keys = {account.key for account in cluster.accounts if name_or_key in {account.key, account.name}}
    keys |= {stream.account for stream in cluster.streams if stream.account == name_or_key}
    if len(keys) != 1:
        reason = "several accounts have this name; use the public key" if keys else "the cluster has no such account"
        raise UsageError(f"--exclude {text}: {reason}")
    return keys.pop(), stream_name


def sees_all_streams(cluster: Cluster) -> bool:
    """Tell whether every node and every peer of the meta group has returned a complete JetStream report."""
    reports = [node.jetstream for node in cluster.nodes if isinstance(node.jetstream, Seen)]
    if any(report.lacking for report in reports):
        return False
    peer_count = max((report.value.meta.size for report in reports if report.value.meta), default=0)
    return len(reports) >= max(peer_count, cluster.size)


def _estimate_space(stream: Stream, size: int, earlier: EarlierCopies) -> int:
    """Estimate the bytes on the disk that the backup of a stream needs. ``size`` is the stream's bytes on the server.

    The result is 0 if an ``earlier`` backup seems to have the stream unchanged, because that copy is then
    hard-linked.
    """
    copies = [copy.stream for copy in earlier.get((stream.account, stream.name), ())]
    if _seems_unchanged(stream, copies):
        return 0
    ratio_with_margin = min(1.0, 1.25 * _compression_ratio(copies))
    return _OVERHEAD_BYTES + int(size * ratio_with_margin)


def _seems_unchanged(stream: Stream, copies: Iterable[SavedStream]) -> bool:
    """Tell whether one of the saved copies can be reused, and has the stream's last sequence and message count.

    A copy can be reused if it has a fingerprint, which it gets only if the stream did not change during the snapshot.
    """
    state = stream.state
    if not state:
        return False
    return any(
        saved.fingerprint and saved.last_seq == state.last_sequence and saved.messages == state.messages
        for saved in copies
    )


def _compression_ratio(copies: Iterable[SavedStream]) -> float:
    """Return the size of an archive divided by that of its stream, from the first copy that has both; else 1."""
    for saved in copies:
        if saved.archive and saved.bytes:
            return saved.archive.size / saved.bytes
    return 1.0


def _ranks(streams: Collection[Stream]) -> Mapping[Key, _Rank]:
    """Return the position of each stream in the order of a backup, which is by phase and then by depth.

    A follower (a mirror, or a stream with sources) is saved before its origin. If it were ahead of its restored
    origin, it would skip new messages. An origin in the follower's account gets a greater depth; one in another
    account gets a later phase.
    """
    links = list(_followers_and_origins(streams))
    ranks: dict[Key, _Rank] = defaultdict(_Rank)
    # each pass carries the ranks at least one link further along a chain
    for _ in range(_MAX_CHAIN_LENGTH):
        for follower, origin in links:
            follower_account, _follower_name = follower
            origin_account, _origin_name = origin
            phase, depth = ranks[follower]
            earliest = _Rank(phase, depth + 1) if follower_account == origin_account else _Rank(phase + 1, 0)
            ranks[origin] = max(ranks[origin], earliest)
    return ranks


def _followers_and_origins(streams: Collection[Stream]) -> Iterator[tuple[Key, Key]]:
    """Yield a pair of keys for each stream that mirrors or sources another: this follower, and a possible origin.

    An origin in another account is known only by its name, so every stream of that name is a candidate. Mirrors in
    memory are left out, because their messages are not saved.
    """
    accounts_by_stream_name = _accounts_by_origin_name(streams)
    for stream in streams:
        if is_memory_mirror(stream):
            continue
        follower = (stream.account, stream.name)
        for name in _origin_names(stream):
            accounts = {stream.account}
            if _has_external_origin(stream):
                accounts.update(accounts_by_stream_name[name])
            for account in accounts:
                origin = (account, name)
                if origin != follower:
                    yield follower, origin


def _accounts_by_origin_name(streams: Iterable[Stream]) -> defaultdict[str, list[str]]:
    """Return, by stream name, the accounts whose stream of that name can be the origin of a mirror or a source.

    Tenants often name a mirror after its origin. If two tenants each mirror ORDERS into their own ORDERS, neither
    mirror is the origin of the other. So a stream that follows a stream of its own name is left out.
    """
    accounts_by_stream_name = defaultdict(list)
    for stream in streams:
        if stream.name not in _origin_names(stream):
            accounts_by_stream_name[stream.name].append(stream.account)
    return accounts_by_stream_name


def _has_external_origin(stream: Stream) -> bool:
    """Tell whether a stream has the setting ``external``, with which it mirrors or sources from another account."""
    return any("external" in path or '"external"' in value for path, value in stream.config.settings)


def _origin_names(stream: Stream) -> list[str]:
    """Return the names of the streams that a stream mirrors or sources."""
    return [name for name in (stream.config.mirror, *stream.config.sources) if name]
