"""The page of a report, read as a browser would."""

from __future__ import annotations

from typing import Any

from lxml import html
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.overview import (
    CopyState,
    Moment,
    MomentKind,
    NodeState,
    NodeView,
    Overview,
    PlacedReplica,
    Placement,
    RouteState,
    RouteView,
)
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports.html.page import to_html
from symphony_doctor.testing import installed_checks

from .builder import ACCOUNT, AT


def read(report: Report) -> Any:
    return html.fromstring(to_html(report))


def of(cluster: Cluster) -> Report:
    return diagnose(installed_checks(), cluster)


def words(element: Any) -> str:
    return " ".join(element.text_content().split())


def texts(root: Any, path: str) -> list[str]:
    return [words(element) for element in root.xpath(path)]


def has(name: str) -> str:
    """Return the part of an XPath that asks for a class."""
    return f"contains(concat(' ', normalize-space(@class), ' '), ' {name} ')"


def node_marks(root: Any) -> dict[str, str]:
    """Return the symbol of each node in the drawing that a root cause names."""
    nodes = root.xpath(f"//g[{has('node')}][@data-cause]")
    return {node.findtext("text[@class='name']"): node.findtext("text[@class='mark']") for node in nodes}


def route_marks(root: Any) -> dict[str, str]:
    """Return the symbol of each route in the drawing that a root cause names, by "node1 and node2"."""
    routes = root.xpath(f"//g[{has('route')}][@data-cause]")
    return {route.findtext("title").partition(":")[0]: route.findtext("text") for route in routes}


def overview(*streams: Placement, names: tuple[str, ...] = ("node1", "node2", "node3")) -> Overview:
    """Return three nodes, of which the first and the second have no route to each other."""
    one, other, third = names
    return Overview(
        nodes=(
            NodeView(one, NodeState.UP, "its server responds", "2.15.1", is_leader=True),
            NodeView(other, NodeState.UP, "its server responds", "2.15.1"),
            NodeView(third, NodeState.DOWN, "refuses connections", heard_at=AT - 300, where="node3:4222"),
        ),
        routes=(
            RouteView(one, other, RouteState.BROKEN, "both are up, but have no route to each other"),
            RouteView(one, third, RouteState.DOWN, f"{third} is down"),
            RouteView(other, third, RouteState.DOWN, f"{third} is down"),
        ),
        streams=streams or (placement("KV_jobs"),),
        moments=(
            Moment(AT - 7200, AT - 7200, one, MomentKind.STARTED, "/srv/node1/nats.log"),
            Moment(AT - 600, AT - 60, one, MomentKind.QUORUM, "/srv/node1/nats.log:7", "waiting for quorum", 12),
        ),
    )


def placement(name: str) -> Placement:
    copies = (
        PlacedReplica(CopyState.LEADER),
        PlacedReplica(CopyState.LAGGING, 12_345),
        PlacedReplica(CopyState.ABSENT),
    )
    return Placement(name, ACCOUNT, "alice", "file", 3, has_leader=True, copies=copies)


def with_overview(report: Report, seen: Overview | None = None) -> Report:
    return replace(report, overview=seen or overview())
