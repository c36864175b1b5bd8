"""Why a server has failed, by its log and its store. If the cause is gone, only a start or a restart is left."""

from __future__ import annotations

from symphony_doctor.api import Disk, FatalLine, FatalReason, LogKind, Missing, Node, Seen
from symphony_doctor.internal_api import QUOTA, ends_abruptly, failed_path, hangs, items_of

from .ongoing_complaints import events_of

NEARLY_FULL = 90.0
"""The percentage at which a disk or a limit counts as nearly full."""

_ENOUGH_BYTES = 2**30
_ENOUGH_FILES = 10_000

_MIN_BYTES_TO_START = 2**20
_MIN_FILES_TO_START = 10
"""With less room, a disk counts as full: a server writes files for each Raft group when it starts."""


def fatal_line(node: Node) -> FatalLine | None:
    """Return the fatal line that the log of a node ends with, unless the node shows that it is about the past."""
    last = _last_fatal_line(node)
    return None if last is None or _is_outdated(node, last) else last


def start_obstacle(node: Node) -> FatalLine | None:
    """Return what must be repaired before a node can start: the fatal line of its log, or else its store's disk.

    A server cannot log why it ends if its log is on the same disk. The state of the disk also outranks a line without
    a known reason, such as a panic.
    """
    line = fatal_line(node)
    if line is not None and line.reason is not FatalReason.OTHER:
        return line
    return unwritable_store(node) or line


def unwritable_store(node: Node) -> FatalLine | None:
    """Return the reason why a stopped server could not write its store, in place of the line that it has not logged."""
    if not _has_ended(node) or not isinstance(node.store, Seen):
        return None
    store = node.store.value
    disk = store.disk
    if disk is None:
        return None
    # a copy of the directory is often read-only, as in a snapshot
    if disk.is_read_only and _is_on_its_host(node):
        return FatalLine(FatalReason.READ_ONLY, "is read-only", store.path, None)
    if disk.size and disk.free < _MIN_BYTES_TO_START:
        return FatalLine(FatalReason.DISK, "is full", store.path, None)
    if disk.files and disk.free_files < _MIN_FILES_TO_START:
        return FatalLine(FatalReason.DISK, "has run out of inodes", store.path, None)
    return None


def has_crashed(node: Node) -> bool:
    """Tell whether the server of a node has ended without a shutdown, and neither its log nor its disk shows why."""
    return _has_ended(node) and ends_abruptly(node.log) and unwritable_store(node) is None


def _has_ended(node: Node) -> bool:
    return node.is_down and not hangs(node) and not node.loading


def outdated_fatal_line(node: Node) -> FatalLine | None:
    """Return the fatal line that the log of a node ends with, if its cause is gone."""
    last = _last_fatal_line(node)
    return last if last is not None and _is_outdated(node, last) else None


def is_store_usable(node: Node, reason: FatalReason, text: str) -> bool:
    """Tell whether the reason is gone for which a running server could not use its store. ``text`` is its error."""
    events = [event for event in events_of(items_of(node.log), LogKind.STORE) if event.about == reason]
    if reason is FatalReason.DISK:
        # a long line is truncated before its reason
        return _has_room_again(node, text) and all(event.peer != QUOTA for event in events)
    return bool(events) and all(event.is_corrected for event in events)


def _last_fatal_line(node: Node) -> FatalLine | None:
    """Return the latest fatal line in the logs of a node; ``None`` if a process that started after it still runs."""
    fatal_lines = [log.fatal for log in items_of(node.log) if log.fatal is not None]
    last = max(fatal_lines, key=lambda fatal: fatal.at or 0.0, default=None)
    if last is None:
        return None
    is_next_process_running = last.is_starting and (hangs(node) or node.loading)
    return None if is_next_process_running else last


def _is_outdated(node: Node, fatal: FatalLine) -> bool:
    """Tell whether the cause of a fatal line is gone: it was corrected, the disk has room, or the port is free."""
    if fatal.is_corrected:
        return True
    if fatal.reason is FatalReason.DISK:
        return _has_room_again(node, fatal.text)
    # what hangs is another process; where nothing listens, the port is free again
    return fatal.reason is FatalReason.ADDRESS_IN_USE and not hangs(node) and _names_probed_port(node, fatal)


def _names_probed_port(node: Node, fatal: FatalLine) -> bool:
    """Tell whether a fatal line names the client port or the route port, and the doctor has tried these ports."""
    is_tried = isinstance(node.running, Seen) and isinstance(node.greeting, Missing) and not node.greeting.is_absence
    if not is_tried or fatal.port is None or not isinstance(node.nats_config, Seen):
        return False
    config = node.nats_config.value
    route_address = config.cluster.listen if config.cluster else None
    return any(address is not None and address.port == fatal.port for address in (config.client, route_address))


def _has_room_again(node: Node, error: str) -> bool:
    """Tell whether the disk that an error calls full has free space and free inodes now."""
    store = node.store.value if isinstance(node.store, Seen) else None
    if store is None or store.disk is None:
        return False
    if QUOTA in error:
        return False  # the free space of a disk does not show whether a quota is still exceeded
    if not _is_on_its_host(node):
        return False  # the doctor has measured the disk of a copy, not the node's own
    if _may_be_on_other_disk(failed_path(error), store.path):
        return False  # only the disk of the store was measured
    return _has_free_bytes_and_inodes(store.disk)


def _may_be_on_other_disk(path: str, store_path: str) -> bool:
    """Tell whether ``path`` is an absolute path outside the JetStream store."""
    is_in_store = path.startswith(store_path.removesuffix("/jetstream")) or "/jetstream/" in path
    return path.startswith("/") and not is_in_store


def _has_free_bytes_and_inodes(disk: Disk) -> bool:
    has_bytes = disk.used_percent < NEARLY_FULL or disk.free >= _ENOUGH_BYTES
    has_inodes = disk.used_files_percent < NEARLY_FULL or disk.free_files >= _ENOUGH_FILES
    return has_bytes and has_inodes


def _is_on_its_host(node: Node) -> bool:
    """Tell whether the files of a node were read where its server runs."""
    is_remote = "://" in (node.directory or "")
    return is_remote or isinstance(node.instance, Seen) or any(log.is_original for log in items_of(node.log))
