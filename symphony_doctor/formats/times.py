"""The times and durations that people type or paste, and all that the doctor prints.

A time without a zone is in UTC, as the doctor prints it. Only the forms of logs are local: ``2026/12/30 14:01:02`` of
nats-server, and ``Dec 30 14:01:02`` of journald. Forms such as ``01/02/2026`` have two meanings, and are refused.
"""

from __future__ import annotations

import re
import time
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta, timezone
from enum import Enum, auto
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern

_MINUTE: Final = 60
_HOUR: Final = 3600
DAY: Final = 86_400
_UNITS: Final = (
    (0.001, ("ms", "msec", "millisecond", "milliseconds")),
    (1, ("s", "sec", "secs", "second", "seconds")),
    (_MINUTE, ("m", "min", "mins", "minute", "minutes")),
    (_HOUR, ("h", "hr", "hrs", "hour", "hours")),
    (DAY, ("d", "day", "days")),
    (7 * DAY, ("w", "week", "weeks")),
    (365 * DAY, ("y", "year", "years")),
)
_DAYS_FROM_TODAY: Final = {"today": 0, "yesterday": -1}
_MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_MAX_TEXT_CHARACTERS: Final = 300
_MAX_DURATION_SECONDS: Final = 1000 * 365 * DAY
_YEARS_BETWEEN_LEAP_DAYS: Final = 8

_NUMBER: Final = lazy_pattern(r"[0-9]+(?:\.[0-9]+)?")
_AMOUNT: Final = lazy_pattern(r"([0-9]+(?:\.[0-9]+)?) ?([A-Za-z]+) ?")
_DIGITS_OF_DATE: Final = lazy_pattern(r"((?:19|20)[0-9]{6})([0-9]{4}|[0-9]{6})?")
_UNIX_TIME: Final = lazy_pattern(r"@[0-9]+(?:\.[0-9]+)?|[1-9][0-9]{9}(?:\.[0-9]+)?|[1-9](?:\.[0-9]+)?e\+0?9")
_AGE: Final = lazy_pattern(r"(?i)-(.+)|(.+) (?:ago|before this report)")
_IN_FILE_NAME: Final = lazy_pattern(r"(?:\S*[-./])?([0-9]{8}T[0-9]{6}Z)[-./]\S*|\S*[-./]([0-9]{8}T[0-9]{6}Z)")
_DAY_AND_CLOCK: Final = lazy_pattern(
    r"(?ix) (?:(?:mon|tue|wed|thu|fri|sat|sun)[ ])?"
    r"(?P<day> today | yesterday | [0-9]{4}[-/][0-9]{2}[-/][0-9]{2} | [0-9]{2}-[0-9]{2} | [a-z]{3}[ ][0-9]{1,2} )?"
    r"(?: (?:^|[ T]) (?P<clock> [0-9]{1,2}:[0-9]{2} (?::[0-9]{2} (?:[.,][0-9]+)? )? ) )?"
    r"(?: [ ]? (?P<zone> (?:UTC|GMT)? [+-][0-9]{1,2} (?::?[0-9]{2})? | [a-z]{1,5} ) (?:(?<=[0-9])[ ][a-z]{3,5})? )?"
)
_OFFSET: Final = lazy_pattern(r"(?:UTC|GMT)?([+-])([0-9]{1,2}?):?([0-5][0-9])?")


class TimeError(ValueError):
    """A text that is not a time or a duration. The message, if any, explains how to correct it."""


class TimeForm(Enum):
    """How a time was written, as far as its meaning depends on that."""

    COMPLETE = auto()
    AGE = auto()
    """``2 hours ago``"""
    DURATION = auto()
    """``2h``"""
    NUMBER = auto()
    """a duration in seconds, without the unit"""
    TIME_OF_DAY = auto()
    """``14:08``"""


class Time(Struct, frozen=True):
    """A time that was read."""

    start: float
    """in Unix seconds"""
    form: TimeForm = TimeForm.COMPLETE
    precision: int = 1
    """the seconds that the text covers: 60 for ``14:08``, a day for ``yesterday``"""
    is_zone_assumed: bool = False
    """the text has no zone, and its writer may have meant another one"""


def read_duration(text: str) -> float:
    """Return the seconds of ``90``, ``1h30m`` or ``2 hours``, which are above 0. Raises ``TimeError``."""
    text = trimmed(text)
    if _DIGITS_OF_DATE.fullmatch(text) or _UNIX_TIME.fullmatch(text):
        raise TimeError("It looks like a date. For seconds, add the unit s")
    if _NUMBER.fullmatch(text):
        seconds = float(text)
    elif not _AMOUNT.sub("", text):  # the text has nothing but pairs of a number and a unit
        seconds = sum(float(number) * _seconds_of(unit) for number, unit in _AMOUNT.findall(text))
    else:
        raise TimeError
    if not 0 < seconds <= _MAX_DURATION_SECONDS:
        raise TimeError
    return seconds


def read_time(text: str, now: float) -> Time:
    """Read a time, or a duration before ``now``. Raises ``TimeError``.

    A time without its day or year is the last such time up to ``now``, which is in Unix seconds.
    """
    text = trimmed(text)
    try:
        parsed = _read_moment(text, now) or _read_age(text, now) or _read_iso(text)
        # an absurd time must fail here, and not where it is printed
        datetime.fromtimestamp(parsed.start + parsed.precision, UTC)
    except TimeError:
        raise
    except (ValueError, OverflowError, OSError):
        raise TimeError from None
    return parsed


def trimmed(text: str) -> str:
    """Remove the text that is easily selected with a time: quotes, punctuation, the tick of an axis, and its age."""
    if len(text) > _MAX_TEXT_CHARACTERS:
        raise TimeError
    text = " ".join(text.split()).lstrip("\"'`|([").rstrip("\"'`.,:;)]")
    return re.sub(r", [0-9]+ [a-z]+ before this report$", "", text)


def _seconds_of(unit: str) -> float:
    if unit == "M":
        raise TimeError("M can mean minutes or months. Use min or d")
    for seconds, names in _UNITS:
        if unit.lower() in names:
            return seconds
    raise TimeError


def _read_moment(text: str, now: float) -> Time | None:
    """Read a point in time; return ``None`` if the text has none of these forms.

    The forms are ``now``, a Unix time, digits such as ``202612301408``, a file name with a time stamp, and a day or a
    time of day with an optional zone.
    """
    if text.lower() == "now":
        return Time(now, TimeForm.AGE)  # the same as "0 seconds ago"
    if _UNIX_TIME.fullmatch(text):
        return Time(float(text.removeprefix("@")))
    if digits := _DIGITS_OF_DATE.fullmatch(text):
        day_digits, clock_digits = digits.groups()
        return _read_iso(f"{day_digits}T{clock_digits}" if clock_digits else text)
    if file_name := _IN_FILE_NAME.fullmatch(text):
        stamp_before_suffix, stamp_at_end = file_name.groups()
        return _read_iso(stamp_before_suffix or stamp_at_end)
    return _read_calendar_time(text, now)


def _read_calendar_time(text: str, now: float) -> Time | None:
    """Read a day, a time of day or both, with an optional zone; return ``None`` if the text has another form."""
    parts = _DAY_AND_CLOCK.fullmatch(text)
    if parts is None:
        return None
    texts = parts.groupdict(default="")
    day = texts["day"]
    clock = texts["clock"]
    zone = texts["zone"]
    # a day alone can have the name of a zone, but not an offset such as -05
    has_offset = bool(zone) and not zone.isalpha()
    if clock or (day and not has_offset):
        return _read_day_and_clock(day.lower(), clock, zone, now)
    return None


def _read_age(text: str, now: float) -> Time | None:
    """Read a time that is given as its distance from ``now``: ``2 hours ago``, ``90`` or ``2h``; else ``None``."""
    if age := _AGE.fullmatch(text):
        amount = age[1] or age[2]  # the pattern has two alternatives, each with the duration as its group
        if amount == "0 s":  # the report rounds a very recent time to this
            return Time(now, TimeForm.AGE)
        return Time(now - read_duration(amount), TimeForm.AGE)
    if _NUMBER.fullmatch(text):
        return Time(now - read_duration(text), TimeForm.NUMBER)
    has_only_amounts = not _AMOUNT.sub("", text)
    looks_like_iso_date = re.match(r"[0-9]{4,8}[TW]", text)
    if has_only_amounts and not looks_like_iso_date:
        return Time(now - read_duration(text), TimeForm.DURATION)
    return None


def _read_iso(text: str) -> Time:
    """Read the other forms of ISO 8601, such as ``20261230T140800Z``."""
    moment = datetime.fromisoformat(text)
    clock = re.search(r"(?:[T ]|(?<=^[0-9]{8})-)([0-9]*)", text.replace(":", ""))
    precision_by_digit_count = {2: _HOUR, 4: _MINUTE}
    precision = precision_by_digit_count.get(len(clock[1]), 1) if clock else DAY
    return Time(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp(), precision=precision)


def _read_day_and_clock(day: str, clock: str, zone_name: str, now: float) -> Time:
    """Return the time that a day, a time of day and a zone name; each of them can be empty. Raises ``TimeError``.

    If the day or the year is missing, take the latest such time that is not after ``now``.
    """
    zone = _zone_of(zone_name) if zone_name else _default_zone(day)
    start = _latest_matching_time(day, clock, zone, now)
    precision_by_colon_count = {1: _MINUTE, 2: 1}  # in seconds: 14:08 names a minute, and 14:08:59 a second
    # the doctor prints its own times as 2026-12-30, always in UTC
    is_printed_form = bool(re.fullmatch(r"[0-9]{4}-.*", day))
    return Time(
        start,
        TimeForm.COMPLETE if day else TimeForm.TIME_OF_DAY,
        precision=precision_by_colon_count.get(clock.count(":"), DAY),
        is_zone_assumed=not zone_name and not is_printed_form,
    )


def _latest_matching_time(day: str, clock: str, zone: timezone | None, now: float) -> float:
    """Return the latest Unix time up to ``now`` that matches a day and a time of day. Raises ``TimeError``.

    At 08:00, "9:05" means yesterday. A complete date has only one match, which is returned even if it is in the future.
    """
    today = datetime.fromtimestamp(now, zone).date()
    padded_clock = re.sub("^(?=.:)", "0", clock) or "00:00"  # 9:05 becomes 09:05
    time_of_day = datetime.fromisoformat(f"{today}T{padded_clock}").time()
    latest_first = [datetime.combine(candidate, time_of_day, zone).timestamp() for candidate in _days_of(day, today)]
    if not latest_first:
        raise TimeError
    return next((candidate for candidate in latest_first if candidate <= now), latest_first[0])


def _default_zone(day: str) -> timezone | None:
    """Return the zone of a time that names none: ``None``, which is local time, for the forms of logs, else UTC."""
    is_from_log = "/" in day or day[:3] in _MONTHS
    return None if is_from_log else UTC


def _days_of(day: str, today: date) -> list[date]:
    """Return the days that a text such as ``yesterday``, ``dec 30`` or ``2026-12-30`` can mean, the latest first.

    An empty text means today or yesterday. Without a year, go back far enough to find a 29 February.
    """
    if not day:
        return [today, today - timedelta(days=1)]
    if day in _DAYS_FROM_TODAY:
        return [today + timedelta(days=_DAYS_FROM_TODAY[day])]
    *year, month, day_of_month = re.split(r"[-/ ]", day)
    month_number = _MONTHS.index(month) + 1 if month.isalpha() else int(month)
    years = [int(year[0])] if year else range(today.year, today.year - _YEARS_BETWEEN_LEAP_DAYS - 1, -1)
    days = []
    for candidate_year in years:
        with suppress(ValueError):  # that year has no such day
            days.append(date(candidate_year, month_number, int(day_of_month)))
    return days


def _zone_of(name: str) -> timezone | None:
    """Return the zone of a name or an offset; ``None`` for the local one. Raises ``TimeError``.

    An abbreviation such as IST fits several zones, so only those of this machine's zone are accepted.
    """
    name = name.upper()
    if name in {"Z", "UTC", "GMT"}:
        return UTC
    if name == "LOCAL":
        return None
    if offset := _OFFSET.fullmatch(name):
        sign, hours, minutes = offset.groups()
        shift = timedelta(hours=int(hours), minutes=int(minutes or 0))
        return timezone(-shift if sign == "-" else shift)
    if name in time.tzname:
        standard_name, _ = time.tzname
        seconds_west_of_utc = time.timezone if name == standard_name else time.altzone
        return timezone(timedelta(seconds=-seconds_west_of_utc))
    if name in {"AM", "PM"}:
        raise TimeError("Use the 24-hour clock")
    raise TimeError(f"{name} is not the zone of this machine. Use UTC, or an offset such as +01:00")
