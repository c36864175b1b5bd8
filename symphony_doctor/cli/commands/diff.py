"""``symphony-doctor diff``: what differs between the nodes' configurations."""

from __future__ import annotations

import click
from msgspec.structs import replace

from symphony_doctor.cli.exit_status import UNPROVEN
from symphony_doctor.cli.options import JSON
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import evidence_options
from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.output import write_clean
from symphony_doctor.output.terminal.prose import print_notice
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.gather import observe


@click.command("diff")
@evidence_options(samples=1)
@JSON
def command(target: ClusterOptions, is_json: bool) -> int:
    """Show all keys of symphony.config and nats.config that differ between nodes.

    Values that may be secret are shown as fingerprints. The output includes keys that must differ, such as names and
    ports; `run` reports only wrong differences. Exit status 3 if a file could not be read.

    \b
    Examples:
      symphony-doctor diff --node ./node1 --node ./node2 --node ./node3
      symphony-doctor diff --bundle node1.tar.gz --bundle node2.tar.gz
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.output.reports.config_diff import (
        config_differences,
        differences_json,
        list_differences,
        unread_file_lines,
    )

    request = request_of(target)
    if not request.directories and not request.bundles:
        raise UsageError("diff needs at least two nodes. Use --node DIR or --bundle FILE for each")
    secrets = new_secrets()
    configurations_only = replace(request, network=False, read_logs=False, read_data=False)
    cluster = run_interruptible(observe(configurations_only, secrets))
    differences = config_differences(cluster)
    if is_json:
        write_clean(differences_json(differences), secrets, form=Form.QUOTED)
        for line in dict.fromkeys(unread_file_lines(cluster)):
            print_notice(line)
    else:
        write_clean(list_differences(cluster, differences), secrets)
    is_requested_file_unread = any(unread_file_lines(cluster, asked=True))
    return UNPROVEN if is_requested_file_unread else 0
