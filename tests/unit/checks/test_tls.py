"""RT007 on snapshots."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    Certificate,
    Cluster,
    EvidenceState,
    Missing,
    Port,
    PortCertificate,
    RouteGreeting,
    RouteTrust,
    Seen,
    Severity,
    Signer,
    Subject,
)
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import NOW, changed, healthy, judge

from .judging import only

DAY = 86_400.0


def certificate(*names: str, days: float = 300, digest: str = "d" * 64) -> Certificate:
    return Certificate("CN=node", "CN=authority", names, NOW - 10 * DAY, NOW + days * DAY, digest)


def encrypted(cluster: Cluster, shown: dict[str, Certificate]) -> Cluster:
    """Turn TLS on everywhere: ``shown`` is the certificate of each node's routes."""
    for node in cluster.nodes:
        assert isinstance(node.configured_routes, Seen)
        routes = tuple(
            replace(
                route,
                probe=Seen(RouteGreeting("", "", "", tls=True), route.address),
                certificate=Seen(shown[route.targets[0]], route.address),
            )
            for route in node.configured_routes.value
        )
        cluster = changed(
            cluster,
            node.name,
            route_tls=Seen(value=True, where="VARZ"),
            configured_routes=Seen(routes, node.configured_routes.where),
        )
    return cluster


def with_tls(**changes: Certificate) -> Cluster:
    cluster = healthy(3)
    shown = {node.name: certificate(node.name, digest=node.name) for node in cluster.nodes}
    return encrypted(cluster, {**shown, **changes})


def renamed(cluster: Cluster, host: str) -> Cluster:
    """Write another host in every route to node2."""
    for node in cluster.nodes:
        assert isinstance(node.configured_routes, Seen)
        routes = tuple(
            replace(route, address=f"{host}:6222") if route.targets == ("node2",) else route
            for route in node.configured_routes.value
        )
        cluster = changed(cluster, node.name, configured_routes=Seen(routes, "nats.config"))
    return cluster


def found(cluster: Cluster) -> list[tuple[str, tuple[str, ...]]]:
    outcome = judge("RT007", cluster)
    assert outcome.result.status in {CheckStatus.PASSED, CheckStatus.FAILED}, outcome.result.reason
    return [(finding.subject.name, finding.nodes) for finding in outcome.findings]


def test_rt007_absent_no_tls() -> None:
    """No node has TLS."""
    assert found(healthy(3)) == []


def test_rt007_absent_tls_everywhere() -> None:
    """All nodes have TLS, and certificates for the hosts in the routes."""
    assert found(with_tls()) == []


def test_rt007_fault_one_side_only() -> None:
    """One node of three has TLS on its routes, or has none."""
    finding = only("RT007", changed(healthy(3), "node2", route_tls=Seen(value=True, where="VARZ")))
    assert (finding.subject, finding.nodes) == (Subject("cluster", "route TLS"), ("node2",))
    assert finding.title == "node2 uses TLS for routes, but the other nodes do not"
    assert [(entry.expected, entry.actual) for entry in finding.evidence] == [
        ("no TLS", "no TLS"), ("no TLS", "TLS"), ("no TLS", "no TLS"),
    ]  # fmt: skip
    finding = only("RT007", changed(with_tls(), "node2", route_tls=Seen(value=False, where="VARZ")))
    assert finding.nodes == ("node2",)
    assert finding.title.startswith("node2 does not use TLS")
    assert "nats.config on node2:" in finding.remedies[0].title
    assert "tls blocks" in finding.remedies[0].title


def test_rt007_fault_half_of_two_nodes() -> None:
    """One of two nodes has TLS: neither is the odd one."""
    cluster = changed(healthy(2), "node1", route_tls=Seen(value=True, where="VARZ"))
    assert found(cluster) == [("route TLS", ("node1", "node2"))]
    assert judge("RT007", cluster).findings[0].title.startswith("node2 does not use TLS")


def test_rt007_fault_wrong_host() -> None:
    """The certificate of one node is for another host than the routes to it name."""
    cluster = with_tls(node2=certificate("other", digest="node2"))
    assert found(cluster) == [("node2:6222", ("node2",))]
    finding = judge("RT007", cluster).findings[0]
    assert finding.subject == Subject("route", "node2:6222")
    assert [(entry.source, entry.actual) for entry in finding.evidence] == [
        ("node1", "node2:6222: other"), ("node3", "node2:6222: other"),
    ]  # fmt: skip
    assert "on node1 and node3:" in finding.remedies[1].title
    assert "host of node2:6222" in finding.remedies[1].title


def test_rt007_fault_common_name_only() -> None:
    """A certificate without alternative names: its common name counts for nothing."""
    cluster = with_tls(node2=certificate(digest="node2"))
    assert found(cluster) == [("node2:6222", ("node2",))]
    assert "valid for no host name" in judge("RT007", cluster).findings[0].detail


def with_usage(live: tuple[str, ...], file: tuple[str, ...], port: Port = Port.ROUTE) -> Cluster:
    """Let node2 show a certificate on its routes that excludes some roles, and have a file that excludes others."""
    shown, stored = (
        replace(certificate("node2", digest=digest), refused_roles=roles)
        for digest, roles in (("live", live), ("file", file))
    )
    entries = (
        PortCertificate(port, "node2:6222", Seen(shown, "node2:6222")),
        PortCertificate(port, "/node2/server.pem", Seen(stored, "/node2/server.pem"), live=False),
    )
    return changed(with_tls(), "node2", certificates=Seen(entries, ""))


def test_rt007_fault_a_certificate_for_servers_alone() -> None:
    """A public CA renewed a certificate without the usage clientAuth: its server cannot dial the others."""
    finding = only("RT007", with_usage(("client",), ("client",)))
    assert finding.title == "The route certificate of node2 lacks the key usage clientAuth"
    assert "from node2 will fail" in finding.detail
    assert "other nodes can connect" in finding.detail
    assert "openssl s_client -connect node2:6222" in finding.remedies[0].lines[0]
    finding = only("RT007", with_usage((), ("client",), Port.CLIENT))
    assert finding.detail.endswith("The next start loads the certificate.")
    assert only("RT007", with_usage(("server",), ())).detail == "New routes to node2 will fail."


def test_rt007_near_miss_usages_of_other_ports() -> None:
    """Only routes need both usages: the certificate of the client port may lack one where routes have their own."""
    cluster = with_usage((), ())
    node = cluster.node("node2")
    assert node is not None
    public = replace(certificate("node2", digest="public"), refused_roles=("client",))
    entries = (*node.certificates.get(), PortCertificate(Port.CLIENT, "node2:4222", Seen(public, "node2:4222")))
    assert found(changed(cluster, "node2", certificates=Seen(entries, ""))) == []
    plain = changed(healthy(3), "node2", certificates=Seen(entries[-1:], ""))
    assert found(plain) == []


def test_rt007_near_miss_a_route_to_no_node() -> None:
    """What answers at an address that is left over is no node: its certificate is not the cluster's (RT005)."""
    cluster = with_tls()
    routes = cluster.nodes[0].configured_routes.get()
    foreign = Seen(certificate("www.example.com", digest="foreign"), "old:443")
    stale = replace(routes[0], address="old:443", targets=(), certificate=foreign)
    assert found(changed(cluster, "node1", configured_routes=Seen((*routes, stale), "nats.config"))) == []
    unseen = replace(stale, certificate=Missing(EvidenceState.TIMED_OUT, "does not answer"))
    assert found(changed(cluster, "node1", configured_routes=Seen((*routes, unseen), "nats.config"))) == []


def test_rt007_near_miss_a_route_to_itself() -> None:
    """A list that was copied to all nodes leads to the node itself too: it never dials that."""
    cluster = with_tls()
    routes = cluster.nodes[0].configured_routes.get()
    shown = Seen(certificate("other", digest="own"), "10.0.0.1:6222")
    own = replace(routes[0], address="10.0.0.1:6222", targets=("node1",), certificate=shown)
    assert found(changed(cluster, "node1", configured_routes=Seen((*routes, own), "nats.config"))) == []


@pytest.mark.parametrize("days", [-1, 400])
def test_rt007_fault_out_of_time(days: int) -> None:
    """The certificate of one node's routes has expired, or is not valid yet."""
    late = replace(certificate("node2", digest="node2"), not_before=NOW - DAY * 90, not_after=NOW - DAY)
    early = replace(late, not_before=NOW + DAY, not_after=NOW + 400 * DAY)
    cluster = with_tls(node2=late if days < 0 else early)
    assert found(cluster) == [("node2", ("node2",))]
    finding = judge("RT007", cluster).findings[0]
    assert finding.subject == Subject("certificate", "node2")
    assert finding.evidence[0].where == "node2:6222"


def with_own_file(days: float, port: Port = Port.ROUTE, *, is_cut_off: bool = True) -> Cluster:
    """Return the view from the host of node2: its certificate is known only from its file."""
    path = "/node2/server.pem"
    entry = PortCertificate(port, path, Seen(certificate("node2", days=days, digest="own"), path), live=False)
    cluster = changed(with_tls(), "node2", certificates=Seen((entry,), ""))
    for node in cluster.nodes if is_cut_off else ():
        cluster = changed(cluster, node.name, routes=Seen((), "ROUTEZ"))
    return cluster


def test_rt007_fault_own_expired_file() -> None:
    """A node has no routes, and its own certificate file has expired."""
    assert found(with_own_file(-1)) == [("own", ("node2",))]


def test_rt007_near_miss_own_file() -> None:
    """The file is valid, belongs to another port, or does not keep the node from having routes."""
    assert found(with_own_file(1)) == []
    assert found(with_own_file(-1, Port.UI)) == []
    assert found(with_own_file(-1, is_cut_off=False)) == []


@pytest.mark.parametrize(
    ("host", "names"),
    [
        ("node2.example.com", ("*.example.com",)),
        ("NODE2.example.com", ("node2.EXAMPLE.com",)),
        ("10.0.0.2", ("node2", "10.0.0.2")),
        ("node2", ("node1", "node2", "node3")),
    ],
)
def test_rt007_near_miss_valid_names(host: str, names: tuple[str, ...]) -> None:
    """Wildcards, upper case, addresses and certificates for several hosts are valid."""
    assert found(renamed(with_tls(node2=certificate(*names, digest="node2")), host)) == []


@pytest.mark.parametrize("host", ["node2.east.example.com", "example.com"])
def test_rt007_fault_wildcard_of_another_level(host: str) -> None:
    """An asterisk stands for one label: not for two, and not for none."""
    cluster = renamed(with_tls(node2=certificate("*.example.com", digest="node2")), host)
    assert found(cluster) == [(f"{host}:6222", ("node2",))]


def test_rt007_fault_says_who_dials_and_is_refused() -> None:
    """Of two nodes one refuses the other's certificate: their route hangs on the direction in which it was dialled."""
    shown = {"node1": certificate("node1"), "node2": certificate("other")}
    assert only("RT007", encrypted(healthy(2), shown)).detail == (
        "It is valid for other. node1 will refuse it on each new connection to node2:6222. "
        "node2 can still connect to the other nodes."
    )


def test_rt007_fault_only_the_first_other_name_counts_for_an_address() -> None:
    """node1 and node3 have the certificate's name in a later route, which their servers do not compare."""
    shown = {f"node{number}": certificate(f"node{number}", digest=f"{number}") for number in (1, 2, 3, 4)}
    cluster = renamed(encrypted(healthy(4), {**shown, "node2": certificate("node4", digest="2")}), "10.0.0.2")
    assert [entry.source for entry in only("RT007", cluster).evidence] == ["node1", "node3", "node4"]


@pytest.mark.parametrize("address", ["10.0.0.2", "[fd00::2]"])
def test_rt007_near_miss_address_beside_a_name(address: str) -> None:
    """For a route by IP address a server accepts the first host name of its other routes."""
    cluster = renamed(with_tls(), address)
    shared = certificate("node1", "node3", digest="shared")
    assert found(encrypted(cluster, dict.fromkeys(("node1", "node2", "node3"), shared))) == []


def test_rt007_fault_a_name_of_another_route_is_no_excuse_for_a_name() -> None:
    """For a route by host name the server accepts that name alone."""
    shared = certificate("node1", "node3", digest="shared")
    assert found(encrypted(healthy(), dict.fromkeys(("node1", "node2", "node3"), shared))) == [
        ("node2:6222", ("node2",))
    ]


def test_rt007_near_miss_soon_is_not_now() -> None:
    """A certificate that ends tomorrow breaks no route today: SV003 warns of it."""
    assert found(with_tls(node2=certificate("node2", days=1, digest="node2"))) == []


def test_rt007_near_miss_another_clusters_plain_port() -> None:
    """Where no node has TLS, a certificate that was not looked at is no gap."""
    cluster = healthy(3)
    node = cluster.nodes[0]
    assert isinstance(node.configured_routes, Seen)
    routes = tuple(
        replace(route, certificate=Missing(EvidenceState.NOT_ASKED, "no network"))
        for route in node.configured_routes.value
    )
    assert (
        judge("RT007", changed(cluster, "node1", configured_routes=Seen(routes, ""))).result.status
        is CheckStatus.PASSED
    )


def test_rt007_skipped_where_a_certificate_could_not_be_seen() -> None:
    """With TLS on, routes that could not be dialled prove nothing."""
    cluster = with_tls()
    node = cluster.nodes[0]
    assert isinstance(node.configured_routes, Seen)
    lost = Missing(EvidenceState.TIMED_OUT, "does not answer")
    routes = tuple(replace(route, certificate=lost) for route in node.configured_routes.value)
    outcome = judge("RT007", changed(cluster, "node1", configured_routes=Seen(routes, "")))
    assert (outcome.result.status, outcome.result.unproven) == (CheckStatus.SKIPPED, True)


def test_rt007_severity() -> None:
    """It is an error, whichever side it is."""
    outcome = judge("RT007", changed(healthy(3), "node2", route_tls=Seen(value=True, where="VARZ")))
    assert [finding.severity or outcome.check.severity for finding in outcome.findings] == [Severity.ERROR]


def trusting(*authorities: str, signed_by: str, not_after: float | None = None) -> RouteTrust:
    """Give a node a certificate, and CA certificates that it accepts."""
    return RouteTrust(
        "tls/server.pem",
        (Signer("CN=node", "cc"), Signer("CN=CA", signed_by)),
        "tls/ca.pem",
        tuple(Signer("CN=CA", key, not_after) for key in authorities),
    )


def with_trust(**trusts: RouteTrust) -> Cluster:
    cluster = with_tls()
    for node in cluster.nodes:
        trust = trusts.get(node.name, trusting("aa", signed_by="aa"))
        config = replace(node.nats_config.get(), route_trust=trust)
        cluster = changed(cluster, node.name, nats_config=Seen(config, "nats.config"))
    return cluster


def test_rt007_near_miss_a_ca_that_is_being_replaced() -> None:
    """All nodes accept both CA certificates, and one has a new certificate already."""
    old = trusting("aa", "bb", signed_by="aa")
    cluster = with_trust(node1=old, node2=old, node3=trusting("aa", "bb", signed_by="bb"))
    assert found(cluster) == []


@pytest.mark.parametrize(
    ("own", "title"),
    [
        (trusting("bb", signed_by="bb"), "node1 and node2 reject the route certificate of node3"),
        (trusting("aa", "bb", signed_by="bb"), "node1 and node2 reject the route certificate of node3"),
        (trusting("bb", signed_by="aa"), "node3 rejects the route certificates of node1 and node2"),
    ],
    ids=["both sides", "its certificate", "its CA file"],
)
def test_rt007_fault_a_certificate_of_another_ca(own: RouteTrust, title: str) -> None:
    """One finding for the node that is alone, whichever side refuses the other."""
    findings = judge("RT007", with_trust(node3=own)).findings
    assert [(each.title, each.nodes) for each in findings] == [(title, ("node3",))]


@pytest.mark.parametrize(("days", "severity"), [(-1, Severity.ERROR), (5, Severity.WARNING), (90, None)])
def test_rt007_expired_ca(days: float, severity: Severity | None) -> None:
    own = trusting("aa", signed_by="aa", not_after=NOW + days * DAY)
    findings = judge("RT007", with_trust(node1=own, node2=own, node3=own)).findings
    assert [(each.severity, each.nodes) for each in findings] == (
        [(severity, ("node1", "node2", "node3"))] if severity else []
    )
