"""Finds the failures in a log whose cause has been corrected since: an owner, a file, a setting or a port.

A server does not log that a cause is gone. So the files that a line is about are compared with the time of the line.
If the correction is not enough, the next start writes a newer line, which counts again.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property, partial
from itertools import islice
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.log import FatalLine, FatalReason, Log, LogEvent, LogKind, failed_path
from symphony_doctor.model.lookup import items_of
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.entries import PathEntry
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, FileSystem, UnreachedError
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.remote.container_host import ContainerHost

_MAX_DIRECTORIES: Final = 100
"""Directories of each level of a store whose owners are compared."""

_LEVELS: Final = 3
"""Levels below ``jetstream``: accounts; their ``streams`` and ``_js_``; streams and Raft groups."""

_ZONE_STEP: Final = 900.0
_READ: Final = stat.S_IROTH
_SEARCH: Final = stat.S_IXOTH
_READ_WRITE: Final = stat.S_IROTH | stat.S_IWOTH

_SET_IN_CONFIGURATION: Final = frozenset(
    {
        FatalReason.CONFIGURATION,
        FatalReason.ADDRESS_IN_USE,
        FatalReason.FOREIGN_ADDRESS,
        FatalReason.ENCRYPTION,
        FatalReason.MEMORY,
        FatalReason.OTHER,
    }
)
"""Reasons that an edit of nats.config can remove."""


async def with_corrections(
    logs: Evidence[tuple[Log, ...]], node: NodeDirectory, read: NodeFiles, hosts: NodeHosts, deadline: Deadline
) -> Evidence[tuple[Log, ...]]:
    """Return the logs of a node, with ``is_corrected`` set in each failure whose cause has been removed since.

    The evidence for that is the change times of the node's files, and the ports that are in use. The logs of a
    container are returned unchanged, because the times of its files are unknown. So are those of an unreachable
    host.
    """
    if isinstance(logs, Missing) or isinstance(node.host, ContainerHost) or not any(map(_has_failure, logs.value)):
        return logs
    files = hosts.files(node)
    node_logs = logs.value

    def mark_logs(ports: frozenset[int] | None) -> tuple[Log, ...]:
        corrections = Corrections(node, read, files, ports)
        return tuple(corrections.mark(log) if _has_failure(log) else log for log in node_logs)

    has_port_clash = any(map(_has_failed_on_used_port, node_logs))
    try:
        ports_in_use = await _listening_ports(node, hosts, deadline) if has_port_clash else None
        return replace(logs, value=await files.settle(partial(mark_logs, ports_in_use), deadline))
    except (UnreachedError, TimeoutError):
        return logs


def _has_failed_on_used_port(log: Log) -> bool:
    """Tell whether a server has exited because another process used one of its ports."""
    return log.fatal is not None and log.fatal.reason is FatalReason.ADDRESS_IN_USE


def _has_failure(log: Log) -> bool:
    return log.is_original and (log.fatal is not None or any(map(_is_denial, log.events)))


def _is_denial(event: LogEvent) -> bool:
    return event.kind is LogKind.STORE and event.about == FatalReason.PERMISSION


async def _listening_ports(node: NodeDirectory, hosts: NodeHosts, deadline: Deadline) -> frozenset[int]:
    """Return the TCP ports on which something listens on the host of a node."""
    if node.host is None:
        return _local_ports()
    return await hosts.remote(node, node.host).listening_ports(deadline)


def _local_ports() -> frozenset[int]:
    """Return the TCP ports on which something listens on this machine; none if they are unknown."""
    ports: set[int] = set()
    for name in ("tcp", "tcp6"):
        try:
            table = Path("/proc/net", name).read_text(encoding="ascii", errors="replace")
        except OSError:
            continue
        # each line has the local address with its port in hexadecimal, the remote address, and the state: 0A is LISTEN
        ports.update(int(port, 16) for port in re.findall(r"(?m)^ *\d+: \w+:([0-9A-F]{4}) \S+ 0A ", table))
    return frozenset(ports)


class Corrections:
    """Compares the failures in the log of a node with its files. ``ports`` are those in use on its host.

    Its methods query all paths before they judge, so that a remote host is asked for them in one round.
    """

    def __init__(self, node: NodeDirectory, read: NodeFiles, files: FileSystem, ports: frozenset[int] | None) -> None:
        self._node = node
        self._files = files
        self._ports = ports
        self._config = read.nats_config.value if isinstance(read.nats_config, Seen) else None
        self._store = Path(read.store.value.path) if isinstance(read.store, Seen) else None
        working = read.instance.value.working_directory if isinstance(read.instance, Seen) else ""
        self._base = Path(working or node.directory)

    def mark(self, log: Log) -> Log:
        """Return the log with ``is_corrected`` set in its fatal line and in its errors about permissions.

        A failure can only count as corrected by a change after its line was written.
        """
        # a line's time has no zone and is rounded down, so the two helpers give the latest real time that it can mean
        zone_offset = self._zone_offset(log)
        fatal = log.fatal
        if fatal is not None and fatal.at is not None:
            failed_at = _end_of(fatal.at) + zone_offset
            fatal = replace(fatal, is_corrected=self._is_corrected(fatal, failed_at))
        events = []
        for event in log.events:
            if _is_denial(event) and event.first_at is not None:
                # the first line counts, because a running server repeats the error of a replica that it has given up
                failed_at = _end_of(event.first_at) + zone_offset
                events.append(replace(event, is_corrected=self._is_permitted(event.text, failed_at)))
            else:
                events.append(event)
        return replace(log, fatal=fatal, events=tuple(events))

    def _zone_offset(self, log: Log) -> float:
        """Return the seconds by which the times in a log file were misread, because they name no zone."""
        written_at = log.history.written_at if log.history is not None else None
        if written_at is None or log.last_at is None or self._files.kind(log.path) != "file":
            return 0.0
        return round((written_at - log.last_at) / _ZONE_STEP) * _ZONE_STEP

    def _is_corrected(self, fatal: FatalLine, since: float) -> bool:
        """Tell whether the cause of a fatal line was removed after the time ``since``."""
        if fatal.reason is FatalReason.PERMISSION and not fatal.is_about_listening:
            return self._is_permitted(fatal.text, since)
        if fatal.reason is FatalReason.SNAPSHOT:
            return self._has_changed(self._snapshot_paths(), since)
        if fatal.reason is FatalReason.ADDRESS_IN_USE and self._is_port_free(fatal.port):
            return True
        depends_on_configuration = fatal.reason in _SET_IN_CONFIGURATION or fatal.is_about_listening
        if not depends_on_configuration:
            return False
        file_in_line = self._existing_paths_in(fatal.text)[:1]
        return self._has_changed([self._node.nats_config, *file_in_line], since)

    def _is_port_free(self, port: int | None) -> bool:
        """Tell whether the ports in use on the node's host are known, and ``port`` is not among them."""
        if not self._ports or port is None:
            return False
        return port not in self._ports

    def _snapshot_paths(self) -> list[Path]:
        """Return the snapshots of the meta group and their directory, else the nearest existing parent."""
        account = self._config.system_account if self._config is not None else None
        if self._store is None or account is None:
            return []
        directory = self._store / account.value / "_js_" / "_meta_" / "snapshots"
        return [*self._existing(directory)[:1], *self._children([directory])]

    def _is_permitted(self, text: str, since: float) -> bool:
        """Tell whether the permissions that caused the log line ``text`` were corrected after the time ``since``.

        The server's user must be able to write in its store, read the path in the line, and enter their parents. A
        read-only file system causes the same line although the permissions are right, so one of these paths must
        also have changed.
        """
        store = self._store
        if store is None:
            return False
        # both lists begin with the deepest path that exists, and continue with its parents
        store_and_parents = self._existing(store)
        failed_and_parents = self._existing_paths_in(text)
        in_store = [
            *store_and_parents[:1],
            *self._store_directories,
            *(path for path in failed_and_parents if path.is_relative_to(store)),
        ]
        # a later right replaces an earlier one: enter all directories, read the failed path, write in the store
        required_rights = dict.fromkeys((*store_and_parents, *failed_and_parents), _SEARCH)
        required_rights |= dict.fromkeys(failed_and_parents[:1], _READ)
        required_rights |= dict.fromkeys(in_store, _READ_WRITE)
        entries = {path: self._files.entry(self._files.resolve(path)) for path in required_rights}

        store_parent = store_and_parents[1:2]
        failed_with_parent = failed_and_parents[:2]
        has_changed = self._has_changed([*in_store, *store_parent, *failed_with_parent], since)
        # the server creates its store, so the store's owner is taken for the server's user
        store_entry = entries[store_and_parents[0]] if store_and_parents else None
        return has_changed and _has_store_owner_all_rights(store_entry, entries, required_rights)

    @cached_property
    def _store_directories(self) -> list[Path]:
        """The upper levels of the store. Most lines about a wrong owner do not name the directory."""
        directories: list[Path] = []
        level = [self._store] if self._store is not None else []
        for _ in range(_LEVELS):
            level = [path for path in self._children(level) if self._files.kind(path) == "directory"]
            directories += level
        return directories

    def _children(self, directories: Iterable[Path]) -> list[Path]:
        """Return the first entries of some directories, up to the limit for one level."""

        def list_children() -> Iterator[Path]:
            for directory in directories:
                names = items_of(self._files.list_directory(directory, MAX_ENTRIES))
                yield from (directory / name for name in names if name != "lost+found")

        return list(islice(list_children(), _MAX_DIRECTORIES))

    def _existing_paths_in(self, text: str) -> list[Path]:
        """Return the existing parts of the path in a line, the deepest first."""
        path = failed_path(text)
        return self._existing(Path(os.path.normpath(self._base / path))) if path else []

    def _existing(self, path: Path) -> list[Path]:
        """Return a path and the directories above it, the deepest first, as far as they exist."""
        return [part for part in (path, *path.parents) if self._files.exists(part)]

    def _has_changed(self, paths: Iterable[Path], since: float) -> bool:
        # the lock of a repair changes the directory of the node
        times = [self._files.changed_at(path) for path in paths if path != self._node.directory]
        return any(time is not None and time > since for time in times)


def _end_of(time: float) -> float:
    """Return the latest moment that the time of a line can stand for."""
    return time + (0.001 if time % 1 else 1.0)


def _has_store_owner_all_rights(
    store: PathEntry | None, entries: Mapping[Path, PathEntry | None], required_rights: Mapping[Path, int]
) -> bool:
    """Tell whether the server's user has the required rights on all ``entries``. False if that user is unknown.

    The server creates its store, so the owner of the store is its user. If root owns the store, the user is unknown:
    a server that runs as root would not have been denied access. An entry that is ``None`` was deleted meanwhile.
    """
    if store is None or store.user == 0:
        return False
    return all(_permits(entry, store, required_rights[path]) for path, entry in entries.items() if entry)


def _permits(entry: PathEntry, owner: PathEntry, rights: int) -> bool:
    """Tell whether the owner of the store has some rights, given as the bits for other users."""
    required = rights | _SEARCH if stat.S_ISDIR(entry.mode) else rights & ~_SEARCH
    if entry.user == owner.user:
        granted = entry.mode >> 6
    elif entry.group == owner.group:
        granted = entry.mode >> 3
    else:
        granted = entry.mode
    return granted & required == required
