"""Neither a thread that never returns nor the moment of a signal delays the exit or changes its status."""

from __future__ import annotations

import subprocess
import sys

import pytest

PROGRAM = """
import logging, os, signal, sys, threading
from symphony_doctor import entry
from symphony_doctor.cli import main
from symphony_doctor.diagnosis.engine.isolation import attempt_each

began = threading.Event()

def stuck():
    began.set()
    while True:
        {statement}

def send(number):
    began.wait()
    signal.pthread_kill(threading.main_thread().ident, number)

def run(_arguments):
    if {number}:
        threading.Thread(target=send, args=({number},), daemon=True).start()
    attempt_each([stuck], 600 if {number} else 0.05)
    return 4

main.run = run
entry.main()
"""


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize(
    ("statement", "number", "status"),
    [
        ("os.read(os.pipe()[0], 1)", "0", 4),
        ("print('noise', file=sys.stderr)", "0", 4),
        ("logging.warning('noise')", "0", 4),
        ("os.read(os.pipe()[0], 1)", "2", 130),
        ("os.read(os.pipe()[0], 1)", "15", 143),
        ("os.read(os.pipe()[0], 1)", "1", 129),
    ],
)
def test_the_status_is_kept(statement: str, number: str, status: int) -> None:
    # an inherited SIG_IGN would hide the signal; -I makes the outputs buffered whatever the environment says
    handlers = "import signal; signal.signal(2, signal.default_int_handler); signal.signal(1, signal.SIG_DFL)"
    command = [sys.executable, "-I", "-c", handlers + PROGRAM.format(statement=statement, number=number)]

    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)

    assert (done.returncode, done.stdout) == (status, ""), done.stderr[-500:]


LATE_WRITE = """
import atexit, io, sys, threading

is_exiting = threading.Event()
has_tried = threading.Event()

class BlockedTerminal(io.RawIOBase):
    def writable(self):
        return True

    def write(self, data):
        has_tried.set()
        threading.Event().wait()

def write_at_the_exit(write, data):
    is_exiting.wait()
    write(data)
    has_tried.set()

@atexit.register
def wait_for_the_write():
    is_exiting.set()
    if began.is_set():
        has_tried.wait()

sys.stderr = io.TextIOWrapper(io.BufferedWriter(BlockedTerminal()), line_buffering=True)
"""


@pytest.mark.parametrize(
    "call",
    [r"sys.stderr.write, 'noise\n'", r"sys.stdout.writelines, ['noise\n']", "sys.stderr.buffer.write, bytes(1 << 20)"],
)
def test_a_check_that_is_given_up_just_before_a_write_does_not_abort_the_exit(call: str) -> None:
    """The check has looked up the method, and gets the processor again only while Python exits."""
    program = LATE_WRITE + PROGRAM.format(statement=f"write_at_the_exit({call})", number=0)

    done = subprocess.run([sys.executable, "-I", "-c", program], capture_output=True, check=False, timeout=120)

    assert (done.returncode, done.stdout) == (4, b""), done.stderr[-500:]


TERMINATED_LOOP = """
import asyncio, os, signal, time
from symphony_doctor import entry
from symphony_doctor.cli import main
from symphony_doctor.output.terminal.interrupts import run_interruptible

def terminate():
    signal.raise_signal(signal.SIGTERM)

async def during_a_wakeup():
    loop = asyncio.get_running_loop()
    future, call_soon = loop.create_future(), loop.call_soon

    def interrupted(*arguments, **options):
        loop.call_soon = call_soon
        terminate()
        return call_soon(*arguments, **options)

    def wake():
        loop.call_soon = interrupted
        future.set_result(None)

    loop.call_soon(wake)
    await future

async def during_a_finalizer():
    class Garbage:
        def __del__(self):
            terminate()
    Garbage()

async def at_a_prompt():
    terminate()
    os.read(os.pipe()[0], 1)

async def bystander():
    try:
        await asyncio.Event().wait()
    finally:
        raise ConnectionError

async def work():
    _kept = asyncio.create_task(bystander())
    await asyncio.sleep(0)
    try:
        await {moment}()
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(1)  # longer than the alarm
        print("put away")

main.run = lambda _arguments: run_interruptible(work())
entry.main()
"""


@pytest.mark.parametrize("moment", ["during_a_wakeup", "during_a_finalizer", "at_a_prompt"])
def test_sigterm_ends_the_event_loop_at_any_moment(moment: str) -> None:
    command = [sys.executable, "-I", "-c", TERMINATED_LOOP.format(moment=moment)]

    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)

    assert (done.returncode, done.stdout, done.stderr) == (143, "put away\n", "")


PENDING_CLEANUP = """
import asyncio, signal, sys
from symphony_doctor import entry
from symphony_doctor.common.cleanup import needing_cleanup, uninterrupted
from symphony_doctor.cli import main
from symphony_doctor.output.terminal.interrupts import run_interruptible

signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)

async def remove(connection):
    for number in {numbers}[1:]:
        signal.raise_signal(number)
    await asyncio.sleep(1.2)  # longer than the alarm
    assert not connection.done()
    open(sys.argv[1], "w").close()

async def work():
    connection = asyncio.create_task(asyncio.Event().wait())
    with needing_cleanup():
        try:
            signal.raise_signal({numbers}[0])
            await asyncio.Event().wait()
        finally:
            await uninterrupted(remove(connection))

main.run = lambda _arguments: run_interruptible(work())
entry.main()
"""


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize(
    ("numbers", "status", "is_cleaned"),
    [([2], 130, True), ([15, 15], 143, True), ([1, 1], 129, True), ([2, 2], 130, False)],
)
def test_only_a_second_ctrl_c_ends_a_cleanup(numbers, status, is_cleaned, tmp_path) -> None:
    command = [sys.executable, "-I", "-c", PENDING_CLEANUP.format(numbers=numbers), tmp_path / "cleaned"]

    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)

    assert (done.returncode, (tmp_path / "cleaned").exists()) == (status, is_cleaned), done.stderr[-500:]
