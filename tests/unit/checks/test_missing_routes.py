"""RT002: a finding describes the configuration, and calls only unconnected nodes split."""

from __future__ import annotations

import re
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.api import Cluster, Finding, Seen, Severity
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.output.reports.text.screen import to_screen
from symphony_doctor.testing import changed, healthy, installed_checks

from .judging import found
from .trees import Tree

ONE_ROUTE_EACH = {"node1": "node1", "node2": "node1", "node3": "node3"}


def split(*, is_connected: bool = False) -> Cluster:
    """Return a cluster in which only node2 lists another node, node1."""
    cluster = healthy()
    for node in cluster.nodes:
        routes = [route for route in node.configured_routes.get() if route.targets == (ONE_ROUTE_EACH[node.name],)]
        cluster = changed(cluster, node.name, configured_routes=Seen(tuple(routes), "nats.config"))
        if not is_connected:
            connections = [route for route in node.routes.get() if "node3" not in {node.name, route.remote_name}]
            cluster = changed(cluster, node.name, routes=Seen(tuple(connections), "ROUTEZ"))
    return cluster


def by_route(cluster: Cluster) -> dict[str, Finding]:
    return {finding.subject.name: finding for finding in found("RT002", cluster)}


def test_a_pair_with_a_route_in_one_direction_is_not_part_of_the_split() -> None:
    findings = by_route(split())
    joined = findings.pop("node1 -> node2")
    assert joined.title == "The configuration of node1 lists no route to node2"
    assert "node2 lists a route to node1" in joined.detail
    assert joined.severity is None
    assert len(findings) == 4
    assert all("the cluster is split" in finding.detail for finding in findings.values())


def test_nodes_that_are_still_connected_are_not_split() -> None:
    finding = by_route(split(is_connected=True))["node3 -> node1"]
    assert "are connected now" in finding.detail
    assert finding.severity is Severity.ERROR


def test_the_address_of_a_node_that_nobody_lists_is_its_listen_address(tmp_path: Path) -> None:
    """Only if the other routes use listen addresses too: a certificate can demand a name."""
    tree = Tree(tmp_path, one_host=True)
    addresses = {}
    for name in tree.names:
        config = tmp_path / name / "nats.config"
        text = re.sub(r"(cluster\b[^}]*?listen\W+)0\.0\.0\.0", r"\g<1>127.0.0.1", config.read_text(), count=1)
        config.write_text(text)
        addresses[name] = re.findall(r"cluster\b[^}]*?listen\W+([\d.:]+)", text)[0]
    for name, target in ONE_ROUTE_EACH.items():
        tree.routes(name, f"nats-route://{addresses[target]}")
    assert addresses["node2"] in by_route(tree.cluster())["node1 -> node2"].remedies[0].title
    tree.routes("node2", "nats-route://" + addresses["node1"].replace("127.0.0.1", "localhost"))
    assert "add a route to node2" in by_route(tree.cluster())["node1 -> node2"].remedies[0].title


def test_the_next_step_is_the_repair_even_if_a_manual_edit_stands_before_it() -> None:
    report = diagnose([check for check in installed_checks() if check.code == "RT002"], split())
    findings = list(report.findings)
    offer = replace(findings[2].finding.remedies[0], fix_arguments=("symphony-doctor", "fix"))
    findings[2] = findings[2].with_remedies((offer,))
    screen = to_screen(replace(report, findings=tuple(findings)))
    assert screen.endswith("To repair RT002: symphony-doctor fix\n")
    assert "Next:" not in screen
