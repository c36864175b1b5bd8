"""What the typed client repeats, and what it reports."""

import io
import json

import pytest

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import Code, RequestFailed, RequestUncertain
from symphony_doctor.changes.jetstream.leadership import move_leader
from symphony_doctor.changes.jetstream.resolvers import look_up
from symphony_doctor.changes.jetstream.snapshots import SnapshotHeader, upload
from symphony_doctor.changes.repairs.action_requests import ActionRequests
from symphony_doctor.formats.nats.api_responses import ListPage
from symphony_doctor.model.action import RepairFailed, RepairUncertain
from tests.support.fake_jetstream import CONFIG, NAME, FakeServers, refusal
from tests.support.virtual_time import run

LOST = []


def scripted(*responses):
    """Return a client that gets these lists of responses in turn, and then none."""
    servers = FakeServers()
    left = iter(responses)
    servers.respond = lambda *_: next(left, LOST)
    return JetStreamClient(servers)


def test_a_read_outlasts_a_loss_and_an_election():
    assert run(scripted(LOST, [refusal(Code.UNAVAILABLE)], [{"a": 1}]).read("s", dict)) == {"a": 1}


def test_a_change_is_repeated_after_a_refusal_but_not_after_a_loss():
    client = scripted([refusal(Code.UNAVAILABLE)], LOST, [{}])
    with pytest.raises(RequestUncertain, match="s: no response"):
        run(client.change("s", dict))
    assert client.nats.requests == ["s", "s"]


def test_an_update_whose_outcome_cannot_be_read_stays_uncertain():
    client = scripted(LOST, [refusal(Code.BAD_REQUEST)])
    with pytest.raises(RequestUncertain):
        run(client.update_stream(CONFIG))
    assert len(client.nats.requests) == 2


@pytest.mark.parametrize(
    "raw", [b"[]", b"<html>", b"\xff", b"", b'{"state": 1}', b'{"error": "x"}', b"[" * 10**5], ids=len
)
def test_a_change_with_an_invalid_response_is_uncertain(raw):
    with pytest.raises(RequestUncertain, match="the response is not valid"):
        run(scripted([raw]).update_stream(CONFIG))


def test_a_deletion_is_not_repeated_on_a_stream_that_a_client_has_created_again():
    servers = FakeServers()

    async def scenario():
        servers.create(["old"])
        seen = await JetStreamClient(servers).stream(NAME)
        servers.lost = {1}
        servers.acts = True
        servers.declares = True
        servers.writes = True
        await JetStreamClient(servers).delete_stream(NAME, seen)

    with pytest.raises(RequestUncertain):
        run(scenario())
    assert servers.stream.messages == servers.acknowledged != []


def test_an_error_that_is_not_json_gives_its_reason():
    client = scripted([{"deliver_subject": "upload"}], [b"-ERR 'storage failure during restore'"])
    with pytest.raises(RequestFailed, match=r"^cannot restore stream ORDERS: storage failure during restore$"):
        run(upload(client, SnapshotHeader(CONFIG, {}), io.BytesIO(b"x")))


def test_a_page_with_a_missing_item_does_not_shift_the_next():
    servers = FakeServers()
    pages = {0: {"streams": ["a"], "missing": ["b"]}, 2: {"streams": ["c"]}}
    servers.respond = lambda _, body: [{"total": 3, "limit": 2, **pages[json.loads(body)["offset"]]}]
    assert run(JetStreamClient(servers).pages("s", ListPage[str])) == (["a", "c"], ["b"])


def test_resolvers_that_respond_twice_do_not_stand_in_for_a_third():
    assert run(look_up(scripted([b"a", b"b"], [b"a", b"b"]), "A", 3)) == [b"a", b"b"]
    assert run(look_up(scripted([b"a"], [b"a", b"b", b"c"]), "A", 3)) == [b"a", b"b", b"c"]


def test_a_leader_steps_down_once_although_the_response_is_lost():
    servers = FakeServers()

    async def scenario():
        servers.create(num_replicas=3)
        servers.lost = {1}
        servers.acts = True
        return await move_leader(JetStreamClient(servers), NAME, away_from="node1")

    assert run(scenario())
    assert sum("STEPDOWN" in each for each in servers.requests) == 1


def test_a_plugin_gets_errors_as_responses_and_can_tell_a_loss_from_a_failure():
    requests = ActionRequests(scripted([refusal(Code.UNAVAILABLE)]), 5, lambda: None)
    assert run(requests.change("s", {})) == refusal(Code.UNAVAILABLE)
    with pytest.raises(RepairUncertain) as raised:
        run(requests.ask("s"))
    assert not isinstance(raised.value, RepairFailed)
    assert requests.client.nats.requests == ["s", "s"]


@pytest.mark.parametrize("work", [lambda it: it.update_stream(CONFIG), lambda it: move_leader(it, NAME, to="node2")])
def test_a_long_timeout_leaves_time_to_repeat_a_lost_request(work):
    servers = FakeServers()

    async def scenario():
        servers.create(num_replicas=3)
        servers.lost = {0}
        return await work(JetStreamClient(servers, seconds=60))

    assert run(scenario())
