"""AC012, JS033, JS034, and the settings of a pod that terminates."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Missing, RaftLog, Reason, Replica, Running, Seen, Severity, Token
from symphony_doctor.formats.services.kubernetes_objects import PodObject, parse_object
from symphony_doctor.model.jetstream import MetaPeer, MetaSnapshot, MetaView
from symphony_doctor.model.raft import peer_id
from symphony_doctor.safety.stopping import stopping
from symphony_doctor.testing import NOW, USER, changed, healthy, judge

from .configurations import digests, edit_json
from .judging import jetstream_of, only, silent, skipped
from .links import serving
from .pods import POD
from .trees import Tree

DOWN = Seen(Running(up=False, how="refused"), "INFO")


def user_jwt() -> Token:
    account = healthy().account(USER)
    assert account is not None
    return account.token


def deleted(*names: str, is_back: bool = False, token: Token | None = None) -> Cluster:
    """Return a cluster in which some nodes have kept the JWT of a deleted account."""
    cluster = healthy()
    for node in (each for each in cluster.nodes if each.name in names):
        store = replace(node.store.get(), deleted_accounts=(token or user_jwt(),))
        accounts = node.accounts.get() - (set() if is_back else {USER})
        cluster = changed(cluster, node.name, store=Seen(store, "store"), accounts=Seen(accounts, "accounts"))
    return cluster


def test_ac012_absent() -> None:
    """No account was deleted, or all nodes have deleted it."""
    assert silent("AC012", healthy())
    assert silent("AC012", deleted("node1", "node2", "node3"))


def test_ac012_takes_the_place_of_the_advice_to_push() -> None:
    cluster = deleted("node1", "node2")
    assert "deleted on node1 and node2," in only("AC012", cluster).title
    assert "node3 still has" in only("AC012", cluster).title
    assert silent("AC001", cluster)


def test_ac012_has_spread() -> None:
    finding = only("AC012", deleted("node1", "node2", is_back=True))
    assert finding.title.endswith("and is back from node3")
    moves = [at for at, line in enumerate(finding.remedies[0].lines) if "mv " in line]
    restarts = [at for at, line in enumerate(finding.remedies[0].lines) if "restart symphony" in line]
    assert (len(moves), len(restarts)) == (3, 3)
    assert max(moves) < min(restarts), "a node that starts fetches the JWT from any other one"


def test_ac012_warns_before_the_node_starts() -> None:
    finding = only("AC012", changed(deleted("node1", "node2"), "node3", running=DOWN))
    assert finding.detail.startswith("At the next start of node3")
    assert not any("restart" in line for line in finding.remedies[0].lines)


def test_ac012_is_a_warning_with_the_files_of_one_node() -> None:
    cluster = deleted("node1", is_back=True)
    for name in ("node2", "node3"):
        cluster = changed(cluster, name, account_files=Missing.of(Reason.NOT_REQUESTED))
    finding = only("AC012", cluster)
    assert (finding.severity, finding.title.endswith("and is back")) == (Severity.WARNING, True)


def test_the_streams_of_a_deleted_account_do_not_block_a_restart() -> None:
    def leaderless(cluster: Cluster) -> Cluster:
        streams = tuple(replace(each, by_leader=False) if each.account == USER else each for each in cluster.streams)
        return replace(cluster, streams=streams)

    assert "the leader of" in str(stopping(leaderless(healthy()), ["node3"]).unknown)
    assert stopping(leaderless(deleted("node1", "node2")), ["node3"]).unknown == ()


def test_ac012_near_miss_restored_on_purpose() -> None:
    """The deletion had reached all nodes, or the JWT was issued again."""
    assert silent("AC012", deleted("node1", "node2", "node3", is_back=True))
    older = replace(user_jwt(), issued_at=(user_jwt().issued_at or 0) - 60)
    assert silent("AC012", deleted("node1", "node2", is_back=True, token=older))


def with_peers(count: int, *, offline: bool = False, leader: str = "node1", gateways: bool = True) -> Cluster:
    """Return a cluster whose meta group has further peers."""
    cluster = serving(healthy(), gateways=("dr",) if gateways else None)
    for node in cluster.nodes:
        near = [Replica(each.name, current=True, offline=False, active=0.1, lag=0) for each in cluster.nodes]
        far = [Replica(f"far{at}", current=not offline, offline=offline, active=0.1, lag=0) for at in range(count)]
        meta = MetaView(leader, 3 + count, tuple(each for each in (*near, *far) if each.name != node.name))
        cluster = changed(cluster, node.name, jetstream=Seen(replace(node.jetstream.get(), meta=meta), "JSZ"))
    return cluster


def test_js033_absent() -> None:
    """The peers are the nodes."""
    assert silent("JS033", healthy())


def test_js033_near_miss_no_peer_behind_a_gateway() -> None:
    """The other cluster has no JetStream; or there is no gateway, and the further peer is a removed node."""
    assert silent("JS033", with_peers(0))
    assert silent("JS033", with_peers(1, offline=True, gateways=False))


def test_js033_the_nodes_alone_have_no_quorum() -> None:
    assert "the nodes would have no quorum" in only("JS033", with_peers(3)).detail
    assert only("JS033", with_peers(3, offline=True, leader="")).severity is Severity.ERROR


def test_js033_older_followers_list_the_peers_only_in_raftz() -> None:
    cluster = with_peers(3, leader="far0")
    peers = tuple(MetaPeer(peer_id(name), name) for name in ("node1", "node2", "node3", "far0", "far1", "far2"))
    for node in cluster.nodes:
        reported = Seen(replace(node.jetstream.get(), meta=MetaView("far0", 6, ())), "JSZ")
        group = Seen(replace(node.meta_group.get(), peers=peers), "RAFTZ")
        cluster = changed(cluster, node.name, jetstream=reported, meta_group=group)
    assert "far0, far1 and far2" in only("JS033", cluster).detail
    assert silent("QU001", changed(cluster, "node3", running=DOWN))


def test_no_remedy_removes_or_outvotes_the_peers_of_another_cluster() -> None:
    assert silent("JS007", with_peers(2, offline=True))
    cluster = with_peers(3, offline=True, leader="")
    findings = (*judge("JS006", cluster).findings, only("QU001", changed(cluster, "node3", running=DOWN)))
    assert len(findings) == 2
    assert not any("RESCUE" in line for each in findings for remedy in each.remedies for line in remedy.lines)


def test_a_node_may_stop_only_if_the_leader_confirms_the_remote_peers() -> None:
    assert stopping(with_peers(3), ["node3"]).keeps_quorum
    unconfirmed = stopping(with_peers(3, leader="far0"), ["node3"])
    assert (unconfirmed.keeps_quorum, unconfirmed.depends_on_unknown_peers) == (False, True)
    assert not stopping(with_peers(3, offline=True), ["node3"]).keeps_quorum


def loaded(groups: int = 20, log_bytes: int = 0, snapshot_seconds: float = 0.01, meta_bytes: int = 0) -> Cluster:
    reported = jetstream_of(healthy(), "node2")
    assert reported.meta is not None
    meta = replace(reported.meta, snapshot=MetaSnapshot(10, meta_bytes, NOW - 30, snapshot_seconds))
    cluster = changed(healthy(), "node2", jetstream=Seen(replace(reported, meta=meta), "JSZ"))
    return serving(cluster, "node2", ha_assets=groups, raft_logs=(RaftLog(USER, "C-R3F-abcdefgh", 9, log_bytes),))


def test_js034_absent() -> None:
    """Few groups with small logs."""
    assert silent("JS034", loaded())


def test_js034_near_miss_a_large_busy_cluster() -> None:
    """Many groups, a log that grows during a catch-up, and a snapshot that takes a moment."""
    assert silent("JS034", loaded(groups=2000, log_bytes=200 << 20, snapshot_seconds=1.5, meta_bytes=80 << 20))


@pytest.mark.parametrize(
    ("cluster", "title"),
    [
        (loaded(groups=2500), "node2 has 2,500 Raft groups"),
        (loaded(log_bytes=3 << 30), "The Raft log of group C-R3F-abcdefgh on node2 has grown to 3 GB"),
        (loaded(meta_bytes=2 << 30), "The Raft log of the meta group on node2 has grown to 2 GB"),
        (loaded(snapshot_seconds=12.34), "The last meta snapshot took 12.3 s on node2"),
    ],
)
def test_js034(cluster: Cluster, title: str) -> None:
    assert only("JS034", cluster).title == title


def test_a_pod_that_terminates_needs_no_restart_for_a_changed_file() -> None:
    cluster = digests("sha256:1", "sha256:2", written_after=60)
    assert only("CF011", changed(cluster, "node2", pod=Seen(POD, "pod"))).nodes == ("node2",)
    assert silent("CF011", changed(cluster, "node2", pod=Seen(replace(POD, is_terminating=True), "pod")))


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("code", ["CF003", "CF005", "CF008", "CF009"])
def test_a_pod_that_terminates_has_no_drift(code: str, tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    edit_json(tree, "node3", oidc={"issuer": "former.example.com"})
    tree.edit(
        "node3", "nats.config", lambda text: text.replace("256MB", "128MB").replace('"2m"', '"1m"') + "debug: true"
    )

    def in_pod(**metadata: str) -> Cluster:
        document = {"metadata": {"name": "symphony-2", **metadata}, "spec": {"containers": [{"name": "main"}]}}
        pod = parse_object(json.dumps(document).encode(), PodObject)
        return changed(tree.cluster(), "node3", pod=Seen(pod.described(pod.spec.containers[0]), "pod"))

    assert {each.nodes for each in judge(code, in_pod()).findings} == {("node3",)}
    assert "terminating" in skipped(code, in_pod(deletionTimestamp="2026-01-01T00:00:30Z"))
