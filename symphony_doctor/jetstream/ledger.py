"""The requests of the ledger: record the streams of an account, and compare every replica with that record later.

    before = await take_record(client, key, ["ORDERS"])
    stored = msgspec.to_builtins(before)  # JSON; msgspec.convert(stored, Record) reads it
    ...
    ledger = Ledger(client, Servers(system, count=3))
    differences = await ledger.verify(before, {"ORDERS": 3})

``client`` is a user of the account that may publish to ``subjects``, and ``system`` one of the system account. Without
``Servers`` only leaders are compared, and the caller must report that. ``verify`` waits for leaders and for replicas
that catch up, makes the safe repairs, and returns the remaining differences. Each ``Difference`` has a sentence in
``text``. If any remains, a command must not exit with status 0. If the plan changes more than the replicas, edit the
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

from symphony_doctor.formats.nats.api_responses import AccountDetail, StreamInfo
from symphony_doctor.jetstream import scaling
from symphony_doctor.jetstream.client import PATIENCE, STREAM_NAMES, JetStream
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.errors import FAILURES, RequestFailed
from symphony_doctor.jetstream.leadership import move_leader, step_down
from symphony_doctor.model import timing
from symphony_doctor.model.action import RepairFailed
from symphony_doctor.model.scaling_mark import mark_of
from symphony_doctor.polling import poll
from symphony_doctor.safety.ledger import (
    ConsumerCopy,
    Difference,
    Kind,
    Reading,
    Record,
    StreamCopy,
    compare,
    full_limits,
    full_servers,
    has_limits,
    newly_full,
    original_holder,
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

    system: JetStream
    count: int
    seconds: float = 10.0

    async def ask(self, subject: str, kind: type[T], **options: int) -> dict[str, T | None]:
        """Query a monitoring endpoint, and return the data of each response by server name."""
        return await self.system.servers(subject, kind, options, lambda found: len(found) >= self.count, self.seconds)

    async def streams(self, account: str) -> dict[str, tuple[StreamInfo, ...]]:
        """Return the streams of an account by server. Omit a server that returns an error, or does not respond."""
        # by account: the paging of all accounts misses some before 2.10.28 and 2.11.2
        subject = f"$SYS.REQ.ACCOUNT.{account}.JSZ"
        responses = await self.ask(subject, AccountDetail, streams=True, consumer=True, config=True)
        return {server: detail.stream_detail for server, detail in responses.items() if detail is not None}


async def take_record(
    account: JetStream, key: str, streams: Iterable[str], *, servers: Servers | None = None
) -> Record:
    """Record some streams of the account with this public key. Raises ``RepairFailed``.

    With ``servers``, the record also lists the servers that are already full.
    """
    copies = await for_each(partial(record_stream, account), streams)
    return Record(key, tuple(copies), await read_full(account, servers))


async def record_stream(account: JetStream, stream: str, patience: float = PATIENCE) -> StreamCopy:
    """Record a stream with its consumers. Raises ``RepairFailed``."""
    info = await account.stream(stream, patience)
    may_have = info.state.consumer_count or info.members > 1
    return replace(info, consumer_detail=await account.consumers(stream) if may_have else ()).as_copy()


async def read_full(account: JetStream, servers: Servers | None, *, has_changed: bool = False) -> tuple[str, ...]:
    """Return the storage limits that the account or a server has reached. Raises ``RepairFailed``.

    With ``has_changed``, an account with limits is queried again after the new usage has reached all servers.
    """
    info = await account.read(ACCOUNT_INFO, dict[str, Any])
    if has_changed and has_limits(info):
        await asyncio.sleep(timing.USAGE_UPDATE + _PAUSE_SECONDS)
        return await read_full(account, servers)
    # JSZ has the same numbers, but a server reads the state of all its streams for it
    usage = await servers.ask(_VARZ, dict[str, Any]) if servers else {}
    return (*full_limits(info), *full_servers({name: varz for name, varz in usage.items() if varz}))


class Ledger(Struct, frozen=True):
    """Comparison of the streams of one account with a record.

    With ``allows_deletion``, a deleted stream or consumer is attributed to a client, because the change cannot delete
    any. ``tell`` receives a message for each repair.
    """

    account: JetStream
    servers: Servers | None = None
    allows_deletion: bool = False
    tell: Callable[[str], None] = lambda _: None
    seconds: float = SETTLE

    async def verify(self, record: Record, replicas: Mapping[str, int]) -> list[Difference]:
        """Compare, make the repairs that lose no data, and return the remaining differences."""
        found = await self.compare(record, replicas)
        differing = {difference.stream for difference in found}
        streams = [stream for stream in record.streams if stream.name in differing]

        async def mend(before: StreamCopy) -> bool:
            differences = [difference for difference in found if difference.stream == before.name]
            try:
                return await self._mend(record, before, replicas, differences)
            except FAILURES as error:
                self.tell(f"stream {before.name} was not repaired: {error}")
                return True

        return await self.compare(record, replicas) if any(await for_each(mend, streams)) else found

    async def compare(self, record: Record, replicas: Mapping[str, int]) -> list[Difference]:
        """Return the differences that persist after the replicas had time to catch up. Changes nothing."""
        unsettled = record
        differences = list[Difference]()
        lags: dict[tuple[str, str], int] = {}
        async for attempt in poll(self.seconds, _PAUSE_SECONDS):
            earlier = later = await self.read(unsettled)
            differences = compare(unsettled, earlier, later, replicas, allows_deletion=self.allows_deletion)
            if differences:
                # clients may have written between the responses of two servers
                later = await self.read(unsettled)
                differences = compare(unsettled, earlier, later, replicas, allows_deletion=self.allows_deletion)
            names = {difference.stream for difference in differences}
            unsettled = replace(
                unsettled, streams=tuple(stream for stream in unsettled.streams if stream.name in names)
            )
            if _catches_up(later, names, lags):
                attempt.extend(self.seconds)
            if not differences:
                break
        try:
            full = newly_full(record, await read_full(self.account, self.servers, has_changed=self.seconds > 0))
        except RepairFailed as error:
            full = [Difference(Kind.UNKNOWN, "", str(error))]
        return [*differences, *full]

    async def read(self, record: Record) -> Reading:
        """Return the present copies of the recorded streams."""
        return await self._read(record.account, {stream.name for stream in record.streams})

    async def record(self, key: str, streams: Iterable[str], blocked: Collection[str] = ()) -> Record:
        """Record streams as their servers report them, without the consumers of a server that is down.

        ``take_record`` fails on those. Raises ``RepairFailed`` if a stream has no leader. The ``blocked`` streams
        cannot elect one, and are recorded from their only running replica.
        """
        pending = set(streams)
        recorded = list[StreamCopy]()
        async for _ in poll(SETTLE):
            reading = await self._read(key, pending)
            pending.difference_update(reading.absent)
            for name in sorted(pending):
                copies = reading.copies.get(name, {})
                if name in blocked and len(copies) == 1:
                    recorded.extend(copies.values())
                    pending.remove(name)
                elif (leader := reading.leader(name)) is not None:
                    recorded.append(replace(leader, consumers=_leading_consumers(reading.copies[name])))
                    pending.remove(name)
            if not pending:
                return Record(key, tuple(recorded), await read_full(self.account, self.servers))
            self.account.require_open("cannot record the streams")
        raise RepairFailed(f"stream {min(pending)} has no leader")

    async def _read(self, key: str, names: set[str]) -> Reading:
        copies: dict[str, dict[str, StreamCopy]] = {}
        absent: set[str] = set()
        # the comparison reports what could not be read
        with suppress(RequestFailed):
            for server, streams in (await self.servers.streams(key) if self.servers else {}).items():
                for stream in streams:
                    if stream.name in names:
                        copies.setdefault(stream.name, {})[server] = stream.as_copy(server)

        async def ask_leader(name: str) -> None:
            with suppress(RequestFailed):
                if await self.account.stream_unless_deleted(name, patience=0) is None:
                    absent.add(name)
                elif self.servers is None:
                    copy = await record_stream(self.account, name, patience=0)
                    copies[name] = {copy.leader: copy} if copy.leader else {}

        await for_each(ask_leader, names - copies.keys())
        return Reading(copies, frozenset(absent), has_followers=self.servers is not None)

    async def _mend(
        self, record: Record, before: StreamCopy, replicas: Mapping[str, int], differences: Sequence[Difference]
    ) -> bool:
        """Repair one stream. Return true if anything was changed."""
        name = before.name
        kinds = {difference.kind for difference in differences}
        wanted = replicas.get(name, before.config["num_replicas"])
        if Kind.MISSING in kinds:
            return False
        is_damaged = bool(kinds & {Kind.MESSAGES, Kind.POSITION})
        if not is_damaged and mark_of((await self.account.stream(name)).config):
            self.tell(f"finishing the scaling of stream {name}")
            await scaling.scale(self.account, name, wanted)
            return True
        if is_damaged and wanted > 1 and (holder := await self.hand_over(record, before, replicas, differences)):
            self.tell(f"{differences[0].text}; copying the stream again from {holder}")
            await scaling.scale(self.account, name, wanted, only_on=holder)
            return True
        # a new leader could be a copy that lacks messages
        if Kind.STALLED in kinds and not is_damaged and wanted > 1:
            self.tell(f"{differences[0].text}; changing its leader")
            await step_down(self.account, name)
            return True
        return False

    async def hand_over(
        self, record: Record, before: StreamCopy, replicas: Mapping[str, int], differences: Sequence[Difference]
    ) -> str:
        """Make the server whose copy may replace all others the leader. Return its name, or "" if none qualifies."""
        holder = original_holder(before, differences) if self.servers is not None else ""
        if not holder:
            return ""
        consumers = [difference.consumer for difference in differences if difference.kind is Kind.POSITION]
        # the empty name stands for the stream itself
        for consumer in dict.fromkeys(("", *consumers)):
            if not await move_leader(self.account, before.name, consumer, to=holder):
                return ""
        # followers were compared with the former leader only
        again = await replace(self, seconds=0.0).compare(replace(record, streams=(before,)), replicas)
        return original_holder(before, again)


def _leading_consumers(copies: Mapping[str, StreamCopy]) -> tuple[ConsumerCopy, ...]:
    """Return each consumer of a stream as its own leader reports it. ``copies`` are by server."""
    consumers: list[ConsumerCopy] = []
    for server, copy in copies.items():
        consumers.extend(consumer for consumer in copy.consumers if consumer.leader == server)
    return tuple(consumers)


def _catches_up(reading: Reading, streams: Iterable[str], lags: dict[tuple[str, str], int]) -> bool:
    """Tell whether a follower is closer to its leader than ever; ``lags`` keeps the smallest distances."""
    is_closer = False
    for name in streams:
        if (leader := reading.leader(name)) is None:
            continue
        for server, copy in reading.copies[name].items():
            lag = max(0, leader.last - copy.last)
            is_closer |= lag < lags.get((name, server), lag)
            lags[name, server] = min(lag, lags.get((name, server), lag))
    return is_closer
