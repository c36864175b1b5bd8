"""A node in Docker Compose or Kubernetes loses its volume, and the operator types only what the screens offer."""

from __future__ import annotations

import shlex
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from symphony_doctor.lab.cluster import Lab
from tests.measure.following.screens import next_offer
from tests.support import containers, images, kubernetes
from tests.support.installation_clients import (
    LOST,
    assert_healthy,
    environment_of,
    follow,
    surviving,
)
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

Install = Callable[[Path, str], Installation]

REBUILT = f"{LOST}: stop Symphony .*{LOST}: start Symphony .* fixed: "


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


def lose_volume(site: Installation) -> None:
    site.lose_volume(LOST)
    # one machine has all pods, which is a warning
    arguments = ("run", site.access, "--format=json", "--ignore=K8003")
    is_expected = site.layout != DATA_ONLY

    def is_noticed() -> bool:
        done = doctor(*arguments, environment=environment_of(site), directory=site.folder)
        return bool(done.codes & {"K8001", "CF001"}) == is_expected

    wait(is_noticed, "the state of the new container")


@pytest.mark.parametrize("layout", [WIZARD, FAILING])
def test_a_volume_with_the_configuration_is_rebuilt(install: Install, layout: str, tmp_path: Path) -> None:
    with install(tmp_path, layout).running() as site, surviving(site):
        peers = {path: path.read_bytes() for node in PODS[:2] for path in site.volume(node).glob("*.config")}
        lose_volume(site)

        repair = follow(site, f"run {site.access}")[-1]

        assert repair.says(REBUILT)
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

        assert follow(site, f"run {nodes}")[-1].says(REBUILT)

        assert_healthy(site)


def test_an_emptied_file_is_rebuilt_with_the_paths_of_the_container(install: Install, tmp_path: Path) -> None:
    with install(tmp_path, WIZARD).running() as site, surviving(site):
        config = site.volume(LOST) / "nats.config"
        store = site.volume(LOST) / "storage/jetstream"
        inode = store.stat().st_ino
        config.write_text("")

        assert follow(site, f"run {site.access}")[-1].says(f"{LOST}: derive nats.config .* fixed: ")

        assert 'store_dir: "storage"' in config.read_text()
        assert store.stat().st_ino == inode
