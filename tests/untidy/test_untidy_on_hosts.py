"""Changes that need a service with its own user, on untidy data and under load, killed and continued."""

import asyncio
import signal

import pytest

from tests.hosts.lab import roots
from tests.hosts.machine import SERVICE_USER
from tests.hosts.repairing import DIAGNOSIS, KILLED_AT_THE_START
from tests.untidy import audit, clients, site

pytestmark = [pytest.mark.cluster, pytest.mark.safety]

HOME = "/opt/symphony"


async def kill_and_repeat(one, machine, command):
    """Run a command that restarts its own node. Kill it while that is down, then run it to its end."""
    async with clients.busy(one):
        killed = await asyncio.to_thread(machine.sh, KILLED_AT_THE_START.format(command), check=False)
        assert killed.status == -signal.SIGKILL, killed.out + killed.err
        assert machine.sh("systemctl is-active --quiet symphony", check=False).status != 0
        done = await asyncio.to_thread(machine.doctor, command)
        assert done.status == 0, done.out + done.err
        await clients.until_acknowledged(one)


def test_a_key_for_credentials_and_the_repair_of_a_wrong_owner_lose_nothing(tmp_path):
    async def scenario():
        await audit.expect_losses_in_memory(one)
        await kill_and_repeat(one, node2, "credentials --ssh --timeout 30s --yes")
        assert await audit.audit(one) == []

        node2.sh(f"systemctl stop symphony; chown -R 0:0 {HOME}/storage")
        node2.sh("systemctl start symphony", check=False)
        assert ("JS037", ["node2"]) in roots(node2.doctor(DIAGNOSIS))
        await kill_and_repeat(one, node2, "fix --select JS037,QU --ssh --timeout 30s --restart --yes")
        assert node2.sh(f"find {HOME}/storage ! -user {SERVICE_USER}").out == ""
        assert await audit.after_change(one) == []

    with site.on_hosts(tmp_path, single=site.AS_JOINED) as one:
        node2 = one.lab["node2"]
        asyncio.run(scenario())
