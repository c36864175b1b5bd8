"""Several findings that need a restart share one, in the remedy of the last."""

from __future__ import annotations

from symphony_doctor.model.command import EDITOR, Command, Operation, on_each
from symphony_doctor.model.finding import Finding, Remedy, Risk, Severity, Subject
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.steps.shared_restart import share_restart

RESTART = Command(("sudo", "systemctl", "restart", "symphony"), operation=Operation.RESTART)
COMPOSE = Command(("docker", "compose", "restart", "symphony"), comment="or Docker", operation=Operation.RESTART)


def edit(file: str, *nodes: str) -> Remedy:
    words = f"Edit {file} on {' and '.join(nodes)}: change it"
    commands = on_each(nodes, Command((EDITOR, file)), RESTART)
    return Remedy(f"{words}. Then restart", commands, Risk.DISRUPTIVE, without_restart=words)


def shared(*remedies: Remedy, causes: tuple[str | None, ...] = ()) -> list[Remedy]:
    findings = tuple(
        ReportedFinding(
            str(number),
            "XX001",
            "x",
            Severity.ERROR,
            Finding(str(number), "", Subject("cluster", "c"), (), (), (remedy,)),
            causes[number] if causes else None,
            "",
        )
        for number, remedy in enumerate(remedies)
    )
    report = share_restart(Report("0.1.0", 0.0, "c", (), (), findings, ()))
    return [found.finding.remedies[0] for found in report.findings]


def test_one_restart_of_each_node_comes_with_the_last_change() -> None:
    first, last = shared(edit("nats.config", "node1", "node2"), edit("symphony.config", "node2"))
    assert first.title == "Edit nats.config on node1 and node2: change it. The last change below includes the restart"
    assert (first.risk, first.lines) == (Risk.SAFE, ("# Edit nats.config",))
    assert last.title == (
        "Edit symphony.config on node2: change it. Then restart Symphony on node1 and node2, one node at a time"
    )
    assert last.lines == (
        "# on node2",
        "# Edit symphony.config",
        "# on node1",
        "sudo systemctl restart symphony",
        "# on any machine",
        "# Wait until all nodes are healthy",
        "symphony-doctor run --select QU001,QU002,QU004,SV004 --wait 2m",
        "# on node2",
        "sudo systemctl restart symphony",
    )


def test_a_restart_alone_takes_part_and_keeps_its_alternative() -> None:
    restart = Remedy("Restart Symphony on node1: it is due", on_each(("node1",), RESTART, COMPOSE), Risk.DISRUPTIVE)
    first, last = shared(edit("nats.config", "node1"), restart)
    assert first.lines == ("# Edit nats.config",)
    assert last.lines == ("sudo systemctl restart symphony", "# or Docker", "docker compose restart symphony")
    assert last.title == restart.title
    first, last = shared(restart, edit("nats.config", "node1"))
    assert first.lines == ()
    assert last.lines[-2:] == ("# or Docker", "docker compose restart symphony")
    last = shared(edit("nats.config", "node2"), restart)[1]
    assert last.title == (
        "Restart Symphony on node2 and node1, one node at a time. This also completes the changes above"
    )


def test_one_alone_a_procedure_and_a_consequence_stay_as_they_are() -> None:
    alone, move = edit("nats.config", "node1"), Command(("mv", "storage", "old"), node="node1")
    procedure = Remedy("Move the store", (move, *on_each(("node1",), RESTART)), Risk.DISRUPTIVE)
    assert shared(alone) == [alone]
    assert shared(alone, procedure) == [alone, procedure]
    assert shared(alone, edit("symphony.config", "node1"), causes=(None, "0"))[0] == alone
