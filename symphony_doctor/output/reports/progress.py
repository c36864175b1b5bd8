"""Progress display while evidence is gathered, one line for each node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.evidence import Evidence, Missing
from symphony_doctor.model.server import Route, Server
from symphony_doctor.model.words import join_names
from symphony_doctor.output.reports._words import plural, shorten, shorten_path

_MAX_NAME_LENGTH: Final = 24

_MIN_SHARE_FOR_ESTIMATE: Final = 0.02
"""The share of all files that must be read before the remaining time is estimated."""


class PendingActivity(Struct, frozen=True):
    """An activity that the doctor waits for. ``until`` is its deadline in seconds of the clock, or 0 if unknown."""

    what: str
    until: float


class FileReadProgress(Struct, frozen=True):
    """The number of files read from a node, and their share of all, from 0 to 1. Reading began at ``since``."""

    files: int
    share: float
    since: float

    def seconds_left(self, now: float) -> float:
        """Estimate how long the remaining files take. Return 0 if too few were read for an estimate."""
        return (now - self.since) * (1 - self.share) / self.share if self.share >= _MIN_SHARE_FOR_ESTIMATE else 0.0


def progress_lines(
    waiting: Mapping[str, Sequence[PendingActivity]],
    nodes: Mapping[str, str],
    files: Mapping[str, FileReadProgress],
    *,
    began: float,
    now: float,
    size: tuple[int, int],
    stopped: bool = False,
    results: Sequence[str] = (),
) -> tuple[str, ...]:
    """Return the progress display at the time ``now``: a heading, a line for each node, and the first results.

    ``waiting``, ``nodes`` and ``files`` have the same keys, such as the place of a node. ``nodes`` has the names of
    those that always get a line; any other key gets one only while the doctor waits for it. The lines are cut to a
    terminal of ``size`` columns and rows. ``stopped`` means that the user has interrupted the run.
    """
    width, height = size
    names = {key: shorten(name, _MAX_NAME_LENGTH) for key, name in nodes.items()}
    names |= {key: shorten_path(key, _MAX_NAME_LENGTH) for key in waiting if key not in nodes}
    name_width = max(map(len, names.values()), default=0)
    lines = []
    for key, name in names.items():
        activity = _activity_text(waiting.get(key, ()), files.get(key), now)
        lines.append(f"  {name:<{name_width}}  {activity}")

    lines = _fit_to_height(lines, results, max_lines=max(1, height - 3))
    lines.insert(0, _heading(waiting, nodes, began, now, stopped=stopped))
    return tuple(line if len(line) < width else f"{line[: max(0, width - 2)]}…" for line in lines)


def _fit_to_height(node_lines: list[str], results: Sequence[str], *, max_lines: int) -> list[str]:
    """Return the lines of the nodes, and as many results as fit below them within ``max_lines``.

    If the nodes alone need more lines, the list is cut, and one further line counts the omitted nodes.
    """
    if len(node_lines) > max_lines:
        return [*node_lines[:max_lines], f"  and {len(node_lines) - max_lines} more"]
    free_lines = max_lines - len(node_lines)
    if not results or free_lines <= 1:
        return node_lines
    result_lines = ["So far:", *(f"  {one_line(result)}" for result in results)]
    return node_lines + result_lines[:free_lines]


def first_result(server: Evidence[Server], routes: Evidence[tuple[Route, ...]]) -> str:
    """Return the state of a server, which is known long before its streams are."""
    if isinstance(server, Missing):
        return server.why
    if isinstance(routes, Missing):
        return f"{server.value.server_name} is up"
    names = sorted(route.remote_name for route in routes.value)
    return f"{server.value.server_name} is up, " + (
        f"with routes to {join_names(names)}" if names else "without routes"
    )


def _heading(
    waiting: Mapping[str, Sequence[PendingActivity]],
    nodes: Mapping[str, str],
    began: float,
    now: float,
    *,
    stopped: bool,
) -> str:
    """Return the first line of the display: the elapsed time, the finished nodes, and the time to the last deadline."""
    if stopped:
        return "Interrupted. Writing a partial report; press Ctrl-C again to cancel it"
    parts = [f"Running for {now - began:.1f} s"]
    if nodes:
        done_count = sum(not waiting.get(key) for key in nodes)
        parts.append(f"{done_count} of {plural(len(nodes), 'node')} done")
    activities = chain.from_iterable(waiting.values())
    seconds_left = max((activity.until - now for activity in activities if activity.until), default=0.0)
    if seconds_left >= 1:
        parts.append(f"at most {seconds_left:.0f} s left for this step")
    elif seconds_left > 0:
        parts.append("less than 1 s left for this step")
    return ", ".join(parts)


def _activity_text(waiting: Sequence[PendingActivity], read: FileReadProgress | None, now: float) -> str:
    """Say what the doctor waits for on one node. While it reads files, add their number and the remaining time."""
    if not waiting:
        return "done"
    # the latest activity is the most specific: a page of an answer, and not the connection that brings it
    activity = one_line(waiting[-1].what)
    if activity != "reading files" or read is None:
        return activity
    text = f"{activity}: {read.files:,} so far"
    seconds_left = read.seconds_left(now)
    return f"{text}, about {seconds_left:.0f} s left" if seconds_left >= 1 else text
