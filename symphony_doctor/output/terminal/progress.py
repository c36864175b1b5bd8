"""The progress display on standard error while evidence is collected. Only a terminal gets it, after a short delay."""

from __future__ import annotations

import asyncio
import shutil
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import cache
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.server import Route, Server
from symphony_doctor.output.reports.progress import FileReadProgress, PendingActivity, first_result, progress_lines
from symphony_doctor.output.terminal.prose import is_screen, write_progress
from symphony_doctor.output.terminal.wait_line import is_wait_shown
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.progress import CollectionProgress
from symphony_doctor.sources.request import Request

PATIENCE: Final = 0.5
"""The seconds before the display appears."""

_REDRAW_SECONDS: Final = 0.1

_MANY_STREAMS: Final = 10_000
"""With this many streams, the checks take longer than ``PATIENCE``."""


class ProgressBoard(CollectionProgress):
    """The current activities of a collection. Threads can update it, because an update is one dictionary operation."""

    def __init__(
        self, nodes: Mapping[str, str], clock: Callable[[], float] = time.monotonic, redact: Callable[[str], str] = str
    ) -> None:
        """Begin an empty board. ``nodes`` has the names to show, and ``redact`` masks the secrets in results."""
        self._redact = cache(redact)
        self._results: dict[str, str] = {}
        self._nodes = nodes
        self._clock = clock
        self._began = clock()
        self._waiting: dict[tuple[str, str], float] = {}
        self._files: dict[str, FileReadProgress] = {}

    def begins(self, who: str, what: str, seconds: float = 0.0) -> None:
        """Note what is waited for."""
        self._waiting[who, what] = self._clock() + seconds if seconds else 0.0

    def counts(self, who: str, files: int, share: float) -> None:
        """Note how many files were read."""
        earlier = self._files.get(who)
        self._files[who] = FileReadProgress(files, share, earlier.since if earlier is not None else self._clock())

    def ends(self, who: str, what: str) -> None:
        """Note that it is waited for no more."""
        self._waiting.pop((who, what), None)

    def finds(self, server: Evidence[Server], routes: Evidence[tuple[Route, ...]]) -> None:
        """Note the state of a server; a later one of the same server replaces it."""
        key = server.value.server_id if isinstance(server, Seen) else server.why
        self._results[key] = first_result(server, routes)

    def lines(self, size: tuple[int, int], *, stopped: bool = False) -> tuple[str, ...]:
        """Return what there is to show."""
        waiting: dict[str, list[PendingActivity]] = {}
        for (who, what), until in list(self._waiting.items()):
            waiting.setdefault(who, []).append(PendingActivity(what, until))
        now = self._clock()
        results = sorted(map(self._redact, self._results.values()))
        return progress_lines(
            waiting, self._nodes, self._files, began=self._began, now=now, size=size, stopped=stopped, results=results
        )


@asynccontextmanager
async def with_progress_display(request: Request, redact: Callable[[str], str]) -> AsyncIterator[Request]:
    """Show the progress of a collection while the block runs, and yield the request that reports to the display.

    The request stays unchanged if standard error is not a terminal, or if the line of a wait already uses it.
    """
    if not is_screen(sys.stderr) or is_wait_shown():
        yield request
        return
    names = _preliminary_names(request.directories) or {server.text: server.text for server in request.servers}
    board = ProgressBoard(names, redact=redact)
    control = replace(request.control, progress=board)
    drawing_task = asyncio.create_task(_draw(board, lambda: control.is_over))
    try:
        yield replace(request, control=control)
    finally:
        drawing_task.cancel()
        with suppress(asyncio.CancelledError):
            await drawing_task


@contextmanager
def checking_notice(cluster: Cluster) -> Iterator[None]:
    """Show a line while a large cluster is evaluated, which takes seconds."""
    is_shown = len(cluster.streams) >= _MANY_STREAMS and is_screen(sys.stderr) and not is_wait_shown()
    if is_shown:
        _replace_lines(0, (f"Checking {len(cluster.streams):,} streams",))
    try:
        yield
    finally:
        if is_shown:
            _replace_lines(1, ())


async def _draw(board: ProgressBoard, is_stopped: Callable[[], bool]) -> None:
    """Redraw the board regularly after a short delay, until the task is cancelled. Then erase it."""
    drawn_count = 0
    try:
        await asyncio.sleep(PATIENCE)
        while True:
            columns, rows = shutil.get_terminal_size()
            lines = board.lines((columns, rows), stopped=is_stopped())
            _replace_lines(drawn_count, lines)
            drawn_count = len(lines)
            await asyncio.sleep(_REDRAW_SECONDS)
    finally:
        if drawn_count:
            _replace_lines(drawn_count, ())


def _replace_lines(drawn_count: int, lines: tuple[str, ...]) -> None:
    """Write lines in the place of those drawn before (ECMA-48: cursor up, erase below)."""
    erase = f"\r\x1b[{drawn_count}A\x1b[J" if drawn_count else ""
    write_progress(erase + "".join(f"{line}\n" for line in lines))


def _preliminary_names(directories: tuple[NodeDirectory, ...]) -> dict[str, str]:
    """Name the nodes before anything is read: by given name or directory, or by place if that is ambiguous."""
    names = {node.place: node.name or node.directory.name or node.place for node in directories}
    name_counts = Counter(names.values())
    return {place: name if name_counts[name] == 1 else place for place, name in names.items()}
