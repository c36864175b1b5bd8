"""A procedure that gives up a store has commands for all of its streams, and no command line grows with them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

import pytest
from symphony_doctor.checks.remedies import backups, identities, replacing, replicas, stores, vanished

from symphony_doctor.api import Cluster, Remedy, ReplicaChoice, StreamKey
from symphony_doctor.legacy.commands import with_procedure
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.testing import USER

from .meta_groups import write_stream
from .node_data import NODES, node_of, store, wizard_on_two
from .trees import Tree

Keys = tuple[StreamKey, ...]


@pytest.fixture(params=[50, 51, 120])
def keys(request: pytest.FixtureRequest) -> Keys:
    return tuple(StreamKey(USER, f"MANY-{number:03}") for number in range(request.param))


@pytest.fixture
def tree(tmp_path: Path, keys: Keys) -> Tree:
    """Return three nodes of which node2 has the streams, each with a consumer."""
    tree = Tree(tmp_path)
    for name in NODES:
        tree.write(name, f"accounts/{USER}.jwt", tree.user.jwt)
    for key in keys:
        write_stream(store(tree, "node2"), USER, key.name, replicas=1, last=5)
        (store(tree, "node2") / USER / "streams" / key.name / "obs" / "billing").mkdir(parents=True)
    return tree


def assert_covers(cluster: Cluster, remedy: Remedy, keys: Iterable[StreamKey], *parts: str) -> None:
    """Assert for each of the ``parts`` that the commands which contain it name all streams, at most 50 at once."""
    commands = RemedyRenderer(cluster).commands(with_procedure(remedy).procedure)
    lines = [" ".join((*command.arguments, *command.pipe)) for command in commands]
    for part in parts:
        names_of_lines = [set(re.findall(r"MANY-\d+", line)) for line in lines if part in line]
        assert set().union(*names_of_lines) == {key.name for key in keys}, part
        assert max(map(len, names_of_lines)) <= 50


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("is_new", [True, False])
def test_every_backup_is_required_and_restored(tree: Tree, keys: Keys, *, is_new: bool) -> None:
    cluster = tree.cluster()
    remedy = backups.back_up_and_restore(cluster, {"node2": keys}, is_new=is_new)
    assert_covers(cluster, remedy, keys, "/backup.json", "stream restore")


def test_every_stream_is_restored_under_the_new_identity(tree: Tree, keys: Keys) -> None:
    wizard_on_two(tree)
    cluster = tree.cluster()
    remedy = identities.share_identity(cluster, ("node1",), ("node2", "node3"))
    assert_covers(cluster, remedy, keys, "stream restore", "/backup.json")


def test_every_single_copy_comes_back_from_the_former_store(tree: Tree, keys: Keys) -> None:
    cluster = tree.cluster()
    remedy = stores.put_back_single_copies(cluster, {"node2": stores.FormerStore("/old/jetstream", keys)})
    assert_covers(cluster, remedy, keys, "cp -a")


def test_a_node_that_gets_another_store_keeps_every_single_copy(tree: Tree, keys: Keys) -> None:
    cluster = tree.cluster()
    assert_covers(cluster, replacing.copy_storage(cluster, "node1", ("node2",)), keys, "tar -C")


def test_every_diverged_copy_is_moved_aside_with_the_raft_logs(tree: Tree, keys: Keys) -> None:
    cluster = tree.cluster()
    choices = [ReplicaChoice(stream, kept=(), odd=(), leader="", is_contested=True) for stream in cluster.streams]
    assert_covers(cluster, replicas.fetch_again(cluster, node_of(cluster, "node2"), choices), keys, "mv -T")


def test_every_stream_of_a_vanished_store_is_backed_up(tree: Tree, keys: Keys) -> None:
    cluster = tree.cluster()
    assert_covers(cluster, vanished._try_backup(cluster, list(keys)), keys, "stream backup")
