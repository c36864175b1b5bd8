"""AC008: accounts on disk, in the resolvers and in the servers."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Seen
from symphony_doctor.testing import NOW, OPERATOR, SYMPHONY, USER, changed, healthy, judge, token

from .judging import causes, jetstream_of, only, silent, with_streams


def forgotten(account: str, *nodes: str) -> Cluster:
    """Take an account from the resolvers of some nodes, of all by default."""
    cluster = healthy(3)
    for node in cluster.nodes:
        if not nodes or node.name in nodes:
            cluster = changed(
                cluster,
                node.name,
                accounts=Seen(node.accounts.get() - {account}, "accounts"),
                resolver_accounts=Seen(node.resolver_accounts.get() - {account}, "CLAIMS.LIST"),
                preload=Seen((), "nats.config"),
            )
    return cluster


def not_loaded(account: str) -> Cluster:
    """Let no server list an account and its streams."""
    cluster = with_streams(healthy(3), lambda _, stream: None if stream.account == account else stream)
    for node in cluster.nodes:
        reported = jetstream_of(cluster, node.name)
        listed = tuple(each for each in reported.accounts if each != account)
        cluster = changed(cluster, node.name, jetstream=Seen(replace(reported, accounts=listed), "JSZ"))
    return cluster


def test_ac008_absent() -> None:
    """The same accounts in all three places."""
    assert silent("AC008", healthy(3))


def test_ac008_near_miss_one_resolver_has_it() -> None:
    """AC001 reports an account that is missing on some nodes."""
    assert silent("AC008", forgotten(USER, "node1", "node2"))


def test_ac008_near_miss_directories_that_are_copies() -> None:
    """The account is newer than the copies of the directories: the resolvers have it."""
    cluster = forgotten(USER)
    for node in healthy(3).nodes:
        cluster = changed(cluster, node.name, resolver_accounts=node.resolver_accounts)
    assert silent("AC008", cluster)


def test_ac008_near_miss_streams_that_were_deleted() -> None:
    """The servers have loaded the account, and the directories are older copies."""
    cluster = with_streams(healthy(3), lambda _, stream: None if stream.account == USER else stream)
    assert silent("AC008", cluster)


def test_ac008_near_miss_one_server_serves_it() -> None:
    """Other checks report replicas that are missing on some nodes."""
    cluster = with_streams(
        healthy(3), lambda node, stream: None if (stream.account, node) == (USER, "node2") else stream
    )
    assert silent("AC008", cluster)


def test_ac008_near_miss_the_jwt_is_refused() -> None:
    """Other checks report an account that the servers refuse, whatever they are restarted for."""
    cluster = not_loaded(USER)
    other = token("account", USER, "O" + "C" * 55)
    accounts = tuple(replace(each, token=other) if each.key == USER else each for each in cluster.accounts)
    assert silent("AC008", replace(cluster, accounts=accounts))


def test_ac008_no_resolver_has_the_jwt() -> None:
    finding = only("AC008", forgotten(USER))
    assert finding.title.startswith("No resolver has the JWT of account")
    assert ("may refuse" in finding.detail, finding.claims) == (True, ())
    assert finding.subject.name == USER


def test_ac008_tells_that_the_jwt_has_expired() -> None:
    cluster = forgotten(USER)
    expired = token("account", USER, OPERATOR, expires_at=int(NOW) - 7200)
    reported = replace(jetstream_of(cluster, "node1"), unresolved=(expired,))
    finding = only("AC008", changed(cluster, "node1", jetstream=Seen(reported, "JSZ")))
    assert finding.title.endswith("(alice) expired 2 hours ago")
    assert "Reissue" in finding.remedies[0].title
    assert [(claim.kind, claim.accounts) for claim in finding.claims] == [("login-fails", (USER,))]


def test_ac008_a_restored_account_needs_a_restart() -> None:
    finding = only("AC008", not_loaded(USER))
    assert "No server has loaded" in finding.title
    assert "account alice" in finding.title
    assert finding.remedies[0].title.startswith("Restart Symphony on node1, node2 and node3")


@pytest.mark.parametrize("code", ["JS005"])
def test_symphony_s_own_account_explains_missing_buckets(code: str) -> None:
    cluster = not_loaded(SYMPHONY)
    assert judge(code, cluster).findings
    assert set(causes(cluster, code, "AC008").values()) == {"AC008"}
