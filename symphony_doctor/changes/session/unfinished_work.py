"""The work that a command has begun, in a file beside the journal. The file outlives a command that is killed.

The command holds a lock on its file, which ends with its process. So a reader can distinguish abandoned work from
running work, without writing anything.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import msgspec
from msgspec import Struct

from symphony_doctor.changes.atomic_files import write_all
from symphony_doctor.changes.session.journal import Journal
from symphony_doctor.changes.session.runner.record import RESUMABLE_SECONDS
from symphony_doctor.common.errors import DoctorError
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import EvidenceState, Missing
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import items_of

REMOVE_NODE: Final = "remove-node"

_PATTERN: Final = "unfinished-*.json"
_MAX_BYTES: Final = 4 * 1024 * 1024


class PlannedWork(Struct, frozen=True, kw_only=True):
    """The planned work of ``restart``, ``fix``, ``join`` or ``remove-node``. ``at`` is in Unix seconds."""

    command: str
    identity: str
    """what distinguishes the cluster from others in the same journal"""
    at: float
    job: str = ""
    """equal for the calls of a command that continue each other"""
    arguments: tuple[str, ...] = ()
    """the arguments that continue the work; empty if they may contain a secret"""
    options: tuple[str, ...] | None = None
    """the options with which other commands reach and control the nodes; ``None`` if they may contain a secret"""
    permits: tuple[str, ...] = ()
    """the options that the restarts of a repair need"""
    directory: str = ""
    """the working directory, if an argument is a relative path"""
    servers: Mapping[str, str] = {}
    """the ids of the servers that must be restarted, by node"""
    nodes: tuple[str, ...] = ()
    """the nodes that the command stops or starts"""
    findings: tuple[str, ...] = ()
    """the ids of the findings that it repairs"""
    steps: tuple[str, ...] = ()
    """the ids of its steps in the journal"""

    def is_same_job(self, other: PlannedWork) -> bool:
        """Tell whether one of two calls continues the other."""
        return (self.command, self.identity, self.job) == (other.command, other.identity, other.job)


def identity_of(cluster: Cluster) -> str:
    """Return what distinguishes a cluster from others in the same journal."""
    return system_account(cluster) or cluster.name


def may_concern(work: PlannedWork, cluster: Cluster) -> bool:
    """Tell whether the work may belong to this cluster. If a timeout hides the cluster's identity, any work may."""
    if work.identity == identity_of(cluster):
        return True
    configs = (node.nats_config for node in cluster.nodes)
    has_timed_out = any(isinstance(config, Missing) and config.state is EvidenceState.TIMED_OUT for config in configs)
    return has_timed_out and system_account(cluster) is None


def abandoned_work(directory: Path) -> list[tuple[Path, PlannedWork]]:
    """Return the files of the commands that have ended before their work did, the newest first."""
    work_by_path = dict(_read_unlocked(directory))
    newest_first = sorted(work_by_path, key=lambda path: work_by_path[path].at, reverse=True)
    return [(path, work_by_path[path]) for path in newest_first]


def current_work(cluster: Cluster, journal: Path) -> Iterator[PlannedWork]:
    """Yield the work of interrupted commands that concerns this cluster and has not expired, the newest first."""
    for _, work in abandoned_work(journal):
        if may_concern(work, cluster) and not is_expired(work, cluster.observed_at):
            yield work


def left_down(work: PlannedWork, cluster: Cluster) -> list[str]:
    """Return the nodes that an interrupted command was to stop or start, and that are down.

    Omit a node whose log shows a start since that command: it is down for another reason.
    """
    names = []
    for node in cluster.nodes:
        if node.name not in work.nodes or not node.is_down:
            continue
        start_times = (log.started_at or 0.0 for log in items_of(node.log))
        if all(started_at < work.at for started_at in start_times):
            names.append(node.name)
    return names


def is_expired(work: PlannedWork, now: float) -> bool:
    """Tell whether work is too old to be continued. A removal never is, because its node must not start again."""
    return work.command != REMOVE_NODE and abs(now - work.at) >= RESUMABLE_SECONDS


def _read_unlocked(directory: Path) -> Iterator[tuple[Path, PlannedWork]]:
    """Yield the path and content of each work file that no running command has locked. Skip unreadable files."""
    try:
        paths = list(directory.glob(_PATTERN))
    except OSError:
        return
    for path in paths:
        try:
            handle = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
            with os.fdopen(handle, "rb") as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                work = msgspec.json.decode(file.read(_MAX_BYTES) or b"", type=PlannedWork)
        except (OSError, *NOT_JSON):
            continue
        yield path, work


class WorkFile:
    """The file of one command, as a context. It stays after an interrupt or a crash, and after ``keep``.

    A failure to write it only causes a warning: a full disk must not prevent a repair.
    """

    def __init__(self, journal: Journal, warn: Callable[[str], None]) -> None:
        """Choose a unique file beside the journal for this command's unfinished work. ``write`` creates it."""
        self._journal = journal
        self._warn = warn
        self._path = journal.directory / _PATTERN.replace("*", secrets.token_hex(4))
        self._handle: int | None = None
        """the descriptor that holds the file's lock; ``None`` until the file is written"""
        self._is_kept = False
        """the file must stay even if the command ends normally"""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Release the lock. Remove the file, except after an interrupt, a crash or ``keep``."""
        if self._handle is None:
            return
        # after a DoctorError, the command itself shows how to continue
        has_ended_orderly = error is None or isinstance(error, DoctorError)
        if has_ended_orderly and not self._is_kept:
            with contextlib.suppress(OSError):
                self._path.unlink()
        os.close(self._handle)
        self._handle = None

    def write(self, work: PlannedWork) -> None:
        """Store the planned work in the file, and hold its lock. Call this before the first change.

        If the file cannot be written, only warn: a full disk must not prevent a repair.
        """
        self._journal.prepare()
        try:
            handle = _write_locked(self._path, work)
        except OSError as error:
            reason = error.strerror or "unknown error"
            self._warn(f"cannot write {self._path}: {reason.lower()}")
            return
        if self._handle is not None:
            # it belongs to the earlier version of the file, which was just replaced
            os.close(self._handle)
        self._handle = handle

    def keep(self) -> None:
        """Leave the file for the next diagnosis, because the command ends before its work does."""
        self._is_kept = True

    def take_over(self, remainder: Callable[[PlannedWork], PlannedWork | None]) -> None:
        """Update the files of the work that earlier commands have abandoned, and delete those that have expired.

        ``remainder`` returns the part of such work that is still to be done, or ``None`` to delete its file.
        """
        for path, work in abandoned_work(self._journal.directory):
            remaining_work = None if is_expired(work, time.time()) else remainder(work)
            with contextlib.suppress(OSError):
                if remaining_work is None:
                    path.unlink()
                elif remaining_work != work:
                    handle = _write_locked(path, remaining_work)
                    os.close(handle)  # without its lock, the work still counts as abandoned


def _write_locked(path: Path, work: PlannedWork) -> int:
    """Replace the file at ``path`` atomically with the JSON of ``work``, and return the descriptor that locks it.

    The new file is locked before it gets its name, so no reader takes the work for abandoned.
    """
    temporary = path.with_name(f".{path.name}")
    handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        write_all(handle, msgspec.json.encode(work))
        os.fsync(handle)
        temporary.replace(path)
    except BaseException:
        os.close(handle)
        with contextlib.suppress(OSError):
            temporary.unlink()
        raise
    return handle
