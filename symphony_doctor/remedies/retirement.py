"""Keeps the service of a removed node from starting again. The node's own files are not touched."""

from __future__ import annotations

from contextlib import suppress

from symphony_doctor.remedies.node_shell import NodeFailed, NodeShell


async def retire(shell: NodeShell) -> str:
    """Stop a node that is down for good, and disable its start. Return what was done; empty if no way is known.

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
