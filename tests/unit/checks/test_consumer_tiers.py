"""AC007: the tiers whose limits refuse a new consumer, by the version of the servers."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.api import Cluster, Consumer, Seen, Severity, Tier
from symphony_doctor.testing import NOW, USER, changed, healthy

from .judging import jetstream_of, only, silent
from .stream_states import BUCKET, with_state


def tiered(version: str, *replicas: int) -> Cluster:
    """Return a bucket with consumers of so many replicas, in an account that allows 2 in R1 and 3 in R3."""
    cluster = with_state(healthy(), BUCKET, lambda state: replace(state, consumers=len(replicas)))
    idle = Consumer(USER, BUCKET, "", "node1", 0, 0, 0, 0, has_client=True, is_paused=False, active_at=NOW)
    consumers = tuple(
        replace(idle, name=f"reader{number}", followers=("node2", "node3")[: count - 1])
        for number, count in enumerate(replicas)
    )
    jetstream = replace(jetstream_of(cluster, "node1"), consumers=consumers)
    cluster = changed(cluster, "node1", jetstream=Seen(jetstream, "JSZ"))
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, version=Seen(version, "VARZ"))
    tiers = (Tier(1, -1, -1, -1, 2), Tier(3, -1, -1, -1, 3))
    accounts = [replace(account, token=replace(account.token, tiers=tiers)) for account in cluster.accounts]
    return replace(cluster, accounts=tuple(accounts))


def test_an_older_server_counts_all_consumers_against_each_tier() -> None:
    finding = only("AC007", tiered("2.14.5", 3, 3, 3))
    assert finding.title.endswith(f"has 3 of 3 allowed consumers on stream {BUCKET} in tier R3")
    assert "Tier R1" in finding.detail
    assert "allows 2 and counts 3" in finding.detail
    assert "Before 2.14.6" in finding.detail
    assert "consumers in tiers R1 and R3" in finding.remedies[0].title


def test_a_full_tier_other_than_that_of_the_stream_is_a_warning() -> None:
    finding = only("AC007", tiered("2.12.8", 3, 3))
    assert finding.title.endswith(f"has 2 of 2 allowed consumers on stream {BUCKET} in tier R1")
    assert finding.severity is Severity.WARNING


def test_a_newer_server_counts_each_tier_by_itself() -> None:
    assert silent("AC007", tiered("2.14.6", 3, 3, 1))
    assert "consumers in tier R3" in only("AC007", tiered("2.14.6", 3, 3, 3)).remedies[0].title
    assert only("AC007", tiered("2.14.6", 3, 1, 1)).remedies[0].title.endswith("consumers in tier R1")
