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

    Without a unit, read those of the kernel. ``limits`` are for journalctl, and ``seconds`` is the timeout of its
    host. With ``since`` (Unix seconds), read the history from that time on, for which more entries are requested.
    """
    name = Path(f"journalctl --unit {unit}" if unit else "journalctl _TRANSPORT=kernel")
    selection = _select_entries(unit, limits, since)

    def parse(output: bytes, deadline: Deadline) -> Evidence[tuple[Log, ...]]:
        """Convert the output of journalctl to logs. Raises ``TimeoutError`` if it was stopped before any entry."""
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
            output = await _run_locally(unit, selection, environment, journald.ONLY_USED_FIELDS)
            output = output or await _run_locally(unit, selection, environment)
        else:
            # the host stops journalctl itself, which keeps the connection usable
            silent_seconds = selection.silent_seconds + seconds
            host_deadline = Deadline.when_stalled(silent_seconds, silent_seconds + selection.output_seconds)
            output = await remote.settle(partial(remote.journald, unit, selection), host_deadline)
        parse_deadline = Deadline.when_stalled(seconds)
        return await run_in_thread(partial(parse, output, parse_deadline), parse_deadline)
    except UnreachedError as error:
        return log_failure(error, str(name))
    except TimeoutError:
        return Missing.of(Reason.LOG_TIMED_OUT, detail=str(name))


def _select_entries(unit: str, limits: LogLimits, since: float | None) -> journald.JournaldQuery:
    """Choose the entries to request, and the time for them. The ``limits`` do not apply to a history."""
    if since is not None:
        return journald.LONG if unit else journald.KERNEL
    selection = journald.RECENT if unit else journald.KERNEL
    return replace(selection, silent_seconds=math.ceil(limits.silent), output_seconds=math.ceil(limits.output))


async def _run_locally(
    unit: str, selection: journald.JournaldQuery, environment: Mapping[str, str], *options: str
) -> bytes:
    """Run journalctl on this machine, and return its output within the limits of the ``selection``.

    The output ends with ``CUT_OFF`` if time ran out. It is empty if journalctl cannot be run.
    """
    program = shutil.which("journalctl", path=environment.get("PATH"))
    output = bytearray()
    if program is None:
        return b""
    unit_options = [f"--unit={unit}"] if unit else []
    command = (program, *unit_options, *options, *selection.options)
    deadline = Deadline.when_stalled(selection.silent_seconds, selection.silent_seconds + selection.output_seconds)
    ends_at = math.inf
    try:
        async with child_process(command, environment) as process, deadline.enforced():
            pipe = process.stdout
            while pipe is not None and (block := await pipe.read(selection.most_bytes - len(output))):
                output += block
                deadline.note_progress()
                # the time for the output counts from its first block
                ends_at = min(ends_at, time.monotonic() + selection.output_seconds)
                if time.monotonic() > ends_at:
                    return b"\n".join((output, journald.CUT_OFF))
    except TimeoutError:
        return b"\n".join((output, journald.CUT_OFF))
    except OSError:
        return b""
    return bytes(output)
