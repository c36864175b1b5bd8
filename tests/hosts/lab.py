"""A cluster as its operator has it: a host for each node, a service named symphony, and no credentials file."""

from __future__ import annotations

import asyncio
import compileall
import contextlib
import json
import os
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ClassVar

import nats.errors
import pytest
from msgspec.structs import replace

from symphony_doctor.lab import control, layout, processes, sample_data
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.layout import NodeAddress
from symphony_doctor.lab.processes import LabProcess
from symphony_doctor.lab.state import LabNodeState
from tests.support import sshd
from tests.support.namespaces import JUMP_HOST, OPERATOR, Hosts, hosts
from tests.support.program import Done
from tests.support.tools import ROOT

from .machine import SERVICE_USER, Machine, booted, children, why_impossible

DOMAIN = "example.com"
BALANCER = f"symphony.{DOMAIN}"
PROGRAM = "/usr/local/bin/symphony"
UNIT = """\
[Service]
Type=exec
User=symphony
WorkingDirectory={data}
ExecStart=/usr/local/bin/symphony -c {configuration}/nats.config
Environment=GOMAXPROCS=1
"""
MONITORING = "http: 8222\n"
NO_PROCESS = LabProcess(2**22, 0, ())
"""No process has this number."""

NGINX = """\
{modules}
pid {folder}/nginx.pid;
events {{}}
http {{
  access_log off;
  upstream symphony_http {{ {ui} }}
  upstream symphony_ws {{ ip_hash; {websocket} }}
  server {{
    listen 80;
    server_name symphony.example.com;
    location / {{ proxy_pass http://symphony_http; }}
    location /ws {{
      proxy_pass http://symphony_ws;
      proxy_http_version 1.1;
      proxy_set_header Upgrade $http_upgrade;
      proxy_set_header Connection "upgrade";
      proxy_read_timeout 1h;
    }}
  }}
}}
stream {{
  upstream nats_backend {{ {client} }}
  server {{ listen 4222; proxy_pass nats_backend; }}
}}
"""
"""As the specification writes it, without TLS, and with the timeout that idle WebSockets need."""

_STREAM_MODULE = Path("/usr/lib/nginx/modules/ngx_stream_module.so")

_LOW_PRIORITY = 10
_SAVING = threading.Lock()


class HostLab(Lab):
    """A lab whose servers are services of their hosts. The tests, and nginx, are on one more host."""

    network: ClassVar[Hosts]
    stack: ClassVar[contextlib.ExitStack]
    has_monitoring: ClassVar[bool]
    unit: ClassVar[str]
    """the name of the service, without ``.service``"""
    program: ClassVar[str] = PROGRAM

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.machines: dict[str, Machine] = {}
        self.jump_host: Machine | None = None
        self.prepare_machine: Callable[[Machine], None] = lambda _: None
        """sets up each machine that boots from now on"""
        self._booted = self.stack.enter_context(contextlib.ExitStack())
        self._power: dict[str, contextlib.ExitStack] = {}

    def __getitem__(self, name: str) -> Machine:
        return self.machines[name]

    @classmethod
    def addresses(cls) -> list[NodeAddress]:
        """Return the addresses of the nodes, followed by the spare ones."""
        return [replace(node, domain_name=f"{node.name}.{DOMAIN}") for node in cls.network.nodes()]

    def unit_of(self, name: str) -> str:  # noqa: ARG002 - they differ where nodes share a host
        return self.unit

    def start_server(self, node: LabNodeState) -> LabProcess:
        name = node.address.name
        machine = self.machines.get(name) or self._boot(name)
        self.give_to_service(name)
        machine.sh(f"systemctl reset-failed; systemctl restart {self.unit}", check=False)
        return self.process_of(name)

    def give_to_service(self, name: str) -> None:
        """Make the user of the service the owner of a node's files: the lab writes them as root."""
        subprocess.run(["chown", "-R", f"{SERVICE_USER}:{SERVICE_USER}", self.root / name], check=False)

    def log_of(self, name: str) -> str:
        return self[name].sh(f"journalctl --unit {self.unit_of(name)} --output cat").out

    def process_of(self, name: str) -> LabProcess:
        """Return the server of a node, or a process that is not alive."""
        for pid in children(self[name].init):
            with contextlib.suppress(OSError):
                if (words := Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1])[:1] == [self.program]:
                    return processes.identify(pid, words)
        return NO_PROCESS

    def save(self) -> None:
        """Write the state. The thread of ``following`` does so too, through the same temporary file."""
        with _SAVING:
            super().save()

    def follow_services(self) -> None:
        """Take over the servers that were started on the hosts."""
        for node in self.state.nodes:
            node.process = self.process_of(node.address.name)
        self.save()

    @contextlib.contextmanager
    def following(self) -> Iterator[None]:
        """Do that all the time while the doctor restarts nodes: the UI ports follow the servers of the lab."""
        ended = threading.Event()

        def follow() -> None:
            while not ended.wait(0.5):
                self.follow_services()

        thread = threading.Thread(target=follow)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()

    def lower_server_priority(self) -> None:
        """Let the running servers have the processors only after the doctor and the other tests.

        Servers that refuse each other's routes reconnect without a pause, which on real hosts costs only their own
        processors. Linux shares the time among sessions, so it is the session that needs the lower priority.
        """
        for name in self.machines:
            with contextlib.suppress(OSError):  # the server is down, or the kernel does not group by sessions
                Path(f"/proc/{self.process_of(name).pid}/autogroup").write_text(str(_LOW_PRIORITY))

    def save_journals(self) -> None:
        """Copy the log of each server out of its host, for a test that fails."""
        for name, machine in self.machines.items():
            with (self.root / f"{name}-journal.log").open("w") as file:
                command = machine.command("journalctl", f"--unit={self.unit_of(name)}", "--output=cat", "--lines=20000")
                subprocess.run(command, stdout=file, stderr=file, check=False)

    async def wait_healthy(self, *, within: float = sample_data.HEALTHY_WITHIN) -> None:
        """Wait for a connection first: after a restart of every service, the lab may not have found any server yet."""

        async def refusal() -> str | None:
            try:
                async with self.system_client():
                    return None
            except nats.errors.NoServersError:
                return "no server accepts a connection"

        await control.until(refusal, within=within)
        await super().wait_healthy(within=within)

    async def stop(self) -> None:
        self.save_journals()
        self._booted.close()
        self.machines.clear()
        await super().stop()

    def unit_file_of(self, name: str) -> str:
        return f"/etc/systemd/system/{self.unit_of(name)}.service"

    def _hosts_file(self) -> dict[str, str]:
        names = {each: f"{each}.{DOMAIN} {each}" for each in self.network.names} | {OPERATOR: BALANCER}
        addresses = {name: self.network.address(name) for name in names}
        addresses |= {node.name: node.host for node in self.addresses()}
        lines = ("127.0.0.1 localhost", *(f"{addresses[each]} {text}" for each, text in names.items()))
        return {"etc/hosts": "".join(f"{each}\n" for each in lines)}

    def installed(self, name: str) -> tuple[dict[str, str], dict[Path, str]]:
        """Return the files of a new host with their texts, and the paths from outside that it mounts."""
        files = self._hosts_file()
        files[self.unit_file_of(name)[1:]] = UNIT.format(data="/opt/symphony", configuration="/opt/symphony")
        return files, {self.root / name: "/opt/symphony", self.root.parent / "symphony": PROGRAM}

    def _boot(self, name: str) -> Machine:
        if self.has_monitoring:
            with (self.root / name / layout.NATS_CONFIG).open("a") as file:
                file.write(MONITORING)
        self.machines[name] = self.power_on(name)
        return self[name]

    def power_on(self, host: str) -> Machine:
        """Boot a new machine at the address of a host. Its service does not run yet."""
        files, binds = self.installed(host)
        if not (self.root.parent / "symphony").exists():
            shutil.copy(self.state.server, self.root.parent / "symphony")
        return self._power_on(host, files, binds)

    def power_on_jump_host(self) -> Machine:
        """Return the machine without Symphony, and boot it if it does not run."""
        assert JUMP_HOST in self.network.names, "the lab needs jump_host=True"
        self.jump_host = self.jump_host or self._power_on(JUMP_HOST, self._hosts_file(), {})
        return self.jump_host

    def _power_on(self, host: str, files: dict[str, str], binds: dict[Path, str]) -> Machine:
        namespace = self.network.namespace(host)
        key = self.root.parent / "key"
        self._power[host] = self._booted.enter_context(contextlib.ExitStack())
        machine = self._power[host].enter_context(booted(host, self.root.parent / host, namespace, key, files, binds))
        # see ``block``
        machine.sh("ip rule add pref 10 table local; ip rule del pref 0 table local", check=False)
        self.prepare_machine(machine)
        return machine

    def power_off(self, host: str) -> None:
        """Kill all processes of a machine, and discard its root directory with its journal."""
        self._power.pop(host).close()

    def set_system_seed(self, *, is_there: bool) -> None:
        """Add the seed of the system account to each symphony.config with the lab's identity, or remove it."""
        identity = self.keys.identity
        for node in self.nodes:
            path = node.directory / layout.SYMPHONY_CONFIG
            document = json.loads(path.read_text())
            if document.get("identity", {}).get("operator", {}).get("seed") == identity.operator_seed:
                document["identity"].pop("system", None)
                document["identity"] |= {"system": {"seed": identity.system.seed}} if is_there else {}
                written = path.stat().st_mtime
                path.write_text(json.dumps(document, indent=2) + "\n")
                os.utime(path, (written, written))  # as if the node had started with this file

    def set_monitoring(self, *, is_open: bool) -> None:
        """Open or close the monitoring ports. A change of nats.config would be a finding."""
        for name in self.machines:
            self.block(name, "dport 8222", is_blocked=not is_open)

    def block(self, name: str, selector: str, *, is_blocked: bool = True) -> None:
        """Refuse connections that a host makes, also to itself."""
        self[name].sh(f"ip rule {'add' if is_blocked else 'del'} pref 5 {selector} prohibit", check=False)

    def split(self) -> None:
        """Move the configuration of each node to /etc/symphony and its data to /var/lib/symphony, and restart it."""
        for name, machine in self.machines.items():
            machine.write(self.unit_file_of(name), UNIT.format(data="/var/lib/symphony", configuration="/etc/symphony"))
            machine.sh(
                f"systemctl daemon-reload; systemctl stop {self.unit}; mkdir /etc/symphony /var/lib/symphony; "
                "mv /opt/symphony/*.config /etc/symphony; mount --move /opt/symphony /var/lib/symphony 2>/dev/null || "
                "{ mount --bind /opt/symphony /var/lib/symphony; umount /opt/symphony; }; "
                f"systemctl start {self.unit}"
            )
        self.follow_services()
        asyncio.run(self.wait_healthy())

    @contextlib.contextmanager
    def balancer(self) -> Iterator[Path]:
        """Run nginx before the nodes, at BALANCER; give its configuration."""
        program = shutil.which("nginx", path="/usr/sbin:/usr/bin")
        if program is None or not _STREAM_MODULE.exists():
            pytest.skip("there is no nginx with the stream module (Debian: libnginx-mod-stream)")
        pools = {
            role: " ".join(f"server {node.host}:{getattr(node, f'{role}_port')};" for node in self.nodes)
            for role in ("ui", "websocket", "client")
        }
        path = self.root.parent / "nginx.conf"
        path.write_text(NGINX.format(modules=f"load_module {_STREAM_MODULE};", folder=path.parent, **pools))
        options = "daemon off; master_process off;"
        with subprocess.Popen([program, "-e", "/dev/null", "-c", path, "-g", options]) as process:
            try:
                while not (path.parent / "nginx.pid").exists():
                    assert process.poll() is None
                    time.sleep(0.02)
                yield path
            finally:
                process.terminate()


@contextlib.contextmanager
def lab_of_hosts(
    folder: Path,
    size: int = 3,
    *,
    tls: bool = False,
    monitoring: bool = False,
    network_faults: bool = False,
    spare: int = 0,
    jump_host: bool = False,
    unit: str = "symphony",
    base: type[HostLab] = HostLab,
    **filling: int,
) -> Iterator[HostLab]:
    """Boot hosts and start a filled cluster on them. Skips the test where that is not possible.

    ``spare`` further hosts have a name and an address, but no machine. So has the ``jump_host``: see ``operators.py``.
    With ``network_faults``, a switch that can drop frames connects the hosts. It is slower than the usual bridge.
    ``filling`` has options of ``Lab.create``, such as ``user_accounts``.
    """
    if why := why_impossible():
        pytest.skip(why)
    # hosts cannot write bytecode, so each command there would compile the changed modules again
    for package in ("symphony_doctor", "checks"):
        compileall.compile_dir(ROOT / package, quiet=2)
    sshd.key(folder / "key")
    wired = hosts(size + spare, bridged=not network_faults, jump_host=jump_host)
    with wired as network, contextlib.ExitStack() as stack:
        attributes = {"network": network, "stack": stack, "has_monitoring": monitoring, "unit": unit}
        kind: Any = type("HostLab", (base,), attributes)
        lab = asyncio.run(kind.create(folder / "lab", addresses=kind.addresses()[:size], tls=tls, **filling))
        stack.callback(lambda: asyncio.run(lab.stop()))
        yield lab


def roots(done: Done) -> list[tuple[str, list[str]]]:
    """Return the root causes above info, each with its nodes."""
    found = done.report["findings"]
    return [(each["code"], each["nodes"]) for each in found if each["cause"] is None and each["severity"] != "info"]


METRICS = "/var/lib/prometheus/node-exporter/symphony.prom"
