"""The options of the commands that change a cluster. A command gets them as one ``options``."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

import click

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.cli.completion import complete_nodes
from symphony_doctor.cli.login import exposure_warnings
from symphony_doctor.cli.options import Option, OptionSet
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.output.terminal.invocation import CommandInvocation, carry
from symphony_doctor.output.terminal.prose import print_notice
from symphony_doctor.sources.nats.credentials import creds_file

_NAMED: Final = lazy_pattern(r"(?:([\w.-]+)=)?(.*)", re.DOTALL)

DRY_RUN: Final = Option("--dry-run", is_flag=True, help="Show the plan without changing anything.")
YES: Final = Option("--yes", is_flag=True, help="Apply the plan without confirmation, unless it loses data.")
YES_DESTRUCTIVE: Final = Option(
    "--yes-destructive",
    multiple=True,
    metavar="NAME",
    shell_complete=complete_nodes,
    help="Confirm the destructive step on NAME.",
)
JOURNAL: Final = Option("--journal", metavar="DIR", type=UserPath(), help="Directory of the repair journal.")
ACCOUNT_ACCESS: Final = (
    Option(
        "--repair-creds", multiple=True, metavar="FILE", type=UserPath(), help="Credentials of an account (repeatable)."
    ),
    Option(
        "--temporary-keys",
        is_flag=True,
        help="For accounts without credentials, use a temporary signing key. "
        "Needs an operator seed in symphony.config.",
    ),
)
SYSTEM_KEY: Final = Option(
    "--system-key",
    is_flag=True,
    help="If the system account is needed, add a signing key to it, as `credentials` does. Restarts one node.",
)
SAVE_ACCESS: Final = (
    *ACCOUNT_ACCESS,
    Option("--lasting-keys", is_flag=True, help="Like --temporary-keys, but the keys stay until `fix undo`."),
    SYSTEM_KEY,
    YES_DESTRUCTIVE.but(metavar="NODE", help="Let --system-key restart a single instance, which loses memory streams."),
)
SERVICE: Final = Option(
    "--service",
    "services",
    multiple=True,
    metavar="[NAME=]COMMAND",
    help="Command to start and stop the nodes, or one node. {action} is start or stop, "
    "{directory} is the node's directory.  [default: systemctl {action} with the node's unit]",
)
LOST: Final = Option(
    "--lost",
    multiple=True,
    metavar="NODE",
    shell_complete=complete_nodes,
    help="Node that is permanently lost (repeatable).",
)
ALLOW_PAUSE: Final = Option(
    "--allow-pause", is_flag=True, help="Accept that streams with 1 or 2 replicas pause with their node."
)


def change_options(*members: Option) -> OptionSet:
    """Return a decorator that adds these options and ``--journal``, and passes them as ``RepairOptions``."""
    return OptionSet("options", _read_repair_options, *members, JOURNAL)


def _read_repair_options(
    yes_destructive: tuple[str, ...] = (),
    repair_creds: tuple[Path, ...] = (),
    services: tuple[str, ...] = (),
    **fields: Any,  # noqa: ANN401 - the options that need no conversion
) -> RepairOptions:
    """Convert the values of the options to ``RepairOptions``. Raises ``InputError`` for invalid credentials.

    Warn of credentials files that other users can read.
    """
    credentials = tuple(creds_file(path, "--repair-creds") for path in repair_creds)
    for line in exposure_warnings(credentials):
        print_notice(line)
    if fields.get("lasting_keys"):
        fields["temporary_keys"] = True  # --lasting-keys implies --temporary-keys
    # the command line as the user has typed it
    fields["typed"] = click.get_current_context().ensure_object(CommandInvocation).arguments
    options = RepairOptions(
        confirmed=frozenset(yes_destructive), credentials=credentials, services=by_name(services), **fields
    )
    # `carry` adds these options to the commands that the doctor suggests later, which must use the same ones
    journal_option = ("--journal", str(options.journal)) if options.journal else ()
    carry(journal=journal_option, services=options.service_options)
    return options


def by_name(options: Iterable[str]) -> dict[str, str]:
    """Return the values of ``[NAME=]VALUE`` by name. A value without a name is the default, under the key ""."""
    matches = map(_NAMED.fullmatch, options)
    return {match[1] or "": match[2] for match in matches if match}
