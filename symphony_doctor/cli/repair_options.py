"""The options of repairs, which `run` and `fix` have in common."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click

from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.cli.completion import complete_nodes
from symphony_doctor.cli.login import exposure_warnings
from symphony_doctor.cli.service_option import by_name, service_option
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.sources.nats.credentials import creds_file

F = TypeVar("F", bound=Callable[..., Any])

NAMES = (
    "dry_run",
    "yes",
    "yes_destructive",
    "journal",
    "repair_creds",
    "temporary_keys",
    "lost",
    "restart",
    "services",
)

_FILE = UserPath()


def add_repair_options(function: F) -> F:
    """Add the options to a command; ``repair_options`` reads them."""
    for option in reversed(
        (
            click.option("--dry-run", is_flag=True, help="With --fix: show the plan without changing anything."),
            click.option(
                "--yes", is_flag=True, help="Apply the plan without confirmation, except for destructive steps."
            ),
            click.option(
                "--yes-destructive",
                multiple=True,
                metavar="NAME",
                shell_complete=complete_nodes,
                help="Confirm the destructive step on NAME.",
            ),
            click.option("--journal", metavar="DIR", type=_FILE, help="Directory of the repair journal."),
            click.option(
                "--repair-creds",
                multiple=True,
                metavar="FILE",
                type=_FILE,
                help="Credentials file of an account to repair (repeatable).",
            ),
            click.option(
                "--temporary-keys",
                is_flag=True,
                help="With --fix: for accounts without credentials, use a temporary signing key. "
                "Needs an operator seed in symphony.config.",
            ),
            click.option(
                "--lost",
                multiple=True,
                metavar="NODE",
                shell_complete=complete_nodes,
                help="Node that is permanently lost (repeatable).",
            ),
            click.option(
                "--restart",
                is_flag=True,
                help="With --fix: restart nodes if a repair needs it, one at a time.",
            ),
            service_option("With --restart: "),
        )
    ):
        function = option(function)
    return function


def read_repair_options(
    dry_run: bool,
    yes: bool,
    yes_destructive: tuple[str, ...],
    journal: Path | None,
    repair_creds: tuple[Path, ...],
    lost: tuple[str, ...],
    restart: bool = False,  # noqa: FBT002 - click gives it by name
    services: tuple[str, ...] = (),
    saved: Path | None = None,
    temporary_keys: bool = False,  # noqa: FBT002 - click gives it by name
) -> RepairOptions:
    """Read the options; raise ``InputError`` for credentials that are none."""
    credentials = tuple(creds_file(path, "--repair-creds") for path in repair_creds)
    for line in exposure_warnings(credentials):
        click.echo(line, err=True)
    return RepairOptions(
        dry_run=dry_run,
        yes=yes,
        confirmed=frozenset(yes_destructive),
        journal=journal,
        credentials=credentials,
        lost=lost,
        restart=restart,
        services=by_name(services),
        saved=saved,
        temporary_keys=temporary_keys,
    )
