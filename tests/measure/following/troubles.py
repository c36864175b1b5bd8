"""What hinders the doctor while it works: the journal, the processors, or a kill."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from random import Random
from threading import Event, Thread

from tests.hosts.machine import children

from . import instance
from .hosts import Site
from .shapes import BUSY, FLOODED_JOURNAL, KILLED, SLOW_JOURNAL

_SLOW_JOURNALCTL = '#!/bin/sh\nsleep 90\nexec /usr/bin/journalctl "$@"\n'
_MAX_SECONDS_BEFORE_KILL = 6.0


@contextlib.contextmanager
def troubled(site: Site, seed: int) -> Iterator[None]:
    """Make the trouble of the site's shape."""
    with contextlib.ExitStack() as stack:
        if site.shape.trouble == SLOW_JOURNAL:
            for machine in site.machines.values():
                machine.write("/usr/local/bin/journalctl", _SLOW_JOURNALCTL)
                machine.sh("chmod +x /usr/local/bin/journalctl")
                stack.callback(machine.sh, "rm -f /usr/local/bin/journalctl")
        elif site.shape.trouble == FLOODED_JOURNAL:
            site.set_for_instances(instance.FLOOD, "yes")
        elif site.shape.trouble == BUSY:
            stack.enter_context(busy_processes(len(os.sched_getaffinity(0))))
        elif site.shape.trouble == KILLED:
            ended = Event()
            delay = Random(f"kill {seed}").uniform(0, _MAX_SECONDS_BEFORE_KILL)
            Thread(target=_kill_once, args=(delay, ended), daemon=True).start()
            stack.callback(ended.set)
        yield


@contextlib.contextmanager
def busy_processes(count: int) -> Iterator[None]:
    command = ["setpriv", "--pdeathsig=KILL", "sh", "-c", "while :; do :; done"]
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
        yield


def _kill_once(delay: float, ended: Event) -> None:
    """Kill the doctor some seconds after the first entry in its journal."""
    while not ended.wait(0.3):
        for doctor in filter(_is_changing_doctor, _descendants(os.getpid())):
            if not ended.wait(delay) and _is_changing_doctor(doctor):
                os.kill(doctor, signal.SIGKILL)
            return


def _descendants(pid: int) -> Iterator[int]:
    for child in children(pid):
        yield child
        yield from _descendants(child)


def _is_changing_doctor(pid: int) -> bool:
    process = Path(f"/proc/{pid}")
    try:
        words = (process / "cmdline").read_text().split("\0")
        if "python" not in words[0] or {"fix", "join", "restart"}.isdisjoint(words):
            return False
        variables = (process / "environ").read_text().split("\0")
        home = next((text.removeprefix("HOME=") for text in variables if text.startswith("HOME=")), "")
        return Path(f"{process}/root{home}/.local/state/symphony-doctor/journal.jsonl").stat().st_size > 0
    except OSError:
        return False
