"""Real nginx, HAProxy, Caddy and Traefik on loopback, in front of one node of a lab."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import re
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.formats.nats import nkey
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.ports import Reservation
from tests.support.diagnosing import Doctor

SECONDS = 120.0
_PATH = f"{os.environ.get('COMPOSE_PROGRAMS', '')}:{os.environ['PATH']}:/usr/sbin"
_STREAM = Path("/usr/lib/nginx/modules/ngx_stream_module.so")

NGINX = """\
load_module $stream;
pid nginx.pid;
events {}
http {
  access_log off;
  client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  server {
    listen 127.0.0.1:$web;
    location / {
      proxy_pass http://127.0.0.1:$ui;
      #page
    }
    location /ws {
      proxy_pass http://127.0.0.1:$websocket;
      proxy_http_version 1.1;
      proxy_set_header Upgrade $http_upgrade;
      proxy_set_header Connection "upgrade";
      #websocket
    }
  }
}
stream {
  server {
    listen 127.0.0.1:$nats #listener
    ;
    proxy_pass 127.0.0.1:$client;
    #nats
  }
}
"""
HAPROXY = """\
defaults
  mode http
  timeout connect 1m
  #defaults
frontend web
  bind 127.0.0.1:$web
  use_backend websocket if { path_beg /ws }
  default_backend ui
  #page
backend ui
  server node1 127.0.0.1:$ui
backend websocket
  server node1 127.0.0.1:$websocket #server
  #websocket
listen nats
  mode tcp
  bind 127.0.0.1:$nats #listener
  server node1 127.0.0.1:$client #client
  #nats
"""
CADDY = """\
{
	admin off
	auto_https off
}
http://:$web {
	bind 127.0.0.1
	#page
	reverse_proxy /ws* 127.0.0.1:$websocket {
		#websocket
	}
	reverse_proxy 127.0.0.1:$ui
}
"""
TRAEFIK = """\
http:
  routers:
    ui:
      rule: PathPrefix(`/`)
      entryPoints: [web]
      service: ui
      middlewares: [secure]
    ws: {rule: PathPrefix(`/ws`), entryPoints: [web], service: ws}
  middlewares:
    secure:
      headers:
        frameDeny: true
        #page
  services:
    ui: {loadBalancer: {servers: [{url: "http://127.0.0.1:$ui"}]}}
    ws: {loadBalancer: {servers: [{url: "http://127.0.0.1:$websocket"}]}}
tcp:
  routers:
    nats:
      rule: HostSNI(`*`)
      entryPoints: [nats]
      service: nats
      #listener
  services:
    nats:
      loadBalancer:
        servers: [{address: "127.0.0.1:$client"}]
        #nats
"""
_TEMPLATES = {"nginx": NGINX, "haproxy": HAPROXY, "caddy": CADDY, "traefik": TRAEFIK}


def program_path(name: str) -> str:
    """Return the path of a program, or skip the test."""
    found = shutil.which(name, path=_PATH)
    if found is None or (name == "nginx" and not _STREAM.exists()):
        pytest.skip(f"needs {name}{' with the stream module' if name == 'nginx' else ''}")
    return found


class Proxy:
    """A configuration of one program. ``lines`` replace the comments of its template, such as ``#websocket``.

    ``options`` are for the command line of Traefik.
    """

    def __init__(self, program: str, lab: Lab, folder: Path, template: str = "", **lines: str) -> None:
        self.program = program
        self.lab = lab
        self.options = lines.get("options", "").split()
        self.executable = program_path(program)
        self.folder = Path(tempfile.mkdtemp(dir=folder))
        self.file = self.folder / "proxy.yaml"  # Traefik needs the suffix, and the others ignore it
        with Reservation(2) as reserved:
            self.web, self.nats = reserved.ports
        node = lab.nodes[0]
        values = {
            "stream": _STREAM, "web": self.web, "nats": self.nats, "ui": node.ui_port,
            "websocket": node.websocket_port, "client": node.client_port,
        }  # fmt: skip
        text = re.sub(r"#(\w+)", lambda match: lines.get(match[1], ""), template or _TEMPLATES[program])
        self.file.write_text(re.sub(r"\$(\w+)", lambda match: str(values.get(match[1], match[0])), text))

    def findings(self, code: str) -> list[dict[str, Any]]:
        """Return the findings of one check, from files alone."""
        _, report = Doctor(self.lab).run("files", "--load-balancer", str(self.file), "--select", code)
        (result,) = (each for each in report["checks"] if each["code"] == code)
        assert result["status"] in {"passed", "failed"}, result
        return list(report["findings"])

    def follow(self, finding: dict[str, Any]) -> None:
        """Add or set the line that a remedy quotes, at the line that it names."""
        match = re.search(r":(\d+) on the load balancer: (add|set) `([^`]+)`", finding["remedies"][0]["title"])
        assert match, finding["remedies"]
        lines = self.file.read_text().split("\n")
        at = int(match[1]) - 1
        if match[2] == "add":
            lines.insert(at + 1, match[3])
        else:
            lines[at] = match[3] + (";" if self.program == "nginx" else "")
        self.file.write_text("\n".join(lines))

    def remove(self, words: str) -> None:
        text = self.file.read_text()
        assert words in text
        self.file.write_text(text.replace(words, ""))

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Run the program until the block ends."""
        arguments = {
            "nginx": ["-p", ".", "-e", "stderr", "-c", self.file.name, "-g", "daemon off; master_process off;"],
            "haproxy": ["-db", "-f", self.file.name],
            "caddy": ["run", "--adapter", "caddyfile", "--config", self.file.name],
            "traefik": [
                f"--providers.file.filename={self.file}", "--global.checknewversion=false",
                f"--entrypoints.web.address=127.0.0.1:{self.web}", f"--entrypoints.nats.address=127.0.0.1:{self.nats}",
                *self.options,
            ],
        }[self.program]  # fmt: skip
        home = dict.fromkeys(("HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME"), str(self.folder))
        log = self.folder / "log"
        with log.open("wb") as output:
            process = subprocess.Popen(
                [self.executable, *arguments], stdout=output, stderr=output, cwd=self.folder, env=home
            )
        try:
            deadline = time.monotonic() + SECONDS
            while not self._is_ready():
                assert process.poll() is None, log.read_text()
                assert time.monotonic() < deadline, log.read_text()
                time.sleep(0.05)
            yield
        finally:
            process.kill()
            process.wait()

    def _is_ready(self) -> bool:
        """Tell whether the program listens. Traefik does so before it has routers, and returns 404 until then."""
        try:
            with socket.create_connection(("127.0.0.1", self.web), SECONDS) as connection:
                connection.sendall(b"GET /ws HTTP/1.0\r\nHost: localhost\r\n\r\n")
                return connection.recv(12)[9:] not in {b"404", b""}
        except OSError:
            return False


class Client:
    """A NATS client that logs in and then sends nothing by itself. Raises ``ConnectionError`` if it is refused."""

    def __init__(self, lab: Lab, port: int, *, is_websocket: bool) -> None:
        self.is_websocket = is_websocket
        self.socket = socket.create_connection(("127.0.0.1", port), SECONDS)
        self.received = b""
        try:
            self._log_in(lab.system_credentials.read_text())
        except BaseException:
            self.socket.close()
            raise

    def _log_in(self, credentials: str) -> None:
        if self.is_websocket:
            self.socket.sendall(
                b"GET /ws HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
                b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
            )
            if (status := self._read(rb"HTTP/1.1 (\d{3})")) != b"101":
                raise ConnectionError(status)
        nonce = self._read(rb'"nonce":"([^"]+)"')
        signature = nkey.sign(re.findall(r"SU[A-Z2-7]{56}", credentials)[0], nonce)
        login = {
            "jwt": re.findall(r"eyJ\S+", credentials)[0],
            "sig": base64.urlsafe_b64encode(signature).decode().rstrip("="),
        }
        self._send(f"CONNECT {json.dumps({**login, 'verbose': False})}\r\n".encode())
        self.ping()

    def ping(self) -> None:
        """Make a round trip to the server."""
        self._send(b"PING\r\n")
        self._read(rb"(PONG)")

    def wait_until_closed(self) -> None:
        with contextlib.suppress(ConnectionError):
            while self.socket.recv(4096):
                pass

    def close(self) -> None:
        self.socket.close()

    def _send(self, data: bytes) -> None:
        length = bytes([0x80 | len(data)]) if len(data) < 126 else b"\xfe" + len(data).to_bytes(2)
        # a mask of zeros leaves the data as it is
        self.socket.sendall(b"\x82" + length + bytes(4) + data if self.is_websocket else data)

    def _read(self, pattern: bytes) -> bytes:
        while (match := re.search(pattern, self.received)) is None:
            if not (more := self.socket.recv(4096)):
                raise ConnectionError(self.received)
            self.received += more
        self.received = self.received[match.end() :]
        return match[1]


def connected(proxy: Proxy, *, is_websocket: bool) -> contextlib.closing[Client]:
    """Return a client that has logged in. On a busy machine, a short timeout can end the first attempts."""
    deadline = time.monotonic() + SECONDS
    while True:
        try:
            port = proxy.web if is_websocket else proxy.nats
            return contextlib.closing(Client(proxy.lab, port, is_websocket=is_websocket))
        except ConnectionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)
