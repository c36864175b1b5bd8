"""History of repair steps from the journal, with the state of files that an interrupted step was replacing."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.atomic_files import digest, read
from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.journal import Entry, last_of_each
from symphony_doctor.errors import UsageError
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.command import doctor_command
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import is_container, parse_container
from symphony_doctor.sources.remote.host import SCHEME, SshHost, parse, split_location


class PastStep(Struct, frozen=True):
    """A step in the journal: its last entry, the entry with the replaced state, and its state for display.

    With ``is_unchanged``, the step failed and its file still has the old content.
    """

    last: Entry
    before: Entry | None
    state: str
    is_unchanged: bool = False
    position: int = 0
    """line of the journal in which it began"""

    @property
    def can_be_undone(self) -> bool:
        """Tell whether the step made a change that has not been undone."""
        is_made = self.last.phase in {journals.DONE, journals.FAILED, journals.BEGAN}
        return self.before is not None and is_made and not self.is_unchanged


def history(entries: tuple[Entry, ...]) -> tuple[PastStep, ...]:
    """Return every planned step, oldest first. An undo is not listed separately from the step that it undoes."""
    began = {entry.step: (at, entry) for at, entry in enumerate(entries) if entry.phase == journals.BEGAN}
    return tuple(
        PastStep(last, before, _state(last, before), last.phase == journals.FAILED and _is_unchanged(before), at)
        for step, last in last_of_each(entries).items()
        if not is_undo(step)
        for at, before in [began.get(step, (0, None))]
    )


def is_undo(step: str) -> bool:
    """Tell whether a step id is that of an undo."""
    return step.startswith("undo-")


def plan_of(step: str) -> str:
    """Return the name of the plan that a step belongs to."""
    plan, _, number = step.rpartition("-")
    return plan if number.isdecimal() else step


def choose_steps_to_undo(past: Iterable[PastStep], wanted: str | None, final: frozenset[str]) -> list[PastStep]:
    """Return the named step or plan's steps, else those of the last plan that can be undone. Raises ``UsageError``.

    The steps are in the order in which to undo them. ``final`` are the actions without an undo. For a plan, their steps
    are returned too.
    """
    every = list(past)
    if found := next((each for each in every if each.last.step == wanted), None):
        if not found.can_be_undone:
            raise UsageError(f"{wanted} cannot be undone: {found.state}")
        return [found]
    made = [each for each in reversed(every) if each.can_be_undone]
    plans = [plan_of(each.last.step) for each in made if each.last.action not in final]
    if wanted is None and not plans:
        hint = "" if os.geteuid() == 0 else ". If the repair ran as root on this machine, add --sudo"
        raise UsageError(f"the journal has no step that can be undone; see {doctor_command('fix log')}{hint}")
    if wanted is not None and wanted not in plans:
        is_known = any(plan_of(each.last.step) == wanted for each in every)
        reason = f"plan {wanted} has no step that can be undone" if is_known else f"the journal has no step {wanted!r}"
        raise UsageError(f"{reason}; see {doctor_command('fix log')}")
    steps = [each for each in made if plan_of(each.last.step) == (wanted or plans[0])]
    # batches do not keep the order of the plan
    return sorted(steps, key=lambda each: each.position, reverse=True)


def folders_of(before: Entry) -> tuple[Path, ...]:
    """Return the directories on this machine of the files that a step replaced."""
    return tuple(dict.fromkeys(Path(path).parent for path in _replaced(before) if not split_location(path)[0]))


def remote_folders_of(before: Entry) -> tuple[NodeDirectory, ...]:
    """Return the remote directories of the files that a step replaced, with the same SSH or container access."""
    found: dict[str, NodeDirectory] = {}
    for location in _replaced(before):
        url, path = split_location(location)
        if url:
            folder = Path(path).parent
            host = parse_container(location)[0] if is_container(location) else _ssh_host(url, before)
            found[f"{url}{folder}"] = NodeDirectory(folder, host=host)
    return tuple(found.values())


def _ssh_host(url: str, before: Entry) -> SshHost:
    """Return a host with the sudo and the jump host by which a step has reached it."""
    host, _ = parse(url, sudo=url in (before.before.get("sudo") or ()))
    jump = (before.before.get("jump") or {}).get(url)
    return replace(host, jump=parse(f"{SCHEME}{jump}")[0].address) if jump else host


def _replaced(before: Entry) -> list[str]:
    files = before.before.get("files")
    paths = [before.before.get("file"), *(files if isinstance(files, dict) else ())]
    return [path for path in paths if isinstance(path, str)]


def _state(last: Entry, before: Entry | None) -> str:
    if last.phase != journals.BEGAN:
        return last.phase
    return f"interrupted: {_file_now(before)}" if before is not None and before.before.get("file") else "interrupted"


def _is_unchanged(before: Entry | None) -> bool:
    if before is None or not before.before.get("file"):
        return False
    try:
        return digest(read(Path(str(before.before["file"])))) == before.before.get("digest")
    except RepairRefused:
        return False


def _file_now(before: Entry) -> str:
    path, old, new = (str(before.before.get(key)) for key in ("file", "digest", "new_digest"))
    if split_location(path)[0]:
        return f"compare {path} with {before.before.get('kept')}, or use {doctor_command('fix undo', before.step)}"
    try:
        now = digest(read(Path(path)))
    except RepairRefused as refused:
        return str(refused)
    which = {old: "the complete old file", new: "the complete new file"}.get(
        str(now), "neither the old nor the new file"
    )
    kept = before.before.get("kept")
    if not isinstance(kept, str) or not os.path.lexists(kept):
        return f"{path} is {which}"
    does = "removes" if now == old else "restores"
    return f"{path} is {which}; {doctor_command('fix undo', before.step)} {does} {kept}"
