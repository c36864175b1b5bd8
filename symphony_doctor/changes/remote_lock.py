"""The lock of a node's directory on another host or in a container, held by a shell there.

The shell removes the lock when its input closes, which happens however the doctor exits. If the host or the network
fails, the lock expires, and the next doctor takes it over.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import secrets
from collections.abc import AsyncIterator, Iterable
from typing import Final

from symphony_doctor.changes.lock import NAME, RENEWAL, holder, locked_message
from symphony_doctor.changes.node_shell import NodeFailed, NodeShell
from symphony_doctor.errors import LockedError, UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.sources.remote.container_host import is_container

_CONNECTING: Final = 30.0
_ENDING: Final = 5.0
_HELD: Final = b"held"
_UNWRITABLE: Final = b"unwritable"

_HOLD: Final = """f=$1; me=$2
take() { (set -C; printf %s "$me" > "$f") 2>/dev/null; }
is_old() { [ -n "$(find "$1" -prune -mmin +1 2>/dev/null)" ]; }
if ! take; then
  [ -e "$f" ] || { printf unwritable; exit; }
  is_old "$f" && mv -- "$f" "$f.$$" && if is_old "$f.$$"; then rm -f -- "$f.$$"; else mv -- "$f.$$" "$f"; fi
  take || { cat -- "$f" || { is_old "$f" && printf unwritable || printf '{}'; }; exit; }
fi
trap '[ "$(cat -- "$f" 2>/dev/null)" != "$me" ] || rm -f -- "$f"' EXIT
trap exit HUP INT TERM
echo held
while read -r _; do touch -c -- "$f"; done"""

_RELEASE: Final = '[ "$(cat -- "$1" 2>/dev/null)" != "$2" ] || rm -f -- "$1"'


@contextlib.asynccontextmanager
async def locked_remotely(shells: Iterable[NodeShell]) -> AsyncIterator[None]:
    """Hold the lock of each node's directory. Raises ``LockedError``, which names the holder, or ``UsageError``."""
    async with contextlib.AsyncExitStack() as stack:
        # a fixed order, so that two doctors never block each other
        for shell in sorted(shells, key=lambda each: each.place.place):
            # a pod that does not run has no shell; the locks of the other nodes keep a second doctor out
            if shell.pod is None or not shell.pod.waiting:
                await stack.enter_async_context(_held(shell))
        yield


@contextlib.asynccontextmanager
async def _held(shell: NodeShell) -> AsyncIterator[None]:
    if is_container(shell.place.place):
        await _remove_orphan(shell)
    path = f"{shell.working_directory}/{NAME}"
    me = json.dumps({**holder(), "id": secrets.token_hex(8)})
    async with shell.started(_HOLD, path, me) as process:
        reader = process.stdout
        writer = process.stdin
        if reader is None or writer is None:
            raise TypeError("the process has no pipes")
        try:
            async with asyncio.timeout(_CONNECTING):
                answer = await reader.readline()
        except TimeoutError:
            answer = b""
        if answer.strip() != _HELD:
            if answer.startswith(b"{"):
                raise LockedError(printable(locked_message(answer, shell.place.place)))
            why = "the directory is not writable" if answer == _UNWRITABLE else "the host does not respond"
            if not answer and is_container(shell.place.place):
                why = "the container does not respond, or its image has no shell. Repairs need sh"
            raise UsageError(f"cannot lock {shell.place.place}: {why}")
        renewing = asyncio.create_task(_renew(writer))
        try:
            yield
        finally:
            renewing.cancel()
            was_lost = process.returncode is not None
            writer.close()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_ENDING):
                    await process.wait()
            if was_lost:
                # its container was stopped
                with contextlib.suppress(NodeFailed):
                    await shell.run(_RELEASE, path, me, what="remove the lock")


async def _remove_orphan(shell: NodeShell) -> None:
    """Remove the lock of a doctor on this machine that has ended. It stays if the doctor had stopped the container."""
    path = f"{shell.working_directory}/{NAME}"
    me = holder()
    with contextlib.suppress(NodeFailed, ValueError, KeyError, TypeError, OverflowError, PermissionError):
        content = (await shell.read(path) or b"").decode()
        found = json.loads(content)
        if (found["host"], found["user"]) == (me["host"], me["user"]) and int(found["pid"]) > 0:
            try:
                os.kill(int(found["pid"]), 0)
            except ProcessLookupError:
                await shell.run(_RELEASE, path, content, what="remove the lock")


async def _renew(writer: asyncio.StreamWriter) -> None:
    # the next step reports a lost connection
    with contextlib.suppress(OSError):
        while True:
            await asyncio.sleep(RENEWAL)
            writer.write(b"\n")
            await writer.drain()
