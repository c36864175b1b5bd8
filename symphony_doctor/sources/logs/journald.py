"""The log of a node's unit in journald, on this machine or on another host."""

from __future__ import annotations

import math
import shutil
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.formats.logs import journald
from symphony_doctor.model.evidence import Evidence, Missing, Reason
from symphony_doctor.model.log import Log
from symphony_doctor.sources.child_start import child_process
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.file_system import UnreachedError
from symphony_doctor.sources.logs.files import Mask, log_failure, read
from symphony_doctor.sources.logs.limits import LogLimits
from symphony_doctor.sources.logs.outputs import Outputs
from symphony_doctor.sources.remote.files import RemoteFiles


async def collect_journald(
    unit: str,
    remote: RemoteFiles | None,
    mask: Mask,
    limits: LogLimits,
    seconds: float,
    environment: Mapping[str, str],
    outputs: Outputs,
    *,
    since: float | None = None,
) -> Evidence[tuple[Log, ...]]:
    """Read the newest entries of a unit, on a ``remote`` host or on this machine. The text is added to ``outputs``.

    Without a unit, read those of the kernel. ``limits`` are for journalctl, and ``seconds`` is the timeout of its host.
    ``since`` is as in ``read``.
    """
    name = Path(f"journalctl --unit {unit}" if unit else "journalctl _TRANSPORT=kernel")
    selection = journald.KERNEL if not unit else journald.RECENT if since is None else journald.LONG
    if since is None:
        selection = replace(selection, silent_seconds=math.ceil(limits.silent), output_seconds=math.ceil(limits.output))

    def digest(output: bytes, deadline: Deadline) -> Evidence[tuple[Log, ...]]:
        is_cut_off = output.rstrip().endswith(journald.CUT_OFF)
        outputs.contents[name] = journald.journald_lines(output)
        if not outputs.contents[name]:
            if is_cut_off:
                raise TimeoutError
            why = f"{name} shows no entry of the last {journald.DAYS} days to this user"
            return Missing.of(Reason.NO_LOG, str(name), why)
        is_tail = is_cut_off or selection.is_filled_by(output)
        return read(
            (name,), mask, deadline, mixed=False, utc=True, files=outputs, since=since, lacks_older_lines=is_tail
        )

    try:
        if remote is None:
            output = await _local(unit, selection, environment)
        else:
            # the host stops journalctl itself, which keeps the connection usable
            silent = selection.silent_seconds + seconds
            answered = Deadline.when_stalled(silent, silent + selection.output_seconds)
            output = await remote.settle(partial(remote.journald, unit, selection), answered)
        parsed = Deadline.when_stalled(seconds)
        return await run_in_thread(partial(digest, output, parsed), parsed)
    except UnreachedError as error:
        return log_failure(error, str(name))
    except TimeoutError:
        return Missing.of(Reason.LOG_TIMED_OUT, detail=str(name))


async def _local(unit: str, selection: journald.Selection, environment: Mapping[str, str]) -> bytes:
    """Return the output of journalctl within the limits of the selection, and ``CUT_OFF`` if time ran out."""
    program = shutil.which("journalctl", path=environment.get("PATH"))
    output = bytearray()
    if program is None:
        return b""
    command = (program, *([f"--unit={unit}"] if unit else []), *selection.options)
    deadline = Deadline.when_stalled(selection.silent_seconds, selection.silent_seconds + selection.output_seconds)
    ends_at = math.inf
    try:
        async with child_process(command, environment) as process, deadline.enforced():
            pipe = process.stdout
            while pipe is not None and (block := await pipe.read(selection.most_bytes - len(output))):
                output += block
                deadline.note_progress()
                ends_at = min(ends_at, time.monotonic() + selection.output_seconds)
                if time.monotonic() > ends_at:
                    return b"\n".join((output, journald.CUT_OFF))
    except TimeoutError:
        return b"\n".join((output, journald.CUT_OFF))
    except OSError:
        return b""
    return bytes(output)
