"""One scenario: data, a fault, the doctor's remedies followed, every node restarted, and the data compared."""

from __future__ import annotations

import asyncio
import contextlib
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import nats.errors

from symphony_doctor.lab import layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from tests.support.program import doctor

from . import contents, disks
from .catalogue import names_of
from .contents import Contents, Name
from .editing import Editor
from .following import Followed, changes, follow, roots, wait_healthy
from .hosts import Hosts, hosts
from .proofs import PROOFS
from .scenarios import Scenario

_ROUNDS = 5
"""Reports whose remedies change something, followed one after the other: a repaired cause can uncover another one."""

_KEEP = "Keep these directories"
_ONE_STEP = re.compile(rf"Make .*(Do not restart|After: )|{_KEEP}")
"""Remedies that only prepare the repair, which a later report has."""

_RUN_AGAIN = re.compile(r"Then(?: run|: Run) (symphony-doctor again|`[^`]* fix[^`]*`)$")
_WITHOUT_BACKUP = "backup, if you have one"
_GONE_WITHIN = 60.0
_SAME_WITHIN = 60.0
_SWEEP = 35.0
"""Seconds after a server's start in which it has deleted the streams that the meta group does not know."""


@dataclass
class Outcome:
    """What became of a scenario. ``lost`` is data that a remedy destroyed; ``left`` are findings at the end."""

    scenario: str
    followed: list[Followed] = field(default_factory=list)
    lost: list[str] = field(default_factory=list)
    left: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    seconds: dict[str, float] = field(default_factory=dict)
    """what each part took"""

    @property
    def unproven(self) -> list[str]:
        """Return the remedies that this scenario is the proof of, and that the reports did not lead to."""
        followed = {name for each in self.followed if each.changes for name in names_of(each.code, each.remedy)}
        # which of its remedies a check proposes depends on who leads the stream
        codes = {each.code for each in self.followed}
        return [
            name
            for name, scenario in PROOFS.items()
            if scenario == self.scenario and name not in followed and name.partition(" ")[0] not in codes
        ]

    @property
    def failures(self) -> list[str]:
        """Say what is wrong, with the remedy, the check and the stream."""
        blamed = "; ".join(f"{each.code} {each.remedy!r}" for each in self.followed if each.changes)
        return [
            *(f"lost after {blamed or 'no remedy'}: {each}" for each in self.lost),
            *(
                f"{each.code} {each.remedy!r} {each.problem or 'does not heal'}"
                for each in self.followed
                if each.problem or each.healed is False
            ),
            *(f"left: {each}" for each in self.left),
            *(f"not followed, though this scenario is the proof of it: {each}" for each in self.unproven),
        ]


def attempt(scenario: Scenario, *, keep: bool = False) -> Outcome:
    """Run a scenario to its end. With ``keep`` the cluster stays until a line is read from standard input."""
    outcome = Outcome(scenario.name)
    clock = _Clock(outcome.seconds)
    with cluster_of(scenario) as lab, hosts(lab) as there:
        clock.ends("start")
        editor = Editor(lab)
        before = fill_and_break(lab, scenario)
        consumers = disks.consumers(lab, before)
        clock.ends("break")
        report = diagnose(lab)
        changed = 0
        while changed < _ROUNDS:
            if _follow_all(there, editor, report, scenario, outcome):
                changed += 1
                report = diagnose(lab)
                continue
            # what was only looked at can become another finding
            report, _ = _settled(lab, report, scenario)
            followed = {each.finding for each in outcome.followed}
            if followed.issuperset(each["id"] for each in roots(report, info=scenario.info)):
                break
        clock.ends("follow")
        report, outcome.left = _settled(lab, report, scenario)
        warned = [
            each for each in roots(report) if each["code"].startswith("DL") and each["code"] not in scenario.keeps
        ]
        if warned:
            # as long as it is not repaired, clients may see nothing, and a restart is what the report warns of
            outcome.notes.append(f"not restarted, as the report warns: {warned[0]['title']}")
            outcome.lost = disks.lost(lab, before, consumers)
        else:
            _restart_all(there, outcome)
            clock.ends("restart")
            outcome.lost = _lost(lab, before, outcome)
        clock.ends("compare")
        if keep:
            input(f"{lab.root}: Enter ends it: ")
    return outcome


def _settled(lab: Lab, report: dict[str, Any], scenario: Scenario) -> tuple[dict[str, Any], list[str]]:
    """Return the last report and what is left in it: elections and new replicas may take some more seconds."""
    deadline = time.monotonic() + _GONE_WITHIN
    while True:
        found = [each for each in roots(report) if each["code"] not in scenario.keeps]
        is_final = any(each["code"].startswith("DL") for each in found)
        if not found or is_final or time.monotonic() > deadline:
            return report, [f"{each['code']} {each['title']}" for each in found]
        report = diagnose(lab)


class _Clock:
    """Notes how long each part took."""

    def __init__(self, seconds: dict[str, float]) -> None:
        self._seconds = seconds
        self._last = time.monotonic()

    def ends(self, part: str) -> None:
        now = time.monotonic()
        self._seconds[part] = round(now - self._last, 1)
        self._last = now


def diagnose(lab: Lab, *more: str) -> dict[str, Any]:
    """Run the doctor as an operator does, and return its report."""
    nodes = [argument for node in lab.nodes for argument in ("--node", str(node.directory))]
    authority = ("--tlsca", str(lab.authority)) if lab.authority else ()
    credentials = ("--creds", str(lab.system_credentials), "--creds", str(lab.credentials_of("symphony")))
    command = ("run", "--no-inventory", *nodes, *credentials, *authority, *more, "--format", "json")
    return doctor(*command, within=120).report


def _follow_all(there: Hosts, editor: Editor, report: dict[str, Any], scenario: Scenario, outcome: Outcome) -> bool:
    """Follow the next remedy of each root finding; tell whether anything was done."""
    fresh: list[Followed] = []
    for finding in roots(report, info=scenario.info):
        if any(each.problem and each.code == finding["code"] for each in fresh):
            continue  # the same commands would fail again
        used = {each.remedy for each in outcome.followed if each.finding == finding["id"]}
        # two findings can share the step after which the operator reads a new report
        used.update(each.remedy for each in fresh if _RUN_AGAIN.search(each.remedy))
        for remedy in _in_order(finding, scenario):
            if remedy["title"] in used:
                continue
            done = follow(there, finding, remedy, editor)
            if "Add new nodes" in remedy["title"] and not done.problem:
                _add_nodes(there, editor)
            if (not done.acts or _ONE_STEP.match(remedy["title"])) and not done.problem:
                # it says what to look at, or a person must do more: the next report has the next step
                done.healed = None
            fresh.append(done)
            _show(done)
            if done.acts or done.problem or not remedy["commands"]:
                break
    outcome.followed += fresh
    if not any(each.acts for each in fresh):
        return False
    if there.starts:
        # not where there is no quorum yet
        with contextlib.suppress(LabError, nats.errors.Error, OSError):
            asyncio.run(contents.create_missing(there.lab))
    _judge(there.lab, fresh, scenario)
    return True


def _add_nodes(there: Hosts, editor: Editor) -> None:
    """Put new machines in the place of lost ones: with their configuration, and nothing else."""
    for name in there.everyone.keys() - {each.name for each in there.lab.nodes}:
        for path, text in editor.before.items():
            if path.parent.name == name:
                layout.write_private(path, text)
        for folder in (layout.STORAGE, layout.ACCOUNTS):
            (there.lab.root / name / folder).mkdir(exist_ok=True)
        there.service(name, "start")
        wait_healthy(there.lab)


def _show(done: Followed) -> None:
    """Print what was executed: pytest shows it where a test fails."""
    sys.stderr.write(f"\n{done.code} {done.title}\n{done.remedy}\n")
    sys.stderr.writelines(f"    {str(ran)[:400]}\n" for ran in done.ran if changes(ran.line))
    sys.stderr.flush()


def _in_order(finding: dict[str, Any], scenario: Scenario) -> list[dict[str, Any]]:
    """Return the remedies of a finding: the one that the scenario is about first, and no last resort but that."""
    wanted = scenario.remedies.get(finding["code"])
    chosen = []
    others = []
    for remedy in finding["remedies"]:
        is_last_resort = remedy["parts"]["is_last_resort"]
        if wanted and (is_last_resort if wanted == "Last resort" else wanted in remedy["title"]):
            chosen.append(remedy)
        elif not is_last_resort and _WITHOUT_BACKUP not in remedy["title"]:
            others.append(remedy)
    return chosen + others


def _judge(lab: Lab, fresh: list[Followed], scenario: Scenario) -> None:
    """Look until the findings are gone, or time is over."""
    wait_healthy(lab, within=10)
    deadline = time.monotonic() + _GONE_WITHIN
    while True:
        there = {each["id"]: each["remedies"] for each in roots(diagnose(lab), info=scenario.info)}
        for each in fresh:
            if any(remedy["title"].startswith(_KEEP) for remedy in there.get(each.finding, [])[:1]):
                each.healed = None  # the rest of it waits for another repair, and must be gone in the end
            if each.healed is not None:
                each.healed = each.finding not in there
        if (
            all(each.healed is not False for each in fresh if each.acts and not each.problem)
            or time.monotonic() > deadline
        ):
            return


def _restart_all(there: Hosts, outcome: Outcome) -> None:
    """Restart every node once, one after the other, and wait until no server can delete anything any more."""
    for node in there.lab.nodes:
        there.service(node.name, "restart")
        if complaint := wait_healthy(there.lab):
            outcome.notes.append(f"after the restart of {node.name}: {complaint}")
    try:
        unknown = asyncio.run(contents.orphans(there.lab))
    except (LabError, nats.errors.Error, OSError) as error:
        unknown = [str(error)]
    if unknown:
        outcome.notes.append(f"waited for the deletion of {', '.join(unknown)}")
        time.sleep(max(0.0, max(there.starts.values()) + _SWEEP - time.monotonic()))


def _lost(lab: Lab, before: Mapping[Name, Contents], outcome: Outcome) -> list[str]:
    """Compare until all is there, or time is over: a replica that has just started is behind for a moment."""
    deadline = time.monotonic() + _SAME_WITHIN
    late: list[str] = []
    while True:
        missing = contents.lost(before, asyncio.run(contents.record(lab)))
        if not missing and len(lab.nodes) > 1 and lab.urls():
            missing = asyncio.run(contents.differing_copies(lab))
        if not missing or time.monotonic() > deadline:
            if late and not missing:
                outcome.notes.append(f"back after a while: {late[0]}")
            return missing
        late = late or missing


def fill_and_break(lab: Lab, scenario: Scenario) -> dict[Name, Contents]:
    """Fill the cluster, make the faults, and return the contents that they left."""

    async def fill_and_break() -> dict[Name, Contents]:
        await contents.fill(lab, single_copies=scenario.single_copies)
        if scenario.prepare is not None:
            await scenario.prepare(lab)
        before = await contents.record(lab)
        for node in scenario.apart:
            before = await contents.record(lab, node) | before
        for fault in scenario.faults:
            await fault(lab)
        return before

    before = asyncio.run(fill_and_break())
    before |= {new: before[old] for new, old in scenario.same.items()}
    return {
        name: each
        for name, each in before.items()
        if name not in scenario.gone and (each.is_mirror or disks.has_stream(lab, name))
    }


@contextmanager
def cluster_of(scenario: Scenario) -> Iterator[Lab]:
    folder = Path(tempfile.mkdtemp(prefix="remedies-"))
    try:
        lab = asyncio.run(Lab.create(folder / "lab", nodes=scenario.size, user_accounts=2, tls=scenario.tls))
        try:
            yield lab
        finally:
            asyncio.run(lab.stop())
    finally:
        shutil.rmtree(folder, ignore_errors=True)
