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
from symphony_doctor.sources.remote.container_host import ContainerHost, container_failure, harmless_line, quoted
from symphony_doctor.sources.remote.host import RemoteHost, SshHost
from symphony_doctor.sources.remote.remote_sudo import (
    note_success,
    remote_command,
    remote_input,
    sudo_obstacle,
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
    return Missing.of(reason, where, what + quoted("ssh", text))


def _ssh_failure(text: str, host: SshHost, status: int | None) -> tuple[Reason, str]:
    lower = text.lower()
    command = host.command
    if "identification has changed" in lower or "differs from the key for the ip" in lower:
        name = f"[{host.host}]:{host.port}" if host.port else host.host
        what = "the host key differs from known_hosts. The host was reinstalled, or it is a different machine"
        removal = shell_line("ssh-keygen", "-R", name)
        then = f"Find out which. Only then run `{removal}` and connect once with `{command}`"
        return Reason.NO_CONNECTION, f"{what}. {then}"
    if "host key verification failed" in lower or "host key is known" in lower:
        return Reason.NO_CONNECTION, f"the host key is unknown. Connect once with `{command}` and compare the key"
    if "permission denied (" in lower or "too many authentication failures" in lower:
        then = f"Set up an agent or IdentityFile in ~/.ssh/config, so that `{command} true` works without a prompt"
        return Reason.NO_CONNECTION, f"SSH authentication failed. {then}"
    if "could not resolve hostname" in lower:
        return Reason.NO_CONNECTION, "the host name does not resolve. Correct it, or add it to ~/.ssh/config"
    if "connection refused" in lower:
        return Reason.NO_CONNECTION, "the SSH port refuses connections. Start sshd, or add the port to the URL"
    if re.search("(?:connection|operation).* timed out", lower):
        return Reason.TIMED_OUT, f"while connecting. Try `{command} true`"
    if "sudo:" in lower or "sudoers" in lower or (host.sudo and status in {1, 126, 127}):
        return Reason.NO_CONNECTION, sudo_obstacle(host, lower)
    if status in {126, 127}:
        return Reason.NO_CONNECTION, "the user has no POSIX shell on this host. The doctor needs sh, tar and find"
    ended = "" if status is None else f" (ssh exit status {status})"
    return Reason.NO_CONNECTION, f"the connection was lost{ended}. Try `{command} true`"


LIMIT: Final = 256 * 1024 * 1024
"""Bytes that one host may send in all, packed or unpacked."""

_MAX_STDERR_BYTES: Final = 64 * 1024
_LAST_WORDS: Final = 1.0
"""Seconds to wait for the exit of ssh and for its error output, after its standard output has closed."""

_OUTPUT = 1
_ERRORS = 2


class Answering(Protocol):
    """The interface of a session that answers rounds of queries. Tests substitute a fake."""

    @property
    def seen_as(self) -> str | None:
        """Return the host's own address, once it is known."""

    async def ask(self, data: bytes, deadline: Deadline) -> bytes:
        """Send a round and return its answer, unpacked. Raises ``UnreachedError``."""

    async def close(self) -> None:
        """Close the session, and leave no process behind."""


class _Ends(asyncio.SubprocessProtocol):
    """A collector of the process's output. It signals new output, the process report and the exit."""

    def __init__(self, mark: bytes) -> None:
        self.mark = mark
        self.output = bytearray()
        self.errors = bytearray()
        self.received = 0
        self.changed = asyncio.Event()
        self.ended = asyncio.Event()
        self.said_all = asyncio.Event()
        self.at_end = False
        self.processes: bytes | None = None
        self.reported = asyncio.Event()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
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
        """Extract the process report, which stands between two marks, from the error output."""
        before, begin, rest = self.errors.partition(self.mark)
        report, end, after = rest.partition(self.mark)
        if begin and end:
            self.processes = bytes(report)
            self.errors[:] = before + after
            self.reported.set()

    def pipe_connection_lost(self, fd: int, exc: Exception | None) -> None:  # noqa: ARG002 - asyncio's signature
        if fd == _OUTPUT:
            self.at_end = True
            self.changed.set()
        elif fd == _ERRORS:
            self.said_all.set()
            self.reported.set()

    def process_exited(self) -> None:
        self.ended.set()
        self.changed.set()

    @property
    def is_complete(self) -> bool:
        return self.received > LIMIT or self.at_end or self.output.endswith(self.mark)


class RemoteSession:
    """A session that connects on its first query. ``seen_as`` is then the host's address from SSH_CONNECTION."""

    def __init__(self, host: RemoteHost, where: str, environment: Mapping[str, str]) -> None:
        self.host = host
        self.where = where
        self.environment = environment
        self.seen_as: str | None = None
        self._mark = f"END{secrets.token_hex(16)}"
        self._transport: asyncio.SubprocessTransport | None = None
        self._ends = _Ends(self._mark.encode())
        self._spent = 0

    async def ask(self, data: bytes, deadline: Deadline) -> bytes:
        """Send a round of questions and return the answer, unpacked. Raises ``UnreachedError``."""
        try:
            if self._transport is None:
                await self._connect(deadline)
            if WATCH in data:
                self._ends.reported.clear()
            self._send(data)
            packed = await self._answer(deadline)
        except TimeoutError:
            said = quoted(self.host.program, self._ends.errors.decode("utf-8", "replace"))
            why = f"while reading. Try `{self.host.command} true`, or a longer --timeout{said}"
            raise UnreachedError(Missing.of(Reason.TIMED_OUT, self.where, why)) from None
        return self._unpacked(packed)

    def renew_limit(self) -> None:
        """Let the host send ``LIMIT`` more bytes, because the last answer is not kept."""
        self._spent = self._ends.received = 0

    async def processes(self, deadline: Deadline) -> bytes | None:
        """Return what the script reports of the host's server processes, while it answers questions or hangs."""
        if self._transport is not None and not self._ends.said_all.is_set():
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
        self._ends = _Ends(self._mark.encode())
        self._ends.processes = processes

    async def _connect(self, deadline: Deadline) -> None:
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
        greeting = await self._answer(deadline)
        # whatever a shell's start file prints comes before it
        lines = greeting.partition(GREETING + b"\n")[2].decode("utf-8", "replace").split("\n")
        if len(lines) < 3:  # noqa: PLR2004 - as the script prints it
            raise UnreachedError(self._unclear())
        if lines[1]:
            why = f"the doctor needs {harmless_line(lines[1])} on this host"
            raise UnreachedError(Missing.of(Reason.NO_CONNECTION, self.where, why))
        note_success(self.host)
        connection = lines[0].split(" ")
        self.seen_as = connection[2] if len(connection) == 4 else None  # noqa: PLR2004 - client, port, server, port

    async def _start_shell(self, program: str, deadline: Deadline) -> None:
        """Start the program that opens a shell on the host, and send it the script. Raises ``OSError``."""
        reading_script = script(self._mark).decode()
        host = self.host
        if isinstance(host, ContainerHost):
            words = (program, *host.words[1:], "sh", "-c", READ_SCRIPT, "symphony-doctor")
            await self._start(words, child_environment(self.environment))
            self._send(script_lines(reading_script))
            return
        if failure := await log_in(host, self.environment, deadline.remaining):
            raise UnreachedError(connection_failure(host, self.where, failure.errors, failure.status))
        # each of these steps can be a login of its own
        if deadline.remaining:
            deadline.note_progress()
        if await unlock_sudo((host,), self.environment, deadline.remaining, may_ask=False):
            deadline.note_progress()
        # sudo would remove the variable
        command = f'{remote_command(host)} "$SSH_CONNECTION"'
        first_input = remote_input(host, reading_script)
        words = ssh_command(host, self.environment, command, connect_seconds=deadline.remaining)
        await self._start(words, ssh_environment(host, self.environment))
        self._send(first_input)

    async def _start(self, words: Sequence[str], environment: Mapping[str, str]) -> None:
        """Start the program in a new process group. Raises ``OSError``."""

        def keep(started: tuple[asyncio.SubprocessTransport, object]) -> None:
            self._transport = started[0]

        await complete_start(
            asyncio.get_running_loop().subprocess_exec(
                lambda: self._ends,
                *words,
                start_new_session=True,
                env=environment,
            ),
            keep,
        )

    def _send(self, data: bytes) -> None:
        pipe = self._transport.get_pipe_transport(0) if self._transport is not None else None
        if isinstance(pipe, asyncio.WriteTransport):
            pipe.write(data)

    async def _answer(self, deadline: Deadline) -> bytes:
        """Return the output up to the next mark. Raises ``TimeoutError`` or ``UnreachedError``."""
        ends = self._ends
        async with deadline.enforced():
            while not ends.is_complete:
                ends.changed.clear()
                await ends.changed.wait()
                deadline.note_progress()
            if ends.received > LIMIT:
                raise UnreachedError(self._too_large())
            if not ends.output.endswith(ends.mark):
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(ends.ended.wait(), _LAST_WORDS)
                with contextlib.suppress(TimeoutError):
                    # error output may arrive after the exit, and the pipe stays open if another process holds it
                    await asyncio.wait_for(ends.said_all.wait(), _LAST_WORDS)
                status = self._transport.get_returncode() if self._transport is not None else None
                raise UnreachedError(connection_failure(self.host, self.where, bytes(ends.errors), status))
        answer = bytes(ends.output[: -len(ends.mark)])
        ends.output.clear()
        return answer

    def _unpacked(self, answer: bytes) -> bytes:
        data = answer[1:]
        if answer[:1] == b"z":
            unpacker = zlib.decompressobj(wbits=zlib.MAX_WBITS | 16)
            try:
                data = unpacker.decompress(data, LIMIT - self._spent + 1)
            except zlib.error:
                raise UnreachedError(self._unclear()) from None
        self._spent += len(data)
        if self._spent > LIMIT:
            raise UnreachedError(self._too_large())
        return data

    def _unclear(self) -> Missing:
        why = f"unexpected response. Try `{self.host.command} true`"
        return Missing.of(Reason.NO_CONNECTION, self.where, why)

    def _too_large(self) -> Missing:
        why = f"the host sent more than {LIMIT:,} bytes. Run the doctor on this host, or use a bundle from it"
        return Missing.of(Reason.NO_CONNECTION, self.where, why)
