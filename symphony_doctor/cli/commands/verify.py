"""``symphony-doctor verify``: check the stored messages, and compare them between the replicas."""

from __future__ import annotations

from typing import Final

import click
from msgspec.structs import replace

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.cli.commands.run import FIX, REPAIRS, REPORT, ReportOptions, WatchOptions, diagnose
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import Option, parse_size
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import DEBUG_PODS, GENTLE, OFFLINE, RUNNING_CLUSTER, URL
from symphony_doctor.common.errors import UsageError
from symphony_doctor.sources.request import Verification

_STORED_MESSAGE_CHECKS: Final = ("JS025", "JS026")

RATE: Final = Option("--rate", metavar="SIZE", help="Read at most SIZE per second, on all nodes together, such as 20M.")


def verification_of(streams: tuple[str, ...], rate: str | None) -> Verification:
    """Return which streams to verify, and how many bytes per second to read at most. Raises ``UsageError``."""
    for name in streams:
        if not name or "/" in name:
            raise UsageError(
                f"{name!r} is not a valid stream name. Use --node DIR for the Symphony directory of a node"
            )
    return Verification(streams, parse_size("--rate", rate) if rate is not None else None)


@click.command("verify", cls=GroupedCommand)
@click.argument("streams", metavar="[STREAM]...", nargs=-1)
@RATE
@RUNNING_CLUSTER.plus(DEBUG_PODS, URL, OFFLINE, GENTLE)
@REPORT
@FIX
@REPAIRS
def command(
    streams: tuple[str, ...],
    rate: str | None,
    target: ClusterOptions,
    reporting: ReportOptions,
    options: RepairOptions,
    fix: bool,
) -> int:
    """Check the stored messages against their checksums, and compare them between the replicas.

    STREAM is the name of a stream, a bucket or an object store, in any account. The default is all streams. It reads
    the stores of running or stopped nodes, and changes nothing without --fix.

    \b
    Examples:
      symphony-doctor verify
      symphony-doctor verify --ssh --rate 20M
      symphony-doctor verify symphony_roles --node ./node1 --node ./node2 --node ./node3 --offline
    """  # noqa: D301 - \b keeps click from joining lines
    verification = verification_of(streams, rate)
    request = replace(request_of(target), verification=verification)
    return diagnose(request, replace(reporting, selected=_STORED_MESSAGE_CHECKS), WatchOptions(), options, fix=fix)
