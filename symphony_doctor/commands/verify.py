"""``symphony-doctor verify``: check the stored messages, and compare them between the replicas."""

from __future__ import annotations

from typing import Any, Final

import click

from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import size
from symphony_doctor.commands import run as diagnosis
from symphony_doctor.errors import UsageError
from symphony_doctor.sources.request import Verification

_CHECKS: Final = ("JS025", "JS026")

_FIXED: Final = {
    "selected": _CHECKS, "ignored": (), "checks_directories": (), "bundles": (), "load_balancers": (), "logs": (),
    "samples": 1, "interval": 5.0, "wait": None, "watch": False, "every": None, "lost": (),
    "capture": None, "keep": None,
}  # fmt: skip
"""The options of `run` that `verify` does not have, with their values."""

RATE: Final = click.Option(
    ["--rate"],
    metavar="SIZE",
    help="Read at most SIZE per second, on all nodes together, such as 20M.",
)


def verification_of(streams: tuple[str, ...], rate: str | None) -> Verification:
    """Return what the arguments ask for. Raises ``UsageError``."""
    for name in streams:
        if not name or "/" in name:
            raise UsageError(
                f"{name!r} is not a valid stream name. Use --node DIR for the Symphony directory of a node"
            )
    return Verification(streams, size("--rate", rate) if rate is not None else None)


def _verify(streams: tuple[str, ...], rate: str | None, **options: Any) -> int:  # noqa: ANN401 - as click hands them over
    """Check the stored messages against their checksums, and compare them between the replicas.

    STREAM is the name of a stream, a bucket or an object store, in any account. The default is all streams. It reads
    the stores of running or stopped nodes, and changes nothing without --fix.

    \b
    Examples:
      symphony-doctor verify
      symphony-doctor verify --ssh --rate 20M
      symphony-doctor verify symphony_roles --node ./node1 --node ./node2 --node ./node3 --offline
    """  # noqa: D301 - \b keeps click from joining lines
    callback = diagnosis.command.callback
    if callback is None:
        raise TypeError("run has no callback")
    return int(callback(**options, **_FIXED, verification=verification_of(streams, rate)))


command = GroupedCommand(
    "verify",
    callback=_verify,
    help=_verify.__doc__,
    params=[
        click.Argument(["streams"], metavar="[STREAM]...", nargs=-1),
        RATE,
        *(each for each in diagnosis.command.params if each.name not in _FIXED),
    ],
)
