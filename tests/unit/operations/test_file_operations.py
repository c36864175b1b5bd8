"""The file operations on real directories, with GNU tools and with BusyBox. Printed steps do the same."""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.join.state import restore_missing
from symphony_doctor.model.command import Command, paste_lines
from symphony_doctor.model.evidence import NOT_ASKED
from symphony_doctor.model.steps import (
    AnyStep,
    Aside,
    CopyConfiguration,
    CopyFiles,
    MakeDirectory,
    Move,
    MoveAside,
    MoveTorn,
)
from symphony_doctor.operations import files
from symphony_doctor.operations.shell import NodeFailed, NodeShell
from symphony_doctor.repairs.actions._procedure_steps import execute_step
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.steps.render import Renderer
from symphony_doctor.testing import healthy

MARK = "19700101-000000"
STREAM = "jetstream/A/streams/S"
BUSYBOX = shutil.which("busybox")
AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")


class Hosts:
    """Two nodes with a stream each. Their ssh, scp and sudo stay on this machine."""

    def __init__(self, folder: Path) -> None:
        self.root = folder / "nodes"
        self.programs = folder / "programs"
        self.programs.mkdir()
        self.environment = {"PATH": f"{self.programs}:/usr/bin:/bin"}
        self.install("sudo", 'exec "$@"')
        self.install("ssh", 'shift; exec sh -c "$*"')
        self.install("scp", 'exec cp "${1#*:}" "$2"')
        nodes = [
            replace(
                node,
                directory=f"ssh://{node.name}{self.root}/{node.name}",
                nats_config=NOT_ASKED,
                symphony_config=NOT_ASKED,
            )
            for node in healthy().nodes
        ]
        self.renderer = Renderer(replace(healthy(), nodes=tuple(nodes), observed_at=0.0))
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


@pytest.fixture
def gnu(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Hosts:
    monkeypatch.setattr(NodeShell, "host", property(lambda shell: shell.name))
    return Hosts(tmp_path)


@pytest.fixture(params=["gnu", pytest.param("busybox", marks=pytest.mark.skipif(not BUSYBOX, reason="no BusyBox"))])
def hosts(gnu: Hosts, request: pytest.FixtureRequest) -> Hosts:
    if request.param == "busybox":
        for program in subprocess.check_output([BUSYBOX, "--list"], text=True).split():
            (gnu.programs / program).symlink_to(BUSYBOX)
    return gnu


@pytest.fixture
def other_disk(tmp_path: Path) -> Iterator[Path]:
    memory = Path("/dev/shm")  # noqa: S108 - only the parent of a private directory
    if not memory.is_dir() or memory.stat().st_dev == tmp_path.stat().st_dev:
        pytest.skip("there is no second file system")
    with tempfile.TemporaryDirectory(dir=memory) as folder:
        yield Path(folder)


BOTH_WAYS = pytest.mark.parametrize("apply", [Hosts.execute, Hosts.paste])

STEPS = {
    "make": MakeDirectory("new/directory", node="node1"),
    "aside": MoveAside("storage/jetstream", Aside("storage/storage", "/jetstream"), node="node1"),
    "move": Move("storage/jetstream", "disk/jetstream", node="node1"),
    "torn": MoveTorn("storage", (STREAM, "absent/log"), Aside("storage"), node="node1"),
    "backup": CopyFiles("storage", "node1", Aside("storage"), node="node1"),
    "store": CopyFiles("storage/jetstream", "node2", "storage/jetstream", node="node1"),
    "stream": CopyFiles("storage", "node2", "storage", (STREAM,), node="node1"),
    "jwts": CopyFiles("accounts", "node2", "accounts", (".",), node="node1"),
}


def programs_of(command: Command) -> Iterator[tuple[str, ...]]:
    """Yield the node and the words of each program of a printed command."""
    for words in filter(None, (command.arguments, command.pipe)):
        if words[0] == "ssh":
            yield (words[1], *shlex.split(" ".join(words[3:])))
        else:
            yield (command.node, *words[1:])


@pytest.mark.parametrize("step", STEPS.values(), ids=STEPS)
def test_printed_and_executed_steps_are_the_same(hosts: Hosts, step: AnyStep, monkeypatch: pytest.MonkeyPatch) -> None:
    executed = []
    command = NodeShell.command

    def record(shell: NodeShell, script: str, arguments: tuple[str, ...]) -> object:
        # other scripts only inspect, as the comparison of the files shows
        if script.endswith('exec "$@"'):
            executed.append((shell.name, *(arguments[1:] if "shift" in script else arguments)))
        return command(shell, script, arguments)

    monkeypatch.setattr(NodeShell, "command", record)
    hosts.execute(step)
    after_execution = hosts.contents()
    hosts.reset()
    hosts.paste(step)

    assert [words for printed in hosts.renderer.commands([step]) for words in programs_of(printed)] == executed
    assert hosts.contents() == after_execution
    assert not [path for path in after_execution if ".part" in path]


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
        hosts.paste(MoveAside("link", Aside("link"), node="node1"))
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
