"""Files behind a shell: the same evidence as from this machine, whichever shell and tar are there, and nothing more."""

from __future__ import annotations

import asyncio
import gzip
import io
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.lab.identity import create_identity
from symphony_doctor.lab.layout import NodeAddress, write_node
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Seen
from symphony_doctor.model.jetstream import Disk
from symphony_doctor.model.log import Log
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import LOCAL, FileSystem, UnreachedError
from symphony_doctor.sources.host.instance import environment_of
from symphony_doctor.sources.host.machine import RemoteMachine
from symphony_doctor.sources.logs import files as log_files
from symphony_doctor.sources.logs.parts import tail_of
from symphony_doctor.sources.node import directory as node_directory
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node.tokens import TokenReader
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.remote.files import RemoteFiles
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.remote.script import WATCH, AnswerError, HostFacts, Query, add_answers
from tests.support.script_shell import Shell

BUSYBOX = shutil.which("busybox")
BSDTAR = shutil.which("bsdtar")
NAME = "node with 'quotes' & \\ täst"


@pytest.fixture
def behind() -> Iterator[Callable[..., RemoteFiles]]:
    """Return a function that gives the file system of a directory behind a shell."""
    shells: list[Shell] = []

    def connect(directory: Path, *shell: str, path: str | None = None, powerless: bool = False) -> RemoteFiles:
        shells.append(Shell(shell or ("sh",), path, powerless=powerless))
        return RemoteFiles(shells[-1], directory, f"ssh://n1{directory}")

    yield connect
    for each in shells:
        asyncio.run(each.close())


@pytest.fixture
def node(tmp_path: Path) -> Path:
    """A node's directory with all that leads out of it: store, log, certificate and include elsewhere."""
    directory = tmp_path / NAME
    elsewhere = tmp_path / "else where"
    identity = create_identity()
    write_node(directory, NodeAddress("node1", 4222, 9222, 6222, 8080), (), identity)
    (directory / "accounts").mkdir(exist_ok=True)
    for account in (identity.system, identity.symphony):
        (directory / "accounts" / f"{account.key}.jwt").write_text(account.jwt)
    (directory / "accounts" / "torn.jwt").write_text("eyJ")
    for stream in ("KV_one", "KV two"):
        streams = elsewhere / "store" / "jetstream" / "ACCOUNT" / "streams" / stream
        (streams / "msgs").mkdir(parents=True)
        (streams / "msgs" / "1.blk").write_bytes(b"message" * 1000)
        meta = f'{{"name":"{stream}","storage":"file","num_replicas":3}}'
        (streams / "meta.inf").write_text(meta)
    (elsewhere / "logs").mkdir()
    waiting = "[1] 2026/11/25 10:00:{:02} [INF] JetStream system temporarily unavailable\n"
    (elsewhere / "logs" / "nats.log").write_text(waiting.format(30) * 2000)
    (elsewhere / "logs" / "nats.log.1").write_text(waiting.format(20))
    (elsewhere / "logs" / "nats.log.2.gz").write_bytes(gzip.compress(waiting.format(10).encode()))
    (elsewhere / "cert.pem").write_text("no certificate\n")
    (elsewhere / "more.conf").write_text("max_payload: 2MB\n")
    config = (directory / "nats.config").read_text()
    for line in config.splitlines():
        if "store_dir" in line:
            config = config.replace(line, f'  store_dir: "{elsewhere}/store"')
        if line.startswith(("log_file", "logfile")):
            config = config.replace(line, "")
    config += (
        f'\nlog_file: "{elsewhere}/logs/nats.log"\ntls {{ cert_file: "../else where/cert.pem", key_file: "k.pem" }}\n'
    )
    config += 'include "../else where/more.conf"\n'
    (directory / "nats.config").write_text(config)
    return directory


def read_files(directory: Path, files: FileSystem) -> tuple[NodeFiles, Evidence[tuple[Log, ...]]]:
    async def both() -> tuple[NodeFiles, Evidence[tuple[Log, ...]]]:
        deadline = Deadline.after(60)
        # private keys are read on this machine alone
        given = NodeDirectory(directory, host=None if files is LOCAL else SshHost("elsewhere"))
        found = await node_directory.NodeReader(
            given, TokenReader(), StreamConfigReader(lambda _: "secret:0"), lambda _: "secret:0", dict, files
        ).collect(deadline)
        log = await log_files.collect_node_log(directory, found.nats_config, lambda _: "secret:0", deadline, files)
        return found, log

    return asyncio.run(both())


def without_disk(found: NodeFiles) -> NodeFiles:
    """Leave out the host, and what changes while the tests run."""
    assert isinstance(found.store, Seen), found.store
    store = replace(found.store, value=replace(found.store.value, disk=None))
    return replace(found, store=store, directory=found.directory.removeprefix("ssh://elsewhere"), host="")


def settled(files: FileSystem, path: Path, limit: int = 100) -> Evidence[bytes]:
    return asyncio.run(files.settle(lambda: files.read_file(path, limit), Deadline.after(60)))


def missing(evidence: Evidence[object]) -> Missing:
    assert isinstance(evidence, Missing), evidence
    return evidence


def shells() -> list[object]:
    found = [pytest.param((shell,), None, id=shell) for shell in ("sh", "bash", "dash") if shutil.which(shell)]
    return [
        *found,
        pytest.param(("sh",), "busybox", id="busybox", marks=pytest.mark.skipif(not BUSYBOX, reason="no busybox here")),
        pytest.param(("sh",), "bsdtar", id="bsdtar", marks=pytest.mark.skipif(not BSDTAR, reason="no bsdtar here")),
        pytest.param(("sh",), "no gzip", id="no-gzip"),
    ]


def programs(tools: str | None, place: Path) -> str | None:
    """Make a directory with just the programs that a host has."""
    if tools is None:
        return None
    place.mkdir()
    if tools == "busybox":
        for name in subprocess.run([str(BUSYBOX), "--list"], capture_output=True, text=True, check=True).stdout.split():
            (place / name).symlink_to(str(BUSYBOX))
        return str(place)
    if tools == "bsdtar":
        (place / "tar").symlink_to(str(BSDTAR))
        return f"{place}:{os.environ['PATH']}"
    for name in ("sh", "dd", "tar", "find", "xargs", "sed", "ls", "head", "tail", "cat", "df", "stat"):
        (place / name).symlink_to(str(shutil.which(name)))
    return str(place)


@pytest.mark.parametrize(("shell", "tools"), shells())
def test_evidence_is_that_of_this_machine(
    shell: tuple[str, ...], tools: str | None, node: Path, tmp_path: Path, behind: Callable[..., RemoteFiles]
) -> None:
    if tools == "busybox":
        # its ls shows other characters than ASCII as question marks
        node = node.rename(node.with_name("node with 'quotes' & \\"))
    here, log_here = read_files(node, LOCAL)
    assert isinstance(here.nats_config, Seen)
    assert isinstance(here.stream_directories, Seen)
    assert [each.name for each in here.stream_directories.value] == ["KV two", "KV_one"]
    assert isinstance(log_here, Seen)

    files = behind(node, *shell, path=programs(tools, tmp_path / "programs"))
    there, log_there = read_files(node, files)

    assert without_disk(there) == without_disk(here)
    assert isinstance(here.store, Seen)
    assert isinstance(there.store, Seen)
    assert here.store.value.disk is not None
    assert there.store.value.disk is not None
    assert there.store.value.disk.size == pytest.approx(here.store.value.disk.size, rel=0.1)
    assert there.store.value.disk.free == pytest.approx(here.store.value.disk.free, rel=0.1)
    assert log_there == log_here
    assert isinstance(files.session, Shell)
    # rounds, however many files there are; of messages not even the names, and of a private key only the public part
    assert len(files.session.asked) <= 12
    asked = [line for each in files.session.asked for line in each.splitlines()]
    assert not [line for line in asked if b"msgs" in line or (b"k.pem" in line and line[:1] not in b"PQ")]
    assert isinstance(log_there, Seen)
    (log,) = log_there.value
    assert tail_of(Path(log.path), None, files) == tail_of(Path(log.path))


@pytest.mark.skipif(os.getuid() == 0 and not shutil.which("setpriv"), reason="root may read all, and has no setpriv")
def test_what_is_not_permitted_is_denied_and_what_is_not_there_absent(
    node: Path, behind: Callable[..., RemoteFiles]
) -> None:
    (node / "symphony.config").chmod(0)
    (node / "closed").mkdir()
    (node / "closed" / "file").write_text("x")
    (node / "closed").chmod(0)
    files = behind(node, powerless=os.getuid() == 0)
    found, _ = read_files(node, files)

    denied = missing(found.symphony_config)
    assert denied.state is EvidenceState.DENIED
    assert (
        denied.why
        == f"{node}/symphony.config: permission denied on its host; connect as its owner, or read with --sudo"
    )
    assert isinstance(found.nats_config, Seen)
    assert missing(settled(files, node / "closed" / "file")).state is EvidenceState.DENIED
    assert missing(settled(files, node / "closed" / "no" / "file")).state is EvidenceState.DENIED
    assert missing(settled(files, node / "no")).state is EvidenceState.ABSENT
    assert missing(settled(files, node / "no" / "file")).state is EvidenceState.ABSENT
    (node / "closed").chmod(0o700)


def test_what_is_no_file_or_too_large_is_not_sent(node: Path, behind: Callable[..., RemoteFiles]) -> None:
    os.mkfifo(node / "fifo")
    (node / "large").write_bytes(b"x" * 5_000_000)
    (node / "small").write_bytes(b"x" * 100)
    (node / "empty").touch()
    (node / "dangling").symlink_to("nowhere")
    files = behind(node)

    assert "is a FIFO; expected a file" in missing(settled(files, node / "fifo")).why
    assert "is a directory; expected a file" in missing(settled(files, node / "accounts")).why
    assert "is not a directory" in missing(settled(files, node / "small" / "x")).why
    large = missing(settled(files, node / "large"))
    assert large.state is EvidenceState.TOO_LARGE
    assert "is too large: 5,000,000 bytes; expected at most 100" in large.why
    assert missing(settled(files, node / "small", 99)).state is EvidenceState.TOO_LARGE
    assert settled(files, node / "small") == Seen(b"x" * 100, str(node / "small"))
    assert settled(files, node / "empty") == Seen(b"", str(node / "empty"))
    assert missing(settled(files, node / "dangling")).state is EvidenceState.ABSENT
    assert str(node / "large") not in files.facts.contents
    assert missing(settled(files, node / "a\nb")).state is EvidenceState.UNREADABLE


def test_a_link_in_the_nodes_own_directory_is_its_peoples_way(node: Path, behind: Callable[..., RemoteFiles]) -> None:
    moved = node.with_name("accounts elsewhere")
    (node / "accounts").rename(moved)
    (node / "accounts").symlink_to(moved)

    assert without_disk(read_files(node, behind(node))[0]) == without_disk(read_files(node, LOCAL)[0])


def test_a_directory_that_is_not_there_is_a_slip_in_the_url(tmp_path: Path, behind: Callable[..., RemoteFiles]) -> None:
    (tmp_path / "file").touch()
    for name, words in (("no", "does not exist"), ("file", "is a file")):
        found, _ = read_files(tmp_path / name, behind(tmp_path / name))
        lost = missing(found.symphony_config)
        assert lost.state is EvidenceState.UNREACHABLE
        expected = "Expected a node's Symphony directory with symphony.config"
        assert lost.why == f"ssh://n1{tmp_path}/{name}: the path {words}. {expected}"
        assert found.nats_config == found.store == found.account_files == lost


def archive(*members: tuple[tarfile.TarInfo, bytes]) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as made:
        for member, content in members:
            member.size = len(content)
            made.addfile(member, io.BytesIO(content))
    return data.getvalue()


def test_of_an_archive_nothing_is_taken_but_files_that_were_asked_for() -> None:
    link = tarfile.TarInfo("node/a")
    device = tarfile.TarInfo("node/b")
    up = tarfile.TarInfo("../node/c")
    link.type = tarfile.SYMTYPE
    link.linkname = "/etc/passwd"
    device.type = tarfile.CHRTYPE
    asks = tuple(Query("R", f"/node/{name}") for name in "abcd")
    facts = HostFacts()
    data = archive(
        (link, b""), (device, b""), (up, b"up"), (tarfile.TarInfo("etc/e"), b"e"), (tarfile.TarInfo("node/d"), b"d")
    )

    add_answers(facts, asks, b"fr-\n" * 4 + data)

    assert facts.contents == {"/node/d": b"d"}


@pytest.mark.parametrize("answer", [b"", b"fr-", b"welcome\n", b"fr-\nno archive", b"zz-\n"])
def test_what_is_no_answer_is_the_connections_fault(answer: bytes, tmp_path: Path) -> None:
    class Liar:
        seen_as = None

        async def ask(self, data: bytes, deadline: Deadline) -> bytes:  # noqa: ARG002 - as it is asked
            return answer

        async def close(self) -> None: ...

    if answer != b"fr-\nno archive":
        with pytest.raises(AnswerError):
            add_answers(HostFacts(), (Query("R", "/node/a"),), answer)
    files = RemoteFiles(Liar(), tmp_path, "ssh://n1/node")
    with pytest.raises(UnreachedError) as raised:
        settled(files, tmp_path / "a")
    assert raised.value.missing.state is EvidenceState.UNREACHABLE
    assert raised.value.missing.why.startswith("ssh://n1/node")


def test_nothing_is_read_without_end(tmp_path: Path) -> None:
    class Endless:
        seen_as = None

        async def ask(self, data: bytes, deadline: Deadline) -> bytes:  # noqa: ARG002 - as it is asked
            return b"nr-\n" * (data.count(b"\n") - 3 - data.count(WATCH)) + b"dr-\n"

        async def close(self) -> None: ...

    files = RemoteFiles(Endless(), tmp_path, "ssh://n1/node")
    numbers = iter(range(sys.maxsize))
    with pytest.raises(UnreachedError, match="more than 32 levels"):
        asyncio.run(files.settle(lambda: files.read_file(f"/node/{next(numbers)}", 1), Deadline.after(60)))


def test_very_many_files_are_fetched_by_and_by(
    monkeypatch: pytest.MonkeyPatch, node: Path, behind: Callable[..., RemoteFiles]
) -> None:
    """What was fetched when the time is over is known, and the connection is of use for the logs."""
    monkeypatch.setattr("symphony_doctor.sources.remote.files.FIRST_ASKED", 40)
    for at in range(400):
        (node / "accounts" / f"torn{at:03}.jwt").write_text("eyJ")
    whole = read_files(node, LOCAL)[0]
    assert without_disk(read_files(node, behind(node))[0]) == without_disk(whole)
    files = behind(node)
    session = files.session
    assert isinstance(session, Shell)

    class Over(Deadline):
        """A deadline that passes once so many files were fetched."""

        @property
        def remaining(self) -> float:
            return 30.0 if len(files.facts.contents) < 50 else 0.1

    found = asyncio.run(
        node_directory.NodeReader(
            NodeDirectory(node), TokenReader(), StreamConfigReader(str), str, dict, files
        ).collect(Over(0.0, 5.0))
    )
    assert found.nats_config == whole.nats_config
    assert isinstance(found.account_files, Seen)
    assert found.account_files.lacking is not None
    assert len(found.account_files.value) == len(whole.account_files.get())
    assert 0 < sum(not each.is_unread for each in found.account_files.value) < 400
    assert max(data.count(b"\n") for data in session.asked) < 400
    assert session.process.poll() is None


def test_variables_come_from_the_unit_on_that_host(behind: Callable[..., RemoteFiles], tmp_path: Path) -> None:
    """nats.config of a node takes its name from the environment, and the unit there sets it by a file."""
    root = tmp_path / "root"
    directory = root / "opt/symphony"
    units = root / "etc/systemd/system"
    directory.mkdir(parents=True)
    units.mkdir(parents=True)
    (directory / "nats.config").write_text("server_name: $NAME\nport: $PORT\nmax_payload: $LIMIT\n")
    (units / "symphony.service").write_text(
        "[Service]\nWorkingDirectory=/opt/symphony\nExecStart=/usr/bin/symphony\n"
        "Environment=PORT=4333\nEnvironmentFile=/etc/symphony.env\n"
    )
    (root / "etc/symphony.env").write_text("NAME=node7\n")
    files = behind(directory)
    node = NodeDirectory(directory, host=SshHost("n1"))
    find = partial(environment_of, node, RemoteMachine(files, root))
    reading = (TokenReader(), StreamConfigReader(str), str, find)
    found = asyncio.run(node_directory.NodeReader(node, *reading, files).collect(Deadline.after(60)))
    config = found.nats_config.get()
    assert config.server_name is not None
    assert config.client is not None
    assert (config.server_name.value, config.client.port) == ("node7", 4333)
    assert [each.source for each in config.unknown] == ["$LIMIT"]


@pytest.mark.parametrize(
    ("line", "share", "inode"),
    [
        # df and stat of Linux 6.1, with an NFS server of its own, versions 4.2 and 3
        (
            "127.0.0.1:/srv/js      1527808         0   1527808   0% /mnt/a 400 100 nfs|{ctime}",
            "127.0.0.1:/srv/js/jetstream",
            "77 1798140472233848497",
        ),
        ("/dev/vda      1527808         0   1527808   0% /mnt/a 400 100 ext2/ext3|{ctime}", "", ""),
        ("overlay      1527808         0   1527808   0% /mnt/a 400 100 overlayfs|{ctime}", "", ""),
        ("tmpfs      1527808         0   1527808   0% /mnt/a 400 100 tmpfs|{ctime}", "", ""),
        ("rpool/data      1527808         0   1527808   0% /mnt/a 400 100 zfs|{ctime}", "", ""),
        ("//files/js      1527808         0   1527808   0% /mnt/a 400 100 smb2|{ctime}", "", "77 1798140472233848497"),
    ],
)
def test_a_directory_of_an_nfs_server(line: str, share: str, inode: str) -> None:
    facts = HostFacts()
    line = line.format(ctime="77 1798140472 2026-12-24 20:27:52.233848497 +0100")
    add_answers(facts, (Query("D", "/mnt/a/jetstream"),), f"{line}\n".encode())
    disk = facts.disks["/mnt/a/jetstream"]
    assert disk is not None
    assert (disk.free, disk.share, disk.inode) == (1527808 * 1024, share, inode)
    assert (disk.files, disk.free_files, disk.used_files_percent) == (400, 100, 75)


def test_a_disk_of_a_host_without_stat() -> None:
    facts = HostFacts()
    add_answers(facts, (Query("D", "/mnt/a b"),), b"/dev/vda      400         100   300   25% /mnt/a b |\n")
    assert facts.disks["/mnt/a b"] == Disk(400 * 1024, 300 * 1024, mount="/mnt/a b", device="/dev/vda")
