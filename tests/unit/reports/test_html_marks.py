"""The drawing marks the nodes and routes that root causes name, and no others."""

from __future__ import annotations

from typing import Any

import pytest

from symphony_doctor.model.finding import EvidenceEntry, Severity, Subject
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.testing import healthy

from . import builder, page

HEALTHY = page.of(healthy()).overview


def page_with(*findings: ReportedFinding) -> Any:
    return page.read(page.with_overview(builder.report(*findings), HEALTHY))


def test_a_witness_is_not_marked() -> None:
    comparison = EvidenceEntry("node1", "nats.config", "a", "a")
    root = builder.found("XX001", "x", "node3 differs from node1", nodes=("node3",), evidence=(comparison,))
    log = Subject("route", "TLS in the log")
    complaint = builder.found("XX002", "y", "Y", nodes=("node1", "node2"), subject=log, cause=root)
    read = page_with(root, complaint)

    assert page.node_marks(read) == {"node3": "!"}
    assert page.route_marks(read) == {}
    assert page.texts(read, "//figcaption")[0].startswith("Problem on node3. ")


def test_a_note_marks_nothing_but_a_fault_that_it_explains_does() -> None:
    note = builder.found("XX001", "x", "X", severity=Severity.INFO, subject=Subject("route", "node1 <-> node3"))
    fault = builder.found("XX002", "y", "Y", nodes=("node2",), cause=note)

    assert page_with(note).xpath("//@data-cause") == []
    assert page.node_marks(page_with(note, fault)) == {"node2": "!"}
    assert page.route_marks(page_with(note, fault)) == {}


def test_a_node_shows_its_worst_cause_and_links_to_all() -> None:
    warning = builder.found("XX001", "x", "X", severity=Severity.WARNING, nodes=("node2", "node3"))
    error = builder.found("XX002", "y", "Y", nodes=("node3",))
    read = page_with(warning, error)

    assert page.node_marks(read) == {"node2": "▲", "node3": "!"}
    assert page.texts(read, "//text[@class='caption']") == ["XX001", "XX002 +1"]
    assert page.texts(read, "//ul[@class='nodes']/li[3]/a") == ["error XX002", "warning XX001"]


@pytest.mark.parametrize(
    ("subject", "routes"),
    [
        (Subject("route", "node1 <-> node3"), ["node1 and node3"]),
        (Subject("route", "node3 -> node1"), ["node1 and node3"]),
        (Subject("route", "node1 node3"), ["node1 and node3"]),
        (Subject("route", "node3"), ["node1 and node3", "node2 and node3"]),
        (Subject("route", "node1 <-> node30"), []),
        (Subject("stream", "node1 <-> node3"), []),
        (Subject("node", "node3"), []),
    ],
)
def test_an_open_route_is_marked_if_it_is_the_subject(subject: Subject, routes: list[str]) -> None:
    read = page_with(builder.found("XX001", "x", "X", subject=subject, nodes=("node1", "node3")))

    assert page.route_marks(read) == dict.fromkeys(routes, "!")
    assert page.texts(read, "//ul[@class='faults']//a") == ["error XX001"] * len(routes)
