"""One trial: a fault on hosts, the commands that the screens offer, and a judgement with full access."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from dataclasses import dataclass, field
from itertools import cycle
from pathlib import Path

from symphony_doctor.lab import buckets
from symphony_doctor.lab.errors import LabError
from tests.hosts.faults import FAULTS, broken
from tests.hosts.lab import HostLab
from tests.hosts.operators import Operator
from tests.measure.remedies import contents
from tests.measure.remedies.following import roots, wait_healthy
from tests.measure.remedies.scenarios import SCENARIOS

from .screens import ANSWERS, Line, Screen, changes, next_line, transcript_of, typed_confirmations
from .symphony import Key, in_use, sample_buckets, stored

MAX_COMMANDS = 3
_GIVES_UP_AFTER = 6
_MAX_SECONDS_PER_COMMAND = 900
_SETTLES_WITHIN = 45.0
"""Seconds; a mirror takes up to 40 to find its origin after a restart."""

INSTRUCTIONS = {
    "route-partition": r"node1 and node2 have no route to each other.*nc -vz node2\.example\.com 6222",
    "account-without-jetstream": r"Account dave .*AC004 .*Fix: .*JetStream",
    "certificate-host": r"RT007 .*Reissue the certificate of node2 with node2\.example\.com",
    "certificate-expired": r"SV003 .*Reissue the certificate for node2\.example\.com",
    "certificate-expiring": r"SV003 .*Reissue the certificate for node2\.example\.com",
    "too-few-files": r"too many open files .*node2[,:] set LimitNOFILE=",
    "orphan-data": r"node2 has orphaned data .*AC005 .*If: the account is still needed",
    "bucket-nearly-full": r"KV_ext_small .*JS009 .*Raise the limit",
    "reserved-memory": r"max_mem.*JS009 .*streams that use the most space",
    "stalled-mirror": r"JS008 .*Create KV_ext_absent or restore it",
    "slow-consumers": r"node2 .*alice .*SV005 .*Restart the client",
    "dead-host": r"node2 is down.*Fix: +Start the machine of node2, or replace it .* --replace node2",
}
"""The faults that need a person, each with what the last screen must say."""


@dataclass
class Trial:
    """What became of a fault. ``left`` are the root causes that full access finds at the end."""

    fault: str
    screens: list[Screen] = field(default_factory=list)
    left: list[str] = field(default_factory=list)
    lost: list[str] = field(default_factory=list)
    written: int = 0
    """messages that were acknowledged after the fault"""

    @property
    def is_instructed(self) -> bool:
        return self.fault in INSTRUCTIONS and self.screens[-1].says(INSTRUCTIONS[self.fault])

    @property
    def result(self) -> str:
        if self.left:
            return "instructed" if self.is_instructed else "dead end"
        if all(each.has_only_diagnosed for each in self.screens):
            return "went away"
        return "decided" if self.fault in INSTRUCTIONS else "healed"

    @property
    def failures(self) -> list[str]:
        """Say what is wrong with the trial."""
        is_long = self.fault not in INSTRUCTIONS and len(self.screens) > MAX_COMMANDS
        failures = [
            *(f"lost: {each}" for each in self.lost),
            *(f"left: {each}" for each in self.left if not self.is_instructed),
            *(flaw for each in self.screens for flaw in each.flaws),
        ]
        if is_long:
            failures.append(f"{len(self.screens)} commands")
        if not self.written:
            failures.append("no write was acknowledged")
        return failures

    @property
    def transcript(self) -> str:
        return transcript_of(self.screens)


def follow(fault: str, folder: Path, transcript: Path) -> Trial:
    """Make a fault in a lab in ``folder``, and follow the screens. ``transcript`` gets each one at once."""
    trial = Trial(fault)
    before: set[Key] = set()

    async def record(lab: HostLab) -> None:
        wanted = sample_buckets(lab) - (SCENARIOS[fault].gone if fault in SCENARIOS else set())
        before.update(await stored(lab, wanted, "node1"))
        if unread := wanted - {bucket for bucket, _ in before}:
            raise LabError(f"cannot read {sorted(unread)}")

    with broken(fault, folder, monitoring=False, prepare=record) as (lab, made):
        targets = [("alice", f"KV_{each}") for each in buckets.EXTENSION_BUCKETS]
        targets += [("alice", made.stream)] if fault == "r1-bucket" else []
        with in_use(lab, targets) as acknowledged:
            _operate(lab, trial, transcript)
        trial.written = len(acknowledged)
        trial.lost = _lost(lab, before | acknowledged) or ([] if trial.left else _differing(lab))
    return trial


def _operate(lab: HostLab, trial: Trial, transcript: Path) -> None:
    operator = Operator(lab["node1"])
    line: Line | None = Line(operator.doctor, "run")
    while line is not None:
        trial.screens.append(screen := paste(operator, line))
        transcript.write_text(trial.transcript)
        line = next_line(trial.screens) if len(trial.screens) < _GIVES_UP_AFTER else None
        if trial.is_instructed and line and not line.command.startswith(("fix", "run --ssh")):
            line = None
        if line is None or changes(screen.command):
            is_repaired = screen.command.startswith(("fix", "restart")) and not (screen.status == 1 or screen.flaws)
            trial.left = _left(lab, trial.fault, _SETTLES_WITHIN if is_repaired else 0)
            if not trial.left:
                return


def paste(operator: Operator, line: Line, before: str = "") -> Screen:
    """Type a line at a terminal of 80 by 24, and answer its questions. The shell runs ``before`` first."""
    done = operator.type(f"{before}{line}", answers=ANSWERS, within=_MAX_SECONDS_PER_COMMAND)
    return Screen(line.command, done.out, done.status, line.launcher, tuple(typed_confirmations(done.out)))


def _left(lab: HostLab, fault: str, within: float) -> list[str]:
    """Return the root causes that the system account and all files show, or else what the servers complain of."""
    here = lab["node1"]
    deadline = time.monotonic() + within
    here.write("/run/judge/creds", lab.system_credentials.read_text())
    # some faults need four nodes
    options = " ".join(("--creds /run/judge/creds --ignore QU003 --json", *FAULTS[fault].options))
    while (found := roots(here.doctor(f"run --ssh {options}").report)) and time.monotonic() < deadline:
        time.sleep(5)
    here.sh("rm -r /run/judge")
    return [f"{each['code']} {each['title']}" for each in found] or list(filter(None, [wait_healthy(lab, 20)]))


def _lost(lab: HostLab, missing: set[Key]) -> list[str]:
    """Count the keys that no node returns. In a cluster that is still divided, one node is enough."""
    deadline = time.monotonic() + _SETTLES_WITHIN
    for node in cycle(lab.nodes):
        missing = missing - asyncio.run(stored(lab, {bucket for bucket, _ in missing}, node.name))
        if not missing or time.monotonic() > deadline:
            break
        time.sleep(1)
    return [f"{count} messages of {' > '.join(name)}" for name, count in Counter(x for x, _ in missing).items()]


def _differing(lab: HostLab) -> list[str]:
    deadline = time.monotonic() + _SETTLES_WITHIN
    while (found := asyncio.run(contents.differing_copies(lab))) and time.monotonic() < deadline:
        time.sleep(1)
    return found
