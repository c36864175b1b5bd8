"""The journal entry of `remove-node` up to release 0.5.0: one step for the whole removal, with all its progress."""

from __future__ import annotations

from typing import Final

from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.journal import StepJournal, last_entry_by_step
from symphony_doctor.changes.session.runner.node_steps import RestartNode
from symphony_doctor.changes.session.runner.record import STARTING, PlanRecord, RecordableStep
from symphony_doctor.safety.gate import AcceptedRisks

_ACTION: Final = "node.remove"


def continue_earlier_removal(record: PlanRecord, removal: RecordableStep, *, is_dry_run: bool) -> None:
    """Take over a removal of the same node that a release up to 0.5.0 has left unfinished in the journal.

    Copy its progress into ``record``, and close its journal entry. A dry run takes it over only in memory.
    """
    journal = record.journal
    parameters = {"node": removal.where, "identity": record.job.cluster}
    for entry in last_entry_by_step(journal.entries()).values():
        is_unfinished_removal = entry.action == _ACTION and entry.phase == journals.PLANNED
        if not is_unfinished_removal or entry.parameters != parameters:
            continue
        if is_dry_run:
            # `last` has the latest entry of each step, which the plan continues from
            record.last[removal.action, removal.where] = entry
            continue
        restarting_node = entry.before.get("restarting")
        if restarting_node:
            # the earlier run was interrupted in a restart of this node, so record that it still has to be started
            record.write(RestartNode(restarting_node, record, AcceptedRisks()), STARTING)
        record.write(removal, journals.PLANNED, entry.words, entry.before)
        # close the earlier release's entry
        StepJournal(journal, entry).write(journals.DONE, "continued in another plan")
