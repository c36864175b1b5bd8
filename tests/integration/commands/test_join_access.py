"""``join`` logs in as the other commands do, and shares their record of temporary keys."""

from __future__ import annotations

import asyncio
import json
import shlex
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.lab.cluster import Lab
from tests.measure.joining.instance import Instance
from tests.support.program import PROGRAM, doctor, killing_service, lab_service
from tests.untidy import commands

pytestmark = pytest.mark.cluster

NODES = ("node1", "node2", "node3")


def test_each_source_of_credentials_reaches_the_primary(start: Callable[..., Lab], tmp_path: Path) -> None:
    lab = start(nodes=1)
    system = str(lab.system_credentials)
    places = [lab.root / each for each in NODES]
    context = tmp_path / "nats" / "context" / "admin.json"
    inventory = tmp_path / "inventory.toml"
    context.parent.mkdir(parents=True)
    context.write_text(json.dumps({"url": lab.urls()[0], "creds": system}))
    tables = "".join(f'[profiles.new.nodes.{each.name}]\ndir = "{each}"\n' for each in places)
    inventory.write_text(f'[profiles.new]\ncontext = "admin"\n{tables}')

    def plans_streams(*arguments: str | Path, **variables: str) -> bool:
        environment = {"XDG_CONFIG_HOME": str(tmp_path), **variables}
        done = doctor("join", *arguments, "--no-seeds", "--dry-run", environment=environment)
        assert done.status == 0, done
        return "Every stream gets 3 replicas" in done.out

    assert not plans_streams(*places, "--temporary-keys")
    assert plans_streams(*places, "--temporary-keys", "--context", "admin")
    assert plans_streams(*places, "--temporary-keys", NATS_CREDS=system)
    assert plans_streams(*NODES, "--temporary-keys", "--inventory", inventory, "--profile", "new")
    assert plans_streams(
        *places, *(f"--creds={each}" for each in sorted(lab.system_credentials.parent.glob("*.creds")))
    )


def test_fix_removes_the_keys_of_a_killed_join(start: Callable[..., Lab]) -> None:
    lab = start(nodes=1)
    node = lab.nodes[0].directory

    def have_keys() -> set[bool]:
        return {bool(decode((node / "accounts" / f"{it.key}.jwt").read_text()).signing_keys) for it in lab.keys.users}

    killed = Instance(lab).join(*NODES, options=("--yes", "--service", killing_service(lab.root, "stop")))
    assert (killed.returncode, have_keys()) == (-signal.SIGKILL, {True})
    done = doctor("fix", "--node", node, "--creds", lab.system_credentials, "--journal", lab.root / "journal", "--yes")
    assert have_keys() == {False}, done


def test_the_offered_join_gets_its_access_from_the_seed_of_the_operator(start: Callable[..., Lab]) -> None:
    lab = start(nodes=1, detached=True)
    pid = lab.nodes[0].pid
    places = [lab.root / each for each in NODES]
    refused = doctor("join", *places, "--service", lab_service(lab.root), "--journal", lab.root / "journal")
    _, *offered = shlex.split(refused.err.splitlines()[-1])
    needed = ["--system-key", "--temporary-keys", "--yes-destructive=node1", "--yes"]
    assert (refused.status, offered[-4:], lab.nodes[0].pid) == (2, needed, pid)
    try:
        done = asyncio.run(commands.run([str(PROGRAM), *offered]))
    finally:
        asyncio.run(Lab.open(lab.root).stop())
    assert (done.status, "are now one cluster of 3 nodes" in done.output) == (0, True)
