"""Parser of log lines: the service, the host, the time and the message.

It reads nats-server's own lines, all forms of `journalctl` and syslog, the prefixes of `docker compose logs`, `docker
service logs`, `kubectl logs --prefix` and `stern`, Docker's json-file, lines in JSON of common loggers and collectors,
and anything with an ISO or epoch time near its start. The message loses the wrapper of its logger: see ``wrappers``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from itertools import chain
from typing import Any, Final

from msgspec import Struct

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


class Clock(Struct, frozen=True):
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
    r"([A-Z][a-z]{2}) +(\d{1,2}) (\d\d):(\d\d):(\d\d)(?:\.\d{1,9})? (\S{1,255}) [^\s:]{1,80}: "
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
_MONTHS: Final = {
    name: at + 1
    for at, name in enumerate(("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"))
}
_TIME: Final = lazy_pattern(
    r"(\d{4})[-/](\d\d)[-/](\d\d)[T ](\d\d):(\d\d):(\d\d)(?:[.,](\d{1,9}))?(?: ?(Z|[+-]\d\d:?\d\d)(?![\d:]))?"
)
_OWN: Final = lazy_pattern(rf"\[\d{{1,7}}\] {_TIME.pattern} \[")
"""How nats-server begins a line: with its process, the time and the level. Such a line is not wrapped."""
_TIME_WITHIN: Final = 200
_A_DAY: Final = 86_400.0
_MICROSECONDS: Final = lazy_pattern(r"[0-9]{1,18}")
_NUMBER: Final = lazy_pattern(r"[0-9]{10,19}(?:\.[0-9]{1,9})?")
_END: Final = 8 * 1024
_END_LINES: Final = 50


def owner_of(line: LogLine) -> str:
    """Return the origin of a line in a mixed log: its service or pod, else its host."""
    return line.service or line.host


def read_line(raw: bytes, clock: Clock) -> LogLine:
    """Parse a line in any supported log format. Unrecognised content becomes the message."""
    text = _COLOUR.sub("", raw[:MAX_LINE].decode("utf-8", "replace").rstrip("\r\n")).removeprefix("\ufeff")
    if own := _OWN.match(text):
        return LogLine("", "", _time(own, clock), text)
    service = host = ""
    if wrapped := _PREFIX.match(text):
        service = wrapped["service"] or wrapped["pod"] or wrapped["tailed"] or wrapped["label"] or ""
        host = wrapped["host"] or ""
        text = text[wrapped.end() :]
    if text.startswith("{"):
        entry = _json_entry(text, clock)
        if entry is not None:
            return LogLine(service or entry.service, host or entry.host, entry.at, entry.message)
    at: float | None = None
    if logged := _SYSLOG.match(text):
        return LogLine(service, logged[6], _syslog_time(logged, clock), unwrap(text[logged.end() :]))
    if (stamp := _TIME.search(text, 0, _TIME_WITHIN)) is not None:
        at = _time(stamp, clock)
    elif epoch := _EPOCH.match(text):
        return LogLine(service, epoch["host"] or host, _epoch(epoch[1]), unwrap(text[epoch.end() :]))
    if not host and _PAIRS.match(text) and (named := _PAIR_HOST.search(text)):
        host = named[1]
    if logged := _ISO_SYSLOG.match(text) or _NUMBERED_SYSLOG.match(text):
        host = logged["host"]
        text = text[logged.end() :]
    return LogLine(service, host, at, unwrap(text))


_MESSAGE_KEYS: Final = ("MESSAGE", "message", "short_message", "msg", "log", "textPayload", "body", "line")
_SERVICE_KEYS: Final = ("podName", "pod_name", "pod", "compose_service", "container_name", "tag")
_HOST_KEYS: Final = ("_HOSTNAME", "hostname", "host", "server_name", "nodeName", "instance")
_INNER_KEYS: Final = ("kubernetes", "labels", "resource", "host", "attrs", "stream")
"""Keys of the nested objects in which log collectors put the names of services and hosts."""


def _json_entry(text: str, clock: Clock) -> LogLine | None:
    """Read a line in JSON: of journald, of Docker's json-file, of a logger or of a collector."""
    entry: Any = json_or_none(text)
    key = next((key for key in _MESSAGE_KEYS if key in entry), None) if isinstance(entry, dict) else None
    if key is None:
        return None
    message = _COLOUR.sub("", _journald_text(entry[key])).rstrip("\r\n")
    at = _json_time(entry, clock)
    if at is None and (stamp := _TIME.search(message, 0, _TIME_WITHIN)):
        at = _time(stamp, clock)
    # a logger has the key "msg"; under the other keys, a collector has stored a whole line
    message = join_fields({**entry, "msg": message}) if key == "msg" else unwrap(message)
    return LogLine(_named(entry, _SERVICE_KEYS).removeprefix("/"), _named(entry, _HOST_KEYS), at, message)


def _named(entry: dict[str, Any], keys: tuple[str, ...]) -> str:
    inner = [entry.get(key) for key in _INNER_KEYS]
    places = [entry, *(each for each in inner if isinstance(each, dict))]
    places += [each["labels"] for each in places[1:] if isinstance(each.get("labels"), dict)]
    if keys is _HOST_KEYS and isinstance(entry.get("host"), dict):
        places.append({"host": entry["host"].get("name")})
    found = (place.get(key) for place in places for key in keys)
    return next((each for each in found if isinstance(each, str) and each), "")


def _json_time(entry: dict[str, Any], clock: Clock) -> float | None:
    for key in TIME_KEYS:
        value = entry.get(key)
        text = str(value) if isinstance(value, str | int | float) and not isinstance(value, bool) else ""
        if key == "__REALTIME_TIMESTAMP":
            if _MICROSECONDS.fullmatch(text):
                return int(text) / 1e6
        elif stamp := _TIME.match(text):
            return _time(stamp, clock)
        elif _NUMBER.fullmatch(text):
            return _epoch(text)
    return None


def _epoch(text: str) -> float:
    """Return the Unix seconds of a time in seconds, milliseconds, microseconds or nanoseconds."""
    whole = len(text.partition(".")[0])
    return float(text) / float(10 ** max(0, 3 * ((whole - 10 + 2) // 3)))


def _journald_text(message: object) -> str:
    """Return the text of MESSAGE. journald writes invalid UTF-8 as numbers, and a repeated field as a list."""
    if isinstance(message, str):
        return message
    if isinstance(message, list):
        if all(isinstance(each, int) and 0 <= each <= 255 for each in message):  # noqa: PLR2004 - a byte
            return bytes(message).decode("utf-8", "replace")
        return " ".join(each for each in message if isinstance(each, str))
    return ""


def _time(stamp: re.Match[str], clock: Clock) -> float | None:
    at = _second(stamp.groups()[:6], stamp[8] or "", clock.zone)
    return at + float(f"0.{stamp[7]}") if at is not None and stamp[7] else at


@lru_cache(maxsize=1024)
def _second(parts: tuple[str, ...], written: str, zone: tzinfo | None) -> float | None:
    """Return a time to the second: many lines share one."""
    year, month, day, hour, minute, second = map(int, parts)
    if written == "Z":
        zone = UTC
    elif written:
        hours = int(written[1:3])
        minutes = int(written[-2:])
        away = timedelta(hours=hours, minutes=minutes)
        if hours < 24 and minutes < 60:  # noqa: PLR2004 - the range of zones
            zone = timezone(-away if written[0] == "-" else away)
    try:
        return datetime(year, month, day, hour, minute, second, tzinfo=zone).timestamp()
    except (ValueError, OverflowError, OSError):
        return None


def _syslog_time(logged: re.Match[str], clock: Clock) -> float | None:
    """Read a time without a year: the last such time before the file was written."""
    month = _MONTHS.get(logged[1])
    if month is None:
        return None
    day, hour, minute, second = (int(part) for part in logged.groups()[1:5])
    try:
        year = datetime.fromtimestamp(clock.written_at, clock.zone or UTC).year
        found = [
            datetime(each, month, day, hour, minute, second, tzinfo=clock.zone).timestamp() for each in (year, year - 1)
        ]
    except (ValueError, OverflowError, OSError):
        return None
    return found[0] if found[0] <= clock.written_at + _A_DAY else found[1]


def is_newest_first(data: bytes, clock: Clock) -> bool:
    """Tell whether lines are in reverse order, as collectors export them: no sampled timestamp may increase."""
    lines = data.splitlines()
    sample = lines[:: max(1, len(lines) // _END_LINES)]
    times: list[float] = []
    for line in sample:
        if (at := read_line(line, clock).at) is not None:
            if times and at > times[-1]:
                return False
            times.append(at)
    return len(times) > 2 and times[0] > times[-1]  # noqa: PLR2004


def with_labels(blocks: Iterable[bytes]) -> Iterator[bytes]:
    """Prefix each line with the name from the preceding heading of tail or ansible."""
    label = b""
    rest = b""
    for block in chain(blocks, (b"\n",)):
        *lines, rest = (rest + block).split(b"\n")
        found = []
        for line in lines:
            heading = _HEADING.fullmatch(line)
            label = (heading[1] or heading[2]) + b":" if heading else label
            found.append(line if heading or not line else label + line)
        yield b"".join(each + b"\n" for each in found)


def has_labels(data: bytes) -> bool:
    """Tell whether a log begins with a heading of tail or ansible."""
    return _HEADING.match(data) is not None


def last_time(data: bytes, clock: Clock) -> float | None:
    """Return the last timestamp in the final lines; ``None`` if they have none."""
    for line in data[-_END:].splitlines()[: -_END_LINES - 1 : -1]:
        at = read_line(line, clock).at
        if at is not None:
            return at
    return None
