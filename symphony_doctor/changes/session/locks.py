"""The locks of one command: of its journal, and of its nodes on any host."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session.journal import Journal
from symphony_doctor.changes.session.lock import locked
from symphony_doctor.changes.session.remote_lock import locked_remotely
from symphony_doctor.common.errors import LockedError, UsageError


class Locks:
    """The locks that a command holds. They are reentrant: a nested block skips those that are held already."""

    def __init__(self, journal: Journal) -> None:
        self.has_changed = False
        """the command may have changed something already"""
        self._journal = journal
        self._held_locations: set[str] = set()
        """the locked directories: a real path, or the host and path of a remote one"""

    @asynccontextmanager
    async def held(
        self, required: Iterable[NodeShell | Path] = (), others: Iterable[NodeShell] = ()
    ) -> AsyncIterator[None]:
        """Lock the journal and the ``required`` nodes and directories during a block, and the ``others`` if possible.

        Locks that this command already holds are skipped. Raises ``LockedError`` if another doctor holds any of the
        locks, and ``UsageError`` if a required lock cannot be taken for another reason.
        """
        self._journal.prepare()
        required_targets = {_location_of(target): target for target in (self._journal.directory, *required)}
        optional_targets = {_location_of(shell): shell for shell in others}
        targets = optional_targets | required_targets
        async with AsyncExitStack() as stack:
            # a fixed order, so that two doctors never block each other
            for location in sorted(targets.keys() - self._held_locations):
                await self._acquire(stack, location, targets[location], is_required=location in required_targets)
            yield

    async def _acquire(
        self, stack: AsyncExitStack, location: str, target: NodeShell | Path, *, is_required: bool
    ) -> None:
        """Lock a local or remote directory until ``stack`` closes, and record its ``location`` as held meanwhile.

        Raises ``LockedError`` if another doctor holds the lock. Any other failure raises ``UsageError`` if the lock is
        required, and is ignored otherwise.
        """
        try:
            if isinstance(target, NodeShell) and target.place.host is not None:
                await stack.enter_async_context(locked_remotely([target]))
            else:
                stack.enter_context(locked([Path(location)]))
        except (LockedError, UsageError) as error:
            if is_required or isinstance(error, LockedError):
                message = str(error) if self.has_changed else f"{error}. Nothing was changed"
                raise type(error)(message) from None
        else:
            self._held_locations.add(location)
            stack.callback(self._held_locations.remove, location)


def _location_of(target: NodeShell | Path) -> str:
    """Return the key of a lock: the real path of a local directory, or the host and path of a remote one."""
    if isinstance(target, Path):
        return os.path.realpath(target)
    if target.place.host is None:
        return os.path.realpath(target.directory)
    return target.place.place
