"""The reader of message blocks, on blocks that nats-server wrote."""

from __future__ import annotations

import hashlib
import random
from pathlib import Path

import pytest

from symphony_doctor.formats.nats import block_index, s2
from symphony_doctor.formats.nats.message_block import MessageBlock, plain_checksums
from symphony_doctor.model.stored_copy import DamageKind
from tests.measure.damage.stores import flipped
from tests.unit.sources import blocks as written

SOUND = Path(__file__).parents[2] / "fuzz" / "sound"
BLOCKS = sorted((SOUND / "message-block").iterdir())
PLAIN = SOUND / "message-block" / "2.15.blk"


def read(content: bytes, number: int = 1) -> MessageBlock:
    return MessageBlock(content, "S", number, plain_checksums)


def view(block: MessageBlock) -> dict[int, bytes]:
    return {sequence: block.record(at) for at, sequence in enumerate(block.sequences)}


@pytest.mark.parametrize("path", BLOCKS, ids=lambda path: path.name)
def test_a_block_of_a_server_is_intact(path: Path) -> None:
    block = read(path.read_bytes())
    assert block.damage == []
    assert block.subject(0) == b"s.1"


def test_erased_and_deleted_messages_are_told_apart() -> None:
    block = read(PLAIN.read_bytes())
    assert (list(block.sequences), set(block.deleted)) == ([1, 2, 4, 5], {3, 4})


def test_the_checksums_belong_to_the_number_of_the_block() -> None:
    assert not read(PLAIN.read_bytes(), 2).sequences


@pytest.mark.extended
def test_every_flipped_bit_is_damage_or_another_digest_and_costs_one_message() -> None:
    content = PLAIN.read_bytes()
    whole = view(read(content))
    unseen = []
    for at in range(len(content)):
        for bit in range(8):
            block = read(flipped(content, at, bit))
            assert len(whole.items() - view(block).items()) <= 1
            if not block.damage:
                unseen.append(at)
    # no checksum covers the length of a subject, so that only another copy shows it
    starts = set()
    at = 0
    while at < len(content):
        starts.add(at)
        at += int.from_bytes(content[at : at + 3], "little")
    assert {each - 20 for each in unseen} <= starts


def test_every_truncation_within_a_record_is_damage() -> None:
    content = PLAIN.read_bytes()
    kinds = [[each.kind for each in read(content[:size]).damage] for size in range(len(content))]
    assert kinds.count([]) == 7  # five messages and two tombstones
    assert all(each in ([], [DamageKind.CUT_OFF]) for each in kinds)


def test_every_flipped_bit_of_compressed_data_is_damage_or_changes_no_message() -> None:
    content = (SOUND / "message-block" / "2.15-s2.blk").read_bytes()
    whole = view(read(content))
    blocks = {at: read(flipped(content, at)) for at in range(len(content))}
    assert all(each.damage or view(each) == whole for each in blocks.values())
    chunk = content.index(b"S2sTwO") + 6
    assert all(blocks[at].damage for at in range(chunk, chunk + 8))


def test_both_ways_compute_the_same_checksums() -> None:
    lanes = pytest.importorskip("symphony_doctor.formats.nats.highway_lanes")
    chance = random.Random(1)  # noqa: S311 - repeatable on purpose
    key = chance.randbytes(32)
    messages = [chance.randbytes(size % 131) for size in range(2100)]
    assert lanes.checksums(key, messages) == plain_checksums(key, messages)


def is_scanned(content: bytes) -> bool:
    """Tell whether the fast path accepts a block, and assert that its result is then that of plain Python."""
    scan = pytest.importorskip("symphony_doctor.formats.nats.block_scan").scan
    if scan(hashlib.sha256(b"S-1").digest(), content) is None:
        return False
    assert vars(MessageBlock(content, "S", 1, plain_checksums, scan)) == vars(read(content))
    return True


HEADERS = b"NATS/1.0\r\nA: b\r\n\r\n"
TOMBSTONE = written.Record(1 | written.TOMBSTONE)


def test_the_fast_path_accepts_headers_tombstones_and_payloads_that_look_like_records() -> None:
    inner = b"x" + written.block("S", 1, written.messages([1, 2]))
    records = [written.Record(n, b"s" * (n % 7), inner[: n % 110], HEADERS * (n % 2)) for n in range(1, 300)]
    assert is_scanned(written.block("S", 1, [*records, TOMBSTONE]))
    assert is_scanned(written.block("S", 1, [TOMBSTONE]))


@pytest.mark.extended
def test_the_fast_path_changes_no_result_for_any_flipped_bit_or_truncation() -> None:
    content = written.block("S", 1, [*written.messages([1]), TOMBSTONE, written.Record(2, b"s", b"body", HEADERS)])
    assert sum(is_scanned(content[:size]) for size in range(len(content) + 1)) == 3
    accepted = {at for at in range(len(content)) for bit in range(8) if is_scanned(flipped(content, at, bit))}
    assert accepted == {20}  # no checksum covers the length of a subject


@pytest.mark.parametrize(
    "records",
    [
        written.messages([0, 1]),
        written.messages([1, 1]),
        written.messages([2, 1]),
        written.messages([1, 1 << 40]),
        [written.Record(1), written.Record(2 | written.ERASED, time=0)],
        [written.Record(1, b"s", b"body", b"\r\n")],
    ],
)
def test_the_fast_path_declines_unusual_records(records: list[written.Record]) -> None:
    assert not is_scanned(written.block("S", 1, records))


@pytest.mark.parametrize(
    ("data", "expected"),
    [(b"", 0), (bytes(32), 0x8A9136AA), (b"\xff" * 32, 0x62A8AB43), (bytes(range(32)), 0x46DD794E)],
)
def test_crc32c_of_rfc_3720(data: bytes, expected: int) -> None:
    rotated = (int.from_bytes(s2.checksum(data), "little") - 0xA282EAD8) % 2**32
    assert (rotated << 15 | rotated >> 17) % 2**32 == expected


@pytest.mark.parametrize("path", sorted((SOUND / "block-index").iterdir()), ids=lambda path: path.name)
def test_an_index_lists_the_messages_of_its_block(path: Path) -> None:
    content = path.read_bytes()
    index = block_index.parse(content)
    assert index is not None
    assert [list(each.messages_after(0)) for each in index.blocks] == [[1, 2, 5]]
    assert [each for each in range(1, 8) if index.is_deleted(each)] == [3, 4]
    assert (SOUND / "message-block" / f"{path.stem}.blk").read_bytes().endswith(index.last_checksum)
    assert block_index.is_intact(content, "S")
    assert not block_index.is_intact(flipped(content, 3), "S")
    assert block_index.parse(content[:-1]) is None
