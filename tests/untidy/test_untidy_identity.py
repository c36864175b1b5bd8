"""Files and a server with another identity, on untidy data and under load: ``fix`` is killed and continued."""

import asyncio

import pytest

from tests.support import identities
from tests.support.servers import NEWEST, OLDEST, server_of
from tests.untidy import audit, clients, commands, repairing, site

pytestmark = pytest.mark.cluster


@pytest.mark.safety_case(version=NEWEST, action="start")
@pytest.mark.drawn("version", "action")
@pytest.mark.parametrize("action", ["start", "stop"])
@pytest.mark.parametrize("version", [NEWEST, OLDEST])
def test_a_killed_restore_of_the_identity_loses_nothing(tmp_path, version, action):
    """Most files have the other identity, and node3 has started with it. The other servers keep running."""

    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED, server=server) as one:
            before = await audit.replica_counts(one)
            identities.deploy(one.lab, ("node2", "node3"))
            await one.lab.stop_node("node3")
            await one.lab.start_node("node3")
            servers = [node.pid for node in one.lab.nodes[:2]]
            repair = repairing.fix_with_one_kill(one, "ID008,ID009", action, "node3")
            async with clients.busy(one):
                await repairing.run_until_killed(repair)
                offered = repairing.offered_command(await repairing.diagnose(one))
                done = await commands.run(offered)
                if offered[2] == "undo":
                    assert done.status == 0
                    done = await commands.run(repair)
                assert done.status == 0
                await clients.until_acknowledged(one)
            assert [node.pid for node in one.lab.nodes[:2]] == servers
            repairing.expect_missed_acknowledgements(one)
            assert await audit.after_change(one) == []
            assert await audit.replica_counts(one) == before

    server = server_of(version)
    asyncio.run(scenario())
