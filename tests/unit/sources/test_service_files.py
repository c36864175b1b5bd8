"""Root reads a node's files with the rights of its service, on this machine and behind a shell."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

import pytest

from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import LOCAL, FileSystem
from symphony_doctor.sources.files.read_ahead import FilesAhead
from symphony_doctor.sources.files.reading import ServiceDeniedError
from symphony_doctor.sources.files.service_files import ServiceFiles, local_files
from symphony_doctor.sources.files.service_user import ServiceUser
from symphony_doctor.sources.files.thread_rights import rights_of
from symphony_doctor.sources.node.ownership import denied_configs, denied_in_store
from symphony_doctor.sources.remote.files import RemoteFiles
from tests.support.script_shell import Shell
from tests.support.shell_tools import TOOLS, install_tools

T = TypeVar("T")

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")

USER = 4321
GROUP = 4322
LIMIT = 1000
CANARY = b"only for root"


@pytest.fixture
def node(tmp_path: Path) -> Path:
    """A node below a directory that is closed to its user, with links to files of root."""
    directory = tmp_path / "node"
    (directory / "accounts").mkdir(parents=True)
    (directory / "nats.config").write_text("port: 4222")
    (directory / "nats.config").chmod(0o600)
    private = tmp_path / "private"
    private.mkdir(mode=0o700)
    (private / "open").write_bytes(CANARY)
    (directory / "file").symlink_to(private / "open")
    (directory / "folder").symlink_to("../private")
    (directory / "accounts/link").symlink_to("../nats.config")
    for path in (directory, *directory.iterdir()):
        os.lchown(path, USER, USER)
    for name, group in (("of root", 0), ("of group", GROUP)):
        (directory / name).write_bytes(CANARY)
        (directory / name).chmod(0o640)
        os.chown(directory / name, 0, group)
    return directory


@pytest.fixture(params=["local", *TOOLS])
def files(request: pytest.FixtureRequest, node: Path, tmp_path: Path) -> Iterator[FileSystem]:
    user = ServiceUser(USER, (GROUP,))
    if request.param == "local":
        yield ServiceFiles(node, lambda: user)
        return
    path = install_tools(request.param, tmp_path / "programs")["PATH"]
    shell = Shell(path=path)
    remote = RemoteFiles(shell, node, "ssh://node")
    remote.find_user = lambda: user
    yield remote
    asyncio.run(shell.close())


def settled(files: FileSystem, work: Callable[[], T]) -> T:
    return asyncio.run(files.settle(work, Deadline.after(60)))


def test_what_the_service_may_read_is_read(files: FileSystem, node: Path) -> None:
    for path in (node / "nats.config", node / "accounts/link"):
        assert settled(files, lambda path=path: files.read_file(path, LIMIT)) == Seen(b"port: 4222", str(path))
    assert settled(files, lambda: files.list_directory(node / "accounts", LIMIT)).get() == ("link",)
    assert settled(files, lambda: files.read_file(node / "none", LIMIT)).is_absence


def test_neither_a_link_nor_a_path_leads_to_a_file_of_root(files: FileSystem, node: Path) -> None:
    paths = [node / "file", node / "folder/open", node / "of root", node.parent / "private/open"]

    def read() -> list[object]:
        many = files.read_files(node, ["file", "folder/open", "of root"], LIMIT)
        return [*(files.read_file(path, LIMIT) for path in paths), *many, files.list_directory(node / "folder", LIMIT)]

    results = settled(files, read)
    assert {result.reason for result in results} == {Reason.SERVICE_DENIED}

    def open_log() -> None:
        files.prepare_logs(paths, LIMIT)
        for path in paths:
            with pytest.raises(ServiceDeniedError):
                files.open_log(path)

    settled(files, open_log)
    assert settled(files, lambda: files.own_rights.read_file(node / "of root", LIMIT)).get() == CANARY


def test_the_groups_of_the_unit_count(node: Path) -> None:
    path = node / "of group"
    assert ServiceFiles(node, lambda: ServiceUser(USER, (GROUP,))).read_file(path, LIMIT).get() == CANARY
    assert isinstance(ServiceFiles(node, lambda: ServiceUser(USER)).read_file(path, LIMIT), Missing)


def test_the_owner_stands_in_for_an_unknown_user(node: Path) -> None:
    assert local_files(node, lambda: None).read_file(node / "file", LIMIT).reason is Reason.SERVICE_DENIED
    assert local_files(node, lambda: ServiceUser(0)).read_file(node / "file", LIMIT).get() == CANARY


def test_other_threads_stay_root(node: Path) -> None:
    is_reading = threading.Event()
    is_checked = threading.Event()

    def read() -> None:
        with rights_of(USER, (USER,)):
            is_reading.set()
            is_checked.wait(60)

    thread = threading.Thread(target=read)
    thread.start()
    try:
        assert is_reading.wait(60)
        assert (node / "file").read_bytes() == CANARY
    finally:
        is_checked.set()
        thread.join()


def test_the_process_that_reads_ahead_has_the_same_rights(node: Path) -> None:
    store = node / "jetstream"
    for number in range(300):
        stream = store / f"A{number:03}/streams/S"
        stream.mkdir(parents=True)
        (stream / "meta.inf").write_bytes(CANARY)
    (store / "A000/streams/S/meta.inf").chmod(0o600)
    files = FilesAhead(ServiceFiles(node, lambda: ServiceUser(USER)))

    def read() -> list[object]:
        files.read_ahead(store)
        accounts = [files.read_streams(f"{store}/{name}/streams", LIMIT).get() for name in ("A000", "A001")]
        assert accounts[1].digest
        return [dict(account.read())["S"] for account in accounts]

    closed, readable = settled(files, read)
    assert (closed.reason, readable) == (Reason.SERVICE_DENIED, CANARY)


def test_a_closed_configuration_is_reported_but_not_the_target_of_a_link(node: Path) -> None:
    (node / "of root").chmod(0o600)
    denied = denied_configs([node / "nats.config", node / "of root", node / "file"], USER, LOCAL)
    assert [data.path for data in denied] == [str(node / "of root")]


@pytest.mark.parametrize(("link_owner", "is_reported"), [(0, True), (USER, False)])
def test_no_link_of_the_service_makes_a_directory_of_root_its_data(node: Path, link_owner: int, is_reported) -> None:
    store = node / "jetstream"
    store.symlink_to(node.parent / "private")
    os.lchown(store, link_owner, link_owner)
    assert bool(list(denied_in_store(store, LOCAL.tree(store), USER, LOCAL))) is is_reported
