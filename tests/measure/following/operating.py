"""An operator who pastes what the screens offer, and does the work that they leave to a person."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from tests.hosts.lab import DOMAIN
from tests.hosts.operators import Operator

from .hosts import Site
from .mistake import Instruction
from .screens import Line, Screen, changes, next_line
from .trial import paste


def operate(
    site: Site, operator: Operator, first: Line, instructions: Sequence[Instruction], max_commands: int
) -> Iterator[Screen | str]:
    """Yield each screen. A text is an event after which the operator begins anew.

    After the work of a person, the operator types the `fix` that the screen has named. Without one, and after a kill,
    it is the latest diagnosis.
    """
    new_addresses = {lost: f"{site.host_of(lost)}.{DOMAIN}" for lost in site.lost}
    undone = list(instructions)
    screens: list[Screen] = []
    diagnosis = first
    line: Line | None = first
    while line is not None and len(screens) < max_commands:
        if not changes(line.command):
            diagnosis = line
        screen = paste(operator, line)
        screens.append(screen)
        yield screen
        # the notes of a healthy screen need no repair, but it can offer to read the other nodes
        only = screen.further_diagnosis if screen.is_healthy_but_for(site.shape.explains) else ""
        line = next_line(screens, only, new_addresses)
        if only and line is not None and "--wait" in line.command:
            # it belongs to the steps of a warning about the shape
            line = None
        given = [instruction for instruction in undone if all(map(screen.says, instruction.patterns))]
        if screen.was_killed:
            yield "The doctor was killed."
            line = diagnosis
        elif given:
            for instruction in given:
                instruction.follow()
                undone.remove(instruction)
                yield f"The operator {instruction.words}."
            line = screen.line_after_work or diagnosis
        else:
            continue
        screens = []
