"""The log of a node's unit in journald, on this machine or on another host."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from symphony_doctor.formats.logs import journald
from symphony_doctor.model.evidence import Evidence, Missing, Reason
from symphony_doctor.model.log import Log
from symphony_doctor.sources.child_start import child_process
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.file_system import UnreachedError
from symphony_doctor.sources.logs.files import Mask, read
from symphony_doctor.sources.logs.outputs import Outputs
from symphony_doctor.sources.remote.files import RemoteFiles

_SHARE = 0.6
"""Share of the remaining time after which journalctl is stopped, and its output so far is used."""


async def collect_journald(
    unit: str,
    remote: RemoteFiles | None,
    mask: Mask,
    deadline: Deadline,
    environment: Mapping[str, str],
    outputs: Outputs,
    *,
    since: float | None = None,
) -> Evidence[tuple[Log, ...]]:
    """Read the newest entries of a unit, on a ``remote`` host or on this machine. The text is added to ``outputs``.

    Without a unit, read those of the kernel. ``since`` is as in ``read``.
    """
    name = Path(f"journalctl --unit {unit}" if unit else "journalctl _TRANSPORT=kernel")
    selection = journald.KERNEL if not unit else journald.RECENT if since is None else journald.LONG

    def digest(output: bytes) -> Evidence[tuple[Log, ...]]:
        outputs.contents[name] = journald.journald_lines(output)
        if not outputs.contents[name]:
            why = f"{name} shows no entry of the last {journald.DAYS} days to this user"
            return Missing.of(Reason.NO_LOG, str(name), why)
        return read((name,), mask, deadline, mixed=False, utc=True, files=outputs, since=since)

    try:
        if remote is None:
            output = await _local(unit, selection, environment, deadline.remaining * _SHARE)
        else:
            output = await remote.settle(partial(remote.journald, unit, selection), deadline)
        return await run_in_thread(partial(digest, output), deadline)
    except UnreachedError as error:
        return error.missing
    except TimeoutError:
        return Missing.of(Reason.READ_TIMED_OUT, str(name))


async def _local(unit: str, selection: journald.Selection, environment: Mapping[str, str], seconds: float) -> bytes:
    """Return what journalctl prints within some seconds. Raises ``TimeoutError`` if it has printed nothing by then."""
    program = shutil.which("journalctl", path=environment.get("PATH"))
    output = bytearray()
    if program is None:
        return b""
    command = (program, *([f"--unit={unit}"] if unit else []), *selection.options)
    try:
        async with child_process(command, environment) as process, asyncio.timeout(seconds):
            pipe = process.stdout
            while pipe is not None and (block := await pipe.read(selection.most_bytes - len(output))):
                output += block
    except TimeoutError:
        if not output:
            raise
    except OSError:
        return b""
    return bytes(output)
