"""The commands that findings print are run as they are printed, with the real nats CLI: the finding is gone then."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.model.command import EXPORT_CREDENTIALS
from tests.support.diagnosing import Doctor, StartBroken, roots

NATS = shutil.which("nats", path=f"/usr/local/bin{os.pathsep}{os.environ.get('PATH', '')}")

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(NATS is None, reason="the nats command line is not installed"),
]


def printed(report: dict[str, Any], code: str, remedy: str) -> list[str]:
    """Return the commands of the remedy whose title begins so."""
    finding = next(each for each in report["findings"] if each["code"] == code)
    return next(list(each["commands"]) for each in finding["remedies"] if each["title"].startswith(remedy))


def without_access(commands: list[str]) -> list[str]:
    """Return commands without the server that the doctor used, and without the credentials that it does not know."""
    assert commands[0] == EXPORT_CREDENTIALS
    return [re.sub(r" --server \S+", "", each) for each in commands[1:]]


def paste(lab: Lab, commands: list[str], credentials: Path, home: Path) -> None:
    """Run commands in a shell without a terminal, as if pasted, after exporting the credentials as the report says."""
    assert NATS is not None
    environment = {
        "PATH": f"{Path(NATS).parent}{os.pathsep}{os.environ['PATH']}",
        "HOME": str(home),
        "NATS_CREDS": str(credentials),
        "NATS_URL": ",".join(node.client_url for node in lab.nodes),
    }
    for command in commands:
        done = subprocess.run(
            ["/bin/sh", "-c", command],
            env=environment,
            cwd=home,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert done.returncode == 0, (command, done.stdout, done.stderr)


def gone(lab: Lab, within: float = 30.0) -> None:
    """Wait until a run shows no problem any more: replicas take a moment to fill."""
    deadline = time.monotonic() + within
    while roots(report := Doctor(lab).run("both")[1]):
        assert time.monotonic() < deadline, roots(report)


def name_of(lab: Lab, broken: MadeFault) -> str:
    return next(account.name for account in lab.keys.users if account.key == broken.account)


def test_js001_scale_up(start_broken: StartBroken, tmp_path: Path) -> None:
    lab, broken = start_broken("r1-bucket")
    commands = printed(Doctor(lab).run("both")[1], "JS001", "Scale to ")
    assert without_access(commands) == ["nats kv edit ext_legacy --replicas 3"]
    paste(lab, commands, lab.credentials_of(name_of(lab, broken)), tmp_path)
    gone(lab)


def test_js001_scale_up_plain_streams_whatever_they_are_called(start: Callable[..., Lab], tmp_path: Path) -> None:
    lab = start(nodes=3)
    owner = lab.keys.users[0]
    commands = {
        "orders": "nats stream edit orders --replicas 3 -f",
        "$(touch${IFS}pwned)": "nats stream edit '$(touch${IFS}pwned)' --replicas 3 -f",
        "--help": "nats stream edit --replicas 3 -f -- --help",
        "@orders": "nats stream edit --replicas 3 -f -- @orders",
    }

    async def create() -> None:
        from symphony_doctor.lab import buckets

        async with lab.client(owner.name) as client:
            wanted = [{"name": name, "subjects": [f"s{at}.>"], "num_replicas": 1} for at, name in enumerate(commands)]
            await buckets.create_streams(client, wanted)

    asyncio.run(create())
    findings = Doctor(lab).run("both")[1]["findings"]
    shown = {each["subject"]["name"]: each["remedies"][0]["commands"] for each in findings if each["code"] == "JS001"}
    assert {name: without_access(found) for name, found in shown.items()} == {
        name: [command] for name, command in commands.items()
    }
    for each in shown.values():
        paste(lab, each, lab.credentials_of(owner.name), tmp_path)
    assert not (tmp_path / "pwned").exists()
    gone(lab)


def test_js003_send_the_configuration_again(start_broken: StartBroken, tmp_path: Path) -> None:
    lab, broken = start_broken("absent-replica")
    commands = printed(Doctor(lab).run("both")[1], "JS003", "Reapply the stream configuration")
    paste(lab, commands, lab.credentials_of(name_of(lab, broken)), tmp_path)
    gone(lab)


def test_push_an_account(start: Callable[..., Lab], tmp_path: Path) -> None:
    lab = start(nodes=3)
    for fault in ("missing-jwt", "stale-jwt", "truncated-jwt", "foreign-jwt", "empty-jwt"):
        asyncio.run(lab.break_(fault))
        (finding,) = Doctor(lab).run("both")[1]["findings"]
        assert [remedy["title"].partition(" ")[0] for remedy in finding["remedies"]] == ["Push"], fault
        for remedy in finding["remedies"]:
            paste(lab, remedy["commands"], lab.system_credentials, tmp_path)
        gone(lab)


def test_ac001_push_to_a_server_that_never_had_it(start: Callable[..., Lab], tmp_path: Path) -> None:
    lab = start(nodes=3)
    key = lab.add_account("dave")
    account = next(each for each in lab.keys.users if each.key == key)
    for name in ("node1", "node3"):
        layout.write_private(common.jwt_file(lab, name, key), account.jwt)
    finding = next(each for each in Doctor(lab).run("both")[1]["findings"] if each["code"] == "AC001")
    assert finding["nodes"] == ["node2"]
    paste(lab, finding["remedies"][-1]["commands"], lab.system_credentials, tmp_path)
    gone(lab)
