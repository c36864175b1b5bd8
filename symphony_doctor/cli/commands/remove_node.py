"""``symphony-doctor remove-node``: take a node out of the cluster without losing data."""

from __future__ import annotations

import click

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.cli.completion import complete_nodes
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import JSON
from symphony_doctor.cli.repair_options import (
    ACCOUNT_ACCESS,
    ALLOW_PAUSE,
    DRY_RUN,
    SERVICE,
    SYSTEM_KEY,
    YES,
    YES_DESTRUCTIVE,
    change_options,
)
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import evidence_options
from symphony_doctor.common.errors import UsageError
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.output import write_json


@click.command("remove-node", cls=GroupedCommand)
@click.argument("name", metavar="NODE", shell_complete=complete_nodes)
@evidence_options(samples=1)
@change_options(
    DRY_RUN,
    YES,
    YES_DESTRUCTIVE.but(help="Confirm the loss of data that the removal of the node NAME causes."),
    *ACCOUNT_ACCESS,
    SYSTEM_KEY,
    SERVICE,
    ALLOW_PAUSE,
)
@JSON
def command(target: ClusterOptions, name: str, options: RepairOptions, is_json: bool) -> int:
    """Remove NODE from the cluster without losing data.

    Streams and consumers with a single copy get more replicas first, or move to another node. Then NODE is stopped and
    removed from the meta group and from the routes, and the other nodes are restarted one at a time. The files of NODE
    stay where they are. At least three nodes must remain.

    An interrupted removal continues with the same command. The exit status is 1 until it is complete.

    \b
    Examples:
      symphony-doctor remove-node node5 --ssh --temporary-keys --dry-run
      symphony-doctor remove-node node5 --ssh --temporary-keys
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.output.reports.removal import RemovalStatus, result_document, result_text
    from symphony_doctor.safety.gate import AcceptedRisks
    from symphony_doctor.workflows.check_selection import load_checks
    from symphony_doctor.workflows.remove_node import NodeRemoval
    from symphony_doctor.workflows.sessions import open_session

    request = request_of(target, is_for_change=True)
    if not request.network or request.bundles:
        raise UsageError("remove-node needs a running cluster, so it cannot be used with --offline or a bundle")
    checks = load_checks(None, request.judging).checks
    session = open_session(request, options, checks, is_json=is_json, needs_terminal=True)
    accepted_risks = AcceptedRisks(pauses=options.allow_pause)
    result = run_interruptible(NodeRemoval(name, session, accepted_risks).run())
    session.dialogue.notify(result_text(result))
    if is_json:
        write_json(result_document(result), session.dialogue.secrets)
    return 0 if result.status in {RemovalStatus.REMOVED, RemovalStatus.PLANNED} else 1
