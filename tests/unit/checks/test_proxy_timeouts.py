"""Idle timeouts of load balancers against the pings of the nodes, and what they wrap around NATS."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, EvidenceState, Missing, Seen, Setting, Severity
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import changed, healthy, judge

from .balancers import HANDSHAKE, PROXIES, findings, on_one_host, outcome

NOT_ASKED = Missing(EvidenceState.NOT_ASKED, "not asked")
PAGE = (PROXIES / "nginx/healthy/page.conf").read_text()
SPECIFICATION = PAGE.replace("proxy_read_timeout 1h;", "")
HAPROXY = (PROXIES / "haproxy/healthy/page.cfg").read_text()
CADDY = (PROXIES / "caddy/healthy/layer4.Caddyfile").read_text()
LABELS = (PROXIES / "traefik-labels/healthy/list.yaml").read_text()
WITH_HEADER = PAGE.replace("proxy_pass nats_backend;", "proxy_pass nats_backend; proxy_protocol on;")
ENDS_TLS = PAGE.replace(":14222;", ":14222 ssl;")


def configured(settings: dict[str, str], *names: str, tls: bool = False, version: str = "2.15.1") -> Cluster:
    """Return the cluster with further settings in nats.config of some nodes, or of all."""
    cluster = on_one_host()
    added = tuple(Setting(tuple(key.split(".")), value, "nats.config:1") for key, value in settings.items())
    for node in cluster.nodes:
        if not names or node.name in names:
            config = node.nats_config.get()
            config = replace(config, settings=(*config.settings, *added), has_client_tls=tls)
            server = Seen(replace(node.server.get(), version=version), "VARZ")
            parts = {"nats_config": Seen(config, "nats.config"), "server": server, "greeting": NOT_ASKED}
            cluster = changed(cluster, node.name, **parts)
    return cluster


def titles(cluster: Cluster, text: str) -> list[str]:
    return [each.title for each in findings("LB008", cluster, text)]


def test_lb008_absent() -> None:
    """The WebSocket location has a timeout of one hour, and the stream server its default of ten minutes."""
    assert judge("LB008", healthy(3)).result.status is CheckStatus.PASSED


def test_the_example_of_the_specification_closes_idle_websockets() -> None:
    (found,) = findings("LB008", on_one_host(), SPECIFICATION)
    assert found.title == "location /ws of server symphony.example.com closes idle WebSocket connections after 60 s"
    assert found.evidence[0].actual == "proxy_read_timeout is 60 s by default"
    assert "add `proxy_read_timeout 1h;` next to proxy_pass" in found.remedies[0].title


@pytest.mark.parametrize("key", ["ping_interval", "websocket.ping_interval"])
def test_lb008_near_miss_frequent_pings(key: str) -> None:
    """The timeout is the default of nginx, and even two ping intervals fit into it."""
    assert outcome("LB008", configured({key: "30s"}), SPECIFICATION) == (CheckStatus.PASSED, "")


@pytest.mark.parametrize(
    ("ping", "timeout", "severity"),
    [
        ("120s", "2m", Severity.WARNING), ("120s", "121", None), ("120s", '"1m 30s"', Severity.WARNING),
        ("45s", "60s", Severity.INFO), ("600s", "5m", Severity.INFO), ("600s", "11m", None),
        ("10s", "9000ms", Severity.WARNING), ("0s", "90s", Severity.WARNING), ("120s", "1d", None),
    ],
)  # fmt: skip
def test_the_severity_follows_from_both_times(ping: str, timeout: str, severity: Severity | None) -> None:
    found = findings("LB008", configured({"ping_interval": ping}), PAGE.replace("timeout 1h", f"timeout {timeout}"))
    assert [each.severity for each in found if "WebSocket" in each.title] == ([severity] if severity else [])


def test_one_node_with_rare_pings_is_enough() -> None:
    (found,) = findings("LB008", configured({"ping_interval": "20s"}, "node1", "node2"), SPECIFICATION)
    assert [each.actual for each in found.evidence[1:]] == ["a ping every 120 s"]


def test_the_running_server_outranks_its_file() -> None:
    cluster = configured({"ping_interval": "20s"})
    server = replace(cluster.nodes[0].server.get(), settings=(("ping_interval", "120s"),))
    assert titles(changed(cluster, "node1", server=Seen(server, "VARZ")), SPECIFICATION)


def test_varz_does_not_show_the_websocket_interval_of_other_hosts() -> None:
    cluster = configured({"websocket.ping_interval": "20s"})
    server = Seen(replace(cluster.nodes[1].server.get(), settings=(("ping_interval", "120s"),)), "VARZ")
    cluster = changed(cluster, "node2", nats_config=NOT_ASKED, server=server)
    assert outcome("LB008", cluster, SPECIFICATION)[0] is CheckStatus.SKIPPED


def test_the_websocket_interval_does_not_apply_to_nats_clients() -> None:
    text = SPECIFICATION.replace("stream {", "stream { proxy_timeout 1m;")
    (title,) = titles(configured({"websocket.ping_interval": "20s"}), text)
    assert "idle NATS connections" in title


@pytest.mark.parametrize(
    ("outer", "inner", "status"),
    [
        ("proxy_read_timeout 1h;", "", CheckStatus.PASSED),
        ("proxy_read_timeout 1h;", "proxy_read_timeout 30s;", CheckStatus.FAILED),
        ("location /other { proxy_read_timeout 1h; }", "", CheckStatus.FAILED),
        ("", "proxy_read_timeout ${TIMEOUT};", CheckStatus.SKIPPED),
    ],
)
def test_nginx_inherits_the_timeout(outer: str, inner: str, status: CheckStatus) -> None:
    text = f"server {{ {outer} location /ws {{ proxy_pass http://127.0.0.1:9222; {HANDSHAKE} {inner} }} }}"
    assert outcome("LB008", on_one_host(), text)[0] is status


def test_haproxy_without_a_tunnel_timeout_has_one_finding_for_each_backend() -> None:
    found = findings("LB008", on_one_host(), HAPROXY.replace("timeout tunnel 1h", "timeout tunnel 0"))
    assert [each.remedies[0].title.split(": ")[1].partition(".")[0] for each in found] == [
        "add `timeout tunnel 1h` to backend symphony_ws",
        "add `timeout tunnel 1h` to listen nats",
    ]


def test_the_stream_timeout_of_caddy_ignores_pings() -> None:
    cluster = configured({"ping_interval": "5s"})
    (title,) = titles(cluster, CADDY.replace("lb_policy ip_hash", "stream_timeout 1m"))
    assert title.endswith("closes all WebSocket connections after 60 s")
    assert titles(cluster, CADDY.replace("lb_policy ip_hash", "stream_timeout 24h")) == []


def test_each_node_must_expect_the_proxy_protocol() -> None:
    (found,) = findings("LB004", configured({"proxy_protocol": "true"}, "node1", "node2"), WITH_HEADER)
    assert found.title.endswith("toward node3, which does not expect it")


@pytest.mark.parametrize(
    ("version", "tls", "status"),
    [("2.11.1", False, CheckStatus.FAILED), ("2.12.8", False, CheckStatus.PASSED), ("2.12.8", True, CheckStatus.FAILED),
     ("2.12.1", False, CheckStatus.FAILED), ("2.12.9", True, CheckStatus.PASSED), ("2.14.0", True, CheckStatus.FAILED),
     ("2.15.1", True, CheckStatus.PASSED)],
)  # fmt: skip
def test_the_version_decides_on_the_proxy_protocol(*, version: str, tls: bool, status: CheckStatus) -> None:
    cluster = configured({"proxy_protocol": "true"}, tls=tls, version=version)
    assert outcome("LB004", cluster, WITH_HEADER)[0] is status


def test_the_proxy_protocol_is_undecided_without_the_file_of_a_node() -> None:
    cluster = changed(configured({"proxy_protocol": "true"}), "node2", nats_config=NOT_ASKED)
    assert outcome("LB004", cluster, WITH_HEADER)[0] is CheckStatus.SKIPPED


@pytest.mark.parametrize(
    ("code", "text", "words"),
    [
        ("LB004", CADDY.replace(":4444\n", ":4444 {\nproxy_protocol v2\n}\n"), "uses the PROXY protocol"),
        ("LB004", CADDY.replace("route {", "route {\ntls"), "ends TLS"),
        ("LB003", CADDY.replace("127.0.0.1:9", "https://127.0.0.1:9"), "uses TLS"),
        ("LB004", HAPROXY.replace(":4222 check", ":4222 send-proxy-v2-ssl"), "uses the PROXY protocol"),
        ("LB004", LABELS.replace("routers.nats.entrypoints=nats", "routers.nats.tls=true"), "ends TLS"),
        (
            "LB004",
            LABELS.replace("routers.nats.entrypoints=nats", "services.nats.loadbalancer.proxyprotocol.version=2"),
            "uses the PROXY protocol",
        ),
        ("LB003", LABELS.replace("sticky.cookie.name=node", "server.scheme=https"), "uses TLS"),
    ],
    ids=range(7),
)
def test_wrappers_of_each_program(code: str, text: str, words: str) -> None:
    (found,) = findings(code, on_one_host(), text)
    assert words in found.title


def test_the_severity_of_tls_termination_follows_from_the_nodes() -> None:
    clusters = (configured({}, tls=True), configured({}), configured({"allow_non_tls": "true"}, tls=True))
    found = [each for cluster in clusters for each in findings("LB004", cluster, ENDS_TLS)]
    assert [each.severity for each in found] == [Severity.ERROR, Severity.WARNING, Severity.INFO]
    assert "not encrypted" in found[1].remedies[0].costs[0]


def test_lb004_near_miss_tls_on_both_sides() -> None:
    """The proxy ends TLS and begins it again, toward nodes whose clients begin with TLS anyway."""
    text = ENDS_TLS.replace("proxy_pass nats_backend;", "proxy_pass nats_backend; proxy_ssl on;")
    assert outcome("LB004", configured({"tls.handshake_first": "true"}, tls=True), text) == (CheckStatus.PASSED, "")
    assert len(findings("LB004", configured({}, tls=True), text)) == 1


def test_a_node_with_the_setting_is_not_said_to_lack_it() -> None:
    (found,) = findings("LB004", configured({"proxy_protocol": "true"}, tls=True, version="2.12.2"), WITH_HEADER)
    assert found.title.endswith("toward the nodes, which cannot read it")
    assert "port with TLS" in found.detail
