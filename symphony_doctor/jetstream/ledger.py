"""The requests of the ledger: record the streams of an account, and compare every replica with that record later.

    before = await take_record(Connection(client), key, ["ORDERS"])
    stored = msgspec.to_builtins(before)  # JSON; msgspec.convert(stored, Record) reads it
    ...
    ledger = Ledger(Connection(client), Servers(Connection(system, 10, 10), count=3))
    differences = await ledger.verify(before, {"ORDERS": 3})

``client`` is a user of the account that may publish to ``subjects``, and ``system`` one of the system account. Without
``Servers`` only leaders are compared, and the caller must report that. ``verify`` waits for leaders and for replicas
that catch up, makes the safe repairs, and returns the remaining differences. Each ``Difference`` has a sentence in
``text``. If any remains, a command must not exit with status 0. If the plan changes more than the replicas, edit the
record to match.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.jetstream import scaling
from symphony_doctor.jetstream.connection import Connection, Requester, error_code
from symphony_doctor.model.action import RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.scaling_mark import mark_of
from symphony_doctor.safety.ledger import (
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
    stream_copy,
)

SYSTEM_SUBJECTS: Final = ("$SYS.REQ.ACCOUNT.*.JSZ", "$SYS.REQ.SERVER.PING.JSZ")
ACCOUNT_INFO: Final = "$JS.API.INFO"

SETTLE: Final = 20.0
"""Seconds for which a difference must last while no replica catches up."""

_PAUSE: Final = 0.5
_USAGE: Final = 2.0
"""Seconds in which servers exchange the usage of an account (jetstream.go, usageTick)."""

_NO_STREAM: Final = 10059


def subjects(stream: str) -> tuple[str, ...]:
    """Return the subjects that the record and the comparison of a stream publish to, repairs included."""
    return (*scaling.subjects(stream), f"$JS.API.CONSUMER.LEADER.STEPDOWN.{stream}.*", ACCOUNT_INFO)


class Servers(Struct, frozen=True):
    """A connection of the system account, and the number of servers that are up."""

    system: Connection
    count: int

    async def ask(self, subject: str, options: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
        """Send a request to all servers, and return the ``data`` of each response by server name."""
        found = {}
        for raw in await self.system.ask_all(subject, json.dumps(options).encode(), self.count):
            with suppress(ValueError, KeyError, TypeError):
                answer = json.loads(raw)
                found[answer["server"]["name"]] = answer["data"]
        return found


async def take_record(
    account: Requester, key: str, streams: Iterable[str], *, servers: Servers | None = None
) -> Record:
    """Record some streams of the account with this public key. Raises ``RepairFailed``.

    With ``servers``, the record also lists the servers that are already full.
    """
    turns = asyncio.Semaphore(scaling.AT_ONCE)

    async def one(stream: str) -> StreamCopy:
        async with turns:
            return await record_stream(account, await scaling.read_info(account, stream))

    copies = []
    for each in await asyncio.gather(*map(one, streams), return_exceptions=True):
        if isinstance(each, BaseException):
            raise each
        copies.append(each)
    return Record(key, tuple(copies), await read_full(account, servers))


async def record_stream(account: Requester, info: dict[str, Any]) -> StreamCopy:
    """Record a stream with its consumers, by the response to STREAM.INFO. Raises ``RepairFailed``."""
    subject = f"$JS.API.CONSUMER.LIST.{info['config']['name']}"
    # a leader counts only the consumers on its own server
    may_have = info["state"].get("consumer_count") or scaling.count_members(info) > 1
    consumers = await scaling.list_all(account, subject, "consumers") if may_have else ()
    return stream_copy(info, consumers)


async def read_full(account: Requester, servers: Servers | None, *, has_changed: bool = False) -> tuple[str, ...]:
    """Return the storage limits that the account or a server has reached. Raises ``RepairFailed``.

    With ``has_changed``, an account with limits is queried again after the new usage has reached all servers.
    """
    info: dict[str, Any] = {}

    async def has_answered() -> bool:
        nonlocal info
        info = await account.ask(ACCOUNT_INFO)
        return not error_code(info)

    if not await account.until(has_answered, SETTLE):
        raise RepairFailed("no server reports the usage of the account")
    if has_changed and has_limits(info):
        await asyncio.sleep(_USAGE)
        return await read_full(account, servers)
    return (*full_limits(info), *full_servers(await servers.ask("$SYS.REQ.SERVER.PING.JSZ", {}) if servers else {}))


class Ledger(Struct, frozen=True):
    """Comparison of the streams of one account with a record.

    With ``allows_deletion``, a deleted stream or consumer is attributed to a client, because the change cannot delete
    any. ``tell`` receives a message for each repair.
    """

    account: Requester
    servers: Servers | None = None
    allows_deletion: bool = False
    tell: Callable[[str], None] = lambda _: None
    seconds: float = SETTLE

    async def verify(self, record: Record, replicas: Mapping[str, int]) -> list[Difference]:
        """Compare, make the repairs that lose no data, and return the remaining differences."""
        found = await self.compare(record, replicas)
        streams = [each for each in record.streams if any(other.stream == each.name for other in found)]
        turns = asyncio.Semaphore(scaling.AT_ONCE)

        async def mend(before: StreamCopy) -> bool:
            async with turns:
                try:
                    return await self._mend(
                        record, before, replicas, [each for each in found if each.stream == before.name]
                    )
                except (RepairFailed, RepairRefused, RepairUncertain) as error:
                    self.tell(f"stream {before.name} was not repaired: {error}")
                    return True

        return await self.compare(record, replicas) if any(await asyncio.gather(*map(mend, streams))) else found

    async def compare(self, record: Record, replicas: Mapping[str, int]) -> list[Difference]:
        """Return the differences that persist after the replicas had time to catch up. Changes nothing."""
        until, left = time.monotonic() + self.seconds, record
        lags: dict[tuple[str, str], int] = {}
        while True:
            earlier = later = await self.read(left)
            found = compare(left, earlier, later, replicas, allows_deletion=self.allows_deletion)
            if found:
                # clients may have written between the responses of two servers
                later = await self.read(left)
                found = compare(left, earlier, later, replicas, allows_deletion=self.allows_deletion)
            names = {each.stream for each in found}
            left = replace(left, streams=tuple(each for each in left.streams if each.name in names))
            if _catches_up(later, names, lags):
                until = time.monotonic() + self.seconds
            if not found or time.monotonic() >= until:
                break
            await asyncio.sleep(_PAUSE)
        try:
            full = newly_full(record, await read_full(self.account, self.servers, has_changed=self.seconds > 0))
        except (RepairFailed, RepairUncertain) as error:
            full = [Difference(Kind.UNKNOWN, "", str(error))]
        return [*found, *full]

    async def read(self, record: Record) -> Reading:
        """Return the present copies of the recorded streams."""
        return await self._read(record.account, {each.name for each in record.streams})

    async def record(self, key: str, streams: Iterable[str]) -> Record:
        """Record streams as their servers report them, without the consumers of a server that is down.

        ``take_record`` fails on those. Raises ``RepairFailed`` if a stream has no leader.
        """
        left, found = set(streams), list[StreamCopy]()

        async def is_complete() -> bool:
            reading = await self._read(key, left)
            left.difference_update(reading.absent)
            for name in sorted(left):
                if (leader := reading.leader(name)) is not None:
                    copies = reading.copies[name].items()
                    led = (each for server, copy in copies for each in copy.consumers if each.leader == server)
                    found.append(replace(leader, consumers=tuple(led)))
                    left.remove(name)
            return not left

        if not await self.account.until(is_complete, SETTLE):
            raise RepairFailed(f"stream {min(left)} has no leader")
        return Record(key, tuple(found), await read_full(self.account, self.servers))

    async def _read(self, key: str, names: set[str]) -> Reading:
        copies: dict[str, dict[str, StreamCopy]] = {}
        if self.servers is not None:
            # by account: the paging of all accounts misses some on 2.10.25 to 2.11.1
            options = {"streams": True, "consumer": True, "config": True}
            for server, data in (await self.servers.ask(f"$SYS.REQ.ACCOUNT.{key}.JSZ", options)).items():
                for each in data.get("stream_detail") or ():
                    if each["name"] in names:
                        copy = stream_copy(each, each.get("consumer_detail") or (), server)
                        copies.setdefault(each["name"], {})[server] = copy
        absent: set[str] = set()
        turns = asyncio.Semaphore(scaling.AT_ONCE)

        async def ask_leader(name: str) -> None:
            async with turns:
                with suppress(RepairFailed, RepairUncertain):
                    info = await self.account.ask(f"$JS.API.STREAM.INFO.{name}")
                    if error_code(info) == _NO_STREAM:
                        absent.add(name)
                    elif self.servers is None and not error_code(info):
                        copy = await record_stream(self.account, info)
                        copies[name] = {copy.leader: copy} if copy.leader else {}

        await asyncio.gather(*map(ask_leader, names - copies.keys()))
        return Reading(copies, frozenset(absent), has_followers=self.servers is not None)

    async def _mend(
        self, record: Record, before: StreamCopy, replicas: Mapping[str, int], found: Sequence[Difference]
    ) -> bool:
        """Repair one stream. Return true if anything was changed."""
        name, kinds = before.name, {each.kind for each in found}
        wanted = replicas.get(name, before.config["num_replicas"])
        if Kind.MISSING in kinds:
            return False
        is_damaged = bool(kinds & {Kind.MESSAGES, Kind.POSITION})
        if not is_damaged and mark_of((await scaling.read_info(self.account, name))["config"]):
            self.tell(f"finishing the scaling of stream {name}")
            await scaling.scale(self.account, name, wanted)
            return True
        if is_damaged and wanted > 1 and (holder := await self.hand_over(record, before, replicas, found)):
            self.tell(f"{found[0].text}; copying the stream again from {holder}")
            await scaling.scale(self.account, name, wanted, only_on=holder)
            return True
        # a new leader could be a copy that lacks messages
        if Kind.STALLED in kinds and not is_damaged and wanted > 1:
            self.tell(f"{found[0].text}; changing its leader")
            await scaling.step_down(self.account, name)
            return True
        return False

    async def hand_over(
        self, record: Record, before: StreamCopy, replicas: Mapping[str, int], found: Sequence[Difference]
    ) -> str:
        """Make the server whose copy may replace all others the leader. Return its name, or "" if none qualifies."""
        holder = original_holder(before, found) if self.servers is not None else ""
        if not holder:
            return ""
        for consumer in dict.fromkeys(("", *(each.consumer for each in found if each.kind is Kind.POSITION))):
            if not await scaling.lead(self.account, holder, before.name, consumer):
                return ""
        # followers were compared with the former leader only
        again = await replace(self, seconds=0.0).compare(replace(record, streams=(before,)), replicas)
        return original_holder(before, again)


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
