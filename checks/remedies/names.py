"""The remedy for a server that has no name, or that of another server."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Missing, Node, Prediction, Remedy, Restart, Seen
from symphony_doctor.internal_api import effective, node_of, second_copies

from ..common.former_names import former_name
from .commands import edit, restart, set_key
from .second_copies import find_second_copies, rename_keeping_copies


def name_server(cluster: Cluster, node: str) -> Remedy:
    """Return the remedy that gives a node the server name under which the meta group knows it, else a free one.

    If the node has accepted writes under the name of another one, the rename would delete these second copies. The
    remedy then moves them aside first, or asks for the evidence on whether there are any.
    """
    former = former_name(cluster, node)
    if former is None:
        return _set_free_name(cluster, node)
    member = node_of(cluster, node)
    streams = second_copies(cluster, member, Prediction(cluster).assignments)
    if isinstance(streams, Missing):
        return find_second_copies(cluster, member, former)
    if streams:
        return rename_keeping_copies(cluster, member, former, streams)
    if _is_pending(member, former):
        remedy = restart((node,), f"nats.config has its former name {former}, but the server still runs under another")
    else:
        change = f"set server_name to {former}, its former name in the meta group"
        remedy = set_key((node,), "server_name", former, change)
    # under its former name the server keeps its replicas, so the restart is exempt from the prediction of losses
    commands = tuple(replace(step, is_prepared=True) if isinstance(step, Restart) else step for step in remedy.commands)
    return replace(remedy, commands=commands)


def _set_free_name(cluster: Cluster, node: str) -> Remedy:
    """Return the remedy that sets a server name which no other node has.

    It proposes the node's name in the report, which is usually that of its directory. If that name is taken or has
    unusable characters, the operator must choose one.
    """
    change = "set a server_name that no other node has"
    taken_names = {other.server_name.value for other in cluster.nodes if isinstance(other.server_name, Seen)}
    is_usable = node.isprintable() and " " not in node and "/" not in node
    if node in taken_names or not is_usable:
        return edit("nats.config", (node,), change)
    return set_key((node,), "server_name", node, f"{change}, such as {node}")


def _is_pending(node: Node, name: str) -> bool:
    """Tell whether nats.config has a name that the server does not run under yet."""
    setting = effective.effective_settings(node).get(effective.SERVER_NAME)
    return setting is not None and setting.written is not None and setting.written.value == name != setting.value
