"""``symphony-doctor join``: from one instance to a cluster."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import click
from msgspec.structs import replace

from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.cli.backup_secrets import BACKUP
from symphony_doctor.cli.completion import complete_directory
from symphony_doctor.cli.discovery import located, with_peers
from symphony_doctor.cli.inventory import LoadedInventory, load_inventory, login_options_from, named_node, print_notices
from symphony_doctor.cli.login import LoginOptions, log_in
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.privileges import ask_for_remote_sudo, use_local_sudo
from symphony_doctor.cli.repair_options import (
    ACCOUNT_ACCESS,
    ALLOW_PAUSE,
    DRY_RUN,
    SERVICE,
    SYSTEM_KEY,
    YES,
    YES_DESTRUCTIVE,
    by_name,
    change_options,
)
from symphony_doctor.cli.request import Target, cluster_options
from symphony_doctor.cli.target_options import ACCESS
from symphony_doctor.console.interrupts import run_interruptible
from symphony_doctor.console.invocation import carry
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request

if TYPE_CHECKING:
    from pathlib import Path

    from symphony_doctor.operations.shell import NodeShell


@click.command("join", cls=GroupedCommand)
@click.argument("primary", metavar="PRIMARY", shell_complete=complete_directory)
@click.argument("others", metavar="NODE...", nargs=-1, required=True, shell_complete=complete_directory)
@click.option("--config-only", is_flag=True, help="Write the configuration, but do not start any node.")
@click.option("--undo", is_flag=True, help="Restore the configuration from before the last join of these nodes.")
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="NAME=HOST",
    help="Host name or address of a node for the other nodes, if it is not detected.",
)
@click.option("--replace", "replaced", multiple=True, metavar="NAME", help="Replace this node, whose machine is lost.")
@BACKUP.but(help="Backups of the streams that only a replaced node had.")
@change_options(
    DRY_RUN,
    YES,
    YES_DESTRUCTIVE.but(help="Confirm the loss that the plan names for NAME.", shell_complete=None),
    *ACCOUNT_ACCESS,
    SYSTEM_KEY,
    ALLOW_PAUSE.but(help="Has no effect: with --replace, a new node brings the key of --system-key."),
    SERVICE,
)
@ACCESS
def command(
    primary: str,
    others: tuple[str, ...],
    config_only: bool,
    undo: bool,
    addresses: tuple[str, ...],
    replaced: tuple[str, ...],
    backup: Path | None,
    options: RepairOptions,
    target: Target,
) -> int:
    """Connect PRIMARY and the other nodes to one cluster without data loss.

    PRIMARY is the node that has the identity and the data. Each node is [NAME=]DIR, its Symphony directory, here or as
    ssh://[USER@]HOST[:PORT]/DIR, or the name of a node in the inventory. A node that was set up separately gets the
    identity of PRIMARY. To add nodes to a cluster, specify all its nodes and the new ones. With --ssh, PRIMARY and the
    new ones are enough. The same holds with --replace, for the nodes that remain.

    An interrupted join continues with the same command.

    \b
    Examples:
      symphony-doctor join /opt/symphony ssh://node2/opt/symphony
        ssh://node3/opt/symphony
      symphony-doctor join node1 node2 node3 --dry-run
      symphony-doctor join /opt/symphony ssh://node4/opt/symphony --ssh
        --replace node3
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.derivation.node_files import read_nodes
    from symphony_doctor.model.action import RepairRefused
    from symphony_doctor.workflows.join.run import JoinRequest, Mode, join
    from symphony_doctor.workflows.join.survey import has_unfinished_key, require_key_plan, survey, system_user_of
    from symphony_doctor.workflows.sessions import open_session

    if undo and (options.dry_run or config_only):
        raise UsageError("--undo cannot be used with --dry-run or --config-only")
    mode = Mode.UNDO if undo else Mode.DRY_RUN if options.dry_run else Mode.CONFIG_ONLY if config_only else Mode.JOIN
    if "" in (hosts := by_name(addresses)):
        raise UsageError("--address: expected NAME=HOST")
    inventory = load_inventory(target.inventory, target.profile, none=target.no_inventory)
    _prepare_access((primary, *others), inventory, target)
    wanted = _login_options(target, inventory, primary)
    login = log_in(wanted, os.environ, named=True)
    access = Request(
        seconds=target.seconds,
        extends_timeout=target.timeout is None,
        environment=dict(os.environ),
        tls=login.tls,
        uses_seeds=not target.no_seeds,
    )
    given = login.credentials if wanted.is_any else ()
    session = open_session(access, replace(options, credentials=(*options.credentials, *given)), needs_terminal=True)
    start = run_interruptible(survey(_shells((primary, *others), inventory, target, options, replaced), session))
    fitting = [each for each in login.credentials if each.account == start.account]
    # a user of the environment comes after one from a seed, because it may only be allowed to read
    found = [*fitting, *given] if given or isinstance(start.user, str) else [start.user]
    lacks_key = not found or (found == [start.user] and has_unfinished_key(session))
    if lacks_key and replaced and not target.no_seeds:
        found = []  # a node that starts anyway brings the key
        session.read_from(replace(access, tls=start.tls))
    elif lacks_key and (mode is Mode.JOIN or (mode is Mode.DRY_RUN and replaced)):
        run_interruptible(read_nodes(start.shells, hosts))  # no restart for nodes that cannot be read
        try:
            found = [run_interruptible(system_user_of(start.shells[0], session))]
        except RepairRefused as error:
            raise UsageError(f"cannot read and compare all streams: {error}") from None
    elif lacks_key and mode is Mode.DRY_RUN and start.is_up and not target.no_seeds:
        run_interruptible(require_key_plan(start.shells[0], session))
    # without --creds, --config-only and a dry run of nodes that are down need no server
    if found and (given or mode in {Mode.JOIN, Mode.UNDO} or (mode is Mode.DRY_RUN and start.is_up)):
        session.read_from(replace(access, credentials=found[0], tls=start.tls))
        print_notices(login.said if found[0] in login.credentials else ())
    backups = tuple(filter(None, (backup, inventory.backups if inventory is not None else None)))
    request = JoinRequest(start.shells, hosts, tuple(dict.fromkeys(replaced)), mode, backups)
    return run_interruptible(join(request, session))


def _prepare_access(texts: tuple[str, ...], inventory: LoadedInventory | None, target: Target) -> None:
    """Get root's rights on the nodes if they need sudo, and let offered commands find the same nodes."""
    nodes = [named_node(inventory, text, sudo=target.sudo)[0] for text in texts]
    if target.sudo and any(node.host is None for node in nodes):
        use_local_sudo(node.place for node in nodes)
    ask_for_remote_sudo(nodes, target.seconds)
    carry(cluster=cluster_options(replace(target, nodes=tuple(node.place for node in nodes))))


def _login_options(target: Target, inventory: LoadedInventory | None, primary: str) -> LoginOptions:
    """Add the login of the inventory. If that may describe another cluster, add only its ``creds``."""
    if inventory is None:
        return target.login
    found = replace(login_options_from(inventory, target.login), servers=())
    is_meant = target.inventory or target.profile or primary in inventory.choice.value("nodes")
    return found if is_meant else replace(target.login, creds=found.creds)


def _shells(
    texts: tuple[str, ...],
    inventory: LoadedInventory | None,
    target: Target,
    options: RepairOptions,
    replaced: tuple[str, ...],
) -> list[NodeShell]:
    """Return the primary, the peers that ``--ssh`` finds, and the other nodes of the command line."""
    from symphony_doctor.operations.shell import NodeShell
    from symphony_doctor.workflows.join.survey import unnamed_peers

    def shell(place: NodeDirectory, own: str | None = None) -> NodeShell:
        name = place.name or (place.host.host if place.host else place.directory.name) or place.place
        service = options.services.get(name) or own or options.services.get("", "")
        return NodeShell(name, place, dict(os.environ), service)

    named = [named_node(inventory, text, sudo=target.sudo) for text in texts]
    places = located(tuple(place for place, _ in named), seconds=target.seconds)
    if len({place.identity for place in places}) < len(named):
        raise UsageError("two nodes have the same directory")
    shells = [shell(place, service) for place, (_, service) in zip(places, named, strict=True)]
    if target.ssh is not None:
        # only the primary's routes count: those of a new node lead to another cluster
        _, *peers = with_peers((shells[0].place,), (), target.ssh, sudo=target.sudo, seconds=target.seconds)
        print_notices(printable(f"--ssh: {each.failure.why}") for each in peers if each.failure)
        shells[1:1] = run_interruptible(unnamed_peers([shell(it) for it in peers if not it.failure], shells, replaced))
    return shells
