"""The locks of one command: of its journal, and of its nodes on any host."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from symphony_doctor.changes.journal import Journal
from symphony_doctor.changes.lock import locked
from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.changes.remote_lock import locked_remotely
from symphony_doctor.errors import LockedError, UsageError


class Locks:
    """The locks that a command holds. It can ask for one again while it has it."""

    def __init__(self, journal: Journal) -> None:
        self.has_changed = False
        """the command may have changed something already"""
        self._journal = journal
        self._held: set[str] = set()

    @asynccontextmanager
    async def held(
        self, required: Iterable[NodeShell | Path] = (), others: Iterable[NodeShell] = ()
    ) -> AsyncIterator[None]:
        """Lock the journal, the ``required`` nodes and directories, and those of the ``others`` that can be written.

        Raises ``LockedError`` if another doctor holds any of them, and ``UsageError`` if a required one fails.
        """
        self._journal.prepare()
        needed = {_place(each): each for each in (self._journal.directory, *required)}
        every = {_place(each): each for each in others} | needed
        async with AsyncExitStack() as stack:
            # a fixed order, so that two doctors never block each other
            for place in sorted(every.keys() - self._held):
                try:
                    if isinstance(each := every[place], NodeShell) and each.place.host is not None:
                        await stack.enter_async_context(locked_remotely([each]))
                    else:
                        stack.enter_context(locked([Path(place)]))
                except (LockedError, UsageError) as error:
                    if place in needed or isinstance(error, LockedError):
                        raise type(error)(str(error) if self.has_changed else f"{error}. Nothing was changed") from None
                else:
                    self._held.add(place)
                    stack.callback(self._held.remove, place)
            yield


def _place(target: NodeShell | Path) -> str:
    if isinstance(target, Path):
        return os.path.realpath(target)
    return os.path.realpath(target.directory) if target.place.host is None else target.place.place
