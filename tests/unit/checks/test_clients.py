"""SV010, SV011 and SV013: clients that the servers refuse, disconnect or restrict."""

from __future__ import annotations

from datetime import UTC, datetime

import msgspec
import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, LostClient, Seen, Token
from symphony_doctor.sources.nats.monitoring import Connz, lost_clients
from symphony_doctor.sources.node.tokens import TokenReader
from symphony_doctor.testing import NOW, USER, changed, healthy, rebuilt, token

from .judging import found, only, silent, with_log

REFUSED = "Authentication Failure"
REPORTER = token("user", "UREPORTER", USER, name="reporter", account=USER)


def losing(*clients: LostClient, cluster: Cluster | None = None) -> Cluster:
    return changed(cluster or healthy(), "node2", lost_clients=Seen(clients, "CONNZ"))


def client(
    user: Token | None = REPORTER, *, reason: str = REFUSED, count: int = 9, ago: float = 2, program: str = "reports"
) -> LostClient:
    return LostClient(reason, program, "10.0.0.7", user, count, NOW - ago)


def test_sv010_absent() -> None:
    """No server has refused a client."""
    assert silent("SV010", losing())


@pytest.mark.parametrize(
    ("lost", "title"),
    [
        (client(replace(REPORTER, expires_at=int(NOW) - 60)), "The credentials of reporter have expired"),
        (
            client(replace(REPORTER, account="AFOREIGN", issuer="AFOREIGN")),
            "The credentials of reporter are of an account that this cluster does not have",
        ),
        (
            client(replace(REPORTER, issuer="AFORMERKEY")),
            "The credentials of reporter are signed by a key that their account does not list",
        ),
        (client(), "The servers refuse the credentials of reporter"),
        (client(None), "The servers refuse reports: no valid credentials"),
        (client(None, program=""), "The servers refuse 10.0.0.7: no valid credentials"),
        (client(reason="Maximum Message Payload Exceeded"), "The messages of reporter exceed their limit"),
        (client(reason="Maximum Subscriptions Exceeded"), "The subscriptions of reporter exceed their limit"),
    ],
)
def test_sv010_says_why(lost: LostClient, title: str) -> None:
    finding = only("SV010", losing(lost))
    assert (finding.title, finding.nodes) == (title, ("node2",))
    assert "10.0.0.7" in finding.detail


@pytest.mark.parametrize(
    ("claims", "title"),
    [
        ({"revocations": (("*", int(NOW)),)}, "The credentials of reporter are revoked"),
        ({"expires_at": int(NOW) - 60}, "The servers refuse reporter: the JWT of their account has expired"),
    ],
)
def test_sv010_by_the_claims_of_the_account(claims: dict[str, object], title: str) -> None:
    cluster = healthy()
    accounts = tuple(
        replace(each, token=replace(each.token, **claims)) if each.key == USER else each
        for each in cluster.nodes[0].account_claims.get()
    )
    nodes = tuple(replace(each, account_claims=Seen(accounts, "accounts")) for each in cluster.nodes)
    assert only("SV010", losing(client(), cluster=rebuilt(cluster, nodes))).title == title


def test_sv010_one_finding_for_each_cause() -> None:
    other = replace(REPORTER, subject="UOTHER", name="importer")
    findings = found("SV010", losing(client(), client(other), client(reason="Maximum Subscriptions Exceeded")))
    refused, limited = findings
    assert "credentials of reporter and importer" in refused.title
    assert "subscriptions of reporter exceed" in limited.title


def test_sv010_near_miss_it_gave_up() -> None:
    """A client tried only twice, or not in the last hour."""
    assert silent("SV010", losing(client(count=2), client(ago=3600)))


def test_what_servers_say_of_closed_connections() -> None:
    """The doctor's own attempts and clients that left do not count; names are masked."""
    closed = [
        {"ip": "10.0.0.7", "name": name, "reason": reason, "stop": f"2026-12-24T05:57:{second}Z", "jwt": "damaged"}
        for name, reason, second in (
            ("reports", REFUSED, "48.4"),
            ("reports", REFUSED, "46"),
            ("reports", "Client Closed", "50"),
            ("symphony-doctor", REFUSED, "50"),
        )
    ]
    connz = msgspec.convert({"connections": closed}, Connz)
    (lost,) = lost_clients(connz, TokenReader(), str.upper, "symphony-doctor")
    last = datetime(2026, 12, 24, 5, 57, 48, 400_000, tzinfo=UTC).timestamp()
    assert lost == LostClient(REFUSED, "REPORTS", "10.0.0.7", None, 2, last)


UNTRUSTED = "10.0.0.7:45706 - cid:80 - TLS handshake error: remote error: tls: bad certificate"


def shaking(*messages: str, ago: float = 30) -> Cluster:
    """Return a cluster whose node2 has written these lines."""
    return with_log(healthy(), *((ago, f"[ERR] {message}") for message in messages))


def test_sv011_absent() -> None:
    """Every handshake succeeds."""
    assert silent("SV011", shaking())


@pytest.mark.parametrize(
    ("words", "title"),
    [
        ("remote error: tls: bad certificate", "Clients do not trust the certificate of node2"),
        ("remote error: tls: unknown certificate authority", "Clients do not trust the certificate of node2"),
        ("tls: client didn't provide a certificate", "Clients show no certificate to node2"),
        ("tls: first record does not look like a TLS handshake", "Clients connect to node2 without TLS"),
        ("tls: client offered only unsupported versions: [301]", "Clients of node2 use an old version of TLS"),
    ],
)
def test_sv011_says_why(words: str, title: str) -> None:
    finding = only("SV011", shaking(*[f"10.0.0.7:45706 - cid:80 - TLS handshake error: {words}"] * 3))
    assert finding.title == title
    assert "10.0.0.7" in finding.detail


def test_sv011_near_miss_a_port_scan() -> None:
    """Somebody connects and leaves, tries once, or tried an hour ago; a route has checks of its own."""
    assert silent("SV011", shaking(*["10.0.0.7:45706 - cid:80 - TLS handshake error: EOF"] * 9))
    assert silent("SV011", shaking(UNTRUSTED))
    assert silent("SV011", shaking(*[UNTRUSTED] * 9, ago=3600))
    assert silent("SV011", shaking(*[UNTRUSTED.replace("cid", "rid")] * 9))


NEWER = (
    f'127.0.0.1:41380 - cid:165 - "v2.17.0:python3:prices" - "{USER}/alice/jwt:{REPORTER.subject}" - '
    'Publish Violation - Subject "orders.new"'
)
OLDER = (
    f'127.0.0.1:42020 - cid:165 - Subscription Violation - JWT User "{"U" * 56}", Subject "secret", Queue: "q", SID 1'
)


def restricted(line: str, *, times: int = 3, ago: float = 60) -> Cluster:
    return with_log(healthy(3), *((ago - at, f"[ERR] {line}") for at in range(times)))


@pytest.mark.parametrize(
    ("line", "title"),
    [
        (NEWER, "prices lacks the permission to publish to orders.new"),
        (OLDER, "UUUUUU…UUUU lacks the permission to subscribe to secret"),
    ],
)
def test_sv013_fault_a_subject_is_not_permitted(line: str, title: str) -> None:
    """Lines of nats-server 2.15 and 2.10."""
    finding = only("SV013", restricted(line))
    assert (finding.title, finding.nodes) == (title, ("node2",))


def test_sv013_near_miss_a_few_attempts() -> None:
    """Somebody tried something twice, or yesterday, or uses a tool for operators with other credentials."""
    assert silent("SV013", restricted(NEWER, times=2))
    assert silent("SV013", restricted(NEWER, ago=86_400))
    assert silent("SV013", restricted(NEWER.replace("orders.new", "$SYS.REQ.SERVER.PING")))


def test_sv013_absent() -> None:
    """All clients may do what they do."""
    assert silent("SV013", with_log(healthy(3), (60, "[INF] Server is ready")))
