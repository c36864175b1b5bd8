"""The preflight agrees with real servers: the limit that it names is enough, and three quarters of it are not."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable
from typing import Any

import pytest

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.jwt import JetStreamLimits
from symphony_doctor.lab import buckets, control, sample_data
from symphony_doctor.lab.cluster import Lab
from tests.support.diagnosing import Doctor
from tests.support.servers import NEWEST, OLDEST, server_of

pytestmark = pytest.mark.cluster

CONFIG = {"name": "DATA", "subjects": ["data"], "storage": "file", "num_replicas": 1}


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, OLDEST])
@pytest.mark.parametrize("has_tiers", [False, True])
def test_the_limit_that_is_named_is_enough(start: Callable[..., Lab], version: str, *, has_tiers: bool) -> None:
    lab = start(3, server_of(version))
    key = lab.add_account("tenant")
    pushes = iter(range(1, 9))

    async def limit(size: int) -> None:
        limits = JetStreamLimits(disk_storage=size, streams=-1, consumer=-1)
        tiers = JetStreamLimits(tiers=(("R1", jwt_make.UNLIMITED_JETSTREAM), ("R3", limits)))
        claims = jwt_make.account_claims(key, "tenant", jetstream=tiers if has_tiers else limits)
        async with lab.system_client() as system:
            text = jwt_make.encode(claims, lab.keys.identity.operator_seed, issued_at=next(pushes))
            await control.push_account(system, text, expect=3)

    async def fill() -> None:
        await limit(500_000 if has_tiers else 2_000_000)
        await sample_data.load_account(lab, "tenant")
        async with lab.client("tenant") as client:
            await buckets.create_streams(client, [CONFIG])
            for _ in range(10):
                await buckets.put(client, "data", bytes(100_000))

    async def scale_and_write() -> None:
        async with lab.client("tenant") as client:
            await buckets.request(client, "STREAM.UPDATE.DATA", CONFIG | {"num_replicas": 3})

            async def is_counted() -> str | None:
                info = await buckets.request(client, "INFO")
                used = (info["tiers"].get("R3", {}) if has_tiers else info).get("storage", 0)
                return None if used >= 3_000_000 else f"{used} bytes are counted"

            await control.until(is_counted, within=30)
            await buckets.put(client, "data", bytes(50_000), within=20)
            await limit(needed * 3 // 4)

            async def is_refused() -> str | None:
                answer = json.loads((await client.request("data", b"x", timeout=10)).data)
                return None if answer.get("error", {}).get("err_code") == 10002 else str(answer)

            await control.until(is_refused, within=10)

    def remedy() -> dict[str, Any]:
        # on a busy machine, a run can miss a stream that is new
        runs = (Doctor(lab).run("both", "--select", "JS001")[1]["findings"] for _ in range(30))
        (finding,) = next(filter(None, runs), [])
        return dict(finding["remedies"][0])

    asyncio.run(fill())
    refused = remedy()
    assert refused["commands"] == [], "`fix` would refuse"
    needed = int(re.findall(r"\(([\d,]+) bytes\)", refused["title"])[0].replace(",", ""))
    asyncio.run(limit(needed))
    # on 2.10, only the doctor can scale a stream with messages safely
    scaling = "symphony-doctor fix --select JS001" if version == OLDEST else "nats stream edit DATA --replicas 3"
    assert remedy()["commands"][-1].startswith(scaling)
    asyncio.run(scale_and_write())
