"""Follows the screen of node1 to a repair, kills that repair, and judges the cluster afterwards."""

import asyncio
import re
import subprocess

from tests.measure.remedies import contents

from .clients import restart_all, stored
from .lab import roots

DIAGNOSIS = "run --json --ssh"

KILLED_AT_THE_START = """cat > /run/service <<'END'
if [ "$1" = start ]; then exec kill -KILL "$(cat /run/doctor)"; fi
exec systemctl "$1" symphony
END
echo $$ > /run/doctor
exec symphony-doctor {} --service 'sh /run/service {{action}}'"""
"""A script that runs the doctor with the given arguments, and kills it when it starts its own node."""


def offered_fix(lab):
    """Return the last command of `fix` on the screen of `run --ssh`."""
    screen = lab["node1"].doctor("run --ssh").out
    commands = re.findall(r"symphony-doctor (fix (?!undo).*)", screen)
    assert commands, screen
    return commands[-1]


def repair(lab):
    with lab.following():
        done = lab["node1"].doctor(f"{offered_fix(lab)} --yes")
    assert done.status == 0, done.out
    return done.out


def kill_repair_when(lab, condition):
    """Run the offered repair, and kill it as soon as a shell condition holds on node2."""
    script = f"echo $$ > /run/doctor.pid; exec symphony-doctor {offered_fix(lab)} --yes"
    with subprocess.Popen(lab["node1"].command("sh", "-c", script), stdout=subprocess.DEVNULL) as process:
        lab["node2"].sh(f"timeout 120 sh -c 'until {condition}; do sleep 0.05; done'")
        lab["node1"].sh("kill -KILL $(cat /run/doctor.pid)")
        assert process.wait() != 0


def assert_whole_after_restarts(lab, acknowledged):
    restart_all(lab)
    assert roots(lab["node1"].doctor(f"{DIAGNOSIS} --wait 90s")) == []
    assert acknowledged
    assert set(acknowledged) <= asyncio.run(stored(lab))
    assert asyncio.run(contents.differing_copies(lab)) == []
