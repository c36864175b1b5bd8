"""The journal entries of `remove-node`, with what a later call cannot read from the cluster."""

from __future__ import annotations

import secrets
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.journal import Journal, StepRecord, last_of_each
from symphony_doctor.model.action import Step
from symphony_doctor.safety.ledger import Record

ACTION: Final = "node.remove"


class Progress(Struct, frozen=True):
    """The state of an unfinished removal.

    ``records`` is the file with the ledger's records, ``addresses`` the node's route addresses. With ``is_emptied``,
    the doctor has stopped the node after it saw no only copy there. ``restarting`` is a node that it may have stopped.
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
        self._journal = journal
        parameters = {"node": node, "identity": identity}
        own = (each for each in last_of_each(journal.entries()).values() if each.action == ACTION)
        last = next((e for e in own if e.parameters == parameters and e.phase == journals.PLANNED), None)
        self.is_continued = last is not None
        step = last.step if last is not None else f"remove-{secrets.token_hex(3)}"
        self._record = journal.step(step, ACTION, f"Remove {node} from the cluster", node, **parameters)
        self._plan = secrets.token_hex(3)
        self._count = 0
        try:
            self.progress = msgspec.convert(last.before if last is not None else {}, Progress)
        except msgspec.ValidationError:
            self.progress = Progress()

    def update(self, words: str, **changes: object) -> None:
        """Write a new state, with a sentence for `fix log`."""
        self.progress = replace(self.progress, **changes)
        self._record.write(journals.PLANNED, words, msgspec.to_builtins(self.progress))

    def finish(self, words: str) -> None:
        """End the removal, so that a later call begins with new records."""
        self._record.write(journals.DONE, words)

    def keep(self, records: tuple[Record, ...]) -> str:
        """Store records next to the journal, and return the path of their file."""
        return str(self._journal.keep(msgspec.json.encode(records)))

    def records(self) -> tuple[Record, ...]:
        """Return the records of an earlier call; none if their file cannot be read."""
        try:
            return msgspec.json.decode(Path(self.progress.records).read_bytes(), type=tuple[Record, ...])
        except (OSError, msgspec.DecodeError):
            return ()

    def step(self, step: Step) -> StepRecord:
        """Return the record for a further step of this call, which an action makes."""
        self._count += 1
        return self._journal.step_of_action(f"{self._plan}-{self._count}", step)
