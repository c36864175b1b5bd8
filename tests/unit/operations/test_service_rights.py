"""No copy gives the service's user a file of root."""

from __future__ import annotations

import asyncio
import io
import os
import subprocess
import tarfile
from pathlib import Path

import pytest

from symphony_doctor.changes.backup.node_files import read_node_files
from symphony_doctor.changes.nodes import files, restore_points
from symphony_doctor.changes.nodes.files import FileCopy
from symphony_doctor.changes.nodes.places import require_readable
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.model.cluster import Node
from symphony_doctor.remedies import file_commands
from symphony_doctor.remedies.scripts import script
from symphony_doctor.sources.files.service_user import ServiceUser
from symphony_doctor.sources.node.directory import NodeDirectory

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")

USER = 4321
CANARY = b"only for root"
STREAM = "jetstream/A/streams/S"


@pytest.fixture(params=[ServiceUser(USER), None], ids=["known user", "owner"])
def shell(request: pytest.FixtureRequest, tmp_path: Path) -> NodeShell:
    node = tmp_path / "node"
    (node / STREAM).mkdir(parents=True)
    (node / STREAM / "meta.inf").write_text("{}")
    (node / "nats.config").write_text('tls { cert_file: "own.pem", key_file: "link.pem", ca_file: "../private" }')
    (node / "own.pem").write_text("own")
    (node / "link.pem").symlink_to("secret")
    for path in (node, *node.rglob("*")):
        os.lchown(path, USER, USER)
    for path in (node / "secret", tmp_path / "private"):
        path.write_bytes(CANARY)
        path.chmod(0o640)
    return NodeShell("node", NodeDirectory(node, service_user=request.param), {"PATH": "/usr/bin:/bin"}, "")


def plant(shell: NodeShell) -> None:
    link = Path(shell.path(f"{STREAM}/1.blk"))
    link.symlink_to("../../../../secret")
    os.lchown(link, USER, USER)


def copies_of_canary(shell: NodeShell) -> list[str]:
    paths = (path for path in Path(shell.directory).rglob("*") if path.is_file() and not path.is_symlink())
    return [path.name for path in paths if path.name != "secret" and CANARY in path.read_bytes()]


async def keep(shell: NodeShell) -> None:
    store = shell.path("jetstream")
    streams = await restore_points.list_streams(shell, store)
    await restore_points.keep(shell, store, shell.path("restore-point-1"), streams)


OPERATIONS = {
    "copy": lambda shell: files.copy(shell, shell.path("jetstream"), shell, shell.path("new")),
    "members": lambda shell: files.copy(
        shell, shell.path("jetstream"), shell, shell.path("new"), members=["A"], kept=shell.path("new/old")
    ),
    "new node": lambda shell: files.copy_for_new_node(
        shell, shell.path("jetstream"), shell, shell.path("new"), without=()
    ),
    "restore point": keep,
}


@pytest.mark.parametrize("operation", OPERATIONS.values(), ids=OPERATIONS)
def test_a_store_is_copied_only_if_the_service_may_read_all_of_it(shell: NodeShell, operation) -> None:
    plant(shell)
    with pytest.raises(NodeFailed, match=r"1\.blk.*Permission denied"):
        asyncio.run(operation(shell))
    assert copies_of_canary(shell) == []

    Path(shell.path(f"{STREAM}/1.blk")).unlink()
    asyncio.run(operation(shell))
    assert [path.stat().st_uid for path in Path(shell.directory).rglob("meta.inf")] == [USER, USER]


def test_a_closed_file_is_named_before_a_copy_begins(shell: NodeShell) -> None:
    asyncio.run(require_readable(shell, shell.path("jetstream")))
    plant(shell)
    with pytest.raises(NodeFailed, match=f"cannot read .*/{STREAM}/1.blk"):
        asyncio.run(require_readable(shell, shell.path("jetstream")))


def test_a_linked_store_of_the_service_is_read_although_the_way_is_closed_on_the_host(shell, tmp_path) -> None:
    tmp_path.chmod(0o700)
    store = Path(shell.path("jetstream"))
    store.rename(tmp_path / "disk")
    store.symlink_to(tmp_path / "disk")
    assert asyncio.run(shell.read(shell.path(f"{STREAM}/meta.inf"))) == b"{}"


def test_a_backup_has_only_the_files_that_the_service_may_read(shell: NodeShell) -> None:
    saved = asyncio.run(read_node_files(Node("node"), shell))
    assert set(saved.by_path) == {shell.path("nats.config"), shell.path("own.pem")}
    assert {shell.path("link.pem"), shell.path("../private")} <= set(saved.unread)


def test_no_file_of_root_is_installed_as_a_key(shell: NodeShell) -> None:
    copy = FileCopy(shell.path("new.pem"), shell, shell.path("link.pem"), USER, "")
    with pytest.raises(NodeFailed, match="Permission denied"):
        asyncio.run(files.install(shell, copy, ""))
    assert copies_of_canary(shell) == []


def test_an_archive_brings_no_setuid_program(shell: NodeShell) -> None:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        member = tarfile.TarInfo("program")
        member.mode = 0o4755
        archive.addfile(member)
    with pytest.raises(NodeFailed, match="setuid"):
        asyncio.run(shell.run(script("stage_archive"), shell.path("new"), what="copy", data=packed.getvalue()))
    assert not Path(shell.path("new")).exists()


@pytest.mark.parametrize("is_on_one_host", [True, False])
def test_a_printed_copy_refuses_a_link(shell: NodeShell, *, is_on_one_host: bool) -> None:
    plant(shell)
    commands = file_commands.copy(shell.path("jetstream"), shell.path("new"), kept="", is_on_one_host=is_on_one_host)

    def paste() -> None:
        for call in commands.stage:
            data = subprocess.run(call.feed.printed, capture_output=True, check=True).stdout if call.feed else b""
            subprocess.run(call.command.printed, input=data, capture_output=True, check=True)

    with pytest.raises(subprocess.CalledProcessError):
        paste()
    assert copies_of_canary(shell) == []
