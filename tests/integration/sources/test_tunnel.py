"""Connections through a real sshd on loopback."""

import asyncio
import contextlib
import os
import socket
import stat
import subprocess
import sys
import time
from pathlib import Path

import pytest

from symphony_doctor.common.errors import NotForwardedError
from symphony_doctor.sources.remote import tunnel as tunnel_module
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.remote.tunnel import Tunnel
from tests.support import sshd
from tests.support.program import free_port

pytestmark = [pytest.mark.safety, pytest.mark.skipif(sshd.SSHD is None, reason=sshd.WHY)]


@contextlib.contextmanager
def tunnel_to(host):
    tunnel = Tunnel(SshHost("127.0.0.1", host.user, host.port), host.environment, 30)
    try:
        yield tunnel
    finally:
        tunnel.close()


def masters_of(host):
    """Return the command line of each ssh that uses the configuration of a host, by its process."""
    processes = sshd.children_named(f"{host.root}/ssh_config")
    return {pid: Path(f"/proc/{pid}/cmdline").read_text().split("\0") for pid in processes}


def eventually(condition):
    give_up = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < give_up
        time.sleep(0.05)


async def echoed(tunnel, payload):
    async def echo(reader, writer):
        writer.write(await reader.readexactly(len(payload)))
        await writer.drain()
        writer.close()

    async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
        connected = await tunnel.connect("127.0.0.1", server.sockets[0].getsockname()[1])
        reader, writer = await asyncio.open_connection(sock=connected)
        writer.write(payload)
        received = await reader.read()
        writer.close()
        await writer.wait_closed()
        return received


def test_many_connections_share_one_login_and_each_gets_its_own_result(tmp_path):
    payloads = [os.urandom(300_000) for _ in range(40)]

    async def all_at_once(tunnel):
        refused = [tunnel.connect("127.0.0.1", closed.getsockname()[1]) for _ in payloads]
        answered = [echoed(tunnel, payload) for payload in payloads]
        return await asyncio.gather(*refused, *answered, return_exceptions=True)

    with sshd.host(tmp_path / "host") as host, tunnel_to(host) as tunnel, socket.socket() as closed:
        # a port that is bound but does not listen refuses connections, and no other program can take it
        closed.bind(("127.0.0.1", 0))
        results = asyncio.run(all_at_once(tunnel))
        assert {type(error) for error in results[:40]} == {ConnectionRefusedError}
        assert results[40:] == payloads
        assert asyncio.run(echoed(tunnel, b"in another event loop")) == b"in another event loop"
        assert host.connections == 1


def test_no_other_user_can_use_it_and_nothing_is_left(tmp_path):
    with sshd.host(tmp_path / "host") as host:
        with tunnel_to(host) as tunnel:
            assert asyncio.run(echoed(tunnel, b"ping")) == b"ping"
            ((pid, words),) = masters_of(host).items()
            directory = Path(words[words.index("-S") + 1]).parent
            assert stat.S_IMODE(directory.stat().st_mode) == 0o700
            descriptors = {str(path.readlink()) for path in Path(f"/proc/{pid}/fd").iterdir()}
            rows = [line.split() for name in ("tcp", "tcp6") for line in tcp_table(name)]
            assert not descriptors & {f"socket:[{row[9]}]" for row in rows if row[3] == "0A"}
        assert (masters_of(host), directory.exists()) == ({}, False)


def tcp_table(name):
    path = Path("/proc/net", name)
    return path.read_text().splitlines()[1:] if path.exists() else []


def test_ssh_ends_when_the_doctor_is_killed(tmp_path):
    with sshd.host(tmp_path / "host") as host:
        program = (
            "import asyncio, os\n"
            "from symphony_doctor.sources.remote.host import SshHost\n"
            "from symphony_doctor.sources.remote.tunnel import Tunnel\n"
            f"tunnel = Tunnel(SshHost('127.0.0.1', {host.user!r}, {host.port}), dict(os.environ), 30)\n"
            f"connection = asyncio.run(tunnel.connect('127.0.0.1', {host.port}))\n"
            "os.kill(os.getpid(), 9)\n"
        )
        done = subprocess.run([sys.executable, "-c", program], env=os.environ | host.environment, check=False)
        assert (done.returncode, host.connections) == (-9, 1)
        eventually(lambda: not masters_of(host))


def test_a_lost_connection_is_opened_again(tmp_path):
    with sshd.host(tmp_path / "host") as host, tunnel_to(host) as tunnel:
        asyncio.run(tunnel.start())
        (pid,) = masters_of(host)
        os.kill(pid, 9)
        eventually(lambda: not masters_of(host))

        assert asyncio.run(echoed(tunnel, b"ping")) == b"ping"


def test_connections_to_a_server_that_hangs_do_not_pile_up(tmp_path, monkeypatch):
    monkeypatch.setattr(tunnel_module, "_LINGER_SECONDS", -1)

    async def connect_and_close(tunnel, port):
        for _ in range(60):
            (await tunnel.connect("127.0.0.1", port)).close()

    with (
        sshd.host(tmp_path / "host") as host,
        tunnel_to(host) as tunnel,
        socket.create_server(("127.0.0.1", 0), backlog=100) as never_accepting,
    ):
        asyncio.run(connect_and_close(tunnel, never_accepting.getsockname()[1]))
        (pid,) = masters_of(host)
        eventually(lambda: len(list(Path(f"/proc/{pid}/fd").iterdir())) < 30)


@pytest.mark.parametrize("setting", ["AllowTcpForwarding no", "PermitOpen none", "DisableForwarding yes"])
def test_forbidden_forwarding_is_no_evidence_about_the_port(tmp_path, setting):
    with (
        sshd.host(tmp_path / "host", setting) as host,
        tunnel_to(host) as tunnel,
        pytest.raises(NotForwardedError, match="forbids forwarding"),
    ):
        asyncio.run(tunnel.connect("127.0.0.1", free_port()))


def test_a_rejected_login_is_not_repeated(tmp_path):
    with sshd.host(tmp_path / "host", "LogLevel VERBOSE") as host, tunnel_to(host) as tunnel:
        (host.root / "authorized_keys").write_text("")
        for _ in range(3):
            with pytest.raises(NotForwardedError):
                asyncio.run(tunnel.connect("127.0.0.1", host.port))
        assert (host.root / "log").read_text().count("Failed publickey") == 1
