"""What a join learns from the nodes before it plans: their working directories, and a user of the system account."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes import system_key
from symphony_doctor.changes.node_services import likely_service
from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.changes.repair_access import system_user, with_working_directory
from symphony_doctor.changes.session import ChangeSession
from symphony_doctor.changes.system_access import KeyPlan, adding_key, lacks_system_account, plan_key
from symphony_doctor.derivation.node_files import read_nodes
from symphony_doctor.errors import UsageError
from symphony_doctor.model.action import Refusal, RepairRefused
from symphony_doctor.model.keys import system_account
from symphony_doctor.safety.node_store import stream_directories
from symphony_doctor.sources.nats.credentials import Credentials, Tls
from symphony_doctor.workflows.access_step import (
    get_system_account,
    propose_keys,
)


class Survey(Struct, frozen=True):
    """The nodes, and the primary's system account. ``is_up``: the primary has a process."""

    shells: tuple[NodeShell, ...]
    account: str | None
    user: Credentials | str
    """a user from a seed of the primary, or why none can be made"""
    tls: Tls
    is_up: bool


async def survey(shells: Sequence[NodeShell], session: ChangeSession) -> Survey:
    """Read the files of each node, the primary first. Each is read alone: they are not one cluster yet.

    A shell without a service gets that of its node's unit.
    """
    sessions = []
    nodes = []
    # the plan connects to the primary before any diagnosis
    is_outside = all(shell.place.host is not None for shell in shells)
    only_files = replace(session.request, network=False, opens_tunnels=is_outside, read_logs=False)
    for shell in shells:
        alone = session.at(replace(only_files, directories=(shell.place,)))
        sessions.append(alone)
        nodes.append(next((each for each in (await alone.observe()).nodes if each.directory is not None), None))
    read = [node for node in nodes if node is not None]
    completed = []
    for shell, node in zip(shells, nodes, strict=True):
        place = shell.place if node is None else with_working_directory(shell.place, node)
        completed.append(replace(shell, place=place, service=shell.service or likely_service(node, read)))
    primary = sessions[0]
    is_up = nodes[0] is not None and nodes[0].has_process
    user: Credentials | str
    try:
        user = await system_user(replace(primary.access, given={}), primary.cluster)
    except RepairRefused as error:
        user = str(error)
    return Survey(tuple(completed), system_account(primary.cluster), user, primary.access.tls, is_up)


def has_unfinished_key(session: ChangeSession) -> bool:
    """Tell whether the last attempt to add a key to the system account was interrupted, or failed."""
    phases = [each.phase for each in session.journal.entries() if each.action == system_key.ACTION]
    return bool(phases) and phases[-1] in {journals.BEGAN, journals.FAILED}


async def system_user_of(primary: NodeShell, session: ChangeSession) -> Credentials:
    """Return a user of the primary's system account, which gets its key first if needed. Raises ``RepairRefused``."""
    alone = _alone(primary, session)
    propose_keys(alone)
    cluster = await alone.observe()
    then = "Then join the nodes. Unless they extend a cluster, Symphony is unavailable while its storage is copied."
    accounts = [key.account for node in cluster.nodes for key in stream_directories(node)]
    await get_system_account(alone, then, accounts, is_alone=True)
    session.is_confirmed = alone.is_confirmed
    return await system_user(alone.access, alone.cluster)


async def require_key_plan(primary: NodeShell, session: ChangeSession) -> None:
    """Raise ``UsageError`` if ``system_user_of`` would refuse to add the key."""
    alone = _alone(primary, session)
    plan = plan_key(await alone.observe(), alone.access, alone.shells)
    if isinstance(plan, Refusal):
        raise UsageError(f"cannot read and compare all streams: {plan.reason}")


async def start_with_key(primary: NodeShell, session: ChangeSession) -> None:
    """Start a primary whose peers are down. Its system account gets the key with that start, if needed."""
    alone = _alone(primary, session)
    lacks = lacks_system_account(await alone.observe(), alone.access)
    plan = KeyPlan(primary.name, is_extra=False, lines=(), spreads=False)
    async with alone.change("") as change, adding_key(change, plan) if lacks else nullcontext():
        await change.start(primary)


def _alone(primary: NodeShell, session: ChangeSession) -> ChangeSession:
    alone = session.at(replace(session.request, directories=(primary.place,), servers=()))
    alone.options = replace(session.options, services={"": primary.filled(primary.service)})
    alone.checks = ()
    return alone


async def unnamed_peers(
    peers: Sequence[NodeShell], named: Sequence[NodeShell], replaced: Sequence[str]
) -> list[NodeShell]:
    """Return the ``peers`` that stay in the cluster, and that are not ``named`` under any name of their hosts."""
    places = {(each.machine, each.shell.directory) for each in await read_nodes(named, {})}
    files = await read_nodes(peers, {})
    return [
        it.shell for it in files if (it.machine, it.shell.directory) not in places and it.server_name not in replaced
    ]
