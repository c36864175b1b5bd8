"""What the doctor concludes from a StatefulSet and its budget, against the real controllers. The pods only sleep."""

import json
import shlex

import pytest
from msgspec import convert
from msgspec.structs import replace
from symphony_doctor.checks.remedies.charts import turn_rollout_off

from symphony_doctor.api import Seen
from symphony_doctor.formats.services.kubernetes_objects import BudgetObject, PodObject
from symphony_doctor.formats.services.stateful_sets import RevisionObject, StatefulSetObject
from symphony_doctor.testing import changed, healthy, judge
from tests.support.images import IMAGE
from tests.support.kubernetes import CAN_RUN, WHY, cluster, wait
from tests.unit.checks.pods import POD

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not CAN_RUN, reason=WHY)]


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    with cluster(tmp_path_factory.mktemp("strategies")) as found:
        yield found


class Workload:
    """A StatefulSet of three pods that start in order, and whose template has a variable."""

    def __init__(self, kubernetes, name, strategy):
        self.kubectl = kubernetes.kubectl
        self.name = name
        container = {
            "name": "symphony", "image": f"docker.io/library/{IMAGE}", "imagePullPolicy": "Never",
            "command": ["sh", "-c", "sleep 9999"], "env": [{"name": "TEMPLATE", "value": "former"}],
        }  # fmt: skip
        pod = {"terminationGracePeriodSeconds": 0, "containers": [container]}
        spec = {
            "replicas": 3, "serviceName": name, "updateStrategy": strategy, "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": pod},
        }  # fmt: skip
        kubernetes.apply({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": spec})
        self.wait_for_pods()

    def get(self, kind):
        return json.loads(self.kubectl("get", kind, "-l", f"app={self.name}", "-o", "json"))["items"]

    def wait_for_pods(self):
        def are_ready():
            return [pod.status.readiness.status for pod in convert(self.get("pods"), list[PodObject])] == ["True"] * 3

        wait(are_ready, "ready pods")

    def described(self):
        document = json.loads(self.kubectl("get", "statefulset", self.name, "-o", "json"))
        pods = convert(self.get("pods"), list[PodObject])
        revisions = convert(self.get("controllerrevisions"), list[RevisionObject])
        return convert(document, StatefulSetObject).described("symphony", pods, revisions, ())

    def change_template(self):
        self.kubectl("set", "env", f"statefulset/{self.name}", "TEMPLATE=present")
        wait(lambda: self.described().rollout is not None, "a rollout")

    def replace_pod(self, ordinal):
        """Delete a pod, and return the template of its successor."""
        self.kubectl("delete", "pod", f"{self.name}-{ordinal}")
        self.wait_for_pods()
        return self.get("pods")[ordinal]["spec"]["containers"][0]["env"][0]["value"]


def test_a_pod_below_the_partition_gets_the_template_only_after_the_remedy(kubernetes):
    workload = Workload(kubernetes, "partition", {"rollingUpdate": {"partition": 3}})
    workload.change_template()
    assert "partition-0" in workload.described().rollout.pinned_pods
    assert workload.replace_pod(0) == "former"
    (command,) = turn_rollout_off(workload.described()).commands
    kubernetes.kubectl(*command.arguments[1:])
    assert workload.described().rollout.pinned_pods == ()
    assert workload.replace_pod(0) == "present"


def test_a_rollout_under_on_delete_ends_with_its_last_pod(kubernetes):
    workload = Workload(kubernetes, "manual", {"type": "OnDelete"})
    workload.change_template()
    assert [workload.replace_pod(ordinal) for ordinal in range(3)] == ["present"] * 3
    assert workload.described().rollout is None


def test_half_of_three_pods_are_two_evictions(kubernetes):
    workload = Workload(kubernetes, "budget", {})
    labels = {"app": workload.name}
    kubernetes.apply(
        {
            "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "half", "labels": labels},
            "spec": {"maxUnavailable": "50%", "selector": {"matchLabels": labels}},
        }
    )  # fmt: skip
    wait(lambda: workload.get("pdb")[0]["status"]["disruptionsAllowed"] > 0, "the status of the budget")

    def max_evictions():
        return convert(workload.get("pdb")[0], BudgetObject).max_evictions

    assert max_evictions() == 2
    pod = Seen(replace(POD, namespace="default", budgets=Seen(("half",), "budgets"), max_evictions=2), "pod")
    nodes = healthy()
    for node in nodes.nodes:
        nodes = changed(nodes, node.name, pod=pod)
    (finding,) = judge("K8004", nodes).findings
    (command,) = finding.remedies[0].lines
    kubernetes.kubectl(*shlex.split(command)[1:])
    wait(lambda: max_evictions() == 1, "a budget for one eviction")
