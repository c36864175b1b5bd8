"""A server is killed, so its journal has no reason. Its store, read through SSH, shows why it will not start."""

import pytest

from .lab import lab_of_hosts, roots
from .operators import let_root_log_in

pytestmark = pytest.mark.cluster

STORAGE = "/opt/symphony/storage"


def test_another_owner_and_a_read_only_file_system(tmp_path):
    with lab_of_hosts(tmp_path) as lab, lab.following():
        let_root_log_in(lab)
        dead = lab["node3"]
        dead.sh(f"systemctl kill --signal=KILL symphony; cp -a {STORAGE} /tmp/storage; chown -R root {STORAGE}")
        assert roots(lab["node1"].doctor("run --ssh --timeout 30s --json")) == [("JS037", ["node3"])]

        dead.sh(f"mount -t tmpfs tmpfs {STORAGE}; cp -a /tmp/storage/. {STORAGE}; mount -o remount,ro {STORAGE}")
        done = lab["node1"].doctor("run --ssh --timeout 30s --json")
        assert roots(done) == [("QU002", ["node3"])]
        assert "node3 cannot start: the disk of its store is read-only." in done.findings("QU002")[0]["detail"]
