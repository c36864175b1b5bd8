"""Parser of log lines: the service, the host, the time and the message.

It reads nats-server's own lines, all forms of `journalctl` and syslog, the prefixes of `docker compose logs`, `docker
service logs`, `kubectl logs --prefix` and `stern`, Docker's json-file, lines in JSON of common loggers and collectors,
and anything with an ISO or epoch time near its start. The message loses the wrapper of its logger: see ``wrappers``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from itertools import chain
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.json_places import json_or_none
from symphony_doctor.formats.logs.wrappers import TIME_KEYS, join_fields, unwrap
from symphony_doctor.formats.patterns import lazy_pattern

MAX_LINE: Final = 64 * 1024
"""Maximum bytes read of one line; the rest is ignored."""


class LogLine(Struct, frozen=True):
    """A parsed line: its service, its host, its time (Unix seconds) and its message."""

    service: str
    host: str
    at: float | None
    message: str
    names_nats: bool = False
    """it has the word nats anywhere, such as in a field that is not part of the message"""


class LogClock(Struct, frozen=True):
    """How to read times without a zone (``zone`` is ``None`` for that of this machine) or without a year."""

    zone: tzinfo | None = None
    written_at: float = 0.0


_COLOUR: Final = lazy_pattern(r"\x1b\[[0-9;]*m")
_PREFIX: Final = lazy_pattern(
    # docker compose logs, docker service logs
    r"(?P<service>[A-Za-z0-9][\w.-]{0,200}?)(?:\.[a-z0-9]{10,30}(?=@))?(?:@(?P<host>[\w.-]{1,253}))? *\| "
    # kubectl logs --prefix
    r"|\[pod/(?P<pod>[a-z0-9][a-z0-9.-]{0,252})/[a-z0-9-]{1,63}\] "
    # stern, with the namespace in front or without
    r"|(?:[a-z0-9-]{1,63} )?(?P<tailed>[a-z0-9][a-z0-9.-]{0,252}) [a-z0-9-]{1,63} "
    r"(?=\[\d{1,7}\] \d{4}/|\d{4}[-/]\d\d[-/]\d\d[T ]\d|\{\"|time=\d)"
    # grep and tail with the name of the file, ansible, pssh: any one word before a line of the server
    r"|(?P<label>(?!\d{4}-|\[\d)[^\s{]{1,250}?):? ?(?=\[\d{1,7}\] \d{4}/\d\d/\d\d |\d{4}/\d\d/\d\d \d\d:)"
)
_HEADING: Final = lazy_pattern(rb"\s*(?:==> (\S{1,250}) <==|(\S{1,250}) \| [A-Z]{2,20}!? \| rc=\d{1,5} >>)\s*")
"""What tail writes before the lines of each file, and ansible before those of each host."""
_SYSLOG: Final = lazy_pattern(
    r"([A-Z][a-z]{2}) +(\d{1,2}) (\d\d):(\d\d):(\d\d)(?:\.\d{1,9})? (?P<host>\S{1,255}) [^\s:]{1,80}: "
)
_PAIRS: Final = lazy_pattern(r"(?:time|ts|level|host|hostname)=")
_PAIR_HOST: Final = lazy_pattern(r"\bhost(?:name)?=\"?([\w.-]{1,253})")
_LEVELS: Final = r"(?!(?i:trace|debug|info|inf|notice|warn|warning|wrn|error|err|fatal|std(?:out|err))\b)"
_ISO_SYSLOG: Final = lazy_pattern(
    rf"(?:[A-Z][a-z]{{2}} )?\d{{4}}-\d\d-\d\d[T ][\d:.,]{{8,18}}(?: ?(?:Z|[A-Z]{{3,5}}|[+-]\d\d:?\d\d))? "
    rf"{_LEVELS}(?P<host>[\w.-]{{1,253}}) [^\s:\[]{{1,80}}(?:\[\d+\])?: "
)
_NUMBERED_SYSLOG: Final = lazy_pattern(
    r"<\d{1,3}>1 (?:\S{1,40}) (?P<host>[\w.-]{1,253}) \S{1,48} \S{1,128} \S{1,32} (?:-|(?:\[[^\]]{0,500}\])+) ?"
)
"""The format of RFC 5424."""
_EPOCH: Final = lazy_pattern(
    r"\[?(\d{10}(?:\.\d{1,9})?|\d{13}|\d{16}|\d{19})\]?:? (?:(?P<host>[\w.-]{1,253}) [^\s:\[]{1,80}\[\d+\]: )?"
)
_MONTH_NAMES: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_MONTHS: Final = {name: number for number, name in enumerate(_MONTH_NAMES, 1)}
_TIME: Final = lazy_pattern(
    r"(\d{4})[-/](\d\d)[-/](\d\d)[T ](\d\d):(\d\d):(\d\d)(?:[.,](\d{1,9}))?(?: ?(Z|[+-]\d\d:?\d\d)(?![\d:]))?"
)
_SERVER_LINE: Final = lazy_pattern(rf"\[\d{{1,7}}\] {_TIME.pattern} \[")
"""How nats-server begins a line: with its process, the time and the level. Such a line is not wrapped."""
_MAX_TIME_OFFSET: Final = 200
_A_DAY: Final = 86_400.0
_MICROSECONDS: Final = lazy_pattern(r"[0-9]{1,18}")
_NUMBER: Final = lazy_pattern(r"[0-9]{10,19}(?:\.[0-9]{1,9})?")
_MAX_SEARCHED_BYTES: Final = 8 * 1024
_MAX_SEARCHED_LINES: Final = 50


def owner_of(line: LogLine) -> str:
    """Return the origin of a line in a mixed log: its service or pod, else its host."""
    return line.service or line.host


def read_line(raw: bytes, clock: LogClock) -> LogLine:
    """Parse a line in any supported log format. Unrecognised content becomes the message."""
    text = raw[:MAX_LINE].decode("utf-8", "replace").rstrip("\r\n")
    text = _COLOUR.sub("", text).removeprefix("\ufeff")
    if server_line := _SERVER_LINE.match(text):
        # a line that nats-server itself has written has no prefix, and so names no service and no host
        return LogLine("", "", _iso_time(server_line, clock), text)
    # tools such as docker compose and kubectl put the name of the service before each line
    service = host = ""
    if prefix := _PREFIX.match(text):
        service = prefix["service"] or prefix["pod"] or prefix["tailed"] or prefix["label"] or ""
        host = prefix["host"] or ""
        text = text[prefix.end() :]
    json_line = _read_json_line(text, clock) if text.startswith("{") else None
    if json_line is None:
        line = _read_text_line(text, service, host, clock)
    else:
        line = LogLine(service or json_line.service, host or json_line.host, json_line.at, json_line.message)
    return replace(line, names_nats="nats" in text.lower())


def _read_text_line(text: str, service: str, host: str, clock: LogClock) -> LogLine:
    """Parse a line that is not JSON, by trying the forms of syslog, of timestamps and of ``key=value`` pairs.

    ``service`` and ``host`` are from a prefix that was removed. A host in the header of a syslog line replaces that.
    """
    if header := _SYSLOG.match(text):  # the classic form: "Jan  8 15:04:05 host program: "
        return LogLine(service, header["host"], _syslog_time(header, clock), unwrap(text[header.end() :]))
    logged_at = None
    # a date and time near the start, such as "2025-01-08T15:04:05Z"; or else a Unix time as the first word
    if timestamp := _TIME.search(text, 0, _MAX_TIME_OFFSET):
        logged_at = _iso_time(timestamp, clock)
    elif epoch := _EPOCH.match(text):
        return LogLine(service, epoch["host"] or host, _epoch_seconds(epoch[1]), unwrap(text[epoch.end() :]))
    # a line of pairs, such as "time=... host=node1 msg=...", can name its host
    if not host and _PAIRS.match(text):
        host_pair = _PAIR_HOST.search(text)
        host = host_pair[1] if host_pair else ""
    # the newer forms of syslog, whose time was read above: "2025-01-08T15:04:05 host program: ", and RFC 5424
    if header := _ISO_SYSLOG.match(text) or _NUMBERED_SYSLOG.match(text):
        host = header["host"]
        text = text[header.end() :]
    return LogLine(service, host, logged_at, unwrap(text))


_MESSAGE_KEYS: Final = ("MESSAGE", "message", "short_message", "msg", "log", "textPayload", "body", "line")
_SERVICE_KEYS: Final = ("podName", "pod_name", "pod", "compose_service", "container_name", "tag")
_HOST_KEYS: Final = ("_HOSTNAME", "hostname", "host", "server_name", "nodeName", "instance")
_INNER_KEYS: Final = ("kubernetes", "labels", "resource", "host", "attrs", "stream")
"""Keys of the nested objects in which log collectors put the names of services and hosts."""


def _read_json_line(text: str, clock: LogClock) -> LogLine | None:
    """Parse a line in JSON: of journald, of Docker, of a logger or of a collector. ``None`` if it has no message."""
    entry: Any = json_or_none(text)
    if not isinstance(entry, dict):
        return None
    message_key = next((key for key in _MESSAGE_KEYS if key in entry), None)
    if message_key is None:
        return None
    message = _COLOUR.sub("", _journald_text(entry[message_key])).rstrip("\r\n")
    logged_at = _json_time(entry, clock)
    if logged_at is None and (timestamp := _TIME.search(message, 0, _MAX_TIME_OFFSET)):
        logged_at = _iso_time(timestamp, clock)
    # a logger has the key "msg"; under the other keys, a collector has stored a whole line
    message = join_fields({**entry, "msg": message}) if message_key == "msg" else unwrap(message)
    service, host = _service_and_host(entry)
    return LogLine(service, host, logged_at, message)


def _service_and_host(entry: dict[str, Any]) -> tuple[str, str]:
    """Return the service and the host of a line in JSON. Collectors put them into nested objects, or their labels."""
    inner_objects = [entry[key] for key in _INNER_KEYS if isinstance(entry.get(key), dict)]
    labels = [inner["labels"] for inner in inner_objects if isinstance(inner.get("labels"), dict)]
    objects = [entry, *inner_objects, *labels]
    service = _first_name(objects, _SERVICE_KEYS).removeprefix("/")  # Docker's name of a container begins with it
    host = _first_name(objects, _HOST_KEYS)
    if not host and isinstance(entry.get("host"), dict):
        host = _first_name([entry["host"]], ("name",))
    return service, host


def _first_name(objects: list[dict[str, Any]], keys: tuple[str, ...]) -> str:
    """Return the first text that one of the objects has under one of the keys; empty if there is none."""
    for fields in objects:
        for key in keys:
            name = fields.get(key)
            if name and isinstance(name, str):
                return name
    return ""


def _json_time(entry: dict[str, Any], clock: LogClock) -> float | None:
    """Return the Unix seconds of the first readable time field in a line of JSON: an ISO time or a number."""
    for key in TIME_KEYS:
        value = entry.get(key)
        text = str(value) if isinstance(value, str | int | float) and not isinstance(value, bool) else ""
        if key == "__REALTIME_TIMESTAMP":
            if _MICROSECONDS.fullmatch(text):
                return int(text) / 1e6
        elif stamp := _TIME.match(text):
            return _iso_time(stamp, clock)
        elif _NUMBER.fullmatch(text):
            return _epoch_seconds(text)
    return None


def _epoch_seconds(text: str) -> float:
    """Return the Unix seconds of a time in seconds, milliseconds, microseconds or nanoseconds."""
    whole_part, _, _ = text.partition(".")
    # seconds have 10 digits, and each smaller unit has 3 more
    thousands = max(0, (len(whole_part) - 10 + 2) // 3)
    return float(text) / float(1000**thousands)


def _journald_text(message: object) -> str:
    """Return the text of MESSAGE. journald writes invalid UTF-8 as numbers, and a repeated field as a list."""
    if isinstance(message, str):
        return message
    if isinstance(message, list):
        if all(isinstance(part, int) and 0 <= part <= 255 for part in message):  # noqa: PLR2004 - a byte
            return bytes(message).decode("utf-8", "replace")
        return " ".join(part for part in message if isinstance(part, str))
    return ""


def _iso_time(timestamp: re.Match[str], clock: LogClock) -> float | None:
    """Return the Unix seconds of a match of ``_TIME``; ``None`` for an impossible date."""
    fraction, written_zone = timestamp.group(7, 8)
    seconds = _whole_second(timestamp.groups()[:6], written_zone or "", clock.zone)
    return seconds + float(f"0.{fraction}") if seconds is not None and fraction else seconds


@lru_cache(maxsize=1024)
def _whole_second(parts: tuple[str, ...], written_zone: str, zone: tzinfo | None) -> float | None:
    """Return the Unix seconds of the ``parts`` from year to second; ``None`` for an impossible date.

    ``written_zone`` is ``Z`` or an offset such as ``+01:00``. If it is empty or invalid, ``zone`` applies. The
    result is cached, because many lines share a second.
    """
    year, month, day, hour, minute, second = map(int, parts)
    if written_zone == "Z":
        zone = UTC
    elif written_zone:
        hours = int(written_zone[1:3])
        minutes = int(written_zone[-2:])
        utc_offset = timedelta(hours=hours, minutes=minutes)
        if hours < 24 and minutes < 60:  # noqa: PLR2004 - the range of zones
            zone = timezone(-utc_offset if written_zone[0] == "-" else utc_offset)
    try:
        return datetime(year, month, day, hour, minute, second, tzinfo=zone).timestamp()
    except (ValueError, OverflowError, OSError):
        return None


def _syslog_time(header: re.Match[str], clock: LogClock) -> float | None:
    """Return the Unix seconds of a syslog time, which has no year; ``None`` for an impossible date.

    The year is that in which the file was last written, unless the line would then be more than a day newer than that.
    """
    month_name, *numbers, _host = header.groups()
    month = _MONTHS.get(month_name)
    if month is None:
        return None
    day, hour, minute, second = map(int, numbers)
    try:
        year = datetime.fromtimestamp(clock.written_at, clock.zone or UTC).year
        with suppress(ValueError):  # 29 February can exist only in the year before
            this_year = datetime(year, month, day, hour, minute, second, tzinfo=clock.zone).timestamp()
            if this_year <= clock.written_at + _A_DAY:
                return this_year
        return datetime(year - 1, month, day, hour, minute, second, tzinfo=clock.zone).timestamp()
    except (ValueError, OverflowError, OSError):
        return None


def is_newest_first(data: bytes, clock: LogClock) -> bool:
    """Tell whether lines are in reverse order, as collectors export them: no sampled timestamp may increase."""
    lines = data.splitlines()
    sample = lines[:: max(1, len(lines) // _MAX_SEARCHED_LINES)]
    times: list[float] = []
    for line in sample:
        if (logged_at := read_line(line, clock).at) is not None:
            if times and logged_at > times[-1]:
                return False
            times.append(logged_at)
    return len(times) > 2 and times[0] > times[-1]  # noqa: PLR2004


def with_labels(blocks: Iterable[bytes]) -> Iterator[bytes]:
    """Prefix each line with the name from the preceding heading of tail or ansible.

    A heading is ``==> FILE <==`` or ``HOST | CHANGED | rc=0 >>``. After it, a line becomes ``FILE:line`` or
    ``HOST:line``. The ``blocks`` can end within a line; the yielded ones have whole lines.
    """
    label = b""
    partial_line = b""
    for block in chain(blocks, (b"\n",)):  # the added line break ends the last line
        *lines, partial_line = (partial_line + block).split(b"\n")
        labelled_lines = []
        for line in lines:
            heading = _HEADING.fullmatch(line)
            if heading:
                tail_file, ansible_host = heading.groups()
                label = (tail_file or ansible_host) + b":"
            needs_label = line and not heading
            labelled_lines.append(label + line if needs_label else line)
        yield b"".join(line + b"\n" for line in labelled_lines)


def has_labels(data: bytes) -> bool:
    """Tell whether a log begins with a heading of tail or ansible."""
    return _HEADING.match(data) is not None


def last_time(data: bytes, clock: LogClock) -> float | None:
    """Return the last timestamp in the final lines; ``None`` if they have none."""
    last_lines = data[-_MAX_SEARCHED_BYTES:].splitlines()[-_MAX_SEARCHED_LINES:]
    for line in reversed(last_lines):
        logged_at = read_line(line, clock).at
        if logged_at is not None:
            return logged_at
    return None
