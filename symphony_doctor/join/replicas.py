"""The last step of a join: each stream gets its replicas if there is room, and the ledger compares all of them."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from symphony_doctor.jetstream import scaling
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import AT_ONCE, for_each
from symphony_doctor.jetstream.ledger import Ledger, Servers, take_record
from symphony_doctor.jetstream.server_reports import StreamRecord
from symphony_doctor.join.context import JoinContext, Tell, with_own_data
from symphony_doctor.join.record import JoinRecord
from symphony_doctor.model.action import RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.policy import SYSTEM_BUCKETS, replicas_wanted
from symphony_doctor.reports.stream_progress import Progress
from symphony_doctor.safety.ledger import Difference, Kind, Record, StreamCopy
from symphony_doctor.safety.preflight import Change, preflight
from symphony_doctor.safety.room import Room

_RETRY: Final = 90.0
"""Seconds within which a stream reconnects to an origin whose account was loaded later."""


def without_room(room: Room, streams: Iterable[StreamRecord], replicas: int) -> dict[tuple[str, str], str]:
    """Return the streams without room for ``replicas``, each with the reason. System buckets get room first."""
    ordered = sorted(streams, key=lambda each: each.name not in SYSTEM_BUCKETS)
    found = {
        each.key: "The stream is newer than the check for room" for each in ordered if each.key not in room.streams
    }
    uses = (room.streams[each.key] for each in ordered if each.key not in found)
    changes = (Change(each, max(replicas, each.replicas)) for each in uses)
    for each in preflight(room, (each for each in changes if len(each.stream.nodes) < each.replicas)):
        if not each.fits:
            found[each.change.stream.account, each.change.stream.name] = each.reason
    return found


def recorded(record: JoinRecord, streams: Iterable[StreamRecord]) -> tuple[StreamCopy, ...]:
    """Return the ledger's copies of those streams that must survive a restart or the replacement of a node."""
    found = []
    for each in streams:
        is_carried = each.key in record.carried
        if each.key not in record.confirmed and (each.is_file or is_carried or record.grows):
            copy = each.as_copy()
            # a restored stream has a new creation time
            consumers = tuple(replace(it, created="") for it in copy.consumers)
            found.append(replace(copy, created="", consumers=consumers) if is_carried else copy)
    return tuple(found)


async def compare_with_earlier(ledger: Ledger, record: Record, replicas: Mapping[str, int]) -> list[Difference]:
    """Compare streams with a record from before their server restarted."""
    found = await ledger.compare(record, replicas)
    if found and all(each.kind is Kind.STALLED for each in found):
        return await replace(ledger, seconds=_RETRY).compare(record, replicas)
    return found


def ledger_of(client: JetStream, system: JetStream, servers: int, tell: Tell) -> Ledger:
    """Return the ledger of an account. It attributes deletions to clients, since the cluster knows all streams."""
    return Ledger(
        client,
        Servers(system, servers),
        allows_deletion=True,
        tell=lambda text: tell(text[:1].upper() + text[1:]),
    )


async def present(client: JetStream, streams: Sequence[StreamRecord]) -> list[str]:
    """Return the names of the streams that no client has deleted."""
    infos = await asyncio.gather(*(client.stream_unless_deleted(each.name) for each in streams))
    return [each.name for each, info in zip(streams, infos, strict=True) if info is not None]


class Replication:
    """The scaling of all streams in a join. ``limited`` are the streams left with too few replicas, by reason."""

    def __init__(self, context: JoinContext) -> None:
        self._context = context
        self._turns = asyncio.Semaphore(AT_ONCE)
        self._failed = False
        self.limited: dict[str, list[str]] = {}
        self.compared: set[tuple[str, str]] = set()

    async def run(self, system: JetStream) -> list[str]:
        """Scale all streams, and return a sentence for each remaining difference."""
        context = self._context
        found = await self._scale_all(system)
        if self._failed:
            # a 2.10 server sometimes joins no stream's Raft group after its start
            late = {name for each in await context.streams(system) for name in each.late}
            for node in context.others:
                if (
                    node.name in late
                    and not node.is_member
                    and await context.restart(system, node, "its replicas are late")
                ):
                    await context.members(system)
                    return await self._scale_all(system)
        return found

    async def _scale_all(self, system: JetStream) -> list[str]:
        context = self._context
        wanted = replicas_wanted(len(self._context.nodes))
        self.limited.clear()
        context.tell(f"Scaling each stream to {wanted} replicas")
        # clients create streams meanwhile, too
        now = await context.streams(system)
        before = {each.key: each for each in context.record.streams}
        streams = with_own_data(now)
        refused = without_room(await context.room(), streams, wanted)
        progress = Progress(len(streams), tell=context.tell)
        found: list[str] = []

        async def work(client: JetStream, own: Sequence[StreamRecord]) -> None:
            account = own[0].account
            ledger = ledger_of(client, system, len(context.nodes), context.tell)
            record = await take_record(ledger.account, account, await present(client, own), servers=ledger.servers)
            replicas = {each.name: each.config["num_replicas"] for each in record.streams}

            async def one(name: str) -> None:
                if reason := refused.get((account, name)) or await self._scale(ledger, name, replicas, wanted):
                    self.limited.setdefault(reason, []).append(name)
                progress.end((account, name))

            await for_each(one, replicas)
            # the ledger would wait for the replicas that have no room
            whole = [
                it for it in record.streams if (account, it.name) not in refused or len(it.members) >= replicas[it.name]
            ]
            differences = await ledger.verify(replace(record, streams=tuple(whole)), replicas)
            names = {each.name for each in whole} - {each.stream for each in differences}
            earlier = recorded(context.record, (before[account, name] for name in names if (account, name) in before))
            differences += await compare_with_earlier(ledger, Record(account, earlier, record.full), replicas)
            self.compared.update((account, each.name) for each in whole)
            found.extend(dict.fromkeys(f"account {account}: {each.text}" for each in differences))

        def skipped(own: Collection[StreamRecord]) -> None:
            for each in own:
                self.limited.setdefault(f"No credentials for account {each.account}", []).append(each.name)

        await context.in_accounts(system, streams, work, len(context.nodes), skipped=skipped)
        return [*found, *vanished(context.record, {each.key for each in now})]

    async def _scale(self, ledger: Ledger, stream: str, replicas: dict[str, int], wanted: int) -> str:
        """Scale a stream, and store its resulting count in ``replicas``. Return the reason for a shortfall, or ""."""
        async with self._turns:
            try:
                await scaling.scale(ledger.account, stream, max(wanted, replicas[stream]))
            except RepairRefused as error:
                return str(error)
            except (RepairFailed, RepairUncertain) as error:
                self._failed = True
                with suppress(RepairFailed):
                    replicas[stream] = (await ledger.account.stream(stream)).replicas
                return str(error)
        replicas[stream] = max(wanted, replicas[stream])
        return ""


def vanished(record: JoinRecord, now: Collection[tuple[str, str]]) -> list[str]:
    """Return a sentence for each recorded file stream that no server has."""
    return [
        f"account {each.account}: stream {each.name} is missing, unless a client deleted it"
        for each in record.streams
        if each.is_file and each.key not in now and each.key not in record.confirmed
    ]
