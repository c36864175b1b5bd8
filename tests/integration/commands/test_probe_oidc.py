"""`probe` and the discovery document of the OIDC provider: a small HTTPS server, and once a real provider."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import trustme

from symphony_doctor.diagnosis.probe.oidc import LARGEST_DOCUMENT, WELL_KNOWN
from tests.support.probing import refusing_port
from tests.support.program import Done, call, doctor

CA = trustme.CA()
PATH = f"/realms/symphony{WELL_KNOWN}"


@dataclass
class Provider:
    """An HTTPS server with the status, the Location header and the body of each path."""

    port: int
    pages: dict[str, tuple[int, str, bytes]] = field(default_factory=dict)
    requests: list[str] = field(default_factory=list)

    @property
    def issuer(self) -> str:
        return f"127.0.0.1:{self.port}/realms/symphony"

    def publish(self, path: str = PATH, **changes: object) -> None:
        document = {
            "issuer": f"https://{self.issuer}",
            "code_challenge_methods_supported": ["plain", "S256"],
            "id_token_signing_alg_values_supported": ["ES256", "RS256"],
            "scopes_supported": ["openid", "profile", "email", "offline_access", "groups"],
        } | changes
        self.pages[path] = 200, "", json.dumps({key: each for key, each in document.items() if each}).encode()


@contextlib.contextmanager
def serving(name: str = "127.0.0.1", **certificate: Any) -> Iterator[Provider]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            made.requests.append(self.path)
            status, location, body = made.pages.get(self.path, (404, "", b""))
            self.send_response(status)
            self.send_header("Location", location)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            with contextlib.suppress(OSError):
                self.wfile.write(body)

        def log_message(self, *_: object, **__: object) -> None:
            pass

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    CA.issue_cert(name, **certificate).configure_cert(context)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        made = Provider(server.server_port)
        made.publish()
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield made
        finally:
            server.shutdown()


@pytest.fixture
def provider() -> Iterator[Provider]:
    with serving() as made:
        yield made


@contextlib.contextmanager
def node_with(issuer: str, place: Path) -> Iterator[list[str | Path]]:
    """Write a node that is stopped, and give its options."""
    with refusing_port() as ui, refusing_port() as client:
        yield _write_node(issuer, place, ui, client)


def _write_node(issuer: str, place: Path, ui: int, client: int) -> list[str | Path]:
    config = {"network": {"uiport": ui}, "oidc": {"issuer": issuer, "clientid": "a", "uiclientid": "b"}}
    (place / "symphony.config").write_text(json.dumps(config))
    (place / "nats.config").write_text(f"server_name: node1\nhost: 127.0.0.1\nport: {client}\n")
    CA.cert_pem.write_to_path(place / "ca.pem")
    return ["--node", place, "--json", "--timeout", "60s"]


def discover(issuer: str, place: Path, *, has_ca: bool = True) -> Done:
    more = ["--tlsca", place / "ca.pem"] if has_ca else []
    with node_with(issuer, place) as node:
        return doctor("probe", *node, *more, "--select", "PR005", within=120)


def found(done: Done) -> list[tuple[str, str]]:
    return [(each["severity"], each["subject"]["name"].rpartition(" ")[2]) for each in done.report["findings"]]


def test_pr005_absent(provider: Provider, tmp_path: Path) -> None:
    """The provider offers all that Symphony requires."""
    done = discover(provider.issuer, tmp_path)
    assert (done.status, done.check("PR005")["status"], provider.requests) == (0, "passed", [PATH])


def test_run_does_not_leave_the_cluster(provider: Provider, tmp_path: Path) -> None:
    with node_with(provider.issuer, tmp_path) as node:
        assert doctor("run", *node, "--tlsca", tmp_path / "ca.pem").report["checks"]
    assert provider.requests == []


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"issuer": "http://keycloak:8080/realms/symphony"}, ("error", "issuer")),
        ({"code_challenge_methods_supported": ["plain"]}, ("error", "S256")),
        ({"id_token_signing_alg_values_supported": ["ES256"]}, ("error", "RS256")),
        ({"scopes_supported": ["openid", "profile", "email"]}, ("warning", "scopes")),
        ({"issuer": None}, ("error", "document")),
        ({"scopes_supported": 7}, ("error", "document")),
    ],
    ids=["issuer", "S256", "RS256", "scopes", "no issuer", "wrong type"],
)
def test_pr005_fault_in_the_document(
    provider: Provider, tmp_path: Path, changes: dict[str, object], expected: tuple[str, str]
) -> None:
    """The document names another issuer, or lacks S256, RS256 or a scope."""
    provider.publish(**changes)
    assert found(discover(provider.issuer, tmp_path)) == [expected]


@pytest.mark.parametrize("page", [(404, "", b""), (502, "", b""), (200, "", b"<html>"), (302, PATH, b"")])
def test_pr005_fault_no_document(provider: Provider, tmp_path: Path, page: tuple[int, str, bytes]) -> None:
    """The provider returns an error, a web page, or redirects in a circle."""
    provider.pages[PATH] = page
    done = discover(provider.issuer, tmp_path)
    assert (done.status, found(done)) == (1, [("error", "document")])


def test_pr005_fault_provider_is_down(tmp_path: Path) -> None:
    """Nothing listens at the issuer's address."""
    with refusing_port() as port:
        assert found(discover(f"127.0.0.1:{port}", tmp_path)) == [("error", "document")]


@pytest.mark.parametrize(
    ("certificate", "words"),
    [({"not_after": datetime(2020, 1, 1, tzinfo=UTC)}, "expired"), ({"name": "127.0.0.2"}, "mismatch")],
)
def test_pr005_fault_certificate(tmp_path: Path, certificate: dict[str, Any], words: str) -> None:
    """The provider's certificate has expired, or is for another host."""
    with serving(**certificate) as provider:
        done = discover(provider.issuer, tmp_path)
    assert found(done) == [("error", "document")]
    assert words in done.findings("PR005")[0]["detail"]


def test_the_remedy_names_the_side_that_is_wrong(provider: Provider, tmp_path: Path) -> None:
    def remedy(issuer: str) -> str:
        return str(discover(issuer, tmp_path).findings("PR005")[0]["remedies"][0]["title"])

    assert remedy(provider.issuer.replace("/realms", "/auth/realms")).startswith("Correct the path in oidc.issuer")
    assert f"to {provider.issuer} on all nodes" in remedy(f"{provider.issuer}/")
    provider.publish(issuer="https://127.0.0.1/realms/symphony")
    assert remedy(provider.issuer).startswith(f"Set the provider's public URL to https://{provider.issuer}")


def test_an_unknown_ca_and_a_slash_are_warnings(provider: Provider, tmp_path: Path) -> None:
    assert found(discover(provider.issuer, tmp_path, has_ca=False)) == [("warning", "certificate")]
    assert found(discover(f"{provider.issuer}/", tmp_path)) == [("warning", "issuer")]


def test_pr005_near_miss_optional_lists_and_a_redirect(provider: Provider, tmp_path: Path) -> None:
    """The document has moved on the same host, and omits the lists that the standard makes optional."""
    provider.pages[PATH] = 301, "/moved", b""
    provider.publish("/moved", code_challenge_methods_supported=None, scopes_supported=None)
    done = discover(f"https://{provider.issuer}", tmp_path)
    assert (done.status, done.check("PR005")["status"]) == (0, "passed")


def test_a_redirect_to_another_host_is_not_followed(provider: Provider, tmp_path: Path) -> None:
    with serving("localhost") as other:
        provider.pages[PATH] = 302, f"https://localhost:{other.port}{PATH}", b""
        done = discover(provider.issuer, tmp_path)
    assert (done.status, found(done), other.requests) == (3, [], [])
    assert "does not follow" in done.check("PR005")["reason"]


def test_a_huge_document_is_not_read(provider: Provider, tmp_path: Path) -> None:
    provider.publish(padding="x" * 4 * LARGEST_DOCUMENT)
    done = discover(provider.issuer, tmp_path)
    assert (done.status, found(done)) == (3, [])
    assert "too large" in done.check("PR005")["reason"]


@pytest.mark.parametrize(("host", "is_asked"), [("login.example.com", False), ("login.corp", True)])
def test_a_name_without_an_address_is_not_a_finding(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, host: str, *, is_asked: bool
) -> None:
    asked = []
    resolve = socket.getaddrinfo

    def loopback_only(name: str, *arguments: Any, **options: Any) -> object:
        asked.append(name)
        if name != "127.0.0.1":
            raise socket.gaierror(socket.EAI_NONAME, "unknown name")
        return resolve(name, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", loopback_only)
    with node_with(host, tmp_path) as node:
        done = call("probe", *node, "--select", "PR005")
    report = json.loads(done.stdout)
    assert (report["findings"], host in asked, report["checks"][0]["status"]) == ([], is_asked, "skipped")
    assert report["checks"][0]["unproven"] is is_asked


_REAL = """
import https from 'node:https';
import fs from 'node:fs';
import Provider from 'oidc-provider';
const [pem, settings] = process.argv.slice(1);
const server = https.createServer({key: fs.readFileSync(pem), cert: fs.readFileSync(pem)});
server.listen(0, '127.0.0.1', () => {
  const port = server.address().port;
  server.on('request', new Provider(`https://127.0.0.1:${port}`, JSON.parse(settings)).callback());
  console.log(`port ${port}`);
});
"""


@pytest.mark.thorough
def test_a_real_provider_before_and_after_the_remedy(tmp_path: Path) -> None:
    """With its defaults, oidc-provider has neither profile nor email. OIDC_PROVIDER may name a folder that has it."""
    folder = Path(os.environ.get("OIDC_PROVIDER", tmp_path))
    node = shutil.which("node")
    npm = shutil.which("npm")
    if node is None or npm is None:
        pytest.skip("needs node and npm")
    install = [npm, "install", "--ignore-scripts", "--no-audit", "--prefix", str(folder), "oidc-provider@9"]
    if folder == tmp_path and subprocess.run(install, capture_output=True, timeout=300, check=False).returncode:
        pytest.skip("npm cannot install oidc-provider")
    CA.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "provider.pem")

    def findings(settings: dict[str, object]) -> list[str]:
        command = [node, "--input-type=module", "-e", _REAL, str(tmp_path / "provider.pem"), json.dumps(settings)]
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, text=True) as process:
            try:
                port = next(line.split()[1] for line in process.stdout or () if line.startswith("port "))
                done = discover(f"127.0.0.1:{port}", tmp_path)
            finally:
                process.kill()
        assert done.check("PR005")["status"] != "skipped"
        return [each["title"] for each in done.report["findings"]]

    assert findings({}) == ["The OIDC provider does not list the scopes profile and email"]
    assert findings({"claims": {"profile": ["name"], "email": ["email"]}}) == []
