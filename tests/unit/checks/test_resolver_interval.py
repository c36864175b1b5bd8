"""CF005: how often the resolvers compare what they hold, on snapshots."""

from __future__ import annotations

import pytest

from symphony_doctor.api import Cluster, Subject
from symphony_doctor.model.configuration import ResolverBlock
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import healthy, judge, replace

from .configurations import config_of, with_config
from .judging import only, silent


def with_interval(cluster: Cluster, name: str, interval: float | None) -> Cluster:
    block = config_of(cluster, name).resolver
    assert block is not None
    return with_config(cluster, name, resolver=replace(block, interval=interval))


def test_cf005_absent() -> None:
    """The interval is 2 minutes on all nodes."""
    assert judge("CF005", healthy()).result.status is CheckStatus.PASSED


def test_cf005_near_miss_default_on_all_nodes() -> None:
    """An interval that no node sets is the server's default of 1 minute, the same on all."""
    cluster = healthy()
    for name in ("node1", "node2", "node3"):
        cluster = with_interval(cluster, name, None)
    assert judge("CF005", cluster).result.status is CheckStatus.PASSED


def test_cf005_default_on_one_node_differs() -> None:
    (finding,) = judge("CF005", with_interval(healthy(), "node1", None)).findings
    assert (finding.nodes, finding.evidence[0].actual) == (("node1",), "1m")


@pytest.mark.parametrize(
    ("intervals", "nodes", "title", "value"),
    [
        ((121.0, 120.0, 120.0), ("node1",), "on node1 is above 2m", "2m"),
        ((600.0, 600.0, 600.0), ("node1", "node2", "node3"), "on node1, node2 and node3 is above 2m", "2m"),
        ((60.0, 90.0, 90.0), ("node1",), "on node1 differs from the other nodes", "90s"),
        ((600.0, 60.0, 90.0), ("node1", "node2", "node3"), "on node1 is above 2m", "2m"),
    ],
    ids=["one too long", "all too long", "one differs", "three"],
)
def test_cf005_sets_what_the_others_have(
    intervals: tuple[float, ...], nodes: tuple[str, ...], title: str, value: str
) -> None:
    """The interval of the nodes that are right, or two minutes where there are none."""
    cluster = healthy()
    for number, interval in enumerate(intervals, 1):
        cluster = with_interval(cluster, f"node{number}", interval)
    finding = only("CF005", cluster)
    assert (finding.subject, finding.nodes) == (Subject("setting", "nats.config/resolver.interval"), nodes)
    assert finding.title == f"The resolver interval {title}"
    assert dict(finding.remedies[0].parameters) == {
        "file": "nats.config", "key": "resolver.interval", "nodes": ",".join(nodes), "operation": "set", "value": value,
    }  # fmt: skip


@pytest.mark.parametrize("resolver", [None, ResolverBlock("memory", None, 600.0, "n:1:1")], ids=["none", "memory"])
def test_cf005_near_miss_no_full_resolver(resolver: ResolverBlock | None) -> None:
    """One that exchanges nothing has no interval: that is CF004's."""
    assert silent("CF005", with_config(healthy(), "node2", resolver=resolver))
