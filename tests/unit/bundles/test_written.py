"""A bundle as a file: what is in it, in which order, and what its key is."""

from __future__ import annotations

import json
import re
import subprocess
import tarfile
from hashlib import sha256
from pathlib import Path

import pytest

from symphony_doctor.common.errors import InputError
from symphony_doctor.formats.nats.nkey import NkeyKind, encode_seed
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.sources.bundles.answers import Answers
from symphony_doctor.sources.bundles.files import BundleFile
from symphony_doctor.sources.bundles.key import bundle_key, key_name
from symphony_doctor.sources.bundles.manifest import (
    KIND,
    MANIFEST,
    SCHEMA,
    BundleError,
    FileEntry,
    Manifest,
    read_manifest,
    to_json,
)
from symphony_doctor.sources.bundles.mask_report import mask_report
from symphony_doctor.sources.bundles.write import fit, pack
from symphony_doctor.workflows.bundle import write_bundle

EMPTY = Manifest(KIND, SCHEMA, "0", 1.0, "host", "key", (), ())
ONE, TWO = (encode_seed(NkeyKind.OPERATOR, bytes([number] * 32)) for number in (1, 2))


def test_a_key_is_the_same_in_every_version() -> None:
    """Bundles of one cluster are compared though different doctors made them."""
    assert bundle_key([ONE]).hex() == "e99534515a77b2e315c50f65565f9f11dcb4d4dc349e7020c89866db72b35858"
    assert key_name(bundle_key([ONE])) == "3057f3929817490a"
    assert len(bundle_key([])) == 32


def test_of_several_seeds_the_one_in_most_files_makes_the_key() -> None:
    assert bundle_key([ONE, TWO, TWO]) == bundle_key([TWO])
    assert bundle_key([TWO, ONE, ONE]) == bundle_key([ONE])
    # as often as each other, or in one file: the same one whatever their order
    assert bundle_key([ONE, TWO]) == bundle_key([TWO, ONE]) == bundle_key([f"{ONE} {TWO}"]) == bundle_key([TWO])


@pytest.mark.parametrize("size", [0, 511, 300_000])
def test_tar_unpacks_a_bundle(size: int, tmp_path: Path) -> None:
    files = [BundleFile("a.txt", b"a" * size), BundleFile(f"nodes/{'n' * 120}/b.txt", b"b" * size)]
    path = tmp_path / "temporary-name"
    with path.open("wb") as file:
        pack(file, files, 7.5)

    command = ["tar", "-xzf", str(path)]
    subprocess.run(command, cwd=tmp_path, check=True)

    assert [BundleFile(each.name, (tmp_path / each.name).read_bytes()) for each in files] == files
    assert (tmp_path / "a.txt").stat().st_mtime == 7
    assert b"temporary-name" not in path.read_bytes()


def test_a_bundle_is_an_archive_that_starts_with_its_manifest(tmp_path: Path) -> None:
    path = tmp_path / "b.tar.gz"
    write_bundle(path, EMPTY, [BundleFile("report.txt", b"all is well")], Secrets(bytes(32)))
    with tarfile.open(path) as archive:
        members = archive.getmembers()
        contents = [getattr(archive.extractfile(each), "read", bytes)() for each in members]
    assert [each.name for each in members] == [MANIFEST, "report.txt"]
    assert {each.mode for each in members} == {0o600}
    assert [each.name for each in read_manifest(contents[0]).files] == ["report.txt"]
    assert contents[1] == b"all is well"
    assert path.read_bytes()[3] == 0, "the header of gzip names the file that was packed"


def test_what_fits_as_it_is_is_all_there() -> None:
    needed = [BundleFile("snapshot.json", b"x")]
    wanted = [BundleFile("a.txt", b"y")]
    assert fit(needed, wanted, 100_000) == ([*needed, *wanted], ())


def test_a_bundle_is_no_larger_than_it_may_be(tmp_path: Path) -> None:
    """Also of many small files that cannot be packed: each has a header and a line in the manifest."""
    noise = [b"".join(sha256(bytes([at, part])).digest() for part in range(8)) for at in range(100)]
    wanted = [BundleFile(f"nodes/n/{at}", content) for at, content in enumerate(noise)]
    chosen, left_out = fit([BundleFile("snapshot.json", b"x")], wanted, 30_000)
    write_bundle(tmp_path / "b", EMPTY, chosen, Secrets(bytes(32)))
    assert left_out
    assert 15_000 < (tmp_path / "b").stat().st_size <= 30_000


def test_the_size_that_an_error_asks_for_is_enough() -> None:
    needed = [BundleFile("snapshot.json", bytes(range(256)) * 20)]
    with pytest.raises(InputError) as refused:
        fit(needed, [], 1000)
    asked = int(re.findall(r"at least ([\d,]+) bytes", str(refused.value))[0].replace(",", ""))
    assert fit(needed, [], asked) == (needed, ())
    with pytest.raises(InputError):
        fit(needed, [], asked - 1)


def test_a_name_that_is_no_utf_8_is_written_all_the_same() -> None:
    """The file system gives it with lone surrogates."""
    assert json.loads(to_json(FileEntry, FileEntry("nats\udcff.log", 1, "0"))) == {
        "name": "nats\udcff.log", "size": 1, "sha256": "0",
    }  # fmt: skip


@pytest.mark.parametrize(("at", "possible"), [(0.0, True), (1.8e9, True), (-1.0, False), (5e10, False)])
def test_a_bundle_was_made_at_a_time_that_people_live_in(at: float, possible: bool) -> None:  # noqa: FBT001
    data = to_json(Manifest, Manifest(KIND, SCHEMA, "0", at, "host", "key", (), ()))
    if possible:
        assert read_manifest(data).made_at == at
    else:
        with pytest.raises(BundleError, match="its time is not valid"):
            read_manifest(data)


def test_secrets_are_listed_of_all_files_in_one_of_their_own() -> None:
    """A file without any, and one that is no text, hide none of the others'."""
    files = [BundleFile("a", b"nothing"), BundleFile("b", b"\xff secret:0a0b0c0d")]
    report = mask_report(files, lambda _: "seed")
    assert report.name == "redaction.json"
    assert json.loads(report.content)["secrets"][0]["places"] == ["b:1"]


def test_answers_may_fill_the_bound() -> None:
    """By default it is far above what one answer needs."""
    answers = Answers(str)
    answers("N", "JSZ", bytes(range(256)) * 8)
    assert answers.dropped == 0
    exact = Answers(str, most=9)  # one byte, packed
    exact("N", "VARZ", b"x")
    assert exact.dropped == 0
