"""Pods crash without their nats.config, and the kubelet delays their next start also after the file is back."""

import pytest

from tests.support import images, kubernetes
from tests.support.installation_clients import assert_healthy, surviving, type_command
from tests.support.kubernetes import wait
from tests.support.pod_nodes import PODS
from tests.support.volumes import FAILING, StatefulSet, stopped_lab

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not kubernetes.CAN_RUN, reason=kubernetes.WHY)]

RESTARTS = 4
"""After so many restarts, the kubelet waits for more than a minute."""


@pytest.fixture
def installation(tmp_path):
    lab = stopped_lab(tmp_path / "lab")
    with kubernetes.cluster(tmp_path / "cluster") as cluster:
        kubernetes.import_image(cluster.root, images.save_instance(tmp_path / "instance.tar"))
        (tmp_path / "site").mkdir()
        yield StatefulSet(cluster, lab, tmp_path / "site", FAILING)


def all_wait_after(site, restarts):
    """Tell whether each pod is in CrashLoopBackOff, after at least so many restarts."""
    statuses = "{.items[*].status.containerStatuses[0]"
    counts = site.kubectl("get", "pods", "-o", f"jsonpath={statuses}.restartCount}}").split()
    reasons = site.kubectl("get", "pods", "-o", f"jsonpath={statuses}.state.waiting.reason}}").split()
    return reasons == ["CrashLoopBackOff"] * len(PODS) and min(map(int, counts)) >= restarts


def test_fix_starts_the_pods_once_their_files_are_back(installation):
    with installation.running() as site, surviving(site):
        options = f"{site.access} --debug-pods --ignore=K8003"
        files = [site.volume(pod) / "nats.config" for pod in PODS]
        for pod, file in zip(PODS, files, strict=True):
            file.rename(file.with_suffix(".away"))
            site.restart(pod)
        for restarts in (2, RESTARTS):
            wait(lambda restarts=restarts: all_wait_after(site, restarts), "the crashes of all pods")

        for file in files:
            file.with_suffix(".away").rename(file).touch()

        assert type_command(site, f"run {options}").says("its files have changed since it ended")
        assert type_command(site, f"fix {options} --restart").says("done: Start symphony-")
        assert_healthy(site)
