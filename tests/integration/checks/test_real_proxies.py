"""Verdicts on the files of load balancers against the real programs, before and after the remedy.

The timeouts in docs/client-paths.md were established with nginx 1.22.1, HAProxy 2.6.12, Caddy 2.11.2 and Traefik 3.7.1.
"""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import socket
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trustme

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from tests.support.real_proxies import SECONDS, Client, Proxy, connected

pytestmark = pytest.mark.cluster

TRAEFIK_TIMEOUT = "--entrypoints.web.transport.respondingtimeouts"
POLICY = "default-src 'self'; script-src 'self' blob:; connect-src 'self' wss: ws: https://login.example.com"
HEADERS = {
    "nginx": f'add_header Content-Security-Policy "{POLICY}" always;',
    "haproxy": f'http-response set-header Content-Security-Policy "{POLICY}"',
    "caddy": f'header Content-Security-Policy "{POLICY}"',
    "traefik": f'contentSecurityPolicy: "{POLICY}"',
}


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    running = asyncio.run(Lab.create(tmp_path_factory.mktemp("proxied") / "lab", nodes=1, user_accounts=1))
    yield running
    asyncio.run(running.stop())


def outlast_two_cuts(cutting: Proxy, client: Client, *, is_websocket: bool) -> None:
    """Leave a client idle while a proxy closes two others. The first ping of the server can shorten only one pause."""
    for _ in range(2):
        with connected(cutting, is_websocket=is_websocket) as other:
            other.wait_until_closed()
    client.ping()


@pytest.mark.parametrize(
    ("program", "kind", "lines"),
    [
        ("nginx", "WebSocket", {"websocket": "proxy_read_timeout 1s;"}),
        ("nginx", "NATS", {"websocket": "proxy_read_timeout 1h;", "nats": "proxy_timeout 1;"}),
        ("haproxy", "WebSocket", {"page": "timeout client 1000"}),
        ("haproxy", "NATS", {"nats": "timeout server 1s"}),
        ("haproxy", "WebSocket", {"defaults": "timeout server 1h", "websocket": "timeout tunnel 1s"}),
        ("caddy", "WebSocket", {"websocket": "transport http {\nread_timeout 1s\n}"}),
    ],
)
def test_lb008_fault(lab: Lab, tmp_path: Path, program: str, kind: str, lines: dict[str, str]) -> None:
    """The proxy closes an idle client. With the line of the remedy, it keeps one."""
    broken, mended = (Proxy(program, lab, tmp_path, **lines) for _ in range(2))
    (found,) = mended.findings("LB008")
    assert found["severity"] == "warning"
    assert found["title"].endswith(f"closes idle {kind} connections after 1 s")

    mended.follow(found)

    assert mended.findings("LB008") == []
    is_websocket = kind == "WebSocket"
    with broken.running(), mended.running(), connected(mended, is_websocket=is_websocket) as client:
        outlast_two_cuts(broken, client, is_websocket=is_websocket)


@pytest.mark.parametrize(
    ("program", "lines"),
    [
        ("nginx", {"websocket": "proxy_read_timeout 1h; proxy_send_timeout 1s; send_timeout 1s;"}),
        ("haproxy", {"defaults": "timeout client 1s\ntimeout server 1s\ntimeout tunnel 1h"}),
        ("caddy", {"websocket": "transport http {\nwrite_timeout 1s\nkeepalive 1s\n}"}),
        ("traefik", {"options": f"{TRAEFIK_TIMEOUT}.readtimeout=1s {TRAEFIK_TIMEOUT}.idletimeout=1s"}),
    ],
)
def test_lb008_near_miss_other_timeouts(lab: Lab, tmp_path: Path, program: str, lines: dict[str, str]) -> None:
    """Short timeouts that do not apply to an open WebSocket."""
    proxy = Proxy(program, lab, tmp_path, **lines)
    cutting = Proxy("haproxy", lab, tmp_path, page="timeout client 1s")
    assert proxy.findings("LB008") == []
    with cutting.running(), proxy.running(), connected(proxy, is_websocket=True) as client:
        outlast_two_cuts(cutting, client, is_websocket=True)


@pytest.mark.parametrize(
    ("program", "code", "place", "words"),
    [
        ("nginx", "LB004", "nats", "proxy_protocol on;"),
        ("haproxy", "LB004", "client", "send-proxy-v2"),
        ("haproxy", "LB003", "server", "send-proxy"),
        ("traefik", "LB004", "nats", "proxyProtocol: {version: 1}"),
        ("caddy", "LB003", "websocket", "transport http {\ntls\n}"),
    ],
)
def test_the_nodes_refuse_a_wrapper(lab: Lab, tmp_path: Path, program: str, code: str, place: str, words: str) -> None:
    proxy = Proxy(program, lab, tmp_path, **{place: words})
    is_websocket = code == "LB003"
    (found,) = proxy.findings(code)
    assert "do not expect it" in found["title"]
    with proxy.running(), pytest.raises(ConnectionError):
        Client(lab, proxy.web if is_websocket else proxy.nats, is_websocket=is_websocket)

    proxy.remove(words)

    assert proxy.findings(code) == []
    with proxy.running(), connected(proxy, is_websocket=is_websocket) as client:
        client.ping()


def test_lb004_near_miss_only_the_nats_port_reads_the_proxy_header(start: Callable[..., Lab], tmp_path: Path) -> None:
    """With proxy_protocol in nats.config, NATS clients connect, and WebSocket handshakes still fail."""
    lab = start(nodes=1, user_accounts=1)
    proxy = Proxy("haproxy", lab, tmp_path, client="send-proxy-v2", server="send-proxy-v2")
    asyncio.run(common.reconfigure(lab, "node1", "websocket {\n", "proxy_protocol: true\nwebsocket {\n"))

    assert proxy.findings("LB004") == []
    assert "PROXY" in proxy.findings("LB003")[0]["title"]
    with proxy.running(), connected(proxy, is_websocket=False), pytest.raises(ConnectionError):
        Client(lab, proxy.web, is_websocket=True)


@pytest.mark.parametrize("program", ["nginx", "haproxy", "traefik"])
def test_lb004_fault_the_proxy_ends_tls(lab: Lab, tmp_path: Path, program: str) -> None:
    """The greeting comes only after a TLS handshake, which an ordinary client does not begin."""
    pem = tmp_path / "proxy.pem"
    trustme.CA().issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(pem)
    words = {"nginx": "ssl", "haproxy": f"ssl crt {pem}", "traefik": "tls: {}"}[program]
    files = f"ssl_certificate {pem}; ssl_certificate_key {pem};" if program == "nginx" else ""
    proxy = Proxy(program, lab, tmp_path, listener=words, nats=files)
    (found,) = proxy.findings("LB004")
    assert found["title"].endswith("ends TLS on the NATS port")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # Traefik makes a certificate of its own
    with (
        proxy.running(),
        socket.create_connection(("127.0.0.1", proxy.nats), SECONDS) as plain,
        context.wrap_socket(plain) as secure,
    ):
        assert secure.recv(5) == b"INFO "

    proxy.remove(f" {words}\n" if program == "nginx" else words)

    assert proxy.findings("LB004") == []
    with proxy.running(), connected(proxy, is_websocket=False) as client:
        client.ping()


@pytest.mark.parametrize("program", HEADERS)
def test_lb009_fault(lab: Lab, tmp_path: Path, program: str) -> None:
    """The policy that the program really sends lacks 'unsafe-eval'."""
    proxy = Proxy(program, lab, tmp_path, page=HEADERS[program])
    with (
        proxy.running(),
        contextlib.closing(http.client.HTTPConnection("127.0.0.1", proxy.web, timeout=SECONDS)) as page,
    ):
        page.request("GET", "/api/v1/ready")
        assert page.getresponse().headers.get_all("Content-Security-Policy") == [POLICY]
    (found,) = proxy.findings("LB009")
    assert found["title"].endswith("blocks extension pages")
    line = 1 + proxy.file.read_text().partition(POLICY)[0].count("\n")
    assert f":{line} on the load balancer: add `'unsafe-eval'` to script-src" in found["remedies"][0]["title"]

    proxy.file.write_text(proxy.file.read_text().replace("script-src", "script-src 'unsafe-eval'"))

    assert proxy.findings("LB009") == []
