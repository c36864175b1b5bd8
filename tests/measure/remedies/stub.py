"""The programs of an emulated host. Each is this file under another name, first on ``PATH``.

``ssh`` and ``sudo`` work on the directories of the nodes. What concerns a service or needs somebody who reads,
the editor, is asked of the process that runs the commands, at the socket ``HOSTS_SOCKET``.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import sys
from pathlib import Path

_READ_ONLY = {"timedatectl", "chronyc"}


def main(program: str, arguments: list[str]) -> int:
    """Do what the named program does on a host."""
    if program == "sudo":
        while arguments and arguments[0].startswith("-"):
            # -u and -g have a value
            del arguments[: 2 if arguments[0] in {"-u", "-g"} else 1]
        os.execvp(arguments[0], arguments)  # noqa: S606 - the next program of the same host
    if program == "ssh":
        while arguments[0].startswith("-"):
            del arguments[: 2 if arguments[0] in {"-o", "-p"} else 1]
        host, *command = arguments
        os.chdir(_folder(host))
        os.environ["HOST"] = host
        os.execvp("/bin/sh", ["sh", "-c", " ".join(command)])  # noqa: S606 - as sshd does it
    if program == "nc":
        with contextlib.closing(socket.create_connection((arguments[-2], int(arguments[-1])), timeout=3)):
            return 0
    if program in _READ_ONLY:
        return 0
    return _ask(program, arguments)


def _folder(host: str) -> Path:
    folder = Path(os.environ["HOSTS_ROOT"]) / host.rpartition("@")[2]
    if not folder.is_dir():
        sys.exit(f"ssh: Could not resolve hostname {host}")
    return folder


def _ask(program: str, arguments: list[str]) -> int:
    question = {"host": os.environ["HOST"], "program": program, "arguments": arguments, "directory": str(Path.cwd())}
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(os.environ["HOSTS_SOCKET"])
        client.sendall(json.dumps(question).encode() + b"\n")
        answer = json.loads(client.makefile().readline())
    sys.stdout.write(answer["output"])
    return int(answer["status"])


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[0]).name, sys.argv[1:]))
