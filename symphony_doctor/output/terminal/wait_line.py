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

from symphony_doctor.common.polling import now
from symphony_doctor.output.terminal.prose import is_screen, write_progress

_REDRAW_SECONDS: Final = 1.0
_FIRST_MESSAGE_SECONDS: Final = 10.0
_NEXT_MESSAGE_SECONDS: Final = 60.0
_ELLIPSIS: Final = " ..."
_ERASE_LINE: Final = "\r\x1b[K"

_CURRENT_WAIT: Final[ContextVar[DisplayedWait | None]] = ContextVar("shown_wait", default=None)


class DisplayedWait:
    """A running wait. ``goal`` follows the word "waiting", and ``blocker`` is the latest reason why it goes on."""

    def __init__(self, goal: str) -> None:
        self.goal = goal
        self.blocker = ""
        self.inner: DisplayedWait | None = None
        """a wait within this one, whose line is more specific"""
        self._began_at = now()

    @property
    def reason(self) -> tuple[str, str]:
        """Return the goal and the blocker that the line shows."""
        return (self.goal, self.blocker) if self.inner is None else self.inner.reason

    @property
    def line(self) -> str:
        """Return a line such as ``Waiting 12 s for node2: it loads its streams``."""
        if self.inner is not None:
            return self.inner.line
        line = f"Waiting {now() - self._began_at:.0f} s {self.goal}"
        return f"{line}: {self.blocker}" if self.blocker else line


@asynccontextmanager
async def wait_line(goal: str, clean: Callable[[str], str], log: Callable[[str], None]) -> AsyncIterator[DisplayedWait]:
    """Show that the doctor waits for ``goal`` while the block runs. ``clean`` makes the line safe to print.

    A terminal gets one line that is updated, and erased at the end. Otherwise ``log`` gets a line for a long wait. A
    wait inside another one uses the display of the outer one.
    """
    wait = DisplayedWait(goal)
    outer = _CURRENT_WAIT.get()
    token = _CURRENT_WAIT.set(wait)
    if outer is not None:
        # the outer wait already has a display, and shows this more specific wait for now
        outer.inner = wait
        try:
            yield wait
        finally:
            outer.inner = None
            _CURRENT_WAIT.reset(token)
        return
    display = _redraw(wait, clean) if is_screen(sys.stderr) else _log_changes(wait, log)
    display_task = asyncio.create_task(display)
    try:
        yield wait
    finally:
        display_task.cancel()
        erase_wait_line()
        _CURRENT_WAIT.reset(token)


def is_wait_shown() -> bool:
    """Tell whether a wait uses the last line of the terminal."""
    return _CURRENT_WAIT.get() is not None and is_screen(sys.stderr)


def erase_wait_line() -> None:
    """Make room for a message. The line of a running wait returns below it."""
    if is_wait_shown():
        write_progress(_ERASE_LINE)


async def _redraw(wait: DisplayedWait, clean: Callable[[str], str]) -> None:
    while True:
        await asyncio.sleep(_REDRAW_SECONDS)
        width = max(shutil.get_terminal_size().columns - 1, len(_ELLIPSIS))
        write_progress(_ERASE_LINE + textwrap.shorten(clean(wait.line), width, placeholder=_ELLIPSIS))


async def _log_changes(wait: DisplayedWait, log: Callable[[str], None]) -> None:
    logged_reason = None
    await asyncio.sleep(_FIRST_MESSAGE_SECONDS)
    while True:
        if wait.reason != logged_reason:
            log(wait.line)
            logged_reason = wait.reason
        await asyncio.sleep(_NEXT_MESSAGE_SECONDS)
