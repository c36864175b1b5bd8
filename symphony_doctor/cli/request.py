"""The target of a command, and the request for evidence that follows from it."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.cli.discovery import (
    UnaskedPeers,
    add_discovered,
    discover,
    labelled_in,
    print_found,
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
from symphony_doctor.cli.login import LoginOptions, log_in
from symphony_doctor.cli.paths import balancer_file, in_full, log_file, node_directories
from symphony_doctor.cli.privileges import ask_for_remote_sudo, command_with, command_with_sudo, has_node_here
from symphony_doctor.cli.user_path import expanded
from symphony_doctor.console.invocation import carry
from symphony_doctor.errors import NoClusterError, UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.judging import DEFAULT_JUDGING
from symphony_doctor.sources.collect import public_address
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import KUBERNETES, ContainerHost
from symphony_doctor.sources.request import Request
from symphony_doctor.sources.slow_reads import SlowReads


class Target(Struct, frozen=True):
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


def request_of(target: Target, *, is_for_change: bool = False, tries_ssh: bool = False) -> Request:
    """Build the request from options, inventory and discovered nodes. Raises ``UsageError`` or ``InputError``.

    With ``tries_ssh``, nodes that were found on this machine bring the peers that SSH can read without a question.
    """
    slow_reads = SlowReads(lambda line: print_notices([printable(line)])) if is_for_change else None
    ssh = target.ssh
    sudo = target.sudo
    bundles = target.bundles
    offline = target.offline
    docker = target.docker and expanded(target.docker)
    wanted = given = target.login
    if offline and wanted.is_any:
        raise UsageError("--offline cannot be used with --server, --creds, --nkey or --context")
    if offline and target.urls:
        raise UsageError("--offline cannot be used with --url")
    public = tuple(dict.fromkeys(map(public_address, target.urls)))
    # the addresses in a bundle belong to another network, so connect only if servers or credentials are given
    offline = offline or bool(bundles and not wanted.is_any)
    loaded_inventory = load_inventory(target.inventory, target.profile, none=target.no_inventory)
    is_searched = target.local or docker is not None or target.kubernetes is not None
    # if the command line selects the cluster, the inventory supplies only thresholds, mutes and extensions
    is_named = bool(target.nodes or is_searched or given.servers or bundles)
    if loaded_inventory is None or is_named:
        taken = InventoryTargets()
        directories = node_directories(target.nodes, sudo=sudo, has_peers=ssh is not None)
    else:
        taken = read_targets(loaded_inventory, sudo=sudo, has_peers=ssh is not None)
        directories = taken.directories
        wanted = wanted if offline else login_options_from(loaded_inventory, wanted)
    ssh = _ssh_user(target, directories)
    if any(isinstance(each.host, ContainerHost) for each in directories):
        from symphony_doctor.sources.kubernetes.discovery import with_containers

        directories = with_containers(directories, os.environ)
    if is_searched:
        directories = add_discovered(
            directories, local=target.local, docker=docker, kubernetes=target.kubernetes, offline=offline
        )
    unread_hosts: tuple[str, ...] = ()
    if not (is_named or directories or taken.servers):
        target, directories, unread_hosts = _discovered(target, wanted, tries_ssh=tries_ssh)
    login = log_in(wanted, {} if offline else os.environ, named=bool(directories or bundles or taken.servers))
    reached = () if offline else (*taken.servers, *login.servers)
    if not (directories or reached or bundles or public or taken.urls):
        raise NoClusterError(_without_cluster(loaded_inventory))
    ask_for_remote_sudo(directories, target.seconds)
    if ssh is not None:
        directories = with_peers(directories, reached, ssh, sudo=sudo, seconds=target.seconds, slow_reads=slow_reads)
    if target.debug_pods is not None and not any(each.place.startswith(KUBERNETES) for each in directories):
        raise UsageError("--debug-pods is only for pods. Use --kubernetes or --node k8s://NAMESPACE/POD/DIR")
    judging = loaded_inventory.judging if loaded_inventory is not None else DEFAULT_JUDGING
    print_notices(
        (*inventory_lines(loaded_inventory, judging, directories, reached, wanted.said, is_named=is_named), *login.said)
    )
    options = _options(target) | {"docker": docker, "offline": offline, "ssh": target.ssh if ssh is None else ssh}
    # only existence is checked here; the report names files that cannot be read or parsed
    balancers = tuple(dict.fromkeys(map(balancer_file, target.load_balancers)))
    return Request(
        directories=directories,
        servers=reached,
        credentials=login.credentials[0] if login.credentials else None,
        further_credentials=login.credentials[1:],
        network=not offline,
        seconds=target.seconds,
        extends_timeout=target.timeout is None,
        environment=dict(os.environ),
        load_balancers=balancers or taken.load_balancers or labelled_in(directories),
        logs=tuple(log_file(each) for each in target.logs) or taken.logs,
        tls=login.tls,
        bundles=tuple(dict.fromkeys(bundles)),
        samples=target.samples,
        interval=target.interval,
        uis=() if offline else taken.uis,
        urls=() if offline else public or taken.urls,
        backups=taken.backups,
        judging=judging,
        debug_image=target.debug_pods,
        slow_reads=slow_reads,
        is_gentle=target.gentle and not offline,
        uses_seeds=not target.no_seeds,
        options=_words(options | {"load-balancer": target.load_balancers}),
        repeated=None if given.servers or bundles else _words(options | _in_full(options, target.logs)),
        unread_hosts=unread_hosts,
        is_named=is_named or target.inventory is not None or target.profile is not None,
    )


def _discovered(
    target: Target, wanted: LoginOptions, *, tries_ssh: bool
) -> tuple[Target, tuple[NodeDirectory, ...], tuple[str, ...]]:
    """Find the nodes of a command that names none. Return their target, them, and the hosts on which SSH has failed."""
    found = discover(wanted, offline=target.offline, seconds=target.seconds)
    nodes = tuple(each.node for each in found)
    peers = UnaskedPeers()
    if tries_ssh and nodes and target.ssh is None and not target.offline:
        peers = try_peers(nodes, sudo=target.sudo, seconds=target.seconds)
    print_found(found, peers)
    if peers.nodes:
        # the commands that the report offers must reach the same nodes
        target = replace(target, ssh="", sudo=peers.sudo)
        carry(cluster=cluster_options(target))
    return target, (*nodes, *peers.nodes), peers.unread


def _without_cluster(loaded_inventory: LoadedInventory | None) -> str:
    """Return the error of a command without a cluster. If only root can find a node here, it offers ``--sudo``.

    If kubectl is set up, it offers ``--kubernetes``. Only that option lets the doctor query an API server.
    """
    as_root = command_with_sudo()
    if as_root and has_node_here():
        return f"No cluster specified, and only root can look for a node here. Run:\n  {as_root}"
    if loaded_inventory is not None or not _has_kubectl():
        return no_cluster_error(loaded_inventory)
    in_pods = command_with("--kubernetes")
    offer = f"run:\n  {in_pods}" if in_pods else "add --kubernetes."
    return (
        f"No cluster specified and no node found here. If Symphony runs in Kubernetes, {offer}\n"
        "Otherwise use --node or --server, which --help explains"
    )


def _has_kubectl() -> bool:
    """Tell whether kubectl is installed, and has a configuration."""
    has_variable = bool(os.environ.get("KUBECONFIG") or os.environ.get("KUBERNETES_SERVICE_HOST"))
    has_configuration = has_variable or os.path.exists(os.path.expanduser("~/.kube/config"))  # noqa: PTH110, PTH111 - never raises
    return has_configuration and shutil.which("kubectl") is not None


def _ssh_user(target: Target, named: tuple[NodeDirectory, ...]) -> str | None:
    """Return the value of ``--ssh``. A host without a directory implies the option: it stands for its cluster."""
    if target.ssh is None and any(node.is_only_host for node in named):
        return ""
    return target.ssh


def cluster_options(target: Target) -> tuple[str, ...]:
    """Return the options that lead every other command to the same cluster, without the logins in URLs."""
    servers = tuple(re.sub(r"[^,/]*@", "", urls) for urls in target.login.servers)
    return _words(_options(target) | {"server": servers, "offline": False, "url": (), "debug-pods": None})


def _options(target: Target) -> dict[str, Any]:
    login = target.login
    return {
        "node": target.nodes, "local": target.local, "docker": target.docker, "kubernetes": target.kubernetes,
        "ssh": target.ssh, "sudo": target.sudo, "inventory": target.inventory, "profile": target.profile,
        "no-inventory": target.no_inventory, "server": login.servers, "creds": login.creds, "nkey": login.nkey,
        "context": login.context, "no-seeds": target.no_seeds, "offline": target.offline, "tlsca": login.tlsca,
        "tlscert": login.tlscert, "tlskey": login.tlskey, "url": target.urls, "debug-pods": target.debug_pods,
    }  # fmt: skip


def _in_full(options: Mapping[str, Any], logs: tuple[str, ...]) -> dict[str, object]:
    """Return the overrides for a follow-up command: absolute paths, and no ``--offline``, as it needs the servers."""
    paths = {name: each.absolute() for name, each in options.items() if isinstance(each, Path)}
    return paths | {
        "creds": tuple(each.absolute() for each in options["creds"]),
        "node": tuple(map(in_full, options["node"])),
        "log": tuple(map(in_full, logs)),
        "offline": False,
    }


def _words(options: Mapping[str, object]) -> tuple[str, ...]:
    """Return options as they are written on a command line."""
    values = (
        (name, each) for name, value in options.items() for each in (value if isinstance(value, tuple) else (value,))
    )
    given = ((name, each) for name, each in values if each is not None and each is not False)
    return tuple(word for name, each in given for word in (f"--{name}", "" if each is True else str(each)) if word)
