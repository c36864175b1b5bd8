"""Lasting signing keys in the accounts of users. One step of the journal stands for all those of a cluster."""

from __future__ import annotations

import secrets
from typing import Final

from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.keys import push_cost, system_account
from symphony_doctor.model.words import first_few, plural

ACTION: Final = "account.lasting-keys"


def record(session: ChangeSession) -> str:
    """Return the ID of the journal step whose undo removes all lasting signing keys from the cluster's accounts.

    The system account identifies the cluster. Write a new step if the earlier one was undone, or if the journal lacks
    it, as on a new host.
    """
    system = system_account(session.cluster) or ""
    for entry in journals.last_entry_by_step(session.journal.entries()).values():
        is_key_step_of_cluster = entry.action == ACTION and entry.parameters["system"] == system
        if is_key_step_of_cluster and entry.phase != journals.UNDONE:
            return entry.step
    title = "Add a lasting signing key to accounts"
    step = session.journal.step(f"{secrets.token_hex(3)}-1", ACTION, title, "account JWTs", system=system)
    # `fix undo` offers only steps that have a `began` entry
    session.journal.append(step.entry(journals.BEGAN), step.entry(journals.DONE))
    return step.template.step


async def remove(entry: journals.JournalEntry, session: ChangeSession) -> str:
    """Undo ``entry``: remove the signing keys that the doctor has left in all accounts but the system account.

    Ask first if clients could notice the pushes. Return a message. Raises ``RepairRefused`` or ``RepairFailed``.
    """
    cluster = session.cluster
    system = system_account(cluster)
    if system != entry.parameters["system"]:
        raise RepairRefused("this cluster has another system account")

    # the doctor writes a salt into an account's JWT only when it leaves a lasting key there
    accounts = [account.key for account in cluster.accounts if account.token.key_salt and account.key != system]
    _confirm_pushes(session, cluster, accounts)
    failures = await _remove_keys(session, cluster, accounts)
    if failures:
        raise RepairFailed(first_few(failures, 3))

    message = f"removed the lasting signing key from {plural(len(accounts), 'account')}"
    journals.StepJournal(session.journal, entry).write(journals.UNDONE, message)
    return message


def _confirm_pushes(session: ChangeSession, cluster: Cluster, accounts: list[str]) -> None:
    """Ask the user if clients could notice a push of these accounts' JWTs. Raises ``RepairRefused`` after a no."""
    cost_lines = push_cost(accounts, cluster)
    session.dialogue.show(cost_lines)
    if cost_lines and not session.dialogue.agrees("Continue?"):
        raise RepairRefused("it was not confirmed")


async def _remove_keys(session: ChangeSession, cluster: Cluster, accounts: list[str]) -> list[str]:
    """Remove the lasting signing key from each account, even if some fail. Return the messages of the failures."""
    server_count = sum(1 for node in cluster.nodes if node.is_up)
    failures = []
    async with session.keys.clients(cluster) as clients:
        logins, system_client = await clients.open()
        for account in accounts:
            try:
                await logins.remove_lasting_key(system_client, account, server_count)
            except FAILURES as error:
                failures.append(str(error))
    return failures
