"""The facts that a join needs before it plans: the nodes' working directories, and a user of the system account."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.derivation.node_files import read_nodes
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session import system_key
from symphony_doctor.changes.session.node_services import likely_service
from symphony_doctor.changes.session.repair_access import system_user, with_service
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.changes.session.system_access import KeyPlan, adding_key, lacks_system_account, plan_key
from symphony_doctor.common.errors import UsageError
from symphony_doctor.model.action import Refusal, RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.keys import system_account
from symphony_doctor.safety.gate import OUTAGE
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
    """Read the files of each node, and make a user of the system account from the seeds of the first, the primary.

    Each node is read alone, because they are not one cluster yet. The returned shells have the working directory of
    their node, and a command that controls its service.
    """
    # the plan connects to the primary before any diagnosis, so any tunnels must be opened here
    are_all_remote = all(shell.place.host is not None for shell in shells)
    only_files = replace(session.request, network=False, opens_tunnels=are_all_remote, read_logs=False)
    sessions = []
    nodes = []
    for shell in shells:
        node_session = session.at(replace(only_files, directories=(shell.place,)))
        sessions.append(node_session)
        cluster = await node_session.observe()
        nodes.append(_first_node_with_directory(cluster))
    completed_shells = _complete_shells(shells, nodes)

    primary_session = sessions[0]
    primary_node = nodes[0]
    user: Credentials | str
    try:
        seeds_only = replace(primary_session.access, given={})
        user = await system_user(seeds_only, primary_session.cluster)
    except RepairRefused as error:
        user = str(error)
    return Survey(
        shells=completed_shells,
        account=system_account(primary_session.cluster),
        user=user,
        tls=primary_session.access.tls,
        is_up=primary_node is not None and primary_node.has_process,
    )


def _first_node_with_directory(cluster: Cluster) -> Node | None:
    for node in cluster.nodes:
        if node.directory is not None:
            return node
    return None


def _complete_shells(shells: Sequence[NodeShell], nodes: Sequence[Node | None]) -> tuple[NodeShell, ...]:
    """Give each shell the user and the working directory of its node, and a service command if it has none.

    ``nodes`` has the node of each shell, or ``None`` if it could not be read.
    """
    readable_nodes = [node for node in nodes if node is not None]
    completed = []
    for shell, node in zip(shells, nodes, strict=True):
        place = shell.place if node is None else with_service(shell.place, node)
        service = shell.service or likely_service(node, readable_nodes)
        completed.append(replace(shell, place=place, service=service))
    return tuple(completed)


def has_unfinished_key(session: ChangeSession) -> bool:
    """Tell whether the last attempt to add a key to the system account was interrupted, or failed."""
    phases = [entry.phase for entry in session.journal.entries() if entry.action == system_key.ACTION]
    return bool(phases) and phases[-1] in {journals.BEGAN, journals.FAILED}


async def system_user_of(primary: NodeShell, session: ChangeSession) -> Credentials:
    """Return a user of the primary's system account. Raises ``RepairRefused``.

    If no seed can sign such a user, first add a signing key to that account. Its confirmation covers the join too.
    """
    primary_session = _session_for_primary(primary, session)
    propose_keys(primary_session)
    cluster = await primary_session.observe()
    next_step = (
        "Then join the nodes. Unless they extend a cluster, Symphony is unavailable while its storage is copied."
    )
    # the accounts that have streams on the primary
    accounts: list[str] = []
    for node in cluster.nodes:
        accounts.extend(stream.account for stream in stream_directories(node))
    await get_system_account(primary_session, next_step, accounts, is_alone=True)
    # the operator has agreed to the key and to ``next_step``, so the plan of the join needs no second question
    if primary_session.is_confirmed:
        session.confirm_next_plan()
    return await system_user(primary_session.access, primary_session.cluster)


async def require_key_plan(primary: NodeShell, session: ChangeSession) -> None:
    """Raise ``UsageError`` if the doctor could not add a signing key to the primary's system account."""
    primary_session = _session_for_primary(primary, session)
    cluster = await primary_session.observe()
    plan = plan_key(cluster, primary_session.access, primary_session.shells)
    if isinstance(plan, Refusal):
        raise UsageError(f"cannot read and compare all streams: {plan.reason}")


async def start_with_key(primary: NodeShell, session: ChangeSession) -> None:
    """Start a primary whose peers are down. Without access to its system account, add a signing key at that start."""
    primary_session = _session_for_primary(primary, session)
    cluster = await primary_session.observe()
    needs_key = lacks_system_account(cluster, primary_session.access)
    # the key needs no extra restart, and the other nodes get it through the join
    plan = KeyPlan(primary.name, is_extra=False, lines=(), spreads=False)
    async with primary_session.change(question="") as change:
        around_start = adding_key(change, plan) if needs_key else nullcontext()
        async with around_start:
            await change.start(primary, OUTAGE)


def _session_for_primary(primary: NodeShell, session: ChangeSession) -> ChangeSession:
    """Return a session that reads only the primary's directory, uses its service command, and runs no checks."""
    request = replace(session.request, directories=(primary.place,), servers=())
    # the empty name sets the default command for all nodes
    options = replace(session.options, services={"": primary.filled(primary.service)})
    return session.at(request, options=options, checks=())


async def unnamed_peers(
    peers: Sequence[NodeShell], named: Sequence[NodeShell], replaced: Sequence[str]
) -> list[NodeShell]:
    """Return the ``peers`` that are neither ``replaced`` nor among the nodes that the user has ``named``.

    Nodes are compared by machine and directory, because a host can have several names.
    """
    named_nodes = await read_nodes(named, {})
    named_places = {(node.machine, node.shell.directory) for node in named_nodes}
    unnamed = []
    for peer in await read_nodes(peers, {}):
        is_named = (peer.machine, peer.shell.directory) in named_places
        if not is_named and peer.server_name not in replaced:
            unnamed.append(peer.shell)
    return unnamed
