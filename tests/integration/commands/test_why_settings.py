"""`why` names the setting that lets a real request fail, with its owner, and claims only what it has seen."""

import asyncio
import json
import time
from contextlib import suppress

import pytest
from nats.errors import Error

from symphony_doctor.lab import buckets
from tests.support.servers import MIDDLE, NEWEST, OLDEST
from tests.support.why_cases import assert_cause, assert_no_cause, lab_of, until, with_tenant, with_tenant_and_drops

pytestmark = [pytest.mark.cluster, pytest.mark.drawn("lab")]

HOUR = 3600 * 10**9
BUCKET = {"subjects": ["$KV.jobs.>"], "max_msgs_per_subject": 1, "allow_direct": True}
KEY = ("--bucket", "jobs", "--key", "job")


@pytest.fixture(scope="module", params=[NEWEST, MIDDLE, OLDEST])
def lab(request, tmp_path_factory):
    with lab_of(request.param, tmp_path_factory.mktemp("settings")) as made:
        yield made


async def listen(tenant, attempt, *words):
    """Repeat an attempt while `why` listens. Return the answer, and the results of the attempts."""
    asking = asyncio.create_task(tenant.why(*words, "--listen", "2s"))
    results = []
    while not asking.done():
        results.append(await attempt())
        await asyncio.sleep(0.2)
    assert "confidential" not in asking.result()["text"]
    return asking.result(), results


def texts(answer, link):
    [evidence] = [each["evidence"] for each in answer["links"] if each["name"] == link]
    return " ".join(note["text"] for note in evidence)


@with_tenant_and_drops
async def test_a_user_jwt_that_omits_its_limits(tenant):
    creds = tenant.user("reporter", nats={"subs": None, "payload": None})
    with suppress(Error, OSError):
        await (await tenant.connect("report", creds)).request("anything", timeout=1)
    for more in (("--as", creds), ()):
        answer = await tenant.why("nats: maximum subscriptions exceeded", *more)
        assert_cause(answer, "client", "JWT of user reporter omits subs", "omits payload too")
    assert_cause(await tenant.why("--as", creds), "login", "omits subs")


@with_tenant
async def test_a_usual_cause_is_dropped_if_no_limit_is_reached(tenant):
    await tenant.stream()
    answer = await tenant.why("maximum number of streams reached", "--stream", "MORE")
    assert_no_cause(answer)
    assert answer["meaning"] == ""
    await tenant.push({"streams": 5})
    answer = await tenant.why("maximum number of streams reached", "--stream", "MORE")
    assert_cause(answer, None, "limits.streams = 5", "Now in use: 1")
    await tenant.push({"streams": 1})
    assert_cause(await tenant.why("maximum number of streams reached", "--stream", "MORE"), "stream", "streams = 1")


@with_tenant
async def test_each_link_shows_its_settings_with_their_owner(tenant):
    await tenant.push({"payload": 2**19})
    client = await tenant.stream(max_age=HOUR, max_msg_size=2048, description="confidential")
    await tenant.consumer(client, max_batch=50)
    await buckets.put(client, "orders.new", b"1")
    answer = await tenant.why("--subject", "orders.new", "--as", tenant.user("small", nats={"subs": 100}))
    assert_no_cause(answer)
    assert f"account {tenant.name}: limits.payload = 512 KB" in texts(answer, "account")
    assert "stream ORDERS: max_msg_size = 2 KB, max_age = 1 h" in texts(answer, "stream")
    assert "user small: subs = 100" in texts(answer, "client")
    assert not any(word in answer["text"] for word in ("max_batch", "confidential"))


@with_tenant
async def test_the_limits_of_an_empty_work_queue_are_no_cause(tenant):
    client = await tenant.stream(retention="workqueue", max_bytes=2**24, max_msgs=100, max_msgs_per_subject=1)
    await tenant.consumer(client)
    await buckets.put(client, "orders.new", b"job")
    [message] = await (await client.jetstream().pull_subscribe_bind("worker", "ORDERS")).fetch()
    await message.ack_sync()
    assert_no_cause(await tenant.why("--stream", "ORDERS", "--consumer", "worker"))


@with_tenant
async def test_an_export_passes_only_the_first_reply(tenant):
    export = {"subject": "stock", "type": "service"}
    provider = await tenant.other(exports=[export])
    await tenant.push(imports=[export | {"account": provider.key}])
    workers = [await provider.connect("worker") for _ in range(2)]
    for worker in workers:
        await worker.subscribe("stock", queue="workers")
        await worker.flush()
    assert_no_cause(await tenant.why("--subject", "stock", "--as", tenant.creds))
    await provider.subscribe("stock")
    answer = await tenant.why("--subject", "stock", "--as", tenant.creds)
    assert_cause(answer, None, f"account {provider.name} does not set response_type", "2 subscribers")
    await provider.push(exports=[export | {"response_type": "Stream"}])
    assert_no_cause(await tenant.why("--subject", "stock", "--as", tenant.creds))


@with_tenant
async def test_the_system_account_is_not_advised_to_get_storage(tenant):
    answer = await tenant.why("10039", "--as", str(tenant.lab.system_credentials))
    assert_cause(answer, "account", "is the system account")
    assert "disk_storage" not in answer["text"]


@with_tenant
async def test_an_export_that_is_not_imported(tenant):
    await tenant.subscribe("weather.today")
    assert_no_cause(await tenant.why("--subject", "weather.today"))
    provider = await tenant.other(exports=[{"subject": "weather.>", "type": "stream"}])
    assert_cause(await tenant.why("--subject", "weather.today"), None, f"{provider.name} exports weather.>")
    client = await tenant.connect()
    await client.publish("weather.today")
    await client.flush()
    assert_no_cause(await tenant.why("--subject", "weather.today"))


@with_tenant
async def test_listening_counts_the_deletions_of_a_consumer(tenant):
    client = await tenant.stream()

    async def recreate():
        await buckets.request(client, "CONSUMER.DELETE.ORDERS.worker", {})
        await tenant.consumer(client)

    await tenant.consumer(client)
    answer, _ = await listen(tenant, recreate, "--stream", "ORDERS", "--consumer", "worker", "--as", tenant.creds)
    assert "Consumer worker was deleted" in texts(answer, "advisories")


@with_tenant
async def test_a_declaration_is_compared_in_both_directions(tenant):
    client = await tenant.stream("KV_jobs", **BUCKET, max_age=HOUR, duplicate_window=HOUR)
    declaration = BUCKET | {"name": "KV_jobs", "num_replicas": 3, "max_age": HOUR}

    async def declare(**more):
        reply = await client.request("$JS.API.STREAM.CREATE.KV_jobs", json.dumps(declaration | more).encode(), 5)
        return json.loads(reply.data).get("error", {}).get("description")

    error = await declare()
    assert_cause(await tenant.why(error, "--bucket", "jobs"), "stream", "duplicate_window (1 h)")
    # the system account alone sees the request too
    for more in (("--as", tenant.creds), ()):
        answer, _ = await listen(tenant, declare, error, "--bucket", "jobs", *more)
        assert_cause(answer, "stream", "in duplicate_window The client does not set", "means 2 min", "has 1 h")
    extra = {"duplicate_window": HOUR, "republish": {"src": ">", "dest": "copy.>"}, "description": "confidential"}
    answer, _ = await listen(tenant, lambda: declare(**extra), error, "--bucket", "jobs")
    assert_cause(answer, "stream", "description, republish.dest")
    answer, results = await listen(tenant, lambda: declare(duplicate_window=HOUR), "--bucket", "jobs")
    assert_no_cause(answer)
    assert set(results) == {None}


@with_tenant
async def test_a_declaration_of_any_form_is_only_data(tenant):
    client = await tenant.stream("KV_jobs", **BUCKET)
    deep = '{"name": "KV_jobs", "republish": ' + '{"a": ' * 600 + "1" + "}" * 601
    odd = {key: [{"\x1b[2J": None}] for key in ("subjects", "max_age", "num_replicas", "placement", "mirror")}
    consumer = dict.fromkeys(("filter_subjects", "backoff", "opt_start_time", "pause_until", "name"), 10**30)
    for subject, body in (
        ("STREAM.CREATE.KV_jobs", deep),
        ("STREAM.CREATE.KV_jobs", json.dumps(odd)),
        ("CONSUMER.CREATE.KV_jobs", json.dumps({"config": consumer})),
    ):

        async def send(subject=subject, body=body):
            await client.request(f"$JS.API.{subject}", body.encode(), 5)

        answer, _ = await listen(tenant, send, "stream name already in use", "--bucket", "jobs")
        assert answer["failed_link"] == "stream"


@with_tenant_and_drops
async def test_the_read_of_a_library_is_tried(tenant):
    client = await tenant.stream("KV_jobs", **BUCKET)
    await buckets.put(client, "$KV.jobs.job", b"confidential")
    get = "$JS.API.DIRECT.GET.KV_jobs.$KV.jobs.job"
    answer = await tenant.why("key not found", *KEY, "--as", tenant.creds)
    assert "DIRECT.GET.KV_jobs.$KV.jobs.job returns a message of 12 bytes" in texts(answer, "read")
    assert ("confidential" in answer["text"], answer["meaning"]) == (False, "")
    answer = await tenant.why("--subject", get, "--as", tenant.creds)
    assert {answer["states"][link] for link in ("login", "permission", "read")} == {"passed"}
    # the same names can be those of a put, which the doctor does not try
    assert (await tenant.why(*KEY, "--as", tenant.creds))["states"]["permission"] == "not seen"


@with_tenant
async def test_a_read_that_a_mapping_would_turn_into_a_purge_is_not_sent(tenant):
    info = "$JS.API.CONSUMER.INFO.ORDERS.worker"
    client = await tenant.stream()
    await tenant.consumer(client)
    await buckets.put(client, "orders.new", b"1")
    await tenant.push(mappings={info: [{"subject": "$JS.API.STREAM.PURGE.ORDERS"}]})
    for names in (("--subject", info), ("--stream", "ORDERS", "--consumer", "worker")):
        await tenant.why(*names, "--as", tenant.creds)
    assert (await client.jetstream().stream_info("ORDERS")).state.messages == 1


@with_tenant
async def test_a_mirror_with_a_filter_needs_the_longer_subject(tenant):
    requests = {"subject": "$JS.API.CONSUMER.CREATE.ORDERS", "type": "service"}
    deliveries = {"subject": "to.>", "type": "stream"}
    origin = await tenant.other(exports=[requests, deliveries])
    await buckets.put(await origin.stream(), "orders.new", b"1")
    imports = [requests | {"local_subject": "from.API.CONSUMER.CREATE.ORDERS"}, deliveries]
    await tenant.push(imports=[share | {"account": origin.key} for share in imports])
    mirror = {"name": "ORDERS", "external": {"api": "from.API", "deliver": "to"}}
    await tenant.stream("PART", subjects=[], mirror=mirror | {"filter_subject": "orders.new"})
    answer = await tenant.why("--stream", "PART")
    assert_cause(answer, "mirror", "no service import of from.API.CONSUMER.CREATE.ORDERS.*.orders.new")
    client = await tenant.stream("WHOLE", subjects=[], mirror=mirror)

    async def has_copied():
        return (await client.jetstream().stream_info("WHOLE")).state.messages

    await until(has_copied)
    assert_no_cause(await tenant.why("--stream", "WHOLE"))


@with_tenant
async def test_listening_sees_duplicates(tenant):
    client = await tenant.stream()
    words = ("--subject", "orders.new", "--as", tenant.creds)

    async def publish(message_id="confidential"):
        headers = {"Nats-Msg-Id": message_id, "Authorization": "confidential"}
        return (await client.jetstream().publish("orders.new", b"confidential", headers=headers)).duplicate

    await publish()
    answer, results = await listen(tenant, publish, *words)
    assert_cause(answer, "client", "Nats-Msg-Id", "got the response duplicate", "duplicate_window = 2 min")
    assert set(results) == {True}
    answer, results = await listen(tenant, lambda: publish(str(time.time_ns())), *words)
    assert_no_cause(answer)
    assert not any(results)
    # with a consumer, the responses are not watched
    await tenant.consumer(client)
    answer, _ = await listen(tenant, publish, *words)
    assert_cause(answer, None, "Nats-Msg-Id", "repeated the ID")


@with_tenant
async def test_listening_revives_no_pull_and_hides_no_error(tenant):
    client = await tenant.stream()
    await tenant.consumer(client, ack_policy="none")
    inbox = await client.subscribe("_INBOX.gone.1")
    await client.publish("$JS.API.CONSUMER.MSG.NEXT.ORDERS.worker", b"100", reply=inbox.subject)
    await asyncio.sleep(0.3)
    await inbox.unsubscribe()

    async def publish():
        await buckets.put(client, "orders.new", b"confidential")
        with pytest.raises(Error, match="no responders"):
            await client.request("order.new")

    asking = asyncio.create_task(tenant.why("--stream", "ORDERS", "--as", tenant.creds, "--listen", "4s"))
    await asyncio.sleep(2.5)
    while not asking.done():
        await publish()
        await asyncio.sleep(0.2)
    assert "writes" in texts(asking.result(), "advisories")
    assert (await client.jetstream().consumer_info("ORDERS", "worker")).delivered.consumer_seq == 0


@with_tenant
async def test_an_unknown_warning_about_the_stream_is_shown(tenant):
    await tenant.stream()
    stamp = time.strftime("[1] %Y/%m/%d %H:%M:%S.000000")
    with (tenant.lab.node("node2").directory / "nats.log").open("a") as log:
        log.write(f"{stamp} [WRN] Gremlins in '{tenant.key} > ORDERS', seed {tenant.seed}\n")
        log.write(f"{stamp} [WRN] Goblins in '{tenant.key} > OTHER'\n")
        log.write(f"{stamp} [WRN] Trolls in 'A{'B' * 55} > ORDERS'\n")
    answer = await tenant.why("--stream", "ORDERS")
    assert_no_cause(answer)
    assert f"Gremlins in '{tenant.name} > ORDERS'" in texts(answer, "logs")
    assert not any(word in answer["text"] for word in ("Goblins", "Trolls", tenant.seed))


def test_queue_groups_that_do_not_fit_into_a_line_of_a_route(tmp_path):
    @with_tenant
    async def case(tenant):
        subscriber = await tenant.connect("leaking", node="node3")
        publisher = await tenant.connect(node="node1")
        for count, link in ((200, None), (1400, "subscriber")):
            for number in range(count):
                await subscriber.subscribe("pulse", queue=f"writer-{count}-{number:040}")
            await subscriber.flush()
            await asyncio.sleep(1)
            await publisher.publish("pulse", b"1")
            await asyncio.sleep(1)
            answer = await tenant.why("--subject", "pulse")
            assert answer["failed_link"] == link
        assert_cause(answer, "subscriber", "max_control_line", "queue groups", "leaking at 127.0.0.1")

    with lab_of(NEWEST, tmp_path) as lab:
        case(lab)
