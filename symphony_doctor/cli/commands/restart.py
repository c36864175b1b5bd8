"""``symphony-doctor restart``: restart nodes one at a time, for a new configuration or an upgrade."""

from __future__ import annotations

import click

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.cli.completion import complete_nodes
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import JSON, WAIT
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
from symphony_doctor.cli.target_options import RUNNING_CLUSTER
from symphony_doctor.common.errors import UsageError
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.output import write_json


@click.command("restart", cls=GroupedCommand)
@click.argument("names", metavar="[NODE]...", nargs=-1, shell_complete=complete_nodes)
@click.option(
    "--run",
    "while_down",
    metavar="COMMAND",
    help="Shell command to run on the host of each node while it is down. It can contain {node} and {directory}.",
)
@ALLOW_PAUSE
@click.option("--allow-unknown", is_flag=True, help="Accept that the doctor cannot see all streams and replicas.")
@WAIT.but(help="Time for a node to return, or to load or fetch more data.  [default: 3m]")
@click.option("--no-resume", is_flag=True, help="Do not skip the nodes that an unfinished call has restarted.")
@change_options(
    DRY_RUN,
    YES,
    YES_DESTRUCTIVE.but(help="Confirm the loss of the data that is only in the memory of node NAME."),
    *ACCOUNT_ACCESS,
    SYSTEM_KEY,
    SERVICE,
)
@JSON.but(help="Machine-readable result; progress goes to standard error.")
@RUNNING_CLUSTER
def command(
    names: tuple[str, ...],
    *,
    while_down: str | None,
    allow_pause: bool,
    allow_unknown: bool,
    wait: float | None,
    no_resume: bool,
    is_json: bool,
    target: ClusterOptions,
    options: RepairOptions,
) -> int:
    """Restart NODEs, or all nodes, one at a time and without a loss of data.

    Before each node, the doctor checks that it may stop, and moves its leaders away. Afterwards it waits until each
    replica has its messages. It stops at the first node that does not return. Run the same command again to continue.

    \b
    Examples:
      symphony-doctor restart --ssh --dry-run
      symphony-doctor restart node2 --ssh
      symphony-doctor restart --ssh --run 'apt-get install -y symphony'
    """  # noqa: D301 - \b keeps click from joining lines
    import msgspec

    from symphony_doctor.changes.session.restarter import RECOVERY_SECONDS
    from symphony_doctor.safety.gate import AcceptedRisks, RefusalKind
    from symphony_doctor.workflows.check_selection import load_checks
    from symphony_doctor.workflows.restart import RestartOptions, RollingRestart
    from symphony_doctor.workflows.sessions import open_session

    if while_down is not None and not while_down.strip():
        raise UsageError("--run: the command is empty")
    request = request_of(target, is_for_change=True)
    # An edited configuration that takes something away normally forbids a stop. Here it is accepted, because an
    # operator restarts nodes to put edits into effect, and the plan lists these edits.
    accepted_risks = AcceptedRisks(allow_pause, allow_unknown, options.confirmed, planned=frozenset({RefusalKind.EDIT}))
    checks = load_checks(None, request.judging).checks
    session = open_session(request, options, checks, is_json=is_json)
    recovery_seconds = RECOVERY_SECONDS if wait is None else wait
    restart_options = RestartOptions(names, while_down or "", accepted_risks, recovery_seconds, resumes=not no_resume)
    result = run_interruptible(RollingRestart(session, restart_options).run())
    session.dialogue.notify(result.message)
    if is_json:
        write_json(msgspec.to_builtins(result), session.dialogue.secrets)
    return result.status
