"""A signer for users of the system account: a seed of a node, or a key that is added with one restart."""

from __future__ import annotations

import time

from symphony_doctor.changes.join.text import wrapped
from symphony_doctor.changes.session import system_key
from symphony_doctor.changes.session.access import endpoints_of, temporary_user
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.changes.session.system_access import PUSH_ONLY, KeyPlan, adding_key, plan_key
from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.model import timing
from symphony_doctor.model.action import Access, Refusal, RepairRefused
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.keys import system_account
from symphony_doctor.safety.gate import Gate
from symphony_doctor.sources.nats.own_users import USER_INFO, UserSigner
from symphony_doctor.workflows.access_step import refusal_with_next_command


async def find_signer(session: ChangeSession) -> UserSigner | None:
    """Return a signer of system users that the servers accept, and add a key for it if necessary.

    Return ``None`` after a dry run. Raises ``DoctorError``.
    """
    cluster = await session.observe()
    account = system_account(cluster) or ""
    try:
        seed = await _working_seed(session, account)
        if seed is None:
            seed = await _add_key(session, account)
        elif session.options.dry_run:
            session.dialogue.notify("symphony.config has a seed for the system account. The cluster needs no change.")
            return None
    except RepairRefused as error:
        raise NotDoneError(f"cannot make credentials: {error}") from None
    return UserSigner(account, seed, "") if seed is not None else None


async def _working_seed(session: ChangeSession, account: str) -> str | None:
    """Return a seed that signs users of the account; ``None`` if the doctor's signing key must be added or spread.

    If the account has the doctor's key, all running servers must accept a test login. With Symphony's own seed, one is
    enough, and ``RepairRefused`` is raised if all reject it. If no server is up, the seed is returned untested.
    """
    access = session.access
    cluster = session.cluster
    try:
        seed = await access.signer(account, cluster)
    except RepairRefused:
        return None
    endpoints = endpoints_of(cluster, access)
    user = temporary_user(Access(account, (USER_INFO,)), seed, time.time())
    accepting_endpoints = await system_key.accepting(endpoints, user, session.request.seconds)
    if len(accepting_endpoints) == len(endpoints):
        return seed
    has_doctor_key = any(candidate.token.key_salt for candidate in cluster.accounts if candidate.key == account)
    if has_doctor_key:
        return None
    if not accepting_endpoints:
        raise RepairRefused(f"the servers reject a user from the seed in symphony.config. Run {doctor_command('run')}")
    return seed


async def _add_key(session: ChangeSession, account: str) -> str | None:
    """Plan, confirm and add a signing key to the system account. Return its seed; ``None`` after a dry run.

    If an interrupted run has left the key on some servers, it is only pushed to the others, without a restart.
    """
    key = await system_key.find(session.access, session.cluster, session.request.seconds)
    servers_with_key = await key.accepting()
    plan = PUSH_ONLY if servers_with_key else await plan_key_after_catch_up(session)
    if isinstance(plan, Refusal):
        raise RepairRefused(refusal_with_next_command(session, plan))
    lines = ["symphony.config has no readable seed of the system account. Plan, once for the cluster:"]
    for sentence in plan.lines:
        lines.extend(wrapped(sentence, "  "))
    session.dialogue.show(lines)
    if session.options.dry_run:
        return None
    async with session.change() as change, adding_key(change, plan):
        return await session.access.signer(account, session.cluster)


async def plan_key_after_catch_up(session: ChangeSession) -> KeyPlan | Refusal:
    """Plan the restart that loads the key. If a replica that is behind may prevent it, wait briefly for that replica.

    While clients write, a single sample can show a healthy replica as behind.
    """

    def plan() -> KeyPlan | Refusal:
        # a person can accept the pause that a stale peer makes necessary, but --yes alone does not
        return plan_key(session.cluster, session.access, session.shells, lost=() if session.dialogue.can_ask else None)

    first_plan = plan()
    gate = Gate(session.cluster, is_preview=True)
    may_catch_up = any(gate.stopping((node.name,)).needs_second_sample for node in session.cluster.nodes)
    if not isinstance(first_plan, Refusal) or not may_catch_up:
        return first_plan
    await session.wait_for(
        lambda _report: not isinstance(plan(), Refusal), timing.ELECTION_ROUND, goal="for a replica to catch up"
    )
    return plan()
