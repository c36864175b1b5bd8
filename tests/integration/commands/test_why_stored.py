"""`why` about one key or object, and about what fills a stream."""

import asyncio
import json
import shlex
import shutil
from contextlib import suppress
from unittest.mock import patch

import pytest
from nats.js.errors import APIError, NoStreamResponseError

from symphony_doctor.common.polling import poll
from symphony_doctor.diagnosis.why import full_stream
from symphony_doctor.diagnosis.why.entry_names import subject_of
from symphony_doctor.lab import buckets
from symphony_doctor.model.timing import NANOSECONDS
from tests.support.diagnosing import Doctor
from tests.support.program import call, doctor
from tests.support.servers import NEWEST, OLDEST
from tests.support.tenants import Tenant
from tests.support.why_cases import assert_cause, assert_no_cause, lab_of, until, with_tenant, with_tenant_and_drops

pytestmark = [pytest.mark.cluster, pytest.mark.drawn("lab")]

SECRET = "confidential"


@pytest.fixture(scope="module", params=[NEWEST, OLDEST])
def lab(request, tmp_path_factory):
    with lab_of(request.param, tmp_path_factory.mktemp("why")) as made:
        yield made


async def ask(tenant, *words, creds=None, is_alone=False):
    """Ask as the user: with the operator's access, or with nothing else."""
    access = ("--server", ",".join(tenant.lab.urls())) if is_alone else None
    answer = await tenant.why(*words, "--as", creds or tenant.creds, access=access)
    assert SECRET not in answer["text"]
    return answer


def evidence(answer, name):
    link = next(link for link in answer["links"] if link["name"] == name)
    return "\n".join(note["text"] for note in link["evidence"])


async def make_bucket(tenant, name="jobs", **config):
    client = await tenant.connect()
    await buckets.create_streams(client, [buckets.bucket_config(f"KV_{name}", 3) | config])
    return client


async def write(client, key, value=SECRET, **headers):
    fields = {name.replace("_", "-"): text for name, text in headers.items()}
    await publish(client, f"$KV.jobs.{key}", value, fields | {"Note": SECRET})


async def publish(client, subject, value, headers=None):
    """The client's server can learn of a new stream a moment after its creation."""
    async for _ in poll(10, 0.1):
        with suppress(NoStreamResponseError):
            await client.jetstream().publish(subject, value.encode(), headers=headers)
            return
    pytest.fail(f"no stream takes {subject}")


async def state_of(client, stream):
    return (await buckets.request(client, f"STREAM.INFO.{stream}"))["state"]


async def until_sequence(client, stream, sequence):
    async def is_reached():
        return (await state_of(client, stream))["last_seq"] >= sequence

    await until(is_reached)


def has_ttl(client):
    return client.connected_server_version.minor > 10


@with_tenant_and_drops
async def test_a_key_with_a_value_has_no_cause_and_the_bucket_stays_unchanged(tenant):
    client = await make_bucket(tenant, max_msgs_per_subject=5)
    await write(client, "job.1")
    await write(client, "job.1", "", KV_Operation="DEL")
    await write(client, "job.1")
    before = await state_of(client, "KV_jobs")
    answer = await ask(tenant, "--bucket", "jobs", "--key", "job.1", is_alone=True)
    assert_no_cause(answer)
    assert "revision 3 written" in evidence(answer, "key")
    assert "Earlier: revision 2 deleted" in evidence(answer, "key")
    if not has_ttl(client):
        assert answer["states"]["copies"] == "not seen"
    assert await state_of(client, "KV_jobs") == before


@with_tenant
async def test_each_replica_is_asked_for_a_key(tenant):
    client = await make_bucket(tenant)
    if not has_ttl(client):
        pytest.skip("needs message traces")
    await write(client, "job")

    async def have_all_responded():
        answer = await ask(tenant, "--bucket", "jobs", "--key", "job")
        return "node1, node2 and node3 return revision 1" in evidence(answer, "copies")

    # a follower subscribes to direct gets some seconds after its start
    await until(have_all_responded)
    # before that, a later run can see more replicas, and so claim more with less evidence
    with patch.object(Tenant, "drops_responses", new=True):
        assert await have_all_responded()


@with_tenant
async def test_deleted_purged_and_unknown_keys(tenant):
    client = await make_bucket(tenant, max_msgs_per_subject=5)
    await write(client, "deleted")
    await write(client, "deleted", "", KV_Operation="DEL")
    answer = await ask(tenant, "--bucket", "jobs", "--key", "deleted")
    assert_cause(answer, "key", "was deleted by a client", "the value of revision 1")
    answer = await ask(tenant, "--bucket", "jobs", "--key", "delted", is_alone=True)
    assert_cause(answer, "key", "no message for key delted", "the nearest: deleted", "have no gap")
    await write(client, "purged")
    await write(client, "purged", "", KV_Operation="PURGE", Nats_Rollup="sub")
    assert_cause(await ask(tenant, "get $KV.jobs.purged: nats: key not found"), "key", "was purged by a client")
    assert_cause(await ask(tenant, "--bucket", "jobs", "--key", "other"), "key", "never stored here, or")
    # a write does not need the key
    answer = await ask(tenant, "wrong last sequence: 2", "--subject", "$KV.jobs.deleted")
    assert_cause(answer, "key", "has revision 2", "was deleted")
    assert "revision 2" in evidence(answer, "key")


@with_tenant
async def test_lifetimes_of_keys(tenant):
    client = await tenant.connect()
    if not has_ttl(client):
        pytest.skip("needs a TTL for each message")
    await make_bucket(tenant, allow_msg_ttl=True, subject_delete_marker_ttl=600 * NANOSECONDS)
    await write(client, "short", Nats_TTL="1s")
    await write(client, "long", Nats_TTL="1h30m")
    await write(client, "lock", Nats_TTL="1h")
    await write(client, "lock")
    await until_sequence(client, "KV_jobs", 5)
    assert_cause(await ask(tenant, "--bucket", "jobs", "--key", "short"), "key", "Key short expired")
    assert_cause(await ask(tenant, "--subject", "$KV.jobs.lock"), None, "has no TTL", "Nats-TTL with every write")
    answer = await ask(tenant, "--bucket", "jobs", "--key", "long")
    assert_no_cause(answer)
    assert "expires in" in evidence(answer, "key")


@with_tenant
async def test_a_user_who_may_only_get_keys(tenant):
    client = await make_bucket(tenant)
    await write(client, "gone", "", KV_Operation="DEL")
    direct = "$JS.API.DIRECT.GET.KV_jobs.$KV.jobs.gone"
    reader = tenant.user("reader", publish=["$JS.API.STREAM.INFO.KV_jobs", direct])
    answer = await ask(tenant, "--bucket", "jobs", "--key", "gone", creds=reader, is_alone=True)
    assert "was deleted by a client" in evidence(answer, "key")
    assert answer["states"]["copies"] == "not seen"
    stranger = tenant.user("stranger", publish=["news"])
    answer = await ask(tenant, "--bucket", "jobs", "--key", "gone", creds=stranger, is_alone=True)
    assert answer["states"]["key"] == "not seen"


@with_tenant
async def test_a_key_is_not_seen_without_a_user(tenant):
    await make_bucket(tenant)
    bundle = tenant.lab.root / "stored.tar.gz"
    doctor("bundle", "collect", *Doctor(tenant.lab).arguments("both"), "--samples", "1", "--output", bundle)
    for access in (None, ("--bundle", bundle), Doctor(tenant.lab).arguments("files")):
        answer = await tenant.why("--bucket", "jobs", "--key", "job", access=access)
        assert (answer["states"]["key"], answer["failed_link"]) == ("not seen", None)


def test_a_key_of_symphony_is_read_with_its_seed(lab):
    access = Doctor(lab).arguments("both")
    done = doctor("why", "--bucket", "symphony_roles", "--key", "record-1", *access, "--json")
    answer = json.loads(done.out)
    assert "written" in evidence(answer, "key")
    assert "mirrors" in evidence(answer, "copies")
    creds = lab.root / "credentials" / "alice.creds"
    done = doctor("why", "--bucket", "symphony_roles", "--key", "record-1", "--as", creds, *access, "--json")
    assert "its origin KV_symphony_roles of account" in evidence(json.loads(done.out), "copies")
    assert done.status == 0


@with_tenant
async def test_a_mirror_and_a_source_are_compared_with_their_origin(tenant):
    client = await make_bucket(tenant)
    for key in ("early", "kept", "late"):
        await write(client, key)
    await make_bucket(tenant, "view", subjects=[], mirror={"name": "KV_jobs", "opt_start_seq": 2})
    renaming = [{"src": "$KV.jobs.>", "dest": "$KV.all.>"}]
    await make_bucket(tenant, "all", sources=[{"name": "KV_jobs", "subject_transforms": renaming}])
    await until_sequence(client, "KV_view", 3)
    await until_sequence(client, "KV_all", 3)
    await buckets.request(client, "STREAM.PURGE.KV_jobs", {"filter": "$KV.jobs.kept"})
    for copy in ("view", "all"):
        answer = await ask(tenant, "--bucket", copy, "--key", "late", is_alone=True)
        assert_no_cause(answer)
        assert "its origin KV_jobs has revision 3 too" in evidence(answer, "copies")
        assert_cause(await ask(tenant, "--bucket", copy, "--key", "kept"), None, "its origin KV_jobs does not have")

    async def is_reported():
        return "lacks revision 1 of key early" in (await ask(tenant, "--bucket", "view", "--key", "early"))["cause"]

    await until(is_reported)


@with_tenant
async def test_a_mirror_that_ignores_the_ttl(tenant):
    client = await tenant.connect()
    if not has_ttl(client):
        pytest.skip("needs a TTL for each message")
    await make_bucket(tenant, allow_msg_ttl=True)
    await write(client, "lock", Nats_TTL="1h")
    await make_bucket(tenant, "view", subjects=[], mirror={"name": "KV_jobs"})
    await until_sequence(client, "KV_view", 1)
    assert_cause(await ask(tenant, "--bucket", "view", "--key", "lock"), None, "has no effect", "allow_msg_ttl")


@with_tenant
async def test_a_mirror_in_another_account_that_gets_nothing(tenant):
    export = {"subject": "$JS.API.CONSUMER.>", "type": "service"}
    await tenant.push(exports=[export])
    await write(await make_bucket(tenant), "job")
    reader = await tenant.other(imports=[export | {"account": tenant.key, "local_subject": "from.API.CONSUMER.>"}])
    mirror = {"name": "KV_jobs", "external": {"api": "from.API", "deliver": "to"}}
    await make_bucket(reader, subjects=[], mirror=mirror)

    async def is_reported():
        answer = await ask(tenant, "--bucket", "jobs", "--key", "job")
        return f"has not reached the mirror KV_jobs of account {reader.name}" in answer["cause"]

    await until(is_reported)


@with_tenant
async def test_a_value_that_is_damaged_on_one_replica(tenant):
    client = await make_bucket(tenant)
    await write(client, "job", "intact value")
    leader = (await buckets.request(client, "STREAM.INFO.KV_jobs"))["cluster"]["leader"]
    follower = next(node for node in tenant.lab.nodes if node.name != leader)

    async def is_damaged():
        block = next(follower.directory.rglob(f"{tenant.key}/streams/KV_jobs/msgs/1.blk"))
        content = block.read_bytes()
        block.write_bytes(content.replace(b"intact value", b"broken value"))
        return b"intact value" in content

    async def is_readable_everywhere():
        replies = [await client.request("$JS.API.DIRECT.GET.KV_jobs.$KV.jobs.job") for _ in range(20)]
        return all(reply.data for reply in replies)

    await until(is_damaged)
    # the server reads the disk when its cache has been unused for 10 s
    await asyncio.sleep(12)
    assert not await is_readable_everywhere()
    answer = await ask(tenant, "--bucket", "jobs", "--key", "job", is_alone=True)
    place = f"Direct gets on {follower.name}" if has_ttl(client) else "Some direct gets"
    assert_cause(answer, "copies", f"{place} find no message", "verify")


@with_tenant
async def test_direct_gets_that_differ_from_the_leader(tenant):
    client = await make_bucket(tenant)
    await write(client, "early")
    await write(client, "late")
    mirror = {"name": "KV_jobs", "opt_start_seq": 2}
    await make_bucket(tenant, "view", subjects=[], mirror=mirror, mirror_direct=True)
    await until_sequence(client, "KV_view", 2)

    async def is_reported():
        answer = await ask(tenant, "--bucket", "jobs", "--key", "early")
        return answer["failed_link"] == "copies" and "KV_view responds too" in answer["cause"]

    await until(is_reported)
    assert_no_cause(await ask(tenant, "--bucket", "jobs", "--key", "late"))


@with_tenant
async def test_a_key_that_changes_all_the_time_has_no_cause(tenant):
    client = await make_bucket(tenant)
    await write(client, "busy")
    asking = asyncio.create_task(ask(tenant, "--bucket", "jobs", "--key", "busy"))
    while not asking.done():
        await write(client, "busy")
        await asyncio.sleep(0.002)
    assert_no_cause(asking.result())


async def make_store(tenant, **config):
    client = await tenant.connect()
    own = {"name": "OBJ_files", "subjects": ["$O.files.C.>", "$O.files.M.>"], "max_msgs_per_subject": -1}
    await buckets.create_streams(client, [buckets.bucket_config("KV_files", 3) | own | config])
    return client, await client.jetstream().object_store("files")


@with_tenant_and_drops
async def test_objects(tenant):
    client, store = await make_store(tenant)
    stored = {name: await store.put(name, SECRET.encode() * 25_000) for name in ("year 1.pdf", "torn", "old")}
    await store.delete("old")
    await buckets.request(client, "STREAM.PURGE.OBJ_files", {"filter": f"$O.files.C.{stored['torn'].nuid}", "keep": 1})
    for name, target in (("latest", "year 1.pdf"), ("dangling", "old")):
        link = {"name": name, "description": SECRET, "options": {"link": {"bucket": "files", "name": target}}}
        await buckets.put(client, subject_of("OBJ_files", name), json.dumps(link).encode())
    answer = await ask(tenant, "--bucket", "files", "--key", "year 1.pdf", is_alone=True)
    assert_no_cause(answer)
    assert "3 of 3 chunks" in evidence(answer, "object")
    assert_no_cause(await ask(tenant, "--bucket", "files", "--object", "latest"))
    faults = {
        "torn": "only 1 of its 3 chunks",
        "old": "was deleted by a client",
        "dangling": "a link to old in files, which does not exist",
        "year1.pdf": "the nearest: year 1.pdf",
    }
    for name, words in faults.items():
        assert_cause(await ask(tenant, "--bucket", "files", "--object", name), "object", words)


async def fill(client, subjects, payload=SECRET):
    """Publish until the stream refuses, and return its error."""
    for subject in subjects:
        try:
            await publish(client, subject, payload)
        except APIError as error:
            return str(error)
    return pytest.fail("the stream is not full")


@with_tenant_and_drops
async def test_a_full_stream_names_its_subjects(tenant):
    client = await tenant.stream(max_msgs=20, discard="new")
    await buckets.put(client, "orders.new", b"1")
    assert_no_cause(await ask(tenant, "--stream", "ORDERS"))
    error = await fill(client, (f"orders.debug.{number}" for number in range(30)))
    answer = await ask(tenant, error, "--stream", "ORDERS", is_alone=True)
    assert_cause(answer, "stream", "orders.debug.> (19)", "there is no max_age", "deletes them permanently")
    assert_cause(await tenant.why("--stream", "ORDERS"), "stream", "subjects were not seen", "there is no max_age")


@with_tenant
async def test_a_full_queue_names_the_consumer_or_the_unread_subjects(tenant):
    client = await tenant.stream(max_msgs=20, discard="new", retention="workqueue")
    await fill(client, ["orders.typo"] * 15 + ["orders.new"] * 15)
    assert_cause(await ask(tenant, "--stream", "ORDERS"), "stream", "It has no consumer")
    await tenant.consumer(client, filter_subject="orders.new")
    assert_cause(await ask(tenant, "--stream", "ORDERS"), "stream", "No consumer selects 15", "orders.typo")
    await tenant.consumer(client, "slow", filter_subject="orders.typo")
    answer = await ask(tenant, "--stream", "ORDERS", is_alone=True)
    assert_cause(answer, "stream", "Consumer slow has not acknowledged 15")


@with_tenant
async def test_a_full_subject(tenant):
    client = await tenant.stream(max_msgs_per_subject=2, discard="new", discard_new_per_subject=True)
    error = await fill(client, ["orders.a"] * 3)
    assert_cause(await ask(tenant, error, "--stream", "ORDERS"), "stream", "refuses messages on orders.a")
    assert_no_cause(await ask(tenant, "--subject", "orders.b"))


@with_tenant
async def test_a_bucket_that_is_full_of_markers(tenant):
    client = await make_bucket(tenant, max_bytes=4000)
    with suppress(APIError):
        for number in range(100):
            await write(client, f"job.{number}", "", KV_Operation="DEL")
    assert_cause(await ask(tenant, "--bucket", "jobs"), "stream", "are delete markers", "nats kv compact jobs")
    await make_bucket(tenant, "live", max_bytes=4000)
    await fill(client, (f"$KV.live.job.{number}" for number in range(100)))
    assert_cause(await ask(tenant, "--bucket", "live"), "stream", "$KV.live.job.>", "Delete the keys")
    assert_cause(await ask(tenant, "--bucket", "live", "--key", "job.1"), None, "$KV.live.job.>")


@with_tenant
async def test_an_object_store_that_is_full_of_orphaned_chunks(tenant):
    client, store = await make_store(tenant, max_bytes=100_000)
    await store.put("small", bytes(100))
    error = await fill(client, ["$O.files.C.aborted"] * 100, SECRET * 500)
    answer = await ask(tenant, error, "--bucket", "files")
    assert_cause(answer, "stream", "belong to no object", "An upload may still run")
    assert "nats stream purge" not in answer["text"]
    await buckets.request(client, "STREAM.PURGE.OBJ_files", {"filter": "$O.files.C.aborted"})
    await store.put("large", bytes(90_000))
    assert_cause(await ask(tenant, error, "--bucket", "files"), "stream", "The largest objects: large")


@with_tenant
async def test_a_full_stream_with_very_many_subjects_is_sampled(tenant):
    client = await tenant.stream(max_msgs=21_000, discard="new", num_replicas=1)
    for number in range(21_000):
        await client.publish(f"orders.trace.{number}", SECRET.encode())
        if number % 1000 == 0:
            await until_sequence(client, "ORDERS", number)
    await until_sequence(client, "ORDERS", 21_000)
    assert_cause(await ask(tenant, "--stream", "ORDERS"), "stream", "21,000 subjects", "orders.trace.> (48)")


@with_tenant
async def test_a_full_account_names_its_largest_streams(tenant):
    await tenant.push({"disk_storage": 600_000})
    client = await tenant.stream(retention="workqueue", num_replicas=1)
    await tenant.consumer(client)
    await make_bucket(tenant, max_bytes=10_000)
    await write(client, "job")
    error = await fill(client, ["orders.new"] * 200, SECRET * 400)

    async def is_reported():
        answer = await ask(tenant, error, "--bucket", "jobs", is_alone=True)
        return "The largest streams: ORDERS" in answer["cause"] and "--stream ORDERS" in answer["cause"]

    # the servers exchange their usage
    await until(is_reported)
    assert_cause(await ask(tenant, "--stream", "ORDERS"), "account", "Consumer worker has not acknowledged")
    assert (await ask(tenant, "--bucket", "jobs", "--key", "job"))["failed_link"] is None


@with_tenant
async def test_a_refused_reservation_names_the_streams_that_reserve_the_most(tenant):
    await tenant.push({"disk_storage": 4 * 2**20})
    await tenant.stream(max_bytes=2**20)
    answer = await ask(tenant, "insufficient storage resources available", "--stream", "MORE")
    assert_cause(answer, "stream", "ORDERS (3 MB reserved)")


@pytest.mark.skipif(shutil.which("nats") is None, reason="needs the nats command line")
@with_tenant
async def test_the_printed_purge_deletes_only_the_orphaned_chunks(tenant):
    client, store = await make_store(tenant, max_bytes=100_000)
    await store.put("kept", b"x" * 1000)
    error = await fill(client, ["$O.files.C.aborted"] * 100, SECRET * 500)
    arguments = ("why", error, "--bucket", "files", "--as", tenant.creds, *Doctor(tenant.lab).arguments("both"))
    with patch.object(full_stream, "_ABANDONED", 0.0):
        answer = json.loads((await asyncio.to_thread(call, *arguments, "--json")).stdout)
    purge = shlex.split(answer["findings"][0]["remedies"][0]["title"].split("`")[1])
    process = await asyncio.create_subprocess_exec(*purge, "-f", "-s", tenant.lab.urls()[0], "--creds", tenant.creds)
    assert await process.wait() == 0
    await store.put("new", bytes(50_000))
    assert (await store.get("kept")).data == b"x" * 1000


@with_tenant_and_drops
async def test_a_refused_revision_is_compared_with_the_key(tenant):
    client = await make_bucket(tenant)
    await write(client, "order")
    key = ("--bucket", "jobs", "--key", "order")
    assert_cause(await ask(tenant, "wrong last sequence: 1", *key), "key", "has revision 1", "a create")
    await write(client, "order")
    assert_cause(await ask(tenant, "wrong last sequence: 1", *key), None, "has revision 2", "changed the key since")
    assert_no_cause(await ask(tenant, *key))


@with_tenant
async def test_an_error_about_the_content_of_an_object_does_not_rule_it_out(tenant):
    _, store = await make_store(tenant)
    await store.put("report", bytes(100))
    report = ("--bucket", "files", "--object", "report")
    answer = await ask(tenant, "SHA-256 digest mismatch", *report)
    assert (answer["states"]["object"], "Put the object again" in answer["meaning"]) == ("not seen", True)
    assert (await ask(tenant, "the file is garbled", *report))["states"]["object"] == "not seen"


@with_tenant
async def test_a_failed_store_is_not_a_full_stream(tenant):
    await tenant.stream(max_bytes=2**20)
    for description in ("expected sequence does not match store", "another reason"):
        error = f"ServiceUnavailableError: code=503 err_code=10077 description='{description}'"
        answer = await ask(tenant, error, "--stream", "ORDERS", is_alone=True)
        assert_no_cause(answer)
        assert answer["states"]["stream"] == "not seen"
