"""A Docker daemon of its own, with an image for nodes: nothing of the machine's is used."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support import images
from tests.support.program import PROGRAM

_PATH = f"{os.environ.get('PATH', '')}:/usr/sbin:/usr/local/sbin"
_PROGRAMS = {name: shutil.which(name, path=_PATH) for name in ("docker", "dockerd")}
CAN_RUN = all(_PROGRAMS.values()) and images.BUSYBOX is not None and os.geteuid() == 0
WHY = "needs root, docker, dockerd and a static BusyBox (Debian: docker.io, busybox-static)"
COMPOSE = shutil.which("docker-compose", path=f"{os.environ.get('COMPOSE_PROGRAMS', '')}:{_PATH}")

_SECONDS = 60.0


@dataclass(frozen=True)
class Daemon:
    """A running daemon, and the environment in which docker talks to it."""

    environment: dict[str, str]

    def docker(self, *arguments: str | Path, check: bool = True) -> str:
        done = subprocess.run(
            [str(_PROGRAMS["docker"]), *arguments],
            capture_output=True,
            text=True,
            env=self.environment,
            timeout=300,
            check=False,
        )
        assert done.returncode == 0 or not check, done.stderr
        return done.stdout.strip()


@contextlib.contextmanager
def daemon(root: Path, *options: str) -> Iterator[Daemon]:
    """Run a daemon until the block ends, with the image; its containers end with it."""
    root.mkdir(parents=True, exist_ok=True)
    socket = f"unix://{root}/docker.sock"
    with (root / "log").open("wb") as log:
        process = subprocess.Popen(
            [
                str(_PROGRAMS["dockerd"]), "--data-root", root / "data", "--exec-root", root / "exec", "--host", socket,
                "--pidfile", root / "pid", "--storage-driver=vfs", "--iptables=false", "--ip6tables=false", *options,
            ],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env={**os.environ, "PATH": _PATH},
            start_new_session=True,
        )  # fmt: skip
    plugins = root / "settings" / "cli-plugins"
    plugins.mkdir(parents=True)
    if COMPOSE is not None:
        (plugins / "docker-compose").symlink_to(COMPOSE)
    found = Daemon({**os.environ, "DOCKER_HOST": socket, "DOCKER_BUILDKIT": "0", "DOCKER_CONFIG": str(plugins.parent)})
    try:
        end = time.monotonic() + _SECONDS
        while not found.docker("version", "--format", "{{.Server.Version}}", check=False):
            assert process.poll() is None, (root / "log").read_text()[-2000:]
            assert time.monotonic() < end, (root / "log").read_text()[-2000:]
            time.sleep(0.1)
        found.docker("load", "--input", images.save(root / "image.tar"))
        yield found
    finally:
        if containers := found.docker("ps", "--all", "--quiet", check=False).split():
            found.docker("rm", "--force", *containers, check=False)
        process.terminate()
        process.wait(_SECONDS)
        unmount(root)


def unmount(root: Path) -> None:
    """Unmount what daemons have left below a folder: it could not be deleted."""
    mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
    for mount in reversed([each for each in mounts if each.startswith(f"{root}/")]):
        subprocess.run([str(shutil.which("umount")), "--lazy", mount], check=True)


def paste(environment: dict[str, str], finding: dict[str, Any]) -> str:
    """Run the first remedy of a finding in a shell, and return its text."""
    script = "\n".join(finding["remedies"][0]["commands"])
    environment = {**environment, "PATH": f"{PROGRAM.parent}:{environment['PATH']}"}
    whole = f"trap 'kill $(jobs -p) 2>/dev/null || :' EXIT\n{script}"
    subprocess.run(["/bin/bash", "-exo", "pipefail", "-c", whole], env=environment, check=True, timeout=400)
    return script
