"""A StatefulSet is scaled down: the way back, the way on, and the safe way with `remove-node`."""

import os
import shlex
import signal
import subprocess
import sys

import pytest

from tests.support import kubernetes
from tests.support.chart import Chart
from tests.support.installation_clients import environment_of
from tests.support.kubernetes import wait
from tests.support.scaling import (
    files_for,
    grow,
    has_peers,
    in_own_namespace,
    keeping_writes,
    paste,
    scale,
    typed,
    wait_for_pods,
    wait_for_routes,
)
from tests.untidy import failpoints

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not kubernetes.CAN_RUN, reason=kubernetes.WHY)]


@pytest.fixture
def site(runtime, tmp_path):
    with in_own_namespace(Chart(*runtime, tmp_path)).running() as running:
        yield running


def diagnosis_with(site, pattern):
    """Return the first diagnosis that matches a pattern, once the servers have noticed a change."""
    screens = []

    def is_shown():
        screens.append(typed(site, "run --ignore=K8003"))
        return screens[-1].says(pattern)

    wait(is_shown, pattern)
    return screens[-1]


def root_causes(screen):
    lines = (line.split() for line in screen.text.splitlines())
    return {words[-1] for words in lines if words and words[0] in {"WARNING", "ERROR", "CRITICAL"}}


def remove_route(site, pod):
    """Paste the command that edits the Secret, with an editor that deletes the route to a pod."""
    screen = diagnosis_with(site, f"Secret symphony: remove {pod}")
    assert not screen.says("--replicas")
    paste(site, screen, "secret", editor=f"sed -i /{pod}/d")
    wait_for_routes(site, without=pod)


def way_on(screen):
    return next(offer for offer in screen.offers if offer.startswith("fix --select K8010"))


def test_k8010_fault_the_way_back_from_two_one_and_no_pods(site):
    """A StatefulSet of three pods is scaled down to two, one and zero, and the printed command scales it back."""
    with keeping_writes(site, 3):
        assert typed(site, "remove-node symphony-2 --yes").says("Keep spec.replicas of StatefulSet symphony at 3")
        for count, pattern in ((2, "scaled down to 2"), (1, "no peer can be removed"), (0, "spec.replicas of .* is 0")):
            scale(site, count)
            screen = diagnosis_with(site, pattern)
            assert root_causes(screen) == ({"K8010"} if count else set())
            assert bool(screen.says("fix --select K8010")) == (count == 2)
            assert screen.says("Helm or GitOps")
            paste(site, screen, "--replicas=3")
            wait_for_pods(site, 3)
            wait(lambda: has_peers(site, 3), "three healthy peers")
    assert typed(site, "run --ignore=K8003 --wait=1m").status == 0


def test_fix_keeps_two_pods_without_credentials(site):
    with keeping_writes(site, 2):
        scale(site, 2)
        screen = diagnosis_with(site, "fix --select K8010")
        assert typed(site, "fix --restart --system-key --temporary-keys --yes").says("Nothing (will be|was) changed")
        assert typed(site, way_on(screen), "--yes", "--yes-destructive=symphony-2").says("no difference")
        remove_route(site, "symphony-2")
    assert root_causes(typed(site, "run --ignore=K8003,QU003 --wait=1m")) == set()


def test_the_removal_of_a_dropped_pod_continues_after_a_kill_at_each_failpoint(site, tmp_path):
    system = f"--creds={site.lab.credentials_of('system')}"
    log = tmp_path / "failpoints"
    with keeping_writes(site, 2):
        scale(site, 2)
        removal = shlex.split(way_on(diagnosis_with(site, "fix --select K8010")))
        killer = [sys.executable, "-P", failpoints.__file__, str(log), "0", "1.0"]
        command = [*killer, *removal, system, "--yes", "--yes-destructive=symphony-2"]
        status = -signal.SIGKILL
        while status == -signal.SIGKILL:
            environment = os.environ | environment_of(site)
            status = subprocess.run(command, env=environment, cwd=site.folder, timeout=600, check=False).returncode
        assert any("cluster.remove-dropped-pods" in point for point in failpoints.kills_in(log))
        remove_route(site, "symphony-2")
    assert root_causes(typed(site, f"run {system} --ignore=K8003,QU003 --wait=1m")) == set()


def test_fix_keeps_three_of_five_pods_whose_routes_the_chart_has_changed(site):
    system = f"--creds={site.lab.credentials_of('system')}"
    with keeping_writes(site, 3):
        grow(site, 5)
        typed(site, f"fix {system} --temporary-keys --yes")
        scale(site, 3)
        site.share(files_for(site, 3))
        screen = diagnosis_with(site, "fix --select K8010")
        assert screen.says("--replicas=5")
        assert typed(site, way_on(screen), system, "--yes", "--yes-destructive=symphony-4").says("no difference")
    assert typed(site, f"run {system} --ignore=K8003 --wait=1m").status == 0


def test_remove_node_leads_from_four_pods_to_three(site, documented):
    command = documented.take("remove-node", {"prod": site.name}).removeprefix("symphony-doctor ")
    removal = f"{command} --creds={site.lab.credentials_of('system')} --yes"
    with keeping_writes(site, 3):
        grow(site, 4)
        assert typed(site, "ok-to-stop symphony-1").says("To scale down, run .*remove-node symphony-3")
        assert typed(site, removal.replace("symphony-3", "symphony-1")).says("Only its last pod can leave")

        paste(site, typed(site, removal), "--replicas=3")
        assert typed(site, removal).says("from nats.config in Secret symphony")
        remove_route(site, "symphony-3")
        wait(lambda: typed(site, removal).says("symphony-3 is removed"), "the end of the removal")
        assert sorted(site.pods()) == ["symphony-0", "symphony-1", "symphony-2"]
    assert typed(site, "run --ignore=K8003 --wait=1m").status == 0
