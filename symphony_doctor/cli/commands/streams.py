"""``symphony-doctor streams``: every stream on one screen."""

from __future__ import annotations

import shutil
import sys

import click
from msgspec.structs import replace

from symphony_doctor.cli.exit_status import UNPROVEN
from symphony_doctor.cli.options import JSON
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import evidence_options
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.output import write_clean
from symphony_doctor.output.terminal.progress import checking_notice
from symphony_doctor.output.terminal.prose import print_notice
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.gather import observe

_PIPE_WIDTH = 10_000
"""A pipe gets all columns, and one line for each stream."""


@click.command("streams")
@evidence_options(samples=1)
@click.option(
    "--account",
    "accounts",
    multiple=True,
    metavar="NAME",
    help="Only streams of this account (name or key; `*` and `?` work).",
)
@click.option("--stream", "names", multiple=True, metavar="NAME", help="Only these streams, such as 'KV_symphony_*'.")
@click.option("--faulty", is_flag=True, help="Only streams with a fault.")
@JSON
def command(
    target: ClusterOptions, accounts: tuple[str, ...], names: tuple[str, ...], faulty: bool, is_json: bool
) -> int:
    """List all streams with expected and actual replicas, leader, lag, size and consumers.

    Exit status 3 if some streams could not be read.

    \b
    Examples:
      symphony-doctor streams --node /opt/symphony --creds system.creds
      symphony-doctor streams --server nats://node1:4222 --creds system.creds --faulty
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.diagnosis.engine.placements import placements_of, with_assigned_streams
    from symphony_doctor.output.reports.stream_list import (
        StreamListFilter,
        list_streams,
        stream_rows,
        streams_json,
        unknown_stream_lines,
    )

    request = request_of(target)
    secrets = new_secrets()
    observed_cluster = run_interruptible(observe(replace(request, reads_meta_log=True), secrets))
    cluster = with_assigned_streams(observed_cluster)
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else _PIPE_WIDTH
    problems = tuple(unknown_stream_lines(cluster))
    with checking_notice(cluster):
        rows = stream_rows(cluster, placements_of(cluster), StreamListFilter(accounts, names, faulty))
        document = (
            streams_json(cluster, rows) if is_json else list_streams(cluster, rows, problems=problems, width=width)
        )
    write_clean(document, secrets, form=Form.QUOTED if is_json else Form.PLAIN)
    if is_json:  # the text form contains these lines itself
        for line in problems:
            print_notice(line)
    # only what the user has asked to read counts for the exit status
    is_incomplete = any(unknown_stream_lines(cluster, asked=True)) or not cluster.nodes
    return UNPROVEN if is_incomplete else 0
