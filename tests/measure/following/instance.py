"""A stand-in for the program of a Symphony instance, around a real server: `symphony -c DIRECTORY/nats.config`.

It reads symphony.config once, and does not start if that is unusable. Without the file it shows the setup wizard.
The process then becomes the server. A child process serves the UI port, and writes the server's lines in Symphony's
format. The user of the service runs this file, so it needs only the standard library.
"""

from __future__ import annotations

import json
import os
import re
import signal
import sys
import threading
import time
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

SETTINGS = "/usr/local/lib/symphony/settings"
LOG_FORMAT = "log-format"
"""A file of the settings with the word ``text`` or ``json``."""
FLOOD = "flood"
"""While this file of the settings exists, the log has a line for each of many requests."""

_SERVERS = Path("/usr/local/lib/symphony/servers")
_FLOOD_LINES_PER_SECOND = 300
"""Just below the rate at which journald drops lines."""
_DEFAULT_UI_PORT = 8080
_VERSION = "1.4.9"
_SERVER_LINE = re.compile(r"\[\d+\] [\d/]+ [\d:.]+ \[(\w+)\] (.*)")
_LEVELS = {"INF": "INFO", "WRN": "WARN"}
_OLDER_VERSION = re.compile(r"  Version:  2\.1[0-4]\.")
_HAS_JETSTREAM = re.compile(r"new (JetStream cluster )?metadata leader")


def server_for(configuration: Path) -> str:
    """Return the path of the server for a configuration directory: the nodes of one host can differ in version."""
    return str(_SERVERS / configuration.name / "symphony")


def flood() -> None:
    """Log requests once a second, while that is asked for."""
    while True:
        time.sleep(1)
        if Path(SETTINGS, FLOOD).exists():
            log("INFO", "request served", _FLOOD_LINES_PER_SECOND, path="/api/v1/extensions", agent="x" * 200)


def log(level: str, message: str, times: int = 1, **attributes: str) -> None:
    """Write a line as Go's slog does."""
    now = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    if Path(SETTINGS, LOG_FORMAT).read_text() == "json":
        line = json.dumps({"time": now, "level": level, "msg": message, **attributes}, separators=(",", ":"))
    else:
        pairs = [f"{key}={value}" for key, value in attributes.items()]
        line = " ".join((f"time={now} level={level} msg={json.dumps(message)}", *pairs))
    os.write(1, f"{line}\n".encode() * times)


def read_settings(path: Path) -> dict:
    """Return symphony.config, or exit if no instance can run with it."""
    try:
        settings = json.loads(path.read_text())
        for owner in ("operator", "symphony"):
            if not settings["identity"][owner]["seed"]:
                sys.exit(f"symphony: no seed of {owner}")
        int(settings.get("network", {}).get("uiport") or _DEFAULT_UI_PORT)
    except (OSError, ValueError, KeyError, TypeError) as error:
        sys.exit(f"symphony: {error}")
    return settings


def ui_server(settings: dict | None, is_ready: threading.Event) -> ThreadingHTTPServer:
    """Return the server of the UI port. Without settings, each path shows the wizard."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, body = respond(self.path, settings, is_ready=is_ready.is_set())
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body.encode())

        def log_message(self, *_: object) -> None:
            """Keep requests out of the journal."""

    port = int((settings or {}).get("network", {}).get("uiport") or _DEFAULT_UI_PORT)
    try:
        return ThreadingHTTPServer(("", port), Handler)
    except OSError as error:
        sys.exit(f"symphony: listen tcp :{port}: bind: {str(error.strerror).lower()}")


def respond(path: str, settings: dict | None, *, is_ready: bool) -> tuple[int, str]:
    """Return the status and the body for a path."""
    if settings is None:
        return 200, "<!doctype html><title>Symphony setup</title>"
    status, word = (200, "healthy") if is_ready else (503, "degraded")
    components = {"nats": {"status": "healthy"}, "messaging": {"status": word}}
    info = {"version": _VERSION, "oidc": {"issuer": settings.get("oidc", {}).get("issuer")}}
    responses = {
        "/api/v1/ping": (200, {"message": "pong"}),
        "/api/v1/ready": (status, {"status": "ready" if is_ready else "not ready"}),
        "/api/v1/health": (status, {"status": word, "components": components, "version": _VERSION}),
        "/api/v1/symphonyinfo": (200, info),
    }
    status, body = responses.get(path.partition("?")[0], (404, {"error": "not found"}))
    return status, json.dumps(body)


def accompany(server_output: int, ui: ThreadingHTTPServer, is_ready: threading.Event) -> None:
    """Serve the UI port and rewrite the server's lines, until the server has ended."""
    # systemd ends all processes of the unit together, and the server's last lines matter most
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    is_clustered = False
    is_old = False
    threading.Thread(target=ui.serve_forever, daemon=True).start()
    threading.Thread(target=flood, daemon=True).start()
    with os.fdopen(server_output, errors="replace") as lines:
        for line in lines:
            found = _SERVER_LINE.match(line)
            if found is None:
                os.write(1, line.replace("nats-server:", "symphony:").encode())
                continue
            level, message = found.groups()
            log(_LEVELS.get(level, "ERROR"), message, component="nats")
            is_clustered |= "Starting JetStream cluster" in message
            has_started = _HAS_JETSTREAM.search(message) if is_clustered else message == "Server is ready"
            # an older server that finds a meta leader in office does not always log it
            is_old |= _OLDER_VERSION.match(message) is not None
            has_started = has_started or (is_old and is_clustered and "Route connection created" in message)
            if has_started and not is_ready.is_set():
                is_ready.set()
                log("INFO", "Symphony ready")


def main() -> None:
    """Start an instance."""
    path = Path(sys.argv[2]).with_name("symphony.config")
    if not path.exists():
        log("INFO", "No configuration found, starting the setup wizard")
        ui_server(None, threading.Event()).serve_forever()
    settings = read_settings(path)
    is_ready = threading.Event()
    ui = ui_server(settings, is_ready)
    reading, writing = os.pipe()
    if os.fork() == 0:
        os.close(writing)
        accompany(reading, ui, is_ready)
        return
    os.dup2(writing, sys.stderr.fileno())
    os.execv(server_for(path.parent), sys.argv)  # noqa: S606 - the server of the lab


if __name__ == "__main__":
    main()
