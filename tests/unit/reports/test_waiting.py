"""What is said while `run --wait` waits."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.output.reports.waiting import waiting_lines

from . import builder

WELL = builder.report()
ILL = builder.report(builder.account_missing())
WORDS = f"ERROR AC001 {builder.account_missing().finding.title} (on node3)"


def test_what_passes_by_itself_is_said_to() -> None:
    assert list(waiting_lines(None, ILL, {"AC001"}, set(), 12.4)) == [
        "still waiting, at most 12 s: 1 problem expected while a cluster starts",
        f"  {WORDS}: normal while a cluster starts",
    ]


def test_a_fault_is_told_from_it() -> None:
    assert list(waiting_lines(None, ILL, {"JS004"}, {"AC001"}, 12.4)) == [
        "still waiting, at most 12 s: 1 problem to repair",
        f"  {WORDS}: needs a repair",
    ]


def test_a_live_state_that_is_waited_for_is_not_said_to_need_a_repair() -> None:
    assert list(waiting_lines(None, ILL, set(), set(), 12.4)) == [
        "still waiting, at most 12 s: 1 problem that may pass",
        f"  {WORDS}: may pass by itself",
    ]


def test_nothing_is_said_twice() -> None:
    assert list(waiting_lines(ILL, ILL, set(), set(), 9)) == []
    assert list(waiting_lines(WELL, ILL, set(), set(), 9)) == list(waiting_lines(None, ILL, set(), set(), 9))
    milder = replace(ILL, findings=tuple(replace(each, severity=Severity.WARNING) for each in ILL.findings))
    assert list(waiting_lines(milder, ILL, set(), set(), 9)) == list(waiting_lines(None, ILL, set(), set(), 9))


def test_evidence_that_is_not_in() -> None:
    blind = builder.report(
        results=(builder.result("AC001", "x", CheckStatus.SKIPPED, "node2: no answer", unproven=True),)
    )
    assert list(waiting_lines(None, blind, set(), set(), 3)) == [
        "still waiting, at most 3 s: missing data",
        "  missing: node2: no answer",
    ]


def test_many_of_a_kind_are_counted() -> None:
    many = [replace(each, id=str(number)) for number in range(11) for each in ILL.findings]
    lines = list(waiting_lines(None, replace(ILL, findings=tuple(many)), set(), {"AC001"}, 3))
    assert lines[-1] == "  and 3 more: needs a repair"
    assert len(lines) == 1 + 8 + 1
