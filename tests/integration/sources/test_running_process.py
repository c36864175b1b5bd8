"""What /proc shows of a real process: its open store and its program, from inside and through the script for SSH."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.model.instance import Instance
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.host.instance import instance_of
from symphony_doctor.sources.host.machine import LocalMachine, RemoteMachine
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.files import RemoteFiles
from tests.support.script_shell import Shell


@contextlib.contextmanager
def running(node: Path, *open_files: Path) -> Iterator[None]:
    """Run a program named symphony, through a link to its release, with some files open."""
    (node / "nats.config").write_text("")
    shutil.copy("/bin/cat", node / "release")
    (node / "symphony").symlink_to("release")
    with contextlib.ExitStack() as stack:
        for path in open_files:
            path.parent.mkdir(parents=True, exist_ok=True)
        descriptors = [stack.enter_context(path.open("w")).fileno() for path in open_files]
        stack.enter_context(
            subprocess.Popen([node / "symphony"], cwd=node, stdin=subprocess.PIPE, pass_fds=descriptors)
        )
        yield


def without_sockets(found: Instance) -> Instance:
    return replace(found, open_files=replace(found.open_files, listening=()))


def instances(directory: Path) -> tuple[Instance, Instance]:
    node = NodeDirectory(directory)

    async def remote() -> Instance | None:
        files = RemoteFiles(Shell(), Path("/"), "ssh://node1/")
        try:
            return await files.settle(lambda: instance_of(node, RemoteMachine(files)), Deadline.after(60))
        finally:
            await files.close()

    local = instance_of(node, LocalMachine())
    return local, asyncio.run(remote())


def instance(directory: Path) -> Instance:
    local, remote = instances(directory)
    # other tests open and close ports
    assert without_sockets(remote) == without_sockets(local)
    return local


def test_the_open_logs_and_the_bound_addresses_are_seen(tmp_path: Path) -> None:
    with running(tmp_path, tmp_path / "my logs/nats.log"), socket.create_server(("127.0.0.7", 0)) as server:
        for found in instances(tmp_path):
            assert str(tmp_path / "my logs/nats.log") in found.open_files.logs
            assert server.getsockname() in [(bound.host, bound.port) for bound in found.open_files.listening]


@pytest.mark.parametrize(
    ("file", "store"),
    [
        ("my data/jetstream/$G/streams/KV_a/msgs/1.blk", "my data/jetstream"),
        ("jetstream/jetstream/SYS/_js_/_meta_/msgs/1.blk", "jetstream/jetstream"),
        ("jetstream/A/streams/jetstream/obs/streams/o.dat", "jetstream"),
        ("jetstream/logs/nats.log", ""),
    ],
)
def test_the_open_files_show_the_store(file: str, store: str, tmp_path: Path) -> None:
    with running(tmp_path, tmp_path / "nats.log", tmp_path / file):
        assert instance(tmp_path).open_files.store == (store and str(tmp_path / store))


@pytest.mark.parametrize(
    ("change", "is_replaced"),
    [
        ("touch release", False),
        ("rm release", True),
        ("cp release new; mv new release", True),
        ("mv release old; cp old release", True),
        ("cp release new; ln -sf new symphony", True),
    ],
)
def test_an_upgrade_under_a_running_server_is_seen(change: str, tmp_path: Path, *, is_replaced: bool) -> None:
    with running(tmp_path):
        assert not instance(tmp_path).is_program_replaced
        subprocess.run(["/bin/sh", "-ec", change], cwd=tmp_path, check=True)
        assert instance(tmp_path).is_program_replaced is is_replaced


def test_a_script_that_gives_the_server_its_name_is_not_another_program(tmp_path: Path) -> None:
    with running(tmp_path):
        (tmp_path / "symphony").unlink()
        (tmp_path / "symphony").write_text("#!/bin/bash\nexec -a $0 ./release\n")
        assert not instance(tmp_path).is_program_replaced
