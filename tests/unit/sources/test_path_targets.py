"""Which addresses the doctor tries, and how often. Nothing connects here."""

from __future__ import annotations

import asyncio
from collections.abc import Container

import pytest

from symphony_doctor.formats.endpoints import parse_endpoint
from symphony_doctor.model.client_path import ClientPath, PathSource
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.load_balancer import Service
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.nats import session
from symphony_doctor.sources.path_targets import ClientTarget, find_targets
from symphony_doctor.testing import changed, healthy
from symphony_doctor.testing.load_balancers import behind, page_examples

PAGE = page_examples(
    {
        Service.UI: [f"node{at + 1}:{8080 + at}" for at in range(3)],
        Service.WEBSOCKET: [f"node{at + 1}:9222" for at in range(3)],
        Service.NATS: [f"node{at + 1}:4222" for at in range(3)],
    }
).replace("listen 443;", "listen 443 ssl;")


def targets(cluster: Cluster, *urls: str, here: Container[str] = ()) -> list[ClientTarget]:
    return find_targets(cluster, [parse_endpoint(each) for each in urls], AddressMap(), here)


def public(text: str, *urls: str, here: Container[str] = ()) -> list[tuple[str, str]]:
    """Return the URL of each listener that is tried, and the host that is connected to."""
    found = targets(behind(healthy(), text), *urls, here=here)
    return [
        (each.endpoint.url, each.address or each.endpoint.host)
        for each in found
        if each.source is PathSource.PROXY_FILE and each.blocker is None
    ]


def test_the_name_of_the_file_leads_to_all_its_listeners() -> None:
    name = "symphony.example.com"
    urls = (f"https://{name}/api/v1/ready", f"wss://{name}/ws", f"nats://{name}:4222")
    assert public(PAGE) == [(url, name) for url in urls]
    assert public(PAGE, here={"proxy.conf"}) == [(url, "127.0.0.1") for url in urls]


def test_loopback_is_not_tried_for_a_file_of_another_machine() -> None:
    assert public(PAGE.replace("symphony.example.com", "localhost")) == []
    assert public(PAGE.replace("listen ", "listen 127.0.0.1:")) == []


def test_a_file_without_names_takes_the_host_of_the_url() -> None:
    nameless = PAGE.replace("symphony.example.com", "_")
    assert public(nameless) == []
    assert ("nats://front.test:4222", "front.test") in public(nameless, "https://front.test")


def test_only_a_known_page_is_sent_as_origin() -> None:
    def origins(text: str) -> set[str]:
        return {each.page.origin for each in targets(behind(healthy(), text)) if each.page is not None}

    assert origins(PAGE) == {"https://symphony.example.com"}
    assert origins(PAGE.replace("443 ssl", "80")) == set()


def test_a_server_that_hangs_is_not_waited_for_again() -> None:
    assert "node2" in {each.node for each in targets(healthy())}
    hung = changed(healthy(), "node2", greeting=Missing.of(Reason.NO_RESPONSE, "node2:4222"))
    assert "node2" not in {each.node for each in targets(hung)}


def test_a_watch_walks_again_only_after_a_change_or_a_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    walks = []
    kept = session.Session()

    async def walk() -> tuple[ClientPath, ...]:
        walks.append(1)
        return healthy().client_paths.get()

    def count_after(state: str) -> int:
        asyncio.run(kept.paths(state, walk))
        return len(walks)

    monkeypatch.setattr(session, "PATHS_LIFETIME", float("inf"))
    assert [count_after(state) for state in ("a", "a", "restarted")] == [1, 1, 2]
    monkeypatch.setattr(session, "PATHS_LIFETIME", 0)
    assert count_after("restarted") == 3
