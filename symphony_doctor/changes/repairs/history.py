"""History of repair steps from the journal, with the state of files that an interrupted step was replacing."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.atomic_files import digest, read
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.journal import JournalEntry, last_entry_by_step
from symphony_doctor.common.errors import UsageError
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.command import doctor_command
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import is_container, parse_container
from symphony_doctor.sources.remote.host import SCHEME, SshHost, parse, split_location


class JournaledStep(Struct, frozen=True):
    """A step in the journal: its last entry, the entry with the replaced state, and its state for display.

    With ``is_unchanged``, the step failed and its file still has the old content.
    """

    last: JournalEntry
    before: JournalEntry | None
    state: str
    is_unchanged: bool = False
    position: int = 0
    """line of the journal in which it began"""

    @property
    def can_be_undone(self) -> bool:
        """Tell whether the step made a change that has not been undone.

        A failed or interrupted step counts too. The journal must have the state ``before`` it.
        """
        has_begun = self.last.phase in {journals.DONE, journals.FAILED, journals.BEGAN}
        return self.before is not None and has_begun and not self.is_unchanged


def history(entries: tuple[JournalEntry, ...]) -> tuple[JournaledStep, ...]:
    """Return the history of every step in the journal's ``entries``, oldest first.

    Each has its last entry, and the ``began`` entry with the state that it replaced. The steps of undos are omitted,
    because the step that was undone shows the result.
    """
    began_line_by_step = {entry.step: line for line, entry in enumerate(entries) if entry.phase == journals.BEGAN}
    steps = []
    for step_id, last in last_entry_by_step(entries).items():
        if is_undo(step_id):
            continue
        began = entries[began_line_by_step[step_id]] if step_id in began_line_by_step else None
        past = JournaledStep(
            last=last,
            before=began,
            state=_describe_state(last, began),
            is_unchanged=last.phase == journals.FAILED and _has_old_content(began),
            position=began_line_by_step.get(step_id, 0),
        )
        steps.append(past)
    return tuple(steps)


def is_undo(step: str) -> bool:
    """Tell whether a step id is that of an undo."""
    return step.startswith("undo-")


def plan_of(step: str) -> str:
    """Return the name of the plan that a step belongs to."""
    plan, _, number = step.rpartition("-")
    return plan if number.isdecimal() else step


def choose_steps_to_undo(
    past: Iterable[JournaledStep], wanted: str | None, irreversible: frozenset[str]
) -> list[JournaledStep]:
    """Return the steps to undo, the last applied one first. Raises ``UsageError`` if nothing can be undone.

    ``wanted`` is the id of a step or of a plan; ``None`` selects the last plan that can be undone. ``irreversible``
    are the actions that have no undo. A plan that consists only of such actions is never selected. Of a plan that
    has other steps too, the irreversible ones are returned with the rest.
    """
    all_steps = list(past)
    for step in all_steps:
        if step.last.step == wanted:
            if not step.can_be_undone:
                raise UsageError(f"{wanted} cannot be undone: {step.state}")
            return [step]

    newest_first = [step for step in reversed(all_steps) if step.can_be_undone]
    plan = _choose_plan_to_undo(newest_first, wanted, irreversible)
    if plan is None:
        raise UsageError(_why_nothing_to_undo(all_steps, wanted))
    steps = [step for step in newest_first if plan_of(step.last.step) == plan]
    # steps can run in another order than planned, so sort by the journal line in which each began
    return sorted(steps, key=lambda step: step.position, reverse=True)


def _choose_plan_to_undo(
    newest_first: list[JournaledStep], wanted: str | None, irreversible: frozenset[str]
) -> str | None:
    """Return the id of the ``wanted`` plan, by default of the newest one. ``None`` if it cannot be undone.

    A plan can be undone if at least one of its steps has an action that is not ``irreversible``.
    """
    undoable_plans = [plan_of(step.last.step) for step in newest_first if step.last.action not in irreversible]
    if wanted is None:
        return undoable_plans[0] if undoable_plans else None
    return wanted if wanted in undoable_plans else None


def _why_nothing_to_undo(steps: Sequence[JournaledStep], wanted: str | None) -> str:
    """Return the error for a journal in which the ``wanted`` plan, or else any plan, has nothing to undo."""
    if wanted is None:
        hint = "" if os.geteuid() == 0 else ". If the repair ran as root on this machine, add --sudo"
        return f"the journal has no step that can be undone; see {doctor_command('fix log')}{hint}"
    is_known = any(plan_of(step.last.step) == wanted for step in steps)
    reason = f"plan {wanted} has no step that can be undone" if is_known else f"the journal has no step {wanted!r}"
    return f"{reason}; see {doctor_command('fix log')}"


def folders_of(began: JournalEntry) -> tuple[Path, ...]:
    """Return the directories on this machine of the files that a step replaced."""
    folders = []
    for location in _replaced_files(began):
        host, _ = split_location(location)
        if not host:
            folders.append(Path(location).parent)
    return tuple(dict.fromkeys(folders))


def remote_folders_of(began: JournalEntry) -> tuple[NodeDirectory, ...]:
    """Return the remote directories of the files that a step replaced, with the same SSH or container access."""
    directories: dict[str, NodeDirectory] = {}
    for location in _replaced_files(began):
        url, path = split_location(location)
        if not url:
            continue
        folder = Path(path).parent
        if is_container(location):
            container, _ = parse_container(location)
            directory = NodeDirectory(folder, host=container)
        else:
            directory = NodeDirectory(folder, host=_ssh_host(url, began))
        directories[f"{url}{folder}"] = directory
    return tuple(directories.values())


def _ssh_host(url: str, began: JournalEntry) -> SshHost:
    """Return the host at ``url``, with the sudo setting and the jump host that a step's ``began`` entry records."""
    sudo_urls = began.before.get("sudo") or ()
    jump_by_url = began.before.get("jump") or {}
    host, _ = parse(url, sudo=url in sudo_urls)
    jump = jump_by_url.get(url)
    if not jump:
        return host
    jump_host, _ = parse(f"{SCHEME}{jump}")
    return replace(host, jump=jump_host.address)


def _replaced_files(began: JournalEntry) -> list[str]:
    """Return the files that a step replaced. Its ``began`` entry has one as ``file``, or several as ``files``."""
    locations = [began.before.get("file")]
    files = began.before.get("files")
    if isinstance(files, dict):
        locations.extend(files)
    return [location for location in locations if isinstance(location, str)]


def _describe_state(last: JournalEntry, began: JournalEntry | None) -> str:
    """Return the state of a step for display: its last phase, or that it was interrupted if it only began."""
    if last.phase != journals.BEGAN:
        return last.phase
    if began is not None and began.before.get("file"):
        return f"interrupted: {_describe_interrupted_file(began)}"
    return "interrupted"


def _has_old_content(began: JournalEntry | None) -> bool:
    """Tell whether the file that a step was replacing is unchanged. False if it has no file, or that is unreadable."""
    if began is None or not began.before.get("file"):
        return False
    path = Path(str(began.before["file"]))
    try:
        return digest(read(path)) == began.before.get("digest")
    except RepairRefused:
        return False


def _describe_interrupted_file(began: JournalEntry) -> str:
    """Describe which content an interrupted step has left in its file, and the effect of an undo on the backup.

    A file on another host is not read; the text then asks the user to compare it.
    """
    path = str(began.before.get("file"))
    old_digest = str(began.before.get("digest"))
    new_digest = str(began.before.get("new_digest"))
    backup = began.before.get("kept")
    host, _ = split_location(path)
    if host:
        return f"compare {path} with {backup}, or use {doctor_command('fix undo', began.step)}"
    try:
        current_digest = digest(read(Path(path)))
    except RepairRefused as refused:
        return str(refused)

    # compare as text, because the digest of an absent file is ``None``
    if str(current_digest) == new_digest:
        content = "the complete new file"
    elif str(current_digest) == old_digest:
        content = "the complete old file"
    else:
        content = "neither the old nor the new file"
    has_backup = isinstance(backup, str) and os.path.lexists(backup)
    if not has_backup:
        return f"{path} is {content}"
    undo_effect = "removes" if current_digest == old_digest else "restores"
    return f"{path} is {content}; {doctor_command('fix undo', began.step)} {undo_effect} {backup}"
