"""Root on one of three hosts probes the cluster without options."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.support.how_to import Documented
from tests.support.probing import statuses

from .lab import lab_of_hosts

pytestmark = pytest.mark.cluster

PASSED = {each: {"passed"} for each in ("node1", "node2", "node3")}
MORE = "--json --timeout 30s"


def test_all_nodes_are_probed_from_one_host(tmp_path: Path, documented: Documented) -> None:
    commands = list(documented)  # also if the test is skipped
    with lab_of_hosts(tmp_path) as lab:
        node1 = lab["node1"]
        lab.set_system_seed(is_there=False)
        node1.write("/run/alice.creds", lab.credentials_of("alice").read_text())
        for command in (*commands, "symphony-doctor probe --creds /run/alice.creds"):
            done = node1.doctor(f"{command.removeprefix('symphony-doctor ')} {MORE}")
            assert (done.status, statuses(done)) == (0, PASSED), done.out
        asyncio.run(lab.stop_node("node3"))
        done = node1.doctor(f"probe --select PR001 {MORE}")
        assert (done.status, [each["nodes"] for each in done.report["findings"]]) == (1, [["node3"]])
