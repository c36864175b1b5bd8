"""The doctor connects as clients do: to a real cluster, and through real proxies. Each remedy is followed."""

from __future__ import annotations

import asyncio
import contextlib
import datetime as dt
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme

from symphony_doctor.lab.certificates import CERTIFICATE, KEY, authority_of
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.sources.collect import public_address, server_address
from symphony_doctor.sources.nats.credentials import Tls, creds_file
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.gather import cluster_of, gather
from tests.support.diagnosing import Doctor
from tests.support.program import doctor
from tests.support.running_proxies import Proxy

pytestmark = pytest.mark.cluster

CODES = ("LB005", "LB006", "LB007", "UI003", "UI004")
PATIENT = ("--timeout", "60s")


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """One cluster with TLS on its client ports."""
    running = asyncio.run(Lab.create(tmp_path_factory.mktemp("paths") / "lab", nodes=3, tls=True))
    yield running
    asyncio.run(running.stop())


@pytest.fixture
def nginx(lab: Lab, tmp_path: Path) -> Proxy:
    return Proxy("nginx", lab, tmp_path)


@pytest.fixture
def closed_port() -> Iterator[int]:
    """A port that refuses connections, and that no other test can take."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound.getsockname()[1]


def look(lab: Lab, *options: object, mode: str = "both") -> tuple[list[dict[str, Any]], dict[str, str]]:
    """Return the findings above info that nothing explains, and the status of each check."""
    _, report = Doctor(lab).run(mode, *PATIENT, "--select", ",".join(CODES), *map(str, options))
    return [each for each in report["findings"] if not each["cause"] and each["severity"] != "info"], {
        each["code"]: each["status"] for each in report["checks"]
    }


def titles(lab: Lab, *options: object) -> list[str]:
    return [f"{each['code']} {each['title']}" for each in look(lab, *options)[0]]


def area(lab: Lab, *options: object) -> str:
    """Return the line of the load balancer on the screen."""
    done = doctor("run", *Doctor(lab).arguments("both"), *PATIENT, "--select", "LB", *map(str, options))
    return next(line for line in done.out.splitlines() if "Load balancer" in line)


def replacing(old: object, new: object) -> Callable[[str], str]:
    def change(text: str) -> str:
        assert str(old) in text
        return text.replace(str(old), str(new))

    return change


def to_port(lab: Lab, port: int, *services: str) -> Callable[[str], str]:
    """Return the change that sends all traffic of some services to one port."""

    def change(text: str) -> str:
        for old in (getattr(node, f"{service}_port") for node in lab.nodes for service in services):
            text = text.replace(f"127.0.0.1:{old}", f"127.0.0.1:{port}")
        return text

    return change


@contextlib.contextmanager
def reconfigured(lab: Lab, old: str, new: str) -> Iterator[None]:
    """Change nats.config of node2, and restart it. At the end, undo that as the remedy says."""

    async def change(before: str, after: str) -> None:
        await common.reconfigure(lab, "node2", before, after)
        await lab.wait_healthy()

    asyncio.run(change(old, new))
    try:
        yield
    finally:
        asyncio.run(change(new, old))


@pytest.mark.parametrize("program", ["nginx", "haproxy", "caddy"])
def test_a_proxy_that_works_passes_by_its_file_and_by_its_address(program: str, lab: Lab, tmp_path: Path) -> None:
    proxy = Proxy(program, lab, tmp_path)
    passed = dict.fromkeys(CODES, "passed") | {"UI004": "failed"}  # the note on addresses that bypass the proxy
    with proxy.running():
        by_file = passed | ({"LB007": "skipped"} if program == "caddy" else {})
        assert look(lab, "--load-balancer", proxy.file) == ([], by_file)
        assert look(lab, "--url", proxy.url, mode="nats") == ([], passed | {"LB007": "skipped"})


def test_the_check_mark_is_for_what_was_tried(lab: Lab, nginx: Proxy) -> None:
    with nginx.running():
        assert area(lab, "--load-balancer", nginx.file).split()[:5] == ["✓", "Load", "balancer", "it", "forwards"]
        assert area(lab, "--url", nginx.url).endswith("HTTP, WebSocket work; NATS was not tried")
    stopped = area(lab, "--load-balancer", nginx.file)
    assert "✓" not in stopped
    assert "not tried" in stopped


def test_lb005_fault_one_finding_if_no_node_is_reached(lab: Lab, nginx: Proxy, closed_port: int) -> None:
    """nginx runs with old addresses while its file is right. A restart reads them again."""
    with nginx.running(to_port(lab, closed_port, "ui", "websocket", "client")):
        nginx.file.write_text(nginx.text)
        for options in (("--load-balancer", nginx.file), ("--url", nginx.url, "--url", nginx.nats_url)):
            (found,), statuses = look(lab, *options)
            assert found["title"] == f"The load balancer at {nginx.url} returned HTTP 502"
            assert "works without the load balancer on node1, node2 and node3" in found["detail"]
            assert found["remedies"][0]["title"].startswith("Reload the load balancer")
            assert [statuses[code] for code in CODES[:3]] == ["failed"] * 3
    with nginx.running():
        assert titles(lab, "--load-balancer", nginx.file) == []


def test_lb005_fault_nothing_listens(lab: Lab, closed_port: int) -> None:
    """The load balancer has stopped."""
    url = f"http://127.0.0.1:{closed_port}"
    assert titles(lab, "--url", url) == [f"LB005 The load balancer at {url} refuses connections"]


def test_lb005_fault_certificates(lab: Lab, nginx: Proxy) -> None:
    """The certificate is for another name, or has expired. A new one ends the finding."""
    past = {"not_before": dt.datetime(2020, 1, 1, tzinfo=dt.UTC)}
    past["not_after"] = past["not_before"] + dt.timedelta(days=90)
    for names, validity, state in (
        (("other.test",), {}, "is not valid for localhost"),
        (("localhost",), past, "has expired"),
    ):
        nginx.certify(*names, **validity)
        with nginx.running():
            assert titles(lab, "--url", nginx.url) == [f"LB005 The certificate of {nginx.url} {state}"]
    nginx.certify("localhost")
    with nginx.running():
        assert titles(lab, "--url", nginx.url) == []


def test_lb005_fault_an_incomplete_chain(lab: Lab, nginx: Proxy) -> None:
    """The file of nginx lacks the intermediate certificate. The finding ends when it is appended."""
    issued = authority_of(lab.root).create_child_ca().issue_cert("localhost")
    issued.private_key_pem.write_to_path(nginx.folder / "front.pem")
    incomplete = f"LB005 The certificate chain of {nginx.url} is probably incomplete"
    for certificate, expected in zip(issued.cert_chain_pems, ([incomplete], []), strict=True):
        certificate.write_to_path(nginx.folder / "front.pem", append=True)
        with nginx.running():
            assert titles(lab, "--url", nginx.url) == expected


def test_the_doctor_logs_in_only_over_a_verified_connection(lab: Lab, nginx: Proxy) -> None:
    def last_stages() -> dict[str, str]:
        request = Request(
            servers=tuple(server_address(node.client_url) for node in lab.nodes),
            credentials=creds_file(lab.system_credentials),
            tls=Tls(lab.authority),
            urls=(public_address(nginx.url), public_address(nginx.nats_url)),
            seconds=60,
        )
        with nginx.running():
            paths = cluster_of(asyncio.run(gather(request, new_secrets()))).client_paths.get()
        return {each.protocol: each.stage for each in paths if each.is_public and each.failure is None}

    assert last_stages() == {"HTTP": "proxy", "WebSocket": "login", "NATS": "login"}
    stranger = trustme.CA().issue_cert("localhost")
    stranger.private_key_and_cert_chain_pem.write_to_path(nginx.folder / "front.pem")
    assert last_stages() == {"HTTP": "proxy", "WebSocket": "greeting", "NATS": "login"}


def test_lb005_near_miss_a_login_page_and_an_unknown_ca(lab: Lab, nginx: Proxy, closed_port: int) -> None:
    """Neither proves that users cannot connect. The redirect to another host is not followed."""
    with socket.create_server(("127.0.0.1", 0)) as elsewhere:
        target = f"https://127.0.0.1:{elsewhere.getsockname()[1]}/api/v1/ready"
        with nginx.running(replacing("proxy_pass http://symphony_http;", f"return 302 {target};")):
            found, statuses = look(lab, "--url", nginx.url)
        assert (found, statuses["LB005"]) == ([], "skipped")
        elsewhere.settimeout(0)
        with pytest.raises(BlockingIOError):
            elsewhere.accept()
    with nginx.running():
        done = doctor("run", "--url", nginx.url, *PATIENT, "--no-inventory", "-s", f"127.0.0.1:{closed_port}", "--json")
    assert done.check("LB005")["status"] == "skipped"
    assert "use --tlsca" in done.check("LB005")["reason"]


def test_lb006_fault_the_upgrade_is_not_forwarded(lab: Lab, nginx: Proxy) -> None:
    """The header Upgrade is missing. With the file, the line is the cause, and the failed handshake its symptom."""
    with nginx.running(replacing("proxy_set_header Upgrade $http_upgrade;", "")):
        (title,) = titles(lab, "--url", nginx.url)
        assert "/ws does not forward" in title
        assert "HTTP 400" in title
        _, report = Doctor(lab).run("both", *PATIENT, "--select", "LB003,LB006", "--load-balancer", str(nginx.file))
        assert [(each["code"], bool(each["cause"])) for each in report["findings"]] == [
            ("LB003", False),
            ("LB006", True),
        ]
    with nginx.running():
        assert titles(lab, "--url", nginx.url) == []


def test_lb006_fault_the_path_leads_to_the_ui(lab: Lab) -> None:
    """The given address of the WebSocket is served by the UI port."""
    url = f"ws://127.0.0.1:{lab.nodes[0].ui_port}/ws"
    assert titles(lab, "--url", url) == [f"LB006 The load balancer at {url} returns HTTP 404 instead of a WebSocket"]


def test_lb006_near_miss_the_websocket_has_another_path(lab: Lab) -> None:
    """/ws is only a guess."""
    found, statuses = look(lab, "--url", f"http://127.0.0.1:{lab.nodes[0].ui_port}")
    assert (found, statuses["LB005"], statuses["LB006"]) == ([], "passed", "skipped")


def test_lb007_fault_one_of_three_connections(lab: Lab, tmp_path: Path, closed_port: int) -> None:
    """HAProxy takes turns among three servers without health checks, and one has a wrong port."""
    proxy = Proxy("haproxy", lab, tmp_path)
    wrong = replacing(f"127.0.0.1:{lab.nodes[1].client_port}", f"127.0.0.1:{closed_port}")
    with proxy.running(lambda text: wrong(text).replace("mode tcp", "mode tcp\n  retries 0\n  balance roundrobin")):
        (title,) = titles(lab, "--url", proxy.nats_url)
        assert title.endswith("closes without a NATS greeting (1 of 3 connections)")
    with proxy.running():
        assert titles(lab, "--url", proxy.nats_url) == []


def test_lb007_fault_the_proxy_ends_tls(start: Callable[..., Lab], lab: Lab, nginx: Proxy) -> None:
    """nginx waits for a handshake on the NATS port of a server without TLS. Without `ssl` clients connect."""
    plain = start(nodes=1)
    passed = to_port(lab, plain.nodes[0].client_port, "client")
    pem = nginx.folder / "front.pem"
    ending = replacing(f":{nginx.nats};", f":{nginx.nats} ssl; ssl_certificate {pem}; ssl_certificate_key {pem};")
    with nginx.running(lambda text: ending(passed(text))):
        (title,) = titles(plain, "--url", nginx.nats_url)
    assert "ends TLS itself" in title
    with nginx.running(passed):
        assert titles(plain, "--url", nginx.nats_url) == []


def test_lb007_fault_another_cluster(lab: Lab, tmp_path: Path) -> None:
    """The address leads to a server of another cluster with the same names."""
    other = asyncio.run(Lab.create(tmp_path / "other", nodes=1))
    try:
        (title,) = titles(lab, "--url", other.nodes[0].client_url)
    finally:
        asyncio.run(other.stop())
    assert title.startswith("LB007")
    assert "leads to another cluster: node1" in title


def test_ui003_fault(lab: Lab, nginx: Proxy) -> None:
    """node2 allows only the former address of the user interface. It is not a fault for pages of that address."""
    allowed = f'websocket {{\n  allowed_origins: ["https://localhost:{nginx.web}"]\n'
    with nginx.running(), reconfigured(lab, "websocket {\n", allowed):
        assert titles(lab, "--url", nginx.url) == []
        assert look(lab)[1]["UI003"] == "passed"
        other = f"https://127.0.0.1:{nginx.web}"
        assert titles(lab, "--url", other) == [f"UI003 node2 refuses WebSockets from pages of {other}"]
    with nginx.running():
        assert titles(lab, "--url", other) == []


def test_ui003_fault_a_client_certificate_is_demanded(lab: Lab) -> None:
    """The WebSocket port of node2 verifies its clients. Without `verify` it accepts them."""
    files = f'cert_file: "tls/{CERTIFICATE}", key_file: "tls/{KEY}", ca_file: "{lab.authority}"'
    with reconfigured(lab, "no_tls: true", f"tls {{ {files}, verify: true }}"):
        assert titles(lab) == ["UI003 node2 demands a client certificate on the WebSocket port"]
        with reconfigured(lab, ", verify: true }", ", verify: false }"):
            assert look(lab)[1]["UI003"] == "passed"


def test_ui004_fault_browsers_get_addresses_that_bypass_the_proxy(start: Callable[..., Lab], tmp_path: Path) -> None:
    """The WebSocket ports have no TLS, and the public address has. With no_advertise the note is gone."""
    own = start(nodes=3, tls=True)
    proxy = Proxy("nginx", own, tmp_path)
    with proxy.running():
        assert look(own, "--url", proxy.url)[1]["UI004"] == "failed"
        for node in own.nodes:
            asyncio.run(common.reconfigure(own, node.name, "cluster {\n", "cluster {\n  no_advertise: true\n"))
        asyncio.run(own.wait_healthy())
    with proxy.running():
        assert look(own, "--url", proxy.url)[1]["UI004"] == "passed"


def test_ui004_fault(lab: Lab, closed_port: int) -> None:
    """client_advertise has a port on which nothing listens. Without the setting the finding is gone."""
    address = f"127.0.0.1:{closed_port}"
    with reconfigured(lab, "server_name: node2\n", f'server_name: node2\nclient_advertise: "{address}"\n'):
        assert titles(lab) == [f"UI004 node2 advertises {address} to clients, which refuses connections"]
    assert titles(lab) == []


def test_the_paths_survive_an_anonymous_bundle(lab: Lab, nginx: Proxy, tmp_path: Path) -> None:
    bundle = tmp_path / "bundle.tar.gz"
    with nginx.running(replacing("proxy_set_header Upgrade $http_upgrade;", "")):
        options = (*Doctor(lab).arguments("both"), *PATIENT, "--url", nginx.url, "--samples", "1")
        doctor("bundle", "collect", *options, "--anonymize", "--output", bundle)
    done = doctor("run", "--bundle", bundle, "--select", ",".join(CODES), "--json")
    assert (done.codes, done.check("LB005")["status"]) == ({"LB006"}, "passed")
