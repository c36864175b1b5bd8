"""The journal entries of `remove-node`, with the facts that a later call cannot read from the cluster."""

from __future__ import annotations

import secrets
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.journal import Journal, StepRecord, last_entry_by_step
from symphony_doctor.model.action import Step
from symphony_doctor.safety.ledger import Record

ACTION: Final = "node.remove"


class Progress(Struct, frozen=True):
    """The state of an unfinished removal.

    ``records`` is the file with the ledger's records, ``addresses`` the node's route addresses. With ``is_emptied``,
    the doctor has stopped the node after it verified that no data exists only there. ``restarting`` is a node that the
    doctor may have stopped for a restart.
    """

    records: str = ""
    addresses: tuple[str, ...] = ()
    is_emptied: bool = False
    restarting: str = ""


class RemovalJournal:
    """The entries for the removal of one node. ``identity`` distinguishes clusters.

    Only the edits of files have an entry ``began``, so `fix undo` offers no other step.
    """

    def __init__(self, journal: Journal, node: str, identity: str) -> None:
        """Continue the unfinished removal of the node if the journal has one. Otherwise, prepare a new step.

        ``identity`` distinguishes the cluster from others in the same journal.
        """
        self._journal = journal
        parameters = {"node": node, "identity": identity}
        unfinished = _unfinished_removal(journal, parameters)
        self.is_continued = unfinished is not None
        if unfinished is None:
            step_id = f"remove-{secrets.token_hex(3)}"
            self.progress = Progress()
        else:
            step_id = unfinished.step
            self.progress = _progress_in(unfinished)
        self._record = journal.step(step_id, ACTION, f"Remove {node} from the cluster", node, **parameters)
        self._plan_id = secrets.token_hex(3)
        """the prefix of the IDs of this call's individual steps; ``_record`` stands for the whole removal"""
        self._step_count = 0

    def update(self, message: str, **changes: object) -> None:
        """Change fields of ``progress``, and write it to the journal with a message for `fix log`."""
        self.progress = replace(self.progress, **changes)
        # the phase `planned` marks the removal as unfinished
        self._record.write(journals.PLANNED, message, msgspec.to_builtins(self.progress))

    def finish(self, message: str) -> None:
        """Mark the removal as done in the journal, so that a later call does not continue it."""
        self._record.write(journals.DONE, message)

    def keep(self, records: tuple[Record, ...]) -> str:
        """Store the ledger's records of the streams next to the journal, and return the path of their file."""
        return str(self._journal.keep(msgspec.json.encode(records)))

    def records(self) -> tuple[Record, ...]:
        """Return the ledger's records of the streams, as ``keep`` stored them; none if their file cannot be read."""
        try:
            return msgspec.json.decode(Path(self.progress.records).read_bytes(), type=tuple[Record, ...])
        except (OSError, msgspec.DecodeError):
            return ()

    def step(self, step: Step) -> StepRecord:
        """Give the step of an action the next number of this call, and return its record."""
        self._step_count += 1
        return self._journal.step_of_action(f"{self._plan_id}-{self._step_count}", step)


def _unfinished_removal(journal: Journal, parameters: dict[str, str]) -> journals.JournalEntry | None:
    """Return the last entry of an unfinished removal with these parameters, or ``None``."""
    for entry in last_entry_by_step(journal.entries()).values():
        is_same_removal = entry.action == ACTION and entry.parameters == parameters
        # a removal stays in the phase `planned` until it is done
        if is_same_removal and entry.phase == journals.PLANNED:
            return entry
    return None


def _progress_in(entry: journals.JournalEntry) -> Progress:
    """Return the progress that an entry stores; the initial state if it is invalid."""
    try:
        return msgspec.convert(entry.before, Progress)
    except msgspec.ValidationError:
        return Progress()
