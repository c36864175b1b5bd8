"""All nodes as the services of one Compose project, with a Docker daemon of its own."""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.lab.layout import NodeAddress
from symphony_doctor.lab.processes import LabProcess
from tests.hosts.lab import PROGRAM
from tests.hosts.machine import SERVICE_USER, Machine
from tests.support import containers, images, program

from .hosts import NAME_VARIABLE, PYTHON, Site, server_working_in

_NETWORK = "10.92.0"
_PYTHON_PATHS = (PYTHON, "/usr/lib", "/lib", "/lib64")
"""The image has only BusyBox, and the stand-in needs Python."""


@dataclass(frozen=True)
class DockerHost(Machine):
    """This machine, with a shell in the directory of the project, which is ``root``."""

    daemon: containers.Daemon

    def command(self, *words: str) -> list[str]:
        variables = {name: value for name, value in self.daemon.environment.items() if name.startswith("DOCKER_")}
        variables |= {"HOME": self.root, "LANG": "C.UTF-8", "PATH": f"{program.PROGRAM.parent}:{os.environ['PATH']}"}
        assignments = [f"{name}={value}" for name, value in variables.items()]
        return ["env", "-i", f"--chdir={self.root}", *assignments, *words]


class Compose(Site):
    """Each node's directories are bind mounts. The names in the routes resolve only in the containers."""

    @classmethod
    def addresses(cls) -> list[NodeAddress]:
        numbered = enumerate(super().addresses(), 2)
        return [replace(address, host=f"{_NETWORK}.{number}", namespace=None) for number, address in numbered]

    def systemctl(self, node: str, arguments: str) -> None:
        """Compose has the same commands."""
        self[node].sh(f"docker compose {arguments} {node}", check=False)

    def process_of(self, name: str) -> LabProcess:
        return server_working_in(self.data_of(name))

    def log_of(self, name: str) -> str:
        return self[name].sh(f"docker compose logs --no-log-prefix {name}", check=False).out

    def save_journals(self) -> None:
        for name in self.machines:
            (self.root / f"{name}-journal.log").write_text(self.log_of(name))

    def _kill_machines(self, nodes: Sequence[str]) -> None:
        for node in nodes:
            self.systemctl(node, "kill")

    def _start_blank(self, node: str) -> None:
        self.systemctl(node, "up --detach --force-recreate")

    def _boot(self, name: str) -> Machine:
        if not containers.CAN_RUN or containers.COMPOSE is None:
            pytest.skip(f"{containers.WHY}, and docker-compose")
        # the path of a socket must be short
        folder = Path(self._booted.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        daemon = self._booted.enter_context(containers.daemon(folder / "docker", "--bridge=none"))
        project = {
            "name": "symphony",
            "services": {node: self._service(node) for node in self.shape.nodes},
            "networks": {"default": {"ipam": {"config": [{"subnet": f"{_NETWORK}.0/24"}]}}},
        }
        (folder / "compose.yaml").write_text(json.dumps(project, indent=2))
        self.machines = dict.fromkeys(self.shape.nodes, DockerHost("docker", folder, os.getpid(), daemon))
        self[name].sh("docker compose create")
        self._booted.callback(self[name].sh, "docker compose down --timeout=0", check=False)
        return self[name]

    def _service(self, node: str) -> dict[str, Any]:
        configuration, data = self.directories_on_host(node)
        volumes = [f"{source}:{target}" for source, target in self._mounts_of(node).items()]
        volumes += [f"{path}:{path}:ro" for path in _PYTHON_PATHS]
        return {
            "image": images.IMAGE,
            "command": [PROGRAM, "-c", f"{configuration}/nats.config"],
            "init": True,
            "user": f"{SERVICE_USER}:{SERVICE_USER}",
            "working_dir": data,
            "environment": {"GOMAXPROCS": "1", NAME_VARIABLE: node},
            "volumes": volumes,
            "networks": {"default": {"ipv4_address": self.node(node).host}},
            "extra_hosts": {address.domain_name: address.host for address in self.addresses()},
        }
