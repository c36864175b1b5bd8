"""Suspend the server of a node with a signal, and resume it. Unlike a stop and a start, that keeps its memory."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Final

from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell

_RESPONSE_SECONDS: Final = 15.0

_SERVERS: Final = r"""
servers() {
  for file in $(grep -lsE "^[0-9]+ \((symphony|nats-server)\) $2 " /proc/[0-9]*/stat); do
    process=${file%/stat}
    if [ "$process/cwd" -ef "$1" ]; then echo "${process#/proc/}"; fi
  done
}
"""
"""Defines a function that prints the PIDs of the servers that work in the directory $1, and are in the state $2."""

_RESUME: Final = (
    _SERVERS
    + r"""
for pid in $(servers "$1" T); do if kill -CONT "$pid"; then echo resumed; fi; done
"""
)
"""Continues the suspended servers that work in the directory $1."""

_SUSPEND: Final = (
    _SERVERS
    + r"""
pids=$(servers "$1" '[RSD]' | grep -vx 1) && command -v timeout >/dev/null || exit 0
trap 'kill -CONT $pids' EXIT
trap exit HUP INT PIPE TERM
kill -STOP $pids && echo suspended && timeout "$2" sh -c 'read -r line || exec sleep "$0"' "$2"
"""
)
"""Suspends the servers that work in the directory $1 until a line arrives, at most for $2 seconds.

The first process of a container is left out, because it ignores this signal from inside the container.
"""


async def resume(shell: NodeShell) -> bool:
    """Let the server of a node go on if a signal has suspended it, as Ctrl-Z does. Return whether that was so."""
    try:
        return bool(await shell.run(_RESUME, shell.data_path("."), what="resume its server"))
    except NodeFailed:
        return False


@asynccontextmanager
async def suspended(shell: NodeShell, max_seconds: float) -> AsyncIterator[bool]:
    """Try to suspend the server of a node until the block ends. Yield whether it is suspended.

    The node's host resumes the server after ``max_seconds``, even if the doctor is killed.
    """
    async with AsyncExitStack() as stack:
        first_line = b""
        with suppress(NodeFailed, TimeoutError):
            script = await stack.enter_async_context(shell.started(_SUSPEND, shell.data_path("."), f"{max_seconds:g}"))
            stack.push_async_callback(_end_suspension, script)
            if script.stdout is not None:
                async with asyncio.timeout(_RESPONSE_SECONDS):
                    await shell.skip_login_output(script.stdout)
                    first_line = await script.stdout.readline()
        yield bool(first_line)


async def _end_suspension(script: asyncio.subprocess.Process) -> None:
    """Send the line that the script waits for, and let it end. A killed script would not resume the server."""
    with suppress(TimeoutError):
        async with asyncio.timeout(_RESPONSE_SECONDS):
            await script.communicate(b"\n")
