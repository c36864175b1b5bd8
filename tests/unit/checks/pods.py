"""The pod of a healthy node."""

from __future__ import annotations

from symphony_doctor.api import IngressRoute, Pod, PodMount, PodService, Probe, Seen
from symphony_doctor.model.kubernetes import needs_quorum


def probe(path: str) -> Probe:
    return Probe(path, 30, needs_quorum(path))


POD = Pod(
    namespace="prod",
    name="symphony-0",
    container="symphony",
    workload="StatefulSet symphony",
    machine="m0",
    restarts=0,
    waiting="",
    last_exit=None,
    memory_limit="2Gi",
    mounts=(PodMount("/", "persistentVolumeClaim", "data", is_persistent=True),),
    liveness=probe("/api/v1/ping"),
    budgets=Seen(("symphony",), "poddisruptionbudgets"),
    services=Seen((PodService("web", (9222, 8080), has_affinity=True),), "services"),
    ingress_routes=Seen((IngressRoute("web", "web", "ws", 9222),), "ingresses"),
    zone=Seen("", "nodes"),
)
