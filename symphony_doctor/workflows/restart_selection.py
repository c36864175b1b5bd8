"""Chooses the nodes of `restart`, and verifies that each can be controlled from this machine."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.common.errors import UsageError
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.offers import node_options


def how_to_reach() -> str:
    """Return the advice for nodes that cannot be restarted from here."""
    return f"Use {node_options()}, or run this command on each host in turn"


def choose_nodes(cluster: Cluster, shells: Mapping[str, NodeShell], named: Sequence[str], command: str) -> list[str]:
    """Return the ``named`` nodes, or else all that can be reached. ``command`` is that of ``--run``.

    Raises ``UsageError`` if one of them cannot be controlled, or if no node can.
    """
    for name in named:
        _require_reachable_node(cluster, shells, name)
    names = list(dict.fromkeys(named)) if named else list(shells)
    if not names:
        raise UsageError(f"No node can be restarted from here. {how_to_reach()}")
    for name in names:
        _require_control(name, shells, command)
    return names


def _require_reachable_node(cluster: Cluster, shells: Mapping[str, NodeShell], name: str) -> None:
    """Raise ``UsageError`` unless the cluster has a node ``name``, and the doctor has a shell on that node."""
    if cluster.node(name) is None:
        nodes = ", ".join(node.name for node in cluster.nodes) or "none"
        raise UsageError(f"The cluster has no node {name}. Its nodes: {nodes}")
    if name not in shells:
        raise UsageError(f"{name} cannot be restarted from here. {how_to_reach()}")


def _require_control(name: str, shells: Mapping[str, NodeShell], command: str) -> None:
    """Raise ``UsageError`` unless the node can be restarted alone, and stopped for the ``command`` of ``--run``."""
    shell = shells[name]
    restart_commands = shell.control_commands("restart")
    # a shell comment stands in for a command that is unknown
    if not restart_commands or restart_commands[0].startswith("#"):
        raise UsageError(f"{name}: cannot restart its pod. Check the permission to list pods")
    if command and shell.pod is not None and not shell.works_while_stopped:
        raise UsageError(f"--run: the pod of {name} cannot be stopped, since it has no persistent volume")
    _require_own_restart_commands(name, restart_commands, shells)


def _require_own_restart_commands(name: str, restart_commands: Sequence[str], shells: Mapping[str, NodeShell]) -> None:
    """Raise ``UsageError`` if another node on the same host has the same ``restart_commands`` as the node ``name``.

    The safety checks would cover only one node, but the commands would stop both.
    """
    shell = shells[name]
    for other in shells.values():
        is_same_host = other.control_host == shell.control_host
        has_same_commands = other.control_commands("restart") == restart_commands
        if is_same_host and has_same_commands and other.name != name:
            raise UsageError(
                f"`{'; '.join(restart_commands)}` would restart both {name} and {other.name}. "
                "Use --service with {node} or {directory}"
            )
