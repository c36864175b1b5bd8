"""CF011: symphony.config is newer than the instance that runs with it."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Seen, Setting, Severity
from symphony_doctor.formats import symphony_info
from symphony_doctor.formats.services.process_start import start_time_in
from symphony_doctor.model.evidence import NOT_ASKED
from symphony_doctor.model.instance import Instance
from symphony_doctor.sources.remote.script import server_processes
from symphony_doctor.testing import NOW, changed, healthy

from .judging import found, only, silent, skipped

NODES = ("node1", "node2", "node3")
STARTED = NOW - 7200
OLD = "login.example.com/realm"
NEW = "sso.example.com/realm"


def cluster_with(
    *names: str, written: float = NOW - 60, issuer: str = OLD, announced: str = OLD, was_repaired: bool = False
) -> Cluster:
    """Return a cluster in which some nodes have a file of that time. All instances announce the same issuer."""
    cluster = healthy(3)
    for node in cluster.nodes:
        is_edited = node.name in names
        config = replace(
            node.symphony_config.get(),
            settings=(Setting(("oidc", "issuer"), json.dumps(issuer if is_edited else OLD), "symphony.config:3"),),
            written_at=written if is_edited else STARTED - 1000,
            was_repaired=is_edited and was_repaired,
        )
        cluster = changed(
            cluster,
            node.name,
            symphony_config=Seen(config, "symphony.config"),
            instance=Seen(Instance("symphony", is_running=True, started_at=STARTED), "host"),
            ui=Seen(replace(node.ui.get(), issuer=announced), node.ui.where),
        )
    return cluster


def test_cf011_fault_a_former_issuer_is_announced() -> None:
    """Each instance announces another issuer than its newer file contains."""
    findings = found("CF011", cluster_with(*NODES, issuer=NEW))
    assert [(finding.nodes, finding.severity) for finding in findings] == [((name,), None) for name in NODES]
    assert findings[0].remedies[0].title == "Restart Symphony on node1: it then loads symphony.config"


def test_cf011_newer_files_without_proof_are_one_note() -> None:
    """The content may be the same. The command gets the system account if that is missing."""
    cluster = cluster_with(*NODES)
    finding = only("CF011", changed(cluster, "node1", jetstream=NOT_ASKED))
    assert (finding.severity, finding.nodes) == (Severity.INFO, NODES)
    assert finding.remedies[0].commands[0].arguments[:6] == ("symphony-doctor", "restart", *NODES, "--system-key")


def test_cf011_near_miss_one_file_was_touched() -> None:
    """The other nodes have had the same settings since before its start. After a repair that proves nothing."""
    assert silent("CF011", cluster_with("node2"))
    assert only("CF011", cluster_with("node2", was_repaired=True)).nodes == ("node2",)


def test_cf011_near_miss_another_spelling_of_the_issuer() -> None:
    """Symphony adds the scheme."""
    assert silent("CF011", cluster_with("node2", announced=f"https://{OLD}/"))


@pytest.mark.parametrize("written", [STARTED - 5, STARTED + 1.5])
def test_cf011_near_miss_restarted_since(written: float) -> None:
    """After a restart there is no finding, whatever the instance announces. Times are rounded."""
    assert silent("CF011", cluster_with(*NODES, written=written, issuer=NEW))


def test_cf011_near_miss_the_wizard_wrote_the_file() -> None:
    """The process is older than the file, but its server is not."""
    cluster = cluster_with(*NODES, written=STARTED - 10)
    for name in NODES:
        cluster = changed(cluster, name, instance=Seen(Instance(is_running=True, started_at=STARTED - 900), "host"))
    assert silent("CF011", cluster)


def test_cf011_near_miss_times_that_cannot_be_compared() -> None:
    """A file from the future, or a copy of the directory, is never a finding."""
    assert silent("CF011", cluster_with(*NODES, written=NOW + 3600))
    assert "start time" in skipped("CF011", cluster_with("node2", written=NOW + 3600, issuer=NEW))
    assert "start time" in skipped("CF011", changed(cluster_with("node2", issuer=NEW), "node2", instance=NOT_ASKED))


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({"oidc": {"issuer": OLD}}, OLD),
        ({"data": {"oidc_issuer": f"https://{OLD}"}}, f"https://{OLD}"),
        ({"license": {"issuer": "cirata.com"}}, ""),
        ({"oidc": {"issuer": "not an address"}}, ""),
        ({"issuer": OLD, "oidc": {"issuer": NEW}}, ""),
    ],
)
def test_only_an_unambiguous_issuer_is_taken(body: object, expected: str) -> None:
    assert symphony_info.issuer(json.dumps(body).encode()) == expected


def test_the_start_of_a_process_is_read_from_proc() -> None:
    fields = " ".join(["S", *["0"] * 18, "12345", "7"])
    assert start_time_in("cpu 1\nbtime 1000\n", f"42 (a) b) {fields}") == 1123.45
    assert start_time_in("", f"42 (a) {fields}") is None
    report = b"42 0 0 1000 12345\n\n/opt\nsymphony\n43 0 0  \n\n/opt\nsymphony\n"
    assert [process.started_at for process in server_processes(report)] == [1123.45, None]
