"""The hosts of a lab: a shell on each, whose service manager and editor work on the lab's servers and files."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
from msgspec import Struct

from symphony_doctor.lab import layout, startup
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.state import LabNodeState

EDITS = "# Edit "
"""What an instruction for the person at the editor begins with."""

STUBS = ("sudo", "systemctl", "journalctl", "docker", "ssh", "timedatectl", "chronyc", "nc")
WITHIN = 90.0
"""Seconds in which a command must end, beside those that it is told to wait."""

_RESTARTING_FIX_WITHIN = 400.0
"""Such a repair waits for elections and for the sweep of the servers."""

_WAITS = re.compile(r"--wait (\d+)m\b")

_SYSTEM_ACCOUNT = re.compile(r"^system_account: (\w+)$", re.MULTILINE)
_POLL = 0.05
_LOG_LINES = 200


def find_nats() -> str | None:
    """Return the real nats command line: ``NATS_CLI``, else the one on PATH."""
    named = os.environ.get("NATS_CLI")
    return named or shutil.which("nats", path=f"/usr/local/bin{os.pathsep}{os.environ.get('PATH', '')}")


@dataclass(frozen=True)
class Ran:
    """A command line that has ended, and where it ran; ``status`` is ``None`` where it was interrupted."""

    host: str | None
    line: str
    status: int | None
    output: str

    def __str__(self) -> str:
        place = self.host or "any machine"
        return f"{place}$ {self.line}\n[{self.status}] {self.output.strip()}"


Edit = Callable[[str, Path], str]
"""Change a file of a node as a person would, and return what was said about it; raise ``CannotEditError``."""


class Question(Struct, frozen=True):
    """What a program of a host leaves to the process that runs the hosts."""

    host: str
    program: str
    arguments: tuple[str, ...]
    directory: str


class CannotEditError(Exception):
    """Nobody could make the change from what the remedy says."""


@dataclass
class Hosts:
    """Runs command lines on the hosts of a lab. ``edit`` stands for the person at the editor."""

    lab: Lab
    folder: Path
    edit: Edit = lambda _host, path: f"{path.name} is left as it is"
    starts: dict[str, float] = field(default_factory=dict)
    """when each server was last started, by the monotonic clock"""
    everyone: dict[str, LabNodeState] = field(default_factory=dict)
    """all machines, those included that a fault removes from the cluster"""

    _removed: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        """Keep the nodes of the cluster as it is before the fault."""
        self.everyone = {each.address.name: each for each in self.lab.state.nodes}

    def run(self, line: str, host: str | None, credentials: Path | None = None) -> Ran:
        """Run one line in a shell on a host; without one on the first, as a machine that reaches the cluster."""
        name = host or self.lab.nodes[0].name
        directory = self.lab.root / name
        if not directory.is_dir():
            return Ran(host, line, 255, f"there is no host {name}")
        if line.startswith(EDITS):
            return Ran(host, line, *self._edit_files(name, directory, line))
        with (
            socket.socket(socket.AF_UNIX) as listener,
            tempfile.TemporaryFile("w+", encoding="utf-8", errors="replace") as output,
        ):
            path = self.folder / "socket"
            path.unlink(missing_ok=True)
            listener.bind(str(path))
            listener.listen()
            listener.settimeout(_POLL)
            process = subprocess.Popen(
                ["/bin/sh", "-c", line],
                cwd=directory,
                env=self._environment(name, credentials),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
            waits = _WAITS.search(line)
            within = _RESTARTING_FIX_WITHIN if " --restart " in line else WITHIN
            status = self._serve(listener, process, within + 60 * int(waits[1]) if waits else within)
            output.seek(0)
            return Ran(host, line, status, output.read())

    def _edit_files(self, host: str, directory: Path, line: str) -> tuple[int, str]:
        """Let the person edit the files that an instruction names: ``# Edit FILE and FILE line N: ...``."""
        words = iter(shlex.split(line.removeprefix(EDITS)))
        try:
            for word in words:
                self.edit(host, directory / word.removesuffix(":"))
                if word.endswith(":") or next(words, "") != "and":
                    break
        except CannotEditError as error:
            return 1, f"{error}\n"
        return 0, ""

    def _serve(self, listener: socket.socket, process: subprocess.Popen[bytes], within: float) -> int | None:
        deadline = time.monotonic() + within
        while process.poll() is None:
            if time.monotonic() > deadline:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
                return None
            try:
                connection, _ = listener.accept()
            except TimeoutError:
                continue
            with connection:
                connection.settimeout(5)
                question = msgspec.json.decode(connection.makefile().readline(), type=Question)
                status, text = self._answer(question)
                connection.sendall(json.dumps({"status": status, "output": text}).encode() + b"\n")
        return process.returncode

    def _environment(self, host: str, credentials: Path | None) -> dict[str, str]:
        home = self.folder / "home"
        home.mkdir(exist_ok=True)
        environment = {
            "PATH": f"{self.folder / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(home),
            "HOST": host,
            "HOSTS_ROOT": str(self.lab.root),
            "HOSTS_SOCKET": str(self.folder / "socket"),
            "NATS_URL": ",".join(node.client_url for node in self.lab.nodes if node.pid is not None),
        }
        if credentials is not None:
            environment["NATS_CREDS"] = str(credentials)
        if self.lab.authority is not None:
            environment["NATS_CA"] = str(self.lab.authority)
        return environment

    def _answer(self, question: Question) -> tuple[int, str]:
        host = question.host
        program = question.program
        arguments = question.arguments
        if program == "journalctl" or "logs" in arguments:
            log = self.lab.root / host / layout.NATS_LOG
            lines = log.read_text(errors="replace").splitlines() if log.exists() else []
            return 0, "\n".join(lines[-_LOG_LINES:]) + "\n"
        # systemctl restart symphony; docker compose up -d symphony
        verb = next((each for each in arguments if each in {"start", "stop", "restart", "up"}), None)
        if verb is None or arguments[-1] != "symphony":
            return 0, f"{program} {' '.join(arguments)}: nothing to do here\n"
        return self.service(host, "start" if verb == "up" else verb)

    def service(self, host: str, verb: str) -> tuple[int, str]:
        """Start, stop or restart Symphony on a host; as with systemd, nobody waits until the server answers."""
        state = self.everyone[host]
        is_removed = host not in (each.address.name for each in self.lab.state.nodes)
        if is_removed:
            self.lab.state.nodes.append(state)
        if verb in {"stop", "restart"}:
            asyncio.run(self.lab.stop_node(host))
        if verb == "stop" and host in self._removed:
            self.lab.state.nodes.remove(state)
        if is_removed:
            self._removed.add(host)
        if verb != "stop" and (state.process is None or not state.process.alive):
            if not (self.lab.root / host / layout.NATS_CONFIG).exists():
                state.in_setup = True
                self.lab.save()
                return 0, ""
            state.in_setup = False
            # by this thread: a server ends with the thread that started it
            state.process = startup.start_server(self.lab.root, self.lab.state, state)
            self.starts[host] = time.monotonic()
            self._use_system_credentials(host)
            # an instance that starts serves its UI port, is healthy, and counts its nodes anew
            state.degraded = False
            self.lab.state.reported_replicas = None
            if not any(each.alive for each in startup.ui_processes(self.lab.state)):
                self.lab.state.helpers += startup.start_uis(self.lab.root, self.lab.state)
            self.lab.save()
        return 0, ""

    def _use_system_credentials(self, host: str) -> None:
        """Take the credentials of a new system account, as its operator does, once all nodes are to have it."""
        texts = [(node.directory / layout.NATS_CONFIG).read_text() for node in self.lab.nodes]
        named = {found[1] if (found := _SYSTEM_ACCOUNT.search(text)) else None for text in texts}
        own = self.lab.credentials_of(f"system-{host}")
        if len(named) == 1 and None not in named and self.lab.keys.identity.system.key not in named and own.exists():
            shutil.copy(own, self.lab.system_credentials)


@contextmanager
def hosts(lab: Lab) -> Iterator[Hosts]:
    """Give a lab its hosts; their programs are gone at the end of the block. Without a nats CLI they get a stand-in."""
    with tempfile.TemporaryDirectory(prefix="hosts-") as folder:
        programs = Path(folder) / "bin"
        programs.mkdir()
        text = Path(__file__).with_name("stub.py").read_text()
        stub = programs / "stub"
        # without site-packages it starts in a few milliseconds
        stub.write_text(f"#!{sys.executable} -IS\n{text}")
        stub.chmod(0o700)
        for name in STUBS:
            (programs / name).symlink_to(stub)
        nats = find_nats()
        if nats is not None:
            (programs / "nats").symlink_to(nats)
        else:
            write_stand_in(programs / "nats")
        (programs / "nats-server").symlink_to(lab.state.server)
        (programs / "symphony-doctor").symlink_to(Path(sys.executable).with_name("symphony-doctor"))
        yield Hosts(lab, Path(folder))


def write_stand_in(path: Path) -> None:
    """Write a program that does what the nats command line does, as far as remedies need it."""
    path.write_text(f'#!/bin/sh\nexec {sys.executable} {Path(__file__).with_name("nats_cli.py")} "$@"\n')
    path.chmod(0o700)
