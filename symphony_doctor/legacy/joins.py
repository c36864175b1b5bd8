"""The leftovers of a join with a record of version 1, which recreated each stream in place of registering it."""

from __future__ import annotations

from collections.abc import Iterable

from symphony_doctor.changes.derivation.nats_config import without_tag
from symphony_doctor.changes.derivation.node_files import NATS
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.changes.join.context import JoinContext
from symphony_doctor.changes.join.memory import create_again
from symphony_doctor.changes.join.record import Phase
from symphony_doctor.changes.join.state import restore_missing
from symphony_doctor.changes.join.stops import accepted_risks_of_join
from symphony_doctor.changes.nodes import files


async def restore_primary(context: JoinContext) -> None:
    """Undo what a join with a record of version 1 did to the streams of the primary, the node that had the data.

    Such a join moved the directories of sealed streams aside. It also ran the primary alone (the phase ``ALONE``), in
    which the server may have deleted streams. If neither has happened, do nothing. Otherwise stop the primary, restore
    both kinds of streams, and set the join back to the phase in which the streams are only recorded.
    """
    record = context.record
    primary = context.primary
    sealed_backups = [backup for backup in record.kept if backup.is_sealed]
    if not sealed_backups and record.phase is not Phase.ALONE:
        return
    await context.stop((primary,))
    for backup in sealed_backups:
        # `kept` is where the directory was moved to, and `path` is where it belongs
        await files.put_back(primary.shell, backup.path, backup.kept, is_new=False)
        record.kept.remove(backup)
    if record.saved:
        # copy the deleted streams from the copy of the storage that the join has saved
        await restore_missing(primary.shell, record.saved, primary.before.store)
    context.complete(Phase.RECORDED)


async def remove_tags(context: JoinContext, system: JetStreamClient) -> None:
    """Remove the server tag with which a join of version 1 has kept streams off some nodes, and restart these."""
    if context.record.version != 1 or context.record.inherits:
        return
    for node in context.others:
        path = node.shell.path(NATS)
        text = (await node.shell.read(path) or b"").decode()
        cleaned = without_tag(text, path)
        if cleaned != text:
            await files.write(node.shell, path, cleaned.encode(), context.kept(path))
            await context.stop((node,), accepted_risks_of_join(returns=True, keeps_quorum=True))
            await context.start((node,))
            await context.members(system)


async def create_memory_streams(context: JoinContext, system: JetStreamClient) -> None:
    """Create the streams in memory again, which a join of version 1 did not register."""
    record = context.record
    if record.version == 1 and not record.grows:
        memory = [stream for stream in record.streams if not stream.is_file]
        await context.in_accounts(system, memory, _create_again, len(context.nodes), skipped=lambda _: None)


async def _create_again(client: JetStreamClient, streams: Iterable[StreamRecord]) -> None:
    for stream in streams:
        await create_again(client, stream)


async def restore_sealed_streams(context: JoinContext) -> None:
    """For an undo, restore the directories of sealed streams that a join has moved aside on the primary.

    Only joins with a record of version 1 did that. The primary is the node that had the data. The phase ``WITHDRAWN``
    means that an earlier undo has already restored the store. A directory that exists in that phase is therefore the
    current one, and the backup does not replace it.
    """
    shell = context.primary.shell
    record = context.record
    for backup in record.kept:
        if not backup.is_sealed:
            continue
        is_superseded = record.phase is Phase.WITHDRAWN and await shell.exists(backup.path)
        if not is_superseded:
            # `kept` is where the directory was moved to, and `path` is where it belongs
            await files.put_back(shell, backup.path, backup.kept, is_new=False)
    record.forget_sealed()
