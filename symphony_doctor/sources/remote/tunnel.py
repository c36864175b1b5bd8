"""An SSH connection that carries TCP connections, so that they start on its host."""

from __future__ import annotations

import socket
import time
from collections.abc import Mapping
from typing import Final

from symphony_doctor.common.errors import NotForwardedError
from symphony_doctor.sources.remote.control_master import ControlMaster
from symphony_doctor.sources.remote.control_socket import ForwardedConnection, request_forwarding
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.remote.ssh_client import shared_master, start_master

_LINGER_SECONDS: Final = 2.0
"""Time for the last bytes of a closed connection to reach the server."""


class Tunnel:
    """The forwarded connections of one host. They use the login of the command, or else a separate one."""

    def __init__(self, host: SshHost, environment: Mapping[str, str], seconds: float) -> None:
        self.host = host
        self._environment = environment
        self._login_seconds = seconds
        self._master: ControlMaster | None = None
        self._owns_master = False
        self._connections: list[ForwardedConnection] = []
        self._closed_at: dict[ForwardedConnection, float] = {}

    @property
    def has_failed(self) -> bool:
        """Tell whether the login has failed. It is not repeated, because sshd may ban an address that does."""
        master = self._master
        return master is not None and not master.is_running and not master.has_logged_in

    async def start(self) -> None:
        """Log in, unless the connection is open. Raises ``NotForwardedError``."""
        await self._ready_master()

    async def connect(self, host: str, port: int) -> socket.socket:
        """Connect from the SSH host to an address.

        Raises the ``OSError`` that a program there would get, or ``NotForwardedError`` if nothing was tried.
        """
        # the ssh process that holds the login
        master = await self._ready_master()
        self._release_closed_connections()
        try:
            forwarded = await request_forwarding(master.control_path, host, port)
        except OSError:
            # the control socket of that process does not respond
            raise self._lost() from None
        if forwarded is None:
            # the SSH server could not connect, and the log of ssh has the reason
            raise master.error_for(host, port)
        self._connections.append(forwarded)
        return forwarded.data

    def close(self) -> None:
        """End the forwarded connections, and the login unless the command shares it."""
        if self._master is not None and self._owns_master:
            self._master.stop()
        self._master = None
        for connection in self._connections:
            connection.control.close()
        self._connections.clear()
        self._closed_at.clear()

    async def _ready_master(self) -> ControlMaster:
        """Return a control master that has logged in: the command's shared one, or else a separate one.

        A master that has worked and then ended is replaced. One whose login has failed is not. Raises
        ``NotForwardedError``.

        A control master is the ssh process that holds the login to the host, and through which ports are forwarded.
        """
        if self._master is not None and self._master.has_logged_in and not self._master.is_running:
            # this forgets the master, so that a new one is started below
            self.close()
        if self._master is None:
            shared = shared_master(self.host, self._environment)
            self._owns_master = shared is None
            try:
                self._master = shared or start_master(self.host, self._environment, self._login_seconds)
            except OSError as error:
                why = (error.strerror or "unknown error").lower()
                raise NotForwardedError(f"ssh cannot forward ({why})") from None
        master = self._master
        await master.wait_for_login()
        if not master.is_running:
            raise self._lost()
        return master

    def _lost(self) -> NotForwardedError:
        return NotForwardedError(f"the SSH connection that forwards to {self.host.host} failed")

    def _release_closed_connections(self) -> None:
        """End the channels that their users have closed. A server that hangs would keep them open forever."""
        now = time.monotonic()
        for connection in tuple(self._connections):
            is_closed = connection.data.fileno() < 0
            if is_closed and now - self._closed_at.setdefault(connection, now) > _LINGER_SECONDS:
                connection.control.close()
                self._connections.remove(connection)
                del self._closed_at[connection]
