"""`why --listen` compares real pulls with their consumers, and clients receive the same as without it."""

import asyncio
import json
from contextlib import AsyncExitStack, suppress

import pytest
from nats.errors import Error

from symphony_doctor.diagnosis.why.pull_rules import pull_in, refusal_of
from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from tests.support.diagnosing import Doctor
from tests.support.program import doctor
from tests.support.servers import MIDDLE, NEWEST, OLDEST, server_of
from tests.support.tenants import Tenant

pytestmark = [pytest.mark.cluster, pytest.mark.drawn("lab")]

SECOND = 10**9
WORKER = ("--stream", "ORDERS", "--consumer", "worker")


@pytest.fixture(scope="module", params=[NEWEST, MIDDLE, OLDEST])
def lab(request, tmp_path_factory):
    made = asyncio.run(Lab.create(tmp_path_factory.mktemp("listen") / "lab", server=server_of(request.param)))
    yield made
    asyncio.run(made.stop())


def with_orders(case):
    """Give a test an account, and a client that has stored 50 messages of 500 bytes in the stream ORDERS."""

    def test(lab):
        async def run():
            async with AsyncExitStack() as stack:
                tenant = await Tenant(lab, stack).push()
                client = await tenant.stream()
                for _ in range(50):
                    await buckets.put(client, "orders.new", b"confidential".ljust(500))
                await case(tenant, client)

        asyncio.run(run())

    return test


async def pull(client, body, consumer="ORDERS.worker"):
    """Return what a client receives first: a message, the description of a status, "no responders" or "timeout"."""
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    inbox = await client.subscribe(client.new_inbox())
    await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{consumer}", data, reply=inbox.subject)
    try:
        reply = await inbox.next_msg(3)
        # this status can overtake the message of a replicated consumer
        if not reply.data and reply.headers.get("Description") == "Batch Completed":
            reply = await inbox.next_msg(3)
    except TimeoutError:
        return "timeout"
    finally:
        await inbox.unsubscribe()
    if reply.data:
        await reply.ack()
        return "message"
    return "no responders" if reply.headers["Status"] == "503" else reply.headers["Description"]


async def listen(tenant, attempt, *words, seconds=1.5):
    """Repeat an attempt while `why` runs. Return the answer, and the distinct results of the attempts."""
    asking = asyncio.create_task(tenant.why(*words, "--listen", f"{seconds}s"))
    results = set()
    while not asking.done():
        results.add(await attempt())
        await asyncio.sleep(0.2)
    assert "confidential" not in asking.result()["text"]
    return asking.result(), results


async def nothing():
    """Send no request."""


async def until_doctor_watches(advisories):
    """Wait for the doctor's second request about the consumer, which follows its subscription."""
    requests = 0
    while requests < 2:
        advisory = json.loads((await advisories.next_msg(60)).data)
        requests += advisory["client"]["name"].startswith("symphony-doctor") and "CONSUMER.INFO" in advisory["subject"]


@with_orders
async def test_the_rules_agree_with_the_server(tenant, client):
    consumers = {
        "plain": {},
        "limited": {"max_batch": 5, "max_expires": 2 * SECOND, "max_bytes": 9000},
        "push": {"deliver_subject": "deliveries"},
    }
    for _ in range(150):
        await buckets.put(client, "orders.new", bytes(500))
    if client.connected_server_version.minor > 10:
        consumers["grouped"] = {"priority_policy": "overflow", "priority_groups": ["jobs"]}
    bodies = [
        *(b"", b"5", b"6", b"words", b"{", b'{"Batch": 6}', b'{"batch": 1, "expires": null}'),
        *({"batch": 5}, {"batch": 6}, {"batch": "1"}, {"batch": 1, "expires": 1e9}),
        *({"batch": 1, "expires": 2 * SECOND}, {"batch": 1, "expires": 3 * SECOND}),
        *({"batch": 1, "max_bytes": 9000}, {"batch": 1, "max_bytes": 9001}),
        *({"batch": 1, "expires": 2 * SECOND, "idle_heartbeat": SECOND}, {"batch": 1, "idle_heartbeat": SECOND}),
        {"batch": 1, "expires": 2 * SECOND, "idle_heartbeat": SECOND + 1},
        *({"batch": 1, "group": "jobs"}, {"batch": 1, "group": "other"}),
        *({"batch": 1, "group": "jobs"} | option for option in ({"min_pending": 1}, {"id": "x"}, {"priority": 10})),
    ]
    for name, settings in consumers.items():
        await tenant.consumer(client, name, **settings)
        config = json.loads((await client.request(f"$JS.API.CONSUMER.INFO.ORDERS.{name}")).data)["config"]
        for body in bodies:
            refusal = refusal_of(pull_in(body if isinstance(body, bytes) else json.dumps(body).encode()), config)
            received = await pull(client, body, f"ORDERS.{name}")
            assert (refusal is None) == (received == "message"), (name, body, received, refusal)


@with_orders
async def test_a_pull_above_the_limit_is_the_cause(tenant, client):
    await tenant.consumer(client, max_batch=5)
    guess = await tenant.why("nats: timeout", *WORKER)
    assert guess["failed_link"] is None
    assert all(words in guess["cause"] for words in ("max_batch = 5", "--listen 30s and --as"))
    inbox = await client.subscribe(client.new_inbox())

    async def attempt():
        await client.publish("$JS.API.CONSUMER.MSG.NEXT.ORDERS.worker", b'{"batch": 6}', reply=inbox.subject)
        return (await inbox.next_msg(10)).headers["Description"]

    answer, received = await listen(tenant, attempt, "nats: timeout", *WORKER, "--as", tenant.creds)
    assert (answer["failed_link"], received) == ("consumer", {"Exceeded MaxRequestBatch of 5"})
    assert all(words in answer["cause"] for words in ("6 messages", "max_batch is 5", "app at 127.0.0.1"))
    assert "no client waits" not in answer["text"]
    counted, _ = await listen(tenant, attempt, "nats: timeout", *WORKER)
    assert counted["failed_link"] is None
    assert all(words in counted["cause"] for words in ("delivered none for", "max_batch = 5"))


@with_orders
async def test_a_pull_at_the_limit_is_no_cause(tenant, client):
    await tenant.consumer(client, max_batch=1, max_bytes=700)
    request = {"batch": 1, "max_bytes": 700}
    answer, received = await listen(tenant, lambda: pull(client, request), *WORKER, "--as", tenant.creds)
    assert (answer["cause"], answer["status"], received) == ("", 0, {"message"})
    assert "pulls seen for worker" in answer["text"]


@with_orders
async def test_the_next_message_is_larger_than_the_pull(tenant, client):
    await tenant.consumer(client, filter_subject="orders.new")
    request = {"batch": 1, "max_bytes": 520}
    answer, received = await listen(tenant, lambda: pull(client, request), "--stream", "ORDERS", "--as", tenant.creds)
    assert (answer["failed_link"], received) == ("consumer", {"Message Size Exceeds MaxBytes"})
    assert "max_bytes is 520" in answer["cause"]


@with_orders
async def test_pulls_beyond_max_waiting(tenant, client):
    await tenant.consumer(client, max_waiting=2, deliver_policy="new")
    inbox = await client.subscribe(client.new_inbox())
    for _ in range(2):
        await client.publish("$JS.API.CONSUMER.MSG.NEXT.ORDERS.worker", b"1", reply=inbox.subject)
    answer, received = await listen(tenant, lambda: pull(client, b"1"), *WORKER, "--as", tenant.creds)
    assert ("max_waiting = 2" in answer["cause"], received) == (True, {"Exceeded MaxWaiting"})


@with_orders
async def test_pulls_for_missing_names_keep_their_error(tenant, client):
    await tenant.consumer(client)
    assert await pull(client, b"1", "ORDERS.wroker") == "no responders"

    async def attempt():
        return await pull(client, b"1", "ORDERS.wroker"), await pull(client, b"1", "ORDRES.worker")

    for names, cause in (
        (("--stream", "ORDERS"), "reach no consumer or stream"),
        (("--stream", "ORDERS", "--consumer", "wroker"), "has no consumer wroker"),
        (("--stream", "ORDRES", "--consumer", "worker"), "has no stream ORDRES"),
    ):
        answer, received = await listen(tenant, attempt, *names, "--as", tenant.creds)
        assert received == {("no responders", "no responders")}
        assert cause in answer["cause"]
        assert "no pull seen for wroker" not in answer["text"]


@with_orders
async def test_a_subscriber_to_all_pulls_would_hide_that_error(tenant, client):
    """This is why the doctor does not subscribe with a wildcard."""
    await client.subscribe("$JS.API.CONSUMER.MSG.NEXT.ORDERS.*")
    assert await pull(client, b"1", "ORDERS.wroker") == "timeout"


@with_orders
async def test_requests_that_are_received_do_not_count_as_missing(tenant, client):
    await tenant.consumer(client)
    await tenant.subscribe("$JS.API.STREAM.>", "audit")

    async def attempt():
        await client.request("$JS.API.STREAM.MSG.GET.ORDERS", b'{"seq": 1}')
        return await pull(client, b"1")

    answer, received = await listen(tenant, attempt, "--stream", "ORDERS", "--as", tenant.creds)
    assert (answer["cause"], received) == ("", {"message"})


@with_orders
async def test_the_error_returns_when_the_watched_consumer_is_deleted(tenant, client):
    await tenant.consumer(client)
    advisories = await client.subscribe("$JS.EVENT.ADVISORY.API")
    asking = asyncio.create_task(tenant.why(*WORKER, "--as", tenant.creds, "--listen", "8s"))
    await until_doctor_watches(advisories)
    await buckets.request(client, "CONSUMER.DELETE.ORDERS.worker", {})
    # the doctor has unsubscribed before it asks about the consumer again
    while "10014" not in json.loads((await advisories.next_msg(60)).data)["response"]:
        pass
    await asyncio.sleep(0.2)
    assert (await pull(client, b"1"), asking.done()) == ("no responders", False)
    answer = await asking
    assert "ORDERS worker: delete" in answer["text"]
    assert "no pull seen" not in answer["text"]


@with_orders
async def test_what_the_user_may_not_subscribe_to_is_not_seen(tenant, client):
    await tenant.consumer(client, max_batch=5)
    access = ("--server", tenant.lab.urls()[0], "--creds", tenant.creds)
    answer = await tenant.why(*WORKER, "--as", tenant.creds, "--listen", "1s", access=access)
    assert all(words in answer["text"] for words in ("no pull seen for worker", "no API error was reported"))
    for name, rights in {
        "allowed": {"allow": ["_INBOX.>"]},
        "denied": {"deny": ["$JS.EVENT.ADVISORY.API", "$JS.API.CONSUMER.MSG.>"]},
        "queue": {"allow": ["_INBOX.>", "$JS.> workers"]},
    }.items():
        creds = tenant.user(name, nats={"sub": rights})
        access = ("--server", tenant.lab.urls()[0], "--creds", creds)
        answer = await tenant.why(*WORKER, "--as", creds, "--listen", "1s", access=access)
        assert not any(words in answer["text"] for words in ("no pull seen", "no API error")), name
        assert (answer["states"]["advisories"], "max_batch = 5" in answer["cause"]) == ("not seen", True)


@with_orders
async def test_a_refused_publish_is_not_denied(tenant, client):
    await tenant.stream("FULL", subjects=["full"], max_msgs=1, discard="new")
    await buckets.put(client, "full", b"1")

    async def attempt():
        with suppress(Error):
            await client.jetstream().publish("full", b"2")

    answer, _ = await listen(tenant, attempt, "--subject", "full", "--as", tenant.creds)
    assert answer["states"]["advisories"] == "not seen"
    assert all(words in answer["text"] for words in ("FULL stored no message", "refuses a write to full: maximum"))


@with_orders
async def test_without_a_login_the_api_errors_are_counted(tenant, client):
    async def attempt():
        await client.request("$JS.API.STREAM.INFO.OTHER")

    answer, _ = await listen(tenant, attempt, "--stream", "ORDERS", seconds=3)
    assert "API errors of the account" in answer["text"]
    assert "no API error" not in answer["text"]


@with_orders
async def test_the_last_connection_is_left_to_the_user(tenant, client):
    await tenant.push({"conn": 2})
    answer, _ = await listen(tenant, nothing, "--stream", "ORDERS", "--as", tenant.creds)
    assert ("would take the last connection" in answer["text"], client.is_connected) == (True, True)


def test_a_user_that_is_made_from_a_seed_can_listen(lab):
    names = ("--account", "symphony", "--bucket", "symphony_roles")
    done = doctor("why", *names, "--listen", "1s", "--json", *Doctor(lab).arguments("both"))
    assert ("no API error was reported" in done.out, done.status) == (True, 0), done.out


def test_the_error_returns_when_the_watched_consumer_loses_its_leader(start):
    lab = start(user_accounts=0)

    async def run():
        async with AsyncExitStack() as stack:
            tenant = await Tenant(lab, stack).push()
            client = await tenant.stream()
            await tenant.consumer(client, num_replicas=1)
            info = json.loads((await client.request("$JS.API.CONSUMER.INFO.ORDERS.worker")).data)
            leader = info["cluster"]["leader"]
            other = next(node.name for node in lab.nodes if node.name != leader)
            client = await tenant.connect(node=other)
            advisories = await client.subscribe("$JS.EVENT.ADVISORY.API")
            access = ("--server", lab.urls(other)[0], "--creds", tenant.creds)
            asking = asyncio.create_task(tenant.why(*WORKER, "--as", tenant.creds, "--listen", "12s", access=access))
            await until_doctor_watches(advisories)
            await lab.stop_node(leader)
            # the first pull can fall into the moment before the doctor notices
            await pull(client, b"1")
            assert (await pull(client, b"1"), asking.done()) == ("no responders", False)
            assert "no pull seen" not in (await asking)["text"]

    asyncio.run(run())
