"""`timeline` by root on one of three hosts, from the journal: alone, and with SSH."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import pytest

from .lab import lab_of_hosts

pytestmark = pytest.mark.cluster


def test_a_night_with_an_outage(tmp_path: Path) -> None:
    with lab_of_hosts(tmp_path) as lab, lab.following():
        lab["node2"].sh("systemctl kill --signal=KILL symphony; sleep 0.2; systemctl stop symphony")
        time.sleep(2)
        # a dead node can be known only by the host of its route
        last = lab["node1"].doctor("timeline").out.splitlines()[-1]
        assert last in {"Still absent: node2.", "Still absent: node2.example.com."}
        lab["node3"].sh("systemctl stop symphony")
        time.sleep(25)
        for name in ("node2", "node3"):
            lab[name].sh("systemctl start symphony")
        asyncio.run(lab.wait_healthy())
        here = lab["node1"]
        alone, together, healthy = (here.doctor(each) for each in ("timeline", "timeline --ssh", "run --wait 2m"))
        print(alone.out, together.out, healthy.out, sep="\n")  # noqa: T201
        assert "node2 stopped, or lost its route to node1; no writes for " in alone.out.splitlines()[-1]
        assert "No log of node2, node3: use --ssh" in alone.out
        assert "node2 was killed; no writes for " in together.out
        assert (healthy.status, len(healthy.out.splitlines())) == (0, 13)
        assert "; no writes for " in healthy.out.splitlines()[-4]
