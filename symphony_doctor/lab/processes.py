"""Processes of the lab: started so that they end with us, and killed only if they are still ours."""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from msgspec import Struct

from symphony_doctor.common.polling import poll
from symphony_doctor.sources.child_environment import child_environment

NAMESPACES = Path("/run/netns")
"""Where `ip netns` keeps network namespaces."""

_PR_SET_PDEATHSIG = 1
_CLONE_NEWNET = 0x40000000
_POLL = 0.01
# fields of /proc/PID/stat, counted after the parenthesised name
_STATE_FIELD = 0
_START_FIELD = 19
# Kept so that our own children are reaped, also when another Lab object stops them.
_CHILDREN: dict[int, subprocess.Popen[bytes]] = {}


class LabProcess(Struct, frozen=True):
    """A process, identified by its PID, its start time and its command, because the system reuses a PID."""

    pid: int
    started: int
    command: tuple[str, ...]

    def state(self) -> str | None:
        """Return the kernel's letter for its state (R, S, T ...); ``None`` if it is gone, or another has its PID."""
        child = _CHILDREN.get(self.pid)
        if child is not None and child.poll() is not None:
            del _CHILDREN[self.pid]
        fields = _stat(self.pid)
        if fields is None or int(fields[_START_FIELD]) != self.started or fields[_STATE_FIELD] in "ZX":
            return None
        # the kernel shows no command line in the moment in which a program takes its process over
        return fields[_STATE_FIELD] if _command(self.pid) in {(), self.command} else None

    @property
    def alive(self) -> bool:
        """Whether this very process still exists."""
        return self.state() is not None

    def send(self, number: signal.Signals) -> bool:
        """Send a signal to the process, and return whether it was sent. Another process with the same PID gets none."""
        descriptor = self.handle()
        try:
            # Checked after the descriptor is opened: the descriptor cannot come to mean another process.
            if not self.alive:
                return False
            if descriptor is None:
                os.kill(self.pid, number)
            else:
                signal.pidfd_send_signal(descriptor, number)
        except ProcessLookupError:
            return False
        finally:
            if descriptor is not None:
                os.close(descriptor)
        return True

    def handle(self) -> int | None:
        """Return a pidfd of the process with this PID; ``None`` if it is gone, or if the system has no pidfds.

        Linux has them since 5.3. A Python that was built for older systems, as in the executable file, has none.
        """
        try:
            return os.pidfd_open(self.pid) if hasattr(os, "pidfd_open") else None
        except OSError:
            return None


def start(
    command: Sequence[str],
    *,
    directory: Path,
    output: Path,
    detached: bool,
    namespace: str | None = None,
) -> LabProcess:
    """Start a process in its own session; unless detached it is killed when this thread ends.

    ``namespace`` is a network namespace as `ip netns` names it.
    """
    descriptor = os.open(output, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    try:
        child = subprocess.Popen(
            list(command),
            cwd=directory,
            stdin=subprocess.DEVNULL,
            stdout=descriptor,
            stderr=descriptor,
            env=child_environment(os.environ),
            start_new_session=True,
            preexec_fn=_before_start(namespace, detached=detached),  # noqa: PLW1509 - a few system calls
        )
    finally:
        os.close(descriptor)
    _CHILDREN[child.pid] = child
    return identify(child.pid, command)


def identify(pid: int, command: Sequence[str]) -> LabProcess:
    """Return the process that has this number now."""
    fields = _stat(pid)
    return LabProcess(pid, int(fields[_START_FIELD]) if fields is not None else 0, tuple(command))


async def stop(processes: Sequence[LabProcess], grace: float = 5.0) -> None:
    """Send SIGTERM to all processes at once, and kill those that still run after ``grace`` seconds."""
    for process in processes:
        process.send(signal.SIGTERM)
        # A stopped process would never see the request.
        process.send(signal.SIGCONT)
    # No event tells when a process that is not our child is gone.
    async for _ in poll(grace, _POLL):
        if not any(process.alive for process in processes):
            return
    kill(processes)


def kill(processes: Sequence[LabProcess]) -> None:
    """End processes at once and wait until they are gone."""
    for process in processes:
        process.send(signal.SIGKILL)
    deadline = time.monotonic() + 5
    while any(process.alive for process in processes) and time.monotonic() < deadline:
        time.sleep(_POLL)


def _before_start(namespace: str | None, *, detached: bool) -> Callable[[], None] | None:
    """Return the function that a child runs before its program; ``None`` if it has nothing to do.

    The function enters the network ``namespace``. Unless ``detached``, it makes the kernel kill the child when its
    parent ends.
    """
    if namespace is None and detached:
        return None
    library = ctypes.CDLL(None, use_errno=True)
    parent = os.getpid()

    def prepare() -> None:
        if namespace is not None:
            enter(namespace)
        if not detached:
            library.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
            if os.getppid() != parent:
                os._exit(1)  # the parent has ended before the request took effect

    return prepare


def enter(namespace: str | Path) -> None:
    """Put the calling thread into a network namespace: one of `ip netns`, or a path of /proc."""
    descriptor = os.open(NAMESPACES / namespace, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if ctypes.CDLL(None, use_errno=True).setns(descriptor, _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(namespace))
    finally:
        os.close(descriptor)


def _stat(pid: int) -> list[str] | None:
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return None
    # The name may hold blanks and parentheses: count from the last one.
    return text.rpartition(")")[2].split()


def _command(pid: int) -> tuple[str, ...]:
    try:
        raw = Path(f"/proc/{pid}/cmdline").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return ()
    return tuple(os.fsdecode(part) for part in raw.split(b"\0")[:-1])
