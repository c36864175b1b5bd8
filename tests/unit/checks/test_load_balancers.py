"""Load balancers: each fixture is a whole configuration, in the directory of what is found in it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import EvidenceState, Missing, Seen, Setting
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import changed, healthy, judge
from symphony_doctor.testing.load_balancers import behind

from .balancers import (
    HANDSHAKE,
    PROXIES,
    findings,
    http,
    location,
    of_fixture,
    on_one_host,
    on_three_hosts,
    outcome,
    upstream,
)

CODES = ("LB001", "LB002", "LB003", "LB004")


def fixtures(directory: str) -> list[str]:
    names = [
        path
        for program in ("nginx", "haproxy", "caddy", "traefik", "traefik-labels")
        for path in sorted((PROXIES / program / directory).glob("*"))
        if path.is_file()
    ]
    return [str(path.relative_to(PROXIES)) for path in names]


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize("name", fixtures("healthy"))
@pytest.mark.parametrize("code", [*CODES, "LB008", "LB009"])
def test_healthy_fixture(code: str, name: str) -> None:
    result = judge(code, of_fixture(name)).result
    expected = CheckStatus.SKIPPED if code == "LB004" and "without-nats" in name else CheckStatus.PASSED
    assert (result.status, result.unproven) == (expected, False), result.reason


@pytest.mark.quick_cases(4)
@pytest.mark.parametrize("broken", [code.lower() for code in CODES])
@pytest.mark.parametrize("code", CODES)
def test_broken_fixture(code: str, broken: str) -> None:
    for name in fixtures(broken):
        result = judge(code, of_fixture(name)).result
        if code.lower() == broken:
            assert result.status is CheckStatus.FAILED, name
        else:
            assert result.status is not CheckStatus.FAILED, name


@pytest.mark.parametrize("name", fixtures("undecided"))
def test_undecided_fixture(name: str) -> None:
    """What only the running program knows is neither a fault nor health."""
    results = [judge(code, of_fixture(name)).result for code in CODES]
    assert not [result for result in results if result.status is CheckStatus.FAILED]
    skipped = [result for result in results if result.status is CheckStatus.SKIPPED]
    assert skipped
    assert all(result.unproven for result in skipped)
    assert any("proxy.conf:" in result.reason for result in skipped)


def test_an_unreadable_file_does_not_hide_the_other() -> None:
    unreadable = Missing(EvidenceState.DENIED, "other.conf: permission denied")
    good = (PROXIES / "nginx/healthy/page.conf").read_text()
    bad = (PROXIES / "nginx/lb002/round-robin.conf").read_text()
    for code in CODES:
        result = judge(code, behind(on_one_host(), good, unreadable)).result
        assert (result.status, result.unproven) == (CheckStatus.SKIPPED, True)
        assert "other.conf: permission denied" in result.reason
    assert judge("LB002", behind(on_one_host(), unreadable, bad)).result.status is CheckStatus.FAILED


@pytest.mark.parametrize("code", CODES)
def test_a_file_that_leads_to_no_node_is_no_health(code: str) -> None:
    text = http(upstream("wiki", "wiki.example.com:3000"), location("/", "http://wiki"))
    status, reason = outcome(code, on_three_hosts(), text)
    assert status is CheckStatus.SKIPPED
    assert "none of the given load balancers" in reason


def test_a_finding_has_the_same_subject_in_every_run() -> None:
    text = (PROXIES / "nginx/lb002/round-robin.conf").read_text()
    subjects = {findings("LB002", on_one_host(), "# one more line\n" * more + text)[0].subject for more in (0, 3)}
    assert [subject.name for subject in subjects] == ["proxy.conf: upstream symphony_ws"]


def test_lb002_absent() -> None:
    """ip_hash, as on the product's page."""
    assert judge("LB002", healthy(3)).result.status is CheckStatus.PASSED


def test_lb002_near_miss_the_user_interface() -> None:
    """The upstream of the UI ports needs no affinity."""
    ui = upstream("ui", *(f"node{number}.example.com:8080" for number in (1, 2, 3)), method="least_conn;")
    ws = upstream("ws", *(f"node{number}.example.com:9222" for number in (1, 2, 3)), method="ip_hash;")
    text = http(ui, ws, location("/", "http://ui"), location("/ws", "http://ws"))
    assert outcome("LB002", on_three_hosts(), text) == (CheckStatus.PASSED, "")


@pytest.mark.parametrize(
    "method", ["sticky cookie srv;", "sticky;", "hash $cookie_sid;", "hash $http_x_forwarded_for;"]
)
def test_lb002_near_miss_other_ways_of_affinity(method: str) -> None:
    """sticky, or a hash of what stays the same for a client."""
    ws = upstream("ws", *(f"node{number}.example.com:9222" for number in (1, 2, 3)), method=method)
    assert outcome("LB002", on_three_hosts(), http(ws, location("/ws", "http://ws"))) == (CheckStatus.PASSED, "")


def test_lb002_near_miss_one_server() -> None:
    """With one server there is nothing to choose: a proxy_pass to one address, or an upstream of one."""
    text = http(upstream("ws", "node1.example.com:9222"), location("/ws", "http://ws"))
    assert outcome("LB002", on_three_hosts(), text) == (CheckStatus.PASSED, "")
    text = http(location("/ws", "http://node1.example.com:9222"))
    assert outcome("LB002", on_three_hosts(), text) == (CheckStatus.PASSED, "")


def test_lb003_absent() -> None:
    """Version and headers as on the product's page."""
    assert judge("LB003", healthy(3)).result.status is CheckStatus.PASSED


def test_lb003_near_miss_the_user_interface() -> None:
    """A location of the UI ports needs no headers."""
    assert outcome("LB003", on_one_host(), (PROXIES / "nginx/healthy/websocket-in-stream.conf").read_text())[0] is (
        CheckStatus.PASSED
    )


def test_lb003_near_miss_an_upstream_alone() -> None:
    """A file of upstreams says nothing of the locations that forward to them: no finding, and no health."""
    ws = upstream("ws", *(f"node{number}.example.com:9222" for number in (1, 2, 3)), method="ip_hash;")
    status, reason = outcome("LB003", on_three_hosts(), ws)
    assert (status, reason) == (CheckStatus.SKIPPED, "no server in proxy.conf forwards to upstream ws")


def test_lb004_absent() -> None:
    """The NATS ports are behind a stream block."""
    assert judge("LB004", healthy(3)).result.status is CheckStatus.PASSED


def test_lb004_near_miss_a_fragment_of_stream() -> None:
    """A file for stream.d without its stream block: a server with a proxy_pass of its own is of stream."""
    servers = (f"node{number}.example.com:4222" for number in (1, 2, 3))
    text = upstream("nats", *servers) + "server { listen 4222; proxy_pass nats; }"
    assert outcome("LB004", on_three_hosts(), text) == (CheckStatus.PASSED, "")


def test_lb004_near_miss_clients_that_begin_with_tls() -> None:
    """The NATS port has handshake_first, so clients begin with the handshake."""
    cluster = on_one_host()
    config = cluster.nodes[0].nats_config
    assert isinstance(config, Seen)
    for node in cluster.nodes:
        settings = (Setting(("tls", "handshake_first"), "true", "nats.config:1"),)
        with_tls = replace(config, value=replace(config.value, has_client_tls=True, settings=settings))
        cluster = changed(
            cluster, node.name, nats_config=with_tls, greeting=Missing(EvidenceState.NOT_ASKED, "offline")
        )
    text = (PROXIES / "traefik/lb004/tls-passthrough.yaml").read_text()
    assert outcome("LB004", cluster, text) == (CheckStatus.PASSED, "")


def test_lb004_near_miss_nodes_that_expect_the_proxy_protocol() -> None:
    """From version 2.12 on, a server can take the address of the client from this protocol."""
    servers = (f"node{number}.example.com:4222" for number in (1, 2, 3))
    text = upstream("nats", *servers) + "server { listen 4222; proxy_pass nats; proxy_protocol on; }"
    cluster = on_three_hosts()
    (finding,) = judge("LB004", behind(cluster, text)).findings
    assert "uses the PROXY protocol" in finding.title
    for node in cluster.nodes:
        config = node.nats_config.get()
        settings = (*config.settings, Setting(("proxy_protocol",), "true", "nats.config:1"))
        cluster = changed(cluster, node.name, nats_config=Seen(replace(config, settings=settings), "nats.config"))
    assert outcome("LB004", cluster, text) == (CheckStatus.PASSED, "")


def test_lb004_near_miss_websocket_over_http() -> None:
    """The WebSocket ports are forwarded as HTTP, and shall be."""
    text = http(location("/ws", "http://node1.example.com:9222", HANDSHAKE))
    assert judge("LB004", behind(on_three_hosts(), text)).findings == ()
