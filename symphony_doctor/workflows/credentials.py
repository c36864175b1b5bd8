"""A signer for users of the system account: a seed of a node, or a key that is added with one restart."""

from __future__ import annotations

import time

from symphony_doctor.changes import system_key
from symphony_doctor.changes.access import endpoints_of, temporary_user
from symphony_doctor.changes.session import ChangeSession
from symphony_doctor.changes.system_access import PUSH_ONLY, adding_key, plan_key
from symphony_doctor.errors import NotDoneError
from symphony_doctor.join.text import wrapped
from symphony_doctor.model.action import Access, Refusal, RepairRefused
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.keys import system_account
from symphony_doctor.sources.nats.own_users import USER_INFO, Signer
from symphony_doctor.workflows.access_step import with_ssh


async def find_signer(session: ChangeSession) -> Signer | None:
    """Return a seed whose users the servers accept; ``None`` after a dry run. Raises ``DoctorError``."""
    account = system_account(await session.observe()) or ""
    try:
        seed = await _working_seed(session, account)
        if seed is None:
            seed = await _add_key(session, account)
        elif session.options.dry_run:
            session.dialogue.tell("symphony.config has a seed for the system account. The cluster needs no change.")
            return None
    except RepairRefused as error:
        raise NotDoneError(f"cannot make credentials: {error}") from None
    return Signer(account, seed, "") if seed is not None else None


async def _working_seed(session: ChangeSession, account: str) -> str | None:
    """Return a seed that needs no change. While no server is up, nothing can be tried."""
    access = session.access
    cluster = session.cluster
    try:
        seed = await access.signer(account, cluster)
    except RepairRefused:
        return None
    every = endpoints_of(cluster, access)
    user = temporary_user(Access(account, (USER_INFO,)), seed, time.time())
    accepted = await system_key.accepting(every, user, session.request.seconds)
    if len(accepted) == len(every):
        return seed
    is_added = any(each.key_salt for each in (found.token for found in cluster.accounts if found.key == account))
    if not is_added and not accepted:
        raise RepairRefused(f"the servers reject a user from the seed in symphony.config. Run {doctor_command('run')}")
    return None if is_added else seed


async def _add_key(session: ChangeSession, account: str) -> str | None:
    """Plan, confirm and add the key. An interrupted run is continued."""
    found = await system_key.find(session.access, session.cluster, session.request.seconds)
    plan = PUSH_ONLY if await found.accepting() else plan_key(session.cluster, session.access, session.shells)
    if isinstance(plan, Refusal):
        raise RepairRefused(with_ssh(session, plan))
    lines = (line for each in plan.lines for line in wrapped(each, "  "))
    session.dialogue.show(("symphony.config has no seed of the system account. Plan, once for the cluster:", *lines))
    if session.options.dry_run:
        return None
    async with session.change() as change, adding_key(change, plan):
        return await session.access.signer(account, session.cluster)
