"""LB002 to LB004: what is said of what was found, and that one pool does not hide another."""

from __future__ import annotations

import pytest

from symphony_doctor.api import Subject
from symphony_doctor.testing import judge

from .balancers import findings, http, location, of_fixture, on_three_hosts, upstream


@pytest.mark.parametrize(
    ("code", "name", "subject", "what", "test"),
    [
        (
            "LB002",
            "nginx/lb002/round-robin.conf",
            "upstream symphony_ws",
            "add `ip_hash` to keep each client on one node",
            "nginx -t",
        ),
        (
            "LB002",
            "haproxy/lb002/round-robin.cfg",
            "backend symphony_ws",
            "add `balance source` to keep each client on one node",
            "haproxy -c",
        ),
        (
            "LB003",
            "nginx/lb003/no-upgrade.conf",
            "location /ws of server symphony.example.com",
            "forward the handshake with proxy_set_header Upgrade $http_upgrade",
            "nginx -t",
        ),
        (
            "LB003",
            "haproxy/lb003/upgrade-deleted.cfg",
            "frontend https",
            "remove the rules that change the handshake (http-request del-header Upgrade)",
            "haproxy -c",
        ),
        (
            "LB004",
            "nginx/lb004/nats-in-http.conf",
            "upstream nats_backend",
            "move it into a stream block, with its upstream",
            "nginx -t",
        ),
        (
            "LB004",
            "haproxy/lb004/nats-in-http.cfg",
            "listen nats",
            "set mode tcp, in the frontend as well",
            "haproxy -c",
        ),
    ],
)
def test_what_to_change_is_said_for_each_program(code: str, name: str, subject: str, what: str, test: str) -> None:
    """The remedy names the very line, tests the file with the program that reads it, and reloads that."""
    (finding,) = judge(code, of_fixture(name)).findings
    remedy = finding.remedies[0]
    where = finding.evidence[0].where
    assert finding.subject == Subject("setting", f"proxy.conf: {subject}")
    assert remedy.text == f"Edit {where} on the load balancer: {what}. Then: Test the file, and reload"
    assert remedy.lines[0] == f"# Edit proxy.conf line {where.partition(':')[2]}"
    assert remedy.lines[1].startswith(f"sudo {test}")
    assert remedy.lines[1].endswith(f"&& sudo systemctl reload {name.partition('/')[0]}")


@pytest.mark.parametrize(
    ("code", "name", "expected", "actual"),
    [
        ("LB002", "nginx/lb002/round-robin.conf", "ip_hash", "no ip_hash, hash or sticky"),
        (
            "LB004",
            "nginx/lb004/nats-in-http.conf",
            "a stream block",
            "location /nats of server symphony.example.com, in http",
        ),
        ("LB004", "haproxy/lb004/nats-in-http.cfg", "mode tcp", "listen nats, in mode http"),
    ],
)
def test_what_stands_in_the_file_is_the_evidence(code: str, name: str, expected: str, actual: str) -> None:
    (entry,) = judge(code, of_fixture(name)).findings[0].evidence
    assert (entry.expected, entry.actual) == (expected, actual)


def test_lb002_looks_at_every_upstream() -> None:
    """One that is right, one with a single server and one that cannot be judged do not hide the fourth."""
    methods = {"a": "ip_hash;", "b": "", "c": "hash $mapped;", "d": ""}
    hosts = {"a": (1, 2), "b": (1,), "c": (1, 2), "d": (2, 3)}
    blocks = [
        upstream(name, *(f"node{number}.example.com:9222" for number in hosts[name]), method=method)
        for name, method in methods.items()
    ]
    (found,) = findings(
        "LB002", on_three_hosts(), http(*blocks, *(location(f"/{name}", f"http://{name}") for name in methods))
    )
    assert found.subject.name == "proxy.conf: upstream d"


def test_lb002_in_a_stream_block_has_no_ip_hash() -> None:
    """nginx knows ip_hash in http alone: plain TCP is kept on a node by a hash of the address."""
    ws = upstream("ws", *(f"node{number}.example.com:9222" for number in (1, 2, 3)))
    (found,) = findings("LB002", on_three_hosts(), f"stream {{ {ws} server {{ listen 443; proxy_pass ws; }} }}")
    assert found.evidence[0].expected == "hash $remote_addr consistent"


def test_lb003_names_each_line_that_lacks() -> None:
    text = http(location("/ws", "http://node1.example.com:9222"))
    (found,) = findings("LB003", on_three_hosts(), text)
    assert [entry.expected for entry in found.evidence] == [
        "proxy_http_version 1.1",
        "proxy_set_header Upgrade $http_upgrade",
        'proxy_set_header Connection "upgrade"',
    ]
    assert "400 Bad Request" in found.detail


@pytest.mark.parametrize("name", ["no-version", "old-version"])
def test_lb003_tells_that_some_servers_take_the_older_version(name: str) -> None:
    (found,) = judge("LB003", of_fixture(f"nginx/lb003/{name}.conf")).findings
    assert "Only some servers also accept HTTP/1.0" in found.detail


def test_lb004_looks_at_every_upstream() -> None:
    """That one port is forwarded as plain TCP is no excuse for the other."""
    plain = f"stream {{ {upstream('a', 'node1.example.com:4222')} server {{ listen 4222; proxy_pass a; }} }}"
    (found,) = findings("LB004", on_three_hosts(), http(location("/nats", "http://node2.example.com:4222")) + plain)
    assert "node2.example.com:4222 " in found.title
    assert "as HTTP" in found.title
