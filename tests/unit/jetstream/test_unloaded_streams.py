"""A stream that no server has loaded is not a deleted one, and an error is not an empty list."""

import pytest

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.changes.jetstream.ledger import Ledger, Servers, take_record
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.changes.join.memory import back_up_frozen_stream
from symphony_doctor.changes.join.replicas import existing_stream_names
from symphony_doctor.safety.ledger import DifferenceKind
from symphony_doctor.testing.parts import USER
from tests.support.fake_jetstream import CONFIG, NAME, FakeServers
from tests.support.virtual_time import run

ORDERS = StreamRecord(USER, NAME, CONFIG, 1, 1, 1)


class StillAssigned(FakeServers):
    """Servers whose meta leader lists the stream, even if none has it."""

    def respond(self, subject, payload):
        if subject == "$JS.API.STREAM.NAMES":
            return [{"total": 1, "limit": 256, "streams": [NAME]}]
        return super().respond(subject, payload)


@pytest.mark.parametrize(("kind", "expected"), [(FakeServers, []), (StillAssigned, [DifferenceKind.UNKNOWN])])
def test_the_ledger_blames_a_client_only_if_the_assignment_is_gone(kind, expected):
    async def scenario():
        servers = kind()
        servers.create(["message"])
        client = JetStreamClient(servers)
        record = await take_record(client, USER, [NAME])
        servers.stream = None
        return await Ledger(client, Servers(client, 3), allows_deletion=True).verify(record, {})

    assert [difference.kind for difference in run(scenario())] == expected


def test_a_join_skips_only_a_deleted_stream(tmp_path):
    assert run(existing_stream_names(JetStreamClient(FakeServers()), [ORDERS])) == []
    with pytest.raises(RequestFailed, match="has not loaded"):
        run(existing_stream_names(JetStreamClient(StillAssigned()), [ORDERS]))
    with pytest.raises(RequestFailed, match="has not loaded"):
        run(back_up_frozen_stream(JetStreamClient(StillAssigned()), ORDERS, tmp_path / "backup"))


def test_a_server_that_returns_an_error_has_not_listed_its_streams():
    servers = FakeServers()
    servers.respond = lambda *_: [
        {"server": {"name": "node1", "id": "1"}, "data": {"id": USER}},
        {"server": {"name": "node2", "id": "2"}, "error": {"code": 500, "description": "jetstream not enabled"}},
    ]
    assert run(Servers(JetStreamClient(servers), 2).streams(USER)) == {"node1": ()}
