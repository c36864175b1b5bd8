"""Why a login or a forwarded connection failed. A control master reports that only in its log."""

from __future__ import annotations

import errno
import os
import re
import socket
from collections import deque
from typing import Final

from symphony_doctor.common.errors import NotForwardedError
from symphony_doctor.sources.remote.container_host import harmless_line

# the messages of channels.c, from OpenSSH 7.4 on
_REQUESTED: Final = re.compile(r"channel_connect_stdio_fwd:? (.+):(\d+)$")
_CREATED: Final = re.compile(r"channel (\d+): new .*stdio-forward")
_FAILED: Final = re.compile(r"channel (\d+): open failed: (.*)")

_BELOW_ERRORS: Final = ("debug1:", "OpenSSH_", "Warning: Permanently added")
"""The beginnings of the usual lines that ssh omits at ``LogLevel=ERROR``."""

_MAX_MESSAGES: Final = 40

# the words of glibc, musl and BSD
_ERROR_NUMBERS: Final = {
    "connection refused": errno.ECONNREFUSED,
    "timed out": errno.ETIMEDOUT,
    "no route to host": errno.EHOSTUNREACH,
    "host is unreachable": errno.EHOSTUNREACH,
    "network is unreachable": errno.ENETUNREACH,
    "network unreachable": errno.ENETUNREACH,
}
_UNRESOLVED: Final = ("not known", "name resolution", "no address associated", "does not resolve")


class ForwardingLog:
    """A reader of the log of one control master, at ``LogLevel=DEBUG1``."""

    def __init__(self) -> None:
        self._unfinished_line = b""
        self._requested = ("", 0)
        self._address_of_channel: dict[str, tuple[str, int]] = {}
        self._failures: dict[tuple[str, int], str] = {}
        self._messages = deque[str](maxlen=_MAX_MESSAGES)

    @property
    def messages(self) -> str:
        """Return the last errors and warnings."""
        return "\n".join(self._messages)

    def feed(self, output: bytes) -> None:
        """Read more of the log."""
        *lines, self._unfinished_line = (self._unfinished_line + output).split(b"\n")
        for line in lines:
            self._read_line(line.decode("utf-8", "replace").strip())

    def error_for(self, host: str, port: int) -> OSError:
        """Return the error of the last failure at an address, as a direct connection would raise it.

        Only a known error of the network is evidence about the address. Any other is a ``NotForwardedError``.
        """
        message = self._failures.get((host, port), "no reason given").lower()
        if message.startswith("administratively prohibited"):
            return NotForwardedError("sshd forbids forwarding")
        for phrase, number in _ERROR_NUMBERS.items():
            if phrase in message:
                return OSError(number, os.strerror(number))
        if any(phrase in message for phrase in _UNRESOLVED):
            return socket.gaierror(socket.EAI_NONAME, "the name does not resolve")
        return NotForwardedError(f"sshd cannot forward ({harmless_line(message)})")

    def _read_line(self, line: str) -> None:
        """Keep a line if it is an error or a warning, and follow the forwardings that it reports.

        ssh logs the address of a request, then the number of its channel. A failure names only that number.
        """
        # these prefixes mark debug output and routine notices
        if not line.startswith(_BELOW_ERRORS):
            self._messages.append(line)
        if requested := _REQUESTED.search(line):
            host, port = requested.groups()
            self._requested = (host, int(port))
        elif created := _CREATED.search(line):
            channel = created[1]
            self._address_of_channel[channel] = self._requested
        elif failed := _FAILED.search(line):
            channel, message = failed.groups()
            if channel in self._address_of_channel:
                self._failures[self._address_of_channel[channel]] = message
