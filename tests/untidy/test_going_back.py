"""A failed change goes back, on untidy data and under load."""

import asyncio

import pytest

from symphony_doctor.lab import sample_data
from tests.support.program import crashing_service, lab_service
from tests.untidy import audit, clients, commands, site, variants

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    ("fault", "codes", "file"), [("config-drift", "CF008", "symphony.config"), ("wizard-per-node", "ID", "nats.config")]
)
def test_a_node_that_does_not_start_after_its_repair_runs_as_before(tmp_path, fault, codes, file):
    """Its service fails to start unless the file is as it was. The next `fix` works."""

    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED) as one:
            await one.lab.break_(fault, "node2")
            path = one.root / "node2" / file
            before = tmp_path / "before"
            before.write_bytes(path.read_bytes())
            service = lab_service(one.root, f'[ "$1" != start ] || cmp -s {path} {before} || exit 1')
            options = ("--restart", "--yes-destructive=node2", "--select", codes, "--service")
            async with clients.busy(one):
                failed = await commands.run(commands.fix(one, *options, service))
                assert (failed.status, path.read_bytes()) == (1, before.read_bytes())
                assert None not in {node.pid for node in one.lab.nodes}
                chosen = ("--value-of", "node1") if fault == "config-drift" else ()
                assert (await commands.run(commands.fix(one, *options, lab_service(one.root), *chosen))).status == 0
                await clients.until_acknowledged(one)
            # with interest retention, a restarted replica can miss an acknowledgement
            one.records["alice", "EVENTS"].may_keep_more = True
            assert await audit.after_change(one) == []

    asyncio.run(scenario())


def test_a_removal_that_loses_the_quorum_starts_its_node_again(tmp_path):
    """node2 is killed at the moment at which node4 stops."""

    async def scenario():
        async with site.running(tmp_path / "lab", nodes=4) as one:
            await site.place(one, "node4", ("basic", "NOTES"), ("tight", "KV_data"))
            service = crashing_service(one.root, "stop", one.lab.node("node2").pid)
            command = commands.remove_node(one, "node4", "--service", service)
            async with clients.busy(one):
                assert (await commands.run(command)).status == 1
                assert [node.name for node in one.lab.nodes if node.pid is None] == ["node2"]
                await one.lab.start_node("node2")
                await sample_data.wait_settled(one.lab, [node.name for node in one.lab.nodes], within=audit.WITHIN)
                assert (await commands.run(command)).status == 0
            variants.expect_replicated_consumers(one)
            assert await audit.after_change(one) == []

    asyncio.run(scenario())
