"""The steps of one seed: the cluster is tried without the doctor, and then with it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import shlex
import shutil
import subprocess
import time
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path

import nats.errors

from symphony_doctor.lab import sample_data
from symphony_doctor.lab.errors import LabError
from tests.hosts.machine import HOME
from tests.hosts.symphonies.lab import SymphonyLab, lab_of
from tests.support.startup import evidence_tap

from . import faults, judge
from .clients import Clients
from .draw import draw, generator
from .judge import Flaw, Output

CLUSTER_ERRORS = (LabError, nats.errors.Error, OSError)
_FIX = "fix --ssh --restart --system-key --temporary-keys"
_COMMAND_WITHIN = 600


@dataclass
class Result:
    """``steps`` has the flaws of each step that was taken. ``unfinished`` is the error that ended the trial early."""

    seed: int
    is_kept: bool = False
    """whether clients worked, also after the restarts"""
    steps: dict[str, list[Flaw]] = field(default_factory=dict)
    unfinished: str = ""

    @property
    def failures(self) -> list[tuple[str, Flaw]]:
        return [(step, flaw) for step, flaws in self.steps.items() for flaw in flaws if flaw.is_failure]


def fault_of(seed: int) -> str:
    """Return the main fault of a seed. They take turns, so that a range has equally many of each."""
    return faults.MAIN_FAULTS[seed % len(faults.MAIN_FAULTS)]


@contextlib.contextmanager
def working_cluster(seed: int, folder: Path, doctor: Path | None) -> Iterator[tuple[SymphonyLab, Clients]]:
    """Start the Symphony of a seed. Raises one of ``CLUSTER_ERRORS`` unless it works before and after restarts."""

    async def try_out() -> None:
        await clients.work()
        for node in faults.NODES:
            await lab.restart_node(node)
            await lab.wait_ready()
            await sample_data.wait_current(lab)
        await lab.wait_healthy()
        await clients.work()

    with lab_of(draw(seed), folder) as lab:
        clients = Clients(lab)
        asyncio.run(try_out())
        if doctor is not None:
            for machine in lab.machines.values():
                machine.sh(f"ln -sf {shlex.quote(str(doctor))} /usr/local/bin/symphony-doctor")
        yield lab, clients


def try_seed(seed: int, folder: Path, screens: Path, doctor: Path | None) -> Result:
    """Run a trial in ``folder``, and keep its evidence in ``screens``. Without a ``doctor``, only try the draw."""
    shutil.rmtree(screens, ignore_errors=True)
    screens.mkdir(parents=True)
    (screens / "symphony.json").write_text(json.dumps(asdict(draw(seed)), indent=1))
    result = Result(seed)
    try:
        with working_cluster(seed, folder, doctor) as (lab, clients):
            result.is_kept = True
            if doctor is not None:
                asyncio.run(Trial(lab, clients, result, screens).run())
    except CLUSTER_ERRORS as error:
        result.unfinished = repr(error)
    if result.failures or result.unfinished:
        for log in folder.glob("lab/*-journal.log"):
            shutil.copy(log, screens)
    return result


@dataclass
class Trial:
    """The steps with the doctor."""

    lab: SymphonyLab
    clients: Clients
    result: Result
    screens: Path

    def __post_init__(self) -> None:
        self._random = generator(self.result.seed, "trial")
        self._secrets = judge.secrets_of(self.lab.keys.identity)
        self._home = self.lab["node1"].root / HOME[1:]

    async def run(self) -> None:
        peer = self._random.choice(faults.NODES[1:])
        account = self._random.choice(("symphony", "alice", "alice"))
        bucket = self.lab.symphony.buckets[0] if account == "symphony" else "ext_legacy"

        healthy = self._doctor("healthy", "run --ssh")
        self._judge("healthy", judge.healthy(healthy))
        self._judge("plan", judge.plan(self._doctor("plan", f"{_FIX} --dry-run"), healthy))
        self._ask_for_stop(_label(peer, healthy))
        self._doctor("bundle", "bundle collect --ssh --output healthy.tar.gz")
        of_bundle = self._doctor("bundle", "run --bundle healthy.tar.gz")
        in_bundle = judge.bundle(self._home / "healthy.tar.gz", self._secrets)
        self._judge("bundle", (*in_bundle, *judge.same_verdict(of_bundle, healthy)))
        if self.result.failures:
            self._keep_bundle("healthy")

        async with faults.stopped_peer(self.lab, peer) as cause:
            self._diagnose("stopped peer", cause, healthy)
        await self.lab.wait_healthy()

        fault = fault_of(self.result.seed)
        if fault != faults.REPLICAS:
            async with faults.UNDONE[fault](self.lab, self._random) as cause:
                self._diagnose("fault", cause, healthy)
            await self.lab.wait_healthy()
        cause = await faults.make_single_replica(self.lab, account, bucket)
        if fault == faults.REPLICAS:
            self._diagnose("fault", cause, healthy)
        await self._repair(account, bucket)

    def _ask_for_stop(self, node: str) -> None:
        answer = self._doctor("stop", f"ok-to-stop {node} --ssh")
        self._judge("stop", judge.stop(answer, has_credentials=False))
        if answer.status:
            credentials = Path(shutil.copy(self.lab.system_credentials, self._home / "for-stop"))
            answer = self._doctor("stop", f"ok-to-stop {node} --ssh --creds {credentials.name}")
            credentials.unlink()
            self._judge("stop", judge.stop(answer, has_credentials=True))

    def _diagnose(self, step: str, cause: judge.Cause, healthy: Output) -> None:
        self._write(f"# {cause.text}\n")
        self._judge(step, judge.root_cause(self._doctor(step, "run --ssh"), cause, healthy))
        self._collect_if_failed(step)

    async def _repair(self, account: str, bucket: str) -> None:
        if bucket not in self.clients.buckets[account]:
            self.clients.buckets[account].append(bucket)
        await self.clients.work()
        before = await faults.messages_by_node(self.lab, account, bucket)
        self._write(f"# {bucket} of {account} has one replica, on {', '.join(before)}\n")
        fix = self._doctor("repair", f"{_FIX} --yes")
        try:
            await self.lab.wait_healthy()
            after = await faults.messages_by_node(self.lab, account, bucket)
            self._judge("repair", judge.repair(fix, before, after, self.lab.symphony.seed_form))
            await self.clients.work()
        except CLUSTER_ERRORS as error:
            self._judge("repair", [Flaw("the cluster no longer works", repr(error)[:200])])
        self._collect_if_failed("repair")

    def _judge(self, step: str, flaws: Iterable[Flaw]) -> None:
        self.result.steps.setdefault(step, []).extend(flaws)

    def _collect_if_failed(self, step: str) -> None:
        if step in dict(self.result.failures):
            name = step.replace(" ", "-")
            self._doctor(step, f"bundle collect --ssh --samples 1 --output {name}.tar.gz")
            self._keep_bundle(name)

    def _keep_bundle(self, name: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            shutil.copy(self._home / f"{name}.tar.gz", self.screens)

    def _doctor(self, step: str, arguments: str) -> Output:
        """Run a command as root on node1. The tap of the tests writes the JSON of the diagnosis that it prints."""
        report_file = self._home / "report.json"
        report_file.unlink(missing_ok=True)
        tap = (f"PYTHONPATH={Path(evidence_tap.__file__).parent}", f"{evidence_tap.REPORT_VARIABLE}={HOME}/report.json")
        command = ("COLUMNS=80", *tap, "timeout", str(_COMMAND_WITHIN), "symphony-doctor", *shlex.split(arguments))
        began = time.monotonic()
        done = subprocess.run(
            self.lab["node1"].command(*command),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        ending = f"[{step}: status {done.returncode}, {time.monotonic() - began:.0f} s]"
        self._write(f"$ symphony-doctor {arguments}\n{done.stdout}{ending}\n\n")
        report = None
        if arguments.startswith("run") and report_file.exists():
            report = json.loads(report_file.read_text())
            shutil.copy(report_file, self.screens / f"{step.replace(' ', '-')}.json")
        output = Output(done.returncode, done.stdout, report)
        self._judge(step, judge.screen(output, self._secrets))
        return output

    def _write(self, text: str) -> None:
        with (self.screens / "screens.txt").open("a") as file:
            file.write(text)


def _label(node: str, run: Output) -> str:
    """Return a node's name as the operator has read it in a report."""
    labels = [entry["name"] for entry in run.report["cluster"]["nodes"]] if run.report else []
    return next((label for label in labels if judge.node_of(label) == node), node)
