"""Run the doctor again and again on a healthy cluster under load, with rolling restarts.

The doctor runs as soon as every node passes its health check, live and offline in turn. Each finding of warning or
above is printed, and each exit status other than 0. The soak exits with 1 after any of these, or if a job never worked.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import tempfile
import time
from collections import Counter
from itertools import cycle
from pathlib import Path

from symphony_doctor.lab import control, sample_data
from symphony_doctor.lab.cluster import Lab
from tests.support.program import PROGRAM

from .load import busy

_HEALTHY_WITHIN = 120.0
_PAUSE = 3.0


def main() -> int:
    """Run what the command line asks for, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.measure.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--restart-every", type=float, default=40, metavar="SECONDS", help="one node each time")
    parser.add_argument("--server", type=Path, help="another nats-server program")
    parser.add_argument("--reports", type=Path, help="a folder for the reports with alarms, and the server logs")
    options = parser.parse_args()
    if options.reports:
        options.reports.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="soak-") as folder:
        return asyncio.run(_soak(Path(folder) / "lab", options))


async def _soak(root: Path, options: argparse.Namespace) -> int:
    runs: Counter[str] = Counter()
    alarms: Counter[str] = Counter()
    async with Lab.running(root, user_accounts=1, server=options.server) as lab, busy(lab) as steps:
        names = cycle(node.name for node in lab.nodes)
        modes = ["live", "offline"]
        restarts = 0
        event = "the start"
        since = time.monotonic()
        end = since + 60 * options.minutes
        while time.monotonic() < end:
            if time.monotonic() - since > options.restart_every:
                await sample_data.wait_current(lab, within=_HEALTHY_WITHIN)
                name = next(names)
                await lab.restart_node(name)
                restarts = restarts + 1
                event = f"the restart of {name}"
                since = time.monotonic()
                # each mode is the first after every other restart
                modes.reverse()
            for mode in modes:
                await _wait_healthy(lab)
                runs[mode] += 1
                label = f"run {runs.total()} ({mode}, {time.monotonic() - since:.0f} s after {event})"
                found, report = await _diagnose(lab, mode)
                for line in found:
                    _print(f"{label}: {line}")
                alarms[mode] += bool(found)
                if found and options.reports:
                    (options.reports / f"{runs.total()}-{mode}.json").write_bytes(report)
            await asyncio.sleep(_PAUSE)
        for node in lab.nodes if options.reports else ():
            (options.reports / f"{node.name}.log").write_text(lab.log_of(node.name))
    broken = sorted({job for job, _ in steps if not steps[job, True]})
    failed = sum(number for (_, is_done), number in steps.items() if not is_done)
    _print(f"{restarts} restarts; {steps.total()} client steps, {failed} failed; never worked: {broken or 'none'}")
    for mode, number in runs.items():
        _print(f"{mode}: {alarms[mode]} of {number} runs raised an alarm")
    return int(bool(alarms.total() or broken))


async def _wait_healthy(lab: Lab) -> None:
    """Wait for the health checks only, as an orchestrator does: mirrors may still be reconnecting."""

    async def complaint() -> str | None:
        answers = await control.ping(system, "HEALTHZ", expect=len(lab.nodes))
        return None if [each.get("status") for each in answers.values()] == ["ok"] * len(lab.nodes) else str(answers)

    async with lab.system_client() as system:
        await control.until(complaint, within=_HEALTHY_WITHIN, every=0.25)


async def _diagnose(lab: Lab, mode: str) -> tuple[list[str], bytes]:
    """Run the doctor once. Return a line for each alarm, and the JSON report."""
    nodes = [word for node in lab.nodes for word in ("--node", node.directory)]
    access = ["--offline"] if mode == "offline" else ["--creds", lab.system_credentials]
    command = [PROGRAM, "run", "--no-inventory", "--format", "json", *nodes, *access]
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdout=pipe, stderr=pipe)
    report, errors = await process.communicate()
    findings = json.loads(report)["findings"] if report else []
    lines = [f"{each['severity']} {each['code']} {each['title']}" for each in findings if each["severity"] != "info"]
    if process.returncode:
        lines.append(f"exit status {process.returncode} {errors.decode()}".strip())
    return lines, report


def _print(line: str) -> None:
    print(line, flush=True)  # noqa: T201


if __name__ == "__main__":
    sys.exit(main())
