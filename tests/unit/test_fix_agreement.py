"""One confirmation covers a plan and its later rounds, and nothing that the person has not seen."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.session.system_access import KeyPlan
from symphony_doctor.model.action import ActionStep
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.plan import PlannedRestart, PlannedStep, RepairPlan, StepOutcome, StepVerdict
from symphony_doctor.workflows.fix.agreement import Agreement
from symphony_doctor.workflows.fix.planner import WholePlan

KEY = KeyPlan("node1", is_extra=True, lines=())
RESTART = PlannedRestart("node2", "restart")


class Person:
    def __init__(self, *, answer=True, answers_on_losses=()):
        self.answer = answer
        self.answers_on_losses = list(answers_on_losses)
        self.questions = 0
        self.warnings = []
        self.warn = self.warnings.append

    def agrees(self):
        self.questions += 1
        return self.answer

    def agrees_to_loss(self, *_):
        return self.answers_on_losses.pop(0) if self.answers_on_losses else False


def plan(title="Scale", risk=Risk.SAFE, name="p", **more):
    step = ActionStep("x", (), title, "", (), risk, confirm="S")
    return WholePlan(RepairPlan(name, (PlannedStep(f"{name}-1", "finding", "XX001", "", step),), ()), **more)


def test_no_leaves_nothing_to_do():
    whole = plan(restarts=(RESTART,), key=KEY, waiting=frozenset({"p-1"}))
    assert not Agreement(Person(answer=False), ()).confirm(whole).has_work


@pytest.mark.parametrize(
    ("later", "questions"),
    [
        (plan(name="q", restarts=(RESTART,)), 1),
        (plan("Another step"), 2),
        (plan(risk=Risk.DISRUPTIVE), 2),
        (plan(restarts=(replace(RESTART, node="node3"),)), 2),
        (plan(restarts=(replace(RESTART, costs=("1 stream would be unavailable",)),)), 2),
    ],
)
def test_a_later_plan_is_confirmed_again_only_if_it_has_something_new(later, questions):
    agreement = Agreement(person := Person(), ())
    first = plan(restarts=(RESTART,), key=KEY, waiting=frozenset({"p-1"}))
    assert (agreement.confirm(first), agreement.confirm(later), person.questions) == (first, later, questions)


@pytest.mark.parametrize("is_deferred", [False, True])
@pytest.mark.parametrize(("verdict", "questions"), [(StepVerdict.NOT_FIXED, 1), (StepVerdict.REFUSED, 2)])
def test_a_refused_step_is_confirmed_again(is_deferred, verdict, questions):
    agreement = Agreement(person := Person(), ())
    if is_deferred:
        found = SimpleNamespace(id="finding", finding=SimpleNamespace(nodes=()))
        agreement.confirm(WholePlan(RepairPlan("p", (), ()), key=KEY, deferred=(found,)))
    (planned,) = agreement.confirm(plan()).plan.steps
    agreement.withdraw_refused([StepOutcome(planned, verdict, "")])
    assert agreement.confirm(plan(name="q")).has_work
    assert person.questions == questions


@pytest.mark.parametrize(
    ("verdict", "second_answer", "is_retried"),
    [(StepVerdict.REFUSED, False, False), (StepVerdict.REFUSED, True, True), (StepVerdict.NOT_FIXED, False, True)],
)
def test_a_refused_destructive_step_needs_its_name_again(verdict, second_answer, is_retried):
    agreement = Agreement(Person(answers_on_losses=(True, second_answer)), ())
    (planned,) = agreement.confirm(plan(risk=Risk.DESTRUCTIVE)).plan.steps
    agreement.withdraw_refused([StepOutcome(planned, verdict, "")])
    assert agreement.confirm(plan(risk=Risk.DESTRUCTIVE, name="q")).has_work == is_retried


def test_the_repair_of_a_deferred_finding_is_covered_unless_it_loses_data():
    agreement = Agreement(person := Person(), ())
    found = SimpleNamespace(id="finding", finding=SimpleNamespace(nodes=("node2",)))
    assert agreement.confirm(WholePlan(RepairPlan("p", (), ()), key=KEY, deferred=(found,))).key == KEY
    assert agreement.confirm(plan(restarts=(RESTART,))).has_work
    assert not agreement.confirm(plan(risk=Risk.DESTRUCTIVE)).has_work
    assert person.questions == 1


@pytest.mark.parametrize(("names", "key"), [((), None), (("S",), KEY)])
def test_no_key_is_added_for_a_destructive_step_without_its_confirmation(names, key):
    whole = Agreement(person := Person(), names).confirm(
        plan(risk=Risk.DESTRUCTIVE, key=KEY, waiting=frozenset({"p-1"}))
    )
    assert (whole.key, whole.has_work, bool(person.warnings)) == (key, bool(names), not names)


@pytest.mark.parametrize("name", ["node1", "node2"])
def test_a_restart_that_loses_the_position_of_a_consumer_needs_the_name_of_its_node(name):
    restart = replace(RESTART, losses=("the position of consumer S > c",))
    confirmed = Agreement(person := Person(), (name,)).confirm(plan(restarts=(restart,)))
    warning = "The restart of node2 is destructive. To confirm it, use --yes-destructive node2"
    assert (confirmed.restarts, person.warnings) == (((restart,), []) if name == "node2" else ((), [warning]))
