"""The layout of remedies and screens, for every recorded fault."""

import re

import pytest

from symphony_doctor.model.words import wrap
from symphony_doctor.output.reports._problems import problems_of
from symphony_doctor.output.reports.interactive import for_terminal
from symphony_doctor.output.reports.text.screen import to_screen
from tests.support.recordings import recordings

from .operators import report_of

FAULTS = [
    (f"../{each}", name)
    for each in (*recordings("hosts"), *recordings("checks"))
    for name in each.record["bundles"]
    if name.endswith(("-found", "-ssh")) and "near_miss" not in str(each) and not name.startswith("meta-log")
]
SECOND_SENTENCE = re.compile(r"[.!?]( |$)|\bThen\b")
TEST_DIRECTORY = re.compile(r"\S*/pytest-of-\S*/(?=\S)")


def rows(text: str) -> int:
    return sum(max(1, -(-len(line) // 80)) for line in text.splitlines())


@pytest.mark.quick
@pytest.mark.parametrize(("fault", "view"), FAULTS)
def test_remedies_are_short_lines_and_two_faults_fit_the_screen(fault, view):
    report = for_terminal(report_of(fault, view))
    for problem in (*problems_of(report, verbose=True), *problems_of(report, verbose=False)):
        assert "findings of the check" not in problem.title
        for repair in problem.repairs:
            action = f"{repair.title} ({repair.caution})" if repair.caution else repair.title
            for line in (action, *(words for _, words in repair.parts)):
                assert not SECOND_SENTENCE.search(line), line
                assert "docs/" not in line
                assert len(wrap(TEST_DIRECTORY.sub("/opt/symphony/", line), 80 - len("  First: "))) <= 3, line
    faults = [problem for problem in problems_of(report, verbose=False) if not problem.is_note]
    if sum(1 + len(problem.cases) for problem in faults) in {1, 2}:
        screen = to_screen(report)
        assert rows(screen) <= 23, screen
