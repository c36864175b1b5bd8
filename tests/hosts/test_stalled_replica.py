"""A disk is full for a moment, and a server drops a write without a line in its log."""

import asyncio
import shutil
import time

import pytest

from symphony_doctor.lab import buckets
from tests.measure.following import judge
from tests.measure.following.disks import resize_tmpfs
from tests.measure.following.seeded import site_of
from tests.measure.following.shapes import Shape

from .lab import roots
from .repairing import DIAGNOSIS, repair

pytestmark = pytest.mark.cluster

FREE_BYTES = 100_000


async def write_zeros(site):
    """Write a message that fits into the Raft log, which compresses it, but not into the stream."""
    async with site.client("bob") as client:
        await buckets.put(client, f"$KV.{buckets.EXTENSION_BUCKETS[0]}.bulk", bytes(2 * FREE_BYTES))


def test_js039_fault_after_a_disk_was_full(tmp_path):
    """The disk has room again, and the offered restart completes the replica."""
    with site_of(Shape(), tmp_path) as site:
        disk = site.data_of("node2")
        usage = shutil.disk_usage(disk)
        resize_tmpfs(disk, usage.used + FREE_BYTES)
        asyncio.run(write_zeros(site))
        time.sleep(2)
        resize_tmpfs(disk, usage.total)
        time.sleep(30)  # a server that has just started is not reported

        assert roots(site["node1"].doctor(DIAGNOSIS)) == [("JS039", ["node2"])]
        repair(site)
        assert judge.trouble(site, within=60) == ""
