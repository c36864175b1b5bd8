"""nginx, HAProxy and Caddy on loopback, in front of a lab. A test is skipped if its program is not installed."""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from symphony_doctor.lab.certificates import authority_of
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.ports import Reservation

_STREAM_MODULE = Path("/usr/lib/nginx/modules/ngx_stream_module.so")

NGINX = """\
{module}
pid {folder}/nginx.pid;
events {{}}
http {{
  access_log off;
{temporary}
  upstream symphony_http {{ {ui} }}
  upstream symphony_ws {{ ip_hash; {websocket} }}
  server {{
    listen 127.0.0.1:{web} ssl;
    server_name localhost;
    ssl_certificate {folder}/front.pem;
    ssl_certificate_key {folder}/front.pem;
    location / {{
      proxy_pass http://symphony_http;
    }}
    location /ws {{
      proxy_pass http://symphony_ws;
      proxy_http_version 1.1;
      proxy_set_header Upgrade $http_upgrade;
      proxy_set_header Connection "upgrade";
      proxy_read_timeout 1h;
    }}
  }}
}}
stream {{
  upstream nats_backend {{ {client} }}
  server {{
    listen 127.0.0.1:{nats};
    proxy_pass nats_backend;
  }}
}}
"""

HAPROXY = """\
defaults
  mode http
  timeout connect 1m
  timeout client 1h
  timeout server 1h
frontend https
  bind 127.0.0.1:{web} ssl crt {folder}/front.pem
  use_backend symphony_ws if {{ path_beg /ws }}
  default_backend symphony_http
backend symphony_http
{ui}
backend symphony_ws
  balance source
{websocket}
listen nats
  mode tcp
  bind 127.0.0.1:{nats}
{client}
"""

CADDY = """\
{{
  admin off
  auto_https off
}}
https://localhost:{web} {{
  bind 127.0.0.1
  tls {folder}/front.pem {folder}/front.pem
  reverse_proxy /ws {websocket} {{
    lb_policy ip_hash
  }}
  reverse_proxy {ui}
}}
"""

_TEMPLATES = {
    "nginx": (NGINX, "server 127.0.0.1:{0};", " "),
    "haproxy": (HAPROXY, "  server s{0} 127.0.0.1:{0}", "\n"),
    "caddy": (CADDY, "127.0.0.1:{0}", " "),
}


class Proxy:
    """One program in front of a lab with TLS. Its certificate is of the lab's CA."""

    def __init__(self, program: str, lab: Lab, folder: Path) -> None:
        self.program = program
        self.lab = lab
        self.folder = folder
        with Reservation(2) as reserved:
            self.web, self.nats = reserved.ports
        self.file = folder / ("Caddyfile" if program == "caddy" else f"{program}.conf")
        self.url = f"https://localhost:{self.web}"
        self.nats_url = f"nats://localhost:{self.nats}"
        self._path = shutil.which(program, path=f"{os.environ['PATH']}:/usr/sbin") or pytest.skip(f"no {program}")
        if program == "nginx" and not _STREAM_MODULE.exists():
            pytest.skip("no stream module of nginx")
        self.certify("localhost", "127.0.0.1")

    def certify(self, *names: str, **validity: object) -> None:
        """Write a new certificate."""
        issued = authority_of(self.lab.root).issue_cert(*names, **validity)
        issued.private_key_and_cert_chain_pem.write_to_path(self.folder / "front.pem")

    @property
    def text(self) -> str:
        """A configuration that works."""
        template, server, joint = _TEMPLATES[self.program]
        pools = {
            name: joint.join(server.format(getattr(node, f"{name}_port")) for node in self.lab.nodes)
            for name in ("ui", "websocket", "client")
        }
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        return template.format(
            module=f"load_module {_STREAM_MODULE};",
            temporary="\n".join(f"  {kind}_temp_path {self.folder}/{kind};" for kind in kinds),
            folder=self.folder,
            web=self.web,
            nats=self.nats,
            **pools,
        )

    @contextlib.contextmanager
    def running(self, change: Callable[[str], str] = str) -> Iterator[None]:
        """Run the program with a changed configuration."""
        self.file.write_text(change(self.text))
        arguments = {
            "nginx": ("-e", "stderr", "-c", self.file, "-g", "daemon off; master_process off;"),
            "haproxy": ("-db", "-f", self.file),
            "caddy": ("run", "--adapter", "caddyfile", "--config", self.file),
        }[self.program]
        with subprocess.Popen([self._path, *arguments], env={"HOME": str(self.folder)}) as process:
            try:
                for port in (self.web,) if self.program == "caddy" else (self.web, self.nats):
                    while not _accepts(port):
                        assert process.poll() is None, f"{self.program} has ended"
                        time.sleep(0.05)
                yield
            finally:
                process.kill()


def _accepts(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0
