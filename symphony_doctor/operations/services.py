"""Runs the commands of a node's service manager. Only the session may import this, so that no stop avoids the gate."""

from __future__ import annotations

from contextlib import suppress

from symphony_doctor.formats.printable import printable
from symphony_doctor.operations.shell import CONTROL_SECONDS, NodeFailed, NodeShell


async def control(shell: NodeShell, action: str) -> None:
    """Start, stop or restart a node. Raises ``NodeFailed``."""
    commands = shell.control_commands(action)
    # an unknown pod has no commands; one with an unsafe name gets only a shell comment, which would seem to succeed
    if not commands or commands[0].startswith("#"):
        raise NodeFailed(printable(f"{shell.name}: cannot {action} its pod. Check the permission to list pods"))
    for command in commands:
        await shell.manager.run(command, what=f"{action} the service", seconds=CONTROL_SECONDS)


async def disable(shell: NodeShell) -> str:
    """Keep a service from starting again, and return the result; empty without systemd. Raises ``NodeFailed``."""
    if shell.service_program != "systemctl":
        return ""
    await control(shell, "disable")
    # systemd cannot mask a unit whose file is in /etc/systemd/system
    with suppress(NodeFailed):
        await control(shell, "mask")
        return "its service is disabled and masked"
    return "its service is disabled"
