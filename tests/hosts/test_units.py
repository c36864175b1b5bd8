"""Mistakes in a unit, and a server that runs outside of it: the screen leads back to a healthy cluster."""

import re

import pytest

from .clients import writing
from .lab import PROGRAM, lab_of_hosts, roots
from .machine import SERVICE_USER
from .repairing import DIAGNOSIS, assert_whole_after_restarts, repair

pytestmark = pytest.mark.cluster

UNIT = "/etc/systemd/system/symphony.service"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with lab_of_hosts(tmp_path_factory.mktemp("units")) as made:
        made.set_system_seed(is_there=True)
        made["node2"].sh(f"cp {UNIT} /original")
        yield made


def edit_unit(lab, script):
    """Apply a script of sed to the original unit of node2."""
    lab["node2"].sh(f"sed '{script}' /original >{UNIT}; systemctl daemon-reload")


def test_cf016_absent_and_cf017_absent(lab):
    """All servers run in equal units."""
    assert roots(lab["node1"].doctor(DIAGNOSIS)) == []


def test_cf016_near_miss_and_cf017_near_miss(lab):
    """A unit was edited and differs from the others, but starts the same server."""
    edit_unit(lab, f"s/User=.*/User={SERVICE_USER}/; s/ -c / --name node2 --config=/; /GOMAXPROCS/d")
    assert roots(lab["node1"].doctor(DIAGNOSIS)) == []


def test_cf016_fault_before_a_restart(lab):
    """The server still runs, each correction is named, and the gate refuses a stop."""
    corrections = {
        "s/User=symphony/User=symphny/": "User=symphony",
        "/WorkingDirectory/d": "WorkingDirectory=/opt/symphony",
        "s,bin/symphony,bin/symphny,": f"ExecStart to {PROGRAM}",
        "s/nats.config/nats.confg/": "-c /opt/symphony/nats.config",
        "s/ -c / --cluster_name test -c /": "remove --cluster_name test",
    }
    for script, correction in corrections.items():
        edit_unit(lab, script)
        done = lab["node1"].doctor(DIAGNOSIS)
        assert roots(done) == [("CF016", ["node2"])], script
        assert correction in done.out
    assert "because the unit of" in " ".join(lab["node1"].doctor("ok-to-stop node2 --ssh").out.split())


@pytest.mark.parametrize(
    "script",
    [
        "$aEnvironmentFile=/etc/absent",
        "$aGroup=absent",
        "$aExecStartPre=/usr/bin/absent",
        "/ExecStart/p",
        "s,Directory=.*,Directory=%h,",
        "1i[Unit]\\nRequires=absent.service",
    ],
)
def test_the_gate_refuses_a_unit_that_systemd_cannot_start(lab, script):
    edit_unit(lab, script)
    assert "because the unit of" in " ".join(lab["node1"].doctor("ok-to-stop node2 --ssh admin --sudo").out.split())


def test_a_forgotten_reload_counts_if_it_matters(lab):
    node2 = lab["node2"]
    edit_unit(lab, "s/ -c / --name nod2 -c /")
    node2.sh(f"cp /original {UNIT}")
    assert node2.doctor("restart node2 --ssh --yes").status != 0
    assert "nod2" not in node2.sh("pgrep -a symphony").out
    node2.sh(re.search(r"sudo systemctl daemon-reload", node2.doctor("run --ssh").out)[0])
    node2.sh(f"echo Nice=1 >> {UNIT}")
    assert roots(node2.doctor(DIAGNOSIS)) == []
    node2.sh(f"echo Group=absent >> {UNIT}")
    assert roots(node2.doctor(DIAGNOSIS)) == [("CF016", ["node2"])]


def test_a_unit_that_depends_on_the_node_runs_again_after_its_stop(lab):
    edit_unit(lab, "")
    node2 = lab["node2"]
    node2.write("/etc/systemd/system/user.service", "[Unit]\nPartOf=symphony.service\n[Service]\nExecStart=sleep 999")
    node2.sh("systemctl start user")
    with lab.following():
        assert "user.service" in lab["node1"].sh("symphony-doctor restart node2 --ssh --yes --run true 2>&1").out
    node2.sh("systemctl is-active user; systemctl stop user")


def test_a_node_starts_although_failures_have_used_up_its_start_limit(lab):
    edit_unit(lab, "1i[Unit]\\nStartLimitIntervalSec=600\\nStartLimitBurst=2\n$aExecStartPre=test ! -e /broken")
    lab["node2"].sh("touch /broken; for _ in 1 2 3; do systemctl restart symphony || :; done; rm /broken")
    screen = " ".join(lab["node1"].doctor("run --ssh -v").out.split())
    assert "systemd did not start node2" in screen
    assert "systemctl reset-failed symphony" in screen
    repair(lab)


def test_a_node_is_started_only_after_its_unit_is_correct(lab):
    edit_unit(lab, "s,Directory=/opt/symphony,Directory=/opt/symphny,")
    lab["node2"].sh("systemctl restart symphony", check=False)
    assert "Nothing will be changed" in lab["node1"].doctor("fix --ssh --restart --yes").out
    edit_unit(lab, "")
    repair(lab)


def test_a_misspelt_store_dir_is_set_back_after_a_refused_reload(lab):
    edit_unit(lab, "")
    config = "/opt/symphony/nats.config"
    lab["node2"].sh(f"sed -i /store_dir/s/storage/storge/ {config}; systemctl kill --signal=HUP symphony")
    assert roots(lab["node1"].doctor(DIAGNOSIS)) == [("DL004", ["node2"])]
    repair(lab)
    assert lab["node2"].sh(f"grep -c storge {config}", check=False).out == "0\n"


def test_cf017_fault_started_by_root(lab):
    """`fix` hands the server back to its unit while a client writes, and corrects the owners."""
    node2 = lab["node2"]
    edit_unit(lab, "")
    with writing(lab, "node3") as acknowledged:
        command = f"setsid --fork {PROGRAM} -c /opt/symphony/nats.config >/dev/null 2>&1"
        node2.sh(f"systemctl stop symphony; cd /opt/symphony; {command}")
        with lab.following():
            lab["node1"].doctor("run --ssh --wait 60s --select QU,SV004,JS003,UI001")
        assert roots(lab["node1"].doctor(DIAGNOSIS)) == [("CF017", ["node2"])]
        repair(lab)
    assert node2.sh(f"systemctl is-active symphony; find /opt/symphony/*/ ! -user {SERVICE_USER}").out == "active\n"
    assert_whole_after_restarts(lab, acknowledged)
