"""A new password for the routes, which keeps replaced machines out of the cluster.

Two old nodes that were only cut off still have a quorum, and the peer IDs of their successors. With a route to the
cluster, their leaders could overwrite its newer messages.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.derivation.nats_config import clustered_config
from symphony_doctor.changes.derivation.node_files import NATS, PlannedNode, read_config
from symphony_doctor.formats.nats.edit import set_source, set_value, source_at

_USER: Final = "route"
_AUTHORIZATION: Final = ("cluster", "authorization")
_LOGIN: Final = re.compile(r"(?<=://)([^@]*@)?")


def with_new_route_password(nodes: Sequence[PlannedNode], mark: str) -> tuple[PlannedNode, ...]:
    """Return the nodes with a new route password.

    The password is derived from the primary's seeds and from ``mark``, the ID of the join. So a continued join gets
    the same password.
    """
    password = "p" + hmac.new(nodes[0].before.symphony or b"", mark.encode(), "sha256").hexdigest()[:31]
    return tuple(_with_password(node, password) for node in nodes)


def _with_password(node: PlannedNode, password: str) -> PlannedNode:
    """Return a node whose planned nats.config requires the password on its route port, and sends it on its routes."""
    text = node.after.nats or ""
    file = node.shell.path(NATS)
    if source_at(text, file, _AUTHORIZATION) is None:
        text = set_source(text, file, _AUTHORIZATION, f"{{ user: {_USER}, password: {password} }}")
    else:
        text = set_value(text, file, (*_AUTHORIZATION, "user"), _USER)
        text = set_value(text, file, (*_AUTHORIZATION, "password"), password)
    routes = tuple(_LOGIN.sub(f"{_USER}:{password}@", url, count=1) for url in node.network.routes)
    network = replace(node.network, routes=routes)
    text = clustered_config(text, network, file)
    config = read_config(text, file, network.server_name)
    return replace(node, network=network, after=replace(node.after, nats=text, config=config))
