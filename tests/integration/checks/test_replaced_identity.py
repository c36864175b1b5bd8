"""ID008, ID009: a deployment tool writes another identity into the files of running nodes."""

import asyncio

import pytest

from symphony_doctor.lab import buckets, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.identity import credentials
from tests.measure.remedies import contents
from tests.support import identities
from tests.support.backups import save_words
from tests.support.diagnosing import above_info
from tests.support.fixing import Repairer
from tests.support.program import lab_service
from tests.support.servers import NEWEST, OLDEST, server_of

pytestmark = pytest.mark.cluster

NODES = ("node1", "node2", "node3")


def root_causes(doctor):
    return [finding for finding in above_info(doctor.run("both")[1]) if finding["cause"] is None]


def with_restarts(lab):
    return ("--restart", "--service", lab_service(lab.root), "--temporary-keys", "--yes")


def process_ids(lab):
    return [node.pid for node in Lab.open(lab.root).nodes]


def text_of(done):
    return " ".join((done.stdout + done.stderr).split())


def assert_whole_after_restarts(started_lab, recorded):
    lab = Lab.open(started_lab.root)

    async def restart_and_read():
        await common.stop_all(lab, NODES)
        await common.start_all(lab, NODES)
        await lab.wait_healthy()
        stored = await contents.record(lab)
        async with lab.client("alice") as client:
            await buckets.put(client, f"$KV.{buckets.EXTENSION_BUCKETS[0]}.afterwards", b"x")
        return stored

    assert contents.lost(recorded, asyncio.run(restart_and_read())) == []


def test_id008_fault_in_the_files_of_all_nodes(start):
    """The only root cause advises no restart, and neither `fix` nor `restart` touches a server."""
    lab = start(detached=True)
    doctor = Repairer(lab)
    servers = process_ids(lab)
    former = identities.deploy(lab, NODES)

    (root,) = root_causes(doctor)
    assert (root["code"], root["nodes"]) == ("ID008", list(NODES))
    assert root["detail"].startswith("Do not restart node1, node2 and node3.")
    assert lab.keys.identity.system.key in root["remedies"][0]["title"]
    assert len(root["remedies"]) == 1
    assert doctor.fix(*with_restarts(lab), "--system-key", "--value-of", "node1").returncode == 1
    restart = doctor.call("restart", *doctor.arguments("both"), "--service", lab_service(lab.root), "--yes")
    assert (restart.returncode, "another identity" in text_of(restart)) == (1, True)
    assert process_ids(lab) == servers

    identities.write_later(former)
    assert root_causes(doctor) == []


def test_id008_fault_one_node_has_the_right_files(start):
    """`fix` takes the identity from the minority, because the data has it. It restarts nothing, and has an undo."""
    lab = start(detached=True)
    doctor = Repairer(lab)
    recorded = asyncio.run(contents.record(lab))
    servers = process_ids(lab)
    identities.deploy(lab, ("node1", "node2"))
    assert [(root["code"], root["nodes"]) for root in root_causes(doctor)] == [("ID008", ["node1", "node2"])]

    done = doctor.fix(*with_restarts(lab))
    assert (done.returncode, process_ids(lab)) == (0, servers), text_of(done)
    assert doctor.undo("--yes").returncode == 0
    assert "ID008" in doctor.roots()
    assert doctor.fix("--yes").returncode == 0
    assert_whole_after_restarts(lab, recorded)


def test_the_identity_comes_from_the_newest_backup_that_has_it(start, tmp_path):
    """A later backup has the wrong files. It does not displace the earlier one, whatever the retention."""
    lab = start(detached=True)
    doctor = Repairer(lab)
    recorded = asyncio.run(contents.record(lab))
    backups = tmp_path / "backups"
    passphrase = tmp_path / "passphrase"
    passphrase.write_text("four words are enough\n")
    save = save_words(lab, backups, "--passphrase-file", str(passphrase), "--keep=1", "--yes")
    logins = [f"--repair-creds={lab.credentials_of(name)}" for name in ("symphony", "alice", "bob", "carol")]
    assert doctor.call(*save, *logins).returncode == 0
    identities.deploy(lab, NODES)
    later = doctor.call(*save, *logins)
    assert "no old backup is removed" in text_of(later)
    assert len(list(backups.glob("*/manifest.json"))) == 2

    wrong = tmp_path / "wrong"
    wrong.write_text("these are other words\n")
    refused = doctor.fix("--backup", backups, "--passphrase-file", wrong, "--yes")
    assert (refused.returncode, "ID008" in doctor.roots()) == (1, True)
    done = doctor.fix("--backup", backups, "--passphrase-file", passphrase, "--yes")
    assert done.returncode == 0, text_of(done)
    assert "four words" not in text_of(done)
    assert_whole_after_restarts(lab, recorded)


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, OLDEST])
def test_id009_fault_all_servers_have_started_with_files_that_were_corrected_since(start, version):
    """The servers have kept the streams that they refused, so the repair loses nothing."""
    lab = start(server=server_of(version), detached=True)
    doctor = Repairer(lab)
    recorded = asyncio.run(contents.record(lab))
    former = identities.deploy(lab, NODES)
    asyncio.run(common.stop_all(lab, NODES))
    asyncio.run(common.start_all(lab, NODES))
    assert [root["code"] for root in root_causes(doctor)] == ["ID008", "ID009"]
    asyncio.run(asyncio.sleep(35))  # a server deletes unassigned streams 30 s after its start
    identities.write_later(former)

    (root,) = root_causes(doctor)
    assert (root["code"], root["nodes"]) == ("ID009", list(NODES))
    done = doctor.fix(*with_restarts(lab))
    assert done.returncode == 0, text_of(done)
    assert_whole_after_restarts(lab, recorded)


def test_a_new_system_account_is_the_decision_of_the_operator(start):
    """Users can log in after the move. Its undo would leave all nodes stopped, so it changes nothing."""
    lab = start(detached=True)
    doctor = Repairer(lab)
    recorded = asyncio.run(contents.record(lab))
    servers = process_ids(lab)
    moved = identities.with_new_system_account(lab.keys.identity)
    identities.deploy(lab, NODES, moved)

    (root,) = root_causes(doctor)
    restore, move = root["remedies"]
    assert (restore["title"].split()[0], move["parts"]["condition"]) == (
        "Restore",
        "you have changed system_account on purpose",
    )
    assert (doctor.fix(*with_restarts(lab)).returncode, process_ids(lab)) == (1, servers)
    done = doctor.fix(*with_restarts(lab), "--value-of", "node1", mode="both")
    assert "1. fixed: " in text_of(done)
    assert "stopped node1" in text_of(doctor.call("fix", "log"))

    layout.write_private(lab.system_credentials, credentials(moved.system, "system"))
    servers = process_ids(lab)
    undone = doctor.undo("--service", lab_service(lab.root), "--yes")
    assert (undone.returncode, process_ids(lab)) == (1, servers)
    assert "the cluster would lose its quorum. Nothing was changed" in text_of(undone)
    assert_whole_after_restarts(lab, recorded)


def test_id008_near_miss_and_id009_near_miss_the_same_identity_is_deployed_again(start):
    """The files are newer than the servers, and have the identity of the data."""
    lab = start(detached=True)
    identities.deploy(lab, NODES, lab.keys.identity)
    assert root_causes(Repairer(lab)) == []
