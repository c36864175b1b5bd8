"""Starting the processes of a lab."""

from __future__ import annotations

import sys
from http import HTTPStatus
from pathlib import Path

from symphony_doctor.common.polling import poll
from symphony_doctor.lab import control, http, layout, processes
from symphony_doctor.lab.errors import LabError, PortClashError
from symphony_doctor.lab.processes import LabProcess
from symphony_doctor.lab.state import LabNodeState, LabState

RUN = "run"
_GREETING_WITHIN = 20.0
_POLL = 0.02
_MAX_OUTPUT_CHARACTERS = 2000


def start_server(root: Path, lab: LabState, node: LabNodeState, directory: Path | None = None) -> LabProcess:
    """Start a node's server in its directory, from which its relative paths count."""
    name = node.address.name
    directory = directory or root / name
    return processes.start(
        (node.server or lab.server, "-c", str(directory / layout.NATS_CONFIG), *node.arguments),
        directory=directory,
        output=root / RUN / f"{name}.out",
        detached=lab.detached,
        namespace=node.address.namespace,
    )


def start_uis(root: Path, lab: LabState) -> list[LabProcess]:
    """Start the program that serves the UI ports: one process for all nodes, or one in each network namespace."""
    in_namespaces = [node.address for node in lab.nodes if node.address.namespace is not None]
    if not in_namespaces:
        return [start_helper(root, lab, "http", str(root))]
    return [
        start_helper(root, lab, "http", str(root), f"{http.ONLY}{address.name}", namespace=address.namespace)
        for address in in_namespaces
    ]


def ui_processes(lab: LabState) -> list[LabProcess]:
    """Return the processes that were started to serve the UI ports."""
    return [helper for helper in lab.helpers if _program("http") in helper.command]


def start_helper(root: Path, lab: LabState, module: str, *arguments: str, namespace: str | None = None) -> LabProcess:
    """Start one of the lab's own programs."""
    return processes.start(
        (sys.executable, "-I", "-m", _program(module), *arguments),
        directory=root,
        output=root / RUN / f"{module}.out",
        detached=lab.detached,
        namespace=namespace,
    )


def _program(module: str) -> str:
    return f"symphony_doctor.lab.{module}"


async def wait_until_responding(root: Path, lab: LabState, node: LabNodeState) -> None:
    """Wait until a node's client port and UI port respond. Raises ``LabError``, with its error if the server ends."""
    port_name = None
    async for _ in poll(_GREETING_WITHIN, _POLL):
        if (port_name := await _unresponsive_port(lab, node)) is None:
            return
        raise_if_stopped(root, node)
    raise LabError(f"{node.address.name}: the {port_name} port does not respond within {_GREETING_WITHIN:g} s")


async def _unresponsive_port(lab: LabState, node: LabNodeState) -> str | None:
    """Return which port of a node does not respond yet, "client" or "UI"; ``None`` if both do.

    Raises ``PortClashError`` if another program has the UI port.
    """
    if not await http.sends_greeting(node.address.host, node.address.client_port):
        return "client"
    # the program that answers on the UI ports starts more slowly than a server
    if any(process.alive for process in ui_processes(lab)):
        status = await control.http_status(node.address.ui_port, http.PING, node.address.host)
        if status is None:
            return "UI"
        if status != HTTPStatus.OK:
            # the port was free when the lab chose it, but another program, such as the server of another lab, has taken
            # it since
            raise PortClashError(f"{node.address.name}: a different program responds on its UI port: {status}")
    return None


def raise_if_stopped(root: Path, node: LabNodeState) -> None:
    """Raise ``LabError`` with the last error of a server if it has ended by itself."""
    if node.process is not None and not node.process.alive:
        name = node.address.name
        error = _last_error(root, name)
        error_type = PortClashError if "address already in use" in error else LabError
        raise error_type(f"{name}: the server stopped during its start: {error}")


def _last_error(root: Path, name: str) -> str:
    """Return the last error line of a server's log or output, or else the end of its output."""
    for path in (root / name / layout.NATS_LOG, root / RUN / f"{name}.out"):
        text = path.read_text(errors="replace").strip() if path.exists() else ""
        fatal = [line for line in text.splitlines() if "[FTL]" in line or "[ERR]" in line]
        if fatal:
            return fatal[-1]
        if text and path.suffix == ".out":
            return text[-_MAX_OUTPUT_CHARACTERS:]
    return "its log is empty"
