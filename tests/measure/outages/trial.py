"""One sequence on real servers in network namespaces, while clients note which writes are acknowledged."""

from __future__ import annotations

import asyncio
import contextlib
import json
import shutil
import signal
import tempfile
import time
from pathlib import Path

import nats.errors

from symphony_doctor.lab import buckets, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from tests.support.background import end
from tests.support.namespaces import Hosts, hosts

from .plan import NODES, Action

STREAMS = tuple(f"S{number}" for number in range(5))
RECORD = "record.json"

_EVERY = 0.5
_CALM = 12.0
"""Seconds for which all writes through all nodes must succeed before an incident counts as over."""


class _Clients:
    """A client on each node that writes to each stream twice a second."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self.acknowledged: dict[str, list[float]] = {name: [] for name in STREAMS}
        self.failed_at = time.time()

    async def write_through(self, node: str) -> None:
        while True:
            # a new connection after each failure: TCP would wait for its own retries after a partition
            with contextlib.suppress(LabError, nats.errors.Error, OSError, TimeoutError):
                async with self._lab.client("symphony", node) as client:
                    while client.is_connected:
                        await asyncio.gather(asyncio.sleep(_EVERY), *(self._write(client, each) for each in STREAMS))
            self.failed_at = time.time()
            await asyncio.sleep(_EVERY)

    async def _write(self, client, stream: str) -> None:
        with contextlib.suppress(nats.errors.Error, OSError, TimeoutError):
            if "error" not in json.loads((await client.request(stream, b"x", timeout=1)).data):
                self.acknowledged[stream].append(time.time())
                return
        self.failed_at = time.time()

    async def wait_for_calm(self) -> None:
        self.failed_at = time.time()
        async with asyncio.timeout(300):
            while time.time() - self.failed_at < _CALM:  # noqa: ASYNC110 - the writers move it
                await asyncio.sleep(_EVERY)


async def _prepare(lab: Lab) -> None:
    """Leave only streams that the clients write to: the pause of another one would look invented."""
    async with lab.client("symphony") as client:
        for name in (await buckets.request(client, "STREAM.NAMES"))["streams"]:
            await buckets.request(client, f"STREAM.DELETE.{name}", within=60)
        await buckets.create_streams(client, ({"name": each, "num_replicas": 3} for each in STREAMS))


async def _act(lab: Lab, network: Hosts, action: Action, cut: set[str]) -> None:
    if action.kind == "reload":
        lab.node_state(action.node).process.send(signal.SIGHUP)
    elif action.kind in {"stop", "kill"}:
        await lab.stop_node(action.node, kill=action.kind == "kill")
    elif action.kind == "partition" or action.node in cut:
        cut ^= {action.node}
        for one in NODES:
            for other in set(NODES) - {one}:
                network.way(one, other, drop=bool({one, other} & cut))
    else:
        await lab.start_node(action.node)


async def _run(root: Path, network: Hosts, incidents: list[list[Action]], server: Path | None) -> dict:
    async with Lab.running(root, addresses=network.nodes(), user_accounts=0, server=server) as lab:
        await _prepare(lab)
        clients = _Clients(lab)
        done = []
        writers = [asyncio.create_task(clients.write_through(node)) for node in NODES]
        await clients.wait_for_calm()
        began = time.time()
        for incident in incidents:
            done.append([])
            cut: set[str] = set()
            for action in incident:
                await asyncio.sleep(action.pause)
                done[-1].append({"at": time.time(), "kind": action.kind, "node": action.node})
                await _act(lab, network, action, cut)
            await clients.wait_for_calm()
        record = {"began": began, "ended": time.time(), "incidents": done, "acknowledged": clients.acknowledged}
        await end(*writers)
        return record


def trial(incidents: list[list[Action]], folder: Path, server: Path | None = None) -> None:
    """Run incidents, and keep the log and nats.config of each node in a folder, with the record of the clients."""
    with tempfile.TemporaryDirectory() as place, hosts(len(NODES)) as network:
        root = Path(place) / "lab"
        record = asyncio.run(_run(root, network, incidents, server))
        for node in NODES:
            (folder / node).mkdir(parents=True, exist_ok=True)
            shutil.copy2(root / node / layout.NATS_LOG, folder / node)
            (folder / node / layout.NATS_CONFIG).write_text(f'server_name: {node}\nlogfile: "{layout.NATS_LOG}"\n')
    (folder / RECORD).write_text(json.dumps(record))
