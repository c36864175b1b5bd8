"""``symphony-doctor join``: from one instance to a cluster."""

from __future__ import annotations

import os
import secrets
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

import click

from symphony_doctor.changes.repair_options import DEFAULT_SERVICE
from symphony_doctor.cli.completion import complete_directory
from symphony_doctor.cli.inventory import each_of, load_inventory, named_node
from symphony_doctor.cli.options import DURATION
from symphony_doctor.cli.repair_options import JOURNAL, SERVICE, by_name
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.console.interrupts import run_interruptible
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.printable import printable

if TYPE_CHECKING:
    from symphony_doctor.secrets.redaction import Secrets
    from symphony_doctor.workflows.join import Mode

_FILE = UserPath()


@click.command("join")
@click.argument("primary", metavar="PRIMARY", shell_complete=complete_directory)
@click.argument("nodes", metavar="NODE...", nargs=-1, required=True, shell_complete=complete_directory)
@click.option("--dry-run", is_flag=True, help="Show the plan and the files without changing anything.")
@click.option("--config-only", is_flag=True, help="Write the configuration, but do not start any node.")
@click.option("--undo", is_flag=True, help="Restore the configuration from before the last join of these nodes.")
@click.option("--yes", is_flag=True, help="Apply the plan without confirmation.")
@click.option(
    "--yes-destructive", multiple=True, metavar="NAME", help="Confirm the loss that the plan names for stream NAME."
)
@click.option(
    "--creds",
    metavar="FILE",
    type=_FILE,
    help="Credentials file of the system account.  [default: a user from a seed of PRIMARY]",
)
@click.option("--no-seeds", is_flag=True, help="Do not make a system user from a seed in symphony.config.")
@click.option(
    "--repair-creds", multiple=True, metavar="FILE", type=_FILE, help="Credentials file of an account with streams."
)
@click.option(
    "--temporary-keys",
    is_flag=True,
    help="For accounts without credentials, use a temporary signing key. Needs an operator seed in symphony.config.",
)
@SERVICE
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="NAME=HOST",
    help="Host name or address of a node for the other nodes, if it is not detected.",
)
@click.option(
    "--replace", "replaced", multiple=True, metavar="NAME", help="Remove this node from the cluster. It must be down."
)
@click.option("--sudo", is_flag=True, help="Use sudo on hosts of ssh:// nodes. It must not ask for a password.")
@click.option("--tlsca", metavar="FILE", type=_FILE, help="CA certificate file.")
@click.option("--tlscert", metavar="FILE", type=_FILE, help="Client certificate file.")
@click.option("--tlskey", metavar="FILE", type=_FILE, help="Key file for --tlscert.")
@click.option("--no-inventory", is_flag=True, help="Do not use an inventory.")
@JOURNAL
@click.option(
    "--timeout",
    type=DURATION,
    default=5.0,
    metavar="S",
    show_default=True,
    help="Timeout for each response of a server.",
)
def command(
    primary: str,
    nodes: tuple[str, ...],
    dry_run: bool,
    config_only: bool,
    undo: bool,
    yes: bool,
    yes_destructive: tuple[str, ...],
    creds: Path | None,
    no_seeds: bool,
    repair_creds: tuple[Path, ...],
    temporary_keys: bool,
    services: tuple[str, ...],
    addresses: tuple[str, ...],
    replaced: tuple[str, ...],
    sudo: bool,
    tlsca: Path | None,
    tlscert: Path | None,
    tlskey: Path | None,
    no_inventory: bool,
    journal: Path | None,
    timeout: float,
) -> int:
    """Connect PRIMARY and the other nodes to one cluster without data loss.

    PRIMARY is the node that has the identity and the data. Each node is [NAME=]DIR, its Symphony directory, here or as
    ssh://[USER@]HOST[:PORT]/DIR, or the name of a node in the inventory. A node that was set up separately gets the
    identity of PRIMARY. To add nodes to a cluster, specify all its nodes and the new ones.

    An interrupted join continues with the same command.

    \b
    Examples:
      symphony-doctor join /opt/symphony ssh://node2/opt/symphony
        ssh://node3/opt/symphony
      symphony-doctor join node1 node2 node3 --dry-run
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.changes.journal import default_directory
    from symphony_doctor.changes.node_shell import NodeShell
    from symphony_doctor.join.site import JoinAccess
    from symphony_doctor.sources.nats.credentials import by_account, checked_tls, creds_file
    from symphony_doctor.workflows.diagnose import new_secrets
    from symphony_doctor.workflows.join import JoinRequest, Mode, join
    from symphony_doctor.workflows.join_survey import survey

    known = new_secrets()
    inventory = load_inventory(None, None, none=no_inventory)
    if creds is None and inventory is not None:
        creds = next((inventory.path_of(each) for each, _ in each_of(inventory.choice.value("creds"), ())), None)
    mode = _mode(dry_run=dry_run, config_only=config_only, undo=undo)
    tls = checked_tls(tlsca, tlscert, tlskey, "--tls")
    system = creds_file(creds, "--creds") if creds is not None else None
    given = by_account(creds_file(each, "--repair-creds") for each in repair_creds)
    commands, hosts = by_name(services), by_name(addresses)
    if "" in hosts:
        raise UsageError("--address: expected NAME=HOST")
    shells = []
    for at, text in enumerate((primary, *nodes), 1):
        place, own = named_node(inventory, text, sudo=sudo)
        name = place.name or (place.host.host if place.host else place.directory.absolute().name) or f"node {at}"
        service = commands.get(name) or own or commands.get("", DEFAULT_SERVICE)
        shells.append(NodeShell(name, place, dict(os.environ), service))
    if len({each.place.identity for each in shells}) < len(shells):
        raise UsageError("two nodes have the same directory")
    start = run_interruptible(survey(shells, tls, known, timeout, uses_seeds=system is None and not no_seeds))
    if system is None and mode is Mode.JOIN and isinstance(start.system, str):
        raise UsageError(f"join needs the system account to read and compare all streams, but has {start.system}")
    # without --creds, --config-only and a dry run of nodes that are down need no server
    if system is None and not isinstance(start.system, str) and (mode in {Mode.JOIN, Mode.UNDO} or start.is_up):
        system = None if mode is Mode.CONFIG_ONLY else start.system
    access = JoinAccess(system, given, start.tls, temporary_keys, timeout) if system is not None else None
    request = JoinRequest(
        shells=start.shells,
        addresses=hosts,
        access=access,
        folder=(journal or default_directory(os.environ)).absolute(),
        mark=f"{time.strftime('%Y%m%d')}-{secrets.token_hex(2)}",
        replaced=tuple(dict.fromkeys(replaced)),
        mode=mode,
        confirmed=yes_destructive,
    )
    return run_interruptible(
        join(request, known, lambda text: _tell(text, known), lambda text, name: _agrees(text, name, yes=yes))
    )


def _mode(*, dry_run: bool, config_only: bool, undo: bool) -> Mode:
    from symphony_doctor.workflows.join import Mode

    given = [
        mode
        for mode, is_given in ((Mode.DRY_RUN, dry_run), (Mode.CONFIG_ONLY, config_only), (Mode.UNDO, undo))
        if is_given
    ]
    if Mode.UNDO in given and len(given) > 1:
        raise UsageError("--undo cannot be used with --dry-run or --config-only")
    return given[0] if given else Mode.JOIN


def _tell(text: str, known: Secrets) -> None:
    click.echo(printable(known.clean(text)[0].rstrip("\n")))


def _agrees(question: str, name: str, *, yes: bool) -> bool:
    from symphony_doctor.console.prompts import confirm, confirm_by_name

    if name:
        return not yes and sys.stdin.isatty() and confirm_by_name(question, name)
    if yes:
        return True
    if not sys.stdin.isatty():
        raise UsageError("not a terminal, so nothing was changed; use --yes to apply the plan")
    return confirm(question)
