"""The HTML report of recorded clusters begins with the root cause, and draws where it is."""

from __future__ import annotations

from typing import Any

import pytest
from lxml import html

from tests.support.program import call
from tests.support.recordings import FULLEST, Recording, recording, recordings
from tests.unit.reports.page import node_marks, route_marks, texts

ONLY_A_NOTE = recording("lab/resolver-interval")
FAULTS = [recorded for recorded in (*recordings("hosts"), *recordings("lab")) if recorded != ONLY_A_NOTE]
# a cluster of four has a warning about its even number of nodes
HEALTHY = [recorded for recorded in recordings("healthy") if "4" not in recorded.folder.name.split("-")]


def best_view(recorded: Recording) -> str:
    views = list(recorded.record["bundles"])
    return next((view for view in FULLEST.values() if view in views), views[0])


def page_of(recorded: Recording) -> Any:
    bundle = recorded.bundle(best_view(recorded))
    return html.fromstring(call("run", "--bundle", bundle, "--format", "html").stdout)


@pytest.mark.parametrize(
    ("name", "headline", "nodes", "routes"),
    [
        ("hosts/wizard-per-node", "setup wizard", {"node2": "!", "node3": "!"}, {}),
        ("hosts/route-partition", "no route", {"node1": "!", "node2": "!"}, {"node1 and node2": "✖"}),
        ("hosts/missing-route", "no route to node3", {"node2": "▲"}, {"node2 and node3": "▲"}),
        ("hosts/unknown-route", "not a node", {"node2": "▲"}, {}),
        ("hosts/certificate-host", "not valid for", {"node2": "!"}, {"node1 and node2": "!", "node2 and node3": "!"}),
        ("hosts/cluster-name", "cluster name", {"node2": "!"}, {"node1 and node2": "✖", "node2 and node3": "✖"}),
        ("hosts/missing-jwt", "JWT of account alice", {"node2": "!"}, {}),
        ("hosts/missing-stream-directory", "files of stream", {"node2": "!"}, {}),
        ("hosts/dead-node", "node2 is down", {"node2": "✖"}, {}),
        ("checks/rt012_fault_a_backlog", "backlog", {"node1": "▲", "node2": "▲"}, {"node1 and node2": "▲"}),
    ],
)
def test_the_page_shows_the_fault(name: str, headline: str, nodes: dict[str, str], routes: dict[str, str]) -> None:
    page = page_of(recording(name))

    assert headline in texts(page, "//h1")[0]
    assert node_marks(page) == nodes
    assert route_marks(page) == routes


def test_the_node_with_the_only_replica_is_marked() -> None:
    recorded = recording("hosts/r1-bucket")
    page = page_of(recorded)

    assert "has 1 replica" in texts(page, "//h1")[0]
    assert node_marks(page) == dict.fromkeys(recorded.made.nodes, "!")


@pytest.mark.quick_cases(4)
@pytest.mark.parametrize("recorded", FAULTS, ids=str)
def test_every_fault_is_the_headline_and_marks_only_its_nodes(recorded: Recording) -> None:
    root_cause = recorded.diagnose(best_view(recorded)).report["findings"][0]
    page = page_of(recorded)
    drawn = set(texts(page, "//text[@class='name']"))
    marked = set(node_marks(page))

    assert root_cause["title"] in texts(page, "//h1")[0]
    assert marked >= drawn.intersection(root_cause["nodes"])
    assert marked <= set(recorded.made.nodes)


@pytest.mark.quick_cases(2)
@pytest.mark.parametrize("recorded", [ONLY_A_NOTE, *HEALTHY], ids=str)
def test_a_healthy_cluster_has_no_mark(recorded: Recording) -> None:
    assert page_of(recorded).xpath("//@data-cause") == []
