"""The undo of a join, on request or after a failure: whether it is possible, its plan, and the order of its steps."""

from __future__ import annotations

from collections.abc import Sequence

from symphony_doctor.changes.derivation.node_files import NATS, PlannedNode, read_nodes
from symphony_doctor.changes.join.context import JoinContext, request_for, require_tested
from symphony_doctor.changes.join.memory import NamedLoss, refillable_mirrors
from symphony_doctor.changes.join.record import REVERSIBLE, JoinRecord, Phase
from symphony_doctor.changes.join.steps import Join
from symphony_doctor.changes.join.stored_streams import orphan_warning
from symphony_doctor.changes.join.text import loss_lines
from symphony_doctor.changes.join.undo import (
    REMOVAL,
    finish_undo_on_primary,
    losses_of_undo,
    remove_added_nodes,
    stop_clustered_primary,
    stop_unused_nodes,
    withdraw_to_primary,
)
from symphony_doctor.changes.nodes.files import put_back
from symphony_doctor.changes.session.session import ClusterChanged
from symphony_doctor.common.errors import DoctorError, UsageError
from symphony_doctor.legacy.joins import restore_sealed_streams
from symphony_doctor.model.command import with_doctor_commands
from symphony_doctor.workflows.join.dialogue import (
    MAX_LOSSES_SHOWN,
    confirm_losses,
    print_paragraph,
    require_no_losses,
)

_REPLACEMENT_RECORD_VERSION = 3
"""From this version of the join record on, a replacement can be irreversible in the phase ``CONFIGURED``."""


async def confirm_and_undo(context: JoinContext) -> None:
    """Plan, confirm and run an undo. All files are restored, and the primary keeps the data written since the join."""
    record = context.record
    is_config_only = record.phase is Phase.CONFIGURED_ONLY
    losses = []
    if not is_config_only:
        losses = await _prepare_undo(context)
    context.notify("\n".join(loss_lines(losses)))
    # in the `REVERSIBLE` phases, no stream is on another node, so none must be moved back
    if record.phase in REVERSIBLE:
        question = f"Restore the old configuration of {len(context.nodes)} nodes?"
    else:
        question = (
            f"Move all streams to {context.primary.name}, stop the other nodes, and restore the old configuration?"
        )
        record.confirmed = ()  # the confirmations of the join do not cover the losses of this move
        if warning := await orphan_warning(context.nodes):
            print_paragraph(context, warning)
    confirm_losses(losses, context)

    async def verify_plan() -> None:
        """Plan again, and raise ``ClusterChanged`` for a loss that was not confirmed."""
        if is_config_only:
            return
        for loss in await _prepare_undo(context):
            if loss.key not in record.confirmed:
                raise ClusterChanged(loss.text)

    async with context.change(question, verify_plan):
        await _apply_undo(context, is_config_only=is_config_only)
    require_no_losses(context, "undo")


async def undo_after_failure(context: JoinContext) -> str:
    """Undo a failed join if the primary was standalone and still has all data. Return a sentence on the outcome.

    In any other case, or if the undo fails too, the sentence tells the user how to continue the join.
    """
    record = context.record
    # the join has extended a cluster (``grows``), or has given new nodes the names of lost members (``inherits``)
    was_cluster_before = record.grows or record.inherits
    if was_cluster_before:
        return resume_advice(record)
    try:
        # true if the other nodes have no data that the primary lacks; they are stopped then
        if await stop_unused_nodes(context):
            context.notify("The join failed. Restoring the old configuration")
            await _restore_files(context, restarts=True)
            losses = "".join(f". {loss}" for loss in record.lost[:MAX_LOSSES_SHOWN])
            return f"The join was undone, and {context.primary.name} runs as before{losses}"
    except DoctorError as error:
        context.notify(f"Cannot restore the old configuration: {error}")
    return resume_advice(record)


def is_irreversible(record: JoinRecord) -> bool:
    """Tell whether a join can no longer be undone.

    The join of a standalone primary can always be undone. A join to an existing cluster cannot, once new nodes may have
    streams: outside the ``REVERSIBLE`` phases. A replacement of lost nodes becomes final earlier: when a new node
    starts, or as soon as one could start if it gets a lost node's name and the primary's data.
    """
    is_configured_replacement = bool(record.replaced) and record.phase is Phase.CONFIGURED
    if is_configured_replacement and record.version >= _REPLACEMENT_RECORD_VERSION:
        # a cluster that has lost a peer depends on a new node from that node's first start
        return _has_configured_new_node(record) if record.inherits else not record.is_unstarted
    was_cluster_before = record.grows or record.inherits
    return was_cluster_before and record.phase not in REVERSIBLE


def _has_configured_new_node(record: JoinRecord) -> bool:
    """Tell whether a join has replaced the nats.config of a new node, which can start from then on.

    The record lists a backup for each changed file, with the index of its node. Index 0 is the primary.
    """
    changed_paths = [backup.path for backup in record.kept if backup.node != 0]
    return any(path.endswith(f"/{NATS}") for path in changed_paths)


def why_irreversible(record: JoinRecord, primary: str) -> str:
    """Return why a join can no longer be undone, and the next step."""
    had_lost_quorum = record.inherits
    if had_lost_quorum:
        return (
            f"cannot undo this join: without the new nodes, {primary} has no quorum, and the lost nodes cannot return. "
            "Run join again if it is not complete"
        )
    if record.replaced:
        advice = "" if record.phase is Phase.COMPLETE else ". Run the same command without --undo to complete it"
        return f"cannot undo this join: the cluster has started to use the new nodes in place of the lost ones{advice}"
    return f"cannot undo this join: the new nodes have data of the cluster. {with_doctor_commands(REMOVAL)}"


def resume_advice(record: JoinRecord) -> str:
    """Return how to continue an unfinished join, and how to undo it if that is still possible."""
    undo = "" if is_irreversible(record) else ", or with --undo to restore the old configuration"
    return f"The join is not complete. Run the same command again to continue{undo}"


async def _prepare_undo(context: JoinContext) -> list[NamedLoss]:
    """Verify that the undo of a join can run, and return the data that it would lose.

    Raises ``UsageError`` if it lacks the credentials that it needs, or ``InputError``.
    """
    record = context.record
    if record.is_unstarted:
        # according to its record, this join was to replace members and has started no new node; verify that
        await _require_unstarted(context)
        return []
    if context.session.request.credentials is None and await _needs_system_account(context):
        raise UsageError("--creds FILE is missing. This undo needs system-account credentials")
    await _examine_nodes_for_undo(context, record)
    if not _can_undo_lose_data(record):
        return []
    return await losses_of_undo(context)


async def _examine_nodes_for_undo(context: JoinContext, record: JoinRecord) -> None:
    """Read the nodes whose data an undo affects. This also updates the list of mirrors that need no backup.

    Once a join is past its ``REVERSIBLE`` phases, any node can have streams, which must move back to the node with
    which the join began. Only that move needs a tested NATS version. Any other undo just restores files, and must work
    even after the join has refused an untested version. If such a join has extended a cluster, its members are read.
    """
    must_move_streams_back = record.phase not in REVERSIBLE
    has_extended_cluster = record.grows
    if must_move_streams_back:
        await _observe_nodes_with_data(context, context.nodes)
        await require_tested(context.nodes, context.session.request)
    elif has_extended_cluster:
        await _observe_nodes_with_data(context, [node for node in context.nodes if node.is_member])


def _can_undo_lose_data(record: JoinRecord) -> bool:
    """Tell whether an undo still has to make the node with which the join began standalone, which can lose data.

    It does not if there was a cluster before: the join has extended it (``grows``), or the new nodes have taken the
    names of members that were down (``inherits``). Nor does it if only the configuration files are left to restore.
    """
    was_cluster_before = record.grows or record.inherits
    only_files_remain = record.phase is Phase.WITHDRAWN
    return not (was_cluster_before or only_files_remain)


async def _observe_nodes_with_data(context: JoinContext, nodes: Sequence[PlannedNode]) -> None:
    """Point the session at some nodes, and record their mirrors in memory that the origins refill after a restart."""
    session = context.session
    session.read_from(request_for(session.request, nodes))
    cluster = await session.observe()
    context.record.refilled = refillable_mirrors(cluster)


async def _needs_system_account(context: JoinContext) -> bool:
    """Tell whether an undo must log in: to change a cluster, to restore streams in memory, or to remove keys."""
    record = context.record
    # in the REVERSIBLE phases, no other node has a stream that must move back
    must_move_streams_back = record.phase not in REVERSIBLE
    has_written_meta_group = record.phase is Phase.PREPARED
    extends_existing_cluster = record.grows
    has_cluster = must_move_streams_back or extends_existing_cluster or has_written_meta_group
    # `is_held`: the join has frozen streams in memory, or has not restored them yet
    if has_cluster or record.is_held:
        return True
    return await has_leftover_keys(context)


async def has_leftover_keys(context: JoinContext) -> bool:
    """Tell whether the join record or the journal lists temporary signing keys that are still to be removed."""
    if context.record.keys:
        return True
    return bool(await context.unremoved_keys())


async def _require_unstarted(context: JoinContext) -> None:
    """Raise ``UsageError`` if a new node has run with its new files, as after a reboot. It is a peer then."""
    for index, node in enumerate(context.nodes):
        has_new_config = not node.is_member and context.record.is_noted(index, node.shell.path(NATS))
        if has_new_config and await node.shell.exists(f"{node.after.store}/jetstream"):
            raise UsageError(why_irreversible(context.record, context.primary.name))


async def _apply_undo(context: JoinContext, *, is_config_only: bool) -> None:
    """Take the nodes that a join has added out of the cluster, and then restore the former files of all nodes.

    With ``is_config_only``, the join has only written files, so no node is stopped or started. Otherwise the primary,
    the node with which the join began, restarts with its old files, unless it was in a cluster before the join.
    """
    record = context.record
    if record.phase is Phase.COMPLETE:
        # the finished join has already reported its losses, so the undo reports only its own
        record.lost.clear()
    if record.is_unstarted:
        # This join was to replace members, and has not started a new node yet. So no new node is a peer or has data to
        # move, and stopping them is enough.
        new_nodes = [node for node in context.others if not node.is_member]
        await context.stop([] if is_config_only else new_nodes)
    elif not is_config_only:
        await _remove_new_nodes(context)
    # ``grows``: the primary was in a cluster before the join, and keeps running in it
    restarts_primary = not is_config_only and not record.grows
    await _restore_files(context, restarts=restarts_primary)


async def _remove_new_nodes(context: JoinContext) -> None:
    """Stop the nodes that the join has added. In a new cluster, first move their data to the primary if needed."""
    if context.record.grows:
        # the join extended a cluster, so the new nodes must leave its meta group too
        await remove_added_nodes(context)
        return
    are_stopped = await stop_unused_nodes(context)
    if not are_stopped:
        # the other nodes may have data: complete the cluster, so that the streams can move to the primary
        join = Join(context)
        await join.set_up()
        await join.start()
        await withdraw_to_primary(context)


async def _restore_files(context: JoinContext, *, restarts: bool) -> None:
    """Restore all files from their backups, the last change first.

    With ``restarts``, the primary (the node with which the join began) is stopped first, and started with its old files
    afterwards. The other nodes must be stopped already. If the primary's old configuration has a cluster block, warn
    against starting them.
    """
    primary = context.primary.shell
    record = context.record
    if restarts:
        await stop_clustered_primary(context)
        await restore_sealed_streams(context)  # only for a join that an earlier release began
        # from here on the files of a cluster are incomplete, so only an undo may continue
        context.complete(Phase.WITHDRAWN)
    # ``record.kept`` lists the replaced paths, and ``backup.kept`` is where the old content of one was saved
    for backup in reversed(record.kept):
        shell = context.nodes[backup.node].shell
        await put_back(shell, backup.path, backup.kept, is_new=backup.is_new)
        context.notify(f"{shell.name}: {backup.path}")
    # the old configuration decides about the warning at the end
    (restored_files,) = await read_nodes((primary,), {})
    if restarts:
        await context.start((context.primary,))
        if context.session.request.credentials is not None:
            # restore the streams in memory, compare all streams, and remove temporary signing keys
            await finish_undo_on_primary(context)
    record.kept.clear()
    context.complete(Phase.COMPLETE)

    if not restarts:
        context.notify("The old configuration is restored.")
        return
    context.notify(f"The old configuration is restored. Only {primary.name} was started.")
    if restored_files.config is not None and restored_files.config.cluster is not None:
        print_paragraph(
            context,
            f"WARNING: do not start the other nodes. The old configuration of {primary.name} has a cluster block, "
            "and a cluster deletes streams that it does not know.",
        )
