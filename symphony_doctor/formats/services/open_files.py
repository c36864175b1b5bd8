"""What /proc shows of a server: the paths of its open files, and the sockets that listen in its network."""

from __future__ import annotations

import ipaddress
import struct
from collections.abc import Iterable
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.configuration import Listen
from symphony_doctor.model.instance import OpenFiles

_FILE_IN_STORE = lazy_pattern(r".*?/jetstream(?=/[^/]+/(?:streams|_js_)/)")
"""Below ``jetstream``, each account has its streams, and the system account has the Raft groups in ``_js_``."""

_SOCKET_ADDRESS = lazy_pattern(r"([0-9A-F]{8}|[0-9A-F]{32}):([0-9A-F]{4})")
_MAX_LOGS: Final = 2
"""Symphony and its server can each have one."""


def open_files(items: Iterable[str]) -> OpenFiles:
    """Sort the targets of the links in /proc/PID/fd, and local addresses as /proc/PID/net/tcp has them."""
    store = ""
    logs = set()
    sockets = set()
    for item in items:
        if address := _SOCKET_ADDRESS.fullmatch(item):
            # the kernel prints an address as 32-bit words in the byte order of its processor
            words = struct.unpack(f"<{len(address[1]) // 8}I", bytes.fromhex(address[1]))
            host = ipaddress.ip_address(struct.pack(f">{len(words)}I", *words))
            sockets.add((int(address[2], 16), str(getattr(host, "ipv4_mapped", None) or host)))
        elif in_store := _FILE_IN_STORE.match(item):
            store = store or in_store[0]
        elif item.startswith("/") and item.endswith(".log"):
            logs.add(item)
    listening = tuple(Listen(host, port, "/proc") for port, host in sorted(sockets))
    return OpenFiles(store, tuple(sorted(logs)[:_MAX_LOGS]), listening)
