"""``restart`` on a real cluster: what it refuses, where it stops, and how it continues."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from symphony_doctor.changes.session.lock import locked
from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from tests.support.program import Done, doctor, lab_service
from tests.untidy import reading

pytestmark = pytest.mark.cluster

NODES = ("node1", "node2", "node3")


@pytest.fixture
def root(tmp_path: Path) -> Iterator[Path]:
    lab = asyncio.run(Lab.create(tmp_path / "lab", nodes=3, user_accounts=1, detached=True))
    yield lab.root
    asyncio.run(Lab.open(lab.root).stop())


def restart(root: Path, *options: str, service: str = "", nodes: tuple[str, ...] = NODES) -> Done:
    return doctor(
        "restart", *(f"--node={root / each}" for each in nodes), f"--creds={Lab.open(root).system_credentials}",
        "--service", service or lab_service(root),
        f"--journal={root}/journal", "--timeout=30s", "--wait=10m", *options, within=900,
    )  # fmt: skip


def processes(root: Path) -> dict[str, int | None]:
    return {node.name: node.pid for node in Lab.open(root).nodes}


def states(done: Done) -> dict[str, str]:
    return {each["name"]: each["state"] for each in done.report["nodes"]}


async def create(root: Path, name: str, storage: str) -> str:
    """Create a stream with one replica and one message, and return its node."""
    async with Lab.open(root).client("alice") as client:
        config = {"name": name, "subjects": [name], "storage": storage, "num_replicas": 1}
        created = await buckets.request(client, f"STREAM.CREATE.{name}", config, within=90)
        await buckets.put(client, name, b"one", within=90)
    return str(created["cluster"]["leader"])


async def leaders(root: Path) -> set[str]:
    """Return the leaders of the streams that have followers."""
    copies = (copy for held in (await reading.replicas(Lab.open(root))).values() for copy in held.values())
    found = {each["cluster"].get("leader", "") for each in copies if each["config"]["num_replicas"] > 1}
    assert found
    return found


@pytest.mark.quick
def test_only_the_named_node_restarts(root: Path) -> None:
    before = processes(root)
    done = restart(root, "node2", "--yes", "--allow-pause", "--json")
    assert done.status == 0, done.out + done.err
    assert [(name, pid is None) for name, pid in processes(root).items() if pid != before[name]] == [("node2", False)]


def test_it_stops_at_a_node_that_does_not_return_and_continues_there(root: Path) -> None:
    """The command breaks the store of the second node: its server exits with a fatal line."""
    before = processes(root)
    ran = root / "ran"
    command = (
        f"echo {{node}} >> {ran}; cd {{directory}}; "
        f'[ "$(wc -l < {ran})" -ne 2 ] || {{ mv storage kept; touch storage; }}'
    )
    stopped = restart(root, "--yes", "--json", "--run", command)

    first, second = ran.read_text().split()
    (third,) = {*NODES} - {first, second}
    assert stopped.status == 1, stopped.err
    assert states(stopped) == {first: "restarted", second: "failed", third: "planned"}
    assert "Its log ends with: Can't start JetStream" in stopped.report["message"]
    between = processes(root)
    assert (between[second], between[third]) == (None, before[third])

    (root / second / "storage").unlink()
    (root / second / "kept").rename(root / second / "storage")
    done = restart(root, "--yes", "--json", "--run", command)

    assert done.status == 0, done.err
    assert states(done) == {first: "skipped", second: "restarted", third: "restarted"}
    assert ran.read_text().split() == [first, second, third]
    after = processes(root)
    assert after[first] == between[first]
    assert all(after[name] not in {None, before[name]} for name in NODES)
    assert {*states(restart(root, "--dry-run", "--json", "--run", command)).values()} == {"planned"}
    assert "no step that can be undone" in doctor("fix", "undo", "--yes", f"--journal={root}/journal").err


def test_nothing_stops_without_consent_the_lock_and_the_right_service(root: Path) -> None:
    before = processes(root)
    ran = root / "ran"
    holder = asyncio.run(create(root, "CACHE", "memory"))
    other = next(each for each in NODES if each != holder)

    refused = restart(root, "--yes", "--json")
    assert (refused.status, states(refused)[holder]) == (1, "refused"), refused.err
    assert "--allow-pause" in refused.report["message"]
    unconfirmed = restart(root, holder, "--yes", "--allow-pause")
    assert unconfirmed.status == 1
    assert "the messages of memory stream CACHE" in " ".join(unconfirmed.out.split())
    assert f"--yes-destructive {holder}" in unconfirmed.out
    assert "use --yes" in restart(root, other).err
    assert "would restart both" in restart(root, other, "--yes", service="echo {action}").err
    assert "cannot be restarted from here" in restart(root, other, "--yes", nodes=(holder,)).err
    with locked([root / holder]):
        assert "another symphony-doctor is running" in restart(root, other, "--yes").err
    idle = restart(root, other, "--yes", "--run", f"touch {ran}", service="echo {action} {node}")
    assert idle.status == 1
    assert f"{other} was not stopped: `echo stop {other}` does not stop it" in idle.out
    assert not ran.exists()
    assert processes(root) == before


def test_leaders_have_moved_when_the_node_stops(root: Path) -> None:
    """The service command does nothing, so only the doctor can have moved them. It notices the old server."""
    lab = Lab.open(root)
    plan = restart(root, "--dry-run").out
    (leader,) = (name for name in NODES if f"3. {name} (meta leader)" in plan)
    credentials = (f"--repair-creds={lab.credentials_of(each)}" for each in ("alice", "symphony"))

    done = restart(root, leader, "--yes", *credentials, service="echo {action} {node}")

    assert done.status == 1
    assert f"{leader} was not restarted" in done.out
    assert f"{leader} (meta leader)" not in restart(root, "--dry-run").out
    assert "to move" not in done.out
    assert leader not in asyncio.run(leaders(root))


@pytest.mark.safety
def test_a_node_that_lost_its_only_copy_stops_the_restart(root: Path) -> None:
    holder = asyncio.run(create(root, "ONLY", "file"))
    command = "rm -r {directory}/storage/jetstream/*/streams/ONLY/msgs"
    done = restart(root, holder, "--yes", "--allow-pause", "--wait=30s", "--run", command)
    assert done.status == 1
    assert "stream ONLY had 1 messages" in done.out


@pytest.mark.safety
def test_after_a_failed_command_its_node_starts_again_and_no_second_node_stops(root: Path) -> None:
    before = processes(root)
    failed = restart(root, "--yes", "--json", "--run", "echo no such package; exit 100")
    assert failed.status == 1
    assert "the command failed with status 100\n  no such package" in failed.report["message"]
    assert sorted(states(failed).values()) == ["failed", "planned", "planned"]
    restarted = {name: pid for name, pid in processes(root).items() if pid != before[name]}
    assert [(states(failed)[name], pid is None) for name, pid in restarted.items()] == [("failed", False)]


@pytest.mark.safety
def test_a_node_stays_stopped_after_a_failed_command_if_its_start_would_lose_data(root: Path) -> None:
    """Under another name, the server would delete its streams."""
    config = root / "node2" / "nats.config"
    original = config.read_text()
    failed = restart(root, "node2", "--yes", "--run", f"sed -i '/^server_name/s/node2/other/' {config}; exit 100")
    assert (failed.status, processes(root)["node2"]) == (1, None)
    assert " stays stopped: " in failed.out
    assert failed.out.splitlines()[-1].startswith("  symphony-doctor run ")
    config.write_text(original)
    before = processes(root)
    refused = restart(root, "node1", "--yes", "--allow-pause", "--allow-unknown")
    assert (refused.status, processes(root)) == (1, before)
    assert "Quorum" in refused.out
    assert restart(root, "node2", "--yes").status == 0
    assert None not in processes(root).values()


def test_doctors_without_a_common_directory_stop_nodes_one_at_a_time(root: Path) -> None:
    """Each has only its own node and journal. A stop that begins first waits long enough for the other to overlap."""
    overlap = root / "overlap"
    hook = f'[ "$1" != stop ] || {{ mkdir {root}/stopping || touch {overlap}; sleep 15; rmdir {root}/stopping; }}'
    service = lab_service(root, hook)

    def restart_alone(name: str) -> Done:
        options = (name, "--yes", "--allow-pause", f"--journal={root}/journal-{name}")
        return restart(root, *options, service=service, nodes=(name,))

    before = processes(root)
    with ThreadPoolExecutor() as pool:
        results = list(pool.map(restart_alone, NODES[1:]))
    assert not overlap.exists()
    # the second one restarts its node later, or finds the first node still down
    assert sorted(done.status for done in results) in ([0, 0], [0, 1]), [done.out + done.err for done in results]
    restarted = [name for name, pid in processes(root).items() if pid not in {before[name], None}]
    assert restarted == [name for name, done in zip(NODES[1:], results, strict=True) if done.status == 0]
