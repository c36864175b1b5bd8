"""Nothing follows on a node while a script of the doctor may still run there."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from symphony_doctor.changes.nodes import services, shell
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.host import SshHost
from tests.support import sshd

_END_SESSION = 'p=$$; until grep -q sshd /proc/$p/comm; do p=$(cut -d" " -f4 /proc/$p/stat); done; kill -9 $p'
"""Ends the connection of the script, as a failure of the network does."""


@pytest.fixture
def remote(tmp_path: Path) -> Iterator[NodeShell]:
    if not sshd.SSHD:
        pytest.skip(sshd.WHY)
    with sshd.host(tmp_path / "sshd") as server:
        host = SshHost("127.0.0.1", user=server.user, port=server.port)
        yield NodeShell("node1", NodeDirectory(tmp_path, host=host), server.environment, "")


def until_exists(path: Path) -> str:
    return f"for i in $(seq 600); do [ -e {path} ] || sleep 0.1; done"


def test_a_lost_connection_fails_only_when_its_script_has_ended(remote: NodeShell, tmp_path: Path) -> None:
    with pytest.raises(NodeFailed, match="cannot work"):
        asyncio.run(remote.run(f"sleep 1; {_END_SESSION}; sleep 3; touch {tmp_path}/ended", what="work"))
    assert (tmp_path / "ended").exists()


def test_no_script_follows_one_that_has_outlived_its_time(
    remote: NodeShell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        await remote.run("true", what="log in")
        with pytest.raises(NodeFailed, match="no result"):
            await remote.run(until_exists(tmp_path / "end"), what="work", seconds=3)
        with monkeypatch.context() as patch, pytest.raises(NodeFailed, match="still runs"):  # noqa: PT012 - one call
            patch.setattr(shell, "_ENDING_SECONDS", 0)
            await remote.run(f"touch {tmp_path}/next", what="go on")
        assert not (tmp_path / "next").exists()
        (tmp_path / "end").touch()
        await remote.run(f"touch {tmp_path}/next", what="go on")

    asyncio.run(scenario())
    assert (tmp_path / "next").exists()


def test_a_node_starts_only_after_the_command_of_an_interrupted_doctor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = NodeShell("node1", NodeDirectory(tmp_path), {}, "touch {directory}/{action}")

    async def scenario() -> None:
        upgrade = asyncio.create_task(node.maintain(f"touch {tmp_path}/began; {until_exists(tmp_path / 'end')}"))
        while not (tmp_path / "began").exists():  # noqa: ASYNC110 - a file
            await asyncio.sleep(0.05)
        upgrade.cancel()
        with suppress(asyncio.CancelledError):
            await upgrade
        with monkeypatch.context() as patch, pytest.raises(NodeFailed, match="still runs"):  # noqa: PT012 - one call
            patch.setattr(services, "CONTROL_SECONDS", 0)
            await services.control(node, "start")
        assert not (tmp_path / "start").exists()
        (tmp_path / "end").touch()
        await services.control(node, "start")

    asyncio.run(scenario())
    assert (tmp_path / "start").exists()
