"""The progress of a plan in the journal, from which the next call continues."""

from __future__ import annotations

import hashlib
import json
import secrets
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple, Protocol

from msgspec.structs import replace

from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.journal import Journal, JournalEntry

RUNNING: Final = "running"
"""The phase of a step from its beginning until it reports a more specific phase."""

STARTING: Final = "starting"
"""The phase of a step that only has to start its node. Any later restart of that node completes it."""

RESUMABLE_SECONDS: Final = 12 * 3600.0
"""Seconds for which an unfinished restart can be continued. A later call has another reason, and needs every node."""


class RecordableStep(Protocol):
    """A step that can have entries in a ``PlanRecord``. ``action`` and ``where`` identify it."""

    action: str
    where: str
    title: str


class PlanJob(NamedTuple):
    """The identity of a command's task. A later call with the same job continues an unfinished plan."""

    cluster: str
    """distinguishes the cluster from others in the same journal"""
    digest: str

    @classmethod
    def of(cls, cluster: str, *description: object) -> PlanJob:
        """Return the job with a description. Only its digest is stored, because it can contain a secret."""
        return cls(cluster, hashlib.sha256(json.dumps(description).encode()).hexdigest()[:16])


class PlanRecord:
    """The journal entries of one plan. None has the phase ``began``, so `fix undo` does not take it for a repair."""

    def __init__(self, journal: Journal, job: PlanJob, earlier: Iterable[JournalEntry] = ()) -> None:
        """Begin a record, or continue the one that has the ``earlier`` entries."""
        self.journal = journal
        self.job = job
        self.last = {(entry.action, entry.where): entry for entry in earlier}
        """the last entry of each step, by its action and place"""
        self.is_continued = bool(self.last)
        plan_ids = (entry.step.rpartition("-")[0] for entry in self.last.values())
        self._plan_id = next(plan_ids, secrets.token_hex(3))

    def last_of(self, step: RecordableStep) -> JournalEntry | None:
        """Return the last entry of a step, from this call or an earlier one."""
        return self.last.get((step.action, step.where))

    def phase_of(self, step: RecordableStep) -> str:
        """Return how far a step has come."""
        entry = self.last_of(step)
        return journals.PLANNED if entry is None else entry.phase

    def plan(self, steps: Iterable[RecordableStep]) -> None:
        """Write the steps that have no entry yet, so that the record is unfinished until all are done."""
        new_steps = [step for step in steps if step.action and self.last_of(step) is None]
        self.journal.append(*(self._remember(step, journals.PLANNED) for step in new_steps))

    def write(
        self,
        step: RecordableStep,
        phase: str,
        words: str = "",
        facts: Mapping[str, Any] | None = None,
        server: str = "",
    ) -> None:
        """Write the phase of a step, with the ``facts`` that a later call cannot read from the cluster.

        The entry is appended to the journal, with ``words`` as its message. ``server`` is the ID of the server that the
        step is about to stop. A step without an ``action`` is not recorded.
        """
        if step.action:
            self.journal.append(self._remember(step, phase, words, facts, server))

    def fail(self, step: RecordableStep, why: str) -> None:
        """Add the reason of a failure to the last phase of a step."""
        if entry := self.last_of(step):
            self.journal.append(replace(entry, at=journals.now(), words=why))

    def finish(self) -> None:
        """Mark all steps as done, including those of earlier calls that the last plan did not need."""
        for key, entry in self.last.items():
            if entry.phase != journals.DONE:
                self.last[key] = replace(entry, at=journals.now(), phase=journals.DONE, words="", before={})
                self.journal.append(self.last[key])

    def _remember(
        self,
        step: RecordableStep,
        phase: str,
        message: str = "",
        facts: Mapping[str, Any] | None = None,
        server: str = "",
    ) -> JournalEntry:
        """Build the journal entry for a step's new ``phase``, keep it as that step's last one, and return it unwritten.

        A step keeps the ID of its first entry; a new step gets the next number in the plan. The parameters name the
        cluster and the job, by which a later call finds this plan and continues it. ``server`` is the ID of the server
        that the step is about to stop.
        """
        last = self.last_of(step)
        step_id = last.step if last else f"{self._plan_id}-{len(self.last) + 1}"
        parameters = {"node": step.where, "identity": self.job.cluster, "job": self.job.digest, "server": server}
        entry = self.journal.step(step_id, step.action, step.title, step.where, **parameters).entry(
            phase, message, facts
        )
        self.last[step.action, step.where] = entry
        return entry


def open_record(journal: Journal, job: PlanJob, *, now: float | None = None) -> PlanRecord:
    """Return the record of a job's last plan, so that the command continues it. Return a new one if that is finished.

    ``now`` is the present time in Unix seconds. If it is given, a plan that has made no progress for
    ``RESUMABLE_SECONDS`` is not continued either.
    """
    cluster_entries = [entry for entry in journal.entries() if entry.parameters.get("identity") == job.cluster]
    plan_entries = _entries_of_last_plan(cluster_entries, job)
    if not plan_entries:
        return PlanRecord(journal, job)
    # A later job may have started a node that this plan left stopped. The record must include such starts.
    end_of_plan = cluster_entries.index(plan_entries[-1])
    later_entries = cluster_entries[end_of_plan:]
    record = PlanRecord(journal, job, _with_later_starts(plan_entries, later_entries))

    is_unfinished = any(entry.phase != journals.DONE for entry in record.last.values())
    is_recent = now is None or _is_recent(plan_entries, now)
    return record if is_unfinished and is_recent else PlanRecord(journal, job)


def _entries_of_last_plan(entries: Sequence[JournalEntry], job: PlanJob) -> list[JournalEntry]:
    """Return the journal entries of the last plan that ran for a job; empty if the job has never run.

    The ID of a step is the ID of its plan and a number, as in PLAN-1 and PLAN-2.
    """
    job_entries = [entry for entry in entries if entry.parameters.get("job") == job.digest]
    if not job_entries:
        return []
    plan_id, _, _ = job_entries[-1].step.rpartition("-")
    return [entry for entry in job_entries if entry.step.startswith(f"{plan_id}-")]


def _with_later_starts(
    plan_entries: Iterable[JournalEntry], later_entries: Iterable[JournalEntry]
) -> list[JournalEntry]:
    """Return the last journal entry of each step of a plan.

    A step that only had to start its node (``STARTING``) counts as done if ``later_entries`` show that another plan has
    completed the same action on that node.
    """
    last_by_step = {(entry.action, entry.where): entry for entry in plan_entries}
    for later_entry in later_entries:
        step_key = (later_entry.action, later_entry.where)
        plan_entry = last_by_step.get(step_key)
        if plan_entry is not None and plan_entry.phase == STARTING and later_entry.phase == journals.DONE:
            last_by_step[step_key] = replace(plan_entry, at=later_entry.at, phase=journals.DONE)
    return list(last_by_step.values())


def _is_recent(entries: Sequence[JournalEntry], now: float) -> bool:
    """Tell whether the plan with these journal entries is recent enough to be continued.

    Its age counts from the last step that was done, or from its first entry if none was. Other entries do not count,
    because a job that fails every hour must expire too.
    """
    done_entries = [entry for entry in entries if entry.phase == journals.DONE]
    last_progress = done_entries[-1] if done_entries else entries[0]
    try:
        progress_time = datetime.fromisoformat(last_progress.at).timestamp()
    except ValueError:
        return False
    return abs(now - progress_time) < RESUMABLE_SECONDS
