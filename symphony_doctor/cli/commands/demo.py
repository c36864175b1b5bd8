"""``symphony-doctor demo``: a real cluster is started, broken on purpose, diagnosed, and repaired."""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import click
from msgspec.structs import replace

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.cli.options import NO_COLOR
from symphony_doctor.common.errors import DoctorError, UsageError
from symphony_doctor.model.command import doctor_command
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.diagnose import diagnose_cluster, new_secrets, write

if TYPE_CHECKING:
    from symphony_doctor.lab.cluster import Lab
    from symphony_doctor.model.check import Check
    from symphony_doctor.sources.request import Request

DEFAULT_FAULT = "r1-bucket"


class DemoFailed(DoctorError):  # noqa: N818 - named by what it is
    """The demonstration did not show what it should: a fault of the doctor or of this machine."""


@click.command("demo")
@click.argument("fault", default=DEFAULT_FAULT)
@click.option("--nodes", type=click.IntRange(3, 5), default=3, show_default=True, help="Number of nodes.")
@NO_COLOR
def command(fault: str, nodes: int, no_color: bool) -> int:
    """Start a cluster on this machine, check that it is healthy, cause FAULT, diagnose it, and repair it.

    All processes are stopped and all files are removed at the end. The exit status is 0 if all diagnoses were right and
    the repair worked.

    \b
    Examples:
      symphony-doctor demo
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.lab.faults import FAULTS

    if fault not in FAULTS:
        raise UsageError(f"unknown fault {fault!r}; {doctor_command('lab break')} lists all faults")
    asyncio.run(_demonstrate(fault, nodes, color=not no_color))
    return 0


async def _demonstrate(fault: str, nodes: int, *, color: bool) -> None:
    """Start a lab cluster in a temporary directory, break it, diagnose it and repair it, and print each stage.

    Raises ``DemoFailed`` if a diagnosis is not the expected one.
    """
    from symphony_doctor.lab.cluster import Lab
    from symphony_doctor.sources.nats.credentials import creds_file
    from symphony_doctor.sources.node.directory import NodeDirectory
    from symphony_doctor.sources.request import Request

    checks = load_checks(()).checks
    with tempfile.TemporaryDirectory(prefix="symphony-demo-") as folder:
        _narrate(f"1. Starting {nodes} real nats-servers as a Symphony cluster ...")
        async with Lab.running(Path(folder) / "lab", nodes=nodes) as lab:
            request = Request(
                directories=tuple(NodeDirectory(node.directory) for node in lab.nodes),
                credentials=creds_file(lab.system_credentials),
            )
            _narrate("2. Diagnosing the healthy cluster:")
            secrets = new_secrets()
            report = await diagnose_cluster(request, checks, secrets, wait=30.0)
            write(report, secrets, color=color)
            if not report.is_healthy:
                raise DemoFailed("the new cluster is not healthy")
            broken = await lab.break_(fault)
            _narrate(f"3. Breaking the cluster: {broken.text}.")
            _narrate("4. Diagnosing the cluster again:")
            secrets = new_secrets()
            report = await diagnose_cluster(request, checks, secrets)
            write(report, secrets, color=color)
            if report.is_healthy:
                raise DemoFailed("the diagnosis did not find the fault")
            _narrate("5. Repairing the cluster:")
            if not await _repair(lab, request, checks):
                _narrate("The doctor cannot repair this fault. Follow the report.")
                return
            _narrate("6. Verifying the repair:")
            report = await diagnose_cluster(request, checks, secrets, wait=30.0)
            write(report, secrets, color=color)
            if not report.is_healthy:
                raise DemoFailed("the cluster is not healthy after the repair")


async def _repair(lab: Lab, request: Request, checks: tuple[Check, ...]) -> bool:
    """Repair the lab as ``fix --yes`` would with the credentials of all accounts. Tell whether any step was run.

    If a step takes effect only after a restart, restart its node.
    """
    from symphony_doctor.sources.nats.credentials import creds_file
    from symphony_doctor.workflows.fix.repair import RepairRun
    from symphony_doctor.workflows.sessions import open_session

    users = tuple(creds_file(lab.credentials_of(account.name)) for account in lab.keys.users)
    repair_options = RepairOptions(yes=True, journal=lab.root / "journal", credentials=users)
    # the session has the access to the cluster and the dialogue with the user
    session = open_session(request, repair_options, checks)
    # the messages of the repair belong to the demonstration, on standard output
    session = session.at(dialogue=replace(session.dialogue, err=click.echo))
    repair = RepairRun(session)
    report, _ = await session.diagnose()
    await repair.run_round(report)
    for outcome in repair.outcomes:
        step = outcome.planned.step
        needs_restart = step.waits
        if needs_restart:
            await lab.restart_node(step["node"])
    return bool(repair.outcomes)


def _narrate(text: str) -> None:
    """Print a stage of the demonstration. It goes to standard output, because it is part of the result."""
    click.echo(f"\n{text}\n")
