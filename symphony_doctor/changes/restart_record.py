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
from symphony_doctor.changes.journal import Entry, Journal, last_of_each

ACTION: Final = "node.rolling-restart"

STARTING: Final = "starting"
"""The phase of a node that was stopped, and on which the command has succeeded."""

VALID: Final = 12 * 3600.0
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
    last: Mapping[str, Entry] = {}

    def begin(self, order: Iterable[str]) -> None:
        """Write the nodes that no earlier call has planned, in the order of their restarts."""
        self.journal.append(*(self._entry(name, journals.PLANNED) for name in order if name not in self.last))

    def note(self, name: str, phase: str, server: str = "") -> None:
        """Write the phase of a node, with the id of the server that is about to stop."""
        self.journal.append(self._entry(name, phase, server))

    def fail(self, name: str, why: str) -> None:
        """Add the reason of a failure to the last phase of a node."""
        last = last_of_each(self.journal.entries())[self._entry(name, "").step]
        self.journal.append(replace(last, at=journals.now(), words=why))

    def _entry(self, name: str, phase: str, server: str = "") -> Entry:
        parameters = {"node": name, "identity": self.identity, "job": self.job, "server": server}
        number = f"{self.plan}-{self.names.index(name) + 1}"
        return self.journal.step(number, ACTION, f"Restart {name}", name, **parameters).entry(phase)


def open_record(
    journal: Journal, names: Iterable[str], command: str, *, identity: str, now: float, resumes: bool
) -> RestartRecord:
    """Return the last restart of the cluster if it is the same job, unfinished and recent; else a new one."""
    nodes = tuple(sorted(names))
    job = hashlib.sha256(json.dumps([nodes, command]).encode()).hexdigest()[:16]
    own = [each for each in journal.entries() if each.action == ACTION and each.parameters.get("identity") == identity]
    plans = [each.step.rpartition("-")[0] for each in own if each.parameters.get("job") == job]
    if resumes and plans:
        entries = tuple(each for each in own if each.step.startswith(f"{plans[-1]}-"))
        last = {each.where: each for each in last_of_each(entries).values()}
        for each in own[own.index(entries[-1]) :]:
            # another job has brought back the node that did not start
            if each.phase == journals.DONE and each.where in last and last[each.where].phase == STARTING:
                last[each.where] = each
        is_open = any(each.phase != journals.DONE for each in last.values())
        if is_open and _is_recent(entries, now):
            return RestartRecord(journal, plans[-1], nodes, identity, job, last)
    return RestartRecord(journal, secrets.token_hex(3), nodes, identity, job)


def _is_recent(entries: Sequence[Entry], now: float) -> bool:
    """Judge by the last node that was finished, else by the start: a job that fails every hour must expire too."""
    progress = next((each for each in reversed(entries) if each.phase == journals.DONE), entries[0])
    try:
        return abs(now - datetime.fromisoformat(progress.at).timestamp()) < VALID
    except ValueError:
        return False
