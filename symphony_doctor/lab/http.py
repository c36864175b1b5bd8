"""The UI ports of a lab: what an instance answers to a load balancer.

Run as a program, it serves the named nodes of the lab in the given directory, or every one. An instance embeds its
server, so a node whose server is dead has no UI port either; one that hangs answers 503.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import select
import sys
from asyncio import StreamReader, StreamWriter
from collections.abc import Iterable
from pathlib import Path

from symphony_doctor.lab.processes import Process
from symphony_doctor.lab.state import STATE_FILE, NodeState, load_state
from symphony_doctor.polling import poll

PING = "/api/v1/ping"
ONLY = "only:"
"""Before the name of a node as an argument: by itself it would be that of a node's directory, for `--local`."""
_VERSION = "1.4.9"
_WATCH = 0.1
_PATIENCE = 1.0
_REASONS = {200: "OK", 404: "Not Found", 405: "Method Not Allowed", 503: "Service Unavailable"}


async def answer(node: NodeState, method: str, path: str) -> tuple[int, dict[str, object]]:
    """Compose the answer of a node to a request."""
    path = path.partition("?")[0]
    if method not in {"GET", "HEAD"}:
        return 405, {"error": "method not allowed"}
    if path == PING:
        return 200, {"message": "pong"}
    if path == "/api/v1/symphonyinfo":
        own = f"nats://{node.address.host}:{node.address.client_port}"
        return 200, {"name": "Cirata Symphony", "version": node.version or _VERSION, "nats": node.advertised or own}
    if path not in {"/api/v1/health", "/api/v1/ready"}:
        return 404, {"error": "not found"}
    up = not node.in_setup and await sends_greeting(node.address.host, node.address.client_port)
    well = up and not node.degraded
    status = 200 if well else 503
    if path == "/api/v1/ready":
        return status, {"status": "ready" if well else "not ready"}
    parts = {"nats": up, "messaging": well}
    return status, {
        "status": "healthy" if well else "degraded",
        "components": {name: {"status": "healthy" if fine else "unhealthy"} for name, fine in parts.items()},
        "version": node.version or _VERSION,
    }


async def sends_greeting(host: str, port: int) -> bool:
    """Tell whether a server greets on its client port."""
    try:
        async with asyncio.timeout(_PATIENCE):
            reader, writer = await asyncio.open_connection(host, port)
            try:
                return (await reader.readline()).startswith(b"INFO ")
            finally:
                writer.close()
                with contextlib.suppress(OSError):
                    await writer.wait_closed()
    except (OSError, TimeoutError):
        return False


class Endpoint:
    """The UI port of one node, open as long as the node lives."""

    def __init__(self, node: NodeState) -> None:
        """Start closed."""
        self.node = node
        self.is_taken = False
        """whether another program still has the port"""
        self._server: asyncio.Server | None = None

    async def follow(self, node: NodeState) -> None:
        """Open or close, as the node is up or down."""
        self.node = node
        wanted = node.in_setup or (node.process is not None and node.process.alive)
        self.is_taken = False
        if wanted and self._server is None:
            try:
                self._server = await asyncio.start_server(self._serve, node.address.listen_host, node.address.ui_port)
            except OSError:
                self.is_taken = True
        elif not wanted and self._server is not None:
            self._server.close()
            self._server = None

    async def _serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        with contextlib.suppress(OSError, TimeoutError, ValueError, asyncio.IncompleteReadError):
            async with asyncio.timeout(5):
                head = await reader.readuntil(b"\r\n\r\n")
                method, path, _ = head.split(b"\r\n", 1)[0].decode("ascii").split(" ", 2)
                status, body = await answer(self.node, method, path)
                data = json.dumps(body).encode()
                writer.write(
                    f"HTTP/1.1 {status} {_REASONS[status]}\r\nContent-Type: application/json\r\n"
                    f"Content-Length: {len(data)}\r\nConnection: close\r\n\r\n".encode()
                    + (b"" if method == "HEAD" else data)
                )
                await writer.drain()
        writer.close()


class Processes:
    """The server processes of nodes, watched for their exit."""

    def __init__(self) -> None:
        """Start with none."""
        self._handles: list[int] = []
        self._without_handle: list[Process] = []
        self._ended = select.poll()

    def follow(self, nodes: Iterable[NodeState]) -> None:
        """Watch the servers that these nodes have now."""
        for handle in self._handles:
            os.close(handle)
        self._handles = []
        self._without_handle = []
        self._ended = select.poll()
        for node in nodes:
            if node.process is not None and node.process.alive:
                if (opened := node.process.handle()) is not None:
                    self._handles.append(opened)
                else:
                    self._without_handle.append(node.process)
        for handle in self._handles:
            self._ended.register(handle, select.POLLIN)

    @property
    def has_ended(self) -> bool:
        """Tell whether one has ended since."""
        return bool(self._ended.poll(0)) or not all(each.alive for each in self._without_handle)


async def serve(root: Path, *names: str) -> None:
    """Serve the named nodes of a lab, or all, for as long as its state file exists."""
    endpoints: dict[str, Endpoint] = {}
    processes = Processes()
    seen = (-1, -1, -1)
    nodes: list[NodeState] = []
    async for _ in poll(every=_WATCH):
        try:
            status = (root / STATE_FILE).stat()
        except FileNotFoundError:
            return
        # the clock of a file system is coarse: two writes can have one time
        changed = (status.st_mtime_ns, status.st_ino, status.st_size)
        if changed != seen or processes.has_ended or any(each.is_taken for each in endpoints.values()):
            if changed != seen:
                seen = changed
                nodes = [each for each in load_state(root).nodes if not names or each.address.name in names]
            processes.follow(nodes)
            for node in nodes:
                endpoint = endpoints.setdefault(node.address.name, Endpoint(node))
                await endpoint.follow(node)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(serve(Path(sys.argv[1]), *(each.removeprefix(ONLY) for each in sys.argv[2:])))
