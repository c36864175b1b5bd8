"""AC009: accounts that are signed by a key which the operator does not list."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.api import Account, AccountFile, Cluster, Seen
from symphony_doctor.testing import OPERATOR, SYMPHONY, SYSTEM, USER, changed, healthy, rebuilt, token

from .judging import only, silent

RETIRED = "O" + "C" * 55


def signed(by: str, *accounts: str, nodes: tuple[str, ...] = ("node1", "node2", "node3")) -> Cluster:
    """Let a key have signed some accounts, as some nodes hold them."""
    cluster = healthy(3)
    for node in cluster.nodes:
        if node.name not in nodes:
            continue
        claims = tuple(
            replace(each, token=token("account", each.key, by)) if each.key in accounts else each
            for each in node.account_claims.get()
        )
        files = tuple(
            replace(each, token=token("account", each.account, by)) if each.account in accounts else each
            for each in node.account_files.get()
        )
        cluster = changed(
            cluster, node.name, account_claims=Seen(claims, "accounts"), account_files=Seen(files, "accounts")
        )
    return rebuilt(cluster, cluster.nodes)


def test_ac009_absent() -> None:
    """The operator itself signed all accounts."""
    assert silent("AC009", healthy(3))


def test_ac009_near_miss_a_signing_key() -> None:
    """The operator JWT lists the key."""
    cluster = signed(RETIRED, USER, SYMPHONY)
    for node in cluster.nodes:
        operator = node.operator.get()
        tokens = tuple(replace(each, signing_keys=(RETIRED,)) for each in operator.tokens)
        cluster = changed(cluster, node.name, operator=Seen(replace(operator, tokens=tokens), "VARZ"))
    assert silent("AC009", cluster)


def test_ac009_near_miss_one_node_holds_a_valid_jwt() -> None:
    """AC003 reports the node that holds the JWT of another operator."""
    cluster = signed(RETIRED, USER, nodes=("node2",))
    assert silent("AC009", cluster)
    assert only("AC003", cluster).nodes == ("node2",)


def test_ac009_near_miss_no_streams() -> None:
    """An account without streams, as of a discarded operator, is nothing that is missed."""
    assert silent("AC009", signed(RETIRED, SYSTEM))


def test_ac009_one_finding_for_all_accounts() -> None:
    """AC003 does not repeat it for each of them."""
    cluster = signed(RETIRED, USER, SYMPHONY)
    finding = only("AC009", cluster)
    assert "which signed 2 accounts" in finding.title
    assert finding.subject.name == RETIRED
    assert OPERATOR != RETIRED
    assert silent("AC003", cluster)


def listing_key(*nodes: str) -> Cluster:
    """Let a new signing key have signed an account, and only some nodes have the operator JWT that lists it."""
    cluster = signed(RETIRED, USER)
    for node in cluster.nodes:
        if node.name in nodes:
            operator = node.operator.get()
            tokens = tuple(replace(each, signing_keys=(RETIRED,)) for each in operator.tokens)
            cluster = changed(cluster, node.name, operator=Seen(replace(operator, tokens=tokens), "VARZ"))
    return cluster


def test_ac009_fault_one_node_has_a_former_operator_jwt() -> None:
    """A push does not help that node: its nats.config needs the JWT of the operator that the others have."""
    cluster = listing_key("node1", "node2")
    finding = only("AC009", cluster)
    assert finding.nodes == ("node3",)
    assert "node3 will refuse" in finding.detail
    assert "nats.config on node3:" in finding.remedies[0].title
    assert "operator to the value of node1" in finding.remedies[0].title
    assert silent("AC003", cluster)
    assert silent("AC009", listing_key("node1", "node2", "node3"))


def test_ac003_fault_accounts_of_another_cluster() -> None:
    """Two clusters share a resolver directory: one finding for all accounts of the other one."""
    cluster = healthy(3)
    strangers = ["A" + letter * 55 for letter in "XYZ"]
    for node in cluster.nodes:
        claims = (
            *node.account_claims.get(),
            *(Account(key, "", token("account", key, RETIRED), "accounts") for key in strangers),
        )
        files = (
            *node.account_files.get(),
            *(AccountFile(f"{key}.jwt", 900, token("account", key, RETIRED)) for key in strangers),
        )
        cluster = changed(
            cluster, node.name, account_claims=Seen(claims, "accounts"), account_files=Seen(files, "accounts")
        )
    finding = only("AC003", rebuilt(cluster, cluster.nodes))
    assert finding.title == "node1, node2 and node3 have 3 accounts of another operator"
    assert finding.remedies[0].title.startswith("Edit nats.config")
    assert finding.remedies[0].condition == "another cluster uses the same directory"
    assert len(finding.remedies[1].commands) == (2 + 3) * len(cluster.nodes)  # a checked directory, and three files
