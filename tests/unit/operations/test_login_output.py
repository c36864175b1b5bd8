"""The output of a login shell, such as that of a .bashrc, is not the output of a script."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from symphony_doctor.changes.nodes import files
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.session.remote_lock import locked_remotely
from symphony_doctor.common.errors import LockedError
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.host import SshHost
from tests.support import sshd

pytestmark = pytest.mark.skipif(not sshd.SSHD, reason=sshd.WHY)


@pytest.fixture
def remote(tmp_path: Path) -> Iterator[NodeShell]:
    (tmp_path / "rc").write_text("echo Welcome; echo Warning >&2; printf '{no line end'")
    with sshd.host(tmp_path / "sshd", f'ForceCommand . {tmp_path}/rc; eval "$SSH_ORIGINAL_COMMAND"') as server:
        host = SshHost("127.0.0.1", user=server.user, port=server.port)
        yield NodeShell("node1", NodeDirectory(tmp_path, host=host), server.environment, "")


def test_it_is_not_the_content_of_a_file(remote: NodeShell, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("content")
    assert asyncio.run(remote.read(f"{tmp_path}/file")) == b"content"
    assert not asyncio.run(remote.exists(f"{tmp_path}/absent"))
    with pytest.raises(NodeFailed, match=r"cannot work: the reason$"):
        asyncio.run(remote.run("echo the reason; exit 1", what="work"))


def test_it_is_not_a_part_of_a_copy(remote: NodeShell, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "store").mkdir()
    (tmp_path / "store/data").write_text("content")
    local = NodeShell("node2", NodeDirectory(tmp_path), remote.environment, "")
    asyncio.run(files.copy(remote, f"{tmp_path}/store", local, f"{tmp_path}/copy"))
    asyncio.run(local.send(("cat", "copy/data"), remote, ("dd", "of=returned")))
    assert (tmp_path / "returned").read_text() == "content"
    assert tuple(capfd.readouterr()) == ("", "")


def test_it_is_not_the_response_of_the_lock(remote: NodeShell) -> None:
    async def lock_twice() -> None:
        async with locked_remotely([remote]):
            with pytest.raises(LockedError):
                await locked_remotely([remote]).__aenter__()

    asyncio.run(lock_twice())


def test_a_login_that_runs_no_command_is_not_a_success(remote: NodeShell, tmp_path: Path) -> None:
    (tmp_path / "rc").write_text("exit 0")
    with pytest.raises(NodeFailed, match="login shell did not run the command"):
        asyncio.run(remote.exists(str(tmp_path)))
