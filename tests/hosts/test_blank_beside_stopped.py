"""A machine is blank while its peers are stopped, and only one of them has the last writes."""

import pytest

from tests.measure.following.hosts import Site
from tests.support.kubernetes import wait

from .clients import writing
from .lab import lab_of_hosts
from .repairing import assert_whole_after_restarts, repair

pytestmark = pytest.mark.cluster


def test_a_blank_node_does_not_elect_the_peer_that_is_behind(tmp_path):
    with lab_of_hosts(tmp_path, bridged=True, base=Site) as site:
        site.systemctl("node1", "stop")
        with writing(site, "node3") as acknowledged:
            wait(lambda: len(acknowledged) > 20, "writes without node1")
        site.systemctl("node3", "stop")
        site.wipe(["node2"])

        print(repair(site))  # noqa: T201

        assert_whole_after_restarts(site, acknowledged)
