"""A thread that never returns neither delays the exit of the program nor changes its status."""

from __future__ import annotations

import subprocess
import sys

import pytest

PROGRAM = """
import logging, os, signal, sys, threading
from symphony_doctor import entry
from symphony_doctor.cli import main
from symphony_doctor.engine.isolation import attempt_each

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


@pytest.mark.parametrize(
    ("statement", "number", "status"),
    [
        ("os.read(os.pipe()[0], 1)", "0", 4),
        ("print('noise', file=sys.stderr)", "0", 4),
        ("logging.warning('noise')", "0", 4),
        ("os.read(os.pipe()[0], 1)", "2", 130),
        ("os.read(os.pipe()[0], 1)", "15", 143),
    ],
)
def test_the_status_is_kept(statement: str, number: str, status: int) -> None:
    # an inherited SIG_IGN would hide the signal; -I makes the outputs buffered whatever the environment says
    handlers = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
    command = [sys.executable, "-I", "-c", handlers + PROGRAM.format(statement=statement, number=number)]

    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)

    assert (done.returncode, done.stdout) == (status, ""), done.stderr[-500:]
