"""A real cluster on loopback, laid out as Symphony lays out its nodes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from itertools import count
from pathlib import Path
from typing import Any, Self

import nats.errors

from symphony_doctor.lab import preparation, sample_data, startup
from symphony_doctor.lab.attempts import log_failed_attempt
from symphony_doctor.lab.errors import LabError, PortClashError
from symphony_doctor.lab.faults import FAULTS
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.identity import user_name
from symphony_doctor.lab.layout import NodeAddress
from symphony_doctor.lab.server import find_server
from symphony_doctor.lab.servers import LabServers
from symphony_doctor.lab.state import (
    load_keys,
    load_state,
)

SIZES = (1, 2, 3, 4, 5)


class Lab(LabServers):
    """One to five real servers, with the data of a Symphony cluster that is in use."""

    @classmethod
    async def create(
        cls,
        root: Path,
        *,
        nodes: int = 3,
        user_accounts: int = 3,
        server: Path | None = None,
        detached: bool = False,
        mirror_replicas: int = 1,
        tls: bool = False,
        addresses: Sequence[NodeAddress] = (),
        finish: Callable[[Lab], Awaitable[object]] | None = None,
    ) -> Lab:
        """Write the directories, start the servers, fill them with sample data, and wait until all is healthy.

        Unless ``detached``, all processes end with the thread that calls this. The nodes get free ports on loopback,
        unless ``addresses`` are given. ``finish`` is a last step, such as a fault. If a step fails, the lab is made
        again from the start, a few times.
        """
        nodes = len(addresses) or nodes
        if nodes not in SIZES:
            raise LabError(f"a lab has {SIZES[0]} to {SIZES[-1]} nodes, not {nodes}")
        binary = find_server(server)
        root = preparation.prepare(root)
        for attempt in count(1):
            state, keys = preparation.write(root, nodes, addresses, str(binary), detached=detached, tls=tls)
            lab = cls(root, state, keys)
            try:
                await lab._bring_up(user_accounts, mirror_replicas)
                if finish is not None:
                    await finish(lab)
            except (LabError, nats.errors.Error) as error:
                await lab.stop()
                # a port can be taken in between, and on a busy machine it may not become healthy in time
                max_attempts = 5 if isinstance(error, PortClashError) else 3
                if attempt >= max_attempts:
                    raise
                log_failed_attempt(attempt, error)
                preparation.empty(root)
            except BaseException:
                await lab.stop()
                raise
            else:
                return lab
        raise AssertionError

    @classmethod
    def open(cls, root: Path) -> Lab:
        """Go on with a lab that another process made."""
        root = root.resolve()
        return cls(root, load_state(root), load_keys(root))

    @classmethod
    @contextlib.asynccontextmanager
    async def running(cls, root: Path, **options: Any) -> AsyncIterator[Lab]:  # noqa: ANN401 - those of `create`
        """Create a lab that is stopped at the end of the block, whatever happens."""
        async with await cls.create(root, **options) as lab:
            yield lab

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def start(self) -> None:
        """Start a lab again that was stopped, and wait until it is healthy."""
        if any(node.pid is not None for node in self.nodes):
            raise LabError(f"{self.root}: the lab is running")
        await self._start_processes()
        await self.wait_healthy()

    async def wait_healthy(self, *, within: float = sample_data.HEALTHY_WITHIN) -> None:
        """Wait until the servers report that they, their streams and their mirrors are healthy."""
        await sample_data.wait_healthy(self, within=within)

    async def break_(self, fault: str, node: str | None = None, **options: str) -> MadeFault:
        """Break something on purpose; see `faults.FAULTS`."""
        if fault not in FAULTS:
            raise LabError(f"unknown fault {fault!r}; expected one of {', '.join(FAULTS)}")
        return await FAULTS[fault].make(self, node, **options)

    async def _bring_up(self, user_accounts: int, mirror_replicas: int) -> None:
        await self._start_processes()
        names = [user_name(index) for index in range(user_accounts)]
        await sample_data.fill(self, names, mirror_replicas)

    async def _start_processes(self) -> None:
        """Start the servers of all nodes that are set up, and the UI ports, and wait until they respond."""
        configured_nodes = [node for node in self.state.nodes if not node.in_setup]
        for node in configured_nodes:
            node.process = self.start_server(node)
        # save first: the program that serves the UI ports ends if there is no lab.json
        self.save()
        self.state.helpers += startup.start_uis(self.root, self.state)
        self.save()
        await asyncio.gather(*(startup.wait_until_responding(self.root, self.state, node) for node in configured_nodes))
