"""Each procedure of the specification, with the doctor after each step. Its screens are true, and lead on."""

from __future__ import annotations

import asyncio
import re
import time
from pathlib import Path

import pytest

from symphony_doctor.lab import buckets
from tests.hosts import operators
from tests.hosts.clients import stored
from tests.hosts.lab import roots
from tests.plugins.recording import Recorder

from .screens import SCREENS
from .steps import BUCKETS, LOAD_BALANCER, NATS_CONFIG, NODES, SYMPHONY_CONFIG, SpecificationLab, installed_hosts

pytestmark = pytest.mark.cluster

_ANSWERS = {r"\[y/N\]": "y", r"Type (\S+) to confirm": r"\1"}
_SETTLES_WITHIN = 150.0
"""Seconds. A complaint in a log counts for a minute, and resolvers compare their accounts every two."""


def look(lab: SpecificationLab, recorder: Recorder, name: str, *, may_settle: bool = False) -> None:
    """Run the doctor after a step. With ``may_settle``, the servers may still be electing and catching up."""
    screen = SCREENS[name]
    deadline = time.monotonic() + (_SETTLES_WITHIN if may_settle else 0.0)
    while True:
        done = lab["node1"].doctor(f"run --json {screen.options}")
        if {code for code, _ in roots(done)} == set(screen.roots) or time.monotonic() > deadline:
            break
    recorder.keep(name)
    screen.check(done.report)
    assert screen.roots or done.status == 0


def follow_the_screen(lab: SpecificationLab, options: str = "--ssh") -> str:
    """Type the last command that `run` offers in a terminal, and agree to its plan. Return both screens."""
    operator = operators.root(lab)
    diagnosis = operator.type(f"symphony-doctor run {options}", answers={}).out
    command = re.findall(r"symphony-doctor (?:fix|join)\b.*", diagnosis)[-1]
    repair = operator.type(command, answers=_ANSWERS, within=400)
    lab.follow_services()
    assert (repair.status, "failed:" in repair.out) == (0, False), diagnosis + repair.out
    return " ".join((diagnosis + repair.out).split())


def set_up_primary(lab: SpecificationLab) -> dict[str, int]:
    """Follow step 1, use the instance, and return the number of messages in each bucket."""
    lab.start("node1")
    lab.register_user("node1")
    lab.fill(replicas=1)
    return lab.message_counts()


def test_the_main_commands_work_on_a_single_instance(tmp_path: Path) -> None:
    with installed_hosts(tmp_path) as lab:
        messages = set_up_primary(lab)
        node = lab["node1"]
        node.write("/etc/system.creds", lab.system_credentials.read_text())
        node.sh("chmod 600 /etc/system.creds")
        for options in ("--creds /etc/system.creds", ""):
            assert roots(node.sh(f"symphony-doctor run --json {options}")) == []
            node.sh(f"rm -f *.tar.gz; symphony-doctor bundle collect {options}")
            assert roots(node.sh("symphony-doctor run --json --bundle *.tar.gz")) == []
            process = lab.process_of("node1")
            node.sh(f"symphony-doctor fix --restart --system-key --temporary-keys --yes {options}")
            assert lab.process_of("node1").pid == process.pid

            lab.systemctl("stop", "node1")
            follow_the_screen(lab, options)
            assert lab.message_counts() == messages


def test_from_one_instance_to_three_nodes(recorder: Recorder, tmp_path: Path) -> None:
    with installed_hosts(tmp_path) as lab:
        messages = set_up_primary(lab)
        look(lab, recorder, "instance")
        lab["node1"].write("/etc/system.creds", lab.system_credentials.read_text())
        look(lab, recorder, "instance-with-credentials")
        lab["node1"].sh("rm /etc/system.creds")
        lab.systemctl("stop", "node1")
        look(lab, recorder, "instance-stopped")
        lab.start("node1")
        look(lab, recorder, "instance-restarted")
        lab.copy_configuration("node2", "node3")
        look(lab, recorder, "files-copied")
        lab.set_ui_port("node2", "node3")
        look(lab, recorder, "ui-ports-set")
        lab.configure_cluster(("node1",))
        look(lab, recorder, "primary-configured")
        lab.configure_cluster(("node2", "node3"))
        look(lab, recorder, "all-configured")
        look(lab, recorder, "all-configured-one-host")
        lab.systemctl("start", "node2", "node3")
        lab.await_log("metadata leader", "node2")
        look(lab, recorder, "others-started")

        follow_the_screen(lab)

        look(lab, recorder, "joined", may_settle=True)
        recorder.save("specification/setup")
        lab.start(*NODES)
        assert lab.message_counts("node3") == messages


def test_the_screen_after_step_2_leads_to_a_cluster_with_the_data(tmp_path: Path) -> None:
    with installed_hosts(tmp_path) as lab:
        messages = set_up_primary(lab)
        lab.copy_configuration("node2", "node3")
        follow_the_screen(lab, SCREENS["files-copied"].options)
        assert roots(lab["node1"].doctor("run --json --ssh --wait 2m")) == []
        assert lab.message_counts() == messages


def test_step_5_deletes_the_data_as_the_doctor_has_warned(tmp_path: Path) -> None:
    with installed_hosts(tmp_path) as lab:
        set_up_primary(lab)
        lab.copy_configuration("node2", "node3")
        lab.set_ui_port("node2", "node3")
        lab.configure_cluster(NODES)
        assert roots(lab["node1"].doctor("run --json")) == [("DL001", ["node1"])]
        lab.start(*NODES)
        lab.await_log("Detected orphaned stream", "node1")
        assert ("DL006", ["node1"]) in roots(lab["node1"].doctor("run --json --ssh"))
        assert lab.message_counts() == {}


def test_a_cluster_in_use(recorder: Recorder, tmp_path: Path) -> None:
    with installed_hosts(tmp_path) as lab:
        lab.form_cluster()
        lab.register_user(*NODES)
        lab.fill(replicas=3)
        look(lab, recorder, "formed", may_settle=True)
        lab["node1"].write("/etc/nginx.conf", LOAD_BALANCER)
        look(lab, recorder, "load-balancer")

        lab.request("STREAM.CREATE.KV_ext_old", buckets.bucket_config("KV_ext_old", 1))
        look(lab, recorder, "bucket-with-one-replica", may_settle=True)
        lab.request("STREAM.UPDATE.KV_ext_old", buckets.bucket_config("KV_ext_old", 3))
        look(lab, recorder, "bucket-scaled", may_settle=True)

        lab["node2"].sh(f"sed -i s/8282/8283/ {SYMPHONY_CONFIG}")
        look(lab, recorder, "ui-port-edited")
        lab["node2"].write(SYMPHONY_CONFIG, '{"network": {"uiport": 8283}}')
        look(lab, recorder, "snippet-as-whole-file")
        recorder.save("specification/in-use")
        follow_the_screen(lab)


@pytest.mark.drawn("ordinal", "way", count=2)
@pytest.mark.parametrize("way", ["restart", "reload"])
@pytest.mark.parametrize("ordinal", ["fourth", "third"])
def test_removing_a_node(ordinal: str, way: str, recorder: Recorder, tmp_path: Path) -> None:
    *remaining, leaving = (*NODES, "node4") if ordinal == "fourth" else NODES
    with installed_hosts(tmp_path) as lab:
        lab.form_cluster()
        if leaving == "node4":
            lab.add_fourth_node()
        lab.register_user(*remaining, leaving)
        lab.fill(replicas=3)
        look(lab, recorder, "four-nodes" if leaving == "node4" else "formed", may_settle=True)

        lab.systemctl("stop", leaving)
        look(lab, recorder, f"{ordinal}-stopped", may_settle=True)
        for name in remaining:
            lab[name].sh(f"sed -i /{leaving}.example.com/d {NATS_CONFIG}")
        for name in remaining:
            if way == "restart":
                lab.start(name)
            else:
                lab.systemctl("kill --signal=HUP", name)
        look(lab, recorder, f"{ordinal}-removed-by-{way}", may_settle=True)
        recorder.save(f"specification/{ordinal}-by-{way}")

        with lab.writing() as acknowledged:
            screens = follow_the_screen(lab)

        assert "Cost: A peer is missing already, so the quorum is lost" in screens
        assert "Repair that first" not in screens
        for name in remaining:
            lab.start(name)
        remaining_faults = roots(lab["node1"].doctor("run --json --ssh --wait 2m"))
        assert [code for code, _ in remaining_faults] == ([] if leaving == "node4" else ["QU003"])
        assert lab.message_counts().keys() == set(BUCKETS)
        assert acknowledged
        assert set(acknowledged) <= asyncio.run(stored(lab))
