"""A lost machine together with a second fault."""

from __future__ import annotations

import asyncio
import os
import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.derivation.node_files import read_nodes
from symphony_doctor.changes.join.torn_members import has_meta_group, require_nothing_newer
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.common.errors import InputError
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.offers import carrying_options
from symphony_doctor.safety.lost_machines import can_take_store_of, voters
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import USER, healthy

from .meta_groups import assignment, write_meta_group, write_stream
from .node_data import NODES, store
from .trees import Tree

REMAINING = NODES[1:]


@pytest.fixture
def tree(tmp_path: Path) -> Tree:
    made = Tree(tmp_path)
    for name in NODES:
        write_meta_group(store(made, name), made.identity.system.key, NODES, [assignment(USER, "ORDERS", *NODES)])
        for folder in ("msgs", "snapshots"):
            (store(made, name) / made.identity.system.key / "_js_/_meta_" / folder).mkdir(exist_ok=True)
        write_stream(store(made, name), USER, "ORDERS", last=10)
    return made


def running(tree: Tree, names: tuple[str, ...]) -> Cluster:
    cluster = tree.cluster(names)
    up = healthy().nodes[0].running
    nodes = tuple(replace(node, running=up) if node.name in names else node for node in cluster.nodes)
    return replace(cluster, nodes=nodes)


@pytest.mark.parametrize("name", REMAINING)
@pytest.mark.parametrize("misspelt", ["node1.example.com:222", "node1.example.com:6223", "node1.exmple.com:6222"])
def test_a_misspelt_route_to_it_is_not_a_further_node(tree: Tree, name: str, misspelt: str) -> None:
    tree.replace(name, "nats.config", "node1.example.com:6222", misspelt)
    cluster = tree.cluster(REMAINING)
    assert sorted(node.name for node in cluster.nodes) == [*NODES]
    (other,) = {*REMAINING} - {name}
    assert ("node1",) in [route.targets for route in cluster.node(other).configured_routes.value]


def test_a_node_without_raft_state_is_replaced_only_beside_the_last_intact_one(tree: Tree) -> None:
    assert len(voters(running(tree, REMAINING))) == 2
    shutil.rmtree(store(tree, "node3") / tree.identity.system.key)
    assert len(voters(running(tree, NODES))) == 3

    cluster = running(tree, REMAINING)
    (last,) = voters(cluster)
    assert can_take_store_of(cluster.node("node3"), last)
    write_stream(store(tree, "node3"), USER, "SINGLE", last=1, replicas=1)
    assert not can_take_store_of(tree.cluster().node("node3"), last)


@pytest.mark.parametrize(("stream", "last", "is_newer"), [("ORDERS", 10, False), ("ORDERS", 11, True), ("S", 1, True)])
def test_join_keeps_a_store_with_newer_messages(tree: Tree, stream: str, last: int, *, is_newer: bool) -> None:
    shutil.rmtree(store(tree, "node3"))
    write_stream(store(tree, "node3"), USER, stream, last=last)
    shells = [NodeShell(name, NodeDirectory(tree.directory(name)), os.environ, "true") for name in REMAINING]
    primary, torn = asyncio.run(read_nodes(shells, {}))
    assert [asyncio.run(has_meta_group(node)) for node in (primary, torn)] == [True, False]
    if is_newer:
        with pytest.raises(InputError, match=f"node3 may have messages of stream {stream} that node2 lacks"):
            asyncio.run(require_nothing_newer(torn, primary))
    else:
        asyncio.run(require_nothing_newer(torn, primary))


def test_ssh_is_not_asked_for_if_it_was_given() -> None:
    unread = Missing.of(Reason.NO_DIRECTORY)
    assert "--ssh" in unread.why
    with carrying_options(cluster=("--ssh",)):
        assert unread.why == "its files were not read (--node ssh://HOST/DIR)"
