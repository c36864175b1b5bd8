"""The commands of the README and of the how-to pages, run on a node as they are written."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.documented import ROOT
from tests.support.how_to import Documented

from .lab import METRICS, HostLab, lab_of_hosts

pytestmark = pytest.mark.cluster


_ASKS = re.compile(r"symphony-doctor (credentials|fix undo)\b")
_STEP = re.compile(r"\b[0-9a-f]{6}-\d+\b")


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostLab]:
    with lab_of_hosts(tmp_path_factory.mktemp("documented")) as made:
        made["node1"].write("/run/doctor", '#!/bin/sh\nexec /usr/local/bin/symphony-doctor "$@"\n')
        made["node1"].sh(
            f"mkdir -p {Path(METRICS).parent} /etc/nagios; "
            "install -D /run/doctor /opt/symphony-doctor/bin/symphony-doctor"
        )
        with made.following():
            yield made


def test_every_command_succeeds_on_a_healthy_cluster(lab: HostLab, documented: Documented) -> None:
    node1 = lab["node1"]
    (sudoers,) = re.findall(r"^op ALL=.+$", (ROOT / "docs/access.md").read_text(), re.MULTILINE)
    for machine in lab.machines.values():
        machine.sh(
            "echo 'op:*:1001:1001::/:/bin/sh' >> /etc/passwd; echo 'op:*:1::::::' >> /etc/shadow; "
            f"echo '{sudoers}' >> /etc/sudoers"
        )
    for command in documented:
        if "fix undo" in command or command.endswith("ok-to-stop node2"):
            # an undo needs a step to take back, and the gate needs the system account
            node1.sh("symphony-doctor credentials --yes; symphony-doctor run --wait 2m")
        step = _STEP.findall(node1.doctor("fix log").out)[-1] if _STEP.search(command) else ""
        node1.write("/run/command", _STEP.sub(step, command))
        if "--report saved.json" in command:
            node1.sh("symphony-doctor run --format json --output saved.json")
        if "--watch" in command:
            node1.sh(
                f"timeout 60 sh /run/command & until test -s {METRICS} || ! kill -0 $!; do sleep 0.2; done; kill $!"
            )
            assert 'symphony_doctor_healthy{cluster="symphony-cluster"} 1' in node1.sh(f"cat {METRICS}").out
        elif _ASKS.search(command):
            # at a terminal, where the plan is confirmed
            node1.sh("echo y | script --quiet --return --command 'sh /run/command' /dev/null")
        else:
            # the inventory of ``init`` would apply to all later commands
            node1.sh("sh /run/command; rm -f symphony-doctor.toml")


def test_the_service_writes_the_metrics(lab: HostLab, documented: Documented) -> None:
    node1 = lab["node1"]
    for unit in (ROOT / "docs/systemd").iterdir():
        node1.write(f"docs/systemd/{unit.name}", unit.read_text())
    # the doctor of a test can be installed below /tmp
    node1.write("/etc/systemd/system/symphony-doctor.service.d/test.conf", "[Service]\nPrivateTmp=no\n")
    node1.sh(f"rm -f {METRICS}")
    for command in documented:
        node1.sh(command)
    node1.sh("systemctl is-active symphony-doctor.timer; systemctl disable --now symphony-doctor.timer")
    done = node1.sh(f"systemctl start symphony-doctor; cat {METRICS}")
    assert 'symphony_doctor_healthy{cluster="symphony-cluster"} 1' in done.out


def _fire(lab: HostLab, name: str) -> None:
    """Let a timer elapse now, and wait until its service has succeeded."""
    node1 = lab["node1"]
    ended = f"systemctl show --value -p InactiveEnterTimestampMonotonic {name}"
    soon = f"/etc/systemd/system/{name}.timer.d/soon.conf"
    node1.write(soon, "[Timer]\nOnActiveSec=1\nAccuracySec=1\nRandomizedDelaySec=0\n")
    node1.sh(
        f"systemctl daemon-reload; was=$({ended}); systemctl restart {name}.timer; "
        f'while test "$({ended})" = "$was"; do sleep 0.5; done; systemctl stop {name}.timer; rm {soon}'
    )
    assert node1.sh(f"systemctl show --value -p Result {name}").out == "success\n"


def test_the_service_saves_a_backup(lab: HostLab, documented: Documented) -> None:
    node1 = lab["node1"]
    inventory = "/root/.config/symphony-doctor.toml"
    for unit in (ROOT / "docs/systemd").iterdir():
        node1.write(f"/etc/systemd/system/{unit.name}", unit.read_text())
    for name in ("symphony-doctor", "symphony-doctor-backup"):
        node1.write(f"/etc/systemd/system/{name}.service.d/test.conf", "[Service]\nPrivateTmp=no\n")
    node1.write("/etc/default/symphony-doctor", (ROOT / "packaging/linux/default").read_text())
    node1.write(inventory, 'backups = "/var/backups/nightly"\n')
    look = f"run --inventory {inventory} --select BK001 --json"
    lab.set_system_seed(is_there=True)
    try:
        node1.sh("systemctl daemon-reload")
        assert node1.doctor(look).codes == {"BK001"}
        for command in documented:
            node1.sh(f"{command} || {{ journalctl --unit symphony-doctor-backup --output cat; false; }}")
        node1.sh("systemctl is-active symphony-doctor-backup.timer")
        assert node1.doctor(look).check("BK001")["status"] == "passed"

        _fire(lab, "symphony-doctor-backup")
        assert len(node1.sh("ls -d /var/backups/nightly/*Z").out.split()) == 2
        for hours, is_old in ((36, False), (0, True)):
            node1.write(inventory, f'backups = "/var/backups/nightly"\n[thresholds.BK001]\nmost_hours = {hours}\n')
            _fire(lab, "symphony-doctor")
            metrics = node1.sh(f"cat {METRICS}").out
            assert re.search(r"^symphony_doctor_backup_timestamp_seconds\S* [1-9]", metrics, re.MULTILINE)
            assert bool(re.search(r'^symphony_doctor_finding\S*code="BK001"', metrics, re.MULTILINE)) is is_old
    finally:
        lab.set_system_seed(is_there=False)
        node1.sh(f"systemctl disable --now symphony-doctor-backup.timer; rm {inventory}", check=False)
