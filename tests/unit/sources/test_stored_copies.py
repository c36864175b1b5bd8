"""Copies of a stream are compared by content, and only lasting damage counts."""

from __future__ import annotations

import asyncio
import hashlib
import sys
import threading
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

import pytest

from symphony_doctor.model.evidence import NOT_ASKED, Missing, Reason, Seen
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.jetstream import Store, StreamConfig, StreamDirectory
from symphony_doctor.model.stored_copy import DamageKind, StoredCopy
from symphony_doctor.sources.content import effort, verification
from symphony_doctor.sources.content.block_files import BlockFile, parse_listing
from symphony_doctor.sources.content.names import names_of
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.progress import NO_PROGRESS, ProgressControl
from symphony_doctor.sources.request import Request, Verification
from tests.measure.damage.stores import flipped

from .blocks import ERASED, LONG_AGO, TOMBSTONE, Record, block, index, messages
from .listener import Listener

NAME = "KV_symphony_roles"
ALL = Verification()


def blocks(*parts: Iterable[Record], first: int = 1) -> dict[str, bytes]:
    return {f"{number}.blk": block(NAME, number, each) for number, each in enumerate(parts, first)}


WHOLE = blocks(messages(range(1, 6)), messages(range(6, 11)))
INDEXED = WHOLE | {"index.db": index(NAME, {1: (1, 5), 2: (6, 10)}, WHOLE["2.blk"][-8:])}


class Stores:
    """Writes one copy for each node, and verifies them. ``between`` runs before the second reading."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.between: Callable[[], object] = lambda: None
        self.control = ProgressControl()

    def folder(self, at: int) -> Path:
        return self.root / f"n{at}" / "A" / "streams" / NAME / "msgs"

    def verify(
        self, *copies: Mapping[str, bytes], how: Verification | None = ALL, is_live: bool = False, **settings: str
    ) -> list[StoredCopy]:
        config = StreamConfig(NAME, "file", 3, None, (), tuple(settings.items()))
        nodes = []
        directories = []
        for at, files in enumerate(copies):
            self.folder(at).mkdir(parents=True, exist_ok=True)
            for name, content in files.items():
                (self.folder(at) / name).write_bytes(content)
            path = str(self.root / f"n{at}")
            directories.append(NodeDirectory(name=None, directory=Path(path)))
            listed = Seen((StreamDirectory("A", NAME, config, None),), path)
            store = Seen(Store(path, ("A",), None), path)
            instance = Seen(Instance(is_running=is_live), path)
            nodes.append(NodeFiles(None, path, NOT_ASKED, NOT_ASKED, NOT_ASKED, listed, store=store, instance=instance))
        request = Request(tuple(directories), seconds=60, verification=how, control=self.control)
        found = asyncio.run(verification.with_stored_copies(request, nodes, (), NodeHosts({}), str))
        return [each.stored_copies.get().copies[0] for each in found]


@pytest.fixture
def stores(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Stores:
    made = Stores(tmp_path)
    monkeypatch.setattr(effort.VerificationEffort, "pause", lambda _, seconds: seconds and made.between())
    return made


@pytest.fixture
def without_numpy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "symphony_doctor.formats.nats.highway_lanes", None)


def faulty(copies: list[StoredCopy]) -> dict[int, tuple[str, ...]]:
    return {at: each.affected.names for at, each in enumerate(copies) if each.is_faulty}


def with_flip(files: Mapping[str, bytes], name: str, at: int, bit: int = 0) -> dict[str, bytes]:
    return {**files, name: flipped(files[name], at, bit)}


BODY_OF_7 = WHOLE["2.blk"].index(b"body of 7")


@pytest.mark.parametrize("how", [ALL, None], ids=["verify", "run"])
@pytest.mark.parametrize("others", [0, 1, 2])
def test_a_flipped_bit_names_its_copy_and_its_subject(stores: Stores, others: int, how: Verification | None) -> None:
    found = stores.verify(with_flip(WHOLE, "2.blk", BODY_OF_7), *[WHOLE] * others, how=how)
    assert faulty(found) == {0: ("orders.7",)}
    assert [(each.block, each.kind) for each in found[0].damage] == [(2, DamageKind.RECORD)]


@pytest.mark.usefixtures("without_numpy")
def test_the_same_damage_on_every_node_is_found_without_numpy(stores: Stores) -> None:
    assert faulty(stores.verify(*[with_flip(WHOLE, "2.blk", BODY_OF_7)] * 3)).keys() == {0, 1, 2}


@pytest.mark.usefixtures("without_numpy")
def test_without_numpy_large_identical_blocks_are_only_compared(
    stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(effort, "_SPARE", 0)
    found = stores.verify(WHOLE, WHOLE, with_flip(WHOLE, "2.blk", BODY_OF_7))
    assert faulty(found) == {2: ("orders.7",)}
    assert [each.unchecked for each in found] == [len(WHOLE["1.blk"])] * 3


def test_a_diagnosis_without_time_for_checksums_still_compares(stores: Stores, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(effort, "_IN_A_RUN", 0)
    other_blocks = blocks(messages(range(1, 11)), first=5)
    found = stores.verify(other_blocks, with_flip(WHOLE, "2.blk", BODY_OF_7), how=None)
    assert faulty(found) == {1: ("orders.7",)}
    assert found[1].damage


def test_a_diagnosis_finds_a_flipped_checksum_at_any_cost(stores: Stores, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(effort, "_IN_A_RUN", 0)
    found = stores.verify(WHOLE, with_flip(WHOLE, "1.blk", len(WHOLE["1.blk"]) - 1), WHOLE, how=None)
    assert faulty(found) == {1: ("orders.5",)}


def test_a_diagnosis_computes_no_checksum_of_a_block_that_only_grows(stores: Stores) -> None:
    found = stores.verify(*(blocks(messages(range(1, last))) for last in (5, 6, 7)), how=None)
    assert [(each.unchecked, each.unverified, each.is_faulty) for each in found] == [
        (each.size, None, False) for each in found
    ]


@pytest.mark.parametrize("size", [200_000, 2_000_000])
def test_a_diagnosis_says_that_a_single_copy_is_too_large(stores: Stores, size: int) -> None:
    record = (size + 30).to_bytes(4, "little") + b"\1".ljust(size + 26, b"\0")
    (found,) = stores.verify({"1.blk": record}, how=None)
    assert found.unverified is not None
    assert "symphony-doctor verify" in found.unverified.why


def test_a_longer_subject_is_outvoted_and_shows_no_body(stores: Stores) -> None:
    found = stores.verify(WHOLE, with_flip(WHOLE, "1.blk", 20, 1), WHOLE)
    assert faulty(found) == {1: ("orders.1",)}
    assert (found[1].damage, found[1].is_contested) == ((), False)


def test_two_copies_that_differ_are_both_contested(stores: Stores) -> None:
    found = stores.verify(with_flip(WHOLE, "1.blk", 20, 1), WHOLE)
    assert faulty(found) == {0: ("orders.1",), 1: ("orders.1",)}
    assert all(each.is_contested for each in found)


def test_writes_of_its_own_make_a_copy_contested(stores: Stores) -> None:
    own = blocks([*messages(range(1, 10)), Record(10, b"orders.10", b"alone", time=LONG_AGO + 5)])
    found = stores.verify(WHOLE, WHOLE, own)
    assert faulty(found) == {2: ("orders.10",)}
    assert found[2].is_contested


@pytest.mark.parametrize(
    ("kept", "names"), [((1, 2, 3, 6, 7, 8, 9, 10), ("orders.4", "orders.5")), (range(2, 11), ("orders.1",))]
)
def test_a_copy_lacks_what_a_majority_has(stores: Stores, kept: Iterable[int], names: tuple[str, ...]) -> None:
    assert faulty(stores.verify(WHOLE, blocks(messages(kept)), WHOLE)) == {1: names}


WITHOUT_4 = blocks(messages(each for each in range(1, 13) if each != 4), first=7)
REPLACING = Record(11, b"orders.4", b"new")


@pytest.mark.parametrize(
    ("holder", "other", "settings"),
    [
        pytest.param(WHOLE, blocks(messages(range(1, 4)), messages(range(4, 11)), first=5), {}, id="other blocks"),
        pytest.param(WHOLE, blocks(messages(range(1, 8))), {}, id="behind"),
        pytest.param(WHOLE, {}, {}, id="new"),
        pytest.param(WHOLE | blocks([Record(4 | TOMBSTONE)], first=3), WITHOUT_4, {}, id="tombstone"),
        pytest.param(WHOLE, blocks([*messages((1, 2, 3)), Record(4 | ERASED), *messages((5, 6))]), {}, id="erased"),
        pytest.param(WHOLE, WITHOUT_4, {"max_age": "60000000000"}, id="expired"),
        pytest.param(WHOLE, blocks(messages(range(3, 13))), {"max_msgs": "10"}, id="trimmed"),
        pytest.param(
            WHOLE,
            blocks([*messages((1, 2, 3, 5, 6, 7, 8, 9, 10)), REPLACING]),
            {"max_msgs_per_subject": "1"},
            id="replaced",
        ),
        pytest.param(
            WHOLE | blocks(messages([12]), first=3),
            blocks(messages((1, 2, 3, 5, 6, 7, 8, 9, 10, 12))),
            {"max_msgs_per_subject": "1"},
            id="replaced by a message that is gone",
        ),
        pytest.param(
            WHOLE | {"index.db": index(NAME, {1: (3, 5), 2: (6, 10)}, WHOLE["2.blk"][-8:])},
            blocks(messages(range(3, 11))),
            {},
            id="purged",
        ),
    ],
)
def test_intact_copies_need_not_have_the_same_records(
    stores: Stores, holder: dict[str, bytes], other: dict[str, bytes], settings: dict[str, str]
) -> None:
    found = stores.verify(holder, other, holder, how=ALL, is_live=False, **settings)
    assert faulty(found) == {}
    assert [(each.compared, each.unverified) for each in found] == [(2, None)] * 3


def test_a_minority_may_not_have_applied_a_removal(stores: Stores) -> None:
    assert faulty(stores.verify(WHOLE, WITHOUT_4, WITHOUT_4)) == {}


def test_one_later_message_does_not_replace_a_history(stores: Stores) -> None:
    holder = WHOLE | blocks([REPLACING], first=3)
    other = blocks([*messages((1, 2, 3, 5, 6, 7, 8, 9, 10)), REPLACING])
    assert faulty(stores.verify(holder, other, holder, max_msgs_per_subject="2")) == {1: ("orders.4",)}


@pytest.mark.parametrize(("name", "lost"), [("1.blk", (4, 5)), ("2.blk", (9, 10))])
def test_the_index_shows_a_truncation_between_records(stores: Stores, name: str, lost: tuple[int, int]) -> None:
    content = INDEXED[name]
    (found,) = stores.verify(INDEXED | {name: content[: content.index(b"orders.%d" % lost[0]) - 22]})
    assert [each.kind for each in found.damage] == [DamageKind.INCOMPLETE]
    assert (found.affected.first, found.affected.last) == lost


def test_the_index_shows_a_missing_block(stores: Stores) -> None:
    (found,) = stores.verify({name: content for name, content in INDEXED.items() if name != "1.blk"})
    assert ([each.block for each in found.damage], found.affected.count) == ([1], 5)


def test_an_old_or_damaged_index_proves_nothing(stores: Stores) -> None:
    compacted = INDEXED | blocks(messages((1, 2, 3)))
    later = compacted | blocks([*messages(range(6, 11)), Record(4 | TOMBSTONE), Record(5 | TOMBSTONE)], first=2)
    assert faulty(stores.verify(later, with_flip(compacted, "index.db", 2))) == {}


@pytest.mark.parametrize(("is_live", "expected"), [(False, {}), (True, {0: ("orders.10",)})])
def test_half_a_last_record_is_normal_only_after_a_crash(stores: Stores, *, is_live: bool, expected: object) -> None:
    assert faulty(stores.verify(WHOLE | {"2.blk": WHOLE["2.blk"][:-3]}, is_live=is_live)) == expected


@pytest.mark.parametrize("later", [messages(range(6, 11)), messages(range(6, 13))], ids=["whole", "torn again"])
def test_a_record_that_is_being_written_is_no_damage(stores: Stores, later: list[Record]) -> None:
    content = block(NAME, 2, later)
    stores.between = lambda: (stores.folder(0) / "2.blk").write_bytes(content[: -3 if len(later) > 5 else None])
    assert faulty(stores.verify(WHOLE | {"2.blk": WHOLE["2.blk"][:-3]}, is_live=True)) == {}


def test_a_tombstone_that_arrives_between_the_readings_counts(stores: Stores) -> None:
    stores.between = lambda: (stores.folder(0) / "3.blk").write_bytes(block(NAME, 3, [Record(4 | TOMBSTONE)]))
    assert faulty(stores.verify(WHOLE, WITHOUT_4, WHOLE)) == {}


def test_an_unreadable_block_costs_only_its_copy(stores: Stores) -> None:
    (stores.folder(0) / "1.blk").mkdir(parents=True)
    found = stores.verify({"2.blk": WHOLE["2.blk"]}, WHOLE, with_flip(WHOLE, "2.blk", BODY_OF_7))
    assert isinstance(found[0].unverified, Missing)
    assert found[0].unverified.reason is Reason.WRONG_KIND
    assert faulty(found) == {2: ("orders.7",)}


def test_progress_shows_the_bytes_and_the_stream(stores: Stores) -> None:
    listener = Listener()
    stores.control = ProgressControl(listener)
    stores.verify(WHOLE)
    shown = [what for kind, _, what in listener.events if kind == "begins"]
    assert shown[-1].startswith(f"{len(WHOLE['1.blk'])} bytes of {sum(map(len, WHOLE.values()))} bytes")
    assert shown[-1].endswith(NAME)
    assert sorted(what for kind, _, what in listener.events if kind == "ends") == sorted(shown)


def test_the_rate_makes_each_block_wait_for_its_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [0.0]
    monkeypatch.setattr(threading.Event, "wait", lambda _, seconds: now.append(now[-1] + seconds))
    paced = effort.VerificationEffort(Verification(rate=1000), NO_PROGRESS, lambda: now[-1])
    paced.spend(NAME, 3000)
    now.append(now[-1] + 1)
    paced.spend(NAME, 2000)
    assert now == [0, 3, 4, 5]


def test_a_stopped_verification_reads_no_further_block() -> None:
    paced = effort.VerificationEffort(ALL, NO_PROGRESS)
    paced.stop()
    with pytest.raises(effort.StoppedError):
        paced.spend(NAME, 1)


def test_names_are_keys_and_objects_and_never_a_body() -> None:
    assert names_of("KV_b", [b"$KV.b.user.1", b"$KV.b.user.1", b'$KV.b.x{"password": 1}'], {}) == ["user.1"]
    assert names_of("OBJ_b", [b"$O.b.C.id", b"$O.b.C.other"], {b"$O.b.C.id": b"$O.b.M.YS56aXA="}) == [
        "a.zip",
        "$O.b.C.other",
    ]


def test_the_listing_of_another_host() -> None:
    digest = hashlib.sha256().hexdigest()
    answer = (
        "drwx------ 2 0 0 4096 Jan  1 10:00 ./A/msgs\n-rw------- 1 0 0 70000 Jan  1 10:00 ./A/msgs/10.blk\n"
        "-rw-------. 1 0 0     0 Jan  1  2020 ./A/msgs/9.blk\nlrwxrwxrwx 1 0 0 4 Jan  1 10:00 ./B/msgs -> /etc\n"
        f"+\n{digest}  ./A/msgs/9.blk\n.\n"
    )
    assert parse_listing(answer.encode()) == ({"A": (BlockFile(9, 0, digest), BlockFile(10, 70000)), "B": None}, True)
