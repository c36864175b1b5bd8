"""Three hosts that run a described Symphony."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any, ClassVar

from msgspec.structs import replace

from symphony_doctor.lab import certificates, control, layout, sample_data
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.identity import LabIdentity
from symphony_doctor.lab.layout import NodeAddress
from tests.hosts.lab import BALANCER, HostLab, lab_of_hosts
from tests.hosts.machine import SERVICE_USER
from tests.support.servers import symphony_program

from . import data, files
from .description import Symphony

_PORTS_OF_THE_SPECIFICATION = ((4222, 9222, 6222, 8080), (4333, 9333, 6223, 8282), (4444, 9444, 6224, 8383))
_PORT_FIELDS = ("client_port", "websocket_port", "route_port", "ui_port")
_STARTS_WITHIN = 30.0
_HEALTHY_WITHIN = 120.0
"""Seconds. A mirror can need 40 of them to find its origin again."""


class SymphonyLab(HostLab):
    """A lab whose service is tests/support/symphony. A ``Path`` is seen from outside the hosts."""

    symphony: ClassVar[Symphony]

    @classmethod
    def addresses(cls) -> list[NodeAddress]:
        nodes = super().addresses()
        if cls.symphony.has_equal_ports:
            return nodes
        ports = [dict(zip(_PORT_FIELDS, row, strict=True)) for row in _PORTS_OF_THE_SPECIFICATION]
        return [replace(node, **own) for node, own in zip(nodes, ports, strict=True)]

    def data_of(self, name: str) -> Path:
        """Return the directory with a node's ``accounts`` and ``storage``."""
        return self.root / name

    def configuration_of(self, name: str) -> Path:
        return self.root / (name if self.symphony.configuration == self.symphony.data else f"{name}.etc")

    def server_name_of(self, name: str) -> str:
        return self.symphony.option("server_name").format(host=name)

    def write_configuration(self, name: str, identity: LabIdentity) -> None:
        """Write the files that the setup wizard and the operator give a node."""
        node = self.node_state(name).address
        values = files.placeholders(self.symphony, node, self.addresses(), identity)
        texts = files.symphony_config(self.symphony, node, identity)
        texts[layout.NATS_CONFIG] = files.nats_config(self.symphony, values)
        for relative, text in texts.items():
            path = self.configuration_of(name) / relative
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            layout.write_private(path, text)

    def give_to_service(self, name: str) -> None:
        """Change only the files of another owner: the time of a change is evidence."""
        directories = (self.data_of(name), self.configuration_of(name))
        change = ("-exec", "chown", f"{SERVICE_USER}:{SERVICE_USER}", "{}", "+")
        subprocess.run(["find", *directories, "!", "-uid", str(SERVICE_USER), *change], check=False)

    def installed(self, name: str) -> tuple[dict[str, str], dict[Path, str]]:
        texts = self._hosts_file() | {self.unit_file_of(name)[1:]: files.unit(self.symphony)}
        mounts = {
            self.root.parent / "symphony": self.symphony.executable,
            self.configuration_of(name): self.symphony.configuration,
            self.data_of(name): self.symphony.data,
        }
        return texts, mounts

    async def start_node(self, name: str) -> None:
        """Start a node, and wait for its UI port. A look at its client port would log a failed TLS handshake."""
        node = self.node_state(name)
        node.process = self.start_server(node)

        async def complaint() -> str | None:
            status = await control.http_status(node.address.ui_port, "/api/v1/ping", node.address.host)
            return None if status else f"the UI port of {name} does not respond"

        await control.until(complaint, within=_STARTS_WITHIN)

    async def wait_healthy(self, *, within: float = _HEALTHY_WITHIN) -> None:
        """Wait until each instance is ready, all replicas are current, and the mirrors follow their origins."""
        await self.wait_ready(within)
        await sample_data.wait_current(self, within=within)
        await control.until(lambda: data.idle_mirrors(self), within=within, every=0.5)

    async def wait_ready(self, within: float = _HEALTHY_WITHIN) -> None:
        """Wait for the last line of each start. The readiness endpoint may need a login."""

        async def complaint() -> str | None:
            for name, machine in self.machines.items():
                invocation = f"_SYSTEMD_INVOCATION_ID=$(systemctl show --value -p InvocationID {self.unit})"
                if not self.process_of(name).alive:
                    raise LabError(f"{name} does not run: {self.log_of(name)[-600:]}")
                if machine.sh(f"journalctl {invocation} | grep -q 'Symphony ready'", check=False).status:
                    return f"{name} is not ready"
            return None

        await control.until(complaint, within=within, every=0.5)
        self.follow_services()

    async def _bring_up(self, *_: int) -> None:
        program = self.root.parent / "symphony"
        program.write_bytes(symphony_program().read_bytes() + f"\n{json.dumps(asdict(self.symphony))}".encode())
        program.chmod(0o755)
        for node in self.nodes:
            self._install(node)
        for node in self.state.nodes:
            node.process = self.start_server(node)
        await self.wait_ready()
        await data.fill(self, self.symphony)
        await self.wait_healthy()

    def _install(self, node: NodeAddress) -> None:
        """Replace the lab's own files of a node."""
        for file in (layout.NATS_CONFIG, layout.SYMPHONY_CONFIG):
            (self.data_of(node.name) / file).unlink()
        self.write_configuration(node.name, self.keys.identity)
        if self.state.tls:
            certificates.write_certificate(self.root, node.name, (*certificates.names_of(node), BALANCER))
            folder = self.data_of(node.name) / certificates.FOLDER
            folder.rename(self.configuration_of(node.name) / certificates.FOLDER)


@contextlib.contextmanager
def lab_of(symphony: Symphony, folder: Path) -> Iterator[SymphonyLab]:
    """Start a healthy, filled cluster. It has a load balancer if Symphony names one. Skips without root or Go."""
    symphony_program()  # the hosts' network has no way to Go's modules
    kind: Any = type("SymphonyLab", (SymphonyLab,), {"symphony": symphony, "program": symphony.executable})
    has_tls = symphony.option("tls.cert_file") is not None
    with (
        lab_of_hosts(folder, tls=has_tls, base=kind) as lab,
        lab.balancer() if BALANCER in str(symphony) else contextlib.nullcontext(),
    ):
        yield lab
