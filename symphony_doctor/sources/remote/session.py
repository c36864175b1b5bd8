"""A shell session on a remote host (ssh, docker or kubectl) that answers rounds of queries."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import secrets
import shutil
import signal
import zlib
from collections.abc import Mapping, Sequence
from typing import Final, Protocol

from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.sources.child_environment import child_environment
from symphony_doctor.sources.child_start import complete_start
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import UnreachedError
from symphony_doctor.sources.remote.container_host import (
    ContainerHost,
    container_failure,
    harmless_line,
    quote_error_output,
)
from symphony_doctor.sources.remote.host import RemoteHost, SshHost
from symphony_doctor.sources.remote.remote_sudo import (
    REMOTE_COMMAND,
    describe_sudo_failure,
    note_success,
    remote_input,
    unlock_sudo,
)
from symphony_doctor.sources.remote.script import GREETING, PROGRESS, WATCH, script
from symphony_doctor.sources.remote.script_input import READ_SCRIPT, script_lines
from symphony_doctor.sources.remote.ssh_client import log_in, ssh_command, ssh_environment


def connection_failure(host: RemoteHost, where: str, printed: bytes, status: int | None) -> Missing:
    """Return why the connection failed or ended.

    ``status`` is that of the program which opens the shell, ``None`` where it has not ended.
    """
    text = printed.decode("utf-8", "replace")
    if isinstance(host, ContainerHost):
        return container_failure(host, where, text, status)
    reason, what = _ssh_failure(text, host, status)
    return Missing.of(reason, where, what + quote_error_output("ssh", text))


def _ssh_failure(text: str, host: SshHost, status: int | None) -> tuple[Reason, str]:
    """Recognize why ssh has failed from its error output and exit status. Return the reason, and advice."""
    output = text.lower()
    if problem := _host_key_problem(output, host) or _login_problem(output, host):
        return Reason.NO_CONNECTION, problem
    if re.search("(?:connection|operation).* timed out", output):
        return Reason.TIMED_OUT, f"while connecting. Try `{host.command} true`"
    return Reason.NO_CONNECTION, _problem_after_login(output, host, status)


def _host_key_problem(output: str, host: SshHost) -> str:
    """Return advice if the lower-case ``output`` of ssh shows a changed or unknown host key; else an empty string."""
    if "identification has changed" in output or "differs from the key for the ip" in output:
        name = f"[{host.host}]:{host.port}" if host.port else host.host
        problem = "the host key differs from known_hosts. The host was reinstalled, or it is a different machine"
        removal = shell_line("ssh-keygen", "-R", name)
        advice = f"Find out which. Only then run `{removal}` and connect once with `{host.command}`"
        return f"{problem}. {advice}"
    if "host key verification failed" in output or "host key is known" in output:
        return f"the host key is unknown. Connect once with `{host.command}` and compare the key"
    return ""


def _login_problem(output: str, host: SshHost) -> str:
    """Return advice if the lower-case ``output`` of ssh shows why it could not log in; else an empty string."""
    command = host.command
    if "permission denied (" in output or "too many authentication failures" in output:
        advice = f"Set up an agent or IdentityFile in ~/.ssh/config, so that `{command} true` works without a prompt"
        return f"SSH authentication failed. {advice}"
    if "could not resolve hostname" in output:
        return "the host name does not resolve. Correct it, or add it to ~/.ssh/config"
    if "connection refused" in output:
        return "the SSH port refuses connections. Start sshd, or add the port to the URL"
    return ""


def _problem_after_login(output: str, host: SshHost, status: int | None) -> str:
    """Return advice on a session that ended because of sudo, a missing shell, or a lost connection.

    ``output`` is in lower case. A shell exits with 126 or 127 if it cannot run or find a program, and sudo with 1 if
    it refuses.
    """
    if any(sign in output for sign in ("sudo:", "sudo-rs:", "sudoers")) or (host.sudo and status in {1, 126, 127}):
        return describe_sudo_failure(host, output)
    if status in {126, 127}:
        return "the user has no POSIX shell on this host. The doctor needs sh, tar and find"
    status_text = "" if status is None else f" (ssh exit status {status})"
    return f"the connection was lost{status_text}. Try `{host.command} true`"


LIMIT: Final = 256 * 1024 * 1024
"""Bytes that one host may send in all, packed or unpacked."""

_MAX_STDERR_BYTES: Final = 64 * 1024
_EXIT_WAIT_SECONDS: Final = 1.0
"""Seconds to wait for the exit of ssh and for its error output, after its standard output has closed."""

_OUTPUT = 1
_ERRORS = 2


class QuerySession(Protocol):
    """The interface of a session that answers rounds of queries. Tests substitute a fake."""

    @property
    def seen_as(self) -> str | None:
        """Return the host's own address, once it is known."""

    async def ask(self, data: bytes, deadline: Deadline) -> bytes:
        """Send a round and return its answer, unpacked. Raises ``UnreachedError``."""

    async def close(self) -> None:
        """Close the session, and leave no process behind."""


class _ProcessOutput(asyncio.SubprocessProtocol):
    """A collector of the process's output. It signals new output, the process report and the exit."""

    def __init__(self, separator: bytes) -> None:
        """Start without output. The script writes ``separator`` after each answer, and around the process report."""
        self.separator = separator
        self.output = bytearray()
        self.errors = bytearray()
        self.received = 0
        self.changed = asyncio.Event()
        self.ended = asyncio.Event()
        self.errors_closed = asyncio.Event()
        self.is_output_closed = False
        self.processes: bytes | None = None
        self.reported = asyncio.Event()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        """Collect output up to ``LIMIT``, and the end of the error output without its progress bytes."""
        if fd == _ERRORS:
            if PROGRESS in data:
                self.changed.set()
            self.errors += data.replace(PROGRESS, b"")
            self._take_report()
            del self.errors[:-_MAX_STDERR_BYTES]
            return
        self.received += len(data)
        if self.received <= LIMIT:
            self.output += data
        self.changed.set()

    def _take_report(self) -> None:
        """Extract the process report, which stands between two separators, from the error output."""
        before, begin, rest = self.errors.partition(self.separator)
        report, end, after = rest.partition(self.separator)
        if begin and end:
            self.processes = bytes(report)
            self.errors[:] = before + after
            self.reported.set()

    def pipe_connection_lost(self, fd: int, exc: Exception | None) -> None:  # noqa: ARG002 - asyncio's signature
        if fd == _OUTPUT:
            self.is_output_closed = True
            self.changed.set()
        elif fd == _ERRORS:
            self.errors_closed.set()
            self.reported.set()

    def process_exited(self) -> None:
        self.ended.set()
        self.changed.set()

    @property
    def is_complete(self) -> bool:
        """Tell whether waiting for more output is pointless: the answer is whole, too large, or cut off."""
        return self.received > LIMIT or self.is_output_closed or self.output.endswith(self.separator)


class RemoteSession:
    """A session that connects on its first query. ``seen_as`` is then the host's address from SSH_CONNECTION."""

    def __init__(self, host: RemoteHost, where: str, environment: Mapping[str, str]) -> None:
        self.host = host
        self.where = where
        self.environment = environment
        self.seen_as: str | None = None
        self._separator = f"END{secrets.token_hex(16)}"
        self._transport: asyncio.SubprocessTransport | None = None
        self._ends = _ProcessOutput(self._separator.encode())
        self._unpacked_bytes = 0

    async def ask(self, data: bytes, deadline: Deadline) -> bytes:
        """Send a round of queries, and return the decompressed answer. The first call connects.

        Raises ``UnreachedError``, also for a timeout.
        """
        try:
            if self._transport is None:
                await self._connect(deadline)
            if WATCH in data:  # this query reports the server processes later, so an earlier report must not count
                self._ends.reported.clear()
            self._send(data)
            packed = await self._read_answer(deadline)
        except TimeoutError:
            error_output = quote_error_output(self.host.program, self._ends.errors.decode("utf-8", "replace"))
            why = f"while reading. Try `{self.host.command} true`, or a longer --timeout{error_output}"
            raise UnreachedError(Missing.of(Reason.TIMED_OUT, self.where, why)) from None
        return self._decompress(packed)

    def renew_limit(self) -> None:
        """Let the host send ``LIMIT`` more bytes, because the last answer is not kept."""
        self._unpacked_bytes = self._ends.received = 0

    async def processes(self, deadline: Deadline) -> bytes | None:
        """Return what the script reports of the host's server processes, while it answers questions or hangs."""
        if self._transport is not None and not self._ends.errors_closed.is_set():
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._ends.reported.wait(), deadline.remaining)
        return self._ends.processes

    async def close(self) -> None:
        """Kill the program with all that it started, and wait until it is gone."""
        transport = self._transport
        if transport is None:
            return
        if not self._ends.ended.is_set():
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(transport.get_pid(), signal.SIGKILL)
            await self._ends.ended.wait()
        transport.close()

    async def reset(self) -> None:
        """Close the session, so that the next query connects again. The report on the processes is kept."""
        await self.close()
        processes = self._ends.processes
        self._transport = None
        self._ends = _ProcessOutput(self._separator.encode())
        self._ends.processes = processes

    async def _connect(self, deadline: Deadline) -> None:
        """Open a shell on the host, start the script there, and check its greeting. Raises ``UnreachedError``."""
        name = self.host.program
        program = shutil.which(name, path=self.environment.get("PATH"))
        if program is None:
            package = "the OpenSSH client" if name == "ssh" else name
            why = f"{name} is not installed. Install {package}, or use --node with a copy of the directory"
            raise UnreachedError(Missing.of(Reason.NO_CONNECTION, self.where, why))
        try:
            await self._start_shell(program, deadline)
        except OSError as error:
            why = f"cannot run {name}: {(error.strerror or 'unknown error').lower()}"
            raise UnreachedError(Missing.of(Reason.NO_CONNECTION, self.where, why)) from None
        self._accept_greeting(await self._read_answer(deadline))

    def _accept_greeting(self, output: bytes) -> None:
        """Check the script's first output, and take the host's own address from it. Raises ``UnreachedError``.

        After its first line, the greeting has the value of SSH_CONNECTION, and then the programs that the host lacks.
        """
        # whatever a shell's start file prints comes before the greeting
        _, _, greeting = output.partition(GREETING + b"\n")
        lines = greeting.decode("utf-8", "replace").split("\n")
        if len(lines) < 3:  # noqa: PLR2004 - as the script prints it
            raise UnreachedError(self._unexpected_response())
        ssh_connection, missing_programs, *_ = lines
        if missing_programs:
            why = f"the doctor needs {harmless_line(missing_programs)} on this host"
            raise UnreachedError(Missing.of(Reason.NO_CONNECTION, self.where, why))
        note_success(self.host)
        match ssh_connection.split(" "):
            case [_client_address, _client_port, server_address, _server_port]:
                self.seen_as = server_address
            case _:
                self.seen_as = None

    async def _start_shell(self, program: str, deadline: Deadline) -> None:
        """Start the program that opens a shell on the host, and send it the script that answers the doctor's queries.

        A container needs no login. For SSH, the shared connection is opened first, and sudo is tried with a password
        that is known already. Raises ``OSError``, or ``UnreachedError`` if the login fails.
        """
        reading_script = script(self._separator).decode()
        host = self.host
        if isinstance(host, ContainerHost):
            arguments = (program, *host.words[1:], "sh", "-c", READ_SCRIPT, "symphony-doctor")
            await self._start(arguments, child_environment(self.environment))
            self._send(script_lines(reading_script))
            return
        if failure := await log_in(host, self.environment, deadline.remaining):
            raise UnreachedError(connection_failure(host, self.where, failure.errors, failure.status))
        # the login and the trial of sudo can each take a connection, so `note_progress` renews the timeout after each
        if deadline.remaining:
            deadline.note_progress()
        if await unlock_sudo((host,), self.environment, deadline.remaining, may_ask=False):
            deadline.note_progress()
        # SSH_CONNECTION is passed as an argument, because sudo would remove the variable
        command = f'{REMOTE_COMMAND} "$SSH_CONNECTION"'
        first_input = remote_input(host, reading_script)
        arguments = ssh_command(host, self.environment, command, connect_seconds=deadline.remaining)
        await self._start(arguments, ssh_environment(host, self.environment))
        self._send(first_input)

    async def _start(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        """Start a program in a new process group, and keep its transport even if cancelled. Raises ``OSError``."""

        def keep_transport(started: tuple[asyncio.SubprocessTransport, object]) -> None:
            self._transport, _ = started

        loop = asyncio.get_running_loop()
        start = loop.subprocess_exec(lambda: self._ends, *command, start_new_session=True, env=environment)
        await complete_start(start, keep_transport)

    def _send(self, data: bytes) -> None:
        pipe = self._transport.get_pipe_transport(0) if self._transport is not None else None
        if isinstance(pipe, asyncio.WriteTransport):
            pipe.write(data)

    async def _read_answer(self, deadline: Deadline) -> bytes:
        """Wait for the separator that ends an answer of the remote script, and return the output before it.

        Any output counts as progress, which can extend the deadline. Raises ``TimeoutError``, or ``UnreachedError``
        if the host sends too much or the connection ends first.
        """
        process = self._ends  # collects the output of the ssh or container process
        async with deadline.enforced():
            while not process.is_complete:  # until the separator, too much output, or the end of the process
                process.changed.clear()
                await process.changed.wait()
                deadline.note_progress()
            if process.received > LIMIT:
                raise UnreachedError(self._too_large())
            if not process.output.endswith(process.separator):
                raise UnreachedError(await self._why_ended(process))
        answer = bytes(process.output[: -len(process.separator)])
        process.output.clear()
        return answer

    async def _why_ended(self, process: _ProcessOutput) -> Missing:
        """Wait briefly for the exit status and the errors of a process whose output has closed, and explain them."""
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(process.ended.wait(), _EXIT_WAIT_SECONDS)
        with contextlib.suppress(TimeoutError):
            # error output may arrive after the exit, and the pipe stays open if another process holds it
            await asyncio.wait_for(process.errors_closed.wait(), _EXIT_WAIT_SECONDS)
        status = self._transport.get_returncode() if self._transport is not None else None
        return connection_failure(self.host, self.where, bytes(process.errors), status)

    def _decompress(self, answer: bytes) -> bytes:
        """Return the data of an answer; its first byte is ``z`` for gzip. Raises ``UnreachedError`` over ``LIMIT``."""
        data = answer[1:]
        if answer[:1] == b"z":
            unpacker = zlib.decompressobj(wbits=zlib.MAX_WBITS | 16)
            try:
                data = unpacker.decompress(data, LIMIT - self._unpacked_bytes + 1)
            except zlib.error:
                raise UnreachedError(self._unexpected_response()) from None
        self._unpacked_bytes += len(data)
        if self._unpacked_bytes > LIMIT:
            raise UnreachedError(self._too_large())
        return data

    def _unexpected_response(self) -> Missing:
        why = f"unexpected response. Try `{self.host.command} true`"
        return Missing.of(Reason.NO_CONNECTION, self.where, why)

    def _too_large(self) -> Missing:
        why = f"the host sent more than {LIMIT:,} bytes. Run the doctor on this host, or use a bundle from it"
        return Missing.of(Reason.NO_CONNECTION, self.where, why)
