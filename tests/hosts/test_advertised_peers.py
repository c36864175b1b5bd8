"""Peers to which the routes of a node do not lead are reached at the addresses that its server advertises."""

import asyncio

import pytest

from .lab import lab_of_hosts
from .operators import let_root_log_in

pytestmark = pytest.mark.cluster

NODES = ("node1", "node2", "node3")


@pytest.fixture
def lab(tmp_path):
    with lab_of_hosts(tmp_path) as lab, lab.following():
        let_root_log_in(lab)
        yield lab


def assert_all_have(source, done):
    assert [node["name"] for node in done.report["cluster"]["nodes"] if source in node["sources"]] == [*NODES], done.err
    assert done.status != 3, done.out


def test_the_routes_name_only_a_seed(lab):
    for name in NODES:
        lab[name].sh(r"sed -i -E 's|(nats-route://)node[0-9]|\1node1|' /opt/symphony/nats.config")
        lab[name].sh("systemctl restart symphony")
        asyncio.run(lab.wait_healthy(within=120))

    assert_all_have("files", lab["node1"].doctor("run --ssh --timeout 20s --json"))


def test_the_names_in_the_routes_do_not_resolve(lab):
    lab["node1"].sh("grep -v 'node[23]' /etc/hosts > /tmp/hosts; cat /tmp/hosts > /etc/hosts")

    assert_all_have("files", lab["node1"].doctor("run --ssh --timeout 20s --json"))
    assert_all_have("info", lab["node1"].doctor("run --no-ssh --no-seeds --timeout 20s --json"))
