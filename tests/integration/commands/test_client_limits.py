"""The typed client under the limits of real servers: it knows the payload limit, and reports the server's reasons."""

import asyncio
import json
import os

import pytest

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import RequestFailed, RequestUncertain
from symphony_doctor.changes.jetstream.leadership import move_leader
from symphony_doctor.changes.jetstream.scaling import settle
from symphony_doctor.formats.nats.api_responses import JszReport
from symphony_doctor.lab import control
from symphony_doctor.model.action import RepairRefused
from tests.support.backups import PATIENCE, save_words
from tests.support.limited_accounts import limit_account, log_in
from tests.support.program import PROGRAM
from tests.support.servers import NEWEST, OLDEST, server_of
from tests.untidy import commands

pytestmark = [pytest.mark.cluster, pytest.mark.drawn("version"), pytest.mark.parametrize("version", [NEWEST, OLDEST])]


def test_a_stream_is_restored_into_an_account_with_a_small_payload_limit(version, start, tmp_path):
    lab = start(nodes=1, user_accounts=1, server=server_of(version))
    messages = [os.urandom(2000) for _ in range(100)]

    async def doctor(verb):
        words = save_words(lab, tmp_path / "backups", "--temporary-keys", "--yes")[2:]
        done = await commands.run([str(PROGRAM), "backup", verb, *words])
        assert done.status == 0, done.output

    async def scenario():
        await limit_account(lab, payload=4096)
        async with log_in(lab) as client:
            await client.create_stream({"name": "S", "subjects": ["s"]})
            for each in messages:
                await client.deliver("s", object, each)
            await doctor("save")
            await client.delete_stream("S")
            await doctor("restore")
            assert [(await client.message("S", at + 1)).data for at in range(100)] == messages

    asyncio.run(scenario())


def test_a_diagnosis_is_one_client_of_a_tenant_whose_limit_is_unknown(version, start):
    lab = start(user_accounts=1, server=server_of(version))
    account = lab.keys.users[0]
    access = ["--server", ",".join(lab.urls()), "--creds", str(lab.root / f"credentials/{account.name}.creds")]

    async def logins() -> int:
        question = json.dumps({"state": 2, "auth": True}).encode()
        async with lab.system_client() as system:
            replies = await control.ask_servers(system, "$SYS.REQ.SERVER.PING.CONNZ", question, expect=3)
        connections = [each for reply in replies.values() for each in reply["connections"]]
        return sum(each.get("account") == account.key and each.get("name") == "symphony-doctor" for each in connections)

    async def scenario():
        await limit_account(lab, conn=3)
        done = await commands.run([str(PROGRAM), "run", *access])
        assert "3 of 3 are up" in done.output, done.output
        assert await logins() == 1
        done = await commands.run([str(PROGRAM), "probe", *access])
        assert "Probe passed through 3 nodes" in done.output, done.output

    asyncio.run(scenario())


def test_limits_and_reasons(version, start):
    lab = start(nodes=1, user_accounts=1, server=server_of(version))

    async def scenario():
        await limit_account(lab, payload=4096, conn=2)
        async with log_in(lab, 8192) as wide, log_in(lab, 1024, deny_publish=["Denied"]) as narrow:
            assert (wide.max_payload, narrow.max_payload) == (4096, 1024)
            assert narrow.server_payload >= 2**20
            with pytest.raises(RepairRefused, match="maximum account active connections exceeded"):
                await log_in(lab).__aenter__()
            with pytest.raises(RequestFailed, match="payload limit of 1,024 bytes"):
                await narrow.change("s", object, bytes(1025))
            with pytest.raises(RequestFailed, match="Denied: permissions violation"):
                await JetStreamClient(narrow.nats, 1).read("Denied", object)
            # the server counts the headers too
            odd = b"NATS/1.0\r\na: 1\r\na:\xff \r\nno colon\r\n\r\n"
            with pytest.raises(RequestFailed, match="payload limit of 1,024 bytes"):
                await narrow.request("s", bytes(1024), odd)
            with pytest.raises(RequestFailed, match="no server responds"):
                await narrow.request("s", b"", odd)
            with pytest.raises(RequestFailed, match="subject is not valid"):
                await narrow.request("s t", b"", odd)
            with pytest.raises(RequestFailed, match="Denied: permissions violation"):
                await narrow.request("Denied", b"", odd, 0.1)
            await wide.create_stream({"name": "S", "subjects": ["s"]})
            await narrow.deliver("s", object, bytes(1024 - len(odd)), odd)
            assert (await wide.message("S", 1)).hdrs == odd
            await narrow.nats.publish("s", bytes(1024), headers={"a": "b"})
            with pytest.raises(RequestUncertain, match="connection was lost: maximum payload violation"):
                await narrow.request("s", b"", odd, 10 * PATIENCE)
        with pytest.raises(RepairRefused, match=r"rejected the credentials \(Authorization Violation\)"):
            await log_in(lab, expires_at=1).__aenter__()

    asyncio.run(asyncio.wait_for(scenario(), PATIENCE))


def test_leaders_move_whether_or_not_the_server_accepts_a_preferred_one(version, start):
    lab = start(user_accounts=1, server=server_of(version))

    def other(leader):
        return next(each.name for each in lab.nodes if each.name != leader)

    async def scenario():
        async with log_in(lab) as client, lab.system_client() as raw:
            stream = await settle(client, await client.create_stream({"name": "S", "num_replicas": 3}), 3)
            consumer = await client.create_consumer("S", {"durable_name": "c", "ack_policy": "explicit"})
            for name, info in (("", stream), ("c", consumer)):
                assert await move_leader(client, "S", name, to=other(info.cluster.leader), seconds=PATIENCE)
            assert (await client.stream("S")).cluster.leader == other(stream.cluster.leader)
            leader = (await JetStreamClient(raw).server("node1", "JSZ", JszReport, PATIENCE)).meta_cluster.leader
            assert await move_leader(JetStreamClient(raw), "", to=other(leader), away_from=leader)

    asyncio.run(scenario())
