"""CF015 on real servers."""

from __future__ import annotations

import asyncio
import re
import socket

import pytest

from tests.support.fixing import Repairer

pytestmark = pytest.mark.cluster


def edit(lab, pattern, replacement):
    file = lab.node("node2").directory / "nats.config"
    text, count = re.subn(pattern, replacement, file.read_text(), count=1)
    assert count
    file.write_text(text)
    asyncio.run(lab.restart_node("node2"))


def findings(lab):
    _, report = Repairer(lab).run("both")
    return [(found["code"], found["nodes"]) for found in report["findings"] if found["code"] == "CF015"]


def test_cf015_fault_a_node_without_its_websocket_port(start):
    """The server starts without a complaint, and browsers cannot connect to it."""
    lab = start(nodes=3)
    node = lab.node("node2")
    edit(lab, rf"  port: {node.websocket_port}\n", "")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((node.host, node.websocket_port), timeout=3)
    assert findings(lab) == [("CF015", ["node2"])]


def test_cf015_absent_with_other_ports_on_each_node(start):
    """The nodes of one machine differ in all their ports."""
    assert findings(start(nodes=3)) == []


def test_cf015_near_miss_a_port_that_is_set_by_listen(start):
    """The node has no websocket.port, but the same address in websocket.listen."""
    lab = start(nodes=3)
    edit(lab, r"websocket \{\n  host: (\S+)\n  port: (\d+)", r'websocket {\n  listen: "\1:\2"')
    assert findings(lab) == []
