"""The remedy for a server that has no name, or that of another server."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Missing, Node, Prediction, Remedy, Restart, Seen
from symphony_doctor.internal_api import effective, node_of, second_copies

from ..common.former_names import former_name
from .commands import edit, restart, set_key
from .second_copies import find_second_copies, rename_keeping_copies


def name_server(cluster: Cluster, node: str) -> Remedy:
    """Set the name under which the meta group knows the node, else a free one."""
    former = former_name(cluster, node)
    if former is None:
        change = "set a server_name that no other node has"
        # propose the name by which the node goes here, its directory's most often, if no server has it
        taken = {other.server_name.value for other in cluster.nodes if isinstance(other.server_name, Seen)}
        if node in taken or not node.isprintable() or any(character in node for character in " /"):
            return edit("nats.config", (node,), change)
        return set_key((node,), "server_name", node, f"{change}, such as {node}")
    streams = second_copies(cluster, node_of(cluster, node), Prediction(cluster).assignments)
    if isinstance(streams, Missing):
        return find_second_copies(cluster, node_of(cluster, node), former)
    if streams:
        return rename_keeping_copies(cluster, node_of(cluster, node), former, streams)
    named = (
        restart((node,), f"nats.config has its former name {former}, but the server still runs under another")
        if _is_pending(node_of(cluster, node), former)
        else set_key((node,), "server_name", former, f"set server_name to {former}, its former name in the meta group")
    )
    # under this name the server keeps its copies
    return replace(
        named,
        commands=tuple(
            replace(step, is_prepared=True) if isinstance(step, Restart) else step for step in named.commands
        ),
    )


def _is_pending(node: Node, name: str) -> bool:
    """Tell whether nats.config has a name that the server does not run under yet."""
    setting = effective.effective_settings(node).get(effective.SERVER_NAME)
    return setting is not None and setting.written is not None and setting.written.value == name != setting.value
