"""Replacing a file: what it was beside its content stays, and a file that changed is left alone."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor import atomic_files as files
from symphony_doctor.changes.lock import locked
from symphony_doctor.model.action import RepairFailed, RepairRefused


def test_owner_and_mode_stay_and_the_old_file_keeps_its_time(tmp_path: Path) -> None:
    path = tmp_path / "f"
    kept = tmp_path / "f.before"
    path.write_bytes(b"old")
    path.chmod(0o640)
    if os.geteuid() == 0:
        os.chown(path, 12, 34)
    os.utime(path, ns=(10**18 + 1, 10**18 + 2))
    before = path.stat()
    files.replace(path, b"old", b"new", kept)
    after = path.stat()
    assert path.read_bytes() == b"new"
    assert (after.st_mode, after.st_uid, after.st_gid) == (before.st_mode, before.st_uid, before.st_gid)
    assert after.st_mtime_ns > before.st_mtime_ns
    assert (kept.read_bytes(), kept.stat().st_ino) == (b"old", before.st_ino)
    assert kept.stat().st_mtime_ns == before.st_mtime_ns
    assert sorted(each.name for each in tmp_path.iterdir()) == ["f", "f.before"]


def test_a_link_stays_a_link(tmp_path: Path) -> None:
    (tmp_path / "real").mkdir()
    real = tmp_path / "real" / "f"
    link = tmp_path / "link"
    real.write_bytes(b"old")
    link.symlink_to(real)
    files.replace(link, b"old", b"new", None)
    assert link.is_symlink()
    assert real.read_bytes() == b"new"


def test_a_file_that_changed_is_left_alone(tmp_path: Path) -> None:
    path = tmp_path / "f"
    path.write_bytes(b"another")
    with pytest.raises(RepairRefused, match="changed since"):
        files.replace(path, b"old", b"new", tmp_path / "kept")
    with pytest.raises(RepairRefused, match="changed since"):
        files.replace(path, None, b"new", None)
    assert [each.name for each in tmp_path.iterdir()] == ["f"]
    assert path.read_bytes() == b"another"


def test_a_file_is_made_and_taken_away(tmp_path: Path) -> None:
    path = tmp_path / "f"
    files.replace(path, None, b"new", None)
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"new", 0o600)
    files.replace(path, b"new", None, None)
    assert not path.exists()


def test_an_interrupted_attempt_is_cleared_away(tmp_path: Path) -> None:
    path = tmp_path / "f"
    path.write_bytes(b"old")
    (tmp_path / ".f.symphony-doctor").write_bytes(b"half")
    files.replace(path, b"old", b"new", None)
    assert [each.name for each in tmp_path.iterdir()] == ["f"]


def test_what_the_file_system_refuses_is_said_with_the_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "f"
    path.write_bytes(b"old")

    def no(*_: object) -> None:
        raise OSError(16, "Device or resource busy")

    monkeypatch.setattr(Path, "replace", no)
    with pytest.raises(RepairFailed, match="f: device or resource busy; the file was not changed"):
        files.replace(path, b"old", b"new", None)
    assert [each.name for each in tmp_path.iterdir()] == ["f"]


def test_the_lock_leaves_nothing_and_can_be_taken_again(tmp_path: Path) -> None:
    for _ in range(3):
        with locked([tmp_path, tmp_path]):
            assert [each.name for each in tmp_path.iterdir()] == [".symphony-doctor.lock"]
        assert list(tmp_path.iterdir()) == []


CALLS = ((os, "open"), (os, "write"), (os, "fsync"), (os, "fchown"), (os, "fchmod"), (os, "utime"), (os, "link"))


class Accident:
    """Makes one call of the file system, the ``at``-th of a replacement, raise an error, before or after it."""

    def __init__(self, error: BaseException, at: int, *, after: bool) -> None:
        self._error = error
        self._left = at
        self._after = after

    @property
    def has_happened(self) -> bool:
        return self._left < 0

    def on(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def called(*arguments: Any, **named: Any) -> Any:
            self._left -= 1
            happens = self._left == -1
            if happens and not self._after:
                raise self._error
            result = call(*arguments, **named)
            if happens:
                raise self._error
            return result

        return called


@pytest.mark.parametrize("content", [b"new", None], ids=["replaced", "removed"])
@pytest.mark.parametrize("after", [False, True], ids=["before", "after"])
@pytest.mark.parametrize("error", [OSError(28, "No space left on device"), KeyboardInterrupt(), SystemExit(143)])
def test_a_replacement_that_fails_anywhere_leaves_nothing_beside_the_file(
    error: BaseException,
    after: bool,  # noqa: FBT001 - a parameter of the test
    content: bytes | None,
    tmp_path: Path,
) -> None:
    outcomes = set()
    for at in range(40):
        folder = tmp_path / str(at)
        folder.mkdir()
        path = folder / "nats.config"
        kept = folder / "nats.config.before-a-1"
        path.write_bytes(b"old")
        accident = Accident(error, at, after=after)
        raised = False
        with pytest.MonkeyPatch.context() as patch:
            for where, name in (*CALLS, (Path, "replace"), (Path, "unlink")):
                patch.setattr(where, name, accident.on(getattr(where, name)))
            try:
                files.replace(path, b"old", content, kept)
            except (RepairFailed, RepairRefused, KeyboardInterrupt, SystemExit):
                raised = True
        names = sorted(each.name for each in folder.iterdir())
        now = path.read_bytes() if path.exists() else None
        if now == b"old":
            assert raised
            assert names == ["nats.config"], at
        else:
            # the old one is there for undoing
            assert now == content
            assert names == sorted((["nats.config"] if content is not None else []) + [kept.name]), at
        outcomes.add(now)
        if not accident.has_happened:
            break
    assert outcomes == {b"old", content}


def test_a_copy_that_stays_where_there_are_no_links_is_removed_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An immutable file has no second name either: it was copied, and the copy was left behind."""
    path = tmp_path / "nats.config"
    kept = tmp_path / "nats.config.before-a-1"
    path.write_bytes(b"old")

    def refuses(*_: object) -> None:
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr(os, "link", refuses)
    monkeypatch.setattr(Path, "replace", refuses)
    with pytest.raises(RepairFailed, match="operation not permitted; the file was not changed"):
        files.replace(path, b"old", b"new", kept)
    assert [each.name for each in tmp_path.iterdir()] == ["nats.config"]


def test_what_a_killed_doctor_left_is_removed_where_it_is_what_it_was(tmp_path: Path) -> None:
    path = tmp_path / "f"
    kept = tmp_path / "f.before-a-1"
    path.write_bytes(b"old")
    kept.write_bytes(b"old")
    (tmp_path / ".f.symphony-doctor").write_bytes(b"half")
    assert files.discard(path, kept, str(files.digest(b"old")))
    assert [each.name for each in tmp_path.iterdir()] == ["f"]
    assert not files.discard(path, kept, str(files.digest(b"old")))
    kept.write_bytes(b"of somebody else")
    assert not files.discard(path, kept, str(files.digest(b"old")))
    assert kept.exists()
