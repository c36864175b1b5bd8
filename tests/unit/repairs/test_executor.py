"""Walking a plan: fixed, not fixed, made worse, refused."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.repairs.executor import Executor
from symphony_doctor.changes.repairs.plan import make_plan
from symphony_doctor.changes.repairs.verification import RevealedFaults
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.journal import Journal
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.action import (
    PROCEDURE,
    Action,
    ActionIO,
    ActionStep,
    RepairFailed,
    RepairRefused,
    RepairUncertain,
)
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.finding import Finding, Gap, Remedy, Risk, Severity, Subject
from symphony_doctor.model.plan import StepOutcome, StepVerdict
from symphony_doctor.model.report import CheckResult, CheckStatus, Report, ReportedFinding
from symphony_doctor.testing import USER, healthy
from tests.support.sessions import FakeSession, carry_out

CLUSTER = healthy()
EMPTY = diagnose((), CLUSTER)


def found(name: str, cause: str | None = None, severity: Severity = Severity.ERROR) -> ReportedFinding:
    remedies = (Remedy("", (), action="x.repair", parameters=(("name", name), ("node", "node2"))),)
    finding = Finding(name, "", Subject("node", name), (), (), remedies)
    return ReportedFinding(name, "XX001", "x", severity, finding, cause, "")


def report(*findings: ReportedFinding) -> Report:
    return replace(EMPTY, findings=findings)


def walk(
    folder: Path,
    reports: list[Report],
    apply: Callable[[ActionStep, ActionIO], Awaitable[str]],
    *,
    waits: bool = False,
    risk: Risk = Risk.SAFE,
) -> tuple[StepOutcome, ...]:
    """Carry out the plan of the first look, with the others in turn and the last one for ever."""

    def step(parameters: dict[str, str], _cluster: Cluster) -> tuple[ActionStep, ...]:
        chosen = tuple(parameters.items())
        return (ActionStep("x.repair", chosen, parameters["name"], "", (), risk, waits=waits),)

    action = Action("x.repair", "x", step, apply, why_no_undo="a test")  # type: ignore[arg-type]
    repair_access = RepairAccess({}, {"node2": folder})
    plan = make_plan("p", reports[0], CLUSTER, [action], repair_access)
    left = reports[1:] or reports[:]

    session = FakeSession(folder, look=lambda: (left.pop(0) if len(left) > 1 else left[0], CLUSTER))

    async def apply_plan():
        async with session.change() as change:
            return await carry_out(Executor(change, {"x.repair": action}, repair_access, settle=0.1), plan)

    return asyncio.run(apply_plan())


async def does(_step: ActionStep, action_io: ActionIO) -> str:
    action_io.began({"old": "1"})
    return "it did"


def verdicts(outcomes: tuple[StepOutcome, ...]) -> list[StepVerdict]:
    return [each.verdict for each in outcomes]


def test_a_repair_counts_only_when_a_fresh_look_no_longer_shows_the_finding(tmp_path: Path) -> None:
    one = report(found("a"))
    assert verdicts(walk(tmp_path, [one, report()], does)) == [StepVerdict.NOT_NEEDED]
    assert verdicts(walk(tmp_path, [one, one, report()], does)) == [StepVerdict.FIXED]
    assert [entry.phase for entry in Journal(tmp_path, lambda _: ()).entries()][-4:] == [
        "planned", "began", "done", "done",
    ]  # fmt: skip
    assert verdicts(walk(tmp_path, [one], does)) == [StepVerdict.NOT_FIXED]
    assert verdicts(walk(tmp_path, [one], does, waits=True)) == [StepVerdict.WRITTEN]


def test_a_finding_is_not_gone_while_the_files_of_its_node_are_unread(tmp_path: Path) -> None:
    gap = Gap("node2", Missing.of(Reason.READ_TIMED_OUT, "ssh://node2/opt/symphony"))
    unread = replace(report(), results=(CheckResult("XX001", "x", CheckStatus.SKIPPED, "", 0, "", gaps=(gap,)),))
    one = report(found("a"))
    assert verdicts(walk(tmp_path, [one, unread], does)) == [StepVerdict.REFUSED]
    assert verdicts(walk(tmp_path, [one, one, unread], does)) == [StepVerdict.NOT_FIXED]


def test_the_step_for_a_symptom_is_skipped_if_the_repair_of_its_cause_changes_it(tmp_path: Path) -> None:
    both = report(found("a"), found("b", cause="a"))
    changed = report(replace(found("other"), id="b"))
    assert verdicts(walk(tmp_path, [both, both, changed], does)) == [StepVerdict.FIXED, StepVerdict.LEFT_OUT]


def test_a_new_error_makes_it_worse_and_ends_the_plan(tmp_path: Path) -> None:
    both = report(found("a"), found("b"))
    outcomes = walk(tmp_path, [both, both, report(found("b"), found("new"))], does)
    assert verdicts(outcomes) == [StepVerdict.WORSE]
    assert "new findings: XX001 new" in outcomes[0].words


def test_a_new_warning_is_not_worse(tmp_path: Path) -> None:
    one = report(found("a"))
    after = report(found("new", severity=Severity.WARNING))
    assert verdicts(walk(tmp_path, [one, one, after], does)) == [StepVerdict.FIXED]


def test_what_waits_for_its_cause_is_left_out_where_that_is_not_repaired(tmp_path: Path) -> None:
    outcomes = walk(tmp_path, [report(found("a"), found("b", cause="a"))], does)
    assert verdicts(outcomes) == [StepVerdict.NOT_FIXED, StepVerdict.LEFT_OUT]


@pytest.mark.parametrize(
    ("working", "together", "tried"), [("", False, 2), ("a", False, 5), ("", True, 2), ("b", True, 5), ("c", True, 2)]
)
def test_a_repair_that_failed_for_some_is_not_tried_for_all(
    working: str,
    together: bool,  # noqa: FBT001 - a parameter of the test
    tried: int,
    tmp_path: Path,
) -> None:
    """Two failures are enough where none of its kind has worked, one by one and in a batch."""
    names = []

    async def does_for_one(step: ActionStep, action_io: ActionIO) -> str:
        names.append(step.title)
        action_io.began({"old": "1"})
        if step.title != working:
            raise RepairFailed("no suitable peers for placement")
        return "it did"

    every = report(*map(found, "abcde"))
    left = report(*(found(each) for each in "abcde" if each != working))
    outcomes = walk(tmp_path, [every, every, left], does_for_one, waits=together)
    assert len(names) == tried
    assert verdicts(outcomes).count(StepVerdict.LEFT_OUT) == 5 - tried


def test_a_repair_that_waits_for_a_restart_has_worked(tmp_path: Path) -> None:
    """Failures of others are then no reason to skip the rest of its kind."""

    async def does_for_some(step: ActionStep, action_io: ActionIO) -> str:
        action_io.began({"old": "1"})
        if step.title in "bc":
            raise RepairFailed("no space left on device")
        return "it did"

    outcomes = walk(tmp_path, [report(*map(found, "abcd"))], does_for_some, waits=True, risk=Risk.DISRUPTIVE)
    assert verdicts(outcomes) == [StepVerdict.WRITTEN, StepVerdict.FAILED, StepVerdict.FAILED, StepVerdict.WRITTEN]


@pytest.mark.parametrize("error", [RepairRefused, RepairFailed, RepairUncertain])
@pytest.mark.parametrize("begun", [False, True])
def test_what_goes_wrong_before_the_change_changed_nothing(
    tmp_path: Path,
    error: type[Exception],
    begun: bool,  # noqa: FBT001 - a parameter of the test
) -> None:
    async def fails(_step: ActionStep, action_io: ActionIO) -> str:
        if begun:
            action_io.began({})
        raise error("no")

    (outcome,) = walk(tmp_path, [report(found("a"))], fails)
    refused = not begun or error is RepairRefused
    assert outcome.verdict is (StepVerdict.REFUSED if refused else StepVerdict.FAILED)
    assert ("Nothing was changed" in outcome.words) is refused


def test_a_change_that_is_not_in_the_journal_is_not_made(tmp_path: Path) -> None:
    path = tmp_path / "file"

    async def hasty(_step: ActionStep, action_io: ActionIO) -> str:
        await action_io.replace(str(path), None, b"new")
        return "done"

    (outcome,) = walk(tmp_path, [report(found("a"))], hasty)
    assert outcome.verdict is StepVerdict.REFUSED
    assert not path.exists()


@pytest.mark.parametrize(
    ("subject", "node", "is_uncovered"),
    [
        (Subject("stream", "ONLY_IN_THE_FORMER_STORE", USER), "node2", True),
        (Subject("stream", "KV_jobs", USER), "node2", False),
        (Subject("node", "node3"), "node3", True),
        (Subject("node", "node1"), "node1", False),
    ],
)
def test_a_procedure_is_not_blamed_for_a_fault_that_it_uncovers(subject: Subject, node: str, is_uncovered) -> None:
    """Before the procedure on node2, node2 and node3 had an error."""
    old = found("old")
    new = found("new")
    before = report(replace(old, finding=replace(old.finding, nodes=("node2", "node3"))))
    step = ActionStep(PROCEDURE, (("nodes", "node2"),), "", "", (), Risk.DISRUPTIVE)
    after = replace(new, finding=replace(new.finding, subject=subject, nodes=(node,)))
    assert RevealedFaults([step], before, CLUSTER).includes(after, CLUSTER) is is_uncovered


def test_a_node_that_gets_its_server_name_back_keeps_its_earlier_fault() -> None:
    *others, last = CLUSTER.nodes
    blank = replace(last, directory="ssh://host.example.com/opt/symphony")
    former = replace(CLUSTER, nodes=(*others, replace(blank, name="host.example.com")))
    old = found("old")
    new = found("new")
    before = report(replace(old, finding=replace(old.finding, nodes=("host.example.com",))))
    step = ActionStep(PROCEDURE, (("nodes", "node2"),), "", "", (), Risk.DISRUPTIVE)
    after = replace(new, finding=replace(new.finding, nodes=(blank.name,)))
    assert RevealedFaults([step], before, former).includes(after, replace(CLUSTER, nodes=(*others, blank)))
