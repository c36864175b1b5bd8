"""Procedures on real directories: carried out in their order, and put back exactly."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.repairs.actions import procedure as actions
from symphony_doctor.changes.repairs.actions.config import set_key
from symphony_doctor.changes.repairs.actions.procedure import is_procedure, is_repeatable, parameters_of, procedure
from symphony_doctor.changes.repairs.step_io import StepHarmful, StepIO
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.legacy.commands import with_procedure
from symphony_doctor.model.action import ActionIO, ActionStep, Refusal, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import EDITOR, Command, Operation, SettingChange
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Finding, Remedy, Risk, Severity, Subject
from symphony_doctor.model.identity import Located
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import (
    BackupLocation,
    ByHand,
    CopyFiles,
    MakeDirectory,
    Move,
    MoveAside,
    MoveTorn,
    OkToStop,
    Wait,
)
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import USER, changed, healthy
from tests.support.sessions import NO_FINDINGS, FakeSession, without

NAMES = ("node1", "node2")


def stop(node: str) -> Command:
    return Command(("sudo", "systemctl", "stop", "symphony"), node, operation=Operation.STOP)


def start(node: str) -> Command:
    return Command(("sudo", "systemctl", "start", "symphony"), node, operation=Operation.START, is_prepared=True)


def edit(change: SettingChange | None) -> Command:
    return Command((EDITOR, "nats.config"), "node2", change=change)


MOVE_STORE = (
    stop("node2"),
    MoveAside("storage", BackupLocation("storage"), node="node2"),
    Command(("sudo", "cp", "-a", "../node1/storage", "storage"), "node2"),
    edit(SettingChange("jetstream.store_dir", "set", "other")),
    edit(SettingChange("cluster.routes", "remove", "nats://h:2")),
    start("node2"),
)


class Nodes:
    """Two directories, and a service that writes down what it is told."""

    def __init__(self, root: Path, service: str, mark: str = "s-1", cluster: Cluster | None = None) -> None:
        self.root = root
        for name in NAMES if mark == "s-1" else ():
            (root / name / "storage").mkdir(parents=True)
            (root / name / "storage" / "data").write_text(name)
            (root / name / "nats.config").write_text(
                "jetstream { store_dir: storage }\ncluster {\n  name: c\n  routes: [ nats://h:1, nats://h:2 ]\n}\n"
            )
        shells = {
            name: NodeShell(name, NodeDirectory(root / name), {"PATH": "/usr/bin:/bin"}, service) for name in NAMES
        }
        self.cluster = cluster or healthy()
        self.session = FakeSession(root, (NO_FINDINGS, self.cluster), look=lambda: (NO_FINDINGS, self.cluster))
        record = self.session.journal.step(mark, procedure.name, "")
        access = RepairAccess({}, {}, shells=shells)
        self.step_io = StepIO(
            None, ConfirmedChange(self.session), access, record, stops_are_gated=procedure.stops_are_gated
        )

    @property
    def before(self) -> Mapping[str, Any]:
        return self.session.journal.entries()[-1].before

    def files(self) -> dict[str, str]:
        every = (path for name in NAMES for path in (self.root / name).rglob("*") if path.is_file())
        return {str(path.relative_to(self.root)): path.read_text() for path in every}


def run(work: Awaitable[str]) -> str:
    async def result() -> str:
        return await work

    return asyncio.run(result())


def planned(*commands: Command) -> ActionStep:
    remedy = with_procedure(Remedy("Move the store", commands, Risk.DISRUPTIVE))
    assert is_procedure(remedy)
    steps = procedure.plan(parameters_of(remedy), healthy(3))
    assert not isinstance(steps, Refusal), steps
    return steps[0]


@pytest.mark.parametrize("path", ["storage", "absent"])
def test_a_directory_that_is_made_only_to_be_moved_does_not_come_back(path: str, tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, "true")
    move = MoveAside(path, BackupLocation(path), node="node2")
    step = planned(stop("node2"), MakeDirectory(path, node="node2"), move, start("node2"))
    run(procedure.apply(step, nodes.step_io))
    run(procedure.undo(step, nodes.before, nodes.step_io))
    assert sorted(each.name for each in (tmp_path / "node2").iterdir()) == ["nats.config", "storage"]


def in_turn(*names: str) -> ActionStep:
    turns = ((stop(name), MoveAside("storage", BackupLocation("storage"), node=name), start(name)) for name in names)
    return planned(*chain.from_iterable(turns))


@pytest.mark.parametrize("names", [("node2",), ("node1", "node2")], ids=["one node", "the second of two"])
def test_a_node_that_does_not_start_gets_its_files_back_and_earlier_nodes_keep_theirs(names, tmp_path: Path) -> None:
    has_store = "{ [ {action}{node} != startnode2 ] || [ -e {directory}/storage ]; }"
    service = has_store + " && echo {action} >>{directory}.ran"
    nodes = Nodes(tmp_path, service)
    with pytest.raises(RepairFailed, match="were restored"):
        run(procedure.apply(in_turn(*names), nodes.step_io))
    assert (tmp_path / "node2" / "storage" / "data").read_text() == "node2"
    assert (tmp_path / "node2.ran").read_text().split()[-1] == "start"
    if "node1" in names:
        assert not (tmp_path / "node1" / "storage").exists()
        assert (tmp_path / "node1.ran").read_text().split() == ["stop", "start"]


def test_a_node_that_was_down_keeps_its_new_files_if_it_does_not_start(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, "[ {action} != start ]", cluster=without(healthy(), "node2"))
    with pytest.raises(RepairFailed, match="restores all files"):
        run(procedure.apply(in_turn("node2"), nodes.step_io))
    assert not (tmp_path / "node2" / "storage").exists()


def test_a_backup_has_the_id_of_its_step_and_the_plan_has_none(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, "true")
    step = planned(*MOVE_STORE)
    run(procedure.apply(step, nodes.step_io))
    assert "node2: move storage aside" in step.changes
    assert (tmp_path / "node2" / "storage.before-s-1").is_dir()


def test_a_procedure_is_carried_out_and_put_back_exactly(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, f"echo {{action}} {{node}} >> {tmp_path / 'services'}")
    before = nodes.files()
    step = planned(*MOVE_STORE)
    run(procedure.apply(step, nodes.step_io))
    after = nodes.files()
    assert after["node2/storage/data"] == "node1"
    assert after["node2/storage.before-s-1/data"] == "node2"
    assert "store_dir: other" in after["node2/nats.config"]
    assert "nats://h:2" not in after["node2/nats.config"]
    assert (tmp_path / "services").read_text().splitlines() == ["stop node2", "start node2"]

    assert procedure.undo is not None
    run(procedure.undo(step, nodes.before, nodes.step_io))
    assert {path: text for path, text in nodes.files().items() if ".undone" not in path} == before


@pytest.mark.parametrize(
    "copy",
    [
        CopyFiles("storage", "node2", "storage", node="node1"),
        CopyFiles(".", "node2", ".", ("storage",), node="node1"),
    ],
)
def test_a_node_that_is_only_copied_from_is_not_stopped_by_an_undo(copy: Command) -> None:
    step = planned(*MOVE_STORE[:2], copy, *MOVE_STORE[3:])
    assert (step.where, step["nodes"], step["running"]) == ("node2", "node2", "node2")


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("done", range(7))
def test_a_procedure_that_is_killed_at_any_moment_is_put_back_exactly(
    done: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also where another node of the same machine makes the copy, and where the undo runs twice."""
    nodes = Nodes(tmp_path, "true")
    copy = CopyFiles("storage", "node2", "storage", node="node1")
    step = planned(*MOVE_STORE[:2], copy, *MOVE_STORE[3:])
    before = nodes.files()
    execute = actions.execute_step
    left = [done]

    async def killed(each, files: Mapping[str, bytes], action_io: ActionIO, awaited: str) -> None:
        if not left[0]:
            raise KeyboardInterrupt
        left[0] -= 1
        await execute(each, files, action_io, awaited)

    monkeypatch.setattr(actions, "execute_step", killed)
    with contextlib.suppress(KeyboardInterrupt):
        run(procedure.apply(step, nodes.step_io))
    assert procedure.undo is not None
    for _ in range(2):
        run(procedure.undo(step, nodes.before, nodes.step_io))
        assert {path: text for path, text in nodes.files().items() if ".undone" not in path} == before


def test_files_that_are_moved_into_a_directory_come_back_and_the_directory_stays(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, "true")
    before = nodes.files()
    kept = "aside"
    move = Command(("sudo", "mv", "nats.config", "storage/data", f"{kept}/"), "node2")
    step = planned(Command(("sudo", "mkdir", "-p", kept), "node2"), move)
    run(procedure.apply(step, nodes.step_io))
    assert nodes.files()["node2/aside/data"] == "node2"
    assert procedure.undo is not None
    run(procedure.undo(step, nodes.before, nodes.step_io))
    assert nodes.files() == before
    assert (tmp_path / "node2" / "aside").is_dir()


def test_a_node_that_does_not_start_after_an_undo_keeps_no_other_from_starting(tmp_path: Path) -> None:
    nodes = Nodes(
        tmp_path, f"echo {{action}} {{node}} >> {tmp_path / 'services'}; [ {{action}}{{node}} != startnode1 ]"
    )
    step = planned(stop("node1"), *MOVE_STORE)
    run(procedure.apply(step, nodes.step_io))
    assert procedure.undo is not None
    with pytest.raises(RepairFailed, match="all files were restored, but node1: cannot start the service"):
        run(procedure.undo(step, nodes.before, nodes.step_io))
    assert (tmp_path / "services").read_text().splitlines()[-2:] == ["start node1", "start node2"]


@pytest.mark.parametrize("ending", ["undone", "failed"])
def test_a_node_whose_store_dir_was_edited_does_not_start_with_its_restored_files(tmp_path: Path, ending: str) -> None:
    """node2 runs with a store that its nats.config no longer names, so it would start empty."""
    config = healthy().node("node2").nats_config.get()
    block = replace(config.jetstream, store_dir=Located("bigdisk", "nats.config:12:3"))
    cluster = changed(healthy(), "node2", nats_config=Seen(replace(config, jetstream=block), "nats.config"))
    nodes = Nodes(tmp_path, f"echo {{action}} {{node}} >> {tmp_path / 'services'}", cluster=cluster)
    before = nodes.files()
    source = "storage" if ending == "undone" else "absent"
    move = Command(("sudo", "mv", "-T", source, "bigdisk"), "node2")
    remedy = with_procedure(Remedy("Move the store", (stop("node2"), move, start("node2")), Risk.DISRUPTIVE))
    (step,) = procedure.plan(parameters_of(remedy), cluster)

    if ending == "undone":
        run(procedure.apply(step, nodes.step_io))
        message = run(procedure.undo(step, nodes.before, nodes.step_io))
    else:
        with pytest.raises(RepairFailed) as failure:
            run(procedure.apply(step, nodes.step_io))
        message = str(failure.value)

    assert nodes.files() == before
    assert (tmp_path / "services").read_text().splitlines()[-1] == "stop node2"
    assert "node2 stays stopped, because a start with the restored files can lose data" in message


def test_an_undo_that_would_end_the_quorum_stops_no_node(tmp_path: Path) -> None:
    """Both nodes were down before the repair, so the undo would not start them."""
    nodes = Nodes(tmp_path, f"echo {{action}} {{node}} >> {tmp_path / 'services'}")
    step = planned(stop("node1"), *MOVE_STORE, start("node1"))
    run(procedure.apply(step, nodes.step_io))
    repaired = (nodes.files(), (tmp_path / "services").read_text())
    with pytest.raises(RepairRefused, match="node1 and node2 could not run with the former files"):
        run(procedure.undo(step, {**nodes.before, "running": []}, nodes.step_io))
    assert (nodes.files(), (tmp_path / "services").read_text()) == repaired


def test_a_procedure_that_fails_before_a_start_leaves_all_as_it_was(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, "true")
    before = nodes.files()
    broken = Command(("sudo", "cp", "-a", "../node9/storage", "storage"), "node2")
    with pytest.raises(RepairFailed, match="all files were restored"):
        run(procedure.apply(planned(*MOVE_STORE[:2], broken, start("node2")), nodes.step_io))
    assert nodes.files() == before


def test_a_copy_to_another_node_that_hangs_is_ended_with_its_processes(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, "true")
    one, two = (nodes.step_io.node(name) for name in NAMES)
    assert isinstance(one, NodeShell)
    assert isinstance(two, NodeShell)
    hangs = ("sh", "-c", "echo $$ >> ../pids; sleep 600")
    with pytest.raises(NodeFailed, match="did not end within 1 s"):
        asyncio.run(one.send(hangs, two, hangs, seconds=1.0))
    left = [int(each) for each in (tmp_path / "pids").read_text().split()]
    assert len(left) == len(NAMES)
    for pid in left:
        # a killed process stays as a zombie, without a command line, until init has reaped it
        with suppress(FileNotFoundError, ProcessLookupError):
            assert Path(f"/proc/{pid}/cmdline").read_bytes() == b""


def test_what_servers_repair_by_themselves_is_waited_for_and_needs_no_undo(tmp_path: Path) -> None:
    healthy_report = diagnose((), healthy(3))
    finding = Finding("node2 is not a peer", "", Subject("node", "node2"), (), (), ())
    ill = replace(healthy_report, findings=(ReportedFinding("a", "JS018", "x", Severity.ERROR, finding, None, ""),))
    reports = [ill, healthy_report]
    session = FakeSession(tmp_path, look=lambda: (reports.pop(0), healthy()))
    action_io = StepIO(None, ConfirmedChange(session), session.access, session.journal.step("s-1", procedure.name, ""))
    step = planned(Command(("symphony-doctor", "run", "--select", "JS018", "--wait", "6m")))
    (change,) = step.changes
    assert change.startswith("wait up to 6 minutes")
    run(procedure.apply(step, action_io))
    assert (reports, session.journal.entries()) == ([], ())


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (edit(None), "edit nats.config by hand"),
        (edit(SettingChange("port")), "edit nats.config by hand"),
        (Command(("sudo", "rm", "-r", "storage"), "node2"), "one of its commands needs a person"),
        (Command(("nats", "stream", "rm", "S", "-f")), "one of its commands needs a person"),
        (MoveAside("a\udcff", BackupLocation("a"), node="node2"), "a file name is not valid UTF-8. Do this by hand"),
        (ByHand(heading="Copy the other streams"), "do this by hand: Copy the other streams"),
        (OkToStop(("node1",), refusal="Do not stop node1 yet"), "Do not stop node1 yet"),
    ],
)
def test_what_only_a_person_can_do_makes_all_of_it_one_for_people(command: Command, reason: str) -> None:
    remedy = with_procedure(Remedy("Do it", (stop("node2"), command, start("node2"))))
    assert procedure.plan(parameters_of(remedy), healthy(3)) == Refusal(reason)


def test_the_undo_of_a_second_repair_restores_the_state_before_that_one(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, "true")
    step = planned(*MOVE_STORE[:3], start("node2"))
    run(procedure.apply(step, nodes.step_io))
    (tmp_path / "node2" / "storage" / "data").write_text("newer")
    before = nodes.files()
    again = Nodes(tmp_path, "true", mark="s-2")
    run(procedure.apply(step, again.step_io))
    assert again.files()["node2/storage.before-s-1/data"] == "node2"
    run(procedure.undo(step, again.before, again.step_io))
    assert {path: text for path, text in again.files().items() if ".undone" not in path} == before


def test_a_procedure_does_not_stop_its_node_after_another_one_has_failed(tmp_path):
    nodes = Nodes(tmp_path, f"echo {{action}} >> {tmp_path / 'services'}")
    before = nodes.files()
    nodes.cluster = without(nodes.cluster, "node3")
    with pytest.raises(RepairFailed, match="node2 was not stopped: Quorum"):
        run(procedure.apply(planned(*MOVE_STORE), nodes.step_io))
    assert (nodes.files(), (tmp_path / "services").exists()) == (before, False)


REFILL = (
    stop("node2"),
    MoveTorn("storage", ("absent/log", "./data"), BackupLocation("storage"), node="node2"),
    start("node2"),
)


def test_an_undo_leaves_torn_parts_aside_and_the_node_running(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, f"echo {{action}} >> {tmp_path / 'services'}")
    step = planned(*REFILL)
    run(procedure.apply(step, nodes.step_io))
    (tmp_path / "node2/storage/data").write_text("copied from the peers")
    after = nodes.files()
    assert "stay aside" in run(procedure.undo(step, nodes.before, nodes.step_io))
    assert (nodes.files(), after["node2/storage.before-s-1/data"]) == (after, "node2")
    assert (tmp_path / "services").read_text().split() == ["stop", "start"]


def test_a_node_whose_torn_parts_could_not_be_moved_is_not_started(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, f"echo {{action}} >> {tmp_path / 'services'}")
    step = planned(*REFILL)
    (tmp_path / "node2/storage.before-s-1").touch()
    with pytest.raises(RepairFailed, match="node2 stays stopped"):
        run(procedure.apply(step, nodes.step_io))
    assert (tmp_path / "services").read_text().split() == ["stop"]


def test_only_a_procedure_that_moves_nothing_it_needs_is_continued_by_a_new_plan() -> None:
    assert [is_repeatable(planned(*steps)["steps"]) for steps in (REFILL, MOVE_STORE)] == [True, False]


def test_only_a_complete_copy_to_another_host_gets_its_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def breaks_off(*arguments: Any) -> None:
        await real_send(*arguments)
        (tmp_path / "node2" / "copy.part" / "data").rename(tmp_path / "node2" / "copy.part" / "half")
        raise asyncio.CancelledError

    real_send = NodeShell.send
    monkeypatch.setattr(NodeShell, "host", property(lambda shell: shell.name))
    step = planned(CopyFiles("storage", "node2", "copy", node="node1"))
    monkeypatch.setattr(NodeShell, "send", breaks_off)
    with pytest.raises(asyncio.CancelledError):
        run(procedure.apply(step, Nodes(tmp_path, "true").step_io))
    monkeypatch.setattr(NodeShell, "send", real_send)
    assert not (tmp_path / "node2" / "copy").exists()

    nodes = Nodes(tmp_path, "true", "s-2")
    run(procedure.apply(step, nodes.step_io))
    assert {path: text for path, text in nodes.files().items() if "copy" in path} == {"node2/copy/data": "node1"}


def without_files(name: str) -> Cluster:
    """Return a cluster in which a node leads a stream whose directory is gone."""
    cluster = healthy()
    led = next(stream for stream in cluster.streams if stream.state.leader == name)
    directories = cluster.node(name).stream_directories
    remaining = tuple(directory for directory in directories.get() if directory.name != led.name)
    return changed(cluster, name, stream_directories=replace(directories, value=remaining))


def with_new_store_dir(name: str) -> Cluster:
    config = healthy().node(name).nats_config.get()
    jetstream = replace(config.jetstream, store_dir=Located("/data/nats", "nats.config:1:1"))
    return changed(healthy(), name, nats_config=Seen(replace(config, jetstream=jetstream), "nats.config"))


@pytest.mark.parametrize("at_start", [healthy(), with_new_store_dir("node2")], ids=["no danger", "another danger"])
def test_a_node_whose_data_is_damaged_during_a_procedure_is_not_restarted(at_start: Cluster, tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, f"echo {{action}} {{node}} >> {tmp_path / 'services'}", cluster=at_start)
    step = planned(stop("node1"), start("node1"), stop("node2"), start("node2"))
    nodes.cluster = without_files("node2")
    with pytest.raises(RepairFailed, match="next start of node2"):
        run(procedure.apply(step, nodes.step_io))
    assert (tmp_path / "services").read_text().splitlines() == ["stop node1", "start node1"]


@pytest.mark.parametrize(
    ("at_start", "at_stop"),
    [
        pytest.param(without_files("node2"), without_files("node2"), id="damage that the plan knows"),
        pytest.param(healthy(), with_new_store_dir("node2"), id="an edit before the stop"),
    ],
)
def test_a_procedure_stops_a_node_whose_danger_it_deals_with(
    at_start: Cluster, at_stop: Cluster, tmp_path: Path
) -> None:
    nodes = Nodes(tmp_path, f"echo {{action}} {{node}} >> {tmp_path / 'services'}", cluster=at_start)
    nodes.cluster = at_stop
    run(procedure.apply(planned(*MOVE_STORE), nodes.step_io))
    assert (tmp_path / "services").read_text().splitlines() == ["stop node2", "start node2"]


def test_an_edit_that_changes_nothing_is_refused_before_any_stop(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, f"touch {tmp_path / 'services'}")
    step = planned(stop("node2"), edit(SettingChange("jetstream.store_dir", "set", "storage")), start("node2"))
    with pytest.raises(RepairRefused, match="would not change"):
        run(procedure.apply(step, nodes.step_io))
    assert not (tmp_path / "services").exists()


def test_a_setting_that_has_its_value_is_not_reported_as_changed(tmp_path: Path) -> None:
    (tmp_path / "nats.config").write_text("port: 4222\n")
    setting = {"file": "nats.config", "operation": "set", "key": "port", "value": "4222", "old": ""}
    step = replace(planned(*MOVE_STORE), parameters=(("path", f"{tmp_path}/nats.config"), *setting.items()))
    session = FakeSession(tmp_path)
    step_io = StepIO(
        None, ConfirmedChange(session), RepairAccess({}, {"node1": tmp_path}), session.journal.step("s-1", "", "")
    )
    with pytest.raises(RepairRefused, match="would not change"):
        run(set_key.apply(step, step_io))


def test_the_undo_of_a_copy_of_members_restores_those_that_it_replaced(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, "true")
    before = nodes.files()
    step = planned(CopyFiles(".", "node2", ".", ("storage",), node="node1"))
    run(procedure.apply(step, nodes.step_io))
    assert nodes.files()["node2/storage/data"] == "node1"
    run(procedure.undo(step, nodes.before, nodes.step_io))
    assert {path: text for path, text in nodes.files().items() if ".undone" not in path} == before


def store_in(directory: Path) -> None:
    (directory / "jetstream" / USER).mkdir(parents=True)


def moving_stores() -> ActionStep:
    move = ("storage/jetstream", "new/jetstream")
    return planned(*chain.from_iterable((stop(name), Move(*move, node=name), start(name), Wait()) for name in NAMES))


def test_a_server_that_ignores_its_moved_store_ends_the_procedure_before_the_next_node(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, f"[ {{action}} = stop ] || mkdir -p {{directory}}/storage/jetstream/{USER}")
    for name in NAMES:
        store_in(tmp_path / name / "storage")
    with pytest.raises(StepHarmful, match="node1 does not use its store in new/jetstream"):
        run(procedure.apply(moving_stores(), nodes.step_io))
    assert [(tmp_path / name / "new").exists() for name in NAMES] == [True, False]


def test_a_store_is_not_moved_onto_another_one(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, f"touch {tmp_path / 'controlled'}")
    store_in(tmp_path / "node1" / "storage")
    store_in(tmp_path / "node1" / "new")
    with pytest.raises(RepairRefused, match="contains another store"):
        run(procedure.apply(moving_stores(), nodes.step_io))
    assert not (tmp_path / "controlled").exists()


def test_the_rollback_of_the_first_node_does_not_stop_the_others(tmp_path: Path) -> None:
    """node1 has no store to move."""
    nodes = Nodes(tmp_path, f"echo {{action}} {{node}} >> {tmp_path / 'services'}")
    with pytest.raises(RepairFailed, match="restored"):
        run(procedure.apply(moving_stores(), nodes.step_io))
    assert "node2" not in (tmp_path / "services").read_text()
