"""The doctor's command line on a site, run to its end or stopped by a signal."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from tests.support.program import PROGRAM, assert_clean, lab_service
from tests.untidy.site import Site

NODES = ("node1", "node2", "node3")
_WITHIN = 900

_WITHOUT_PREDICTIONS = """
from symphony_doctor.entry import main
from symphony_doctor.safety.prediction import Forecast, Prediction
Prediction.forecast = lambda *_: Forecast()
Prediction.unassigned = Prediction.renamed = {}
main()
"""


@dataclass(frozen=True)
class Done:
    """A command that has ended, with its standard output and error in one text."""

    status: int
    output: str


def fix(site: Site, *words: str) -> list[str]:
    """Return the command line of ``fix``, or of its subcommand in ``words``."""
    nodes = [word for node in site.lab.nodes for word in ("--node", str(node.directory))]
    return [str(PROGRAM), "fix", *words, *nodes, *_access(site)]


def join(site: Site, *options: str, nodes: Sequence[str] = NODES, service: str = "") -> list[str]:
    """Return the command line of ``join``. ``service`` is put before the command that starts and stops a node."""
    service = f"{service} {lab_service(site.root)}".strip()
    places = [str(site.root / each) for each in nodes]
    return [str(PROGRAM), "join", *places, "--service", service, *_access(site), *options]


def remove_node(site: Site, name: str, *options: str) -> list[str]:
    """Return the command line of ``remove-node``."""
    nodes = [word for node in site.lab.nodes for word in ("--node", str(node.directory))]
    usual = ["--service", lab_service(site.root), *_access(site), "--timeout=30s", "--allow-pause"]
    return [str(PROGRAM), "remove-node", name, *nodes, *usual, *options]


def restart_without_predictions(site: Site, *names: str, service: str = "") -> list[str]:
    """Return the command line of ``restart``, for a doctor that foresees no loss."""
    nodes = [f"--node={name}={site.root / name}" for name in NODES]
    access = [f"--creds={site.lab.system_credentials}", f"--journal={site.root / 'journal'}", "--timeout=20s"]
    options = ["--service", service or lab_service(site.root), "--yes", "--allow-pause"]
    return [sys.executable, "-c", _WITHOUT_PREDICTIONS, "restart", *names, *nodes, *access, *options]


def _access(site: Site) -> list[str]:
    return [
        "--creds",
        str(site.lab.system_credentials),
        "--temporary-keys",
        "--journal",
        str(site.root / "journal"),
        "--yes",
    ]


async def run(
    command: Sequence[str],
    *,
    stop_when: Callable[[], Awaitable[object]] | None = None,
    stop_with: signal.Signals = signal.SIGKILL,
) -> Done:
    """Run a command, and send it a signal when ``stop_when`` returns. Prints the output, for a test that fails."""
    environment = {**os.environ, "PYTHONUNBUFFERED": "1", "NO_COLOR": "1"}
    process = await asyncio.create_subprocess_exec(
        *command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environment
    )

    async def stop() -> None:
        if stop_when is not None:
            await stop_when()
            process.send_signal(stop_with)

    stopping = asyncio.create_task(stop())
    began = time.monotonic()
    lines = []
    print("$", *command[1:])  # noqa: T201
    try:
        assert process.stdout is not None
        async with asyncio.timeout(_WITHIN):
            async for line in process.stdout:
                lines.append(line.decode())
                print(f"{time.monotonic() - began:5.1f} {lines[-1]}", end="")  # noqa: T201
            await process.wait()
    finally:
        stopping.cancel()
        if process.returncode is None:
            process.kill()
    done = Done(await process.wait(), "".join(lines))
    assert_clean(done.output)
    return done


async def kill_at(site: Site, command: Sequence[str], account: str, subject: str) -> int:
    """Run a command, kill it at the first request to a subject, and return its status."""
    async with site.lab.system_client() if account == "system" else site.lab.client(account) as client:
        requests = await client.subscribe(subject)
        await client.flush()
        killed = await run(command, stop_when=lambda: requests.next_msg(timeout=None))
    return killed.status
