"""Reads the directories of streams, in a restore point or in the store of a node."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import IO, Final

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.model.restore_points import KeptStream
from symphony_doctor.remedies.scripts import script

_CHUNK_BYTES: Final = 1024 * 1024
_MAX_IDLE_SECONDS: Final = 120.0
_FILES_CHANGED: Final = 1
"""The exit status of tar if a file has changed or vanished while it was read."""


async def download(
    shell: NodeShell, folder: str, streams: Iterable[KeptStream], file: IO[bytes], *, is_in_use: bool = False
) -> None:
    """Write some streams in a folder to a tar file on this machine. Raises ``NodeFailed`` and ``OSError``.

    If the folder ``is_in_use``, files can change meanwhile, so the copy is only good for an estimate.
    """
    failure = shell.failure(f"cannot read the streams in {folder}")
    paths = [f"./{stream.directory}" for stream in streams]
    async with shell.started(script("as_service"), folder, "tar", "-chf", "-", *paths) as process:
        if process.stdin is None or process.stdout is None:
            raise failure
        process.stdin.close()
        try:
            await asyncio.wait_for(shell.skip_login_output(process.stdout), _MAX_IDLE_SECONDS)
            while chunk := await asyncio.wait_for(process.stdout.read(_CHUNK_BYTES), _MAX_IDLE_SECONDS):
                file.write(chunk)
        except TimeoutError:
            raise failure from None
        status = await process.wait()
        is_expected_change = is_in_use and status == _FILES_CHANGED
        if status and not is_expected_change:
            raise failure
