"""The configuration of a node is broken or gone: the offered `fix` derives it from the peers while a client writes."""

import pytest

from symphony_doctor.lab import buckets
from tests.measure.following import judge
from tests.measure.following.hosts import Site
from tests.measure.following.symphony import in_use

from .lab import lab_of_hosts, roots
from .repairing import DIAGNOSIS, kill_repair_when, offered_fix, repair

# nats-py leaves a socket open when a server that runs alone refuses the writer
pytestmark = [pytest.mark.cluster, pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")]

NATS = "/opt/symphony/nats.config"
SYMPHONY = "/opt/symphony/symphony.config"
WRITTEN = [("alice", f"KV_{bucket}") for bucket in buckets.EXTENSION_BUCKETS]
IS_STOPPED = "! systemctl is-active --quiet symphony"


def changed_settings(site, before):
    return [key for name in before for key in judge.changed_settings(before[name], judge.state_of(site, name))]


def assert_works_after_restarts(site):
    for name in site.machines:
        site.systemctl(name, "restart")
        assert judge.trouble(site, 90) == ""


def states_of(site):
    return {name: judge.state_of(site, name) for name in site.machines}


def test_broken_files_are_derived_after_a_kill_and_can_be_put_back(tmp_path):
    with lab_of_hosts(tmp_path, base=Site) as site:
        with in_use(site, WRITTEN) as acknowledged:
            node1 = site["node1"]
            node2 = site["node2"]
            before = states_of(site)
            node2.sh(
                f"sed -i -e '1i # rack 7' -e 's/^  no_tls: true/& \"/' -e '/^cluster/,/^}}/d' {NATS}; : > {SYMPHONY}"
            )
            broken = node2.sh(f"cksum {NATS} {SYMPHONY}").out

            preview = node1.doctor(f"{offered_fix(site)} --dry-run").out
            assert "+ cluster.name: symphony-cluster" in preview
            assert node2.sh(f"cksum {NATS} {SYMPHONY}").out == broken

            kill_repair_when(site, IS_STOPPED)
            repair(site)
            assert changed_settings(site, before) == []
            assert node2.sh(f"head -n 1 {NATS}").out == "# rack 7\n"

            node2.sh(f"sed -i '/^  port: 9222/d' {NATS}")
            broken = node2.sh(f"cksum {NATS}").out
            assert roots(node1.doctor(DIAGNOSIS)) == [("CF015", ["node2"])]
            repair(site)
            with site.following():
                undone = node1.doctor("fix undo --yes --ssh")
            assert (undone.status, node2.sh(f"cksum {NATS}").out) == (0, broken), undone.out + undone.err
            repair(site)
            assert changed_settings(site, before) == []
            assert_works_after_restarts(site)
        assert acknowledged
        assert judge.missing_keys(site, acknowledged, 45) == set()


def test_a_blank_machine_with_the_old_address_becomes_the_old_node(tmp_path):
    """The rebuild is killed between its two files. Later an operator gets as far as step 2 of the specification."""
    with lab_of_hosts(tmp_path, base=Site) as site:
        with in_use(site, WRITTEN) as acknowledged:
            before = states_of(site)
            site.wipe(["node2"])
            assert "shows the setup wizard" in " ".join(site["node1"].doctor("run --ssh").out.split())
            kill_repair_when(site, f"[ -e {NATS} ]")
            repair(site)
            assert changed_settings(site, before) == []

            site.wipe(["node2"])
            site["node1"].sh(
                f"sed -e /^server_name/d -e '/^cluster/,/^}}/d' {NATS} | ssh node2 'umask 077; cat > {NATS}'; "
                f"ssh node2 'umask 077; cat > {SYMPHONY}' < {SYMPHONY}"
            )
            site["node2"].sh(f"chown symphony {NATS} {SYMPHONY}; systemctl restart symphony")
            repair(site)
            assert changed_settings(site, before) == []
            assert_works_after_restarts(site)
        assert acknowledged
        assert judge.missing_keys(site, acknowledged, 45) == set()


def test_two_nodes_with_the_same_garbled_seed_are_rebuilt_in_turn(tmp_path):
    with lab_of_hosts(tmp_path, base=Site) as site:
        with in_use(site, WRITTEN) as acknowledged:
            before = states_of(site)
            for name in ("node2", "node3"):
                site[name].sh(f"sed -i '/signing_seeds/,/]/s/\"SA./\"SA/' {SYMPHONY}")
            assert len(changed_settings(site, before)) == 2
            repair(site)
            assert changed_settings(site, before) == []
            assert_works_after_restarts(site)
        assert acknowledged
        assert judge.missing_keys(site, acknowledged, 45) == set()
