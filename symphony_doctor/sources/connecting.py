"""The one place that opens TCP connections to a cluster: directly, or through SSH where only that reaches a port.

Callers keep the host name that they asked for, so certificates are verified against it in both ways.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

from msgspec import Struct, field

from symphony_doctor.sources.remote.open_masters import current_masters, keeping_masters

if TYPE_CHECKING:
    from symphony_doctor.sources.remote.tunnels import Tunnels

_USUAL_LIMIT: Final = 64 * 1024


class _Command(Struct):
    """The state of the command that runs. Every event loop and thread of the process sees the same."""

    tunnels: Tunnels | None = None
    certificates: dict[str, bytes] = field(default_factory=dict)


_command: Final = _Command()
_origin: Final[ContextVar[str | None]] = ContextVar("origin", default=None)
_is_client: Final = ContextVar("is_client", default=False)


@contextmanager
def forwarding() -> Iterator[None]:
    """Keep one SSH connection to each host during a command, for its shells and its forwarded ports."""
    with keeping_masters():
        try:
            yield
        finally:
            tunnels = _command.tunnels
            _command.tunnels = None
            _command.certificates.clear()
            if tunnels is not None:
                tunnels.close()


def open_tunnels(environment: Mapping[str, str], *, is_outside: bool) -> Tunnels | None:
    """Return the tunnels of this command, which has nodes behind SSH; ``None`` outside of ``forwarding``."""
    if current_masters() is None:
        return None
    if _command.tunnels is None:
        from symphony_doctor.sources.remote.tunnels import Tunnels  # noqa: PLC0415 - only where there is a host

        _command.tunnels = Tunnels(environment, is_outside=is_outside)
    _command.tunnels.is_outside &= is_outside
    return _command.tunnels


def current_tunnels() -> Tunnels | None:
    """Return the tunnels of this command, if it has any."""
    return _command.tunnels


def remote_certificates() -> dict[str, bytes]:
    """Return the certificates and CA certificates that this command has read on other hosts and in pods, by node."""
    return _command.certificates if current_masters() is not None else {}


def is_cut_off() -> bool:
    """Tell whether SSH reaches a node, but this command has reached no port, because SSH does not forward."""
    return _command.tunnels is not None and _command.tunnels.cut_off is not None


def is_firewalled() -> bool:
    """Tell whether this machine is outside the cluster, and has failed to reach its ports directly."""
    return is_cut_off() or (_command.tunnels is not None and _command.tunnels.has_forwarded_as_fallback)


@contextmanager
def as_route_of(place: str) -> Iterator[None]:
    """Start the connections of this task where a node would start its routes. ``place`` is empty for any node."""
    token = _origin.set(place)
    try:
        yield
    finally:
        _origin.reset(token)


@contextmanager
def as_client() -> Iterator[None]:
    """Let the connections of this task and its children take the way of clients: on a node, never through SSH."""
    token = _is_client.set(True)
    try:
        yield
    finally:
        _is_client.reset(token)


def may_use_ssh(host: str) -> bool:
    """Tell whether a connection to a host may go through SSH. The other end then resolves its name."""
    tunnels = _command.tunnels
    return tunnels is not None and tunnels.applies_to(host, as_client=_is_client.get(), origin=_origin.get())


async def connect_socket(host: str, port: int) -> socket.socket | None:
    """Return a connected socket; ``None`` if SSH plays no part, so that the caller connects as usual."""
    tunnels = _command.tunnels
    if tunnels is None or not may_use_ssh(host):
        return None
    return await tunnels.connect(host, port, as_client=_is_client.get(), origin=_origin.get())


async def open_connection(
    host: str, port: int, *, limit: int = _USUAL_LIMIT
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect as ``asyncio.open_connection`` does. A ``NotForwardedError`` is not evidence about the address."""
    connected = await connect_socket(host, port)
    if connected is None:
        return await asyncio.open_connection(host, port, limit=limit)
    return await asyncio.open_connection(sock=connected, limit=limit)
