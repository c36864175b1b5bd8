"""One trial: data, a fault, ``--fix --restart`` without a question, and the comparison with before."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.state import load_state
from tests.measure.remedies import contents
from tests.measure.remedies.contents import Contents, Name
from tests.measure.remedies.following import roots, wait_healthy
from tests.measure.remedies.scenarios import Scenario
from tests.measure.remedies.trial import cluster_of, diagnose, fill_and_break
from tests.support.program import PROGRAM

_SAME_WITHIN = 40.0
_FIXED_WITHIN = 900
_MAX_STEPS = 20
_POLL = 0.05
_HERE = Path(__file__).parents[3]


@dataclass
class Healing:
    """What became of a fault. ``left`` are findings that nothing else explains, ``output`` is what the doctor wrote."""

    fault: str
    seconds: float = 0.0
    left: list[str] = field(default_factory=list)
    lost: list[str] = field(default_factory=list)
    output: str = ""
    not_undone: list[str] = field(default_factory=list)
    """files that `fix undo` did not put back, where that was tried"""
    killed: int = 0
    """repairs that were killed before"""

    @property
    def is_healed(self) -> bool:
        """Tell whether the cluster is healthy and has all data."""
        return not self.left and not self.lost


def heal(scenario: Scenario, *, undoes: bool = False) -> Healing:
    """Break a cluster and let the doctor repair it; with ``undoes`` all of it is put back at the end."""
    healing = Healing(scenario.name)
    with cluster_of(scenario) as lab:
        before = fill_and_break(lab, scenario)
        files = _configuration(lab)
        since = time.monotonic()
        healing.output = fix(lab)
        _judge(healing, lab, scenario, before, since)
        if undoes:
            healing.output += undo(lab)
            healing.not_undone = _changed(files, _configuration(lab))
    return healing


def _judge(healing: Healing, lab: Lab, scenario: Scenario, before: dict[Name, Contents], since: float) -> None:
    healing.seconds = time.monotonic() - since
    unhealthy = wait_healthy(lab)
    healing.left = [
        f"{each['code']} {each['title']}"
        for each in roots(diagnose(lab, "--wait", "20s"))
        if each["code"] not in scenario.keeps
    ]
    if unhealthy and not healing.left:
        healing.left = [unhealthy]
    healing.lost = _lost(lab, before)


def heal_after_kills(scenario: Scenario, moments: Iterable[float]) -> Healing:
    """Kill repairs so many seconds after their first change and undo them; then let another one heal the cluster."""
    healing = Healing(scenario.name)
    with cluster_of(scenario) as lab:
        before = fill_and_break(lab, scenario)
        files = _configuration(lab)
        codes = _codes(lab)
        for seconds in moments:
            status, output = _call(lab, *_fix_command(), killed_after=seconds)
            healing.killed += status == -signal.SIGKILL
            healing.output += f"{output}\n--- after {seconds:.1f} s: {status}, undone:\n{undo(lab)}\n--- next:\n"
            healing.not_undone += [f"{name} after {seconds:.1f} s" for name in _changed(files, _configuration(lab))]
            # as an operator does, who reads the findings again: servers that still start show others
            deadline = time.monotonic() + _SAME_WITHIN
            while _codes(lab) != codes and time.monotonic() < deadline:
                time.sleep(_POLL)
        since = time.monotonic()
        healing.output += fix(lab)
        _judge(healing, lab, scenario, before, since)
    return healing


def _codes(lab: Lab) -> set[str]:
    """Return the codes of the findings that nothing else explains."""
    return {each["code"] for each in roots(diagnose(lab))}


def fix(lab: Lab, *options: str) -> str:
    """Run the doctor on all nodes with everything that an operator can give it, and return what it writes."""
    return _call(lab, *_fix_command(), *options)[1]


def _fix_command() -> tuple[str, ...]:
    # also of a node that is removed: the operator knows its name
    return ("fix", "--restart", *(part for number in range(1, 6) for part in ("--yes-destructive", f"node{number}")))


def undo(lab: Lab) -> str:
    """Put back all steps, the last one first, and return what the doctor writes."""
    written = ""
    for _ in range(_MAX_STEPS):
        status, output = _call(lab, "fix", "undo")
        written += output
        if status:
            break
    return written


def _configuration(lab: Lab) -> dict[str, bytes]:
    """Return the configuration of all nodes and the names of their accounts."""
    every = [path for node in lab.nodes for path in node.directory.glob("*.config")]
    accounts = [path for node in lab.nodes for path in (node.directory / "accounts").glob("*.jwt")]
    found = {path: path.read_bytes() for path in every} | dict.fromkeys(accounts, b"")
    return {str(path.relative_to(lab.root)): content for path, content in found.items()}


def _changed(before: dict[str, bytes], now: dict[str, bytes]) -> list[str]:
    return sorted(name for name in before.keys() | now.keys() if before.get(name) != now.get(name))


def _call(lab: Lab, *command: str, killed_after: float | None = None) -> tuple[int, str]:
    lab.state.detached = True  # nodes outlive the command that starts them
    lab.save()
    nodes = [argument for node in lab.nodes for argument in ("--node", node.directory)]
    accounts = [lab.credentials_of(each.name) for each in lab.keys.users]
    options: list[str | Path] = ["--creds", lab.system_credentials, "--creds", lab.credentials_of("symphony")]
    options += [argument for each in accounts for argument in ("--repair-creds", each)]
    options += ["--tlsca", lab.authority] if lab.authority is not None else []
    control = shlex.join(("env", f"PYTHONPATH={_HERE}", sys.executable, "-m", "tests.measure.healing.service"))
    options += ["--service", f"{control} {{action}} {{directory}} {lab.root}", "--journal", lab.root / "journal"]
    journal = lab.root / "journal" / "journal.jsonl"
    output = lab.root / "output.txt"
    begun = _steps_begun(journal)
    with output.open("w") as written:
        doctor = subprocess.Popen(
            [PROGRAM, *command, "--no-inventory", *nodes, *options, "--yes"],
            stdout=written,
            stderr=subprocess.STDOUT,
            env={**os.environ, "NO_COLOR": "1"},
        )
        while killed_after is not None and doctor.poll() is None and _steps_begun(journal) == begun:
            time.sleep(_POLL)
        try:
            doctor.wait(killed_after or _FIXED_WITHIN)
        except subprocess.TimeoutExpired:
            doctor.kill()
            doctor.wait()
            if killed_after is None:
                raise
            # a service manager completes what it was told before it does anything else
            while _is_served(lab):
                time.sleep(_POLL)
    lab.state = load_state(lab.root)
    return doctor.returncode, output.read_text()


def _is_served(lab: Lab) -> bool:
    """Tell whether a process still starts or stops a node."""
    root = str(lab.root).encode()
    for each in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            words = each.read_bytes().split(b"\0")
            if b"tests.measure.healing.service" in words and root in words:
                return True
    return False


def _steps_begun(journal: Path) -> int:
    return journal.read_text().count('"phase":"began"') if journal.exists() else 0


def _lost(lab: Lab, before: dict[Name, Contents]) -> list[str]:
    """Compare until all is there, or time is over: a replica that has just started is behind for a moment."""
    deadline = time.monotonic() + _SAME_WITHIN
    while True:
        missing = contents.lost(before, asyncio.run(contents.record(lab)))
        if not missing and lab.urls():
            missing = asyncio.run(contents.differing_copies(lab))
        if not missing or time.monotonic() > deadline:
            return missing
