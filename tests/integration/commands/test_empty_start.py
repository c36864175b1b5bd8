"""The start of a node without its store, when its interest streams cannot be held or the start fails."""

import asyncio
import shutil

import pytest

from symphony_doctor.lab import buckets, sample_data
from symphony_doctor.lab.cluster import Lab
from tests.support.fixing import Repairer, stream_config
from tests.support.program import lab_service

pytestmark = pytest.mark.cluster


@pytest.fixture
def lab(start):
    """Yield a lab with an interest stream, whose node3 is down and has lost its store."""
    lab = start(detached=True, user_accounts=1, mirror_replicas=3)

    async def prepare():
        async with lab.client("alice") as client:
            config = {"name": "EVENTS", "retention": "interest", "num_replicas": 3}
            await buckets.request(client, "STREAM.CREATE.EVENTS", config)
        await lab.stop_node("node3")
        await sample_data.wait_settled(lab, ["node1", "node2"])

    asyncio.run(prepare())
    shutil.rmtree(lab.root / "node3" / "storage")
    yield lab
    asyncio.run(Lab.open(lab.root).stop())


def test_without_a_login_the_node_starts_only_after_its_name_is_confirmed(lab):
    arguments = ("--yes", "--restart", "--service", lab_service(lab.root))
    refused = Repairer(lab).fix(*arguments)
    output = " ".join((refused.stdout + refused.stderr).split())
    assert (refused.returncode, (lab.root / "node3" / "storage").exists()) == (1, False), output
    assert "can get only a part of these interest streams: EVENTS" in output
    done = Repairer(lab).fix(*arguments, "--yes-destructive", "node3")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("is_blank", [False, True], ids=["without store", "blank"])
def test_the_offered_repair_gets_the_system_account_with_that_start(lab, is_blank):
    if is_blank:
        config = lab.root / "node3" / "nats.config"
        config.write_text(config.read_text().partition("operator: ")[0] + 'operator: "')
        shutil.rmtree(lab.root / "node3" / "accounts")
    doctor = Repairer(lab)
    arguments = ["fix", "--no-inventory", "--restart", "--service", lab_service(lab.root), "--yes"]
    arguments += [f"--node={node.directory}" for node in lab.nodes]
    done = doctor.call(*arguments, "--system-key", "--temporary-keys")
    output = " ".join((done.stdout + done.stderr).split())
    assert (done.returncode, "3 servers accepted the key" in output) == (0, True), output
    assert "node3 reads it at its next start, so it needs no further restart" in output


def test_after_a_failed_start_the_streams_have_their_retention_again(lab):
    doctor = Repairer(lab)
    service = lab_service(lab.root, '[ "$1" = start ] && exit 1')
    done = doctor.fix("--yes", "--restart", "--service", service, *doctor.creds("alice"))
    assert (done.returncode, "Hold 1 interest stream" in done.stdout) == (1, True), done.stdout + done.stderr
    assert stream_config(lab, "alice", "EVENTS")["retention"] == "interest"
