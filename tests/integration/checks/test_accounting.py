"""Messages that are stuck or lost, subjects that do not fit, and mirrors that differ: found, and cured as printed.

All tests share one cluster. Each has its own streams, and looks only at the findings on them.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

import nats.errors
import pytest
from msgspec.structs import replace
from nats.aio.client import Client
from nats.aio.msg import Msg

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.requests import REQUESTS, RequestTarget
from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.model.action import RepairRefused
from tests.measure.remedies.hosts import find_nats
from tests.support.background import end
from tests.support.diagnosing import Doctor
from tests.support.fixing import Repairer
from tests.support.program import call

pytestmark = pytest.mark.cluster

CODES = "CO005,CO006,CO007,JS008,JS027,JS028,JS029"
WITHIN = 90.0
SECOND = 10**9

Json = dict[str, Any]


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    made = asyncio.run(Lab.create(tmp_path_factory.mktemp("accounting") / "lab", nodes=3))
    yield made
    asyncio.run(made.stop())


class Tenant:
    """A user of an account, who has a client and the nats command line."""

    def __init__(self, lab: Lab, client: Client, directory: Path) -> None:
        self.lab = lab
        self.client = client
        self.directory = directory
        self.streams: list[str] = []
        self.inventory = directory / "inventory.toml"
        self.inventory.write_text("")

    def shorten_waits(self) -> None:
        """Let the doctor judge streams that are only seconds old."""
        self.inventory.write_text(
            "[thresholds.JS029]\nyoung_seconds = 0\nbehind_seconds = 1\n[thresholds.JS008]\nmost_silent_seconds = 12\n"
        )

    async def api(self, subject: str, body: Json | None = None) -> Json:
        return await buckets.request(self.client, subject, body, within=WITHIN, attempt=10)

    async def level(self) -> int:
        """Return the API level of the server: 0 in 2.10, 3 in 2.12, 5 in 2.15."""
        return int((await self.api("INFO"))["api"].get("level", 0))

    async def stream(self, name: str, **config: object) -> None:
        subjects = {} if {"mirror", "sources"} & config.keys() else {"subjects": [f"{name}.>"]}
        await self.api(f"STREAM.CREATE.{name}", {"name": name, "num_replicas": 3} | subjects | config)
        self.streams.append(name)

    async def consumer(self, stream: str, name: str, **config: object) -> None:
        config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": 3600 * SECOND} | config
        await self.api(f"CONSUMER.CREATE.{stream}.{name}", {"stream_name": stream, "config": config})

    async def publish(self, subject: str, count: int) -> None:
        """Store each message once, also if its first acknowledgement is late."""
        for number in range(count):
            headers = {"Nats-Msg-Id": self.client.new_inbox()}

            async def stored(number: int = number, headers: dict[str, str] = headers) -> str | None:
                try:
                    reply = await self.client.request(f"{subject}.{number}", b"x", timeout=10, headers=headers)
                except (nats.errors.NoRespondersError, nats.errors.TimeoutError) as error:
                    return repr(error)
                return str(reply.data) if "error" in json.loads(reply.data) else None

            await control.until(stored, within=WITHIN)

    async def work(self, stream: str, name: str, count: int, answer: bytes = b"+ACK") -> list[str]:
        """Take so many deliveries, answer each, and return their subjects."""
        inbox = self.client.new_inbox()
        subjects = list[str]()
        subscription = await self.client.subscribe(inbox)
        async with asyncio.timeout(WITHIN):
            while len(subjects) < count:
                body = json.dumps({"batch": 1, "expires": SECOND}).encode()
                await self.client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}", body, reply=inbox)
                message = await subscription.next_msg(timeout=WITHIN)
                if message.reply:
                    subjects.append(message.subject)
                    await self.client.request(message.reply, answer, timeout=WITHIN)
        await subscription.unsubscribe()
        return subjects

    async def give_up(self, stream: str, name: str, deliveries: int) -> None:
        """Refuse each delivery. The server gives a message up when it is asked for the next one."""
        await self.work(stream, name, deliveries, b"-NAK")

        async def in_flight() -> str | None:
            subject = f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}"
            await self.client.request(subject, b'{"batch": 1, "expires": 100000000}', WITHIN)
            info = await self.api(f"CONSUMER.INFO.{stream}.{name}")
            return str(info) if info["num_ack_pending"] else None

        await control.until(in_flight, within=WITHIN)

    async def until_holds(self, stream: str, count: int) -> None:
        async def other() -> str | None:
            state = (await self.api(f"STREAM.INFO.{stream}"))["state"]
            return None if state["messages"] == count else f"{stream}: {state}"

        await control.until(other, within=WITHIN)

    async def findings(self, *expected: str, codes: str = CODES) -> list[Json]:
        """Return the findings on this test's streams, once they are the expected ones: ``CODE SUBJECT``."""
        deadline = time.monotonic() + WITHIN
        while True:
            _, report = await asyncio.to_thread(
                Doctor(self.lab).run, "nats", "--select", codes, "--inventory", str(self.inventory)
            )
            own = {
                f"{each['code']} {each['subject']['name']}": each
                for each in report["findings"]
                if each["subject"]["name"].partition(" > ")[0] in self.streams
            }
            is_complete = all(each["status"] != "skipped" for each in report["checks"])
            if (is_complete and own.keys() == set(expected)) or time.monotonic() > deadline:
                assert (is_complete, sorted(own)) == (True, sorted(expected))
                return [own[each] for each in expected]

    async def paste(self, finding: Json, title: str) -> None:
        """Run the commands of the remedy that has some words in its title."""
        program = find_nats()
        if program is None:
            pytest.skip("the nats command line is not installed")
        (remedy,) = (each for each in finding["remedies"] if title in each["title"])
        done = await asyncio.to_thread(
            subprocess.run,
            ["/bin/sh", "-ec", "\n".join(remedy["commands"])],
            env={
                "PATH": f"{Path(program).parent}{os.pathsep}{os.environ['PATH']}",
                "HOME": str(self.directory),
                "NATS_URL": ",".join(self.lab.urls()),
                "NATS_CREDS": str(self.lab.credentials_of("alice")),
                "NATS_TIMEOUT": "30s",
            },
            cwd=self.directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, (remedy["commands"], done.stdout, done.stderr)

    async def config(self, subject: str) -> Json:
        config: Json = (await self.api(subject))["config"]
        own = {key: each for key, each in config.get("metadata", {}).items() if not key.startswith("_nats.")}
        # the command line writes a time of zero for a consumer that is not paused; a mirror does not deduplicate
        unused = {"pause_until", *(("duplicate_window",) if "mirror" in config else ())}
        return {key: each for key, each in config.items() if key not in unused} | {"metadata": own}


def on_cluster(test: Callable[[Tenant], Any]) -> Callable[[Lab, Path], None]:
    """Turn a coroutine function of a tenant into a test."""

    def run(lab: Lab, tmp_path: Path) -> None:
        async def connected() -> None:
            async with lab.client("alice") as client:
                tenant = Tenant(lab, client, tmp_path)
                await test(tenant)
                # their findings would cost each later test a second sample
                for name in reversed(tenant.streams):
                    await tenant.api(f"STREAM.DELETE.{name}")

        asyncio.run(connected())

    run.__doc__ = test.__doc__
    return run


@asynccontextmanager
async def repeating(step: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Take a step again and again, in the background."""

    async def repeat() -> None:
        while True:
            await step()
            await asyncio.sleep(0.02)

    task = asyncio.create_task(repeat())
    try:
        yield
    finally:
        await end(task)


def writing(tenant: Tenant, subject: str) -> AbstractAsyncContextManager[None]:
    """Publish all the time."""
    return repeating(lambda: tenant.publish(subject, 1))


def offers(finding: Json, title: str) -> bool:
    return any(title in each["title"] for each in finding["remedies"])


@on_cluster
async def test_co005_fault_messages_that_used_up_max_deliver(alice: Tenant) -> None:
    """With each retention policy, every printed way delivers them. Messages in flight are not given up."""
    kinds = {"RESET": "workqueue", "AGAIN": "workqueue", "ONCE": "workqueue", "EVENTS": "interest", "LOG": "limits"}
    for name, retention in kinds.items():
        attempts = 1 if name == "ONCE" else 2
        await alice.stream(name, retention=retention, max_msgs=4, discard="new")
        await alice.consumer(name, "worker", max_deliver=attempts, description="kept", max_ack_pending=7)
        await alice.publish(name, 4)
        await alice.give_up(name, "worker", 4 * attempts)
    await alice.stream("BUSY", retention="workqueue")
    await alice.consumer("BUSY", "worker", max_deliver=2)
    await alice.publish("BUSY", 4)
    await alice.work("BUSY", "worker", 1)
    await alice.work("BUSY", "worker", 2, b"+WPI")

    found = dict(zip(kinds, await alice.findings(*(f"CO005 {each}" for each in kinds)), strict=True))
    before = await alice.config("CONSUMER.INFO.AGAIN.worker")
    for name, finding in found.items():
        assert finding["severity"] == "error"
        assert "worker gave up 4 messages" in finding["title"]
        assert finding["title"].endswith(f"stream {name}")
        way = {"AGAIN": "Delete consumer", "LOG": "second consumer"}.get(name, "Reset consumer")
        way = way if offers(finding, way) else "second consumer" if name == "EVENTS" else "Delete consumer"
        await alice.paste(finding, way)
        reader = "worker-again" if way == "second consumer" else "worker"
        assert await alice.work(name, reader, 4) == [f"{name}.{number}" for number in range(4)]
    assert not offers(found["EVENTS"], "Delete consumer")
    assert await alice.config("CONSUMER.INFO.AGAIN.worker") == before


@on_cluster
async def test_co005_fault_jobs_that_no_consumer_selects(alice: Tenant) -> None:
    """They are behind a job that is in flight."""
    await alice.stream("JOBS", retention="workqueue")
    await alice.consumer("JOBS", "mail", filter_subject="JOBS.mail.*")
    await alice.publish("JOBS.mail", 2)
    await alice.publish("JOBS.print", 3)
    await alice.work("JOBS", "mail", 1, b"+WPI")
    (finding,) = await alice.findings("CO005 JOBS")
    assert "JOBS has 3 messages" in finding["title"]
    assert "no consumer selects" in finding["title"]
    await alice.paste(finding, "List the subjects")
    await alice.consumer("JOBS", "print", filter_subject="JOBS.print.*")
    await alice.findings()


@on_cluster
async def test_co006_fault_a_client_resumes_on_a_stream_that_was_created_again(alice: Tenant) -> None:
    """A start at the next sequence is in order."""
    if not await alice.level():
        pytest.skip("this server moves a start sequence back to the end of the stream")
    await alice.stream("ORDERS")
    await alice.publish("ORDERS", 3)
    await alice.consumer("ORDERS", "resumed", deliver_policy="by_start_sequence", opt_start_seq=51)
    await alice.consumer("ORDERS", "next", deliver_policy="by_start_sequence", opt_start_seq=4)
    (finding,) = await alice.findings("CO006 ORDERS > resumed")
    assert "resumed is ahead" in finding["title"]
    assert "ORDERS by 47 messages" in finding["title"]
    await alice.paste(finding, "second consumer")
    assert len(await alice.work("ORDERS", "resumed-again", 3)) == 3


@on_cluster
async def test_co006_fault_a_position_beyond_the_end(alice: Tenant) -> None:
    """Servers up to 2.12 keep such a position if a stream loses its files. Newer ones can be reset to one."""
    if await alice.level() < 4:
        pytest.skip("this server cannot reset a consumer")
    ways = {"one": "Reset consumer", "other": "Delete consumer"}
    await alice.stream("TAIL")
    await alice.publish("TAIL", 3)
    for name in ways:
        await alice.consumer("TAIL", name)
        await alice.api(f"CONSUMER.RESET.TAIL.{name}", {"seq": 21})
    found = await alice.findings(*(f"CO006 TAIL > {name}" for name in ways))
    for (name, way), finding in zip(ways.items(), found, strict=True):
        await alice.paste(finding, way)
        assert await alice.work("TAIL", name, 3) == ["TAIL.0", "TAIL.1", "TAIL.2"]


@on_cluster
async def test_co007_fault_limits_overtake_a_consumer(alice: Tenant) -> None:
    """Neither a consumer that came later nor one of a purged stream has lost anything."""
    limits: dict[str, Json] = {"RING": {"max_msgs": 5}, "SHORT": {"max_age": SECOND}, "PURGED": {"max_age": 10**15}}
    for name, limit in limits.items():
        await alice.stream(name, **limit)
        await alice.consumer(name, "slow")
        await alice.publish(name, 12)
    await alice.api("STREAM.PURGE.PURGED")
    await alice.until_holds("SHORT", 0)
    await alice.consumer("RING", "late")
    await alice.stream("UNREAD", retention="interest")
    async with writing(alice, "UNREAD"):
        ring, short, _ = await alice.findings("CO007 RING > slow", "CO007 SHORT > slow", "CO007 UNREAD")
    assert "RING removed 7 messages" in ring["title"]
    assert "consumer slow" in ring["title"]
    assert "SHORT removed 12 messages" in short["title"]
    assert "consumer slow" in short["title"]
    for name, finding in (("RING", ring), ("SHORT", short)):
        before = await alice.config(f"STREAM.INFO.{name}")
        await alice.paste(finding, "Double")
        assert await alice.config(f"STREAM.INFO.{name}") == before | {
            key: 2 * each for key, each in limits[name].items()
        }


@on_cluster
async def test_co007_fault_a_working_consumer_is_too_slow(alice: Tenant) -> None:
    """It takes one message for five that are published. The consumer beside it takes them all."""
    await alice.stream("BUS", max_msgs=10)
    for name in ("slow", "fast"):
        await alice.consumer("BUS", name)

    async def step() -> None:
        await alice.publish("BUS", 5)
        await alice.work("BUS", "slow", 1)
        await alice.work("BUS", "fast", 5)

    async with repeating(step):
        (found,) = await alice.findings("CO007 BUS > slow")
    assert "max_msgs of 10" in found["detail"]


@on_cluster
async def test_co004_fault_each_message_needs_five_deliveries(alice: Tenant) -> None:
    """The client acknowledges each message in the end, so the ack floor keeps up."""
    await alice.stream("RETRIED")
    await alice.consumer("RETRIED", "worker")

    async def step() -> None:
        await alice.publish("RETRIED", 1)
        await alice.work("RETRIED", "worker", 4, b"-NAK")
        await alice.work("RETRIED", "worker", 1)

    async with repeating(step):
        (found,) = await alice.findings("CO004 RETRIED > worker", codes="CO004")
    assert "within ack_wait" in found["detail"]


@asynccontextmanager
async def subscribed(lab: Lab, subject: str, queue: str, *, responds: bool) -> AsyncIterator[None]:
    async def take(message: Msg) -> None:
        if responds and message.reply:
            await message.respond(b"done")

    async with lab.client("alice") as client:
        await client.subscribe(subject, queue=queue, cb=take)
        await client.flush()
        yield


def severities_in_a_bundle(tenant: Tenant) -> list[str]:
    """Return the severities of JS027 in an anonymous bundle, whose subjects are pseudonyms."""
    doctor = Doctor(tenant.lab)
    bundle = str(tenant.directory / "anonymous.tar.gz")
    done = call("bundle", "collect", *doctor.arguments("both"), "--anonymize", "--timeout", "60s", "--output", bundle)
    assert Path(bundle).exists(), done.stderr
    _, report = doctor.run_with("--bundle", bundle, "--select", "JS027")
    assert "PRICES" not in json.dumps(report)
    return sorted(each["severity"] for each in report["findings"])


@on_cluster
async def test_js027_fault_a_stream_on_the_subjects_of_a_service(alice: Tenant) -> None:
    """A client that only watches the subjects of a stream is not a service."""
    async with (
        subscribed(alice.lab, "cirata.extensions.reports.render", "q", responds=True),
        subscribed(alice.lab, "PRICES.get.*", "", responds=True),
        subscribed(alice.lab, "WATCHED.>", "viewers", responds=False),
    ):
        await alice.stream("AUDIT", subjects=["cirata.extensions.>"], max_age=10**15)
        for name in ("PRICES", "WATCHED"):
            await alice.stream(name)
            for _ in range(3):
                await alice.client.publish(f"{name}.get.1", b"", reply=alice.client.new_inbox())
        audit, prices = await alice.findings("JS027 AUDIT", "JS027 PRICES")
        assert (audit["severity"], prices["severity"]) == ("error", "warning")
        assert await asyncio.to_thread(severities_in_a_bundle, alice) == ["error", "warning"]
        before = await alice.config("STREAM.INFO.AUDIT")
        await alice.paste(audit, "Turn off")
        assert await alice.config("STREAM.INFO.AUDIT") == before | {"no_ack": True}
        await alice.findings("JS027 PRICES")
        assert (await alice.client.request("cirata.extensions.reports.render", b"", timeout=WITHIN)).data == b"done"
        await alice.until_holds("AUDIT", 1)


@on_cluster
async def test_js028_fault_the_subjects_of_a_stream_were_changed(alice: Tenant) -> None:
    """A consumer and a source still filter the former subject."""
    config = {"name": "sale", "num_replicas": 3, "subjects": ["sales.eu.>", "sales.us.>"]}
    await alice.stream("sale", subjects=config["subjects"])
    for region in ("eu", "us"):
        await alice.consumer("sale", region, filter_subject=f"sales.{region}.*")
        await alice.stream(f"from_{region}", sources=[{"name": "sale", "filter_subject": f"sales.{region}.>"}])
    await alice.api("STREAM.UPDATE.sale", config | {"subjects": ["sales.emea.>", "sales.us.>"]})
    consumer, source = await alice.findings("JS028 sale > eu", "JS028 from_eu")
    assert "eu filters sales.eu.*," in consumer["title"]
    assert "stream sale " in consumer["title"]
    assert "from_eu copies sales.eu.>," in source["title"]
    assert "origin sale " in source["title"]


@on_cluster
async def test_fix_adds_a_removed_subject_only_by_choice(alice: Tenant) -> None:
    await alice.stream("OPS", subjects=["scan.>", "copy.>"], description="kept")
    await alice.consumer("OPS", "copier", filter_subject="copy.>")
    await alice.publish("copy", 1)
    await alice.work("OPS", "copier", 1)
    before = await alice.config("STREAM.INFO.OPS")
    await alice.api("STREAM.UPDATE.OPS", before | {"subjects": ["scan.>"]})
    await fix(alice, "--select", "JS028")
    (finding,) = await alice.findings("JS028 OPS > copier")
    async with writing(alice, "scan"):
        assert " 1. fixed: " in await fix(alice, "--select", finding["id"])
    assert await alice.config("STREAM.INFO.OPS") == before
    assert "restored subjects" in await undo(alice)
    await alice.paste(finding, "subjects of the stream again")
    assert await alice.config("STREAM.INFO.OPS") == before
    await alice.publish("copy", 1)
    assert await alice.work("OPS", "copier", 1) == ["copy.0"]


@on_cluster
async def test_a_source_that_skipped_a_duplicate_still_follows(alice: Tenant) -> None:
    alice.shorten_waits()
    for name in ("EAST", "WEST"):
        await alice.stream(name)
    await alice.stream("BOTH", sources=[{"name": "EAST"}, {"name": "WEST"}], duplicate_window=120 * SECOND)
    for name in ("EAST", "WEST"):
        await alice.client.request(f"{name}.a", b"", timeout=WITHIN, headers={"Nats-Msg-Id": "same"})
        await alice.until_holds("BOTH", 1)
        await asyncio.sleep(2)  # longer than behind_seconds
    await alice.findings()


def bucket_mirror(origin: str) -> Json:
    """Describe a mirror as `nats kv add --mirror` does."""
    config = buckets.bucket_config("", 3)
    del config["name"], config["subjects"]
    return config | {"mirror": {"name": origin}, "mirror_direct": True, "max_msgs": -1, "max_consumers": -1}


@on_cluster
async def test_js029_fault_mirrors_that_differ_from_their_origins(alice: Tenant) -> None:
    """Keys expired, an origin was purged, one message was deleted, and a mirror was purged. An archive is in order."""
    sessions = buckets.bucket_config("KV_sessions", 3)
    await alice.stream(sessions.pop("name"), **sessions)
    await alice.stream("KV_copy", **bucket_mirror("KV_sessions") | {"description": "kept"})
    await alice.publish("$KV.sessions", 5)
    await alice.until_holds("KV_copy", 5)
    for name in ("PURGE", "DELETE", "GAP", "ARCHIVE"):
        await alice.stream(name, max_msgs=100)
        await alice.publish(name, 5)
        await alice.stream(f"{name}_copy", mirror={"name": name}, max_msgs=-1 if name == "ARCHIVE" else 100)
        await alice.until_holds(f"{name}_copy", 5)
    expiring = {"name": "KV_sessions", "max_age": SECOND, "duplicate_window": SECOND}
    await alice.api("STREAM.UPDATE.KV_sessions", sessions | expiring)
    for name in ("PURGE", "GAP_copy", "ARCHIVE"):
        await alice.api(f"STREAM.PURGE.{name}", {"keep": 2})
    await alice.api("STREAM.MSG.DELETE.DELETE", {"seq": 3})
    await alice.until_holds("KV_sessions", 0)

    cures = {
        "KV_copy": ("keeps 5 messages that its origin KV_sessions has removed", "TTL", 0),
        "PURGE_copy": ("keeps 3 messages that its origin PURGE has removed", "Purge the messages", 2),
        "DELETE_copy": ("keeps 1 message that its origin DELETE has removed", "create it again", 4),
        "GAP_copy": ("lacks 3 messages of its origin GAP", "create it again", 5),
    }
    found = await alice.findings(*(f"JS029 {each}" for each in cures))
    for (name, (title, way, count)), finding in zip(cures.items(), found, strict=True):
        assert finding["title"].endswith(title)
        before = await alice.config(f"STREAM.INFO.{name}")
        await alice.paste(finding, way)
        await alice.until_holds(name, count)
        changed = {"max_age": SECOND} if way == "TTL" else {}
        assert await alice.config(f"STREAM.INFO.{name}") == before | changed
    await alice.findings()


@on_cluster
async def test_js029_fault_a_mirror_is_ahead_of_an_origin_that_was_created_again(alice: Tenant) -> None:
    """JS008 knows it by the age of the mirror's messages. An empty mirror has only its sequence."""
    await alice.stream("FEED")
    await alice.publish("FEED", 8)
    for name in ("FEED_empty", "FEED_full"):
        await alice.stream(name, mirror={"name": "FEED"})
        await alice.until_holds(name, 8)
    await alice.api("STREAM.PURGE.FEED_empty")
    await asyncio.sleep(1.1)  # the clocks of two servers may differ by as much
    await alice.api("STREAM.DELETE.FEED")
    alice.streams.remove("FEED")
    await alice.stream("FEED")
    await alice.publish("FEED", 3)
    empty, full = await alice.findings("JS029 FEED_empty", "JS008 FEED_full")
    assert "is ahead" in empty["title"]
    assert "FEED by 5 messages" in empty["title"]
    for name, finding in (("FEED_empty", empty), ("FEED_full", full)):
        await alice.paste(finding, "create it again")
        await alice.until_holds(name, 3)


@on_cluster
async def test_js029_fault_a_mirror_stops_at_a_message_that_is_too_large(alice: Tenant) -> None:
    """It reports no error. With a higher limit it continues."""
    if not await alice.level():
        pytest.skip("this server skips the message")
    alice.shorten_waits()
    await alice.stream("FILES")
    await alice.stream("FILES_copy", mirror={"name": "FILES"}, max_msg_size=200, num_replicas=1)
    await alice.publish("FILES", 2)
    await alice.until_holds("FILES_copy", 2)
    await alice.client.request("FILES.large", bytes(500), timeout=WITHIN)
    (finding,) = await alice.findings("JS029 FILES_copy")
    assert "not follow FILES" in finding["title"]
    assert "behind by 1 message" in finding["title"]
    await alice.paste(finding, "Raise max_msg_size")
    await alice.publish("FILES", 1)
    await alice.until_holds("FILES_copy", 4)


@on_cluster
async def test_js008_fault_mirrors_stop_when_they_get_replicas_under_load(alice: Tenant) -> None:
    """It is a race in the server, which most mirrors lose."""
    alice.shorten_waits()
    names = [f"LIVE_{number}" for number in range(4)]
    await alice.stream("LIVE")
    await alice.publish("LIVE", 1)
    for name in names:
        await alice.stream(name, mirror={"name": "LIVE"}, num_replicas=1)
        await alice.until_holds(name, 1)
    await asyncio.sleep(3)  # a mirror postpones a second connection within 2 s, and then wins the race
    async with writing(alice, "LIVE"):
        for name in names:
            config = (await alice.api(f"STREAM.INFO.{name}"))["config"]
            await alice.api(f"STREAM.UPDATE.{name}", config | {"num_replicas": 3})
        await asyncio.sleep(15)  # a mirror that works has reconnected after 10 s
        infos = {name: await alice.api(f"STREAM.INFO.{name}") for name in names}
        stalled = [name for name, info in infos.items() if info["mirror"]["active"] > 12 * SECOND]
        if not stalled:
            pytest.skip("no mirror lost the race")
        for finding in await alice.findings(*(f"JS008 {name}" for name in stalled)):
            assert "It is behind by" in finding["detail"]
            await alice.paste(finding, "elect a new leader")
    await alice.findings()
    for name in names:
        await alice.until_holds(name, (await alice.api("STREAM.INFO.LIVE"))["state"]["messages"])


@on_cluster
async def test_js029_fault_the_origin_of_a_source_was_created_again(alice: Tenant) -> None:
    """With a new filter, the source copies the new messages."""
    if await alice.level() > 4:
        pytest.skip("this server notices the new origin itself")
    alice.shorten_waits()
    await alice.stream("SHOP")
    await alice.stream("ALL", sources=[{"name": "SHOP"}])
    await alice.publish("SHOP", 9)
    await alice.until_holds("ALL", 9)
    await asyncio.sleep(1.1)  # the clocks of two servers may differ by as much
    await alice.api("STREAM.DELETE.SHOP")
    alice.streams.remove("SHOP")
    await alice.stream("SHOP")
    await alice.publish("SHOP", 3)
    (finding,) = await alice.findings("JS029 ALL")
    assert "lacks 3 messages" in finding["title"]
    assert "source SHOP" in finding["title"]
    assert "created again" in finding["title"]
    config = (await alice.api("STREAM.INFO.ALL"))["config"]
    await alice.api("STREAM.UPDATE.ALL", config | {"sources": [{"name": "SHOP", "filter_subject": "SHOP.>"}]})
    await alice.until_holds("ALL", 12)


async def fix(tenant: Tenant, *arguments: str) -> str:
    options = ("--yes", "--temporary-keys", "--inventory", str(tenant.inventory))
    done = await asyncio.to_thread(Repairer(tenant.lab).fix, *options, *arguments)
    return done.stdout + done.stderr


async def undo(tenant: Tenant) -> str:
    done = await asyncio.to_thread(Repairer(tenant.lab).undo, "--temporary-keys")
    return done.stdout + done.stderr


@pytest.mark.parametrize(
    "scenario",
    [
        "co006_fault_a_position_beyond_the_end",
        "co007_fault_limits_overtake_a_consumer",
        "js027_fault_a_stream_on_the_subjects_of_a_service",
        "js029_fault_mirrors_that_differ_from_their_origins",
    ],
)
def test_fix_has_the_effect_of_the_printed_commands(
    scenario: str, lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def apply(tenant: Tenant, finding: Json, _title: str) -> None:
        name = finding["subject"]["name"].rpartition(" > ")[2]
        output = await fix(tenant, "--select", finding["id"], "--yes-destructive", name)
        # expired messages are reported until the client goes on
        verdict = "not fixed" if finding["subject"]["name"] == "SHORT > slow" else "fixed"
        assert f" 1. {verdict}: " in output, output

    monkeypatch.setattr(Tenant, "paste", apply)
    globals()[f"test_{scenario}"](lab, tmp_path)


@on_cluster
async def test_fix_a_limit_is_raised_only_by_choice_and_lowered_only_without_a_loss(alice: Tenant) -> None:
    await alice.stream("FULL", max_msgs=10, discard="new", description="kept")
    await alice.publish("FULL", 10)
    before = await alice.config("STREAM.INFO.FULL")
    _, report = await asyncio.to_thread(Repairer(alice.lab).run, "both", "--select", "JS009")
    (finding,) = (each for each in report["findings"] if each["subject"]["name"] == "FULL")
    await fix(alice, "--select", "JS009")
    assert await alice.config("STREAM.INFO.FULL") == before
    assert "max_msgs: 10 -> 20" in await fix(alice, "--select", finding["id"])
    await alice.publish("FULL", 1)
    assert "can delete messages" in await undo(alice)
    await alice.api("STREAM.PURGE.FULL", {"keep": 5})
    assert "restored max_msgs" in await undo(alice)
    assert await alice.config("STREAM.INFO.FULL") == before


def target(
    alice: Tenant, stream: str, consumer: str = "", began: Callable[[Any], None] = lambda _: None
) -> RequestTarget:
    return RequestTarget(JetStreamClient(alice.client), stream, consumer, {}, began, lambda: alice.directory / "backup")


@on_cluster
async def test_fix_undo_brings_back_what_an_interrupted_step_has_deleted(alice: Tenant) -> None:
    await alice.stream("QUEUE", retention="workqueue")
    await alice.consumer("QUEUE", "worker", filter_subject="QUEUE.*", max_deliver=3)
    await alice.stream("ORIGIN")
    await alice.stream("MIRROR", mirror={"name": "ORIGIN"})
    for name in ("QUEUE", "ORIGIN"):
        await alice.publish(name, 4)
    await alice.until_holds("MIRROR", 4)
    await alice.api("STREAM.PURGE.ORIGIN")
    for request, names in (("recreate-consumer", ("QUEUE", "worker")), ("recreate-mirror", ("MIRROR",))):
        journal: list[Any] = []
        one = target(alice, *names, began=journal.append)
        kind = REQUESTS[request]
        # the list is empty at the second change
        ending = replace(one, client=replace(one.client, before_change=[None].pop))
        with pytest.raises(IndexError):
            await kind.apply(ending, await one.client.stream(one.stream))
        await kind.undo(one, journal[0])
        with pytest.raises(RepairRefused, match="exists"):
            await kind.undo(one, journal[0])
    await alice.until_holds("MIRROR", 4)
    with pytest.raises(RepairRefused, match="has messages"):
        await REQUESTS["delete-empty"].apply(one, await one.client.stream("MIRROR"))
    await alice.work("QUEUE", "worker", 4, b"+WPI")
    await REQUESTS["recreate-consumer"].apply(target(alice, "QUEUE", "worker"), await one.client.stream("QUEUE"))
    assert await alice.work("QUEUE", "worker", 4) == [f"QUEUE.{each}" for each in range(4)]


@on_cluster
async def test_fix_leaders_step_down_while_a_client_writes(alice: Tenant) -> None:
    await alice.stream("LED")
    await alice.consumer("LED", "reader")
    await alice.publish("LED", 3)
    await alice.work("LED", "reader", 3)
    async with writing(alice, "LED"):
        for request, name in (("step-down", ""), ("step-down-consumer", "reader")):
            one = target(alice, "LED", name)
            subject = "CONSUMER.INFO.LED.reader" if name else "STREAM.INFO.LED"
            before = (await alice.api(subject))["cluster"]["leader"]
            await REQUESTS[request].apply(one, await one.client.stream("LED"))
            assert (await alice.api(subject))["cluster"]["leader"] != before
