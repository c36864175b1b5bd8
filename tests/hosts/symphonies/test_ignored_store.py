"""Symphony overrides store_dir with the value that nats.config has too, so nothing shows that it ignores an edit."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.hosts.lab import roots
from tests.measure.symphonies import faults

from .description import Symphony
from .lab import lab_of

pytestmark = pytest.mark.cluster

SYMPHONY = Symphony().with_option("jetstream.store_dir", file="{data}/storage", program="{data}/storage")
FIX = "fix --ssh --restart --system-key --temporary-keys --yes --select DL004"


def test_the_only_copy_of_a_bucket_is_not_moved_away_from_its_server(tmp_path: Path) -> None:
    with lab_of(SYMPHONY, tmp_path) as lab, lab.following():
        assert lab["node1"].doctor("credentials --ssh --repair --yes").status == 0
        asyncio.run(faults.make_single_replica(lab, "alice", "ext_legacy"))
        before = asyncio.run(faults.messages_by_node(lab, "alice", "ext_legacy"))
        (name,) = before
        lab[name].sh("sed -i 's,symphony/storage,symphony/larger,' /etc/symphony/nats.config")

        done = lab["node1"].doctor(FIX)
        assert done.status == 0, done
        asyncio.run(lab.restart_node(name))
        asyncio.run(lab.wait_healthy())
        assert asyncio.run(faults.messages_by_node(lab, "alice", "ext_legacy")) == before
        assert [code for code, _ in roots(lab["node1"].doctor("run --ssh --json"))] == ["JS001"]
