"""Several findings that need a restart share one, in the remedy of the last."""

from __future__ import annotations

from symphony_doctor.legacy.commands import with_procedure
from symphony_doctor.model.finding import Finding, Remedy, Risk, Severity, Subject, with_precondition
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import Edit, Move, Nats, OkToStop, Restart, on_each
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.remedies.shared_restart import share_restart
from symphony_doctor.testing import healthy

RESTART = Restart()


def edit(file: str, *nodes: str) -> Remedy:
    words = f"Edit {file} on {' and '.join(nodes)}: change it"
    commands = on_each(nodes, Edit((file,)), RESTART)
    return Remedy(f"{words}. Then restart", commands, Risk.DISRUPTIVE, without_restart=words)


def shared(*remedies: Remedy, causes: tuple[str | None, ...] = ()) -> list[Remedy]:
    findings = tuple(
        ReportedFinding(
            str(number),
            "XX001",
            "x",
            Severity.ERROR,
            Finding(str(number), "", Subject("cluster", "c"), (), (), (with_procedure(remedy),)),
            causes[number] if causes else None,
            "",
        )
        for number, remedy in enumerate(remedies)
    )
    report = share_restart(Report("0.1.0", 0.0, "c", (), (), findings, ()))
    return [RemedyRenderer(healthy()).remedies(found.finding)[0] for found in report.findings]


def test_one_restart_of_each_node_comes_with_the_last_change() -> None:
    first, last = shared(edit("nats.config", "node1", "node2"), edit("symphony.config", "node2"))
    assert first.text == (
        "Edit nats.config on node1 and node2: change it. Then: Restart only once, after the changes below"
    )
    assert (first.risk, first.lines) == (Risk.SAFE, ("# Edit nats.config",))
    assert last.text == (
        "Edit symphony.config on node2: change it. Then: Restart Symphony on node1 and node2, one node at a time"
    )
    assert last.lines == (
        "# on node2",
        "# Edit symphony.config",
        "# on node1",
        "sudo systemctl restart symphony",
        "# on any machine",
        "symphony-doctor run --select QU001,QU002,QU004,SV004 --wait 2m",
        "# on node2",
        "sudo systemctl restart symphony",
    )


def test_a_restart_alone_takes_part() -> None:
    restart = Remedy("Restart Symphony on node1: it is due", on_each(("node1",), RESTART), Risk.DISRUPTIVE)
    first, last = shared(edit("nats.config", "node1"), restart)
    assert first.lines == ("# Edit nats.config",)
    assert last.lines == ("sudo systemctl restart symphony",)
    assert last.title == restart.title
    first, last = shared(restart, edit("nats.config", "node1"))
    assert first.lines == ()
    assert last.lines[-1] == "sudo systemctl restart symphony"
    last = shared(edit("nats.config", "node2"), restart)[1]
    assert last.text == (
        "Restart Symphony on node2 and node1, one node at a time, which also completes the changes above"
    )


def test_one_alone_a_procedure_and_a_consequence_stay_as_they_are() -> None:
    alone = edit("nats.config", "node1")
    move = Move("storage", "old", node="node1")
    procedure = Remedy("Move the store", (move, *on_each(("node1",), RESTART)), Risk.DISRUPTIVE)
    (same,) = shared(alone)
    assert (same.title, same.procedure) == (alone.title, alone.commands)
    assert [each.procedure for each in shared(alone, procedure)] == [alone.commands, procedure.commands]
    assert shared(alone, edit("symphony.config", "node1"), causes=(None, "0"))[0] == same


def test_a_shared_restart_keeps_its_gate_and_a_refused_one_is_not_shared() -> None:
    def gated(gate: OkToStop) -> Remedy:
        return Remedy("Restart", (gate, Restart(node="node1")), Risk.DISRUPTIVE)

    _, last = shared(gated(OkToStop(("node1",))), edit("nats.config", "node2"))
    assert last.lines.index("symphony-doctor ok-to-stop node1") < last.lines.index("sudo systemctl restart symphony")
    first, last = shared(gated(OkToStop(("node1",), refusal="No")), edit("nats.config", "node2"))
    assert first.lines == ()
    assert {each.node for each in last.procedure} == {"node2"}


def test_a_condition_stays_before_an_edit() -> None:
    remedy = with_precondition(edit("nats.config", "node1"), "Check the store")
    assert [each.preconditions for each in shared(remedy, remedy)] == [("Check the store",)] * 2


def test_no_restart_moves_behind_a_change_that_can_need_its_node() -> None:
    scale = Remedy("Scale", (Nats(("stream", "edit"), "ORDERS", ("--replicas", "3")),))
    first, _, last = shared(edit("nats.config", "node2"), scale, edit("nats.config", "node3"))
    assert "sudo systemctl restart symphony" in first.lines
    assert "node2" not in last.text
