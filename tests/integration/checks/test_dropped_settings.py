"""CF019: one edit takes a setting away from all running nodes, so that no file has the former value."""

import asyncio
import re

import pytest

from symphony_doctor.lab import layout
from symphony_doctor.lab.faults import common
from tests.support.diagnosing import above_info
from tests.support.fixing import Repairer
from tests.support.identities import write_later
from tests.support.program import lab_service

pytestmark = pytest.mark.cluster

NODES = ("node1", "node2", "node3")
WEBSOCKET_BLOCK = r"websocket \{[^}]*\}"


def edit_all(lab, pattern, replacement):
    files = [node.directory / layout.NATS_CONFIG for node in lab.nodes]
    return write_later({file: re.sub(pattern, replacement, file.read_text(), count=1) for file in files})


def root_causes(doctor):
    return [finding for finding in above_info(doctor.run("both")[1]) if finding["cause"] is None]


def test_cf019_fault_a_block_is_gone_on_all_nodes(start):
    """The block is named before and after a restart, and `fix` does not restart a node."""
    lab = start(detached=True)
    doctor = Repairer(lab)
    servers = [node.pid for node in lab.nodes]
    former = edit_all(lab, WEBSOCKET_BLOCK, "")

    (root,) = root_causes(doctor)
    assert (root["code"], "has lost its websocket block" in root["title"]) == ("CF019", True)
    assert doctor.fix("--restart", "--service", lab_service(lab.root), "--yes").returncode == 1
    assert [node.pid for node in lab.nodes] == servers

    asyncio.run(common.stop_all(lab, NODES))
    asyncio.run(common.start_all(lab, NODES))
    asyncio.run(lab.wait_healthy())
    (root,) = root_causes(doctor)
    assert (root["code"], "without the former websocket.port" in root["title"]) == ("CF019", True)

    write_later(former)
    done = doctor.call("restart", *doctor.arguments("both"), "--service", lab_service(lab.root), "--yes")
    assert (done.returncode, root_causes(doctor)) == (0, []), done.stdout + done.stderr


def test_cf019_fault_the_client_port_is_changed_on_all_nodes(start):
    """`fix` puts the port of each server back, if the operator selects that repair."""
    lab = start(detached=True)
    doctor = Repairer(lab)
    servers = [node.pid for node in lab.nodes]
    former = edit_all(lab, r"(?m)^port: (\d+)", lambda found: f"port: {int(found[1]) - 10000}")

    (root,) = root_causes(doctor)
    assert (root["code"], root["title"].startswith("port was changed")) == ("CF019", True)
    done = doctor.fix("--select", root["id"], "--yes")
    assert done.returncode == 0, done.stdout + done.stderr
    assert {file: file.read_text() for file in former} == former
    assert [node.pid for node in lab.nodes] == servers


def test_cf019_near_miss_an_edit_only_adds_a_setting(start):
    """The edit waits for a restart, and takes nothing away."""
    lab = start()
    edit_all(lab, r"websocket \{", "websocket {\n  compression: true")
    assert "CF019" not in {finding["code"] for finding in Repairer(lab).run("both")[1]["findings"]}
