"""`probe` through real proxies, by NATS with TLS and by WebSocket."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from symphony_doctor.lab.cluster import Lab
from tests.support.how_to import Documented
from tests.support.probing import arguments, probe, refusing_port, statuses
from tests.support.running_proxies import Proxy

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    made = asyncio.run(Lab.create(tmp_path_factory.mktemp("probe") / "lab", user_accounts=0, tls=True))
    yield made
    asyncio.run(made.stop())


def websocket_of(proxy: Proxy) -> str:
    return f"wss://localhost:{proxy.web}/ws"


def test_the_web_address_alone_leads_to_the_websocket(lab: Lab, documented: Documented, tmp_path: Path) -> None:
    documented.take("probe --url")  # also if the test is skipped
    proxy = Proxy("nginx", lab, tmp_path)
    with proxy.running():
        names = {"https://symphony.example.com": proxy.url}
        done = documented.run("probe --url", tmp_path, names=names, more=[*arguments(lab, "--json")[1:]])
    assert statuses(done)[websocket_of(proxy)] == {"passed"}


@pytest.mark.parametrize("program", ["nginx", "haproxy", "caddy"])
def test_the_listeners_in_a_proxy_file(lab: Lab, tmp_path: Path, program: str) -> None:
    proxy = Proxy(program, lab, tmp_path)
    with proxy.running():
        done = probe(lab, "--load-balancer", proxy.file)
    public = [each["name"].partition(":")[0] for each in done.report["probe"]["clients"] if each["public"]]
    assert (done.status, public) == (0, ["wss"] if program == "caddy" else ["wss", "nats"])
    assert set().union(*statuses(done).values()) == {"passed"}


def test_pr001_fault_the_proxy_reaches_no_websocket(lab: Lab, tmp_path: Path) -> None:
    """The proxy forwards WebSockets to a closed port, and browsers get 502."""
    proxy = Proxy("nginx", lab, tmp_path)

    def to_closed_port(text: str) -> str:
        for node in lab.nodes:
            text = text.replace(f"127.0.0.1:{node.websocket_port}", f"127.0.0.1:{port}")
        return text

    with refusing_port() as port, proxy.running(to_closed_port):
        done = probe(lab, "--url", proxy.url, "--url", proxy.nats_url)
    (finding,) = done.report["findings"]
    assert (done.status, finding["subject"]["name"]) == (1, websocket_of(proxy))
    assert "HTTP 502" in finding["detail"]
    assert statuses(done)[proxy.nats_url] == {"passed"}


def test_pr001_near_miss_a_websocket_at_another_path(lab: Lab, tmp_path: Path) -> None:
    """The usual path of the WebSocket is only a guess."""
    proxy = Proxy("nginx", lab, tmp_path)
    with proxy.running(lambda text: text.replace("location /ws", "location /nats")):
        guessed = probe(lab, "--url", proxy.url)
        given = probe(lab, "--url", proxy.url, "--url", f"wss://localhost:{proxy.web}/nats")
    assert (guessed.status, guessed.codes, given.status) == (3, set(), 0)
