"""The edit of a file by a step. Each test runs on this machine and behind SSH, with dash and with BusyBox."""

from __future__ import annotations

import asyncio
import hashlib
import os
import struct
import subprocess
from pathlib import Path
from unittest.mock import Mock

import pytest

from symphony_doctor.changes.nodes import files
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell, local_shell
from symphony_doctor.changes.repairs.step_io import StepIO
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.model.action import RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.remedies.scripts import script
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.testing import healthy
from tests.support.shell_tools import TOOLS, install_tools

USER = 4321
BACKUP = "nats.config.before-a-1"
AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")
WITH_STUBS = pytest.mark.parametrize("tools", ["dash"])
"""The shell of BusyBox runs its own programs, whatever PATH has."""


class Node:
    """A node's directory with a nats.config, a file outside it, and a step that edits them."""

    def __init__(self, folder: Path, tools: str, *, is_remote: bool) -> None:
        self.programs = folder / "programs"
        environment = install_tools(tools, self.programs)
        self.install("ssh", 'for last do :; done; exec sh -c "$last"')
        self.directory = folder / "node"
        self.directory.mkdir()
        self.config = self.directory / "nats.config"
        self.config.write_bytes(b"old")
        self.outside = folder / "etc" / "outside"
        self.outside.parent.mkdir()
        self.outside.write_bytes(b"old")
        self.outside.chmod(0o644)

        host = SshHost("node1") if is_remote else None
        self.shell = NodeShell("node1", NodeDirectory(self.directory, host=host), environment, "")
        self._prefix = host.url if host else ""
        access = RepairAccess({}, {} if host else {"node1": self.directory}, remote={"node1": self.shell})
        change = Mock(**{"session.request.environment": environment, "session.cluster": healthy()})
        self.step = StepIO(None, change, access, Mock(**{"template.step": "a-1", "journal.directory": self.programs}))
        self.step.began({})

    def install(self, program: str, text: str) -> None:
        (self.programs / program).write_text(f"#!/bin/sh\n{text}\n")
        (self.programs / program).chmod(0o755)

    def replace(self, old: bytes | None = b"old", new: bytes | None = b"new", name: str = "nats.config") -> None:
        asyncio.run(self.step.replace(f"{self._prefix}{self.directory}/{name}", old, new))

    def discard(self, kept_content: bytes) -> bool:
        path = f"{self._prefix}{self.config}"
        return asyncio.run(self.step.discard(path, self.step.kept_name(path), hashlib.sha256(kept_content).hexdigest()))

    def link(self, name: str, target: Path, owner: int = -1) -> None:
        (self.directory / name).unlink(missing_ok=True)
        (self.directory / name).symlink_to(target)
        os.lchown(self.directory / name, owner, owner)

    def contents(self) -> dict[str, bytes | None]:
        """Return the content of each entry of the directory; ``None`` unless it is a regular file."""
        return {
            path.name: path.read_bytes() if path.is_file() and not path.is_symlink() else None
            for path in self.directory.iterdir()
        }

    def outside_state(self) -> list[tuple[object, ...]]:
        return [(path.name, path.read_bytes(), *rights(path)) for path in self.outside.parent.iterdir()]


def rights(path: Path) -> tuple[int, int, int]:
    status = path.stat()
    return status.st_uid, status.st_gid, status.st_mode & 0o7777


@pytest.fixture(params=TOOLS)
def tools(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(params=["local", "ssh"])
def node(request: pytest.FixtureRequest, tools: str, tmp_path: Path) -> Node:
    return Node(tmp_path, tools, is_remote=request.param == "ssh")


@pytest.mark.parametrize("mode", [0o640, 0o400])
def test_owner_and_mode_stay_and_the_old_file_keeps_its_time(node: Node, mode: int) -> None:
    node.config.chmod(mode)
    if os.geteuid() == 0:
        os.chown(node.config, 12, 34)
    os.utime(node.config, ns=(10**18 + 1, 10**18 + 2))
    before = rights(node.config)
    node.replace()
    assert node.contents() == {"nats.config": b"new", BACKUP: b"old"}
    assert rights(node.config) == rights(node.directory / BACKUP) == before
    assert node.config.stat().st_mtime_ns > (node.directory / BACKUP).stat().st_mtime_ns == 10**18 + 2


def access_list(user: int) -> bytes:
    """Return the attribute of an ACL that lets one more user read: tag, permissions and id of each entry."""
    entries = [(0x01, 6, -1), (0x02, 4, user), (0x04, 0, -1), (0x10, 4, -1), (0x20, 0, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


@pytest.mark.parametrize("tools", ["dash"])
@pytest.mark.parametrize(
    ("name", "value"),
    [("user.origin", b"ansible"), ("system.posix_acl_access", access_list(USER))],
    ids=["user", "ACL"],
)
def test_extended_attributes_stay(node: Node, name: str, value: bytes) -> None:
    try:
        os.setxattr(node.config, name, value)
    except OSError:
        pytest.skip("the file system lacks this attribute")
    node.replace()
    assert os.getxattr(node.config, name) == value


@WITH_STUBS
def test_the_file_is_synced_before_it_gets_its_name_and_the_directory_afterwards(node: Node) -> None:
    log = node.programs / "log"
    node.install("sync", f'echo "${{1##*/}} $(cat {node.config})" >>{log}')
    node.replace()
    first, *_, last = log.read_text().splitlines()
    assert (first, last) == ("new old", "node new")


@pytest.mark.parametrize(("old", "new"), [(b"another", b"new"), (None, b"new"), (b"another", None)])
def test_a_file_that_changed_is_left_alone(node: Node, old: bytes | None, new: bytes | None) -> None:
    with pytest.raises(RepairRefused, match="changed since"):
        node.replace(old, new)
    assert node.contents() == {"nats.config": b"old"}


@WITH_STUBS
def test_a_file_that_changes_during_the_edit_is_left_alone(node: Node) -> None:
    node.install("sync", f"printf saved >{node.config}")
    with pytest.raises(RepairRefused, match="changed since"):
        node.replace()
    assert node.contents() == {"nats.config": b"saved"}


def test_a_file_is_made_and_taken_away(node: Node) -> None:
    node.replace(None, b"new", "A.jwt")
    assert rights(node.directory / "A.jwt")[2] == 0o600
    node.replace(b"new", None, "A.jwt")
    assert node.contents() == {"nats.config": b"old", "A.jwt.before-a-1": b"new"}


@AS_ROOT
@pytest.mark.parametrize("model", [".", "B.jwt"])
def test_a_new_file_belongs_to_the_server(node: Node, model: str) -> None:
    (node.directory / "B.jwt").touch()
    os.chown(node.directory / model, USER, USER)
    node.replace(None, b"new", "A.jwt")
    assert rights(node.directory / "A.jwt") == (USER, USER, 0o600)


@WITH_STUBS
@pytest.mark.parametrize("program", ["mkdir", "cp", "cat", "chmod", "sync", "sha256sum", "mv"])
def test_an_edit_that_fails_anywhere_leaves_nothing_beside_the_file(node: Node, program: str) -> None:
    count = node.programs / "count"
    failures = 0
    for failing_call in range(1, 10):
        count.write_text("")
        node.install(
            program,
            f'echo >>{count}; [ "$(wc -l <{count})" != {failing_call} ] || {{ echo "no space" >&2; exit 1; }}\n'
            f'PATH=/usr/bin:/bin exec {program} "$@"',
        )
        try:
            node.replace()
        except (RepairFailed, RepairRefused):
            failures += 1
            assert node.contents() == {"nats.config": b"old"}
        else:
            break
    assert failures
    assert node.contents() == {"nats.config": b"new", BACKUP: b"old"}


@WITH_STUBS
@pytest.mark.parametrize("program", ["rm", "ln", "cat", "sync", "mv"])
def test_an_edit_that_is_killed_anywhere_leaves_a_whole_file_and_can_be_repeated(node: Node, program: str) -> None:
    count = node.programs / "count"
    kills = 0
    while node.config.read_bytes() == b"old":
        count.write_text("")
        kill = f'echo >>{count}; [ "$(wc -l <{count})" != {kills + 1} ] || kill -9 0'
        node.install(program, f'{kill}; PATH=/usr/bin:/bin exec {program} "$@"')
        try:
            node.replace()
        except RepairUncertain:
            kills += 1
    assert kills
    assert node.contents().items() >= {"nats.config": b"new", BACKUP: b"old"}.items()


@WITH_STUBS
def test_a_failure_names_the_file_and_the_reason(node: Node) -> None:
    node.install("mv", 'echo "Device or resource busy" >&2; exit 1')
    with pytest.raises(RepairFailed, match=r"nats\.config: Device or resource busy; the file was not changed"):
        node.replace()


@WITH_STUBS
def test_an_edit_needs_no_hard_links(node: Node) -> None:
    node.install("ln", "exit 1")
    node.replace()
    assert node.contents() == {"nats.config": b"new", BACKUP: b"old"}


@WITH_STUBS
def test_a_cancelled_edit_is_completed(node: Node) -> None:
    began = node.programs / "began"
    cancelled = node.programs / "cancelled"
    node.install("sync", f"touch {began}; until [ -e {cancelled} ]; do sleep 0.01; done")

    async def cancel_edit() -> None:
        edit = asyncio.create_task(files.write(node.shell, str(node.config), b"new", ""))
        while not (began.exists() or edit.done()):  # noqa: ASYNC110 - another process makes the file
            await asyncio.sleep(0.01)
        edit.cancel()
        await asyncio.sleep(0)
        cancelled.touch()
        await edit

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(cancel_edit())
    assert node.contents() == {"nats.config": b"new"}


@pytest.mark.parametrize("leftover", ["nats.config.symphony-doctor", "nats.config.symphony-doctor/new"])
def test_an_interrupted_attempt_is_cleared_away(node: Node, leftover: str) -> None:
    (node.directory / leftover).parent.mkdir(exist_ok=True)
    (node.directory / leftover).write_bytes(b"half")
    node.replace()
    assert node.contents() == {"nats.config": b"new", BACKUP: b"old"}


@pytest.mark.parametrize("leftover", ["nats.config.symphony-doctor", ".nats.config.symphony-doctor"])
def test_what_a_killed_doctor_left_is_removed_unless_it_has_changed(node: Node, leftover: str) -> None:
    (node.directory / BACKUP).write_bytes(b"old")
    (node.directory / leftover).write_bytes(b"half")
    assert node.discard(b"old")
    assert node.contents() == {"nats.config": b"old"}
    (node.directory / BACKUP).write_bytes(b"of somebody else")
    assert not node.discard(b"old")
    assert BACKUP in node.contents()


@pytest.mark.parametrize("name", ["nats.config.symphony-doctor", BACKUP, f"{BACKUP}.part"])
@pytest.mark.parametrize("target", ["outside", ".", "absent"])
def test_a_link_under_a_temporary_or_backup_name_is_not_followed(node: Node, name: str, target: str) -> None:
    node.link(name, node.outside.parent / target)
    before = node.outside_state()
    node.replace()
    assert node.outside_state() == before
    assert node.contents().items() >= {"nats.config": b"new", BACKUP: b"old"}.items()


@AS_ROOT
@pytest.mark.parametrize(("link_owner", "file_owner"), [(0, 0), (0, USER), (USER, USER)])
def test_a_link_stays_a_link(node: Node, link_owner: int, file_owner: int) -> None:
    os.chown(node.outside, file_owner, file_owner)
    node.link("nats.config", node.outside, link_owner)
    node.replace()
    assert node.outside_state() == [("outside", b"new", file_owner, file_owner, 0o644)]
    assert node.contents() == {"nats.config": None, BACKUP: b"old"}
    assert node.discard(b"old")


@AS_ROOT
@pytest.mark.parametrize("way", ["direct", "chain", "dangling"])
def test_a_link_whose_owner_may_not_write_the_target_is_refused(node: Node, way: str) -> None:
    node.link("direct", node.outside, USER)
    node.link("chain", node.directory / "direct", 0)
    node.link("dangling", node.outside.parent / "absent", USER)
    before = (node.outside_state(), node.contents())
    with pytest.raises(RepairRefused, match=r"the owner of the link .* may not write"):
        node.replace(None if way == "dangling" else b"old", name=way)
    assert (node.outside_state(), node.contents()) == before


def test_a_backup_can_be_on_another_disk_than_the_file(node: Node, other_disk: Path) -> None:
    (other_disk / "config").write_bytes(b"old")
    node.link("nats.config", other_disk / "config")
    node.replace()
    assert node.contents() == {"nats.config": None, BACKUP: b"old"}
    assert [path.read_bytes() for path in other_disk.iterdir()] == [b"new"]


@AS_ROOT
@WITH_STUBS
@pytest.mark.parametrize("program", ["ln", "cp", "cat", "chmod", "chown", "sync", "mv"])
def test_a_temporary_name_that_is_exchanged_meanwhile_is_not_followed(node: Node, program: str) -> None:
    """Before the program runs, the service's user puts a directory of links under the temporary name."""
    temporary = node.directory / "nats.config.symphony-doctor"
    exchange = (
        f"mv {temporary} {temporary}.moved && mkdir {temporary} && "
        f"ln -s {node.outside} {temporary}/new && ln -s {node.outside} {temporary}/old"
    )
    node.install(program, f'PATH=/usr/bin:/bin; [ -e {temporary}.moved ] || {{ {exchange}; }}; exec {program} "$@"')
    source = local_shell("node2", node.directory, os.environ)
    (node.directory / "model").write_bytes(b"new")
    os.chown(node.directory / "model", USER, USER)
    (node.directory / "model").chmod(0o666)
    before = node.outside_state()
    copy = files.FileCopy(str(node.config), source, f"{node.directory}/model", None, "")
    asyncio.run(files.install(node.shell, copy, f"{node.directory}/{BACKUP}"))
    assert "nats.config.symphony-doctor.moved" in node.contents()
    assert node.outside_state() == before
    assert (node.contents()["nats.config"], rights(node.config)) == (b"new", (USER, USER, 0o666))


@AS_ROOT
@WITH_STUBS
@pytest.mark.parametrize("substitute", ["ln -s {outside} {name}", "mkdir -m 700 {name}; chown 4321 {name}"])
def test_a_private_directory_that_is_exchanged_at_once_is_refused(node: Node, substitute: str) -> None:
    node.outside.parent.chmod(0o700)
    substitute = substitute.format(outside=node.outside.parent, name=node.directory / "nats.config.symphony-doctor")
    node.install("mkdir", f"PATH=/usr/bin:/bin; {substitute}")
    before = node.outside_state()
    with pytest.raises(RepairFailed, match="is not private"):
        node.replace()
    assert (node.outside_state(), node.contents()) == (before, {"nats.config": b"old"})


@AS_ROOT
def test_a_file_is_given_to_the_server_but_not_through_its_link(node: Node) -> None:
    node.config.chmod(0o200)
    node.link("key.pem", node.outside, USER)
    before = node.outside_state()

    def give(name: str) -> None:
        path = f"{node.directory}/{name}"
        asyncio.run(files.install(node.shell, files.FileCopy(path, None, "", USER, ""), f"{path}.before-a-1"))

    give("nats.config")
    with pytest.raises(NodeFailed, match="may not write"):
        give("key.pem")
    assert node.outside_state() == before
    assert (rights(node.config), rights(node.directory / BACKUP)) == ((USER, 0, 0o600), (0, 0, 0o200))


@AS_ROOT
@pytest.mark.parametrize(("owner_rule", "content"), [("keep", b"old"), ("any", b"new")])
def test_only_the_server_may_become_the_owner_by_an_edit(other_disk: Path, owner_rule: str, content: bytes) -> None:
    other_disk.chmod(0o777)
    config = other_disk / "nats.config"
    config.write_bytes(b"old")
    arguments = [config, "", hashlib.sha256(b"new").hexdigest(), "", "", owner_rule]
    subprocess.run(["/bin/sh", "-c", script("write_file"), "sh", *arguments], input=b"new", user=USER, check=False)
    assert [path.read_bytes() for path in other_disk.iterdir()] == [content]
