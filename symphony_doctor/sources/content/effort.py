"""Rate limit, progress and cancellation of a verification, and the choice of which checksums to compute."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, Final

from symphony_doctor.model.sizes import format_size
from symphony_doctor.sources.progress import CollectionProgress
from symphony_doctor.sources.request import Verification

if TYPE_CHECKING:
    from symphony_doctor.formats.nats.message_block import Checksums, Scan

_IN_A_RUN: Final = 96 * 1024
"""Bytes whose checksums a diagnosis computes in blocks that are not suspect: some hundredths of a second."""

_SPARE: Final = 4 * 1024 * 1024
"""Bytes of identical blocks whose checksums `verify` computes in plain Python: about a second."""

_MIN_SHARE_FOR_ESTIMATE: Final = 0.02
"""The share of all bytes that must be read before the remaining time is estimated."""

_PROGRESS_LABEL: Final = "stores"


class StoppedError(Exception):
    """The caller no longer waits for the result."""


class VerificationEffort:
    """Paces one thread that reads blocks. ``verification`` is ``None`` in a diagnosis."""

    def __init__(
        self,
        verification: Verification | None,
        progress: CollectionProgress,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Prepare to pace a thread that reads message blocks: limit its rate and its checksums, and show its progress.

        ``verification`` has the options of the command `verify`, and is ``None`` in a diagnosis. Checksums in plain
        Python are slow, so the optional ones have a budget in bytes: about a second's worth for `verify`, and far
        less otherwise.
        """
        self._clock = clock
        self.is_requested = verification is not None
        self.total = 0
        """the bytes of all blocks, as far as they are known"""
        self.busy_until = clock()
        """when the thread last made progress, or will end its pause"""
        self.scan: Scan | None = None
        """the fast path for intact blocks, once ``checksums`` has loaded NumPy"""
        self._rate = verification.rate if verification is not None else None
        self._progress = progress
        self._stop = threading.Event()
        self._checksum_budget = _SPARE if self.is_requested else _IN_A_RUN
        self._bytes_read = 0
        self._began_at = self._next_read_at = clock()
        self._shown_text = ""

    def stop(self) -> None:
        """Make the thread end before its next block."""
        self._stop.set()
        self._hide()

    def spend(self, stream: str, size: int) -> None:
        """Wait until the rate allows to read ``size`` bytes, and show the progress. Raises ``StoppedError``."""
        now = self._clock()
        if self._rate is not None:
            # the work since the last block counts as a part of the pause, but a stall earns no burst
            self._next_read_at = max(self._next_read_at + size / self._rate, now)
        self.busy_until = max(self._next_read_at, now)
        if self.is_requested and stream and not self._stop.is_set():
            self._show(stream, now)
        self.pause(self.busy_until - now)
        self._bytes_read += size

    def pause(self, seconds: float) -> None:
        """Sleep for ``seconds``. Raises ``StoppedError`` after ``stop``."""
        if self._stop.wait(seconds):
            raise StoppedError

    def checksums(self, size: int, *, has_twin: bool, is_suspect: bool) -> Checksums | None:
        """Return the function that computes the checksums of a block, or ``None`` if they are not worth their time.

        With NumPy, checksums are fast, so `verify` checks every block. In plain Python they are slow, so only some
        blocks are checked. A block ``has_twin`` if another node has the same bytes.
        """
        if self.is_requested and self._numpy_checksums is not None:
            return self._numpy_checksums
        if not self._claim_slow_check(size, has_twin=has_twin, is_suspect=is_suspect):
            return None
        from symphony_doctor.formats.nats.message_block import plain_checksums  # noqa: PLC0415 - most runs need none

        return plain_checksums

    def _claim_slow_check(self, size: int, *, has_twin: bool, is_suspect: bool) -> bool:
        """Decide whether to compute the checksums of a message block of ``size`` bytes in plain Python, which is slow.

        A block that ``is_suspect``, such as one that differs from a replica of the same size, is always checked. A
        block that ``has_twin``, the same bytes on another node, matters least: two disks are unlikely to have the
        same damage. So `verify` checks every block without a twin, and a diagnosis checks no block with one. The
        remaining blocks are optional, and use up a budget.
        """
        is_verify_command = self.is_requested
        if is_suspect or (is_verify_command and not has_twin):
            return True
        if has_twin and not is_verify_command:
            return False
        # a twin in `verify`, or a block without a twin in a diagnosis, is checked while the budget lasts
        if size > self._checksum_budget:
            return False
        self._checksum_budget -= size
        return True

    @cached_property
    def _numpy_checksums(self) -> Checksums | None:
        from symphony_doctor.formats.nats.fast_hashing import load_numpy_functions  # noqa: PLC0415 - only for `verify`

        checksums, self.scan = load_numpy_functions()
        return checksums

    def _hide(self) -> None:
        if self._shown_text:
            self._progress.ends(_PROGRESS_LABEL, self._shown_text)

    def _show(self, stream: str, now: float) -> None:
        """Replace the line of progress: the bytes read, the remaining time once it can be estimated, and the stream."""
        total = max(self.total, self._bytes_read)
        seconds_left = 0.0
        if self._bytes_read > total * _MIN_SHARE_FOR_ESTIMATE:
            seconds_left = (now - self._began_at) * (total - self._bytes_read) / self._bytes_read
        estimate = f", about {seconds_left:.0f} s left" if seconds_left >= 1 else ""
        self._hide()
        self._shown_text = f"{format_size(self._bytes_read)} of {format_size(total)}{estimate}: {stream}"
        self._progress.begins(_PROGRESS_LABEL, self._shown_text)
