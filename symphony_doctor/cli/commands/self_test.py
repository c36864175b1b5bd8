"""``symphony-doctor self-test``: what this access can see, and what it cannot."""

from __future__ import annotations

import shutil
import sys

import click

from symphony_doctor.cli.exit_status import UNPROVEN
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import evidence_options
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.output import write_clean
from symphony_doctor.workflows.check_selection import load_checks, not_loaded
from symphony_doctor.workflows.diagnose import diagnose_with_snapshot, new_secrets


@click.command("self-test")
@evidence_options(samples=1)
def command(target: ClusterOptions) -> int:
    """Show which data the current access provides, which checks are skipped, and which options would enable them.

    Accepts the options of `run`. Exit status 0 if all requested data is available, 3 if some is missing.

    \b
    Examples:
      symphony-doctor self-test --node /opt/symphony
      symphony-doctor self-test --server nats://node1:4222 --creds system.creds
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.output.reports.access import access_page

    request = request_of(target)
    secrets = new_secrets()
    loaded = load_checks(None, request.judging)
    # a full diagnosis shows which data is available, and which checks are skipped
    diagnosis = diagnose_with_snapshot(request, loaded.checks, secrets, problems=not_loaded(loaded), confirms=True)
    report, cluster = run_interruptible(diagnosis)
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else 80
    write_clean(access_page(cluster, report, loaded.checks, width=width), secrets)
    # "unproven" means that some of the requested data could not be read: exit status 3
    return UNPROVEN if report.is_unproven else 0
