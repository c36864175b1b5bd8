"""Reads logs: a node's own with its rotated files, or a file that was given. From the end, bounded, once."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from datetime import UTC
from functools import partial
from itertools import chain
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.file_system import LOCAL, FileSystem, LogFiles, UnreachedError
from symphony_doctor.sources.files.packed import SUFFIXES
from symphony_doctor.sources.files.reading import read_failure
from symphony_doctor.sources.logs.parts import LogPart, log_part_of, whole_log
from symphony_doctor.sources.node.paths import in_copy
from symphony_doctor.sources.observation import GivenLog

if TYPE_CHECKING:
    from symphony_doctor.formats.logs.digest import LogDigest
    from symphony_doctor.model.configuration import NatsConfig
    from symphony_doctor.model.log import Log


_MAX_FILES: Final = 32
_MAX_ENTRIES: Final = 100_000
# nats-server's own (nats.log.2026.11.25.22.23.14.123456789), then logrotate's by date and by number
_BY_TIME: Final = lazy_pattern(r"\.\d{4}(?:\.\d\d){5}\.\d+|-\d{8}(?:-?\d+)?")
_BY_NUMBER: Final = lazy_pattern(r"\.(\d{1,4})")


def locate(directory: Path, configured: str, files: FileSystem = LOCAL) -> Path | None:
    """Find the log that nats.config names; of a copied directory by the last components of its path."""
    path = PurePath(configured)
    if not path.is_absolute():
        candidates = [directory / path]
    elif files.resolve(Path(path)).is_relative_to(files.resolve(directory)):
        candidates = [Path(path)]
    else:
        candidates = [*in_copy(directory, path), Path(path)]
    return next(
        (candidate for candidate in candidates if files.exists(candidate) or rotated_files(candidate, files)), None
    )


def rotated_files(path: Path, files: FileSystem = LOCAL) -> tuple[Path, ...]:
    """Return the rotated files of a log, the newest first.

    Their names are the log's name plus a time or a number, and possibly the suffix of a compression. A later time is
    newer, and so is a lower number: ``nats.log.1`` comes before ``nats.log.2.gz``.
    """
    names = files.list_directory(path.parent, _MAX_ENTRIES)
    if isinstance(names, Missing):
        return ()
    by_time: list[str] = []
    by_number: list[tuple[int, str]] = []
    for name in names.value:
        if not name.startswith(path.name):
            continue
        ending = name.removeprefix(path.name)
        if ending.endswith(SUFFIXES):
            ending, _, _compression = ending.rpartition(".")
        if _BY_TIME.fullmatch(ending):
            by_time.append(name)
        elif numbered := _BY_NUMBER.fullmatch(ending):
            by_number.append((int(numbered[1]), name))
    newest_first = [*sorted(by_time, reverse=True), *(name for _, name in sorted(by_number))]
    return tuple(path.parent / name for name in newest_first[:_MAX_FILES])


_WRITTEN_WITHIN_SECONDS: Final = 2.0
"""Seconds within which a server has written a line; its time is read in whole seconds."""

BUDGET: Final = 16 * 1024 * 1024
"""Most bytes that are read from the end of one log, unpacked and including its rotated files."""

_MAX_REMOTE_HISTORY_BYTES: Final = 2 * BUDGET
"""The byte limit for the history of a remote log, which is held in memory. A local history has no limit."""

Mask = Callable[[str], str]
"""Takes the secrets out of a text."""


class LogFile(Struct, frozen=True):
    """``--log [NAME=]FILE``."""

    path: Path
    name: str | None = None


async def collect_node_log(
    directory: Path,
    config: Evidence[NatsConfig],
    mask: Mask,
    deadline: Deadline,
    files: FileSystem = LOCAL,
    *,
    since: float | None = None,
) -> Evidence[tuple[Log, ...]]:
    """Read the log that a node's nats.config names, with its rotated files, or return why it cannot be read.

    A relative path counts from ``directory``. With ``since`` (Unix seconds), read only the history from that time
    on.
    """
    if isinstance(config, Missing):
        return Missing.of(Reason.NO_LOG, config.where, "the path of the log is unknown")
    log_name = _configured_log_name(config.value, config.where)
    if isinstance(log_name, Missing):
        return log_name
    utc = _logs_in_utc(config.value)

    def locate_and_read() -> Evidence[tuple[Log, ...]]:
        path = locate(directory, log_name, files)
        if path is None or files.kind(path) not in {"file", None}:
            expected = f"in {directory}" if path is None else "a file"
            return Missing.of(Reason.NO_LOG, log_name, f"the log {log_name} from nats.config is not {expected}")
        return read((path, *rotated_files(path, files)), mask, deadline, mixed=False, utc=utc, files=files, since=since)

    try:
        return await files.settle(locate_and_read, deadline)
    except UnreachedError as error:
        return log_failure(error, log_name)
    except TimeoutError:
        return Missing.of(Reason.LOG_TIMED_OUT, detail=log_name)


def _configured_log_name(config: NatsConfig, where: str) -> str | Missing:
    """Return the ``logfile`` of the nats.config at ``where``, or the reason why it is unknown or not set."""
    setting = config.log_file
    why_unknown = config.lacking("logfile") if setting is None else None
    if why_unknown is not None:
        return Missing.of(Reason.NO_LOG, where, why_unknown.why)
    if setting is None or not setting.value:
        return Missing.of(Reason.NO_LOG, where, "nats.config has no logfile: journalctl or docker has the log")
    return setting.value


def _logs_in_utc(config: NatsConfig) -> bool:
    """Tell whether a server writes the times in its log in UTC, and not in local time."""
    return any(option.key == "logtime_utc" and option.shown == "true" for option in config.settings)


def log_failure(error: UnreachedError, name: str) -> Missing:
    """Return why the log ``name`` did not arrive from another host."""
    return Missing.of(Reason.LOG_TIMED_OUT, detail=name) if error.missing.reason is Reason.TIMED_OUT else error.missing


async def collect_given(file: LogFile, mask: Mask, deadline: Deadline, *, since: float | None = None) -> GivenLog:
    """Read a file that was given: nats-server's log, `journalctl -ao json` or `docker compose logs` output."""
    logs: Evidence[tuple[Log, ...]]
    try:
        logs = await run_in_thread(lambda: read((file.path,), mask, deadline, mixed=True, since=since), deadline)
    except TimeoutError:
        logs = Missing.of(Reason.READ_TIMED_OUT, str(file.path))
    return GivenLog(file.name, str(file.path), logs)


def read(
    paths: tuple[Path, ...],
    mask: Mask,
    deadline: Deadline,
    *,
    mixed: bool,
    utc: bool = False,
    files: LogFiles = LOCAL,
    since: float | None = None,
    lacks_older_lines: bool = False,
) -> Evidence[tuple[Log, ...]]:
    """Parse a log that consists of the files ``paths``, the newest first. Raises ``TimeoutError``.

    Normally only the last ``BUDGET`` bytes are read. With ``since`` (Unix seconds), whole files are read until they
    reach back to that time. The result then has only the timeline of events, and no warnings or errors.

    ``mask`` hides secrets. A ``mixed`` log can have the lines of several services. With ``utc``, times without a
    zone are in UTC. ``lacks_older_lines`` marks the log as truncated, as when journalctl has stopped at its limit.

    The log of a single server also gets ``is_original``: its file was last changed at the time of its last line, so
    it is not a copy.
    """
    files.prepare_logs(paths, BUDGET if since is None else _MAX_REMOTE_HISTORY_BYTES)
    with ExitStack() as stack:
        opened = _open_parts(paths, files, deadline, since, stack)
        if isinstance(opened, Missing):
            return opened
        truncated = lacks_older_lines or opened.is_truncated
        logs = _parse_parts(
            opened.parts, paths[0], mask, deadline, mixed=mixed, utc=utc, truncated=truncated, since=since
        )
    changed_at = opened.changed_at
    if isinstance(logs, Missing) or mixed or changed_at is None:
        return logs
    return replace(logs, value=tuple(replace(log, is_original=_is_original(log, changed_at)) for log in logs.value))


class _OpenParts(Struct):
    """The ``parts`` of a log's files that are read, the newest first."""

    parts: list[LogPart] = []
    is_truncated: bool = False
    """older lines exist, or may exist"""
    changed_at: float | None = None
    """when the newest file was last changed; ``None`` if it was not opened"""


def _open_parts(
    paths: tuple[Path, ...], files: LogFiles, deadline: Deadline, since: float | None, stack: ExitStack
) -> _OpenParts | Missing:
    """Open the files of a log, the newest first, and select the part of each that will be read.

    Without ``since``, select the ends of the files until they fill the budget of bytes. With it, select whole files
    until they reach back to that time. The result is marked as truncated if any file, or a part of one, is left out.

    Return the reason instead if the newest file exists and cannot be read, or if no file can. ``stack`` closes the
    files.
    """
    opened = _OpenParts()
    identities: set[tuple[int, int]] = set()
    bytes_left = BUDGET
    for path in paths:
        is_newest = path == paths[0]
        if _has_read_enough(opened.parts, bytes_left, since):
            opened.is_truncated = True
            break
        try:
            log = files.open_log(path)
            stack.callback(log.close)
            # a file that was rotated meanwhile is there under two names
            if not log.is_regular or log.identity in identities:
                continue
            identities.add(log.identity)
            selected = log_part_of(path, log, bytes_left, deadline) if since is None else whole_log(path, log)
        except TimeoutError:
            raise  # it is an OSError too
        except (OSError, ValueError) as error:
            failure = read_failure(error, str(path), "a file")
            if is_newest and not failure.is_absence:
                return failure
            # rotated away or unreadable; the other files are still worth reading
            opened.is_truncated = True
            continue
        opened.parts.append(selected.part)
        opened.is_truncated |= not selected.is_whole
        bytes_left -= selected.size
        if is_newest:
            opened.changed_at = log.changed_at
    if not opened.parts:
        return Missing.of(Reason.WRONG_KIND, str(paths[0]), "missing or not a file")
    return opened


def _has_read_enough(parts: list[LogPart], bytes_left: int, since: float | None) -> bool:
    """Tell whether older files of a log are not needed: the ``parts`` reach back to ``since``, or fill the budget."""
    if since is None:
        return bytes_left <= 0
    return any(_ends_history(part, since) for part in parts)


def _ends_history(part: LogPart, since: float) -> bool:
    """Tell whether older files are useless: this part ends before ``since``, or its beginning is missing."""
    return part.offset > 0 or (part.size > 0 and 0 < part.written_at < since)


def _is_original(log: Log, changed_at: float) -> bool:
    """Tell whether the file was last changed when its last line was written: that of a copy was changed later."""
    return log.last_at is not None and abs(changed_at - log.last_at) < _WRITTEN_WITHIN_SECONDS


def _parse_parts(
    parts: list[LogPart],
    path: Path,
    mask: Mask,
    deadline: Deadline,
    *,
    mixed: bool,
    utc: bool,
    truncated: bool,
    since: float | None,
) -> Evidence[tuple[Log, ...]]:
    """Parse the parts of the log at ``path``, and return the result, or why it is not the log of a server.

    If parsing takes more than half of the time, only the newest lines are parsed. Raises ``TimeoutError`` if even
    these take too long.
    """
    from symphony_doctor.formats.logs.digest import LogDigest  # noqa: PLC0415 - only where there is a log

    new_digest = partial(LogDigest, str(path), mask, mixed=mixed, only_history=since is not None)
    digest = new_digest()
    read_at = time.time()
    if not _feed_in_time(digest, parts, deadline, spare_seconds=deadline.remaining / 2, utc=utc):
        # start again with only the newest lines, which matter most
        digest = new_digest()
        truncated = True
        if not _feed_in_time(digest, [parts[0].tail()], deadline, spare_seconds=0.0, utc=utc):
            raise TimeoutError
    logs = digest.result(truncated=truncated)
    if not logs:
        return Missing.of(Reason.NO_LOG, str(path), f"{path} is empty")
    if not any(map(_has_server_lines, logs)):
        why = (
            f"{path} has no lines with a time. Expected the log of nats-server, or the output of `journalctl -ao json` "
            "or `docker compose logs -t`"
        )
        return Missing.of(Reason.INVALID, str(path), why)
    return Seen(logs, str(path), read_at=read_at)


def _has_server_lines(log: Log) -> bool:
    """Tell whether a log has a line with a time, or any line that was recognised."""
    return log.last_at is not None or bool(log.events or log.fatal) or log.quorum_at is not None


def _feed_in_time(
    digest: LogDigest, parts: list[LogPart], deadline: Deadline, *, spare_seconds: float, utc: bool
) -> bool:
    """Feed the ``parts`` of a log to the parser ``digest``, the oldest first, and return whether all were fed.

    Give up as soon as no more than ``spare_seconds`` are left. The parser needs the lines in the order of time, so a
    log is reversed if it is one whole file with the newest line first.
    """
    from symphony_doctor.formats.logs.lines import (  # noqa: PLC0415 - only where there is a log
        LogClock,
        has_labels,
        is_newest_first,
        with_labels,
    )

    for part in reversed(parts):
        clock = LogClock(UTC if utc else None, part.written_at)
        later_blocks = part.blocks(part.offset)
        first_block = next(later_blocks, b"")
        reversed_count = 0
        is_whole_log = len(parts) == 1 and part.offset == 0
        if is_whole_log and is_newest_first(first_block, clock):
            lines = b"".join((first_block, *later_blocks)).splitlines()
            first_block = b"\n".join((*reversed(lines), b""))
            reversed_count = len(lines)
        digest.begin(str(part.path), part.offset, clock, reversed_lines=reversed_count)
        blocks: Iterable[bytes] = chain((first_block,), later_blocks)
        # output of tail or ansible has headings such as "==> FILE <=="; put that name before each line below them
        if has_labels(first_block):
            blocks = with_labels(blocks)
        for block in blocks:
            if deadline.remaining <= spare_seconds:
                return False
            digest.feed(block)
    return True
