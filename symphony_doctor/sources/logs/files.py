"""Reads logs: a node's own with its rotated files, or a file that was given. From the end, bounded, once."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC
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
    return next((each for each in candidates if files.exists(each) or rotated(each, files)), None)


def rotated(path: Path, files: FileSystem = LOCAL) -> tuple[Path, ...]:
    """Return the rotated files of a log, the newest first."""
    names = files.list_directory(path.parent, _MAX_ENTRIES)
    if isinstance(names, Missing):
        return ()
    by_time: list[str] = []
    by_number: list[tuple[int, str]] = []
    for name in names.value:
        if not name.startswith(path.name):
            continue
        rest = name[len(path.name) :]
        rest = rest.rpartition(".")[0] if rest.endswith(SUFFIXES) else rest
        if _BY_TIME.fullmatch(rest):
            by_time.append(name)
        elif numbered := _BY_NUMBER.fullmatch(rest):
            by_number.append((int(numbered[1]), name))
    newest = [*sorted(by_time, reverse=True), *(name for _, name in sorted(by_number))]
    return tuple(path.parent / name for name in newest[:_MAX_FILES])


_AT_ONCE: Final = 2.0
"""Seconds within which a server has written a line; its time is read in whole seconds."""

BUDGET: Final = 16 * 1024 * 1024
"""Most bytes that are read from the end of one log, unpacked and including its rotated files."""

_FETCHED: Final = 2 * BUDGET
"""The byte limit for the history of a remote log, which is held in memory. A local history has no limit."""

Mask = Callable[[str], str]
"""Takes the secrets out of a text."""


class LogFile(Struct, frozen=True):
    """``--log [NAME=]FILE``."""

    path: Path
    name: str | None = None


async def collect_own(
    directory: Path,
    config: Evidence[NatsConfig],
    mask: Mask,
    deadline: Deadline,
    files: FileSystem = LOCAL,
    *,
    since: float | None = None,
) -> Evidence[tuple[Log, ...]]:
    """Read the log that a node's nats.config names. Whatever cannot be read is missing with its reason."""
    if isinstance(config, Missing):
        return Missing.of(Reason.NO_LOG, config.where, "the path of the log is unknown")
    named = config.value.log_file
    lacking = config.value.lacking("logfile") if named is None else None
    if lacking is not None:
        return Missing.of(Reason.NO_LOG, config.where, lacking.why)
    if named is None or not named.value:
        return Missing.of(Reason.NO_LOG, config.where, "nats.config has no logfile: journalctl or docker has the log")
    utc = any(each.key == "logtime_utc" and each.shown == "true" for each in config.value.settings)

    def own() -> Evidence[tuple[Log, ...]]:
        path = locate(directory, named.value, files)
        if path is None or files.kind(path) not in {"file", None}:
            expected = f"in {directory}" if path is None else "a file"
            return Missing.of(Reason.NO_LOG, named.value, f"the log {named.value} from nats.config is not {expected}")
        return read((path, *rotated(path, files)), mask, deadline, mixed=False, utc=utc, files=files, since=since)

    try:
        return await files.settle(own, deadline)
    except UnreachedError as error:
        return log_failure(error, named.value)
    except TimeoutError:
        return Missing.of(Reason.LOG_TIMED_OUT, detail=named.value)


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
    """Read the end of a log that is in these files, the newest first. Raises ``TimeoutError``.

    With ``since`` (Unix seconds), read only its history, but back to the first file that ends before that time.
    ``lacks_older_lines`` is for the output of a program that has stopped at a limit.
    """
    files.prepare_logs(paths, BUDGET if since is None else _FETCHED)
    parts: list[LogPart] = []
    seen: set[tuple[int, int]] = set()
    left = BUDGET
    truncated = lacks_older_lines
    changed_at: float | None = None
    with ExitStack() as stack:
        for path in paths:
            if (left <= 0) if since is None else any(_reaches(each, since) for each in parts):
                truncated = True
                break
            try:
                log = files.open_log(path)
                stack.callback(log.close)
                # a file that was rotated meanwhile is there under two names
                if not log.is_regular or log.identity in seen:
                    continue
                seen.add(log.identity)
                part, size, whole = log_part_of(path, log, left, deadline) if since is None else whole_log(path, log)
            except TimeoutError:
                raise
            except (OSError, ValueError) as error:
                missing = read_failure(error, str(path), "a file")
                if path == paths[0] and not missing.is_absence:
                    return missing
                # rotated away or unreadable; the other files are still worth reading
                truncated = True
                continue
            parts.append(part)
            if path == paths[0]:
                changed_at = log.changed_at
            left -= size
            truncated = truncated or not whole
        if not parts:
            return Missing.of(Reason.WRONG_KIND, str(paths[0]), "missing or not a file")
        found = _digest(parts, paths[0], mask, deadline, mixed=mixed, utc=utc, truncated=truncated, since=since)
    if isinstance(found, Missing) or mixed or changed_at is None:
        return found
    return replace(found, value=tuple(replace(log, is_original=_is_original(log, changed_at)) for log in found.value))


def _reaches(part: LogPart, since: float) -> bool:
    """Tell whether older files are useless: this part ends before ``since``, or its beginning is missing."""
    return part.offset > 0 or (part.size > 0 and 0 < part.written_at < since)


def _is_original(log: Log, changed_at: float) -> bool:
    """Tell whether the file was last changed when its last line was written: that of a copy was changed later."""
    return log.last_at is not None and abs(changed_at - log.last_at) < _AT_ONCE


def _digest(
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
    from symphony_doctor.formats.logs.digest import LogDigest  # noqa: PLC0415 - only where there is a log

    def new() -> LogDigest:
        return LogDigest(str(path), mask, mixed=mixed, only_history=since is not None)

    digest = new()
    read_at = time.time()
    if not _fed(digest, parts, deadline, spare=deadline.remaining / 2, utc=utc):
        # half of the time is used, so start again with only the newest lines, which matter most
        digest = new()
        truncated = True
        if not _fed(digest, [parts[0].tail()], deadline, spare=0.0, utc=utc):
            raise TimeoutError
    logs = digest.result(truncated=truncated)
    if not logs:
        return Missing.of(Reason.NO_LOG, str(path), f"{path} is empty")
    if all(log.last_at is None and not (log.events or log.fatal) and log.quorum_at is None for log in logs):
        why = (
            f"{path} has no lines with a time. Expected the log of nats-server, or the output of `journalctl -ao json` "
            "or `docker compose logs -t`"
        )
        return Missing.of(Reason.INVALID, str(path), why)
    return Seen(logs, str(path), read_at=read_at)


def _fed(digest: LogDigest, parts: list[LogPart], deadline: Deadline, *, spare: float, utc: bool) -> bool:
    """Read the parts, the oldest first; give up where no more than ``spare`` seconds are left."""
    from symphony_doctor.formats.logs.lines import (  # noqa: PLC0415 - only where there is a log
        Clock,
        has_labels,
        is_newest_first,
        with_labels,
    )

    for part in reversed(parts):
        clock = Clock(UTC if utc else None, part.written_at)
        blocks = part.blocks(part.offset)
        first = next(blocks, b"")
        lines = 0
        if len(parts) == 1 and part.offset == 0 and is_newest_first(first, clock):
            turned = b"".join((first, *blocks)).splitlines()[::-1]
            first = b"\n".join((*turned, b""))
            lines = len(turned)
        digest.begin(str(part.path), part.offset, clock, reversed_lines=lines)
        every = chain((first,), blocks)
        for block in with_labels(every) if has_labels(first) else every:
            if deadline.remaining <= spare:
                return False
            digest.feed(block)
    return True
