"""A live cluster whose files are read through a shell elsewhere, and whose servers are asked at their addresses."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from symphony_doctor.lab.cluster import Lab
from tests.support.program import doctor


def assert_seen_whole(lab: Lab, urls: Iterable[str], environment: dict[str, str]) -> None:
    """Check that all evidence of a healthy cluster is there, and that a dead node is found."""
    nodes = [part for url in urls for part in ("--node", url)]
    arguments = ("run", "--format", "json", "--timeout", "30s", *nodes, "--creds", str(lab.system_credentials))
    done = doctor(*arguments, environment=environment)
    assert done.codes == set()
    assert done.status == 0, [each["reason"] for each in done.report["checks"] if each["unproven"]]
    everyone = sorted(node.name for node in lab.nodes)
    coverage = done.report["summary"]["coverage"]
    assert [sorted(coverage[source]) for source in ("files", "nats", "info", "http")] == [everyone] * 4
    asyncio.run(lab.break_("dead-node"))
    assert "QU002" in doctor(*arguments, environment=environment).codes
