"""Variables, probes and states of pods, as Helm charts write them."""

from __future__ import annotations

import json

import pytest

from symphony_doctor.formats.services.kubernetes_objects import PodObject, parse_object


def pod(status: object = None, **container: object) -> PodObject:
    spec = {"containers": [{"name": "main", **container}], "volumes": [{"name": "data", "hostPath": {"path": "/d"}}]}
    document = {"metadata": {"name": "nats-0"}, "spec": spec, "status": status or {}}
    return parse_object(json.dumps(document).encode(), PodObject)


def test_variables_are_expanded_and_unknown_ones_are_left_out() -> None:
    found = pod(
        envFrom=[{"prefix": "X_", "configMapRef": {"name": "known"}}],
        env=[
            {"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
            {"name": "NAME", "value": "$(X_ZONE)-$(POD) $$(POD)"},
            {"name": "HIDDEN", "valueFrom": {"secretKeyRef": {"name": "denied", "key": "ZONE"}}},
            {"name": "URL", "value": "nats://$(HIDDEN)"},
        ],
    )
    variables = found.environment_of(found.spec.containers[0], lambda _, name: {"ZONE": "a"} if name == "known" else {})
    assert variables == {"HOSTNAME": "nats-0", "X_ZONE": "a", "POD": "nats-0", "NAME": "a-nats-0 $(POD)"}


def test_a_volume_with_an_unknown_directory_is_not_mounted_again() -> None:
    found = pod(volumeMounts=[{"name": "data", "mountPath": "/data", "subPathExpr": "$(UNKNOWN)"}])
    assert found.files_manifest(found.spec.containers[0]) == ""


@pytest.mark.parametrize(("path", "expected"), [("/healthz", True), ("/healthz?js-enabled-only=true", False)])
def test_a_probe_that_runs_a_program_is_judged_by_its_url(path: str, *, expected: bool) -> None:
    found = pod(livenessProbe={"exec": {"command": ["sh", "-c", f"wget -qO- 'http://localhost:8222{path}'"]}})
    probe = found.described(found.spec.containers[0]).liveness
    assert probe is not None
    assert probe.needs_quorum is expected


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ({"conditions": [{"reason": "Unschedulable"}]}, "Unschedulable"),
        ({"conditions": [{"reason": "ContainersNotReady"}]}, ""),
        (
            {"initContainerStatuses": [{"name": "i", "state": {"waiting": {"reason": "ErrImagePull"}}}]},
            "Init:ErrImagePull",
        ),
        ({"initContainerStatuses": [{"name": "i", "state": {"waiting": {"reason": "PodInitializing"}}}]}, ""),
    ],
)
def test_a_pod_without_a_container_has_a_reason(status: object, expected: str) -> None:
    found = pod(status)
    assert found.described(found.spec.containers[0]).waiting == expected
