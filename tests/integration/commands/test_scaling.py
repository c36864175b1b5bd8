"""Streams get replicas while clients publish, and the ledger compares every replica afterwards."""

from __future__ import annotations

import asyncio
import itertools
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import msgspec
import nats.errors
import pytest
from msgspec.structs import replace
from nats.aio.client import Client

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.leadership import move_leader
from symphony_doctor.changes.jetstream.ledger import Ledger, Servers, take_record
from symphony_doctor.changes.jetstream.scaling import scale
from symphony_doctor.changes.repairs import executor, plan
from symphony_doctor.changes.repairs.scaling_guard import ScalingGuard
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.lab import buckets, control, sample_data
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.safety.ledger import DifferenceKind, LedgerRecord
from symphony_doctor.sources.nats.credentials import creds_file
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import installed_checks
from symphony_doctor.workflows.fix.repair import diagnose_and_repair
from symphony_doctor.workflows.sessions import open_session
from tests.measure.remedies import faults
from tests.support.fixing import Repairer, stream_config
from tests.support.servers import BETWEEN, LAST_PATCHES, MIDDLE, NEWEST, OLDEST, server_of

pytestmark = pytest.mark.cluster

VERSIONS = [NEWEST, OLDEST, MIDDLE, *LAST_PATCHES]
WRITTEN = ("EVENTS", "JOBS", "ORDERS")


async def create(client: Client, name: str, **config: object) -> None:
    subjects = {} if {"mirror", "sources"} & config.keys() else {"subjects": [f"{name}.>"]}
    await buckets.request(client, f"STREAM.CREATE.{name}", {"name": name, "num_replicas": 1, **subjects, **config})


async def consumer(client: Client, stream: str, name: str, **config: object) -> None:
    settings = {"durable_name": name, "ack_policy": "explicit", "ack_wait": 3600 * 10**9, **config}
    await buckets.request(client, f"CONSUMER.CREATE.{stream}.{name}", {"stream_name": stream, "config": settings})


async def acknowledge(client: Client, stream: str, name: str, count: int) -> None:
    inbox = await client.subscribe(client.new_inbox())
    while count:
        await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}", b"1", reply=inbox.subject)
        message = await inbox.next_msg(timeout=20)
        # a status instead of a message: the server of this client does not know the new consumer yet
        if message.reply:
            await client.request(message.reply, b"+ACK", timeout=20)
            count -= 1


async def fill(client: Client) -> None:
    """Create a stream of each retention, with 20 messages and a consumer that has acknowledged 5."""
    for name, retention in zip(WRITTEN, ("interest", "workqueue", "limits"), strict=True):
        await create(client, name, retention=retention, metadata={"owner": "billing"})
        await consumer(client, name, "reader")
        for number in range(20):
            await buckets.put(client, f"{name}.{number}", b"x")
        await acknowledge(client, name, "reader", 5)


@asynccontextmanager
async def writing(client: Client) -> AsyncIterator[dict[str, list[int]]]:
    """Publish until the end of the block, and collect the acknowledged sequences of each stream."""
    acknowledged: dict[str, list[int]] = {name: [] for name in WRITTEN}
    stop = asyncio.Event()

    async def write(name: str) -> None:
        while not stop.is_set():
            with suppress(nats.errors.Error, KeyError):
                acknowledged[name].append(json.loads((await client.request(f"{name}.w", b"x", timeout=1)).data)["seq"])
            await asyncio.sleep(0.02)

    tasks = [asyncio.create_task(write(name)) for name in WRITTEN]
    try:
        yield acknowledged
    finally:
        stop.set()
        await asyncio.gather(*tasks)


async def states(system: Client, account: str, stream: str) -> list[dict[str, Any]]:
    """Return the state of a stream on each server that has it."""
    answers = await JetStreamClient(system).read_all(
        f"$SYS.REQ.ACCOUNT.{account}.JSZ", b'{"streams": true}', lambda got: len(got) == 3
    )
    details = [each for raw in answers for each in json.loads(raw).get("data", {}).get("stream_detail") or ()]
    return [each["state"] for each in details if each["name"] == stream]


async def until_whole(system: Client, account: str, stream: str, last: int, removed: int) -> None:
    """Wait until three servers have all messages up to the ``last``, but for the first few."""

    async def complaint() -> str | None:
        found = [(each["last_seq"], each["messages"]) for each in await states(system, account, stream)]
        is_whole = len(found) == 3 and all(end >= last and end - count == removed for end, count in found)
        return None if is_whole else f"{stream}: {found}, expected {last} without {removed}"

    await control.until(complaint, within=30)


async def until_followed(client: Client, names: list[str]) -> None:
    """Wait until streams have each message of ORDERS once."""

    async def complaint() -> str | None:
        infos = [await buckets.request(client, f"STREAM.INFO.{name}") for name in ("ORDERS", *names)]
        counts = {each["config"]["name"]: each["state"]["messages"] for each in infos}
        return None if len(set(counts.values())) == 1 else str(counts)

    await control.until(complaint, within=30)


async def key_of(client: Client) -> str:
    return str(json.loads((await client.request("$SYS.REQ.USER.INFO", b"", timeout=10)).data)["data"]["account"])


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", VERSIONS)
def test_scaling_under_load_keeps_every_message_and_setting(version: str, start: Callable[..., Lab]) -> None:
    lab = start(server=server_of(version))
    copies: dict[str, dict[str, Any]] = {f"MIRROR{each}": {"mirror": {"name": "ORDERS"}} for each in range(3)}
    copies |= {f"SOURCED{each}": {"sources": [{"name": "ORDERS"}]} for each in range(3)}
    names = [*WRITTEN, *copies, "QUEUED"]

    async def run() -> None:
        async with lab.client("alice") as client, lab.system_client() as system:
            account = JetStreamClient(client)
            key = await key_of(client)
            await fill(client)
            await consumer(client, "ORDERS", "single", num_replicas=1)
            await consumer(client, "EVENTS", "single", num_replicas=1)
            await acknowledge(client, "EVENTS", "single", 5)
            for name, config in copies.items():
                await create(client, name, **config)
            await create(client, "QUEUED", sources=[{"name": "ORDERS"}], retention="workqueue")
            await consumer(client, "QUEUED", "reader")
            await acknowledge(client, "QUEUED", "reader", 20)
            if version != NEWEST:
                with pytest.raises(RepairRefused, match="would receive messages twice"):
                    await scale(account, names.pop(), 3)
            ledger = Ledger(account, Servers(JetStreamClient(system), 3), notify=pytest.fail)
            async with writing(client) as acknowledged:
                stored = json.dumps(msgspec.to_builtins(await take_record(account, key, names)))
                record = msgspec.json.decode(stored, type=LedgerRecord)
                await asyncio.gather(*(scale(account, name, 3) for name in names))
                assert await ledger.verify(record, dict.fromkeys(names, 3)) == []
                assert await Ledger(account).compare(record, dict.fromkeys(names, 3)) == []
            for name, removed in zip(WRITTEN, (5, 5, 0), strict=True):
                await until_whole(system, key, name, acknowledged[name][-1], removed)
            for name in copies:
                await until_whole(system, key, name, acknowledged["ORDERS"][-1], 0)
            await until_followed(client, list(copies))
            for before in record.streams:
                now = await buckets.request(client, f"STREAM.INFO.{before.name}")
                assert now["config"] == {**before.config, "num_replicas": 3}
            assert (await buckets.request(client, "CONSUMER.INFO.ORDERS.single"))["config"]["num_replicas"] == 1

            async with writing(client):
                record = await take_record(account, key, names)
                with pytest.raises(RepairRefused, match="can skip messages of its sources"):
                    await scale(account, "SOURCED0", 1)
                await asyncio.gather(*(scale(account, name, 1) for name in (*WRITTEN, "MIRROR0")))
            await until_followed(client, ["MIRROR0", "SOURCED0"])
            await scale(account, "SOURCED0", 1)
            assert await ledger.verify(record, dict.fromkeys((*WRITTEN, "MIRROR0", "SOURCED0"), 1)) == []

    asyncio.run(run())


async def lead_in_turn(lab: Lab, names: list[str]) -> None:
    """Make each node the leader of some streams and their consumer. All servers must stay healthy."""
    async with lab.client("alice") as client, lab.system_client() as system:
        account = JetStreamClient(client)
        for node in lab.nodes:
            moves = (move_leader(account, name, reader, to=node.name) for name in names for reader in ("", "reader"))
            assert all(await asyncio.gather(*moves))
            await control.until(lambda: sample_data.health_complaint(system, len(lab.nodes)), within=20)


async def create_many(lab: Lab, replicas: int) -> list[str]:
    """Create streams with a message and a consumer: enough for a race to show. Return their names."""
    names = [f"{retention}{number}" for retention in ("limits", "workqueue") for number in range(10)]
    async with lab.client("alice") as client:
        for name in names:
            await create(client, name, retention=name[:-1], num_replicas=replicas)
            await consumer(client, name, "reader")
            await buckets.put(client, f"{name}.first", b"x")
    return names


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [MIDDLE, *BETWEEN, *LAST_PATCHES, NEWEST])
@pytest.mark.parametrize("had", [1, 2])
def test_every_server_is_healthy_when_a_new_replica_leads(version, had, start):
    lab = start(server=server_of(version))

    async def run():
        names = await create_many(lab, had)
        async with lab.client("alice") as client:
            await asyncio.gather(*(scale(JetStreamClient(client), name, 3) for name in names))
        await lead_in_turn(lab, names)

    asyncio.run(run())


def test_an_upgraded_follower_is_healthy_after_older_leaders_have_scaled(start):
    """Only the version of node3 suffers from outdated peers, and it leads few of the streams."""
    lab = start(server=server_of("2.11.11"))
    lab.node_state("node3").server = str(server_of(MIDDLE))
    asyncio.run(lab.restart_node("node3"))
    asyncio.run(lab.wait_healthy())
    names = asyncio.run(create_many(lab, 2))
    doctor = Repairer(lab)
    done = doctor.fix("--yes", "--select", "JS001", *doctor.creds("alice"))
    assert done.returncode == 0, done.stdout + done.stderr
    asyncio.run(lead_in_turn(lab, names))


class Killed(BaseException):
    """The end of the doctor."""


def dying(client: Client, changes: int) -> JetStreamClient:
    """Return a client that ends right after its n-th change."""
    made = itertools.count(1)

    class Dying(JetStreamClient, frozen=True):
        async def change(self, *arguments: Any, **options: Any) -> Any:
            answer = await super().change(*arguments, **options)
            if next(made) == changes:
                raise Killed
            return answer

    return Dying(client)


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", VERSIONS)
def test_js022_fault_a_scaling_is_killed_after_each_request(version: str, start: Callable[..., Lab]) -> None:
    """The next repair finishes each, and one call undoes its whole plan."""
    lab = start(server=server_of(version))
    doctor = Repairer(lab)
    kinds: dict[str, dict[str, Any]] = {"HELD": {"retention": "interest"}, "MIRROR": {"mirror": {"name": "ORDERS"}}}
    killed = {f"{kind}{at}": (at, config) for kind, config in kinds.items() for at in range(1, 5)}

    async def interrupt(client: Client, name: str, at: int) -> None:
        with suppress(Killed):
            await scale(dying(client, at), name, 3)

    async def prepare() -> LedgerRecord:
        async with lab.client("alice") as client:
            for name in ("ORDERS", "OTHER"):
                await create(client, name)
            await buckets.put(client, "ORDERS.1", b"x")
            for name, (_, config) in killed.items():
                await create(client, name, **config)
                await consumer(client, name, "reader")
                if name.startswith("HELD"):
                    await buckets.put(client, f"{name}.1", b"x")
                    await buckets.put(client, f"{name}.2", b"x")
                await acknowledge(client, name, "reader", 1)
            record = await take_record(JetStreamClient(client), await key_of(client), killed)
            await asyncio.gather(*(interrupt(client, name, at) for name, (at, _) in killed.items()))
            await control.until(lambda: unsettled(client), within=60)
            return record

    async def unsettled(client: Client) -> str | None:
        infos = [await JetStreamClient(client).stream(name) for name in killed]
        return next((each.name for each in infos if not each.is_settled(each.replicas)), None)

    async def compare(record: LedgerRecord) -> None:
        async with lab.client("alice") as client, lab.system_client() as system:
            ledger = Ledger(JetStreamClient(client), Servers(JetStreamClient(system), 3))
            assert await ledger.compare(record, dict.fromkeys(killed, 3)) == []

    record = asyncio.run(prepare())
    assert "JS022" in doctor.roots()
    done = doctor.fix("--yes", *doctor.creds("alice"))
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Finish the scaling of stream MIRROR1" in done.stdout
    asyncio.run(compare(record))
    assert stream_config(lab, "alice", "HELD1")["retention"] == "interest"

    undone = doctor.undo(*doctor.creds("alice"))
    assert undone.returncode == 0, undone.stdout + undone.stderr
    assert [stream_config(lab, "alice", name)["num_replicas"] for name in ("ORDERS", "OTHER")] == [1, 1]


@pytest.mark.safety
def test_the_ledger_finds_replicas_that_dropped_messages_and_copies_them_again(start: Callable[..., Lab]) -> None:
    """An interest stream is scaled by a bare request, while a client publishes."""
    lab = start()

    async def run() -> None:
        async with lab.client("alice") as client, lab.system_client() as system:
            account = JetStreamClient(client)
            key = await key_of(client)
            await fill(client)
            record = await take_record(account, key, ["EVENTS"])
            async with writing(client) as acknowledged:
                await buckets.request(client, "STREAM.UPDATE.EVENTS", {**record.streams[0].config, "num_replicas": 3})
                await scale(account, "EVENTS", 3)
            ledger = Ledger(account, Servers(JetStreamClient(system), 3), seconds=3.0)
            found = await ledger.compare(record, {"EVENTS": 3})
            if not found:
                await until_whole(system, key, "EVENTS", acknowledged["EVENTS"][-1], 5)
                pytest.skip("the server did not drop a message this time")
            assert DifferenceKind.MESSAGES in {each.kind for each in found}
            await ledger.verify(record, {"EVENTS": 3})
            await until_whole(system, key, "EVENTS", acknowledged["EVENTS"][-1], 5)

    asyncio.run(run())


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [OLDEST, MIDDLE, *BETWEEN, *LAST_PATCHES])
@pytest.mark.parametrize("had", [1, 3], ids=["scaled", "copied again"])
def test_replicas_that_skipped_all_older_messages_are_copied_again(
    start: Callable[..., Lab], had: int, version: str
) -> None:
    """A message can reach a new replica before the snapshot does. The stream has gaps, as a bucket has."""
    lab = start(server=server_of(version))

    async def flood(client: Client, stop: asyncio.Event) -> None:
        while not stop.is_set():
            for _ in range(5):
                await client.publish("DATA.new", b"x")
            await client.flush()

    async def run() -> None:
        async with lab.client("alice") as client, lab.system_client() as system:
            account = JetStreamClient(client)
            key = await key_of(client)
            await create(client, "DATA", num_replicas=had)
            for number in range(20):
                await buckets.put(client, f"DATA.{number}", b"x")
            await buckets.request(client, "STREAM.MSG.DELETE.DATA", {"seq": 7})
            guard = ScalingGuard(Ledger(account, Servers(JetStreamClient(system), 3), seconds=5.0), key, ())
            await guard.record("DATA", 3)
            holder = (await account.stream("DATA")).cluster.leader
            writer = asyncio.create_task(flood(client, stop := asyncio.Event()))
            for _ in range(60):
                await scale(account, "DATA", 3, only_on=holder)
                if has_skipped := any(each["first_seq"] > 20 for each in await states(system, key, "DATA")):
                    break
            stop.set()
            await writer
            if not has_skipped:
                pytest.skip("the snapshot always arrived first")
            if had > 1:
                guard.copied_from("DATA", holder)
            assert (await guard.audit(["DATA"]))["DATA"].differences == ()
            await until_whole(system, key, "DATA", 21, 1)

    asyncio.run(run())


def test_a_scaling_that_fills_the_account_is_rolled_back(
    start: Callable[..., Lab], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The preflight refuses it. Where that has missed it, as for a stream that grows, the ledger takes it back."""
    lab = start()
    doctor = Repairer(lab)

    async def prepare() -> None:
        await faults.nearly_full(lab, "alice")
        async with lab.client("alice") as client:
            await create(client, "DATA")
            for number in range(30):
                await buckets.put(client, f"DATA.{number}", b"x" * 10_000)

    async def write() -> None:
        async with lab.client("alice") as client:
            await buckets.put(client, "DATA.later", b"x")

    asyncio.run(prepare())
    assert "Account alice needs a disk storage limit" in doctor.fix("--yes", *doctor.creds("alice")).stdout
    assert not doctor.journal.exists()

    for module in (plan, executor):
        monkeypatch.setattr(module, "lack_of_room", lambda *_: {})
    request = Request(
        directories=tuple(NodeDirectory(node.directory) for node in lab.nodes),
        credentials=creds_file(lab.system_credentials),
    )
    options = RepairOptions(yes=True, journal=doctor.journal, credentials=(creds_file(lab.credentials_of("alice")),))
    session = open_session(request, options, installed_checks())
    said = list[str]()
    session.dialogue = replace(session.dialogue, out=said.append)
    done = asyncio.run(diagnose_and_repair(session, session.checks))
    assert "rolled back: Scale stream DATA" in "".join(said)
    assert "the storage limit of the account is reached" in "".join(said)
    assert (done.has_failed, done.report.is_healthy, doctor.phases()[-1]) == (True, False, "undone")
    assert stream_config(lab, "alice", "DATA")["num_replicas"] == 1
    asyncio.run(write())
