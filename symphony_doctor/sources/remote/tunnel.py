"""An SSH connection that carries TCP connections, so that they start on its host."""

from __future__ import annotations

import asyncio
import contextlib
import os
import select
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from symphony_doctor.errors import NotForwardedError
from symphony_doctor.sources.remote.control_socket import Forwarded, request_forwarding
from symphony_doctor.sources.remote.forwarding_log import ForwardingLog
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.remote.ssh_client import ssh_command, ssh_environment, ssh_user_ids

_MASTER_OPTIONS: Final = (
    *("-o", "ControlMaster=yes"),
    *("-o", "ControlPersist=no"),
    *("-o", "LogLevel=DEBUG1"),
    # notice within 15 s that a host has restarted
    *("-o", "ServerAliveInterval=5"),
    *("-o", "ServerAliveCountMax=3"),
)

_UNTIL_INPUT_ENDS: Final = "exec cat"
"""The remote command. Its input is a pipe from the doctor, so ssh also ends if the doctor is killed."""

_LONGEST_DIRECTORY: Final = 50
"""Bytes of a temporary directory that leave room for the socket's name: its whole path may have 104."""

_POLL_SECONDS: Final = 0.01
_LINGER_SECONDS: Final = 2.0
"""Time for the last bytes of a closed connection to reach the server."""


class Tunnel:
    """A control master of OpenSSH, which starts when it is first needed. It outlives event loops.

    Its socket is in a directory that only its user can enter, and ssh checks the user of each request too.
    """

    def __init__(self, host: SshHost, environment: Mapping[str, str], seconds: float) -> None:
        self.host = host
        self._environment = environment
        self._login_seconds = seconds
        self._master: _Master | None = None
        self._connections: list[Forwarded] = []
        self._closed_at: dict[Forwarded, float] = {}

    @property
    def has_failed(self) -> bool:
        """Tell whether the login has failed. It is not repeated, because sshd may ban an address that does."""
        master = self._master
        return master is not None and not master.is_running and not master.was_ready

    async def start(self) -> None:
        """Log in, unless the connection is open. Raises ``NotForwardedError``."""
        await self._ready_master()

    async def connect(self, host: str, port: int) -> socket.socket:
        """Connect from the SSH host to an address.

        Raises the ``OSError`` that a program there would get, or ``NotForwardedError`` if nothing was tried.
        """
        master = await self._ready_master()
        self._release_closed_connections()
        try:
            forwarded = await request_forwarding(master.control_path, host, port)
        except OSError:
            raise self._lost() from None
        if forwarded is None:
            raise master.error_for(host, port)
        self._connections.append(forwarded)
        return forwarded.data

    def close(self) -> None:
        """End the SSH connection and all that it carries."""
        if self._master is not None:
            self._master.stop()
            self._master = None
        for connection in self._connections:
            connection.control.close()
        self._connections.clear()
        self._closed_at.clear()

    async def _ready_master(self) -> _Master:
        if self._master is not None and self._master.was_ready and not self._master.is_running:
            self.close()
        if self._master is None:
            try:
                self._master = _Master(self.host, self._environment, self._login_seconds)
            except OSError as error:
                why = (error.strerror or "unknown error").lower()
                raise NotForwardedError(f"ssh cannot forward ({why})") from None
        master = self._master
        while master.is_running and not master.is_ready():
            if time.monotonic() > master.started_at + self._login_seconds:
                master.stop()
            await asyncio.sleep(_POLL_SECONDS)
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


class _Master:
    """One process of ssh, with its private directory and its log. Creating it raises ``OSError``."""

    def __init__(self, host: SshHost, environment: Mapping[str, str], seconds: float) -> None:
        self.control_path = _private_directory(ssh_user_ids(host, environment)) / "ssh"
        self.started_at = time.monotonic()
        self.was_ready = False
        self._log = ForwardingLog()
        self._log_lock = threading.Lock()
        # ssh expands percent signs in the path
        options = (*_MASTER_OPTIONS, "-S", str(self.control_path).replace("%", "%%"))
        try:
            self._process = subprocess.Popen(
                ssh_command(host, environment, _UNTIL_INPUT_ENDS, options=options, connect_seconds=seconds),
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                env=ssh_environment(host, environment),
                start_new_session=True,
            )
        except OSError:
            self.control_path.parent.rmdir()
            raise
        self._errors = self._process.stderr
        if self._errors is not None:
            os.set_blocking(self._errors.fileno(), False)
            # ssh would stop at a full pipe, also between two event loops
            threading.Thread(target=self._follow_log, args=(self._errors.fileno(),), daemon=True).start()

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def is_ready(self) -> bool:
        """Tell whether ssh has logged in: only then does it create its socket."""
        self.was_ready = self.was_ready or self.control_path.exists()
        return self.was_ready

    def error_for(self, host: str, port: int) -> OSError:
        """Return why a connection has just failed. ssh logs that before it responds."""
        self._read_log()
        return self._log.error_for(host, port)

    def stop(self) -> None:
        """Kill ssh with its proxy command, and remove its directory."""
        if self.is_running:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, signal.SIGKILL)
        if self._process.stdin is not None:
            self._process.stdin.close()
        self._process.wait()
        shutil.rmtree(self.control_path.parent, ignore_errors=True)

    def _follow_log(self, descriptor: int) -> None:
        readable = select.poll()
        readable.register(descriptor, select.POLLIN)
        while self._read_log():
            readable.poll()

    def _read_log(self) -> bool:
        """Read all that ssh has logged so far. Return whether more can follow."""
        with self._log_lock:
            while self._errors is not None and not self._errors.closed:
                try:
                    output = os.read(self._errors.fileno(), 65536)
                except BlockingIOError:
                    return True
                if not output:
                    self._errors.close()
                self._log.feed(output)
            return False


def _private_directory(owner: tuple[int, int] | None) -> Path:
    """Create a directory that only the user of ssh can enter. Raises ``OSError``."""
    is_usable = owner is None and len(os.fsencode(tempfile.gettempdir())) <= _LONGEST_DIRECTORY
    # another user may have no access to this one's temporary directory
    directory = tempfile.mkdtemp(prefix="symphony-doctor-", dir=None if is_usable else "/tmp")  # noqa: S108 - mkdtemp is safe there
    if owner is not None:
        os.chown(directory, *owner)
    return Path(directory)
