"""The verdicts on content security policies and WebSocket handshakes against a real Chromium."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from urllib.parse import unquote

import pytest
import trustme

from symphony_doctor.lab.cluster import Lab
from tests.support.real_proxies import SECONDS, Proxy, program_path

pytestmark = pytest.mark.cluster

SCRIPT = "script-src 'self' 'unsafe-eval' blob:"
PROVIDER = "https://login.example.com"
"""The origin of the issuer in the lab's symphony.config. Chromium is told to find it on loopback."""

POLICIES = (
    f"default-src 'self'; {SCRIPT}; connect-src 'self' wss: {PROVIDER}",
    "frame-ancestors 'self'",
    "default-src 'self'",
    "default-src *",
    "default-src 'none'; script-src 'self'",
    "default-src * 'unsafe-eval' blob:",
    "default-src https: 'unsafe-eval' blob:",
    "script-src 'self' blob:",
    "script-src 'self' 'unsafe-eval'",
    "script-src 'self' 'wasm-unsafe-eval' blob:",
    "SCRIPT-SRC 'SELF' 'UNSAFE-EVAL' BLOB:",
    f"{SCRIPT}; script-src-elem 'self'",
    "script-src 'self' 'unsafe-eval'; script-src-elem 'self' blob:",
    f"script-src 'self'; {SCRIPT}",
    "script-src 'nonce-abc' 'strict-dynamic' 'unsafe-eval'",
    f"{SCRIPT}, connect-src 'none'",
    "connect-src 'self'",
    "connect-src ws: http:",
    "connect-src wss://$host:$web *.example.com",
    "connect-src wss://*.test:* login.example.com:443",
    "connect-src wss://other.test:$web https://example.com",
    "connect-src https://symphony.test:$web https://login.example.com:8443",
    "connect-src symphony.test:$web http://login.example.com",
    f"connect-src wss: {PROVIDER}/realms/symphony/",
    f"connect-src wss: {PROVIDER}/realms/symphony",
)
UPGRADE = 'proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection "upgrade";'
HANDSHAKES = (UPGRADE.replace("$http_upgrade", '""'), UPGRADE.replace('"upgrade"', "close"))

NGINX = """\
pid nginx.pid;
events {}
http {
  access_log off;
  client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  ssl_certificate #pem; ssl_certificate_key #pem;
  log_format result $args;
  server {
    listen 127.0.0.1:$web ssl;
    server_name symphony.test;
    add_header Content-Security-Policy "#policy";
    location / { proxy_pass http://127.0.0.1:$ui; }
    location /ws { proxy_pass http://127.0.0.1:$websocket; #handshake }
    location = /page { default_type text/html; return 200 '<script nonce="abc" src="/page.js"></script>'; }
    location = /page.js { default_type text/javascript; root ..; }
    location = /result { access_log result.log result; return 204; }
  }
  server {
    listen 127.0.0.1:$web ssl;
    server_name login.example.com;
    add_header Access-Control-Allow-Origin *;
    return 200 "{}";
  }
}
"""
PAGE = """\
const attempts = {
  "extension pages": async () => {
    eval("1");
    await import(URL.createObjectURL(new Blob(["export {}"], {type: "text/javascript"})));
  },
  "the WebSocket": () => new Promise((resolve, reject) => {
    const socket = new WebSocket(`wss://${location.host}/ws`);
    socket.onmessage = resolve;
    socket.onerror = reject;
  }),
  "the login": () => fetch("https://login.example.com/realms/symphony/.well-known/openid-configuration"),
};
(async () => {
  const blocked = [];
  for (const [name, attempt] of Object.entries(attempts)) await attempt().catch(() => blocked.push(name));
  location = "/result?" + encodeURIComponent(JSON.stringify(blocked));
})();
"""


def blocked_in_chromium(proxy: Proxy) -> list[str]:
    """Load the page, and return what failed in it. Chromium resolves no name."""
    rules = f"MAP login.example.com 127.0.0.1:{proxy.web}, MAP symphony.test 127.0.0.1, MAP * ~NOTFOUND"
    browser = subprocess.Popen(
        [
            program_path("chromium"), "--headless", "--no-sandbox", "--disable-gpu", "--no-proxy-server",
            "--disable-background-networking", "--disable-component-update", "--ignore-certificate-errors",
            f"--host-resolver-rules={rules}", f"--user-data-dir={proxy.folder}/profile", "--remote-debugging-port=0",
            f"https://symphony.test:{proxy.web}/page",
        ],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )  # fmt: skip
    try:
        deadline = time.monotonic() + SECONDS
        while not (result := (proxy.folder / "result.log").read_text()).endswith("\n"):
            assert time.monotonic() < deadline
            time.sleep(0.05)
        return list(json.loads(unquote(result.splitlines()[0])))
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(browser.pid, signal.SIGKILL)
        browser.wait()


def test_the_verdicts_agree_with_chromium(start: Callable[..., Lab], tmp_path: Path) -> None:
    program_path("chromium")
    lab = start(nodes=1, user_accounts=1)
    pem = tmp_path / "proxy.pem"
    trustme.CA().issue_cert("symphony.test").private_key_and_cert_chain_pem.write_to_path(pem)
    (tmp_path / "page.js").write_text(PAGE)
    seen = {}
    said = {}
    for case in (*((each, UPGRADE) for each in POLICIES), *((POLICIES[0], each) for each in HANDSHAKES)):
        proxy = Proxy("nginx", lab, tmp_path, NGINX, pem=str(pem), policy=case[0], handshake=case[1])
        titles = " ".join(each["title"] for each in proxy.findings("LB009"))
        titles += " the WebSocket" if proxy.findings("LB003") else ""
        said[case] = [each for each in ("extension pages", "the WebSocket", "the login") if each in titles]
        with proxy.running():
            seen[case] = blocked_in_chromium(proxy)
    assert said == seen
    assert {len(each) for each in seen.values()} == {0, 1, 2, 3}
