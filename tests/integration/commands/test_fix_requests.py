"""`fix` sends the requests that remedies spell out as `nats` commands."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.requests import REQUESTS, Target
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.model.action import RepairRefused
from tests.integration.checks import test_accounting as by_hand
from tests.integration.checks.test_accounting import Json, Tenant, lab, on_cluster, writing
from tests.support.fixing import Repairer

__all__ = ["lab"]

pytestmark = pytest.mark.cluster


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
        assert "-1 fixed: " in output, output

    monkeypatch.setattr(Tenant, "paste", apply)
    getattr(by_hand, f"test_{scenario}")(lab, tmp_path)


@on_cluster
async def test_a_limit_is_raised_only_by_choice_and_lowered_only_without_a_loss(alice: Tenant) -> None:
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


def target(alice: Tenant, stream: str, consumer: str = "", began: Callable[[Any], None] = lambda _: None) -> Target:
    return Target(JetStream(alice.client), stream, consumer, {}, began, lambda: alice.directory / "backup")


@on_cluster
async def test_undo_brings_back_what_an_interrupted_step_has_deleted(alice: Tenant) -> None:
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
        one, kind = target(alice, *names, began=journal.append), REQUESTS[request]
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
async def test_leaders_step_down_while_a_client_writes(alice: Tenant) -> None:
    await alice.stream("LED")
    await alice.consumer("LED", "reader")
    await alice.publish("LED", 3)
    await alice.work("LED", "reader", 3)
    async with writing(alice, "LED"):
        for request, name in (("step-down", ""), ("step-down-consumer", "reader")):
            one, subject = target(alice, "LED", name), "CONSUMER.INFO.LED.reader" if name else "STREAM.INFO.LED"
            before = (await alice.api(subject))["cluster"]["leader"]
            await REQUESTS[request].apply(one, await one.client.stream("LED"))
            assert (await alice.api(subject))["cluster"]["leader"] != before
