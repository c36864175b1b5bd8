"""The types of the options that take a time or a duration."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

import click

from symphony_doctor.formats.times import TimeError, TimeForm, read_duration, read_time, trimmed
from symphony_doctor.output.terminal.prose import print_notice

TIME_FLAGS: Final = frozenset({"--since", "--until", "--at"})
_MAX_WORDS: Final = 8
_DURATIONS: Final = "Expected a number of seconds or, for example, 500ms, 30s, 5m or 1h30m"
_TIMES: Final = "Expected, for example, 1h30m, 14:08, yesterday or '2026-12-24 02:00 UTC'"


class _Duration(click.ParamType[float]):
    name = "duration"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float | int):
            return float(value)
        try:
            return read_duration(str(value))
        except TimeError as error:
            self.fail(f"{value!r} is not a valid duration. {str(error) or _DURATIONS}", param, ctx)


class _Time(click.ParamType[str]):
    """A valid time. It stays a text, as its meaning can depend on the time of a bundle."""

    name = "time"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Validate a time. If it names no zone and this machine is not in UTC, print which zone is assumed."""
        try:
            parsed = read_time(str(value), time.time())
        except TimeError as error:
            self.fail(f"{value!r} is not a valid time. {str(error) or _TIMES}", param, ctx)
        is_completing = ctx is not None and ctx.resilient_parsing
        if parsed.is_zone_assumed and time.localtime(parsed.start).tm_gmtoff and not is_completing:
            print_notice(_zone_notice(trimmed(str(value)), parsed.start))
        return str(value)


def _zone_notice(text: str, start: float) -> str:
    """Name the zone in which a time was read, on a machine whose own zone is not UTC."""
    if read_time(f"{text} UTC", time.time()).start == start:
        return f"Note: {text} is read as UTC, as the doctor prints times. For local time, write '{text} local'."
    return f"Note: {text} is read as local time, as logs have it. For UTC, write '{text} UTC'."


DURATION: Final = _Duration()
TIME: Final = _Time()


def last_second(context: click.Context, option: click.Parameter, text: str | None) -> datetime | None:
    """Return the end of a time: a day or a minute includes all that began in it."""
    if text is None:
        return None
    parsed = read_time(text, time.time())
    if parsed.form is TimeForm.NUMBER:
        # it may be a year or a count, and the wrong backup would be restored
        raise click.BadParameter(f"{text!r} is not a valid time. {_TIMES}", context, option)
    return datetime.fromtimestamp(parsed.start // 1 + parsed.precision - 1, UTC)


def join_pasted_times(arguments: Sequence[str]) -> list[str]:
    """Return a command line in which a time that was pasted without quotes is one argument.

    For example, ``--since 2026-12-30 14:05`` gives the arguments ``--since`` and ``2026-12-30 14:05``. Arguments after
    ``--`` stay as they are.
    """
    joined = list(arguments)
    position = 0
    while position < len(joined) and joined[position] != "--":
        flag, equals, value = joined[position].partition("=")
        if flag in TIME_FLAGS:
            # the time begins in the same argument with --since=2026-12-30, else in the next one
            start = position if equals else position + 1
            words = [value, *joined[start + 1 :]] if equals else joined[start:]
            # this is the number of leading words that form one time
            word_count = _words_of_time(words[:_MAX_WORDS])
            if word_count > 1:
                end = start + word_count
                joined[start:end] = [" ".join(joined[start:end])]
        position += 1
    return joined


def _words_of_time(words: Sequence[str]) -> int:
    """Count the leading words that make the longest valid time. A word that names a file is not part of it."""
    for count in range(len(words), 1, -1):
        try:
            read_time(" ".join(words[:count]), time.time())
        except TimeError:
            continue
        if all(word and not os.path.lexists(word) for word in words[1:count]):
            return count
    return 1
