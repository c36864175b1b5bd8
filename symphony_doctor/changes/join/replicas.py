"""The last step of a join: each stream gets its replicas if there is room, and the ledger compares all of them."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.jetstream import scaling
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import AT_ONCE, for_each
from symphony_doctor.changes.jetstream.ledger import Ledger, Servers, take_record
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.changes.join.context import JoinContext, Tell, with_own_data
from symphony_doctor.changes.join.record import JoinRecord
from symphony_doctor.model.action import RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.policy import SYSTEM_BUCKETS, replicas_wanted
from symphony_doctor.output.reports.stream_progress import StreamWorkProgress
from symphony_doctor.safety.ledger import DifferenceKind, LedgerDifference, LedgerRecord, StreamCopy
from symphony_doctor.safety.preflight import ReplicaChange, preflight
from symphony_doctor.safety.room import Room

_RECONNECT_SECONDS: Final = 90.0
"""Seconds within which a stream reconnects to an origin whose account was loaded later."""


def without_room(room: Room, streams: Iterable[StreamRecord], replicas: int) -> dict[tuple[str, str], str]:
    """Return the reason for each stream that has no room for ``replicas``, by account and name.

    The streams compete for the room, and the system buckets get it first.
    """
    system_buckets_first = sorted(streams, key=lambda stream: stream.name not in SYSTEM_BUCKETS)
    reasons = {}
    changes = []
    for stream in system_buckets_first:
        if stream.key not in room.streams:
            reasons[stream.key] = "The stream is newer than the check for room"
            continue
        use = room.streams[stream.key]
        wanted_replicas = max(replicas, use.replicas)
        if len(use.nodes) < wanted_replicas:
            changes.append(ReplicaChange(use, wanted_replicas))
    for verdict in preflight(room, changes):
        if not verdict.fits:
            reasons[verdict.change.stream.account, verdict.change.stream.name] = verdict.reason
    return reasons


def streams_that_must_survive(record: JoinRecord, streams: Iterable[StreamRecord]) -> tuple[StreamCopy, ...]:
    """Return the streams that must survive the join, in the form in which the ledger compares them.

    A memory stream must survive only if it was backed up, or if its cluster keeps running. A stream whose loss the user
    has confirmed is omitted.
    """
    # `grows` means that the join adds nodes to an existing cluster
    cluster_keeps_running = record.grows
    expected = []
    for stream in streams:
        is_backed_up = stream.key in record.carried
        survives = stream.is_file or is_backed_up or cluster_keeps_running
        if stream.key in record.confirmed or not survives:
            continue
        ledger_stream = stream.as_copy()
        if is_backed_up:
            # a restored stream and its consumers have new creation times
            consumers = tuple(replace(consumer, created="") for consumer in ledger_stream.consumers)
            ledger_stream = replace(ledger_stream, created="", consumers=consumers)
        expected.append(ledger_stream)
    return tuple(expected)


async def compare_with_earlier(
    ledger: Ledger, record: LedgerRecord, replicas: Mapping[str, int]
) -> list[LedgerDifference]:
    """Compare streams with a record from before their server restarted.

    If all differences are stalled streams, wait longer and compare again: they may still reconnect to their origins.
    """
    differences = await ledger.compare(record, replicas)
    if differences and all(difference.kind is DifferenceKind.STALLED for difference in differences):
        return await replace(ledger, seconds=_RECONNECT_SECONDS).compare(record, replicas)
    return differences


def ledger_of(client: JetStreamClient, system: JetStreamClient, servers: int, notify: Tell) -> Ledger:
    """Return the ledger of an account. It attributes deletions to clients, since the cluster knows all streams."""
    return Ledger(
        client,
        Servers(system, servers),
        allows_deletion=True,
        notify=lambda text: notify(text[:1].upper() + text[1:]),
    )


async def existing_stream_names(client: JetStreamClient, streams: Sequence[StreamRecord]) -> list[str]:
    """Return the names of the streams that no client has deleted."""
    infos = await asyncio.gather(*(client.stream_unless_deleted(stream.name) for stream in streams))
    return [stream.name for stream, info in zip(streams, infos, strict=True) if info is not None]


class Replication:
    """The scaling of all streams in a join. ``limited`` are the streams left with too few replicas, by reason."""

    def __init__(self, context: JoinContext) -> None:
        self._context = context
        self._scaling_slots = asyncio.Semaphore(AT_ONCE)
        self._failed = False
        self.limited: dict[str, list[str]] = {}
        self.compared: set[tuple[str, str]] = set()

    async def run(self, system: JetStreamClient) -> list[str]:
        """Scale all streams, and return a sentence for each remaining difference.

        After a failure, restart the first new node whose replicas are late, and scale once more.
        """
        context = self._context
        differences = await self._scale_all(system)
        if not self._failed:
            return differences
        # A 2.10 server sometimes joins no stream's Raft group after its start, and then needs a restart. `is_member`
        # marks the nodes that were in the cluster before the join.
        late_nodes: set[str] = set()
        for stream in await context.streams(system):
            late_nodes.update(stream.late)
        for node in context.others:
            is_late_new_node = node.name in late_nodes and not node.is_member
            if is_late_new_node and await context.restart(system, node, "its replicas are late"):
                # wait until the restarted node is back in the meta group
                await context.members(system)
                return await self._scale_all(system)
        return differences

    async def _scale_all(self, system: JetStreamClient) -> list[str]:
        """Give each stream its replicas where there is room, and return a sentence for each stream that lost something.

        Each stream is compared twice: with its state just before the scaling, and with that before the join. The
        streams that keep too few replicas are collected in ``limited``.
        """
        context = self._context
        wanted_replicas = replicas_wanted(len(self._context.nodes))
        self.limited.clear()
        context.notify(f"Scaling each stream to {wanted_replicas} replicas")
        # the record is not enough, because clients create streams during the join
        served = await context.streams(system)
        before_join = {stream.key: stream for stream in context.record.streams}
        streams = with_own_data(served)
        room_refusals = without_room(await context.room(), streams, wanted_replicas)
        progress = StreamWorkProgress(len(streams), notify=context.notify)
        sentences: list[str] = []

        async def scale_and_compare(client: JetStreamClient, batch: Sequence[StreamRecord]) -> None:
            """Scale some streams of one account, and add a sentence on each difference to ``sentences``."""
            account = batch[0].account
            ledger = ledger_of(client, system, len(context.nodes), context.notify)
            existing_names = await existing_stream_names(client, batch)
            before_scaling = await take_record(ledger.account, account, existing_names, servers=ledger.servers)
            replica_counts = {stream.name: stream.config["num_replicas"] for stream in before_scaling.streams}

            async def scale_stream(name: str) -> None:
                shortfall = room_refusals.get((account, name))
                if not shortfall:
                    shortfall = await self._scale(ledger, name, replica_counts, wanted_replicas)
                if shortfall:
                    self.limited.setdefault(shortfall, []).append(name)
                progress.end((account, name))

            await for_each(scale_stream, replica_counts)
            comparable = _comparable_streams(before_scaling, replica_counts, room_refusals)
            sentences.extend(await self._describe_differences(ledger, comparable, replica_counts, before_join))

        await context.in_accounts(
            system, streams, scale_and_compare, len(context.nodes), skipped=self._note_missing_credentials
        )
        missing_streams = missing_stream_sentences(context.record, {stream.key for stream in served})
        return [*sentences, *missing_streams]

    async def _describe_differences(
        self,
        ledger: Ledger,
        before_scaling: LedgerRecord,
        replica_counts: Mapping[str, int],
        before_join: Mapping[tuple[str, str], StreamRecord],
    ) -> list[str]:
        """Compare the scaled streams of one account with their earlier states. Return a sentence on each difference.

        Each stream must match its state just before the scaling. If it does, it must also match its state before the
        join, which reveals what a restart has lost. The streams are added to ``compared``.
        """
        account = before_scaling.account
        differences = await ledger.verify(before_scaling, replica_counts)

        names = {stream.name for stream in before_scaling.streams}
        intact_names = names - {difference.stream for difference in differences}
        earlier_streams = [before_join[account, name] for name in intact_names if (account, name) in before_join]
        earlier_record = LedgerRecord(
            account, streams_that_must_survive(self._context.record, earlier_streams), before_scaling.full
        )
        differences += await compare_with_earlier(ledger, earlier_record, replica_counts)
        self.compared.update((account, stream.name) for stream in before_scaling.streams)
        return list(dict.fromkeys(f"account {account}: {difference.text}" for difference in differences))

    def _note_missing_credentials(self, streams: Collection[StreamRecord]) -> None:
        """Add streams to ``limited`` that cannot be scaled, because the doctor cannot log in to their account."""
        for stream in streams:
            self.limited.setdefault(f"No credentials for account {stream.account}", []).append(stream.name)

    async def _scale(self, ledger: Ledger, stream: str, replicas: dict[str, int], wanted: int) -> str:
        """Scale a stream up to ``wanted`` replicas, and store its resulting count in ``replicas``, by its name.

        Return the reason if the scaling was refused or has failed, else an empty string.
        """
        async with self._scaling_slots:
            try:
                await scaling.scale(ledger.account, stream, max(wanted, replicas[stream]))
            except RepairRefused as error:
                return str(error)
            except (RepairFailed, RepairUncertain) as error:
                # this makes `run` restart a new node whose replicas are late, and scale again
                self._failed = True
                # the count can have changed despite the failure, so ask the server
                with suppress(RepairFailed):
                    replicas[stream] = (await ledger.account.stream(stream)).replicas
                return str(error)
        replicas[stream] = max(wanted, replicas[stream])
        return ""


def _comparable_streams(
    record: LedgerRecord, replica_counts: Mapping[str, int], without_room_keys: Collection[tuple[str, str]]
) -> LedgerRecord:
    """Return the ``record`` of an account with only those streams that the ledger can compare after the scaling.

    A stream is omitted if it lacks some of its configured replicas and has no room for them, because the ledger would
    wait for those replicas in vain.
    """
    comparable = tuple(
        stream
        for stream in record.streams
        if (record.account, stream.name) not in without_room_keys or len(stream.members) >= replica_counts[stream.name]
    )
    return replace(record, streams=comparable)


def missing_stream_sentences(record: JoinRecord, now: Collection[tuple[str, str]]) -> list[str]:
    """Return a sentence for each recorded file stream that no server has."""
    return [
        f"account {stream.account}: stream {stream.name} is missing, unless a client deleted it"
        for stream in record.streams
        if stream.is_file and stream.key not in now and stream.key not in record.confirmed
    ]
