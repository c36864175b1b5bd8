"""SV015: which shares of refused API requests are a finding."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import ONE_SAMPLE, Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Severity, Subject
from symphony_doctor.model.jetstream import ApiRequests, StreamState
from symphony_doctor.testing import NOW, USER, changed, healthy

from .judging import jetstream_of, only, silent, skipped, with_streams


def counted(errors: int, total: int, *, is_direct: bool = True) -> Cluster:
    """Return a cluster in which node1 has these counters of an account, and node2 older ones."""

    def configured(_: str, state: StreamState) -> StreamState:
        settings = {**dict(state.config.settings), "allow_direct": str(is_direct).lower()}
        return replace(state, config=replace(state.config, settings=tuple(sorted(settings.items()))))

    cluster = replace(with_streams(healthy(), configured), earlier=ONE_SAMPLE)
    for node, behind in (("node1", 0), ("node2", 5)):
        requests = ApiRequests(total - behind, errors - behind, account=USER)
        jetstream = replace(jetstream_of(cluster, node), account_api=(requests,))
        cluster = changed(cluster, node, jetstream=Seen(jetstream, "JSZ"))
    return cluster


def after(before: Cluster, now: Cluster) -> Cluster:
    return replace(now, earlier=Seen(replace(before, observed_at=NOW - 2), "earlier"))


def test_sv015_absent() -> None:
    """No account has refused requests."""
    assert silent("SV015", healthy())


def test_the_finding_has_the_account_and_the_counts() -> None:
    finding = only("SV015", after(counted(900, 1000), counted(940, 1041)))
    assert (finding.subject, finding.severity) == (Subject("account", USER), None)
    assert " 90 % " in finding.title
    assert [each.actual for each in finding.evidence] == [
        "940 of 1,041 refused since the servers started",
        "40 of 41 refused in the last 2 s",
    ]


@pytest.mark.parametrize(("errors", "total"), [(99, 99), (5000, 10_000)], ids=["few", "look up, then create"])
def test_sv015_near_miss_needs_no_second_sample(errors: int, total: int) -> None:
    """Few errors, or clients that look for a consumer before they create it."""
    assert silent("SV015", counted(errors, total))


@pytest.mark.parametrize(
    ("errors", "total"), [(900, 1000), (910, 1100), (800, 850)], ids=["over", "mostly answered", "after a restart"]
)
def test_sv015_near_miss_errors_of_the_past(errors: int, total: int) -> None:
    """The counters are high, but the servers no longer refuse most requests."""
    assert silent("SV015", after(counted(900, 1000), counted(errors, total)))


def test_sv015_near_miss_missing_keys_are_information() -> None:
    """Reads of missing keys count as errors in a bucket without direct reads."""
    finding = only("SV015", after(counted(900, 1000), counted(940, 1040, is_direct=False)))
    assert finding.severity is Severity.INFO
    assert "missing keys" in finding.detail


def test_unknown_counters_are_not_zero() -> None:
    jetstream = replace(jetstream_of(healthy(), "node1"), api=None)
    assert "API counters" in skipped("SV015", changed(healthy(), "node1", jetstream=Seen(jetstream, "JSZ")))
