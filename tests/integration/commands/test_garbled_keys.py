"""A garbled seed is no model for the other nodes, even if most of them have it."""

from __future__ import annotations

import json

import pytest

from symphony_doctor.lab import layout
from symphony_doctor.lab.identity import create_identity
from symphony_doctor.lab.layout import NodeAddress
from tests.support.program import call

IDENTITY = create_identity()
NODES = tuple(NodeAddress(f"node{n}", 4220 + n, 9220 + n, 6220 + n, 8080 + n) for n in (1, 2, 3))
SEED = IDENTITY.symphony_signing_seed


def drift_after(root, names, seed):
    """Give some nodes another signing seed, and return the finding about it."""
    for node in NODES:
        layout.write_node(root / node.name, node, NODES, IDENTITY)
    for name in names:
        config = root / name / "symphony.config"
        config.write_text(config.read_text().replace(SEED, seed))
    nodes = [word for node in NODES for word in ("--node", root / node.name)]
    report = json.loads(call("run", *nodes, "--offline", "--json").stdout)
    (finding,) = (finding for finding in report["findings"] if finding["code"] == "CF008")
    return finding


@pytest.mark.parametrize("names", [["node2"], ["node2", "node3"]])
def test_the_nodes_with_a_garbled_seed_are_rebuilt(tmp_path, names):
    finding = drift_after(tmp_path, names, SEED[:20] + SEED[21:])
    assert finding["nodes"] == names
    by_hand, rebuild = (remedy["title"] for remedy in finding["remedies"])
    assert "to the value of node1" in by_hand
    assert rebuild.startswith("Rebuild symphony.config of node2 from its peers")


def test_the_majority_decides_between_valid_seeds(tmp_path):
    finding = drift_after(tmp_path, ["node2", "node3"], create_identity().symphony_signing_seed)
    assert finding["nodes"] == ["node1"]
