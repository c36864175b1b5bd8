"""The timeline in a terminal: the episodes, a bar for each node, and the worst incident at the end."""

from __future__ import annotations

import re
from itertools import groupby
from typing import Final

from rich.cells import cell_len

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.timeline import DAY, Episode, Timeline
from symphony_doctor.reports._words import clock
from symphony_doctor.reports.episode_words import (
    absent_words,
    cause_words,
    episode_words,
    event_lines,
    gap_lines,
    headline_of,
    length_words,
    summary_words,
    time_of_day,
    worst_incident,
)
from symphony_doctor.reports.text.page import Page, cut
from symphony_doctor.reports.timeline_bars import Bar, BarState, bars_of

_GOOD: Final = ("=", "green")
_CELLS: Final = {
    BarState.UNKNOWN: (".", "dim"),
    BarState.PARTLY: ("!", "bold yellow"),
    BarState.DOWN: ("X", "bold red"),
}
_LEGEND: Final = "= working   X down   ! no quorum, or some writes failed   . no log"
_NO_BREAK: Final = "\N{NO-BREAK SPACE}"
_MAX_EVENTS: Final = 10
_LONGEST_NAME: Final = 16
_TIME: Final = len("02:14:07  ")


def timeline_screen(timeline: Timeline, name: str, *, width: int, color: bool, verbose: bool) -> str:
    """Return the timeline of a cluster in lines of at most ``width`` columns."""
    page = Page(width)
    period = f"{clock(timeline.since)[:16]} to {clock(timeline.until)[:16]} UTC"
    page.pair((one_line(name) or "Unnamed cluster", "bold"), (period, "dim"))
    for day, episodes in groupby(timeline.episodes, key=lambda each: clock(each.at)[:10]):
        page.blank()
        page.add((day, "dim"))
        for each in episodes:
            _episode(page, each, verbose=verbose)
    page.blank()
    _bars(page, timeline)
    page.blank()
    for line in gap_lines(timeline):
        page.wrap([(f"{line}.", "")], hanging=2)
    if (worst := worst_incident(timeline.episodes)) is not None:
        page.wrap([(f"{summary_words(timeline)}. The worst began on {clock(worst.at)[:10]}:", "bold")])
        page.wrap([(f"{time_of_day(worst.at)}  {_unbroken(headline_of(worst))}", "bold red")], hanging=_TIME)
    elif words := summary_words(timeline):
        page.wrap([(f"{words}.", "bold" if any(map(timeline.gaps, timeline.lanes)) else "bold green")])
    if timeline.absent:
        page.wrap([(f"{absent_words(timeline)}.", "bold red")])
    return page.text(color=color).replace(_NO_BREAK, " ")


def _unbroken(words: str) -> str:
    """Keep each duration in one line."""
    return re.sub(r"(?<=\d) (?=(?:s|min|h|d)\b)", _NO_BREAK, words)


def _episode(page: Page, episode: Episode, *, verbose: bool) -> None:
    style = "bold red" if episode.outages else "bold yellow" if episode.is_incident else ""
    spans = [(f"{time_of_day(episode.at)}  ", ""), (_unbroken(episode_words(episode)), style)]
    page.wrap(spans, hanging=_TIME, end=length_words(episode))
    if episode.absences and not episode.is_incident and not verbose:
        return
    lines = [each for at, each in enumerate(event_lines(episode)) if at or each[1] != cause_words(episode)]
    shown = lines if verbose or len(lines) <= _MAX_EVENTS + 1 else lines[:_MAX_EVENTS]
    for time, words in shown:
        page.wrap([(f"{time}  ", "dim"), (words, "")], indent=2, hanging=_TIME)
    if len(shown) < len(lines):
        page.wrap([(f"and {len(lines) - len(shown)} more events (-v lists them)", "dim")], indent=2)


def _bars(page: Page, timeline: Timeline) -> None:
    bars = bars_of(timeline)
    column = min(_LONGEST_NAME, max(cell_len(each.name) for each in bars)) + 2
    room = page.width - column - 1
    for bar in bars:
        name = cut(bar.name, _LONGEST_NAME)
        cells = (("".join(mark for mark, _ in alike), style) for (_, style), alike in groupby(_cells(bar, room)))
        page.add((name + " " * (column - cell_len(name)), ""), *cells)
    page.add((" " * column + _axis(timeline, room), "dim"))
    page.wrap([(_LEGEND, "dim")], indent=column)


def _cells(bar: Bar, room: int) -> list[tuple[str, str]]:
    """Return the marks of a bar. However short trouble was, it takes a column."""
    cells = [_GOOD] * room
    for each in bar.stretches:
        first = min(room - 1, int(each.begin * room))
        last = round(each.end * room) if each.state is BarState.UNKNOWN else min(room, int(each.end * room) + 1)
        cells[first:last] = [_CELLS[each.state]] * (last - first)
    return cells


def _axis(timeline: Timeline, room: int) -> str:
    seconds = timeline.until - timeline.since
    part = slice(5, 10) if seconds > 4 * DAY else slice(11, 16) if seconds > DAY / 48 else slice(11, 19)
    step = max(10, room // 4)
    labels = (f"|{clock(timeline.since + seconds * at / room)[part]}" for at in range(0, room - 9, step))
    return "".join(each.ljust(step) for each in labels).rstrip()
