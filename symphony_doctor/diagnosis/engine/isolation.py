"""Isolation of third-party code, which may raise, print or never return."""

from __future__ import annotations

import importlib
import io
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from pathlib import PurePath
from typing import IO, Any, Generic, TextIO, TypeVar, cast

from msgspec import Struct

T = TypeVar("T")

PATIENCE = 6
"""A function may take this many times its limit of CPU time by the wall clock, because the host can be busy."""

_MAX_LAST_WRITE_SECONDS = 5.0
"""The wait for a write has a limit, so that a blocked standard error does not hold back the report."""

_MAX_MESSAGE_CHARACTERS = 300
"""The length at which the message of an exception is cut."""


class Failure(Struct, frozen=True):
    """The reason why a function gave no value: it raised ``error``, or it timed out and ``error`` is ``None``.

    After a timeout, ``seconds`` is how long the caller waited.
    """

    text: str
    error: BaseException | None = None
    seconds: float = 0.0


def attempt_each(functions: Iterable[Callable[[], T]], seconds: float) -> tuple[T | Failure, ...]:
    """Call the functions in order, and return for each its value, or a ``Failure`` if it raises or times out.

    A function may use ``seconds`` of CPU time, so that a busy host makes none fail. One that only waits is given up
    after ``PATIENCE`` times as long.

    All functions run in one daemon thread, because a thread for each would cost more than most of them. Python
    cannot end a thread. So if a function times out, its thread is abandoned, and the remaining functions run in a
    new one.

    What the functions print goes to standard error, because standard output is for the report alone. What an
    abandoned thread prints is discarded.
    """
    all_functions = tuple(functions)
    answers: list[T | Failure] = []
    has_abandoned_thread = False
    # a guarded output drops what an abandoned thread writes
    guarded_stderr = _guarded(sys.stderr)
    try:
        with redirect_stdout(guarded_stderr), redirect_stderr(guarded_stderr):
            while len(answers) < len(all_functions):
                batch = _Batch(all_functions[len(answers) :])
                try:
                    batch.start()
                    answers += batch.wait(seconds)
                except BaseException:  # an interrupt
                    batch.give_up()
                    raise
                finally:
                    has_abandoned_thread |= batch.is_given_up
    finally:
        if has_abandoned_thread:
            # that thread can print at any later time, so the guards stay for the rest of the process
            sys.stdout = _guarded(sys.stdout)
            sys.stderr = guarded_stderr
    return tuple(answers)


def _guarded(output: TextIO) -> TextIO:
    return output if isinstance(output, _GuardedOutput) else cast("TextIO", _GuardedOutput(output))


class _GuardedOutput:
    """An output for all threads but those that were given up.

    These would print into the report. Python also aborts at its exit if one of them holds the lock of an output.
    """

    def __init__(self, output: IO[Any]) -> None:
        self._output = output

    def write(self, data: str | bytes) -> int:
        with _permission_to_write() as is_permitted:
            return self._output.write(data) if is_permitted else len(data)

    def writelines(self, lines: Iterable[str | bytes]) -> None:
        for line in lines:
            self.write(line)

    def flush(self) -> None:
        with _permission_to_write() as is_permitted:
            if is_permitted:
                self._output.flush()

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401 - whatever a stream has
        with _permission_to_write() as is_permitted:
            value = getattr(self._output if is_permitted else io.TextIOBase(), name)
        return _GuardedOutput(value) if name == "buffer" else value


@contextmanager
def _permission_to_write() -> Iterator[bool]:
    """Yield whether the current thread may write. ``_Batch.give_up`` waits for the end of the block."""
    thread = threading.current_thread()
    if not isinstance(thread, _Batch):
        yield True
    elif thread.is_given_up:
        yield False
    else:
        with thread.writing:
            yield not thread.is_given_up


class _Batch(threading.Thread, Generic[T]):
    """Functions that run in one thread until one of them is given up."""

    def __init__(self, functions: tuple[Callable[[], T], ...]) -> None:
        super().__init__(target=self._work, name="checks", daemon=True)
        self._functions = functions
        self._answers: list[T | Failure] = []
        self._is_done = threading.Event()
        self._clock: int | None = None
        self._cpu_time_at_call = 0.0
        self.is_given_up = False
        self.writing = threading.RLock()

    def give_up(self) -> None:
        """Discard all further output of the thread, and wait for a write that it has already begun."""
        self.is_given_up = True
        if self.writing.acquire(timeout=_MAX_LAST_WRITE_SECONDS):
            self.writing.release()

    def wait(self, seconds: float) -> tuple[T | Failure, ...]:
        """Wait for the functions, and return their answers in order.

        A function times out after ``seconds`` of CPU time, or after ``PATIENCE`` times as long by the wall clock. The
        thread is then given up, and the answers end with a ``Failure`` for that function.
        """
        poll_seconds = min(seconds / 10, 0.5)
        answer_count = 0
        # polls are counted in place of seconds: a suspended machine, or a stopped process, is no reason to give up
        polls_without_answer = 0
        last_answer_at = time.monotonic()
        while not self._is_done.wait(poll_seconds):
            if len(self._answers) > answer_count:
                # the next function has begun, and gets the full time
                answer_count = len(self._answers)
                polls_without_answer = 0
                last_answer_at = time.monotonic()
                continue
            polls_without_answer += 1
            if self._cpu_time() >= seconds:
                exceeded_limit = f"{seconds:g} s of CPU time"
            elif polls_without_answer >= PATIENCE * seconds / poll_seconds:
                exceeded_limit = f"{PATIENCE * seconds:g} s"
            else:
                continue  # the function still has time
            self.give_up()
            # an answer that arrives from here on comes too late
            timely_answers = tuple(self._answers[:answer_count])
            timeout = Failure(f"timed out after {exceeded_limit}", seconds=time.monotonic() - last_answer_at)
            return (*timely_answers, timeout)
        return tuple(self._answers)

    def _cpu_time(self) -> float:
        """Return the seconds of CPU time that the present function has used; 0 where the system cannot tell."""
        try:
            return time.clock_gettime(self._clock) - self._cpu_time_at_call if self._clock is not None else 0.0
        except OSError:
            return 0.0  # the thread has just ended, and its last answer is there

    def _work(self) -> None:
        """Call the functions in order, and collect their values or exceptions, until the thread is given up."""
        # the waiting thread uses this clock, and the CPU time at each call, to time a function out
        if hasattr(time, "pthread_getcpuclockid"):  # not on macOS
            self._clock = time.pthread_getcpuclockid(threading.get_ident())
        for function in self._functions:
            if self.is_given_up:
                return
            self._cpu_time_at_call = time.thread_time()
            try:
                answer: T | Failure = function()
            except BaseException as error:  # noqa: BLE001 - whatever it is, the one who waits must hear of it
                log_traceback(error)
                answer = Failure(describe(error), error)
            self._answers.append(answer)
        self._is_done.set()


def log_traceback(error: BaseException) -> None:
    """Log the traceback of an error in code of others, for ``--debug``."""
    import logging  # noqa: PLC0415 - only where something fails: start-up time

    logging.getLogger(__name__).debug("a check or its module failed", exc_info=error)


def describe(error: BaseException) -> str:
    """Return what was raised and where. The values of variables are left out, because they may be anything."""
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if not _is_machinery(frame.filename)]
    if not frames:
        return describe_exception(error)
    innermost = frames[-1]
    place = f"in {innermost.name}, line {innermost.lineno} of {PurePath(innermost.filename).name}"
    return f"{describe_exception(error)} {place}"


def _is_machinery(filename: str) -> bool:
    """Tell whether a file is this module or a part of importlib, which only call the third-party code."""
    # the names come from code objects, because modules in an archive have another __file__
    machinery_files = {function.__code__.co_filename for function in (_is_machinery, importlib.import_module)}
    return filename in machinery_files or filename.startswith("<frozen importlib")


def describe_exception(error: BaseException) -> str:
    """Return the type and the message of an exception. A long message is cut."""
    try:
        message = str(error)
    except Exception:  # noqa: BLE001 - a third-party exception can have a broken __str__
        message = ""
    shortened = message if len(message) <= _MAX_MESSAGE_CHARACTERS else f"{message[:_MAX_MESSAGE_CHARACTERS]} …"
    return f"{type(error).__name__}: {shortened}" if shortened else type(error).__name__
