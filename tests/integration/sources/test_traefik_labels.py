"""Labels of Compose services, as the real Traefik reads them from a real Docker daemon."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.formats.proxies import by_content
from symphony_doctor.model.evidence import Seen
from tests.support.containers import CAN_RUN, WHY, Daemon, daemon
from tests.support.images import IMAGE
from tests.support.program import free_port

FIXTURES = Path(__file__).parents[3] / "fixtures" / "proxies" / "traefik-labels"
_PATH = f"{os.environ.get('COMPOSE_PROGRAMS', '')}:{os.environ['PATH']}"
PROGRAMS = {name: shutil.which(name, path=_PATH) for name in ("docker-compose", "traefik")}
pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(not CAN_RUN, reason=WHY),
    pytest.mark.skipif(not all(PROGRAMS.values()), reason="needs docker-compose and traefik (COMPOSE_PROGRAMS)"),
]
_SECONDS = 60.0


@pytest.fixture(scope="module")
def docker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    root = tmp_path_factory.mktemp("docker")
    plugins = root / "settings" / "cli-plugins"
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(str(PROGRAMS["docker-compose"]))
    with daemon(root / "daemon", "--bridge=none") as found:
        yield Daemon({**found.environment, "DOCKER_CONFIG": str(plugins.parent)})


@contextlib.contextmanager
def traefik(docker: Daemon, folder: Path, *options: str) -> Iterator[str]:
    """Run Traefik until the block ends, and return the address of its API."""
    api, web, nats = (free_port() for _ in range(3))
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(
            [
                str(PROGRAMS["traefik"]), "--api.insecure", f"--entrypoints.traefik.address=127.0.0.1:{api}",
                f"--entrypoints.web.address=127.0.0.1:{web}", f"--entrypoints.nats.address=127.0.0.1:{nats}",
                f"--providers.docker.endpoint={docker.environment['DOCKER_HOST']}", "--global.checknewversion=false",
                "--global.sendanonymoususage=false", *options,
            ],
            stdout=log,
            stderr=log,
            cwd=folder,
        )  # fmt: skip
    try:
        yield f"http://127.0.0.1:{api}/api"
    finally:
        process.terminate()
        process.wait(_SECONDS)


def query_api(api: str, what: str) -> list[dict[str, Any]]:
    with urllib.request.urlopen(f"{api}/{what}?per_page=100", timeout=_SECONDS) as answer:  # noqa: S310 - our own
        return [each for each in json.load(answer) if each["provider"] == "docker"]


def routed(api: str, hosts: dict[str, str]) -> dict[str, tuple[set[str], bool]]:
    """Return the services of Traefik that a router leads to, with their servers, and whether they are sticky."""
    found = {}
    for layer in ("http", "tcp"):
        used = {each["service"].partition("@")[0] for each in query_api(api, f"{layer}/routers")}
        for each in query_api(api, f"{layer}/services"):
            name = each["name"].partition("@")[0]
            balancer = each["loadBalancer"]
            written = [one.get("url") or one["address"] for one in balancer["servers"]]
            addresses = [one.rpartition("/")[2].rpartition(":") for one in written]
            if name in used:
                sticky = "cookie" in balancer.get("sticky", {})
                found[name] = ({f"{hosts[host]}:{port}" for host, _, port in addresses}, sticky)
    return found


@pytest.mark.parametrize(
    "name",
    [
        "healthy/list", "lb001/labels-differ", "lb001/not-enabled", "lb001/router-without-service",
        "lb001/routers-differ", "lb002/not-sticky", "lb004/lowest-port",
    ],
)  # fmt: skip
def test_traefik_uses_the_servers_that_the_doctor_expects(name: str, docker: Daemon, tmp_path: Path) -> None:
    text = (FIXTURES / f"{name}.yaml").read_text()
    expected = {
        pool.title.removeprefix("service "): (
            {server.address for server in pool.servers if not server.unused},
            isinstance(pool.affinity, Seen),
        )
        for pool in by_content.parse(text.encode(), "compose.yaml", lambda _: (), str).pools
        if not all(server.unused for server in pool.servers)
    }
    (tmp_path / "compose.yaml").write_text(text.replace("image: symphony\n", f"image: {IMAGE}\n    init: true\n"))
    # the service of Traefik itself is replaced by the program
    nodes = ["node1", "node2", "node3"]
    options = ["--providers.docker.exposedbydefault=false"] if "exposedbydefault=false" in text else []
    compose = ("compose", "--project-directory", tmp_path)
    docker.docker(*compose, "up", "--detach", *nodes)
    try:
        containers = json.loads(docker.docker("inspect", *docker.docker("ps", "--quiet").split()))
        hosts = {
            network["IPAddress"]: each["Config"]["Labels"]["com.docker.compose.service"]
            for each in containers
            for network in each["NetworkSettings"]["Networks"].values()
        }
        with traefik(docker, tmp_path, *options) as api:
            end = time.monotonic() + _SECONDS
            while True:
                found = None
                with contextlib.suppress(OSError):
                    found = routed(api, hosts) if query_api(api, "http/services") else None
                if found == expected:
                    break
                assert time.monotonic() < end, (found, expected)
                time.sleep(0.1)
    finally:
        docker.docker(*compose, "down", "--timeout", "0", check=False)
