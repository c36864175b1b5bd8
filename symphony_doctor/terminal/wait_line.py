"""A status line that shows the elapsed time and the reason for a wait."""

from __future__ import annotations

import asyncio
import shutil
import sys
import textwrap
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Final

from symphony_doctor.polling import now
from symphony_doctor.terminal.prose import is_screen, write_progress

_REDRAW_SECONDS: Final = 1.0
_FIRST_MESSAGE_SECONDS: Final = 10.0
_NEXT_MESSAGE_SECONDS: Final = 60.0
_ELLIPSIS: Final = " ..."
_ERASE_LINE: Final = "\r\x1b[K"

_IS_SHOWN: Final = ContextVar("is_wait_shown", default=False)


class Wait:
    """A running wait. ``goal`` follows the word "waiting", and ``obstacle`` is the latest reason why it goes on."""

    def __init__(self, goal: str) -> None:
        self.goal = goal
        self.obstacle = ""
        self._began_at = now()

    @property
    def line(self) -> str:
        """Return a line such as ``Waiting 12 s for node2: it loads its streams``."""
        line = f"Waiting {now() - self._began_at:.0f} s {self.goal}"
        return f"{line}: {self.obstacle}" if self.obstacle else line


@asynccontextmanager
async def wait_line(goal: str, clean: Callable[[str], str], log: Callable[[str], None]) -> AsyncIterator[Wait]:
    """Show a wait during the block. ``clean`` makes its line safe to print.

    A terminal gets one line that is updated, and erased at the end. Otherwise ``log`` gets a line for a long wait.
    """
    wait = Wait(goal)
    if _IS_SHOWN.get():
        yield wait  # the outer wait keeps the line
        return
    token = _IS_SHOWN.set(True)
    showing = asyncio.create_task(_redraw(wait, clean) if is_screen(sys.stderr) else _log_changes(wait, log))
    try:
        yield wait
    finally:
        showing.cancel()
        erase_wait_line()
        _IS_SHOWN.reset(token)


def is_wait_shown() -> bool:
    """Tell whether a wait uses the last line of the terminal."""
    return _IS_SHOWN.get() and is_screen(sys.stderr)


def erase_wait_line() -> None:
    """Make room for a message. The line of a running wait returns below it."""
    if is_wait_shown():
        write_progress(_ERASE_LINE)


async def _redraw(wait: Wait, clean: Callable[[str], str]) -> None:
    while True:
        await asyncio.sleep(_REDRAW_SECONDS)
        width = max(shutil.get_terminal_size().columns - 1, len(_ELLIPSIS))
        write_progress(_ERASE_LINE + textwrap.shorten(clean(wait.line), width, placeholder=_ELLIPSIS))


async def _log_changes(wait: Wait, log: Callable[[str], None]) -> None:
    logged_obstacle = None
    await asyncio.sleep(_FIRST_MESSAGE_SECONDS)
    while True:
        if wait.obstacle != logged_obstacle:
            log(wait.line)
            logged_obstacle = wait.obstacle
        await asyncio.sleep(_NEXT_MESSAGE_SECONDS)
