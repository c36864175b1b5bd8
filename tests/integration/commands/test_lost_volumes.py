"""A node in Docker Compose or Kubernetes loses its volume, and the operator types only what the screens offer."""

from __future__ import annotations

import asyncio
import contextlib
import shlex
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count, cycle
from pathlib import Path
from threading import Event

import pytest
from nats.aio.client import Client

from symphony_doctor.lab import buckets, control, http
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from tests.measure.following.screens import Screen, changes, next_offer, transcript_of
from tests.measure.following.symphony import UNAVAILABLE
from tests.support import containers, images, kubernetes
from tests.support.kubernetes import wait
from tests.support.pod_nodes import PODS
from tests.support.program import PROGRAM, doctor
from tests.support.volumes import (
    DATA_ONLY,
    FAILING,
    FILES,
    WIZARD,
    ComposeProject,
    Installation,
    StatefulSet,
    stopped_lab,
)

pytestmark = pytest.mark.cluster

LOST = PODS[2]
BUCKET = buckets.EXTENSION_BUCKETS[0]
MAX_COMMANDS = 3
Install = Callable[[Path, str], Installation]


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Lab:
    return stopped_lab(tmp_path_factory.mktemp("origin") / "lab")


@pytest.fixture(scope="module", params=["compose", "kubernetes"])
def install(request: pytest.FixtureRequest, lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Install]:
    root = tmp_path_factory.mktemp("runtime")
    image = images.save_instance(root / "instance.tar")
    if request.param == "compose":
        if not containers.CAN_RUN or containers.COMPOSE is None:
            pytest.skip(f"{containers.WHY}, and docker-compose")
        with containers.daemon(root / "daemon", "--bridge=none") as daemon:
            daemon.docker("load", "--input", image)
            yield lambda folder, layout: ComposeProject(daemon, lab, folder, layout)
    else:
        if not kubernetes.CAN_RUN:
            pytest.skip(kubernetes.WHY)
        with kubernetes.cluster(root / "cluster") as cluster:
            kubernetes.import_image(cluster.root, image)
            yield lambda folder, layout: StatefulSet(cluster, lab, folder, layout)


@contextlib.asynccontextmanager
async def connected(site: Installation, account: str, node: str) -> AsyncIterator[Client]:
    address = site.address(node)
    # the client would try again for minutes
    if not await http.sends_greeting(address, 4222):
        await asyncio.sleep(0.1)
        raise ConnectionError(f"{node} does not respond")
    async with (
        asyncio.timeout(15),
        control.connected(f"nats://{address}:4222", site.lab.credentials_of(account)) as client,
    ):
        yield client


@contextlib.contextmanager
def writing(site: Installation) -> Iterator[set[str]]:
    """Write new keys through the nodes in turn until the block ends; give those that were acknowledged."""
    acknowledged: set[str] = set()
    ended = Event()

    async def write() -> None:
        numbers = count()
        nodes = cycle(PODS)
        while not ended.is_set():
            with contextlib.suppress(*UNAVAILABLE):
                async with connected(site, "alice", next(nodes)) as client:
                    for _ in range(5):
                        subject = f"$KV.{BUCKET}.written.{next(numbers)}"
                        await buckets.put(client, subject, b"x", within=1)
                        acknowledged.add(subject)
                        await asyncio.sleep(0.1)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(asyncio.run, write())
        try:
            yield acknowledged
        finally:
            ended.set()
        writer.result()


def is_whole(site: Installation) -> bool:
    """Tell whether a client can write through each node, and all servers are healthy and have each bucket."""

    async def look() -> None:
        for node in PODS:
            async with connected(site, "alice", node) as client:
                await buckets.put(client, f"$KV.{BUCKET}.seen", b"x", within=2)
        # this also gives the meta group an entry: while it is idle, NATS 2.10 can call a restarted node not current
        async with connected(site, "bob", LOST) as client:
            await buckets.request(client, "STREAM.CREATE.KV_new", buckets.bucket_config("KV_new", 3), within=5)
            await buckets.request(client, "STREAM.DELETE.KV_new", within=5, attempt=5)
        async with connected(site, "system", PODS[0]) as system:
            health = await control.ping(system, "HEALTHZ", expect=len(PODS))
        unhealthy = {node: health.get(node) for node in PODS if health.get(node, {}).get("status") != "ok"}
        if unhealthy:
            raise LabError(f"HEALTHZ: {unhealthy}")

    try:
        asyncio.run(look())
    except UNAVAILABLE as error:
        print(repr(error))  # noqa: T201
        return False
    return True


async def replicas_of(site: Installation) -> list[dict[tuple[str, str], tuple[int, int]]]:
    """Return for each server the messages and the last sequence of its streams, without mirrors."""
    async with connected(site, "system", PODS[0]) as system:
        servers = await control.streams(system, expect=len(PODS))
    replicas = []
    for node in PODS:
        replicas.append({})
        for account, streams in servers.get(node, {}).items():
            for name, stream in streams.items():
                if "mirror" not in stream["config"]:
                    replicas[-1][account, name] = (stream["state"]["messages"], stream["state"]["last_seq"])
    return replicas


async def keys_of(site: Installation) -> set[str]:
    async with connected(site, "alice", LOST) as client:
        info = await buckets.request(client, f"STREAM.INFO.KV_{BUCKET}", {"subjects_filter": ">"})
    return set(info["state"]["subjects"])


def environment_of(site: Installation) -> dict[str, str]:
    return {**site.environment, "XDG_STATE_HOME": str(site.folder / "state")}


def type_command(site: Installation, command: str) -> Screen:
    """Run a command, and agree to all that it would ask."""
    answers = ["--yes", f"--yes-destructive={LOST}"] if changes(command) else []
    done = doctor(*shlex.split(command), *answers, environment=environment_of(site), directory=site.folder, within=600)
    return Screen(command, done.err + done.out, done.status)


def follow(site: Installation, first: str, until: str = "") -> list[Screen]:
    """Type what the screens offer, up to a repair. With ``until``, stop before an offer that begins with it."""
    screens = [type_command(site, first)]
    while len(screens) < MAX_COMMANDS and not changes(screens[-1].command):
        command = next_offer(screens)
        if command is None or not command.startswith(("run", "fix")) or (until and command.startswith(until)):
            break
        screens.append(type_command(site, command))
    print(transcript_of(screens))  # noqa: T201
    return screens


def lose_volume(site: Installation) -> None:
    site.lose_volume(LOST)
    # one machine has all pods, which is a warning
    arguments = ("run", site.access, "--format=json", "--ignore=K8003")
    is_expected = site.layout != DATA_ONLY

    def is_noticed() -> bool:
        done = doctor(*arguments, environment=environment_of(site), directory=site.folder)
        return bool(done.codes & {"K8001", "CF001"}) == is_expected

    wait(is_noticed, "the state of the new container")


@contextlib.contextmanager
def surviving(site: Installation) -> Iterator[None]:
    """Let clients write during the block. Then require all their keys on three equal replicas, also after restarts."""
    wait(lambda: is_whole(site), "a healthy cluster")
    streams = asyncio.run(replicas_of(site))[0].keys()
    keys = asyncio.run(keys_of(site))
    with writing(site) as acknowledged:
        wait(lambda: bool(acknowledged), "a write")
        yield
        wait(lambda: is_whole(site), "a repaired cluster")
        for node in PODS:
            site.restart(node)
            wait(lambda: is_whole(site), f"a healthy cluster after the restart of {node}")

    def are_equal() -> bool:
        first, *others = asyncio.run(replicas_of(site))
        return first.keys() == streams and others == [first, first]

    wait(are_equal, "three equal replicas")
    assert keys | acknowledged <= asyncio.run(keys_of(site))
    accounts = [{path.name for path in site.volume(node).glob("accounts/*.jwt")} for node in (PODS[0], LOST)]
    assert accounts[0] == accounts[1]


def assert_healthy(site: Installation) -> None:
    arguments = ("run", site.access, "--ignore=K8003", "--wait=1m")
    done = doctor(*arguments, environment=environment_of(site), directory=site.folder)
    assert done.status == 0, done.out


@pytest.mark.parametrize("layout", [WIZARD, FAILING])
def test_a_volume_with_the_configuration_is_rebuilt(install: Install, layout: str, tmp_path: Path) -> None:
    with install(tmp_path, layout).running() as site, surviving(site):
        peers = {path: path.read_bytes() for node in PODS[:2] for path in site.volume(node).glob("*.config")}
        lose_volume(site)

        repair = follow(site, f"run {site.access}")[-1]

        assert repair.says(f"fixed: .*stopped {LOST}; .*; started {LOST}")
        assert repair.flaws == []
        assert_healthy(site)
        assert {path: path.read_bytes() for path in peers} == peers
        assert {(site.volume(LOST) / name).stat().st_uid for name in FILES} == {images.INSTANCE_USER}


def test_a_volume_with_only_the_data_is_filled_again(install: Install, tmp_path: Path) -> None:
    with install(tmp_path, DATA_ONLY).running() as site, surviving(site):
        lose_volume(site)

        screens = follow(site, f"run {site.access}")

        assert [flaw for screen in screens for flaw in screen.flaws] == []
        assert_healthy(site)


def test_a_rebuild_that_was_killed_is_continued(install: Install, tmp_path: Path) -> None:
    """The doctor dies while the container is stopped and has the first of its files."""
    with install(tmp_path, WIZARD).running() as site, surviving(site):
        lose_volume(site)
        repair = next_offer(follow(site, f"run {site.access}", until="fix"))
        command = [PROGRAM, *shlex.split(repair), "--yes"]
        first_file = site.volume(LOST) / "nats.config"
        with subprocess.Popen(command, env=environment_of(site), cwd=site.folder, stdin=subprocess.DEVNULL) as process:
            while not first_file.exists():
                assert process.poll() is None
                time.sleep(0.002)
            process.kill()

        assert follow(site, f"run {site.access}")[-1].command.startswith("fix")

        assert_healthy(site)


def test_containers_that_are_given_by_name_are_rebuilt(install: Install, tmp_path: Path) -> None:
    """The doctor works inside the containers, and learns the name of the blank node from its peers."""
    with install(tmp_path, WIZARD).running() as site, surviving(site):
        lose_volume(site)
        nodes = " ".join(f"--node={site.url(node)}" for node in PODS)

        assert follow(site, f"run {nodes}")[-1].says(f"fixed: .*stopped {LOST}; .*; started {LOST}")

        assert_healthy(site)


def test_an_emptied_file_is_rebuilt_with_the_paths_of_the_container(install: Install, tmp_path: Path) -> None:
    with install(tmp_path, WIZARD).running() as site, surviving(site):
        config = site.volume(LOST) / "nats.config"
        store = site.volume(LOST) / "storage/jetstream"
        inode = store.stat().st_ino
        config.write_text("")

        assert follow(site, f"run {site.access}")[-1].says(f"fixed: .*derived nats.config on {LOST}")

        assert 'store_dir: "storage"' in config.read_text()
        assert store.stat().st_ino == inode
