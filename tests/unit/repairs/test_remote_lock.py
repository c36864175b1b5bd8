"""The lock that a shell holds on another host: one doctor at a time, and none of a doctor that was killed."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from symphony_doctor.changes.session.lock import NAME, locked
from symphony_doctor.changes.session.remote_lock import locked_remotely
from symphony_doctor.common.errors import LockedError, UsageError
from symphony_doctor.remedies.scripts import script
from tests.support.shell_tools import TOOLS, install_tools

from .lock_holder import hold, shell

_HOLDER = """
import asyncio, sys
from pathlib import Path
from tests.unit.repairs.lock_holder import hold
asyncio.run(hold(Path(sys.argv[1]), lambda: (print("held", flush=True), sys.stdin.read())))
"""


def test_a_second_doctor_is_refused_and_told_who_holds_it(tmp_path: Path) -> None:
    def refused() -> None:
        with pytest.raises(LockedError, match=f"process {os.getpid()} of "), locked([tmp_path]):
            pass

    async def twice() -> None:
        async with locked_remotely([shell(tmp_path)]):
            with pytest.raises(LockedError, match=f"process {os.getpid()} of "):
                await hold(tmp_path)
            refused()

    asyncio.run(twice())
    assert list(tmp_path.iterdir()) == []
    asyncio.run(hold(tmp_path))
    with locked([tmp_path]), pytest.raises(LockedError):
        asyncio.run(hold(tmp_path))


def test_a_killed_doctor_leaves_no_lock(tmp_path: Path) -> None:
    root = Path(__file__).parents[3]
    with subprocess.Popen(
        [sys.executable, "-c", _HOLDER, tmp_path], stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=root
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"held\n"
        assert (tmp_path / NAME).exists()
        process.send_signal(signal.SIGKILL)
    end = time.monotonic() + 20
    while (tmp_path / NAME).exists():
        assert time.monotonic() < end
        time.sleep(0.01)


def test_the_lock_of_a_host_that_failed_is_taken_over(tmp_path: Path) -> None:
    lock = tmp_path / NAME
    lock.write_text('{"pid": 1, "user": "op", "host": "laptop", "since": 0, "id": "x"}')
    with pytest.raises(LockedError, match="process 1 of op on laptop"):
        asyncio.run(hold(tmp_path))
    os.utime(lock, (0, 0))
    asyncio.run(hold(tmp_path))
    assert list(tmp_path.iterdir()) == []


def test_a_directory_that_cannot_be_locked_is_named(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="the directory is not writable"):
        asyncio.run(hold(tmp_path / "absent"))


def test_a_local_lock_leaves_nothing_and_can_be_taken_again(tmp_path: Path) -> None:
    for _ in range(3):
        with locked([tmp_path, tmp_path]):
            assert [path.name for path in tmp_path.iterdir()] == [NAME]
        assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("target", ["file", "absent", "/dev/null"])
def test_a_link_in_place_of_the_lock_is_not_followed(tmp_path: Path, target: str) -> None:
    (tmp_path / "file").write_text("content")
    (tmp_path / NAME).symlink_to(target)
    with pytest.raises(UsageError, match="is a symbolic link"):
        asyncio.run(hold(tmp_path))
    with pytest.raises(UsageError, match="is a symbolic link"), locked([tmp_path]):
        pass
    assert ((tmp_path / "file").read_text(), (tmp_path / "absent").exists()) == ("content", False)


def test_a_local_lock_does_not_write_to_a_file_with_another_name(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("content")
    (tmp_path / NAME).hardlink_to(tmp_path / "file")
    with locked([tmp_path]):
        assert (tmp_path / "file").read_text() == "content"


@pytest.mark.parametrize("tools", TOOLS)
def test_a_renewal_reaches_the_lock_and_not_a_link_that_has_replaced_it(tmp_path: Path, tools: str) -> None:
    environment = install_tools(tools, tmp_path / "programs")
    command = ["sh", "-c", script("hold_lock"), "sh", tmp_path / NAME, "{}"]
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"held\n"
        lock = (tmp_path / NAME).rename(tmp_path / "lock")
        file = tmp_path / "file"
        file.touch()
        (tmp_path / NAME).symlink_to(file)
        for path in (lock, file):
            os.utime(path, (0, 0))
        process.communicate(b"\n")
    assert lock.stat().st_mtime > file.stat().st_mtime == 0
