"""The audit passes data that nobody harmed, and reports each kind of harm."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from symphony_doctor.lab import buckets
from tests.untidy import audit, clients, reading, site
from tests.untidy.site import Site

pytestmark = [pytest.mark.cluster, pytest.mark.safety]


async def _work_a_little(one: Site) -> None:
    async with clients.busy(one):
        await clients.until_acknowledged(one)


def _unreported(complaints: list[str], *expected: str) -> list[str]:
    print(*complaints, sep="\n")  # noqa: T201
    return [words for words in expected if not any(words in each for each in complaints)]


def test_the_audit_reports_each_kind_of_harm(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=1) as one:
            await _work_a_little(one)
            assert await audit.audit(one) == []
            await _harm(one)
            assert not _unreported(
                await audit.audit(one, is_last=True, within=2),
                "alice > RESERVED: acknowledged messages are missing: 1 (7)",
                "alice > EVENTS: acknowledged messages are missing",
                "alice > KV_prices: acknowledged messages are missing",
                "alice > TAGGED: messages are doubled: 2",
                "alice > HOLES: messages were deleted, or never published: 1",
                "alice > ARCHIVE: acknowledged messages are missing",
                "alice > AUDIT_COPY: does not follow AUDIT",
                "alice > ORDERS: consumer billing went back",
                "alice > ORDERS: consumer billing delivered acknowledged messages again",
                "alice > ORDERS: consumer single has another configuration",
                "alice > ORDERS: consumer single never delivered messages",
                "alice > RING: the configuration changed on node1: {'max_bytes': (4000, 5000)}",
                "alice > PINNED: the stream is gone",
                "tight > KV_data: cannot write",
            )

    asyncio.run(scenario())


async def _harm(one: Site) -> None:
    records = {name: record for (account, name), record in one.records.items() if account == "alice"}
    async with one.lab.client("alice") as client:
        await buckets.request(client, "STREAM.MSG.DELETE.RESERVED", {"seq": 7})
        await buckets.request(
            client, "STREAM.MSG.DELETE.EVENTS", {"seq": min(records["EVENTS"].consumers["mail"].held)}
        )
        await buckets.put(client, *records["TAGGED"].messages[0].identity)
        await buckets.put(client, "HOLES.4", b"HOLES:4:")
        await buckets.request(client, "STREAM.PURGE.KV_prices", {"filter": "$KV.prices.k1", "keep": 1})
        await buckets.request(client, "STREAM.UPDATE.RING", {**records["RING"].config, "max_bytes": 5000})
        for name in ("PINNED", "ARCHIVE", "AUDIT_COPY"):
            await buckets.request(client, f"STREAM.DELETE.{name}")
        astray = {**records["AUDIT_COPY"].config, "mirror": {"name": "NOTHING"}}
        await buckets.create_streams(client, [records["ARCHIVE"].config, astray])
        for name, policy in (("billing", "all"), ("single", "new")):
            config = {**records["ORDERS"].consumers[name].config, "deliver_policy": policy}
            await buckets.request(client, f"CONSUMER.DELETE.ORDERS.{name}")
            body = {"stream_name": "ORDERS", "config": config}
            await buckets.request(client, f"CONSUMER.DURABLE.CREATE.ORDERS.{name}", body)
    async with one.lab.client("tight") as client:
        await buckets.create_streams(client, [{"name": "BALLAST", "subjects": ["ballast"]}])
        await buckets.put(client, "ballast", b"x", within=60)
        size = 1 << 19
        while size:
            if b'"error"' in (await client.request("ballast", b"x" * size, timeout=60)).data:
                size //= 2


def test_the_audit_reads_every_replica(tmp_path: Path) -> None:
    """Scaling without clients is harmless. Then one follower loses a message, and its counts do not show it."""

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3) as one:
            async with one.lab.client("alice") as client:
                config = {**one.records["alice", "TAGGED"].config, "num_replicas": 3}
                await buckets.request(client, "STREAM.UPDATE.TAGGED", config, attempt=5)
                await _work_a_little(one)
                assert await audit.audit(one) == []
                follower = (await reading.info(client, "TAGGED"))["cluster"]["replicas"][0]["name"]
            await one.lab.stop_node(follower)
            (block,) = (one.root / follower).glob("storage/jetstream/*/streams/TAGGED/msgs/*.blk")
            block.write_bytes(block.read_bytes().replace(b"TAGGED:7:", b"TAGGED:?:"))
            await one.lab.start_node(follower)
            complaints = await audit.audit(one, is_last=True, within=45)
            about = [each for each in complaints if "TAGGED on" in each or "TAGGED: cannot be read" in each]
            assert about, complaints
            assert f"TAGGED on {follower}: acknowledged messages are missing" in about[0]

    asyncio.run(scenario())
