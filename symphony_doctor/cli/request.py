"""The target of a command, and the request for evidence that follows from it."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.cli.discovery import (
    UnaskedPeers,
    add_discovered,
    discover,
    print_found,
    traefik_label_files,
    try_peers,
    with_peers,
)
from symphony_doctor.cli.inventory import (
    InventoryTargets,
    LoadedInventory,
    inventory_lines,
    load_inventory,
    login_options_from,
    no_cluster_error,
    print_notices,
    read_targets,
)
from symphony_doctor.cli.login import LoginOptions, ResolvedLogin, resolve_login
from symphony_doctor.cli.paths import balancer_file, log_file, node_directories, with_absolute_path
from symphony_doctor.cli.privileges import ask_for_remote_sudo, command_with, command_with_sudo, has_node_here
from symphony_doctor.cli.user_path import expand_home
from symphony_doctor.common.errors import NoClusterError, UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.client_path import ClientEndpoint
from symphony_doctor.model.judging import DEFAULT_JUDGING
from symphony_doctor.output.terminal.invocation import carry
from symphony_doctor.sources.collect import public_address
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import KUBERNETES, ContainerHost
from symphony_doctor.sources.request import Request
from symphony_doctor.sources.slow_reads import SlowReads


class ClusterOptions(Struct, frozen=True):
    """The options that select a cluster, as they were written. An option that a command lacks has its default."""

    login: LoginOptions
    timeout: float | None
    nodes: tuple[str, ...] = ()
    ssh: str | None = None
    sudo: bool = False
    local: bool = False
    docker: str | None = None
    kubernetes: str | None = None
    debug_pods: str | None = None
    inventory: Path | None = None
    no_inventory: bool = False
    profile: str | None = None
    no_seeds: bool = False
    urls: tuple[str, ...] = ()
    load_balancers: tuple[Path, ...] = ()
    logs: tuple[str, ...] = ()
    bundles: tuple[Path, ...] = ()
    offline: bool = False
    gentle: bool = False
    samples: int = 1
    interval: float = 5.0

    @property
    def seconds(self) -> float:
        """Return the timeout, or its default."""
        return self.timeout or 5.0


class _NamedCluster(NamedTuple):
    """The nodes and the login that the command line or the inventory name, before any search."""

    directories: tuple[NodeDirectory, ...]
    login_options: LoginOptions
    from_inventory: InventoryTargets


class _FoundNodes(NamedTuple):
    """The nodes that a command names, searches for or discovers, before ``--ssh`` adds their peers."""

    target: ClusterOptions
    """the command's options, which gain ``--ssh`` if the discovery has read peers"""
    directories: tuple[NodeDirectory, ...]
    unread_hosts: tuple[str, ...]
    """the hosts of peers on which SSH has failed during the discovery"""


def request_of(target: ClusterOptions, *, is_for_change: bool = False, tries_ssh: bool = False) -> Request:
    """Build the request for evidence from the command's options, the inventory and the nodes that are discovered.

    With ``tries_ssh``, a command that finds its nodes on this machine also reads their peers, if SSH needs no prompt.
    With ``is_for_change``, a read that times out can get more time. Raises ``UsageError`` or ``InputError``.
    """
    slow_reads = SlowReads(lambda line: print_notices([printable(line)])) if is_for_change else None
    _check_offline(target)
    public_urls = tuple(dict.fromkeys(map(public_address, target.urls)))
    offline = _stays_offline(target)
    inventory = load_inventory(target.inventory, target.profile, none=target.no_inventory)

    # find the nodes, the credentials and the addresses to connect to
    named = _named_cluster(target, inventory, offline=offline)
    from_inventory = named.from_inventory
    ssh_user = _ssh_user(target, named.directories)
    target, directories, unread_hosts = _find_nodes(target, named, offline=offline, tries_ssh=tries_ssh)
    login = _login_for(target, named, directories, offline=offline)
    addresses = _addresses_to_contact(from_inventory, login, public_urls, offline=offline)
    has_cluster = any((directories, addresses.servers, target.bundles, public_urls, from_inventory.urls))
    if not has_cluster:
        raise NoClusterError(_no_cluster_message(inventory))

    # with --ssh, add the nodes on the hosts of the routes
    ask_for_remote_sudo(directories, target.seconds)
    if ssh_user is not None:
        directories = with_peers(
            directories, addresses.servers, ssh_user, sudo=target.sudo, seconds=target.seconds, slow_reads=slow_reads
        )
    _check_debug_pods(target, directories)

    # tell the user which inventory and which login are used; ``judging`` has the thresholds and the mutes
    judging = inventory.judging if inventory is not None else DEFAULT_JUDGING
    origins = named.login_options.origins
    is_selected = _selects_cluster(target)
    notices = inventory_lines(inventory, judging, directories, addresses.servers, origins, is_named=is_selected)
    print_notices((*notices, *login.notices))

    options = _effective_options(target, ssh_user, offline=offline)
    return Request(
        directories=directories,
        servers=addresses.servers,
        credentials=login.credentials[0] if login.credentials else None,
        further_credentials=login.credentials[1:],
        network=not offline,
        seconds=target.seconds,
        extends_timeout=target.timeout is None,
        environment=dict(os.environ),
        load_balancers=_load_balancer_files(target, from_inventory, directories),
        logs=tuple(map(log_file, target.logs)) or from_inventory.logs,
        tls=login.tls,
        bundles=tuple(dict.fromkeys(target.bundles)),
        samples=target.samples,
        interval=target.interval,
        uis=addresses.uis,
        urls=addresses.urls,
        backups=from_inventory.backups,
        judging=judging,
        debug_image=target.debug_pods,
        slow_reads=slow_reads,
        is_gentle=target.gentle and not offline,
        uses_seeds=not target.no_seeds,
        # the options as text, for the commands that the report suggests
        options=_as_arguments(options | {"load-balancer": target.load_balancers}),
        repeated=_follow_up_arguments(target, options),
        unread_hosts=unread_hosts,
        is_named=is_selected or _selects_inventory(target),
    )


def _find_nodes(target: ClusterOptions, named: _NamedCluster, *, offline: bool, tries_ssh: bool) -> _FoundNodes:
    """Return the ``named`` nodes, and those that the options search for.

    If neither the command line nor the inventory leads to a cluster, discover the nodes on this machine instead.
    """
    directories = _with_searched_nodes(target, named.directories, offline=offline)
    if _selects_cluster(target) or directories or named.from_inventory.servers:
        return _FoundNodes(target, directories, unread_hosts=())
    return _FoundNodes(*_discover_cluster(target, named.login_options, tries_ssh=tries_ssh))


def _login_for(
    target: ClusterOptions, named: _NamedCluster, directories: tuple[NodeDirectory, ...], *, offline: bool
) -> ResolvedLogin:
    """Return the servers and credentials of the login options, completed from the environment unless ``offline``.

    If nodes are known already, the environment supplies no servers, because it may describe another cluster.
    """
    has_nodes = bool(directories or target.bundles or named.from_inventory.servers)
    return resolve_login(named.login_options, {} if offline else os.environ, named=has_nodes)


def _addresses_to_contact(
    from_inventory: InventoryTargets, login: ResolvedLogin, public_urls: tuple[ClientEndpoint, ...], *, offline: bool
) -> InventoryTargets:
    """Return the servers, the UIs and the public addresses to connect to; none if the command stays ``offline``.

    The login's servers are added to those of the inventory. The command's ``public_urls`` replace the inventory's.
    """
    if offline:
        return InventoryTargets()
    return InventoryTargets(
        servers=(*from_inventory.servers, *login.servers),
        uis=from_inventory.uis,
        urls=public_urls or from_inventory.urls,
    )


def _load_balancer_files(
    target: ClusterOptions, from_inventory: InventoryTargets, directories: tuple[NodeDirectory, ...]
) -> tuple[Path, ...]:
    """Return the load balancers' files: from the command line, else the inventory, else the nodes' Traefik labels.

    Raises ``UsageError`` if a file of the command line does not exist. The report names files that cannot be parsed.
    """
    from_options = tuple(dict.fromkeys(map(balancer_file, target.load_balancers)))
    return from_options or from_inventory.load_balancers or traefik_label_files(directories)


def _selects_inventory(target: ClusterOptions) -> bool:
    """Tell whether the user has chosen the cluster by naming an inventory or one of its profiles."""
    return target.inventory is not None or target.profile is not None


def _stays_offline(target: ClusterOptions) -> bool:
    """Tell whether a run must not connect to any server.

    Besides --offline, that holds for bundles, whose addresses belong to another network, unless the user also gives
    servers or credentials.
    """
    return target.offline or bool(target.bundles and not target.login.is_any)


def _check_offline(target: ClusterOptions) -> None:
    """Raise ``UsageError`` if ``--offline`` is combined with an option that needs the network."""
    if target.offline and target.login.is_any:
        raise UsageError("--offline cannot be used with --server, --creds, --nkey or --context")
    if target.offline and target.urls:
        raise UsageError("--offline cannot be used with --url")


def _check_debug_pods(target: ClusterOptions, directories: tuple[NodeDirectory, ...]) -> None:
    """Raise ``UsageError`` for ``--debug-pods`` without a node in a pod."""
    if target.debug_pods is not None and not any(node.place.startswith(KUBERNETES) for node in directories):
        raise UsageError("--debug-pods is only for pods. Use --kubernetes or --node k8s://NAMESPACE/POD/DIR")


def _has_search_option(target: ClusterOptions) -> bool:
    return target.local or target.docker is not None or target.kubernetes is not None


def _selects_cluster(target: ClusterOptions) -> bool:
    """Tell whether the command line itself selects the cluster: by nodes, a search, servers or bundles."""
    return bool(target.nodes or _has_search_option(target) or target.login.servers or target.bundles)


def _docker_project(target: ClusterOptions) -> str | None:
    """Return the value of ``--docker``, with ``~`` expanded."""
    return target.docker and expand_home(target.docker)


def _named_cluster(target: ClusterOptions, inventory: LoadedInventory | None, *, offline: bool) -> _NamedCluster:
    """Return the nodes and the login of the command line, or else those of the inventory.

    If the command line selects the cluster, the inventory supplies only thresholds, mutes and extensions.
    """
    has_peers = target.ssh is not None
    if inventory is None or _selects_cluster(target):
        directories = node_directories(target.nodes, sudo=target.sudo, has_peers=has_peers)
        return _NamedCluster(directories, target.login, InventoryTargets())
    from_inventory = read_targets(inventory, sudo=target.sudo, has_peers=has_peers)
    login_options = target.login if offline else login_options_from(inventory, target.login)
    return _NamedCluster(from_inventory.directories, login_options, from_inventory)


def _with_searched_nodes(
    target: ClusterOptions, directories: tuple[NodeDirectory, ...], *, offline: bool
) -> tuple[NodeDirectory, ...]:
    """Return the named nodes with the addresses of their containers, and the nodes that the options search for.

    Those options are ``--local``, ``--docker`` and ``--kubernetes``.
    """
    if any(isinstance(node.host, ContainerHost) for node in directories):
        from symphony_doctor.sources.kubernetes.discovery import with_containers

        directories = with_containers(directories, os.environ)
    if not _has_search_option(target):
        return directories
    return add_discovered(
        directories, local=target.local, docker=_docker_project(target), kubernetes=target.kubernetes, offline=offline
    )


def _effective_options(target: ClusterOptions, ssh_user: str | None, *, offline: bool) -> dict[str, Any]:
    """Return the values of the options that lead to the cluster, with those that other options imply."""
    ssh = target.ssh if ssh_user is None else ssh_user
    return _option_values(target) | {"docker": _docker_project(target), "offline": offline, "ssh": ssh}


def _follow_up_arguments(target: ClusterOptions, options: dict[str, Any]) -> tuple[str, ...] | None:
    """Return the options for a later command on the same cluster, which work from any directory.

    Return ``None`` for bundles, and for servers, whose addresses can contain passwords.
    """
    if target.login.servers or target.bundles:
        return None
    return _as_arguments(options | _follow_up_overrides(options, target.logs))


def _discover_cluster(
    target: ClusterOptions, login_options: LoginOptions, *, tries_ssh: bool
) -> tuple[ClusterOptions, tuple[NodeDirectory, ...], tuple[str, ...]]:
    """Find the nodes of a command that names none: on this machine and, with ``tries_ssh``, on the hosts of its peers.

    Return three values: the target, which gains ``--ssh`` if peers are read; the nodes; and the hosts on which SSH has
    failed.
    """
    results = discover(login_options, offline=target.offline, seconds=target.seconds)
    nodes = tuple(result.node for result in results)
    # the peers that SSH finds although the user has not asked for --ssh; none so far
    peers = UnaskedPeers()
    may_try_ssh = tries_ssh and target.ssh is None and not target.offline
    if nodes and may_try_ssh:
        peers = try_peers(nodes, sudo=target.sudo, seconds=target.seconds)
    print_found(results, peers)
    if peers.nodes:
        # add `--ssh` without a user name, and record the options for the commands that the report offers: they must
        # reach the same nodes
        target = replace(target, ssh="", sudo=peers.sudo)
        carry(cluster=cluster_options(target))
    return target, (*nodes, *peers.nodes), peers.unread


def _no_cluster_message(loaded_inventory: LoadedInventory | None) -> str:
    """Return the error of a command without a cluster. If only root can find a node here, it offers ``--sudo``.

    If kubectl is set up, it offers ``--kubernetes``. Only that option lets the doctor query an API server.
    """
    sudo_command = command_with_sudo()
    if sudo_command and has_node_here():
        return f"No cluster specified, and only root can look for a node here. Run:\n  {sudo_command}"
    if loaded_inventory is not None or not _has_kubectl():
        return no_cluster_error(loaded_inventory)
    kubernetes_command = command_with("--kubernetes")
    offer = f"run:\n  {kubernetes_command}" if kubernetes_command else "add --kubernetes."
    return (
        f"No cluster specified and no node found here. If Symphony runs in Kubernetes, {offer}\n"
        "Otherwise use --node or --server, which --help explains"
    )


def _has_kubectl() -> bool:
    """Tell whether kubectl is installed, and has a configuration."""
    has_variable = bool(os.environ.get("KUBECONFIG") or os.environ.get("KUBERNETES_SERVICE_HOST"))
    has_configuration = has_variable or os.path.exists(os.path.expanduser("~/.kube/config"))  # noqa: PTH110, PTH111 - never raises
    return has_configuration and shutil.which("kubectl") is not None


def _ssh_user(target: ClusterOptions, named: tuple[NodeDirectory, ...]) -> str | None:
    """Return the value of ``--ssh``. A host without a directory implies the option: it stands for its cluster."""
    if target.ssh is None and any(node.is_only_host for node in named):
        return ""
    return target.ssh


def cluster_options(target: ClusterOptions) -> tuple[str, ...]:
    """Return the options that lead every other command to the same cluster, without the logins in URLs."""
    servers = tuple(re.sub(r"[^,/]*@", "", urls) for urls in target.login.servers)
    return _as_arguments(_option_values(target) | {"server": servers, "offline": False, "url": (), "debug-pods": None})


def _option_values(target: ClusterOptions) -> dict[str, Any]:
    login = target.login
    return {
        "node": target.nodes, "local": target.local, "docker": target.docker, "kubernetes": target.kubernetes,
        "ssh": target.ssh, "sudo": target.sudo, "inventory": target.inventory, "profile": target.profile,
        "no-inventory": target.no_inventory, "server": login.servers, "creds": login.creds, "nkey": login.nkey,
        "context": login.context, "no-seeds": target.no_seeds, "offline": target.offline, "tlsca": login.tlsca,
        "tlscert": login.tlscert, "tlskey": login.tlskey, "url": target.urls, "debug-pods": target.debug_pods,
    }  # fmt: skip


def _follow_up_overrides(options: Mapping[str, Any], logs: tuple[str, ...]) -> dict[str, object]:
    """Return the overrides for a follow-up command: absolute paths, and no ``--offline``, as it needs the servers."""
    paths = {name: value.absolute() for name, value in options.items() if isinstance(value, Path)}
    return paths | {
        "creds": tuple(path.absolute() for path in options["creds"]),
        "node": tuple(map(with_absolute_path, options["node"])),
        "log": tuple(map(with_absolute_path, logs)),
        "offline": False,
    }


def _as_arguments(options: Mapping[str, object]) -> tuple[str, ...]:
    """Return options as they are written on a command line.

    A tuple repeats its option. ``None`` and ``False`` omit it. ``True`` and an empty text give the option alone.
    """
    arguments: list[str] = []
    for name, setting in options.items():
        values = setting if isinstance(setting, tuple) else (setting,)
        for value in values:
            if value is None or value is False:
                continue
            arguments.append(f"--{name}")
            if value is not True and str(value):
                arguments.append(str(value))
    return tuple(arguments)
