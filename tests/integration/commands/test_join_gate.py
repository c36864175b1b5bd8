"""``join`` asks the gate, and changes nothing if a node could not come back or a cluster would lose its quorum."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from symphony_doctor.lab import certificates, sample_data
from symphony_doctor.lab.cluster import Lab
from tests.measure.joining.instance import Instance

pytestmark = pytest.mark.cluster


def refusal(lab: Lab, *others: Path, options: tuple[str, ...] = ()) -> str:
    """Join nodes to the only one of a lab, and return the error. No configuration and no process may have changed."""
    directories = (lab.nodes[0].directory, *others)

    def state() -> object:
        return [path.read_bytes() for each in directories for path in sorted(each.glob("*.config"))]

    before = state()
    pid = lab.nodes[0].pid
    done = Instance(lab).join(*map(str, directories), options=("--yes", *options))
    assert done.returncode != 0, done.stdout
    assert "Stopping" not in done.stdout
    assert (state(), Lab.open(lab.root).nodes[0].pid) == (before, pid)
    return " ".join(done.stderr.split())


@pytest.mark.parametrize("fault", ["expired", "missing"])
def test_a_primary_that_could_not_come_back_keeps_running(start: Callable[..., Lab], fault: str) -> None:
    """Its server has loaded a good certificate, and the file has changed since."""
    lab = start(nodes=1, tls=True)
    primary = lab.nodes[0].directory
    new = [lab.root / "node2", lab.root / "node3"]
    for each in new:
        each.mkdir()
        certificates.write_certificate(lab.root, each.name)
    options = ("--tlsca", str(lab.authority))
    planned = Instance(lab).join("node1", "node2", "node3", options=(*options, "--dry-run"))
    assert planned.returncode == 0, planned.stderr
    if fault == "expired":
        now = datetime.now(UTC)
        certificates.write_certificate(
            lab.root, "node1", not_before=now - timedelta(days=9), not_after=now - timedelta(days=1)
        )
    else:
        shutil.rmtree(primary / certificates.FOLDER)
    expected = "could not rejoin the cluster" if fault == "expired" else "could not start again"
    assert f"node1 {expected}" in refusal(lab, *new, options=options)


@pytest.mark.safety
def test_a_node_is_not_taken_from_a_cluster_that_needs_it(start: Callable[..., Lab]) -> None:
    lab = start(nodes=1)
    other = start(nodes=3)
    taken = other.node("node2")
    new = lab.root / "node4"
    planned = Instance(lab).join("node1", str(taken.directory), "node4", options=("--dry-run",))
    assert planned.returncode == 0, planned.stderr
    asyncio.run(other.stop_node("node1"))
    assert "node2 is in another cluster with node3, which would lose its quorum" in refusal(lab, taken.directory, new)
    assert other.node("node2").pid == taken.pid


@pytest.mark.safety
def test_an_undo_does_not_stop_a_new_node_that_the_quorum_needs(tmp_path: Path) -> None:
    async def scenario() -> None:
        one = Instance(await Lab.create(tmp_path / "lab", nodes=3, user_accounts=0, detached=True))
        try:
            nodes = ("node1", "node2", "node3", "node4")
            # the join ends where it would start node4
            done = await asyncio.to_thread(one.join, *nodes, options=("--yes", "--service", "test {action} = stop"))
            assert "node4: cannot start the service" in done.stderr
            one.reload()
            await one.lab.start_directory("node4")
            await one.lab.wait_healthy()
            await one.lab.stop_node("node3")
            await sample_data.wait_settled(one.lab, ("node1", "node2", "node4"))
            done = await asyncio.to_thread(one.join, *nodes, options=("--undo", "--yes"))
            one.reload()
            assert "node4 was not stopped: Quorum" in " ".join(done.stderr.split()), done
            assert one.lab.node("node4").pid is not None
        finally:
            one.reload()
            await one.lab.stop()

    asyncio.run(scenario())
