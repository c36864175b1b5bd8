"""Deadlines, blocking work in daemon threads, and the reasons for failed connections."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import ssl
import threading
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from typing import Final, ParamSpec, TypeVar

from msgspec import Struct

from symphony_doctor.common.errors import NotForwardedError
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.reason import Reason, sentence


def connection_failure(error: BaseException, where: str) -> Missing:
    """Return why a connection to an address failed."""
    if isinstance(error, NotForwardedError):
        return Missing.of(Reason.NOT_FORWARDED, where, str(error))
    reason = _reason(error)
    return Missing.of(reason, where, _detail(error) if reason is Reason.UNREACHABLE else "")


def describe_connection_error(error: BaseException) -> str:
    """Return a short reason why a connection failed, without its address."""
    missing = connection_failure(error, "")
    return sentence(missing.reason or Reason.UNREACHABLE, "", missing.detail)


def _reason(error: BaseException) -> Reason:
    """Classify a failed connection by the type of its error, or else by its error numbers.

    A name with several addresses has several numbers. It counts as refused if the only other errors are for an
    address family that this machine lacks.
    """
    for kind, reason in _REASONS:
        if isinstance(error, kind):
            return reason
    codes = _codes(error)
    if errno.ECONNREFUSED in codes and codes <= {errno.ECONNREFUSED, *_MISSING_ADDRESS_FAMILY}:
        return Reason.REFUSED
    if errno.ETIMEDOUT in codes:
        return Reason.CONNECT_TIMED_OUT
    if codes and codes <= {errno.EHOSTUNREACH, errno.ENETUNREACH}:
        return Reason.NO_ROUTE
    return Reason.UNREACHABLE


def _codes(error: BaseException) -> set[int]:
    """Return the error numbers of a failed connection. A name with several addresses can have several.

    asyncio combines those errors into one without ``errno``. Its text contains them, such as ``[Errno 111]``.
    """
    code = getattr(error, "errno", None)
    return {code} if code is not None else set(map(int, _ERRNO_IN_TEXT.findall(str(error))))


def _detail(error: BaseException) -> str:
    codes = set() if isinstance(error, ssl.SSLError) else _codes(error)
    # asyncio puts the address into the error text, so describe the error by its number
    text = os.strerror(min(codes)) if codes else getattr(error, "strerror", None)
    return str(text or type(error).__name__).lower()


_ERRNO_IN_TEXT: Final = lazy_pattern(r"\[Errno (\d+)\]")

_MISSING_ADDRESS_FAMILY: Final = frozenset({errno.ENETUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT})
"""Errors for an address family that this machine lacks, such as IPv6. They are not evidence about the server."""

_REASONS: Final[tuple[tuple[type[BaseException], Reason], ...]] = (
    (socket.gaierror, Reason.UNRESOLVED),
    (UnicodeError, Reason.INVALID_HOST),
    (OverflowError, Reason.INVALID_PORT),
    (ConnectionRefusedError, Reason.REFUSED),
    (ConnectionResetError, Reason.RESET),
    (BrokenPipeError, Reason.RESET),
    (TimeoutError, Reason.CONNECT_TIMED_OUT),
)


T = TypeVar("T")
P = ParamSpec("P")


LONGEST_READ: Final = 60.0
"""Seconds after which a read ends although it makes progress."""

_PROGRESS_INTERVAL: Final = 0.5
"""Seconds between two readings of the CPU time of a thread."""


class Deadline(Struct):
    """A point in time, in seconds of ``clock``, by which work must be done or have made progress.

    ``seconds`` is the original timeout, or 0 if the deadline was created from a point in time.
    """

    at: float
    seconds: float = 0.0
    clock: Callable[[], float] = time.monotonic
    extension: Callable[[], float] = float
    """returns the seconds that a large cluster gets in addition"""
    bound: float = 0.0
    """the most seconds in total for work that makes progress; 0 if progress does not move the deadline"""
    _earned: float = 0.0

    @classmethod
    def after(cls, seconds: float) -> Deadline:
        """Return the deadline so many seconds from now."""
        return cls(time.monotonic() + seconds, seconds)

    @classmethod
    def when_stalled(cls, seconds: float, bound: float = LONGEST_READ) -> Deadline:
        """Return a deadline that passes after ``seconds`` without progress, or after ``bound`` seconds in total."""
        return cls(time.monotonic() + seconds, seconds, bound=bound)

    def note_progress(self) -> None:
        """Grant the whole timeout again from now on, as far as the bound allows."""
        self._earned = self.clock() + self.seconds - self.at

    @property
    def remaining(self) -> float:
        """Return the seconds left without further progress, never negative."""
        return max(0.0, self.at + self._delay() - self.clock())

    @property
    def total(self) -> float:
        """Return the timeout, with all the time that was added to it."""
        return self.seconds + round(self._delay())

    def _delay(self) -> float:
        """Return the seconds that are added to the timeout: the extension, and what progress earned up to the bound."""
        extension = self.extension()
        return max(extension, min(extension + self._earned, self.bound - self.seconds))

    @asynccontextmanager
    async def enforced(self) -> AsyncIterator[None]:
        """Raise ``TimeoutError`` if the deadline passes during the block.

        The deadline may move meanwhile. So a timer looks at it again when it is due, and waits on if time is left.
        """
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def expire_or_wait() -> None:
            nonlocal timer
            if seconds_left := self.remaining:
                timer = loop.call_later(seconds_left, expire_or_wait)
            else:
                timeout.reschedule(loop.time())

        async with asyncio.timeout(None) as timeout:
            timer = loop.call_later(self.remaining, expire_or_wait)
            try:
                yield
            finally:
                timer.cancel()


class _ThreadActivity:
    """The CPU time of a thread. It grows during a slow read, and stands still during one that hangs."""

    def __init__(self) -> None:
        self._clock: int | None = None
        self._used: float | None = None

    def run(self, work: Callable[[], T]) -> T:
        """Run ``work`` in the current thread, which becomes the observed one."""
        if hasattr(time, "pthread_getcpuclockid"):  # macOS lacks it
            self._clock = time.pthread_getcpuclockid(threading.get_ident())
        return work()

    def has_advanced(self) -> bool:
        """Tell whether the thread has run since the previous call. Its mere start does not count."""
        before = self._used
        if self._clock is not None:
            with suppress(OSError):  # the thread has just ended
                self._used = time.clock_gettime(self._clock)
        return before is not None and self._used != before


class _DaemonThreads(ThreadPoolExecutor):
    """An executor with daemon threads, which do not delay the exit."""

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Run ``fn`` in a new daemon thread, and return the future of its result."""
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()  # from here on it can no longer be cancelled, only left behind

        def work() -> None:
            try:
                result = fn(*args, **kwargs)
            except BaseException as error:  # noqa: BLE001 - handed over to the waiting side as it is
                future.set_exception(_raisable(error))
            else:
                future.set_result(result)

        threading.Thread(target=work, daemon=True).start()
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002
        """Do nothing: a name server that never answers does not keep the doctor from ending."""


def use_daemon_threads() -> None:
    """Let the running loop resolve names in threads that it does not wait for when it ends."""
    asyncio.get_running_loop().set_default_executor(_DaemonThreads(max_workers=1))


def pause_after(used: float, least: float, *, share: float = 1.0) -> float:
    """Return the seconds to wait before the cluster is read again, after a read that took ``used`` CPU seconds.

    The wait is at least ``least`` seconds, and long enough that the doctor uses at most ``share`` of a core.
    """
    return max(least, used / share)


async def run_in_thread(work: Callable[[], T], deadline: Deadline) -> T:
    """Run blocking work in a thread, and return its result. Raise ``TimeoutError`` if it is not done by the deadline.

    While the thread uses CPU time, it counts as making progress, which can move the deadline. The thread is a
    daemon, so that a file system that never answers does not keep the doctor from ending.
    """
    if not deadline.remaining:
        raise TimeoutError
    activity = _ThreadActivity()
    future = asyncio.wrap_future(_DaemonThreads(1).submit(activity.run, work))
    try:
        while deadline.remaining and not future.done():
            await asyncio.wait({future}, timeout=min(deadline.remaining, _PROGRESS_INTERVAL))
            if future.done() or activity.has_advanced():
                deadline.note_progress()
        return await asyncio.wait_for(future, 0)  # the result if it is done, else TimeoutError at once
    finally:
        future.cancel()


def _raisable(error: BaseException) -> BaseException:
    """Return the error, or a ``RuntimeError`` in place of one that means something else to asyncio.

    A future rejects ``StopIteration``, so the caller would wait until the deadline.
    """
    if not isinstance(error, StopIteration | asyncio.CancelledError):
        return error
    replaced = RuntimeError(f"the work raised {type(error).__name__}")
    replaced.__cause__ = error
    return replaced
