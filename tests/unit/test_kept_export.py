"""The choice among the kept copies of a stream, in real directories."""

import asyncio
import io
import json
import os
import tarfile

import pytest

from symphony_doctor.changes.backup.restore_points import export as exporting
from symphony_doctor.changes.backup.restore_points.export import StreamLocation, export_streams
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.formats.nats import s2
from symphony_doctor.formats.nats.message_block import TOMBSTONE
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import USER

from .checks.meta_groups import record

KEY = (USER, "-ORDERS $(x)")


class Copies:
    def __init__(self, root):
        self.root = root
        self.places = []

    def add(self, sequences, *, content=b"message", tail=b"", acknowledged=None, **config):
        """Give another node a copy, and return its directory. ``acknowledged`` has a position by consumer."""
        node = self.root / f"node{len(self.places) + 1}"
        folder = node / USER / "streams" / KEY[1]
        (folder / "msgs").mkdir(parents=True)
        (folder / "meta.inf").write_text(json.dumps({"name": KEY[1], "num_replicas": 3, **config}))
        (folder / "msgs/1.blk").write_bytes(b"".join(record(sequence, content) for sequence in sequences) + tail)
        for name, position in (acknowledged or {}).items():
            (folder / "obs" / name).mkdir(parents=True)
            (folder / "obs" / name / "meta.inf").write_text(json.dumps({"Name": name, "durable_name": name}))
            (folder / "obs" / name / "o.dat").write_bytes(bytes([22, 2, *[position] * 4, 0, 0]))
        shell = NodeShell(node.name, NodeDirectory(node), os.environ, "")
        self.places.append(StreamLocation(shell, str(node), frozenset({KEY})))
        return folder

    def export(self):
        return asyncio.run(export_streams(self.places, self.root / "export"))


@pytest.fixture
def copies(tmp_path):
    return Copies(tmp_path)


def second_copies(export):
    return [place.shell.name for place, _ in export.second_copies]


def test_the_longest_copy_gets_the_most_advanced_consumers_of_all(copies):
    long_name = "single" * 30
    copies.add([1], acknowledged={"all": 1, long_name: 1})
    copies.add([1, 2, 3], acknowledged={"all": 1})
    copies.add([1, 2], acknowledged={"all": 2})
    export = copies.export()
    saved = export.streams[KEY]
    assert (saved.messages, saved.last_seq, second_copies(export)) == (3, 3, [])
    assert {consumer.name: consumer.acknowledged for consumer in saved.consumers} == {"all": 2, long_name: 1}
    packed = s2.decode_stream((copies.root / "export" / saved.archive.path).read_bytes(), 2**20)
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        assert archive.extractfile("obs/all/o.dat").read()[3] == 2
        assert f"obs/{long_name}/o.dat" in archive.getnames()


def test_two_equal_copies_outvote_one_with_a_damaged_record(copies):
    copies.add([1, 2], content=b"mess@ge")
    copies.add([1, 2])
    copies.add([1, 2])
    assert second_copies(copies.export()) == ["node1"]


def test_a_shorter_copy_with_other_messages_stays_with_its_consumers(copies):
    copies.add([1, 2], content=b"other", acknowledged={"reader": 2})
    copies.add([1, 2, 3])
    export = copies.export()
    assert (second_copies(export), export.streams[KEY].consumers) == (["node1"], ())


@pytest.mark.parametrize(
    ("longer", "config", "stays"),
    [
        ([1, 3], {}, True),
        ([1, 3], {"max_age": 1}, True),
        ([3], {}, True),
        ([3], {"max_msgs": 1}, False),
        ([3], {"max_msgs_per_subject": 1}, False),
        ([3], {"max_msgs_per_subject": 1, "num_replicas": 1}, True),
        ([3], {"retention": "workqueue"}, False),
        ([1, 2, 3, 2 | TOMBSTONE], {}, False),
    ],
)
def test_a_copy_stays_if_nothing_explains_why_the_longer_one_lacks_a_message(copies, longer, config, stays):
    copies.add([1, 2], **config)
    copies.add(longer, **config)
    assert second_copies(copies.export()) == (["node1"] if stays else [])


def test_half_a_record_at_the_end_is_not_damage(copies):
    copies.add([1, 2], tail=record(3, b"message")[:-5])
    assert copies.export().streams[KEY].last_seq == 2


def test_a_damaged_copy_is_neither_restored_nor_given_up(copies):
    copies.add([1], tail=bytes(40) + record(9, b"message"))
    assert "1.blk is damaged" in copies.export().unreadable[KEY]
    copies.add([1, 2])
    export = copies.export()
    assert (export.streams[KEY].last_seq, second_copies(export)) == (2, ["node1"])


def test_no_copy_is_chosen_while_one_cannot_be_decrypted(copies):
    copies.add([1])
    (copies.add([1, 2]) / "meta.key").write_bytes(bytes(72))
    export = copies.export()
    assert not export.streams
    assert "on node2, it is encrypted" in export.unreadable[KEY]


def test_the_snapshots_do_not_fill_the_disk(copies, monkeypatch):
    copies.add([1])
    monkeypatch.setattr(exporting, "usable_space", lambda _: 100)
    with pytest.raises(NotDoneError, match="--journal DIR"):
        copies.export()


@pytest.mark.parametrize(("seconds", "saved"), [(86_400, ["named"]), (5, [])])
def test_a_lasting_consumer_is_restored_without_a_durable_name(copies, seconds, saved):
    folder = copies.add([1, 2], acknowledged={"named": 1})
    config = {"Name": "named", "name": "named", "ack_policy": "explicit", "inactive_threshold": seconds * 10**9}
    (folder / "obs/named/meta.inf").write_text(json.dumps(config))
    assert [consumer.name for consumer in copies.export().streams[KEY].consumers] == saved
