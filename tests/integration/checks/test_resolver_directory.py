"""Directories that belong to root, under a server that runs as another user."""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.identity import create_identity, create_user_account
from symphony_doctor.lab.server import find_server
from tests.support.diagnosing import Doctor

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(os.geteuid() != 0 or shutil.which("setpriv") is None, reason="needs root and setpriv"),
]
NOBODY = 65534


def give(path: Path, owner: int) -> None:
    for each in (path, *path.rglob("*")):
        os.chown(each, owner, owner)


def as_nobody(lab: Lab, name: str) -> subprocess.Popen[bytes]:
    """Restart a node as a user that is not root."""
    asyncio.run(lab.stop_node(name))
    give(lab.node(name).directory, NOBODY)
    return start_as_nobody(lab, name)


def start_as_nobody(lab: Lab, name: str) -> subprocess.Popen[bytes]:
    """Start a node that is stopped, with its directory as it is."""
    user = ("setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups")
    directory = lab.node(name).directory
    command = (str(find_server(None)), "-c", str(directory / "nats.config"))
    return subprocess.Popen([*user, *command], cwd=directory, stderr=subprocess.DEVNULL)


async def push(lab: Lab, jwt: str) -> dict[str, Any]:
    """Push a JWT once all three servers respond."""
    deadline = time.monotonic() + 30
    async with lab.system_client() as client:
        while True:
            answers = await control.ask_servers(client, "$SYS.REQ.CLAIMS.UPDATE", jwt.encode(), expect=3)
            if len(answers) == 3:
                return answers
            assert time.monotonic() < deadline


def test_ac010_fault_directory_of_root() -> None:
    """The server takes no new account. After the remedy it does, and nothing is reported."""
    base = Path(tempfile.mkdtemp(prefix="resolver-"))
    base.chmod(0o711)
    lab = asyncio.run(Lab.create(base / "lab", nodes=3))
    server = None
    try:
        (base / "lab").chmod(0o711)
        server = as_nobody(lab, "node2")
        give(lab.node("node2").directory / "accounts", 0)
        jwt = create_user_account(lab.keys.identity, "newcomer").jwt
        assert "permission denied" in str(asyncio.run(push(lab, jwt))["node2"])
        _, report = Doctor(lab).run("both")
        # the lab has no UI for a server that it did not start itself
        findings = [each for each in report["findings"] if each["code"] != "UI001"]
        roots = [each for each in findings if each["cause"] is None]
        assert [(each["code"], each["nodes"]) for each in roots] == [("JS037", ["node2"])]
        # replicas of the server that was started again may still catch up
        assert {each["code"] for each in findings} - {"JS003"} == {"JS037", "AC010", "AC001"}

        (line,) = (each for each in roots[0]["remedies"][0]["commands"] if "chown" in each)
        subprocess.run(shlex.split(line)[1:], check=True)
        asyncio.run(push(lab, jwt))
        _, report = Doctor(lab).run("both")
        assert [each["code"] for each in report["findings"] if each["code"] in {"AC001", "AC010", "JS037"}] == []
    finally:
        if server is not None:
            server.kill()
            server.wait()
        asyncio.run(lab.stop())
        shutil.rmtree(base)


def test_a_store_that_belongs_to_root_since_somebody_started_the_server_as_root() -> None:
    """The service ends at each start. The log tells why, and after the remedy the server starts."""
    base = Path(tempfile.mkdtemp(prefix="started-as-root-"))
    base.chmod(0o711)
    lab = asyncio.run(Lab.create(base / "lab", nodes=3))
    server = None
    try:
        (base / "lab").chmod(0o711)
        asyncio.run(lab.stop_node("node2"))
        give(lab.node("node2").directory, NOBODY)
        store = lab.node("node2").directory / "storage"
        give(store, 0)
        store.chmod(0o700)
        server = start_as_nobody(lab, "node2")
        assert server.wait(60) == 1
        first: dict[str, Any] = {}
        for mode in ("files", "both"):
            _, report = Doctor(lab).run(mode)
            first = report["findings"][0]
            assert (first["code"], first["nodes"]) == ({"both": "QU002", "files": "QU004"}[mode], ["node2"])
            assert "The log of node2 ends with: Can't start JetStream: storage directory" in first["detail"]
        commands = first["remedies"][0]["commands"]
        for line in commands[: commands.index("sudo systemctl start symphony")]:
            if "chown" in line:
                subprocess.run(shlex.split(line)[1:], cwd=lab.node("node2").directory, check=True)
        server = start_as_nobody(lab, "node2")
        asyncio.run(lab.wait_healthy())
        _, report = Doctor(lab).run("both")
        assert {each["code"] for each in report["findings"]} <= {"UI001"}
    finally:
        if server is not None:
            server.kill()
            server.wait()
        asyncio.run(lab.stop())
        shutil.rmtree(base)


def test_ac003_fault_accounts_of_another_cluster(tmp_path: Path) -> None:
    """The accounts of two clusters are in one directory: one finding, and its commands move the files away."""
    lab = asyncio.run(Lab.create(tmp_path / "lab", nodes=3))
    try:
        stranger = create_identity()
        for number in range(5):
            made = create_user_account(stranger, f"tenant{number}")
            for node in lab.nodes:
                (node.directory / "accounts" / f"{made.key}.jwt").write_text(made.jwt)
        (finding,) = Doctor(lab).run("both")[1]["findings"]
        assert finding["title"] == "node1, node2 and node3 have 5 accounts of another operator"
        for line in finding["remedies"][1]["commands"]:
            if not line.startswith("#"):
                subprocess.run(shlex.split(line.removeprefix("sudo ")), check=True)
        assert Doctor(lab).run("both")[1]["findings"] == []
    finally:
        asyncio.run(lab.stop())
