"""Ages count from the time at which the evidence was read, also if the sample ended much later."""

from __future__ import annotations

from math import inf, nan
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.model.ages import read_at
from symphony_doctor.model.cluster import ONE_SAMPLE, Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.testing import changed, healthy, judge
from symphony_doctor.workflows.gather import cluster_of
from tests.support.recordings import FOLDER
from tests.support.tools import ROOT


def opened(path: Path) -> Cluster:
    return replace(cluster_of(read_bundle(path).snapshot), earlier=ONE_SAMPLE)


def read(cluster: Cluster, kind: str, at: float) -> Cluster:
    """Return a sample that has read one kind of evidence at a time, and has ended an hour later."""
    for node in cluster.nodes:
        if isinstance(seen := getattr(node, kind), Seen):
            cluster = changed(cluster, node.name, **{kind: replace(seen, read_at=at)})
    return replace(cluster, observed_at=at + 3600)


@pytest.mark.parametrize(
    ("code", "kind", "bundle"),
    [("JS002", "stream_directories", "missing-stream-directory"), ("JS003", "jetstream", "absent-replica")],
)
def test_what_was_new_when_it_was_read_is_not_a_fault(code: str, kind: str, bundle: str) -> None:
    cluster = opened(FOLDER / "lab" / bundle / "both.tar.gz")
    created = min(each.state.created_at for each in cluster.streams if each.state)
    late, early = (judge(code, read(cluster, kind, at)).findings for at in (cluster.observed_at, created))
    assert late
    assert set(late).isdisjoint(early)


def test_a_log_is_not_silent_after_it_was_read() -> None:
    cluster = opened(min(FOLDER.glob("checks/*/SV013-found.tar.gz")))
    assert judge("SV013", read(cluster, "log", cluster.observed_at)).findings


@pytest.mark.parametrize(
    "kind",
    ["greeting", "server", "routes", "jetstream", "meta_group", "health", "lost_clients", "log", "stream_directories"],
)
def test_a_bundle_keeps_the_times(kind: str) -> None:
    cluster = opened(ROOT / "fixtures/bundles/schema-6.tar.gz")
    assert [read_at(cluster, getattr(node, kind)) < cluster.observed_at for node in cluster.nodes] == [True] * 3


@pytest.mark.parametrize("at", [None, -1.0, 1e300, inf, nan])
def test_without_a_plausible_time_that_of_the_sample_counts(at: float | None) -> None:
    assert read_at(healthy(), Seen(1, "JSZ", read_at=at)) == healthy().observed_at


def test_the_time_does_not_make_evidence_differ() -> None:
    assert len({Seen(1, "JSZ", read_at=1.0), Seen(1, "JSZ", read_at=2.0)}) == 1
    assert [Seen(1, "JSZ") != Seen(value, "JSZ", read_at=1.0) for value in (1, 2)] == [False, True]
