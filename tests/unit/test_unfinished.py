"""An interrupted `restart` or `fix` is named by the next diagnosis, until its work is done or no longer needed."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import jsonschema
import pytest
from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session.journal import Journal
from symphony_doctor.changes.session.restarter import RestartFailed
from symphony_doctor.changes.session.runner.record import RESUMABLE_SECONDS
from symphony_doctor.changes.session.unfinished_work import PlannedWork, WorkFile, abandoned_work, identity_of
from symphony_doctor.common.errors import LockedError
from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import NOT_ASKED, Seen
from symphony_doctor.model.finding import Finding, Remedy, Severity, Subject
from symphony_doctor.model.jetstream import Store
from symphony_doctor.model.report import CheckResult, CheckStatus, Report, ReportedFinding
from symphony_doctor.model.steps import Start
from symphony_doctor.output.reports import FORMATS
from symphony_doctor.output.reports.json_v1 import schema, to_json
from symphony_doctor.safety.gate import AcceptedRisks
from symphony_doctor.safety.recovery import server_id
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import NOW, changed, healthy, log
from symphony_doctor.workflows.begun_work import FixWork, restart_work
from symphony_doctor.workflows.fix.restarts import Restarts
from symphony_doctor.workflows.restart import RestartOptions, RollingRestart
from symphony_doctor.workflows.unfinished import with_unfinished, without_removed_nodes
from tests.support.sessions import NO_FINDINGS, FakeSession, without

CLUSTER = healthy()
RESTART = PlannedWork(
    command="restart",
    identity=identity_of(CLUSTER),
    at=NOW - 60,
    arguments=("restart", "--ssh"),
    servers={"node1": "a former server", "node2": server_id(CLUSTER, "node2"), "node3": server_id(CLUSTER, "node3")},
    nodes=("node1", "node2", "node3"),
)
FIX = PlannedWork(
    command="fix",
    identity=identity_of(CLUSTER),
    at=NOW - 60,
    arguments=("fix", "--select", "CF008", "--ssh"),
    options=("--ssh",),
    permits=("--allow-pause",),
    servers={"node2": server_id(CLUSTER, "node2")},
    nodes=("node2",),
    findings=("CF008-1",),
    steps=("abc-1",),
)
DRIFT = ReportedFinding(
    "CF008-1", "CF008", "drift", Severity.ERROR, Finding("t", "", Subject("node", "n"), (), (), ()), None, ""
)


def work_file(directory: Path) -> WorkFile:
    return WorkFile(Journal(directory, lambda _: ()), pytest.fail)


def abandon(directory: Path, work: PlannedWork) -> None:
    with pytest.raises(asyncio.CancelledError), work_file(directory) as file:  # noqa: PT012 - the context is tested
        file.write(work)
        raise asyncio.CancelledError


def notices(directory: Path, cluster: Cluster = CLUSTER, report: Report = NO_FINDINGS) -> list[tuple[str, str]]:
    found = with_unfinished(report, cluster, directory).unfinished
    return [(earlier.text.partition("did not finish: ")[2], earlier.command) for earlier in found]


def restarted(cluster: Cluster, *names: str) -> Cluster:
    for name in names:
        cluster = changed(cluster, name, server=Seen(replace(cluster.node(name).server.get(), server_id="new"), ""))
    return cluster


def down_since(started_at: float) -> Cluster:
    return changed(without(CLUSTER, "node2"), "node2", log=Seen((replace(log("node2"), started_at=started_at),), ""))


FOUR = healthy(4)
REMOVAL = PlannedWork(
    command="remove-node",
    identity=identity_of(FOUR),
    at=NOW - 60,
    job="node4",
    arguments=("remove-node", "node4", "--ssh"),
    nodes=("node4", "node1", "node2", "node3"),
)
LEFT = "node4 has left the cluster. Never start it: it would delete its streams"


def with_stopped_node4(cluster: Cluster) -> Cluster:
    node = replace(without(FOUR, "node4").node("node4"), jetstream=NOT_ASKED, log=NOT_ASKED, directory="/node4")
    return replace(cluster, nodes=(*cluster.nodes[:3], node))


@pytest.mark.parametrize(
    ("cluster", "age", "state", "is_read"),
    [
        (FOUR, 60, "node4 is still a peer", True),
        (FOUR, RESUMABLE_SECONDS, None, True),
        (with_stopped_node4(FOUR), 60, "node4 is stopped, and still a peer", True),
        (with_stopped_node4(CLUSTER), 60, LEFT, False),
        (with_stopped_node4(CLUSTER), RESUMABLE_SECONDS, LEFT, False),
        (CLUSTER, 60, LEFT, True),
    ],
    ids=["running", "given up", "stopped", "removed", "removed long ago", "not named"],
)
def test_a_removal_is_named_and_its_removed_node_is_not_read(
    tmp_path: Path, cluster: Cluster, age: float, state: str | None, *, is_read: bool
) -> None:
    abandon(tmp_path, replace(REMOVAL, at=NOW - age))
    assert notices(tmp_path, cluster) == ([(state, "symphony-doctor remove-node node4 --ssh")] if state else [])
    request = Request(directories=(NodeDirectory(Path("/node1")), NodeDirectory(Path("/node4"))))
    assert len(without_removed_nodes(request, cluster, tmp_path).directories) == (2 if is_read else 1)


def test_a_repair_continues_with_the_restore_points_that_it_has_left(tmp_path: Path) -> None:
    abandon(tmp_path, replace(FIX, servers={}))
    finding = replace(DRIFT.finding, subject=Subject("cluster", "kept streams"))
    report = replace(NO_FINDINGS, findings=(replace(DRIFT, id="DL009-1", code="DL009", finding=finding),))
    command = "symphony-doctor fix --select CF008 --ssh --select DL009"
    assert notices(tmp_path, report=report) == [("DL009 is not repaired", command)]


def test_work_is_abandoned_only_when_its_process_is_killed(tmp_path: Path) -> None:
    program = """
import pathlib, sys
from symphony_doctor.changes.session.journal import Journal
from symphony_doctor.changes.session.unfinished_work import PlannedWork, WorkFile
with WorkFile(Journal(pathlib.Path(sys.argv[1]), lambda _: ()), print) as file:
    file.write(PlannedWork(command="fix", identity="A", at=1.0))
    file.write(PlannedWork(command="fix", identity="A", at=2.0))
    print("written", flush=True)
    sys.stdin.read()
"""
    with subprocess.Popen(
        [sys.executable, "-c", program, tmp_path], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as child:
        assert child.stdout.readline() == b"written\n"
        assert abandoned_work(tmp_path) == []
        child.send_signal(signal.SIGKILL)
    assert [work.at for _, work in abandoned_work(tmp_path)] == [2.0]


def test_a_command_that_ends_by_itself_leaves_nothing(tmp_path: Path) -> None:
    with work_file(tmp_path) as file:
        file.write(FIX)
    with pytest.raises(LockedError), work_file(tmp_path) as file:  # noqa: PT012 - the context is tested
        file.write(FIX)
        raise LockedError("another doctor runs")
    assert list(tmp_path.iterdir()) == []


def test_a_diagnosis_changes_no_file_and_skips_those_that_it_cannot_use(tmp_path: Path) -> None:
    abandon(tmp_path, replace(RESTART, at=NOW - RESUMABLE_SECONDS))
    abandon(tmp_path, replace(RESTART, identity="another cluster"))
    (tmp_path / "unfinished-torn.json").write_text('{"command":')
    os.mkfifo(tmp_path / "unfinished-pipe.json")
    before = {path: path.stat().st_ctime_ns for path in (tmp_path, *tmp_path.iterdir())}
    assert notices(tmp_path) == []
    assert {path: path.stat().st_ctime_ns for path in (tmp_path, *tmp_path.iterdir())} == before


def test_a_restart_is_named_until_each_node_has_a_new_server(tmp_path: Path) -> None:
    abandon(tmp_path, RESTART)
    command = "symphony-doctor restart --ssh"
    assert notices(tmp_path) == [("node2 and node3 were not restarted", command)]
    assert notices(tmp_path, down_since(NOW - 900)) == [("node2 is still down; node3 was not restarted", command)]
    assert notices(tmp_path, restarted(CLUSTER, "node2", "node3")) == []
    assert notices(tmp_path, restarted(down_since(NOW - 30), "node3")) == []


def test_a_repair_is_continued_with_what_is_left_of_it(tmp_path: Path) -> None:
    abandon(tmp_path, FIX)
    fix = "symphony-doctor fix --select CF008 --ssh"
    assert notices(tmp_path, report=replace(NO_FINDINGS, findings=(DRIFT,))) == [("CF008 is not repaired", fix)]
    assert notices(tmp_path)[0][1] == "symphony-doctor restart node2 --allow-pause --ssh"
    assert notices(tmp_path, down_since(NOW - 900)) == [("node2 is still down", f"{fix} --select QU --restart")]
    assert notices(tmp_path, restarted(CLUSTER, "node2")) == []
    skipped = replace(NO_FINDINGS, results=(CheckResult("CF008", "drift", CheckStatus.SKIPPED, "", 0.0, ""),))
    assert notices(tmp_path, restarted(CLUSTER, "node2"), skipped) == [
        ("this diagnosis cannot see whether it repaired CF008", fix)
    ]


def test_half_replaced_files_are_restored_unless_a_node_may_have_run_with_them(tmp_path: Path) -> None:
    abandon(tmp_path, FIX)
    step = Journal(tmp_path, lambda _: ()).step("abc-1", PROCEDURE, "Copy the store")
    step.began({"replaced": [{"path": "storage"}], "nodes": ["node2"]})
    assert notices(tmp_path, down_since(NOW - 900))[0][1] == "symphony-doctor fix undo abc-1 --ssh"
    assert notices(tmp_path, changed(down_since(0), "node2", log=NOT_ASKED))[0][1] == "symphony-doctor run --ssh"
    assert notices(tmp_path, down_since(NOW - 30)) == []


def test_a_finished_repair_takes_over_the_findings_but_not_the_restart(tmp_path: Path) -> None:
    session = FakeSession(tmp_path)
    abandon(tmp_path, replace(FIX, at=restart_work(session, "", (), (), "").at, findings=("CF008-1", "JS001-1")))
    with FixWork(session).recorded({"CF008"}):
        pass
    assert [(work.findings, work.servers) for _, work in abandoned_work(tmp_path)] == [(("JS001-1",), FIX.servers)]
    session.remember(restarted(CLUSTER, "node2"))
    with FixWork(session).recorded({"JS001"}):
        pass
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("typed", "command", "stored"),
    [
        ("restart --yes --yes-destructive node2 --no-resume --ssh", "", "restart --ssh"),
        ("restart --run upgrade", "upgrade", ""),
        ("restart --server nats://admin:Zug-26-Spitze@node1:4222", "", ""),
    ],
)
def test_consent_and_secrets_are_not_stored(tmp_path: Path, typed: str, command: str, stored: str) -> None:
    session = FakeSession(tmp_path)
    session.options = replace(session.options, typed=tuple(typed.split()))
    assert restart_work(session, "job", ("node1",), (), command).arguments == tuple(stored.split())


def test_relative_paths_work_from_another_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "node").mkdir()
    session = FakeSession(tmp_path)
    session.options = replace(session.options, typed=("restart", "--node", "n=node"))
    monkeypatch.chdir(tmp_path)
    abandon(tmp_path, replace(restart_work(session, "job", ("node1",), (), ""), at=NOW))
    assert notices(tmp_path)[0][1] == "symphony-doctor restart --node n=node"
    monkeypatch.chdir("/")
    assert notices(tmp_path)[0][1] == f"cd {tmp_path} && symphony-doctor restart --node n=node"


def test_the_screen_ends_with_the_command_and_json_has_it(tmp_path: Path) -> None:
    abandon(tmp_path, RESTART)
    report = with_unfinished(NO_FINDINGS, CLUSTER, tmp_path)
    screen = FORMATS["terminal"](report, verbosity=0, width=120, color=False)
    assert "did not finish: node2 and node3 were not restarted" in screen
    assert screen.endswith("To continue: symphony-doctor restart --ssh\n")
    document = json.loads(to_json(report))
    jsonschema.validate(document, schema())
    assert document["unfinished"][0]["command"] == "symphony-doctor restart --ssh"
    assert "unfinished" not in json.loads(to_json(NO_FINDINGS))


@pytest.mark.parametrize(("empty", "has_command"), [((), True), (("node3",), False), (("node2", "node3"), True)])
def test_a_node_that_lacks_its_copy_of_the_store_gets_no_start(tmp_path: Path, empty, has_command) -> None:
    """DL002 holds back an empty majority. An earlier release has left no marker on one empty node."""
    names = ("node1", "node2", "node3")
    abandon(tmp_path, replace(FIX, findings=("DL008-1",), nodes=names, arguments=("fix", "--select", "DL008")))
    cluster = CLUSTER
    for name in names:
        accounts = () if name in empty else ("ACCOUNT",)
        store = Seen(Store("/data/jetstream", accounts, None), "/data/jetstream")
        cluster = changed(without(cluster, name), name, store=store)
    ((text, command),) = notices(tmp_path, cluster)
    assert bool(command) == has_command
    assert ("node3 must not start" in text) != has_command

    start = Remedy("Start all nodes", (), procedure=tuple(Start(node=name) for name in names))
    diagnosis = (replace(NO_FINDINGS, findings=(DRIFT.with_remedies([start]),)), cluster)
    session = FakeSession(tmp_path, diagnosis, lambda: diagnosis)
    session.journal = Journal(tmp_path, lambda _: ())
    with nullcontext() if has_command else pytest.raises(RestartFailed, match="node3 must not start"):
        list(Restarts(session, ()).steps(()))

    session.shells = {"node3": NodeShell("node3", NodeDirectory(tmp_path), {}, "false {action}")}
    session.options = replace(session.options, dry_run=True)
    options = RestartOptions(("node3",), "", AcceptedRisks(), within=0.0, resumes=False)
    result = asyncio.run(RollingRestart(session, options).run())
    assert ("node3 must not start" in result.message) != has_command
