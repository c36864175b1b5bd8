"""A host gives the same nodes, units, processes and variables from inside as through the script for SSH."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import pytest

from symphony_doctor.model.instance import Instance
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.discovery.local import find_local
from symphony_doctor.sources.discovery.on_machine import node_directories_on
from symphony_doctor.sources.host.instance import environment_of, instance_of
from symphony_doctor.sources.host.machine import LocalMachine, Machine, RemoteMachine
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.files import RemoteFiles
from tests.support.drawn_hosts import DrawnHost
from tests.support.script_shell import Shell

T = TypeVar("T")

HOSTS = int(os.environ.get("DRAWN_HOSTS", "30"))
UNIT = "[Service]\nWorkingDirectory={working}\nExecStart=/usr/bin/symphony serve --config {directory}\n"


def through_script(root: Path, read: Callable[[Machine], T], *shell: str, powerless: bool = False) -> T:
    async def run() -> T:
        session = Shell(shell or ("sh",), proc=f"{root}/proc", powerless=powerless)
        files = RemoteFiles(session, Path("/"), "ssh://node1/")
        try:
            return await files.settle(lambda: read(RemoteMachine(files, root)), Deadline.after(60))
        finally:
            await files.close()

    return asyncio.run(run())


def describe(machine: Machine) -> dict[Path, tuple[Instance | None, dict[str, str]]]:
    nodes = map(NodeDirectory, node_directories_on(machine, ()))
    return {node.directory: (instance_of(node, machine), environment_of(node, machine)) for node in nodes}


@pytest.mark.parametrize("seed", range(HOSTS))
def test_a_drawn_host(seed: int, tmp_path: Path) -> None:
    host = DrawnHost(tmp_path, seed)
    local = describe(LocalMachine(tmp_path))
    shell = ("busybox", "sh") if seed % 3 == 0 and shutil.which("busybox") else ("sh",)
    assert through_script(tmp_path, describe, *shell) == local
    assert [found.node.directory for found in find_local(tmp_path, None, tmp_path).found] == list(local)

    assert len(local) == len(host.nodes)
    by_real_path = {directory.resolve(): found for directory, found in local.items()}
    for node in host.nodes:
        instance, environment = by_real_path[tmp_path / node.directory.lstrip("/")]
        assert instance is not None
        assert (instance.unit, instance.working_directory) == (node.unit, node.working_directory)
        assert instance.is_running is (node.is_running if node.is_running or os.geteuid() == 0 else None)
        assert environment["NAME"] == node.name


def write_unit(root: Path, working: str, directory: str) -> None:
    file = root / "etc/systemd/system/messaging.service"
    file.parent.mkdir(parents=True)
    file.write_text(UNIT.format(working=working, directory=directory))
    for path in (working, directory):
        (root / path.lstrip("/")).mkdir(parents=True, exist_ok=True)


def test_a_node_that_has_lost_its_files_keeps_its_unit(tmp_path: Path) -> None:
    write_unit(tmp_path, "/var/lib/sym", "/etc/sym")
    found = through_script(tmp_path, describe)
    assert found == describe(LocalMachine(tmp_path))
    assert {path: instance and instance.unit for path, (instance, _) in found.items()} == {
        tmp_path / "etc/sym": "messaging"
    }


@pytest.mark.parametrize(
    ("working", "directory", "closed"),
    [
        ("/srv/sym", "/srv/sym", ["srv/sym"]),
        ("/srv/own/sym", "/srv/own/sym", ["srv/own"]),
        ("/var/lib/symphony", "/etc/symphony", ["var/lib/symphony", "etc/symphony"]),
        ("/var/lib/symphony", "/etc/symphony", ["var/lib/symphony"]),
    ],
)
def test_a_directory_that_the_user_cannot_read_is_found(
    working: str, directory: str, closed: list[str], tmp_path: Path
) -> None:
    write_unit(tmp_path, working, directory)
    (tmp_path / directory.lstrip("/") / "symphony.config").write_text("{}")
    for path in closed:
        (tmp_path / path).chmod(0)
    try:
        found = through_script(tmp_path, describe, powerless=os.geteuid() == 0)
    finally:
        for path in closed:
            (tmp_path / path).chmod(0o700)
    assert {path: instance and instance.unit for path, (instance, _) in found.items()} == {
        tmp_path / directory.lstrip("/"): "messaging"
    }
