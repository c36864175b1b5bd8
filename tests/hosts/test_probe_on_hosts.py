"""Root on one of three hosts probes the cluster without options. test_documented_commands.py has the healthy case."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.integration.probing import statuses

from .lab import lab_of_hosts

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def test_all_nodes_are_probed_from_one_host(tmp_path: Path) -> None:
    with lab_of_hosts(tmp_path) as lab:
        lab.set_system_seed(is_there=False)
        lab["node1"].write("/run/alice.creds", lab.credentials_of("alice").read_text())
        for options in ("", "--creds /run/alice.creds"):
            done = lab["node1"].doctor(f"probe --json {options}")
            assert (done.status, statuses(done)) == (0, {each: {"passed"} for each in ("node1", "node2", "node3")})
        asyncio.run(lab.stop_node("node3"))
        done = lab["node1"].doctor("probe --json")
        roots = [(each["code"], each["nodes"]) for each in done.report["findings"] if not each["cause"]]
        assert (done.status, roots) == (1, [("PR001", ["node3"])])
