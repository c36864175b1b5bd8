"""The Secret of a StatefulSet gets the identity of another cluster, and one pod starts with it."""

import asyncio

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.identity import create_identity
from tests.support import images, kubernetes
from tests.support.identities import with_identity
from tests.support.installation_clients import BUCKET, assert_healthy, connected, follow, surviving, type_command
from tests.support.kubernetes import wait
from tests.support.pod_nodes import PODS
from tests.support.volumes import DATA_ONLY, StatefulSet, stopped_lab

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not kubernetes.CAN_RUN, reason=kubernetes.WHY)]


@pytest.fixture(scope="module")
def install(tmp_path_factory):
    root = tmp_path_factory.mktemp("runtime")
    lab = stopped_lab(root / "lab")
    with kubernetes.cluster(root / "cluster") as cluster:
        kubernetes.import_image(cluster.root, images.save_instance(root / "instance.tar"))
        yield lambda folder: StatefulSet(cluster, lab, folder, DATA_ONLY)


def other_files(site):
    directory = site.folder / "other"
    directory.mkdir()
    for name, text in site.shared_files().items():
        (directory / name).write_text(text)
    files = with_identity(directory, site.lab.nodes[0], create_identity())
    return {file.name: text for file, text in files.items()}


async def write_through(site, node):
    async with connected(site, "alice", node) as client:
        await buckets.put(client, f"$KV.{BUCKET}.meanwhile", b"x", within=10)


@pytest.mark.parametrize("setting", ["", "http_port: 8222"], ids=["plain", "monitored"])
def test_no_good_pod_gets_the_other_identity_and_the_third_one_returns(install, setting, tmp_path):
    installation = install(tmp_path)
    with (installation.folder / "files" / PODS[0] / "nats.config").open("a") as file:
        file.write(f"\n{setting}\n")
    diagnosis = f"run {installation.access} --ignore=K8003"
    with installation.running() as site, surviving(site):
        site.share(other_files(site))
        site.restart(PODS[2])
        wait(lambda: type_command(site, diagnosis).says("ID009"), "the start of the new pod")

        (first, *_) = follow(site, diagnosis)
        assert first.says(f"Do not restart {PODS[0]} and {PODS[1]}")
        refused = type_command(site, f"fix {site.access} --restart --system-key --temporary-keys")
        assert refused.says("Nothing will be changed")
        for node in PODS[:2]:
            asyncio.run(write_through(site, node))

        site.share(site.shared_files())
        first, *_, repair = follow(site, diagnosis)
        assert first.says(f"{PODS[2]} runs with another identity")
        assert repair.says(f"{PODS[2]}: stop Symphony .* fixed: ")
        assert_healthy(site)


def test_the_data_returns_after_all_pods_have_started_with_the_other_identity(install, tmp_path):
    installation = install(tmp_path)
    with (installation.folder / "files" / PODS[0] / "nats.config").open("a") as file:
        file.write("\nhttp_port: 8222\n")
    diagnosis = f"run {installation.access} --ignore=K8003"
    with installation.running() as site, surviving(site):
        site.share(other_files(site))
        for pod in PODS:
            site.restart(pod)
        wait(lambda: type_command(site, diagnosis).says("run with another identity"), "the start of the new pods")
        first = type_command(site, diagnosis)
        assert first.says("ID008")
        assert not first.says("JS013")

        site.share(site.shared_files())
        follow(site, diagnosis)
        assert_healthy(site)
