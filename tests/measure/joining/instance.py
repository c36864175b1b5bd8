"""A single instance with data on this machine, and ``symphony-doctor join`` run on it as a user runs it."""

from __future__ import annotations

import asyncio
import os
import random
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

from nats.aio.client import Client

from symphony_doctor.lab import buckets, control, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.identity import create_identity
from symphony_doctor.lab.layout import NodeAddress
from symphony_doctor.lab.ports import Reservation
from tests.measure.remedies import contents
from tests.measure.remedies.contents import Contents, Name
from tests.support.program import lab_service

SEALED = "SEALED"
"""A stream of the last account that nobody can write to"""

PROGRAM = Path(sys.executable).with_name("symphony-doctor")


@dataclass
class Instance:
    """An instance, what its clients found in it at first, and how join is told a node's directory."""

    lab: Lab
    before: dict[Name, Contents] = field(default_factory=dict)
    place: Callable[[Path], str] = str

    def directory(self, name: str) -> Path:
        """Return the directory of a node, whether it exists or not."""
        return self.lab.root / name

    def command(self, *nodes: str, options: tuple[str, ...] = ()) -> list[str]:
        """Return the command line that joins nodes of this lab."""
        return [
            *(str(PROGRAM), "join", *(each if "://" in each else self.place(self.directory(each)) for each in nodes)),
            *("--temporary-keys", *self.lab_options(), *options),
        ]

    def lab_options(self) -> list[str]:
        """Return the credentials, the service manager and the journal of this lab as options."""
        service = lab_service(self.lab.root)
        journal = str(self.lab.root / "journal")
        return ["--creds", str(self.lab.system_credentials), "--service", service, "--journal", journal]

    def join(
        self, *nodes: str, options: tuple[str, ...] = ("--yes",), environment: Mapping[str, str] | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Run join to its end."""
        return subprocess.run(
            self.command(*nodes, options=options),
            capture_output=True,
            text=True,
            timeout=900,
            check=False,
            env=environment,
        )

    def join_killed(
        self, *nodes: str, kills: int, within: float, seed: int, options: tuple[str, ...] = ("--yes",)
    ) -> subprocess.CompletedProcess[str]:
        """Kill join at random moments after its first step, within so many seconds, and run it to its end at last."""
        moments = random.Random(seed)  # noqa: S311 - a test that can be repeated
        for number in range(kills):
            seconds = moments.uniform(0, within)
            last = self._kill_after(seconds, *nodes, options=options)
            print(f"  kill {number + 1} after {seconds:.1f} s: {last}", flush=True)  # noqa: T201
        return self.join(*nodes, options=options)

    def _kill_after(self, seconds: float, *nodes: str, options: tuple[str, ...]) -> str:
        """Kill join some seconds after it began to change something, and return the last line that it printed."""
        command = self.command(*nodes, options=options)
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            timer = threading.Timer(seconds, process.kill)
            last = ""
            for line in process.stdout or ():
                last = line.strip() or last
                if line.startswith(("Stopping", "Continuing")) and timer.ident is None:
                    timer.start()
            timer.cancel()
        return last

    def start_and_kill(self, words: str, *nodes: str, environment: Mapping[str, str] = os.environ) -> None:
        """Kill join as soon as it prints some words."""
        command = self.command(*nodes, options=("--yes",))
        environment = {**environment, "PYTHONUNBUFFERED": "1"}
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
            for line in process.stdout or ():
                if words in line:
                    process.kill()
                    return

    def reload(self) -> None:
        """Take over the nodes that join added."""
        self.lab = Lab.open(self.lab.root)

    async def complaints(self) -> list[str]:
        """Say what clients miss, which copies differ, and which streams the servers would delete."""
        self.reload()
        after = await contents.record(self.lab)
        found = [*contents.lost(self.before, after), *await self._unsealed()]
        found += await contents.differing_copies(self.lab)
        return [*found, *await contents.orphans(self.lab)]

    async def _unsealed(self) -> list[str]:
        owners = [account for account, stream in self.before if stream == SEALED]
        found = []
        for account in owners:
            async with self.lab.client(account) as client:
                if not (await buckets.request(client, f"STREAM.INFO.{SEALED}"))["config"]["sealed"]:
                    found.append(f"{account} > {SEALED}: the stream is not sealed any more")
        return found

    async def restart(self) -> None:
        """Restart every node at once, and wait until streams that the cluster does not know would be deleted."""
        self.reload()
        names = [each.name for each in self.lab.nodes]
        for name in names:
            await self.lab.stop_node(name)
        for name in names:
            await self.lab.start_node(name)
        await asyncio.sleep(35)  # no event tells that servers looked for unknown streams
        await self.lab.wait_healthy(within=90)


@asynccontextmanager
async def running(
    root: Path, *, accounts: int = 3, streams: int = 1, messages: int = 20, server: Path | None = None
) -> AsyncIterator[Instance]:
    """Start an instance whose accounts have streams with consumers, one of them sealed; stop all at the end."""
    lab = await Lab.create(root, nodes=1, user_accounts=accounts, server=server, detached=True)
    instance = Instance(lab)
    try:
        for account in lab.keys.users:
            async with lab.client(account.name) as client:
                for number in range(streams):
                    await _fill(client, f"S{number}", messages)
        if lab.keys.users:
            async with lab.client(lab.keys.users[-1].name) as client:
                await _fill(client, SEALED, messages)
                config = (await buckets.request(client, f"STREAM.INFO.{SEALED}"))["config"]
                await buckets.request(client, f"STREAM.UPDATE.{SEALED}", {**config, "sealed": True})
        instance.before = await contents.record(lab)
        yield instance
    finally:
        instance.reload()
        await instance.lab.stop()


async def wait_for_peers(lab: Lab, count: int) -> None:
    """Wait until so many nodes run, and each knows a leader of a meta group of that size."""
    async with lab.system_client() as system:

        async def complaint() -> str | None:
            answers = await control.ping(system, "JSZ", expect=count)
            views = [each.get("meta_cluster", {}) for each in answers.values()]
            sizes = [each["cluster_size"] for each in views if each.get("leader")]
            return None if sizes == [count] * count else f"the meta group has {sizes} peers"

        await control.until(complaint, within=60)


async def _fill(client: Client, name: str, messages: int) -> None:
    config = {"name": name, "subjects": [f"{name}.>"], "storage": "file", "num_replicas": 1}
    await buckets.create_streams(client, [config])
    await contents.publish(client, name, messages)
    await contents.acknowledge(client, name, messages // 3)


def write_strangers(lab: Lab, *names: str) -> None:
    """Write nodes whose setup wizard ran on each of them by itself."""
    for name in names:
        with Reservation(4) as free:
            client, websocket, route, ui = free.ports
        address = NodeAddress(name, client, websocket, route, ui)
        layout.write_node(lab.root / name, address, (address,), create_identity())


def timed(process: subprocess.CompletedProcess[str], since: float) -> str:
    """Say how long a join took and how it ended."""
    return f"status {process.returncode} after {time.monotonic() - since:.0f} s"
