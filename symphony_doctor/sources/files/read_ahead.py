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

_MIN_ACCOUNTS: Final = 300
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
        self._batch: dict[str, tuple[bytes, bytes]] = {}
        self._last_account = ""
        # held by the thread that waits for the child; other threads read directly
        self._waiting = threading.Lock()
        self._thread_state = threading.local()

    def read_ahead(self, store: Path) -> None:
        """Start a child process that reads the streams of a store, if the store has enough accounts to pay for it.

        If the process cannot start, the files are read directly later.
        """
        accounts = self.files.list_directory(store, MAX_ENTRIES)
        if isinstance(accounts, Missing) or len(accounts.value) < _MIN_ACCOUNTS:
            return
        # end the reading of an earlier store, and forget what it has delivered
        self._stop_child()
        self._store = f"{store}/"
        self._batch = {}
        self._last_account = ""
        # pass the checked descriptor, not the path, which could be replaced meanwhile
        with suppress(OSError, ValueError), self._local.opened(store) as folder:
            numbers = (folder, self._nice, *self._local.credentials)
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", read_ahead_program.__file__, *map(str, numbers)],
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, pass_fds=(folder,),
                env=child_environment(os.environ),
            )  # fmt: skip
            # ``settle`` stops the children that its thread has started
            getattr(self._thread_state, "children", []).append(self._process)

    def read_streams(self, folder: str, limit: int) -> Evidence[AccountStreams]:
        """Return the ``meta.inf`` of each stream in an account's folder, from the child process if it has them.

        An account or a file that the child has not delivered is read directly.
        """
        from_child = self._streams_from_child(folder)
        if from_child is None:
            return self.files.read_streams(folder, limit)
        # the content has the data of each meta.inf by stream name, or None for a file that the child has not read
        digest, content = from_child

        def read() -> Iterator[tuple[str, bytes | Missing]]:
            for name, data in sorted(marshal.loads(content).items()):  # noqa: S302 - from a process of our own
                if data is None:
                    meta = self.files.read_file(f"{folder}/{name}/meta.inf", limit)
                    yield name, meta.value if isinstance(meta, Seen) else meta
                else:
                    yield name, data

        return Seen(AccountStreams(digest, read), folder)

    async def settle(self, work: Callable[[], T], deadline: Deadline) -> T:
        """Run ``work``, then stop any child process that it has started through ``read_ahead``."""
        children: list[subprocess.Popen[bytes]] = []

        def work_and_track_children() -> T:
            # ``read_ahead`` runs in this thread, and adds its child process to this list
            self._thread_state.children = children
            return work()

        try:
            result = await self.files.settle(work_and_track_children, deadline)
        except BaseException:
            # only kill: a thread may still be reading the pipe, and closing it would block
            for child in children:
                child.kill()
            raise
        if children:
            self._stop_child()
        return result

    def _streams_from_child(self, folder: str) -> tuple[bytes, bytes] | None:
        """Return the digest and the data of an account's streams from the child. Wait if they are still to come.

        Return ``None`` if the child does not deliver them, or if another thread is already waiting for it.
        """
        is_in_store = bool(self._store) and folder.startswith(self._store)
        if not is_in_store or not self._waiting.acquire(blocking=False):
            return None
        try:
            account, _, _ = folder.removeprefix(self._store).partition("/")
            # the child sends batches of accounts in sorted order. Receive them until the batch can have this account,
            # or the child has no more
            while self._last_account < account and self._receive():
                pass
            return self._batch.get(account)
        finally:
            self._waiting.release()

    def _receive(self) -> bool:
        """Replace the current batch of accounts with the next one. Return whether it has any."""
        pipe = self._process.stdout if self._process is not None else None
        length = pipe.read(4) if pipe is not None else b""
        data = pipe.read(int.from_bytes(length, "little")) if pipe is not None and len(length) == 4 else b""  # noqa: PLR2004
        try:
            # from a process of our own, by the same Python
            self._batch = {account: (digest, content) for account, digest, content in marshal.loads(data)}  # noqa: S302
        except (EOFError, ValueError, TypeError):
            self._stop_child()
            return False
        self._last_account = max(self._batch, default=self._last_account)
        return bool(self._batch)

    def _stop_child(self) -> None:
        process = self._process
        self._process = None
        if process is not None and process.stdout is not None:
            process.kill()
            process.stdout.close()
            with suppress(subprocess.TimeoutExpired):
                process.wait(1.0)
