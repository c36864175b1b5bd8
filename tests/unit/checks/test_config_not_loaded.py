"""CF011: the file is not what the server runs with."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    Cluster,
    EvidenceState,
    LogEvent,
    LogKind,
    Missing,
    Running,
    Seen,
    Setting,
    StreamDirectory,
)
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.testing import NOW, changed, healthy, installed_checks, judge, log

from .configurations import digests, with_config
from .judging import only, silent, skipped

REASON = "config reload not supported for Websocket"


def refused(reason: str = REASON, *, count: int = 1, stopped: bool = False) -> Cluster:
    text = f"Failed to reload server configuration: {reason}"
    event = LogEvent(LogKind.RELOAD, reason, "", count, 1, NOW - 60, NOW - 60, text, "nats.log:7")
    return changed(healthy(3), "node2", log=Seen((log("node2", event, stopped=stopped),), "nats.log"))


def test_cf011_absent() -> None:
    """The digest of the file is the one that the server reports."""
    assert silent("CF011", healthy(3))
    assert silent("CF011", digests("sha256:1", "sha256:1"))


def test_cf011_near_miss_another_digest() -> None:
    """A server may have been started with a file of its own, as in a container."""
    assert silent("CF011", digests("sha256:1", "sha256:2"))


def test_cf011_fault_changed_since() -> None:
    """The file was written after the server had loaded another one: a restart is pending."""
    finding = only("CF011", digests("sha256:1", "sha256:2", written_after=60))
    assert finding.title == "The server of node2 does not use the present nats.config yet"
    assert finding.remedies[0].title.startswith("Restart Symphony on node2")


def test_cf011_fault_an_encrypted_store_without_its_key() -> None:
    """Somebody removed jetstream.key: the next start would fail, so no restart is proposed before the key is back."""
    stored = StreamDirectory("A", "S", None, "encrypted", encrypted=True)
    cluster = digests("sha256:1", "sha256:2", written_after=60)
    finding = only("CF011", changed(cluster, "node2", stream_directories=Seen((stored,), "storage")))
    assert finding.title == "node2 cannot start with its present nats.config: jetstream.key is missing"
    assert "set jetstream.key to the former key again" in finding.remedies[0].title
    assert [fault.node for fault in finding.start_faults] == ["node2"]


def test_cf011_near_miss_written_at_the_start() -> None:
    """Symphony writes the file as it starts; and a change that was taken back is none."""
    assert silent("CF011", digests("sha256:1", "sha256:2", written_after=0))
    assert silent("CF011", digests("sha256:1", "sha256:1", written_after=60))


def test_cf011_refused_reload() -> None:
    """The digests tell that the file is not loaded, the log tells why; the log alone is enough."""
    for cluster in (refused(), digests("sha256:1", "sha256:2", refused())):
        finding = only("CF011", cluster)
        assert finding.title == "The server of node2 refused to reload nats.config"
        assert REASON in finding.detail
        revert, restart = finding.remedies
        assert revert.title == "Undo the last edit of nats.config on node2"
        assert restart.title.startswith("Restart Symphony on node2")
        assert restart.condition == "the edit is intended"


def edited(cluster: Cluster, written: dict[str, str]) -> Cluster:
    """Let all servers run with max_connections 100, and write a value into the files of some nodes."""
    for node in cluster.nodes:
        server = replace(node.server.get(), settings=(("max_connections", "100"),))
        setting = Setting(("max_connections",), written.get(node.name, "100"), "nats.config:9")
        config = replace(node.nats_config.get(), settings=(*node.nats_config.get().settings, setting))
        cluster = changed(cluster, node.name, server=Seen(server, "VARZ"), nats_config=Seen(config, config.path))
    return cluster


@pytest.mark.parametrize(
    ("written", "first"),
    [
        ({"node2": "5"}, "Set max_connections back to 100 in nats.config on node2"),
        ({"node2": "500"}, "Restart Symphony on node2: it then loads nats.config"),
        ({"node1": "5", "node2": "5", "node3": "5"}, "Restart Symphony on node2: it then loads nats.config"),
    ],
    ids=["against the peers", "a higher limit", "on all nodes"],
)
def test_the_first_remedy_does_not_apply_an_edit_that_the_peers_contradict(written, first):
    cluster = edited(digests("sha256:1", "sha256:2", written_after=60), written)
    assert only("CF011", cluster).remedies[0].title == first


def test_a_file_that_was_put_back_after_a_refused_reload_needs_only_a_restart():
    cluster = with_config(refused(), "node2", written_at=NOW - 10)
    assert [remedy.title[:25] for remedy in only("CF011", cluster).remedies] == ["Restart Symphony on node2"]


def test_cf011_refused_as_the_file_is_wrong() -> None:
    """A restart with a file that the server refuses would stop the node."""
    finding = only("CF011", refused("open tls/server.pem: no such file or directory"))
    assert finding.remedies[0].title.startswith("Edit nats.config on node2: correct the refused setting")


@pytest.mark.parametrize(
    "cluster",
    [digests("sha256:1", "sha256:1", refused()), refused(count=0), refused(stopped=True)],
    ids=["the change was taken back", "loaded since", "stopped since"],
)
def test_cf011_near_miss_refused_before(cluster: Cluster) -> None:
    """A reload was refused, and the server runs with the file all the same."""
    assert silent("CF011", cluster)


@pytest.mark.parametrize("digest", [("", "sha256:2"), ("sha256:1", "")], ids=["variables", "an older server"])
def test_cf011_near_miss_no_digest(digest: tuple[str, str]) -> None:
    """Nothing is compared where one of the digests is unknown; then the log decides, if there is one."""
    cluster = digests(*digest)
    assert silent("CF011", cluster)
    assert "no log" in skipped("CF011", changed(cluster, "node2", log=Missing(EvidenceState.NOT_ASKED, "no log")))


def test_cf011_near_miss_a_node_that_is_down() -> None:
    """A node that is down loads its file when it starts."""
    cluster = changed(digests("sha256:1", "sha256:2"), "node2", running=Seen(Running(up=False, how="a test"), ""))
    assert judge("CF011", cluster).findings == ()


@pytest.mark.parametrize(("is_former", "written_after"), [(True, 60), (True, 0), (False, 60)])
def test_a_server_without_a_digest_shows_a_former_file_by_its_routes(is_former, written_after):
    cluster = digests("sha256:1", "", written_after=written_after)
    node = cluster.node("node2")
    routes = ("gone:6222",) if is_former else tuple(route.address for route in node.nats_config.get().cluster.routes)
    cluster = changed(cluster, "node2", server=Seen(replace(node.server.get(), cluster_routes=routes), "VARZ"))
    assert only("CF011", cluster) if is_former and written_after else silent("CF011", cluster)


@pytest.mark.parametrize(
    ("unset_on", "roots"), [(["node1", "node2", "node3"], ["CF003", "CF011"]), (["node2"], ["CF003"])]
)
def test_a_limit_that_no_node_sets_hides_no_other_finding(unset_on, roots):
    cluster = digests("sha256:1", "sha256:2", written_after=60)
    for name in unset_on:
        config = cluster.node(name).nats_config
        unlimited = replace(config.value, jetstream=replace(config.value.jetstream, max_file=None))
        cluster = changed(cluster, name, nats_config=replace(config, value=unlimited))
    checks = [check for check in installed_checks() if check.code in {"CF003", "CF011"}]
    assert sorted(root.code for root in diagnose(checks, cluster).roots) == roots


@pytest.mark.parametrize(("written_ago", "advice"), [(70, "Edit nats.config"), (10, "Restart Symphony")])
def test_a_file_that_was_corrected_after_the_refusal_needs_only_a_restart(written_ago, advice) -> None:
    cluster = refused('nats.config:3:1: unknown field "prot"')
    config = replace(cluster.node("node2").nats_config.get(), written_at=NOW - written_ago)
    cluster = changed(cluster, "node2", nats_config=Seen(config, config.path))
    assert only("CF011", cluster).remedies[0].title.startswith(advice)
