"""A server has restarted without messages of a block, and its operator lacks the system account."""

import asyncio
import os
import re
import signal

import pytest

from tests.hosts.lab import roots
from tests.hosts.repairing import KILLED_AT_THE_START
from tests.support.servers import NEWEST, OLDEST, server_of
from tests.untidy import audit, clients, data, repairing, site

pytestmark = pytest.mark.cluster

ACCESS = "--ssh --timeout 30s"

REPLICATED = tuple(stream for stream in data.STREAMS if (stream.account, stream.name) not in data.UNFIT)
LARGE = data.Stream("alice", "LARGE", size=400_000)
"""It fills more than one block."""

DAMAGE = {
    "deleted": lambda block: block.unlink(),
    "truncated": lambda block: os.truncate(block, block.stat().st_size // 2),
}


async def restart_with(one, name, stop, damage=lambda: None):
    await audit.expect_losses_in_memory(one)
    await asyncio.to_thread(one.lab[name].sh, stop)
    damage()
    await asyncio.to_thread(one.lab[name].sh, "systemctl start symphony")
    await asyncio.to_thread(one.lab.follow_services)
    await one.lab.wait_healthy()


@pytest.mark.parametrize(
    ("version", "stream", "damage"),
    [(NEWEST, "LARGE", "deleted"), (OLDEST, "TAGGED", "deleted"), (OLDEST, "TAGGED", "truncated")],
)
def test_dl011_fault_a_server_restarts_without_messages_of_a_block(tmp_path, version, stream, damage):
    """The offered command restarts only that node. It is killed there, continues, and leaves a complete replica.

    NATS 2.10 can also refill the replica by itself at that restart.
    """

    async def scenario():
        (block,) = (one.root / "node2").glob(f"storage/jetstream/*/streams/{stream}/msgs/1.blk")
        async with clients.busy(one):
            await restart_with(one, "node2", "systemctl stop symphony", lambda: DAMAGE[damage](block))
            await clients.until_acknowledged(one)
            report = await asyncio.to_thread(node2.doctor, f"run --json --select DL011 {ACCESS}")
            assert roots(report) == [("DL011", ["node2"])]
            assert report.findings("DL011")[0]["title"].startswith(f"Stream {stream} lacks messages in the store")

            screen = await asyncio.to_thread(node2.doctor, f"run {ACCESS}")
            command = re.findall(r"symphony-doctor (fix .*)", screen.out)[-1] + " --yes"
            others = [one.lab.node(name).pid for name in ("node1", "node3")]
            killed = await asyncio.to_thread(node2.sh, KILLED_AT_THE_START.format(command), check=False)
            assert killed.status == -signal.SIGKILL, killed
            await asyncio.to_thread(node2.doctor, command)
            assert [one.lab.node(name).pid for name in ("node1", "node3")] == others
            await clients.until_acknowledged(one)
        repairing.expect_missed_acknowledgements(one)
        one.records["alice", "EVENTS"].may_keep_more = True
        assert await audit.after_change(one) == []

    streams = (*REPLICATED, LARGE)
    with site.on_hosts(tmp_path, single=frozenset(), server=server_of(version), streams=streams) as one:
        node2 = one.lab["node2"]
        asyncio.run(scenario())


def test_dl011_near_miss_a_killed_server_rebuilds_its_indexes(tmp_path):
    """It has every message, although its blocks are ahead of their indexes, and clients remove messages."""

    async def scenario():
        async with clients.busy(one):
            for name in ("node2", "node3"):
                # an orderly stop writes the indexes
                await restart_with(one, name, "systemctl stop symphony")
                await clients.until_acknowledged(one)
                await restart_with(one, name, "systemctl kill --signal=KILL symphony; systemctl stop symphony")
                assert "[ORDERS] Recovering stream state from index errored" in one.lab.log_of(name)
                for _ in range(3):
                    report = await asyncio.to_thread(one.lab["node1"].doctor, f"run --json {ACCESS}")
                    assert [report.findings(code) for code in ("DL011", "JS025", "JS026")] == [[], [], []]

    with site.on_hosts(tmp_path, single=frozenset(), streams=REPLICATED) as one:
        asyncio.run(scenario())
