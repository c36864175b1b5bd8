"""The operator of `fix` sees one plan and answers once, also if the repair needs several rounds."""

import re
import sys

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session.dialogue import Dialogue
from symphony_doctor.model.action import Action, ActionStep, Refusal
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.finding import Finding, Gap, Remedy, Risk, Severity, Subject
from symphony_doctor.model.plan import PlannedStep, StepOutcome, StepVerdict
from symphony_doctor.model.report import CheckResult, CheckStatus, ReportedFinding
from symphony_doctor.model.steps import Start
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import changed, healthy
from symphony_doctor.workflows.fix.progress import RepairProgress
from symphony_doctor.workflows.fix.repair import RepairRun
from symphony_doctor.workflows.fix.selection import _is_unrelated_warning
from tests.support.sessions import NO_FINDINGS, FakeSession, without
from tests.support.virtual_time import run


def found(code, severity=Severity.ERROR, *, is_choice=False):
    remedy = Remedy(f"Repair {code}", (), action="x", parameters=(("code", code),), is_choice=is_choice)
    finding = Finding(f"Fault {code}", "", Subject("node", code), ("node1",), (), (remedy,))
    return ReportedFinding(f"{code}-1", code, "x", severity, finding, None, "")


@pytest.fixture
def repair(tmp_path, monkeypatch):
    """Return a function that repairs findings at a terminal, and returns the screen and the repaired codes.

    The repair of BB001 is refused while AA001 exists. The ``hidden`` findings lack evidence before a repair.
    """
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(Dialogue, "ask", lambda dialogue, question: dialogue.out(question) or "y")

    def run_repair(*findings, hidden=()):
        repaired = []

        def look():
            visible = (*findings, *hidden) if repaired else findings
            remaining = tuple(each for each in visible if each.code not in repaired)
            gaps = () if repaired else (Gap("node1", Missing.of(Reason.TIMED_OUT)),)
            results = tuple(CheckResult(each.code, "x", CheckStatus.SKIPPED, "", 0, "", gaps=gaps) for each in hidden)
            # each reading gives a new snapshot
            return replace(NO_FINDINGS, findings=remaining, results=results), replace(healthy())

        def plan(parameters, _cluster):
            code = parameters["code"]
            if code == "BB001" and "AA001" not in repaired:
                return Refusal("repair AA001 first", frozenset({("AA001", "")}))
            return (ActionStep("x", (("code", code),), f"Repair {code}", "here", (), Risk.SAFE),)

        async def apply(step, action_io):
            action_io.began({})
            repaired.append(step["code"])
            return "changed"

        session = FakeSession(tmp_path, look(), look, yes=False)
        session.checks = ()
        session.observe = session.diagnose
        course = RepairRun(session)
        course.actions["x"] = Action("x", "", plan, apply, undo=apply)
        course.close(run(course.in_rounds(session.report, ())))
        return re.sub(r" \(\d+\.\d s\)", "", "\n".join(session.said)), repaired

    return run_repair


def test_the_plan_has_the_repair_that_an_earlier_step_makes_possible(repair):
    screen, repaired = repair(found("AA001"), found("BB001"))
    assert (repaired, screen.count("[y/N]"), screen.lower().count("plan with"), "Another" in screen) == (
        ["AA001", "BB001"], 1, 1, False,
    )  # fmt: skip
    assert re.findall(r"(?m)^ (\d)\. (.*)", screen) == [("1", "Repair AA001"), ("2", "Repair BB001: Fault BB001")]
    assert re.findall(r"(?m)^\S (\d)\. fixed: (.*)", screen) == [("1", "Repair AA001"), ("2", "Repair BB001")]
    (plan_id,) = re.findall(r"To undo: .*fix undo (\w+)$", screen)
    assert screen.count(plan_id) == 1


@pytest.mark.parametrize(("severity", "questions"), [(Severity.WARNING, 1), (Severity.ERROR, 2)])
def test_only_an_error_that_appears_later_needs_another_answer(repair, severity, questions):
    screen, repaired = repair(found("AA001"), hidden=(found("CC001", severity),))
    assert (screen.count("[y/N]"), len(repaired), "Another plan" in screen) == (questions, questions, questions > 1)


@pytest.mark.parametrize("has_error", [True, False])
def test_a_warning_asks_for_its_decision_only_without_an_error(repair, has_error):
    errors = [found("AA001")] if has_error else []
    screen, repaired = repair(*errors, found("CC001", Severity.WARNING, is_choice=True))
    assert ("needs your decision" in screen, "CC001" in repaired) == (not has_error, not has_error)


@pytest.mark.parametrize(("edited_node", "is_unrelated"), [("node1", False), ("node2", True)])
def test_a_warning_on_an_edited_node_belongs_to_the_repair(tmp_path, monkeypatch, edited_node, is_unrelated):
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    step = ActionStep("x", (("node", edited_node),), "Edit", "here", (), Risk.SAFE)
    progress = RepairProgress(may_restart=True)
    progress.has_changed = True
    progress.outcomes.append(StepOutcome(PlannedStep("s-1", "AA001-1", "AA001", "", step), StepVerdict.FIXED, "edited"))
    session = FakeSession(tmp_path, (NO_FINDINGS, healthy()), yes=False)
    assert _is_unrelated_warning(session, found("CC001", Severity.WARNING), progress) is is_unrelated


def test_a_step_behind_a_restart_runs_if_the_node_has_returned_in_the_meantime(tmp_path, monkeypatch):
    """A liveness probe restarts a server that hangs while the operator reads the plan."""
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    answers = []
    monkeypatch.setattr(Dialogue, "ask", lambda _dialogue, _question: answers.append("y") or "y")
    start = (Start(node="node1"),)
    stopped = found("QU002").with_remedies((Remedy("Start node1", start, procedure=start),))
    repaired = []

    def look():
        cluster = changed(healthy(), "node1", directory=str(tmp_path))
        if not answers:
            return replace(NO_FINDINGS, findings=(stopped, found("BB001"))), without(cluster, "node1")
        return replace(NO_FINDINGS, findings=() if repaired else (found("BB001"),)), cluster

    def plan(_parameters, _cluster):
        return (ActionStep("x", (), "Repair BB001", "here", (), Risk.SAFE),)

    async def apply(_step, action_io):
        action_io.began({})
        repaired.append("BB001")
        return "changed"

    directory = NodeDirectory(tmp_path, "node1")
    session = FakeSession(tmp_path, look(), look, shells=(NodeShell("node1", directory, {}, "true"),), yes=False)
    session.request = replace(session.request, directories=(directory,))
    session.options = replace(session.options, restart=True)
    session.checks = ()
    session.observe = session.diagnose
    course = RepairRun(session)
    course.actions["x"] = Action("x", "", plan, apply, undo=apply)

    run(course.in_rounds(session.report, ()))

    assert (repaired, answers) == (["BB001"], ["y"])
