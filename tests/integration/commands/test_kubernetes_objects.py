"""Faults of a StatefulSet, its Service and its Secret: the first cause names the object, and the screen repairs it."""

import json
import re
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support import kubernetes, scaling
from tests.support.chart import HEADLESS, NEEDS_QUORUM, PING, Chart
from tests.support.installation_clients import assert_healthy, is_whole, surviving, type_command
from tests.support.kubernetes import wait
from tests.support.pod_nodes import PODS

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not kubernetes.CAN_RUN, reason=kubernetes.WHY)]

MANUAL = Path(__file__).parents[3] / "docs" / "containers.md"
HOST_ADVICE = r"systemctl|journalctl|sudo |--ssh|/etc/hosts|firewall|exec .* -- (nc|vi|getent)\b"


@pytest.fixture
def chart(runtime, tmp_path):
    return Chart(*runtime, tmp_path)


@pytest.fixture
def ordered(chart):
    chart.workload["podManagementPolicy"] = "OrderedReady"
    return chart


def typed(site, command, *options):
    screen = type_command(site, " ".join((command, *options)))
    print(f"$ {command}\n{screen.text}")  # noqa: T201
    assert not screen.says(HOST_ADVICE)
    return screen


def causes_of(screen):
    """Return the codes of the root causes, the first one first. All pods of a test share one machine."""
    codes = re.findall(r"(?m)^(?:CRITICAL|ERROR|WARNING)  .* (\w+)$", screen.text)
    return [code for code in dict.fromkeys(codes) if code != "K8003"]


def diagnosis_of(site, code):
    """Return the first diagnosis whose only cause has a code. Kubernetes and the servers need time for a change."""
    screens = []

    def is_shown():
        screens.append(typed(site, f"run {site.access}"))
        return causes_of(screens[-1]) == [code]

    wait(is_shown, code)
    return screens[-1]


def change_object(site, screen):
    """Paste the commands that a screen has for an object."""
    assert screen.says("Helm or GitOps must get the same change")
    commands = re.search(r"(?m)^    ((?:kubectl -n|env) (?:.*&&\n)*.*)", screen.text)[1]
    subprocess.run(["/bin/bash", "-ec", commands], env=site.environment, check=True)


def repair(site, screen):
    """Type the `fix` that follows the change of an object."""
    done = typed(site, screen.line_after_work.command)
    assert not done.says("skipped|failed")
    return done


def require_quorum_for_readiness(site):
    site.patch_container(readinessProbe={"httpGet": NEEDS_QUORUM})
    site.wait_for_rollout()


@pytest.mark.extended
def test_k8008_fault_and_k8012_fault_all_pods_are_deleted_and_the_first_waits_for_a_quorum(ordered):
    """With OrderedReady, one pod waits for a quorum, and keeps its probe after the correction."""
    with ordered.running() as site, surviving(site):
        require_quorum_for_readiness(site)
        site.kubectl("delete", "pods", "--all")
        deadlock = diagnosis_of(site, "K8008")
        assert deadlock.says("podManagementPolicy is OrderedReady, and its readinessProbe needs a quorum")
        change_object(site, deadlock)

        assert diagnosis_of(site, "K8012").says("Pod symphony-0 still has an old revision")
        assert repair(site, deadlock).says("done: Restart symphony-0")
        assert_healthy(site)


def test_k8008_fault_the_service_hides_pods_that_are_not_ready(chart):
    """All pods are deleted, and get no DNS names before they have a quorum."""
    with chart.running() as site, surviving(site):
        require_quorum_for_readiness(site)
        site.kubectl("patch", "service", HEADLESS, "-p", '{"spec":{"publishNotReadyAddresses":false}}')
        site.kubectl("delete", "pods", "--all")
        wait(lambda: typed(site, f"run {site.access}").says("So the cluster cannot start"), "the deadlock")
        change_object(site, diagnosis_of(site, "K8008"))
        assert_healthy(site)


def test_k8011_fault_a_memory_limit_is_too_low_and_no_pod_gets_its_correction(ordered):
    """The limit is 10Mi. The pods are killed, and only new ones get the former limit."""
    with ordered.running() as site, surviving(site):
        site.patch_container(resources={"limits": {"memory": "10Mi"}})
        killed = diagnosis_of(site, "K8011")
        assert killed.says("resources.limits.memory is 10Mi|after a change of K8011 resources")
        assert not typed(site, f"run -v {site.access}").says("CF009")
        change_object(site, killed)
        repair(site, killed)
        site.wait_for_rollout()
        assert_healthy(site)


@pytest.mark.parametrize(
    ("field", "value"),
    [("image", "symphony:missing"), ("readinessProbe", {"httpGet": {**PING, "port": 8081}})],
    ids=["image", "probe"],
)
def test_k8011_fault_a_rollout_sticks(ordered, field, value):
    """The first new pod has an image that does not exist, or a probe for a closed port."""
    ordered.container["imagePullPolicy"] = "Never"
    with ordered.running() as site, surviving(site):
        site.wait_for_rollout()
        site.patch_container(**{field: value})
        stuck = diagnosis_of(site, "K8011")
        assert stuck.says(f"StatefulSet symphony is stuck after a change of K8011 {field}")
        change_object(site, stuck)
        assert repair(site, stuck).says("done: Restart symphony-2")
        assert_healthy(site)


def test_k8014_fault_the_routes_in_the_secret_name_another_service(chart):
    """All pods start with a typo in the name of the Service."""
    with chart.running() as site, surviving(site):
        files = site.shared_files()
        site.share(files | {"nats.config": files["nats.config"].replace(HEADLESS, "symphony-hedless")})
        site.kubectl("delete", "pods", "--all")
        wait(lambda: typed(site, f"run {site.access}").says("only under \\S+ The pods mount"), "pods without routes")
        typo = diagnosis_of(site, "K8014")
        assert typo.says(f"Edit key nats.config of Secret symphony: replace symphony-hedless\\S* with {HEADLESS}")
        change_object(site, typo)

        # the kubelet has not updated the pods yet
        assert diagnosis_of(site, "CF011").says("ERROR .* do not use the present")
        repair(site, typo)
        assert_healthy(site)


@pytest.mark.parametrize(
    "mistake",
    [("delete", "service", HEADLESS), ("set", "selector", "service", HEADLESS, "app=other")],
    ids=["deleted", "selector"],
)
def test_k8015_fault_the_service_gives_the_pods_no_names(chart, mistake):
    """The headless Service is deleted or selects other pods, and then a pod restarts."""
    with chart.running() as site, surviving(site):
        site.kubectl(*mistake)
        site.restart(PODS[2])
        change_object(site, diagnosis_of(site, "K8015"))
        assert_healthy(site)


def test_k8016_fault_a_claim_is_deleted_and_its_pod_gets_a_new_one(chart):
    """The pod still runs, and the gate refuses its stop."""
    with chart.running() as site, surviving(site):
        site.kubectl("delete", "persistentvolumeclaim", f"data-{PODS[2]}", "--wait=false")
        screen = diagnosis_of(site, "K8016")
        assert screen.says(f"data-{PODS[2]} of pod {PODS[2]} was K8016 deleted")
        assert scaling.typed(site, f"ok-to-stop {PODS[2]}").says("a new pod would start without it")
        assert screen.says(f"kubectl -n {site.name} delete pod/{PODS[2]}")
        site.lose_volume(PODS[2])
        assert_healthy(site)


@pytest.mark.parametrize("by_hand", [False, True], ids=["fix", "by hand"])
def test_a_second_pod_takes_the_files_of_a_volume_from_root(chart, by_hand):
    """The pod runs as an ordinary user, and its image has only BusyBox."""
    chart.workload["template"]["spec"]["securityContext"]["fsGroupChangePolicy"] = "OnRootMismatch"
    with chart.running() as site, surviving(site):
        folder = next(site.volume(PODS[2]).rglob("KV_*/msgs"))
        user = folder.stat().st_uid
        # the pod is in the group of root
        subprocess.run(["/bin/chown", "-R", "0:1", folder], check=True)
        subprocess.run(["/bin/chmod", "-R", "go=", folder], check=True)
        site.restart(PODS[2])
        screen = diagnosis_of(site, "JS037")
        assert not screen.says("JS002|are missing")
        if by_hand:
            steps = re.search(
                r"(?m)^ +(kubectl -n \S+ run \S+-chown .*?)( &&)?$", typed(site, f"run -v {site.access}").text
            )
            subprocess.run(["/bin/bash", "-ec", steps[1]], env=site.environment, check=True)
            site.restart(PODS[2])
        else:
            assert typed(site, screen.offers[-1]).says("fixed: ")
        assert {path.stat().st_uid for path in site.volume(PODS[2]).rglob("*.blk")} == {user}
        assert "chown" not in site.kubectl("get", "pods")
        assert_healthy(site)


def test_a_liveness_probe_is_corrected_in_pods_that_only_a_person_replaces(chart):
    chart.workload["updateStrategy"] = {"type": "OnDelete"}
    chart.container["livenessProbe"] = {"httpGet": NEEDS_QUORUM, "initialDelaySeconds": 3600}
    with chart.running() as site, surviving(site):
        screen = diagnosis_of(site, "K8005")
        change_object(site, screen)
        assert repair(site, screen).says("done: Restart symphony-2")
        assert_healthy(site)


def test_k8013_fault_a_quota_forbids_a_pod(chart):
    """A deleted pod cannot be created again."""
    with chart.running() as site:
        wait(lambda: is_whole(site), "a healthy cluster")
        site.kubectl("create", "quota", "pods", "--hard=pods=2")
        site.restart(PODS[2])
        assert diagnosis_of(site, "K8013").says(f"has not created {PODS[2]} .*describe statefulset/symphony")


def test_k8017_fault_no_pod_has_ever_passed_its_probe(chart):
    """The readiness probe asks a closed port."""
    chart.container["readinessProbe"]["httpGet"] = {**PING, "port": 8081}
    with chart.running() as site:
        assert diagnosis_of(site, "K8017").says("is not ready, although its server runs")


def test_a_missing_key_of_the_secret_is_reported_once(chart):
    with chart.running() as site, surviving(site):
        site.kubectl("patch", "secret", "symphony", "-p", '{"data":{"nats.config":null}}')
        site.restart(PODS[2])

        def is_reported_for_all():
            findings = json.loads(type_command(site, f"run --json {site.access}").text.partition("\n")[2])["findings"]
            return [sorted(finding["nodes"]) for finding in findings if finding["code"] == "CF001"] == [[*PODS]]

        site.kubectl("annotate", "pods", "--all", "touched=yes")
        wait(is_reported_for_all, "one finding")
        screen = diagnosis_of(site, "CF001")
        assert screen.says("Restore key nats.config of Secret symphony")
        (site.folder / "nats.config").write_text(site.shared_files()["nats.config"])
        command = re.search(r"kubectl create secret .*", screen.text)[0]
        subprocess.run(["/bin/bash", "-ec", command], env=site.environment, cwd=site.folder, check=True)
        repair(site, screen)
        assert_healthy(site)


def test_the_settings_of_the_manual_survive_the_loss_of_all_pods_and_a_bad_rollout(chart):
    block = re.search(r"```yaml\n(kind: Service\n.*?)```", MANUAL.read_text(), re.DOTALL)[1]
    service, workload = yaml.safe_load_all(block)
    template = workload["spec"].pop("template")
    chart.service = service["spec"] | {"selector": chart.service["selector"]}
    del chart.workload["podManagementPolicy"], chart.container["readinessProbe"]
    chart.workload |= workload["spec"]
    chart.container.update(template["spec"]["containers"][0], imagePullPolicy="Never")
    with chart.running() as site, surviving(site):
        site.wait_for_rollout()
        assert causes_of(typed(site, f"run {site.access} --wait=1m")) == []
        site.kubectl("delete", "pods", "--all")
        wait(lambda: is_whole(site), "a cluster that has started again")

        site.patch_container(image="symphony:missing")
        change_object(site, diagnosis_of(site, "K8011"))
        # no pod keeps the former revision, so `fix` is not needed
        site.wait_for_rollout()
        assert_healthy(site)
