"""A replica that stores nothing any more is seen in the stores, without a log and without the system account."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, with_earlier
from symphony_doctor.testing import NOW, USER, healthy

from .judging import only, silent, skipped
from .meta_groups import write_stream
from .node_data import NODES, store
from .trees import Tree


@pytest.fixture
def tree(tmp_path: Path) -> Tree:
    return Tree(tmp_path)


def sample(tree: Tree, *last_sequences: int) -> Cluster:
    """Return running nodes whose copies end at these sequences. Message 100 is from now, and each second had one."""
    for name, last in zip(NODES, last_sequences, strict=True):
        shutil.rmtree(store(tree, name) / USER, ignore_errors=True)
        write_stream(store(tree, name), USER, "ORDERS", last=last, at=NOW - 100 + last)
    cluster = tree.cluster()
    up = healthy().nodes[0].running
    nodes = []
    for node in cluster.nodes:
        directories = replace(node.stream_directories, read_at=NOW)
        nodes.append(replace(node, running=up, stream_directories=directories))
    return replace(cluster, nodes=tuple(nodes), observed_at=NOW)


@pytest.mark.parametrize("others", [51, 100], ids=["quiet", "busy"])
def test_js039_fault_one_store_stays_behind(tree: Tree, others: int) -> None:
    """Two samples show the same last message."""
    cluster = sample(tree, others, 50, others)
    assert "one sample only" in skipped("JS039", cluster)
    assert only("JS039", with_earlier(cluster, cluster)).title == "node2 has stopped storing stream ORDERS"


@pytest.mark.parametrize(
    ("before", "now"),
    [((99, 40, 99), (99, 50, 99)), ((50, 50, 50), (99, 50, 99)), ((99, 98, 99), (99, 98, 99))],
    ids=["catching up", "first write after a pause", "a moment behind"],
)
def test_js039_near_miss_a_replica_that_follows(tree: Tree, before: tuple[int, ...], now: tuple[int, ...]) -> None:
    """The stores are not read at the same instant."""
    assert silent("JS039", with_earlier(sample(tree, *now), sample(tree, *before)))


def test_js039_absent_with_equal_stores(tree: Tree) -> None:
    """A quiet stream needs no second sample."""
    assert silent("JS039", sample(tree, 50, 50, 50))
