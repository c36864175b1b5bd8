"""The course of a join: plan it, confirm it and run it, or continue an interrupted one."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from enum import Enum, auto
from functools import partial
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.dialogue import APPLY
from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.changes.repair_access import system_user
from symphony_doctor.changes.session import Change, ChangeSession, Declined, Outdated
from symphony_doctor.changes.system_access import lacks_system_account
from symphony_doctor.derivation.node_files import NATS, plan_nodes, read_nodes
from symphony_doctor.errors import DoctorError, InputError, UsageError
from symphony_doctor.join.context import JoinContext, JoinFailed, find_endpoint, request_for, require_tested
from symphony_doctor.join.fence import fenced
from symphony_doctor.join.memory import NamedLoss, refilled
from symphony_doctor.join.plan import JoinPlan, on_disk, plan_join
from symphony_doctor.join.record import REVERSIBLE, VERSION, JoinRecord, Phase, RecordFile
from symphony_doctor.join.replacement import Replacement
from symphony_doctor.join.steps import Join
from symphony_doctor.join.text import file_lines, loss_lines, machine_lines, plan_lines, wrapped
from symphony_doctor.join.undo import (
    REMOVAL,
    leave,
    losses_of_undo,
    release,
    stop_clustered_primary,
    stop_unused_nodes,
    withdraw,
)
from symphony_doctor.model.action import RepairFailed, RepairUncertain
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import confirmation, doctor_command, shell_line, with_doctor_commands
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.words import first_few, join_names
from symphony_doctor.safety.gate import OUTAGE, Gate
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.workflows.access_step import (
    keys_lines,
    needing_keys,
    offer,
    propose_keys,
)
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.join.checks import check_plan, check_stops
from symphony_doctor.workflows.join.restore import (
    restore_lines,
    restore_streams,
    result_lines,
    saved_directories,
    with_backups,
)
from symphony_doctor.workflows.join.survey import start_with_key, system_user_of

_HEALTH_WAIT_SECONDS = 60.0
MAX_LOSSES_SHOWN = 20
_REPLACEMENT_RECORD_VERSION = 3
"""From this version of the join record on, a replacement can be irreversible in the phase ``CONFIGURED``."""


class Mode(Enum):
    """How far a join goes."""

    JOIN = auto()
    DRY_RUN = auto()
    CONFIG_ONLY = auto()
    UNDO = auto()


class JoinRequest(Struct, frozen=True):
    """The nodes, the primary first, with the hosts of ``--address`` and the names of ``--replace``."""

    shells: tuple[NodeShell, ...]
    addresses: Mapping[str, str]
    replaced: tuple[str, ...] = ()
    mode: Mode = Mode.JOIN
    backups: tuple[Path, ...] = ()
    """the directories to search for the streams that only replaced nodes had"""

    @property
    def places(self) -> tuple[str, ...]:
        """Return the directories of the nodes."""
        return tuple(shell.place.identity for shell in self.shells)


async def join(request: JoinRequest, session: ChangeSession) -> int:
    """Begin, continue or undo a join, and return the exit status. Raises ``DoctorError`` for a refusal or a failure."""
    file = RecordFile(session.journal.directory, request.places[0])
    record = file.load()
    if request.mode is Mode.UNDO:
        return await _undo(request, record, file, session)
    if record is not None:
        if _is_interrupted(record):
            return await _resume(request, record, file, session)
        if _repeats_completed_join(record, request) and await _are_up(request, session):
            request = replace(request, replaced=())  # these nodes are replaced already
    return await _begin(request, record, file, session)


async def join_for_fix(change: Change, shells: Sequence[NodeShell]) -> str:
    """Make a cluster of nodes that keeps the data of the first one, as a confirmed step of `fix`."""
    fix_session = change.session
    primary, *others = shells
    # the identities differ, and the cluster gets that of the first node
    primary_nodes = tuple(node for node in fix_session.cluster.nodes if node.name == primary.name)
    primary_only = replace(fix_session.cluster, nodes=primary_nodes)
    credentials = fix_session.request.credentials
    if credentials is None and not fix_session.options.system_key:
        credentials = await system_user(fix_session.access, primary_only)
    session = _join_session_within_fix(fix_session, credentials)
    # the confirmed plan of `fix` has named these nodes
    named_shells = tuple(replace(shell, place=replace(shell.place, is_presumed=False)) for shell in shells)
    restarts_for_key = credentials is None and _should_restart_for_key(primary_only, fix_session)
    is_primary_up = any(node.is_up for node in primary_nodes)
    try:
        if restarts_for_key or not is_primary_up:
            # the primary starts alone: without a quorum it deletes nothing
            stopping = [*others, primary] if restarts_for_key else others
            await change.stop(stopping, OUTAGE)
            if credentials is None:
                await start_with_key(primary, session)
            else:
                await change.start(primary)
        if credentials is None:
            credentials = await system_user_of(primary, session)
            session.request = replace(session.request, credentials=credentials)
        status = await join(JoinRequest(named_shells, addresses={}), session)
    except Declined:
        status = 1
    except DoctorError as error:
        raise RepairFailed(str(error)) from None
    if status:
        raise RepairUncertain("see the output of the join above for the remaining steps")
    return f"{', '.join(shell.name for shell in shells)} are now one cluster"


def _join_session_within_fix(fix_session: ChangeSession, system_credentials: Credentials | None) -> ChangeSession:
    """Return a session with the access of `fix`. It asks nothing, runs no checks, and prints to standard error."""
    request = replace(fix_session.request, credentials=system_credentials, tls=fix_session.access.tls)
    session = fix_session.at(request)
    session.options = replace(fix_session.options, credentials=tuple(fix_session.access.given.values()))
    session.dialogue = replace(fix_session.dialogue, yes=True, out=fix_session.dialogue.err)
    session.checks = ()
    return session


def _should_restart_for_key(primary_only: Cluster, session: ChangeSession) -> bool:
    """Tell whether the primary lacks the key of the system account, and a restart for it would cost nothing."""
    is_clustered = any(isinstance(node.greeting, Seen) and node.greeting.value.cluster for node in primary_only.nodes)
    # a clustered server without a quorum serves nothing
    is_idle = is_clustered and not Gate(session.cluster).has_quorum
    return is_idle and lacks_system_account(primary_only, session.access)


def _is_interrupted(record: JoinRecord) -> bool:
    return record.phase not in {Phase.COMPLETE, Phase.CONFIGURED_ONLY}


def _repeats_completed_join(record: JoinRecord, request: JoinRequest) -> bool:
    """Tell whether the last join was the same, is complete, and was not undone."""
    is_same = record.places == request.places and record.replaced == request.replaced
    was_undone = not record.kept  # an undo clears the list of backups
    return is_same and record.phase is Phase.COMPLETE and not was_undone


async def _are_up(request: JoinRequest, session: ChangeSession) -> bool:
    """Tell whether all nodes respond. Otherwise, a machine with the same address may be lost again."""
    nodes = await read_nodes(request.shells, request.addresses)
    endpoints = await asyncio.gather(*(find_endpoint(node.client, session.request) for node in nodes))
    return not any(isinstance(endpoint, Missing) for endpoint in endpoints)


async def _begin(request: JoinRequest, last: JoinRecord | None, file: RecordFile, session: ChangeSession) -> int:
    """Plan a new join, and run as much of it as the mode allows. ``last`` is the record of the previous join."""
    mark = f"{time.strftime('%Y%m%d')}-{secrets.token_hex(2)}"
    is_offline = request.mode is Mode.CONFIG_ONLY and session.request.credentials is None
    replaced = () if is_offline else request.replaced
    plan = await plan_join(request.shells, request.addresses, session, replaced, mark)
    record = _new_record(request, plan, mark, last)
    propose_keys(session)
    if plan.held or plan.limited:
        # an earlier confirmation does not cover streams that are set aside or that get too few replicas
        session.is_confirmed = False
    context = JoinContext(plan.nodes, record, file, session)
    context.tell("\n".join((*plan_lines(plan, mark), *keys_lines(session, plan.accounts))))
    stops_nodes = plan.state is not None and request.mode is not Mode.CONFIG_ONLY and not plan.is_complete
    await check_plan(plan, session, stops=stops_nodes)
    if plan.replacement is not None and stops_nodes:
        await _prepare_replacement(request, plan.replacement, context)

    async def verify_plan() -> None:
        """Plan again, and record the newest state of the streams. Raises ``Outdated`` if the plan differs."""
        new_plan = await plan_join(request.shells, request.addresses, session, replaced, mark)
        if difference := plan.difference(new_plan):
            raise Outdated(difference)
        record.streams = new_plan.streams
        record.server_version = new_plan.state.version if new_plan.state else ""
        record.refilled = tuple(stream.key for stream in new_plan.streams if stream.refills)

    if request.mode is Mode.DRY_RUN:
        context.tell("\n".join((*file_lines(plan), "", "Nothing was changed.")))
        if stops_nodes and await _lacks_options(plan, context):
            return 1
        return 0
    if plan.is_complete:
        last_context = JoinContext(plan.nodes, last or record, file, session)
        await _finish_already_joined(last_context, removes_keys=last is not None and request.mode is Mode.JOIN)
        return 0
    if request.mode is Mode.CONFIG_ONLY:
        async with context.change("Write this configuration?", verify_plan), context.all_directories():
            await _write_config_only(context)
        return 0
    return await _confirm_and_join(plan, context, verify_plan, is_replacement=bool(replaced))


def _new_record(request: JoinRequest, plan: JoinPlan, mark: str, last: JoinRecord | None) -> JoinRecord:
    """Return the record of a planned join. It takes over the temporary keys that the ``last`` join has left."""
    return JoinRecord(
        mark=mark,
        places=request.places,
        phase=Phase.CONFIGURED_ONLY,
        grows=plan.grows,
        streams=plan.streams,
        members=tuple(node.name for node in plan.nodes if node.is_member),
        replaced=request.replaced,
        inherits=plan.inherits,
        keys=last.keys if last is not None else {},
        version=VERSION,
    )


async def _confirm_and_join(
    plan: JoinPlan, context: JoinContext, verify_plan: Callable[[], Awaitable[None]], *, is_replacement: bool
) -> int:
    """Get all confirmations, lock the nodes, check again that they may stop, and join them. Return the exit status."""
    if await _lacks_options(plan, context):
        raise Declined("Nothing was changed")
    confirm_losses(plan.losses, context)
    async with context.change(APPLY, verify_plan), context.all_directories():
        check_stops_again = partial(check_stops, plan.nodes, context.session, grows=plan.grows)
        if is_replacement:
            # a replacement does not wait for the logins to the accounts
            await check_stops_again()
        else:
            # the logins can take minutes, so the check comes after them
            await context.enter_accounts(check_stops_again)
        context.complete(Phase.RECORDED)
        return await _carry_out(context)


async def _prepare_replacement(request: JoinRequest, replacement: Replacement, context: JoinContext) -> None:
    """Record the replaced hosts and the backups of the lost streams, and print which streams will be restored."""
    record = context.record
    record.former_hosts = replacement.former_hosts
    record.is_unstarted = record.grows
    if replacement.lost_streams:
        directories = (*request.backups, *saved_directories(context.session))
        record.lost_streams = list(await with_backups(replacement.lost_streams, directories, context.session))
    context.tell("\n".join(restore_lines(record.lost_streams)))


async def _lacks_options(plan: JoinPlan, context: JoinContext) -> bool:
    """Tell whether a join lacks access or confirmations, and print the options that supply them.

    If a replacement cannot ask a person, print one command with all of them.
    """
    session = context.session
    options = session.options
    if plan.replacement is not None and not session.dialogue.can_ask:
        missing_options = []
        if plan.replacement.key_node and not options.system_key:
            missing_options.append("--system-key")
        if not options.temporary_keys and needing_keys(session, plan.accounts):
            missing_options.append("--temporary-keys")
        unconfirmed_names = dict.fromkeys(loss.name for loss in plan.losses if loss.name not in options.confirmed)
        if unconfirmed_names:
            context.tell(confirmation_advice(unconfirmed_names))
            missing_options.extend(f"--yes-destructive={name}" for name in unconfirmed_names)
        if missing_options:
            context.tell(offer(session, missing_options, without="--dry-run", purpose="apply this plan"))
            return True
    if session.request.credentials is None:
        return False
    return await _is_blocked(context)


async def _resume(request: JoinRequest, record: JoinRecord, file: RecordFile, session: ChangeSession) -> int:
    """Continue an interrupted join, whose plan was confirmed."""
    _require_resumable(request, record)
    options_before = session.options
    context = await _recorded_context(request, record, file, session)
    context.confirmed = session.options.confirmed
    context.tell(f"Continuing the join at: {record.phase}")

    # only temporary keys, which `_recorded_context` may have added to the options, need a new confirmation
    has_proposed_keys = session.options is not options_before
    question = "Continue?" if has_proposed_keys else ""
    async with context.change(question, partial(_verify_resumed_join, context)), context.all_directories():
        return await _carry_out(context)


def _require_resumable(request: JoinRequest, record: JoinRecord) -> None:
    """Raise ``UsageError`` unless the request can continue the interrupted join in the record."""
    has_other_nodes = record.places != request.places
    if has_other_nodes and record.replaced:
        options = (f"--replace={name}" for name in record.replaced)
        command = shell_line("symphony-doctor", "join", *record.places, *options, "--system-key", "--temporary-keys")
        raise UsageError(f"an earlier join is not complete ({record.phase}). To continue it, run:\n  {command}")
    if has_other_nodes:
        raise UsageError(
            f"an earlier join is not complete ({record.phase}): {' '.join(record.places)}. To continue, run it with "
            "the same nodes in the same order"
        )
    if record.phase is Phase.WITHDRAWN:
        raise UsageError("an undo of the last join is not complete. Run it again with --undo")
    if request.mode is not Mode.JOIN:
        raise UsageError(f"a join of these nodes is not complete ({record.phase}). Run it again to continue it")


async def _verify_resumed_join(context: JoinContext) -> None:
    """Check the NATS versions and the stops again, if the steps that need them are ahead. Raises ``InputError``."""
    record = context.record
    session = context.session
    if not record.grows and Join(context).is_before_start:
        record.server_version = await require_tested(context.nodes, session.request, record.server_version)
        if not record.server_version:
            raise InputError(
                f"the NATS version of {context.primary.name} is unknown, because it is down. Nothing was changed. "
                "Run this command with --undo, which starts it, and then join again"
            )
    if record.phase is Phase.RECORDED:
        # files can have changed since the plan, and the nodes may still run
        await check_stops(context.nodes, session, grows=record.grows)


async def _recorded_context(
    request: JoinRequest, record: JoinRecord, file: RecordFile, session: ChangeSession
) -> JoinContext:
    """Rebuild the context of a recorded join from the nodes' files. Propose temporary keys if a person can agree."""
    if session.dialogue.can_ask and not session.options.temporary_keys:
        propose_keys(session)
        session.dialogue.tell("Accounts without credentials get a temporary signing key, which is removed again.")
        session.dialogue.tell("That drops the open replies of services that they export.")
    files = await read_nodes(request.shells, request.addresses)
    if record.inherits:
        # the new nodes take the names of the lost ones, so a new route password keeps the lost machines out
        nodes = fenced(plan_nodes(files, inherited=record.replaced), record.mark)
    else:
        nodes = plan_nodes(files, members=frozenset(record.members), former=frozenset(record.replaced))
    return JoinContext(nodes, record, file, session)


async def _finish_already_joined(context: JoinContext, *, removes_keys: bool) -> None:
    """Report that nothing is left to join, and remove the keys that the last join has left."""
    done = "These nodes are one cluster already, and all streams have their replicas."
    if not removes_keys or not await has_leftover_keys(context):
        context.tell(f"{done} Nothing was changed.")
        return
    context.tell(f"{done} Removing the temporary signing keys of the last join.")
    async with context.change(question=""), context.system() as system:
        context.save()
        await context.remove_keys(system, len(context.nodes))


async def has_leftover_keys(context: JoinContext) -> bool:
    """Tell whether the join record or the journal lists temporary signing keys that are still to be removed."""
    if context.record.keys:
        return True
    return bool(await context.left_keys())


def print_paragraph(context: JoinContext, paragraph: str) -> None:
    """Print a text in wrapped lines."""
    context.tell("\n".join(wrapped(paragraph)))


def confirm_losses(losses: Sequence[NamedLoss], context: JoinContext) -> None:
    """Ask once for each name whose loss no option confirms, and record the affected streams. Raises ``Declined``."""
    session = context.session
    texts_by_name = by_key((loss.name, loss.text) for loss in losses if loss.name not in session.options.confirmed)
    declined_names = []
    for name, texts in texts_by_name.items():
        if not session.dialogue.agrees_to_loss(". ".join(texts), name):
            declined_names.append(name)
    if declined_names:
        context.tell(confirmation_advice(declined_names))
        raise Declined("Nothing was changed")
    stream_keys = dict.fromkeys(loss.key for loss in losses if loss.account)
    context.record.confirmed += tuple(stream_keys)


def confirmation_advice(names: Iterable[str]) -> str:
    """Return the sentence with the options that confirm the losses of some names."""
    options = " ".join(confirmation(name) for name in names)
    return f"To confirm the loss, use {options}"


async def _is_blocked(context: JoinContext) -> bool:
    """Tell whether the doctor cannot log in to some accounts with streams. If so, print them with advice."""
    async with context.system() as system:
        blocked = await context.blocked_accounts(system, context.record.streams)
    if not blocked:
        return False
    account, why = next(iter(blocked.items()))
    print_paragraph(
        context,
        f"No credentials for {len(blocked)} accounts with streams: {first_few(blocked, 3)}. For {account}, {why}.",
    )
    would_keys_help = not context.session.options.temporary_keys and needing_keys(context.session, blocked)
    if would_keys_help:
        context.tell(offer(context.session, ["--temporary-keys"]))
    else:
        context.tell("Use --repair-creds FILE for each.")
    return True


async def _carry_out(context: JoinContext) -> int:
    """Run the remaining steps of a confirmed join, and return the exit status. Raises ``JoinFailed``."""
    steps = Join(context)
    try:
        await steps.connect()
        await restore_streams(context)
        await steps.run()
    except DoctorError as error:
        outcome = await undo_after_failure(context)
        raise JoinFailed(f"{error}. {outcome}") from None
    except asyncio.CancelledError:
        context.tell(resume_advice(context.record))
        raise
    return await report_result(context, steps)


async def report_result(context: JoinContext, steps: Join) -> int:
    """Print the result of a join and the cluster's health. Return the exit status; raise ``JoinFailed`` for losses."""
    record = context.record
    context.tell("\n")
    under_replicated = steps.replication.limited
    for reason, names in under_replicated.items():
        print_paragraph(context, f"Too few replicas for {first_few(names, 3)}: {reason}.")
    require_no_losses(context, "join")
    for paragraph in _summary_paragraphs(context, steps.replication.compared):
        print_paragraph(context, paragraph)
    if record.replaced:
        context.tell("\n".join(machine_lines(context.nodes, record)))

    # waiting does not bring the replicas that the join has omitted
    wait_seconds = 0 if under_replicated else _HEALTH_WAIT_SECONDS
    errors = await _report_remaining_errors(context, wait_seconds)
    if steps.outdated:
        print_paragraph(context, f"The new routes of {join_names(steps.outdated)} take effect with the next restart.")
    context.tell("\n".join(result_lines(record.lost_streams)))

    are_streams_restored = all(stream.is_restored for stream in record.lost_streams)
    if errors or under_replicated or not are_streams_restored:
        return 1
    if not steps.outdated:
        context.tell("Healthy.")
    return 0


async def _report_remaining_errors(context: JoinContext, seconds: float) -> list[ReportedFinding]:
    """Wait up to ``seconds`` until no check finds an error. Print and return the errors that remain."""
    all_checks = load_checks(()).checks
    await context.session.wait_for(lambda report: not _errors(report), seconds, all_checks)
    errors = _errors(context.session.report)
    for error in errors:
        context.tell(f"{error.severity.name} {error.code} {error.finding.title}")
    if errors:
        context.tell(f"{doctor_command('run')} explains each finding.")
    return errors


def _errors(report: Report) -> list[ReportedFinding]:
    return [finding for finding in report.findings if finding.severity >= Severity.ERROR]


def resume_advice(record: JoinRecord) -> str:
    """Return how to continue an unfinished join, and how to undo it if that is still possible."""
    undo = "" if is_irreversible(record) else ", or with --undo to restore the old configuration"
    return f"The join is not complete. Run the same command again to continue{undo}"


def is_irreversible(record: JoinRecord) -> bool:
    """Tell whether a join can no longer be undone."""
    is_configured_replacement = bool(record.replaced) and record.phase is Phase.CONFIGURED
    if is_configured_replacement and record.version >= _REPLACEMENT_RECORD_VERSION:
        # a cluster that has lost a peer depends on a new node from that node's first start
        if not record.inherits:
            return not record.is_unstarted
        # a new node can start once it has its nats.config; index 0 is the primary
        changed_paths = [backup.path for backup in record.kept if backup.node != 0]
        return any(path.endswith(f"/{NATS}") for path in changed_paths)
    was_cluster_before = record.grows or record.inherits
    return was_cluster_before and record.phase not in REVERSIBLE


async def undo_after_failure(context: JoinContext) -> str:
    """Undo a failed join if the primary was standalone and still has all data. Return a sentence on the outcome."""
    record = context.record
    was_cluster_before = record.grows or record.inherits
    if was_cluster_before:
        return resume_advice(record)
    try:
        if await stop_unused_nodes(context):
            context.tell("The join failed. Restoring the old configuration")
            await _restore_files(context, restarts=True)
            losses = "".join(f". {loss}" for loss in record.lost[:MAX_LOSSES_SHOWN])
            return f"The join was undone, and {context.primary.name} runs as before{losses}"
    except DoctorError as error:
        context.tell(f"Cannot restore the old configuration: {error}")
    return resume_advice(record)


def require_no_losses(context: JoinContext, operation: str) -> None:
    """Print the recorded losses and raise ``JoinFailed``, if there are any. ``operation`` is "join" or "undo"."""
    record = context.record
    if record.lost:
        for line in record.lost[:MAX_LOSSES_SHOWN]:
            context.tell(f"  {line}")
        saved = f" A copy of the storage from before the join is in {record.saved}" if record.saved else ""
        raise JoinFailed(f"{len(record.lost)} streams or consumers differ from before the {operation}.{saved}")


def _summary_paragraphs(context: JoinContext, compared: Collection[tuple[str, str]]) -> Iterable[str]:
    """Yield the summary of a join: the ``compared`` streams, the confirmed losses, and the copy of the storage."""
    record = context.record
    streams = [stream for stream in record.streams if stream.key in compared and stream.key not in record.confirmed]
    message_count = sum(stream.messages for stream in streams)
    consumer_count = 0
    for stream in streams:
        consumer_count += sum(1 for consumer in stream.consumers if consumer.is_durable)
    node_names = ", ".join(node.name for node in context.nodes)
    yield (
        f"{node_names} are now one cluster of {len(context.nodes)} nodes. "
        f"All replicas of {len(streams)} streams were compared. "
        f"They had {message_count:,} messages and {consumer_count} consumers before."
    )

    reported_separately = {stream.key for stream in record.lost_streams}
    confirmed_losses = [key for key in record.confirmed if key not in reported_separately]
    if confirmed_losses:
        names = ", ".join(f"{name} (account {account})" for account, name in confirmed_losses)
        yield f"As confirmed, these streams lost messages or positions: {names}"
    if record.saved:
        yield f"A copy of the old storage stays on {context.primary.name} until you remove it: {record.saved}"


async def _write_config_only(context: JoinContext) -> None:
    """Write the new files without any stop or start. Warn if a start would delete the primary's streams."""
    context.save()
    await Join(context).write_files()
    context.tell("\n")
    if not context.record.grows and await on_disk(context.primary):
        print_paragraph(
            context,
            f"WARNING: do not start or restart these nodes yet. {context.primary.name} has streams, "
            "and a cluster deletes streams that it does not know. "
            "Run the same command without --config-only to keep them.",
        )
    else:
        context.tell("The configuration is written. Start the new nodes one at a time.")


async def _undo(request: JoinRequest, record: JoinRecord | None, file: RecordFile, session: ChangeSession) -> int:
    """Undo the recorded join, and return the exit status. Raises ``UsageError`` if the request cannot undo it."""
    if record is None or not _has_anything_to_undo(record):
        raise UsageError("nothing to undo: no join of this primary is recorded")
    if record.places != request.places:
        raise UsageError(f"the last join had other nodes: {' '.join(record.places)}")
    if is_irreversible(record):
        primary = request.shells[0]
        raise UsageError(why_irreversible(record, primary.name))
    context = await _recorded_context(request, record, file, session)
    await confirm_and_undo(context)
    return 0


def _has_anything_to_undo(record: JoinRecord) -> bool:
    has_backups = bool(record.kept)
    return has_backups or _is_interrupted(record)


async def confirm_and_undo(context: JoinContext) -> None:
    """Plan, confirm and run an undo. All files are restored, and the primary keeps the data written since the join."""
    record = context.record
    is_config_only = record.phase is Phase.CONFIGURED_ONLY
    losses = []
    if not is_config_only:
        losses = await _plan_undo(context)
    context.tell("\n".join(loss_lines(losses)))
    if record.phase in REVERSIBLE:
        question = f"Restore the old configuration of {len(context.nodes)} nodes?"
    else:
        question = (
            f"Move all streams to {context.primary.name}, stop the other nodes, and restore the old configuration?"
        )
        record.confirmed = ()  # the confirmations of the join do not cover the losses of this move
    confirm_losses(losses, context)

    async def verify_plan() -> None:
        """Plan again, and raise ``Outdated`` for a loss that was not confirmed."""
        if is_config_only:
            return
        for loss in await _plan_undo(context):
            if loss.key not in record.confirmed:
                raise Outdated(loss.text)

    async with context.change(question, verify_plan):
        await _apply_undo(context, is_config_only=is_config_only)
    require_no_losses(context, "undo")


async def _apply_undo(context: JoinContext, *, is_config_only: bool) -> None:
    """Take the new nodes out of service, unless the join only wrote files. Then restore all files."""
    record = context.record
    if record.phase is Phase.COMPLETE:
        record.lost.clear()  # the join has reported its losses
    if record.is_unstarted:
        new_nodes = [node for node in context.others if not node.is_member]
        await context.stop([] if is_config_only else new_nodes)
    elif not is_config_only:
        await _remove_new_nodes(context)
    restarts_primary = not is_config_only and not record.grows
    await _restore_files(context, restarts=restarts_primary)


async def _remove_new_nodes(context: JoinContext) -> None:
    """Stop the nodes that the join has added. In a new cluster, first move their data to the primary if needed."""
    if context.record.grows:
        await release(context)
        return
    are_stopped = await stop_unused_nodes(context)
    if not are_stopped:
        await Join(context).connect()
        await withdraw(context)


async def _plan_undo(context: JoinContext) -> list[NamedLoss]:
    """Examine the nodes that an undo relies on, and return its losses. Raises ``UsageError`` or ``InputError``."""
    session = context.session
    record = context.record
    if record.is_unstarted:
        await _require_unstarted(context)
        return []
    moves_streams = record.phase not in REVERSIBLE
    if session.request.credentials is None and await _needs_system_account(context):
        raise UsageError("--creds FILE is missing. This undo needs system-account credentials")
    if moves_streams or record.grows:
        nodes_with_data = [node for node in context.nodes if moves_streams or node.is_member]
        session.request = request_for(session.request, nodes_with_data)
        cluster = await session.observe()
        record.refilled = refilled(cluster)
    if moves_streams:
        # any other undo only restores the server's own files, and must work after an untested version was refused
        await require_tested(context.nodes, session.request)
    was_cluster_before = record.grows or record.inherits
    if was_cluster_before or record.phase is Phase.WITHDRAWN:
        return []
    return await losses_of_undo(context)


async def _needs_system_account(context: JoinContext) -> bool:
    """Tell whether an undo must log in: to change a cluster, to restore streams in memory, or to remove keys."""
    record = context.record
    has_cluster = record.phase not in REVERSIBLE or record.grows or record.phase is Phase.PREPARED
    if has_cluster or record.is_held:
        return True
    return await has_leftover_keys(context)


async def _require_unstarted(context: JoinContext) -> None:
    """Raise ``UsageError`` if a new node has run with its new files, as after a reboot. It is a peer then."""
    for index, node in enumerate(context.nodes):
        has_new_config = not node.is_member and context.record.is_noted(index, node.shell.path(NATS))
        if has_new_config and await node.shell.exists(f"{node.after.store}/jetstream"):
            raise UsageError(why_irreversible(context.record, context.primary.name))


async def _restore_files(context: JoinContext, *, restarts: bool) -> None:
    """Restore all files from their backups, the last change first.

    With ``restarts``, the other nodes must be stopped already, and the primary runs as before afterwards.
    """
    primary = context.primary.shell
    record = context.record
    if restarts:
        await stop_clustered_primary(context)
        if record.phase is Phase.WITHDRAWN:
            # the current streams have moved to the primary, and their old directories must not replace them
            record.kept[:] = [backup for backup in record.kept if not backup.is_sealed]
        # from here on the files of a cluster are incomplete, so only an undo may continue
        context.complete(Phase.WITHDRAWN)
    for backup in reversed(record.kept):
        shell = context.nodes[backup.node].shell
        await shell.put_back(backup.path, backup.kept, is_new=backup.is_new)
        context.tell(f"{shell.name}: {backup.path}")
    (restored_files,) = await read_nodes((primary,), {})
    if restarts:
        await context.start((context.primary,))
        if context.session.request.credentials is not None:
            await leave(context)
    record.kept.clear()
    context.complete(Phase.COMPLETE)

    if not restarts:
        context.tell("The old configuration is restored.")
        return
    context.tell(f"The old configuration is restored. Only {primary.name} was started.")
    if restored_files.config is not None and restored_files.config.cluster is not None:
        print_paragraph(
            context,
            f"WARNING: do not start the other nodes. The old configuration of {primary.name} has a cluster block, "
            "and a cluster deletes streams that it does not know.",
        )


def why_irreversible(record: JoinRecord, primary: str) -> str:
    """Return why a join can no longer be undone, and the next step."""
    if record.inherits:
        return (
            f"cannot undo this join: without the new nodes, {primary} has no quorum, and the lost nodes cannot return. "
            "Run join again if it is not complete"
        )
    if record.replaced:
        advice = "" if record.phase is Phase.COMPLETE else ". Run the same command without --undo to complete it"
        return f"cannot undo this join: the cluster has started to use the new nodes in place of the lost ones{advice}"
    return f"cannot undo this join: the new nodes have data of the cluster. {with_doctor_commands(REMOVAL)}"
