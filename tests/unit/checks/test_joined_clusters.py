"""RT009: servers of another cluster, which routes lead to and which are no nodes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.jetstream import StreamListing
from symphony_doctor.model.server import Greeting, Route, RouteGreeting
from symphony_doctor.sources.observation import Observation, RouteProbe, ServerAnswers
from symphony_doctor.testing import healthy
from tests.unit.assemble.small_clusters import answers, cluster, files, greets, probe

from .judging import only, silent, skipped

FOREIGN = "other:6222"


def refusal(name: str, reason: Reason = Reason.CREDENTIALS_REFUSED) -> ServerAnswers:
    """Give a server that nobody answers for, and what it says at its own client address."""
    address = f"{name}:4222"
    greeting = Greeting(
        name, f"N{name}", "2.15.1", "c", jetstream=True, auth_required=True, tls_required=False, connect_urls=()
    )
    missing = Missing.of(reason, address, name="system.creds")
    return ServerAnswers("", greeting=Seen(greeting, address), server=missing, routed_as=name)


def joined(name: str, *, configured: bool = False, listed: bool = True) -> ServerAnswers:
    """Give a server of three that has a route to a foreign one, too."""
    own = answers(3, name)
    assert isinstance(own.routes, Seen)
    assert isinstance(own.server, Seen)
    routes = (*own.routes.value, Route("other1", "Nother1", 4, (), configured=configured))
    urls = (*own.server.value.cluster_routes, *((FOREIGN,) if configured and listed else ()))
    server = replace(own.server.value, cluster_routes=urls)
    return replace(own, routes=Seen(routes, "ROUTEZ"), server=Seen(server, "VARZ"))


def three(*more: Observation, configured: tuple[str, ...] = ("node3",)) -> Cluster:
    """Give three nodes, each with a route to a server that is foreign or not."""
    nodes = (joined(f"node{at}", configured=f"node{at}" in configured) for at in (1, 2, 3))
    return cluster(*nodes, *(probe(f"node{at}:6222", f"node{at}") for at in (1, 2, 3)), *more)


def test_rt009_absent() -> None:
    """All routes lead to nodes."""
    assert silent("RT009", healthy())


def test_rt009_fault_a_copied_route() -> None:
    """The foreign server is no node, counts nowhere, and the route to it is to be removed."""
    found = three(refusal("other1"), probe(FOREIGN, "other1"))
    assert [node.name for node in found.nodes] == ["node1", "node2", "node3"]
    finding = only("RT009", found)
    assert finding.title == f"node3 has a route to another cluster: {FOREIGN}"
    assert finding.nodes == ("node3",)
    assert f"Remove {FOREIGN} from cluster.routes" in finding.remedies[0].title
    for code in ("JS001", "QU003", "RT002", "RT003", "RT005", "RT006"):
        assert silent(code, found), code


@pytest.mark.parametrize(
    "answer", [Seen(RouteGreeting("", "", "", tls=True), FOREIGN), Missing.of(Reason.CONNECT_TIMED_OUT, FOREIGN)]
)
@pytest.mark.parametrize("configured", [("node3",), ("node1", "node2", "node3")])
def test_rt009_fault_an_address_that_tells_no_name(
    answer: Seen[RouteGreeting] | Missing, configured: tuple[str, ...]
) -> None:
    """A route port with TLS tells no name, and a firewall may be before it: the servers say who is there."""
    found = three(refusal("other1"), RouteProbe(FOREIGN, answer), configured=configured)
    assert found.size == 3
    assert only("RT009", found).nodes == configured
    assert silent("RT005", found)


def test_rt009_fault_the_other_cluster_has_the_route() -> None:
    """No node is configured with it: it is to be removed at the other end."""
    finding = only("RT009", three(refusal("other1"), configured=()))
    assert finding.title == "Another cluster has a route to this one: other1"
    assert finding.nodes == ("node1", "node2", "node3")
    assert "Remove the routes" in finding.remedies[0].title
    assert "on other1" in finding.remedies[0].title


@pytest.mark.parametrize("reason", [Reason.CONNECT_TIMED_OUT, Reason.CONNECTION_FAILED, Reason.NO_RESPONDER])
def test_rt009_near_miss_a_node_that_does_not_answer(reason: Reason) -> None:
    """A server that is only not reached may be a node: it counts as one."""
    found = three(refusal("other1", reason))
    assert found.size == 4
    assert skipped("RT009", found)


def test_rt009_near_miss_a_server_that_has_replicas() -> None:
    """It rejects the login, but a leader lists it as a replica: it is a node that has started with other files."""
    state = healthy().streams[0].state
    state = replace(state, replicas=(replace(state.replicas[0], name="other1"),))
    found = three(refusal("other1"), StreamListing(state.account, Seen((state,), "STREAM.LIST")))
    assert (found.size, found.foreign_servers) == (4, ())


def test_rt009_near_miss_a_directory_that_was_given() -> None:
    """A node with an identity of its own is a node all the same where its files were given: ID004 judges it."""
    own = replace(refusal("node3"), routed_as="node3")
    found = cluster(*(files(3, f"node{at}") for at in (1, 2, 3)), answers(3, "node1"), answers(3, "node2"), own)
    assert [node.name for node in found.nodes] == ["node1", "node2", "node3"]
    assert skipped("RT009", found)


def test_rt009_near_miss_an_address_that_was_given() -> None:
    """Who names a server's address says that it is of the cluster."""
    found = three(refusal("other1"), greets("other1:4222", "other1"))
    assert found.size == 4
    assert skipped("RT009", found)


def test_rt009_is_critical() -> None:
    """It stands before all that follows from it."""
    assert only("RT009", three(refusal("other1"))).severity in {None, Severity.CRITICAL}
