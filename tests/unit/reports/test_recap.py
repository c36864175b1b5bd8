"""The last rows of a long report have its root causes, the next thing to do, and the verdict."""

from __future__ import annotations

import pytest

from symphony_doctor.model.finding import Remedy, Severity, Subject
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports.text.screen import to_screen

from . import builder


def faults(count: int, *commands: str) -> Report:
    return builder.report(
        *(
            builder.found(
                f"JS{number:03}",
                Severity.ERROR,
                f"Fault {number} has a title that is much too long for one line of a terminal with 80 columns",
                subject=Subject("stream", str(number)),
                detail="It has a consequence.",
                remedies=(Remedy(f"Repair fault {number}", commands or (f"repair {number}",)),),
            )
            for number in range(1, count + 1)
        )
    )


def last_rows(report: Report, verbosity: int = 0) -> list[str]:
    """Return what a terminal of 80x24 shows above the prompt."""
    lines = to_screen(report, verbosity=verbosity).splitlines()
    return [line[at : at + 80] for line in lines for at in range(0, len(line) or 1, 80)][-23:]


@pytest.mark.parametrize("verbosity", [0, 1])
@pytest.mark.parametrize("count", [1, 2, 3, 4, 10, 16])
def test_every_root_cause_and_the_first_command_stay_visible(count: int, verbosity: int) -> None:
    rows = last_rows(faults(count), verbosity)
    for number in range(1, count + 1):
        assert any(f"Fault {number} has" in row and row.endswith(f"JS{number:03}") for row in rows), rows
    assert "repair 1" in map(str.strip, rows)
    assert rows[-1].startswith(f"The cluster has {count} error")


def test_a_report_that_fits_repeats_nothing() -> None:
    assert to_screen(faults(2)).count("JS001") == 1


def test_root_causes_that_do_not_fit_are_counted() -> None:
    rows = last_rows(faults(40))
    assert rows[1].startswith("Root causes")
    assert f"and {40 - sum(row.startswith('ERROR') for row in rows)} more root causes" in map(str.strip, rows)


def test_a_part_of_a_remedy_is_never_repeated() -> None:
    rows = last_rows(faults(10, *(f"step {number} {'x' * 200}" for number in range(4))))
    assert "  The steps are under JS001 above." in rows
    assert not any("step 0" in row for row in rows)
