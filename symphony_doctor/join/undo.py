"""The undo of a join: the primary becomes standalone again with all new data, or a cluster drops empty nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from symphony_doctor.derivation.node_files import PlannedNode
from symphony_doctor.jetstream import scaling
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import AT_ONCE, for_each
from symphony_doctor.jetstream.leadership import move_leader
from symphony_doctor.jetstream.ledger import Ledger, read_full, take_record
from symphony_doctor.jetstream.server_reports import StreamRecord, read_state, read_streams
from symphony_doctor.join.context import JoinContext, JoinFailed, with_own_data
from symphony_doctor.join.memory import NamedLoss, create_again, create_consumers, restart_losses, volatile
from symphony_doctor.join.record import REVERSIBLE, Phase
from symphony_doctor.join.replicas import compare_with_earlier, ledger_of, present, recorded, vanished, without_room
from symphony_doctor.join.state import read_metafiles, restore_missing
from symphony_doctor.join.stops import consent_of_join
from symphony_doctor.model.action import RepairFailed
from symphony_doctor.model.command import with_doctor_commands
from symphony_doctor.model.scaling_mark import mark_of
from symphony_doctor.model.words import plural
from symphony_doctor.polling import poll
from symphony_doctor.safety.ledger import Record

REMOVAL: Final = "To remove a node, run `symphony-doctor remove-node NODE`"

_MAX_ROUNDS: Final = 3
"""Attempts to stop the other nodes before a client creates a stream on them."""

_POLL_SECONDS: Final = 0.5
_MOVE_SECONDS: Final = 60.0
_DISMISSAL: Final = consent_of_join(returns=False, keeps_quorum=True)


async def losses_of_undo(context: JoinContext) -> list[NamedLoss]:
    """Return the losses of moving the streams to the primary and restarting it standalone."""
    if not await context.is_up():
        return []
    async with context.system() as system:
        state = await context.state(system)
        streams = await _served(context, system) if state.is_clustered else ()
    return [
        *restart_losses(streams, state, ""),
        *(
            NamedLoss(
                stream.name,
                f"Stream {stream.name} can skip messages that its sources receive during the undo",
                stream.account,
            )
            for stream in streams
            if stream.config.get("sources") and stream.config["num_replicas"] > 1
        ),
    ]


async def _served(context: JoinContext, system: JetStream) -> tuple[StreamRecord, ...]:
    """Return the streams of the nodes that respond."""
    names = [context.server_name, *(node.name for node in context.others)]
    states = await asyncio.gather(*(read_state(system, name) for name in names))
    return await context.streams(system, [state.name for state in states if state is not None])


async def stop_unused_nodes(context: JoinContext) -> bool:
    """Stop the other nodes if the primary's disk and the backups have all data. Return true if they have."""
    if context.record.phase not in REVERSIBLE:
        return False
    if context.record.phase is Phase.PREPARED:
        if await context.is_up():
            async with context.system() as system:
                if (await context.state(system)).leader and any(
                    stream.last for stream in volatile(await _served(context, system))
                ):
                    return False
        if await _on_other_disks(context):
            return False
    await context.stop(context.others)
    return context.record.phase is not Phase.PREPARED or not await _on_other_disks(context)


async def _on_other_disks(context: JoinContext) -> set[str]:
    directories: set[str] = set()
    for node in context.others:
        directories |= (await read_metafiles(node.shell, node.after.store, is_running=True)).keys()
    return directories


async def withdraw(context: JoinContext) -> None:
    """Move all streams to the primary, so that it can run standalone with the current data, and stop the others."""
    for _ in range(_MAX_ROUNDS):
        async with context.all_running() as system:
            await context.verify_versions(system, (context.server_name,))
            await context.bring_back(system, len(context.nodes))
            await _concentrate(context, system)
            await context.carry_out(system, "", len(context.nodes))
            await context.stop(context.others)
            # without a quorum, no stream is created any more
            served = await read_streams(system, context.primary.name)
            on_disk = await read_metafiles(context.primary.shell, context.primary.before.store, is_running=True)
        new = {path for path in await _on_other_disks(context) - on_disk.keys() if "/obs/" not in path}
        if not new and all(stream.config["num_replicas"] == 1 for stream in served if stream.is_file):
            context.record.forget_sealed()  # the primary has the current streams
            context.complete(Phase.WITHDRAWN)
            return
    async with context.all_running() as system:
        await context.bring_back(system, len(context.nodes))
    raise JoinFailed("clients keep creating streams in the cluster. Stop these clients during the undo")


async def _concentrate(context: JoinContext, system: JetStream) -> None:
    """Scale each stream with data to one replica on the primary, and record the streams."""
    name = context.primary.name
    count = len(context.nodes)
    all_streams = await context.streams(system)
    for account, why in (await context.blocked_accounts(system, all_streams)).items():
        raise JoinFailed(f"no credentials for account {account}: {why}. Use --temporary-keys or --repair-creds FILE")
    streams = with_own_data(all_streams)
    away = [stream for stream in streams if name not in stream.copies]
    for (_, stream), reason in without_room(await context.room(), away, count).items():
        raise JoinFailed(f"stream {stream} is not on {name}, and cannot get a replica there. {reason}")
    context.tell(f"Moving {len(streams)} streams to {name} alone")
    turns = asyncio.Semaphore(AT_ONCE)

    async def work(client: JetStream, batch: Sequence[StreamRecord]) -> None:
        ledger = ledger_of(client, system, count, context.tell)
        names = await present(client, batch)

        async def spread(stream: StreamRecord) -> None:
            async with turns:
                if name not in stream.copies:
                    await scaling.scale(ledger.account, stream.name, count)
                elif mark := mark_of(stream.config):
                    await scaling.scale(ledger.account, stream.name, mark.replicas)
                await _follow_stream(client, stream)
                if not await move_leader(client, stream.name, to=name):
                    raise RepairFailed(f"{name} does not become the leader of stream {stream.name}")

        async def shrink(stream: str) -> None:
            async with turns:
                await move_leader(client, stream, to=name)
                await scaling.scale(ledger.account, stream, 1, only_on=name, may_skip_sourced=True)

        await for_each(spread, (stream for stream in batch if stream.name in names))
        # the other copies are given up only if the primary's has all their messages
        record = await take_record(ledger.account, batch[0].account, names, servers=ledger.servers)
        await _must_agree(ledger, record, ())
        await for_each(shrink, names)
        await _must_agree(ledger, record, names)

    await context.in_accounts(system, streams, work, count)
    context.record.streams = await _moved(context, system, {stream.key for stream in streams})
    context.record.carried = ()


async def _moved(
    context: JoinContext, system: JetStream, keys: Collection[tuple[str, str]]
) -> tuple[StreamRecord, ...]:
    """Wait until only the primary has these streams and their consumers, and return all streams."""
    name = context.primary.name
    elsewhere = list[str]()
    async for _ in poll(_MOVE_SECONDS, _POLL_SECONDS):
        streams = await context.streams(system)
        elsewhere = [stream.name for stream in streams if stream.key in keys and _holders(stream) != {name}]
        if not elsewhere:
            return streams
    raise JoinFailed(f"{len(elsewhere)} streams are not on {name} alone, such as {elsewhere[0]}")


def _holders(stream: StreamRecord) -> set[str]:
    servers = set(stream.copies)
    for consumer in stream.consumers:
        if consumer.is_durable:
            servers.update(consumer.copies)
    return servers


async def _follow_stream(client: JetStream, stream: StreamRecord) -> None:
    """Reset explicit replica counts of a stream's consumers, because a standalone server does not load those."""
    for consumer in stream.consumers:
        if consumer.is_durable and consumer.config.get("num_replicas", 0) > 1:
            await client.create_consumer(stream.name, {**consumer.config, "num_replicas": 0})


async def _must_agree(ledger: Ledger, record: Record, single: Iterable[str]) -> None:
    for difference in await ledger.compare(record, dict.fromkeys(single, 1)):
        raise RepairFailed(difference.text)


async def release(context: JoinContext) -> None:
    """Stop the new nodes of a cluster and remove them from its meta group. Fails if they already hold streams."""
    new = [node for node in context.others if not node.is_member]
    async with context.system() as system:
        if await context.leader(system) is None:
            raise JoinFailed("the meta group has no leader. Start all nodes that were in the cluster")
        # until they are configured, the new nodes are not peers, and their disks can have streams of another identity
        await (
            context.stop(new, _DISMISSAL) if context.record.phase is Phase.RECORDED else _dismiss(context, system, new)
        )
        await context.remove_keys(system, len(context.nodes) - len(new))


async def _dismiss(context: JoinContext, system: JetStream, nodes: Sequence[PlannedNode]) -> None:
    """Stop and remove nodes without streams. Each may be a peer, also if it is down or still starting."""

    async def verify() -> None:
        for node in nodes:
            if await read_state(system, node.name) and (served := await read_streams(system, node.name)):
                raise JoinFailed(_has_streams(node, len(served)))

    await context.stop(nodes, _DISMISSAL, verify)
    # only the disk of a stopped node shows all streams that it got
    for node in nodes:
        on_disk = await read_metafiles(node.shell, node.after.store, is_running=False)
        if stored := [path for path in on_disk if "/obs/" not in path]:
            await context.start(nodes)
            raise JoinFailed(_has_streams(node, len(stored)))
    for node in nodes:
        await context.remove(system, node.name)
    context.complete(Phase.RECORDED)


def _has_streams(node: PlannedNode, count: int) -> str:
    return f"{node.name} has {plural(count, 'stream')} of the cluster already. {with_doctor_commands(REMOVAL)}"


async def stop_clustered_primary(context: JoinContext) -> None:
    """Stop the primary if it may have run clustered, and restore the streams that a cluster deleted."""
    record = context.record
    primary = context.primary
    if await context.is_up():
        async with context.system() as system:
            if record.phase is Phase.RECORDED or not (await context.state(system)).is_clustered:
                return
    await context.stop((primary,))
    if record.saved and record.phase is not Phase.WITHDRAWN:
        restored = await restore_missing(primary.shell, record.saved, primary.before.store)
        if streams := [path for path in restored if "/obs/" not in path]:
            context.tell(f"Restored {len(streams)} streams from {record.saved}")


async def leave(context: JoinContext) -> None:
    """Complete an undo on the primary: restore the memory streams, compare them, and remove temporary keys."""
    record = context.record
    async with context.system() as system:
        # without a quorum, the JetStream API does not respond
        is_alone = not (await context.state(system)).is_clustered
        if is_alone:
            await context.bring_back(system, 1)

        async def work(client: JetStream, batch: Sequence[StreamRecord]) -> None:
            for stream in batch:
                if stream.key in served or not stream.is_file:
                    await (create_consumers if stream.is_file else create_again)(client, stream)
            kept = [stream for stream in batch if stream.key in served]
            ledger = ledger_of(client, system, 1, context.tell)
            before = Record(batch[0].account, recorded(record, kept), await read_full(ledger.account, None))
            differences = await compare_with_earlier(ledger, before, {stream.name: 1 for stream in kept})
            record.lost += [f"account {batch[0].account}: {difference.text}" for difference in differences]

        served = {stream.key for stream in await read_streams(system, context.server_name)}
        if is_alone:
            await context.in_accounts(system, record.streams, work, 1, skipped=lambda _: None)
        record.lost += vanished(record, served)
        await context.remove_keys(system, 1)
    if not record.lost:
        context.file.remove_backups(record)
