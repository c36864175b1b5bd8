"""The course of a join: plan it, confirm it and run it, or continue an interrupted one."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import Enum, auto
from functools import partial
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.derivation.node_files import plan_nodes, read_nodes
from symphony_doctor.changes.join.context import JoinContext, JoinFailed, find_endpoint, require_tested
from symphony_doctor.changes.join.copies import require_room_to_continue
from symphony_doctor.changes.join.directories import require_own_directories
from symphony_doctor.changes.join.fence import with_new_route_password
from symphony_doctor.changes.join.plan import JoinPlan, plan_join
from symphony_doctor.changes.join.record import VERSION, JoinRecord, Phase, RecordFile
from symphony_doctor.changes.join.replacement import Replacement
from symphony_doctor.changes.join.steps import Join
from symphony_doctor.changes.join.stored_streams import stored_streams
from symphony_doctor.changes.join.text import file_lines, plan_lines
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session.dialogue import APPLY
from symphony_doctor.changes.session.repair_access import system_user
from symphony_doctor.changes.session.runner.checklist import Checklist
from symphony_doctor.changes.session.runner.runner import PlanFailed, Runner
from symphony_doctor.changes.session.session import ChangeSession, ClusterChanged, ConfirmedChange, Declined
from symphony_doctor.changes.session.system_access import lacks_system_account
from symphony_doctor.common.errors import DoctorError, InputError, UsageError
from symphony_doctor.model.action import RepairFailed, RepairUncertain
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.words import first_few
from symphony_doctor.safety.gate import OUTAGE, Gate
from symphony_doctor.safety.node_store import awaits_cluster_start
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.workflows.access_step import (
    accounts_needing_keys,
    keys_lines,
    offer,
    propose_keys,
)
from symphony_doctor.workflows.begun_work import join_work
from symphony_doctor.workflows.join.checks import check_plan, check_stops
from symphony_doctor.workflows.join.dialogue import (
    confirm_losses,
    confirmation_advice,
    print_paragraph,
    report_result,
)
from symphony_doctor.workflows.join.restore import (
    restore_lines,
    saved_directories,
    with_backups,
)
from symphony_doctor.workflows.join.steps import JoinStep, join_steps
from symphony_doctor.workflows.join.survey import start_with_key, system_user_of
from symphony_doctor.workflows.join.undo import (
    confirm_and_undo,
    has_leftover_keys,
    is_irreversible,
    resume_advice,
    why_irreversible,
)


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


async def join_for_fix(change: ConfirmedChange, shells: Sequence[NodeShell]) -> str:
    """Join nodes to one cluster that keeps the data of the first one, the primary. This is a confirmed step of `fix`.

    The join needs a running primary and a user of its system account, so both are provided first.

    Return a sentence on the result. Raises ``RepairFailed`` after an error, and ``RepairUncertain`` if the join was
    declined or is not complete.
    """
    fix_session = change.session
    primary_only = _cluster_of_primary(fix_session.cluster, shells[0])
    credentials = await _available_system_credentials(fix_session, primary_only)
    session = _join_session_within_fix(fix_session, credentials)
    # A join refuses new nodes that --ssh has only found through a route (``is_presumed``). Here the operator has
    # confirmed a plan that names them
    named_shells = tuple(replace(shell, place=replace(shell.place, is_presumed=False)) for shell in shells)
    needs_user = credentials is None
    restarts_for_key = needs_user and _should_restart_for_key(primary_only, fix_session)
    try:
        if needs_user:
            await _start_primary_and_log_in(change, shells, primary_only, session, restarts_for_key=restarts_for_key)
        else:
            await _start_primary_if_down(change, shells, primary_only)
        status = await join(JoinRequest(named_shells, addresses={}), session)
    except Declined:
        status = 1
    except DoctorError as error:
        raise RepairFailed(str(error)) from None
    if status:
        raise RepairUncertain("see the output of the join above for the remaining steps")
    return f"{', '.join(shell.name for shell in shells)} are now one cluster"


def _cluster_of_primary(cluster: Cluster, primary: NodeShell) -> Cluster:
    """Return the cluster with the primary as its only node. The others can have different operators and accounts."""
    primary_nodes = tuple(node for node in cluster.nodes if node.name == primary.name)
    return replace(cluster, nodes=primary_nodes)


async def _available_system_credentials(fix_session: ChangeSession, primary_only: Cluster) -> Credentials | None:
    """Return the given user of the system account, or else one that is made from the primary's seeds.

    With ``--system-key`` and no given user, return ``None``: the user is then made once the primary runs.
    """
    credentials = fix_session.request.credentials
    if credentials is None and not fix_session.options.system_key:
        return await system_user(fix_session.access, primary_only)
    return credentials


async def _start_primary_if_down(change: ConfirmedChange, shells: Sequence[NodeShell], primary_only: Cluster) -> None:
    """If the primary, the first of the ``shells``, is down, stop the other nodes and start it alone."""
    primary, *others = shells
    is_primary_up = any(node.is_up for node in primary_only.nodes)
    if not is_primary_up:
        await _isolate_primary(change, primary, others, stops_primary=False)
        await change.start(primary, OUTAGE)


async def _start_primary_and_log_in(
    change: ConfirmedChange,
    shells: Sequence[NodeShell],
    primary_only: Cluster,
    session: ChangeSession,
    *,
    restarts_for_key: bool,
) -> None:
    """Make a user of the system account on the primary, the first of the ``shells``, and give it to ``session``.

    If the primary is down, stop the others, and start it alone with a signing key for that account. With
    ``restarts_for_key``, do that also if it is running, because it lacks the key.
    """
    primary, *others = shells
    is_primary_up = any(node.is_up for node in primary_only.nodes)
    if restarts_for_key or not is_primary_up:
        await _isolate_primary(change, primary, others, stops_primary=restarts_for_key)
        await start_with_key(primary, session)
    credentials = await system_user_of(primary, session)
    session.read_from(replace(session.request, credentials=credentials))


async def _isolate_primary(
    change: ConfirmedChange, primary: NodeShell, others: Sequence[NodeShell], *, stops_primary: bool
) -> None:
    """Stop the other nodes so that the primary can start alone. With ``stops_primary``, stop the primary last.

    Together with the others, the primary would have a quorum, and would delete its streams. Without a quorum it deletes
    nothing. For the same reason, the others stay stopped even if the join fails.
    """
    stopping = [*others, primary] if stops_primary else others
    await change.stop(stopping, OUTAGE)
    for shell in others:
        change.leave_stopped(shell)


def _join_session_within_fix(fix_session: ChangeSession, system_credentials: Credentials | None) -> ChangeSession:
    """Return a session with the access of `fix`. It asks nothing, runs no checks, and prints to standard error."""
    request = replace(fix_session.request, credentials=system_credentials, tls=fix_session.access.tls)
    options = replace(fix_session.options, credentials=tuple(fix_session.access.given.values()))
    dialogue = replace(fix_session.dialogue, yes=True, out=fix_session.dialogue.err)
    return fix_session.at(request, options=options, dialogue=dialogue, checks=())


def _should_restart_for_key(primary_only: Cluster, session: ChangeSession) -> bool:
    """Tell whether the primary lacks the key of the system account, and must get it while the others are stopped."""
    is_clustered = any(isinstance(node.greeting, Seen) and node.greeting.value.cluster for node in primary_only.nodes)
    # a clustered server without a quorum serves nothing
    is_idle = is_clustered and not Gate(session.cluster).has_quorum
    awaits_restart = any(awaits_cluster_start(node, session.cluster) for node in primary_only.nodes)
    return (is_idle or awaits_restart) and lacks_system_account(primary_only, session.access)


def _is_interrupted(record: JoinRecord) -> bool:
    return record.phase not in {Phase.COMPLETE, Phase.CONFIGURED_ONLY}


def _repeats_completed_join(record: JoinRecord, request: JoinRequest) -> bool:
    """Tell whether the last join was the same, is complete, and was not undone."""
    is_same = record.places == request.places and record.replaced == request.replaced
    was_undone = not record.kept  # an undo clears the list of backups
    return is_same and record.phase is Phase.COMPLETE and not was_undone


async def _are_up(request: JoinRequest, session: ChangeSession) -> bool:
    """Tell whether all nodes of a join respond.

    If not, a repeated ``--replace`` is a new replacement: the new machine may have been lost too.
    """
    nodes = await read_nodes(request.shells, request.addresses)
    endpoints = await asyncio.gather(*(find_endpoint(node.client, session.request) for node in nodes))
    return not any(isinstance(endpoint, Missing) for endpoint in endpoints)


async def _begin(request: JoinRequest, last: JoinRecord | None, file: RecordFile, session: ChangeSession) -> int:
    """Plan a new join, print and check the plan, and run as much of it as the mode allows. Return the exit status.

    A dry run ends after the plan. If the nodes are one cluster already, only the temporary signing keys of the
    ``last`` join, the previous one, are removed. ``--config-only`` only writes the files. Otherwise the join is
    confirmed and executed.
    """
    join_id = f"{time.strftime('%Y%m%d')}-{secrets.token_hex(2)}"
    replaced = _servers_to_replace(request, session)
    plan = await plan_join(request.shells, request.addresses, session, replaced, join_id)
    record = _new_record(request, plan, join_id, last)
    propose_keys(session)  # turns on --temporary-keys if a person will confirm the plan
    if _needs_own_confirmation(plan):
        session.ask_again()
    context = JoinContext(plan.nodes, record, file, session)
    context.notify("\n".join((*plan_lines(plan, join_id), *keys_lines(session, plan.accounts))))
    stops_nodes = _will_stop_nodes(plan, request.mode)
    await check_plan(plan, session, stops=stops_nodes)
    if plan.replacement is not None and stops_nodes:
        # for --replace, record the former hosts, and find backups of the streams that were lost with them
        await _prepare_replacement(request, plan.replacement, context)

    async def verify_plan() -> None:
        """Plan again, and record the newest state of the streams. Raises ``ClusterChanged`` if the plan differs."""
        new_plan = await plan_join(request.shells, request.addresses, session, replaced, join_id)
        if difference := plan.difference(new_plan):
            raise ClusterChanged(difference)
        _record_streams(record, new_plan)

    if request.mode is Mode.DRY_RUN:
        return await _finish_dry_run(plan, context, stops_nodes=stops_nodes)
    if plan.is_complete:
        await _finish_complete_plan(plan, context, last, request.mode)
        return 0
    if request.mode is Mode.CONFIG_ONLY:
        async with context.change("Write this configuration?", verify_plan), context.all_directories():
            await _write_config_only(context)
        return 0
    return await _confirm_and_join(plan, context, verify_plan, is_replacement=bool(replaced))


async def _finish_complete_plan(plan: JoinPlan, context: JoinContext, last: JoinRecord | None, mode: Mode) -> None:
    """Report that the nodes of a plan are one cluster already.

    If there is a record of a previous join (``last``), a real join also removes the temporary signing keys that it has
    left. That work uses the previous record instead of the new one in ``context``.
    """
    last_context = JoinContext(plan.nodes, last or context.record, context.file, context.session)
    await _finish_already_joined(last_context, removes_keys=last is not None and mode is Mode.JOIN)


def _servers_to_replace(request: JoinRequest, session: ChangeSession) -> Sequence[str]:
    """Return the servers of ``--replace``; none if ``--config-only`` runs without credentials, and so is offline."""
    is_offline = request.mode is Mode.CONFIG_ONLY and session.request.credentials is None
    return () if is_offline else request.replaced


def _needs_own_confirmation(plan: JoinPlan) -> bool:
    """Tell whether a join has effects that an earlier confirmation in the same session does not cover."""
    moves_streams_aside = bool(plan.held)
    leaves_too_few_replicas = bool(plan.limited)
    return moves_streams_aside or leaves_too_few_replicas


def _will_stop_nodes(plan: JoinPlan, mode: Mode) -> bool:
    """Tell whether executing a plan stops nodes. It does not if it only writes files, or if nothing is left to join."""
    is_planned_from_files_alone = plan.state is None
    return not (is_planned_from_files_alone or mode is Mode.CONFIG_ONLY or plan.is_complete)


def _record_streams(record: JoinRecord, plan: JoinPlan) -> None:
    """Put the streams and the server version that a plan has observed into the join record."""
    record.streams = plan.streams
    record.server_version = plan.state.version if plan.state else ""
    # the mirrors in memory that need no backup, because their origins refill them
    record.refilled = tuple(stream.key for stream in plan.streams if stream.refills)


async def _finish_dry_run(plan: JoinPlan, context: JoinContext, *, stops_nodes: bool) -> int:
    """Print the planned files. Return the exit status: 1 if a join that stops nodes lacks access or confirmations."""
    context.notify("\n".join((*file_lines(plan), "", "Nothing was changed.")))
    if stops_nodes and await _lacks_options(plan, context):
        return 1
    return 0


def _new_record(request: JoinRequest, plan: JoinPlan, join_id: str, last: JoinRecord | None) -> JoinRecord:
    """Return the record of a planned join, from which an interrupted join can be continued or undone.

    ``grows`` means that the primary is a member of a cluster already. ``inherits`` means that the new nodes get the
    names of the members that are down, and a copy of the primary's store. The record takes over the temporary
    signing keys that the ``last`` join has left, so that they can still be removed.
    """
    return JoinRecord(
        mark=join_id,
        places=request.places,
        # the first phase of every join; with --config-only, also the last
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
    """Get all confirmations, lock the nodes, check again that they may stop, and join them. Return the exit status.

    If the join lacks access to an account or a permit, print the options that supply it, and raise ``Declined``.
    ``verify_plan`` runs under the locks, and raises if the cluster has changed since the plan. ``is_replacement``
    means ``--replace``.
    """
    if await _lacks_options(plan, context):
        raise Declined("Nothing was changed")
    confirm_losses(plan.losses, context)
    async with context.change(APPLY, verify_plan), context.all_directories():
        check_stops_again = partial(check_stops, plan.nodes, context.session, grows=plan.grows)
        if is_replacement:
            # a replacement skips the test of the logins
            await check_stops_again()
        else:
            # test the login to each account; that can take minutes, so the stops are checked afterwards
            await context.enter_accounts(check_stops_again)
        # from here on, the record lets a later call continue an interrupted join
        context.complete(Phase.RECORDED)
        return await _execute(context)


async def _prepare_replacement(request: JoinRequest, replacement: Replacement, context: JoinContext) -> None:
    """Record the replaced hosts and the backups of the lost streams, and print which streams will be restored."""
    record = context.record
    record.former_hosts = replacement.former_hosts
    # in a cluster that still has a quorum, a replacement can be undone until a new node starts
    has_quorum = record.grows
    record.is_unstarted = has_quorum
    if replacement.lost_streams:
        directories = (*request.backups, *saved_directories(context.session))
        record.lost_streams = list(await with_backups(replacement.lost_streams, directories, context.session))
    context.notify("\n".join(restore_lines(record.lost_streams)))


async def _lacks_options(plan: JoinPlan, context: JoinContext) -> bool:
    """Tell whether a join lacks access or confirmations, and print the options that supply them.

    For an unattended ``--replace``, print one command with all missing options. Otherwise, only check the access to the
    accounts with streams.
    """
    session = context.session
    is_unattended = not session.dialogue.can_ask
    if plan.replacement is not None and is_unattended:
        missing_options = _missing_key_options(session, plan.replacement.key_node, plan.accounts)
        missing_options += _explain_unconfirmed_losses(plan, context)
        if missing_options:
            context.notify(offer(session, missing_options, without="--dry-run", purpose="apply this plan"))
            return True
    # without a user of the system account, the accounts cannot be checked yet
    if session.request.credentials is None:
        return False
    return await _is_blocked(context)


def _missing_key_options(session: ChangeSession, key_node: str, accounts: set[str]) -> list[str]:
    """Return the options that are missing to add signing keys: to the system account, and to the ``accounts``.

    ``key_node`` is the node that is to load a key for the system account; it is empty if that account needs none.
    """
    missing_options = []
    if key_node and not session.options.system_key:
        missing_options.append("--system-key")
    if not session.options.temporary_keys and accounts_needing_keys(session, accounts):
        missing_options.append("--temporary-keys")
    return missing_options


def _explain_unconfirmed_losses(plan: JoinPlan, context: JoinContext) -> list[str]:
    """Print how to confirm the losses of a plan that are not confirmed yet, and return the options that do so."""
    confirmed_names = context.session.options.confirmed
    unconfirmed_names = dict.fromkeys(loss.name for loss in plan.losses if loss.name not in confirmed_names)
    if unconfirmed_names:
        context.notify(confirmation_advice(unconfirmed_names))
    return [f"--yes-destructive={name}" for name in unconfirmed_names]


async def _resume(request: JoinRequest, record: JoinRecord, file: RecordFile, session: ChangeSession) -> int:
    """Continue an interrupted join, whose plan was confirmed."""
    _require_resumable(request, record)
    options_before = session.options
    context = await _recorded_context(request, record, file, session)
    context.confirmed = session.options.confirmed
    context.notify(f"Continuing the join at: {record.phase}")

    # only temporary keys, which `_recorded_context` may have added to the options, need a new confirmation
    has_proposed_keys = session.options is not options_before
    question = "Continue?" if has_proposed_keys else ""
    async with context.change(question, partial(_verify_resumed_join, context)), context.all_directories():
        return await _execute(context)


def _require_resumable(request: JoinRequest, record: JoinRecord) -> None:
    """Raise ``UsageError`` unless the request can continue the interrupted join in the record.

    The request must name the same nodes in the same order (``places``), and must be a real join: not a dry run and
    not ``--config-only``. If an undo was interrupted, only ``--undo`` can continue. For a join with ``--replace``,
    the error shows the whole command.
    """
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
    """Check that an interrupted join can safely continue, before it changes anything. Raises ``InputError``.

    No two nodes may share a directory. If the join forms a new cluster and has not written all files yet, the nodes
    must run a tested NATS version, and the disks must have room. If it has only been recorded so far, the nodes must
    also be able to stop and start again.
    """
    record = context.record
    session = context.session
    await require_own_directories(context.nodes)
    # ``grows`` means that the join extends a working cluster
    if not record.grows and Join(context).is_before_start:
        record.server_version = await require_tested(context.nodes, session.request, record.server_version)
        if not record.server_version:
            raise InputError(
                f"the NATS version of {context.primary.name} is unknown, because it is down. Nothing was changed. "
                "Run this command with --undo, which starts it, and then join again"
            )
        await require_room_to_continue(context)
    if record.phase is Phase.RECORDED:
        # files can have changed since the plan, and the nodes may still run
        await check_stops(context.nodes, session, grows=record.grows)


async def _recorded_context(
    request: JoinRequest, record: JoinRecord, file: RecordFile, session: ChangeSession
) -> JoinContext:
    """Return the context in which an interrupted join continues: read the nodes again, and plan them as recorded.

    If a person will confirm, first turn on ``--temporary-keys``, and print what these signing keys do.
    """
    if session.dialogue.can_ask and not session.options.temporary_keys:
        propose_keys(session)
        session.dialogue.notify("Accounts without credentials get a temporary signing key, which is removed again.")
        session.dialogue.notify("That drops the open replies of services that they export.")
    files = await read_nodes(request.shells, request.addresses)
    had_lost_quorum = record.inherits
    if had_lost_quorum:
        # the new nodes take the names of the lost ones, so a new route password keeps the lost machines out
        nodes = with_new_route_password(plan_nodes(files, inherited=record.replaced), record.mark)
    else:
        nodes = plan_nodes(files, members=frozenset(record.members), former=frozenset(record.replaced))
    return JoinContext(nodes, record, file, session)


async def _finish_already_joined(context: JoinContext, *, removes_keys: bool) -> None:
    """Report that nothing is left to join.

    With ``removes_keys``, also remove the temporary signing keys that the last join has left.
    """
    done = "These nodes are one cluster already, and all streams have their replicas."
    if not removes_keys or not await has_leftover_keys(context):
        context.notify(f"{done} Nothing was changed.")
        return
    context.notify(f"{done} Removing the temporary signing keys of the last join.")
    async with context.change(question=""), context.system() as system:
        context.save()
        await context.remove_keys(system, len(context.nodes))


async def _is_blocked(context: JoinContext) -> bool:
    """Tell whether the doctor cannot log in to some accounts with streams. If so, print them with advice."""
    async with context.system() as system:
        # by account, the reason why no login is possible
        blocked = await context.blocked_accounts(system, context.record.streams)
    if not blocked:
        return False
    account, why = next(iter(blocked.items()))
    print_paragraph(
        context,
        f"No credentials for {len(blocked)} accounts with streams: {first_few(blocked, 3)}. For {account}, {why}.",
    )
    would_keys_help = not context.session.options.temporary_keys and accounts_needing_keys(context.session, blocked)
    if would_keys_help:
        context.notify(offer(context.session, ["--temporary-keys"]))
    else:
        context.notify("Use --repair-creds FILE for each.")
    return True


async def _execute(context: JoinContext) -> int:
    """Run the remaining steps of a confirmed join, print the result, and return the exit status.

    If a step fails, raise ``JoinFailed``. Its message has the cause, the step's sentence on the undo or on how to
    continue, and what the runner has reverted (``way_back``). After an interrupt, print how to continue.
    """
    session = context.session
    join = Join(context)
    config = context.primary.after.config
    system_account = config.system_account.value if config is not None and config.system_account is not None else ""
    # the record by which other commands recognise an interrupted join; None within `fix`
    work = join_work(session, context.record.places[0], system_account)
    # within `fix`, the whole join is one step of that plan
    runner = Runner(session, Checklist(session.dialogue, is_shown=work is not None))
    try:
        await runner.run_plan(context.current_change, join_steps(join), work)
    except PlanFailed as failure:
        undo_outcome = failure.step.outcome if isinstance(failure.step, JoinStep) else ""
        cause = str(failure.cause).removesuffix(".")
        message = ". ".join(filter(None, (cause, undo_outcome)))
        raise JoinFailed("\n".join(filter(None, (message, failure.way_back.text)))) from None
    except asyncio.CancelledError:
        context.notify(resume_advice(context.record))
        raise
    return await report_result(context, join)


async def _write_config_only(context: JoinContext) -> None:
    """Write the new files without any stop or start. Warn if a start would delete the primary's streams."""
    context.save()
    await Join(context).write_files()
    context.notify("\n")
    is_in_working_cluster = context.record.grows
    if not is_in_working_cluster and await stored_streams(context.primary.before):
        print_paragraph(
            context,
            f"WARNING: do not start or restart these nodes yet. {context.primary.name} has streams, "
            "and a cluster deletes streams that it does not know. "
            "Run the same command without --config-only to keep them.",
        )
    else:
        context.notify("The configuration is written. Start the new nodes one at a time.")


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
