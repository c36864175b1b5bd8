"""An operator who pastes what the screens offer, and does the work that they leave to a person."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

from tests.hosts.lab import DOMAIN
from tests.hosts.operators import Operator

from . import judge
from .examiner import Examiner
from .hosts import Site
from .mistake import Instruction
from .screens import Line, Screen, changes, next_line
from .trial import paste

_RETURNS_WITHIN = 45.0
"""Seconds after a command in which elections can still be going on."""


def operate(
    site: Site,
    operator: Operator,
    first: Line,
    instructions: Sequence[Instruction],
    max_commands: int,
    examiner: Examiner | None = None,
) -> Iterator[Screen | str]:
    """Yield each screen. A text is an event after which the operator begins anew.

    After the work of a person, the operator types the `fix` that the screen has named. Without one, and after a kill,
    it is the latest diagnosis. A kubectl command that changes an object is such work.
    An ``examiner`` judges each screen.
    """
    type_line = examiner.paste if examiner else partial(paste, operator)
    new_addresses = {lost: f"{site.host_of(lost)}.{DOMAIN}" for lost in site.lost}
    undone = list(instructions)
    pasted: list[Line] = []
    screens: list[Screen] = []
    diagnosis = first
    line: Line | None = first
    while line is not None and len(screens) < max_commands:
        if not changes(line.command):
            diagnosis = line
        screen = _paste_and_watch(site, type_line, line)
        screens.append(screen)
        yield screen
        # the notes of a healthy screen need no repair, but it can offer to read the other nodes
        only = screen.further_diagnosis if screen.is_healthy_but_for(site.shape.explains) else ""
        line = next_line(screens, only, new_addresses)
        if only and line is not None and "--wait" in line.command:
            # it belongs to the steps of a warning about the shape
            line = None
        offered = () if only else screen.object_changes(site.shape.explains, line)
        change = next((change for change in offered if change.line not in pasted), None)
        given = [instruction for instruction in undone if all(map(screen.says, instruction.patterns))]
        # this operator has no file of credentials
        is_stuck = line is None or "--creds FILE" in line.command
        given = [instruction for instruction in given if is_stuck or not instruction.is_last_resort]
        if screen.was_killed:
            yield "The doctor was killed."
            line = diagnosis
        elif change and len(pasted) < max_commands:
            pasted.append(change.line)
            result = _paste_and_watch(site, partial(paste, operator), change.line)
            if result.status or result.interrupted_services:
                yield result
                return
            yield f"The operator pastes:\n$ {change.line}\n{result.text.rstrip()}"
            line = change.sequel or diagnosis
        elif given:
            for instruction in given:
                instruction.follow()
                undone.remove(instruction)
                yield f"The operator {instruction.words}."
            line = screen.line_after_work or diagnosis
        else:
            continue
        screens = []


def _paste_and_watch(site: Site, type_line: Callable[[Line], Screen], line: Line) -> Screen:
    """Paste a line. If it can change the cluster, note what it takes away from the clients."""
    if not changes(line.command):
        return type_line(line)
    services_before = judge.services(site)
    screen = type_line(line)
    site.fetch_files()
    if screen.was_killed:
        return screen
    interrupted = judge.missing_services(site, services_before, _RETURNS_WITHIN)
    return replace(screen, interrupted_services=tuple(sorted(interrupted)))
