"""Bundles that were damaged or made to do harm: refused with a sentence, nothing written, nothing unpacked."""

from __future__ import annotations

import gzip
import os
import tarfile
from collections.abc import Callable
from pathlib import Path

import pytest

from symphony_doctor.common.errors import InputError
from symphony_doctor.sources import archive
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.sources.bundles.manifest import SCHEMA, SNAPSHOT, to_json
from symphony_doctor.sources.observation import Snapshot
from tests.support.archives import Member, manifest, member, pack, with_snapshot

EMPTY = to_json(Snapshot, Snapshot(1.0, network=False, credentials=False, files=True, observations=()))


GOOD = (manifest((SNAPSHOT, EMPTY)), member(SNAPSHOT, EMPTY))


def refusal(path: Path) -> str:
    with pytest.raises(InputError) as refused:
        read_bundle(path)
    return str(refused.value)


def test_the_bundle_that_the_others_are_made_from_is_good(tmp_path: Path) -> None:
    assert read_bundle(pack(tmp_path / "b.tar.gz", GOOD)).snapshot.observed_at == 1.0


CASES: dict[str, tuple[tuple[Member, ...], str]] = {
    "parent": ((*GOOD, member("../../evil", b"x")), "an unexpected file"),
    "absolute": ((*GOOD, member("/evil", b"x")), "an unexpected file"),
    "escape sequence": ((*GOOD, member("a\x1b[31m", b"x")), r"'a\x1b[31m'"),
    "hidden": ((*GOOD, member(".ssh/authorized_keys", b"x")), "an unexpected file"),
    "symbolic link": (
        (*GOOD, member("report.txt", type=tarfile.SYMTYPE, linkname="/etc/passwd")),
        "not a regular file",
    ),
    "hard link": ((*GOOD, member("report.txt", type=tarfile.LNKTYPE, linkname=SNAPSHOT)), "not a regular file"),
    "device": ((*GOOD, member("report.txt", type=tarfile.CHRTYPE)), "not a regular file"),
    "fifo": ((*GOOD, member("report.txt", type=tarfile.FIFOTYPE)), "not a regular file"),
    "directory": ((*GOOD, member("nodes", type=tarfile.DIRTYPE)), "not a regular file"),
    "twice": ((*GOOD, GOOD[1]), "in the archive twice"),
    "two manifests": ((*GOOD, GOOD[0]), "in the archive twice"),
    "not in the manifest": ((*GOOD, member("more.txt", b"x")), "is not in its manifest.json"),
    "lacks a file": (
        (manifest((SNAPSHOT, EMPTY), ("report.txt", b"x")), GOOD[1]),
        "report.txt from its manifest.json is missing",
    ),
    "another content": ((manifest((SNAPSHOT, EMPTY[:-1] + b" ")), GOOD[1]), "damaged or changed"),
    "another size": ((manifest((SNAPSHOT, EMPTY + b" ")), GOOD[1]), "damaged or changed"),
    "manifest names twice": ((manifest((SNAPSHOT, EMPTY), (SNAPSHOT, EMPTY)), GOOD[1]), "lists a file twice"),
    "manifest is not first": (GOOD[::-1], "its first file is not manifest.json"),
    "no manifest": ((), "its first file is not manifest.json"),
    "no snapshot": ((manifest(),), "it has no snapshot.json"),
    "newer": ((manifest((SNAPSHOT, EMPTY), schema=SCHEMA + 1, news=1), GOOD[1]), "Use a newer version"),
    "another kind": ((manifest(kind="x"), GOOD[1]), "not from a support bundle"),
    "no time": ((manifest((SNAPSHOT, EMPTY), made_at=float("inf")), GOOD[1]), "its time is not valid"),
    "no JSON": (with_snapshot(b"secret words"), "its snapshot.json is not valid JSON"),
    "deep": (with_snapshot(b"[" * 200_000), "too many nested levels"),
    "long number": (with_snapshot(b"1" * 10_000), "is not valid JSON"),
    "unknown class": (
        with_snapshot(EMPTY.replace(b'"observations":[]', b'"observations":[{"os.system":{}}]')),
        "$.observations[0]: expected one of NodeFiles",
    ),
    "unknown field": (with_snapshot(EMPTY[:-1] + b',"more":1}'), "only fields of Snapshot"),
}


@pytest.mark.parametrize("case", CASES)
def test_it_is_refused_with_a_reason(case: str, tmp_path: Path) -> None:
    members, words = CASES[case]
    folder = tmp_path / "a" / "b"
    folder.mkdir(parents=True)
    path = pack(folder / "b.tar.gz", members)

    message = refusal(path)

    assert str(path) in message
    assert words in message
    assert len(message.replace(str(path), "")) < 400
    assert "\x1b" not in message
    assert sorted(each.name for each in tmp_path.rglob("*")) == ["a", "b", "b.tar.gz"]


def bomb(path: Path, header: tarfile.TarInfo, size: int) -> Path:
    """Write a header and then zeros, a megabyte at a time."""
    with gzip.open(path, "wb", compresslevel=1) as file:
        for info, content in GOOD:
            file.write(info.tobuf() + content + bytes(-len(content) % 512))
        file.write(header.tobuf())
        for _ in range(size // 2**20):
            file.write(bytes(2**20))
    return path


@pytest.mark.parametrize("kind", [tarfile.XHDTYPE, tarfile.GNUTYPE_LONGNAME])
def test_a_header_as_large_as_the_memory_is_not_read(kind: bytes, tmp_path: Path) -> None:
    header = tarfile.TarInfo("header")
    header.type = kind
    header.size = 2**33 - 512
    assert "header is too large" in refusal(bomb(tmp_path / "b.tar.gz", header, 8 * 2**20))


def test_a_bundle_that_would_unpack_to_too_much_is_refused_before_it_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    header = tarfile.TarInfo("report.txt")
    header.size = archive.FILE_LIMIT + 1
    assert "report.txt would unpack to more than" in refusal(bomb(tmp_path / "b.tar.gz", header, 2**20))


def truncated(path: Path) -> None:
    data = pack(path, GOOD).read_bytes()
    path.write_bytes(data[: len(data) // 2])


def without_its_end(path: Path) -> None:
    path.write_bytes(pack(path, GOOD).read_bytes()[:-4])


def with_more(path: Path) -> None:
    path.write_bytes(gzip.compress(gzip.decompress(pack(path, GOOD).read_bytes()) + b"password=hunter2!"))


def with_more_that_is_not_packed(path: Path) -> None:
    path.write_bytes(pack(path, GOOD).read_bytes() + b"password=hunter2!")


SPOILT: dict[str, tuple[Callable[[Path], object], str]] = {
    "is not there": (lambda _: None, "does not exist"),
    "is a directory": (Path.mkdir, "is not a file"),
    "is a FIFO": (os.mkfifo, "is not a file"),
    "is empty": (lambda path: path.write_bytes(b""), "damaged or not a .tar.gz"),
    "is text": (lambda path: path.write_bytes(b"hello" * 1000), "it is not a .tar.gz file"),
    "is no tar": (lambda path: path.write_bytes(gzip.compress(b"hello" * 1000)), "damaged or not a .tar.gz"),
    "is cut off": (truncated, "damaged or not a .tar.gz"),
    "is cut off at its very end": (without_its_end, "damaged or not a .tar.gz"),
    "has more": (with_more, "after its last file"),
    "has more that is not packed": (with_more_that_is_not_packed, "after its last file"),
}


@pytest.mark.parametrize("how", SPOILT)
def test_a_path_that_is_no_bundle_is_named(how: str, tmp_path: Path) -> None:
    spoil, words = SPOILT[how]
    path = tmp_path / "b.tar.gz"
    spoil(path)
    assert words in refusal(path)
    assert str(path) in refusal(path)
