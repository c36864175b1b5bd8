"""Logs that a container writes to its standard output, as ``docker logs`` and ``kubectl logs`` return them."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from symphony_doctor.model.evidence import Evidence, Missing, Reason
from symphony_doctor.model.log import Log
from symphony_doctor.sources.child_start import child_process
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.discovery.program import MAX_OUTPUT_BYTES, ProgramOutput
from symphony_doctor.sources.logs.files import Mask, read
from symphony_doctor.sources.logs.outputs import Outputs
from symphony_doctor.sources.remote.container_host import ContainerHost, container_failure

_MAX_LINES: Final = 50_000
_MAX_LINES_IF_SLOW: Final = 2_000


async def collect_output(
    host: ContainerHost,
    mask: Mask,
    deadline: Deadline,
    environment: Mapping[str, str],
    outputs: Outputs,
    *,
    is_first: bool = False,
    is_slow: bool = False,
    since: float | None = None,
) -> Evidence[tuple[Log, ...]]:
    """Fetch a container's log with a command such as `kubectl logs`, add the text to ``outputs``, and parse it.

    A restarted pod also has the log of its previous container, which is read too unless this container ``is_first``
    in its pod. Of a log that ``is_slow``, fewer lines are requested. If the commands or the parsing time out, or if
    there is no output, return why the log is missing.
    """
    max_lines = _MAX_LINES_IF_SLOW if is_slow else _MAX_LINES
    commands = _log_commands(host, max_lines, is_first=is_first)
    title = f"{host.program} logs"
    try:
        answers = await asyncio.gather(*(_output_of(command, environment, title, deadline) for command in commands))
    except TimeoutError:
        return Missing.of(Reason.LOG_TIMED_OUT, detail=title)
    contents = _outputs_as_files(commands, answers)
    if not contents:
        return _why_no_output(host, answers[0])

    outputs.contents.update(contents)
    # a log that fills the requested number of lines may have older ones
    is_tail = any(content.count(b"\n") >= max_lines for content in contents.values())
    parse = partial(
        read,
        tuple(contents),
        mask,
        deadline,
        mixed=False,
        utc=True,
        files=outputs,
        since=since,
        lacks_older_lines=is_tail,
    )
    try:
        logs = await run_in_thread(parse, deadline)
    except TimeoutError:
        return Missing.of(Reason.LOG_TIMED_OUT, detail=title)
    return _with_command_in_failure(logs, commands[0])


def _with_command_in_failure(logs: Evidence[tuple[Log, ...]], command: Sequence[str]) -> Evidence[tuple[Log, ...]]:
    """Return parsed ``logs`` as they are, but name the ``command`` if its output is not the log of a server.

    The parser's own message for that case assumes that the user has named a log file.
    """
    if isinstance(logs, Missing) and logs.reason is Reason.INVALID:
        return Missing.of(Reason.INVALID, logs.where, f"`{' '.join(command)}` prints no line of the server")
    return logs


def _outputs_as_files(commands: Sequence[tuple[str, ...]], answers: Sequence[ProgramOutput | str]) -> dict[Path, bytes]:
    """Return the output of each successful command, as if it were a file whose name is the command line."""
    return {
        Path(" ".join(command)): answer.output + answer.errors.encode()
        for command, answer in zip(commands, answers, strict=True)
        if isinstance(answer, ProgramOutput) and not answer.status
    }


def _why_no_output(host: ContainerHost, failure: ProgramOutput | str) -> Missing:
    """Return why a command printed no log. ``failure`` is its result, or a message if it could not be started."""
    if isinstance(failure, str):
        return Missing.of(Reason.NO_CONNECTION, host.url, failure)
    return container_failure(host, host.url, failure.errors, failure.status)


def _log_commands(host: ContainerHost, max_lines: int, *, is_first: bool) -> list[tuple[str, ...]]:
    """Return the command that prints a container's log, and for a restarted pod also that for its previous log."""
    options = [f"--tail={max_lines}"]
    if host.is_pod:
        options += ("--namespace", host.namespace)
        if host.container:
            options.append(f"--container={host.container}")
    command = (host.program, "logs", *options, host.host)
    # a container of Docker keeps its log when it starts again
    has_previous_log = host.is_pod and not is_first
    return [command, (*command, "--previous")] if has_previous_log else [command]


async def _output_of(
    command: tuple[str, ...], environment: Mapping[str, str], title: str, deadline: Deadline
) -> ProgramOutput | str:
    """Run a command, and return its status and the end of its output, or a message if it cannot be started.

    Each output counts as progress for the ``deadline``. Raises ``TimeoutError``.
    """

    async def receive(pipe: asyncio.StreamReader | None) -> bytes:
        received = bytearray()
        while pipe is not None and (block := await pipe.read(MAX_OUTPUT_BYTES)):
            received += block
            del received[:-MAX_OUTPUT_BYTES]  # the newest lines come last
            deadline.note_progress()
        return bytes(received)

    try:
        async with child_process(command, environment, stderr=asyncio.subprocess.PIPE) as process, deadline.enforced():
            output, errors = await asyncio.gather(receive(process.stdout), receive(process.stderr))
            return ProgramOutput(await process.wait(), output, errors.decode("utf-8", "replace"))
    except TimeoutError:
        raise  # it is an OSError too
    except OSError as error:
        return f"cannot run {title}: {(error.strerror or 'unknown error').lower()}"
