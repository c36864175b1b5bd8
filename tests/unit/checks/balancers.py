"""Clusters behind load balancers."""

from __future__ import annotations

from functools import cache
from pathlib import Path

from symphony_doctor.api import Cluster, Finding, Listeners, Missing, Seen
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import changed, healthy, judge
from symphony_doctor.testing.load_balancers import behind

PROXIES = Path(__file__).parents[3] / "fixtures" / "proxies"

PORTS = ((8080, 9222, 4222), (8282, 9333, 4333), (8383, 9444, 4444))


def listening(hosts: tuple[str, ...], label: str, ports: tuple[int, int, int]) -> Seen[Listeners]:
    ui, websocket, client = (Seen(port, "nats.config") for port in ports)
    return Seen(Listeners(hosts, (label,), ui, websocket, client), "nats.config")


@cache
def on_one_host() -> Cluster:
    """Three nodes with the ports of the product's page, all on loopback."""
    cluster = healthy(3)
    for number, ports in enumerate(PORTS, 1):
        cluster = changed(cluster, f"node{number}", listeners=listening(("127.0.0.1",), f"node{number}", ports))
    return cluster


@cache
def on_three_hosts() -> Cluster:
    """Three nodes with the same ports, known by the names of their hosts."""
    cluster = healthy(3)
    for number in (1, 2, 3):
        host = f"node{number}.example.com"
        cluster = changed(cluster, f"node{number}", listeners=listening((host,), f"node{number}", PORTS[0]))
    return cluster


def http(*blocks: str) -> str:
    return "http {\n" + "\n".join(blocks) + "\n}\n"


def upstream(name: str, *servers: str, method: str = "") -> str:
    return f"upstream {name} {{ {method} {' '.join(f'server {each};' for each in servers)} }}"


def location(path: str, target: str, more: str = "") -> str:
    return f"server {{ listen 80; location {path} {{ proxy_pass {target}; {more} }} }}"


HANDSHAKE = 'proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection "upgrade";'


def outcome(code: str, cluster: Cluster, *configurations: str | Missing) -> tuple[CheckStatus, str]:
    result = judge(code, behind(cluster, *configurations)).result
    return result.status, result.reason


def findings(code: str, cluster: Cluster, *configurations: str) -> tuple[Finding, ...]:
    return judge(code, behind(cluster, *configurations)).findings


def of_fixture(name: str) -> Cluster:
    return behind(on_one_host(), (PROXIES / name).read_text())
