"""Mistakes in a unit, and a server that runs outside of it: the screen leads back to a healthy cluster."""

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
    assert "Correct the unit first" in " ".join(lab["node1"].doctor("ok-to-stop node2 --ssh").out.split())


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
