"""The progress of ``restart`` in the journal, from which the next call continues."""

from __future__ import annotations

import hashlib
import json
import secrets
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.journal import Journal, JournalEntry, last_entry_by_step

ACTION: Final = "node.rolling-restart"

STARTING: Final = "starting"
"""The phase of a node that was stopped, and on which the command has succeeded."""

RESUMABLE_SECONDS: Final = 12 * 3600.0
"""Seconds for which an unfinished restart can be continued. A later call has another reason, and needs every node."""


class RestartRecord(Struct, frozen=True):
    """One rolling restart. ``last`` has the last entry of each node that an earlier call wrote.

    No entry has the phase ``began``, so that ``fix undo`` does not take a restart for the last repair.
    """

    journal: Journal
    plan: str
    names: tuple[str, ...]
    identity: str
    """what distinguishes the cluster from others in the same journal"""
    job: str
    """digest of the nodes and the command; the command itself can contain a secret"""
    last: Mapping[str, JournalEntry] = {}

    def begin(self, order: Iterable[str]) -> None:
        """Write a ``planned`` entry for each node name in ``order``, unless an earlier call has written one."""
        entries = [self._entry(name, journals.PLANNED) for name in order if name not in self.last]
        self.journal.append(*entries)

    def note(self, name: str, phase: str, server: str = "") -> None:
        """Write the phase of a node, with the id of the server that is about to stop."""
        self.journal.append(self._entry(name, phase, server))

    def fail(self, name: str, why: str) -> None:
        """Add the reason of a failure to the last phase of a node."""
        last_entry = last_entry_by_step(self.journal.entries())[self._step_id(name)]
        self.journal.append(replace(last_entry, at=journals.now(), words=why))

    def _entry(self, name: str, phase: str, server: str = "") -> JournalEntry:
        """Return the journal entry for a phase of a node, without writing it.

        ``server`` is the ID of the server that is about to stop. ``identity`` (the cluster) and ``job`` (a digest of
        the nodes and the command) let a later call find the entry.
        """
        parameters = {"node": name, "identity": self.identity, "job": self.job, "server": server}
        step = self.journal.step(self._step_id(name), ACTION, f"Restart {name}", name, **parameters)
        return step.entry(phase)

    def _step_id(self, name: str) -> str:
        """Return the ID of a node's step in the journal: the plan's ID, and the node's position from 1."""
        return f"{self.plan}-{self.names.index(name) + 1}"


def open_record(
    journal: Journal, names: Iterable[str], command: str, *, identity: str, now: float, resumes: bool
) -> RestartRecord:
    """Return the record of a rolling restart of the nodes ``names``, with ``command`` to run while each is down.

    With ``resumes``, continue the last restart of the same job (the same nodes and command) if it is unfinished and
    recent. Otherwise, return a new record. ``identity`` distinguishes the cluster from others in the journal.
    """
    nodes = tuple(sorted(names))
    job_json = json.dumps([nodes, command])
    job = hashlib.sha256(job_json.encode()).hexdigest()[:16]
    restart_entries = [entry for entry in journal.entries() if entry.action == ACTION]
    cluster_entries = [entry for entry in restart_entries if entry.parameters.get("identity") == identity]
    job_entries = [entry for entry in cluster_entries if entry.parameters.get("job") == job]
    if resumes and job_entries:
        # the steps of one rolling restart, one for each node, have the IDs PLAN-1, PLAN-2 and so on
        plan, _, _ = job_entries[-1].step.rpartition("-")
        plan_entries = tuple(entry for entry in cluster_entries if entry.step.startswith(f"{plan}-"))
        last_entries = _last_entry_by_node(plan_entries, cluster_entries)
        is_unfinished = any(entry.phase != journals.DONE for entry in last_entries.values())
        if is_unfinished and _is_recent(plan_entries, now):
            return RestartRecord(journal=journal, plan=plan, names=nodes, identity=identity, job=job, last=last_entries)
    return RestartRecord(journal=journal, plan=secrets.token_hex(3), names=nodes, identity=identity, job=job)


def _last_entry_by_node(
    plan_entries: tuple[JournalEntry, ...], cluster_entries: Sequence[JournalEntry]
) -> dict[str, JournalEntry]:
    """Return each node's last entry among ``plan_entries``, which are those of one rolling restart.

    ``cluster_entries`` are those of all the cluster's restarts, oldest first. If a node was left in the phase
    ``starting`` and a later restart has completed it, return that ``done`` entry instead.
    """
    last_entries = {entry.where: entry for entry in last_entry_by_step(plan_entries).values()}
    end_of_plan = cluster_entries.index(plan_entries[-1])
    for entry in cluster_entries[end_of_plan:]:
        node = entry.where
        was_starting = node in last_entries and last_entries[node].phase == STARTING
        if was_starting and entry.phase == journals.DONE:
            last_entries[node] = entry
    return last_entries


def _is_recent(entries: Sequence[JournalEntry], now: float) -> bool:
    """Tell whether the rolling restart with these journal entries is recent enough to be continued.

    Its age counts from the last node that was done, or from its first entry if none was. Other entries do not count,
    because a job that fails every hour must expire too.
    """
    done_entries = [entry for entry in entries if entry.phase == journals.DONE]
    last_progress = done_entries[-1] if done_entries else entries[0]
    try:
        progress_time = datetime.fromisoformat(last_progress.at).timestamp()
    except ValueError:
        return False
    return abs(now - progress_time) < RESUMABLE_SECONDS
