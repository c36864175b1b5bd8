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

from symphony_doctor.common.errors import NotForwardedError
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
        """Start without nodes; ``update`` adds those through whose SSH connections the doctor can reach addresses.

        ``is_outside`` means that no node is known on this machine, so a firewall may block direct connections.
        """
        self.is_outside = is_outside
        self.prefers_direct = False
        """the operator has given credentials, whose JWT may allow only this machine's address"""
        self.has_begun_change = False
        """a command that changes the cluster has passed its first diagnosis"""
        self._environment = environment
        self._refusal: NotForwardedError | None = None
        """the last refusal of SSH to forward to a node"""
        self._has_reached_node = False
        self._nodes: dict[str, ReachedNode] = {}
        """the nodes that SSH has reached, by their place"""
        self._tunnels: dict[SshHost, Tunnel] = {}
        self._blocked: set[tuple[str, int]] = set()
        """the hosts and ports that only a tunnel has reached"""
        self._direct_seconds = _DIRECT_SECONDS
        """the time for a further attempt, after the deciding one has failed"""

    def update(self, reached: Iterable[ReachedNode], lost: Iterable[str], seconds: float) -> None:
        """Record the nodes that SSH has ``reached``, and forget the places that it has ``lost``.

        Each host gets a tunnel, or a new one if its login had failed. ``seconds`` is the timeout of a login.
        """
        # a login timeout below one second shortens the time for a fallback attempt in proportion
        self._direct_seconds = _DIRECT_SECONDS * min(1.0, seconds)
        # forget which addresses only a tunnel has reached, so that the direct way gets its head start again
        self._blocked.clear()
        for place in lost:
            self._nodes.pop(place, None)
        for node in reached:
            self._nodes[node.place] = node
            existing = self._tunnels.get(node.host)
            if existing is None or existing.has_failed:
                if existing is not None:
                    existing.close()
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
        first_node = next(iter(self._nodes.values()))
        return CutOff(first_node.host, str(self._refusal))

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
        """Connect to an address, directly or through the SSH connection of a node, and return the socket.

        If the address is that of a route, ``origin`` identifies the node that dials it, and is empty if that node is
        unknown. For other addresses it is ``None``. ``as_client`` tries a direct connection first, as a client would.

        Raises ``OSError``. A ``NotForwardedError`` means that SSH did not forward, and says nothing about the address.
        """
        # the node that has this host name, if any
        owner = self._node_at(host)
        if not self.is_outside:
            # the doctor runs on a node, so a tunnel is only a fallback
            fallback_nodes = [owner] if owner else []
            return await self._directly_first(host, port, fallback_nodes)
        # remember the outcome, to tell later whether this command is cut off from all nodes
        try:
            connection = await self._from_outside(host, port, owner, as_client=as_client, origin=origin)
        except NotForwardedError as refusal:
            if owner is not None:
                self._refusal = refusal
            raise
        # only a client's connection to an unknown host may have reached something other than a node
        if owner is not None or not as_client:
            self._has_reached_node = True
        return connection

    async def _from_outside(
        self, host: str, port: int, owner: ReachedNode | None, *, as_client: bool, origin: str | None
    ) -> socket.socket:
        """Connect to an address from a machine that is not a node, and choose between a tunnel and the direct way.

        ``owner`` is the node at that address, if any. ``origin`` is ``None`` unless the address is that of a route; it
        then identifies the node that dials it. ``as_client`` means that the caller tests the way of clients.

        A firewall usually blocks routes and the ports of nodes from outside. So these go through a tunnel first,
        preferably that of the dialling node or of the owner. The other nodes and a direct connection are fallbacks.
        """
        is_route = origin is not None
        preferred_node = self._nodes.get(origin) if origin is not None else owner
        nodes = sorted(self._nodes.values(), key=lambda node: node is not preferred_node)
        if not is_route:
            # real clients have no tunnel, and an address that does not belong to a node can usually be reached directly
            if as_client or owner is None:
                return await self._directly_first(host, port, nodes)
            # the port listens only on the loopback address of its machine, so only that node can reach it
            if port in owner.loopback_ports:
                return await self._from_nodes(owner.loopback_ports[port], port, [owner])
            # the JWT of the operator's credentials may allow only this machine's address
            if self.prefers_direct:
                return await self._directly_first(host, port, nodes)
        return await self._tunnels_first(host, port, nodes)

    async def _tunnels_first(self, host: str, port: int, nodes: Sequence[ReachedNode]) -> socket.socket:
        """Connect through the tunnels of ``nodes``, and directly only if none of them forwards the connection."""
        try:
            return await self._from_nodes(host, port, nodes)
        except NotForwardedError as not_forwarded:
            try:
                return await asyncio.wait_for(_directly(host, port), self._direct_seconds)
            except OSError:
                # a firewall may block the direct way from outside, so this failure says nothing about the address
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
        """Connect directly, and through the tunnels of ``nodes`` if that fails or is slow. Return the first socket.

        The direct attempt gets a head start, unless only a tunnel reached the address last time (``_blocked``). If both
        attempts fail, raise the error that says something about the address. On a node, that is the direct one. From
        outside it is the forwarded one, because a firewall may block the direct way.
        """
        head_start = _HEAD_START_ELSEWHERE if self.is_outside else _HEAD_START_ON_A_NODE
        if (host, port) in self._blocked:
            head_start = 0
        direct = asyncio.create_task(_directly(host, port))
        attempts = [direct]
        winner = None
        try:
            await asyncio.wait(attempts, timeout=head_start)
            if not _has_connected(direct):
                forwarded = asyncio.create_task(self._from_nodes(host, port, nodes))
                attempts.append(forwarded)
                await self._wait_for_result(direct, forwarded)
            winner = next(filter(_has_connected, attempts), None)
            if winner is None:
                deciding_attempt = attempts[-1] if self.is_outside else direct
                return deciding_attempt.result()  # raises its error
            if winner is not direct:
                self._blocked.add((host, port))
            return winner.result()
        finally:
            for attempt in attempts:
                if attempt is not winner:
                    attempt.cancel()
                    # closes the socket if the losing attempt has connected after all
                    attempt.add_done_callback(_discard)

    async def _wait_for_result(
        self, direct: asyncio.Task[socket.socket], forwarded: asyncio.Task[socket.socket]
    ) -> None:
        """Wait until one of two attempts has connected, or the deciding attempt has failed.

        The deciding attempt is the one whose error says something about the address: the direct one if the doctor runs
        on a node, and otherwise the forwarded one. If it fails first, the other gets only a short time, so that a dead
        host or a firewall does not hide the error behind a timeout. If the other fails first, the wait has no limit
        here.
        """
        await asyncio.wait((direct, forwarded), return_when=asyncio.FIRST_COMPLETED)
        if _has_connected(direct) or _has_connected(forwarded):
            return
        remaining_attempt = forwarded if direct.done() else direct
        deciding_attempt = forwarded if self.is_outside else direct
        timeout = None if remaining_attempt is deciding_attempt else self._direct_seconds
        await asyncio.wait((remaining_attempt,), timeout=timeout)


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
    # a refusal is the best evidence: another address may have failed only because this machine lacks its family
    raise next((error for error in errors if isinstance(error, ConnectionRefusedError)), errors[0])
