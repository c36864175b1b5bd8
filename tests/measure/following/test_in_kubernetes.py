"""Generated mistakes in Kubernetes are repaired, and the operator follows and judges screens as described."""

from __future__ import annotations

import re
from random import Random

import pytest

from . import manifests
from .advice import unusable_advice
from .deployments import is_deployment_seed
from .object_mistakes import Objects, draw_edit, has_object_mistake, sign_of
from .screens import Line, Screen, next_line
from .seeded import DONE, follow_seed
from .shapes import KUBERNETES, KUBERNETES_SEEDS, ORDERED_READY, QUORUM_PROBES, draw_shape
from .workplaces import JUMP, KUBECTL, draw_workplace

SEEDS = KUBERNETES_SEEDS[:200]
SCALE = "kubectl -n prod scale statefulset symphony --replicas=3"
FIX = "symphony-doctor fix --kubernetes prod --restart"

REPAIRED = {
    400011: "a key of the shared nats.config is misspelt, and one pod is deleted",
    400012: "a StatefulSet is scaled down beside a single copy",
}
TEMPTING_RESTARTS = {
    400273: "a pod hangs while a rollout with too little memory is stuck",
    400275: "the shared Secret gets a certificate of another CA",
}


@pytest.mark.cluster
@pytest.mark.parametrize("seed", REPAIRED, ids=REPAIRED.get)
def test_an_operator_with_only_kubectl_repairs_the_mistakes(seed, tmp_path):
    trial = follow_seed(seed, tmp_path, tmp_path / "screens.log", judges_screens=True)
    assert (trial.result, trial.judgement.lines) == (DONE, []), trial.explanation
    assert trial.written


@pytest.mark.cluster
@pytest.mark.parametrize("seed", TEMPTING_RESTARTS, ids=TEMPTING_RESTARTS.get)
def test_no_pod_is_replaced_before_the_mistake_in_an_object_is_corrected(seed, tmp_path):
    trial = follow_seed(seed, tmp_path, tmp_path / "screens.log", judges_screens=True)
    assert trial.result == DONE, trial.explanation
    assert not trial.judgement.false_claims, trial.explanation


@pytest.mark.quick
def test_only_the_seeds_of_kubernetes_draw_it():
    for seed in (*range(399_900, 400_000), *range(500_000, 500_100)):
        assert draw_shape(seed).place != KUBERNETES
        assert not has_object_mistake(seed)
    assert {(draw_shape(seed).place, draw_workplace(seed, JUMP).role) for seed in SEEDS} == {(KUBERNETES, KUBECTL)}


@pytest.mark.quick
def test_each_value_of_the_chart_is_drawn_and_each_chart_can_start():
    charts = [draw_shape(seed).chart for seed in SEEDS]
    counts = {part: len({chart.values[part] for chart in charts}) for part in charts[0].values}
    assert counts == {"policy": 2, "readiness": 4, "liveness": 3, "files": 2, "user": 2}
    assert not [chart for chart in charts if chart.policy == ORDERED_READY and chart.readiness in QUORUM_PROBES]


@pytest.mark.quick
def test_each_kind_of_mistake_in_an_object_is_drawn_and_changes_it():
    def objects_of(shape):
        return Objects(shape, manifests.stateful_set(shape, "/etc", "/var"), manifests.headless_service())

    fields = set()
    for seed in filter(has_object_mistake, SEEDS):
        assert not is_deployment_seed(seed)
        objects = objects_of(draw_shape(seed))
        fields.add(draw_edit(objects, Random(seed)).field)
        assert objects != objects_of(objects.shape)
    assert len(fields) == 10


@pytest.mark.quick
def test_a_root_cause_must_name_both_the_object_and_the_field():
    sign = sign_of("StatefulSet symphony", r"spec\.replicas")
    assert re.search(sign, "spec.replicas of StatefulSet symphony is 2")
    assert not re.search(sign, "StatefulSet symphony has 2 pods")


def _changes(text):
    screen = Screen("run", text)
    changes = screen.object_changes(draw_shape(SEEDS[0]).explains, next_line([screen]))
    return [(str(change.line), str(change.sequel)) for change in changes]


@pytest.mark.quick
@pytest.mark.parametrize("sequel", [f" && {FIX}", f" &&\n    {FIX}", f" \\\n    && {FIX}", f"\n  Then run `{FIX}`"])
def test_the_command_of_the_doctor_is_typed_after_that_of_kubectl(sequel):
    text = f"  Fix: Scale up\n    {SCALE}{sequel}\n"
    assert _changes(text) == [(SCALE, FIX)]
    assert Screen("run", text).offers == []


@pytest.mark.quick
def test_the_command_of_the_doctor_can_stand_above_that_of_kubectl():
    summary = "WARNING   3 of 3 nodes run on machine machine-1   K8003\n"
    assert _changes(f"{summary}\nNext: Scale up\nThen: Run `{FIX}`\n  {SCALE}\n") == [(SCALE, FIX)]


@pytest.mark.quick
def test_a_diagnosis_can_follow_kubectl_and_another_finding_names_no_command_for_it():
    waiting = "symphony-doctor run --wait 2m"
    other = f"WARNING  Another problem\n  Then: Run `{FIX}`\n"
    assert _changes(f"ERROR  Scaled down\n  Then: Run `{waiting}`\n    {SCALE}\n{other}") == [(SCALE, waiting)]
    assert _changes(f"ERROR  Scaled down\n    {SCALE}\n{other}") == [(SCALE, "None")]


@pytest.mark.quick
def test_a_continued_command_of_kubectl_is_pasted_whole():
    command = "kubectl -n prod patch service symphony-headless \\\n      -p '{}'"
    assert _changes(f"    {command}\n  Change the chart too.\n") == [(command, "None")]


@pytest.mark.quick
@pytest.mark.parametrize(
    "text",
    [
        "  kubectl -n prod describe pod symphony-0\n  kubectl -n prod get pods\n  kubectl -n prod logs symphony-0\n",
        "  kubectl -n prod edit secret symphony-config\n",
        "  kubectl -n prod set image pod/symphony-0 symphony=symphony:1\n",
        f"  {FIX}\n  By hand:\n    {SCALE}\n",
        "WARNING  Service symphony spreads connections   K8006\n  kubectl -n prod patch service symphony -p '{}'\n",
    ],
)
def test_other_commands_of_kubectl_are_not_pasted(text):
    assert _changes(text) == []


@pytest.mark.quick
def test_a_command_of_kubectl_that_fails_cannot_be_pasted():
    line = Line("kubectl", "-n prod scale")
    assert not Screen(line.command, "error: required flag", 1, line.launcher).has_started


@pytest.mark.quick
@pytest.mark.parametrize(
    ("row", "is_usable"),
    [
        ("sudo systemctl start symphony", False),
        ("Add the name to DNS or to /etc/hosts", False),
        ("symphony-doctor run --ssh", False),
        ("kubectl -n prod exec symphony-0 -- nc -vz symphony-1 6222", False),
        ("kubectl -n prod exec -it symphony-0 \\\n -- vi /opt/symphony/nats.config", False),
        ("kubectl -n prod exec symphony-0 -- sh -c 'cd /opt && ss -ltn | grep 4222'", False),
        ("kubectl -n prod exec symphony-0 -- sh -c 'if [ -d a ]; then mv a b; fi' && symphony-doctor run", True),
        ("Check it with `kubectl -n prod exec symphony-0 -- ls -l /opt`.", True),
    ],
)
def test_advice_that_needs_a_host_or_a_further_program_is_false(row, is_usable):
    assert (list(unusable_advice(Screen("run", row))) == []) == is_usable
