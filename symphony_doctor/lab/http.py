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

from symphony_doctor.common.polling import poll
from symphony_doctor.lab.processes import LabProcess
from symphony_doctor.lab.state import STATE_FILE, LabNodeState, load_state

PING = "/api/v1/ping"
ONLY = "only:"
"""The prefix of a node's name in the arguments. `--local` would take the bare name for the directory of a node."""
_VERSION = "1.4.9"
_POLL_SECONDS = 0.1
_GREETING_WITHIN = 1.0
_REASONS = {200: "OK", 404: "Not Found", 405: "Method Not Allowed", 503: "Service Unavailable"}


async def answer(node: LabNodeState, method: str, path: str) -> tuple[int, dict[str, object]]:
    """Return the HTTP status and the JSON body with which a Symphony instance would respond to a request."""
    path, _, _query = path.partition("?")
    if method not in {"GET", "HEAD"}:
        return 405, {"error": "method not allowed"}
    if path == PING:
        return 200, {"message": "pong"}
    if path == "/api/v1/symphonyinfo":
        return 200, _symphony_info(node)
    if path == "/api/v1/ready":
        return await _readiness(node)
    if path == "/api/v1/health":
        return await _health(node)
    return 404, {"error": "not found"}


def _symphony_info(node: LabNodeState) -> dict[str, object]:
    """Return the product name, the version and the NATS address that a node announces."""
    nats_url = node.advertised or f"nats://{node.address.host}:{node.address.client_port}"
    return {"name": "Cirata Symphony", "version": node.version or _VERSION, "nats": nats_url}


async def _is_server_up(node: LabNodeState) -> bool:
    """Tell whether a node has finished its setup, and its NATS server greets clients."""
    return not node.in_setup and await sends_greeting(node.address.host, node.address.client_port)


async def _readiness(node: LabNodeState) -> tuple[int, dict[str, object]]:
    """Return the response to a readiness probe. A node is ready if its server is up and no fault has degraded it."""
    if await _is_server_up(node) and not node.degraded:
        return 200, {"status": "ready"}
    return 503, {"status": "not ready"}


async def _health(node: LabNodeState) -> tuple[int, dict[str, object]]:
    """Return the response to a health request. A node is healthy if its server is up and no fault has degraded it."""
    is_server_up = await _is_server_up(node)
    is_healthy = is_server_up and not node.degraded
    status = 200 if is_healthy else 503
    components = {"nats": is_server_up, "messaging": is_healthy}
    return status, {
        "status": "healthy" if is_healthy else "degraded",
        "components": {name: {"status": "healthy" if works else "unhealthy"} for name, works in components.items()},
        "version": node.version or _VERSION,
    }


async def sends_greeting(host: str, port: int) -> bool:
    """Tell whether a server greets on its client port."""
    try:
        async with asyncio.timeout(_GREETING_WITHIN):
            reader, writer = await asyncio.open_connection(host, port)
            try:
                return (await reader.readline()).startswith(b"INFO ")
            finally:
                writer.close()
                with contextlib.suppress(OSError):
                    await writer.wait_closed()
    except (OSError, TimeoutError):
        return False


class UiEndpoint:
    """The UI port of one node, open as long as the node lives."""

    def __init__(self, node: LabNodeState) -> None:
        """Start closed."""
        self.node = node
        self.is_taken = False
        """whether another program still has the port"""
        self._server: asyncio.Server | None = None

    async def follow(self, node: LabNodeState) -> None:
        """Open the port if the node runs or shows the setup wizard, and close it otherwise."""
        self.node = node
        should_listen = node.in_setup or (node.process is not None and node.process.alive)
        self.is_taken = False
        if should_listen and self._server is None:
            try:
                self._server = await asyncio.start_server(self._serve, node.address.listen_host, node.address.ui_port)
            except OSError:
                self.is_taken = True
        elif not should_listen and self._server is not None:
            self._server.close()
            self._server = None

    async def _serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        """Respond to one HTTP request, and close the connection. An invalid or slow request gets no response."""
        with contextlib.suppress(OSError, TimeoutError, ValueError, asyncio.IncompleteReadError):
            async with asyncio.timeout(5):
                request_head = await reader.readuntil(b"\r\n\r\n")
                request_line, _, _headers = request_head.partition(b"\r\n")
                method, path, _version = request_line.decode("ascii").split(" ", 2)
                status, document = await answer(self.node, method, path)
                body = json.dumps(document).encode()
                response_head = (
                    f"HTTP/1.1 {status} {_REASONS[status]}\r\nContent-Type: application/json\r\n"
                    f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
                ).encode()
                writer.write(response_head if method == "HEAD" else response_head + body)
                await writer.drain()
        writer.close()


class WatchedServers:
    """The server processes of nodes, watched for their exit."""

    def __init__(self) -> None:
        """Start with none."""
        self._handles: list[int] = []
        self._without_handle: list[LabProcess] = []
        self._ended = select.poll()

    def follow(self, nodes: Iterable[LabNodeState]) -> None:
        """Watch the running servers of these nodes in place of the earlier ones, by a pidfd where there is one."""
        for handle in self._handles:
            os.close(handle)
        self._handles = []
        self._without_handle = []
        self._ended = select.poll()
        for node in nodes:
            if node.process is not None and node.process.alive:
                if (descriptor := node.process.handle()) is not None:
                    self._handles.append(descriptor)
                else:
                    self._without_handle.append(node.process)
        for handle in self._handles:
            self._ended.register(handle, select.POLLIN)

    @property
    def has_ended(self) -> bool:
        """Tell whether one has ended since."""
        return bool(self._ended.poll(0)) or not all(process.alive for process in self._without_handle)


async def serve(root: Path, *names: str) -> None:
    """Simulate the HTTP endpoints and processes of the named lab nodes, or of all, until the state file is deleted.

    They are updated when the state file changes, when a process has ended, and while an endpoint waits for its port.
    """
    endpoints: dict[str, UiEndpoint] = {}
    processes = WatchedServers()
    loaded_version = None
    nodes: list[LabNodeState] = []
    async for _ in poll(every=_POLL_SECONDS):
        file_version = _version_of(root / STATE_FILE)
        if file_version is None:
            return
        has_state_changed = file_version != loaded_version
        if has_state_changed:
            loaded_version = file_version
            nodes = _load_nodes(root, names)
        awaits_port = any(endpoint.is_taken for endpoint in endpoints.values())
        if has_state_changed or processes.has_ended or awaits_port:
            processes.follow(nodes)
            await _update_endpoints(endpoints, nodes)


def _version_of(path: Path) -> tuple[int, int, int] | None:
    """Return a value that changes when a file is rewritten; ``None`` if the file does not exist.

    The clock of a file system is coarse, so two writes can have the same time. The inode and size tell them apart.
    """
    try:
        status = path.stat()
    except FileNotFoundError:
        return None
    return status.st_mtime_ns, status.st_ino, status.st_size


def _load_nodes(root: Path, names: tuple[str, ...]) -> list[LabNodeState]:
    """Read the state of the named nodes of a lab, or of all nodes if there are no names."""
    return [node for node in load_state(root).nodes if not names or node.address.name in names]


async def _update_endpoints(endpoints: dict[str, UiEndpoint], nodes: Iterable[LabNodeState]) -> None:
    """Make the endpoint of each node match its state. Add an endpoint for a node that has none."""
    for node in nodes:
        endpoint = endpoints.setdefault(node.address.name, UiEndpoint(node))
        await endpoint.follow(node)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(serve(Path(sys.argv[1]), *(name.removeprefix(ONLY) for name in sys.argv[2:])))
