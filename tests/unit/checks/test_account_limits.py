"""AC007: what accounts use against their JWTs."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Severity, Tier
from symphony_doctor.testing import USER, healthy

from .account_states import connected
from .judging import only, silent, skipped


def allowed(cluster: Cluster, **limits: object) -> Cluster:
    """Change the limits in the JWT of the user's account."""
    accounts = tuple(
        replace(each, token=replace(each.token, **limits)) if each.key == USER else each for each in cluster.accounts
    )
    return replace(cluster, accounts=accounts)


def test_ac007_absent() -> None:
    """Without limits any number is allowed."""
    assert silent("AC007", connected(node1=500, node2=500, node3=500))


def test_ac007_near_miss_room_left() -> None:
    """There is room for more clients and streams."""
    cluster = connected(node1=5, node2=3, node3=0)
    assert silent("AC007", allowed(cluster, max_connections=10, tiers=(Tier(0, -1, -1, 3, 0),)))


@pytest.mark.parametrize(
    ("limit", "severity", "title"),
    [(8, None, "has 8 of 8 allowed client connections"), (9, None, ""), (4, None, "has 8 of 4 allowed client")],
)
def test_ac007_counts_the_clients_of_all_servers(limit: int, severity: Severity | None, title: str) -> None:
    cluster = allowed(connected(node1=5, node2=3, node3=0), max_connections=limit)
    if not title:
        assert silent("AC007", cluster)
        return
    finding = only("AC007", cluster)
    assert title in finding.title
    assert (finding.nodes, finding.severity) == (("node1", "node2"), severity)


def test_ac007_an_account_without_connections_is_information() -> None:
    """Somebody has locked the account, or forgot to raise the limit."""
    finding = only("AC007", allowed(healthy(), max_connections=0))
    assert "has 0 of 0 allowed client connections" in finding.title
    assert finding.severity is Severity.INFO


def test_ac007_is_a_warning_before_the_limit() -> None:
    finding = only("AC007", allowed(connected(node1=95, node2=0, node3=0), max_connections=100))
    assert finding.severity is Severity.WARNING


def test_ac007_is_not_decided_where_a_server_does_not_tell() -> None:
    cluster = allowed(connected(node1=1, node2=None, node3=0), max_connections=10)
    assert "STATZ" in skipped("AC007", cluster)


@pytest.mark.parametrize(("tier", "what"), [(0, "streams"), (3, "streams with 3 replicas")])
def test_ac007_counts_streams_by_tier(tier: int, what: str) -> None:
    """The user has one bucket of 3 replicas, and a mirror of one."""
    limit = 1 if tier else 2
    finding = only("AC007", allowed(healthy(3), tiers=(Tier(tier, -1, -1, limit, 0),)))
    assert finding.title.endswith(f"has {limit} of {limit} allowed {what}")


def consuming(**consumers: int) -> Cluster:
    """Let streams of the user have so many consumers."""
    cluster = healthy(3)
    streams = tuple(
        replace(each, state=replace(each.state, consumers=consumers[each.name]))
        if each.account == USER and each.name in consumers and each.state is not None
        else each
        for each in cluster.streams
    )
    return replace(cluster, streams=streams)


def test_ac007_counts_the_consumers_of_each_stream() -> None:
    """The limit of a tier holds for one stream, not for all together: two with three of four are no fault."""
    first, second, *_ = [each.name for each in healthy(3).streams if each.account == USER]
    tiers = (Tier(0, -1, -1, -1, 4),)
    assert silent("AC007", allowed(consuming(**{first: 3, second: 3}), tiers=tiers))
    finding = only("AC007", allowed(consuming(**{first: 4, second: 3}), tiers=tiers))
    assert finding.title.endswith(f"has 4 of 4 allowed consumers on stream {first}")
    assert finding.severity is None


def test_ac007_counts_consumers_by_tier() -> None:
    """The bucket has 3 replicas: a limit for streams with one replica does not concern it."""
    bucket = next(each for each in healthy(3).streams if each.account == USER and each.config.num_replicas == 3)
    cluster = consuming(**{bucket.name: 4})
    assert silent("AC007", allowed(cluster, tiers=(Tier(1, -1, -1, -1, 4),)))
    assert "consumers" in only("AC007", allowed(cluster, tiers=(Tier(3, -1, -1, -1, 4),))).title
