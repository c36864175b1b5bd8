"""Where clients reach a load balancer: addresses, TLS, names and paths in the files of each program."""

from __future__ import annotations

import pytest

from symphony_doctor.formats.position import FormatError
from symphony_doctor.formats.proxies import by_content
from symphony_doctor.model.load_balancer import Forwarding


def forwardings(text: str) -> list[Forwarding]:
    pools = by_content.parse(text.encode(), "proxy.conf", lambda _: (), str).pools
    return [each for pool in pools for each in pool.used_by]


def addresses(text: str) -> list[tuple[str, int | None, bool | None, tuple[str, ...]]]:
    return [(each.host, each.port, each.tls, each.names) for each in forwardings(text)[0].listeners]


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("", [("", 80, False, ())]),
        ("listen [::]:443 ssl; listen 443 quic; listen unix:/a; server_name _;", [("", 443, True, ())]),
        ("listen 10.0.0.1; server_name .A.test ~^b;", [("10.0.0.1", 80, False, ("a.test", "*.a.test"))]),
        ("listen 8443;", [("", 8443, True, ())]),
    ],
)
def test_nginx(lines: str, expected: object) -> None:
    other = "server { listen 8443 ssl; }"
    assert addresses(f"server {{ {lines} location / {{ proxy_pass http://a; }} }} {other}") == expected


def test_only_the_default_server_of_nginx_takes_other_names() -> None:
    servers = (f"server {{ listen 443 ssl{more}; location / {{ proxy_pass http://a; }} }}" for more in ("", " default"))
    listeners = [each.listeners[0] for each in forwardings(f"ssl_certificate /a.pem; {''.join(servers)}")]
    assert [(each.takes_other_names, *each.certificate_files) for each in listeners] == [
        (False, "/a.pem"),
        (True, "/a.pem"),
    ]


@pytest.mark.parametrize(
    ("location", "path"),
    [("= /ws", "/ws"), ("^~ /ws/", "/ws/"), ("~ ^/ws(.*)$", "/ws"), ("~ \\.js$", None), ("@named", None)],
)
def test_paths_of_nginx(location: str, path: str | None) -> None:
    assert forwardings(f"server {{ location {location} {{ proxy_pass http://a; }} }}")[0].path == path


@pytest.mark.parametrize(
    ("condition", "path", "names"),
    [
        ("if { path -m beg /ws }", "/ws", ()),
        ("if ours { path_beg -i /ws /nats }", "/ws", ("a.test",)),
        ("if { hdr(Upgrade) -i WebSocket } || { src 10.0.0.1 }", "/", ()),
        ("if { src 10.0.0.1 }", None, ()),
        ("if !ours", None, ()),
        ("unless { path_beg /ws }", None, ()),
    ],
)
def test_haproxy(condition: str, path: str | None, names: tuple[str, ...]) -> None:
    text = (
        "global\n crt-base /certs\ndefaults\n mode http\nfrontend f\n bind :::443,10.0.0.1:8443 ssl crt a.pem\n"
        f" acl ours hdr(host) -i a.test\n use_backend b {condition}\nbackend b\n server a a:1\n"
    )
    (found,) = forwardings(text)
    assert (found.path, found.listeners[0].certificate_files) == (path, ("/certs/a.pem",))
    assert addresses(text) == [("", 443, True, names), ("10.0.0.1", 8443, True, names)]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a.test, http://b.test {\nreverse_proxy a\n}", [("", 443, True, ("a.test",)), ("", 80, False, ("b.test",))]),
        (":8080\nbind 10.0.0.1\nreverse_proxy a", [("10.0.0.1", 8080, False, ())]),
        ("{\nhttps_port 8443\n}\n(s) {\nreverse_proxy a\n}\na.test {\nimport s\n}", [("", 8443, True, ("a.test",))]),
        ("{$SITE} {\nreverse_proxy a\n}", []),
    ],
)
def test_caddy(text: str, expected: object) -> None:
    assert addresses(text) == expected


@pytest.mark.parametrize(
    ("lines", "path"),
    [
        ("handle_path /ws/* {\nreverse_proxy a\n}", "/ws/"),
        ("@ws {\nheader Connection *Upgrade*\npath /ws\n}\nreverse_proxy @ws a", "/ws"),
        ("@ws remote_ip 10.0.0.1\nreverse_proxy @ws a", None),
    ],
)
def test_paths_of_caddy(lines: str, path: str | None) -> None:
    assert forwardings(f"a.test {{\n{lines}\n}}")[0].path == path


def test_snippets_of_caddy_that_import_themselves() -> None:
    with pytest.raises(FormatError, match="imports of a limited size"):
        forwardings("(s) {\nimport s\nreverse_proxy a\n}\n")


def test_labels_of_traefik_have_the_published_port() -> None:
    text = """\
services:
  traefik:
    command: [--entrypoints.web.address=:80, --entrypoints.secure.address=:443, --entrypoints.secure.http.tls=true]
    ports: ["127.0.0.1:8443:443"]
  node1:
    labels:
      traefik.http.routers.ws.rule: Host(`a.test`) && PathPrefix(`/ws`)
      traefik.http.routers.ws.entrypoints: secure,web
      traefik.http.services.ws.loadbalancer.server.port: 9222
"""
    assert forwardings(text)[0].path == "/ws"
    assert addresses(text) == [("127.0.0.1", 8443, True, ("a.test",)), ("", None, False, ("a.test",))]
