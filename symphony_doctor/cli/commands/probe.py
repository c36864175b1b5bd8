"""``symphony-doctor probe``: act as a client through each node and each public address."""

from __future__ import annotations

import click

from symphony_doctor.cli.commands.run import CHECKS_AND_REPORT, ReportOptions
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import split_codes
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import DEBUG_PODS, GENTLE, LOAD_BALANCER, RUNNING_CLUSTER, URL
from symphony_doctor.diagnosis.engine.load import LoadedChecks
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.output import check_writable
from symphony_doctor.workflows.check_selection import choose, load_checks, not_loaded
from symphony_doctor.workflows.diagnose import new_secrets


@click.command("probe", cls=GroupedCommand)
@RUNNING_CLUSTER.plus(DEBUG_PODS, URL, LOAD_BALANCER, GENTLE)
@CHECKS_AND_REPORT
def command(target: ClusterOptions, reporting: ReportOptions) -> int:
    """Log in, send messages and use a temporary bucket, through each node and each public address.

    It needs a user of an ordinary account: from --creds, or made from the seed in symphony.config. It writes only to a
    bucket of its own, and removes that. It also reads the discovery document of the OIDC provider.

    \b
    Examples:
      symphony-doctor probe
      symphony-doctor probe --url https://symphony.example.com
      symphony-doctor probe --server nats://node1:4222 --creds api-key.creds
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.workflows.probe import probe_cluster

    request = request_of(target)
    loaded = load_checks(reporting.checks_directories, request.judging)
    # only the checks that judge a probe run here; the failures to load a check are reported too
    probe_checks = LoadedChecks(loaded.of_probe, loaded.broken)
    checks = choose(probe_checks, split_codes(reporting.selected), split_codes(reporting.ignored))
    if reporting.output is not None:
        check_writable(reporting.output)
    secrets = new_secrets()
    probing = probe_cluster(request, checks, secrets, problems=not_loaded(loaded), wait=reporting.wait or 0.0)
    return reporting.finish(run_interruptible(probing), secrets)
