"""All nodes on one host, with the ports of the specification and a unit for each."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.lab.layout import NodeAddress
from symphony_doctor.lab.processes import LabProcess
from tests.hosts.machine import Machine

from .hosts import Site, server_working_in

_HOST = "node1"
_UI_PORTS = (8080, 8282, 8383, 8484, 8585)


class OneHost(Site):
    """The names of all nodes resolve to the one machine."""

    @classmethod
    def addresses(cls) -> list[NodeAddress]:
        return [
            replace(
                address,
                client_port=4222 + 111 * index,
                websocket_port=9222 + 111 * index,
                route_port=6222 + index,
                ui_port=_UI_PORTS[index],
                host=cls.network.address(_HOST),
                namespace=cls.network.namespace(_HOST),
            )
            for index, address in enumerate(super().addresses())
        ]

    def unit_of(self, name: str) -> str:
        return f"{self.unit}-{name}"

    def directories_on_host(self, node: str) -> tuple[str, str]:
        configuration, data = super().directories_on_host(node)
        return f"{configuration}/{node}", f"{data}/{node}"

    def process_of(self, name: str) -> LabProcess:
        return server_working_in(self.data_of(name))

    def installed(self, name: str) -> tuple[dict[str, str], dict[Path, str]]:
        files, mounts = super().installed(name)
        for node in self.shape.nodes:
            files[self.unit_file_of(node)[1:]] = self.unit_text(node)
            mounts |= self._mounts_of(node)
        return files, mounts

    def _boot(self, name: str) -> Machine:
        self.machines = dict.fromkeys(self.shape.nodes, self.power_on(_HOST))
        return self[name]
