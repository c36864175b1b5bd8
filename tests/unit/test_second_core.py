"""A forked copy computes beside the doctor; whatever becomes of it, the result is the same and no process is left."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(
    not hasattr(os, "sched_getaffinity") or len(os.sched_getaffinity(0)) < 2, reason="there is no second core"
)

# a process of its own: the workers of pytest have threads
PROGRAM = """
import os, signal, threading, time
from symphony_doctor.workflows.second_core import on_second_core
doctor = os.getpid()
def where():
    return "here" if os.getpid() == doctor else "copy"
def show(compute):
    with on_second_core(compute) as result:
        print(result())
try:
    {}
except (KeyboardInterrupt, ValueError) as error:
    print(repr(error))
finally:
    print("children:", repr(open(f"/proc/self/task/{{doctor}}/children").read()))
"""


@pytest.mark.parametrize(
    ("statement", "printed"),
    [
        ("show(where)", "copy"),
        ("show(lambda: where() * 100_000)", "copy" * 100_000),
        ("show(lambda: where() == 'copy' and os.kill(os.getpid(), signal.SIGKILL) or where())", "here"),
        ("show(lambda: int(where()))", "ValueError(\"invalid literal for int() with base 10: 'here'\")"),
        ("threading.Thread(target=time.sleep, args=(60,), daemon=True).start(); show(where)", "here"),
        ("os.sched_setaffinity(0, [min(os.sched_getaffinity(0))]); show(where)", "here"),
        ("show(lambda: os.kill(doctor, signal.SIGINT) or time.sleep(600))", "KeyboardInterrupt()"),
    ],
    ids=["usual", "large", "killed", "error", "another thread", "one core", "interrupt"],
)
def test_the_result_is_there_and_the_copy_is_gone(statement: str, printed: str) -> None:
    command = [sys.executable, "-I", "-c", PROGRAM.format(statement)]

    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)

    assert done.stdout.splitlines() == [printed, "children: ''"]
    assert not done.stderr
