"""Hosts whose service behaves like Symphony, in any shape. Their disks can fill up, and their machines can be lost."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from symphony_doctor.lab import certificates, layout, processes, startup
from symphony_doctor.lab.node import LabNode
from symphony_doctor.lab.processes import LabProcess
from symphony_doctor.lab.state import LabNodeState
from tests.hosts.lab import DOMAIN, NO_PROCESS, PROGRAM, UNIT, HostLab
from tests.hosts.machine import SERVICE_USER
from tests.support.servers import embedding_server_of, server_of
from tests.untidy.data import EVERYWHERE

from . import disks, instance
from .shapes import HALF_FULL, LINK, SHARED_CERTIFICATE, Shape

NAME_VARIABLE = "SERVER_NAME"
PYTHON = shutil.which("python3", path="/usr/bin") or sys.executable

_STARTS_WITHIN = 20.0


class Site(HostLab):
    """A lab of hosts that run ``instance.py``. A ``Path`` is seen from outside the hosts, a text from inside.

    A node keeps its name in the lab when a machine with another name replaces its first one.
    """

    shape = Shape()
    log_format = "text"
    is_split = False
    """whether configuration and data are in two directories"""
    name_variable = NAME_VARIABLE
    domain = DOMAIN

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.lost: set[str] = set()
        """the nodes whose machines were wiped or replaced"""
        self.replacements: dict[str, str] = {}
        """the nodes whose first machines are dead, each with the host of its new one"""
        self._store_disks: dict[str, Path] = {}

    @property
    def nodes(self) -> tuple[LabNode, ...]:
        return tuple(replace(node, directory=self.data_of(node.name)) for node in super().nodes)

    def host_of(self, node: str) -> str:
        return self.replacements.get(node, node)

    def names_of(self, host: str) -> tuple[str, ...]:
        """Return the names and the address by which a route can reach a host."""
        return host, f"{host}.{self.domain}", self.network.address(host)

    @property
    def user(self) -> int:
        """The user that runs the servers, and owns their files."""
        return 0 if self.shape.runs_as_root else SERVICE_USER

    def data_of(self, node: str) -> Path:
        """Return the directory with a node's ``accounts`` and ``storage``."""
        return self.root / self.host_of(node)

    def configuration_of(self, node: str) -> Path:
        """Return the directory of a node's configuration files."""
        return self.data_of(node).with_suffix(".etc" if self.is_split else "")

    def directories_on_host(self, node: str) -> tuple[str, str]:  # noqa: ARG002 - they differ where nodes share a host
        """Return the directories of a node's configuration and of its data."""
        return ("/etc/symphony", "/var/lib/symphony") if self.is_split else ("/opt/symphony", "/opt/symphony")

    def unit_text(self, node: str) -> str:
        """Return the unit of a node as it is installed."""
        configuration, data = self.directories_on_host(node)
        variable = f"Environment={NAME_VARIABLE}={self.host_of(node)}\n" if self.shape.has_name_variable else ""
        return UNIT.format(data=data, configuration=configuration) + variable

    def systemctl(self, node: str, arguments: str) -> None:
        """Control the service of a node as an operator does, whether or not it then runs."""
        self[node].sh(f"systemctl reset-failed; systemctl {arguments} {self.unit_of(node)}", check=False)

    def reload(self, node: str) -> None:
        self.process_of(node).send(signal.SIGHUP)

    def deploy_files(self) -> None:
        """Bring the changes in ``configuration_of`` to the nodes. A host has that directory itself."""

    def fetch_files(self) -> None:
        """Bring the changes of the operator into ``configuration_of``."""

    def unfinished_rollout(self) -> str:
        """Return how the running nodes differ from the ones that are asked for. Only Kubernetes has rollouts."""
        return ""

    def full_disk(self, node: str) -> contextlib.AbstractContextManager[None]:
        return disks.full(self._store_disks[node])

    def give_to_service(self, name: str) -> None:
        paths = (self.data_of(name), *self.configuration_of(name).iterdir())
        subprocess.run(["chown", "-R", f"{self.user}:{self.user}", *paths], check=False)

    def issue_certificate(self, node: str, authority: Any = None, **validity: Any) -> dict[str, bytes]:
        """Return a new certificate for a node, and its key, by the names of their files."""
        names = self._certified_names(node)
        authority = authority or certificates.authority_of(self.root)
        issued = authority.issue_cert(*dict.fromkeys(names), common_name=names[0], **validity)
        return {
            certificates.CERTIFICATE: issued.cert_chain_pems[0].bytes(),
            certificates.KEY: issued.private_key_pem.bytes(),
        }

    def _certified_names(self, node: str) -> list[str]:
        if self.shape.tls == SHARED_CERTIFICATE:
            return [f"*.{self.domain}", *(address.host for address in self.addresses())]
        return list(certificates.names_of(self.node_state(node).address))

    def renew_certificates(self, nodes: Sequence[str], **validity: Any) -> None:
        """Install new certificates with their keys and the CA certificate. No server loads them yet."""
        files: dict[str, bytes] = {}
        for node in nodes:
            if not files or self.shape.tls != SHARED_CERTIFICATE:
                files = self.issue_certificate(node, **validity)
            self.install_tls_files(node, files | {certificates.AUTHORITY: self.authority.read_bytes()})

    def install_tls_files(self, node: str, files: dict[str, bytes]) -> None:
        folder = self.configuration_of(node) / certificates.FOLDER
        folder.mkdir(mode=0o700, exist_ok=True)
        os.chown(folder, self.user, self.user)
        for name, content in files.items():
            layout.write_private(folder / name, content.decode())
            os.chown(folder / name, self.user, self.user)

    def wipe(self, nodes: Sequence[str]) -> None:
        """Put blank machines at the addresses of some nodes."""
        self._destroy(nodes)
        for node in nodes:
            self._start_blank(node)

    def replace(self, nodes: Sequence[str]) -> None:
        """Let the addresses of some nodes stop responding, and put blank machines at spare addresses."""
        self._destroy(nodes)
        for node in nodes:
            self.network.unplug(self.host_of(node))
            spare = self.addresses()[len(self.machines) + len(self.replacements)]
            self.replacements[node] = spare.name
            self._make_directories(node)
            self._start_blank(node)
            self.node_state(node).address = replace(spare, name=node)

    def _destroy(self, nodes: Sequence[str]) -> None:
        """Kill some machines, and delete their files. Their disks stay mounted or linked."""
        self.lost |= {*nodes}
        self._kill_machines(nodes)
        for node in nodes:
            disk = self._store_disks[node]
            kept = ("!", "-type", "l", "!", "-path", disk)
            directories = (disk, self.data_of(node), self.configuration_of(node))
            subprocess.run(["find", *directories, "-mindepth", "1", *kept, "-delete"], check=True)

    def _kill_machines(self, nodes: Sequence[str]) -> None:
        for node in nodes:
            os.kill(self[node].init, signal.SIGKILL)
        for node in nodes:
            self.power_off(self.host_of(node))

    def _start_blank(self, node: str) -> None:
        """Boot a machine whose service has empty directories, and so shows the setup wizard."""
        self.machines[node] = self.power_on(self.host_of(node))
        self[node].sh(f"chown symphony: {' '.join(self.directories_on_host(node))}; systemctl start {self.unit}")

    def installed(self, name: str) -> tuple[dict[str, str], dict[Path, str]]:
        node = next((lost for lost, host in self.replacements.items() if host == name), name)
        files = self._hosts_file() | {self.unit_file_of(node)[1:]: self.unit_text(node)}
        return files, self._mounts_of(node)

    def _mounts_of(self, node: str) -> dict[Path, str]:
        """Return the directories and programs of a node, each with its path on the host."""
        configuration, data = self.directories_on_host(node)
        mounts = {
            self.root.parent / "instance": PROGRAM,
            self.root.parent / "settings": instance.SETTINGS,
            self.root.parent / f"{node}.server": instance.server_for(Path(configuration)),
            self.configuration_of(node): configuration,
            self.data_of(node): data,
        }
        if self.shape.store == LINK:
            mounts[self._store_disks[node]] = os.path.normpath(f"{data}/{disks.link_target(self.host_of(node))}")
        return mounts

    def set_for_instances(self, name: str, value: str) -> None:
        """Write a setting of ``instance.py``, which all nodes share."""
        (self.root.parent / "settings").mkdir(exist_ok=True)
        (self.root.parent / "settings" / name).write_text(value)

    def _make_directories(self, node: str) -> None:
        self.data_of(node).mkdir(exist_ok=True)
        self._store_disks[node] = disks.mount_disks(self.data_of(node), self.shape.store, self._booted)
        self.configuration_of(node).mkdir(exist_ok=True)

    def _install_programs(self) -> None:
        program = self.root.parent / "instance"
        program.write_text(f"#!{PYTHON} -IS\n{Path(instance.__file__).read_text()}")
        program.chmod(0o755)
        self.set_for_instances(instance.LOG_FORMAT, self.log_format)
        program_of = embedding_server_of if self.shape.has_tls else server_of
        for node, version in zip(self.shape.nodes, self.shape.versions, strict=True):
            shutil.copy(program_of(version), self.root.parent / f"{node}.server")

    def _configure(self, node: str) -> None:
        """Give the lab's files of a node the shape."""
        path = self.data_of(node) / layout.NATS_CONFIG
        path.write_text(self._shaped(node, path.read_text()))
        if self.is_split:
            for moved in (*path.parent.glob("*.config"), *path.parent.glob(certificates.FOLDER)):
                self._move_to_configuration(node, moved)

    def _move_to_configuration(self, node: str, path: Path) -> None:
        shutil.move(path, self.configuration_of(node))

    def _shaped(self, node: str, text: str) -> str:
        """Return the lab's nats.config of a node in the shape."""
        text = text.replace(layout.tls_block("  "), "")
        if not self.shape.has_max_file:
            text = text.replace("  max_file: 1GB\n", "")
        if self.shape.store == HALF_FULL:
            text = text.replace("max_file: 1GB", f"max_file: {disks.SMALL_MAX_FILE // 2**20}MB")
        if self.shape.has_name_variable:
            text = text.replace(f"server_name: {node}", f"server_name: ${self.name_variable}")
        if self.shape.is_untidy:
            text = text.replace("jetstream {", f"server_tags: [{EVERYWHERE}]\n\njetstream {{")
        if self.is_split:
            text = text.replace('"tls/', f'"{self.directories_on_host(node)[0]}/tls/')
        return text

    def _await_server(self, node: str) -> LabProcess:
        # the stand-in reads its settings before it becomes the server
        deadline = time.monotonic() + _STARTS_WITHIN
        while not (process := self.process_of(node)).alive and time.monotonic() < deadline:
            time.sleep(0.1)
        return process

    def start_server(self, node: LabNodeState) -> LabProcess:
        name = node.address.name
        if name not in self.machines:
            self._boot(name)
        self.give_to_service(name)
        self.systemctl(name, "restart")
        return self._await_server(name)

    async def _start_processes(self) -> None:
        """Start the nodes without the lab's helpers for UI ports: each instance serves that port."""
        self._install_programs()
        for name in self.shape.nodes:
            self._make_directories(name)
            self._configure(name)
        if self.shape.has_tls:
            self.renew_certificates(self.shape.nodes)
        for node in self.state.nodes:
            node.process = self.start_server(node)
        self.save()
        await asyncio.gather(*(startup.wait_until_responding(self.root, self.state, node) for node in self.state.nodes))


def server_working_in(directory: Path) -> LabProcess:
    """Return the server with this working directory, in whatever namespace, or a process that is not alive."""
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "cwd").samefile(directory):
                words = (process / "cmdline").read_text().split("\0")[:-1]
                if words[:1] == [PROGRAM]:
                    return processes.identify(int(process.name), words)
    return NO_PROCESS
