"""CF014: nats.config was changed so that the next start separates the node."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Located, NatsConfig, Seen, Severity
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import NOT_ASKED
from symphony_doctor.safety.gate import Gate
from symphony_doctor.testing import changed, healthy, installed_checks, judge
from symphony_doctor.testing.parts import log
from tests.unit.edits import Edit, edited, other_cluster_name

from .judging import found, only, silent


def test_cf014_absent() -> None:
    """The file was saved again, with the same values."""
    assert silent("CF014", healthy(3))
    assert silent("CF014", edited(lambda config: config, "node2"))


def test_cf014_fault_another_cluster_name() -> None:
    """The server runs with the former name, and its next start would use the new one."""
    finding = only("CF014", edited(other_cluster_name, "node2"))
    assert finding.title == "node2 will leave the cluster at its next start: cluster.name was changed in nats.config"
    assert finding.remedies[0].title.startswith("Set cluster.name back to ")
    assert dict(finding.remedies[0].parameters)["key"] == "cluster.name"
    assert all("restart" not in line for line in finding.remedies[0].lines)


@pytest.mark.parametrize(
    ("edit", "key", "severity"),
    [
        (lambda config: replace(config, server_name=Located("new", "nats.config:1:1")), "server_name", None),
        (
            lambda config: replace(config, system_account=Located("A" + "X" * 55, "nats.config:9:1")),
            "system_account",
            Severity.CRITICAL,
        ),
    ],
)
def test_cf014_fault_each_setting(edit: Edit, key: str, severity: Severity | None) -> None:
    """Another server name loses the replicas, and another system account all of the cluster."""
    finding = only("CF014", edited(edit, "node2"))
    assert finding.subject.name == f"node2/{key}"
    assert finding.severity is severity


def test_cf014_near_miss_all_files_have_the_new_value() -> None:
    """The whole cluster gets another identity: that is a change of its own."""

    def other_account(config: NatsConfig) -> NatsConfig:
        return replace(config, system_account=Located("A" + "X" * 55, "nats.config:9:1"))

    assert silent("CF014", edited(other_account, "node1", "node2", "node3"))


def test_cf014_fault_a_cluster_must_keep_its_name() -> None:
    """Existing streams could not be scaled any more: servers look for peers in the cluster of the former name."""
    findings = found("CF014", edited(other_cluster_name, "node1", "node2", "node3"))
    assert [each.nodes for each in findings] == [("node1",), ("node2",), ("node3",)]


def test_cf014_near_miss_an_older_file() -> None:
    """A server can have been started with another file, as in a container."""
    assert silent("CF014", edited(other_cluster_name, "node2", seconds=-60))


def test_cf014_near_miss_a_server_that_must_get_another_name() -> None:
    """Two servers run under one name, and the file of one has its own again."""
    renamed = edited(lambda config: config, "node2")
    node = renamed.nodes[1]
    server = replace(node.server.get(), server_name="node1")
    cluster = changed(renamed, "node2", server=replace(node.server, value=server))
    assert silent("CF014", cluster)


def test_no_other_finding_recommends_the_restart() -> None:
    """CF011 would: the server does not use the present file."""
    report = diagnose(installed_checks(), edited(other_cluster_name, "node2"))
    others = [each for each in report.findings if each.code != "CF014"]
    assert [each.code for each in others] == ["CF011"]
    set_back, no_restart = others[0].finding.remedies
    assert set_back.title.startswith("Set cluster.name back to c ")
    assert set_back.title.endswith("on node2")
    assert no_restart.title.startswith("Do not restart node2 yet")
    assert "leave the cluster" in no_restart.title


def test_servers_that_differ_already_may_be_restarted() -> None:
    """node2 runs under the name of another cluster, as node3 still has it in its file, and gets the right one."""
    cluster = edited(lambda config: config, "node2")
    cluster = edited(other_cluster_name, "node3", cluster=cluster)
    for name in ("node2", "node3"):
        server = replace(cluster.node(name).server.get(), cluster_name="other")  # type: ignore[union-attr]
        cluster = changed(cluster, name, server=Seen(server, "VARZ"))
    assert silent("CF014", cluster)


def _without_store_dir(store_in_use: str, *names: str):
    """Return a cluster in which the files of some nodes lack store_dir, and node2's log has its store."""

    def drop(config: NatsConfig) -> NatsConfig:
        return replace(config, jetstream=replace(config.jetstream, store_dir=None))

    logs = Seen((log("node2", store_directories=(store_in_use,) if store_in_use else ()),), "journal")
    return changed(edited(drop, *names), "node2", jetstream=NOT_ASKED, server=NOT_ASKED, log=logs)


def test_cf014_fault_store_dir_was_dropped() -> None:
    """The server still uses its store. Nothing may restart it, or move the store."""
    cluster = _without_store_dir("/data/storage/jetstream", "node2")
    (root,) = diagnose(installed_checks(), cluster).roots
    (remedy,) = root.finding.remedies
    assert remedy.title.startswith("Set jetstream.store_dir back to /data/storage ")
    # the other nodes have another value, so the action must take the one in use
    assert (remedy.action, dict(remedy.parameters)["value"]) == ("config.set", "/data/storage")
    assert Gate(cluster).gate_refusals(("node2",), Operation.RESTART)


@pytest.mark.parametrize("store_in_use", ["/tmp/nats/jetstream", ""])  # noqa: S108 - the server's default
def test_cf014_near_miss_the_store_is_temporary_or_unknown(store_in_use: str) -> None:
    """JS015 reports that, and moves only a store whose path it knows."""
    cluster = _without_store_dir(store_in_use, "node2")
    assert not judge("CF014", cluster).findings
    moves = [line for line in judge("JS015", cluster).findings[0].remedies[0].lines if " mv " in line]
    assert bool(moves) == bool(store_in_use)
