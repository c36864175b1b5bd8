"""A machine is dead, and a fault keeps a second node out of the cluster. Its repair brings the quorum back."""

import asyncio

import pytest

from tests.measure.following.hosts import Site
from tests.support.kubernetes import wait

from .clients import stored, writing
from .lab import lab_of_hosts, roots
from .repairing import offered_fix

pytestmark = pytest.mark.cluster

EDITS = {
    "cluster name": r"/^cluster/,/^}/s/^\(\s*name\b.*\)y/\1i/",
    "JetStream off": r"/^jetstream/,/^}/d",
    "stopped": "",
}


@pytest.mark.drawn("has_system_account")
@pytest.mark.parametrize("has_system_account", [True, False])
@pytest.mark.parametrize("fault", EDITS)
def test_the_offered_repair_brings_writes_back_without_the_dead_machine(tmp_path, fault, has_system_account):
    with lab_of_hosts(tmp_path, base=Site) as site:
        site.set_system_seed(is_there=has_system_account)
        with writing(site, "node1") as acknowledged:
            wait(lambda: len(acknowledged) > 20, "writes")
        site.systemctl("node2", "stop")
        if EDITS[fault]:
            site["node2"].sh(f"sed -i '{EDITS[fault]}' {site.node('node2').directory}/nats.config")
            site.systemctl("node2", "start")
        site.power_off("node3")
        site.network.unplug("node3")
        wait(lambda: "Clients cannot write" in site["node1"].doctor("run --ssh").out, "the verdict")

        with site.following():
            repair = site["node1"].doctor(f"{offered_fix(site)} --yes")

        assert "failed" not in repair.out, repair.out
        with writing(site, "node2") as later:
            wait(lambda: len(later) > 20, "writes through node2")
        assert set(acknowledged) <= asyncio.run(stored(site))
        assert roots(site["node1"].doctor("run --ssh --json --select QU")) == [("QU002", ["node3"])]
