"""An encrypted store is unknown offline, and never empty. The names of its streams are evidence."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from symphony_doctor.api import SYSTEM_BUCKETS, Operation, Prediction, Reason, Seen
from symphony_doctor.output.reports.stream_list import unknown_stream_lines
from symphony_doctor.safety.only_copies import LostContent, OnlyCopy, lost_with
from symphony_doctor.safety.prediction import PossibleLoss
from symphony_doctor.testing import judge, judge_all

from .meta_groups import write_meta_group, write_stream
from .trees import Tree

CIPHERTEXT = bytes(range(255, 0, -1)) * 4


def store(tree: Tree, name: str) -> Path:
    return tree.directory(name) / "storage" / "jetstream"


def write_encrypted(tree: Tree, name: str, stream: str) -> None:
    write_stream(store(tree, name), tree.identity.symphony.key, stream, last=10)
    for file in ("meta.inf", "msgs/1.blk"):
        (store(tree, name) / tree.identity.symphony.key / "streams" / stream / file).write_bytes(CIPHERTEXT)


@pytest.fixture
def tree(tmp_path: Path) -> Tree:
    """Return three directories with the system buckets in encrypted stores."""
    made = Tree(tmp_path)
    for name in made.names:
        made.replace(name, "nats.config", "  store_dir", '  key: "not-a-secret-of-anyone"\n  store_dir')
        write_meta_group(store(made, name), made.identity.system.key, made.names, [])
        (store(made, name) / made.identity.system.key / "_js_/_meta_/msgs/1.blk").write_bytes(CIPHERTEXT)
        for bucket in SYSTEM_BUCKETS:
            write_encrypted(made, name, bucket)
    return made


def test_a_healthy_cluster_has_no_finding_and_unknown_streams(tree: Tree) -> None:
    cluster = tree.cluster()
    assert [code for code, outcome in judge_all(cluster).items() if outcome.findings] == []
    for node in cluster.nodes:
        assert isinstance(node.streams, Seen)
        assert node.streams.lacking is not None
        assert node.streams.lacking.reason is Reason.ENCRYPTED
    assert ["encrypted" in line for line in unknown_stream_lines(cluster)] == [True] * 3


def test_js005_fault_a_bucket_has_no_directory_in_any_encrypted_store(tree: Tree) -> None:
    """The names of the directories are not encrypted."""
    for name in tree.names:
        shutil.rmtree(store(tree, name) / tree.identity.symphony.key / "streams" / "KV_symphony_roles")
    titles = [each.title for each in judge("JS005", tree.cluster()).findings]
    assert titles == ["System bucket KV_symphony_roles does not exist"]


def test_empty_nodes_must_not_outvote_an_encrypted_store(tree: Tree) -> None:
    for name in ("node2", "node3"):
        shutil.rmtree(store(tree, name))
    prediction = Prediction(tree.cluster())
    assert (prediction.holders, prediction.empty_majority) == (("node1",), ("node2", "node3"))
    assert not prediction.forecast(Operation.START, ["node2"]).is_safe


def test_a_directory_names_an_only_copy_and_the_rest_is_unknown(tree: Tree) -> None:
    write_encrypted(tree, "node3", "ORDERS")
    cluster = tree.cluster()
    named, unknown = lost_with(cluster, Operation.REPLACE, ["node3"])
    assert named == OnlyCopy(LostContent.STREAM, tree.identity.symphony.key, "ORDERS")
    assert isinstance(unknown, PossibleLoss)
    assert [type(each) for each in lost_with(cluster, Operation.REPLACE, ["node2"])] == [PossibleLoss]
