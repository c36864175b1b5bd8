"""Files that change between two reads: what was only being written is no broken file."""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Seen
from symphony_doctor.model.identity import Flaw
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import LocalFiles
from symphony_doctor.sources.files.reading import read_file
from symphony_doctor.sources.node.directory import NodeDirectory, NodeReader
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node.tokens import TokenReader
from symphony_doctor.sources.observation import NodeFiles

ACCOUNT = "A" + "B" * 55
NATS = b'server_name: node1\nport: 4222\njetstream { store_dir: "storage" }\nresolver { type: full, dir: "accounts" }\n'
META = json.dumps({"name": "KV_a", "storage": "file", "num_replicas": 3}).encode()


class Racing(LocalFiles):
    """Gives other contents for the first times that a file is read; then what is really there. ``None`` is no file."""

    def __init__(self, **first: list[bytes | None]) -> None:
        self._first = {name.replace("_", "."): list(contents) for name, contents in first.items()}
        self.reads: dict[str, int] = defaultdict(int)

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        name = Path(path).name
        self.reads[name] += 1
        left = self._first.get("jwt" if name.endswith(".jwt") else name)
        if not left:
            return read_file(path, limit)
        data = left.pop(0)
        where = str(path)
        return Missing(EvidenceState.ABSENT, f"{where} does not exist", where) if data is None else Seen(data, where)

    def read_files(self, folder: Path | str, names: Sequence[str], limit: int) -> Iterator[Evidence[bytes]]:
        return (self.read_file(f"{folder}/{name}", limit) for name in names)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "nats.config").write_bytes(NATS)
    (tmp_path / "symphony.config").write_text('{"network": {"uiport": 8080}}')
    (tmp_path / "accounts").mkdir()
    (tmp_path / "accounts" / f"{ACCOUNT}.jwt").write_text("not a token")
    stream = tmp_path / "storage" / "jetstream" / ACCOUNT / "streams" / "KV_a"
    stream.mkdir(parents=True)
    (stream / "meta.inf").write_bytes(META)
    return tmp_path


def read(directory: Path, files: Racing) -> NodeFiles:
    node = NodeDirectory(directory)
    configs = StreamConfigReader(lambda _: "x")
    return asyncio.run(NodeReader(node, TokenReader(), configs, lambda _: "x", dict, files).collect(Deadline.after(30)))


@pytest.mark.parametrize("broken", [b"", NATS[: len(NATS) // 2], None, b"jetstream {"])
def test_a_configuration_that_is_being_written(directory: Path, broken: bytes | None) -> None:
    found = read(directory, Racing(nats_config=[broken]))
    assert isinstance(found.nats_config, Seen)
    assert found.nats_config.value.jetstream is not None


def test_a_configuration_that_is_being_written_and_can_be_read_all_the_same(directory: Path) -> None:
    """Cut off between two blocks it sets less, and nothing about it looks broken."""
    found = read(directory, Racing(nats_config=[b"server_name: node1\n"]))
    assert isinstance(found.nats_config, Seen)
    assert found.nats_config.value.jetstream is not None


def test_a_configuration_that_is_written_again_and_again(directory: Path) -> None:
    found = read(directory, Racing(symphony_config=[b"{", b"{ ", b"{  ", b"{   "]))
    assert isinstance(found.symphony_config, Missing)
    assert found.symphony_config.state is EvidenceState.CONTRADICTORY


def test_a_broken_configuration_is_broken(directory: Path) -> None:
    (directory / "symphony.config").write_text("{")
    found = read(directory, Racing())
    assert isinstance(found.symphony_config, Missing)
    assert found.symphony_config.state is EvidenceState.UNREADABLE


def test_a_jwt_that_is_being_written(directory: Path) -> None:
    found = read(directory, Racing(jwt=[b"", b"not"]))
    (file,) = found.account_files.get()
    assert isinstance(file.token, Flaw)
    assert file.token.reason == EvidenceState.CONTRADICTORY.value
    (file,) = read(directory, Racing()).account_files.get()
    assert isinstance(file.token, Flaw)
    assert file.token.reason != EvidenceState.CONTRADICTORY.value


def test_a_jwt_that_is_put_in_place_of_another(directory: Path) -> None:
    """Listed, gone for a moment, and there again."""
    assert len(read(directory, Racing(jwt=[None])).account_files.get()) == 1
    assert read(directory, Racing(jwt=[None, None])).account_files.get() == ()


@pytest.mark.parametrize("broken", [b"", META[:20], None])
def test_a_meta_inf_that_is_being_written(directory: Path, broken: bytes | None) -> None:
    (found,) = read(directory, Racing(meta_inf=[broken])).stream_directories.get()
    assert found.config is not None
    assert not found.is_broken


def test_a_meta_inf_that_is_written_again_and_again(directory: Path) -> None:
    (found,) = read(directory, Racing(meta_inf=[b"", b"{"])).stream_directories.get()
    assert (found.config, found.is_broken) == (None, False)
    (directory / "storage" / "jetstream" / ACCOUNT / "streams" / "KV_a" / "meta.inf").write_bytes(META[:20])
    (found,) = read(directory, Racing()).stream_directories.get()
    assert (found.config, found.is_broken) == (None, True)


def test_what_is_whole_is_read_once(directory: Path) -> None:
    """The second look costs a healthy node two small reads, and no pause."""
    files = Racing()
    read(directory, files)
    assert (files.reads["nats.config"], files.reads["meta.inf"]) == (2, 1)
