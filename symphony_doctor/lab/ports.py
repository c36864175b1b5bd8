"""Free ports on loopback, held until the moment they are needed."""

from __future__ import annotations

import os
import random
import socket
from contextlib import ExitStack, closing
from pathlib import Path

from symphony_doctor.lab.errors import LabError

HOST = "127.0.0.1"
RANGE_VARIABLE = "SYMPHONY_DOCTOR_LAB_PORTS"
"""Environment variable with the first and the last port that labs may use: 20000-24999.

Use separate ranges for labs that run at the same time. Otherwise, one can take the port of
another one's stopped node.
"""
_LOWEST = 10240
_EPHEMERAL = Path("/proc/sys/net/ipv4/ip_local_port_range")
_ATTEMPTS = 200
_used: set[int] = set()
"""Ports that this process has reserved before. One that is free can be that of a stopped node."""


class Reservation(ExitStack):
    """Ports that no other process can bind until the block ends, just before a server takes them."""

    def __init__(self, count: int, *, room_above: int = 0) -> None:
        """Bind `count` ports and keep them bound. Leave out the `room_above` highest, if the range is large enough."""
        super().__init__()
        with ExitStack() as bound:
            sockets = [bound.enter_context(closing(_bind_one(room_above))) for _ in range(count)]
            self.push(bound.pop_all())
        self.ports: tuple[int, ...] = tuple(held.getsockname()[1] for held in sockets)


def _bind_one(room_above: int) -> socket.socket:
    """Return a socket that is bound to a random free port of the lab's range, or else to any free port.

    Ports that this process has not used before come first. The ``room_above`` highest are left out, if the range is
    large enough.
    """
    lowest, highest = _range()
    if highest - room_above - lowest >= _ATTEMPTS:
        highest -= room_above
    ports = range(lowest, highest + 1)
    unused = [port for port in ports if port not in _used]
    for candidates in (unused, ports):
        for port in random.sample(candidates, min(len(candidates), _ATTEMPTS)):
            if (bound_socket := _try_bind(port)) is not None:
                _used.add(port)
                return bound_socket
    bound_socket = _try_bind(0)
    if bound_socket is None:
        raise LabError(f"no free port on {HOST}")
    return bound_socket


def _try_bind(port: int) -> socket.socket | None:
    # No SO_REUSEADDR: two labs that start at the same time must not both get the port.
    bound_socket = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        bound_socket.bind((HOST, port))
    except OSError:
        bound_socket.close()
        return None
    return bound_socket


def _range() -> tuple[int, int]:
    """Return the first and the last port that labs may use. Raises ``LabError`` if the variable is invalid."""
    given = os.environ.get(RANGE_VARIABLE)
    if given:
        lowest, _, highest = given.partition("-")
        is_valid = lowest.isdecimal() and highest.isdecimal() and 0 < int(lowest) < int(highest) < 1 << 16
        if not is_valid:
            raise LabError(f"{RANGE_VARIABLE} is {given!r}; expected two ports, such as 20000-24999")
        return int(lowest), int(highest)
    # Below the ephemeral range: there no outgoing connection takes the port while its node is down.
    return _LOWEST, _ephemeral_start() - 1


def _ephemeral_start() -> int:
    try:
        return int(_EPHEMERAL.read_text().split()[0])
    except (OSError, ValueError, IndexError):
        return 0
