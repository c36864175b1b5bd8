"""The requests of the ledger: record the streams of an account, and compare every replica with that record later.

    before = await take_record(client, key, ["ORDERS"])
    stored = msgspec.to_builtins(before)  # JSON; msgspec.convert(stored, LedgerRecord) reads it
    ...
    ledger = Ledger(client, Servers(system, count=3))
    differences = await ledger.verify(before, {"ORDERS": 3})

``client`` is a user of the account that may publish to ``subjects``, and ``system`` one of the system account. Without
``Servers`` only leaders are compared, and the caller must report that. ``verify`` waits for leaders and for replicas
that catch up, makes the safe repairs, and returns the remaining differences. Each ``LedgerDifference`` has a sentence
in ``text``. If any remains, a command must not exit with status 0. If the plan changes more than the replicas, edit the
record to match.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.jetstream import scaling
from symphony_doctor.changes.jetstream.client import PATIENCE, STREAM_NAMES, JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.errors import FAILURES, RequestFailed
from symphony_doctor.changes.jetstream.leadership import move_leader, step_down
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.nats.api_responses import AccountDetail, StreamInfo
from symphony_doctor.model import timing
from symphony_doctor.model.action import RepairFailed
from symphony_doctor.model.scaling_mark import scaling_note_of
from symphony_doctor.safety.ledger import (
    ConsumerCopy,
    DifferenceKind,
    LedgerDifference,
    LedgerReading,
    LedgerRecord,
    StreamCopy,
    compare,
    full_limits,
    full_servers,
    has_limits,
    newly_full,
    server_with_original,
)

T = TypeVar("T")

_VARZ: Final = "$SYS.REQ.SERVER.PING.VARZ"
SYSTEM_SUBJECTS: Final = ("$SYS.REQ.ACCOUNT.*.JSZ", "$SYS.REQ.SERVER.PING.JSZ", _VARZ)
ACCOUNT_INFO: Final = "$JS.API.INFO"

SETTLE: Final = 20.0
"""Seconds for which a difference must last while no replica catches up."""

_PAUSE_SECONDS: Final = 0.5


def subjects(stream: str) -> tuple[str, ...]:
    """Return the subjects that the record and the comparison of a stream publish to, repairs included."""
    return (*scaling.subjects(stream), f"$JS.API.CONSUMER.LEADER.STEPDOWN.{stream}.*", ACCOUNT_INFO, STREAM_NAMES)


class Servers(Struct, frozen=True):
    """A client of the system account, the number of servers that are up, and the seconds for their responses."""

    system: JetStreamClient
    count: int
    seconds: float = 10.0

    async def ask(self, subject: str, kind: type[T], **options: int) -> dict[str, T | None]:
        """Query a monitoring endpoint, and return the data of each response by server name."""
        return await self.system.servers(
            subject, kind, options, lambda responses: len(responses) >= self.count, self.seconds
        )

    async def streams(self, account: str) -> dict[str, tuple[StreamInfo, ...]]:
        """Return the streams of an account by server. Omit a server that returns an error, or does not respond."""
        # by account: the paging of all accounts misses some before 2.10.28 and 2.11.2
        subject = f"$SYS.REQ.ACCOUNT.{account}.JSZ"
        responses = await self.ask(subject, AccountDetail, streams=True, consumer=True, config=True)
        return {server: detail.stream_detail for server, detail in responses.items() if detail is not None}


async def take_record(
    account: JetStreamClient, key: str, streams: Iterable[str], *, servers: Servers | None = None
) -> LedgerRecord:
    """Record some streams of the account with this public key. Raises ``RepairFailed``.

    With ``servers``, the record also lists the servers that are already full.
    """
    copies = await for_each(partial(record_stream, account), streams)
    return LedgerRecord(key, tuple(copies), await read_reached_limits(account, servers))


async def record_stream(account: JetStreamClient, stream: str, patience: float = PATIENCE) -> StreamCopy:
    """Record a stream with its consumers. Raises ``RepairFailed``."""
    info = await account.stream(stream, patience)
    # ``consumer_count`` counts only the consumers on the server that responds
    may_have_consumers = info.state.consumer_count or info.members > 1
    consumers = await account.consumers(stream) if may_have_consumers else ()
    return replace(info, consumer_detail=consumers).as_copy()


async def read_reached_limits(
    account: JetStreamClient, servers: Servers | None, *, has_changed: bool = False
) -> tuple[str, ...]:
    """Return the storage limits that the account or a server has reached. Raises ``RepairFailed``.

    ``servers`` is the access through the system account; without it, only the account's limits are known.
    ``has_changed`` means that the usage has just changed. Servers learn each other's usage with a delay, so an account
    with limits is then queried again after a pause.
    """
    info = await account.read(ACCOUNT_INFO, dict[str, Any])
    if has_changed and has_limits(info):
        await asyncio.sleep(timing.USAGE_UPDATE + _PAUSE_SECONDS)
        return await read_reached_limits(account, servers)
    # JSZ has the same numbers, but a server reads the state of all its streams for it
    varz_by_server = await servers.ask(_VARZ, dict[str, Any]) if servers else {}
    return (*full_limits(info), *full_servers({name: varz for name, varz in varz_by_server.items() if varz}))


class Ledger(Struct, frozen=True):
    """Comparison of the streams of one account with a record.

    With ``allows_deletion``, a deleted stream or consumer is attributed to a client, because the change cannot delete
    any. ``notify`` receives a message for each repair.
    """

    account: JetStreamClient
    servers: Servers | None = None
    allows_deletion: bool = False
    notify: Callable[[str], None] = lambda _: None
    seconds: float = SETTLE

    async def verify(self, record: LedgerRecord, replicas: Mapping[str, int]) -> list[LedgerDifference]:
        """Compare the streams with a record, make the repairs that lose no data, and return the remaining differences.

        ``replicas`` has the expected replica count of each stream whose count was changed on purpose.
        """
        differences = await self.compare(record, replicas)
        differing_names = {difference.stream for difference in differences}
        differing_streams = [stream for stream in record.streams if stream.name in differing_names]

        async def try_repair(recorded: StreamCopy) -> bool:
            """Repair a stream, and return true if it may have changed. A failed repair may have changed it."""
            stream_differences = [difference for difference in differences if difference.stream == recorded.name]
            try:
                return await self._repair_stream(record, recorded, replicas, stream_differences)
            except FAILURES as error:
                self.notify(f"stream {recorded.name} was not repaired: {error}")
                return True

        may_have_changed = await for_each(try_repair, differing_streams)
        if any(may_have_changed):
            return await self.compare(record, replicas)
        return differences

    async def compare(self, record: LedgerRecord, replicas: Mapping[str, int]) -> list[LedgerDifference]:
        """Return the differences from a record that persist after the replicas had time to catch up. Change nothing.

        Streams that differ are read again for ``seconds``, and for longer while a follower gets closer to its leader. A
        storage limit that was reached since the record is a difference too. ``replicas`` has the expected counts.
        """
        # the part of the record that still differs; each round reads only that
        unsettled = record
        differences = list[LedgerDifference]()
        smallest_lags: dict[tuple[str, str], int] = {}
        async for attempt in poll(self.seconds, _PAUSE_SECONDS):
            differences, reading = await self._compare_once(unsettled, replicas)
            differing_names = {difference.stream for difference in differences}
            differing_streams = tuple(stream for stream in unsettled.streams if stream.name in differing_names)
            unsettled = replace(unsettled, streams=differing_streams)
            if _is_catching_up(reading, differing_names, smallest_lags):
                attempt.extend(self.seconds)
            if not differences:
                break
        try:
            # the storage limits that are reached now. After a change, the query waits for the new usage to spread
            reached_limits = await read_reached_limits(self.account, self.servers, has_changed=self.seconds > 0)
            storage_differences = newly_full(record, reached_limits)
        except RepairFailed as error:
            storage_differences = [LedgerDifference(DifferenceKind.UNKNOWN, "", str(error))]
        return [*differences, *storage_differences]

    async def _compare_once(
        self, record: LedgerRecord, replicas: Mapping[str, int]
    ) -> tuple[list[LedgerDifference], LedgerReading]:
        """Return the present differences from a record, and the latest reading of its streams.

        Clients may write between the responses of two servers. So differences must be confirmed by a second reading.
        """
        first = await self.read(record)
        differences = compare(record, first, first, replicas, allows_deletion=self.allows_deletion)
        if not differences:
            return differences, first
        second = await self.read(record)
        return compare(record, first, second, replicas, allows_deletion=self.allows_deletion), second

    async def read(self, record: LedgerRecord) -> LedgerReading:
        """Return the present copies of the recorded streams."""
        return await self._read(record.account, {stream.name for stream in record.streams})

    async def record(self, key: str, streams: Iterable[str], blocked: Collection[str] = ()) -> LedgerRecord:
        """Record the state of ``streams`` of the account ``key``, for a comparison after a change.

        The source is each server's own report, so this works while a server is down. The consumers on that server, and
        a stream that was deleted, are omitted. Each stream is recorded from its leader. The ``blocked`` streams cannot
        elect one, and are recorded from their only running replica. Raises ``RepairFailed`` if another stream gets no
        leader in time.
        """
        pending_names = set(streams)
        recorded = list[StreamCopy]()
        # read again until every stream has a leader, or the time for an election is over
        async for _ in poll(SETTLE):
            reading = await self._read(key, pending_names)
            pending_names.difference_update(reading.absent)
            for name in sorted(pending_names):
                replicas_by_server = reading.copies.get(name, {})
                if name in blocked and len(replicas_by_server) == 1:
                    recorded.extend(replicas_by_server.values())
                    pending_names.remove(name)
                elif (leader := reading.leader(name)) is not None:
                    recorded.append(replace(leader, consumers=_leading_consumers(replicas_by_server)))
                    pending_names.remove(name)
            if not pending_names:
                # the storage limits that are reached already must not count as a difference later
                reached_limits = await read_reached_limits(self.account, self.servers)
                return LedgerRecord(key, tuple(recorded), reached_limits)
            # raises if the connection is lost, which would otherwise look like a missing leader
            self.account.require_open("cannot record the streams")
        raise RepairFailed(f"stream {min(pending_names)} has no leader")

    async def _read(self, key: str, names: set[str]) -> LedgerReading:
        """Read the replicas of some streams of the account ``key``, and find out which of the streams were deleted.

        With the system account, every server reports its own replica. Without it, only each leader does. A failed
        request is ignored: the stream is then neither read nor deleted, and the comparison reports that.
        """
        replicas_by_stream: dict[str, dict[str, StreamCopy]] = {}
        deleted_names: set[str] = set()
        with suppress(RequestFailed):
            # ``servers`` is the access through the system account, or None
            streams_by_server = await self.servers.streams(key) if self.servers else {}
            for server, streams in streams_by_server.items():
                for stream in streams:
                    if stream.name in names:
                        replicas_by_stream.setdefault(stream.name, {})[server] = stream.as_copy(server)

        async def ask_leader(name: str) -> None:
            with suppress(RequestFailed):
                # patience=0 turns off the retries
                if await self.account.stream_unless_deleted(name, patience=0) is None:
                    deleted_names.add(name)
                elif self.servers is None:
                    replica = await record_stream(self.account, name, patience=0)
                    replicas_by_stream[name] = {replica.leader: replica} if replica.leader else {}

        unreported_names = names - replicas_by_stream.keys()
        await for_each(ask_leader, unreported_names)
        return LedgerReading(replicas_by_stream, frozenset(deleted_names), has_followers=self.servers is not None)

    async def _repair_stream(
        self,
        record: LedgerRecord,
        recorded: StreamCopy,
        replicas: Mapping[str, int],
        differences: Sequence[LedgerDifference],
    ) -> bool:
        """Make the repair of one stream that fits its ``differences`` and loses no data. Return false if there is none.

        Replicas that lack messages or consumer positions are copied again from a server that has everything. Otherwise
        an unfinished scaling is finished, or a stalled stream gets a new leader.

        ``recorded`` is the stream as the ledger has it in ``record``, and ``differences`` say how it deviates from
        that. ``replicas`` has the intended replica counts by stream; the default is the recorded count.
        """
        name = recorded.name
        kinds = {difference.kind for difference in differences}
        replica_count = replicas.get(name, recorded.config["num_replicas"])
        # none of these repairs can bring back what is missing altogether
        if DifferenceKind.MISSING in kinds:
            return False
        lacks_data = bool(kinds & {DifferenceKind.MESSAGES, DifferenceKind.POSITION})
        if lacks_data:
            # any other repair could make a replica that lacks messages the leader, so none is tried if this one fails
            return await self._copy_from_complete_server(record, recorded, replicas, differences, replica_count)
        info = await self.account.stream(name)
        # the doctor keeps a note in the stream's configuration while it scales the stream
        is_scaling_unfinished = scaling_note_of(info.config) is not None
        if is_scaling_unfinished:
            self.notify(f"finishing the scaling of stream {name}")
            await scaling.scale(self.account, name, replica_count)
            return True
        if DifferenceKind.STALLED in kinds and replica_count > 1:
            self.notify(f"{differences[0].text}; changing its leader")
            await step_down(self.account, name)
            return True
        return False

    async def _copy_from_complete_server(
        self,
        record: LedgerRecord,
        recorded: StreamCopy,
        replicas: Mapping[str, int],
        differences: Sequence[LedgerDifference],
        replica_count: int,
    ) -> bool:
        """Replace the replicas of the ``recorded`` stream with copies from the server that has all its data.

        That server first becomes the leader. The stream is then scaled down to it, and up to ``replica_count`` again.
        Return false if the stream has a single replica, or if no server with all data could be made the leader.
        """
        if replica_count <= 1:
            return False
        complete_server = await self.hand_over(record, recorded, replicas, differences)
        if not complete_server:
            return False
        self.notify(f"{differences[0].text}; copying the stream again from {complete_server}")
        await scaling.scale(self.account, recorded.name, replica_count, only_on=complete_server)
        return True

    async def hand_over(
        self,
        record: LedgerRecord,
        before: StreamCopy,
        replicas: Mapping[str, int],
        differences: Sequence[LedgerDifference],
    ) -> str:
        """Find the server whose replica of a stream may replace all others, make it the leader, and return its name.

        It also becomes the leader of each consumer whose position differs. ``before`` is the stream as it was
        recorded. Return an empty text if no server qualifies, the followers cannot be read, or a leader does not
        move.
        """
        # Only the server that had the only replica before the change qualifies, and only if no difference blames it.
        # ``servers`` is the access through the system account, which reading the followers needs
        complete_server = server_with_original(before, differences) if self.servers is not None else ""
        if not complete_server:
            return ""
        differing_consumers = [
            difference.consumer for difference in differences if difference.kind is DifferenceKind.POSITION
        ]
        # the empty name stands for the stream itself
        for consumer in dict.fromkeys(("", *differing_consumers)):
            if not await move_leader(self.account, before.name, consumer, to=complete_server):
                return ""
        # the followers were compared with the former leader only, so the choice must be confirmed against the new one
        without_waiting = replace(self, seconds=0.0)
        new_differences = await without_waiting.compare(replace(record, streams=(before,)), replicas)
        # choose again by the same rule, from the differences under the new leader
        return server_with_original(before, new_differences)


def _leading_consumers(copies: Mapping[str, StreamCopy]) -> tuple[ConsumerCopy, ...]:
    """Return each consumer of a stream as its own leader reports it. ``copies`` are by server."""
    consumers: list[ConsumerCopy] = []
    for server, copy in copies.items():
        consumers.extend(consumer for consumer in copy.consumers if consumer.leader == server)
    return tuple(consumers)


def _is_catching_up(reading: LedgerReading, streams: Iterable[str], smallest_lags: dict[tuple[str, str], int]) -> bool:
    """Tell whether any follower of these streams is closer to its leader than in all earlier readings.

    ``smallest_lags`` has the messages by which each was behind, by stream and server, and is updated.
    """
    is_closer = False
    for name in streams:
        leader = reading.leader(name)
        if leader is None:
            continue
        for server, replica in reading.copies[name].items():
            lag = max(0, leader.last - replica.last)
            smallest_lag = smallest_lags.get((name, server), lag)
            is_closer |= lag < smallest_lag
            smallest_lags[name, server] = min(lag, smallest_lag)
    return is_closer
