"""The timeline in a terminal: the episodes, a bar for each node, and the worst incident at the end."""

from __future__ import annotations

import re
from itertools import groupby
from typing import Final

from rich.cells import cell_len

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.timeline import DAY, Episode, Timeline
from symphony_doctor.output.reports._words import clock
from symphony_doctor.output.reports.episode_text import (
    absent_text,
    cause_text,
    episode_text,
    event_lines,
    gap_lines,
    headline_of,
    length_text,
    summary_text,
    time_of_day,
    worst_incident,
)
from symphony_doctor.output.reports.text.page import TextPage, cut
from symphony_doctor.output.reports.timeline_bars import Bar, BarState, bars_of

_GOOD: Final = ("=", "green")
_CELLS: Final = {
    BarState.UNKNOWN: (".", "dim"),
    BarState.PARTLY: ("!", "bold yellow"),
    BarState.DOWN: ("X", "bold red"),
}
_LEGEND: Final = "= working   X down   ! no quorum, or some writes failed   . no log"
_NO_BREAK: Final = "\N{NO-BREAK SPACE}"
_MAX_EVENTS: Final = 10
_MAX_NAME_WIDTH: Final = 16
_TIME_WIDTH: Final = len("02:14:07  ")


def timeline_screen(timeline: Timeline, name: str, *, width: int, color: bool, verbose: bool) -> str:
    """Return the text of `timeline`: the episodes by day, a bar for each node, gaps in the logs, and a summary."""
    page = TextPage(width)
    period = f"{clock(timeline.since)[:16]} to {clock(timeline.until)[:16]} UTC"
    page.pair((one_line(name) or "Unnamed cluster", "bold"), (period, "dim"))
    for day, episodes in groupby(timeline.episodes, key=_day_of):
        page.blank()
        page.add((day, "dim"))
        for episode in episodes:
            _add_episode(page, episode, verbose=verbose)
    page.blank()
    _add_bars(page, timeline)
    page.blank()
    for line in gap_lines(timeline):
        page.wrap([(f"{line}.", "")], hanging=2)
    _add_summary(page, timeline)
    # spaces that must not break are needed only while the lines are wrapped
    return page.text(color=color).replace(_NO_BREAK, " ")


def _day_of(episode: Episode) -> str:
    return clock(episode.at)[:10]


def _add_summary(page: TextPage, timeline: Timeline) -> None:
    """Add the counts of outages, the worst incident, and the nodes that are still absent."""
    summary = summary_text(timeline)
    worst = worst_incident(timeline.episodes)
    if worst is not None:
        page.wrap([(f"{summary}. The worst began on {_day_of(worst)}:", "bold")])
        headline = _with_unbroken_durations(headline_of(worst))
        page.wrap([(f"{time_of_day(worst.at)}  {headline}", "bold red")], hanging=_TIME_WIDTH)
    elif summary:
        has_gaps = any(map(timeline.gaps, timeline.lanes))
        page.wrap([(f"{summary}.", "bold" if has_gaps else "bold green")])
    if timeline.absent:
        page.wrap([(f"{absent_text(timeline)}.", "bold red")])


def _with_unbroken_durations(words: str) -> str:
    """Keep each duration in one line."""
    return re.sub(r"(?<=\d) (?=(?:s|min|h|d)\b)", _NO_BREAK, words)


def _add_episode(page: TextPage, episode: Episode, *, verbose: bool) -> None:
    """Add the headline of an episode, and its events. Those of a harmless absence are shown only with -v."""
    headline = _with_unbroken_durations(episode_text(episode))
    spans = [(f"{time_of_day(episode.at)}  ", ""), (headline, _headline_style(episode))]
    page.wrap(spans, hanging=_TIME_WIDTH, end=length_text(episode))
    is_harmless_absence = episode.absences and not episode.is_incident
    if verbose or not is_harmless_absence:
        _add_events(page, _events_below_headline(episode), verbose=verbose)


def _headline_style(episode: Episode) -> str:
    """Return red for an episode with an outage, yellow for any other incident, and no style for the rest."""
    if episode.outages:
        return "bold red"
    return "bold yellow" if episode.is_incident else ""


def _events_below_headline(episode: Episode) -> list[tuple[str, str]]:
    """Return the time and the text of each event of an episode, without a first one that repeats the headline."""
    events = []
    for index, (time, text) in enumerate(event_lines(episode)):
        repeats_headline = index == 0 and text == cause_text(episode)
        if not repeats_headline:
            events.append((time, text))
    return events


def _add_events(page: TextPage, events: list[tuple[str, str]], *, verbose: bool) -> None:
    """Add the first few events, each a time and a text, and a line that counts the others. With -v, add them all."""
    # a single further event takes no more room than the line that would count it
    shows_all = verbose or len(events) <= _MAX_EVENTS + 1
    shown = events if shows_all else events[:_MAX_EVENTS]
    for time, text in shown:
        page.wrap([(f"{time}  ", "dim"), (text, "")], indent=2, hanging=_TIME_WIDTH)
    if not shows_all:
        page.wrap([(f"and {len(events) - len(shown)} more events (-v lists them)", "dim")], indent=2)


def _add_bars(page: TextPage, timeline: Timeline) -> None:
    """Add a bar for each node and for the writes, then the time axis and the legend."""
    bars = bars_of(timeline)
    name_width = min(_MAX_NAME_WIDTH, max(cell_len(bar.name) for bar in bars)) + 2
    bar_width = page.width - name_width - 1
    for bar in bars:
        name = cut(bar.name, _MAX_NAME_WIDTH)
        spans = [(name + " " * (name_width - cell_len(name)), "")]
        for (symbol, style), equal_cells in groupby(_cells(bar, bar_width)):
            spans.append((symbol * len(list(equal_cells)), style))
        page.add(*spans)
    page.add((" " * name_width + _axis(timeline, bar_width), "dim"))
    page.wrap([(_LEGEND, "dim")], indent=name_width)


def _cells(bar: Bar, width: int) -> list[tuple[str, str]]:
    """Return the symbol and the style for each column of a bar. Even the shortest fault takes one column."""
    cells = [_GOOD] * width
    for stretch in bar.stretches:
        first = min(width - 1, int(stretch.begin * width))
        end = (
            round(stretch.end * width)
            if stretch.state is BarState.UNKNOWN
            else min(width, int(stretch.end * width) + 1)
        )
        cells[first:end] = [_CELLS[stretch.state]] * (end - first)
    return cells


def _axis(timeline: Timeline, width: int) -> str:
    """Return the line of time labels below the bars. The shorter the period is, the more precise they are."""
    seconds = timeline.until - timeline.since
    half_hour = DAY / 48
    # a label is a part of a time such as "2026-12-30 14:08:59"
    if seconds > 4 * DAY:
        label_part = slice(5, 10)  # month and day
    elif seconds > half_hour:
        label_part = slice(11, 16)  # hour and minute
    else:
        label_part = slice(11, 19)  # hour, minute and second
    label_width = max(10, width // 4)
    longest_label = len("|14:08:59")
    axis = ""
    for column in range(0, width - longest_label, label_width):
        time = clock(timeline.since + seconds * column / width)
        axis += f"|{time[label_part]}".ljust(label_width)
    return axis.rstrip()
