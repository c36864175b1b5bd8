"""The file operations on real directories, with dash and with BusyBox. Printed steps do the same."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import shutil
import signal
import subprocess
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.join.state import restore_missing
from symphony_doctor.changes.nodes import copy_marker, files
from symphony_doctor.changes.nodes.copy_marker import CopyMarker
from symphony_doctor.changes.nodes.places import locate
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.repairs.actions._procedure_preflight import require_feasible
from symphony_doctor.changes.repairs.actions._procedure_steps import execute_step
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.blocks import blocks_of
from symphony_doctor.model.command import paste_lines, shell_line
from symphony_doctor.model.evidence import NOT_ASKED
from symphony_doctor.model.steps import (
    AnyStep,
    BackupLocation,
    ChangeOwner,
    CopyConfiguration,
    CopyFiles,
    MakeDirectory,
    Move,
    MoveAside,
    MoveTorn,
)
from symphony_doctor.remedies import file_commands, links_and_mounts, manual_changes
from symphony_doctor.remedies.file_commands import CommandArguments, FileCommand
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import healthy
from tests.support.shell_tools import TOOLS, install_tools

MARK = "19700101-000000"
STREAM = "jetstream/A/streams/S"
USER = 4321
AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")


class Hosts:
    """Two nodes with a stream each. Their ssh and sudo stay on this machine."""

    def __init__(self, folder: Path, tools: str) -> None:
        self.root = folder / "nodes"
        self.programs = folder / "programs"
        self.environment = install_tools(tools, self.programs)
        self.install("sudo", 'exec "$@"')
        self.install("ssh", 'shift; exec sh -c "$*"')
        nodes = [
            replace(
                node,
                directory=f"ssh://{node.name}{self.root}/{node.name}",
                nats_config=NOT_ASKED,
                symphony_config=NOT_ASKED,
            )
            for node in healthy().nodes
        ]
        self.renderer = RemedyRenderer(replace(healthy(), nodes=tuple(nodes), observed_at=0.0))
        self.reset()

    def reset(self) -> None:
        shutil.rmtree(self.root, ignore_errors=True)
        for name in ("node1", "node2"):
            for path in (f"storage/{STREAM}/meta.inf", f"storage/{STREAM}/it's {name}", "accounts/A.jwt"):
                self.write(f"{name}/{path}", name)

    def write(self, path: str, text: str) -> None:
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)

    def install(self, program: str, script: str) -> None:
        (self.programs / program).write_text(f"#!/bin/sh\n{script}\n")
        (self.programs / program).chmod(0o755)

    def shell(self, name: str) -> NodeShell:
        return NodeShell(name, NodeDirectory(self.root / name), self.environment, "")

    def contents(self, below: str = "") -> dict[str, str]:
        top = self.root / below
        return {str(path.relative_to(top)): path.read_text() for path in top.rglob("*") if path.is_file()}

    def execute(self, step: AnyStep) -> None:
        asyncio.run(execute_step(step, {}, SimpleNamespace(node=self.shell, mark=MARK)))

    def paste(self, step: AnyStep) -> None:
        for line in paste_lines(self.renderer.commands([step]), in_order=True):
            done = subprocess.run(
                ["/bin/sh", "-c", line], env=self.environment, capture_output=True, text=True, check=False
            )
            if done.returncode:
                raise NodeFailed(done.stderr + done.stdout)


@pytest.fixture(autouse=True)
def separate_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(NodeShell, "host", property(lambda shell: shell.name))


@pytest.fixture
def gnu(tmp_path: Path) -> Hosts:
    """Return hosts on which a test can replace a program. The shell of BusyBox runs its own, whatever PATH has."""
    return Hosts(tmp_path, "dash")


@pytest.fixture(params=TOOLS)
def hosts(tmp_path: Path, request: pytest.FixtureRequest) -> Hosts:
    return Hosts(tmp_path, request.param)


BOTH_WAYS = pytest.mark.parametrize("apply", [Hosts.execute, Hosts.paste])

STEPS = {
    "make": MakeDirectory("new/directory", node="node1"),
    "aside": MoveAside("storage/jetstream", BackupLocation("storage/storage", "/jetstream"), node="node1"),
    "move": Move("storage/jetstream", "disk/jetstream", node="node1"),
    "torn": MoveTorn("storage", (STREAM, "absent/log"), BackupLocation("storage"), node="node1"),
    "backup": CopyFiles("storage", "node1", BackupLocation("storage"), node="node1"),
    "store": CopyFiles("storage/jetstream", "node2", "storage/jetstream", node="node1"),
    "stream": CopyFiles("storage", "node2", "storage", (STREAM,), node="node1"),
    "jwts": CopyFiles("accounts", "node2", "accounts", (".",), node="node1"),
}


@pytest.mark.parametrize("step", STEPS.values(), ids=STEPS)
def test_printed_and_executed_steps_are_the_same(hosts: Hosts, step: AnyStep, monkeypatch: pytest.MonkeyPatch) -> None:
    commands: list[FileCommand] = []

    def record(printed: CommandArguments, executed: CommandArguments) -> FileCommand:
        commands.append(FileCommand(printed, executed))
        return commands[-1]

    monkeypatch.setattr(file_commands, "FileCommand", record)
    hosts.execute(step)
    after_execution = (commands.copy(), hosts.contents())
    commands.clear()
    hosts.reset()
    hosts.paste(step)

    assert commands
    assert (commands, hosts.contents()) == after_execution
    assert not list(hosts.root.rglob("*.part"))


def rows_of(line: str) -> int:
    return math.ceil(len(f"    {line}") / 80)


PRINTED_STEPS = STEPS | {
    "configuration": CopyConfiguration("node1", node="node2"),
    "owner": ChangeOwner("storage", USER, node="node1"),
    "owner like": manual_changes.change_owner_like("accounts", "storage/jetstream", "storage"),
    "mount": manual_changes.copy_if_absent(BackupLocation("/data"), "/data/jetstream"),
    "mark": manual_changes.remove_byte_order_mark("nats.config"),
    "marker": manual_changes.remove_file("storage/unfinished-copy"),
    "seeds": manual_changes.restrict_file("/opt/symphony/symphony.config", USER),
}


@pytest.mark.parametrize("step", PRINTED_STEPS.values(), ids=PRINTED_STEPS)
def test_a_printed_step_fits_a_screen(gnu: Hosts, step: AnyStep) -> None:
    commands = gnu.renderer.commands([replace(step, node=step.node or "node1")])
    block = blocks_of(commands, in_order=True)[0]
    rows = [rows_of(line.replace(f"{gnu.root}/node", "/opt/nats")) for line in block.lines]
    # of a copy into a directory in use, the part that stages it fits, and so does the part that places it
    parts = (rows[:-2], rows[-2:]) if isinstance(step, CopyFiles) and step.members else (rows,)
    assert all(0 < sum(part) <= 24 for part in parts)


def test_the_printed_move_of_a_fixed_directory_fits_a_screen() -> None:
    for command in links_and_mounts.move("/opt/symphony/storage/jetstream", f"/data/nats.before-{MARK}/jetstream"):
        assert rows_of(shell_line("sudo", *command.printed)) <= 24


def plant(hosts: Hosts, name: str, owner: int = -1) -> Path:
    """Make a link to a directory outside the nodes, which has one file, and return that directory."""
    outside = hosts.root.parent / "outside"
    outside.mkdir(exist_ok=True)
    (outside / "secret").write_text("secret")
    (hosts.root / name).parent.mkdir(parents=True, exist_ok=True)
    (hosts.root / name).symlink_to(outside)
    os.lchown(hosts.root / name, owner, owner)
    return outside


def state_of(directory: Path) -> dict[Path, tuple[int, ...]]:
    """Return the mode, the owners and the size of a directory and of its entries."""
    statuses = {path: path.lstat() for path in (directory, *directory.rglob("*"))}
    return {path: (status.st_mode, status.st_uid, status.st_gid, status.st_size) for path, status in statuses.items()}


@BOTH_WAYS
@pytest.mark.parametrize(
    ("kind", "name"),
    [
        ("aside", f"node1/storage/storage.before-{MARK}"),
        ("torn", f"node1/storage.before-{MARK}"),
        ("torn", f"node1/storage.before-{MARK}/jetstream/A"),
        ("backup", f"node1/storage.before-{MARK}"),
        ("backup", f"node1/storage.before-{MARK}.part"),
        ("backup", f"node1/storage.before-{MARK}.part.part"),
        ("store", "node2/storage/jetstream.part"),
        ("store", "node2/storage/jetstream.part.part"),
        ("store", f"node2/storage/jetstream.before-{MARK}-copy"),
        ("stream", "node2/storage/copy.part"),
        ("stream", f"node2/storage/replaced.before-{MARK}"),
        ("jwts", "node2/accounts/copy.part"),
        ("jwts", f"node2/accounts/A.jwt.replaced.before-{MARK}"),
    ],
)
def test_a_step_follows_no_temporary_or_backup_name(hosts: Hosts, apply: Any, kind: str, name: str) -> None:
    outside = plant(hosts, name)
    before = (state_of(outside), set(hosts.contents().values()))
    with contextlib.suppress(NodeFailed):
        apply(hosts, STEPS[kind])
    assert (state_of(outside), set(hosts.contents().values())) == before


@BOTH_WAYS
def test_a_link_under_the_name_of_a_backup_is_not_copied(hosts: Hosts, apply: Any) -> None:
    plant(hosts, f"node1/storage.before-{MARK}")
    for receiver in ("node1", "node2"):
        with pytest.raises(NodeFailed, match="is a symbolic link"):
            apply(hosts, CopyFiles(BackupLocation("storage"), receiver, "copy", node="node1"))
        assert not (hosts.root / receiver / "copy").exists()


@BOTH_WAYS
@pytest.mark.parametrize(("kind", "program"), [("backup", "cp"), ("store", "tar")])
def test_a_copy_does_not_follow_a_link_that_appears_meanwhile(gnu: Hosts, apply: Any, kind: str, program: str) -> None:
    outside = plant(gnu, "link")
    before = state_of(outside)
    exchange = f'mv "$private" {gnu.root}/moved-$$; mkdir "$private"; ln -s {outside} "$private/copy"'
    gnu.install(
        program,
        f'PATH=/usr/bin:/bin; private=$(find {gnu.root} -name "*.part.part"); '
        f'case "$*" in *-chf* | *-cf*) ;; *) {exchange} ;; esac; exec {program} "$@"',
    )
    with contextlib.suppress(NodeFailed):
        apply(gnu, STEPS[kind])
    assert list(gnu.root.glob("moved-*"))
    assert state_of(outside) == before


OPERATIONS = {
    "write": lambda shell, path: files.write(shell, f"{path}/secret", b"new", ""),
    "directories": lambda shell, path: files.make_directories(shell, f"{path}/new"),
    "directory": lambda shell, path: files.write_directory(shell, f"{path}/new", {"a": b""}, f"{shell.directory}/kept"),
    "remove": lambda shell, path: files.remove(shell, f"{path}/secret"),
    "move from": lambda shell, path: files.move(shell, f"{path}/secret", shell.path("moved")),
    "move to": lambda shell, path: files.move(shell, shell.path("accounts"), f"{path}/new"),
    "move content": lambda shell, path: files.move(shell, path, shell.path("moved")),
    "aside": lambda shell, path: files.move_to_backup(shell, shell.path("accounts"), f"{path}/new"),
    "back": lambda shell, path: files.put_back(shell, f"{path}/secret", shell.path("accounts/A.jwt"), is_new=False),
    "copy": lambda shell, path: files.copy(shell, shell.path("accounts"), shell, f"{path}/new"),
    "members": lambda shell, path: files.copy(shell, shell.path("accounts"), shell, path, members=["."], kept="kept"),
    "new node": lambda shell, path: files.copy_for_new_node(
        shell, shell.path("accounts"), shell, f"{path}/a", without=[]
    ),
    "marker": lambda shell, path: copy_marker.write(shell, CopyMarker("node1", path, "", is_inherited=False)),
}


@AS_ROOT
@pytest.mark.parametrize("operation", OPERATIONS.values(), ids=OPERATIONS)
def test_an_operation_passes_a_link_only_if_its_owner_may_write_the_target(hosts: Hosts, operation: Any) -> None:
    outside = plant(hosts, "node1/link", USER)
    os.chown(hosts.root / "node1/accounts", USER, USER)
    shell = hosts.shell("node1")
    before = (state_of(outside), hosts.contents())
    assert "may not write" in asyncio.run(locate(shell, shell.path("link/new"))).unsafe_link
    with pytest.raises(NodeFailed, match="may not write"):
        asyncio.run(operation(shell, shell.path("link")))
    assert (state_of(outside), hosts.contents()) == before

    os.chown(outside, USER, USER)
    before = state_of(outside)
    assert not asyncio.run(locate(shell, shell.path("link/new"))).unsafe_link
    asyncio.run(operation(shell, shell.path("link")))
    assert state_of(outside) != before or (outside / "secret").read_text() == "node1"


@AS_ROOT
def test_a_procedure_refuses_an_unsafe_link_before_it_begins(gnu: Hosts) -> None:
    plant(gnu, "node1/disk", USER)
    with pytest.raises(RepairRefused, match=r"node1: the owner of the link .* run chown -h root on it"):
        asyncio.run(require_feasible([STEPS["move"]], SimpleNamespace(node=gnu.shell, mark=MARK), healthy()))


@pytest.mark.parametrize("name", ["accounts.part", "accounts.part.part", "before-join-1", "new.symphony-doctor"])
def test_a_join_follows_no_temporary_or_backup_name(hosts: Hosts, name: str) -> None:
    outside = plant(hosts, f"node1/{name}")
    before = state_of(outside)
    shell = hosts.shell("node1")
    accounts = shell.path("accounts")
    kept = shell.path("before-join-1/accounts")
    for operation in (
        partial(files.make_directories, shell, shell.path("new")),
        partial(files.write, shell, f"{accounts}/A.jwt", b"new", f"{kept}.jwt"),
        partial(files.write_directory, shell, accounts, {"A.jwt": b"new"}, kept),
        partial(files.move_to_backup, shell, accounts, kept),
        partial(files.copy_for_new_node, shell, shell.path("storage"), shell, accounts, without=[]),
        partial(files.put_back, shell, accounts, shell.path("before-join-1/secret"), is_new=False),
    ):
        with contextlib.suppress(NodeFailed):
            asyncio.run(operation())
        assert state_of(outside) == before


def test_a_link_is_not_put_back_in_place_of_a_file(hosts: Hosts) -> None:
    jwt = hosts.root / "node1/accounts/A.jwt"
    Path(f"{jwt}.before-1").symlink_to(plant(hosts, "link") / "secret")
    with pytest.raises(NodeFailed, match="is a symbolic link"):
        asyncio.run(files.put_back(hosts.shell("node1"), str(jwt), f"{jwt}.before-1", is_new=False))
    assert jwt.read_text() == "node1"


def test_a_link_in_place_of_the_marker_is_neither_read_nor_written(hosts: Hosts) -> None:
    shell = hosts.shell("node1")
    hosts.write("outside", str(hosts.root))
    path = hosts.root / "node1/storage/unfinished-copy"
    path.symlink_to(hosts.root / "outside")
    marker = asyncio.run(copy_marker.prepare(shell, shell.path("storage"), "/former"))
    assert marker == CopyMarker("node1", shell.path("storage"), "/former", is_inherited=True)
    asyncio.run(copy_marker.write(shell, marker))
    assert (path.read_text(), (hosts.root / "outside").read_text()) == ("/former", str(hosts.root))


def test_a_linked_store_is_replaced_in_place_and_put_back(hosts: Hosts) -> None:
    link = hosts.root / "node2/storage/jetstream"
    link.symlink_to(link.rename(hosts.root / "disk"))
    hosts.write("disk/.hidden", "node2")
    before = hosts.contents("disk")
    hosts.execute(STEPS["store"])
    assert hosts.contents("disk") == hosts.contents("node1/storage/jetstream")
    asyncio.run(files.put_back(hosts.shell("node2"), str(link), f"{link}.before-{MARK}-copy", is_new=False))
    assert (link.is_symlink(), hosts.contents("disk")) == (True, before)
    assert not list(hosts.root.rglob("*.part"))


@pytest.mark.parametrize(
    "name", ["symphony.config.part", "symphony.config.symphony-doctor", f"symphony.config.before-{MARK}"]
)
def test_a_printed_copy_of_a_configuration_follows_no_link(hosts: Hosts, name: str) -> None:
    for path in ("node1/symphony.config", "node1/nats.config", "node2/symphony.config"):
        hosts.write(path, path)
    hosts.write("outside", "secret")
    (hosts.root / "node2" / name).symlink_to(hosts.root / "outside")
    hosts.paste(CopyConfiguration("node1", node="node2"))
    after = hosts.contents()
    assert (after["outside"], after["node2/symphony.config"]) == ("secret", "node1/symphony.config")
    assert after[f"node2/symphony.config.before-{MARK}"] == "node2/symphony.config"


def test_the_printed_removal_of_a_byte_order_mark_keeps_the_old_file(hosts: Hosts) -> None:
    hosts.write("node1/nats.config", "\ufeffport: 4222\n")
    for _ in range(2):
        hosts.paste(replace(PRINTED_STEPS["mark"], node="node1"))
    after = hosts.contents("node1")
    assert (after["nats.config"], after[f"nats.config.before-{MARK}"]) == ("port: 4222\n", "\ufeffport: 4222\n")


def test_a_printed_copy_goes_only_to_a_disk_without_a_store(hosts: Hosts) -> None:
    hosts.write(f"node1/data.before-{MARK}/stream", "saved")
    for store in ("data/jetstream", "accounts"):
        hosts.paste(replace(manual_changes.copy_if_absent(BackupLocation("data"), store), node="node1"))
    assert hosts.contents("node1/data") == {"jetstream/stream": "saved"}
    assert hosts.contents("node1/accounts") == {"A.jwt": "node1"}


@AS_ROOT
@pytest.mark.parametrize(
    "step_for",
    [
        lambda path: ChangeOwner(path, USER),
        lambda path: manual_changes.change_owner_like("accounts", path),
        lambda path: manual_changes.restrict_file(path, USER),
    ],
    ids=["number", "model", "seeds"],
)
def test_a_printed_change_of_the_owner_follows_no_link(hosts: Hosts, step_for: Any) -> None:
    os.chown(hosts.root / "node1/accounts", USER, USER)
    outside = plant(hosts, "node1/link")
    before = state_of(outside)
    for path in ("link", "link/secret"):
        with pytest.raises(NodeFailed, match="symbolic link"):
            hosts.paste(replace(step_for(f"{hosts.root}/node1/{path}"), node="node1"))
    assert state_of(outside) == before
    hosts.paste(replace(step_for(f"{outside}/secret"), node="node1"))
    assert (outside / "secret").stat().st_uid == USER


def test_the_printed_end_of_a_server_spares_another_program(hosts: Hosts) -> None:
    for name, status in (("nats-server", -signal.SIGTERM), ("editor", None)):
        with subprocess.Popen([name, "600"], executable=shutil.which("sleep")) as process:
            end_server = file_commands.script_command("end_server", str(process.pid))
            subprocess.run(end_server.printed, env=hosts.environment, check=True)
            found_status = process.wait() if status else process.poll()
            process.kill()
        assert found_status == status


@pytest.mark.parametrize("kind", ["store", "stream"])
def test_a_copy_keeps_the_directory_that_it_replaces(hosts: Hosts, kind: str) -> None:
    hosts.execute(STEPS[kind])
    assert hosts.contents("node2/storage/jetstream") == hosts.contents("node1/storage/jetstream")
    assert [text for path, text in hosts.contents().items() if ".before-" in path] == ["node2", "node2"]


def test_a_copy_of_jwts_keeps_those_that_differ_even_if_it_is_repeated(hosts: Hosts) -> None:
    for node in ("node1", "node2"):
        hosts.write(f"{node}/accounts/B.jwt", "same")
    hosts.execute(STEPS["jwts"])
    hosts.execute(STEPS["jwts"])
    kept = {f"A.jwt.replaced.before-{MARK}": "node2"}
    assert hosts.contents("node2/accounts") == hosts.contents("node1/accounts") | kept


@BOTH_WAYS
def test_a_backup_does_not_replace_an_earlier_one(gnu: Hosts, apply: Any) -> None:
    gnu.write(f"node1/storage.before-{MARK}/data", "earlier")
    with pytest.raises(NodeFailed):
        apply(gnu, STEPS["backup"])
    assert gnu.contents(f"node1/storage.before-{MARK}") == {"data": "earlier"}


@pytest.mark.parametrize("link", ["storage", f"storage/{STREAM}"])
@pytest.mark.parametrize("node", ["node1", "node2"])
def test_a_copy_outlives_the_directory_behind_a_link(hosts: Hosts, link: str, node: str) -> None:
    original = hosts.contents("node1/storage")
    disk = (hosts.root / "node1" / link).rename(hosts.root / "disk")
    (hosts.root / "node1" / link).symlink_to(disk)
    hosts.execute(CopyFiles("storage", node, "copy", node="node1"))
    shutil.rmtree(disk)
    assert hosts.contents(f"{node}/copy") == original


DAMAGE = 'for last; do :; done; find "$last" -type f -exec sed -i s/node/nope/ {} +'
"""A sync that changes the content of files, but not their size."""


@BOTH_WAYS
@pytest.mark.parametrize("kind", ["backup", "store", "stream", "jwts"])
def test_a_copy_that_differs_does_not_get_its_name(gnu: Hosts, kind: str, apply: Any) -> None:
    before = gnu.contents()
    gnu.install("sync", DAMAGE)
    with pytest.raises(NodeFailed, match="differ"):
        apply(gnu, STEPS[kind])
    assert {path: text for path, text in gnu.contents().items() if ".part/" not in path} == before


def test_a_source_that_changes_meanwhile_is_copied_again(gnu: Hosts) -> None:
    gnu.install("sync", f"printf pushed > {gnu.root}/node1/accounts/B.jwt")
    gnu.execute(STEPS["jwts"])
    kept = {f"A.jwt.replaced.before-{MARK}": "node2"}
    assert gnu.contents("node2/accounts") == {"A.jwt": "node1", "B.jwt": "pushed"} | kept


@AS_ROOT
@pytest.mark.parametrize(("kind", "directory"), [("stream", "storage/jetstream"), ("jwts", "accounts")])
def test_the_server_owns_the_new_parents_of_members(hosts: Hosts, kind: str, directory: str) -> None:
    for path in (hosts.root / "node1").rglob("*"):
        os.chown(path, 4321, 4321)
    target = hosts.root / "node2" / directory
    shutil.rmtree(target)
    hosts.execute(STEPS[kind])
    assert {path.stat().st_uid for path in (target, *target.rglob("*"))} == {4321}


def test_a_printed_move_refuses_a_link(hosts: Hosts) -> None:
    (hosts.root / "node1/link").symlink_to("storage")
    with pytest.raises(NodeFailed, match="link is a symbolic link"):
        hosts.paste(MoveAside("link", BackupLocation("link"), node="node1"))
    assert (hosts.root / "node1/link").is_symlink()


def test_a_store_moves_to_another_disk_and_back(hosts: Hosts, other_disk: Path) -> None:
    before = hosts.contents()
    hosts.execute(Move("storage", f"{other_disk}/storage", node="node1"))
    assert hosts.contents("node1") == {"accounts/A.jwt": "node1"}
    asyncio.run(
        files.put_back(hosts.shell("node1"), f"{hosts.root}/node1/storage", f"{other_disk}/storage", is_new=False)
    )
    assert (hosts.contents(), list(other_disk.iterdir())) == (before, [])


@BOTH_WAYS
def test_a_store_stays_if_its_copy_on_another_disk_differs(gnu: Hosts, other_disk: Path, apply: Any) -> None:
    before = gnu.contents()
    gnu.install("sync", DAMAGE)
    with pytest.raises(NodeFailed, match="Files "):
        apply(gnu, Move("storage", f"{other_disk}/storage", node="node1"))
    assert (gnu.contents(), (other_disk / "storage").exists()) == (before, False)


def test_written_content_that_differs_does_not_get_its_name(gnu: Hosts) -> None:
    gnu.install("sync", DAMAGE)
    accounts = f"{gnu.root}/node1/accounts"
    with pytest.raises(NodeFailed, match="differs"):
        asyncio.run(files.write(gnu.shell("node1"), f"{accounts}/A.jwt", b"node9", ""))
    with pytest.raises(NodeFailed, match="differs"):
        asyncio.run(files.write_directory(gnu.shell("node1"), accounts, {"A.jwt": b"node9"}, f"{accounts}.kept"))
    assert gnu.contents("node1/accounts") == {"A.jwt": "node1"}


@pytest.mark.parametrize("contents", [{}, {"a/b": b"new", "empty": b""}])
def test_a_written_directory_replaces_the_old_one(hosts: Hosts, contents: dict[str, bytes]) -> None:
    accounts = f"{hosts.root}/node1/accounts"
    asyncio.run(files.write_directory(hosts.shell("node1"), accounts, contents, f"{accounts}.kept"))
    assert hosts.contents("node1/accounts").keys() == contents.keys()
    assert hosts.contents("node1/accounts.kept") == {"A.jwt": "node1"}


def test_the_undo_of_a_write_restores_the_file_behind_a_link(hosts: Hosts) -> None:
    link = hosts.root / "node1/link"
    link.symlink_to("accounts/A.jwt")
    asyncio.run(files.write(hosts.shell("node1"), str(link), b"new", f"{link}.kept"))
    asyncio.run(files.put_back(hosts.shell("node1"), str(link), f"{link}.kept", is_new=False))
    assert (link.is_symlink(), hosts.contents("node1/accounts")) == (True, {"A.jwt": "node1"})


def test_a_new_node_gets_a_store_without_some_streams(hosts: Hosts) -> None:
    hosts.write("node1/storage/jetstream/other", "other")
    source = (hosts.shell("node1"), f"{hosts.root}/node1/storage/jetstream")
    target = (hosts.shell("node2"), f"{hosts.root}/node2/new/jetstream")
    asyncio.run(files.copy_for_new_node(*source, *target, without=["A/streams/S"]))
    assert hosts.contents("node2/new") == {"jetstream/other": "other"}


def test_only_missing_streams_and_consumers_are_restored(hosts: Hosts) -> None:
    for directory in (f"{STREAM}/obs/C", "jetstream/B/streams/T", "jetstream/B/streams/T/obs/C"):
        hosts.write(f"node1/storage/{directory}/meta.inf", "saved")
    saved = {path: text for path, text in hosts.contents("node1/storage").items() if text == "saved"}
    before = hosts.contents("node2/storage")
    restored = asyncio.run(
        restore_missing(hosts.shell("node2"), f"{hosts.root}/node1/storage", f"{hosts.root}/node2/storage")
    )
    assert restored == ("A/streams/S/obs/C", "B/streams/T")
    assert hosts.contents("node2/storage") == before | saved


def test_a_printed_copy_of_a_configuration_keeps_the_identity_even_if_pasted_twice(hosts: Hosts) -> None:
    for path in ("node1/symphony.config", "node1/nats.config", "node2/symphony.config"):
        hosts.write(path, path)
    (hosts.root / "node2/symphony.config").chmod(0o600)
    for _ in range(2):
        hosts.paste(CopyConfiguration("node1", node="node2"))
    after = hosts.contents("node2")
    assert (after["symphony.config"], after["nats.config"]) == ("node1/symphony.config", "node1/nats.config")
    assert after[f"symphony.config.before-{MARK}"] == "node2/symphony.config"
    assert (hosts.root / "node2/symphony.config").stat().st_mode & 0o777 == 0o600


def test_a_new_directory_below_a_shared_one_is_private(hosts: Hosts) -> None:
    hosts.root.chmod(0o1777)
    asyncio.run(files.make_directories(hosts.shell("node1"), f"{hosts.root}/new"))
    assert (hosts.root / "new").stat().st_mode & 0o777 == 0o700
