"""The leftovers of a join with a record of version 1, which recreated each stream in place of registering it."""

from __future__ import annotations

from collections.abc import Iterable

from symphony_doctor.derivation.nats_config import without_tag
from symphony_doctor.derivation.node_files import NATS
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.server_reports import StreamRecord
from symphony_doctor.join.context import JoinContext
from symphony_doctor.join.memory import create_again
from symphony_doctor.join.record import Phase
from symphony_doctor.join.state import restore_missing
from symphony_doctor.join.stops import consent_of_join
from symphony_doctor.operations import files


async def restore_primary(context: JoinContext) -> None:
    """Stop the primary and restore its streams, which a join of version 1 may have moved aside or let a server delete.

    Do nothing unless that join has moved sealed streams aside, or has ended in the phase ``ALONE``.
    """
    record = context.record
    primary = context.primary
    sealed_backups = [backup for backup in record.kept if backup.is_sealed]
    if not sealed_backups and record.phase is not Phase.ALONE:
        return
    await context.stop((primary,))
    for backup in sealed_backups:
        await files.put_back(primary.shell, backup.path, backup.kept, is_new=False)
        record.kept.remove(backup)
    if record.saved:
        await restore_missing(primary.shell, record.saved, primary.before.store)
    context.complete(Phase.RECORDED)


async def remove_tags(context: JoinContext, system: JetStream) -> None:
    """Remove the server tag with which a join of version 1 has kept streams off some nodes, and restart these."""
    if context.record.version != 1 or context.record.inherits:
        return
    for node in context.others:
        path = node.shell.path(NATS)
        text = (await node.shell.read(path) or b"").decode()
        cleaned = without_tag(text, path)
        if cleaned != text:
            await files.write(node.shell, path, cleaned.encode(), context.kept(path))
            await context.stop((node,), consent_of_join(returns=True, keeps_quorum=True))
            await context.start((node,))
            await context.members(system)


async def create_memory_streams(context: JoinContext, system: JetStream) -> None:
    """Create the streams in memory again, which a join of version 1 did not register."""
    record = context.record
    if record.version == 1 and not record.grows:
        memory = [stream for stream in record.streams if not stream.is_file]
        await context.in_accounts(system, memory, _create_again, len(context.nodes), skipped=lambda _: None)


async def _create_again(client: JetStream, streams: Iterable[StreamRecord]) -> None:
    for stream in streams:
        await create_again(client, stream)


async def restore_sealed_streams(context: JoinContext) -> None:
    """For an undo, restore the directories of sealed streams that a join of version 1 has moved aside on the primary.

    An earlier undo of that release can have ended in the phase ``WITHDRAWN``. If a stream has a directory in that
    phase, the directory is the current one, and the backup does not replace it.
    """
    shell = context.primary.shell
    record = context.record
    for backup in record.kept:
        if not backup.is_sealed:
            continue
        is_superseded = record.phase is Phase.WITHDRAWN and await shell.exists(backup.path)
        if not is_superseded:
            await files.put_back(shell, backup.path, backup.kept, is_new=False)
    record.forget_sealed()
