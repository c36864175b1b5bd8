"""Equal findings have one sentence and one remedy, and last resorts need -v."""

import pytest
from msgspec.structs import replace

from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.finding import Gap, Remedy, Risk, Subject
from symphony_doctor.output.reports._alike import one_sentence
from symphony_doctor.output.reports._problems import problems_of
from symphony_doctor.output.reports.text.screen import to_screen
from symphony_doctor.output.reports.timeouts import timeout_lines

from . import builder


def on(node: str, title: str, *remedies: Remedy):
    return builder.found("XX001", "x", title, nodes=(node,), subject=Subject("node", node), remedies=remedies)


def problems(*findings):
    return problems_of(builder.report(*findings), verbose=False)


@pytest.mark.parametrize(
    ("title", "expected"),
    [
        ("JetStream is off on {}", "JetStream is off on node1 and node2"),
        ("{} is down", "node1 is down; the same for node2"),
        ("The disk is full", "The disk is full (1 more like it)"),
    ],
)
def test_two_equal_findings_have_one_headline(title: str, expected: str) -> None:
    (problem,) = problems(*(on(node, title.format(node)) for node in ("node1", "node2")))
    assert (problem.title, problem.cases) == (expected, ())


def test_findings_with_other_numbers_are_not_equal() -> None:
    two = on("node1", "node1 lacks 2 files"), on("node2", "node2 lacks 3 files")
    assert [problem.title for problem in problems(*two)] == ["node1 lacks 2 files", "node2 lacks 3 files"]
    (problem,) = problems(*two, on("node3", "node3 lacks 2 files"))
    assert (problem.title, problem.cases) == ("node1 lacks 2 files; the same for node3", ("node2 lacks 3 files",))


@pytest.mark.parametrize(
    ("title", "risk", "expected"),
    [
        ("Read the log on {}", Risk.SAFE, ("Read the log on node1 and node2",)),
        ("Stop it on {}", Risk.DISRUPTIVE, ("Stop it on node1", ("Then", "The same for node2"))),
        ("Use {}.lan", Risk.SAFE, ("Use node1.lan", ("Then", "The same for node2, with the values that -v shows"))),
    ],
)
def test_equal_remedies_become_one_with_all_commands(title: str, risk: Risk, expected: tuple[object, ...]) -> None:
    findings = (on(node, "Off", Remedy(title.format(node), (f"do {node}",), risk)) for node in ("node1", "node2"))
    ((repair,),) = (problem.repairs for problem in problems(*findings))
    assert (repair.title, *repair.parts) == expected
    assert [line for block in repair.blocks for line in block.lines] == ["do node1", "do node2"]


def test_a_last_resort_needs_verbose_unless_nothing_else_is_left() -> None:
    force = Remedy("Force a quorum", (), is_last_resort=True)
    report = builder.report(on("node1", "Down", Remedy("Start it", ()), force))
    assert force.title not in to_screen(report)
    assert force.title in to_screen(report, verbosity=1)
    assert force.title in to_screen(builder.report(on("node1", "Down", force)))


def test_findings_on_one_subject_have_one_remedy_for_their_nodes() -> None:
    def of_setting(node: str):
        remedy = Remedy(f"Correct line 29 on {node}", (), Risk.DISRUPTIVE)
        found = builder.found("XX001", "x", f"{node} cannot start", nodes=(node,), remedies=(remedy,))
        return replace(found, id=f"{found.id}-{node}")

    (problem,) = problems(*map(of_setting, ("node1", "node2", "node3")))
    (repair,) = problem.repairs
    assert repair.parts == (("Then", "The same for node2 and node3"),)


def test_logs_that_time_out_share_a_line() -> None:
    timeouts = tuple(Gap(node, Missing.of(Reason.LOG_TIMED_OUT, detail=f"unit {node}")) for node in ("node1", "node2"))
    report = replace(builder.report(), timeouts=timeouts)
    assert timeout_lines(report) == ["node1, node2: their logs could not be read in time"]


def test_a_title_of_only_control_characters_stays_empty() -> None:
    assert one_sentence([""]) == ""
