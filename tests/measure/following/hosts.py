"""Three hosts whose service behaves like Symphony, each with a disk that can fill up."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from symphony_doctor.lab import startup
from symphony_doctor.lab.processes import Process
from symphony_doctor.lab.state import NodeState
from tests.hosts.lab import PROGRAM, HostLab

from . import instance

_DISK_SIZE = "4g"
_STARTS_WITHIN = 20.0


class Site(HostLab):
    """A lab of hosts that run ``instance.py``. The paths that it returns are those seen from outside the hosts."""

    log_format = "text"
    configuration = data = "/opt/symphony"

    def configuration_of(self, node: str) -> Path:
        """Return the directory of a node's configuration files."""
        return Path(f"/proc/{self[node].init}/root{self.configuration}")

    def data_of(self, node: str) -> Path:
        """Return the directory with a node's ``accounts`` and ``storage``."""
        return self.root / node

    def split(self) -> None:
        super().split()
        self.configuration, self.data = "/etc/symphony", "/var/lib/symphony"

    def systemctl(self, node: str, arguments: str) -> None:
        """Control the service of a node as an operator does, whether or not it then runs."""
        self[node].sh(f"systemctl reset-failed; systemctl {arguments} symphony", check=False)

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
        self._give_disk(name)
        program = self.root.parent / "instance"
        if not program.exists():
            python = shutil.which("python3", path="/usr/bin") or sys.executable
            program.write_text(f"#!{python} -IS\n{Path(instance.__file__).read_text()}")
            program.chmod(0o755)
        binds = {source: instance.SERVER if target == PROGRAM else target for source, target in binds.items()}
        return files | {instance.LOG_FORMAT[1:]: self.log_format}, binds | {program: PROGRAM}

    def _give_disk(self, node: str) -> None:
        directory = self.data_of(node)
        former = directory.rename(directory.with_suffix(".former"))
        directory.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={_DISK_SIZE}", "tmpfs", directory], check=True)
        self._booted.callback(subprocess.run, ["umount", "--lazy", directory], check=False)
        shutil.copytree(former, directory, dirs_exist_ok=True)
        shutil.rmtree(former)

    def start_server(self, node: NodeState) -> Process:
        process, deadline = super().start_server(node), time.monotonic() + _STARTS_WITHIN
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
