"""The script for remote hosts, in a local shell."""

from __future__ import annotations

import os
import subprocess
import zlib

from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.remote.script import script
from symphony_doctor.sources.remote.script_input import READ_SCRIPT, script_lines

MARK = "END0123456789abcdef"


class Shell:
    """The script in a shell of this machine instead of one behind SSH. ``proc`` replaces /proc."""

    seen_as = None

    def __init__(
        self, shell: tuple[str, ...] = ("sh",), path: str | None = None, *, powerless: bool = False, proc: str = "/proc"
    ) -> None:
        self.asked: list[bytes] = []
        text = script(MARK).replace(b"/proc/", f"{proc}/".encode())
        # setpriv takes from root what an ordinary user has not: reading what permissions forbid
        without = ("setpriv", "--bounding-set=-dac_override,-dac_read_search", "--inh-caps=-all") if powerless else ()
        self.process = subprocess.Popen(
            [*without, *shell, "-c", READ_SCRIPT, "symphony-doctor", ""],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**os.environ, "PATH": path or os.environ["PATH"]},
        )
        self.write(script_lines(text.decode()))
        assert self.read().startswith(b"symphony-doctor 1\n")

    def write(self, data: bytes) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(data)
        self.process.stdin.flush()

    def read(self) -> bytes:
        assert self.process.stdout is not None
        data = b""
        while not data.endswith(MARK.encode()):
            more = os.read(self.process.stdout.fileno(), 1 << 20)
            assert more, data[-200:]
            data += more
        return data.removesuffix(MARK.encode())

    async def ask(self, data: bytes, deadline: Deadline) -> bytes:  # noqa: ARG002 - as it is asked
        self.asked.append(data)
        self.write(data)
        answer = self.read()
        return zlib.decompress(answer[1:], zlib.MAX_WBITS | 16) if answer[:1] == b"z" else answer[1:]

    async def close(self) -> None:
        self.process.communicate()
