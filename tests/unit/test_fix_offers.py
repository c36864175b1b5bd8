"""A report offers the command of `fix` only where it would repair, and for that finding alone."""

from __future__ import annotations

import re
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.api import Cluster, Edit, Finding, Remedy, Restart, Seen, Severity, Start, Subject, check
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.cli.paths import with_absolute_path
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.providers import BUILT_IN_ORIGIN
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.plan import RepairPlan
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports.text.screen import to_screen
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import changed, healthy
from symphony_doctor.workflows.fix.offers import with_fix_commands
from symphony_doctor.workflows.fix.planner import WholePlan
from symphony_doctor.workflows.fix.progress import RepairProgress

from . import forbidding

SERVICES = {f"/{each.name}": "systemctl {action} symphony" for each in healthy().nodes}


def offered(cluster: Cluster, *remedies: Remedy, services=SERVICES, origin: str = BUILT_IN_ORIGIN, **more) -> Report:
    @check("XX001", name="x", severity=Severity.ERROR, needs=())
    def found(_: Cluster):
        """Find something for each remedy."""
        yield from (Finding("It", "", Subject("node", each.title), (), (), (each,)) for each in remedies)

    cluster = replace(cluster, nodes=tuple(replace(each, directory=f"/{each.name}") for each in cluster.nodes))
    request = Request(tuple(NodeDirectory(Path(each)) for each in SERVICES))
    return with_fix_commands(
        diagnose([replace(found, origin=origin)], cluster), cluster, request, ("--ssh",), services, **more
    )


def commands(report: Report) -> list[str]:
    return [each.finding.remedies[0].fix_command for each in report.findings]


def restart(name: str) -> Remedy:
    return Remedy(name, (Restart(node=name),))


def test_a_restart_and_a_start_are_offered_with_the_options_of_the_run() -> None:
    expected = ["symphony-doctor fix --select XX001 --restart --ssh"]
    assert commands(offered(healthy(), restart("node2"))) == expected
    down = changed(healthy(), "node2", running=Seen(replace(healthy().node("node2").running.get(), up=False), ""))
    assert commands(offered(down, Remedy("Start", (Start(node="node2"),)))) == expected


def test_nothing_is_offered_that_fix_would_not_do() -> None:
    assert commands(offered(forbidding.another_node_is_down("node2"), restart("node2"))) == [""]
    assert commands(offered(forbidding.with_single_copy("node2", "memory"), restart("node2"))) == [""]
    assert commands(offered(healthy(), restart("node2"), services={})) == [""]
    assert commands(offered(healthy(), restart("node2"), origin="/etc/checks")) == [""]
    assert commands(offered(healthy(), Remedy("Scale", (), action="stream.set-replicas"))) == [""]


def test_after_a_plan_without_work_only_a_command_with_more_permits_is_offered() -> None:
    progress = RepairProgress(may_restart=False)
    progress.note_planned(WholePlan(RepairPlan("", (), ())), {offered(healthy(), restart("node2")).findings[0].id})
    for had_permit in (True, False):
        given = RepairOptions(restart=had_permit)
        report = offered(healthy(), restart("node2"), given=given, attempted=progress.refused_ids)
        assert report.findings[0].is_offered is bool(report.repair_arguments) is not had_permit


def test_a_restart_that_pauses_a_stream_is_offered_with_that_consent() -> None:
    report = offered(forbidding.with_single_copy("node2", "file"), restart("node2"))
    assert commands(report) == ["symphony-doctor fix --select XX001 --restart --allow-pause --ssh"]


def test_findings_that_share_their_restarts_share_their_command() -> None:
    report = offered(healthy(), restart("node1"), restart("node2"))
    selection = ",".join(each.id for each in report.findings)
    assert commands(report) == [f"symphony-doctor fix --select {selection} --restart --ssh"] * 2


def test_a_refused_repair_without_a_way_by_hand_has_the_reason() -> None:
    remedy = Remedy("Scale", (), action="stream.resubmit", parameters=(("account", "A"), ("stream", "S")))
    assert "stream S was not found" in offered(healthy(), remedy).findings[0].finding.remedies[0].text


def test_each_of_two_findings_has_its_own_command_and_many_share_one() -> None:
    report = offered(healthy(), *(Remedy(each, (Start(node=each),)) for each in ("node1", "node2")))
    first, second = report.findings
    assert [each.split()[3] for each in commands(report)] == [first.id, second.id]
    assert RepairOptions(findings=frozenset({first.id})).unselected_findings(report) == {second.id}
    assert RepairOptions().unselected_findings(report) == set()
    many = offered(healthy(), *(Remedy(each.name, (Start(node=each.name),)) for each in healthy().nodes))
    assert {each.split()[3] for each in commands(many)} == {"XX001"}


def test_a_plan_that_fails_costs_only_its_offer(monkeypatch) -> None:
    monkeypatch.setattr("symphony_doctor.changes.repairs.plan.steps_of", lambda *_: 1 / 0)
    report = offered(healthy(), Remedy("Scale", (), action="stream.set-replicas"), restart("node2"))
    assert sorted(map(bool, commands(report))) == [False, True]


def test_the_options_of_an_offer_work_from_any_directory(monkeypatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    assert [with_absolute_path(each) for each in ("n1", "a=n1", "./a=b")] == [
        f"{tmp_path}/n1",
        f"a={tmp_path}/n1",
        f"{tmp_path}/a=b",
    ]
    for elsewhere in ("ssh://h/opt/a=b", "a=ssh://h/opt", "docker://c/opt", "a=k8s://n/p/opt"):
        assert with_absolute_path(elsewhere) == elsewhere


def on_screen(report: Report, verbosity: int = 0) -> set[str]:
    return set(re.findall(r"symphony-doctor (fix.*)", to_screen(report, verbosity=verbosity)))


def test_a_person_gets_one_command_for_all_findings() -> None:
    report = offered(healthy(), *(Remedy(each, (Start(node=each),)) for each in ("node1", "node2")))
    assert on_screen(report) == {"fix --restart --ssh"}
    separate = {command.removeprefix("symphony-doctor ") for command in commands(report)}
    assert on_screen(report, verbosity=1) == {*separate, "fix --restart --ssh"}
    assert on_screen(replace(report, is_narrowed=True)) == separate


def test_a_choice_is_not_part_of_the_one_command() -> None:
    parameters = {"file": "nats.config", "key": "max_payload", "nodes": "node3", "operation": "set", "value": "2MB"}
    choice = Remedy("Choose", (), action="config.set", parameters=tuple(parameters.items()), is_choice=True)
    report = offered(healthy(), restart("node2"), choice)
    (chosen,) = (found.id for found in report.findings if found.finding.remedies[0].is_choice)
    assert on_screen(report) == {"fix --restart --ssh", f"fix --select {chosen} --restart --ssh"}


def test_no_edit_is_offered_whose_restart_would_lose_the_quorum() -> None:
    parameters = {"file": "nats.config", "key": "max_payload", "nodes": "node2", "operation": "set", "value": "2MB"}
    edit = Remedy("Edit", (), action="config.set", parameters=tuple(parameters.items()))
    assert on_screen(offered(healthy(), edit)) == {"fix --restart --ssh"}
    assert on_screen(offered(forbidding.another_node_is_down("node2"), edit)) == set()


def test_the_one_command_permits_a_restart_that_the_gate_objects_to_for_now() -> None:
    parameters = {"file": "nats.config", "key": "max_payload", "nodes": "node2", "operation": "set", "value": "2MB"}
    edit = Remedy("Edit", (), action="config.set", parameters=tuple(parameters.items()))
    report = offered(changed(healthy(), "node3", jetstream=Missing.of(Reason.REQUEST_TIMED_OUT, "node3")), edit)
    assert commands(report) == ["symphony-doctor fix --select XX001 --ssh"]
    assert on_screen(report) == {"fix --restart --ssh"}


def test_no_edit_is_offered_for_a_node_that_needs_another_one_by_hand() -> None:
    parameters = {"file": "nats.config", "key": "max_payload", "nodes": "node2", "operation": "set", "value": "2MB"}
    edit = Remedy("Edit", (), action="config.set", parameters=tuple(parameters.items()))
    by_hand = Remedy("Correct it", (Edit(("nats.config",), node="node2"),))
    assert on_screen(offered(healthy(), edit, by_hand)) == set()
