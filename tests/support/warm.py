"""Runs the doctor in forks of a process that has loaded it: most of the time of a short run is spent on imports.

Usage: warm.py SOCKET. Each connection sends the arguments, environment and directory of one run as a line of JSON, with
the files for its output and its network namespace; it gets the process id, then the exit status. It ends with its
standard input.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import pkgutil
import resource
import runpy
import select
import signal
import socket
import sys
import time
import unittest.mock  # noqa: F401 - for waits.py, once instead of in each fork
from pathlib import Path

import symphony_doctor
from symphony_doctor.entry import main
from symphony_doctor.lab.processes import enter

_MAX_BYTES = 1 << 20
_WAITS = str(Path(__file__).with_name("waits.py"))


def serve(connection: socket.socket) -> None:
    """Run the doctor once, tell its process id and its exit status, and end."""
    line, files, *_ = socket.recv_fds(connection, _MAX_BYTES, 3)
    order = json.loads(line)
    process = os.fork()
    if process == 0:
        run(order, files)
    connection.sendall(f"{process}\n".encode())
    connection.sendall(f"{os.waitstatus_to_exitcode(os.waitpid(process, 0)[1])}\n".encode())
    os._exit(0)


def run(order: dict[str, object], files: list[int]) -> None:
    """Become the process that was ordered."""
    *written, network = files
    if os.fstat(network).st_ino != Path("/proc/self/ns/net").stat().st_ino:
        enter(Path(f"/proc/self/fd/{network}"))
    for number, handle in enumerate((os.open(os.devnull, os.O_RDONLY), *written)):
        os.dup2(handle, number)
    program, arguments, environment, directory, memory = (
        order[key] for key in ("program", "arguments", "environment", "directory", "memory")
    )
    assert isinstance(environment, dict)
    assert isinstance(arguments, list)
    os.environ.clear()
    os.environ.update(environment)
    time.tzset()
    os.chdir(str(directory))
    assert isinstance(memory, int)
    resource.setrlimit(resource.RLIMIT_DATA, (memory, memory))
    sys.argv = [str(program), *arguments]
    if "WAITS_FILE" in environment:
        runpy.run_path(_WAITS, run_name="__main__")
    else:
        main()


def load() -> None:
    """Import every module of the doctor."""
    for module in pkgutil.walk_packages(symphony_doctor.__path__, "symphony_doctor."):
        # NumPy starts threads, which a fork does not keep
        if not module.name.endswith(("__main__", "highway_lanes", "block_scan")):
            importlib.import_module(module.name)


if __name__ == "__main__":
    load()
    gc.collect()
    gc.freeze()
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(sys.argv[1])
    listener.listen()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    sys.stdout.write("ready\n")
    sys.stdout.flush()
    while listener in select.select([listener, sys.stdin], [], [])[0]:
        connected, _ = listener.accept()
        if os.fork() == 0:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            serve(connected)
        connected.close()
