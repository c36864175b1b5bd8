"""``symphony-doctor join``: from one instance to a cluster."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import click
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.cli.backup_secrets import BACKUP
from symphony_doctor.cli.completion import complete_directory
from symphony_doctor.cli.discovery import with_hosts_resolved, with_peers
from symphony_doctor.cli.inventory import LoadedInventory, load_inventory, login_options_from, named_node, print_notices
from symphony_doctor.cli.login import LoginOptions, ResolvedLogin, resolve_login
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
from symphony_doctor.cli.request import ClusterOptions, cluster_options
from symphony_doctor.cli.target_options import ACCESS
from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.invocation import carry
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request

if TYPE_CHECKING:
    from pathlib import Path

    from symphony_doctor.changes.nodes.shell import NodeShell
    from symphony_doctor.changes.session.session import ChangeSession
    from symphony_doctor.sources.nats.credentials import Credentials
    from symphony_doctor.workflows.join.run import Mode
    from symphony_doctor.workflows.join.survey import Survey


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
    target: ClusterOptions,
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
    from symphony_doctor.workflows.join.run import JoinRequest, join
    from symphony_doctor.workflows.join.survey import survey
    from symphony_doctor.workflows.sessions import open_session

    mode = _mode(undo=undo, dry_run=options.dry_run, config_only=config_only)
    hosts = by_name(addresses)
    has_address_without_name = "" in hosts
    if has_address_without_name:
        raise UsageError("--address: expected NAME=HOST")
    inventory = load_inventory(target.inventory, target.profile, none=target.no_inventory)
    # get root's rights where sudo is needed, before anything is read
    _prepare_access((primary, *others), inventory, target)

    login_options = _login_options(target, inventory, primary)
    login = resolve_login(login_options, os.environ, named=True)
    # the login can also have credentials of the environment, which the user has not named
    named_users = login.credentials if login_options.is_any else ()
    request = Request(
        seconds=target.seconds,
        extends_timeout=target.timeout is None,
        environment=dict(os.environ),
        tls=login.tls,
        uses_seeds=not target.no_seeds,
    )
    session_options = replace(options, credentials=(*options.credentials, *named_users))
    session = open_session(request, session_options, needs_terminal=True)

    shells = _shells((primary, *others), inventory, target, options, replaced)
    # read the state of all nodes, and then give the session a user of the system account if the mode needs one
    nodes = run_interruptible(survey(shells, session))
    system_access = _SystemAccess(session, request, nodes, login, named_users)
    system_access.prepare(mode, hosts, is_replacement=bool(replaced))

    inventory_backups = inventory.backups if inventory is not None else None
    backups = tuple(filter(None, (backup, inventory_backups)))
    join_request = JoinRequest(nodes.shells, hosts, tuple(dict.fromkeys(replaced)), mode, backups)
    return run_interruptible(join(join_request, session))


def _mode(*, undo: bool, dry_run: bool, config_only: bool) -> Mode:
    """Return the mode that the options select. Raises ``UsageError`` if they contradict each other."""
    from symphony_doctor.workflows.join.run import Mode

    if undo and (dry_run or config_only):
        raise UsageError("--undo cannot be used with --dry-run or --config-only")
    if undo:
        return Mode.UNDO
    if dry_run:
        return Mode.DRY_RUN
    return Mode.CONFIG_ONLY if config_only else Mode.JOIN


class _SystemAccess(Struct, frozen=True):
    """The choice of the system account's user with which a join reads and compares all streams.

    ``request`` has no credentials yet. ``named_users`` are those of ``login`` that options or the inventory name.
    """

    session: ChangeSession
    request: Request
    nodes: Survey
    login: ResolvedLogin
    named_users: tuple[Credentials, ...]

    def prepare(self, mode: Mode, hosts: dict[str, str], *, is_replacement: bool) -> None:
        """Let the session read the servers as a user of the system account, if there is one and the mode needs it.

        Without such a user, the system account needs a signing key. A replacement leaves that key to the new node if
        the doctor may use the nodes' seeds. Raises ``UsageError`` if the key is needed and cannot be added.

        ``hosts`` are the values of ``--address``, by node. ``is_replacement`` is true for ``join --replace``.
        """
        users = self._available_users()
        if self._lacks_signing_key(users):
            if is_replacement and self.request.uses_seeds:
                # the new node starts anyway, and brings the key. Until then, read without a system user
                self.session.read_from(replace(self.request, tls=self.nodes.tls))
                return
            users = self._add_or_check_key(mode, hosts, is_replacement=is_replacement) or users
        if users and self._needs_servers(mode):
            self._read_as(users[0])

    def _add_or_check_key(self, mode: Mode, hosts: dict[str, str], *, is_replacement: bool) -> list[Credentials]:
        """Get a signing key for the system account if the mode needs one. Return its user in a list, or else [].

        A join asks for the key, and so does the dry run of a replacement. Any other dry run of running nodes only
        checks that the key could be added. Raises ``UsageError`` if it cannot.
        """
        from symphony_doctor.workflows.join.run import Mode
        from symphony_doctor.workflows.join.survey import require_key_plan

        if mode is Mode.JOIN or (mode is Mode.DRY_RUN and is_replacement):
            return [self._user_of_new_key(hosts)]
        if mode is Mode.DRY_RUN and self.nodes.is_up and self.request.uses_seeds:
            run_interruptible(require_key_plan(self.nodes.shells[0], self.session))
        return []

    def _needs_servers(self, mode: Mode) -> bool:
        """Tell whether the servers are contacted in this mode.

        They are not for ``--config-only``, or for a dry run of nodes that are down, unless the user names credentials.
        """
        from symphony_doctor.workflows.join.run import Mode

        is_dry_run_of_running_nodes = mode is Mode.DRY_RUN and self.nodes.is_up
        return bool(self.named_users) or mode in {Mode.JOIN, Mode.UNDO} or is_dry_run_of_running_nodes

    def _lacks_signing_key(self, users: list[Credentials]) -> bool:
        """Tell whether the system account needs a signing key, because none of the available ``users`` counts.

        The user that is made from a seed in the nodes' files does not count if adding its key was left unfinished.
        """
        from symphony_doctor.workflows.join.survey import has_unfinished_key

        has_only_seed_user = users == [self.nodes.user]
        return not users or (has_only_seed_user and has_unfinished_key(self.session))

    def _read_as(self, user: Credentials) -> None:
        """Let the session read the servers as ``user``, and print the notices of the login if the user is from it."""
        self.session.read_from(replace(self.request, credentials=user, tls=self.nodes.tls))
        if user in self.login.credentials:
            print_notices(self.login.notices)

    def _available_users(self) -> list[Credentials]:
        """Return the users that can log in without a new signing key, the best first.

        A user from a seed comes before one of the environment, which may only be allowed to read.
        """
        seed_user = self.nodes.user  # a text is the reason why no seed can make one
        if not self.named_users and not isinstance(seed_user, str):
            return [seed_user]
        of_system_account = [user for user in self.login.credentials if user.account == self.nodes.account]
        return [*of_system_account, *self.named_users]

    def _user_of_new_key(self, hosts: dict[str, str]) -> Credentials:
        """Add a signing key to the primary's system account, and return a user of it. Raises ``UsageError``."""
        from symphony_doctor.changes.derivation.node_files import read_nodes
        from symphony_doctor.model.action import RepairRefused
        from symphony_doctor.workflows.join.survey import system_user_of

        # the key costs a restart, so fail before it if a node cannot be read
        run_interruptible(read_nodes(self.nodes.shells, hosts))
        try:
            return run_interruptible(system_user_of(self.nodes.shells[0], self.session))
        except RepairRefused as error:
            raise UsageError(f"cannot read and compare all streams: {error}") from None


def _prepare_access(texts: tuple[str, ...], inventory: LoadedInventory | None, target: ClusterOptions) -> None:
    """Get root's rights on the nodes if they need sudo, and let offered commands find the same nodes."""
    nodes = [named_node(inventory, text, sudo=target.sudo)[0] for text in texts]
    if target.sudo and any(node.host is None for node in nodes):
        use_local_sudo(node.place for node in nodes)
    ask_for_remote_sudo(nodes, target.seconds)
    carry(cluster=cluster_options(replace(target, nodes=tuple(node.place for node in nodes))))


def _login_options(target: ClusterOptions, inventory: LoadedInventory | None, primary: str) -> LoginOptions:
    """Add the login of the inventory. If that may describe another cluster, add only its ``creds``."""
    if inventory is None:
        return target.login
    from_inventory = replace(login_options_from(inventory, target.login), servers=())
    is_about_this_cluster = target.inventory or target.profile or primary in inventory.choice.value("nodes")
    return from_inventory if is_about_this_cluster else replace(target.login, creds=from_inventory.creds)


def _shells(
    node_arguments: tuple[str, ...],
    inventory: LoadedInventory | None,
    target: ClusterOptions,
    options: RepairOptions,
    replaced: tuple[str, ...],
) -> list[NodeShell]:
    """Return a shell for each node of the join: the primary, the peers that ``--ssh`` finds, and the other arguments.

    The first argument is the primary. A shell runs commands on one node, and knows how to control its service. The
    peers exclude the ``replaced`` nodes. Raises ``UsageError`` if two arguments name the same directory.
    """
    from symphony_doctor.workflows.join.survey import unnamed_peers

    nodes_with_services = [named_node(inventory, argument, sudo=target.sudo) for argument in node_arguments]
    # search the hosts that were named without a directory
    nodes = with_hosts_resolved(tuple(node for node, _ in nodes_with_services), seconds=target.seconds)
    if len({node.identity for node in nodes}) < len(node_arguments):
        raise UsageError("two nodes have the same directory")
    shells = [_shell_for(node, options, service) for node, (_, service) in zip(nodes, nodes_with_services, strict=True)]
    if target.ssh is None:
        return shells
    primary, *others = shells
    # only the primary's routes count: those of a new node lead to another cluster
    peers = [_shell_for(peer, options) for peer in _readable_peers(primary.place, target.ssh, target)]
    # keep the peers that no argument names, and that are not being replaced
    further_peers = run_interruptible(unnamed_peers(peers, shells, replaced))
    return [primary, *further_peers, *others]


def _shell_for(node: NodeDirectory, options: RepairOptions, inventory_service: str | None = None) -> NodeShell:
    """Return the shell that runs commands on a node and controls its service.

    The service is the one that --service gives for this node, else the inventory's, else the one for all nodes.
    """
    from symphony_doctor.changes.nodes.shell import NodeShell

    default_name = node.host.host if node.host else node.directory.name
    name = node.name or default_name or node.place
    # the empty name stands for a --service option that applies to all nodes
    default_service = options.services.get("", "")
    service = options.services.get(name) or inventory_service or default_service
    return NodeShell(name, node, dict(os.environ), service)


def _readable_peers(node: NodeDirectory, ssh_user: str, target: ClusterOptions) -> list[NodeDirectory]:
    """Return the nodes that the routes of ``node`` lead to and that SSH can read. Print a notice for each other one."""
    _, *peers = with_peers((node,), (), ssh_user, sudo=target.sudo, seconds=target.seconds)
    print_notices(printable(f"--ssh: {peer.failure.why}") for peer in peers if peer.failure)
    return [peer for peer in peers if not peer.failure]
