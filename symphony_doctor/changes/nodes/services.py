"""Runs the commands of a node's service manager. Only the session may import this, so that no stop avoids the gate."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from symphony_doctor.changes.nodes.processes import ServerResources, is_container, sign_of_life, unit_state
from symphony_doctor.changes.nodes.shell import CONTROL_SECONDS, NodeFailed, NodeShell
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.printable import printable
from symphony_doctor.remedies.scripts import script

ENDING_SECONDS: Final = 15.0
"""Seconds in which a server must end after its stop. An operator's own command may only send a signal."""


async def control(shell: NodeShell, action: str) -> None:
    """Start, stop or restart a node. Raises ``NodeFailed``."""
    commands = shell.control_commands(action)
    # an unknown pod has no commands; one with an unsafe name gets only a shell comment, which would seem to succeed
    if not commands or commands[0].startswith("#"):
        raise NodeFailed(printable(f"{shell.name}: cannot {action} its pod. Check the permission to list pods"))
    if action in {"start", "restart"}:
        # a script outlives a doctor that was killed or lost its connection, and may still change the node
        await shell.manager.await_scripts(CONTROL_SECONDS)
    if action in {"start", "restart"} and shell.service_program == "systemctl":
        # earlier failures may have used up the unit's start limit, and then even a restart would only stop it. This
        # fails for a unit that is not loaded, and where sudo allows only start and stop
        with suppress(NodeFailed):
            await shell.manager.run(shell.service_command("reset-failed"), what="reset its start limit")
    for command in commands:
        await shell.manager.run(command, what=f"{action} the service", seconds=CONTROL_SECONDS)


async def start_units(shell: NodeShell, units: Sequence[str]) -> None:
    """Start other units of a node's host. Do not wait: they may need the other nodes too. Raises ``NodeFailed``."""
    command = shell.service_command(f"start --no-block {shlex.join(units)}")
    await shell.manager.run(command, what=f"start {', '.join(units)}", seconds=CONTROL_SECONDS)


async def stop(shell: NodeShell, resources: ServerResources) -> str:
    """Stop a node. Return why its server has not ended; empty if it has. Raises ``NodeFailed``."""
    await control(shell, "stop")
    if resources.outside_process is not None:
        pid = str(resources.outside_process)
        await shell.run(script("end_server"), pid, what="end its server", seconds=CONTROL_SECONDS)
    return await wait_for_end(shell, resources)


async def wait_for_end(shell: NodeShell, resources: ServerResources) -> str:
    """Give a server the time to shut down. Return why it has not ended; empty if it has. Raises ``NodeFailed``."""
    why_not_ended = ""
    async for _ in poll(ENDING_SECONDS, every=0.5):
        why_not_ended = await sign_of_life(shell, resources)
        if not why_not_ended:
            break
    return why_not_ended


async def restarts_in_one_step(shell: NodeShell) -> bool:
    """Tell whether the node's manager has the server's process, and so ends it before it starts another.

    Such a restart completes even if the doctor exits.
    """
    if is_container(shell):
        return True
    unit = await unit_state(shell)
    return unit.get("ActiveState") == "active"


async def disable(shell: NodeShell) -> str:
    """Disable and mask a node's systemd unit, so that it does not start again.

    Return a clause on the result; empty if systemd does not control the node. Raises ``NodeFailed`` if it stays
    enabled.
    """
    if shell.service_program != "systemctl":
        return ""
    await control(shell, "disable")
    # systemd cannot mask a unit whose file is in /etc/systemd/system
    with suppress(NodeFailed):
        await control(shell, "mask")
    unit = await unit_state(shell)
    state = unit.get("UnitFileState", "")
    if state.startswith("enabled"):
        raise shell.failure("its service is still enabled")
    if not state:
        return "systemctl has disabled its service, but does not report its state"
    return "its service is disabled and masked" if state.startswith("masked") else "its service is disabled"
