"""``symphony-doctor timeline``: what happened to the cluster, from the logs of its nodes."""

from __future__ import annotations

import json
import shutil
import sys
from pathlib import Path

import click

from symphony_doctor.changes.session.journal import default_directory
from symphony_doctor.cli.exit_status import UNPROVEN
from symphony_doctor.cli.option_groups import GroupedCommand, hide_options
from symphony_doctor.cli.options import JSON, NO_COLOR
from symphony_doctor.cli.repair_options import JOURNAL
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import evidence_options
from symphony_doctor.cli.time_options import TIME
from symphony_doctor.formats.printable import one_line
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import EvidenceState, Missing
from symphony_doctor.model.timeline import Timeline
from symphony_doctor.output.reports._words import ascii_only
from symphony_doctor.output.reports.text.timeline import timeline_screen
from symphony_doctor.output.reports.timeline_json import timeline_document
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.output import is_ascii, is_colored, write_clean
from symphony_doctor.output.terminal.prose import print_notice
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.timeline import read_timeline


@click.command("timeline", cls=GroupedCommand)
@evidence_options(samples=1)
@click.option(
    "--since",
    type=TIME,
    default="24h",
    show_default=True,
    metavar="T",
    help="Begin: a time, or how long before --until.",
)
@click.option("--until", type=TIME, default="now", show_default=True, metavar="T", help="End: a time, or how long ago.")
@JOURNAL
@JSON
@click.option("-v", "--verbose", is_flag=True, help="Show every event of each episode.")
@NO_COLOR
def command(
    target: ClusterOptions,
    since: str,
    until: str,
    journal: Path | None,
    is_json: bool,
    verbose: bool,
    no_color: bool,
) -> int:
    """Show what happened to the cluster: stops, crashes, partitions, outages and repairs.

    Times are in UTC, unless they name a zone. Exit status 3 if no log, or a log that you specified, could not be read.

    \b
    Examples:
      symphony-doctor timeline --ssh
      symphony-doctor timeline --since yesterday
      symphony-doctor timeline --since 14:08 --until 14:30
      symphony-doctor timeline --since 2h --until 2026-12-24T03:00+01:00
      symphony-doctor timeline --bundle node1.tar.gz --bundle node2.tar.gz
    """  # noqa: D301 - \b keeps click from joining lines
    request = request_of(target)
    secrets = new_secrets()
    # the repairs of this machine are not those of somebody else's bundle
    journal_directory = journal or (None if request.bundles else default_directory(request.environment))
    timeline, cluster = run_interruptible(read_timeline(request, since, until, journal_directory, secrets))
    # mask secrets before the layout, and count the masked places for the warning
    (timeline, cluster_name), masked_count = secrets.clean_value((timeline, cluster.name))
    if is_json:
        document = json.dumps(timeline_document(timeline, cluster_name), indent=2) + "\n"
    else:
        document = timeline_screen(
            timeline, cluster_name, width=_screen_width(), color=is_colored(color=not no_color), verbose=verbose
        )
    # the requested addresses that do not respond and belong to no node
    for line in cluster.unseen:
        print_notice(secrets.redact(one_line(line)))
    form = Form.QUOTED if is_json else Form.PLAIN
    write_clean(ascii_only(document) if is_ascii() else document, secrets, form=form, masked=masked_count)
    return _exit_status(timeline, cluster)


def _screen_width() -> int:
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else 80


def _exit_status(timeline: Timeline, cluster: Cluster) -> int:
    """Return ``UNPROVEN`` if a log is unreadable, a requested address did not respond, or no log was read; else 0."""
    has_unreadable_log = any(_is_unreadable(node.log) for node in cluster.nodes)
    # a lane is the history of one node, and is covered where a log of it was read
    has_any_log = any(lane.covered for lane in timeline.lanes)
    return UNPROVEN if has_unreadable_log or cluster.unseen or not has_any_log else 0


def _is_unreadable(log: object) -> bool:
    """Tell whether the reading of a log has failed. A log that does not exist, or was not asked for, has not."""
    return isinstance(log, Missing) and log.state is not EvidenceState.NOT_ASKED and not log.is_absence


hide_options(command, "urls", "load_balancers", "samples", "interval", "debug_pods")
