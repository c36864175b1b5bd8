"""Incomplete certificate chains in real files and on snapshots, and the causes that logs state."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec.structs import replace

from symphony_doctor.api import Certificate, Chain, Cluster, Port, PortCertificate, RouteTrust, Seen, Signer
from symphony_doctor.formats.certificates import find_signer, parse_pem
from symphony_doctor.safety.gate import Gate, RefusalKind
from symphony_doctor.testing import NOW, changed, healthy

from .judging import causes, only, silent, with_log

ROOT = Signer("CN=root", "01", NOW + 1e9, is_root=True)
INTERMEDIATE = Signer("CN=intermediate", "02", NOW + 1e9, is_root=False)
OTHER_ROOT = Signer("CN=other", "03", NOW + 1e9, is_root=True)


def alone(issuer: Signer, **more: object) -> Chain:
    """Return the chain of a certificate that came without others."""
    return replace(Chain((replace(issuer, not_after=None, is_root=None),)), **more)


DIRECT = alone(ROOT, trusted=ROOT)
WHOLE = Chain((INTERMEDIATE, *DIRECT.signers), trusted=ROOT)


def presenting(*chains: Chain, port: Port = Port.CLIENT, files: tuple[tuple[Signer, ...] | None, ...] = ()) -> Cluster:
    """Return a cluster whose nodes have these chains; ``files`` are their CA files for routes, where read."""
    cluster = healthy()
    for node, chain, accepted in zip(cluster.nodes, chains, files or (None,) * 3, strict=True):
        certificate = Certificate("CN=node", chain.signers[0].name, None, 0.0, NOW + 1e8, node.name, chain=chain)
        entry = PortCertificate(port, f"{node.name}:1", Seen(certificate, ""), file="cert.pem" if accepted else "")
        trust = accepted and RouteTrust("cert.pem", chain.signers, "ca.pem", accepted)
        cluster = changed(
            cluster,
            node.name,
            certificates=Seen((entry,), ""),
            route_tls=Seen(port is Port.ROUTE, "VARZ"),
            nats_config=Seen(replace(node.nats_config.get(), route_trust=trust or None), "nats.config"),
        )
    return cluster


def test_sv016_absent() -> None:
    """All nodes present whole chains."""
    assert silent("SV016", presenting(WHOLE, WHOLE, DIRECT))


@pytest.mark.parametrize(
    "chains",
    [
        (alone(ROOT),) * 3,
        (alone(INTERMEDIATE, trusted=INTERMEDIATE),) * 3,
        (Chain((OTHER_ROOT,)), DIRECT, DIRECT),
        (Chain((INTERMEDIATE, *alone(OTHER_ROOT).signers)), DIRECT, DIRECT),
        (alone(INTERMEDIATE), replace(WHOLE, trusted=None), replace(WHOLE, trusted=None)),
    ],
    ids=["unknown private CA", "trusted intermediate", "self-signed", "whole chain of another CA", "nothing trusted"],
)
def test_sv016_near_miss_nothing_shows_a_missing_certificate(chains: tuple[Chain, ...]) -> None:
    """A certificate may come alone, or from a CA that only the clients know."""
    assert silent("SV016", presenting(*chains))


def test_a_public_certificate_needs_no_comparison() -> None:
    public = alone(INTERMEDIATE, is_public=True, issuer_url="http://ca.invalid/i.der")
    finding = only("SV016", presenting(public, public, public))
    assert finding.title == "The certificate chains of node1, node2 and node3 are incomplete"
    assert ["http://ca.invalid/i.der" in each.preconditions[0] for each in finding.remedies] == [True]


@pytest.mark.parametrize(("others", "remedies"), [(WHOLE, 1), (DIRECT, 2)])
def test_another_root_is_mentioned_only_if_it_is_possible(others: Chain, remedies: int) -> None:
    assert len(only("SV016", presenting(others, alone(INTERMEDIATE), others)).remedies) == remedies


def test_clients_that_refuse_an_incomplete_chain_are_not_blamed() -> None:
    line = "[ERR] 10.0.0.7:5 - cid:9 - TLS handshake error: remote error: tls: unknown certificate authority"
    cluster = with_log(presenting(DIRECT, alone(INTERMEDIATE), DIRECT), *((ago, line) for ago in (9, 6, 3)))
    assert list(causes(cluster, "SV011", "SV016").values()) == ["SV016"]
    assert only("SV011", cluster).remedies[0].condition == "an intermediate CA signed the certificate"


def is_refused(cluster: Cluster, node: str) -> bool:
    return RefusalKind.CERTIFICATE in {each.ground for each in Gate(cluster).gate_refusals((node,))}


@pytest.mark.parametrize(
    "files",
    [((ROOT,),) * 3, (None, (ROOT,), None), ((ROOT,), None, None), ()],
    ids=["all files", "its own file", "the file of another node", "no file"],
)
def test_the_gate_keeps_a_node_with_an_incomplete_chain_running(files: tuple[tuple[Signer, ...] | None, ...]) -> None:
    cluster = presenting(DIRECT, alone(INTERMEDIATE), DIRECT, port=Port.ROUTE, files=files)
    assert "chain of node2 is incomplete" in only("RT007", cluster).title
    assert (is_refused(cluster, "node1"), is_refused(cluster, "node2")) == (False, True)


def test_routes_need_no_intermediate_that_the_ca_files_contain() -> None:
    cluster = presenting(WHOLE, alone(INTERMEDIATE), WHOLE, port=Port.ROUTE, files=((ROOT, INTERMEDIATE),) * 3)
    assert silent("RT007", cluster)
    assert not is_refused(cluster, "node2")


def test_the_only_ca_file_that_was_read_does_not_blame_the_majority() -> None:
    cluster = presenting(
        alone(OTHER_ROOT), alone(ROOT), alone(ROOT), port=Port.ROUTE, files=((OTHER_ROOT,), None, None)
    )
    assert silent("RT007", cluster)


def test_a_known_root_is_another_ca_and_its_routes_are_up() -> None:
    cluster = presenting(DIRECT, alone(OTHER_ROOT), DIRECT, port=Port.ROUTE, files=((ROOT,), (OTHER_ROOT,), (ROOT,)))
    finding = only("RT007", cluster)
    assert finding.title == "node1 and node3 reject the route certificate of node2"
    assert "The routes are still up" in finding.detail


def test_the_gate_sees_an_expired_file_that_the_port_presents_too() -> None:
    cluster = presenting(DIRECT, DIRECT, DIRECT, port=Port.ROUTE, files=((ROOT,),) * 3)
    assert is_refused(replace(cluster, observed_at=NOW + 2e8), "node2")


def test_an_expired_intermediate_is_named_and_keeps_the_node_running() -> None:
    old = replace(WHOLE, signers=(replace(INTERMEDIATE, not_after=NOW - 86_400), *DIRECT.signers))
    cluster = presenting(WHOLE, old, WHOLE, port=Port.ROUTE, files=((ROOT,),) * 3)
    assert "intermediate certificate of node2 expired" in only("SV003", cluster).title
    assert (is_refused(cluster, "node1"), is_refused(cluster, "node2")) == (False, True)


def test_an_expired_ca_of_the_doctor_blames_no_node() -> None:
    chain = alone(ROOT, trusted=replace(ROOT, not_after=NOW - 86_400))
    finding = only("SV003", presenting(chain, chain, chain))
    assert finding.nodes == ()
    assert "the doctor trusts expired" in finding.title
    assert silent("SV003", presenting(WHOLE, DIRECT, DIRECT))


def test_a_chain_is_followed_in_any_order_and_not_through_another_ca() -> None:
    root = trustme.CA()
    upper = root.create_child_ca()
    lower = upper.create_child_ca()
    former = root.create_child_ca()
    leaf = lower.issue_cert("node.invalid").cert_chain_pems[0].bytes()

    def signers(*others: trustme.CA) -> tuple[Signer, ...]:
        chain = parse_pem(leaf + b"".join(each.cert_pem.bytes() for each in others), "cert.pem").chain
        assert chain is not None
        return chain.signers

    assert [each.is_root for each in signers(root, upper, lower)] == [False, False, True]
    assert [each.is_root for each in signers(former)] == [None]
    wanted = signers(lower, upper)[-1]
    assert find_signer(former.cert_pem.bytes(), wanted) is None
    assert find_signer(former.cert_pem.bytes() + root.cert_pem.bytes(), wanted) == signers(root, upper, lower)[-1]


def test_a_public_certificate_is_known_by_its_policy() -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    now = datetime.now(UTC)
    issuer, subject = (x509.Name.from_rfc4514_string(each) for each in ("CN=R11", "CN=node"))
    policy = x509.PolicyInformation(x509.ObjectIdentifier("2.23.140.1.2.1"), None)
    place = x509.AccessDescription(
        x509.oid.AuthorityInformationAccessOID.CA_ISSUERS, x509.UniformResourceIdentifier("http://r11.invalid/")
    )
    made = (
        x509.CertificateBuilder(issuer, subject, key.public_key(), 1, now, now + timedelta(days=1))
        .add_extension(x509.CertificatePolicies([policy]), critical=False)
        .add_extension(x509.AuthorityInformationAccess([place]), critical=False)
        .sign(key, hashes.SHA256())
    )
    chain = parse_pem(made.public_bytes(serialization.Encoding.PEM), "cert.pem").chain
    assert chain == Chain((Signer("CN=R11", ""),), is_public=True, issuer_url="http://r11.invalid/")


ERRORS = {
    "cannot validate certificate for 10.0.0.3 because it doesn't contain any IP SANs": "with the IP address",
    "certificate is valid for a.invalid, not b.invalid": "with the host of its route",
    "certificate relies on legacy Common Name field, use SANs instead": "ignore the common name",
    "certificate has expired or is not yet valid: current time is after": "Renew the certificate",
    "certificate specifies an incompatible key usage": "serverAuth and clientAuth",
    "certificate signed by unknown authority": "Append the intermediate certificate",
}


def complaining(error: str) -> Cluster:
    start = "[ERR] 10.0.0.3:6222 - rid:7 - TLS route handshake error: tls: failed to verify certificate: x509: "
    return with_log(healthy(), *((ago, start + error) for ago in range(60, 0, -2)))


@pytest.mark.parametrize(("error", "remedy"), ERRORS.items())
def test_a_cause_in_the_log_gives_its_remedy(error: str, remedy: str) -> None:
    cluster = complaining(error)
    assert remedy in only("LG004", cluster).remedies[0].title
    assert silent("RT007", cluster), "all routes are up"
    for name, lost in (("node2", "node3"), ("node3", "node2")):
        routes = tuple(each for each in cluster.node(name).routes.get() if each.remote_name != lost)
        cluster = changed(cluster, name, routes=Seen(routes, "ROUTEZ"))
    assert remedy in only("RT007", cluster).remedies[0].title
    assert list(causes(cluster, "RT006", "RT007").values()) == ["RT007"]


@pytest.mark.parametrize(
    ("error", "title"),
    [
        ("tls: failed to verify certificate: x509: certificate signed by unknown authority", "incomplete chain"),
        ("tls: failed to verify certificate: x509: certificate has expired or is not yet valid", "show an expired"),
        ("tls: failed to verify certificate: x509: certificate specifies an incompatible key usage", "clientAuth"),
        ("remote error: tls: expired certificate", "the certificate of node2 has expired"),
    ],
)
def test_the_log_states_why_a_client_is_refused(error: str, title: str) -> None:
    line = f"[ERR] 10.0.0.7:5 - cid:9 - TLS handshake error: {error}"
    assert title in only("SV011", with_log(healthy(), *((ago, line) for ago in (9, 6, 3)))).title
