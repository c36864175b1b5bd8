"""Each use of SSH works with each login shell, with and without sudo."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from symphony_doctor.changes.nodes import files
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.session.remote_lock import locked_remotely
from symphony_doctor.common.errors import LockedError
from symphony_doctor.model.command import for_login_shell, shell_line
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote import remote_sudo
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.remote.script import Query, request
from symphony_doctor.sources.remote.session import RemoteSession
from symphony_doctor.sources.remote.tunnel import Tunnel
from tests.support import sshd

pytestmark = pytest.mark.skipif(not (sshd.SSHD and sshd.CAN_SUDO), reason="needs sshd, root, sudo and unshare")

WORDS = (
    "", " ", "two\nlines\n", "it's", '"', "a!b", "!", "!!", "[ ! -e x ]", "\\", "\\\\n\\'", "\\c", "$HOME", "`id`",
    "%s", "*", "~", "{a,b}", "=ls", "-n", "#", "\t\r\x01\x7f", "é€", os.fsdecode(b"\x81\x88\xff\xc3"),
)  # fmt: skip
LONG_WORDS = ("'" * 20_000, "\n" * 100_000, "x" * 100_000)
SCRIPT = """#!/bin/sh
# It's a comment with "quotes", a \\ and a bang!here.
id -u
printf '<%s>' \\
    "$@"
cat
"""


@pytest.fixture
def folder() -> Iterator[Path]:
    """A folder that the ordinary user can write, unlike that of a test."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o777)
        yield Path(name)


@pytest.fixture(params=["sh", "bash", "zsh", "fish", "tcsh", "csh"])
def login_shell(request: pytest.FixtureRequest) -> str:
    return shutil.which(request.param) or pytest.skip(f"there is no {request.param} here")


def printed(words: tuple[str, ...]) -> bytes:
    return b"".join(b"<%s>" % os.fsencode(word) for word in words)


@pytest.mark.parametrize("sudo", ["without sudo", "sudo", "sudo with a password"])
def test_the_doctor_reads_runs_copies_and_locks(login_shell, sudo, folder, tmp_path, monkeypatch):
    monkeypatch.setattr(remote_sudo, "_hosts", remote_sudo._Hosts())
    monkeypatch.setattr(remote_sudo, "accepted_passwords", {sshd.OPERATOR: sshd.PASSWORD})
    user_id = b"54321\n" if sudo == "without sudo" else b"0\n"
    words = (*WORDS, *LONG_WORDS)

    async def use(shell: NodeShell, host: SshHost) -> None:
        session = RemoteSession(host, "node1", shell.environment)
        try:
            assert await session.ask(request((Query("A"),)), Deadline.after(120)) == user_id
        finally:
            await session.close()
        assert session.seen_as == "127.0.0.1"

        assert await shell.run(SCRIPT, *words, what="print", data=b"\0data") == user_id + printed(words) + b"\0data"
        with pytest.raises(NodeFailed, match=r"cannot work: the reason$"):
            await shell.run("echo the reason >&2\nexit 3", what="work")

        await shell.send(("printf", "<%s>", *words), shell, ("sh", "-c", f"exec >copy\n{SCRIPT}", "sh", *words))
        assert (folder / "copy").read_bytes() == user_id + printed(words) * 2

        async with locked_remotely([shell]):
            with pytest.raises(LockedError):
                await locked_remotely([shell]).__aenter__()
        assert [path.name for path in folder.iterdir()] == ["copy"]

    asks = sudo == "sudo with a password"
    with sshd.host(tmp_path / "host", operator=True, login_shell=login_shell, sudo_password=asks) as server:
        host = SshHost("127.0.0.1", server.user, server.port, sudo=sudo != "without sudo")
        asyncio.run(use(NodeShell("node1", NodeDirectory(folder, host=host), server.environment, ""), host))


@pytest.mark.parametrize("asks", [False, True], ids=["sudo", "sudo with a password"])
def test_sudo_records_the_scripts_but_no_content_of_a_file(asks, folder, tmp_path, monkeypatch):
    monkeypatch.setattr(remote_sudo, "_hosts", remote_sudo._Hosts())
    monkeypatch.setattr(remote_sudo, "accepted_passwords", {sshd.OPERATOR: sshd.PASSWORD})
    canary = b"stands-for-a-seed"
    path = str(folder / "symphony.config")
    records = tmp_path / "records"

    async def use(shell: NodeShell, host: SshHost) -> None:
        await files.write(shell, path, canary, kept="")
        assert await shell.read(path) == canary
        await shell.send(("cat", path), shell, ("tee", "copy"))
        assert (folder / "copy").read_bytes() == canary
        session = RemoteSession(host, "node1", shell.environment)
        try:
            assert canary in await session.ask(request((Query("R", path),)), Deadline.after(120))
        finally:
            await session.close()

    with sshd.host(tmp_path / "host", operator=True, sudo_password=asks) as server:
        with (tmp_path / "host/sudoers").open("a") as sudoers:
            sudoers.write(f"Defaults log_input, log_output, !compress_io, iolog_dir={records}, logfile={records}.log\n")
        host = SshHost("127.0.0.1", server.user, server.port, sudo=True)
        asyncio.run(use(NodeShell("node1", NodeDirectory(folder, host=host), server.environment, ""), host))

    logs = [tmp_path / "records.log", *(file for file in records.rglob("*") if file.is_file())]
    recorded = b"".join(file.read_bytes() for file in logs)
    assert b"symphony.config" in recorded
    assert canary not in recorded
    assert sshd.PASSWORD.encode() not in recorded
    # an answer is compressed, and would hide the canary
    assert not any(file.stat().st_size for file in records.rglob("stdout"))


def test_a_tunnel_stays_open(login_shell, tmp_path):
    async def connect_twice(tunnel: Tunnel, listener: socket.socket) -> None:
        for _ in range(2):
            with await tunnel.connect(*listener.getsockname()) as connection, listener.accept()[0] as accepted:
                accepted.sendall(b"!")
                assert connection.recv(1) == b"!"
            await asyncio.sleep(0.5)

    with sshd.host(tmp_path / "host", operator=True, login_shell=login_shell) as server:
        tunnel = Tunnel(SshHost("127.0.0.1", server.user, server.port), server.environment, 60)
        try:
            with socket.create_server(("127.0.0.1", 0)) as listener:
                asyncio.run(connect_twice(tunnel, listener))
        finally:
            tunnel.close()
        assert server.connections == 1


def test_a_printed_command_passes_both_shells(login_shell, tmp_path):
    with sshd.host(tmp_path / "host", operator=True, login_shell=login_shell) as server:
        host = SshHost("127.0.0.1", server.user, server.port)
        words = tuple(filter(str.isprintable, WORDS))
        remote = for_login_shell(("sh", "-c", 'printf "<%s>" "$@"', "sh", *words))
        line = shell_line("ssh", *host.options, host.destination, "sudo", *remote)
        environment = {**server.environment, "HOME": str(tmp_path)}
        done = subprocess.run([login_shell, "-c", line], env=environment, capture_output=True, check=False)
    assert done.stdout == printed(words), done.stderr


def test_a_client_that_lacks_remote_command_connects(tmp_path):
    """OpenSSH 7.4 does not know that option. The user's configuration may have unknown options of its own."""
    with sshd.host(tmp_path / "host") as server:
        (server.root / "programs/ssh").write_text(
            '#!/bin/sh\nfor word do shift; [ "$word" != RemoteCommand=none ] || word=Unknown=none; '
            f'set -- "$@" "$word"; done\nexec {sshd.SSH} -F {server.root}/ssh_config "$@"\n'
        )
        with (server.root / "ssh_config").open("a") as config:
            config.write("IgnoreUnknown UseKeychain\nUseKeychain yes\n")
        host = SshHost("127.0.0.1", server.user, server.port)
        shell = NodeShell("node1", NodeDirectory(tmp_path, host=host), server.environment, "")
        assert asyncio.run(shell.exists(str(tmp_path)))
