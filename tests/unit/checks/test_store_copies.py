"""Copies of a store on real directories: behind links and mount points, without room, and interrupted."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Operation, Prediction
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.repairs import verification
from symphony_doctor.changes.repairs.actions import procedure as actions
from symphony_doctor.changes.repairs.actions.procedure import parameters_of, procedure
from symphony_doctor.changes.repairs.step_io import StepIO
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.changes.session.system_access import KeyPlan
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.plan import PlannedStep, RepairPlan, StepVerdict
from symphony_doctor.model.restore_points import UNFINISHED_COPY
from symphony_doctor.model.steps import CopyFiles, MoveAside
from symphony_doctor.safety.prediction import Danger
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node.ownership import denied_in_store
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import NOW, USER, changed, healthy, installed_checks
from symphony_doctor.workflows.diagnose import with_feasible_commands
from symphony_doctor.workflows.fix.differences import with_differences
from symphony_doctor.workflows.fix.offers import with_fix_commands
from symphony_doctor.workflows.fix.planner import WholePlan
from tests.support.sessions import NO_FINDINGS, FakeSession

from .judging import only
from .meta_groups import assignment, write_meta_group, write_stream
from .node_data import NODES, store
from .trees import Tree

TARGETS = NODES[1:]
LAYOUTS = [("plain", "storage"), *itertools.product(("link", "mount"), ("storage", "storage/jetstream", "accounts"))]
Relocate = Callable[..., None]


@pytest.fixture
def tree(tmp_path: Path) -> Tree:
    """Return three nodes. node1 has the newest store, node2 an old one with a stream of its own, and node3 none."""
    made = Tree(tmp_path)
    assignments = [assignment(USER, "ORDERS", *NODES), assignment(USER, "SINGLE", "node2")]
    for name, last in (("node1", 500), ("node2", 100)):
        write_meta_group(store(made, name), made.identity.system.key, NODES, assignments)
        write_stream(store(made, name), USER, "ORDERS", last=last, at=NOW - 1000 + last)
        made.write(name, f"accounts/{USER}.jwt", made.user.jwt)
    write_stream(store(made, "node2"), USER, "SINGLE", last=50, replicas=1)
    shutil.rmtree(store(made, "node3"), ignore_errors=True)
    store(made, "node3").mkdir(parents=True)
    (home(made, "node3") / f"accounts/{USER}.jwt").unlink(missing_ok=True)
    return made


@pytest.fixture
def relocate(tmp_path: Path) -> Iterator[Relocate]:
    """Return a function that makes a directory a link or a mount point, with the same content."""
    numbers = itertools.count()
    with contextlib.ExitStack() as mounts:

        def change(path: Path, kind: str, size: str = "2g") -> None:
            if kind == "plain":
                return
            disk = tmp_path / f"disk{next(numbers)}"
            disk.mkdir()
            data = path.rename(disk / "data")
            if kind == "link":
                path.symlink_to(data)
                return
            path.mkdir()
            if subprocess.call(["/bin/mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", path]):
                pytest.skip("needs the permission to mount")
            mounts.callback(subprocess.check_call, ["/bin/umount", path])
            shutil.copytree(data, path, dirs_exist_ok=True)

        yield change


def home(tree: Tree, name: str) -> Path:
    return store(tree, name).parents[1]


def content(directory: Path) -> dict[Path, bytes]:
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def data_of(tree: Tree) -> dict[str, dict[Path, bytes]]:
    return {name: content(store(tree, name)) | content(home(tree, name) / "accounts") for name in NODES}


def repaired(before: dict[str, dict[Path, bytes]]) -> dict[str, dict[Path, bytes]]:
    own = {path: data for path, data in before["node2"].items() if "SINGLE" in path.parts}
    return {**dict.fromkeys(NODES, before["node1"]), "node2": before["node1"] | own}


def marked(tree: Tree) -> list[str]:
    return [name for name in NODES if (store(tree, name).parent / UNFINISHED_COPY).exists()]


def mark(tree: Tree, *names: str) -> None:
    for name in names:
        (store(tree, name).parent / UNFINISHED_COPY).touch()


def offered(tree: Tree) -> Remedy:
    """Return the remedy for the marked nodes, as a report has it."""
    (reported,) = (found for found in diagnose(installed_checks(), tree.cluster()).findings if found.code == "DL002")
    assert reported.cause is None
    return reported.finding.remedies[0]


def first_copy(tree: Tree) -> Remedy:
    """Return the remedy that copies the store of node1 to the others, which have no marker yet."""
    mark(tree, *TARGETS)
    remedy = offered(tree)
    for name in TARGETS:
        (store(tree, name).parent / UNFINISHED_COPY).unlink()
    return replace(remedy, procedure=tuple(step for step in remedy.procedure if UNFINISHED_COPY not in repr(step)))


class Repair(StepIO):
    """One procedure with its own journal. It only notes its stops and starts."""

    def __init__(self, tree: Tree, remedy: Remedy, step_id: str = "s-1") -> None:
        self.controls: list[str] = []
        self.tree = tree
        self.shells = {name: NodeShell(name, NodeDirectory(home(tree, name)), os.environ, "true") for name in NODES}
        self.session = FakeSession(
            home(tree, "node1").parent / step_id, (NO_FINDINGS, healthy()), lambda: (NO_FINDINGS, healthy())
        )
        self.session.journal.prepare()
        record = self.session.journal.step(step_id, procedure.name, "")
        super().__init__(None, ConfirmedChange(self.session), RepairAccess({}, {}, shells=self.shells), record)
        (self.step,) = procedure.plan(parameters_of(remedy), healthy())

    async def _control(self, name: str, action: str) -> None:
        assert action == "stop" or name not in marked(self.tree)
        self.controls.append(f"{action} {name}")

    def apply(self) -> str:
        return asyncio.run(procedure.apply(self.step, self))

    def undo(self) -> str:
        return asyncio.run(procedure.undo(self.step, self.session.journal.entries()[-1].before, self))


@contextlib.contextmanager
def failing_at(failing_step: object, error: BaseException) -> Iterator[None]:
    execute = actions.execute_step

    async def fail(step, *arguments) -> None:
        if step == failing_step:
            raise error
        await execute(step, *arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(actions, "execute_step", fail)
        yield


def file_steps(repair: Repair) -> list[object]:
    return [step for step in actions.steps_in(repair.step) if isinstance(step, MoveAside | CopyFiles)]


def locations(tree: Tree, relative: str) -> list[tuple[Path, bool]]:
    paths = [home(tree, name) / relative for name in NODES]
    return [(path.resolve(), path.is_mount()) for path in paths]


@pytest.mark.parametrize(("kind", "relative"), LAYOUTS)
def test_a_copy_and_its_undo_leave_links_and_mount_points_in_place(
    tree: Tree, relocate: Relocate, kind: str, relative: str
) -> None:
    for name in NODES:
        relocate(home(tree, name) / relative, kind)
    before = data_of(tree)
    places = locations(tree, relative)
    repair = Repair(tree, first_copy(tree))
    repair.apply()
    assert (data_of(tree), locations(tree, relative), marked(tree)) == (repaired(before), places, [])
    for _ in range(2):
        repair.undo()
        assert (data_of(tree), locations(tree, relative), marked(tree)) == (before, places, [])


@pytest.mark.parametrize(("kind", "relative"), LAYOUTS)
def test_the_printed_steps_complete_a_copy(tree: Tree, relocate: Relocate, kind: str, relative: str) -> None:
    for name in NODES:
        relocate(home(tree, name) / relative, kind)
    before = data_of(tree)
    places = locations(tree, relative)
    mark(tree, *TARGETS)
    # these stand-ins run every command here, and contact no host
    programs = home(tree, "node1").parent / "bin"
    programs.mkdir()
    for program, script in {"ssh": 'shift; exec sh -c "$*"', "sudo": 'exec "$@"'}.items():
        (programs / program).write_text(f"#!/bin/sh\n{script}\n")
        (programs / program).chmod(0o755)
    for line in offered(tree).lines:
        if "sudo " in line and "systemctl" not in line:
            subprocess.run(["/bin/bash", "-c", line], env={"PATH": f"{programs}:/usr/bin:/bin"}, check=True)
    assert (data_of(tree), locations(tree, relative), marked(tree)) == (repaired(before), places, [])


def test_the_former_content_of_a_linked_store_stays_on_its_disk(tree: Tree, relocate: Relocate) -> None:
    relocate(store(tree, "node2"), "link")
    before = content(store(tree, "node2"))
    Repair(tree, first_copy(tree)).apply()
    assert content(Path(f"{store(tree, 'node2').resolve()}.before-s-1/jetstream")) == before


@pytest.mark.parametrize("done", range(7))
def test_an_interrupted_copy_forbids_starts_and_is_completed_without_its_journal(tree: Tree, done: int) -> None:
    before = data_of(tree)
    repair = Repair(tree, first_copy(tree))
    with failing_at(file_steps(repair)[done], asyncio.CancelledError()), pytest.raises(asyncio.CancelledError):
        repair.apply()
    losses = Prediction(tree.cluster()).forecast(Operation.START, NODES).losses
    held_back = [loss.node for loss in losses if loss.danger is Danger.UNFINISHED_COPY]
    assert held_back == (["node2", "node3"] if done < 3 else ["node3"])

    Repair(tree, offered(tree), "s-2").apply()
    after = data_of(tree)
    assert all(after[name].items() >= data.items() for name, data in repaired(before).items())
    assert marked(tree) == []


def test_a_diagnosis_offers_the_command_that_completes_a_copy(tree: Tree) -> None:
    mark(tree, "node3")
    cluster = tree.cluster()
    request = Request(directories=tuple(NodeDirectory(home(tree, name)) for name in NODES))
    services = {node.directory: "true" for node in cluster.nodes}
    report = with_fix_commands(diagnose(installed_checks(), cluster), cluster, request, (), services)
    (reported,) = (found for found in report.roots if found.code == "DL002")
    assert reported.finding.remedies[0].fix_arguments[1:] == ("fix", "--select", "DL002", "--restart")


@pytest.mark.parametrize(("size", "is_offered"), [("8k", False), ("2g", True)])
def test_a_copy_is_offered_only_if_it_has_room(tree: Tree, relocate: Relocate, size: str, *, is_offered: bool) -> None:
    mark(tree, "node3")
    relocate(home(tree, "node3") / "storage", "mount", size=size)
    before = content(home(tree, "node3"))
    cluster = tree.cluster()
    request = Request(directories=tuple(NodeDirectory(home(tree, name)) for name in NODES), environment=os.environ)
    given = RepairOptions(services={"": "true"})

    report = asyncio.run(with_feasible_commands(diagnose(installed_checks(), cluster), cluster, request, given))

    (reported,) = (found for found in report.roots if found.code == "DL002")
    assert reported.is_offered is is_offered
    assert ("make room" in reported.finding.remedies[0].text.lower()) is not is_offered
    assert content(home(tree, "node3")) == before


def test_a_plan_declines_a_copy_without_room(tree: Tree, relocate: Relocate) -> None:
    repair = Repair(tree, first_copy(tree))
    relocate(home(tree, "node3") / "storage", "mount", size="8k")
    planned = PlannedStep("s-1", "DL002-1", "DL002", "", repair.step)
    key = KeyPlan("node3", is_extra=False, lines=())

    result = asyncio.run(
        with_differences(WholePlan(RepairPlan("s", (planned,), ()), key=key), tree.cluster(), repair.shells)
    )

    assert not result.has_work
    assert "first make room" in result.plan.refused_steps[0].reason


def test_any_user_can_enter_a_store_dir_that_is_created_for_the_marker(tree: Tree) -> None:
    shutil.rmtree(store(tree, "node3"))
    repair = Repair(tree, first_copy(tree))
    store(tree, "node3").parent.rmdir()
    repair.apply()
    assert store(tree, "node3").parent.stat().st_mode & 0o777 == 0o755


def test_the_files_of_a_repair_do_not_hide_a_wrong_owner_of_store_dir(tree: Tree) -> None:
    Repair(tree, first_copy(tree)).apply()
    mark(tree, "node2")
    store_dir = store(tree, "node2").parent
    store_dir.chmod(0o700)
    (denied,) = denied_in_store(store(tree, "node2"), None, os.getuid() + 1, LOCAL)
    assert denied.directory == str(store_dir)


def test_a_rollback_removes_the_markers(tree: Tree) -> None:
    before = data_of(tree)
    repair = Repair(tree, first_copy(tree))
    with failing_at(file_steps(repair)[4], NodeFailed("broken")), pytest.raises(RepairFailed, match="were restored"):
        repair.apply()
    assert (data_of(tree), marked(tree)) == (before, [])


def test_the_undo_of_a_completion_brings_the_markers_back(tree: Tree) -> None:
    mark(tree, *TARGETS)
    repair = Repair(tree, offered(tree))
    repair.apply()
    repair.undo()
    assert marked(tree) == [*TARGETS]


def test_dl002_fault_a_node_that_was_started_by_hand_only_loses_its_marker() -> None:
    """A running member has the marker of an unfinished copy."""
    seen = healthy().node("node3").store
    cluster = changed(healthy(), "node3", store=replace(seen, value=replace(seen.value, awaits_copy=True)))
    (step,) = only("DL002", cluster).remedies[0].procedure
    assert isinstance(step, MoveAside)
    assert step.path.endswith(UNFINISHED_COPY)


@pytest.mark.parametrize("reason", ["first make room", "both use", "link to a missing directory"])
def test_a_copy_that_cannot_finish_stops_no_node(tree: Tree, relocate: Relocate, reason: str) -> None:
    repair = Repair(tree, first_copy(tree))
    storage = home(tree, "node3") / "storage"
    if reason == "first make room":
        relocate(storage, "mount", size="8k")
    else:
        shutil.rmtree(storage)
        storage.symlink_to(home(tree, "node1") / ("storage" if reason == "both use" else "absent"))
    before = data_of(tree)
    with pytest.raises(RepairRefused, match=reason):
        repair.apply()
    assert (repair.controls, repair.has_begun, data_of(tree), marked(tree)) == ([], False, before, [])


def test_an_undo_stops_no_node_while_one_is_unreachable(tree: Tree) -> None:
    repair = Repair(tree, first_copy(tree))
    repair.apply()
    repair.controls.clear()
    repair.shells["node3"] = replace(repair.shells["node3"], environment={"PATH": "/absent"})
    with pytest.raises(NodeFailed, match="node3"):
        repair.undo()
    assert repair.controls == []


def test_fixed_names_the_steps_that_ran_and_needs_all_of_them(tree: Tree) -> None:
    repair = Repair(tree, first_copy(tree))
    planned = PlannedStep("s-1", "DL002-1", "DL002", "", repair.step)
    text = repair.apply()
    assert text.startswith("stopped node2, node3 and node1; moved jetstream aside on node2 and node3; copied")
    assert repair.step.title not in text

    failed = verification.UnverifiedStep(planned, "node2 did not start", has_failed=True)
    verifying = verification.verify_batch(
        repair.session, [failed], procedure, report_before=NO_FINDINGS, cluster_before=healthy(), seconds=0
    )
    assert [outcome.verdict for outcome in asyncio.run(verifying)] == [StepVerdict.FAILED]
