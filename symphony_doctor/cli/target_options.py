"""The options that select a cluster and give access to it. A command gets them as one ``target``."""

from __future__ import annotations

import os
from typing import Any, Final

import click

from symphony_doctor.cli.completion import complete_directory, complete_file
from symphony_doctor.cli.inventory import load_inventory
from symphony_doctor.cli.login import LoginOptions
from symphony_doctor.cli.options import Option, OptionSet
from symphony_doctor.cli.paths import is_local_node
from symphony_doctor.cli.privileges import has_node_here, use_local_sudo
from symphony_doctor.cli.request import ClusterOptions, cluster_options
from symphony_doctor.cli.time_options import DURATION
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.output.terminal.invocation import carry

SUDO: Final = Option("--sudo", is_flag=True, help="Become root with sudo on each node: here and through SSH.")
NO_SEEDS: Final = Option("--no-seeds", is_flag=True, help="Do not make users from the seeds in symphony.config.")
DEBUG_PODS: Final = Option(
    "--debug-pods",
    is_flag=False,
    flag_value="",
    metavar="[IMAGE]",
    help="Read the volumes of pods that do not run or have no shell, through temporary pods.",
)
URL: Final = Option(
    "--url",
    "urls",
    multiple=True,
    metavar="URL",
    help="Public address of the cluster: https://HOST, wss://HOST/PATH or nats://HOST:PORT (repeatable).",
)
LOAD_BALANCER: Final = Option(
    "--load-balancer",
    "load_balancers",
    multiple=True,
    metavar="FILE",
    type=UserPath(),
    help="Configuration of nginx, HAProxy, Caddy or Traefik, or a Compose file with Traefik labels (repeatable).",
)
OFFLINE: Final = Option(
    "--offline", is_flag=True, help="Do not use the network, except to read nodes on other hosts and in containers."
)
GENTLE: Final = Option("--gentle", is_flag=True, help="Pause between requests to spare a busy cluster. Takes longer.")
INVENTORY: Final = (
    Option(
        "--inventory",
        metavar="FILE",
        type=UserPath(),
        help="Inventory file.  [default: symphony-doctor.toml here, in a parent directory or in the configuration "
        "directory]",
    ),
    Option("--no-inventory", is_flag=True, help="Do not use an inventory."),
    Option("--profile", metavar="NAME", help="Profile of the inventory to use."),
)


def _read_target(**options: Any) -> ClusterOptions:  # noqa: ANN401 - the fields of the target
    """Return the target of a command, which continues under sudo if ``--sudo`` includes a node of this machine."""
    target = ClusterOptions(**options)
    # a command without --node has its nodes as arguments
    if target.sudo and "nodes" in options and _has_local_node(target):
        use_local_sudo(target.nodes)
    carry(cluster=cluster_options(target), reads_bundles=bool(target.bundles))
    return target


def _has_local_node(target: ClusterOptions) -> bool:
    """Tell whether a command will read a node on this machine, so that ``--sudo`` must make the doctor root.

    The options decide first, and then the inventory. If neither names a node, this machine is searched for one.
    """
    if target.local or target.docker is not None or any(map(is_local_node, target.nodes)):
        return True
    names_only_other_places = target.nodes or target.kubernetes is not None or target.login.servers or target.bundles
    if names_only_other_places:
        return False
    return _has_local_node_by_inventory(target)


def _has_local_node_by_inventory(target: ClusterOptions) -> bool:
    """Tell whether the inventory names a node on this machine. If it names no nodes, search this machine for one."""
    is_inventory_unreadable = target.inventory is not None and not os.access(target.inventory, os.R_OK)
    # the doctor is not root yet, so it may be unable to read the inventory and learn its nodes
    if is_inventory_unreadable:
        return has_node_here()
    inventory = load_inventory(target.inventory, target.profile, none=target.no_inventory, is_quiet=True)
    nodes = inventory.choice.value("nodes").values() if inventory is not None else ()
    if not nodes:
        return has_node_here()
    return any(node.dir is not None and node.ssh is None and is_local_node(node.dir) for node in nodes)


_LOGIN: Final = OptionSet(
    "login",
    LoginOptions,
    Option(
        "--creds",
        multiple=True,
        metavar="FILE",
        type=UserPath(readable=False),
        help="Credentials file, best of the system account (repeatable).",
    ),
    Option("--nkey", metavar="FILE", type=UserPath(), help="File with the nkey seed of a user."),
    Option("--context", metavar="NAME", help="Context of the nats command line."),
    Option("--tlsca", metavar="FILE", type=UserPath(), help="CA certificate file."),
    Option("--tlscert", metavar="FILE", type=UserPath(), help="Client certificate file."),
    Option("--tlskey", metavar="FILE", type=UserPath(), help="Key file for --tlscert."),
)

_HOSTS: Final = OptionSet(
    "target",
    _read_target,
    Option(
        "--ssh",
        is_flag=False,
        flag_value="",
        metavar="[USER]",
        help="Read the other nodes, too: through SSH, at the hosts that the routes name.",
    ),
    SUDO,
    Option("--timeout", type=DURATION, metavar="S", help="Limit of each read.  [default: 5s without progress, 60s]"),
)
ACCESS: Final = _HOSTS.plus(_LOGIN, *INVENTORY, NO_SEEDS)
"""The access options alone, for a command that takes its nodes as arguments."""

NODES: Final = _HOSTS.plus(
    _LOGIN.plus(
        Option(
            "-s", "--server", "servers", multiple=True, metavar="URL[,URL]", help="Client addresses of NATS servers."
        )
    ),
    Option(
        "--node",
        "nodes",
        multiple=True,
        metavar="[NAME=]DIR",
        shell_complete=complete_directory,
        help="Symphony directory of a node: local, ssh://[USER@]HOST[:PORT]/DIR, docker://CONTAINER/DIR or "
        "k8s://NAMESPACE/POD[:CONTAINER]/DIR (repeatable). ssh://HOST alone finds the whole cluster.",
    ),
    Option("--local", is_flag=True, help="Find nodes on this machine: systemd units, processes, common directories."),
    Option(
        "--docker",
        is_flag=False,
        flag_value="",
        metavar="[PROJECT]",
        help="Find nodes of the Compose project here, or of PROJECT (name or file).",
    ),
    Option(
        "--kubernetes",
        is_flag=False,
        flag_value="",
        metavar="[NAMESPACE]",
        help="Find nodes in the pods of the current kubectl context, or of NAMESPACE.",
    ),
)
RUNNING_CLUSTER: Final = NODES.plus(*INVENTORY, NO_SEEDS)


def evidence_options(*, samples: int) -> OptionSet:
    """Return a decorator that adds all options that select evidence, and passes them to the command as ``target``.

    Besides the running cluster, these are public addresses, load balancers, logs and bundles. ``samples`` is the
    default of ``--samples``.
    """
    return RUNNING_CLUSTER.plus(
        DEBUG_PODS,
        URL,
        LOAD_BALANCER,
        Option(
            "--log",
            "logs",
            multiple=True,
            metavar="[NAME=]FILE",
            shell_complete=complete_file,
            help="A log of one node or several: of nats-server, journalctl, docker, kubectl, "
            "stern, syslog (repeatable).",
        ),
        Option(
            "--bundle",
            "bundles",
            multiple=True,
            metavar="FILE",
            type=UserPath(),
            help="Support bundle from `bundle collect` (repeatable, one for each node).",
        ),
        OFFLINE,
        GENTLE,
        Option(
            "--samples",
            type=click.IntRange(1, 20),
            default=samples,
            show_default=True,
            metavar="N",
            help="Query the servers N times, to see whether replicas catch up or fall behind.",
        ),
        Option("--interval", type=DURATION, default=5.0, metavar="S", help="Time between two samples.  [default: 5s]"),
    )
