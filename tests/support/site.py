"""A cluster whose nodes are on hosts of their own, and the doctor run on yet another host."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from symphony_doctor.lab.cluster import Lab
from tests.support.namespaces import Hosts
from tests.support.program import Done, doctor


@dataclass(frozen=True)
class Site:
    """A cluster and the network between its hosts."""

    lab: Lab
    hosts: Hosts

    def arguments(self, mode: str) -> list[str]:
        """Return what gives the doctor files and NATS, or NATS alone."""
        credentials = ["--creds", str(self.lab.system_credentials)]
        if mode == "nats":
            return ["--server", ",".join(node.client_url for node in self.lab.nodes), *credentials]
        return [*(argument for node in self.lab.nodes for argument in ("--node", str(node.directory))), *credentials]

    @property
    def names(self) -> tuple[str, ...]:
        """The nodes, in order."""
        return tuple(node.name for node in self.lab.nodes)

    def run(self, mode: str, *more: str) -> Done:
        """Diagnose, as JSON."""
        return doctor("run", *self.arguments(mode), "--format", "json", *more)

    def close_routes(self, *names: str) -> None:
        """Reset the connections that these nodes have to each other, as the kernel does after minutes of silence."""
        for name in names:
            for other in names:
                if name != other:
                    self.hosts.reset(name, other)


@contextlib.contextmanager
def site_on(network: Hosts, root: Path) -> Iterator[Site]:
    """Run a cluster on hosts. Afterwards, their network lets everything through again."""
    lab = asyncio.run(Lab.create(root, addresses=network.nodes()))
    try:
        yield Site(lab, network)
    finally:
        network.heal()
        asyncio.run(lab.stop())


def above_info(done: Done) -> list[tuple[str, str]]:
    """All findings but the informative."""
    return [(each["code"], each["title"]) for each in done.report["findings"] if each["severity"] != "info"]


def roots(done: Done) -> list[tuple[str, list[str]]]:
    """The findings above info that nothing else explains, with their nodes."""
    return [
        (each["code"], each["nodes"])
        for each in done.report["findings"]
        if each["cause"] is None and each["severity"] != "info"
    ]
