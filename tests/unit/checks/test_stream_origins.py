"""Streams that are older than their store (DL010), or than the name of the cluster (JS041), in real directories."""

from __future__ import annotations

import json
import os
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Claim, ClaimKind, Risk, Seen, Severity
from symphony_doctor.formats.nats.first_meta_state import Asset, StreamAssets, first_meta_state
from symphony_doctor.model.backups import Backups, StreamBackup
from symphony_doctor.testing import USER, healthy, judge

from .judging import only, silent
from .meta_groups import assignment, record, write_meta_group, write_stream
from .node_data import NODES, store
from .trees import Tree

CREATED = 1_700_000_000.0
BEGAN = CREATED + 3600


def timestamp(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.123456789Z"


def meta_group(tree: Tree, node: str) -> Path:
    return store(tree, node) / tree.identity.system.key / "_js_" / "_meta_"


def with_single_replica(
    folder: Path,
    blocks: dict[str, bytes] | None = None,
    *,
    created: float = CREATED,
    written: float = BEGAN + 1,
    cluster: str = "",
    **config: object,
) -> Tree:
    """Return three nodes. node2 has the only replica of ORDERS, in a store that began at ``BEGAN``."""
    tree = Tree(folder)
    stream = assignment(USER, "ORDERS", "node2", **config) | {"created": timestamp(created)}
    stream["group"]["cluster"] = cluster
    for name in NODES:
        write_meta_group(store(tree, name), tree.identity.system.key, NODES, [stream])
        tree.write(name, f"accounts/{USER}.jwt", tree.user.jwt)
    (meta_group(tree, "node2") / "meta.inf").write_text(json.dumps({"Created": timestamp(BEGAN)}))
    write_stream(store(tree, "node2"), USER, "ORDERS", replicas=1)
    directory = store(tree, "node2") / USER / "streams" / "ORDERS"
    (directory / "meta.inf").write_text(json.dumps(stream["stream"]))
    (directory / "msgs" / "1.blk").unlink()
    for name, content in (blocks or {"1.blk": b""}).items():
        (directory / "msgs" / name).write_bytes(content)
    for path in directory.rglob("*"):
        os.utime(path, (written, written))
    return tree


def test_dl010_fault_the_stream_is_still_empty(tmp_path: Path) -> None:
    """The stream is older than its store, and has never had a message there."""
    cluster = with_single_replica(tmp_path).cluster()
    finding = only("DL010", cluster)
    assert finding.title == "node2 lost the only replica of 1 stream, which came back empty"
    assert finding.claims == (Claim(ClaimKind.LOST, streams=((USER, "ORDERS"),)),)
    assert finding.remedies[0].lines[0].startswith("symphony-doctor backup restore DIR ")
    assert finding.remedies[0].risk is Risk.SAFE

    single = only("JS001", cluster)
    assert single.claims == ()
    assert (single.remedies[0].after, single.remedies[0].is_choice) == (("DL010",), True)


def test_dl010_fault_clients_have_written_since(tmp_path: Path) -> None:
    """The first message is newer than the store, and a restore replaces it."""
    cluster = with_single_replica(tmp_path, {"1.blk": record(1, b"new", at=BEGAN + 5)}).cluster()
    restore = only("DL010", cluster).remedies[0]
    (cost,) = restore.costs
    assert restore.risk is Risk.DESTRUCTIVE
    assert "ORDERS received since the loss" in cost


@pytest.mark.parametrize(("saved_at", "directory"), [(BEGAN - 60, "/backups/one"), (BEGAN + 60, "DIR")])
def test_dl010_restores_only_a_backup_from_before_the_loss(saved_at: float, directory: str, tmp_path: Path) -> None:
    backups = Backups("/backups", streams=(StreamBackup(USER, "ORDERS", "", "/backups/one", saved_at),))
    cluster = replace(with_single_replica(tmp_path).cluster(), backups=Seen(backups, "/backups"))
    assert only("DL010", cluster).remedies[0].lines[0].split()[3] == directory


def test_dl010_claims_no_loss_while_a_disk_with_the_messages_may_only_be_unmounted(tmp_path: Path) -> None:
    cluster = with_single_replica(tmp_path).cluster()
    nodes = tuple(
        replace(node, store=replace(node.store, value=replace(node.store.get(), unmounted="/data")))
        for node in cluster.nodes
    )
    finding = only("DL010", replace(cluster, nodes=nodes))
    assert "lost" not in finding.title + finding.detail
    assert finding.claims == ()


def test_dl010_absent() -> None:
    """No stream is older than its store."""
    assert silent("DL010", healthy())


NEAR_MISSES = {
    "new": {"created": BEGAN + 10},
    "purged": {"blocks": {"2.blk": b""}},
    "moved with its messages": {"blocks": {"1.blk": record(1, b"old", at=CREATED + 5)}},
    "moved without its first messages": {"blocks": {"1.blk": record(7, b"new", at=BEGAN + 5)}},
    "only the meta group was lost": {"written": CREATED},
    "mirror": {"mirror": {"name": "ORIGIN"}},
    "sources": {"sources": [{"name": "ORIGIN"}]},
}


@pytest.mark.parametrize("case", NEAR_MISSES)
def test_dl010_near_miss(case: str, tmp_path: Path) -> None:
    """A stream that is new, purged, moved or filled by another one has lost nothing."""
    cluster = with_single_replica(tmp_path, **NEAR_MISSES[case]).cluster()
    assert judge("DL010", cluster).findings == ()
    assert not only("JS001", cluster).remedies[0].is_choice


def test_dl010_near_miss_join_has_adopted_the_stream(tmp_path: Path) -> None:
    """The stream of a single instance is older than the meta group."""
    tree = with_single_replica(tmp_path)
    stream = Asset("ORDERS", timestamp(CREATED), {"name": "ORDERS", "storage": "file"})
    for node in NODES:
        (meta_group(tree, node) / "snapshots" / "snap.1.40").unlink()
        for path, content in first_meta_state("", NODES, "node2", [StreamAssets(USER, stream)]).items():
            (meta_group(tree, node) / path).write_bytes(content)
    assert judge("DL010", tree.cluster()).findings == ()


def test_dl010_near_miss_an_encrypted_store(tmp_path: Path) -> None:
    """The age of the store is unknown."""
    tree = with_single_replica(tmp_path)
    (meta_group(tree, "node2") / "meta.inf").write_bytes(bytes(range(256)))
    assert judge("DL010", tree.cluster()).findings == ()


def test_js041_fault(tmp_path: Path) -> None:
    """The meta group assigns a stream to another cluster name than all nodes have."""
    cluster = with_single_replica(tmp_path, written=CREATED, cluster="former").cluster()
    finding = only("JS041", cluster)
    assert finding.title == "The cluster was renamed: 1 stream still belongs to former"
    assert finding.severity is Severity.ERROR
    assert "cluster.name back to former" in finding.remedies[0].title
    assert "on all nodes" in finding.remedies[0].title
    assert "while all are stopped" in finding.remedies[0].title
    (scale,) = only("JS001", cluster).remedies
    assert (scale.action, scale.after) == (None, ("JS041",))


def test_js041_absent(tmp_path: Path) -> None:
    """The streams belong to the name of the cluster."""
    cluster = with_single_replica(tmp_path, cluster="symphony-cluster").cluster()
    assert cluster.nodes[0].cluster_name.get() == "symphony-cluster"
    assert judge("JS041", cluster).findings == ()


def test_js041_near_miss_one_node_has_another_name(tmp_path: Path) -> None:
    """The cluster was not renamed: one file differs."""
    tree = with_single_replica(tmp_path, cluster="symphony-cluster")
    tree.edit("node1", "nats.config", lambda text: text.replace("symphony-cluster", "other"))
    assert judge("JS041", tree.cluster()).findings == ()
