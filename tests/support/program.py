"""The installed program, run with bounds; what it may never show; and what a directory holds."""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import hashlib
import io
import json
import os
import re
import resource
import shutil
import signal
import socket
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from symphony_doctor.cli import main
from tests.support import waits

# with `python -m` the source tree would stand before it on the path
PROGRAM = Path(os.environ.get("SYMPHONY_DOCTOR_PROGRAM") or Path(sys.executable).with_name("symphony-doctor"))
"""The single executable file is tested by that variable."""

MEMORY = 2 << 30
"""Bytes of data that a run gets. A limit on the address space would count the 64 MB that each thread only reserves."""

_SEED = re.compile(r"\bS[NCOAUX][A-Z2-7]{56}\b")
_PR_CAPBSET_DROP = 24
_CAP_DAC_OVERRIDE = 1
_CAP_DAC_READ_SEARCH = 2


def free_port() -> int:
    """Return a port of loopback that nothing listens on."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


@dataclass(frozen=True)
class Done:
    """One run that has ended."""

    status: int
    out: str
    err: str
    waited: float | None = None
    """Seconds of the timeouts and pauses that it waited through, where they were counted; see ``waits.py``."""

    @property
    def report(self) -> dict[str, Any]:
        """The document, where the format is JSON."""
        assert self.out, (self.status, self.err)
        document: dict[str, Any] = json.loads(self.out)
        return document

    @property
    def codes(self) -> set[str]:
        """The codes of all findings."""
        return {finding["code"] for finding in self.report["findings"]}

    def findings(self, code: str) -> list[dict[str, Any]]:
        """The findings of one check."""
        return [finding for finding in self.report["findings"] if finding["code"] == code]

    def check(self, code: str) -> dict[str, Any]:
        """What became of one check."""
        found: dict[str, Any] = next(each for each in self.report["checks"] if each["code"] == code)
        return found


_before: dict[str, Any] = {}
"""The command that ran last, and how many seconds it took."""


@contextlib.contextmanager
def _in_turn(command: list[str]) -> Iterator[None]:
    """Run what is inside; if the same was run just before, pause first for as long as that took.

    A test that looks again waits for a change, and other tests need the processor.
    """
    if _before.get("command") == command:
        time.sleep(_before["seconds"])
    began = time.monotonic()
    yield
    _before.update(command=command, seconds=time.monotonic() - began)


def doctor(
    *arguments: str | Path,
    environment: dict[str, str] | None = None,
    directory: Path | None = None,
    powerless: bool = False,
    within: float = 300.0,
    is_new: bool = False,
    counts_waits: bool = False,
) -> Done:
    """Run it to its end with bounded memory; no run may show a traceback or a seed, whatever it was given.

    ``powerless`` takes from root what an ordinary user has not: reading what permissions forbid. Most runs are forks of
    a process that has loaded the program; ``is_new`` starts one as users do. ``within`` only ends a run that hangs:
    what a run may wait for is asserted of ``Done.waited``, which needs ``counts_waits``.
    """
    own = {"NO_COLOR": "1", **(environment or {})}
    command = [str(each) for each in arguments]
    place = directory or Path.cwd()
    command += () if counts_waits else _patience(command)
    has_new_python = any(name[:6] == "PYTHON" and os.environ.get(name) != value for name, value in own.items())
    is_own = is_new or powerless or has_new_python or "SYMPHONY_DOCTOR_PROGRAM" in os.environ
    program = [sys.executable, "-P", waits.__file__] if counts_waits else [str(PROGRAM)]
    with _in_turn(command), tempfile.NamedTemporaryFile() if counts_waits else contextlib.nullcontext() as sums:
        if sums is not None:
            own[waits.VARIABLE] = sums.name
        if is_own:
            done = subprocess.run(
                [*program, *command],
                capture_output=True,
                timeout=within,
                check=False,
                cwd=place,
                env={**os.environ, **own},
                preexec_fn=bounds(powerless=powerless),
            )
            status = done.returncode
            out = done.stdout.decode()
            err = done.stderr.decode()
        else:
            status, out, err = _forked(command, {**os.environ, **own}, place, within)
        waited = None if sums is None else max(map(float, sums.read().split()), default=0.0)
    assert_clean(out + err)
    return Done(status, out, err, waited)


def _patience(command: list[str]) -> tuple[str, ...]:
    """Return a longer timeout for a command that reads other hosts: on a busy machine that takes over 5 s."""
    is_remote = any(re.search(r"(ssh|docker)://", each) for each in command)
    has_own = any(each.startswith(("--timeout", "--help")) for each in command)
    is_diagnosis = command[:1] in (["run"], ["fix"], ["verify"]) or command[:2] == ["bundle", "collect"]
    return ("--timeout", "30s") if is_remote and is_diagnosis and not has_own else ()


def _forked(arguments: list[str], environment: dict[str, str], directory: Path, within: float) -> tuple[int, str, str]:
    """Run it in a fork of a process that has loaded it; see ``warm.py``."""
    order = {
        "program": str(PROGRAM),
        "arguments": arguments,
        "environment": environment,
        "directory": str(directory),
        "memory": MEMORY,
    }
    with (
        tempfile.TemporaryFile() as out,
        tempfile.TemporaryFile() as err,
        Path("/proc/thread-self/ns/net").open() as network,
        socket.socket(socket.AF_UNIX) as connection,
    ):
        connection.connect(str(_warm()))
        socket.send_fds(connection, [json.dumps(order).encode()], [each.fileno() for each in (out, err, network)])
        connection.settimeout(within)
        with connection.makefile() as answers:
            process = int(answers.readline())
            try:
                status = int(answers.readline())
            except TimeoutError:
                os.kill(process, signal.SIGKILL)
                raise subprocess.TimeoutExpired([PROGRAM, *arguments], within) from None
        out.seek(0)
        err.seek(0)
        return status, out.read().decode(), err.read().decode()


@cache
def _warm() -> Path:
    """Start the process that is forked for each run, once, and return its socket."""
    folder = Path(tempfile.mkdtemp(prefix="doctor-"))
    place = folder / "socket"
    process = subprocess.Popen(
        [sys.executable, "-P", Path(__file__).with_name("warm.py"), place],
        # of Python's variables, only that for the guard and the tap: the first test may have set others
        env={name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        | {"PYTHONPATH": str(Path(__file__).with_name("startup"))},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    assert process.stdout is not None
    assert process.stdout.readline() == b"ready\n"
    atexit.register(_end, process, folder)
    return place


def _end(process: subprocess.Popen[bytes], folder: Path) -> None:
    process.communicate()
    shutil.rmtree(folder)


def call(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run it in this process, by its very entry point: most of the time of a short run is spent on the start."""
    command = list(map(str, arguments))
    out, err = (io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True) for _ in range(2))
    with _in_turn(command), contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        status = main.run(command)
    return subprocess.CompletedProcess(command, status, *(_written(each) for each in (out, err)))


def _written(stream: io.TextIOWrapper) -> str:
    stream.seek(0)
    return stream.read()


def lab_service(root: Path, before: str = "") -> str:
    """Return the value of ``--service`` that stops and starts the nodes of a lab.

    ``before`` is shell code that runs first, with the action as ``$1`` and the directory as ``$2``.
    """
    if not before:
        return f"{PROGRAM} lab {{action}} {{directory}} --dir {root}"
    script = root / "service"
    script.write_text(f'{before}\nexec {PROGRAM} lab "$@" --dir {root}\n')
    return f"sh {script} {{action}} {{directory}}"


FIND_DOCTOR = (
    "doctor=$PPID\n"
    "while grep -qx 'sh\\|dash\\|bash' /proc/$doctor/comm; do\n"
    "    doctor=$(awk '/^PPid/ { print $2 }' /proc/$doctor/status)\n"
    "done\n"
)
"""Shell code that sets $doctor to the first ancestor that is not a shell."""


def killing_service(root: Path, action: str, node: str = "*", condition: str = "true") -> str:
    """Return a ``--service`` that kills the doctor in place of an action, if the shell code ``condition`` succeeds."""
    kill = f'case "$1 $2" in "{action} "*/{node}) {condition} && exec kill -9 $doctor;; esac'
    return lab_service(root, f"{FIND_DOCTOR}{kill}")


def crashing_service(root: Path, action: str, pid: int) -> str:
    """Return a ``--service`` that kills the server with the process ``pid`` before its first such action."""
    return lab_service(root, f'[ "$1" = {action} ] && mkdir {root}/crashed 2>/dev/null && kill -9 {pid}')


def assert_clean(text: str) -> None:
    """No traceback and no seed is in what was printed."""
    assert "Traceback" not in text, text
    assert "internal error" not in text, text
    assert not _SEED.search(text), text


def bounds(*, powerless: bool = False) -> Callable[[], None]:
    """Return what bounds a child before it starts."""
    library = ctypes.CDLL(None)

    def prepare() -> None:
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY, MEMORY))
        if powerless:
            # from the bounding set: root has it no more once the program is executed
            for capability in (_CAP_DAC_OVERRIDE, _CAP_DAC_READ_SEARCH):
                library.prctl(_PR_CAPBSET_DROP, capability, 0, 0, 0)

    return prepare


def listing(root: Path) -> dict[str, tuple[int, int, int, str]]:
    """All that is below a directory: mode, size, time of change, and the content's hash."""
    found = {}
    for path in [root, *sorted(root.rglob("*"))]:
        status = path.lstat()
        # an ordinary user cannot read what a test has closed
        regular = stat.S_ISREG(status.st_mode) and status.st_size < MEMORY // 2 and os.access(path, os.R_OK)
        content = hashlib.sha256(path.read_bytes()).hexdigest() if regular else ""
        found[str(path)] = (status.st_mode, status.st_size, status.st_mtime_ns, content)
    return found


def session_members(session: int) -> list[int]:
    """The processes of a session that are left."""
    found = []
    for each in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = each.read_text().rpartition(")")[2].split()
        except OSError:
            continue
        if int(fields[3]) == session and fields[0] not in "ZX":
            found.append(int(each.parent.name))
    return found


def is_connected(pid: int, port: int) -> bool:
    """Whether a process, or another one of its network, has a connection to a port."""
    there = f":{port:04X}"
    lines = [line.split() for line in Path(f"/proc/{pid}/net/tcp").read_text().splitlines()[1:]]
    return any(line[2].endswith(there) and line[3] == "01" for line in lines)
