"""`timeline` names the nodes that have not returned, also from the log of one node."""

from __future__ import annotations

import json

import pytest

from tests.support.program import call
from tests.support.recordings import recording


@pytest.mark.quick_cases(3)
@pytest.mark.parametrize("view", ["meta-log-any-node", "symphony-seed-any-node", "system-account-ssh"])
@pytest.mark.parametrize("fault", ["dead-node", "dead-host", "hung-node", "quorum-lost"])
def test_the_last_line_names_a_dead_peer(fault: str, view: str) -> None:
    recorded = recording(f"hosts/{fault}")
    command = ("timeline", "--bundle", recorded.bundle(view))
    text = call(*command).stdout
    nodes = json.loads(call(*command, "--json").stdout)["nodes"]
    assert "No outage" not in text
    assert f"Still absent: {', '.join(recorded.made.nodes)}" in text.splitlines()[-1]
    assert tuple(each["name"] for each in nodes if each["is_absent"]) == recorded.made.nodes


def test_a_peer_whose_routes_are_rejected_is_absent() -> None:
    done = call("timeline", "--bundle", recording("hosts/cluster-name").bundle("symphony-seed-any-node"))
    assert done.stdout.endswith("\nStill absent: node2.\n")


@pytest.mark.parametrize("view", ["meta-log-any-node", "symphony-seed-any-node", "system-account-ssh"])
@pytest.mark.parametrize("name", ["healthy/hosts", "hosts/missing-route", "hosts/jetstream-limits"])
def test_a_node_that_is_back_is_not_absent(name: str, view: str) -> None:
    done = call("timeline", "--bundle", recording(name).bundle(view), "--json")
    assert [each["is_absent"] for each in json.loads(done.stdout)["nodes"]] == [False] * 3
