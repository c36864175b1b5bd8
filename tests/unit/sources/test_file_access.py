"""The permissions of symphony.config, on real files."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.sources.files.delegating_files import DelegatingFiles
from symphony_doctor.sources.files.entries import PathEntry
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.node.file_access import is_in_container_of_server, read_access


class OpenAbove(DelegatingFiles):
    """Shows the directories down to ``root`` as open: pytest makes its own private."""

    def __init__(self, root: Path) -> None:
        super().__init__(LOCAL)
        self.root = root.resolve()

    def entry(self, path: Path) -> PathEntry | None:
        found = super().entry(path)
        return replace(found, mode=found.mode | 0o111) if found and self.root.is_relative_to(path) else found


def write(folder: Path, folder_mode: int, mode: int) -> Path:
    folder.mkdir()
    folder.chmod(folder_mode)
    (path := folder / "symphony.config").touch()
    path.chmod(mode)
    return path


@pytest.mark.parametrize(
    ("folder", "file", "expected"),
    [(0o755, 0o644, True), (0o711, 0o604, True), (0o750, 0o644, False), (0o754, 0o644, False), (0o755, 0o640, False)],
)
def test_the_file_and_its_directory_decide(tmp_path: Path, folder: int, file: int, *, expected: bool) -> None:
    access = read_access(write(tmp_path / "node", folder, file), tmp_path, OpenAbove(tmp_path))
    assert access is not None
    assert (access.is_public, access.mode, access.server_user) == (expected, file, os.getuid() if expected else None)


@pytest.mark.parametrize(("folder", "expected"), [(0o755, True), (0o700, False)])
def test_the_target_of_a_link_decides(tmp_path: Path, folder: int, *, expected: bool) -> None:
    target = write(tmp_path / "elsewhere", folder, 0o644)
    (tmp_path / "link").symlink_to(target)
    access = read_access(tmp_path / "link", None, OpenAbove(tmp_path))
    assert access is not None
    assert (access.is_public, access.path) == (expected, str(target.resolve()))


def test_a_secret_of_kubernetes_is_not_judged(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(write(tmp_path / "..2026_01_31", 0o755, 0o644))
    assert read_access(tmp_path / "link", None, OpenAbove(tmp_path)) is None


@pytest.mark.parametrize(
    ("words", "expected"),
    [("/app/symphony serve", True), ("tini -- symphony", True), ("/sbin/init", False), ("symphony-doctor run", False)],
)
def test_the_first_process_shows_a_container(tmp_path: Path, words: str, *, expected: bool) -> None:
    (tmp_path / "1").mkdir()
    (tmp_path / "1" / "cmdline").write_text("\0".join((*words.split(), "")))
    assert is_in_container_of_server(tmp_path) is expected
