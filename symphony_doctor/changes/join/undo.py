"""The undo of a join: the primary becomes standalone again with all new data, or a cluster drops empty nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from symphony_doctor.changes.derivation.node_files import PlannedNode
from symphony_doctor.changes.jetstream import scaling
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import AT_ONCE, for_each
from symphony_doctor.changes.jetstream.leadership import move_leader
from symphony_doctor.changes.jetstream.ledger import Ledger, read_reached_limits, take_record
from symphony_doctor.changes.jetstream.server_reports import StreamRecord, read_state, read_streams
from symphony_doctor.changes.join.context import JoinContext, JoinFailed, with_own_data
from symphony_doctor.changes.join.memory import (
    NamedLoss,
    create_again,
    create_consumers,
    restart_losses,
    streams_only_in_memory,
)
from symphony_doctor.changes.join.record import REVERSIBLE, Phase
from symphony_doctor.changes.join.replicas import (
    compare_with_earlier,
    existing_stream_names,
    ledger_of,
    missing_stream_sentences,
    streams_that_must_survive,
    without_room,
)
from symphony_doctor.changes.join.state import read_metafiles, restore_missing
from symphony_doctor.changes.join.stops import accepted_risks_of_join
from symphony_doctor.common.polling import poll
from symphony_doctor.model.action import RepairFailed
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import with_doctor_commands
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.scaling_mark import scaling_note_of
from symphony_doctor.model.words import plural
from symphony_doctor.safety.ledger import LedgerRecord

REMOVAL: Final = "To remove a node, run `symphony-doctor remove-node NODE`"

_MAX_ROUNDS: Final = 3
"""Attempts to stop the other nodes before a client creates a stream on them."""

_POLL_SECONDS: Final = 0.5
_MOVE_SECONDS: Final = 60.0
_RISKS_OF_REMOVAL: Final = accepted_risks_of_join(returns=False, keeps_quorum=True)


async def losses_of_undo(context: JoinContext) -> list[NamedLoss]:
    """Return the losses of moving all streams to the primary and restarting it standalone.

    They concern data in memory, and replicated streams with sources. The list is empty if the primary is down or is not
    clustered.
    """
    if not await context.is_up():
        return []
    async with context.system() as system:
        state = await context.state(system)
        streams = await _served_streams(context, system) if state.is_clustered else ()
    losses = list(restart_losses(streams, state, cluster=""))
    for stream in streams:
        if stream.config.get("sources") and stream.config["num_replicas"] > 1:
            sentence = f"Stream {stream.name} can skip messages that its sources receive during the undo"
            losses.append(NamedLoss(stream.name, sentence, stream.account))
    return losses


async def _served_streams(context: JoinContext, system: JetStreamClient) -> tuple[StreamRecord, ...]:
    """Return the streams of the nodes that respond."""
    names = [context.server_name, *(node.name for node in context.others)]
    states = await asyncio.gather(*(read_state(system, name) for name in names))
    return await context.streams(system, [state.name for state in states if state is not None])


async def stop_unused_nodes(context: JoinContext) -> bool:
    """Stop all nodes but the primary, if they have no data that an undo would lose. Return true if they have none.

    After false, an undo must move the streams to the primary. The other nodes may be running or stopped then.
    """
    if context.record.phase not in REVERSIBLE:
        return False
    # in this phase the nodes can have formed a cluster, in which clients create and fill streams
    may_have_run = context.record.phase is Phase.PREPARED
    if may_have_run and (await _cluster_has_data_in_memory(context) or await _directories_on_other_nodes(context)):
        return False
    await context.stop(context.others)
    if not may_have_run:
        return True
    # a client may have created a stream just before the stop
    return not await _directories_on_other_nodes(context)


async def _cluster_has_data_in_memory(context: JoinContext) -> bool:
    """Tell whether the primary is in a cluster with a leader, in which a memory stream has received messages."""
    if not await context.is_up():
        return False
    async with context.system() as system:
        state = await context.state(system)
        if not state.leader:
            return False
        streams = await _served_streams(context, system)
        return any(stream.last for stream in streams_only_in_memory(streams))


async def _directories_on_other_nodes(context: JoinContext) -> set[str]:
    """Return the directories of the streams and consumers that are on the disk of any node but the primary."""
    directories: set[str] = set()
    for node in context.others:
        directories |= (await read_metafiles(node.shell, node.after.store, is_running=True)).keys()
    return directories


async def withdraw_to_primary(context: JoinContext) -> None:
    """Move all streams to the primary, so that it can run standalone with the current data, and stop the other nodes.

    The memory streams are backed up for the primary's restart. If a client creates a stream on another node before that
    node stops, start over. After the last attempt, leave the cluster running and raise ``JoinFailed``.
    """
    node_count = len(context.nodes)
    for _ in range(_MAX_ROUNDS):
        async with context.all_running() as system:
            await context.verify_versions(system, (context.server_name,))
            # an earlier attempt may have frozen the streams in memory, so put them back into service first
            await context.bring_back(system, node_count)
            await _move_streams_to_primary(context, system)
            # the empty cluster name says that a standalone server will get them
            await context.back_up_memory_streams(system, "", node_count)
            if not await _stop_others_without_new_memory_streams(context, system):
                continue
            # The primary alone has no quorum, so no client can create a stream any more. Now check that it has every
            # stream of the stopped nodes, and that each stream on disk has one replica.
            served = await read_streams(system, context.primary.name)
            on_primary = await read_metafiles(context.primary.shell, context.primary.before.store, is_running=True)
        only_elsewhere = await _directories_on_other_nodes(context) - on_primary.keys()
        has_all_streams = not _stream_directories(only_elsewhere) and not _new_memory_streams(context, served)
        if has_all_streams and all(stream.config["num_replicas"] == 1 for stream in served if stream.is_file):
            # the primary has the current streams, so the undo must not restore the older backups of sealed ones
            context.record.forget_sealed()
            context.complete(Phase.WITHDRAWN)
            return
    async with context.all_running() as system:
        await context.bring_back(system, node_count)
    raise JoinFailed("clients keep creating streams in the cluster. Stop these clients during the undo")


async def _stop_others_without_new_memory_streams(context: JoinContext, system: JetStreamClient) -> bool:
    """Stop all nodes but the primary. Return false at the first that has a memory stream without a backup.

    Nothing keeps a client from creating one while its node stops. The meta group then shows it, and it counts as lost.
    """
    for node in context.others:
        if _new_memory_streams(context, await context.streams(system, (node.name,))):
            return False
        await context.stop((node,))
        context.record.lost += _memory_streams_lost_with(context, await context.session.observe(), node.name)
        context.save()
    return True


def _new_memory_streams(context: JoinContext, streams: Collection[StreamRecord]) -> set[tuple[str, str]]:
    """Return the memory streams that clients have created since the streams were moved to the primary."""
    moved = {stream.key for stream in context.record.streams}
    return {stream.key for stream in streams_only_in_memory(streams)} - moved


def _memory_streams_lost_with(context: JoinContext, cluster: Cluster, server: str) -> list[str]:
    """Return a sentence for each memory stream that the meta group has assigned to a stopped server alone."""
    moved = {stream.key for stream in context.record.streams}
    sentences = set()
    for node in cluster.nodes:
        meta = node.store.value.meta if isinstance(node.store, Seen) else None
        assignments = meta.value.assignments if isinstance(meta, Seen) else None
        for assigned in assignments or ():
            is_only_there = assigned.storage == "memory" and assigned.peers == (peer_id(server),)
            if is_only_there and not assigned.is_mirror and (assigned.account, assigned.stream) not in moved:
                sentences.add(
                    f"account {assigned.account}: a client created the memory stream {assigned.stream} "
                    f"while {server} stopped, and its messages are lost"
                )
    return sorted(sentences.difference(context.record.lost))


def _stream_directories(directories: Iterable[str]) -> list[str]:
    """Return the directories of streams, without those of consumers, which are below ``obs``."""
    return [path for path in directories if "/obs/" not in path]


async def _move_streams_to_primary(context: JoinContext, system: JetStreamClient) -> None:
    """Move each stream that has data of its own to the primary, as its only replica, and write the join record.

    For each stream, give the primary a replica, and make it the leader. Then verify that all replicas agree, drop the
    others, and verify again that nothing was lost.

    Raises ``JoinFailed`` before any change if an account has no credentials, or if a stream that the primary lacks has
    no room for more replicas.
    """
    primary = context.primary.name
    node_count = len(context.nodes)
    all_streams = await context.streams(system)
    await _require_credentials(context, system, all_streams)
    streams = with_own_data(all_streams)
    await _require_room_on_primary(context, streams)
    context.notify(f"Moving {len(streams)} streams to {primary} alone")
    scaling_slots = asyncio.Semaphore(AT_ONCE)

    async def move_batch(client: JetStreamClient, batch: Sequence[StreamRecord]) -> None:
        """Make the primary lead some streams of one account, and then drop their other replicas."""
        ledger = ledger_of(client, system, node_count, context.notify)
        existing_names = await existing_stream_names(client, batch)

        async def lead_from_primary(stream: StreamRecord) -> None:
            """Ensure that the primary has a replica of a stream, and make it the leader."""
            async with scaling_slots:
                await _ensure_replica_on(primary, stream, ledger, node_count)
                # a standalone server does not load a consumer that is configured with several replicas
                await _reset_consumer_replicas(client, stream)
                if not await move_leader(client, stream.name, to=primary):
                    raise RepairFailed(f"{primary} does not become the leader of stream {stream.name}")

        async def drop_other_replicas(stream: str) -> None:
            async with scaling_slots:
                await move_leader(client, stream, to=primary)
                # the plan of the undo has warned that a stream with sources can skip a few of their messages
                await scaling.scale(ledger.account, stream, 1, only_on=primary, may_skip_sourced=True)

        await for_each(lead_from_primary, (stream for stream in batch if stream.name in existing_names))
        # the other replicas are dropped only if the primary's has all their messages
        record = await take_record(ledger.account, batch[0].account, existing_names, servers=ledger.servers)
        await _require_no_differences(ledger, record, with_one_replica=())
        await for_each(drop_other_replicas, existing_names)
        await _require_no_differences(ledger, record, with_one_replica=existing_names)

    await context.in_accounts(system, streams, move_batch, node_count)
    context.record.streams = await _wait_until_moved(context, system, {stream.key for stream in streams})
    context.record.carried = ()  # no backup of a memory stream is current any more


async def _ensure_replica_on(server: str, stream: StreamRecord, ledger: Ledger, node_count: int) -> None:
    """Give a ``server`` a replica of a stream, by scaling the stream to all ``node_count`` nodes of the cluster.

    If the server has a replica already, only finish an interrupted scaling that the stream's configuration records.
    """
    if server not in stream.copies:
        await scaling.scale(ledger.account, stream.name, node_count)
    elif unfinished_scaling := scaling_note_of(stream.config):
        await scaling.scale(ledger.account, stream.name, unfinished_scaling.replicas)


async def _require_credentials(context: JoinContext, system: JetStreamClient, streams: Sequence[StreamRecord]) -> None:
    """Raise ``JoinFailed`` for the first account of these streams that the doctor cannot log in to."""
    blocked_accounts = await context.blocked_accounts(system, streams)
    for account, why in blocked_accounts.items():
        raise JoinFailed(f"no credentials for account {account}: {why}. Use --temporary-keys or --repair-creds FILE")


async def _require_room_on_primary(context: JoinContext, streams: Iterable[StreamRecord]) -> None:
    """Raise ``JoinFailed`` for the first stream that the primary lacks, and that has no room for a replica there.

    Such a stream reaches the primary by being scaled to all nodes, so it needs room for that many replicas.
    """
    primary = context.primary.name
    not_on_primary = [stream for stream in streams if primary not in stream.copies]
    room_refusals = without_room(await context.room(), not_on_primary, len(context.nodes))
    for (_, name), reason in room_refusals.items():
        raise JoinFailed(f"stream {name} is not on {primary}, and cannot get a replica there. {reason}")


async def _wait_until_moved(
    context: JoinContext, system: JetStreamClient, keys: Collection[tuple[str, str]]
) -> tuple[StreamRecord, ...]:
    """Wait until only the primary has these streams and their consumers, and return all streams."""
    primary = context.primary.name
    elsewhere = list[str]()
    async for _ in poll(_MOVE_SECONDS, _POLL_SECONDS):
        streams = await context.streams(system)
        elsewhere = [stream.name for stream in streams if stream.key in keys and _replica_nodes(stream) != {primary}]
        if not elsewhere:
            return streams
    raise JoinFailed(f"{len(elsewhere)} streams are not on {primary} alone, such as {elsewhere[0]}")


def _replica_nodes(stream: StreamRecord) -> set[str]:
    servers = set(stream.copies)
    for consumer in stream.consumers:
        if consumer.is_durable:
            servers.update(consumer.copies)
    return servers


async def _reset_consumer_replicas(client: JetStreamClient, stream: StreamRecord) -> None:
    """Reset explicit replica counts of a stream's consumers, because a standalone server does not load those."""
    for consumer in stream.consumers:
        if consumer.is_durable and consumer.config.get("num_replicas", 0) > 1:
            await client.create_consumer(stream.name, {**consumer.config, "num_replicas": 0})


async def _require_no_differences(ledger: Ledger, record: LedgerRecord, with_one_replica: Iterable[str]) -> None:
    for difference in await ledger.compare(record, dict.fromkeys(with_one_replica, 1)):
        raise RepairFailed(difference.text)


async def remove_added_nodes(context: JoinContext) -> None:
    """Stop the new nodes of a cluster and remove them from its meta group. Fails if they already have streams."""
    new_nodes = [node for node in context.others if not node.is_member]
    async with context.system() as system:
        if await context.leader(system) is None:
            raise JoinFailed("the meta group has no leader. Start all nodes that were in the cluster")
        if context.record.phase is Phase.RECORDED:
            # until they are configured, they are not peers, and their disks can have streams of another identity
            await context.stop(new_nodes, _RISKS_OF_REMOVAL)
        else:
            await _remove_empty_nodes(context, system, new_nodes)
        await context.remove_keys(system, len(context.nodes) - len(new_nodes))


async def _remove_empty_nodes(context: JoinContext, system: JetStreamClient, nodes: Sequence[PlannedNode]) -> None:
    """Stop new nodes, and remove them from the meta group. Each may be a peer, even if it is down or still starting.

    Raises ``JoinFailed`` if any of them has a stream already. The nodes keep running then, or are started again.
    """

    async def require_no_served_streams() -> None:
        for node in nodes:
            if not await read_state(system, node.name):
                continue  # it does not respond
            served = await read_streams(system, node.name)
            if served:
                raise JoinFailed(_has_streams_message(node, len(served)))

    await context.stop(nodes, _RISKS_OF_REMOVAL, require_no_served_streams)
    # only the disk of a stopped node shows all streams that it got
    for node in nodes:
        metafiles = await read_metafiles(node.shell, node.after.store, is_running=False)
        if stored := _stream_directories(metafiles):
            await context.start(nodes)
            raise JoinFailed(_has_streams_message(node, len(stored)))
    for node in nodes:
        await context.remove(system, node.name)
    # without the new nodes, the join is back in its phase before any node was changed
    context.complete(Phase.RECORDED)


def _has_streams_message(node: PlannedNode, count: int) -> str:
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
        if streams := _stream_directories(restored):
            context.notify(f"Restored {len(streams)} streams from {record.saved}")


async def finish_undo_on_primary(context: JoinContext) -> None:
    """Complete an undo on the restarted primary, and add any losses to the join record.

    Restore the data in memory, compare all streams with the record, and remove the temporary signing keys. The backups
    of the memory streams are removed only if nothing was lost.
    """
    record = context.record
    async with context.system() as system:
        state = await context.state(system)
        # a clustered primary has no quorum here, so its JetStream API does not respond
        is_standalone = not state.is_clustered
        if is_standalone:
            await context.bring_back(system, servers=1)
        served_keys = {stream.key for stream in await read_streams(system, context.server_name)}
        if is_standalone:
            await _recreate_and_compare_streams(context, system, served_keys)
        record.lost += missing_stream_sentences(record, served_keys)
        await context.remove_keys(system, 1)
    if not record.lost:
        context.file.remove_backups(record)


async def _recreate_and_compare_streams(
    context: JoinContext, system: JetStreamClient, served_keys: set[tuple[str, str]]
) -> None:
    """Recreate the memory streams and consumers that the primary lost in its restart, and check the other streams.

    ``served_keys`` has the account and the name of each stream that the restarted primary serves. These streams are
    compared with their state in the join record, and each difference is added to the record as a loss. Accounts
    without credentials are skipped.
    """
    record = context.record

    async def recreate_and_compare(client: JetStreamClient, batch: Sequence[StreamRecord]) -> None:
        """Recreate and compare a ``batch`` of streams, which all belong to the account of ``client``."""
        account = batch[0].account
        await _recreate_lost_in_restart(client, batch, served_keys)
        surviving = [stream for stream in batch if stream.key in served_keys]
        ledger = ledger_of(client, system, 1, context.notify)
        expected_streams = streams_that_must_survive(record, surviving)
        reached_limits = await read_reached_limits(ledger.account, None)
        before = LedgerRecord(account, expected_streams, reached_limits)
        replica_counts = {stream.name: 1 for stream in surviving}
        differences = await compare_with_earlier(ledger, before, replica_counts)
        record.lost += [f"account {account}: {difference.text}" for difference in differences]

    await context.in_accounts(system, record.streams, recreate_and_compare, servers=1, skipped=lambda _: None)


async def _recreate_lost_in_restart(
    client: JetStreamClient, streams: Iterable[StreamRecord], served_keys: Collection[tuple[str, str]]
) -> None:
    """Create again what a restart loses: the memory streams, and the consumers of file streams that were in memory.

    ``served_keys`` has the account and the name of each stream that the server has now. A file stream that is not
    among them is skipped.
    """
    for stream in streams:
        if not stream.is_file:
            await create_again(client, stream)
        elif stream.key in served_keys:
            await create_consumers(client, stream)
