"""Runs scripts on a node and reads its files: on this machine, behind SSH or in a container.

The scripts that change something are in the other modules of this package.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import io
import os
import re
import shlex
import tarfile
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.command import paste_lines
from symphony_doctor.model.kubernetes import DATA_VOLUMES, Pod
from symphony_doctor.remedies import scripts
from symphony_doctor.remedies.containers import (
    fails_to_start,
    remove_files_pod,
    restart_pod,
    run_files_pod,
    start_pod,
    stop_container,
)
from symphony_doctor.sources.child_start import child_process
from symphony_doctor.sources.discovery.docker import DockerVolumes, docker_of
from symphony_doctor.sources.files.service_user import ROOT
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import ContainerHost, harmless_line
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.remote.remote_sudo import REMOTE_COMMAND, describe_sudo_failure, remote_input, unlock_sudo
from symphony_doctor.sources.remote.ssh_client import log_in, ssh_command, ssh_environment
from symphony_doctor.sources.sudo_password import requires_password

_ABSENT_STATUS: Final = 44
_DEFAULT_SECONDS: Final = 60.0
_ARCHIVE_SECONDS: Final = 600.0
CONTROL_SECONDS: Final = 300.0
COPY_SECONDS: Final = 24 * 3600.0
_IN_DIRECTORY: Final = 'cd -- "$1" && shift && exec "$@"'
"""Runs a program in a directory."""

_READS_AS_SERVICE: Final = "$SERVICE_GROUPS"
"""A part of each script that includes library_rights.sh."""

_SEPARATOR: Final = "symphony-doctor-output"
"""The line that precedes the output of a script behind SSH. Earlier output comes from files such as .bashrc."""

_SEPARATOR_LINE: Final = f"\n{_SEPARATOR}\n".encode()
_PRINT_SEPARATOR: Final = f"echo; echo {_SEPARATOR}; {{ echo; echo {_SEPARATOR}; }} >&2; "
_SKIP_TO_SEPARATOR: Final = f'l=; until [ "$l" = {_SEPARATOR} ]; do IFS= read -r l || exit; done; '

_SERVICE_MANAGERS: Final = frozenset({"systemctl", "docker"})
"""Programs that restart a service with one command, which completes even if the doctor exits."""

_MAINTAIN_SECONDS: Final = 3600.0

_SSH_FAILURE: Final = 255
"""The exit status of ssh for a lost connection. The script on the host does not end with it."""

_MARKED: Final = 'shift; "$@"; exit'
"""Runs a program, and meanwhile keeps its first argument in the list of processes."""

_ENDING_SECONDS: Final = 10.0

_unended: set[tuple[str, str]] = set()
"""The host and the directory of each node on which a script has lost its connection, and may still run."""

_NO_VOLUMES: Final = DockerVolumes()


class NodeFailed(NotDoneError):  # noqa: N818 - named by what it is
    """A command on a node failed; the message names the node and what the command printed.

    ``status`` is the exit status of its script; ``None`` if that has not ended.
    """

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status


class NodeShell(Struct, frozen=True):
    """A shell on the host of a node.

    ``service`` is the command that starts and stops the node, with the placeholders ``{action}``, ``{node}`` and
    ``{directory}``.
    """

    name: str
    place: NodeDirectory
    environment: Mapping[str, str]
    service: str
    volumes: DockerVolumes = _NO_VOLUMES
    """set for a Docker container"""
    pod: Pod | None = None
    """set for a node in Kubernetes"""

    @property
    def directory(self) -> str:
        """Return the node's directory on its host."""
        if self.place.host is None:
            return str(Path.cwd() / self.place.directory)
        return str(self.place.directory)

    @property
    def working_directory(self) -> str:
        """Return the directory for programs and the lock file, which is normally the node's directory.

        If a pod has that outside its data volumes, as in a read-only ConfigMap, return the first data volume.
        """
        if self.pod is None:
            return self.directory
        data_volumes = [mount for mount in self.pod.mounts if mount.kind in DATA_VOLUMES]
        if not data_volumes or self.pod.mount(self.directory) in data_volumes:
            return self.directory
        return data_volumes[0].path

    @property
    def host(self) -> str:
        """Return the node's host, as a key for grouping nodes; empty for this machine."""
        return "" if self.place.host is None else self.place.host.destination

    def path(self, relative: str) -> str:
        """Resolve a path relative to the node's directory."""
        return os.path.normpath(os.path.join(self.directory, relative))  # noqa: PTH118 - of another host

    def data_path(self, relative: str) -> str:
        """Resolve a path from nats.config, which is relative to the server's working directory."""
        container = self.place.container
        if container is not None and self.place.host is None:
            # the doctor is outside the server's container, so translate the path to the mounted directory on this host
            inside = PurePosixPath(container.working_directory.rstrip("/"), relative)
            outside = container.outside(str(inside), self.place.directory)
            if isinstance(outside, Path):
                return str(Path.cwd() / outside)
        return self.path(os.path.join(self.place.working_directory or "", relative))  # noqa: PTH118 - of another host

    @property
    def service_program(self) -> str:
        """Return the program that controls the node's service, such as ``systemctl``."""
        return self.service.removeprefix("sudo ").split()[0]

    def service_command(self, action: str) -> str:
        """Return the command line that starts or stops the node."""
        return self.filled(self.service.replace("{action}", action))

    def filled(self, command: str) -> str:
        """Return a command line with ``{node}`` and ``{directory}`` replaced by their quoted values."""
        values = {"{node}": self.name, "{directory}": self.directory}
        # in one pass: a name can contain a placeholder
        return re.sub(r"\{node\}|\{directory\}", lambda match: shlex.quote(values[match[0]]), command)

    @property
    def control_host(self) -> str:
        """Return the host on which the node's service is controlled; empty for this machine."""
        return self.manager.host

    @property
    def _is_behind_ssh(self) -> bool:
        return isinstance(self.place.host, SshHost)

    @property
    def is_in_container(self) -> bool:
        """Tell whether scripts run in the node's container, or in one with its volumes."""
        return isinstance(self.place.host, ContainerHost)

    @property
    def works_while_stopped(self) -> bool:
        """Tell whether files can be changed while the node is stopped."""
        if self.pod is not None:
            # a helper pod must mount the volumes
            return bool(self.pod.files_manifest)
        if not self.is_in_container:
            return True
        # another container can reach only the files in volumes
        directory = PurePosixPath(self.directory)
        return any(directory.is_relative_to(mount) for mount in self.volumes.mounts)

    def control_commands(self, action: str) -> tuple[str, ...]:
        """Return the commands that start, stop or restart the node."""
        if self.service_program == "kubectl":
            return self._pod_commands(action)
        if action == "restart" and self.service_program not in _SERVICE_MANAGERS:
            # a custom service command may support only stop and start
            return (self.service_command("stop"), self.service_command("start"))
        return (self.service_command(action),)

    def _pod_commands(self, action: str) -> tuple[str, ...]:
        """Return the commands that start, restart or stop the node's pod; none if the pod is unknown.

        A stop also starts a helper pod (the files pod), which keeps the node's volumes accessible.
        """
        pod = self.pod
        if pod is None:
            return ()
        if action == "start":
            return paste_lines(start_pod(pod), in_order=True)
        if action != "stop":
            return paste_lines(restart_pod(pod), in_order=True)
        # start the helper pod first: if Kubernetes refuses it, the node keeps running
        steps = paste_lines((remove_files_pod(pod), *run_files_pod(pod), *stop_container(pod)), in_order=True)
        remove_helper_pod, *_ = steps
        all_steps = " && ".join(steps)
        # if a step fails, remove the helper pod and still exit with an error
        return (f"{all_steps} || {{ {remove_helper_pod}; false; }}",)

    @contextlib.asynccontextmanager
    async def mounted(self) -> AsyncIterator[None]:
        """If the pod fails to start, mount its volumes in a helper pod during the block. Raises ``NodeFailed``."""
        pod = self.pod
        if pod is None or not fails_to_start(pod):
            yield
            return
        remove_helper_pod, *start_helper_pod = paste_lines((remove_files_pod(pod), *run_files_pod(pod)), in_order=True)
        try:
            await self.manager.run(
                " && ".join((remove_helper_pod, *start_helper_pod)), what="mount its volumes", seconds=CONTROL_SECONDS
            )
            yield
        finally:
            await self.manager.run(remove_helper_pod, what=f"delete pod {pod.files_name}")

    @property
    def manager(self) -> NodeShell:
        """Return the shell that starts and stops the node: for a container, that of this machine."""
        if not self.is_in_container:
            return self
        local_place = replace(self.place, host=None)
        return replace(self, place=local_place)

    async def maintain(self, command: str) -> None:
        """Run an operator's command where the service is controlled. Raises ``NodeFailed`` with its last lines."""
        # the script locks this directory, so that the command never runs twice at once; for a container it runs on this
        # machine, where the node's directory does not exist
        lock_directory = "." if self.is_in_container else self.directory
        status, output, errors = await self.manager._run_unchecked(  # noqa: SLF001 - of the same class
            scripts.script("maintain"),
            self.filled(command),
            lock_directory,
            self.manager._mark,  # noqa: SLF001
            seconds=_MAINTAIN_SECONDS,
        )
        if status == _SSH_FAILURE and self._is_behind_ssh:
            await self._require_no_lost_script()
            raise self.failure("the connection was lost. The command no longer runs, and its result is unknown", errors)
        if status:
            lines = (output + errors).decode("utf-8", "replace").splitlines()
            details = "".join(f"\n  {harmless_line(line)}" for line in lines)
            raise NodeFailed(printable(f"{self.name}: the command failed with status {status}{details}"))

    async def read(self, path: str, *, as_service: bool = True) -> bytes | None:
        """Return the content of a file; ``None`` if it does not exist.

        Without ``as_service``, root uses its own rights. The content must then be neither copied nor shown.
        """
        script = scripts.script("read_file") if as_service else f'[ -e "$1" ] || exit {_ABSENT_STATUS}; cat -- "$1"'
        status, output, errors = await self._run_unchecked(script, path)
        if status == _ABSENT_STATUS:
            return None
        if status:
            raise self.failure(f"cannot read {path}", errors)
        return output

    async def read_tree(self, directory: str, pattern: str = "*", *, as_service: bool = True) -> dict[str, bytes]:
        """Return the files below a directory whose names match a pattern, by their relative paths."""
        find = ("sh", "-c", 'find . -name lost+found -prune -o -name "$0" -type f -exec tar -cf - {} +', pattern)
        script = scripts.script("as_service") if as_service else _IN_DIRECTORY
        arguments = (directory, *find)
        with contextlib.suppress(NodeFailed):
            # try twice, because tar fails if a running server writes a file at that moment
            return await self.read_archives(script, *arguments, what=f"read {directory}")
        return await self.read_archives(script, *arguments, what=f"read {directory}")

    async def read_archives(self, script: str, *arguments: str, what: str) -> dict[str, bytes]:
        """Run a script that prints any number of tar archives, and return the content of their files by path.

        Raises ``NodeFailed``. ``what`` completes its message "cannot ...".
        """
        packed = await self.run(script, *arguments, what=what, seconds=_ARCHIVE_SECONDS)
        contents: dict[str, bytes] = {}
        if not packed:
            return contents
        try:
            # ``ignore_zeros`` reads on after the end of one archive
            with tarfile.open(fileobj=io.BytesIO(packed), mode="r:", ignore_zeros=True) as archive:
                for member in archive:
                    file = archive.extractfile(member)
                    if file is not None:
                        contents[member.name.removeprefix("./")] = file.read()
        except tarfile.TarError:
            raise self.failure(f"cannot {what}: the output of tar is incomplete") from None
        return contents

    async def names(self, path: str) -> tuple[str, ...]:
        """Return the names in a directory; empty if it does not exist."""
        output = await self.run('[ -d "$1" ] || exit 0; ls -A -- "$1"', path, what=f"list {path}")
        return tuple(output.decode("utf-8", "surrogateescape").splitlines())

    async def exists(self, path: str) -> bool:
        """Tell whether there is anything at a path."""
        return bool(await self.run('[ ! -e "$1" ] || echo yes', path, what=f"check {path}"))

    async def execute(self, arguments: Sequence[str]) -> None:
        """Run a program in the node's working directory."""
        await self.run(
            _IN_DIRECTORY, self.working_directory, *arguments, what=f"run {arguments[0]}", seconds=COPY_SECONDS
        )

    async def send(
        self, arguments: Sequence[str], other: NodeShell, reading: Sequence[str], seconds: float = COPY_SECONDS
    ) -> None:
        """Run ``arguments`` on this node, and pipe the output to the command ``reading`` on the node ``other``.

        Raises ``NodeFailed`` if either command fails, or after ``seconds``.
        """
        await self._require_no_lost_script()
        await other._require_no_lost_script()
        sender_environment = await self._log_in()
        receiver_environment = await other._log_in()
        # each command comes with the bytes that it must read first: behind SSH, its script
        sender_command, sender_input = self.command(*self._marked(_IN_DIRECTORY, (self.working_directory, *arguments)))
        # behind SSH, the sender's login can print text before the data; the receiver skips it up to the separator line
        receiver_script = _SKIP_TO_SEPARATOR + _IN_DIRECTORY if self._is_behind_ssh else _IN_DIRECTORY
        receiver_command, receiver_input = other.command(
            *other._marked(receiver_script, (other.working_directory, *reading))
        )
        try:
            async with contextlib.AsyncExitStack() as stack, asyncio.timeout(seconds):
                reader, writer = os.pipe()
                # the children get their copies of the pipe; an open end here would keep the other child waiting
                with os.fdopen(writer, "wb", buffering=0) as write_end:
                    with os.fdopen(reader, "rb"):
                        receiving = child_process(
                            receiver_command, receiver_environment, stdin=reader, stdout=DEVNULL, stderr=PIPE
                        )
                        receiver = await stack.enter_async_context(receiving)
                    # The receiver's input precedes the data. Write it in a thread, because it may exceed the pipe's
                    # buffer. If the receiver has ended, its error output tells why.
                    with contextlib.suppress(BrokenPipeError):
                        await asyncio.to_thread(write_end.write, receiver_input)
                    sending = child_process(sender_command, sender_environment, stdin=PIPE, stdout=writer, stderr=PIPE)
                    sender = await stack.enter_async_context(sending)
                (_, sender_errors), (_, receiver_errors) = await asyncio.gather(
                    sender.communicate(sender_input), receiver.communicate()
                )
        except TimeoutError:
            self._note_lost_script()
            other._note_lost_script()
            raise self.failure(f"the copy to {other.name} did not end within {seconds:g} s") from None
        for shell, process in ((self, sender), (other, receiver)):
            if process.returncode == _SSH_FAILURE:
                shell._note_lost_script()  # noqa: SLF001 - of the same class
        if sender.returncode or receiver.returncode:
            errors = _after_separator(sender_errors) + _after_separator(receiver_errors)
            raise self.failure(f"cannot copy to {other.name}", errors)

    async def run(
        self, script: str, *arguments: str, what: str, data: bytes = b"", seconds: float = _DEFAULT_SECONDS
    ) -> bytes:
        """Run a shell script on the node's host with ``data`` as its input, and return its output.

        Raises ``NodeFailed`` after ``seconds``, or if the script fails. ``what`` completes the message "cannot ...".
        """
        status, output, errors = await self._run_unchecked(script, *arguments, data=data, seconds=seconds)
        if status:
            raise self.failure(f"cannot {what}", errors or output, status)
        return output

    async def _run_unchecked(
        self, script: str, *arguments: str, data: bytes = b"", seconds: float = _DEFAULT_SECONDS
    ) -> tuple[int, bytes, bytes]:
        """Run a shell script with ``data`` as its input, and return its exit status, output and error output.

        Behind SSH, anything that the login has printed is removed from both outputs. Raises ``NodeFailed`` after
        ``seconds``, or if the login succeeds without running the script.

        If the connection is lost, wait for the script's end. Until that is confirmed, no other script runs on the node.
        """
        await self._require_no_lost_script()
        marked_script, marked_arguments = self._marked(script, arguments)
        try:
            status, output, errors = await self._communicate(marked_script, marked_arguments, data, seconds)
        except TimeoutError:
            self._note_lost_script()
            raise self.failure(f"no result within {seconds:g} s") from None
        if status == _SSH_FAILURE and self._is_behind_ssh:
            self._note_lost_script()
            if _SEPARATOR_LINE in output:
                await self.await_scripts(seconds)
        return self._without_login_output(status, output, errors)

    async def _communicate(
        self, script: str, arguments: Sequence[str], data: bytes, seconds: float
    ) -> tuple[int, bytes, bytes]:
        async with self.started(script, *arguments, errors=PIPE) as process, asyncio.timeout(seconds):
            output, errors = await process.communicate(data)
        return process.returncode or 0, output, errors

    @property
    def _mark(self) -> str:
        """Return the word by which the list of processes shows a script of any doctor for this node."""
        return f"symphony-doctor-script-{hashlib.sha256(os.fsencode(self.directory)).hexdigest()[:16]}"

    def _marked(self, script: str, arguments: tuple[str, ...]) -> tuple[str, tuple[str, ...]]:
        """Return a script and its arguments that run the given ones under the node's ``_mark``."""
        if self.is_in_container:
            return script, arguments
        return _MARKED, (self._mark, *_sh_command(script, *arguments))

    def _note_lost_script(self) -> None:
        # on this machine, a script is killed with its process group
        if self._is_behind_ssh:
            _unended.add((self.host, self.directory))

    async def _require_no_lost_script(self) -> None:
        if (self.host, self.directory) in _unended:
            await self.await_scripts(_ENDING_SECONDS)

    async def await_scripts(self, seconds: float) -> None:
        """Wait until no script of any doctor runs for this node. Raises ``NodeFailed``, also if that is unknown."""
        # the search must not find itself, so it gets the mark in two parts
        mark_parts = (self._mark[:1], self._mark[1:])
        async for _ in poll(seconds, every=1):
            try:
                result = await self._communicate(scripts.script("find_script"), mark_parts, b"", _DEFAULT_SECONDS)
            except TimeoutError:
                raise self.failure("a script of the doctor may still run, and the host does not respond") from None
            status, output, errors = self._without_login_output(*result)
            if status:
                raise self.failure("cannot check whether a script of the doctor still runs", errors, status)
            if output.strip() == b"ended":
                _unended.discard((self.host, self.directory))
                return
        raise self.failure(f"a script of the doctor still runs. Wait until `pgrep -f {self._mark}` finds nothing there")

    def _without_login_output(self, status: int, output: bytes, errors: bytes) -> tuple[int, bytes, bytes]:
        if not self._is_behind_ssh:
            return status, output, errors
        # behind SSH, a separator line is printed right before the script begins
        if status == 0 and _SEPARATOR_LINE not in output:
            raise self.failure("the login shell did not run the command", errors)
        return status, _after_separator(output), _after_separator(errors)

    async def skip_login_output(self, output: asyncio.StreamReader) -> None:
        """Read the output of a ``started`` process up to the start of its script, or to the end if that never runs."""
        if not self._is_behind_ssh:
            return
        last_bytes = b""
        while last_bytes != _SEPARATOR_LINE and (byte := await output.read(1)):
            last_bytes = (last_bytes + byte)[-len(_SEPARATOR_LINE) :]

    @contextlib.asynccontextmanager
    async def started(self, script: str, *arguments: str, errors: int = DEVNULL) -> AsyncIterator[Process]:
        """Run a shell script on the node's host until the block ends. Raises ``NodeFailed``.

        Yield its process, whose further input goes to the script. ``errors`` is the target of its standard error.
        """
        environment = await self._log_in()
        command, first_input = self.command(script, arguments)
        child = child_process(command, environment, stdin=PIPE, stderr=errors)
        async with contextlib.AsyncExitStack() as stack:
            try:
                process = await stack.enter_async_context(child)
            except OSError as error:
                raise self.failure(f"cannot run a shell: {error.strerror}") from None
            # behind SSH, the script itself is sent as the first input
            if first_input and process.stdin is not None:
                process.stdin.write(first_input)
            yield process

    async def _log_in(self) -> Mapping[str, str]:
        """Prepare SSH and sudo, and return the environment for ``command``. Raises ``NodeFailed``."""
        host = self.place.host
        if not isinstance(host, SshHost):
            return self.environment
        if failure := await log_in(host, self.environment):
            raise self.failure("cannot connect", failure.errors, failure.status)
        await unlock_sudo((host,), self.environment)
        return ssh_environment(host, self.environment)

    def command(self, script: str, arguments: tuple[str, ...]) -> tuple[tuple[str, ...], bytes]:
        """Return the command that runs a shell script on the node's host, and what its input must begin with."""
        host = self.place.host
        if any(_READS_AS_SERVICE in word for word in (script, *arguments)):
            script = f"export {shlex.join(self._service_variables)}; {script}"
        if isinstance(host, ContainerHost):
            return self._container_command(host, script, arguments), b""
        command = _sh_command(script, *arguments)
        if host is None:
            return command, b""
        first_input = remote_input(host, f"{_PRINT_SEPARATOR}exec {shlex.join(command)}")
        return ssh_command(host, self.environment, REMOTE_COMMAND), first_input

    @property
    def _service_variables(self) -> tuple[str, ...]:
        """Return the variables that tell library_rights.sh whose rights apply."""
        user = self.place.service_user
        container = self.place.container
        is_root_container = container is not None and not container.is_unprivileged
        # the shell in a container has the rights that the container gives its service
        if user is None and (self.is_in_container or is_root_container):
            user = ROOT
        return (
            f"NODE_DIRECTORY={self.directory}",
            f"SERVICE_USER={user.number if user else ''}",
            f"SERVICE_GROUPS={','.join(map(str, user.groups)) if user else ''}",
        )

    def _container_command(self, host: ContainerHost, script: str, arguments: tuple[str, ...]) -> tuple[str, ...]:
        """Return the program and its arguments that run a shell script on the files of a container or a pod.

        The first case that applies decides: this machine for a path that the container cannot replace; a known pod or
        its helper pod; a plain exec; or Docker, with a temporary container if the node's is stopped.
        """
        outside_arguments = tuple(self._path_outside_container(argument) for argument in arguments)
        if outside_arguments != arguments:
            # at least one argument was mapped to its path on this machine
            return _sh_command(script, *outside_arguments)

        command = _sh_command(script, *arguments)
        pod = self.pod
        if pod is not None:
            return _sh_command(
                scripts.script("in_pod"), pod.namespace, pod.name, pod.container, pod.files_name, *command
            )
        if host.is_pod or not self.works_while_stopped:
            # a plain `kubectl exec` or `docker exec`, which needs a running container
            return (*host.words, *command)
        return _sh_command(scripts.script("in_docker"), host.host, self.volumes.image, self.volumes.user, *command)

    def _path_outside_container(self, path: str) -> str:
        """Map a path that the container cannot replace to its path on this machine. Other paths stay the same."""
        for inside, outside in self.volumes.outside.items():
            # backups are next to the file and add a suffix to its name, so match them too
            if path == inside or path.startswith((f"{inside}/", f"{inside}.")):
                return outside + path.removeprefix(inside)
        return path

    def failure(self, summary: str, output: bytes = b"", status: int | None = None) -> NodeFailed:
        """Return the error for a failed command, with one line from its output, or with advice on sudo's password."""
        # the scripts reach directories through descriptors, which mean nothing to a reader
        detail = harmless_line(re.sub(r"/proc/self/fd/\d/", "", output.decode("utf-8", "replace")))
        host = self.place.host
        if isinstance(host, SshHost) and host.sudo and requires_password(detail):
            detail = describe_sudo_failure(host, detail)
        message = f"{self.name}: {summary}"
        if detail:
            message += f": {detail}"
        return NodeFailed(printable(message), status)


def _after_separator(output: bytes) -> bytes:
    """Return the output of a script without that of the login; all output if the script has not started."""
    return output.split(_SEPARATOR_LINE, 1)[-1]


def _sh_command(script: str, *arguments: str) -> tuple[str, ...]:
    """Return the command that runs a script with the arguments as $1, $2 and so on."""
    return ("sh", "-c", script, "sh", *arguments)


def local_shell(name: str, directory: Path, environment: Mapping[str, str]) -> NodeShell:
    """Return a shell that changes files on this machine, and controls no service."""
    return NodeShell(name, NodeDirectory(directory), environment, service="")


def shell_of(
    name: str, place: NodeDirectory, environment: Mapping[str, str], service: str, pod: Pod | None = None
) -> NodeShell:
    """Return the shell of a node. For a container, ask Docker how its files can be changed.

    ``service`` is the command that starts and stops the node, with the placeholder ``{action}``.
    """
    host = place.host
    if isinstance(host, ContainerHost) and not host.is_pod:
        volumes = docker_of(environment).volumes(host.host)
        return NodeShell(name, place, environment, service, volumes=volumes)
    return NodeShell(name, place, environment, service, pod=pod)
