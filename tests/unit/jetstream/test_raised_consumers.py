"""The mark of a stream whose consumers get more replicas apart from it."""

import pytest

from symphony_doctor.changes.jetstream import evacuation
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.scaling_mark import ScalingNote, scaling_note_of, with_scaling_note
from tests.support import virtual_time
from tests.support.fake_jetstream import NAME, READER, FakeServers


@pytest.mark.parametrize(
    ("leader", "others", "updates"),
    [("2.12.8", (), 2), ("2.12.2", (), 1), ("2.12.2", ("2.14.6",), 2), ("2.15.1", (), 1)],
)
def test_a_consumer_gets_a_second_update_only_if_a_server_needs_it(leader, others, updates):
    servers = FakeServers(leader)

    async def scenario():
        servers.create(["message"], num_replicas=3)
        servers.stream.consumers["reader"][0] = {**READER, "num_replicas": 1}
        await evacuation.replicate_consumers(
            JetStreamClient(servers, server_versions=frozenset(others)), NAME, ["reader"]
        )

    virtual_time.run(scenario())
    changes = [subject.split(".")[2] for subject in servers.requests if "INFO" not in subject]
    assert changes == (["STREAM", "CONSUMER", "CONSUMER", "STREAM"] if updates == 2 else ["CONSUMER"])
    assert scaling_note_of(servers.stream.config) is None


def test_an_interest_stream_is_held_although_an_interrupted_command_has_marked_it():
    servers = FakeServers("2.12.8")

    async def scenario():
        servers.create(["message"], num_replicas=3, retention="interest")
        servers.stream.config = with_scaling_note(servers.stream.config, ScalingNote(5, is_held=False, upstreams=0))
        await evacuation.protect_before_replacement(JetStreamClient(servers), NAME, peer_id("node2"))

    virtual_time.run(scenario())
    assert servers.stream.config["retention"] == "limits"
    assert scaling_note_of(servers.stream.config) == ScalingNote(5, is_held=True, upstreams=0)
