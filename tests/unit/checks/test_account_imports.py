"""AC011: what accounts share, where streams have an origin in another account."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Seen, Severity
from symphony_doctor.model.identity import Share
from symphony_doctor.testing import SYMPHONY, USER, healthy

from .account_states import BOTH, sharing
from .judging import only, silent

FROM_SYMPHONY = tuple((SYMPHONY, kind) for kind in BOTH)


def test_ac011_absent() -> None:
    """The one account exports what the other imports."""
    assert silent("AC011", sharing(BOTH, FROM_SYMPHONY))


@pytest.mark.parametrize("exports", [(), ("service",), ("stream",)])
def test_ac011_fault_an_export_is_gone(exports: tuple[str, ...]) -> None:
    """A mirror needs both kinds: a service for requests, and a stream for the messages."""
    finding = only("AC011", sharing(exports, FROM_SYMPHONY))
    assert finding.subject.name == SYMPHONY
    assert finding.title.endswith("does not export what 1 account imports from it")


def test_ac011_fault_no_imports() -> None:
    """The account of the mirror imports nothing: only its own mirrors stand still."""
    finding = only("AC011", sharing(BOTH, ()))
    assert (finding.subject.name, finding.severity) == (USER, Severity.WARNING)


def test_ac011_near_miss_mirrors_that_need_no_import() -> None:
    """A mirror of a stream of the same account, or of one in another domain."""
    assert silent("AC011", healthy())
    assert silent("AC011", sharing((), (), "$JS.edge.API"))


def sharing_reports(*exports: Share, importers: int = 1, in_effect: bool = False) -> Cluster:
    """Return a cluster whose first accounts, other than Symphony's, import one of its services."""
    cluster = healthy()
    wanted = (Share("service", "reports", SYMPHONY),)
    keys = sorted(each.key for each in cluster.accounts if each.key != SYMPHONY)[:importers]
    shares = {SYMPHONY: exports} | dict.fromkeys(keys, wanted)
    nodes = []
    for node in cluster.nodes:
        assert isinstance(node.server, Seen)
        server = replace(node.server.value, imports=tuple((key, wanted) for key in keys if in_effect))
        nodes.append(replace(node, server=Seen(server, "VARZ")))
    accounts = (replace(it, token=replace(it.token, shares=shares.get(it.key))) for it in cluster.accounts)
    return replace(cluster, nodes=tuple(nodes), accounts=tuple(accounts))


def test_ac011_fault_one_export_of_several_importers_is_gone() -> None:
    """It is one finding, on the exporter."""
    finding = only("AC011", sharing_reports(Share("service", "other"), importers=2))
    assert (finding.subject.name, finding.severity) == (SYMPHONY, Severity.WARNING)
    assert "reports" in finding.detail


def test_ac011_near_miss_the_servers_have_the_import() -> None:
    """Their response counts more than the JWTs."""
    private = Share("service", "reports", is_private=True)
    assert only("AC011", sharing_reports(private)).decision
    assert silent("AC011", sharing_reports(private, in_effect=True))
