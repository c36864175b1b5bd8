"""Shows on standard error what a gathering waits for, where that is a terminal and it takes long; erased at its end."""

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
from symphony_doctor.reports.progress import Read, Waiting, first_result, progress_lines
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.progress import Progress
from symphony_doctor.sources.request import Request
from symphony_doctor.terminal.prose import is_screen, write_progress
from symphony_doctor.terminal.wait_line import is_wait_shown

PATIENCE: Final = 0.5
"""Seconds after which somebody wonders what is going on."""

_PAUSE: Final = 0.1

_MANY_STREAMS: Final = 10_000
"""Streams from which on the checks take longer than ``PATIENCE``."""


class ProgressBoard(Progress):
    """What is waited for right now. Threads tell it too: each of its changes is a single one of a dictionary."""

    def __init__(
        self, nodes: Mapping[str, str], clock: Callable[[], float] = time.monotonic, redact: Callable[[str], str] = str
    ) -> None:
        self._redact = cache(redact)
        self._results: dict[str, str] = {}
        self._nodes = nodes
        self._clock = clock
        self._began = clock()
        self._waiting: dict[tuple[str, str], float] = {}
        self._files: dict[str, Read] = {}

    def begins(self, who: str, what: str, seconds: float = 0.0) -> None:
        """Note what is waited for."""
        self._waiting[who, what] = self._clock() + seconds if seconds else 0.0

    def counts(self, who: str, files: int, share: float) -> None:
        """Note how many files were read."""
        known = self._files.get(who)
        self._files[who] = Read(files, share, known.since if known is not None else self._clock())

    def ends(self, who: str, what: str) -> None:
        """Note that it is waited for no more."""
        self._waiting.pop((who, what), None)

    def finds(self, server: Evidence[Server], routes: Evidence[tuple[Route, ...]]) -> None:
        """Note the state of a server; a later one of the same server replaces it."""
        key = server.value.server_id if isinstance(server, Seen) else server.why
        self._results[key] = first_result(server, routes)

    def lines(self, size: tuple[int, int], *, stopped: bool = False) -> tuple[str, ...]:
        """Return what there is to show."""
        waiting: dict[str, list[Waiting]] = {}
        for (who, what), until in list(self._waiting.items()):
            waiting.setdefault(who, []).append(Waiting(what, until))
        now = self._clock()
        results = sorted(map(self._redact, self._results.values()))
        return progress_lines(
            waiting, self._nodes, self._files, began=self._began, now=now, size=size, stopped=stopped, results=results
        )


@asynccontextmanager
async def with_progress_display(request: Request, redact: Callable[[str], str]) -> AsyncIterator[Request]:
    """Give the request that tells of its progress, where somebody looks at standard error."""
    if not is_screen(sys.stderr) or is_wait_shown():
        yield request
        return
    board = ProgressBoard(
        _names(request.directories) or {each.text: each.text for each in request.servers}, redact=redact
    )
    control = replace(request.control, progress=board)
    drawing = asyncio.create_task(_draw(board, lambda: control.is_over))
    try:
        yield replace(request, control=control)
    finally:
        drawing.cancel()
        with suppress(asyncio.CancelledError):
            await drawing


@contextmanager
def checking_notice(cluster: Cluster) -> Iterator[None]:
    """Show a line while a large cluster is evaluated, which takes seconds."""
    is_shown = len(cluster.streams) >= _MANY_STREAMS and is_screen(sys.stderr) and not is_wait_shown()
    if is_shown:
        _write(0, (f"Checking {len(cluster.streams):,} streams",))
    try:
        yield
    finally:
        if is_shown:
            _write(1, ())


async def _draw(board: ProgressBoard, stopped: Callable[[], bool]) -> None:
    drawn = 0
    try:
        await asyncio.sleep(PATIENCE)
        while True:
            columns, lines = shutil.get_terminal_size()
            shown = board.lines((columns, lines), stopped=stopped())
            _write(drawn, shown)
            drawn = len(shown)
            await asyncio.sleep(_PAUSE)
    finally:
        if drawn:
            _write(drawn, ())


def _write(drawn: int, lines: tuple[str, ...]) -> None:
    """Write lines in the place of those drawn before (ECMA-48: cursor up, erase below)."""
    erase = f"\r\x1b[{drawn}A\x1b[J" if drawn else ""
    write_progress(erase + "".join(f"{line}\n" for line in lines))


def _names(directories: tuple[NodeDirectory, ...]) -> dict[str, str]:
    """Return what nodes are called before anything was read: the name given, else that of the directory."""
    names = {each.place: each.name or each.directory.name or each.place for each in directories}
    count = Counter(names.values())
    return {place: name if count[name] == 1 else place for place, name in names.items()}
