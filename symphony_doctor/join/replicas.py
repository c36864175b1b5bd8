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

_RECONNECT_SECONDS: Final = 90.0
"""Seconds within which a stream reconnects to an origin whose account was loaded later."""


def without_room(room: Room, streams: Iterable[StreamRecord], replicas: int) -> dict[tuple[str, str], str]:
    """Return the streams without room for ``replicas``, each with the reason. System buckets get room first."""
    ordered = sorted(streams, key=lambda stream: stream.name not in SYSTEM_BUCKETS)
    reasons = {
        stream.key: "The stream is newer than the check for room"
        for stream in ordered
        if stream.key not in room.streams
    }
    uses = (room.streams[stream.key] for stream in ordered if stream.key not in reasons)
    changes = (Change(use, max(replicas, use.replicas)) for use in uses)
    for verdict in preflight(room, (change for change in changes if len(change.stream.nodes) < change.replicas)):
        if not verdict.fits:
            reasons[verdict.change.stream.account, verdict.change.stream.name] = verdict.reason
    return reasons


def recorded(record: JoinRecord, streams: Iterable[StreamRecord]) -> tuple[StreamCopy, ...]:
    """Return the ledger's copies of those streams that must survive a restart or the replacement of a node."""
    copies = []
    for stream in streams:
        is_carried = stream.key in record.carried
        if stream.key not in record.confirmed and (stream.is_file or is_carried or record.grows):
            copy = stream.as_copy()
            # a restored stream has a new creation time
            consumers = tuple(replace(consumer, created="") for consumer in copy.consumers)
            copies.append(replace(copy, created="", consumers=consumers) if is_carried else copy)
    return tuple(copies)


async def compare_with_earlier(ledger: Ledger, record: Record, replicas: Mapping[str, int]) -> list[Difference]:
    """Compare streams with a record from before their server restarted."""
    differences = await ledger.compare(record, replicas)
    if differences and all(difference.kind is Kind.STALLED for difference in differences):
        return await replace(ledger, seconds=_RECONNECT_SECONDS).compare(record, replicas)
    return differences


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
    infos = await asyncio.gather(*(client.stream_unless_deleted(stream.name) for stream in streams))
    return [stream.name for stream, info in zip(streams, infos, strict=True) if info is not None]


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
            late: set[str] = set()
            for stream in await context.streams(system):
                late.update(stream.late)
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
        served = await context.streams(system)
        before = {stream.key: stream for stream in context.record.streams}
        streams = with_own_data(served)
        refused = without_room(await context.room(), streams, wanted)
        progress = Progress(len(streams), tell=context.tell)
        sentences: list[str] = []

        async def work(client: JetStream, batch: Sequence[StreamRecord]) -> None:
            account = batch[0].account
            ledger = ledger_of(client, system, len(context.nodes), context.tell)
            record = await take_record(ledger.account, account, await present(client, batch), servers=ledger.servers)
            replicas = {stream.name: stream.config["num_replicas"] for stream in record.streams}

            async def scale_stream(name: str) -> None:
                if reason := refused.get((account, name)) or await self._scale(ledger, name, replicas, wanted):
                    self.limited.setdefault(reason, []).append(name)
                progress.end((account, name))

            await for_each(scale_stream, replicas)
            # the ledger would wait for the replicas that have no room
            comparable = [
                stream
                for stream in record.streams
                if (account, stream.name) not in refused or len(stream.members) >= replicas[stream.name]
            ]
            differences = await ledger.verify(replace(record, streams=tuple(comparable)), replicas)
            names = {stream.name for stream in comparable} - {difference.stream for difference in differences}
            earlier = recorded(context.record, (before[account, name] for name in names if (account, name) in before))
            differences += await compare_with_earlier(ledger, Record(account, earlier, record.full), replicas)
            self.compared.update((account, stream.name) for stream in comparable)
            sentences.extend(dict.fromkeys(f"account {account}: {difference.text}" for difference in differences))

        def skipped(batch: Collection[StreamRecord]) -> None:
            for stream in batch:
                self.limited.setdefault(f"No credentials for account {stream.account}", []).append(stream.name)

        await context.in_accounts(system, streams, work, len(context.nodes), skipped=skipped)
        return [*sentences, *vanished(context.record, {stream.key for stream in served})]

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
        f"account {stream.account}: stream {stream.name} is missing, unless a client deleted it"
        for stream in record.streams
        if stream.is_file and stream.key not in now and stream.key not in record.confirmed
    ]
