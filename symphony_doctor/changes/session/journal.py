"""The journal of repairs: each planned step, the state that it replaced and its result, as JSON lines.

It is append-only, and each line is synced before the repair continues. Every line is searched for the secrets that this
run has read, and they are masked. If data needed for an undo contains a secret, the step is refused.
"""

from __future__ import annotations

import hashlib
import json
import os
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.changes.atomic_files import synchronise, write_all, writing
from symphony_doctor.common.errors import InputError, JournalError, LeakError, UsageError
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.action import ActionStep
from symphony_doctor.model.evidence import Missing
from symphony_doctor.sources.files.reading import read_file

NAME = "journal.jsonl"
VERSION = 1
"""The format version of each line, because several releases can append to one journal. The default is 1."""
KEPT = "kept"
"""The folder for backups of files, next to the journal."""

# the phases of a step
PLANNED = "planned"
BEGAN = "began"
DONE = "done"
FAILED = "failed"
REFUSED = "refused"
UNDONE = "undone"

# the phases of a temporary signing key
ADDED = "added"
REMOVED = "removed"

INEFFECTIVE = "ineffective"
"""The only phase of the entry for a remedy whose finding has stayed."""
HARMFUL = "made worse"
"""The only phase of the entry for a remedy that has made things worse."""

_MAX_BYTES = 256 * 1024 * 1024


class JournalEntry(Struct, frozen=True):
    """One line of the journal.

    ``at`` is RFC 3339, ``before`` the state that the step replaces, ``words`` its result.
    """

    at: str
    step: str
    phase: str
    action: str
    title: str
    where: str
    finding: str
    parameters: Mapping[str, str]
    access: Mapping[str, Any] | None = None
    before: Mapping[str, Any] = field(default_factory=dict)
    words: str = ""
    cluster: str = ""


class _Versioned(Struct, frozen=True):
    """The one key that lines of all versions have in common."""

    version: int = 1


def default_directory(environment: Mapping[str, str]) -> Path:
    """Return ``$XDG_STATE_HOME/symphony-doctor``. If that variable is unset or relative, use ``~/.local/state``."""
    base = environment.get("XDG_STATE_HOME")
    if base and Path(base).is_absolute():
        return Path(base) / "symphony-doctor"
    return Path(environment.get("HOME", "/")) / ".local" / "state" / "symphony-doctor"


def now() -> str:
    """Return the current time in the journal's format, RFC 3339 in UTC."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


class Journal:
    """The journal in one directory."""

    def __init__(
        self, directory: Path, leaks: Callable[[str], tuple[object, ...]], mask: Callable[[str], str] | None = None
    ) -> None:
        """Use the journal in ``directory``, without touching the disk yet.

        ``leaks`` returns the secrets in a text, and ``mask`` removes them from a line. Without ``mask``, an entry that
        contains a secret is refused.
        """
        self.directory = directory
        self.cluster = ""
        """name and nodes of the cluster, for the entries that follow"""
        self._find_secrets = leaks
        self._mask = mask

    @property
    def path(self) -> Path:
        """Return the path of the journal file."""
        return self.directory / NAME

    def prepare(self) -> None:
        """Create the journal's directory, readable only by its owner. Raises ``UsageError`` on failure."""
        try:
            self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            reason = error.strerror or "cannot create the directory"
            raise UsageError(f"--journal: {self.directory}: {reason.lower()}") from None

    def step(self, number: str, action: str, title: str, where: str = "", /, **parameters: str) -> StepJournal:
        """Return the object that writes the journal entries of a step. Nothing is written yet.

        ``number`` is the step's ID, and ``where`` the thing that it changes. Each entry gets its time and phase later.
        """
        template = JournalEntry(
            at="", step=number, phase="", action=action, title=title, where=where, finding="", parameters=parameters
        )
        return StepJournal(self, template)

    def step_of_action(self, number: str, step: ActionStep, finding: str = "") -> StepJournal:
        """Return the record of a step that an action has planned, with all that its undo needs.

        ``number`` is the step's ID, and ``finding`` identifies the finding that it repairs. Nothing is written yet;
        each entry gets its time and phase later.
        """
        template = JournalEntry(
            at="",
            step=number,
            phase="",
            action=step.action,
            title=step.title,
            where=step.where,
            finding=finding,
            parameters=dict(step.parameters),
            access=msgspec.to_builtins(step.access),
        )
        return StepJournal(self, template)

    def append(self, *entries: JournalEntry) -> None:
        """Add lines and wait until they are on the disk; raise ``JournalError``, or ``LeakError`` for a secret."""
        if not entries:
            return
        try:
            lines = [self._encode(entry) for entry in entries]
            self._append_synced("\n".join(lines))
        except OSError as error:
            raise _write_error(self.path, error) from None

    def _encode(self, entry: JournalEntry) -> str:
        """Return an entry as a line of JSON with its secrets masked. Raises ``LeakError`` if they cannot be masked."""
        line = json.dumps({**msgspec.to_builtins(entry), "version": VERSION}, separators=(",", ":"))
        leaks = self._find_secrets(line)
        if not leaks:
            return line
        # an undo restores the state in a `began` entry, so a mask would corrupt it
        if entry.phase == BEGAN or self._mask is None:
            raise LeakError(f"cannot write to the journal: the entry contains a secret ({leaks[0]})")
        return self._mask(line)

    def _append_synced(self, text: str) -> None:
        """Append text to the file, beginning on a new line, and sync it to the disk."""
        is_new_file = not self.path.exists()
        handle = os.open(self.path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        try:
            size = os.fstat(handle).st_size
            # a doctor that was killed while it wrote has left half a line
            ends_mid_line = size > 0 and os.pread(handle, 1, size - 1) != b"\n"
            if ends_mid_line:
                text = f"\n{text}"
            write_all(handle, f"{text}\n".encode())
            os.fsync(handle)
        finally:
            os.close(handle)
        if is_new_file:
            synchronise(self.directory)

    def entries(self, containing: bytes = b"") -> tuple[JournalEntry, ...]:
        """Read the entries of the journal, oldest first. A journal that does not exist has none.

        With ``containing``, only the lines with these bytes are decoded. Incomplete lines are skipped. Raises
        ``InputError`` if the file cannot be read, or if a newer release has written a line.
        """
        content = read_file(self.path, _MAX_BYTES)
        if isinstance(content, Missing):
            if content.is_absence:
                return ()
            raise InputError(f"cannot read the journal: {content.why}")
        entries = []
        for line in content.value.splitlines():
            if containing not in line:
                continue
            try:
                # a newer line cannot be skipped: an undo could then restore a state that this line has replaced
                line_version = msgspec.json.decode(line, type=_Versioned).version
                if line_version > VERSION:
                    raise InputError(f"{self.path} is from a newer symphony-doctor. Use that version for this journal")
                entries.append(msgspec.json.decode(line, type=JournalEntry))
            except NOT_JSON:
                # for example half a line, from a doctor that was killed while it wrote
                continue
        return tuple(entries)

    def keep(self, content: bytes) -> Path:
        """Store a backup of a file's content next to the journal, named by its SHA-256, and return the path.

        Raises ``LeakError`` if the content has a secret, and ``JournalError`` if it cannot be written.
        """
        if self._find_secrets(content.decode("utf-8", "replace")):
            raise LeakError("cannot keep a copy of the file: it contains a secret")
        folder = self.directory / KEPT
        path = folder / hashlib.sha256(content).hexdigest()
        try:
            folder.mkdir(mode=0o700, exist_ok=True)
            if not path.exists():
                with writing(path) as handle:
                    write_all(handle, content)
        except OSError as error:
            raise _write_error(path, error) from None
        return path


class StepJournal(Struct, frozen=True):
    """The entries of one step. They differ from ``template`` in their phase, their result and the replaced state."""

    journal: Journal
    template: JournalEntry

    def entry(self, phase: str, words: str = "", before: Mapping[str, Any] | None = None) -> JournalEntry:
        """Return the entry of a phase at the current time. ``words`` is the result, ``before`` the replaced state."""
        cluster = self.journal.cluster or self.template.cluster
        return replace(self.template, at=now(), phase=str(phase), words=words, before=before or {}, cluster=cluster)

    def write(self, phase: str, words: str = "", before: Mapping[str, Any] | None = None) -> None:
        """Append the entry of a phase, with its result in ``words`` and the replaced state in ``before``.

        Raises ``JournalError``.
        """
        self.journal.append(self.entry(phase, words, before))

    def began(self, before: Mapping[str, Any]) -> None:
        """Write the state that the step replaces. Only such a step is offered to `fix undo`."""
        self.write(BEGAN, before=before)


def open_journal(directory: Path, secrets: Secrets) -> Journal:
    """Return the journal in a directory. None of the ``secrets`` is ever written to it."""

    def mask(line: str) -> str:
        masked, _ = secrets.clean(line, Form.QUOTED)
        return masked

    # `words=False` skips the secrets that could also be ordinary words
    return Journal(directory.absolute(), leaks=partial(secrets.leaks, words=False), mask=mask)


def last_entry_by_step(entries: tuple[JournalEntry, ...]) -> dict[str, JournalEntry]:
    """Return the last line of each step, in the order in which the steps began."""
    last: dict[str, JournalEntry] = {}
    for entry in entries:
        last[entry.step] = entry
    return last


def _write_error(path: Path, error: OSError) -> JournalError:
    reason = error.strerror or "unknown error"
    return JournalError(f"cannot write to the journal {path}: {reason.lower()}")
