"""Symphony encrypts its store, and the doctor has no access to the system account."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.hosts.lab import roots
from tests.measure.symphonies import faults

from .description import Symphony
from .lab import lab_of

pytestmark = pytest.mark.cluster


def test_a_users_bucket_with_one_replica_is_found_and_scaled(tmp_path: Path) -> None:
    with lab_of(Symphony().with_option("jetstream.key", program="{salt}"), tmp_path) as lab, lab.following():
        assert roots(lab["node1"].doctor("run --ssh --json")) == []
        asyncio.run(faults.make_single_replica(lab, "alice", "ext_legacy"))
        (count,) = asyncio.run(faults.messages_by_node(lab, "alice", "ext_legacy")).values()
        assert [code for code, _ in roots(lab["node1"].doctor("run --ssh --json"))] == ["JS002"]

        done = lab["node1"].doctor("fix --ssh --restart --system-key --temporary-keys --yes")
        assert done.status == 0, done
        assert asyncio.run(faults.messages_by_node(lab, "alice", "ext_legacy")) == dict.fromkeys(faults.NODES, count)
