"""Streams get their first peers one after the other, on the servers that can otherwise miss the election."""

import asyncio
from itertools import pairwise

import pytest

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import first_election
from symphony_doctor.changes.jetstream.scaling import scale
from tests.support import virtual_time
from tests.support.fake_jetstream import NAME, FakeServers


class Account(FakeServers):
    """An account that notes in ``events`` when the request for the first peers begins and ends."""

    def __init__(self, version, events):
        super().__init__(version)
        self.events = events
        self.create(["message"])
        self.stream.consumers.clear()

    async def request(self, subject, payload, seconds, **_):
        events = self.events if "STREAM.UPDATE" in subject and len(self.stream.members) == 1 else []
        events.append("begins")
        response = await super().request(subject, payload, seconds)
        events.append("ends")
        return response


@pytest.mark.parametrize(("version", "overlaps"), [("2.10.26", False), ("2.12.8", False), ("2.15.1", True)])
def test_accounts_take_turns_on_older_servers(version, overlaps):
    async def scenario():
        events = []
        accounts = [Account(version, events) for _ in range(3)]
        await asyncio.gather(*(scale(JetStreamClient(each), NAME, 3) for each in accounts))
        assert [len(each.stream.members) for each in accounts] == [3, 3, 3]
        assert (("begins", "begins") in pairwise(events)) == overlaps

    virtual_time.run(scenario())


def test_a_setting_that_changes_before_the_turn_is_kept():
    async def scenario():
        account = Account("2.12.8", [])
        async with first_election():
            scaling = asyncio.create_task(scale(JetStreamClient(account), NAME, 3))
            await asyncio.sleep(0.1)
            assert account.events == []
            account.stream.config["max_msgs"] = 7
        await scaling
        assert (account.stream.config["max_msgs"], len(account.stream.members)) == (7, 3)

    virtual_time.run(scenario())


def test_requests_that_hang_or_are_cancelled_do_not_keep_their_turn():
    async def hang():
        async with first_election():
            await asyncio.Event().wait()

    async def scenario():
        tasks = [asyncio.create_task(hang()) for _ in range(3)]
        await asyncio.sleep(0)
        tasks[0].cancel()
        tasks[1].cancel()
        async with asyncio.timeout(60), first_election():
            assert tasks[2].cancel()
        await asyncio.wait(tasks)

    virtual_time.run(scenario())


def test_a_consumer_that_is_created_before_the_turn_keeps_its_position():
    async def scenario():
        account = Account("2.12.8", [])
        async with first_election():
            scaling = asyncio.create_task(scale(JetStreamClient(account), NAME, 3))
            await asyncio.sleep(0.1)
            account.stream.consumers["new"] = [{"durable_name": "new", "num_replicas": 0}, 1]
        await scaling
        config, position = account.stream.consumers["new"]
        assert (config["num_replicas"], position) == (0, 1)

    virtual_time.run(scenario())
