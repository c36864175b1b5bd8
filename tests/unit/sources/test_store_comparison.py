"""The comparison of the stores of running servers. Only a difference that time cannot explain counts."""

from __future__ import annotations

import asyncio
import os
import shutil
import time
from collections.abc import Iterable, Mapping
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from symphony_doctor.model.evidence import NOT_ASKED, Seen
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.jetstream import Store, StreamConfig, StreamDirectory
from symphony_doctor.model.stored_copy import StoredCopies
from symphony_doctor.sources.content import store_comparison
from symphony_doctor.sources.content.block_files import BlockFile, parse_listing
from symphony_doctor.sources.content.sequence_set import SequenceSet
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.request import Request

from .blocks import ERASED, LONG_AGO, TOMBSTONE, Record, block, index, messages

NAME = "ORDERS"
EQUAL = [0, 0, 0]
NOT_COMPARED = []
OLD_SERVER = Instance(is_running=True, started_at=LONG_AGO - 60)

Files = Mapping[str, bytes]


def blocks(*parts: Iterable[Record], first: int = 1) -> dict[str, bytes]:
    return {f"{number}.blk": block(NAME, number, records) for number, records in enumerate(parts, first)}


def tombstones(sequences: Iterable[int]) -> list[Record]:
    return [Record(sequence | TOMBSTONE) for sequence in sequences]


def indexed(files: Files, ranges: dict[int, tuple[int, int]]) -> dict[str, bytes]:
    return {**files, "index.db": index(NAME, ranges, bytes(8))}


FIRST = messages(range(1, 6))
SECOND = messages(range(6, 11))
RANGES = {1: (1, 5), 2: (6, 10)}
WHOLE = blocks(FIRST, SECOND)
WITHOUT_FIRST = blocks(SECOND, first=2)


@pytest.fixture
def compare(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Return a function that counts the messages that each replica lacks. ``later`` are the files after the pause."""

    def write(replicas: Iterable[Files]) -> None:
        for number, files in enumerate(replicas):
            folder = tmp_path / f"node{number}" / "A" / "streams" / NAME / "msgs"
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir(parents=True)
            for name, content in files.items():
                (folder / name).write_bytes(content)

    def run(
        *replicas: Files, later: Iterable[Files] = (), server: Instance = OLD_SERVER, age: float = 0, **settings: str
    ) -> list[int]:
        async def pause(_seconds: float) -> None:
            write(later)

        write(replicas)
        for path in tmp_path.rglob("index.db"):
            os.utime(path, (time.time() - age,) * 2)
        monkeypatch.setattr(store_comparison, "sleep", pause)
        config = StreamConfig(NAME, "file", 3, None, (), tuple(settings.items()))
        paths = [str(tmp_path / f"node{number}") for number in range(len(replicas))]
        nodes = [node_with(config, path, server) for path in paths]
        request = Request(tuple(NodeDirectory(name=None, directory=Path(path)) for path in paths), seconds=60)
        counts = []
        for node in asyncio.run(store_comparison.with_compared_replicas(request, nodes, (), NodeHosts({}))):
            counts += (copy.affected.count for copy in node.stored_copies.get().counted)
        return counts

    return run


def node_with(config: StreamConfig, path: str, server: Instance) -> NodeFiles:
    return NodeFiles(
        *(None, path, NOT_ASKED, NOT_ASKED, NOT_ASKED),
        stream_directories=Seen((StreamDirectory("A", NAME, config, None),), path),
        store=Seen(Store(path, ("A",), None), path),
        instance=Seen(server, path),
        stored_copies=Seen(StoredCopies(()), path),
    )


LOSSES = {
    "a block, before any index is written": WITHOUT_FIRST,
    "a block that the old index lists": indexed(WITHOUT_FIRST, RANGES),
    "a block, after a second restart": indexed(WITHOUT_FIRST, {2: (6, 10)}),
    "a repeated purge": blocks(FIRST, SECOND + tombstones(range(1, 6))),
    "a repeated purge that only the index shows": indexed(WHOLE, {2: (6, 10)}),
    "a replica that stores nothing any more": blocks(FIRST),
    "a copy that has skipped messages": blocks(tombstones([5]) + SECOND),
}


@pytest.mark.parametrize("others", [WHOLE, indexed(WHOLE, RANGES)], ids=["no index", "index"])
@pytest.mark.parametrize("loss", LOSSES)
def test_a_replica_lacks_messages(compare, loss, others):
    assert compare(others, LOSSES[loss], others) == [0, 5, 0]


def test_equal_metadata_needs_no_block(compare, monkeypatch):
    monkeypatch.setattr(store_comparison, "_MAX_BYTES", 0)
    assert compare(WHOLE, WHOLE, WHOLE) == EQUAL
    assert compare(WHOLE, WITHOUT_FIRST, WHOLE) == NOT_COMPARED


def test_a_stream_of_any_size_needs_only_its_last_blocks(compare, monkeypatch):
    monkeypatch.setattr(store_comparison, "_ROUTINE_BYTES", 0)
    monkeypatch.setattr(store_comparison, "_MAX_BYTES", 3 * len(WHOLE["2.blk"]))
    whole = indexed(WHOLE, RANGES)
    assert compare(whole, indexed(WITHOUT_FIRST, RANGES), whole) == [0, 5, 0]


def test_replicas_can_cut_their_blocks_differently(compare):
    assert compare(WHOLE, blocks(FIRST + SECOND, first=7), indexed(WHOLE, {1: (1, 5)})) == EQUAL


def test_a_removal_reaches_the_other_replicas_later(compare):
    purged = blocks(FIRST, SECOND + tombstones(range(1, 6)))
    assert compare(WHOLE, WITHOUT_FIRST, WHOLE, later=(purged, WITHOUT_FIRST, purged)) == EQUAL


def test_a_replica_catches_up(compare):
    assert compare(WHOLE, blocks(FIRST), WHOLE, later=(WHOLE, WHOLE, WHOLE)) == EQUAL


def test_an_old_index_lists_what_tombstones_have_removed(compare):
    stale = indexed(blocks(FIRST, SECOND + tombstones(range(1, 6))), RANGES)
    assert compare(stale, indexed(WITHOUT_FIRST, {2: (6, 10)}), stale) == EQUAL


def test_tombstones_can_vanish_with_their_block(compare):
    stale = indexed(blocks(FIRST) | blocks(messages([11]), first=3), RANGES)
    assert compare(stale, blocks(messages([11]), first=3), stale) == EQUAL


def test_an_erased_message_can_cover_the_tombstones_behind_it(compare):
    erased = blocks(FIRST, [*SECOND[:-1], Record(10 | ERASED, body=bytes(180))])
    assert compare(erased, indexed(erased, {2: (6, 10)}), erased) == EQUAL


@pytest.mark.parametrize("limit", [{"max_msgs": "5"}, {"max_bytes": "300"}, {"max_age": "1000000000"}], ids=str)
def test_a_limit_leaves_no_tombstone(compare, limit):
    assert compare(WHOLE, WITHOUT_FIRST, WHOLE, **limit) == EQUAL


@pytest.mark.parametrize("limit", [{"max_msgs": "50"}, {"max_bytes": "30000"}, {"max_msgs_per_subject": "1"}], ids=str)
def test_a_limit_that_is_not_reached_explains_nothing(compare, limit):
    assert compare(WHOLE, WITHOUT_FIRST, WHOLE, **limit) == [0, 5, 0]


def test_a_limit_explains_nothing_that_a_current_index_lists(compare):
    whole = indexed(WHOLE, RANGES)
    assert compare(whole, WITHOUT_FIRST, whole, max_msgs="10") == [0, 5, 0]


@pytest.mark.parametrize("ranges", [None, {1: (1, 5)}, {1: (1, 5), 2: (6, 6)}], ids=str)
def test_new_values_replace_old_ones_without_a_tombstone(compare, ranges):
    values = [record._replace(sequence=record.sequence + 6) for record in FIRST]
    compacted = blocks(messages([6]) + values, first=2)
    files = blocks(FIRST) | compacted
    others = indexed(files, ranges) if ranges else files
    assert compare(others, compacted, others, max_msgs_per_subject="1") == EQUAL


def test_a_message_can_have_its_own_time_to_live(compare):
    files = blocks([record._replace(headers=b"NATS/1.0\r\nNats-TTL: 1s\r\n\r\n") for record in FIRST], SECOND)
    assert compare(files, WITHOUT_FIRST, files, allow_msg_ttl="true") == EQUAL


def test_a_difference_that_may_pass_is_neither_a_loss_nor_a_comparison(compare):
    recent = blocks(FIRST, [record._replace(time=time.time() - 60) for record in SECOND])
    assert compare(recent, blocks(FIRST), recent) == NOT_COMPARED


def test_a_purge_can_be_forgotten_with_the_index(compare):
    one_block = blocks(FIRST + SECOND)
    assert compare(one_block, WITHOUT_FIRST, one_block) == NOT_COMPARED
    assert compare(one_block, blocks(FIRST + SECOND + tombstones([3])), one_block) == NOT_COMPARED
    assert compare(one_block, indexed(WITHOUT_FIRST, RANGES), one_block) == [0, 5, 0]


@pytest.fixture
def restarted() -> Instance:
    """Return a server that may have no flusher for the last block of a stream."""
    return Instance(is_running=True, started_at=time.time() - 60)


def test_a_restarted_server_can_buffer_the_messages_that_it_has_missed(compare, restarted):
    assert compare(WHOLE, blocks(FIRST), WHOLE, server=restarted) == NOT_COMPARED


def test_restarted_servers_can_buffer_their_tombstones(compare, restarted):
    deleted = blocks(FIRST, SECOND + tombstones([3]))
    assert compare(WHOLE, deleted, WHOLE, server=restarted) == NOT_COMPARED
    assert compare(WHOLE, WITHOUT_FIRST, WHOLE, server=restarted, retention='"workqueue"') == NOT_COMPARED


def test_no_buffer_explains_a_lost_block_or_an_old_removal_or_a_stream_that_grows(compare, restarted):
    assert compare(WHOLE, WITHOUT_FIRST, WHOLE, server=restarted) == [0, 5, 0]
    queue = {"server": restarted, "retention": '"workqueue"'}
    assert compare(WHOLE, indexed(WITHOUT_FIRST, {2: (6, 10)}), WHOLE, age=600, **queue) == [0, 5, 0]
    grown = blocks(FIRST, SECOND + messages([11]))
    assert compare(WHOLE, WITHOUT_FIRST, WHOLE, later=(grown, WITHOUT_FIRST, grown), **queue) == [0, 5, 0]


def test_messages_of_a_minority_can_be_purged_ones(compare):
    assert compare(WITHOUT_FIRST, WHOLE, WITHOUT_FIRST) == NOT_COMPARED


def test_all_replicas_must_be_on_running_servers(compare):
    assert compare(WHOLE, WHOLE) == NOT_COMPARED
    assert compare(WHOLE, WITHOUT_FIRST, WHOLE, server=Instance(is_running=False)) == NOT_COMPARED


def test_one_listing_of_a_host_has_the_streams_of_several_accounts():
    answer = (
        b"drwx------ 2 0 0 60 Jan  1 00:00 ./A/streams/msgs/msgs\n"
        b"-rw------- 1 0 0 90 Jan  1 00:00 ./A/streams/msgs/msgs/3.blk\n"
        b"drwx------ 2 0 0 60 Jan  1 00:00 ./B/streams/S/msgs\n+\n"
    )
    assert parse_listing(answer) == ({"A/streams/msgs": (BlockFile(3, 90),), "B/streams/S": ()}, True)


SEQUENCES = st.integers(1, 5) | st.integers(65_533, 65_539) | st.integers(131_070, 131_074)


@given(st.sets(SEQUENCES), st.sets(SEQUENCES), SEQUENCES, SEQUENCES)
def test_a_sequence_set_behaves_like_a_set(some, others, low, high):
    left = SequenceSet.of(list(some))
    right = SequenceSet.of(list(others))
    for found, expected in (
        (left | right, some | others),
        (left & right, some & others),
        (left - right, some - others),
        (left.up_to(low), {sequence for sequence in some if sequence <= low}),
        (left.after(low), {sequence for sequence in some if sequence > low}),
        (left & SequenceSet.between(low, high), {sequence for sequence in some if low <= sequence <= high}),
    ):
        assert found.chunks == SequenceSet.of(list(expected)).chunks
        assert (len(found), found.first, found.last) == (len(expected), min(expected or [0]), max(expected or [0]))
