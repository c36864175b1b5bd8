"""The SSH connections through which a command reaches the nodes, and the choice of a way to each address.

A port that this machine cannot reach is not evidence about a node, unless this machine is a node too.

=============== ============================= ==================================================
address         on a node                     on any other machine
=============== ============================= ==================================================
port of a node  directly, else from that node from that node, else from another, else directly
route           directly                      from the nodes that have the route, else directly
any other       directly                      directly, or from a node
=============== ============================= ==================================================

With given credentials, a node's port is tried directly first from everywhere.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct

from symphony_doctor.errors import NotForwardedError
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.remote.tunnel import Tunnel

_HEAD_START_ON_A_NODE: Final = 0.25
"""Seconds after which a node's port is tried through SSH too. It costs a login, so a healthy network must be faster."""

_HEAD_START_ELSEWHERE: Final = 0.05

_DIRECT_SECONDS: Final = 0.8
"""How long a direct connection may take from outside, where a firewall usually drops it. No guess gets less."""


class ReachedNode(Struct, frozen=True):
    """A node that SSH has reached. ``names`` are the host names and addresses of its machine, in lower case.

    ``loopback_ports`` has the host of each port that listens only on that machine's loopback.
    """

    place: str
    host: SshHost
    names: frozenset[str]
    loopback_ports: Mapping[int, str] = {}


class CutOff(Struct, frozen=True):
    """Why no port of a node was reached, although SSH reaches ``host``."""

    host: SshHost
    why: str


class Tunnels:
    """The tunnels of one command. ``is_outside`` is true while no node is known to be on this machine."""

    def __init__(self, environment: Mapping[str, str], *, is_outside: bool) -> None:
        self.is_outside = is_outside
        self.prefers_direct = False
        """the operator has given credentials, whose JWT may allow only this machine's address"""
        self.has_begun_change = False
        """a command that changes the cluster has passed its first diagnosis"""
        self._environment = environment
        self._refusal: NotForwardedError | None = None
        self._has_reached_node = False
        self._nodes: dict[str, ReachedNode] = {}
        self._tunnels: dict[SshHost, Tunnel] = {}
        self._blocked: set[tuple[str, int]] = set()
        self._direct_seconds = _DIRECT_SECONDS

    def update(self, reached: Iterable[ReachedNode], lost: Iterable[str], seconds: float) -> None:
        """Take note of the nodes that SSH reaches now, and of the places that it does not."""
        self._direct_seconds = _DIRECT_SECONDS * min(1.0, seconds)
        self._blocked.clear()
        for place in lost:
            self._nodes.pop(place, None)
        for node in reached:
            self._nodes[node.place] = node
            former = self._tunnels.get(node.host)
            if former is None or former.has_failed:
                if former is not None:
                    former.close()
                self._tunnels[node.host] = Tunnel(node.host, self._environment, seconds)

    async def start(self) -> None:
        """Log in to all nodes, so that no login counts against the short timeout of a connection."""

        async def start_one(tunnel: Tunnel) -> None:
            with contextlib.suppress(NotForwardedError):
                await tunnel.start()

        await asyncio.gather(*(start_one(self._tunnels[node.host]) for node in self._nodes.values()))

    def close(self) -> None:
        """End all SSH connections."""
        for tunnel in self._tunnels.values():
            tunnel.close()

    @property
    def cut_off(self) -> CutOff | None:
        """Return why this command has reached no port of any node, if the reason is that SSH does not forward."""
        if self._refusal is None or self._has_reached_node or not self._nodes:
            return None
        return CutOff(next(iter(self._nodes.values())).host, str(self._refusal))

    @property
    def has_forwarded_as_fallback(self) -> bool:
        """Tell whether a connection from outside went through SSH, after a direct one had failed or was slow."""
        return self.is_outside and bool(self._blocked)

    def reaches(self, place: str) -> bool:
        """Tell whether connections can start on the machine of a node."""
        return self.is_outside and place in self._nodes

    def reaches_loopback(self, place: str, port: int) -> bool:
        """Tell whether a node's address leads to a port that listens only on its loopback."""
        return self.reaches(place) and port in self._nodes[place].loopback_ports

    def is_blocked(self, host: str, port: int) -> bool:
        """Tell whether only SSH has reached an address, although this machine is a node."""
        return not self.is_outside and (host, port) in self._blocked

    def applies_to(self, host: str, *, as_client: bool, origin: str | None) -> bool:
        """Tell whether a connection may go through SSH; see ``connect``."""
        if host in LOOPBACK_HOSTS:
            return False
        if self.is_outside:
            return True
        return not as_client and origin is None and self._node_at(host) is not None

    async def connect(self, host: str, port: int, *, as_client: bool, origin: str | None) -> socket.socket:
        """Connect to an address. Raises ``OSError``; ``NotForwardedError`` is not evidence about the address.

        ``origin`` is the place of the node that has a route to the address; empty if that is unknown. ``as_client``
        prefers the way that clients take.
        """
        owner = self._node_at(host)
        if not self.is_outside:
            return await self._directly_first(host, port, [owner] if owner else [])
        try:
            connected = await self._from_outside(host, port, owner, as_client=as_client, origin=origin)
        except NotForwardedError as refusal:
            self._refusal = refusal if owner is not None else self._refusal
            raise
        self._has_reached_node |= owner is not None or not as_client
        return connected

    async def _from_outside(
        self, host: str, port: int, owner: ReachedNode | None, *, as_client: bool, origin: str | None
    ) -> socket.socket:
        first = self._nodes.get(origin) if origin is not None else owner
        nodes = sorted(self._nodes.values(), key=lambda node: node is not first)
        if origin is None and not as_client and owner is not None and port in owner.loopback_ports:
            return await self._from_nodes(owner.loopback_ports[port], port, [owner])
        if origin is None and (as_client or owner is None or self.prefers_direct):
            return await self._directly_first(host, port, nodes)
        try:
            return await self._from_nodes(host, port, nodes)
        except NotForwardedError as not_forwarded:
            try:
                return await asyncio.wait_for(_directly(host, port), self._direct_seconds)
            except OSError:
                raise not_forwarded from None

    def _node_at(self, host: str) -> ReachedNode | None:
        return next((node for node in self._nodes.values() if host.lower() in node.names), None)

    async def _from_nodes(self, host: str, port: int, nodes: Sequence[ReachedNode]) -> socket.socket:
        """Connect from the first of some nodes that forwards."""
        refusals: list[NotForwardedError] = []
        for node in nodes:
            try:
                return await self._tunnels[node.host].connect(host, port)
            except NotForwardedError as error:
                refusals.append(error)
        raise refusals[0] if refusals else NotForwardedError("SSH reaches no node")

    async def _directly_first(self, host: str, port: int, nodes: Sequence[ReachedNode]) -> socket.socket:
        """Connect directly, and from a node if that fails or is slow. The first connection wins."""
        head_start = _HEAD_START_ELSEWHERE if self.is_outside else _HEAD_START_ON_A_NODE
        direct = asyncio.create_task(_directly(host, port))
        attempts = [direct]
        winner = None
        try:
            await asyncio.wait(attempts, timeout=0 if (host, port) in self._blocked else head_start)
            if not _has_connected(direct):
                forwarded = asyncio.create_task(self._from_nodes(host, port, nodes))
                attempts.append(forwarded)
                await self._wait_for_result(direct, forwarded)
            winner = next(filter(_has_connected, attempts), None)
            if winner is None:
                # from outside, only the view of a node is evidence
                deciding = attempts[-1] if self.is_outside else direct
                return deciding.result()
            if winner is not direct:
                self._blocked.add((host, port))
            return winner.result()
        finally:
            for attempt in attempts:
                if attempt is not winner:
                    attempt.cancel()
                    attempt.add_done_callback(_discard)

    async def _wait_for_result(
        self, direct: asyncio.Task[socket.socket], forwarded: asyncio.Task[socket.socket]
    ) -> None:
        """Wait until one attempt has connected, or the one whose error counts has failed."""
        await asyncio.wait((direct, forwarded), return_when=asyncio.FIRST_COMPLETED)
        if _has_connected(direct) or _has_connected(forwarded):
            return
        if not direct.done():
            await asyncio.wait((direct,), timeout=self._direct_seconds if self.is_outside else None)
        else:
            # on a node, the direct error is evidence, and a tunnel to a dead host must not hide it
            await asyncio.wait((forwarded,), timeout=None if self.is_outside else self._direct_seconds)


def _has_connected(attempt: asyncio.Task[socket.socket]) -> bool:
    return attempt.done() and not attempt.cancelled() and attempt.exception() is None


def _discard(attempt: asyncio.Task[socket.socket]) -> None:
    if _has_connected(attempt):
        attempt.result().close()


async def _directly(host: str, port: int) -> socket.socket:
    """Connect from this machine to the first address of a host that accepts. Raises ``OSError``."""
    loop = asyncio.get_running_loop()
    errors: list[OSError] = []
    for family, kind, protocol, _, address in await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM):
        with contextlib.ExitStack() as unless_connected:
            try:
                connection = unless_connected.enter_context(socket.socket(family, kind, protocol))
                connection.setblocking(False)  # noqa: FBT003 - the signature of the standard library
                await loop.sock_connect(connection, address)
            except OSError as error:
                errors.append(error)
            else:
                unless_connected.pop_all()
                return connection
    # this machine may lack the family of another address
    raise next((error for error in errors if isinstance(error, ConnectionRefusedError)), errors[0])
