"""``remove-node`` as an operator runs it: on one host, with SSH to the others and the seeds of symphony.config."""

from __future__ import annotations

from pathlib import Path

import pytest

from .lab import lab_of_hosts, roots

pytestmark = pytest.mark.cluster


def test_five_hosts_become_three(tmp_path: Path) -> None:
    """The second node is dead before its removal."""
    with lab_of_hosts(tmp_path, 5) as lab, lab.following():
        lab.set_system_seed(is_there=True)
        node1 = lab["node1"]
        for name in ("node5", "node4"):
            if name == "node4":
                lab[name].sh("systemctl stop symphony")
            done = node1.doctor(f"remove-node {name} --ssh --timeout 15s --temporary-keys --yes")
            print(done.out, done.err)  # noqa: T201
            assert done.status == 0
            assert f"{name}: its service is disabled" in done.out
            assert lab[name].sh("systemctl is-active symphony", check=False).out.strip() == "inactive"
            lab[name].sh("test -s /opt/symphony/symphony.config; test -d /opt/symphony/storage/jetstream")
        assert roots(node1.doctor("run --ssh --wait 2m --format json")) == []
