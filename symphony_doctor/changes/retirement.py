"""Keeps the service of a removed node from starting again. The node's own files are not touched."""

from __future__ import annotations

from contextlib import suppress

from symphony_doctor.changes.node_shell import NodeFailed, NodeShell


async def retire(shell: NodeShell) -> str:
    """Stop and disable the service of a node that is down. Return the result; empty if it cannot be disabled.

    Raises ``NodeFailed``.
    """
    # its service manager may still try to start it, or its process may hang
    await shell.control("stop")
    program = shell.service.removeprefix("sudo ").split()[0]
    if program != "systemctl":
        return ""
    await shell.control("disable")
    # systemd cannot mask a unit whose file is in /etc/systemd/system
    with suppress(NodeFailed):
        await shell.control("mask")
        return "its service is disabled and masked"
    return "its service is disabled"
