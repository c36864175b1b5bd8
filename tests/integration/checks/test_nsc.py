"""A cluster that was made with nsc: healthy without a finding, and its remedies are commands of nsc."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab.ports import Reservation
from symphony_doctor.lab.server import find_server
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from tests.support.program import doctor

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(not (shutil.which("nsc") and shutil.which("nats")), reason="nsc or nats is not installed"),
]
NODES = ("node1", "node2", "node3")
WITHOUT_UI = "UI"
"""No Symphony runs here: the checks on its user interface are left out."""


@dataclass
class NscCluster:
    """Three servers with the configuration that `nsc generate config` writes."""

    root: Path
    client: list[int]
    environment: dict[str, str]

    def run(self, *command: str) -> str:
        done = subprocess.run(
            command, cwd=self.root, env=self.environment, capture_output=True, text=True, timeout=300, check=False
        )
        assert done.returncode == 0, (command, done.stdout, done.stderr)
        return done.stdout

    def add_bucket(self, user: str, name: str) -> None:
        """Create a bucket. A leader that does not know the account yet never answers, so it is asked again."""
        deadline = time.monotonic() + 60
        while True:
            try:
                self.nats(user, "kv", "add", name, "--replicas", "3")
            except AssertionError:
                if time.monotonic() > deadline:
                    raise
            else:
                return

    def nats(self, user: str, *words: str) -> str:
        server = f"nats://127.0.0.1:{self.client[0]}"
        return self.run("nats", "--server", server, "--creds", f"{user}.creds", *words)

    def push(self, account: str) -> None:
        self.run("nsc", "push", "--account", account)

    def findings(self) -> list[dict[str, Any]]:
        """Return what is found once nothing is on its way any more."""
        nodes = [part for name in NODES for part in ("--node", str(self.root / name))]
        options = ["--creds", str(self.root / "admin.creds"), "--ignore", WITHOUT_UI, "--format", "json"]
        end = time.monotonic() + 60
        while True:
            found: list[dict[str, Any]] = doctor("run", *nodes, *options).report["findings"]
            if (
                not found
                or time.monotonic() > end
                or not any("may still propagate" in each["detail"] for each in found)
            ):
                return found

    def wait_for(self, code: str) -> dict[str, Any]:
        """Return the finding of a check as soon as there is one."""
        end = time.monotonic() + 60
        while time.monotonic() < end:
            if found := [each for each in self.findings() if each["code"] == code]:
                return found[0]
        raise AssertionError(f"{code}: {self.findings()}")

    def follow(self, finding: dict[str, Any]) -> None:
        """Execute the first remedy as it is printed."""
        for command in finding["remedies"][0]["commands"]:
            self.run(*shlex.split(command))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[NscCluster]:
    with Reservation(12) as held:
        numbers = list(held.ports)
    client, route, websocket, ui = (numbers[at : at + 3] for at in (0, 3, 6, 9))
    home = tmp_path / "home"
    environment = {
        **os.environ,
        "HOME": str(home),
        "XDG_CONFIG_HOME": str(home / "c"),
        "XDG_DATA_HOME": str(home / "d"),
    }
    made = NscCluster(tmp_path, client, environment)
    home.mkdir()
    made.run("nsc", "add", "operator", "--name", "PROD", "--sys")
    made.run("nsc", "edit", "operator", "--account-jwt-server-url", f"nats://127.0.0.1:{client[0]}")
    for account, user in (("SYS", "admin"), ("symphony", "symphony"), ("alice", "alice")):
        if account != "SYS":
            made.run("nsc", "add", "account", account)
        made.run("nsc", "add", "user", "--account", account, user)
        made.run("nsc", "generate", "creds", "--account", account, "--name", user, "--output-file", f"{user}.creds")
    made.run("nsc", "edit", "account", "symphony", "--js-mem-storage", "1G", "--js-disk-storage", "10G")
    resolver = made.run("nsc", "generate", "config", "--nats-resolver", "--sys-account", "SYS")
    jwt = made.run("nsc", "describe", "account", "--name", "symphony", "--raw")
    routes = ", ".join(f"nats-route://127.0.0.1:{port}" for port in route)
    started = []
    for at, name in enumerate(NODES):
        (tmp_path / name).mkdir()
        (tmp_path / name / "nats.config").write_text(
            f"server_name: {name}\nlisten: 127.0.0.1:{client[at]}\nlog_file: nats.log\n"
            "jetstream { store_dir: storage, max_mem: 256M, max_file: 2G }\n"
            f'websocket {{ listen: "127.0.0.1:{websocket[at]}", no_tls: true }}\n'
            f"cluster {{ name: prod, listen: 127.0.0.1:{route[at]}, routes: [ {routes} ] }}\n{resolver}"
        )
        token = next(line.strip() for line in jwt.splitlines() if line.startswith("eyJ"))
        (tmp_path / name / "symphony.config").write_text(
            json.dumps({"network": {"uiport": ui[at]}, "symphony": {"jwt": token}})
        )
        started.append(subprocess.Popen([find_server(), "-c", "nats.config"], cwd=tmp_path / name))
    try:
        yield made
    finally:
        for process in started:
            process.kill()
            process.wait()


def test_a_cluster_of_nsc_from_its_first_start_on(cluster: NscCluster) -> None:
    """Accounts that were never pushed, and one without JetStream, are repaired by what is printed; then all is well."""
    cluster.follow(cluster.wait_for("AC001"))
    for bucket in SYSTEM_BUCKETS:
        cluster.add_bucket("symphony", bucket.removeprefix("KV_"))
    cluster.push("alice")
    cluster.follow(cluster.wait_for("AC004"))
    cluster.add_bucket("alice", "jobs")
    assert cluster.findings() == []
