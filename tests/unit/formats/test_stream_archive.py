"""The reader of the messages in a saved stream."""

from __future__ import annotations

import io
import struct
import tarfile
from pathlib import Path

import pytest

from symphony_doctor.formats.nats.s2 import S2Error, varint
from symphony_doctor.formats.nats.stream_archive import END, MAGIC, S2_HEAD, Archive, ArchiveEntry, chunks_of
from symphony_doctor.sources.backups import read_backup

ROOT = Path(__file__).parents[3]
BLOCKS = ROOT / "tests" / "fuzz" / "sound" / "message-block"
TOMBSTONE = 1 << 62


def archive(content, first=0):
    return Archive(io.BytesIO(S2_HEAD + chunks_of(content)), first)


def tar(files):
    with tarfile.open(fileobj=(content := io.BytesIO()), mode="w") as opened:
        for name, data in files.items():
            info = tarfile.TarInfo(f"msgs/{name}")
            info.size = len(data)
            info.mtime = 1.5
            opened.addfile(info, io.BytesIO(data))
    return content.getvalue()


def record(sequence, subject=b""):
    return struct.pack("<IQqH", 30 + len(subject), sequence, 7, len(subject)) + subject + sequence.to_bytes(8)


def index(first, last):
    """Return an index in which only a range is left, all in block 1."""
    numbers = 0, 0, first, 0, last, 0, 0, 1, 1, 0, first, 0, last, 0, 0, 1
    return b"\x0b\x01" + b"".join(map(varint, numbers)) + last.to_bytes(8) + bytes(8)


def sequences(files, first=0):
    return [each.sequence for each in archive(tar(files), first).messages()]


def test_a_released_backup_has_the_messages_of_its_manifest():
    backup = read_backup(ROOT / "fixtures" / "released" / "backup-1")
    kinds = set()
    for stream in (each for each in backup.manifest.streams if each.archive):
        with backup.open(stream.archive) as file:
            reader = Archive(file, stream.first_seq)
            messages = [*reader.messages()]
            assert len(messages) == stream.messages
            assert all(reader.message(each.sequence) == each for each in (*messages, *reversed(messages)))
            kinds.add(reader.is_tar)
    assert kinds == {True, False}


def test_erased_messages_and_those_with_a_tombstone_are_left_out():
    assert sequences({"1.blk": (BLOCKS / "2.15.blk").read_bytes()}) == [1, 2, 5]
    assert sequences({"1.blk": record(1, b"a") + record(2, b"b"), "2.blk": record(TOMBSTONE | 1)}) == [2]


def test_a_compressed_block_is_read():
    assert next(archive(tar({"1.blk": (BLOCKS / "2.15-s2.blk").read_bytes()})).messages()).name == b"s.1"


def test_the_index_and_the_first_sequence_show_what_a_limit_has_removed():
    block = record(1, b"a") + record(2, b"b") + record(3, b"c")
    assert sequences({"1.blk": block, "index.db": index(3, 3)}) == [3]
    assert sequences({"1.blk": block}, first=2) == [2, 3]


def test_a_key_that_was_overwritten_during_the_snapshot_keeps_its_saved_value():
    block = record(1, b"a") + record(2, b"a") + record(3, b"gone") + record(4, b"gone") + record(TOMBSTONE | 4)
    assert sequences({"1.blk": block + record(5, b"b"), "index.db": index(5, 6)}) == [2, 5]


def test_entries_of_any_size_are_read_in_any_order():
    entries = [ArchiveEntry(b"k%d" % at, at, at, b"h" * (at % 3), bytes(at**5 % 700_001)) for at in range(1, 40)]
    state = ArchiveEntry(b"state.json", 1, 0, b"", b"{}")
    reader = archive(MAGIC + b"".join(each.encode() for each in (state, *entries)) + END)
    assert [*reader.messages(lambda subject: subject == b"k7")] == [entries[6]]
    assert all(reader.message(each.sequence) == each for each in (*reversed(entries), *entries, entries[-1]))
    assert [*reader.messages()] == entries


@pytest.mark.parametrize(
    "content",
    [MAGIC + ArchiveEntry(b"a", 1, 1, b"", b"x").encode() + END, tar({"1.blk": record(1)})[:2560]],
    ids=["arc", "tar"],
)
def test_an_archive_that_is_cut_off_is_refused(content):
    for size in range(len(content)):
        with pytest.raises(S2Error):
            list(archive(content[:size]).messages())
