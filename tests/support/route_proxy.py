"""A TCP proxy before route ports that delays, stalls, cuts or refuses connections. It needs no privileges."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import cycle
from queue import SimpleQueue

_HOST = "127.0.0.1"


@dataclass(eq=False)
class _Link:
    ends: tuple[socket.socket, socket.socket]
    is_system: bool = False

    def close(self) -> None:
        for end in self.ends:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            end.close()


@dataclass
class RouteProxy:
    """``delay`` is in seconds for each direction. With ``stalls``, only the connections of the system account flow."""

    delay: float = 0.0
    stalls: bool = False
    refuses: bool = False
    _listeners: list[socket.socket] = field(default_factory=list)
    _links: list[_Link] = field(default_factory=list)

    def forward(self, port: int, targets: Sequence[int]) -> int:
        """Forward a port to some others in turn, and return it; 0 selects a free one."""
        listener = socket.create_server((_HOST, port))
        self._listeners.append(listener)
        threading.Thread(target=self._accept, args=(listener, cycle(targets)), daemon=True).start()
        return int(listener.getsockname()[1])

    def cut_one(self) -> None:
        """Close the oldest connection of a pool."""
        next(each for each in self._links if not each.is_system and each.ends[0].fileno() >= 0).close()

    def close(self) -> None:
        """Close all ports and connections."""
        self.stalls = False
        for listener in self._listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()
        for link in self._links:
            link.close()

    def _accept(self, listener: socket.socket, targets: Iterator[int]) -> None:
        with contextlib.suppress(OSError):
            while True:
                self._connect(listener.accept()[0], next(targets))

    def _connect(self, client: socket.socket, port: int) -> None:
        server = socket.socket()
        link = _Link((client, server))
        if self.refuses or server.connect_ex((_HOST, port)):
            link.close()
            return
        self._links.append(link)
        for source, target in ((client, server), (server, client)):
            chunks = SimpleQueue[tuple[float, bytes]]()
            threading.Thread(target=self._read, args=(link, source, chunks), daemon=True).start()
            threading.Thread(target=self._write, args=(link, target, chunks), daemon=True).start()

    def _read(self, link: _Link, source: socket.socket, chunks: SimpleQueue[tuple[float, bytes]]) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                # only Raft traffic tells the connection of the system account from those of the pool
                link.is_system |= b"$NRG." in data
                chunks.put((time.monotonic() + self.delay, data))
                while self.stalls and not link.is_system:
                    time.sleep(0.05)
        chunks.put((0.0, b""))

    def _write(self, link: _Link, target: socket.socket, chunks: SimpleQueue[tuple[float, bytes]]) -> None:
        with contextlib.suppress(OSError):
            for due, data in iter(chunks.get, (0.0, b"")):
                time.sleep(max(0.0, due - time.monotonic()))
                target.sendall(data)
        link.close()
