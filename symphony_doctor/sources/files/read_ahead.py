"""Local file access with a child process that reads a large store ahead.

System calls take half of the time for a large store, and a thread would need the GIL for each. Files that the child
does not deliver, or that are requested out of order, are read directly.
"""

from __future__ import annotations

import marshal
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.sources.child_environment import child_environment
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files import read_ahead_program
from symphony_doctor.sources.files.delegating_files import DelegatingFiles
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, AccountStreams, LocalFiles

T = TypeVar("T")

_MANY: Final = 300
"""Smallest number of accounts for which starting a child process pays off."""


class FilesAhead(DelegatingFiles):
    """Files of a node on this machine."""

    def __init__(self, files: LocalFiles, position: int = 0) -> None:
        """Wrap ``files``. ``position`` is the number of local nodes that are read before this one."""
        super().__init__(files)
        # the main process is the bottleneck and needs the first node first, so later nodes get a lower priority
        self._nice = min(19, 4 + 4 * position)
        self._local = files
        self._process: subprocess.Popen[bytes] | None = None
        self._store = ""
        self._arrived: dict[str, tuple[bytes, bytes]] = {}
        self._last = ""
        # held by the thread that waits for the child; other threads read directly
        self._waiting = threading.Lock()
        self._here = threading.local()

    def read_ahead(self, store: Path) -> None:
        """Begin to read the streams of a store, where it has many accounts."""
        found = self.files.list_directory(store, MAX_ENTRIES)
        if isinstance(found, Missing) or len(found.value) < _MANY:
            return
        self._end()
        self._store = f"{store}/"
        self._arrived = {}
        self._last = ""
        # pass the checked descriptor, not the path, which could be replaced meanwhile
        with suppress(OSError, ValueError), self._local.opened(store) as folder:
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", read_ahead_program.__file__, str(folder), str(self._nice)],
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, pass_fds=(folder,),
                env=child_environment(os.environ),
            )  # fmt: skip
            getattr(self._here, "begun", []).append(self._process)

    def read_streams(self, folder: str, limit: int) -> Evidence[AccountStreams]:
        """Read the ``meta.inf`` in each directory of a folder."""
        found = self._streams(folder)
        if found is None:
            return self.files.read_streams(folder, limit)
        digest, content = found

        def read() -> Iterator[tuple[str, bytes | Missing]]:
            for name, data in sorted(marshal.loads(content).items()):  # noqa: S302 - from a process of our own
                if data is None:
                    meta = self.files.read_file(f"{folder}/{name}/meta.inf", limit)
                    yield name, meta.value if isinstance(meta, Seen) else meta
                else:
                    yield name, data

        return Seen(AccountStreams(digest, read), folder)

    async def settle(self, work: Callable[[], T], deadline: Deadline) -> T:
        """Run ``work``, then stop the child process that it started."""
        begun: list[subprocess.Popen[bytes]] = []

        def noted() -> T:
            self._here.begun = begun
            return work()

        try:
            result = await self.files.settle(noted, deadline)
        except BaseException:
            # only kill: a thread may still be reading the pipe, and closing it would block
            for each in begun:
                each.kill()
            raise
        if begun:
            self._end()
        return result

    def _streams(self, folder: str) -> tuple[bytes, bytes] | None:
        """Return the digest and the data of an account's streams from the child. Wait if they are still to come."""
        if not self._store or not folder.startswith(self._store) or not self._waiting.acquire(blocking=False):
            return None
        try:
            account = folder[len(self._store) :].partition("/")[0]
            while self._last < account and self._receive():
                pass
            return self._arrived.get(account)
        finally:
            self._waiting.release()

    def _receive(self) -> bool:
        """Replace the current batch of accounts with the next one. Return whether it has any."""
        pipe = self._process.stdout if self._process is not None else None
        head = pipe.read(4) if pipe is not None else b""
        data = pipe.read(int.from_bytes(head, "little")) if pipe is not None and len(head) == 4 else b""  # noqa: PLR2004
        try:
            # from a process of our own, by the same Python
            self._arrived = {account: (digest, content) for account, digest, content in marshal.loads(data)}  # noqa: S302
        except (EOFError, ValueError, TypeError):
            self._end()
            return False
        self._last = max(self._arrived, default=self._last)
        return bool(self._arrived)

    def _end(self) -> None:
        process = self._process
        self._process = None
        if process is not None and process.stdout is not None:
            process.kill()
            process.stdout.close()
            with suppress(subprocess.TimeoutExpired):
                process.wait(1.0)
