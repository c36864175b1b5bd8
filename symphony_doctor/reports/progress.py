"""Progress display while evidence is gathered, one line for each node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.evidence import Evidence, Missing
from symphony_doctor.model.server import Route, Server
from symphony_doctor.model.words import join_names
from symphony_doctor.reports._words import plural, shorten, shorten_path

_LONGEST: Final = 24

_ENOUGH: Final = 0.02
"""The share of all files from which on the time of the others can be told."""


class Waiting(Struct, frozen=True):
    """Something that is waited for, until ``until`` (the clock's seconds) at the most, 0 where that is not known."""

    what: str
    until: float


class Read(Struct, frozen=True):
    """What was read of a node so far: files, and their share of all, from 0 to 1; ``since`` is the clock's seconds."""

    files: int
    share: float
    since: float

    def left(self, now: float) -> float:
        """Return about how many seconds the others still take, 0 where that cannot be told yet."""
        return (now - self.since) * (1 - self.share) / self.share if self.share >= _ENOUGH else 0.0


def progress_lines(
    waiting: Mapping[str, Sequence[Waiting]],
    nodes: Mapping[str, str],
    files: Mapping[str, Read],
    *,
    began: float,
    now: float,
    size: tuple[int, int],
    stopped: bool = False,
    results: Sequence[str] = (),
) -> tuple[str, ...]:
    """Return the lines of one moment, for a terminal of ``size`` columns and lines.

    ``nodes`` are the names of those that always have a line, by who they are; others have one while they are
    waited for. ``results`` follow as far as there is room.
    """
    width, height = size
    others = {who: shorten_path(who, _LONGEST) for who in waiting if who not in nodes}
    names = {who: shorten(name, _LONGEST) for who, name in nodes.items()} | others
    column = max(map(len, names.values()), default=0)
    lines = [f"  {name:<{column}}  {_words(waiting.get(who, ()), files.get(who), now)}" for who, name in names.items()]
    room = max(1, height - 3)
    if len(lines) > room:
        lines = [*lines[:room], f"  and {len(lines) - room} more"]
    if results and len(lines) + 1 < room:
        lines += ["So far:", *(f"  {one_line(each)}" for each in results)][: room - len(lines)]
    every = [_head(waiting, nodes, began, now, stopped=stopped), *lines]
    return tuple(line if len(line) < width else f"{line[: max(0, width - 2)]}…" for line in every)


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


def _head(
    waiting: Mapping[str, Sequence[Waiting]], nodes: Mapping[str, str], began: float, now: float, *, stopped: bool
) -> str:
    if stopped:
        return "Interrupted. Writing a partial report; press Ctrl-C again to cancel it"
    left = max((each.until - now for every in waiting.values() for each in every if each.until), default=0.0)
    done = sum(not waiting.get(who) for who in nodes)
    parts = [f"Running for {now - began:.1f} s"]
    if nodes:
        parts.append(f"{done} of {plural(len(nodes), 'node')} done")
    if left > 0:
        parts.append(f"at most {left:.0f} s left for this step" if left >= 1 else "less than 1 s left for this step")
    return ", ".join(parts)


def _words(waiting: Sequence[Waiting], read: Read | None, now: float) -> str:
    if not waiting:
        return "done"
    # what began last says most: a page of an answer, and not the connection that brings it
    what = one_line(waiting[-1].what)
    if what != "reading files" or read is None:
        return what
    left = read.left(now)
    return f"{what}: {read.files:,} so far{f', about {left:.0f} s left' if left >= 1 else ''}"
