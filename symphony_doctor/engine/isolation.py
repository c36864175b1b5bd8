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
"""How many times its CPU time a function may take by the clock: it may wait for a busy host, but not for ever."""

_LAST_WRITE_SECONDS = 5.0
"""The wait for a write has a limit, so that a blocked standard error does not hold back the report."""

_LONGEST = 300
"""Characters of an error's own words that are passed on."""


class Failure(Struct, frozen=True):
    """Why a function gave no value, in a sentence. ``error`` is ``None`` where it did not return.

    ``seconds`` is how long it was waited for then.
    """

    text: str
    error: BaseException | None = None
    seconds: float = 0.0


def attempt_each(functions: Iterable[Callable[[], T]], seconds: float) -> tuple[T | Failure, ...]:
    """Return what each function returns, or a ``Failure`` where it raises or does not return.

    A function may use ``seconds`` of CPU time, so that a busy host fails none. One that waits is given up after
    ``PATIENCE`` times as long.

    They run one after the other in one thread, as a thread for each would cost more than most of them. One
    that does not return is left behind with its thread, which Python cannot end, and the rest goes on in
    another. As daemons they do not keep the process from ending. What is printed goes to standard error, as
    standard output holds the report alone. What a thread prints that was left behind is discarded.
    """
    every = tuple(functions)
    answers: list[T | Failure] = []
    is_any_left_behind = False
    output = _guarded(sys.stderr)
    try:
        with redirect_stdout(output), redirect_stderr(output):
            while len(answers) < len(every):
                batch = _Batch(every[len(answers) :])
                try:
                    batch.start()
                    answers += batch.wait(seconds)
                except BaseException:  # an interrupt
                    batch.give_up()
                    raise
                finally:
                    is_any_left_behind |= batch.is_given_up
    finally:
        if is_any_left_behind:
            sys.stdout = _guarded(sys.stdout)
            sys.stderr = output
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
        self._began = 0.0
        self.is_given_up = False
        self.writing = threading.RLock()

    def give_up(self) -> None:
        """Discard all further output of the thread, and wait for a write that it has already begun."""
        self.is_given_up = True
        if self.writing.acquire(timeout=_LAST_WRITE_SECONDS):
            self.writing.release()

    def wait(self, seconds: float) -> tuple[T | Failure, ...]:
        """Return all answers, or those up to the first that does not come in time: a ``Failure``, and the last."""
        pause = min(seconds / 10, 0.5)
        answered = 0
        pauses = 0
        since = time.monotonic()
        # counted by pauses, not by a clock: a suspended machine, or a stopped process, is no reason to give up
        while not self._is_done.wait(pause):
            if len(self._answers) > answered:
                answered = len(self._answers)
                pauses = 0
                since = time.monotonic()
                continue
            pauses += 1
            if self._cpu_time() >= seconds:
                limit = f"{seconds:g} s of CPU time"
            elif pauses >= PATIENCE * seconds / pause:
                limit = f"{PATIENCE * seconds:g} s"
            else:
                continue
            self.give_up()
            # what it still answers comes too late
            before = tuple(self._answers[:answered])
            return (*before, Failure(f"timed out after {limit}", seconds=time.monotonic() - since))
        return tuple(self._answers)

    def _cpu_time(self) -> float:
        """Return the seconds of CPU time that the present function has used; 0 where the system cannot tell."""
        try:
            return time.clock_gettime(self._clock) - self._began if self._clock is not None else 0.0
        except OSError:
            return 0.0  # the thread has just ended, and its last answer is there

    def _work(self) -> None:
        if hasattr(time, "pthread_getcpuclockid"):  # not on macOS
            self._clock = time.pthread_getcpuclockid(threading.get_ident())
        for function in self._functions:
            if self.is_given_up:
                return
            self._began = time.thread_time()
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
    """Say what was raised and where, without values of variables: they may be anything."""
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if not _is_machinery(frame.filename)]
    place = f" in {frames[-1].name}, line {frames[-1].lineno} of {PurePath(frames[-1].filename).name}" if frames else ""
    return f"{describe_exception(error)}{place}"


def _is_machinery(filename: str) -> bool:
    """Tell the files that run and import the code of others from that code."""
    # as the code has it: modules in an archive have another __file__
    own = {each.__code__.co_filename for each in (_is_machinery, importlib.import_module)}
    return filename in own or filename.startswith("<frozen importlib")


def describe_exception(error: BaseException) -> str:
    """Return type and words of an error, the words cut to what can be read."""
    try:
        words = str(error)
    except Exception:  # noqa: BLE001 - an error of somebody else need not even have words
        words = ""
    short = words if len(words) <= _LONGEST else f"{words[:_LONGEST]} …"
    return f"{type(error).__name__}: {short}" if short else type(error).__name__
