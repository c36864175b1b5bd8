"""The rules for symbolic links, on real directories. The user 4321 stands for the service's user."""

from __future__ import annotations

import os
import pwd
import subprocess
from pathlib import Path

import pytest

from symphony_doctor.remedies.scripts import REFUSED_STATUS, script
from tests.support.shell_tools import TOOLS, install_tools

USER = 4321

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give links to another user")


@pytest.fixture(params=TOOLS)
def environment(request: pytest.FixtureRequest, tmp_path: Path) -> dict[str, str]:
    return install_tools(request.param, tmp_path / "programs")


@pytest.fixture
def node(tmp_path: Path) -> Path:
    return directory(tmp_path / "node", USER)


def directory(path: Path, owner: int = 0, mode: int = 0o755, group: int = 0) -> Path:
    path.mkdir()
    os.chown(path, owner, group)
    path.chmod(mode)
    return path


def link(path: Path, target: Path | str, owner: int = USER) -> Path:
    path.symlink_to(target)
    os.lchown(path, owner, owner)
    return path


def make_directory(path: Path, environment: dict[str, str]) -> subprocess.CompletedProcess[str]:
    command = ["sh", "-c", script("run_guarded"), "sh", "mkdir", "-p", str(path)]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("link_owner", "owner", "mode", "is_followed"),
    [
        (USER, 0, 0o755, False),
        (USER, 0, 0o775, False),
        (USER, 0, 0o1777, False),
        (USER, USER + 1, 0o755, False),
        (USER, USER, 0o700, True),
        (USER, 0, 0o777, True),
        (0, 0, 0o700, True),
    ],
)
def test_a_link_is_followed_only_if_its_owner_may_write_the_target(
    node: Path, environment: dict[str, str], link_owner: int, owner: int, mode: int, *, is_followed: bool
) -> None:
    target = directory(node.parent / "target", owner, mode)
    result = make_directory(link(node / "storage", "../target", link_owner) / "a" / "b", environment)
    assert result.returncode == (0 if is_followed else REFUSED_STATUS), result.stderr
    assert [path.name for path in target.rglob("*")] == (["a", "b"] if is_followed else [])
    assert is_followed or f"link {node}/storage may not write {target}" in result.stderr


def test_a_group_of_the_owner_counts(node: Path, environment: dict[str, str]) -> None:
    user = pwd.getpwnam("daemon")
    target = directory(node.parent / "target", 0, 0o770, user.pw_gid)
    make_directory(link(node / "storage", target, user.pw_uid) / "new", environment)
    assert (target / "new").is_dir()


@pytest.mark.parametrize("owners", [(0, USER), (USER, 0), (USER, USER + 1), (USER + 1, USER)])
def test_each_link_of_a_chain_counts(node: Path, environment: dict[str, str], owners: tuple[int, int]) -> None:
    target = directory(node.parent / "target", USER + 1)
    link(node / "second", target, owners[1])
    result = make_directory(link(node / "first", "second", owners[0]) / "new", environment)
    assert (result.returncode, list(target.iterdir())) == (REFUSED_STATUS, [])


def test_the_owner_must_be_able_to_reach_the_target(node: Path, environment: dict[str, str]) -> None:
    target = directory(directory(node.parent / "closed", 0, 0o700) / "target", USER)
    result = make_directory(link(node / "storage", target) / "new", environment)
    assert (result.returncode, list(target.iterdir())) == (REFUSED_STATUS, [])


@pytest.mark.parametrize(
    "name", ["a.part", "a.symphony-doctor", "a.before-1", "before-join-1", "a.before-1/b", "restore-point-1"]
)
def test_a_link_under_a_name_of_the_doctor_is_never_followed(
    node: Path, environment: dict[str, str], name: str
) -> None:
    target = directory(node.parent / "target", USER)
    (node / name).parent.mkdir(exist_ok=True)
    result = make_directory(link(node / name, target, 0) / "new", environment)
    assert (result.returncode, list(target.iterdir())) == (REFUSED_STATUS, [])


def test_a_loop_of_links_ends(node: Path, environment: dict[str, str]) -> None:
    result = make_directory(link(node / "loop", "loop") / "new", environment)
    assert result.returncode
    assert not (node / "loop").exists()


def test_a_link_that_appears_after_the_check_has_no_effect(node: Path, tmp_path: Path) -> None:
    environment = install_tools("dash", tmp_path / "programs")
    storage = directory(node / "storage", USER)
    target = directory(tmp_path / "target")
    mkdir = tmp_path / "programs" / "mkdir"
    mkdir.write_text(f'#!/bin/sh\nmv {storage} {node}/moved; ln -s {target} {storage}; exec /bin/mkdir "$@"\n')
    mkdir.chmod(0o755)
    make_directory(storage / "new", environment)
    assert ((node / "moved" / "new").is_dir(), list(target.iterdir())) == (True, [])
