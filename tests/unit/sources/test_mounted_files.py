"""What a pod has mounted from ConfigMaps is read where its container cannot be entered."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.sources.kubernetes.discovery import Kubectl
from symphony_doctor.sources.kubernetes.pod_files import RememberingKubectl, desired_files, files_without_exec
from symphony_doctor.sources.remote.container_host import ContainerHost

POD = {
    "metadata": {"name": "symphony-0", "namespace": "prod"},
    "spec": {
        "containers": [{"name": "main", "volumeMounts": [{"name": "nats", "mountPath": "/etc/symphony"}]}],
        "volumes": [{"name": "nats", "configMap": {"name": "nats"}}],
    },
}
CONFIG_MAP = {"metadata": {"name": "nats", "namespace": "prod"}, "data": {"nats.config": "port: 4222\n"}}
HOST = ContainerHost("k8s://prod/symphony-0", "symphony-0", ("kubectl",), "prod", "main")
ENDED = {"terminated": {"exitCode": 1, "reason": "Error"}}
RUNNING = {"running": {"startedAt": "2026-12-01T08:00:00Z"}}


@pytest.mark.parametrize(
    ("state", "last_state", "is_read"),
    [
        ({"waiting": {"reason": "CrashLoopBackOff"}}, ENDED, True),
        (RUNNING, ENDED, True),  # started once more, for a moment
        (RUNNING, {}, False),
    ],
)
def test_mounted_files_stand_in_for_a_container_that_ends(
    tmp_path: Path, state: dict[str, object], last_state: dict[str, object], *, is_read: bool
) -> None:
    """A container that has never ended is read by nothing but itself."""
    status = {"containerStatuses": [{"name": "main", "state": state, "lastState": last_state}]}
    (tmp_path / "pod").write_text(json.dumps({**POD, "status": status}))
    (tmp_path / "configMap").write_text(json.dumps(CONFIG_MAP))
    program = tmp_path / "kubectl"
    program.write_text(f'#!/bin/sh\ncat "{tmp_path}/$2"\n')
    program.chmod(0o755)
    missing = Missing.of(Reason.NO_CONNECTION, "k8s://prod/symphony-0")
    found = files_without_exec(HOST, Kubectl(str(program), {"PATH": "/usr/bin:/bin"}), missing, has_shell=True)
    if not is_read:
        assert found is None
        return
    assert found.read_file("/etc/symphony/nats.config", 100) == Seen(b"port: 4222\n", "/etc/symphony/nats.config")
    assert found.read_file("/etc/symphony/other", 100).is_absence
    assert found.read_file("/var/lib/symphony/other", 100) is missing


def test_the_object_of_several_pods_is_fetched_once_and_shows_which_files_the_next_pod_has(tmp_path):
    (tmp_path / "pods").write_text(json.dumps({"items": [POD]}))
    (tmp_path / "configMap").write_text(json.dumps(CONFIG_MAP))
    program = tmp_path / "kubectl"
    program.write_text(f'#!/bin/sh\necho "$2" >>"{tmp_path}/asked"\ncat "{tmp_path}/$2"\n')
    program.chmod(0o755)
    kubectl = RememberingKubectl(str(program), {"PATH": "/usr/bin:/bin"})
    for _ in range(2):
        found = desired_files(HOST, kubectl)
        assert found.contents == {"/etc/symphony/nats.config": b"port: 4222\n"}
        assert not found.exists("/etc/symphony/key.pem")
        assert found.exists("/var/lib/symphony/storage")
    assert (tmp_path / "asked").read_text().split() == ["pods", "configMap"]
