"""A process that reads ahead changes nothing but the time: what it does not send is read as it would be without it."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from pathlib import Path

import pytest

from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.jetstream import StreamDirectory
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import LOCAL, FileSystem, LocalFiles
from symphony_doctor.sources.files.read_ahead import FilesAhead
from symphony_doctor.sources.files.service_files import ServiceFiles
from symphony_doctor.sources.files.service_user import ROOT
from symphony_doctor.sources.node.store import StoreDirectory
from symphony_doctor.sources.node.stream_configs import StreamConfigReader

ACCOUNTS = 400


def meta(name: str, **further: object) -> str:
    config = {"name": name, "subjects": [f"{name}.>"], "storage": "file", "num_replicas": 3, **further}
    return json.dumps(config, separators=(",", ":"))


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Many accounts alike, and some in which something is odd."""
    directory = tmp_path_factory.mktemp("node")
    store = directory / "jetstream"
    for number in range(ACCOUNTS):
        for name in ("one", "two"):
            stream = store / f"A{number:04}" / "streams" / name
            stream.mkdir(parents=True)
            (stream / "meta.inf").write_text(meta(name))
    streams = {number: store / f"A{number:04}" / "streams" for number in range(ACCOUNTS)}
    (streams[1] / "one" / "meta.inf").write_text("")
    (streams[2] / "one" / "meta.inf").write_text('{"name":"one",')
    (streams[3] / "one" / "meta.inf").write_text(meta("one", description="x" * 50_000))
    (streams[4] / "one" / "meta.inf").unlink()
    (streams[5] / "two").rename(streams[5] / ".two")
    (streams[6] / "one" / "meta.inf").unlink()
    os.mkfifo(streams[6] / "one" / "meta.inf")
    outside = tmp_path_factory.mktemp("outside")
    (outside / "meta.inf").write_text(meta("stranger"))
    (streams[7] / "linked").symlink_to(outside)
    (store / "A0008" / "elsewhere").mkdir()
    (store / "A0009x").mkdir()
    return directory


def stream_directories(
    store: Path, reader: StreamConfigReader, files: FileSystem
) -> Evidence[tuple[StreamDirectory, ...]]:
    directory = StoreDirectory(store, reader, files)
    directory.read()
    return directory.found()


def read(files: FileSystem, store: Path, *, again: bool = False) -> Evidence[tuple[StreamDirectory, ...]]:
    def work() -> Evidence[tuple[StreamDirectory, ...]]:
        reader = StreamConfigReader(lambda _: "secret:0")
        found = stream_directories(store, reader, files)
        return stream_directories(store, reader, files) if again else found

    return asyncio.run(files.settle(work, Deadline.after(60)))


def descriptors() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("local", ["plain", "service"])
@pytest.mark.parametrize("again", [False, True], ids=["once", "twice"])
def test_the_same_is_found_with_it_and_without(node: Path, local: str, again: bool) -> None:  # noqa: FBT001
    files: LocalFiles = LOCAL if local == "plain" else ServiceFiles(node, lambda: ROOT)
    opened = descriptors()
    ahead = FilesAhead(files)
    found = read(ahead, node / "jetstream", again=again)
    assert found == read(files, node / "jetstream")
    assert isinstance(found, Seen)
    assert len(found.value) > 2 * ACCOUNTS - 10
    assert descriptors() == opened


def test_a_process_that_ends_early_or_never_began_is_not_missed(node: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    usual = read(LOCAL, node / "jetstream")
    for program in ("/nonexistent/python", "/bin/true", "/bin/echo"):
        monkeypatch.setattr(sys, "executable", program)
        assert read(FilesAhead(LOCAL), node / "jetstream") == usual


def test_a_process_that_is_killed_in_the_middle_is_not_missed(node: Path) -> None:
    class Killed(FilesAhead):
        def _receive(self) -> bool:
            if self._process is not None:
                self._process.kill()
                self._process.wait()
            return super()._receive()

    assert read(Killed(LOCAL), node / "jetstream") == read(LOCAL, node / "jetstream")


def test_a_store_that_does_not_answer_costs_the_deadline_and_no_more(
    node: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    silent = tmp_path / "silent"
    silent.write_text("#!/bin/sh\nexec sleep 600\n")
    silent.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(silent))
    files = FilesAhead(LOCAL)

    def work() -> None:
        files.read_ahead(node / "jetstream")
        files.read_streams(f"{node}/jetstream/A0000/streams", 1000)

    with pytest.raises(TimeoutError):
        asyncio.run(files.settle(work, Deadline.after(0.2)))


def test_the_process_gets_no_secret(node: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    marker = tmp_path / "told"
    marker.write_text(f'#!/bin/sh\necho "$*" > {tmp_path}/given; env >> {tmp_path}/given\n')
    marker.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(marker))
    monkeypatch.setenv("NATS_PASSWORD", "hunter22horse")
    read(FilesAhead(LOCAL), node / "jetstream")
    given = (tmp_path / "given").read_text()
    assert "NATS_PASSWORD=" in given
    assert "hunter22horse" not in given


def test_few_accounts_need_no_process(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "A1" / "streams" / "one").mkdir(parents=True)
    (tmp_path / "A1" / "streams" / "one" / "meta.inf").write_text(meta("one"))
    monkeypatch.setattr("subprocess.Popen", lambda *_: pytest.fail("a process was started"))
    assert read(FilesAhead(LOCAL), tmp_path) == read(LOCAL, tmp_path)


def test_of_several_nodes_what_is_alike_is_one_value(node: Path) -> None:
    reader = StreamConfigReader(lambda _: "secret:0")
    store = node / "jetstream"

    def work() -> tuple[Evidence[tuple[StreamDirectory, ...]], ...]:
        found = []
        for _ in range(2):
            ahead.read_ahead(store)
            found.append(stream_directories(store, reader, ahead))
        return tuple(found)

    ahead = FilesAhead(LOCAL)
    one, other = asyncio.run(ahead.settle(work, Deadline.after(60)))
    assert one.get() is other.get()
