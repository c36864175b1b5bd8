"""A machine is blank while its peers are stopped, and only one of them has the last writes."""

import asyncio

import pytest
import trustme

from tests.measure.following.hosts import Site
from tests.measure.following.seeded import site_of
from tests.measure.following.shapes import SHARED_CERTIFICATE, Shape
from tests.support.kubernetes import wait
from tests.support.servers import OLDEST

from .clients import writing
from .lab import lab_of_hosts
from .repairing import assert_whole_after_restarts, offered_fix, repair

pytestmark = pytest.mark.cluster

DROP_INS = "/run/systemd/system/symphony.service.d"
BLOCK_START = f"""mkdir -p {DROP_INS}
printf '[Service]\\nExecStartPre=/bin/false\\n' > {DROP_INS}/blocked.conf
systemctl daemon-reload"""
ALLOW_START = f"rm {DROP_INS}/blocked.conf; systemctl daemon-reload; systemctl reset-failed"


def leave_last_writes_on_node3(site):
    site.systemctl("node1", "stop")
    with writing(site, "node3") as acknowledged:
        wait(lambda: len(acknowledged) > 20, "writes without node1")
    site.systemctl("node3", "stop")
    site.wipe(["node2"])
    return acknowledged


def test_a_blank_node_does_not_elect_the_peer_that_is_behind(tmp_path):
    with lab_of_hosts(tmp_path, base=Site) as site:
        acknowledged = leave_last_writes_on_node3(site)
        repair(site)
        assert_whole_after_restarts(site, acknowledged)


def test_a_blank_node_stays_down_while_the_peer_with_the_last_writes_cannot_start(tmp_path):
    with lab_of_hosts(tmp_path, base=Site) as site:
        acknowledged = leave_last_writes_on_node3(site)
        site["node3"].sh(BLOCK_START)
        # the second attempt finds the files of node2 complete
        for _ in range(2):
            with site.following():
                attempt = site["node1"].doctor(f"{offered_fix(site)} --yes")
            assert attempt.status != 0, attempt.out
            assert site["node2"].sh("systemctl is-active symphony || true").out.strip() != "active", attempt.out

        site["node3"].sh(ALLOW_START)
        repair(site)
        assert_whole_after_restarts(site, acknowledged)


def test_a_blank_node_waits_for_the_peer_with_the_last_writes_that_runs_without_routes(tmp_path):
    with site_of(Shape(versions=(OLDEST,) * 3, tls=SHARED_CERTIFICATE), tmp_path) as site:
        acknowledged = leave_last_writes_on_node3(site)
        site.install_tls_files("node3", site.issue_certificate("node3", trustme.CA()))
        for node in ("node1", "node3"):
            asyncio.run(site.restart_node(node))
        site.lower_server_priority()
        repair(site)
        assert_whole_after_restarts(site, acknowledged)
