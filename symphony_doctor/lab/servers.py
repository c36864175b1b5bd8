"""The nodes of an existing lab: their addresses, clients and processes."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from pathlib import Path

from nats.aio.client import Client

from symphony_doctor.lab import certificates, control, layout, processes, startup
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.identity import create_user_account, credentials
from symphony_doctor.lab.node import LabNode
from symphony_doctor.lab.processes import LabProcess
from symphony_doctor.lab.state import (
    CREDENTIALS,
    LabKeys,
    LabNodeState,
    LabState,
)
from symphony_doctor.model.policy import replicas_wanted


class LabServers:
    """The part of a ``Lab`` that its sample data and its faults work with."""

    def __init__(self, root: Path, state: LabState, keys: LabKeys) -> None:
        """Take over what exists; `Lab.create`, `open` and `running` are the ways to get a lab."""
        self.root = root
        self.state = state
        self.keys = keys

    @property
    def nodes(self) -> tuple[LabNode, ...]:
        """All nodes, those that are down included."""
        return tuple(LabNode.of(self.root, state) for state in self.state.nodes)

    @property
    def replicas(self) -> int:
        """The product's replication factor for this many nodes."""
        return replicas_wanted(len(self.state.nodes))

    @property
    def system_credentials(self) -> Path:
        """A user of the system account."""
        return self.credentials_of("system")

    @property
    def authority(self) -> Path | None:
        """The certificate that signs all others, of a lab with TLS: what `--tlsca` wants."""
        return self.root / certificates.FOLDER / certificates.AUTHORITY if self.state.tls else None

    def credentials_of(self, name: str) -> Path:
        """Name the credentials file of `system`, `symphony` or a user account."""
        return self.root / CREDENTIALS / f"{name}.creds"

    def node(self, name: str) -> LabNode:
        """One node by its name."""
        return LabNode.of(self.root, self.node_state(name))

    def node_state(self, name: str) -> LabNodeState:
        """Give what lab.json knows of a node."""
        for state in self.state.nodes:
            if state.address.name == name:
                return state
        names = ", ".join(state.address.name for state in self.state.nodes)
        raise LabError(f"this lab has no node {name!r}; its nodes: {names}")

    def urls(self, *names: str) -> list[str]:
        """Client addresses of the named nodes in the order of their names, or of all that run."""
        if names:
            return [self.node(name).client_url for name in names]
        return [node.client_url for node in self.nodes if node.pid is not None]

    def system_client(self, *names: str) -> AbstractAsyncContextManager[Client]:
        """Connect to the named nodes, or to any that runs, as a user of the system account."""
        return control.connected(self.urls(*names), self.system_credentials, self.authority)

    def client(self, account: str, *names: str) -> AbstractAsyncContextManager[Client]:
        """Connect as a user of an account: `symphony` or a user account's name."""
        return control.connected(self.urls(*names), self.credentials_of(account), self.authority)

    async def stop(self) -> None:
        """Stop all that was started; the directories stay."""
        state = self.state
        servers = [node.process for node in state.nodes if node.process is not None]
        await processes.stop([*servers, *state.helpers])
        for node in state.nodes:
            # A relay that stood before the node is gone: it listens at its own place again.
            node.process = None
            node.arguments = ()
        state.helpers.clear()
        self.save()

    async def stop_node(self, name: str, *, kill: bool = False) -> None:
        """Stop a node, or kill it as a power failure would."""
        state = self.node_state(name)
        if state.process is not None:
            if kill:
                processes.kill([state.process])
            else:
                await processes.stop([state.process])
            state.process = None
        self.save()

    def log_of(self, name: str) -> str:
        """Return what the server of a node has logged."""
        return (self.root / name / layout.NATS_LOG).read_text(errors="replace")

    def start_server(self, node: LabNodeState) -> LabProcess:
        """Start the process of a node. A lab whose nodes have a service manager replaces this."""
        return startup.start_server(self.root, self.state, node)

    async def start_node(self, name: str) -> None:
        """Start a node and wait until it greets its clients."""
        state = self.node_state(name)
        if state.process is None or not state.process.alive:
            state.process = self.start_server(state)
        self.save()
        await startup.wait_until_responding(self.root, self.state, state)

    async def start_directory(self, name: str) -> None:
        """Start the node whose directory in the lab has this name, at the addresses that its own files name now."""
        address = layout.read_address(self.root / name, name)
        state = next((node for node in self.state.nodes if node.address.name == name), None)
        if state is None:
            self.state.nodes.append(LabNodeState(address=address))
        else:
            state.address = address
        await self.start_node(name)

    async def restart_node(self, name: str) -> None:
        """Stop and start a node."""
        await self.stop_node(name)
        await self.start_node(name)

    def save(self) -> None:
        """Write lab.json."""
        if self.root.is_dir():
            self.state.save(self.root)

    def add_account(self, name: str, *, jetstream: bool = True) -> str:
        """Create a user account with credentials, without pushing it. Return its public key."""
        account = create_user_account(self.keys.identity, name, jetstream=jetstream)
        self.keys.users.append(account)
        self.keys.save(self.root)
        layout.write_private(self.credentials_of(name), credentials(account, name))
        return account.key
