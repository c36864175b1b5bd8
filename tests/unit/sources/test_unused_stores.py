"""The last messages in a store that no server uses."""

from symphony_doctor.sources.files.file_system import LocalFiles
from symphony_doctor.sources.node.store import MAX_SAMPLED_STREAMS, unused_store
from symphony_doctor.testing.parts import USER
from tests.unit.sources import blocks


def test_the_end_of_every_stream_with_one_replica_is_read(tmp_path):
    count = 3 * MAX_SAMPLED_STREAMS
    for number in range(count):
        folder = tmp_path / USER / "streams" / f"S{number}"
        (folder / "msgs").mkdir(parents=True)
        (folder / "meta.inf").write_text('{"num_replicas":1}')
        (folder / "msgs/1.blk").write_bytes(blocks.block(folder.name, 1, blocks.messages([number + 1])))
    store = unused_store(str(tmp_path), LocalFiles())
    assert sorted(position.last_sequence for position in store.streams) == list(range(1, count + 1))
