"""Mirrors whose origin was created again, or is no longer shared."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any

import pytest

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.identity import sign_symphony, sign_user_account
from tests.support.diagnosing import Doctor

pytestmark = pytest.mark.cluster
ORIGIN = "KV_ext_prices"
VIEW = "KV_ext_view"


async def messages(lab: Lab, stream: str) -> int:
    async with lab.client("alice") as client:
        state: dict[str, Any] = (await buckets.request(client, f"STREAM.INFO.{stream}"))["state"]
    return int(state["messages"])


async def until(lab: Lab, stream: str, count: int) -> None:
    async def complaint() -> str | None:
        found = await messages(lab, stream)
        return None if found == count else f"{stream} has {found} messages"

    await control.until(complaint, within=60)


def test_js008_fault_the_origin_was_created_again(start: Callable[..., Lab]) -> None:
    """The mirror keeps the former messages and reports no lag. After a restart of its node it has the new ones."""
    lab = start(nodes=3)

    async def replace_origin() -> str:
        async with lab.client("alice") as client:
            await buckets.create_buckets(client, [ORIGIN], 3)
            await buckets.put_records(client, ORIGIN, 20)
            view = {"name": VIEW, "storage": "memory", "num_replicas": 1, "mirror": {"name": ORIGIN}}
            await buckets.create_streams(client, [view])
            await until(lab, VIEW, 20)
            await asyncio.sleep(1.1)  # the clocks of two servers may differ by as much
            await buckets.request(client, f"STREAM.DELETE.{ORIGIN}")
            await buckets.create_buckets(client, [ORIGIN], 3)
            await buckets.put_records(client, ORIGIN, 5)
            leader: str = (await buckets.request(client, f"STREAM.INFO.{VIEW}"))["cluster"]["leader"]
        return leader

    node = asyncio.run(replace_origin())
    _, report = Doctor(lab).run("nats")
    found = [each for each in report["findings"] if "mirrors messages of a deleted stream" in each["title"]]
    assert [(each["code"], each["subject"]["name"], each["nodes"]) for each in found] == [("JS008", VIEW, [node])]
    assert found[0]["remedies"][0]["title"].startswith(f"Restart Symphony on {node}")

    asyncio.run(lab.restart_node(node))
    asyncio.run(until(lab, VIEW, 5))
    _, report = Doctor(lab).run("nats")
    assert not [each for each in report["findings"] if "deleted stream" in each["title"]]


def test_ac011_fault_exports_and_imports_are_gone(start: Callable[..., Lab]) -> None:
    """Somebody signed the JWTs anew for other limits, and forgot what the accounts share."""
    lab = start(nodes=3)
    identity = lab.keys.identity
    owner = common.user(lab, "alice")

    async def push(*jwts: str) -> None:
        async with lab.system_client() as system:
            for jwt in jwts:
                await control.push_account(system, jwt, expect=len(lab.nodes))

    def bare(key: str, name: str) -> str:
        claims = jwt_make.account_claims(key, name, jetstream=jwt_make.UNLIMITED_JETSTREAM)
        return jwt_make.encode(claims, identity.operator_signing_seed, issued_at=int(time.time()) + 1)

    for key, name, severity in ((identity.symphony.key, "symphony", "error"), (owner.key, "alice", "warning")):
        asyncio.run(push(bare(key, name)))
        for mode in ("both", "nats"):
            found = [each for each in Doctor(lab).run(mode)[1]["findings"] if each["cause"] is None]
            assert [(each["code"], each["subject"]["name"], each["severity"]) for each in found] == [
                ("AC011", key, severity)
            ]
        later = int(time.time()) + 2
        asyncio.run(
            push(
                sign_symphony(identity, issued_at=later),
                sign_user_account(identity, owner.seed, owner.name, issued_at=later),
            )
        )
        asyncio.run(lab.wait_healthy())
    assert Doctor(lab).run("both")[1]["findings"] == []
