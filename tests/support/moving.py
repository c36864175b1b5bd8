"""A cluster that changes while the doctor reads it."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Callable, Iterator

from tests.support.program import Done


@contextlib.contextmanager
def meanwhile(step: Callable[[int], None]) -> Iterator[None]:
    """Take one step after the other in a thread until the block ends."""
    over = threading.Event()
    failed: list[BaseException] = []

    def steps() -> None:
        try:
            for number in itertools.count(1):
                if over.is_set():
                    return
                step(number)
                over.wait(0.005)
        except BaseException as error:  # noqa: BLE001 - raised where it is waited for
            failed.append(error)

    thread = threading.Thread(target=steps)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
    if failed:
        raise failed[0]


def above_info(done: Done) -> list[tuple[str, str, list[str]]]:
    return [
        (each["code"], each["title"], each["nodes"]) for each in done.report["findings"] if each["severity"] != "info"
    ]
