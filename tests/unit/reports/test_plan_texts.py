"""What a repair leaves to people."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.action import ActionStep
from symphony_doctor.model.command import Command
from symphony_doctor.model.finding import Finding, Remedy, Risk, Severity, Subject
from symphony_doctor.model.plan import PlannedStep, StepOutcome, StepVerdict
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import on_each
from symphony_doctor.output.reports.plan import afterwards_text, manual_tasks_text, next_text
from symphony_doctor.testing import healthy


def test_only_a_step_that_was_made_leaves_commands_to_people() -> None:
    restart = on_each(("node2",), Command(("sudo", "systemctl", "restart", "symphony")))
    step = ActionStep("x", (), "Set cluster.name", "nats.config", (), Risk.SAFE, afterwards=restart, waits=True)
    outcome = StepOutcome(PlannedStep("p-1", "f", "RT001", "wrong", step), StepVerdict.WRITTEN, "changed nats.config")
    assert afterwards_text((outcome,), tuple).splitlines()[1:] == [
        "    On node2:",
        "      sudo systemctl restart symphony",
    ]
    assert afterwards_text((replace(outcome, verdict=StepVerdict.REFUSED),), tuple) == ""


def test_remedies_are_not_repeated_before_the_report() -> None:
    plain = Finding("Stream S is full", "", Subject("stream", "S"), (), (), (Remedy("Raise it", ()),))
    found = tuple(
        ReportedFinding(each.title, "JS009", "x", Severity.WARNING, each, None, "")
        for each in (plain, replace(plain, title="Stream T is full", decision="Decide whether to raise the limit"))
    )
    report = replace(diagnose((), healthy()), findings=found)
    assert manual_tasks_text(report, is_shown=True).splitlines() == [
        "To do by hand:", "  JS009 Stream T is full", "      Decide whether to raise the limit",
    ]  # fmt: skip
    assert manual_tasks_text(replace(report, findings=found[:1]), is_shown=True) == ""


def test_a_repair_that_changed_nothing_ends_with_one_next_command() -> None:
    report = diagnose((), healthy())
    remedy = Remedy("Raise it", ())
    assert next_text(report, "run") == ""
    assert next_text(replace(report, next_command=("run", "--ssh")), "run") == "To see the rest:\n  run --ssh\n"
    finding = Finding("Stream S is full", "", Subject("stream", "S"), (), (), (remedy,))
    found = ReportedFinding("JS009-1", "JS009", "x", Severity.WARNING, finding, None, "")
    assert next_text(replace(report, findings=(found,)), "run").endswith("Raise it\nTo see the steps:\n  run\n")
    offered = found.with_remedies((replace(remedy, fix_arguments=("fix", "--restart")),))
    assert next_text(replace(report, findings=(offered,)), "run") == "To repair:\n  fix --restart\n"
