"""Four hosts with Symphony installed, and the steps of the specification on them."""

from __future__ import annotations

import asyncio
import contextlib
import json
import threading
from collections.abc import Iterator
from dataclasses import asdict, replace
from itertools import count
from pathlib import Path
from typing import Any

import msgspec
import nats.errors

from symphony_doctor.lab import buckets, control, layout
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.layout import NodeAddress
from tests.hosts import clients
from tests.hosts.lab import HostLab, lab_of_hosts
from tests.hosts.symphonies.description import DOCUMENTED_BUCKETS, PLAIN_RESPONSES, RESOLVER_WITHOUT_DIR, Response
from tests.hosts.symphonies.lab import SymphonyLab
from tests.support.servers import symphony_program

NODES = ("node1", "node2", "node3")
BUCKETS = tuple(f"KV_{name}" for name in (*buckets.EXTENSION_BUCKETS, "ext_reports", "ext_settings"))
"""With four nodes, some of them have a replica on the fourth."""

PORTS = {
    "node1": {"client_port": 4222, "websocket_port": 9222, "route_port": 6222, "ui_port": 8080},
    "node2": {"client_port": 4333, "websocket_port": 9333, "route_port": 6223, "ui_port": 8282},
    "node3": {"client_port": 4444, "websocket_port": 9444, "route_port": 6224, "ui_port": 8383},
    "node4": {"client_port": 4555, "websocket_port": 9555, "route_port": 6225, "ui_port": 8484},
}

_WIZARD_FILE = {
    key: value for key, value in RESOLVER_WITHOUT_DIR.file.items() if not key.startswith(("server_name", "cluster."))
}
_RESPONSES = PLAIN_RESPONSES | {"cluster.info": Response.of({})}
"""The usual response has a fixed number of replicas."""
SYMPHONY = replace(RESOLVER_WITHOUT_DIR, file=_WIZARD_FILE, responses=_RESPONSES)
"""It has the resolver block as the specification prints it."""
NATS_CONFIG = f"{SYMPHONY.configuration}/{layout.NATS_CONFIG}"
SYMPHONY_CONFIG = f"{SYMPHONY.configuration}/{layout.SYMPHONY_CONFIG}"

LOAD_BALANCER = """\
upstream symphony_http {
    server node1.example.com:8080;
    server node2.example.com:8282;
    server node3.example.com:8383;
}
server {
    listen 443 ssl;
    server_name symphony.example.com;
    location / {
        proxy_pass http://symphony_http;
    }
    location /ws {
        proxy_pass http://symphony_ws;
        proxy_http_version 1.1;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection "upgrade";
    }
}
upstream symphony_ws {
    ip_hash;
    server node1.example.com:9222;
    server node2.example.com:9333;
    server node3.example.com:9444;
}
stream {
    upstream nats_backend {
        server node1.example.com:4222;
        server node2.example.com:4333;
        server node3.example.com:4444;
    }
    server {
        listen 4222;
        proxy_pass nats_backend;
    }
}
"""


class SpecificationLab(SymphonyLab):
    """It begins with the files that the setup wizard has written on node1. No service runs."""

    symphony = SYMPHONY
    program = SYMPHONY.executable

    @classmethod
    def addresses(cls) -> list[NodeAddress]:
        nodes = HostLab.addresses.__func__(cls)
        return [msgspec.structs.replace(node, **PORTS[node.name]) for node in nodes]

    async def _bring_up(self, *_: int) -> None:
        program = self.root.parent / "symphony"
        program.write_bytes(symphony_program().read_bytes() + f"\n{json.dumps(asdict(SYMPHONY))}".encode())
        program.chmod(0o755)
        for name in PORTS:
            self.data_of(name).rename(self.root / f"{name}.unused")
            self.data_of(name).mkdir()
            self.configuration_of(name).mkdir()
        self.write_configuration("node1", self.keys.identity)
        for name in PORTS:
            self.give_to_service(name)
            self.machines[name] = self.power_on(name)

    def systemctl(self, action: str, *names: str) -> None:
        for name in names:
            self[name].sh(f"systemctl {action} symphony")
        self.follow_services()

    def await_log(self, line: str, *names: str) -> None:
        """Wait for a line in the log of the present run of each node."""
        invocation = "_SYSTEMD_INVOCATION_ID=$(systemctl show --value -p InvocationID symphony)"
        for name in names:
            self[name].sh(f"timeout 120 sh -c 'until journalctl {invocation} | grep -q \"{line}\"; do sleep 0.3; done'")

    def start(self, *names: str) -> None:
        """Start or restart some nodes together, and wait until they are ready."""
        self.systemctl("restart", *names)
        self.await_log("Symphony ready", *names)

    def copy_configuration(self, *names: str) -> None:
        """Step 2."""
        for name in names:
            self[name].sh(f"scp -q node1:{NATS_CONFIG} node1:{SYMPHONY_CONFIG} {SYMPHONY.configuration}")
            self.give_to_service(name)

    def set_ui_port(self, *names: str) -> None:
        """Step 3."""
        for name in names:
            self[name].sh(f"sed -i s/8080/{PORTS[name]['ui_port']}/ {SYMPHONY_CONFIG}")

    def configure_cluster(self, names: tuple[str, ...], members: tuple[str, ...] = NODES) -> None:
        """Step 4."""
        for name in names:
            ports = PORTS[name]
            routes = ",\n".join(f"    {_route_to(member)}" for member in members if member != name)
            block = f"cluster {{\n  name: symphony-cluster\n  listen: 0.0.0.0:{ports['route_port']}\n"
            block += f"  routes: [\n{routes}\n  ]\n}}"
            own_ports = f"s/: 4222/: {ports['client_port']}/; s/: 9222/: {ports['websocket_port']}/"
            self[name].sh(f"sed -i '/^server_name/,$d; {own_ports}' {NATS_CONFIG}")
            self[name].sh(f"echo 'server_name: {name}\n{block}' >> {NATS_CONFIG}")

    def form_cluster(self) -> None:
        """Follow all five steps before the first start, so that the last one deletes nothing."""
        self.copy_configuration("node2", "node3")
        self.set_ui_port("node2", "node3")
        self.configure_cluster(NODES)
        self.start(*NODES)

    def add_fourth_node(self) -> None:
        """Follow steps 2 to 5 for node4, and give the other nodes a route to it."""
        self.copy_configuration("node4")
        self.set_ui_port("node4")
        self.configure_cluster(tuple(PORTS), members=tuple(PORTS))
        for name in reversed(PORTS):
            self.start(name)

    def register_user(self, *names: str) -> None:
        """Give the running nodes the account of alice."""

        async def register() -> None:
            self.add_account("alice")
            async with self.system_client("node1") as system:
                await control.push_account(system, self.keys.users[-1].jwt, expect=len(names))
            for name in names:
                async with self.client("alice", name) as client:
                    await client.flush()

        asyncio.run(register())

    def fill(self, replicas: int) -> None:
        """Create the buckets of alice, and her views of Symphony's buckets."""

        async def create() -> None:
            account = self.keys.users[0].key
            views = [buckets.mirror_config(f"KV_{name}", account, replicas) for name in DOCUMENTED_BUCKETS]
            async with self.client("alice", "node1") as client:
                await buckets.create_buckets(client, BUCKETS, replicas)
                await buckets.create_streams(client, views)

        asyncio.run(create())

    def request(self, subject: str, body: dict[str, Any] | None = None, node: str = "node1") -> dict[str, Any]:
        """Send a request of alice to the JetStream API."""

        async def send() -> dict[str, Any]:
            async with self.client("alice", node) as client:
                return await buckets.request(client, subject, body, within=60.0)

        return asyncio.run(send())

    @contextlib.contextmanager
    def writing(self) -> Iterator[list[int]]:
        """Let alice write through any node until the block ends. Give the keys that were acknowledged."""
        acknowledged: list[int] = []
        has_ended = threading.Event()

        async def write(number: int) -> None:
            with contextlib.suppress(LabError, OSError, nats.errors.Error):
                async with self.client("alice", *NODES) as client:
                    await buckets.put(client, f"$KV.{clients.BUCKET}.written.{number}", b"x", within=2.0)
                    acknowledged.append(number)

        def write_until_end() -> None:
            for number in count():
                if has_ended.wait(0.1):
                    return
                asyncio.run(write(number))

        thread = threading.Thread(target=write_until_end)
        thread.start()
        try:
            yield acknowledged
        finally:
            has_ended.set()
            thread.join()

    def message_counts(self, node: str = "node1") -> dict[str, int]:
        """Return the number of messages in each bucket that alice has."""
        streams = self.request("STREAM.LIST", node=node)["streams"] or ()
        counts = {stream["config"]["name"]: stream["state"]["messages"] for stream in streams}
        return {name: messages for name, messages in counts.items() if name in BUCKETS}


def _route_to(name: str) -> str:
    return f"nats-route://{name}.example.com:{PORTS[name]['route_port']}"


@contextlib.contextmanager
def installed_hosts(folder: Path) -> Iterator[SpecificationLab]:
    symphony_program()  # the hosts' network has no way to Go's modules
    with lab_of_hosts(folder, size=len(PORTS), base=SpecificationLab) as lab:
        yield lab
