"""Files in pods are changed only where the change lasts."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.repairs.plan import steps_of
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.diagnosis.engine.load import load_actions
from symphony_doctor.diagnosis.engine.providers import Provider
from symphony_doctor.model.action import Refusal
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.kubernetes import Pod, PodMount
from symphony_doctor.testing import healthy

COPY = (
    ("file", "nats.config"), ("nodes", "node1"), ("key", "cluster.name"), ("operation", "set"), ("value", "other"),
)  # fmt: skip


@pytest.mark.parametrize(
    ("mount", "expected"),
    [
        (PodMount("/opt", "persistentVolumeClaim", "data", is_persistent=True), ""),
        (PodMount("/opt", "configMap", "nats", is_persistent=True), "key nats.config of ConfigMap nats"),
        (PodMount("/opt", "emptyDir", "scratch", is_persistent=False), "is not on a persistent volume"),
        (PodMount("/other", "persistentVolumeClaim", "data", is_persistent=True), "is not on a persistent volume"),
    ],
)
def test_a_file_of_a_pod_is_changed_where_the_change_lasts(mount: PodMount, expected: str) -> None:
    cluster = healthy()
    nodes = tuple(
        replace(
            node,
            directory=f"k8s://prod/{node.name}/opt",
            pod=Seen(Pod("prod", node.name, "main", "", "m", 0, "", None, "", (mount,), None), ""),
            nats_config=Seen(replace(node.nats_config.get(), path="/opt/nats.config"), ""),
        )
        for node in cluster.nodes
    )
    actions = load_actions([Provider("symphony_doctor.changes.repairs.actions", "here")]).actions
    repair_access = RepairAccess({}, {node.name: Path("/opt") for node in nodes})
    remedy = Remedy("", (), action="config.set", parameters=COPY)
    found = steps_of(remedy, replace(cluster, nodes=nodes), actions, repair_access, {})
    if expected:
        assert isinstance(found, Refusal)
        assert expected in found.reason
    else:
        assert not isinstance(found, Refusal), found
