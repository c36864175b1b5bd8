"""Properties of every report in every format for people."""

from __future__ import annotations

import re

from hypothesis import given, settings
from hypothesis import strategies as st

from symphony_doctor.model.report import Report
from symphony_doctor.output.reports._problems import problems_of
from symphony_doctor.output.reports.text.screen import to_screen

from .strategies import reports

CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff\u202a-\u202e]")
ESCAPES = re.compile(r"\x1b\[[0-9;]*m")


def root_commands(report: Report, verbosity: int) -> set[str]:
    """Return the commands of the first remedy of each root finding if they are few, with -v those of all."""
    problems = problems_of(report, verbose=bool(verbosity))
    faults = [problem for problem in problems if not problem.is_note]
    # beside a fault, the screen leaves the remedies of notes to -v
    with_remedies = faults if faults and not verbosity else problems
    repairs = [each for problem in with_remedies for each in problem.repairs]
    shown = repairs if verbosity else [each for each in repairs if each.is_first and not each.is_long]
    return {line for repair in shown for block in repair.blocks for line in block.lines}


@given(reports, st.integers(40, 200))
@settings(max_examples=60, deadline=None)
def test_a_screen_holds_every_command_on_its_own_line_and_no_control(report: Report, width: int) -> None:
    """Colours change nothing but colours."""
    for verbosity in (-1, 0, 1):
        text = to_screen(report, width=width, color=False, verbosity=verbosity)
        lines = text.split("\n")

        assert not CONTROLS.search(text)
        assert text.endswith("\n")
        if verbosity >= 0:
            assert root_commands(report, verbosity) <= {line.lstrip(" ") for line in lines}
            coloured = ESCAPES.sub("", to_screen(report, width=width, color=True, verbosity=verbosity))
            assert not CONTROLS.search(coloured)
            assert [line.rstrip() for line in coloured.split("\n")] == [line.rstrip() for line in lines]
