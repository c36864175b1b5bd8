"""A join from the first look to the report afterwards: plan, agreement, steps, continuation and undo."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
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
from symphony_doctor.model.command import confirmation, doctor_command, shell_line, with_doctor_commands
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.words import first_few, join_names
from symphony_doctor.safety.gate import OUTAGE, Gate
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

_HEALTHY_WITHIN = 60.0
_SHOWN = 20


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
        return tuple(each.place.identity for each in self.shells)


async def join(request: JoinRequest, session: ChangeSession) -> int:
    """Join the nodes and return the exit status. Raises ``DoctorError`` where nothing was changed, or a step failed."""
    file = RecordFile(session.journal.directory, request.places[0])
    record = file.load()
    if request.mode is Mode.UNDO:
        return await _undo(request, record, file, session)
    if record is not None and record.phase not in {Phase.COMPLETE, Phase.CONFIGURED_ONLY}:
        return await _resume(request, record, file, session)
    if record is not None and _is_done(record, request) and await _are_up(request, session):
        request = replace(request, replaced=())  # these nodes are replaced already
    return await _begin(request, record, file, session)


async def join_for_fix(change: Change, shells: Sequence[NodeShell]) -> str:
    """Make a cluster of nodes that keeps the data of the first one, as a confirmed step of `fix`."""
    outer = change.session
    (primary, *others) = shells
    # the identities differ, and the cluster gets that of the first node
    alone = replace(outer.cluster, nodes=tuple(each for each in outer.cluster.nodes if each.name == primary.name))
    system = outer.request.credentials
    if system is None and not outer.options.system_key:
        system = await system_user(outer.access, alone)
    session = outer.at(replace(outer.request, credentials=system, tls=outer.access.tls))
    session.options = replace(outer.options, credentials=tuple(outer.access.given.values()))
    session.dialogue = replace(outer.dialogue, yes=True, out=outer.dialogue.err)
    session.checks = ()
    named = tuple(replace(each, place=replace(each.place, is_presumed=False)) for each in shells)
    # a clustered server without a quorum serves nothing, so its restart for the key costs nothing
    is_clustered = any(isinstance(each.greeting, Seen) and each.greeting.value.cluster for each in alone.nodes)
    is_idle = is_clustered and not Gate(outer.cluster).has_quorum
    restarts = is_idle and system is None and lacks_system_account(alone, outer.access)
    try:
        if restarts or not any(each.is_up for each in alone.nodes):
            # alone it has no quorum, and deletes nothing
            await change.stop([*others, primary] if restarts else others, OUTAGE)
            await (start_with_key(primary, session) if system is None else change.start(primary))
        if system is None:
            session.request = replace(session.request, credentials=await system_user_of(primary, session))
        status = await join(JoinRequest(named, {}), session)
    except Declined:
        status = 1
    except DoctorError as error:
        raise RepairFailed(str(error)) from None
    if status:
        raise RepairUncertain("see the output of the join above for the remaining steps")
    return f"{', '.join(each.name for each in shells)} are now one cluster"


def _is_done(record: JoinRecord, request: JoinRequest) -> bool:
    """Tell whether the last join was the same, is complete, and was not undone."""
    is_same = (record.places, record.replaced) == (request.places, request.replaced)
    return is_same and record.phase is Phase.COMPLETE and bool(record.kept)


async def _are_up(request: JoinRequest, session: ChangeSession) -> bool:
    """Tell whether all nodes respond. Otherwise, a machine with the same address may be lost again."""
    nodes = await read_nodes(request.shells, request.addresses)
    found = await asyncio.gather(*(find_endpoint(node.client, session.request) for node in nodes))
    return all(isinstance(endpoint, tuple) for endpoint in found)


async def _begin(request: JoinRequest, last: JoinRecord | None, file: RecordFile, session: ChangeSession) -> int:
    """Plan a new join, and do as much of it as is wanted. It takes over the keys that the ``last`` one has left."""
    mark = f"{time.strftime('%Y%m%d')}-{secrets.token_hex(2)}"
    is_offline = request.mode is Mode.CONFIG_ONLY and session.request.credentials is None
    replaced = () if is_offline else request.replaced
    plan = await plan_join(request.shells, request.addresses, session, replaced, mark)
    record = JoinRecord(mark, request.places, Phase.CONFIGURED_ONLY, plan.grows, plan.streams, version=VERSION)
    record.replaced = request.replaced
    record.inherits = plan.inherits
    record.members = tuple(each.name for each in plan.nodes if each.is_member)
    record.keys = last.keys if last is not None else {}
    propose_keys(session)
    session.is_confirmed &= not (plan.held or plan.limited)
    context = JoinContext(plan.nodes, record, file, session)
    context.tell("\n".join((*plan_lines(plan, mark), *keys_lines(session, plan.accounts))))
    stops = plan.state is not None and request.mode is not Mode.CONFIG_ONLY and not plan.is_complete
    await check_plan(plan, session, stops=stops)
    if plan.replacement is not None and stops:
        await _prepare_replacement(request, plan.replacement, context)

    async def plan_again() -> None:
        now = await plan_join(request.shells, request.addresses, session, replaced, mark)
        if difference := plan.difference(now):
            raise Outdated(difference)
        record.streams = now.streams
        record.server_version = now.state.version if now.state else ""
        record.refilled = tuple(each.key for each in now.streams if each.refills)

    if request.mode is Mode.DRY_RUN:
        context.tell("\n".join((*file_lines(plan), "", "Nothing was changed.")))
        return int(stops and await _lacks_options(plan, context))
    if plan.is_complete:
        await _tidy(
            JoinContext(plan.nodes, last or record, file, session),
            removes_keys=bool(last) and request.mode is Mode.JOIN,
        )
        return 0
    if request.mode is Mode.CONFIG_ONLY:
        async with context.change("Write this configuration?", plan_again), context.all_directories():
            await _write_only(context)
        return 0
    if await _lacks_options(plan, context):
        raise Declined("Nothing was changed")
    _confirm_losses(plan.losses, context)
    async with context.change(APPLY, plan_again), context.all_directories():
        gate = partial(check_stops, plan.nodes, session, grows=plan.grows)
        # the logins can take minutes, so the gate comes after them. A replacement does not wait for them
        await (gate() if replaced else context.enter_accounts(gate))
        context.complete(Phase.RECORDED)
        return await _carry_out(context)


async def _prepare_replacement(request: JoinRequest, replacement: Replacement, context: JoinContext) -> None:
    """Find the backups of the lost streams, and complete the record and the plan."""
    record = context.record
    record.former_hosts, record.is_unstarted = replacement.former_hosts, record.grows
    if replacement.lost_streams:
        directories = (*request.backups, *saved_directories(context.session))
        record.lost_streams = [*await with_backups(replacement.lost_streams, directories, context.session)]
    context.tell("\n".join(restore_lines(record.lost_streams)))


async def _lacks_options(plan: JoinPlan, context: JoinContext) -> bool:
    """Name the access and the confirmations that a join lacks. For a replacement, one command has them all."""
    session = context.session
    options = context.session.options
    replacement = plan.replacement
    if replacement is not None and not session.dialogue.can_ask:
        needed = ["--system-key"] if replacement.key_node and not options.system_key else []
        needed += ["--temporary-keys"] if not options.temporary_keys and needing_keys(session, plan.accounts) else []
        if names := dict.fromkeys(loss.name for loss in plan.losses if loss.name not in options.confirmed):
            context.tell(f"To confirm the loss, use {' '.join(map(confirmation, names))}")
        needed += (f"--yes-destructive={name}" for name in names)
        if needed:
            context.tell(offer(session, needed, without="--dry-run", purpose="apply this plan"))
            return True
    return session.request.credentials is not None and await _is_blocked(context)


async def _resume(request: JoinRequest, record: JoinRecord, file: RecordFile, session: ChangeSession) -> int:
    """Continue an interrupted join, whose plan was confirmed."""
    if record.places != request.places and record.replaced:
        names = (f"--replace={name}" for name in record.replaced)
        command = shell_line("symphony-doctor", "join", *record.places, *names, "--system-key", "--temporary-keys")
        raise UsageError(f"an earlier join is not complete ({record.phase}). To continue it, run:\n  {command}")
    if record.places != request.places:
        raise UsageError(
            f"an earlier join is not complete ({record.phase}): {' '.join(record.places)}. To continue, run it with "
            "the same nodes in the same order"
        )
    if record.phase is Phase.WITHDRAWN:
        raise UsageError("an undo of the last join is not complete. Run it again with --undo")
    if request.mode is not Mode.JOIN:
        raise UsageError(f"a join of these nodes is not complete ({record.phase}). Run it again to continue it")
    given = session.options
    context = await _recorded_context(request, record, file, session)
    context.confirmed = session.options.confirmed
    context.tell(f"Continuing the join at: {record.phase}")

    async def verify() -> None:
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

    async with context.change("Continue?" if session.options is not given else "", verify), context.all_directories():
        return await _carry_out(context)


async def _recorded_context(
    request: JoinRequest, record: JoinRecord, file: RecordFile, session: ChangeSession
) -> JoinContext:
    if session.dialogue.can_ask and not session.options.temporary_keys:
        propose_keys(session)
        session.dialogue.tell("Accounts without credentials get a temporary signing key, which is removed again.")
        session.dialogue.tell("That drops the open replies of services that they export.")
    files = await read_nodes(request.shells, request.addresses)
    if record.inherits:
        return JoinContext(fenced(plan_nodes(files, inherited=record.replaced), record.mark), record, file, session)
    nodes = plan_nodes(files, members=frozenset(record.members), former=frozenset(record.replaced))
    return JoinContext(nodes, record, file, session)


async def _tidy(context: JoinContext, *, removes_keys: bool) -> None:
    """Report that nothing is left to join, and remove the keys that the last join has left."""
    done = "These nodes are one cluster already, and all streams have their replicas."
    if not removes_keys or not (context.record.keys or await context.left_keys()):
        context.tell(f"{done} Nothing was changed.")
        return
    context.tell(f"{done} Removing the temporary signing keys of the last join.")
    async with context.change(""), context.system() as system:
        context.save()
        await context.remove_keys(system, len(context.nodes))


def _say(context: JoinContext, paragraph: str) -> None:
    context.tell("\n".join(wrapped(paragraph)))


def _confirm_losses(losses: Sequence[NamedLoss], context: JoinContext) -> None:
    """Ask once for each name that loses something, and record the streams that do. Raises ``Declined``."""
    names = by_key((each.name, each.text) for each in losses if each.name not in context.session.options.confirmed)
    if lacking := [
        it for it, texts in names.items() if not context.session.dialogue.agrees_to_loss(". ".join(texts), it)
    ]:
        context.tell(f"To confirm the loss, use {' '.join(map(confirmation, lacking))}")
        raise Declined("Nothing was changed")
    context.record.confirmed += tuple(dict.fromkeys(each.key for each in losses if each.account))


async def _is_blocked(context: JoinContext) -> bool:
    """Name the accounts with streams that nobody can log in to."""
    async with context.system() as system:
        blocked = await context.blocked_accounts(system, context.record.streams)
    if not blocked:
        return False
    account, why = next(iter(blocked.items()))
    _say(
        context,
        f"No credentials for {len(blocked)} accounts with streams: {first_few(blocked, 3)}. For {account}, {why}.",
    )
    helps = not context.session.options.temporary_keys and needing_keys(context.session, blocked)
    context.tell(offer(context.session, ["--temporary-keys"]) if helps else "Use --repair-creds FILE for each.")
    return True


async def _carry_out(context: JoinContext) -> int:
    work = Join(context)
    try:
        await work.connect()
        await restore_streams(context)
        await work.run()
    except DoctorError as error:
        raise JoinFailed(f"{error}. {await _after_failure(context)}") from None
    except asyncio.CancelledError:
        context.tell(_unfinished(context.record))
        raise
    context.tell("\n")
    limited = work.replication.limited
    for reason, names in limited.items():
        _say(context, f"Too few replicas for {first_few(names, 3)}: {reason}.")
    _must_have_all(context, "join")
    for paragraph in _summary(context, work.replication.compared):
        _say(context, paragraph)
    if context.record.replaced:
        context.tell("\n".join(machine_lines(context.nodes, context.record)))
    # replicas that were left out do not come by themselves
    await context.session.wait_for(
        lambda it: not _errors(it), 0 if limited else _HEALTHY_WITHIN, load_checks(()).checks
    )
    for each in (found := _errors(context.session.report)):
        context.tell(f"{each.severity.name} {each.code} {each.finding.title}")
    if found:
        context.tell(f"{doctor_command('run')} explains each finding.")
    if work.outdated:
        _say(context, f"The new routes of {join_names(work.outdated)} take effect with the next restart.")
    context.tell("\n".join(result_lines(context.record.lost_streams)))
    if found or limited or not all(stream.is_restored for stream in context.record.lost_streams):
        return 1
    context.tell("" if work.outdated else "Healthy.")
    return 0


def _errors(report: Report) -> list[ReportedFinding]:
    return [each for each in report.findings if each.severity >= Severity.ERROR]


def _unfinished(record: JoinRecord) -> str:
    undo = "" if _is_final(record) else ", or with --undo to restore the old configuration"
    return f"The join is not complete. Run the same command again to continue{undo}"


def _is_final(record: JoinRecord) -> bool:
    """Tell whether a join cannot be undone. Beside a lost peer, the cluster needs a new one from its first start."""
    if record.replaced and record.phase is Phase.CONFIGURED and record.version > 2:  # noqa: PLR2004 - see VERSION
        can_run = any(kept.node and kept.path.endswith(f"/{NATS}") for kept in record.kept)
        return can_run if record.inherits else not record.is_unstarted
    return record.phase not in REVERSIBLE and (record.grows or record.inherits)


async def _after_failure(context: JoinContext) -> str:
    """Let a single instance run as before if its cluster did not come up; say how things stand."""
    record = context.record
    if not (record.grows or record.inherits):
        try:
            if await stop_unused_nodes(context):
                context.tell("The join failed. Restoring the old configuration")
                await _put_back(context, restarts=True)
                lost = "".join(f". {each}" for each in record.lost[:_SHOWN])
                return f"The join was undone, and {context.primary.name} runs as before{lost}"
        except DoctorError as error:
            context.tell(f"Cannot restore the old configuration: {error}")
    return _unfinished(record)


def _must_have_all(context: JoinContext, change: str) -> None:
    """Raise ``JoinFailed`` if the ledger has found a difference."""
    record = context.record
    if record.lost:
        for line in record.lost[:_SHOWN]:
            context.tell(f"  {line}")
        saved = f" A copy of the storage from before the join is in {record.saved}" if record.saved else ""
        raise JoinFailed(f"{len(record.lost)} streams or consumers differ from before the {change}.{saved}")


def _summary(context: JoinContext, compared: Collection[tuple[str, str]]) -> Iterable[str]:
    record = context.record
    streams = [each for each in record.streams if each.key in compared and each.key not in record.confirmed]
    messages = sum(each.messages for each in streams)
    consumers = sum(each.is_durable for stream in streams for each in stream.consumers)
    yield (
        f"{', '.join(each.name for each in context.nodes)} are now one cluster of {len(context.nodes)} nodes. "
        f"All replicas of {len(streams)} streams were compared. "
        f"They had {messages:,} messages and {consumers} consumers before."
    )
    reported = {stream.key for stream in record.lost_streams}
    if confirmed := [key for key in record.confirmed if key not in reported]:
        names = ", ".join(f"{name} (account {account})" for account, name in confirmed)
        yield (f"As confirmed, these streams lost messages or positions: {names}")
    if record.saved:
        yield (f"A copy of the old storage stays on {context.primary.name} until you remove it: {record.saved}")


async def _write_only(context: JoinContext) -> None:
    context.save()
    await Join(context).write_files()
    context.tell("\n")
    if not context.record.grows and await on_disk(context.primary):
        _say(
            context,
            f"WARNING: do not start or restart these nodes yet. {context.primary.name} has streams, "
            "and a cluster deletes streams that it does not know. "
            "Run the same command without --config-only to keep them.",
        )
    else:
        context.tell("The configuration is written. Start the new nodes one at a time.")


async def _undo(request: JoinRequest, record: JoinRecord | None, file: RecordFile, session: ChangeSession) -> int:
    """Let the primary run as before the join, with all that is new, and put all files back."""
    if record is None or (not record.kept and record.phase in {Phase.COMPLETE, Phase.CONFIGURED_ONLY}):
        raise UsageError("nothing to undo: no join of this primary is recorded")
    if record.places != request.places:
        raise UsageError(f"the last join had other nodes: {' '.join(record.places)}")
    if _is_final(record):
        raise UsageError(_why_final(record, request.shells[0].name))
    context = await _recorded_context(request, record, file, session)
    is_running = record.phase is not Phase.CONFIGURED_ONLY
    losses = await _plan_undo(context) if is_running else []
    context.tell("\n".join(loss_lines(losses)))
    question = f"Restore the old configuration of {len(context.nodes)} nodes?"
    if record.phase not in REVERSIBLE:
        question = (
            f"Move all streams to {context.primary.name}, stop the other nodes, and restore the old configuration?"
        )
        record.confirmed = ()
    _confirm_losses(losses, context)

    async def plan_again() -> None:
        for each in await _plan_undo(context) if is_running else ():
            if each.key not in record.confirmed:
                raise Outdated(each.text)

    async with context.change(question, plan_again):
        await _take_back(context, is_running=is_running)
    _must_have_all(context, "undo")
    return 0


async def _take_back(context: JoinContext, *, is_running: bool) -> None:
    record = context.record
    if record.phase is Phase.COMPLETE:
        record.lost.clear()
    if record.is_unstarted:
        await context.stop(node for node in context.others if is_running and not node.is_member)
    elif record.grows and is_running:
        await release(context)
    elif is_running and not await stop_unused_nodes(context):
        await Join(context).connect()
        await withdraw(context)
    await _put_back(context, restarts=is_running and not record.grows)


async def _plan_undo(context: JoinContext) -> list[NamedLoss]:
    """Examine the nodes that an undo relies on, and return its losses. Raises ``UsageError`` or ``InputError``."""
    session = context.session
    record = context.record
    moves_streams = context.record.phase not in REVERSIBLE
    if record.is_unstarted:
        await _must_be_unstarted(context)
        return []
    has_cluster = moves_streams or record.grows or record.phase is Phase.PREPARED
    if session.request.credentials is None and (
        has_cluster or record.is_held or record.keys or await context.left_keys()
    ):
        raise UsageError("--creds FILE is missing. This undo needs system-account credentials")
    if moves_streams or record.grows:
        session.request = request_for(
            session.request, [each for each in context.nodes if moves_streams or each.is_member]
        )
        record.refilled = refilled(await session.observe())
    if moves_streams:
        # any other undo only puts the server's own files back, and is the way out of a refusal
        await require_tested(context.nodes, session.request)
    return [] if record.grows or record.inherits or record.phase is Phase.WITHDRAWN else await losses_of_undo(context)


async def _must_be_unstarted(context: JoinContext) -> None:
    """Raise ``UsageError`` if a new node has run with its new files, as after a reboot. It is a peer then."""
    for index, node in enumerate(context.nodes):
        is_written = not node.is_member and context.record.is_noted(index, node.shell.path(NATS))
        if is_written and await node.shell.exists(f"{node.after.store}/jetstream"):
            raise UsageError(_why_final(context.record, context.primary.name))


async def _put_back(context: JoinContext, *, restarts: bool) -> None:
    """Put all files back. With ``restarts``, the other nodes are stopped, and the primary runs as before afterwards."""
    first = context.primary.shell
    record = context.record
    tell = context.tell
    if restarts:
        await stop_clustered_primary(context)
        # from here on the files of a cluster are incomplete, so only an undo may go on
        is_moved = record.phase is Phase.WITHDRAWN
        record.kept[:] = [each for each in record.kept if not (is_moved and each.is_sealed)]
        context.complete(Phase.WITHDRAWN)
    for each in reversed(record.kept):
        await context.nodes[each.node].shell.put_back(each.path, each.kept, is_new=each.is_new)
        tell(f"{context.nodes[each.node].shell.name}: {each.path}")
    files = await read_nodes((first,), {})
    if restarts:
        await context.start((context.primary,))
        if context.session.request.credentials is not None:
            await leave(context)
    record.kept.clear()
    context.complete(Phase.COMPLETE)
    tell("The old configuration is restored." + (f" Only {first.name} was started." if restarts else ""))
    if restarts and files[0].config is not None and files[0].config.cluster is not None:
        _say(
            context,
            f"WARNING: do not start the other nodes. The old configuration of {first.name} has a cluster block, and a "
            "cluster deletes streams that it does not know.",
        )


def _why_final(record: JoinRecord, primary: str) -> str:
    """Say why a join cannot be undone any more, and how to go on."""
    if record.inherits:
        return (
            f"cannot undo this join: without the new nodes, {primary} has no quorum, and the lost nodes cannot return. "
            "Run join again if it is not complete"
        )
    if record.replaced:
        rest = "" if record.phase is Phase.COMPLETE else ". Run the same command without --undo to complete it"
        return f"cannot undo this join: the cluster has started to use the new nodes in place of the lost ones{rest}"
    return f"cannot undo this join: the new nodes have data of the cluster. {with_doctor_commands(REMOVAL)}"
