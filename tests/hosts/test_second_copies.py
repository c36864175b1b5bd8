"""A node runs under the name of another, and both accept writes to a bucket that has one replica."""

import asyncio
import re
import subprocess

import nats
import pytest

from symphony_doctor.lab import buckets
from tests.measure.following.hosts import Site
from tests.measure.following.seeded import add_single_copy
from tests.support.kubernetes import wait

from .clients import restart_all
from .lab import lab_of_hosts, roots

pytestmark = pytest.mark.cluster

REPAIR = "fix --ssh --restart --system-key --temporary-keys --yes --yes-destructive node3 --timeout 30s"


def set_name(site, name):
    site["node3"].sh(f"sed -i 's/^server_name.*/server_name: {name}/' /opt/symphony/nats.config")


async def put(site, node, key):
    async with site.client("alice", node) as client:
        await buckets.put(client, f"$KV.legacy.{key}", b"value", within=60)


def make_second_copy(site):
    asyncio.run(add_single_copy(site, "node1"))
    set_name(site, "node1")
    site.systemctl("node3", "restart")
    data = site.data_of("node3")
    wait(lambda: list(data.glob("storage/jetstream/*/streams/KV_legacy")), "the second copy")
    asyncio.run(put(site, "node3", "only-on-node3"))


async def read_key(server_command, folder, key):
    """Start a plain server in a folder, and return the value that a key of the bucket has there."""
    server = await asyncio.create_subprocess_exec(*server_command.split(), cwd=folder, stderr=subprocess.PIPE)
    try:
        log = await server.stderr.readuntil(b"Server is ready")
        async with await nats.connect(re.search(r"client connections on (\S+)", log.decode())[1]) as client:
            bucket = await client.jetstream().key_value("legacy")
            return (await bucket.get(key)).value
    finally:
        server.terminate()
        await server.communicate()


def rename_by_hand(site, screen):
    here = site["node1"]
    data = site.data_of("node3")
    # the rebuild of a lost nats.config would rename the server too
    site["node3"].sh("mv /opt/symphony/nats.config /run/nats.config")
    with site.following():
        rebuilt = here.doctor(REPAIR)
    assert list(data.glob("storage/jetstream/*/streams/KV_legacy")), rebuilt.out
    site["node3"].sh("mv /run/nats.config /opt/symphony/nats.config")

    # an operator who corrects the name first is stopped, whether the server runs or not
    set_name(site, "node3")
    stopping = here.doctor("ok-to-stop node3 --ssh --timeout 30s")
    assert (stopping.status, "second copy" in " ".join(stopping.out.split())) == (1, True), stopping.out
    site.systemctl("node3", "stop")
    stopped = here.doctor("run --ssh --timeout 30s").out
    assert "Do not start node3 yet" in " ".join(stopped.split())

    printed_commands = re.findall(r"^ +sudo (.*)", screen, re.MULTILINE)
    site["node3"].sh("\n".join(printed_commands))
    site.follow_services()


def kept_copy(site):
    """Restart the repaired cluster, and return the directory of the second copy, which must be its only finding."""
    here = site["node1"]
    asyncio.run(site.wait_healthy())
    restart_all(site)
    assert roots(here.doctor("run --json --ssh --ignore JS001,DL009 --wait 90s")) == []
    assert "node3 keeps a second copy of KV_legacy" in here.doctor("run --ssh --timeout 30s").out
    (copy,) = site.data_of("node3").glob("storage/second-copies.before-*/*/streams/KV_legacy")
    return copy


def test_fix_renames_the_server_and_keeps_the_second_copy(tmp_path):
    with lab_of_hosts(tmp_path, base=Site) as site:
        make_second_copy(site)
        with site.following():
            done = site["node1"].doctor(f"{REPAIR} --select RT004")
        assert done.status == 0, done.out
        assert any(b"only-on-node3" in block.read_bytes() for block in kept_copy(site).glob("msgs/*.blk"))


def test_the_rename_keeps_what_the_second_copy_has_acknowledged(tmp_path, documented):
    with lab_of_hosts(tmp_path, base=Site) as site:
        here = site["node1"]
        make_second_copy(site)

        assert "systemctl restart" not in here.doctor("run --select RT004").out
        screen = here.doctor("run -v --select RT004 --ssh --timeout 30s").out
        assert "Move the second copy of KV_legacy on node3 aside" in screen

        rename_by_hand(site, screen)
        copy = kept_copy(site)
        documented.run("^mkdir", tmp_path)
        documented.run("^cp", tmp_path, names={"second-copies.before-TIME/ACCOUNT/streams/STREAM": copy})
        on_free_port = documented.take("^nats-server", {"14222": -1}).replace("nats-server", str(site.state.server), 1)
        assert asyncio.run(read_key(on_free_port, tmp_path, "only-on-node3")) == b"value"


@pytest.mark.extended
def test_an_encrypted_meta_log_is_not_taken_for_one_without_second_copies(tmp_path):
    with lab_of_hosts(tmp_path, base=Site) as site:
        for name in site.machines:
            site[name].sh(r"sed -i 's/^jetstream {/&\n  key: example/' /opt/symphony/nats.config")
        restart_all(site)
        make_second_copy(site)

        first_screen = site["node1"].doctor("run --timeout 30s").out
        assert "would delete messages" in " ".join(first_screen.split())
        assert "systemctl restart" not in first_screen
