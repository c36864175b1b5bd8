"""What the doctor must report on node1 after each step of the specification."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

ALL_NODES = "--node /etc/symphony --node ssh://node2 --node ssh://node3"

NOT_OF_AN_INSTANCE = frozenset({"QU001", "QU002", "DL003", "JS001", "JS018", "JS038", "RT003", "RT006", "AC001"})
"""These findings are false until a cluster has formed, also as symptoms."""


@dataclass(frozen=True)
class Screen:
    """The options of `run`, and the codes of the root causes above info that it must report.

    ``absent`` are codes that no finding may have. With ``is_serving``, no finding may deny that clients write.
    """

    options: str = ""
    roots: tuple[str, ...] = ()
    absent: frozenset[str] = frozenset()
    is_serving: bool = True

    def check(self, report: dict[str, Any]) -> None:
        problems = [finding for finding in report["findings"] if finding["severity"] != "info"]
        titles = [f"{finding['code']} {finding['title']}" for finding in problems]
        assert {finding["code"] for finding in problems if finding["cause"] is None} == set(self.roots), titles
        assert self.absent.isdisjoint(finding["code"] for finding in problems), titles
        assert ("cannot write" not in str(report)) == self.is_serving, report["summary"]


def _before_cluster(options: str, *roots: str, is_serving: bool = True) -> Screen:
    return Screen(options, roots, NOT_OF_AN_INSTANCE, is_serving)


SETUP = {
    "instance": _before_cluster(""),
    "instance-with-credentials": _before_cluster("--creds /etc/system.creds"),
    "instance-stopped": _before_cluster("", "QU004", is_serving=False),
    "instance-restarted": _before_cluster(""),
    "files-copied": _before_cluster(ALL_NODES, "RT002"),
    "ui-ports-set": _before_cluster(ALL_NODES, "RT002"),
    "primary-configured": _before_cluster("--ssh", "DL001"),
    "all-configured": _before_cluster("--ssh", "DL001"),
    "all-configured-one-host": _before_cluster("", "DL001"),
    "others-started": _before_cluster("--ssh", "DL001"),
    "joined": Screen("--ssh"),
}

IN_USE = {
    "formed": Screen("--ssh"),
    "load-balancer": Screen("--ssh --load-balancer /etc/nginx.conf", ("LB008",)),
    "bucket-with-one-replica": Screen("--ssh", ("JS001",)),
    "bucket-scaled": Screen("--ssh"),
    "snippet-as-whole-file": Screen("--ssh", ("CF008",), frozenset({"UI001"})),
    "ui-port-edited": Screen(
        "--ssh --load-balancer /etc/nginx.conf", ("CF019", "LB008"), frozenset({"UI001", "LB001"})
    ),
}

REMOVAL = {
    "four-nodes": Screen("--ssh", ("QU003",)),
    "fourth-stopped": Screen("--ssh", ("QU002", "QU003")),
    "fourth-removed-by-restart": Screen("--ssh", ("JS007",)),
    "fourth-removed-by-reload": Screen("--ssh", ("JS007", "AC006")),
    "third-stopped": Screen("--ssh", ("QU002",)),
    "third-removed-by-restart": Screen("--ssh", ("JS007", "QU003")),
    "third-removed-by-reload": Screen("--ssh", ("JS007", "QU003", "AC006")),
}

SCREENS = SETUP | IN_USE | REMOVAL
