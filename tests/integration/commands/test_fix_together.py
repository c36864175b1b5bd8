"""The edits of one node are applied together or not at all."""

from __future__ import annotations

import re

import pytest

from symphony_doctor.lab import layout
from symphony_doctor.lab.identity import create_identity
from symphony_doctor.lab.layout import NodeAddress
from tests.support.program import call

IDENTITY = create_identity()
NODES = tuple(NodeAddress(f"node{n}", 4220 + n, 9220 + n, 6220 + n, 8080 + n) for n in (1, 2, 3))


@pytest.fixture
def root(tmp_path):
    """Three node directories. The symphony.config of node2 lacks a key, which `fix` can restore."""
    for node in NODES:
        layout.write_node(tmp_path / node.name, node, NODES, IDENTITY)
    change(tmp_path / "node2/symphony.config", rb'"short": "Symphony",', b"")
    return tmp_path


def change(path, pattern, replacement):
    changed, count = re.subn(pattern, replacement, path.read_bytes(), count=1, flags=re.DOTALL)
    assert count == 1
    path.write_bytes(changed)


def configuration(root):
    return {path: path.read_bytes() for path in root.glob("node*/*.config")}


def fix(root):
    nodes = [word for node in NODES for word in ("--node", root / node.name)]
    return call("fix", *nodes, "--offline", "--yes", "--journal", root / "journal")


def test_two_edits_of_a_node_are_applied(root):
    change(root / "node2/nats.config", rb"name: symphony-cluster", b"name: other")
    done = fix(root)
    assert b"name: symphony-cluster" in (root / "node2/nats.config").read_bytes(), done.stdout
    assert b'"short"' in (root / "node2/symphony.config").read_bytes()


def test_no_edit_is_planned_for_a_node_whose_rebuild_is_not_allowed(root):
    change(root / "node2/nats.config", rb"server_name: node2\n", b"")
    change(root / "node2/nats.config", rb"cluster \{.*?\]\n\}", b"")
    before = configuration(root)
    done = fix(root)
    assert configuration(root) == before, done.stdout
    assert "Use --restart" in done.stdout


def test_another_node_is_still_repaired(root):
    change(root / "node3/nats.config", rb"cluster \{.*?\]\n\}", b"")
    done = fix(root)
    assert b'"short"' in (root / "node2/symphony.config").read_bytes(), done.stdout


def test_an_edit_is_rolled_back_if_another_one_of_its_node_fails(root):
    change(root / "node2/nats.config", rb"name: symphony-cluster", b"name: other # caf\xe9")
    before = configuration(root)
    done = fix(root)
    assert "not UTF-8" in done.stdout
    assert "rolled back: In symphony.config on node2" in done.stdout
    assert (configuration(root), done.returncode) == (before, 1)


def test_no_edit_is_planned_for_a_node_that_cannot_start_with_another_line(root):
    # a file that includes another one is not derived from the peers
    for node in NODES:
        (root / node.name / "extra.conf").write_text("max_payload: 2MB\n")
        change(root / node.name / "nats.config", rb"jetstream \{", b'include "extra.conf"\njetstream {')
    change(root / "node2/nats.config", rb"jetstream \{", b"jetsream {")
    before = configuration(root)
    done = fix(root)
    assert configuration(root) == before, done.stdout
    assert "together with the repair of CF001" in done.stdout
