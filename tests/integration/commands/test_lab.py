"""The lab: up, break and down across processes, and nothing left behind however it ends."""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.how_to import Documented
from tests.support.lab_processes import processes_of, wait_until_gone
from tests.support.program import PROGRAM, doctor

pytestmark = pytest.mark.cluster


@pytest.mark.quick
def test_up_break_down(tmp_path: Path) -> None:
    """`lab up`, `lab break` and `lab down` are processes of their own; the printed commands work as they are."""
    root = tmp_path / "lab"
    try:
        up = doctor("lab", "up", "--dir", root, "--nodes", "3", within=150)
        assert (up.status, up.err) == (0, f"3 nodes are up in {root}\n")
        assert len([command for command in processes_of(root) if "nats-server" in command]) == 3
        diagnose, *_ = up.out.splitlines()
        assert diagnose.startswith("symphony-doctor run --node ")
        arguments = diagnose.split()[1:]
        assert doctor(*arguments, "--wait", "30s").status == 0
        wrong = doctor("lab", "break", "dead-nod", "--dir", root)
        assert (wrong.status, "did you mean dead-node?" in wrong.err) == (2, True)
        broken = doctor("lab", "break", "dead-node", "--node", "node3", "--dir", root)
        assert (broken.status, "node3" in broken.out) == (0, True)
        found = doctor(*arguments, "--format", "json")
        assert (found.status, found.findings("QU002")[0]["nodes"]) == (1, ["node3"])
        # the mirrors of users have one replica each
        assert " of system buckets in users' accounts." in found.findings("QU002")[0]["detail"]
        listed = doctor("streams", "--node", root / "node1", "--creds", root / "credentials" / "system.creds")
        assert any("0, memory" in line and "node3 (OFFLINE)" in line for line in listed.out.splitlines()), listed.out
        again = doctor("lab", "up", "--dir", root)
        assert (again.status, "a new or empty directory" in again.err) == (2, True)
    finally:
        down = doctor("lab", "down", "--dir", root)
    assert (down.status, down.err) == (0, f"stopped the lab in {root}\n")
    wait_until_gone(root)
    assert not root.exists()


def test_the_commands_for_a_lab_with_tls(documented: Documented, tmp_path: Path) -> None:
    try:
        diagnose, *_ = documented.run("lab up", tmp_path).out.splitlines()
        documented.run("lab break", tmp_path)
        found = doctor(*shlex.split(diagnose)[1:], "--format=json", "--timeout=30s", directory=tmp_path)
        assert "RT007" in found.codes
    finally:
        doctor("lab", "down", directory=tmp_path)


def test_a_directory_that_cannot_be_had(tmp_path: Path) -> None:
    """No permission, or a file in the way: said in a sentence, and what is there stays."""
    locked = tmp_path / "locked"
    file = tmp_path / "file"
    locked.mkdir(mode=0o500)
    file.write_text("mine")
    for root, words in (
        (locked / "lab", "permission denied"),
        (file, "a new or empty"),
        (file / "lab", "not a dir"),
    ):
        for action in ("up", "down") if root is not file else ("up",):
            done = doctor("lab", action, "--dir", root, powerless=True)
            assert (done.status, done.out) == (2, "")
            assert words in done.err or "no lab found" in done.err or "no lab in" in done.err
    assert file.read_text() == "mine"


def test_list_of_faults() -> None:
    """`lab break` without a fault lists them, each with what it does; no lab is needed for it."""
    listed = doctor("lab", "break")
    assert listed.status == 0
    assert re.search(r"^dead-node +\S+", listed.out, re.MULTILINE)


@pytest.mark.parametrize("action", [["break", "dead-node"], ["down"]])
def test_no_lab_there(action: list[str], tmp_path: Path) -> None:
    done = doctor("lab", *action, "--dir", tmp_path)
    assert (done.status, done.out) == (2, "")
    assert f"{tmp_path / 'lab.json'}: no lab found" in done.err


@pytest.mark.parametrize("content", ["", "{}", "[]", '{"nodes": 7}', "\x00", '{"nodes": [{}], "helpers": []}'])
def test_a_broken_state_file(content: str, tmp_path: Path) -> None:
    """A lab.json that is none: said, and nothing is stopped or removed."""
    (tmp_path / "lab.json").write_text(content)
    done = doctor("lab", "down", "--dir", tmp_path)
    assert (done.status, done.out) == (2, "")
    assert str(tmp_path / "lab.json") in done.err
    assert (tmp_path / "lab.json").read_text() == content


def test_down_never_stops_a_stranger(tmp_path: Path) -> None:
    """A process that has got the number of one of the lab's is left alone."""
    root = tmp_path / "lab"
    stranger = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    with stranger:
        try:
            assert doctor("lab", "up", "--dir", root, "--nodes", "1", within=150).status == 0
            state = root / "lab.json"
            text = state.read_text()
            pid = re.search(r'"pid": (\d+)', text)
            assert pid is not None
            os.kill(int(pid[1]), signal.SIGKILL)
            state.write_text(text.replace(pid[0], f'"pid": {stranger.pid}'))
            assert doctor("lab", "down", "--dir", root).status == 0
            wait_until_gone(root)
            assert stranger.poll() is None
        finally:
            stranger.communicate(b"\n", timeout=300)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount")
def test_what_is_mounted_in_the_lab_is_named(tmp_path: Path) -> None:
    """The lab is stopped all the same, and the command that is printed removes the rest."""
    root = tmp_path / "lab"
    assert doctor("lab", "up", "--dir", root, "--nodes", "1", within=150).status == 0
    mounted = root / "node1" / "disk"
    mounted.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "tmpfs", mounted], check=False).returncode != 0:  # noqa: S607
        assert doctor("lab", "down", "--dir", root).status == 0
        pytest.skip("nothing can be mounted on this machine")
    try:
        down = doctor("lab", "down", "--dir", root)
    finally:
        subprocess.run(["umount", mounted], check=True)  # noqa: S607
    assert down.status == 2
    assert f"not all of its files can be removed. Unmount {mounted}, then run rm -r {root}\n" in down.err
    wait_until_gone(root)
    subprocess.run(shlex.split(down.err.rpartition("then run ")[2]), check=True)
    assert not root.exists()


@pytest.mark.parametrize("servers", [0, 1, 3])
def test_up_interrupted(servers: int, tmp_path: Path) -> None:
    """Ctrl-C while a lab comes up, before, between and after the first servers: all of it is stopped."""
    root = tmp_path / "lab"
    child = subprocess.Popen(
        [PROGRAM, "lab", "up", "--dir", root, "--nodes", "3"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    with child:
        wait_for_servers(root, servers)
        child.send_signal(signal.SIGINT)
        out, err = child.communicate(timeout=300)
    assert child.returncode == 130
    assert out == ""
    assert "Traceback" not in err
    wait_until_gone(root)
    assert doctor("lab", "up", "--dir", root, "--nodes", "1", within=150).status == 0, "what it wrote is in the way"
    assert doctor("lab", "down", "--dir", root).status == 0


def wait_for_servers(root: Path, count: int) -> None:
    """Wait until the lab's directory is there, and so many of its servers run."""
    deadline = time.monotonic() + 60
    while not root.exists() or sum("nats-server -c" in command for command in processes_of(root)) < count:
        assert time.monotonic() < deadline
        time.sleep(0.005)


def test_a_server_that_cannot_start(tmp_path: Path) -> None:
    """A binary that ends at once: its last words are told, nothing runs, and nothing is in the way afterwards."""
    binary = tmp_path / "nats-server"
    binary.write_text("#!/bin/sh\necho 'no such luck' >&2\nexit 1\n")
    binary.chmod(0o755)
    root = tmp_path / "lab"
    environment = {"SYMPHONY_DOCTOR_NATS_SERVER": str(binary)}
    done = doctor("lab", "up", "--dir", root, environment=environment)
    assert (done.status, done.out) == (2, "")
    assert "during its start: no such luck" in done.err
    wait_until_gone(root)
    assert not root.exists()


def test_two_labs_at_the_same_time(tmp_path: Path) -> None:
    """Ports are free ones: two labs that start together do not get in each other's way."""
    roots = [tmp_path / "one", tmp_path / "two"]
    children = [
        subprocess.Popen(
            [PROGRAM, "lab", "up", "--dir", root, "--nodes", "1"], stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )
        for root in roots
    ]
    try:
        for child in children:
            _, err = child.communicate(timeout=150)
            assert child.returncode == 0, err
        ports = [int(port) for root in roots for port in re.findall(r'_port": (\d+)', (root / "lab.json").read_text())]
        assert len(set(ports)) == len(ports) == 8
    finally:
        for root in roots:
            doctor("lab", "down", "--dir", root)
            wait_until_gone(root)
