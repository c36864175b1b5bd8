"""Cancellation by Ctrl-C, SIGTERM and SIGHUP. Connections stay open until the work has cleaned up."""

from __future__ import annotations

import asyncio
import signal
import threading
import time
from collections.abc import Coroutine
from typing import Any, Final, TypeVar

from symphony_doctor.common.cleanup import is_cleanup_pending
from symphony_doctor.output.terminal.hangup import discard_terminal_output

T = TypeVar("T")

_INTERRUPT_SECONDS: Final = 0.5
"""Seconds after Ctrl-C in which connections and child processes are ended in order."""

_TERMINATION_SECONDS: Final = 5.0
"""The same after SIGTERM and SIGHUP, for which no person waits."""

_CLEANUP_SECONDS: Final = 30.0
"""Seconds for which a pending cleanup of the cluster can delay the exit."""

SIGNAL_STATUS: Final = 128
"""The exit status after a signal is this plus its number."""


def run_interruptible(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine. Raises ``KeyboardInterrupt`` after Ctrl-C, and ``SystemExit`` after SIGTERM or SIGHUP.

    asyncio alone cancels the work only where it awaits. At a prompt, or while the checks examine a large cluster, the
    interrupt would be lost. Only the main thread receives signals, so any other thread uses plain ``asyncio.run``.
    """
    if threading.current_thread() is not threading.main_thread():
        return asyncio.run(work)
    interruption = _Interruption()

    async def main() -> T:
        interruption.listen()
        return await work

    try:
        result = asyncio.run(main())
    except BaseException:
        # after a signal, any exception of the work is only its consequence
        if interruption.number:
            raise interruption.exception() from None
        raise
    finally:
        interruption.close()
    if interruption.number:
        raise interruption.exception()
    return result


class _Interruption:
    """The handler of the signals that end one event loop. ``number`` is the first that has arrived."""

    def __init__(self) -> None:
        self.number = 0
        self._handlers = {number: signal.getsignal(number) for number in _handled_signals()}
        self._alarm_handler = signal.getsignal(signal.SIGALRM)
        self._task: asyncio.Task[Any] | None = None
        self._received_at = 0.0
        self._has_cancelled = False
        self._has_given_up = False

    def listen(self) -> None:
        """Let the signals cancel the current task."""
        self._task = asyncio.current_task()
        for number in self._handlers:
            signal.signal(number, self._receive)

    def close(self) -> None:
        """Give the signals their former handlers back."""
        # without a signal of our own, a running alarm belongs to a signal from before ``listen``, and must stay
        if self.number:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, self._alarm_handler)
        for number, handler in self._handlers.items():
            signal.signal(number, handler)

    def exception(self) -> BaseException:
        """Return the exception that ends the program with the signal's status."""
        return KeyboardInterrupt() if self.number == signal.SIGINT else SystemExit(SIGNAL_STATUS + self.number)

    def _receive(self, number: int, _frame: object) -> None:
        """Handle a signal: cancel the work, and start the alarm that ends it by force if it does not react.

        A second Ctrl-C ends the work at once. Any other repeated signal is ignored.
        """
        if number == signal.SIGHUP:
            discard_terminal_output()
        # a signal was received before
        if self.number:
            # `timeout`, sudo and shells can deliver one termination twice; only a person insists
            if number == signal.SIGINT:
                raise KeyboardInterrupt
            return
        self.number = number
        self._received_at = time.monotonic()
        signal.signal(signal.SIGALRM, self._enforce_deadline)
        signal.setitimer(signal.ITIMER_REAL, _INTERRUPT_SECONDS)
        if self._task is not None and not self._task.get_loop().is_closed():
            # tasks that are cancelled together can fail on a connection that another has closed
            self._task.get_loop().set_exception_handler(lambda *_: None)
            self._task.get_loop().call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        # the exception of ``_enforce_deadline`` already unwinds the work; a cancellation would disturb its cleanup
        if self._task is not None and not self._has_given_up:
            self._has_cancelled = True
            self._task.cancel()

    def _enforce_deadline(self, _number: int, _frame: object) -> None:
        """Handle the alarm that follows a signal such as Ctrl-C: give the work more time, or end it by force.

        The signal has asked the event loop to cancel the main task. The work gets more time while it is cleaning up,
        until its allowed time is over. If the event loop is blocked, as at a prompt, the cancellation never arrives.
        In that case, and when the time is over, raise the exception for the signal.
        """
        allowed_seconds = self._allowed_seconds()
        # an exception in any other task would end all tasks at once, also the connections that a cleanup needs
        is_in_other_task = self._task is not None and asyncio.current_task(self._task.get_loop()) is not self._task
        # if the cancellation has been delivered, the event loop is not blocked
        can_end_in_order = self._has_cancelled or (is_cleanup_pending() and is_in_other_task)
        if can_end_in_order and time.monotonic() - self._received_at < allowed_seconds:
            # check again at the next alarm
            signal.setitimer(signal.ITIMER_REAL, _INTERRUPT_SECONDS)
            return
        self._has_given_up = True
        if signal.SIGTERM in self._handlers:
            # from now on, another SIGTERM ends the process at once
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        raise self.exception()

    def _allowed_seconds(self) -> float:
        """Return how long the work may take to end after the signal."""
        if is_cleanup_pending():
            return _CLEANUP_SECONDS
        return _INTERRUPT_SECONDS if self.number == signal.SIGINT else _TERMINATION_SECONDS


def _handled_signals() -> list[signal.Signals]:
    """Return the signals to handle. Those that are ignored, as under nohup, stay so."""
    numbers = [
        number for number in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(number) not in {signal.SIG_IGN, None}
    ]
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        numbers.append(signal.SIGINT)
    return numbers
