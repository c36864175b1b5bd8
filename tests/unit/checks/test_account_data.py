"""Data of no account, and servers that were reloaded, on snapshots."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Health,
    Kind,
    Missing,
    Risk,
    Seen,
    Severity,
    Store,
    Subject,
)
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import NOW, OPERATOR, SYMPHONY, SYSTEM, USER, changed, healthy, judge, token, without

from .judging import causes

GONE = "A" + "Z" * 55


def with_store(cluster: Cluster, name: str, *accounts: str) -> Cluster:
    return changed(cluster, name, store=Seen(Store(f"/{name}/storage/jetstream", accounts, None), f"/{name}"))


def test_ac005_absent() -> None:
    """Every account with a directory is known, the system account's own included."""
    assert judge("AC005", healthy()).result.status is CheckStatus.PASSED


def test_ac005_near_miss_known_to_another_node() -> None:
    """An account whose JWT one node lacks is known to the others: its data there is no orphan."""
    cluster = changed(healthy(), "node2", accounts=Seen(frozenset({SYSTEM}), "accounts"))
    assert judge("AC005", cluster).findings == ()


@pytest.mark.parametrize("name", [".snap-staging", "$G", "lost+found", "accounts"])
def test_ac005_near_miss_no_account(name: str) -> None:
    """What is not named as an account is none."""
    assert judge("AC005", with_store(healthy(), "node1", SYSTEM, name)).findings == ()


def test_ac005_near_miss_a_node_was_not_asked() -> None:
    """An account that the node which was not looked at may know is not called unknown."""
    cluster = without(with_store(healthy(), "node1", GONE), Kind.ACCOUNTS, ["node3"])
    assert judge("AC005", cluster).result.status is CheckStatus.SKIPPED


def test_ac005_one_finding_for_an_account_on_several_nodes() -> None:
    cluster = with_store(with_store(healthy(), "node1", SYMPHONY, GONE), "node3", USER, GONE)
    (finding,) = judge("AC005", cluster).findings
    assert (finding.subject, finding.nodes) == (Subject("account", GONE), ("node1", "node3"))
    assert finding.evidence[1] == EvidenceEntry("node3", "/node3", "directories of known accounts", f"{GONE}/")


def test_ac005_looks_first_and_deletes_through_the_servers() -> None:
    """The account may have expired: its data is needed then. Deleted directories come back as errors."""
    cluster = with_store(with_store(healthy(), "node1", GONE), "node3", GONE)
    inspection, purge = judge("AC005", cluster).findings[0].remedies
    assert [command for command in inspection.lines if "streams" in command] == [
        f"ls -l /node1/storage/jetstream/{GONE}/streams",
        f"ls -l /node3/storage/jetstream/{GONE}/streams",
    ]
    assert (inspection.risk, purge.risk) == (Risk.DISRUPTIVE, Risk.DESTRUCTIVE)
    assert not [command for command in inspection.lines if "rm " in command]
    assert purge.lines == (f"nats req '$JS.API.ACCOUNT.PURGE.{GONE}' ''",)


def test_sv004_is_explained_by_ac005() -> None:
    """A server with streams of a deleted account reports that it is not healthy from its next start on."""
    sick = Health(ok=False, problems=(f'JetStream can not lookup account "{GONE}": account jwt not found',))
    cluster = changed(with_store(healthy(), "node1", GONE), "node1", health=Seen(sick, "HEALTHZ"))
    assert causes(cluster, "SV004", "AC005") == {"node1": "AC005"}
    assert judge("AC005", cluster).findings[0].severity is Severity.ERROR


def reloaded(cluster: Cluster, name: str, seconds: float) -> Cluster:
    node = cluster.node(name)
    assert node is not None
    server = replace(node.server.get(), started_at=NOW - 7200, config_loaded_at=NOW - 7200 + seconds)
    return changed(cluster, name, server=Seen(server, "VARZ"))


def test_ac006_absent() -> None:
    """Every server has the configuration that it started with."""
    assert judge("AC006", healthy()).result.status is CheckStatus.PASSED


def test_ac006_near_miss_a_moment_apart() -> None:
    """The two times may differ by less than any reload takes."""
    assert judge("AC006", reloaded(healthy(), "node2", 0.05)).findings == ()


@pytest.mark.parametrize("seconds", [1.0, 3600.0])
def test_ac006_reloaded(seconds: float) -> None:
    (finding,) = judge("AC006", reloaded(healthy(), "node2", seconds)).findings
    assert (finding.subject, finding.nodes) == (Subject("node", "node2"), ("node2",))
    assert finding.remedies[0].title.startswith("Restart Symphony on node2")


def test_a_node_that_is_down_is_no_reload() -> None:
    down = Missing(EvidenceState.UNREACHABLE, "its server is down")
    assert judge("AC006", changed(healthy(), "node2", server=down)).result.status is CheckStatus.SKIPPED


def test_ac005_pushes_the_jwt_that_a_resolver_has_kept() -> None:
    """A deleted account is named, and its JWT need not be issued again."""
    cluster = with_store(healthy(), "node1", SYSTEM, GONE)
    kept = (token("account", GONE, OPERATOR, name="carol"),)
    store = Store("/node2/storage/jetstream", (SYSTEM,), None, deleted_accounts=kept)
    (finding,) = judge("AC005", changed(cluster, "node2", store=Seen(store, "/node2"))).findings
    assert finding.title.startswith("node1 has orphaned data of deleted account")
    assert finding.title.endswith("(carol)")
    assert "has kept" in finding.remedies[0].title
    assert any(f"accounts/{GONE}.jwt.deleted" in line for line in finding.remedies[0].lines)
