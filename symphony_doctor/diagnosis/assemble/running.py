"""The one place where running servers outrank the files of the nodes. ``model.completion`` has the rules."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble.members import only_peer_without_node
from symphony_doctor.diagnosis.assemble.node_draft import NodeDraft
from symphony_doctor.model.completion import with_completed_configs, with_name_of_symphony
from symphony_doctor.model.effective import SERVER_NAME
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Located
from symphony_doctor.sources.observation import NodeFiles


def with_what_runs(members: list[NodeDraft], files: Iterable[NodeFiles]) -> list[NodeDraft]:
    """Complete each nats.config from the ``files`` as they were read, and from all that the servers show.

    That can reveal the name which Symphony gives a server that is down.
    """
    read = {node.directory: node for node in files if isinstance(node.nats_config, Seen)}
    nodes = []
    hosts = []
    for member in members:
        node_files = read.get(member.directory or "")
        nodes.append(replace(member.node, nats_config=node_files.nats_config) if node_files else member.node)
        hosts.append(node_files.host if node_files else "")
    completed_nodes = with_completed_configs(nodes, hosts)
    completed = [replace(member, node=node) for member, node in zip(members, completed_nodes, strict=True)]

    # a single server whose name is still unknown is the peer of the meta group that no other node accounts for
    nameless = [index for index, member in enumerate(completed) if _has_unknown_name(member)]
    if len(nameless) == 1:
        (index,) = nameless
        node = completed[index].node
        peer = only_peer_without_node([*completed[:index], *completed[index + 1 :]])
        if peer is not None and isinstance(node.nats_config, Seen):
            config = with_name_of_symphony(node.nats_config.value, Located(peer, "the meta group"))
            node = replace(node, nats_config=replace(node.nats_config, value=config))
            completed[index] = replace(completed[index], node=node)
    return [_named_as_configured(member, completed) for member in completed]


def _has_unknown_name(member: NodeDraft) -> bool:
    if member.server_id is not None or not isinstance(member.node.nats_config, Seen):
        return False
    config = member.node.nats_config.value
    return config.is_set_by_symphony(SERVER_NAME) and config.lacking(SERVER_NAME) is not None


def _named_as_configured(member: NodeDraft, members: list[NodeDraft]) -> NodeDraft:
    """Give a node whose server did not respond the name of its completed configuration, unless that is taken."""
    node = member.node
    name = node.nats_config.value.server_name if isinstance(node.nats_config, Seen) else None
    if member.server_id is not None or name is None or any(name.value == other.server_name for other in members):
        return member
    has_label = not member.is_named_by_host and node.name != member.server_name
    return replace(member, node=node if has_label else replace(node, name=name.value), server_name=name.value)
