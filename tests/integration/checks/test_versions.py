"""Healthy clusters on several server versions, with TLS and without; and two versions in one cluster."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from tests.plugins.recording import Recorder
from tests.support.diagnosing import Doctor, above_info, roots
from tests.support.program import doctor
from tests.support.servers import LAST_PATCHES, MIDDLE, NEWEST, OLDEST, server_of

UNPROVEN = 3
"""Exit status of a run in which a check could not be decided."""

pytestmark = pytest.mark.cluster


CLUSTERS = tuple(itertools.product((OLDEST, MIDDLE, NEWEST, *LAST_PATCHES), (1, 3, 4, 5), (False, True)))
"""Version, number of nodes, and whether routes and clients have TLS."""


@pytest.mark.drawn("version", "tls")
@pytest.mark.parametrize(("version", "nodes", "tls"), CLUSTERS)
def test_healthy_clusters_of_every_version(
    version: str, nodes: int, *, tls: bool, start: Callable[..., Lab], recorder: Recorder
) -> None:
    """Nothing above info but what an even number of nodes explains."""
    lab = _started(start, nodes, server_of(version), tls=tls)
    deadline = time.monotonic() + 60
    while True:
        status, report = Doctor(lab).run("both")
        assert [finding["code"] for finding in above_info(report)] == (["QU003"] if nodes == 4 else [])
        assert [(check["code"], check["reason"]) for check in report["checks"] if check["status"] == "crashed"] == []
        # on a busy machine a server may answer too late: then some checks are undecided, and the report says so
        undecided = [(check["code"], check["reason"]) for check in report["checks"] if check["status"] == "undecided"]
        if status != UNPROVEN or time.monotonic() > deadline:
            break
    assert (status, undecided) == (0, [])
    recorder.keep("both")
    recorder.save(f"healthy/{version}-{nodes}{'-tls' * tls}", size=nodes)


def test_sv001_fault_two_versions_in_one_cluster(start: Callable[..., Lab]) -> None:
    """One server of a cluster is upgraded, the others are not."""
    lab = start(nodes=3, server=server_of(MIDDLE))
    lab.node_state("node2").server = str(server_of(NEWEST))
    asyncio.run(_restart(lab, "node2"))
    for mode in ("both", "nats"):
        status, report = Doctor(lab).run(mode)
        assert roots(report) == [("SV001", "warning", ("node2",), "version")], mode
        assert status == 0
    assert _status_of("SV001", Doctor(lab).run("files")[1]) == "skipped"
    waited = doctor("run", *Doctor(lab).arguments("both"), "--wait", "5m")
    assert (waited.err.splitlines()[-1], "--wait" in waited.out) == ("stopped waiting: SV001 needs a repair", False)


def _started(start: Callable[..., Lab], nodes: int, server: Path, *, tls: bool) -> Lab:
    """Start a lab: servers before 2.12 that start at the same moment may leave one out of their meta group for good."""
    try:
        return start(nodes=nodes, server=server, tls=tls)
    except LabError:
        return start(nodes=nodes, server=server, tls=tls)


async def _restart(lab: Lab, name: str) -> None:
    await lab.restart_node(name)
    await lab.wait_healthy()


def _status_of(code: str, report: dict[str, list[dict[str, str]]]) -> str:
    return next(check["status"] for check in report["checks"] if check["code"] == code)
