"""The TLS files that the new nodes of a join get from the members."""

from __future__ import annotations

from collections.abc import Sequence

from symphony_doctor.changes.derivation.node_files import PlannedNode
from symphony_doctor.changes.derivation.tls_files import CertificateNeeded, ConfiguredNode, tls_copies
from symphony_doctor.changes.nodes.files import FileCopy
from symphony_doctor.common.errors import InputError
from symphony_doctor.formats.nats.addresses import route_address


async def certificate_copies(node: PlannedNode, nodes: Sequence[PlannedNode]) -> list[FileCopy]:
    """Return the files that one of the ``nodes`` needs. Raises ``InputError`` if a person must install them."""
    try:
        return await copies_from_members(node, nodes)
    except CertificateNeeded as error:
        raise InputError(f"{error}. Then repeat this command") from None


async def copies_from_members(node: PlannedNode, nodes: Sequence[PlannedNode]) -> list[FileCopy]:
    """Return the same as ``certificate_copies``, but raise ``CertificateNeeded`` with the bare instruction."""
    if node.is_member:
        return []
    members = [_as_configured_node(member, nodes) for member in nodes if member.is_member]
    return await tls_copies(_as_configured_node(node, nodes), members)


def _as_configured_node(node: PlannedNode, nodes: Sequence[PlannedNode]) -> ConfiguredNode:
    """Return a node with its planned nats.config, and with the host under which the other nodes reach it."""
    all_routes = set[str]().union(*(other.network.routes for other in nodes))
    # each node has routes to all nodes but itself
    route_to_node = min(all_routes - set(node.network.routes), default="")
    host, _ = route_address(route_to_node) or ("", 0)
    return ConfiguredNode(node.name, node.shell, node.after.nats or "", host)
