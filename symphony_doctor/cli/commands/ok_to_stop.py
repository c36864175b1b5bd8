"""``symphony-doctor ok-to-stop``: tell whether nodes can be stopped now without an outage or a loss of data."""

from __future__ import annotations

import json
import sys
from functools import partial
from typing import TYPE_CHECKING

import click

from symphony_doctor.cli.completion import complete_nodes
from symphony_doctor.cli.option_groups import GroupedCommand, hide_options
from symphony_doctor.cli.options import JSON
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import evidence_options
from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.output import write_clean
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.gather import observe
from symphony_doctor.workflows.second_sample import sample_again

if TYPE_CHECKING:
    from symphony_doctor.model.cluster import Cluster
    from symphony_doctor.safety.stopping import StopEffects
    from symphony_doctor.sources.request import Request

NO = 1
UNKNOWN = 3


@click.command("ok-to-stop", cls=GroupedCommand)
@click.argument("names", metavar="NODE...", nargs=-1, required=True, shell_complete=complete_nodes)
@evidence_options(samples=1)
@JSON
def command(target: ClusterOptions, names: tuple[str, ...], *, is_json: bool) -> int:
    """Check whether NODEs can be stopped now, for example for an upgrade.

    The cluster must keep its quorum, and every stream and durable consumer must stay available. Neither the stop nor
    the next start may lose data. Exit status 0 is yes, 1 is no, 3 is unknown. Ask again before each further node.

    \b
    Examples:
      symphony-doctor ok-to-stop node2 && ssh node2 sudo systemctl restart symphony
      symphony-doctor ok-to-stop node2 --creds system.creds --server nats://node1:4222
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.diagnosis.engine.start_faults import with_start_faults
    from symphony_doctor.model.copies import ClusterReplicas
    from symphony_doctor.output.reports.stopping import stopping_document
    from symphony_doctor.output.terminal.prose import wrapped_prose
    from symphony_doctor.safety.stopping import stopping

    request = request_of(target)
    secrets = new_secrets()
    cluster = run_interruptible(observe(request, secrets))
    _require_nodes(cluster, names)
    decision = stopping(with_start_faults(cluster), names)
    # a restart can make a replica that lacks messages the leader. If replicas seem to differ ("doubtful"), only a
    # second sample shows whether they really do
    needs_second_sample = decision.needs_second_sample or ClusterReplicas(cluster).doubtful
    if needs_second_sample and request.is_live:
        resampled_cluster = run_interruptible(sample_again(cluster, partial(observe, request, secrets)))
        decision = stopping(with_start_faults(resampled_cluster), names)
    text = json.dumps(stopping_document(decision), indent=2) if is_json else _text(decision, names, cluster, request)
    # mask first: wrapping can break a secret across lines
    text, masked_count = secrets.clean(text)
    if not is_json:
        text = wrapped_prose(sys.stdout, text.split("\n"))
    write_clean(f"{text}\n", secrets, masked=masked_count)
    if not decision.is_safe:
        return NO
    return UNKNOWN if decision.unknown else 0


def _require_nodes(cluster: Cluster, names: tuple[str, ...]) -> None:
    """Raise ``UsageError`` if one of ``names`` is not a node of the cluster."""
    if unknown_names := [name for name in names if cluster.node(name) is None]:
        nodes = ", ".join(printable(node.name) for node in cluster.nodes) or "none"
        raise UsageError(f"The cluster has no node {unknown_names[0]}. Its nodes: {nodes}")


def _text(decision: StopEffects, names: tuple[str, ...], cluster: Cluster, request: Request) -> str:
    """Return the answer for a person. If it is unknown for lack of the system account, say how to get that."""
    from symphony_doctor.model.command import shell_line
    from symphony_doctor.model.evidence import Missing, Reason
    from symphony_doctor.output.reports.stopping import scaling_lines, stopping_lines
    from symphony_doctor.safety.system_account_restart import reports_no_streams
    from symphony_doctor.workflows.next_command import credentials_command

    text = "\n".join(stopping_lines(decision, len(cluster.nodes)))
    reasons = {node.jetstream.reason for node in cluster.nodes if isinstance(node.jetstream, Missing)}
    if decision.is_safe and decision.unknown and (Reason.NO_CREDENTIALS in reasons or reports_no_streams(cluster)):
        suggested = credentials_command(cluster, request)
        text += f"\nTo see all streams, run `{shell_line(*suggested)}` once." if suggested else "\nUse --creds FILE."
    return "\n".join((text, *scaling_lines(cluster, names)))


hide_options(command, "urls", "load_balancers", "samples", "interval")
