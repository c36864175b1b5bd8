"""A control master of OpenSSH: one login to a host, which carries many sessions and forwarded ports."""

from __future__ import annotations

import asyncio
import contextlib
import os
import select
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from symphony_doctor.sources.remote.forwarding_log import ForwardingLog

_OPTIONS: Final = (
    *("-o", "ControlMaster=yes"),
    *("-o", "ControlPersist=no"),
    *("-o", "LogLevel=DEBUG1"),
    # a host that has restarted rejects the next probe; one that only stalls keeps its locks and copies for 45 s
    *("-o", "ServerAliveInterval=5"),
    *("-o", "ServerAliveCountMax=9"),
)

_UNTIL_INPUT_ENDS: Final = "echo; exec cat"
"""The remote command. Its input is a pipe from the doctor, so ssh also ends if the doctor is killed."""

_MAX_DIRECTORY_BYTES: Final = 50
"""Bytes of a temporary directory that leave room for the socket's name: its whole path may have 104."""

_POLL_SECONDS: Final = 0.005

SshCommand = Callable[[str, Sequence[str]], Sequence[str]]
"""A function that returns the command line of ssh for a remote command and some further options."""


class ControlMaster:
    """One process of ssh, with its log. It outlives event loops. Creating it raises ``OSError``.

    Its socket is in a directory that only its user can enter, and ssh checks the user of each request too.
    """

    def __init__(
        self, ssh_command: SshCommand, environment: Mapping[str, str], owner: tuple[int, int] | None, seconds: float
    ) -> None:
        """Start ssh, without waiting for its login, which may take ``seconds``. Raises ``OSError``.

        ``owner`` has the user and group ID that ssh runs as, if they are not those of the doctor.
        """
        self.control_path = _private_directory(owner) / "ssh"
        self.has_logged_in = False
        self.has_timed_out = False
        self._login_deadline = time.monotonic() + seconds
        self._log = ForwardingLog()
        self._log_lock = threading.Lock()
        try:
            self._process = subprocess.Popen(
                # the remote command only waits for the end of its input, so ssh also ends if the doctor is killed
                ssh_command(_UNTIL_INPUT_ENDS, (*_OPTIONS, *self.socket_option)),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                env=environment,
                start_new_session=True,
            )
        except OSError:
            self.control_path.parent.rmdir()
            raise
        self._errors = self._process.stderr
        if self._errors is not None:
            os.set_blocking(self._errors.fileno(), False)
            # ssh would block if its error pipe filled up. A thread reads it, because an event loop does not always run
            threading.Thread(target=self._follow_log, args=(self._errors.fileno(),), daemon=True).start()

    @property
    def socket_option(self) -> tuple[str, str]:
        """Return the option with which another ssh uses this login. If the master has ended, ssh logs in itself."""
        # ssh expands percent signs in the path
        return "-S", str(self.control_path).replace("%", "%%")

    @property
    def status(self) -> int | None:
        """Return the exit status of ssh; ``None`` while it runs."""
        return self._process.poll()

    @property
    def is_running(self) -> bool:
        """Tell whether ssh still runs."""
        return self.status is None

    @property
    def messages(self) -> bytes:
        """Return the errors and warnings that ssh has printed."""
        self._read_log()
        return self._log.messages.encode()

    async def wait_for_login(self) -> None:
        """Wait until ssh has logged in or has ended. Stop it if the login takes too long."""
        while self.is_running and not self.has_logged_in:
            # a wrapper of ssh may create no socket, but it passes on the output of the remote command
            if self.control_path.exists() or self._has_output():
                self.has_logged_in = True
            elif time.monotonic() > self._login_deadline:
                self.has_timed_out = True
                self.stop()
            else:
                await asyncio.sleep(_POLL_SECONDS)

    def error_for(self, host: str, port: int) -> OSError:
        """Return why a forwarded connection has just failed. ssh logs that before it responds."""
        self._read_log()
        return self._log.error_for(host, port)

    def stop(self) -> None:
        """Kill ssh with its proxy command, and remove its directory."""
        if self.is_running:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, signal.SIGKILL)
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()
        self._process.wait()
        shutil.rmtree(self.control_path.parent, ignore_errors=True)

    def _has_output(self) -> bool:
        if self._process.stdout is None:
            return False
        output = select.poll()
        output.register(self._process.stdout, select.POLLIN)
        return any(events & select.POLLIN for _, events in output.poll(0))

    def _follow_log(self, descriptor: int) -> None:
        """Keep reading the log of ssh until it ends. This runs in a thread."""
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
    is_usable = owner is None and len(os.fsencode(tempfile.gettempdir())) <= _MAX_DIRECTORY_BYTES
    # another user may have no access to this one's temporary directory
    directory = tempfile.mkdtemp(prefix="symphony-doctor-", dir=None if is_usable else "/tmp")  # noqa: S108 - mkdtemp is safe there
    if owner is not None:
        os.chown(directory, *owner)
    return Path(directory)
