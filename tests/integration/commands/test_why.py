"""`why` about requests that really fail. All cases share a cluster, so each also sees the faults of other tenants."""

import asyncio
import json
import time
from contextlib import suppress

import pytest
from nats.errors import Error

from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed
from symphony_doctor.lab import buckets
from tests.support.diagnosing import Doctor
from tests.support.program import doctor
from tests.support.servers import MIDDLE, NEWEST, OLDEST
from tests.support.why_cases import assert_cause, assert_no_cause, lab_of, with_tenant, with_tenant_and_drops

pytestmark = [pytest.mark.cluster, pytest.mark.drawn("lab")]


@pytest.fixture(scope="module", params=[NEWEST, MIDDLE, OLDEST])
def lab(request, tmp_path_factory):
    with lab_of(request.param, tmp_path_factory.mktemp("why")) as made:
        yield made


async def error_of(work):
    with pytest.raises(Error) as caught:
        await work
    return str(caught.value)


@with_tenant_and_drops
async def test_a_working_request_has_no_cause_and_nothing_is_delivered(tenant):
    client = await tenant.stream()
    watcher = await tenant.subscribe("orders.>")
    await tenant.consumer(client)
    for names in (("--subject", "orders.new"), ("--stream", "ORDERS")):
        answer = await tenant.why(*names, "--as", tenant.creds)
        assert_no_cause(answer)
        # no write was tried, so only the login is ruled out
        assert [link for link, state in answer["states"].items() if state == "passed"] == ["login"]
        assert ("accepts a traced message" in answer["text"]) == (client.connected_server_version.minor > 10)
    assert (await client.jetstream().stream_info("ORDERS")).state.last_seq == watcher.pending_msgs == 0


@with_tenant_and_drops
async def test_no_api_of_the_servers_gets_a_traced_message(tenant):
    ack = "$JS.ACK.ORDERS.worker.1.1.1.1.0"
    purge = "$JS.API.STREAM.PURGE.ORDERS"
    await tenant.push(mappings={"done": [{"subject": ack}]})
    client = await tenant.stream(retention="workqueue")
    await tenant.consumer(client)
    await buckets.put(client, "orders.new", b"job")
    await (await client.jetstream().pull_subscribe_bind("worker", "ORDERS")).fetch()
    for subject in (ack, purge, "done"):
        await tenant.why("--subject", subject, "--as", tenant.creds)
    assert (await client.jetstream().stream_info("ORDERS")).state.messages == 1


@with_tenant_and_drops
async def test_unknown_names_get_the_nearest(tenant):
    await tenant.consumer(await tenant.stream())
    await tenant.subscribe("billing.create")
    assert_cause(await tenant.why("--account", "alise"), "account", "alice")
    assert_cause(await tenant.why("--account", "alice", "--bucket", "ext_job"), "stream", "KV_ext_jobs")
    assert_cause(await tenant.why("--stream", "orders"), "stream", "ORDERS")
    assert_cause(await tenant.why("10014", "--stream", "ORDERS", "--consumer", "wroker"), "consumer", "worker")
    assert_cause(await tenant.why("no responders", "--subject", "billing.craete"), "subscriber", "billing.create")


@with_tenant
async def test_a_service_of_another_account(tenant):
    export = {"subject": "reports.*", "type": "service"}
    provider = await tenant.other(exports=[export | {"token_req": True}])
    service = await provider.subscribe("reports.*")
    client = await tenant.connect()
    error = await error_of(client.request("reports.daily"))
    assert_cause(await tenant.why(error, "--subject", "reports.daily"), "subscriber", provider.name, "no import")
    imports = [export | {"account": provider.key, "local_subject": "ext.$1"}]
    await tenant.push(imports=imports)
    assert_cause(await tenant.why(error, "--subject", "ext.daily"), "import", "token")
    await provider.push(exports=[export])
    await tenant.push(imports=imports)
    assert_cause(await tenant.why(error, "--subject", "reports.daily"), "import", "Use ext.*")
    assert_no_cause(await tenant.why(error, "--subject", "ext.daily", "--as", tenant.creds))
    assert service.pending_msgs == 0
    await service.unsubscribe()
    answer = await tenant.why(error, "--subject", "ext.daily", "--as", tenant.creds)
    assert_cause(answer, "subscriber", f"reports.daily in account {provider.name}")


@with_tenant
async def test_a_mapping_is_followed(tenant):
    await tenant.push(mappings={"old.*": [{"subject": "new.{{wildcard(1)}}"}]})
    await tenant.subscribe("old.a")
    assert_cause(await tenant.why("--subject", "old.a", "--as", tenant.creds), "subscriber", "new.a", "maps")


@with_tenant_and_drops
async def test_a_subscriber_that_does_not_reply(tenant):
    await tenant.subscribe("mute", "recorder")
    await tenant.subscribe("bound", "calculator", tenant.user("bound", publish=["events"]))
    error = await error_of((await tenant.connect()).request("mute", timeout=1))
    assert_cause(await tenant.why(error, "--subject", "mute"), None, "recorder at 127.0.0.1 does not reply")
    assert_cause(await tenant.why(error, "--subject", "bound"), None, "calculator", "may not publish replies")


@with_tenant
async def test_refused_logins_get_their_reason(tenant):
    plain = create_seed(NkeyKind.ACCOUNT)
    scoped = create_seed(NkeyKind.ACCOUNT)
    scope = {"kind": "user_scope", "key": public_of_seed(scoped), "role": "reader", "template": {}}
    await tenant.push(signing_keys=[public_of_seed(plain), scope])
    users = {
        "have expired": tenant.user("late", expires_at=int(time.time()) - 60),
        "lacks issuer_account": tenant.user("orphan", plain),
        "does not list": tenant.user("stranger", create_seed(NkeyKind.ACCOUNT), issuer_account=tenant.key),
        "scoped signing key": tenant.user("greedy", scoped, issuer_account=tenant.key),
        "192.0.2.0/24": tenant.user("distant", nats={"src": ["192.0.2.0/24"]}),
    }
    error = await error_of(tenant.connect("nightly", users["have expired"]))
    assert_cause(await tenant.why(error), "login", "user late has exp = ", "have expired")
    for words, creds in users.items():
        assert_cause(await tenant.why(error, "--as", creds), "login", words)
    assert (await tenant.why(error, "--as", tenant.creds))["failed_link"] is None
    assert_no_cause(await tenant.why(error, "--account", "alice"))


@with_tenant_and_drops
async def test_the_connection_limit_costs_no_client_its_connection(tenant):
    await tenant.push({"conn": 2})
    first = await tenant.connect("hog")
    assert (await tenant.why("--as", tenant.creds))["failed_link"] is None
    second = await tenant.connect("hog")
    assert_cause(await tenant.why("--as", tenant.creds), "login", "limit")
    assert first.is_connected
    assert second.is_connected


@with_tenant_and_drops
async def test_permissions(tenant):
    await tenant.stream()
    deaf = tenant.user("deaf", subscribe=["news"])
    narrow = tenant.user("narrow", deny_publish=["orders.vip"])
    assert_cause(await tenant.why("timeout", "--stream", "ORDERS", "--as", deaf), "permission", "_INBOX")
    assert_cause(await tenant.why("--subject", "orders.vip", "--as", narrow), "permission", "publish to orders.vip")
    assert_no_cause(await tenant.why("--subject", "orders.new", "--as", narrow))
    client = await tenant.connect("shop", narrow)
    await client.publish("orders.vip")
    await client.flush()
    assert_cause(await tenant.why('Permissions Violation for Publish to "orders.vip"'), "permission", "orders.vip")


@with_tenant_and_drops
async def test_a_refusal_gets_the_settings_in_effect(tenant):
    await tenant.push({"disk_storage": 4 * 2**20})
    client = await tenant.stream(retention="workqueue", max_msg_size=1024, max_bytes=2**20, max_msgs=1, discard="new")
    js = client.jetstream()
    await tenant.consumer(client, filter_subject="orders.*")
    error = await error_of(js.publish("orders.new", bytes(2000)))
    assert_cause(await tenant.why(error, "--subject", "orders.new"), "stream", "max_msg_size = 1")
    error = await error_of(js.add_consumer("ORDERS", durable_name="second", filter_subject="orders.new"))
    assert_cause(
        await tenant.why(error, "--stream", "ORDERS", "--consumer", "second"),
        "consumer",
        "worker has filter_subject = orders.*",
    )
    error = await error_of(js.add_stream(name="MORE", subjects=["orders.eu"]))
    assert_cause(await tenant.why(error, "--stream", "MORE"), "stream", "ORDERS has subjects = orders.>")
    error = await error_of(js.add_stream(name="LARGE", max_bytes=2**22))
    assert_cause(await tenant.why(error, "--stream", "LARGE"), "stream", "disk_storage = 4", "reserved")
    await js.publish("orders.new", b"1")
    assert_cause(await tenant.why("--subject", "orders.new"), "stream", "max_msgs")


@with_tenant_and_drops
async def test_an_account_without_jetstream(tenant):
    await tenant.push(dict.fromkeys(("disk_storage", "mem_storage", "streams", "consumer"), 0))
    assert_cause(await tenant.why("10039"), "account", "JetStream")
    assert_no_cause(await tenant.why("10039", "--account", "alice"))
    access = ("--server", ",".join(tenant.lab.urls()))
    assert_cause(await tenant.why("10039", "--as", tenant.creds, access=access), "account", "disk_storage")


@with_tenant_and_drops
async def test_messages_that_nobody_gets(tenant):
    client = await tenant.stream(retention="interest")
    assert_cause(await tenant.why("--stream", "ORDERS"), None, "interest retention and no consumer")
    await tenant.consumer(client)
    assert_cause(await tenant.why("--consumer", "worker"), None, "has had no message", "empty stores")
    await buckets.put(client, "orders.new", b"1")
    assert_cause(await tenant.why("--consumer", "worker"), None, "no client waits")
    await tenant.stream("COPY", subjects=[], mirror={"name": "ORDRES"})
    assert_cause(await tenant.why("--stream", "COPY"), "mirror", "no stream ORDRES")


@with_tenant
async def test_listening_shows_the_refused_request_and_its_client(tenant):
    client = await tenant.stream(max_msgs=10)
    await buckets.put(client, "orders.new", b"confidential")
    config = {
        "name": "ORDERS",
        "subjects": ["orders.>"],
        "num_replicas": 3,
        "max_msgs": 20,
        "description": "confidential",
    }
    asking = asyncio.create_task(tenant.why("--as", tenant.creds, "--listen", "3s"))
    while not asking.done():
        with suppress(Error):
            await client.request("$JS.API.STREAM.INFO.OTHER")
            await client.request("$JS.API.STREAM.MSG.GET.ORDERS", b'{"seq": 1}')
            await client.request("$JS.API.STREAM.CREATE.ORDERS", json.dumps(config).encode())
        await asyncio.sleep(0.3)
    answer = asking.result()
    assert_cause(answer, "stream", "sends max_msgs = 20; stream ORDERS has 10")
    assert "app at 127.0.0.1: STREAM.CREATE.ORDERS" in answer["text"]
    assert "confidential" not in answer["text"]


@with_tenant_and_drops
async def test_an_api_key_alone(tenant):
    await tenant.consumer(await tenant.stream())
    access = ("--server", tenant.lab.urls()[0], "--creds", tenant.creds)
    answer = await tenant.why("--stream", "ORDERS", "--consumer", "wroker", "--as", tenant.creds, access=access)
    assert_cause(answer, "consumer", "worker")
    answer = await tenant.why("--subject", "nobody", "--as", tenant.creds, access=access)
    assert (answer["cause"], answer["states"]["subscriber"]) == ("", "not seen")


@with_tenant_and_drops
async def test_an_unknown_text_is_found_in_logs_and_bundles(tenant):
    lab = tenant.lab
    stamp = time.strftime("[1] %Y/%m/%d %H:%M:%S.000000")
    with (lab.node("node2").directory / "nats.log").open("a") as log:
        log.write(f"{stamp} [ERR] widget 17 is out of tune, seed {tenant.seed}\n")
        log.write(f'{stamp} [TRC] <<- MSG_PAYLOAD: ["confidential widget 3 is out of tune"]\n')
    bundle = lab.root / "why.tar.gz"
    doctor("bundle", "collect", *Doctor(lab).arguments("both"), "--samples", "1", "--output", bundle)
    for access in (None, ("--bundle", bundle)):
        answer = await tenant.why("app: widget 4 is out of tune", access=access)
        assert_cause(answer, None, "node2", "widget 17")
        assert tenant.seed not in answer["text"]
        assert "confidential" not in answer["text"]
    assert_cause(await tenant.why("some.very.long.package.ClientException: widget 4 is out of tune"), None, "widget 17")
    assert_no_cause(await tenant.why("the gadget is upside down"))


@with_tenant_and_drops
async def test_the_client_that_holds_a_push_consumer_is_named(tenant):
    await tenant.consumer(await tenant.stream(), deliver_subject="deliveries")
    words = ("consumer is already bound to a subscription", "--stream", "ORDERS", "--consumer", "worker")
    assert (await tenant.why(*words))["failed_link"] is None
    await tenant.subscribe("deliveries", "old-controller")
    assert_cause(await tenant.why(*words), "consumer", "old-controller at 127.0.0.1")


@with_tenant_and_drops
async def test_errors_of_a_connection_get_the_client_ports(tenant):
    address = tenant.lab.urls("node1")[0].rpartition("/")[2]
    answer = await tenant.why("no servers available for connection")
    assert_no_cause(answer)
    assert ("another address" in answer["meaning"], address in answer["text"]) == (True, True)
    assert_cause(await tenant.why("secure connection not available"), "login", "requires TLS", address)
    assert_no_cause(await tenant.why("secure connection required"))


@with_tenant_and_drops
async def test_a_mirror_lacks_an_import(tenant):
    export = {"subject": "$JS.API.CONSUMER.>", "type": "service"}
    origin = await tenant.other(exports=[export])
    await origin.stream()
    await tenant.push(imports=[export | {"account": origin.key, "local_subject": "from.API.CONSUMER.>"}])
    await tenant.stream(
        "COPY", subjects=[], mirror={"name": "ORDERS", "external": {"api": "from.API", "deliver": "to"}}
    )
    assert_cause(await tenant.why("--stream", "COPY"), "mirror", "no stream import of to.M.*")


def test_a_restart_explains_an_error_that_has_passed(start):
    lab = start(user_accounts=0)
    words = ("why", "JetStream system temporarily unavailable", *Doctor(lab).arguments("both"))
    assert "No cause found" in doctor(*words).out
    asyncio.run(lab.restart_node("node2"))
    asyncio.run(lab.wait_healthy())
    assert "WARNING  node2 was restarted" in doctor(*words).out


@with_tenant_and_drops
async def test_an_account_that_no_server_has_loaded_keeps_its_imports(tenant):
    export = {"subject": "prices", "type": "service"}
    provider = await tenant.other(exports=[export])
    await provider.subscribe("prices", "nats://me:hunter2pass@host")
    await tenant.push(imports=[export | {"account": provider.key}])
    answer = await tenant.why("--subject", "prices", access=Doctor(tenant.lab).arguments("nats"))
    assert_no_cause(answer)
    assert all(words in answer["text"] for words in ("no server has the account in use", "subscribes to prices"))
    assert "hunter2" not in answer["text"]


def test_an_account_is_known_whichever_resolver_sends_the_jwts(start_broken):
    """The servers choose that resolver at random."""
    lab, _ = start_broken("missing-jwt")
    for _ in range(8):
        done = doctor("why", "--account", "alice", *Doctor(lab).arguments("nats"))
        assert "The JWT of account alice" in done.out
        assert "fix --select AC001" in done.out


@with_tenant_and_drops
async def test_the_faults_of_other_clients_do_not_fail_a_request(tenant):
    other = await tenant.other()
    await error_of(other.connect(creds=other.user("owner", expires_at=1)))
    assert_no_cause(await tenant.why("Authorization Violation", "--as", tenant.creds))
    await tenant.consumer(await tenant.stream(), filter_subject="order.typo")
    worker = await tenant.connect("picker", tenant.user("picker", deny_publish=["$JS.ACK.>"]))
    await worker.publish("$JS.ACK.ORDERS.worker.1.1.1.1.0")
    await worker.flush()
    assert (await tenant.why("--subject", "orders.new"))["failed_link"] is None
    assert_cause(await tenant.why("--consumer", "worker"), "permission", "$JS.ACK.ORDERS")
    assert_no_cause(await tenant.why("--account", "alice", "--subject", "$KV.symphony_roles.record-0"))


@with_tenant_and_drops
async def test_a_service_that_may_not_subscribe_or_reply(tenant):
    await tenant.subscribe("bill", "biller", tenant.user("biller", subscribe=["other"]))
    assert_cause(await tenant.why("no responders", "--subject", "bill"), "permission", "subscribe to bill")
    slow = await tenant.connect("slow", tenant.user("slow", nats={"resp": {"max": 1, "ttl": 1}}))

    async def reply(message):
        await message.respond(b"")

    await slow.subscribe("sum", cb=reply)
    await slow.flush()
    error = await error_of((await tenant.connect()).request("sum", timeout=1))
    assert_cause(await tenant.why(error, "--subject", "sum"), "permission", "Allow responses")


@with_tenant
async def test_a_scoped_user_has_the_permissions_of_its_template(tenant):
    seed = create_seed(NkeyKind.ACCOUNT)
    template = {"pub": {"allow": ["u.{{name()}}.>"]}}
    await tenant.push(signing_keys=[{"kind": "user_scope", "key": public_of_seed(seed), "template": template}])
    creds = tenant.user("one", seed, issuer_account=tenant.key, scoped=True)
    assert_cause(await tenant.why("--subject", "u.two.x", "--as", creds), "permission", "template.pub.allow = u.one.>")
