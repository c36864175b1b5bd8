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

from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.session.lock import NAME, RENEWAL_SECONDS, lock_owner, locked_message
from symphony_doctor.common.errors import LockedError, UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.remedies.scripts import script
from symphony_doctor.sources.remote.container_host import is_container

_CONNECT_SECONDS: Final = 30.0
_EXIT_SECONDS: Final = 5.0
_HELD: Final = b"held"
_UNWRITABLE: Final = b"unwritable"
_LINK: Final = b"link"


@contextlib.asynccontextmanager
async def locked_remotely(shells: Iterable[NodeShell]) -> AsyncIterator[None]:
    """Hold the lock of each node's directory. Raises ``LockedError``, which names the owner, or ``UsageError``."""
    async with contextlib.AsyncExitStack() as stack:
        # a fixed order, so that two doctors never block each other
        for shell in sorted(shells, key=lambda shell: shell.place.place):
            # a pod that does not run has no shell; the locks of the other nodes keep a second doctor out
            if shell.pod is None or not shell.pod.waiting:
                await stack.enter_async_context(_hold_lock(shell))
        yield


@contextlib.asynccontextmanager
async def _hold_lock(shell: NodeShell) -> AsyncIterator[None]:
    """Hold the lock file of one remote node during the block. Raises ``LockedError`` or ``UsageError``.

    A script on the node's host takes the lock, and keeps running. It renews the lock for each line of its input, and
    removes the lock when its input ends.
    """
    if is_container(shell.place.place):
        await _remove_orphan(shell)
    path = f"{shell.working_directory}/{NAME}"
    # the id distinguishes this lock from a later one, and shows a doctor on that host that its owner is remote
    content = json.dumps({**lock_owner(), "id": secrets.token_hex(8)})
    async with contextlib.AsyncExitStack() as stack:
        try:
            process = await stack.enter_async_context(shell.started(script("hold_lock"), path, content))
        except NodeFailed:
            raise UsageError(f"cannot lock {shell.place.place}: the host does not respond") from None
        reader = process.stdout
        writer = process.stdin
        if reader is None or writer is None:
            raise TypeError("the process has no pipes")
        await _wait_until_held(reader, shell)
        renewing = asyncio.create_task(_renew(writer))
        try:
            yield
        finally:
            renewing.cancel()
            has_script_died = process.returncode is not None
            writer.close()  # the script removes the lock at the end of its input
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_EXIT_SECONDS):
                    await process.wait()
            if has_script_died:
                # its container was stopped, so it could not remove the lock
                with contextlib.suppress(NodeFailed):
                    await shell.run(script("release_lock"), path, content, what="remove the lock")


async def _wait_until_held(reader: asyncio.StreamReader, shell: NodeShell) -> None:
    """Read the response of the lock script. Raise ``LockedError`` or ``UsageError`` unless it has the lock."""
    location = shell.place.place
    try:
        async with asyncio.timeout(_CONNECT_SECONDS):
            await shell.skip_login_output(reader)
            response = await reader.readline()
    except TimeoutError:
        response = b""
    if response.strip() == _HELD:
        return
    # if the lock is taken, the script prints the JSON from the lock file
    has_other_owner = response.startswith(b"{")
    if has_other_owner:
        raise LockedError(printable(locked_message(response, location)))

    if response == _UNWRITABLE:
        reason = "the directory is not writable"
    elif response == _LINK:
        reason = f"{NAME} is a symbolic link. Remove it"
    elif not response and is_container(location):
        reason = "the container does not respond, or its image has no shell. Repairs need sh"
    else:
        reason = "the host does not respond"
    raise UsageError(f"cannot lock {location}: {reason}")


async def _remove_orphan(shell: NodeShell) -> None:
    """Remove a lock whose owner was a process of this user on this machine, if that process has ended.

    Such a lock remains if a doctor is killed after it has stopped the container.
    """
    path = f"{shell.working_directory}/{NAME}"
    this_process = lock_owner()
    # leave a lock alone if it is absent, unreadable or malformed, or if its process cannot be tested
    with contextlib.suppress(NodeFailed, ValueError, KeyError, TypeError, OverflowError, PermissionError):
        raw_content = await shell.read(path, as_service=False) or b""
        content = raw_content.decode()
        owner = json.loads(content)
        if owner["host"] != this_process["host"] or owner["user"] != this_process["user"]:
            return
        pid = int(owner["pid"])
        if pid <= 0:
            return  # to `kill`, such a number means a group of processes
        try:
            os.kill(pid, 0)  # signal 0 only tests that the process exists
        except ProcessLookupError:
            await shell.run(script("release_lock"), path, content, what="remove the lock")


async def _renew(writer: asyncio.StreamWriter) -> None:
    """Send a line to the lock script periodically, which makes it renew the lock."""
    # the next step reports a lost connection
    with contextlib.suppress(OSError):
        while True:
            await asyncio.sleep(RENEWAL_SECONDS)
            writer.write(b"\n")
            await writer.drain()
