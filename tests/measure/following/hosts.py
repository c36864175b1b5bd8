"""Three hosts whose service behaves like Symphony. Their disks can fill up, and their machines can be lost."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.lab import startup
from symphony_doctor.lab.processes import Process
from symphony_doctor.lab.state import NodeState
from tests.hosts.lab import DOMAIN, PROGRAM, UNIT, HostLab

from . import instance

_DISK_SIZE = "4g"
_STARTS_WITHIN = 20.0


class Site(HostLab):
    """A lab of hosts that run ``instance.py``. The paths that it returns are those seen from outside the hosts.

    A node keeps its name in the lab when a machine with another name replaces its first one.
    """

    log_format = "text"
    configuration = data = "/opt/symphony"
    lost: frozenset[str] = frozenset()
    """the nodes whose machines were wiped or replaced"""

    def configuration_of(self, node: str) -> Path:
        """Return the directory of a node's configuration files."""
        return Path(f"/proc/{self[node].init}/root{self.configuration}")

    def data_of(self, node: str) -> Path:
        """Return the directory with a node's ``accounts`` and ``storage``."""
        return self.root / self[node].name

    def split(self) -> None:
        super().split()
        self.configuration = "/etc/symphony"
        self.data = "/var/lib/symphony"

    @property
    def replacements(self) -> dict[str, str]:
        """The nodes whose first machines are dead, each with the host of its new one."""
        return {node: machine.name for node, machine in self.machines.items() if machine.name != node}

    def wipe(self, nodes: Sequence[str]) -> None:
        """Put blank machines at the addresses of some nodes."""
        self._destroy(nodes)
        for node in nodes:
            self._install_blank(node, self[node].name)

    def replace(self, nodes: Sequence[str]) -> None:
        """Let the addresses of some nodes stop responding, and put blank machines at spare addresses."""
        self._destroy(nodes)
        for node in nodes:
            self.network.unplug(self[node].name)
            spare = self.network.nodes()[len(self.machines) + len(self.replacements)]
            self._install_blank(node, spare.name)
            self.node_state(node).address = replace(spare, name=node, domain_name=f"{spare.name}.{DOMAIN}")

    def _destroy(self, nodes: Sequence[str]) -> None:
        self.lost |= {*nodes}
        for node in nodes:
            os.kill(self[node].init, signal.SIGKILL)
        for node in nodes:
            self.power_off(self[node].name)
            subprocess.run(["find", self.data_of(node), "-mindepth", "1", "-delete"], check=True)

    def _install_blank(self, node: str, host: str) -> None:
        """Boot a machine whose service has empty directories, and so shows the setup wizard."""
        (self.root / host).mkdir(exist_ok=True)
        self.machines[node] = self.power_on(host)
        directories = f"{self.configuration} {self.data}"
        self[node].sh(f"mkdir -p {directories}; chown symphony: {directories}; systemctl start {self.unit}")

    def systemctl(self, node: str, arguments: str) -> None:
        """Control the service of a node as an operator does, whether or not it then runs."""
        self[node].sh(f"systemctl reset-failed; systemctl {arguments} {self.unit}", check=False)

    @contextlib.contextmanager
    def full_disk(self, node: str) -> Iterator[None]:
        """Shrink a node's disk to the space that is in use."""
        disk = os.statvfs(self.data_of(node))
        self._resize(node, str((disk.f_blocks - disk.f_bfree) * disk.f_frsize))
        try:
            yield
        finally:
            self._resize(node, _DISK_SIZE)

    def _resize(self, node: str, size: str) -> None:
        subprocess.run(["mount", "-o", f"remount,size={size}", self.data_of(node)], check=False)

    def installed(self, name: str) -> tuple[dict[str, str], dict[Path, str]]:
        files, binds = super().installed(name)
        if not (self.root / name).is_mount():
            self._give_disk(self.root / name)
        program = self.root.parent / "instance"
        if not program.exists():
            python = shutil.which("python3", path="/usr/bin") or sys.executable
            program.write_text(f"#!{python} -IS\n{Path(instance.__file__).read_text()}")
            program.chmod(0o755)
        files[instance.LOG_FORMAT[1:]] = self.log_format
        files[self.unit_file[1:]] = UNIT.format(data=self.data, configuration=self.configuration)
        binds = {source: instance.SERVER if target == PROGRAM else target for source, target in binds.items()}
        return files, binds | {self.root / name: self.data, program: PROGRAM}

    def _give_disk(self, directory: Path) -> None:
        former = directory.rename(directory.with_suffix(".former"))
        directory.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={_DISK_SIZE}", "tmpfs", directory], check=True)
        self._booted.callback(subprocess.run, ["umount", "--lazy", directory], check=False)
        shutil.copytree(former, directory, dirs_exist_ok=True)
        shutil.rmtree(former)

    def start_server(self, node: NodeState) -> Process:
        process = super().start_server(node)
        deadline = time.monotonic() + _STARTS_WITHIN
        # the stand-in reads its settings before it becomes the server
        while not process.alive and time.monotonic() < deadline:
            time.sleep(0.1)
            process = self.server_of(self[node.address.name])
        return process

    async def _start_processes(self) -> None:
        """Start the nodes without the lab's helpers for UI ports: each instance serves that port."""
        for node in self.state.nodes:
            node.process = self.start_server(node)
        self.save()
        await asyncio.gather(*(startup.greets(self.root, self.state, node) for node in self.state.nodes))
