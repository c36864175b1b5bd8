"""The nodes of a lab, configured for pods and containers."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

PODS = ("symphony-0", "symphony-1", "symphony-2")


def configure(data: Path, origin: Path) -> None:
    """Give each pod the directory of the node with its name or its number, with routes to the other pods."""
    for number, pod in enumerate(PODS, 1):
        source = origin / pod
        target = data / pod
        if not source.exists():
            source = origin / f"node{number}"
        others = "\n".join(f"nats-route://{name}:6222" for name in PODS if name != pod)
        text = (source / "nats.config").read_text()
        for pattern, new in (
            (r"(?m)^host: .*\nport: .*", "host: 0.0.0.0\nport: 4222"),
            (r"websocket \{\n.*\n.*", "websocket {\n  host: 0.0.0.0\n  port: 9222"),
            (r"listen: .*", "listen: 0.0.0.0:6222"),
            (r"routes: \[[^]]*\]", f"routes: [\n{others}\n]"),
            (r"logfile: .*\n", ""),
        ):
            text, count = re.subn(pattern, new, text)
            assert count == 1, pattern
        settings = json.loads((source / "symphony.config").read_text())
        settings.setdefault("network", {})["uiport"] = 8080
        shutil.copytree(source, target, dirs_exist_ok=True, ignore=shutil.ignore_patterns("nats.*"))
        (target / "symphony.config").write_text(json.dumps(settings))
        (target / "ui" / "api" / "v1").mkdir(parents=True)
        for name in ("ping", "health", "ready", "symphonyinfo"):
            (target / "ui" / "api" / "v1" / name).write_text('{"message": "pong"}')
        # the pod starts its server as soon as this exists
        (target / "new").write_text(text)
        (target / "new").rename(target / "nats.config")
