"""``probe`` on untidy data and under load: interrupted, killed, run again, and followed by a restart of every node."""

from __future__ import annotations

import asyncio
import signal
from pathlib import Path

import pytest

from tests.support.probing import halfway, probe
from tests.support.servers import NEWEST, server_of
from tests.untidy import audit, clients, site, variants

pytestmark = pytest.mark.cluster


@pytest.mark.safety_case(version=NEWEST, encrypted=False)
@variants.drawn_server
def test_probe_touches_no_other_data(tmp_path: Path, version: str, *, encrypted: bool) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, server=server, encrypted=encrypted) as one:
            lab = one.lab
            tenant = ("--creds", lab.credentials_of("tiered"))
            async with clients.busy(one):
                async with halfway(lab) as running:
                    assert (await running.end(signal.SIGINT)).status == 130
                async with halfway(lab, *tenant) as running:
                    await running.end(signal.SIGKILL)
                done = await asyncio.to_thread(probe, lab, *tenant)
                assert (done.status, len(done.report["probe"]["bucket"]["leftovers"])) == (0, 1)
            # the audit also reports a stream that no client has created
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())
