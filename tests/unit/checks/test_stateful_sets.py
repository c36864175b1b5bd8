"""K8008 and K8011 to K8017: the StatefulSet, its pods and their servers are compared."""

from __future__ import annotations

import pytest
from msgspec import convert
from msgspec.structs import replace
from symphony_doctor.checks.remedies.charts import change_template
from symphony_doctor.checks.remedies.routes import correct_route

from symphony_doctor.api import (
    ContainerExit,
    Missing,
    Operation,
    PodMount,
    Probe,
    Reason,
    Remedy,
    Restart,
    Seen,
    Severity,
    Start,
)
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.gating import Gating
from symphony_doctor.formats.services.kubernetes_objects import PodObject
from symphony_doctor.formats.services.stateful_sets import RevisionObject, StatefulSetObject
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.kubernetes import GoverningService, Rollout, StatefulSet
from symphony_doctor.model.log import FatalLine, FatalReason
from symphony_doctor.model.server import Health, Running
from symphony_doctor.model.stateful_sets import has_never_had_quorum
from symphony_doctor.output.reports.text.screen import to_screen
from symphony_doctor.remedies.containers import start_pod
from symphony_doctor.safety.gate import Gate, RefusalKind
from symphony_doctor.safety.rollouts import rollout_after_start
from symphony_doctor.testing import NOW, changed, healthy, installed_checks, judge
from symphony_doctor.testing.parts import log
from symphony_doctor.workflows.fix.restarts import effective_operation, restarts_for
from tests.unit.forbidding import only_copy_in_memory

from .judging import only, silent, skipped
from .node_data import down, holding, known_streams, single
from .pods import POD

CODES = ("K8008", "K8011", "K8012", "K8013", "K8014", "K8015", "K8016", "K8017")
PODS = ("symphony-0", "symphony-1", "symphony-2")
PING = Probe("/api/v1/ping", 30, needs_quorum=False, field="readinessProbe", delay=10)
READY = replace(PING, path="/api/v1/ready", needs_quorum=True)
SERVICE = GoverningService(exists=True, is_headless=True, selects_pods=True, publishes_unready_pods=True)
STATEFUL_SET = StatefulSet(
    "prod",
    "symphony",
    "symphony",
    3,
    PODS,
    selector=(("app", "symphony"),),
    service_name="headless",
    service=Seen(SERVICE, "service"),
    ready_probes=(PING,),
    memory_limit="2Gi",
)
UNREADY = {"is_ready": False, "unready_since": NOW - 300}
OUT_OF_MEMORY = ContainerExit("OOMKilled", 137, NOW - 5, out_of_memory=True)
KILLED = {**UNREADY, "waiting": "CrashLoopBackOff", "last_exit": OUT_OF_MEMORY}
NO_IMAGE = {**UNREADY, "waiting": "ImagePullBackOff"}
ROLLOUT_CONTINUES = "The stalled rollout of the StatefulSet then restarts node2 and node3, without a safety check"
SECRET = PodMount("/etc/symphony", "secret", "files", is_persistent=True)


def chart(first=None, domain="headless.prod", **desired):
    """Return a healthy cluster in a StatefulSet with the ``desired`` fields. ``first`` has those of the first pod."""
    cluster = healthy()
    stateful_set = Seen(replace(STATEFUL_SET, **desired), "statefulset")
    pod_names = dict(zip((node.name for node in cluster.nodes), PODS, strict=True))
    for node in cluster.nodes:
        name = pod_names[node.name]
        fields = {"name": name, "machine": name, "is_ready": True, "mounts": (*POD.mounts, SECRET)}
        fields |= (first or {}) if name == PODS[0] else {}
        routes = []
        for route in node.configured_routes.value:
            address = f"{pod_names[route.targets[0]]}.{domain}.svc:6222"
            probe = route.probe if domain == "headless.prod" else Missing.of(Reason.UNRESOLVED, address)
            routes.append(replace(route, address=address, probe=probe))
        cluster = changed(
            cluster,
            node.name,
            pod=Seen(replace(POD, stateful_set=stateful_set, **fields), "pod"),
            configured_routes=replace(node.configured_routes, value=tuple(routes)),
            nats_config=replace(node.nats_config, where="/etc/symphony/nats.config"),
            directory=f"k8s://prod/{name}/etc/symphony",
        )
    return cluster


def commands_of(finding):
    return "\n".join(finding.remedies[0].lines)


def with_service(**fields):
    return chart(service=Seen(replace(SERVICE, **fields), "service"))


@pytest.mark.parametrize("code", CODES)
def test_k8011_absent_and_k8012_absent_and_k8013_absent_and_k8014_absent_and_k8015_absent(code):
    """Ready pods with the present template, and nodes that run in no pod."""
    assert silent(code, chart())
    assert silent(code, healthy())


def test_k8016_absent_and_k8017_absent():
    """Ready pods with bound claims."""
    assert silent("K8016", chart())
    assert silent("K8017", chart())


@pytest.mark.parametrize("code", ["K8011", "K8012", "K8013", "K8014", "K8015"])
def test_an_unknown_stateful_set_is_not_healthy(code):
    cluster = chart()
    denied = Missing.of(Reason.KUBERNETES_PERMISSION, "kubectl get statefulsets", "list statefulsets -n prod")
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, pod=Seen(replace(node.pod.value, stateful_set=denied), "pod"))
    assert "list statefulsets" in skipped(code, cluster)


def test_a_possible_deadlock_is_a_warning_with_the_patch_and_its_cost():
    finding = only("K8008", chart(starts_in_order=True, ready_probes=(READY,)))
    assert finding.severity is Severity.WARNING
    assert not finding.explains
    assert '"readinessProbe":{"httpGet":{"path":"/api/v1/ping"}}' in commands_of(finding)
    assert finding.remedies[0].costs == ("This restarts node1, node2 and node3",)


def test_a_short_screen_keeps_the_command_for_the_first_object():
    """The second fault leaves too little room for all steps."""
    cluster = chart(KILLED, starts_in_order=True, ready_probes=(READY,))
    screen = to_screen(replace(diagnose(installed_checks(), cluster), is_interactive=True), width=60)
    assert "kubectl -n prod " in screen.partition("K8008")[0]


@pytest.mark.parametrize(
    ("former", "rollout", "words"),
    [
        ("", None, "--limits=memory=4096Mi"),
        ("1Gi", Rollout(3, ("resources",)), "--limits=memory=4096Mi"),
        ("3Gi", None, "--limits=memory=3Gi"),
        ("3Gi", Rollout(3, ("resources",)), "rollout undo statefulset/symphony --to-revision=3"),
    ],
)
def test_a_memory_limit_only_rises(former, rollout, words):
    assert words in commands_of(only("K8011", chart(KILLED, former_memory_limit=former, rollout=rollout)))


def test_k8011_near_miss_the_rollout_is_not_the_reason():
    """It has only restarted the pods, or has not reached the failing one, or its pod has just started."""
    assert "change of image" in only("K8011", chart(NO_IMAGE, rollout=Rollout(1, ("image",)))).title
    assert silent("K8011", chart(NO_IMAGE, rollout=Rollout(1, ())))
    assert silent("K8011", chart({**NO_IMAGE, "is_outdated": True}, rollout=Rollout(1, ("image",))))
    assert silent("K8011", chart({**UNREADY, "unready_since": NOW - 12}, rollout=Rollout(1, ("readinessProbe",))))


def test_k8012_near_miss_an_outdated_pod_works_or_has_the_same_limit():
    """It waits for its turn in a rollout, or a new pod would fail in the same way."""
    outdated = {"is_outdated": True, "outdated_fields": ("image",)}
    assert "old revision" in only("K8012", chart({**NO_IMAGE, **outdated})).title
    assert silent("K8012", chart(outdated))
    assert silent("K8012", chart({**UNREADY, **outdated}))
    assert silent("K8012", chart({**KILLED, **outdated}))


def test_a_corrected_limit_is_not_advised_again():
    cluster = chart({**KILLED, "is_outdated": True}, memory_limit="4Gi")
    cluster = changed(cluster, "node1", running=Seen(Running(up=False, how="its container does not run"), "pod"))
    (root,) = diagnose(installed_checks(), cluster).roots
    assert root.code == "K8012"
    assert "kubectl -n prod delete pod symphony-0" in commands_of(root.finding)


def test_k8013_near_miss_the_pod_is_not_wanted():
    """The StatefulSet was scaled down."""
    assert "has not created symphony-2" in only("K8013", chart(pods=PODS[:2])).title
    assert silent("K8013", chart(pods=PODS[:2], replicas=2))


def test_a_typo_in_the_shared_routes_needs_one_edit():
    assert only("K8014", chart(domain="hedless.prod")).severity in {None, Severity.ERROR}
    report = diagnose(installed_checks(), chart(domain="hedless.prod"))
    (root,) = (root for root in report.roots if root.code == "K8014")
    assert "Service hedless instead of headless" in root.finding.title
    assert root.finding.remedies[0].title.startswith("Edit key nats.config of Secret files")
    assert commands_of(root.finding).count("s/hedless.prod/headless.prod/g") == 1


@pytest.mark.parametrize("is_out_of_memory", [False, True])
def test_a_shared_file_without_its_seed_is_the_cause_of_a_crash(is_out_of_memory):
    """A container that runs out of memory has another cause."""
    last_exit = OUT_OF_MEMORY if is_out_of_memory else ContainerExit("Error", 1, NOW - 5, out_of_memory=False)
    cluster = chart({**KILLED, "last_exit": last_exit})
    instance = Seen(Instance("symphony", is_running=True, started_at=NOW - 3600), "host")
    for node in cluster.nodes:
        written_at = None if node.name == "node1" else NOW - 10
        config = replace(node.symphony_config.value, seeds=(), written_at=written_at)
        file = Seen(config, "/etc/symphony/symphony.config")
        cluster = changed(cluster, node.name, symphony_config=file, instance=instance)
    roots = diagnose(installed_checks(), cluster).roots
    assert (roots[0].code == "CF019") != is_out_of_memory
    assert "K8001" not in {root.code for root in roots}
    dropped = next(root.finding for root in roots if root.code == "CF019")
    assert ("node1" in dropped.nodes) != is_out_of_memory
    assert dropped.remedies[0].title.startswith("Edit key symphony.config of Secret files: restore")


@pytest.mark.parametrize(
    ("written_ago", "advice"),
    [((3, 4), "Start Symphony"), ((90, 90), "Find out why"), ((3, 90), "Find out why")],
    ids=["after the exit", "before the exit", "one pod is new"],
)
def test_other_pods_show_whether_the_secret_of_a_crashing_pod_has_changed(written_ago, advice):
    cluster = chart({**KILLED, "last_exit": ContainerExit("Error", 1, NOW - 60)})
    for node, written_at in zip(cluster.nodes, (None, *(NOW - ago for ago in written_ago)), strict=True):
        config = replace(node.nats_config.value, written_at=written_at)
        cluster = changed(cluster, node.name, nats_config=replace(node.nats_config, value=config))
    assert only("K8001", cluster).remedies[0].title.startswith(advice)


def test_k8014_near_miss_the_name_is_outside_of_kubernetes():
    """Its host begins with the name of a pod, but has another domain."""
    assert silent("K8014", chart(domain="nats.example.com"))


def test_k8015_near_miss_the_routes_do_not_use_the_service():
    """The StatefulSet names a Service that does not exist, and nothing needs it."""
    assert "does not exist" in only("K8015", with_service(exists=False, selects_pods=False)).title
    assert '"value":{"app":"symphony"}' in commands_of(only("K8015", with_service(selects_pods=False)))
    assert silent("K8015", chart(service_name="unused", service=Seen(GoverningService(exists=False), "service")))


def test_k8016_near_miss_the_pod_of_a_deleted_claim_ends_already():
    """The volume is being replaced."""
    mounts = (replace(POD.mounts[0], is_persistent=False, deleted_claim="data-symphony-0"),)
    assert "data-symphony-0" in only("K8016", chart({"mounts": mounts})).title
    assert RefusalKind.VOLUME in {
        gate_refusal.ground for gate_refusal in Gate(chart({"mounts": mounts})).gate_refusals(["node1"])
    }
    assert silent("K8016", chart({"mounts": mounts, "is_terminating": True}))


def test_the_advice_to_empty_a_volume_warns_of_incomplete_copies():
    mounts = (replace(POD.mounts[0], is_persistent=False, deleted_claim="data-symphony-0"),)
    remedy = only("K8016", chart({"mounts": mounts})).remedies[0]
    assert "delete pod/symphony-0" in "\n".join(remedy.lines)
    assert "interest stream" in remedy.costs[0]
    assert "system account" in remedy.preconditions[0]


def test_k8017_near_miss_the_probe_rightly_waits_for_the_server():
    """The server is catching up."""
    assert "is not ready" in only("K8017", chart(UNREADY)).title
    catching_up = Seen(Health(ok=False, problems=("catching up",)), "HEALTHZ")
    assert silent("K8017", changed(chart(UNREADY, ready_probes=(READY,)), "node1", health=catching_up))


@pytest.mark.parametrize("starts_in_order", [True, False])
def test_no_pod_is_deleted_that_its_stateful_set_would_not_create_again(starts_in_order):
    gate = Gate(chart(UNREADY, starts_in_order=starts_in_order), is_preview=True)
    texts = [gate_refusal.text for gate_refusal in gate.gate_refusals(["node2"], Operation.RESTART)]
    assert any("until symphony-0 is ready" in text for text in texts) == starts_in_order
    assert not gate.gate_refusals(["node1"], Operation.RESTART)


@pytest.mark.parametrize(
    ("cluster", "is_refused"),
    [(chart(domain="hedless.prod"), True), (with_service(selects_pods=False), True), (chart(), False)],
)
def test_no_pod_is_restarted_whose_routes_have_no_names(cluster, is_refused):
    texts = [
        gate_refusal.text for gate_refusal in Gate(cluster, is_preview=True).gate_refusals(["node2"], Operation.RESTART)
    ]
    assert any("may not find the other nodes" in text for text in texts) == is_refused


def test_only_a_server_that_was_never_ready_and_saw_no_leader_has_empty_memory():
    never_ready = {"is_ready": False, "unready_since": NOW - 7200, "ready_probe": READY}
    node = chart(never_ready).nodes[0]
    alone = Seen((replace(node.log.value[0], quorum_at=None),), "log")
    assert has_never_had_quorum(replace(node, log=alone))
    assert not has_never_had_quorum(node)
    assert not has_never_had_quorum(replace(chart({**never_ready, **UNREADY}).nodes[0], log=alone))


@pytest.mark.parametrize("has_started_server", [False, True])
def test_a_new_pod_that_shows_only_its_ui_needs_a_restart(has_started_server):
    """A start has no effect on a container that runs. A server that has begun its start may only need time."""
    logs = (log("node1", started_at=NOW - 5),) if has_started_server else ()
    refused = Missing.of(Reason.REFUSED, "symphony-0:4222")
    evidence = {"log": Seen(logs, "output"), "server": refused, "jetstream": refused, "health": refused}
    cluster = changed(chart(), "node1", running=Seen(Running(up=False, how="refused"), "pod"), **evidence)
    steps = only("QU002", cluster).remedies[0].procedure
    operations = [step.operation for step in steps if step.operation]
    assert operations == [Operation.START if has_started_server else Operation.RESTART]


def test_the_start_of_a_pod_with_the_only_copy_waits_for_the_template():
    cluster = chart({**KILLED, "memory_limit": "10Mi"}, memory_limit="10Mi")
    cluster = holding(known_streams(down(cluster, "node1"), single("node1")), "node1", "ORDERS")
    cluster = changed(cluster, "node1", log=Seen((log("node1", last_at=NOW - 3600),), "output"))
    (only_copy,) = (root for root in diagnose(installed_checks(), cluster).roots if root.code == "DL003")
    assert only_copy.finding.remedies[0].after == ("K8011",)
    assert restarts_for(only_copy) == {}


@pytest.mark.parametrize(("fields", "expected"), [((), Operation.START), (("image",), Operation.RESTART)])
def test_fix_replaces_a_pod_with_a_former_template_instead_of_starting_it(fields, expected):
    cluster = chart({**NO_IMAGE, "is_outdated": bool(fields), "outdated_fields": fields})
    assert effective_operation(cluster, "node1", Operation.START) is expected


def in_stalled_rollout(changed_fields, first=KILLED, **desired):
    """Return a cluster in which only the first pod has the present template. Its server is down."""
    cluster = chart(first, rollout=Rollout(4, changed_fields), **desired)
    for node in cluster.nodes[1:]:
        cluster = changed(cluster, node.name, pod=Seen(replace(node.pod.value, is_outdated=True), "pod"))
    return down(cluster, "node1")


def remedy_in_stalled_rollout(changed_fields, **case):
    """Return the remedy for a typo in the shared routes."""
    report = diagnose(installed_checks(), in_stalled_rollout(changed_fields, domain="hedless.prod", **case))
    return next(found.finding.remedies[0] for found in report.findings if found.code == "K8014")


def test_a_rollout_that_only_restarts_is_taken_back_before_a_shared_file_is_corrected():
    commands = [line for line in remedy_in_stalled_rollout(()).lines if not line.startswith("#")]
    assert commands[0] == "kubectl -n prod rollout undo statefulset/symphony --to-revision=4"
    assert "s/hedless.prod/headless.prod/" in commands[1]


def test_a_rollout_of_a_change_stays_and_is_a_cost_of_the_correction():
    remedy = remedy_in_stalled_rollout(("image",))
    assert remedy.costs == (ROLLOUT_CONTINUES,)
    assert not any("rollout undo" in line for line in remedy.lines)


@pytest.mark.parametrize("case", [{"replaces_pods": False}, {"first": {}}], ids=["OnDelete", "all pods are ready"])
def test_no_rollout_waits_for_the_shared_file(case):
    remedy = remedy_in_stalled_rollout((), **case)
    assert not remedy.costs
    assert not any("rollout undo" in line for line in remedy.lines)


def test_the_start_of_the_pod_that_stalls_a_rollout_is_refused_if_the_rollout_can_lose_data():
    cluster = in_stalled_rollout(("resources",))
    start = Remedy("Start it", (), procedure=(Start(node="node1"),))
    assert Gating(cluster).remedy(start).costs == (ROLLOUT_CONTINUES,)

    holder = only_copy_in_memory("node2").node("node2")
    cluster = changed(cluster, "node2", jetstream=holder.jetstream, streams=holder.streams)
    gated = Gating(cluster).remedy(start)
    assert gated.procedure == ()
    assert "kubectl -n prod patch statefulset/symphony" in gated.preconditions[-1]
    for operation in (Operation.START, Operation.RESTART):
        assert any("OnDelete" in refusal.advice for refusal in Gate(cluster).gate_refusals(("node1",), operation))


def test_a_rollout_that_can_lose_data_is_turned_off_before_a_shared_file_is_corrected():
    holder = only_copy_in_memory("node2").node("node2")
    cluster = in_stalled_rollout(("image",), domain="hedless.prod")
    cluster = changed(cluster, "node2", jetstream=holder.jetstream, streams=holder.streams)
    report = diagnose(installed_checks(), cluster)
    remedy = next(found.finding.remedies[0] for found in report.findings if found.code == "K8014")
    commands = [line for line in remedy.lines if not line.startswith("#")]
    assert "OnDelete" in commands[0]
    assert "s/hedless.prod/headless.prod/" in commands[1]


def test_a_pod_behind_an_unready_one_may_be_stopped_but_not_deleted():
    """A repair of five nodes stops the second pod while the first one is stopped."""
    gate = Gate(chart(UNREADY, starts_in_order=True))

    def waits_for_first_pod(operation):
        return any("creates no pod" in gate_refusal.text for gate_refusal in gate.gate_refusals(("node2",), operation))

    assert waits_for_first_pod(Operation.RESTART)
    assert not waits_for_first_pod(Operation.STOP)


def with_hung_second_pod(changed_fields=("resources",), first=KILLED):
    """Return a stalled rollout in which the server of the second pod hangs, so that the quorum is lost."""
    cluster = in_stalled_rollout(changed_fields, {**first, "memory_limit": "10Mi"}, memory_limit="10Mi")
    return changed(down(cluster, "node2"), "node2", pod=cluster.node("node2").pod)


@pytest.mark.parametrize(
    ("cluster", "name", "operation", "is_refused"),
    [
        pytest.param(with_hung_second_pod(), "node2", Operation.RESTART, True, id="a pod that hangs"),
        pytest.param(with_hung_second_pod(first=NO_IMAGE), "node3", Operation.RESTART, True, id="a pod that serves"),
        pytest.param(with_hung_second_pod(), "node2", Operation.STOP, False, id="a stop keeps the pod"),
        pytest.param(with_hung_second_pod(), "node1", Operation.RESTART, False, id="the failing pod itself"),
        pytest.param(with_hung_second_pod(()), "node2", Operation.RESTART, False, id="the rollout only restarts"),
        pytest.param(with_hung_second_pod(first={}), "node2", Operation.RESTART, False, id="the template works"),
    ],
)
def test_no_running_pod_is_replaced_with_a_template_that_fails(cluster, name, operation, is_refused):
    texts = [gate_refusal.text for gate_refusal in Gate(cluster, is_preview=True).gate_refusals([name], operation)]
    assert any("the template with which symphony-0 does not run" in text for text in texts) == is_refused


def test_the_starts_for_a_lost_quorum_wait_for_the_template():
    report = diagnose(installed_checks(), with_hung_second_pod())
    roots = {root.code: root for root in report.roots}
    assert roots["QU001"].finding.remedies[0].after == ("K8011",)
    assert restarts_for(roots["QU001"]) == {}
    assert not roots["K8011"].finding.remedies[0].after
    assert "Next: Raise the limit" in " ".join(to_screen(report, width=44).split())


def test_no_command_replaces_a_pod_that_hangs_before_the_template_is_corrected():
    restart = Remedy("Restart it", (), procedure=(Restart(node="node2"),))
    gated = Gating(with_hung_second_pod()).remedy(restart)
    assert gated.procedure == ()
    assert gated.preconditions[0].startswith("Do not restart node2 yet")
    assert Gating(with_hung_second_pod(first={})).remedy(restart).procedure == restart.procedure


def test_only_the_pod_that_stalls_a_rollout_lets_it_continue():
    assert not rollout_after_start(in_stalled_rollout(("resources",)), "node2")
    assert not rollout_after_start(in_stalled_rollout(("resources",), replaces_pods=False), "node1")


@pytest.mark.parametrize(("reason", "is_replaced"), [(Reason.CLOSED, False), (Reason.UNRESOLVED, True)])
def test_a_route_gets_the_short_name_of_its_pod_only_if_the_long_one_does_not_resolve(reason, is_replaced):
    cluster = chart()
    address = "symphony-2.headless.prod.svc.cluster.local:6222"
    for node in cluster.nodes[:2]:
        routes = [
            replace(route, address=address, probe=Missing.of(reason, address)) if "node3" in route.targets else route
            for route in node.configured_routes.value
        ]
        cluster = changed(cluster, node.name, configured_routes=replace(node.configured_routes, value=tuple(routes)))
    broken = next(route for route in cluster.nodes[0].configured_routes.value if route.address == address)
    assert (correct_route(cluster, broken, ("node1", "node2")) is not None) is is_replaced


def test_k8012_near_miss_the_server_ends_with_a_fatal_line_that_no_resource_explains():
    """Only a setting that the server reads can be the reason for such a line."""
    crashing = {**KILLED, "last_exit": ContainerExit("Error", 1, NOW - 5, out_of_memory=False), "is_outdated": True}
    fatal = FatalLine(FatalReason.OTHER, "Can't start JetStream", "output:57", NOW - 5)
    output = Seen((log("node1", fatal=fatal),), "output")

    def outdated_in(field):
        return changed(down(chart({**crashing, "outdated_fields": (field,)}), "node1"), "node1", log=output)

    assert only("K8012", outdated_in("args")).nodes == ("node1",)
    assert judge("K8012", outdated_in("resources")).findings == ()


@pytest.mark.parametrize("deleted_claim", ["", "data-symphony-0"])
def test_the_start_of_a_failing_pod_keeps_it_if_its_claim_was_deleted(deleted_claim):
    mounts = (replace(POD.mounts[0], deleted_claim=deleted_claim),)
    pod = replace(POD, mounts=mounts, files_manifest="{}", **KILLED)
    is_deleted = any(command.arguments[-3:] == ("delete", "pod", pod.name) for command in start_pod(pod))
    assert is_deleted != bool(deleted_claim)


def described(strategy, current, pod_revisions, ready=(True, True, True)):
    """Read a StatefulSet whose template is revision 3, as the controller reports it."""
    owner = [{"kind": "StatefulSet", "name": "symphony"}]

    def spec(number):
        return {"template": {"spec": {"containers": [{"name": "symphony", "image": f"symphony:{number}"}]}}}

    revisions = [
        {
            "metadata": {"name": f"r{number}", "ownerReferences": owner},
            "revision": number,
            "data": {"spec": spec(number)},
        }
        for number in (1, 2, 3)
    ]
    pods = [
        {
            "metadata": {"name": name, "ownerReferences": owner, "labels": {"controller-revision-hash": f"r{number}"}},
            "status": {"conditions": [{"type": "Ready", "status": str(is_ready)}]},
        }
        for name, number, is_ready in zip(PODS, pod_revisions, ready, strict=True)
    ]
    status = {"currentRevision": f"r{current}", "updateRevision": "r3", "currentReplicas": pod_revisions.count(current)}
    document = {"metadata": {"name": "symphony"}, "spec": {"replicas": 3, "updateStrategy": strategy, **spec(3)}}
    return convert({**document, "status": status}, StatefulSetObject).described(
        "symphony", convert(pods, list[PodObject]), convert(revisions, list[RevisionObject]), ()
    )


@pytest.mark.parametrize(
    ("pod_revisions", "ready", "former"),
    [((3, 3, 3), (False, True, True), None), ((3, 2, 2), (False, True, True), 2), ((3, 2, 1), (False, False, True), 1)],
)
def test_under_on_delete_only_the_revision_of_a_ready_pod_is_known_to_work(pod_revisions, ready, former):
    rollout = described({"type": "OnDelete"}, 1, pod_revisions, ready).rollout
    assert (rollout and rollout.former_revision) == former


@pytest.mark.parametrize(
    ("rolling_update", "is_pinned"), [({"partition": 2}, True), (None, True), ({"partition": 0}, False)]
)
def test_k8012_deletes_no_pod_that_would_return_with_its_former_template(rolling_update, is_pinned):
    rollout = described({"type": "RollingUpdate", "rollingUpdate": rolling_update}, 2, (2, 2, 3)).rollout
    first = {**NO_IMAGE, "is_outdated": True, "outdated_fields": ("image",)}
    finding = only("K8012", chart(first, rollout=rollout))
    assert ("OnDelete" in commands_of(finding)) is is_pinned
    assert any(step.operation for step in finding.remedies[0].procedure) is not is_pinned


@pytest.mark.parametrize(("written", "count"), [(None, None), (2, 2), ("50%", 1), ("10%", 1), ("100%", 3)])
def test_max_unavailable_is_a_number_of_pods(written, count):
    assert described({"rollingUpdate": {"maxUnavailable": written}}, 3, (3, 3, 3)).max_unavailable == count


@pytest.mark.parametrize(
    ("stopped", "desired", "is_turned_off"),
    [
        ("node1", {}, True),
        ("node3", {}, False),
        (None, {}, False),
        ("node1", {"starts_in_order": True}, False),
        ("node1", {"max_unavailable": 1}, False),
        (None, {"max_unavailable": 2}, True),
        (None, {"partition": 1}, True),
    ],
)
def test_a_printed_change_of_the_template_keeps_the_quorum_and_reaches_every_pod(stopped, desired, is_turned_off):
    cluster = chart(**desired)
    if stopped:
        cluster = changed(cluster, stopped, running=Seen(Running(up=False, how="its pod does not run"), "pod"))
    remedy = change_template(cluster, replace(STATEFUL_SET, **desired), "Change it", "set", "env")
    assert ("OnDelete" in str(remedy.commands[0])) is is_turned_off
    assert bool(remedy.costs) is not is_turned_off
