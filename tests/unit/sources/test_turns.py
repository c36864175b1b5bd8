from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import pytest

from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.files.reader_queue import QueuedFiles, ReaderQueue

T = TypeVar("T")


def take(turns: ReaderQueue, work: Callable[[], T]) -> T:
    place = turns.enter()
    try:
        return work()
    finally:
        turns.leave(place)


def test_one_reader_waits_for_another_that_gets_on(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"x")
    turns = ReaderQueue()
    order: list[str] = []
    begun = threading.Event()
    waits = threading.Event()
    files = QueuedFiles(LOCAL, turns)

    def first() -> None:
        begun.set()
        waits.wait(30)
        for _ in range(2_000):
            files.read_file(tmp_path / "file", 10)
        order.append("first")

    one = threading.Thread(target=lambda: take(turns, first))
    one.start()
    begun.wait(30)

    def second() -> None:
        waits.set()
        take(turns, lambda: order.append("second"))

    # the reader that has its turn moves for as long as this takes
    stop = threading.Event()

    def move() -> None:
        while not stop.wait(0.01):
            turns.moves += 1

    mover = threading.Thread(target=move)
    mover.start()
    two = threading.Thread(target=second)
    two.start()
    one.join(30)
    two.join(30)
    stop.set()
    mover.join(30)
    assert order == ["first", "second"]


def test_nobody_waits_for_a_reader_that_hangs() -> None:
    turns = ReaderQueue()
    begun = threading.Event()
    release = threading.Event()

    def hang() -> None:
        begun.set()
        release.wait(30)

    one = threading.Thread(target=lambda: take(turns, hang))
    one.start()
    assert begun.wait(30)
    assert take(turns, lambda: "read") == "read"
    assert one.is_alive()
    release.set()
    one.join(30)
    assert take(turns, lambda: "again") == "again"


def test_all_others_may_be_done_when_a_late_reader_looks() -> None:
    """On a busy machine, a waiting reader can be removed from the queue before it looks at it."""
    turns = ReaderQueue()
    first = turns.enter()
    turns.leave(first)
    assert turns._pass_over(turns.moves, first) == (turns.moves, first)
    alone = turns.enter()
    assert turns._pass_over(turns.moves, alone) == (turns.moves, alone)
    assert turns._line == []


def test_a_turn_ends_with_an_error() -> None:
    turns = ReaderQueue()

    def fail() -> None:
        raise OSError

    for _ in range(2):
        try:
            take(turns, fail)
        except OSError:
            continue
    assert turns._line == []


def test_who_said_what_he_reads_next_lets_those_begin_who_did_not(tmp_path: Path) -> None:
    """So the stores of all nodes are read ahead while the first one is at it."""
    turns = ReaderQueue()
    order: list[str] = []
    both = threading.Barrier(2)

    def reader(name: str) -> None:
        files = QueuedFiles(LOCAL, turns)

        def read() -> None:
            order.append(f"{name} begins")
            files.read_ahead(tmp_path)
            order.append(f"{name} goes on")

        both.wait(30)
        asyncio.run(files.settle(read, Deadline.after(30)))

    threads = [threading.Thread(target=reader, args=(name,)) for name in ("one", "other")]
    place = turns.enter()
    for thread in threads:
        thread.start()
    while len(turns._line) < 3:  # both stand in line
        turns.moves += 1
    turns.leave(place)
    for thread in threads:
        thread.join(30)
    first, second = [each.split()[0] for each in order[:2]]
    assert order == [f"{first} begins", f"{second} begins", f"{first} goes on", f"{second} goes on"]


def test_a_reader_with_many_files_lets_the_next_one_get_at_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """So each node has a part of its files read when the time is over."""
    monkeypatch.setattr("symphony_doctor.sources.files.reader_queue._TURN", 0.0)
    turns = ReaderQueue()
    order: list[str] = []
    both = threading.Barrier(2)

    def reader(name: str) -> None:
        files = QueuedFiles(LOCAL, turns)

        def read() -> None:
            for _ in range(3):
                order.append(name)
                files.give_way()

        both.wait(30)
        asyncio.run(files.settle(read, Deadline.after(30)))

    threads = [threading.Thread(target=reader, args=(name,)) for name in ("one", "other")]
    place = turns.enter()
    for thread in threads:
        thread.start()
    while len(turns._line) < 3:  # both stand in line
        turns.moves += 1
    turns.leave(place)
    for thread in threads:
        thread.join(30)
    assert order in (["one", "other"] * 3, ["other", "one"] * 3)


def test_who_does_not_get_on_is_waited_for_once() -> None:
    turns = ReaderQueue()
    hanging = turns.enter()
    second = turns.enter()
    assert turns._line == [second]
    turns.leave(second)
    turns.leave(hanging)
    assert turns._line == []
