"""Lasting signing keys in the accounts of users. One step of the journal stands for all those of a cluster."""

from __future__ import annotations

import secrets
from typing import Final

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.session import ChangeSession
from symphony_doctor.jetstream.errors import FAILURES
from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.model.keys import push_cost, system_account
from symphony_doctor.model.words import first_few, plural

ACTION: Final = "account.lasting-keys"


def record(session: ChangeSession) -> str:
    """Return the step whose undo removes the keys. It is written if the journal lacks it, as on a new host."""
    system = system_account(session.cluster) or ""
    for each in journals.last_of_each(session.journal.entries()).values():
        if each.action == ACTION and each.parameters["system"] == system and each.phase != journals.UNDONE:
            return each.step
    title = "Add a lasting signing key to accounts"
    step = session.journal.step(f"{secrets.token_hex(3)}-1", ACTION, title, "account JWTs", system=system)
    session.journal.append(step.entry(journals.BEGAN), step.entry(journals.DONE))
    return step.template.step


async def remove(entry: journals.Entry, session: ChangeSession) -> str:
    """Remove the keys from all accounts, and return a message. Raises ``RepairRefused`` or ``RepairFailed``."""
    cluster = session.cluster
    left = []
    if (system := system_account(cluster)) != entry.parameters["system"]:
        raise RepairRefused("this cluster has another system account")
    accounts = [each.key for each in cluster.accounts if each.token.key_salt and each.key != system]
    session.dialogue.show(cost := push_cost(accounts, cluster))
    if cost and not session.dialogue.agrees("Continue?"):
        raise RepairRefused("it was not confirmed")
    async with session.keys.clients(cluster) as clients:
        logins, client = await clients.open()
        for account in accounts:
            try:
                await logins.remove_lasting_key(client, account, sum(each.is_up for each in cluster.nodes))
            except FAILURES as error:
                left.append(str(error))
    if left:
        raise RepairFailed(first_few(left, 3))
    words = f"removed the lasting signing key from {plural(len(accounts), 'account')}"
    journals.StepRecord(session.journal, entry).write(journals.UNDONE, words)
    return words
