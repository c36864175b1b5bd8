"""A server name with a space works on 2.10, and keeps the first upgraded node from starting."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable

import pytest

from symphony_doctor.lab import buckets, control, sample_data
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common
from tests.support.fixing import Repairer
from tests.support.kubernetes import wait
from tests.support.servers import BETWEEN, OLDEST, server_of

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

OLD_NAME = 'server_name: "Symphony 3"'


async def form_with_a_space(lab: Lab) -> None:
    await common.stop_all(lab, common.names(lab))
    for node in lab.nodes:
        shutil.rmtree(node.directory / "storage")
    common.edit_nats_config(lab, "node3", "server_name: node3", OLD_NAME)
    await common.start_all(lab, common.names(lab))
    await sample_data.wait_current(lab)
    async with lab.client("alice") as client:
        await buckets.create_buckets(client, ["KV_orders"], 3)


async def messages_by_server(lab: Lab) -> dict[str, int]:
    async with lab.system_client() as system:
        streams = await control.streams(system, expect=len(lab.nodes))
    return {
        server: of_account["KV_orders"]["state"]["messages"]
        for server, accounts in streams.items()
        for of_account in accounts.values()
        if "KV_orders" in of_account
    }


def test_cf001_leads_to_a_new_name_and_to_the_removal_of_the_old_peer(start: Callable[..., Lab]) -> None:
    lab = start(nodes=3, server=server_of(OLDEST))
    asyncio.run(form_with_a_space(lab))
    count = max(asyncio.run(messages_by_server(lab)).values())
    repairer = Repairer(lab)
    assert "CF001" not in repairer.roots()

    asyncio.run(lab.stop_node("node3"))
    lab.node_state("node3").server = str(server_of(BETWEEN[0]))
    with pytest.raises(LabError):
        asyncio.run(lab.start_node("node3"))
    _, report = repairer.run("both")
    (refused,) = (finding for finding in report["findings"] if finding["code"] == "CF001")
    assert refused["remedies"][0]["title"].startswith("Set server_name to Symphony-3")

    common.edit_nats_config(lab, "node3", OLD_NAME, "server_name: Symphony-3")
    asyncio.run(lab.start_node("node3"))
    wait(lambda: "JS007" in repairer.roots(), "the old peer")
    fixed = repairer.fix("--select", "JS007", "--yes-destructive", "Symphony 3")
    assert fixed.returncode == 0, fixed.stdout + fixed.stderr
    complete = dict.fromkeys(("node1", "node2", "Symphony-3"), count)
    wait(lambda: asyncio.run(messages_by_server(lab)) == complete, "three replicas")
