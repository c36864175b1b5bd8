"""SV005 and SV018: the clients that read too slowly or have too many subscriptions."""

from __future__ import annotations

from datetime import UTC, datetime

import msgspec
import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Missing, Reason, Seen, Subject
from symphony_doctor.model.cluster import ONE_SAMPLE, with_earlier
from symphony_doctor.model.evidence import NOT_ASKED
from symphony_doctor.model.lookup import node_of
from symphony_doctor.model.server import ClientLoad
from symphony_doctor.sources.bundles.pseudonyms import Pseudonyms
from symphony_doctor.sources.nats import closed
from symphony_doctor.sources.nats.monitoring import Connz
from symphony_doctor.sources.node.tokens import TokenReader
from symphony_doctor.testing import NOW, USER, changed, healthy

from .judging import found, only, silent, skipped, with_log

MB = 2**20
DAY = 86_400
KEY = "A" + "Q" * 55
CLIENT = ClientLoad("dashboard", USER, "10.0.0.7", 1, 0, 0, 0, 0)
DROPPED = replace(CLIENT, dropped_at=NOW - 60)


def having(**clients: list[ClientLoad] | None) -> Cluster:
    """Return a cluster whose servers have run for so long that their counters are no finding."""
    cluster = healthy()
    for name, own in clients.items():
        loads = None if own is None else tuple(own)
        server = replace(node_of(cluster, name).server.get(), client_loads=loads, started_at=NOW - 90 * DAY)
        drops = sum(bool(each.dropped_at) for each in own or ())
        cluster = changed(cluster, name, server=Seen(replace(server, slow_consumers=drops), "VARZ"))
    return cluster


def logging(cluster: Cluster, client: str, count: int = 3) -> Cluster:
    line = f"[INF] {client} - Slow Consumer Detected: MaxPending of 67108864 Exceeded"
    return with_log(cluster, *[(5, line)] * count)


def test_sv005_fault_a_long_uptime_does_not_hide_a_client() -> None:
    """One client was dropped three times by a server that has run for 90 days."""
    finding = only("SV005", having(node2=[DROPPED] * 3))
    assert finding.subject == Subject("node", "node2")
    assert all(each in finding.title for each in ("dashboard", "account alice", "10.0.0.7"))


def test_sv005_fault_a_client_that_reconnects_to_other_nodes() -> None:
    """The drops of one client on all nodes count together."""
    findings = found("SV005", having(node1=[DROPPED], node2=[DROPPED] * 2))
    assert [each.nodes for each in findings] == [("node1",), ("node2",)]


@pytest.mark.parametrize(
    "drops",
    [[DROPPED] * 2, [replace(DROPPED, name=each) for each in "abc"], [replace(DROPPED, dropped_at=NOW - 2 * DAY)] * 9],
    ids=["twice", "different clients", "long ago"],
)
def test_sv005_near_miss_single_drops(drops: list[ClientLoad]) -> None:
    """No client was dropped more than twice in the last day."""
    assert silent("SV005", having(node2=drops))


def test_sv005_near_miss_a_drop_in_both_sources_counts_once() -> None:
    """CONNZ and the log have the same two drops."""
    client = f'10.0.0.7:5 - cid:9 - "v1:go:dashboard" - "{USER}/alice/jwt:U"'
    assert silent("SV005", logging(having(node2=[DROPPED] * 2), client, 2))


@pytest.mark.parametrize(
    ("client", "words"),
    [
        (f'10.0.0.7:5 - cid:9 - "v1:go:a b:c" - "{KEY}/Acme Ltd/jwt:U"', "a b:c of account AQQQQQ…QQQQ at 10.0.0.7"),
        (f'10.0.0.7:5 - cid:9 - "v1:go" - "{KEY}/jwt:U"', "without a name of account AQQQQQ…QQQQ at 10.0.0.7"),
        (f'10.0.0.7:5 - cid:9 - "{KEY}/a/jwt:U"', "without a name of account AQQQQQ…QQQQ at 10.0.0.7"),
        (r"[fd00::7]:5 - wid:9 - \"v1:nats.ws:page\"", "page at fd00::7"),
        ('10.0.0.7:5 - cid:9 - "viewer"', "viewer at 10.0.0.7"),
        ("10.0.0.7:5 - cid:9", "without a name at 10.0.0.7"),
    ],
)
def test_sv005_fault_only_the_log(client: str, words: str) -> None:
    """The log names the client as far as the server knows it."""
    cluster = logging(changed(healthy(), "node2", server=NOT_ASKED), client)
    assert only("SV005", cluster).title.endswith(f"client {words}")


def test_sv005_near_miss_a_route_is_not_a_client() -> None:
    """The log has the same line for a route."""
    assert silent("SV005", logging(healthy(), "10.0.0.7:6222 - rid:9"))


def test_pseudonyms_keep_the_finding_and_hide_the_client() -> None:
    cluster = logging(having(node1=[DROPPED] * 3), f'10.0.0.7:5 - cid:9 - "v1:go:payroll" - "{KEY}/acme/jwt:U"')
    hidden = Pseudonyms(b"key", cluster.nodes).of(cluster.nodes)
    assert len(found("SV005", replace(cluster, nodes=hidden))) == 2
    assert not any(each in repr(hidden) for each in ("dashboard", "payroll", "10.0.0.7", KEY, "acme"))


WAITING = replace(CLIENT, pending_bytes=8 * MB, sent_bytes=20 * MB)


def later(*clients: ClientLoad) -> Cluster:
    return with_earlier(having(node2=[*clients]), replace(having(node2=[WAITING]), observed_at=NOW - 2))


def test_sv005_fault_backlog() -> None:
    """Messages of the earlier sample still wait."""
    finding = only("SV005", later(replace(WAITING, pending_bytes=9 * MB, sent_bytes=22 * MB)))
    assert "9 MB for client dashboard" in finding.title
    assert finding.subject.account == USER


def test_a_client_with_drops_and_a_backlog_is_one_finding() -> None:
    assert only("SV005", later(WAITING, DROPPED, DROPPED, DROPPED)).subject.kind == "node"


def test_a_backlog_asks_for_a_second_sample() -> None:
    assert "dashboard" in skipped("SV005", replace(having(node2=[WAITING]), earlier=ONE_SAMPLE))


@pytest.mark.parametrize(
    "client",
    [replace(WAITING, pending_bytes=7 * MB), replace(WAITING, sent_bytes=200 * MB), replace(WAITING, number=2)],
    ids=["catches up", "reads fast", "another connection"],
)
def test_sv005_near_miss_backlog(client: ClientLoad) -> None:
    """A busy client has pending bytes in both samples."""
    assert silent("SV005", later(client))


def test_sv018_absent() -> None:
    """No client has many subscriptions. Without the evidence, the check is skipped."""
    assert silent("SV018", healthy())
    assert skipped("SV018", having(node2=None))


def test_sv018_fault_several_connections_of_one_program() -> None:
    """Three connections with one name count together."""
    part = replace(CLIENT, subscriptions=4000)
    finding = only("SV018", having(node1=[part], node2=[part, replace(part, host="10.0.0.8")]))
    assert finding.title.endswith("at 10.0.0.7 and 10.0.0.8 has 12,000 subscriptions")
    assert (finding.nodes, finding.subject.account) == (("node1", "node2"), USER)


@pytest.mark.parametrize("other", [{"name": "other"}, {"host": "10.0.0.8"}, {"account": KEY}], ids=min)
def test_sv018_near_miss_different_clients(other: dict[str, object]) -> None:
    """Two clients are each below the threshold."""
    part = replace(CLIENT, name="", subscriptions=6000)
    assert found("SV018", having(node2=[part, part]))
    assert silent("SV018", having(node2=[part, replace(part, **other)]))


def test_sv018_near_miss_symphony_serves_all_accounts() -> None:
    """Symphony's own connections have a higher threshold."""
    own = replace(CLIENT, account=healthy().symphony_account, subscriptions=40_000)
    assert silent("SV018", having(node1=[own], node2=[own], node3=[own]))
    assert found("SV018", having(node1=[replace(own, subscriptions=400_000)]))


def test_only_notable_clients_are_kept_once_and_masked() -> None:
    stop = datetime.fromtimestamp(NOW, UTC).isoformat()
    entries = [
        {"name": "many", "subscriptions": 1000},
        {"name": "behind", "pending_bytes": MB},
        {"name": "dropped", "reason": "Slow Consumer (Write Deadline)", "stop": stop, "subscriptions": 50_000},
        {"name": "usual", "subscriptions": 999, "pending_bytes": 9000},
        {"name": "left", "subscriptions": 50_000, "reason": "Client Closed", "stop": stop},
        {"name": "leaf", "subscriptions": 50_000, "kind": "Leafnode"},
        {"name": "symphony-doctor repair", "pending_bytes": 8 * MB},
    ]
    page = Seen(msgspec.convert({"connections": [each | {"cid": at} for at, each in enumerate(entries)]}, Connz), "")
    pages: dict[str, Seen[Connz] | Missing] = dict.fromkeys(closed.FIRST_REQUESTS, page)
    loads = closed.loads(pages, TokenReader(), str.upper)
    assert [(each.name, each.subscriptions) for each in loads or ()] == [("MANY", 1000), ("BEHIND", 0), ("DROPPED", 0)]
    pages["subs"] = Missing.of(Reason.REQUEST_TIMED_OUT, "CONNZ")
    assert closed.loads(pages, TokenReader(), str.upper) is None
