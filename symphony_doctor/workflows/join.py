"""A join from the first look to the report afterwards: plan, agreement, steps, continuation and undo."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from enum import Enum, auto
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.lock import locked
from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.errors import DoctorError, UsageError
from symphony_doctor.join.configuration import PlannedNode, plan_nodes, read_nodes
from symphony_doctor.join.memory import NamedLoss, refilled
from symphony_doctor.join.plan import JoinPlan, on_disk, plan_join
from symphony_doctor.join.record import REVERSIBLE, VERSION, JoinRecord, Phase, RecordFile, unfinished
from symphony_doctor.join.replicas import ReadRoom
from symphony_doctor.join.site import JoinAccess, JoinFailed, Site, Tell, with_own_data
from symphony_doctor.join.steps import Join
from symphony_doctor.join.text import loss_lines, plan_lines, wrapped
from symphony_doctor.join.undo import (
    REMOVAL,
    leave,
    losses_of_undo,
    release,
    stop_clustered_primary,
    stop_unused_nodes,
    withdraw,
)
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import confirmation
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.words import first_few
from symphony_doctor.safety.preflight import Room
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.collect import server_address
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.diagnose import diagnose_with_snapshot
from symphony_doctor.workflows.gather import observe
from symphony_doctor.workflows.join_checks import check_plan, check_stops

_HEALTHY_WITHIN = 60.0
_PAUSE = 2.0
_SHOWN = 20

Agrees = Callable[[str, str], bool]
"""Asks a question. With a name, the question is a loss that the name confirms."""


class Mode(Enum):
    """How far a join goes."""

    JOIN = auto()
    DRY_RUN = auto()
    CONFIG_ONLY = auto()
    UNDO = auto()


class JoinRequest(Struct, frozen=True):
    """The nodes, the primary first, and how they are reached; ``mark`` names what is kept."""

    shells: tuple[NodeShell, ...]
    addresses: Mapping[str, str]
    access: JoinAccess | None
    folder: Path
    mark: str
    replaced: tuple[str, ...] = ()
    mode: Mode = Mode.JOIN
    confirmed: tuple[str, ...] = ()

    @property
    def places(self) -> tuple[str, ...]:
        """Return the directories of the nodes."""
        return tuple(each.place.identity for each in self.shells)


async def join(request: JoinRequest, known: Secrets, tell: Tell, agrees: Agrees) -> int:
    """Join the nodes and return the exit status. Raises ``DoctorError`` where nothing was changed, or a step failed."""
    file = RecordFile(request.folder, request.places[0])
    record = file.load()
    if request.mode is Mode.UNDO:
        return await _undo(request, record, file, known, tell, agrees)
    if record is not None and unfinished(record, request.places):
        if record.phase is Phase.WITHDRAWN:
            raise UsageError("an undo of the last join is not complete. Run it again with --undo")
        if request.mode is not Mode.JOIN or request.access is None:
            raise UsageError(f"a join of these nodes is not complete ({record.phase}). Run it again to continue it")
        tell(f"Continuing the join at: {record.phase}")
        nodes = await _planned_again(request, record)
        if record.phase is Phase.RECORDED:
            # files can have changed since the plan, and the nodes may still run
            await check_stops(nodes, known, request.access, grows=record.grows)
        site = Site(
            nodes, record, file, request.access, tell, confirmed=request.confirmed, observe=_observer(request, known)
        )
        return await _carry_out(request, site, known)
    if record is not None and _is_done(record, request):
        request = replace(request, replaced=())  # these nodes are replaced already
    return await _begin(request, record, file, known, tell, agrees)


def _is_done(record: JoinRecord, request: JoinRequest) -> bool:
    """Tell whether the last join was the same, is complete, and was not undone."""
    is_same = (record.places, record.replaced) == (request.places, request.replaced)
    return is_same and record.phase is Phase.COMPLETE and bool(record.kept)


async def _begin(
    request: JoinRequest, last: JoinRecord | None, file: RecordFile, known: Secrets, tell: Tell, agrees: Agrees
) -> int:
    """Plan a new join, and do as much of it as is wanted. It takes over the keys that the ``last`` one has left."""
    plan = await plan_join(
        request.shells, request.addresses, request.access, lambda each: observe(each, known), request.replaced
    )
    for line in plan_lines(plan, request.mark):
        tell(line)
    await check_plan(plan, known, None if request.mode is Mode.CONFIG_ONLY or plan.is_complete else request.access)
    record = JoinRecord(request.mark, request.places, Phase.CONFIGURED_ONLY, plan.grows, plan.streams, version=VERSION)
    record.replaced, record.inherits = request.replaced, plan.inherits
    record.refilled = tuple(each.key for each in plan.streams if each.refills)
    record.members = tuple(each.name for each in plan.nodes if each.is_member)
    record.keys = last.keys if last is not None else {}
    site = Site(plan.nodes, record, file, request.access, tell, observe=_observer(request, known))
    if request.mode is Mode.DRY_RUN:
        _tell_files(plan, tell)
        return int(request.access is not None and not plan.is_complete and await _is_blocked(site))
    if plan.is_complete:
        done = "These nodes are one cluster already, and all streams have their replicas."
        if last is not None and last.keys and request.mode is Mode.JOIN:
            tell(f"{done} Removing the temporary signing keys of the last join.")
            await _remove_keys(Site(plan.nodes, last, file, request.access, tell))
        else:
            tell(f"{done} Nothing was changed.")
        return 0
    if request.mode is Mode.CONFIG_ONLY:
        return await _write_only(plan, Join(site, _room(request, site, known)), agrees)
    if request.access is None:
        raise UsageError("--creds FILE is missing")
    if (
        await _is_blocked(site)
        or not _are_confirmed(plan.losses, request, site, agrees)
        or not agrees("Apply this plan?", "")
    ):
        tell("Nothing was changed.")
        return 1
    await site.enter_accounts()
    site.complete(Phase.RECORDED)
    return await _carry_out(request, site, known)


async def _remove_keys(site: Site) -> None:
    with locked([site.file.folder]):
        async with site.system() as system:
            await site.remove_keys(system, len(site.nodes))


def _are_confirmed(losses: Sequence[NamedLoss], request: JoinRequest, site: Site, agrees: Agrees) -> bool:
    """Ask once for each name that loses something, and record the streams that do."""
    names: dict[str, str] = {}
    for each in losses:
        names[each.name] = f"{names[each.name]}. {each.text}" if each.name in names else each.text
    site.record.confirmed = tuple(dict.fromkeys(each.key for each in losses if each.account))
    lacking = [name for name, text in names.items() if name not in request.confirmed and not agrees(text, name)]
    if lacking:
        site.tell(f"To confirm the loss, use {' '.join(map(confirmation, lacking))}")
    return not lacking


async def _is_blocked(site: Site) -> bool:
    """Name the accounts with streams that nobody can log in to."""
    async with site.system() as system:
        blocked = await site.blocked_accounts(system, site.record.streams)
    if not blocked:
        return False
    account, why = next(iter(blocked.items()))
    for line in wrapped(
        f"No credentials for {len(blocked)} accounts with streams: {first_few(blocked, 3)}. For {account}, {why}. "
        f"Use --repair-creds FILE for each{'' if site.access.makes_keys else ', or --temporary-keys'}."
    ):
        site.tell(line)
    return True


async def _planned_again(request: JoinRequest, record: JoinRecord) -> tuple[PlannedNode, ...]:
    files = await read_nodes(request.shells, request.addresses)
    if record.inherits:
        return plan_nodes(files, inherited=record.replaced)
    return plan_nodes(files, members=frozenset(record.members), former=frozenset(record.replaced))


def _diagnosis_request(request: JoinRequest, site: Site) -> Request:
    return Request(
        directories=tuple(replace(each.shell.place, name=each.name) for each in site.nodes),
        servers=tuple(server_address(f"nats://{each.client}", "--creds") for each in site.nodes),
        credentials=site.access.system,
        tls=site.access.tls,
        environment=request.shells[0].environment,
        read_logs=False,
    )


def _observer(request: JoinRequest, known: Secrets) -> Callable[[Site], Awaitable[Cluster]]:
    return lambda site: observe(_diagnosis_request(request, site), known)


def _room(request: JoinRequest, site: Site, known: Secrets) -> ReadRoom:
    async def read() -> Room:
        return Room.of_cluster(await observe(_diagnosis_request(request, site), known))

    return read


async def _carry_out(request: JoinRequest, site: Site, known: Secrets) -> int:
    record, work = site.record, Join(site, _room(request, site, known))
    with locked([site.file.folder]):
        try:
            await work.run()
        except DoctorError as error:
            raise JoinFailed(f"{error}. {await _after_failure(request, site)}") from None
        except asyncio.CancelledError:
            site.tell(_unfinished(record))
            raise
    site.tell("")
    for reason, names in work.replication.limited.items():
        for line in wrapped(f"Too few replicas for {first_few(names, 3)}: {reason}."):
            site.tell(line)
    _must_have_all(site, "join")
    for line in _summary(site):
        site.tell(line)
    status = await _diagnose(_diagnosis_request(request, site), known, site.tell, is_whole=not work.replication.limited)
    return max(status, bool(work.replication.limited))


def _unfinished(record: JoinRecord) -> str:
    back = record.phase in REVERSIBLE or not (record.grows or record.inherits)
    return "The join is not complete. Run the same command again to continue" + (
        ", or with --undo to restore the old configuration" if back else ""
    )


async def _after_failure(request: JoinRequest, site: Site) -> str:
    """Let a single instance run as before if its cluster did not come up; say how things stand."""
    record = site.record
    if not (record.grows or record.inherits):
        try:
            if await stop_unused_nodes(site):
                site.tell("The join failed. Restoring the old configuration")
                await _put_back(request, site, restarts=True)
                lost = "".join(f". {each}" for each in record.lost[:_SHOWN])
                return f"The join was undone, and {site.primary.name} runs as before{lost}"
        except DoctorError as error:
            site.tell(f"Cannot restore the old configuration: {error}")
    return _unfinished(record)


def _must_have_all(site: Site, change: str) -> None:
    """Raise ``JoinFailed`` if the ledger has found a difference."""
    record = site.record
    if record.lost:
        for line in record.lost[:_SHOWN]:
            site.tell(f"  {line}")
        saved = f" A copy of the storage from before the join is in {record.saved}" if record.saved else ""
        raise JoinFailed(f"{len(record.lost)} streams or consumers differ from before the {change}.{saved}")


def _summary(site: Site) -> Iterable[str]:
    record = site.record
    streams = [each for each in with_own_data(record.streams) if each.key not in record.confirmed]
    messages = sum(each.messages for each in streams)
    consumers = sum(each.is_durable for stream in streams for each in stream.consumers)
    yield from wrapped(
        f"{', '.join(each.name for each in site.nodes)} are now one cluster of {len(site.nodes)} nodes. All replicas "
        f"of {len(streams)} streams were compared. They had {messages:,} messages and {consumers} consumers before."
    )
    if record.confirmed:
        names = ", ".join(f"{name} (account {account})" for account, name in record.confirmed)
        yield from wrapped(f"As confirmed, these streams lost messages or positions: {names}")
    if record.saved:
        yield from wrapped(
            f"A copy of the old storage stays on {site.primary.name} until you remove it: {record.saved}"
        )


async def _diagnose(request: Request, known: Secrets, tell: Tell, *, is_whole: bool) -> int:
    """Report what the checks still find, as soon as nothing changes by itself any more."""
    loop = asyncio.get_running_loop()
    # replicas that were left out do not come by themselves
    until = loop.time() + (_HEALTHY_WITHIN if is_whole else 0)
    while True:
        report, _ = await diagnose_with_snapshot(request, load_checks(()).checks, known)
        found = [each for each in report.findings if each.severity >= Severity.ERROR]
        if not found or loop.time() > until:
            break
        await asyncio.sleep(_PAUSE)
    for each in found:
        tell(f"{each.severity.name} {each.code} {each.finding.title}")
    if found or is_whole:
        tell("Healthy." if not found else "`symphony-doctor run` explains each finding.")
    return 1 if found else 0


def _tell_files(plan: JoinPlan, tell: Tell) -> None:
    """Show the planned cluster settings of each node; identities stay out of it."""
    for node in plan.nodes:
        tell("")
        tell(f"{node.name}: {node.shell.path('nats.config')}")
        for line in node.shown():
            tell(f"  {line}")
    tell("")
    tell("Nothing was changed.")


async def _write_only(plan: JoinPlan, work: Join, agrees: Agrees) -> int:
    site, tell = work.site, work.site.tell
    if not agrees("Write this configuration?", ""):
        tell("Nothing was changed.")
        return 1
    site.save()
    with locked([site.file.folder]):
        await work.write_files()
    tell("")
    first = plan.nodes[0].name
    if not plan.grows and await on_disk(site.primary):
        for line in wrapped(
            f"WARNING: do not start or restart these nodes yet. {first} has streams, and a cluster deletes streams "
            "that it does not know. Run the same command without --config-only to keep them."
        ):
            tell(line)
    else:
        tell("The configuration is written. Start the new nodes one at a time.")
    return 0


async def _undo(
    request: JoinRequest, record: JoinRecord | None, file: RecordFile, known: Secrets, tell: Tell, agrees: Agrees
) -> int:
    """Let the primary run as before the join, with all that is new, and put all files back."""
    if record is None or (not record.kept and record.phase in {Phase.COMPLETE, Phase.CONFIGURED_ONLY}):
        raise UsageError("nothing to undo: no join of this primary is recorded")
    _must_be_reversible(request, record)
    first, is_running = request.shells[0], record.phase is not Phase.CONFIGURED_ONLY
    site = Site(
        await _planned_again(request, record), record, file, request.access, tell, observe=_observer(request, known)
    )
    is_instance = is_running and not record.grows and not record.inherits
    question = f"Restore the old configuration of {len(request.shells)} nodes?"
    if record.phase not in REVERSIBLE:
        question = f"Move all streams to {first.name}, stop the other nodes, and restore the old configuration?"
    if record.phase not in REVERSIBLE:
        record.refilled = refilled(await observe(_diagnosis_request(request, site), known))
    losses = await losses_of_undo(site) if is_instance and record.phase is not Phase.WITHDRAWN else []
    for line in loss_lines(losses):
        tell(line)
    earlier = record.confirmed if record.phase in REVERSIBLE else ()
    if not _are_confirmed(losses, request, site, agrees) or not agrees(question, ""):
        tell("Nothing was changed.")
        return 1
    record.confirmed += earlier
    with locked([file.folder]):
        if record.phase is Phase.COMPLETE:
            record.lost.clear()
        if record.grows and is_running:
            await release(site)
        elif is_running and not await stop_unused_nodes(site):
            room = _room(request, site, known)
            await Join(site, room).connect()
            await withdraw(site, room)
        await _put_back(request, site, restarts=is_running and not record.grows)
    _must_have_all(site, "undo")
    return 0


def _must_be_reversible(request: JoinRequest, record: JoinRecord) -> None:
    if record.places != request.places:
        raise UsageError(f"the last join had other nodes: {' '.join(record.places)}")
    if record.phase not in REVERSIBLE and (record.grows or record.inherits):
        raise UsageError(_why_final(record, request.shells[0].name))
    has_cluster = record.phase not in REVERSIBLE or record.phase is Phase.PREPARED
    has_cluster |= record.grows and record.phase is not Phase.CONFIGURED_ONLY
    if request.access is None and (record.keys or record.is_held or has_cluster):
        raise UsageError("--creds FILE is missing. This undo needs system-account credentials")


async def _put_back(request: JoinRequest, site: Site, *, restarts: bool) -> None:
    """Put all files back. With ``restarts``, the other nodes are stopped, and the primary runs as before afterwards."""
    first, record, tell = request.shells[0], site.record, site.tell
    if restarts:
        await stop_clustered_primary(site)
        # from here on the files of a cluster are incomplete, so only an undo may go on
        is_moved = record.phase is Phase.WITHDRAWN
        record.kept[:] = [each for each in record.kept if not (is_moved and each.is_sealed)]
        site.complete(Phase.WITHDRAWN)
    for each in reversed(record.kept):
        await request.shells[each.node].put_back(each.path, each.kept, is_new=each.is_new)
        tell(f"{request.shells[each.node].name}: {each.path}")
    files = await read_nodes(request.shells[:1], request.addresses)
    if restarts:
        await site.start((site.primary,))
        if request.access is not None:
            await leave(site)
    record.kept.clear()
    site.complete(Phase.COMPLETE)
    tell("The old configuration is restored." + (f" Only {first.name} was started." if restarts else ""))
    if restarts and files[0].config is not None and files[0].config.cluster is not None:
        for line in wrapped(
            f"WARNING: do not start the other nodes. The old configuration of {first.name} has a cluster block, and a "
            "cluster deletes streams that it does not know."
        ):
            tell(line)


def _why_final(record: JoinRecord, primary: str) -> str:
    """Say why a join cannot be undone any more, and how to go on."""
    if record.inherits:
        return (
            f"cannot undo this join: without the new nodes, {primary} has no quorum, and the lost nodes cannot return. "
            "Run join again if it is not complete"
        )
    return f"cannot undo this join: the new nodes have data of the cluster. {REMOVAL}"
