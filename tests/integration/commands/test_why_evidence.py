"""`why` takes no missing response for an absence, and finds what happened to a stream in memory."""

import asyncio

import pytest
from nats.errors import Error

from symphony_doctor.lab import buckets
from tests.support.servers import NEWEST, OLDEST, server_of
from tests.support.why_cases import assert_cause, assert_no_cause, run_with_tenant

pytestmark = pytest.mark.cluster

ORDERS = ("--stream", "ORDERS")
WORKER = (*ORDERS, "--consumer", "worker")


async def as_user(tenant, *words):
    """Ask with nothing but the user's credentials and the addresses of the servers."""
    return await tenant.why(*words, "--as", tenant.creds, access=("--server", ",".join(tenant.lab.urls())))


async def wait_for_leader(tenant, stream="ORDERS"):
    client = await tenant.connect()
    for _ in range(120):
        try:
            if (await client.jetstream(timeout=1).stream_info(stream)).cluster.leader:
                return client
        except (Error, TimeoutError):
            await asyncio.sleep(0.5)
    raise AssertionError(f"{stream} has no leader")


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [pytest.param(NEWEST, marks=pytest.mark.extended), OLDEST])
def test_a_stream_without_a_leader_exists(start, version):
    lab = start(server=server_of(version), user_accounts=0)

    async def case(tenant):
        client = await tenant.stream(num_replicas=2)
        leader = (await client.jetstream().stream_info("ORDERS")).cluster.leader
        await lab.stop_node(leader)
        await asyncio.sleep(10)
        answer = await as_user(tenant, *ORDERS)
        assert "has no stream" not in answer["text"]
        assert answer["states"]["stream"] != "passed"
        assert "backup" not in answer["cause"]
        answer = await as_user(tenant, "no responders", "--subject", "orders.new")
        assert "No client or stream subscribes" not in answer["text"]
        assert answer["states"]["stream"] != "passed"

    run_with_tenant(lab, case)


async def fill_account(client):
    for _ in range(200):
        try:
            await client.jetstream().publish("orders.new", bytes(10_000))
        except Error as error:
            return str(error)
    raise AssertionError("the account has no limit")


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, OLDEST])
@pytest.mark.parametrize("is_tiered", [False, True])
def test_a_full_account_is_not_ruled_out(start, version, is_tiered):
    lab = start(server=server_of(version), user_accounts=0)
    tier = {"disk_storage": 500_000, "mem_storage": 0, "streams": -1, "consumer": -1}
    tiered = dict.fromkeys(tier, 0) | {"tiered_limits": {"R3": tier}}

    async def case(tenant):
        client = await tenant.stream()
        for _ in range(35):
            await buckets.put(client, "orders.new", bytes(10_000))
        assert_no_cause(await as_user(tenant, *ORDERS))
        assert "of its disk limit" in (await tenant.why(*ORDERS))["text"]
        error = await fill_account(client)
        await asyncio.sleep(2)  # the servers exchange their usage
        for answer in (await as_user(tenant, *ORDERS), await tenant.why(*ORDERS), await tenant.why(error, *ORDERS)):
            assert_cause(answer, "account", "disk limit")
        assert (await tenant.why("Authorization Violation", *ORDERS))["failed_link"] is None

    run_with_tenant(lab, case, **(tiered if is_tiered else {"disk_storage": 1_500_000}))


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, OLDEST])
def test_a_stream_in_memory_loses_its_messages_if_all_nodes_restart(start, version):
    lab = start(server=server_of(version), user_accounts=0)

    async def case(tenant):
        client = await tenant.stream(storage="memory", retention="workqueue")
        await tenant.stream("KEPT", subjects=["kept"])
        await tenant.consumer(client)
        for subject in ("orders.new", "kept"):
            await buckets.put(client, subject, b"job")
        await asyncio.gather(*(lab.stop_node(node.name) for node in lab.nodes))
        await lab.start()
        client = await wait_for_leader(tenant)
        await wait_for_leader(tenant, "KEPT")
        assert_cause(await tenant.why("nats: timeout", *WORKER), "stream", "in memory", "restarted together", "lost")
        assert "in memory" not in (await tenant.why("--stream", "KEPT"))["text"]
        answer = await as_user(tenant, "nats: timeout", *WORKER)
        assert answer["states"]["stream"] == "not seen"
        assert "no message since it was created" not in answer["text"]
        await buckets.put(client, "orders.new", b"job")
        assert_cause(await tenant.why(*WORKER), "stream", "in memory", "lost")

    run_with_tenant(lab, case)


def test_a_stream_in_memory_survives_restarts_that_wait(start):
    lab = start(user_accounts=0)

    async def case(tenant):
        await buckets.put(await tenant.stream(storage="memory"), "orders.new", b"job")
        for node in lab.nodes:
            await lab.restart_node(node.name)
            await lab.wait_healthy()
        client = await wait_for_leader(tenant)
        assert (await client.jetstream().stream_info("ORDERS")).state.messages == 1
        assert_no_cause(await tenant.why(*ORDERS))
        await client.jetstream().purge_stream("ORDERS")
        assert "in memory" not in (await tenant.why(*ORDERS))["cause"]

    run_with_tenant(lab, case)


def test_an_old_patch_release_is_named_only_without_a_cause(start):
    lab = start(server=server_of(OLDEST), user_accounts=0)

    async def case(tenant):
        await tenant.stream()
        assert f"{OLDEST} is an old patch release" in (await tenant.why(*ORDERS))["old_release"]
        assert (await tenant.why("--stream", "ORDRES"))["old_release"] is None

    run_with_tenant(lab, case)
