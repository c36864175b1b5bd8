"""The root finding that each fault of the lab must give."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from symphony_doctor.api import peer_id
from symphony_doctor.lab.faults.common import MadeFault
from tests.support.diagnosing import MODES, roots

FILES = ("both", "files")


@dataclass(frozen=True)
class Expected:
    """The root finding of a fault: ``modes`` are those in which its evidence can be had.

    A subject of ``None`` is any: a certificate's digest is new in each run.
    """

    code: str
    severity: str
    subject: Callable[[MadeFault], str | None]
    modes: tuple[str, ...] = MODES
    nodes: Callable[[MadeFault], tuple[str, ...]] = lambda broken: broken.nodes
    options: tuple[str, ...] = ()
    nodes_by_nats: Callable[[Sequence[str]], tuple[str, ...]] | None = None
    tls: bool = False
    size: int = 3


def both_called_node1(urls: Sequence[str]) -> tuple[str, ...]:
    """Without files, the second server of one name is told from the first by its address."""
    later = max(url.removeprefix("nats://") for url in urls[:2])
    return ("node1", f"node1 at {later}")


EXPECTED = {
    "wizard-per-node": Expected("ID004", "critical", lambda _: "identity", ("both", "files")),
    "config-drift": Expected("CF008", "error", lambda broken: f"symphony.config/{broken.key}", ("both", "files")),
    "cluster-name": Expected("RT001", "error", lambda _: "cluster.name"),
    "missing-route": Expected(
        "RT002", "warning", lambda broken: " -> ".join(broken.nodes), nodes=lambda broken: broken.nodes[:1]
    ),
    "dead-node": Expected("QU002", "error", lambda _: "quorum", ("both", "nats")),
    "route-partition": Expected("RT006", "error", lambda broken: " <-> ".join(sorted(broken.nodes)), ("both", "nats")),
    "missing-jwt": Expected("AC001", "error", lambda broken: broken.account),
    "truncated-jwt": Expected("AC003", "error", lambda broken: broken.account, ("both", "files")),
    "empty-jwt": Expected("AC003", "error", lambda broken: broken.account, ("both", "files")),
    "foreign-jwt": Expected("AC003", "error", lambda broken: broken.account, ("both", "files")),
    "stale-jwt": Expected("AC002", "warning", lambda broken: broken.account, ("both", "files")),
    "r1-bucket": Expected("JS001", "error", lambda broken: broken.stream),
    "missing-stream-directory": Expected("JS002", "error", lambda broken: broken.stream, ("both", "files")),
    "absent-replica": Expected("JS003", "error", lambda broken: broken.stream, ("both", "nats")),
    "account-without-jetstream": Expected("AC004", "error", lambda broken: broken.account),
    "quorum-lost": Expected("QU001", "critical", lambda _: "quorum", ("both", "nats")),
    "hung-node": Expected("QU002", "error", lambda _: "quorum", ("both", "nats")),
    "operator-differs": Expected("ID001", "critical", lambda _: "operator"),
    "system-account-differs": Expected("ID002", "critical", lambda _: "system_account", ("both", "files")),
    "preload-differs": Expected("ID003", "critical", lambda _: "resolver_preload", ("both", "files")),
    "wizard-showing": Expected("CF006", "error", lambda broken: broken.nodes[0], ("both", "files")),
    "jetstream-disabled": Expected("CF002", "error", lambda broken: broken.nodes[0]),
    "system-bucket-missing": Expected("JS005", "error", lambda broken: broken.stream),
    "duplicate-server-name": Expected("RT004", "error", lambda _: "node1", nodes_by_nats=both_called_node1),
    "route-password": Expected("RT008", "error", lambda broken: broken.key, FILES),
    "foreign-cluster": Expected("RT009", "critical", lambda _: "foreign servers", ("both", "nats")),
    "unknown-route": Expected("RT005", "warning", lambda broken: broken.key),
    "route-tls-one-side": Expected("RT007", "error", lambda broken: broken.key, ("both", "nats"), tls=True),
    "certificate-host": Expected("RT007", "error", lambda broken: broken.key, ("both", "nats"), tls=True),
    "certificate-expired": Expected("SV003", "error", lambda _: None, tls=True),
    "certificate-expiring": Expected("SV003", "warning", lambda _: None, tls=True),
    "slow-consumers": Expected("SV005", "warning", lambda broken: broken.nodes[0]),
    "too-few-files": Expected("JS017", "error", lambda broken: f"open files of {broken.nodes[0]}", ("both", "nats")),
    "jetstream-limits": Expected("CF003", "warning", lambda broken: f"nats.config/{broken.key}", FILES),
    "limit-not-set": Expected("CF003", "warning", lambda broken: f"nats.config/{broken.key}"),
    "resolver-memory": Expected("CF004", "error", lambda broken: f"nats.config/resolver of {broken.nodes[0]}", FILES),
    "port-clash": Expected("CF007", "error", lambda broken: f"port {broken.key}", FILES),
    "config-pitfall": Expected("CF010", "warning", lambda broken: f"nats.config/{broken.key}", FILES),
    "advertise-copied": Expected("CF012", "warning", lambda broken: f"nats.config/{broken.key}"),
    "orphan-data": Expected("AC005", "warning", lambda broken: broken.account, FILES),
    "reloaded": Expected("AC006", "warning", lambda broken: broken.nodes[0], ("both", "nats")),
    "ghost-peer": Expected("JS007", "error", lambda broken: peer_id(broken.nodes[0]), ("both", "nats"), size=4),
    "stalled-mirror": Expected("JS008", "warning", lambda broken: broken.stream, ("both", "nats")),
    "bucket-nearly-full": Expected("JS009", "warning", lambda broken: broken.stream, ("both", "nats")),
    "reserved-memory": Expected(
        "JS009", "warning", lambda broken: f"jetstream.max_mem of {broken.nodes[0]}", ("both", "nats")
    ),
    "config-split": Expected("JS010", "error", lambda broken: broken.stream, FILES),
    "replica-diverged": Expected(
        "JS016", "error", lambda broken: broken.nodes[0], ("both", "nats"), options=("--samples", "2")
    ),
    "replica-not-replaced": Expected(
        "JS018", "error", lambda broken: broken.stream, ("both", "nats"), nodes=lambda _: (), size=4
    ),
    "removed-node-runs": Expected("JS018", "error", lambda broken: broken.nodes[0], ("both", "nats")),
    "store-shared": Expected("JS014", "critical", lambda _: "jetstream.store_dir", FILES),
    "ui-degraded": Expected("UI001", "error", lambda broken: broken.nodes[0], ("both",)),
}

LAB_FAULTS = EXPECTED | {
    "resolver-interval": Expected("CF005", "info", lambda _: None, FILES),
    "extra-replicas": Expected("JS011", "info", lambda _: None, size=4),
    "cluster-info": Expected("EX001", "warning", lambda _: None, ("both",)),
}
"""With the faults that are only worth knowing, or need a user of the Symphony account."""


def assert_diagnosed(
    expected: Expected, made: MadeFault, urls: Sequence[str], mode: str, status: int, report: dict[str, Any]
) -> None:
    """Assert exactly the expected root finding, and nothing else above info. ``urls`` are those of the nodes."""
    assert report["summary"]["crashed"] == 0
    if mode not in expected.modes:
        # without the evidence, the check must not pass
        status_of = {check["code"]: check["status"] for check in report["checks"]}
        assert status_of[expected.code] == "skipped", mode
        return
    findings = report["findings"]
    by_nats = expected.nodes_by_nats if mode == "nats" else None
    nodes = tuple(sorted(by_nats(urls) if by_nats is not None else expected.nodes(made)))
    subject = expected.subject(made)
    found = roots(report) if subject is not None else [(*each[:3], None) for each in roots(report)]
    if expected.severity == "info":
        assert [each[0] for each in found] == ([] if expected.size % 2 else ["QU003"]), mode
        found = [(each["code"], "info", tuple(each["nodes"]), None) for each in findings if each["severity"] == "info"]
    assert found == [(expected.code, expected.severity, nodes, subject)], f"{mode}: {roots(report)}"
    assert status == (1 if {each["severity"] for each in findings} & {"error", "critical"} else 0)
    assert {each["cause"] for each in findings} <= {None, *(each["id"] for each in findings)}
