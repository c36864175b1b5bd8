"""The stand-in runs as its description says."""

from __future__ import annotations

import asyncio
import signal
from pathlib import Path

import pytest

from .description import MEGABYTE, Symphony
from .lab import lab_of


@pytest.mark.cluster
@pytest.mark.drawn("loading")
@pytest.mark.parametrize("loading", ["fields", "string", "temporary", "generated", "wrapper", "include"])
def test_the_options_of_the_program_win_also_after_a_reload(loading: str, tmp_path: Path) -> None:
    symphony = (
        Symphony(loading=loading)
        .with_option("max_payload", file=2 * MEGABYTE, program=4 * MEGABYTE)
        .with_option("jetstream.store_dir", program="{data}/storage")
        .with_option("resolver.dir", file="{data}/jwt", program="{data}/accounts")
    )

    async def max_payload() -> int:
        async with lab.client("alice", "node2") as client:
            return client.max_payload

    with lab_of(symphony, tmp_path) as lab:
        lab.process_of("node2").send(signal.SIGHUP)
        lab["node2"].sh("timeout 60 sh -c 'until journalctl -u symphony | grep -q Reloaded.server; do sleep 0.2; done'")
        assert asyncio.run(max_payload()) == 4 * MEGABYTE
        assert "max_payload: 2MB" in (lab.configuration_of("node2") / "nats.config").read_text()
        assert (lab.data_of("node2") / "storage/jetstream" / lab.keys.identity.symphony.key).is_dir()
        assert (lab.data_of("node2") / "accounts" / f"{lab.keys.users[0].key}.jwt").is_file()
