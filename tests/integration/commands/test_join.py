"""``join``: one instance with data and nodes of other identities become one cluster, and nothing is lost."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.lab import buckets, sample_data
from symphony_doctor.lab.cluster import Lab
from tests.measure.joining import clients, instance
from tests.measure.joining.instance import Instance
from tests.measure.remedies import contents
from tests.support import sshd
from tests.support.how_to import Documented
from tests.support.program import Done, doctor, killing_service, lab_service
from tests.support.servers import NEWEST, OLDEST, server_of

pytestmark = pytest.mark.cluster


_ON_HOSTS = {"/opt/symphony": "node1", "ssh://node2/opt/symphony": "node2", "ssh://node3/opt/symphony": "node3"}


async def _follow(
    documented: Documented,
    pattern: str,
    one: Instance,
    names: Mapping[str, object] | None = None,
    environment: Mapping[str, str] | None = None,
) -> Done:
    """Run a join of the documentation in the folder of a lab, whose nodes are not services of systemd."""
    more = (*one.lab_options(), "--yes")
    return await asyncio.to_thread(
        documented.run, pattern, one.lab.root, names=names, more=more, environment=environment
    )


@pytest.mark.skipif(sshd.SSHD is None, reason=sshd.WHY)
def test_join_keeps_all_data_and_repairs_a_split_identity(documented: Documented, tmp_path: Path) -> None:
    """node2 ran the setup wizard by itself (ID004), node3 is new and behind SSH. Join is killed once.

    Meanwhile Symphony creates its buckets on each node that runs, and a client publishes.
    """

    async def scenario() -> None:
        with sshd.host(tmp_path / "host") as host:
            async with instance.running(tmp_path / "lab", accounts=2) as one:
                instance.write_strangers(one.lab, "node2")
                nodes = ("node1", "node2", host.url(one.directory("node3")))
                environment = {**os.environ, **host.environment}
                async with clients.busy(one.lab, "alice") as work:
                    await asyncio.to_thread(one.start_and_kill, "Starting node2", *nodes, environment=environment)
                    names = {"n2 n1 n3": " ".join(nodes), "system-of-n2.creds": one.lab.system_credentials}
                    done = await _follow(documented, "join", one, names, environment)
                assert "Continuing the join" in done.out
                assert "Healthy." in done.out
                assert await one.complaints() == []
                assert await clients.missing(one.lab, "alice", work) == set()
                assert _temporary_keys(one, "node2") == []

    asyncio.run(scenario())


def test_a_cluster_that_runs_keeps_its_state_when_the_join_continues(tmp_path: Path) -> None:
    """The join is killed as its nodes start, clients create streams, and the next command names other addresses."""

    async def scenario() -> None:
        async with instance.running(tmp_path / "lab", accounts=1) as one:
            nodes = ("node1", "node2", "node3")
            await asyncio.to_thread(one.start_and_kill, "Starting node2", *nodes)
            for name in nodes:
                await asyncio.to_thread(doctor, "lab", "start", one.directory(name), "--dir", one.lab.root)
            one.reload()
            async with one.lab.client("alice") as client:
                await buckets.create_streams(client, [contents.configuration("NEW", 3)])
                await contents.publish(client, "NEW", 9)
            one.before = await contents.record(one.lab)
            done = await asyncio.to_thread(one.join, *nodes, options=("--yes", "--address", "node2=localhost"))
            assert done.returncode == 0, (done.stdout, done.stderr)
            assert "Registering" not in done.stdout
            assert await one.complaints() == []

    asyncio.run(scenario())


def test_a_rehearsal_names_the_accounts_that_stop_the_join(start: Callable[..., Lab]) -> None:
    lab = start(nodes=1)
    places = [lab.nodes[0].directory, lab.root / "node2", lab.root / "node3"]
    rehearse: tuple[str | Path, ...] = ("join", *places, "--creds", lab.system_credentials, "--dry-run")
    refused = doctor(*rehearse)
    planned = doctor(*rehearse, "--temporary-keys")
    assert (refused.status, "No credentials for" in refused.out) == (1, True), refused.err
    assert (planned.status, "No credentials for" in planned.out) == (0, False), planned.err
    assert not places[1].exists()


@pytest.mark.quick
def test_a_join_that_has_not_made_a_cluster_yet_can_be_undone(tmp_path: Path) -> None:
    """The instance runs as before, with all of its data."""

    async def scenario() -> None:
        async with instance.running(tmp_path / "lab", accounts=1) as one:
            config = (one.directory("node1") / "nats.config").read_bytes()
            await asyncio.to_thread(one.start_and_kill, "Starting node2", "node1", "node2", "node3")
            done = await asyncio.to_thread(one.join, "node1", "node2", "node3", options=("--undo", "--yes"))
            assert done.returncode == 0, (done.stdout, done.stderr)
            assert (one.directory("node1") / "nats.config").read_bytes() == config
            assert not (one.directory("node2") / "nats.config").exists()
            assert await one.complaints() == []
            assert _temporary_keys(one, "node1") == []

    asyncio.run(scenario())


def test_a_finished_join_can_be_undone_with_all_that_is_new(documented: Documented, tmp_path: Path) -> None:
    """Streams that clients created since are on any node, with one replica or three."""

    async def scenario() -> None:
        async with instance.running(tmp_path / "lab", accounts=1) as one:
            instance.write_strangers(one.lab, "node2")
            configs = [(one.directory(each) / "nats.config").read_bytes() for each in ("node1", "node2")]
            await _follow(documented, "--dry-run", one, _ON_HOSTS)
            assert not one.directory("node3").exists()
            await _follow(documented, "--dry-run", one, {**_ON_HOSTS, "--dry-run": ""})
            one.reload()
            async with one.lab.client("alice") as client:
                for number in range(6):
                    name = f"NEW{number}"
                    await buckets.create_streams(client, [contents.configuration(name, 1 if number % 2 else 3)])
                    await contents.publish(client, name, 9)
                    await contents.acknowledge(client, name, 3)
            one.before = await contents.record(one.lab)
            await _follow(documented, "--undo", one, _ON_HOSTS)
            assert [(one.directory(each) / "nats.config").read_bytes() for each in ("node1", "node2")] == configs
            assert not (one.directory("node3") / "nats.config").exists()
            assert not any((one.directory("node2") / "accounts").iterdir())
            one.reload()
            assert [each.name for each in one.lab.nodes if each.pid is not None] == ["node1"]
            assert await one.complaints() == []

    asyncio.run(scenario())


_FOUR = ("node1", "node2", "node3", "node4")


@asynccontextmanager
async def _growing(root: Path, server: Path | None = None) -> AsyncIterator[tuple[Instance, bytes]]:
    """Kill a join of node4 when it would start that node. Yield the cluster, and the former nats.config of node2."""
    lab = await Lab.create(root, nodes=3, user_accounts=1, server=server, detached=True)
    one = Instance(lab)
    try:
        one.before = await contents.record(lab)
        config = (one.directory("node2") / "nats.config").read_bytes()
        service = killing_service(lab.root, "start")
        killed = await asyncio.to_thread(one.join, *_FOUR, options=("--yes", "--service", service))
        assert killed.returncode == -signal.SIGKILL, (killed.stdout, killed.stderr)
        yield one, config
    finally:
        one.reload()
        await one.lab.stop()


async def _start_node4(one: Instance) -> None:
    await asyncio.to_thread(doctor, "lab", "start", one.directory("node4"), "--dir", one.lab.root)
    one.reload()
    await instance.wait_for_peers(one.lab, 4)


@pytest.mark.parametrize("state", ["never started", "is a peer", "is a peer that is down", "becomes a peer"])
@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, OLDEST])
def test_a_node_that_was_just_added_can_be_taken_back(tmp_path: Path, version: str, state: str) -> None:
    """The nodes that were a cluster before go on all the time."""

    async def scenario() -> None:
        async with _growing(tmp_path / "lab", server) as (one, config):
            running = [each.pid for each in one.lab.nodes]
            if state.startswith("is a peer"):
                await _start_node4(one)
            if state == "is a peer that is down":
                await one.lab.stop_node("node4")
            asked = tmp_path / "asked"
            is_peer = tmp_path / "is-peer"
            waits = f"touch {asked}; until [ -e {is_peer} ]; do sleep 0.1; done" if state == "becomes a peer" else ""
            options = ("--undo", "--yes", "--service", lab_service(one.lab.root, waits))
            undoing = asyncio.create_task(asyncio.to_thread(one.join, *_FOUR, options=options))
            if waits:
                while not (asked.exists() or undoing.done()):  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
                await _start_node4(one)
                is_peer.touch()
            done = await undoing

            assert done.returncode == 0, (done.stdout, done.stderr)
            one.reload()
            assert [each.pid for each in one.lab.nodes if each.pid is not None] == running
            assert (one.directory("node2") / "nats.config").read_bytes() == config
            await instance.wait_for_peers(one.lab, 3)
            assert _temporary_keys(one, "node1") == []
            assert await one.complaints() == []

    server = server_of(version)
    asyncio.run(scenario())


@pytest.mark.parametrize("state", ["up", "down"])
def test_a_new_node_with_a_stream_is_not_taken_back(tmp_path: Path, state: str) -> None:
    async def scenario() -> None:
        async with _growing(tmp_path / "lab") as (one, _):
            await _start_node4(one)
            async with one.lab.client("alice") as client:
                await buckets.request(client, "STREAM.CREATE.NEW", contents.configuration("NEW", 4), within=90)
                await contents.publish(client, "NEW", 9)
            await one.lab.wait_healthy(within=90)
            one.before = await contents.record(one.lab)
            if state == "down":
                await one.lab.stop_node("node4")

            refused = await asyncio.to_thread(one.join, *_FOUR, options=("--undo", "--yes"))

            assert refused.returncode == 1, refused.stdout
            assert "node4 has 1 stream of the cluster already" in " ".join(refused.stderr.split())
            one.reload()
            await one.lab.wait_healthy(within=90)
            assert await one.complaints() == []

    asyncio.run(scenario())


def test_a_node_is_replaced_and_two_are_added(documented: Documented, tmp_path: Path) -> None:
    async def scenario() -> None:
        lab = await Lab.create(tmp_path / "lab", nodes=3, user_accounts=0, detached=True)
        one = Instance(lab)
        try:
            one.before = await contents.record(lab)
            await lab.stop_node("node3")
            lab.state.nodes = [each for each in lab.state.nodes if each.address.name != "node3"]
            lab.save()
            await sample_data.wait_settled(lab, ("node1", "node2"))
            await _follow(documented, "--replace", one)
            # the name node3 is used up
            assert (
                "Healthy." in (await _follow(documented, "node5", one, {"node3 node4 node5": "node4 node5 node6"})).out
            )
            assert await one.complaints() == []
            assert len(one.lab.nodes) == 5
        finally:
            one.reload()
            await one.lab.stop()

    asyncio.run(scenario())


def test_the_last_node_of_a_cluster_gets_new_nodes(documented: Documented, tmp_path: Path) -> None:
    """The disks of node2 and node3 are lost. Nothing happens until it is said that they are to be replaced."""

    async def scenario() -> None:
        lab = await Lab.create(tmp_path / "lab", nodes=3, user_accounts=2, detached=True)
        one = Instance(lab)
        try:
            await contents.fill(lab, single_copies=False)
            one.before = await contents.record(lab)
            for name in ("node2", "node3"):
                await lab.stop_node(name)
                shutil.rmtree(one.directory(name))
            lab.state.nodes = [each for each in lab.state.nodes if each.address.name == "node1"]
            lab.save()
            # it forgets the names of the others
            await lab.stop_node("node1")
            await lab.start_node("node1")
            config = (one.directory("node1") / "nats.config").read_bytes()
            nodes = ("node1", "node4", "node5")
            refused = await asyncio.to_thread(one.join, *nodes)
            assert refused.returncode == 2
            assert "--replace node2 --replace node3" in refused.stderr
            assert (one.directory("node1") / "nats.config").read_bytes() == config
            options = ("--yes", "--replace", "node2", "--replace", "node3")
            old = one.directory("node4") / "storage" / "jetstream" / lab.keys.users[0].key / "streams" / "ORDERS"
            old.mkdir(parents=True)
            refused = await asyncio.to_thread(one.join, *nodes, options=options)
            assert "its disk is not lost" in refused.stderr
            shutil.rmtree(one.directory("node4"))
            confirmed = {"--temporary-keys": "--temporary-keys --yes-destructive node2 --yes-destructive node3"}
            assert "Healthy." in (await _follow(documented, "join", one, confirmed)).out
            assert await one.complaints() == []
            again = await asyncio.to_thread(one.join, *nodes, options=options)
            assert "Nothing was changed" in again.stdout, (again.stdout, again.stderr)
        finally:
            one.reload()
            await one.lab.stop()

    asyncio.run(scenario())


@pytest.mark.safety_case(reason="ignored the first state")
@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ('case "$2" in */node2) exit 1;; esac', "node2: cannot start the service"),
        ('rm -rf "$2"/storage/jetstream/*/_js_ "$2"/storage/jetstream/*/streams/S0', "ignored the first state"),
    ],
    ids=["a node does not start", "servers delete streams"],
)
def test_a_cluster_that_does_not_come_up_is_undone(tmp_path: Path, fault: str, reason: str) -> None:
    """The instance runs again without being asked, also with its stream in memory."""

    async def scenario() -> None:
        async with instance.running(tmp_path / "lab", accounts=1) as one:
            async with one.lab.client("alice") as client:
                await buckets.create_streams(client, [{**contents.configuration("TASKS", 1), "storage": "memory"}])
                await contents.publish(client, "TASKS", 9)
                await contents.acknowledge(client, "TASKS", 3)
            one.before = await contents.record(one.lab)
            config = (one.directory("node1") / "nats.config").read_bytes()
            before = f'if [ "$1" = start ] && grep -q "^cluster" "$2/nats.config"; then {fault}; fi'
            options = ("--yes", "--service", lab_service(one.lab.root, before))
            done = await asyncio.to_thread(one.join, "node1", "node2", "node3", options=options)
            said = " ".join(done.stderr.split())
            assert (done.returncode, reason in said, "The join was undone" in said) == (1, True, True), done
            assert (one.directory("node1") / "nats.config").read_bytes() == config
            assert await one.complaints() == []
            assert _temporary_keys(one, "node1") == []
            async with one.lab.client("alice") as client:
                await contents.publish(client, "TASKS", 1)
                assert (await buckets.request(client, "STREAM.INFO.TASKS"))["state"]["messages"] == 10

    asyncio.run(scenario())


def test_an_account_that_loses_its_jwt_during_an_interruption_is_not_omitted(tmp_path: Path) -> None:
    """The join is undone, the next plan refuses, and its command lets the join pass. The store is a link."""

    async def scenario() -> None:
        async with instance.running(tmp_path / "lab", accounts=1) as one:
            nodes = ("node1", "node2", "node3")
            account = one.lab.keys.users[0].key
            store = one.directory("node1") / "storage" / "jetstream"
            await asyncio.to_thread(one.start_and_kill, "Stopping node2", *nodes)
            await one.lab.stop_node("node1")
            (one.directory("node1") / "accounts" / f"{account}.jwt").unlink()
            store.symlink_to(store.rename(tmp_path / "volume"))
            stored = {path.name for path in (store / account / "streams").iterdir()}

            done = await asyncio.to_thread(one.join, *nodes)
            said = " ".join(done.stderr.split())
            assert (done.returncode, "has not loaded" in said, "The join was undone" in said) == (1, True, True), done
            done = await asyncio.to_thread(one.join, *nodes)
            assert (done.returncode, account in done.stderr) == (2, True), done
            move = await asyncio.create_subprocess_shell(done.stderr.splitlines()[-1])
            assert await move.wait() == 0
            done = await asyncio.to_thread(one.join, *nodes)
            assert (done.returncode, "Healthy." in done.stdout) == (0, True), done
            assert {path.name for path in store.parent.glob(f"jetstream.{account}/streams/*")} == stored

    asyncio.run(scenario())


def _temporary_keys(one: Instance, node: str) -> list[str]:
    """Return the user accounts in whose JWT a signing key is left: the lab gives them none."""
    users = {each.key for each in one.lab.keys.users}
    jwts = [decode(each.read_text()) for each in (one.directory(node) / "accounts").glob("*.jwt")]
    return [each.name for each in jwts if each.subject in users and each.signing_keys]
