"""Texts and requests that several actions share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import cast

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.repairs.action_requests import ActionRequests
from symphony_doctor.model.action import ActionIO, Refusal
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import MetaView
from symphony_doctor.model.keys import trusted_signers
from symphony_doctor.model.lookup import account_name, meta_view
from symphony_doctor.safety.gate import NODE_DOWN
from symphony_doctor.sources.remote.host import split_location

SETTLE_SECONDS = 30.0
"""Seconds within which a change must take effect."""

DIAGNOSE_AGAIN = "Diagnose the cluster again"
"""The next step after a refusal because the finding is out of date."""

NOT_ALL_UP = Refusal("a node that is not up may have another JWT of the account. Start all nodes first", NODE_DOWN)


def account_label(cluster: Cluster, key: str) -> str:
    """Return an account's name and shortened key, for messages."""
    name = account_name(cluster, key)
    return f"account {name} ({key[:6]}…{key[-4:]})" if name else f"account {key}"


def location_of(node: Node, path: str) -> str:
    """Return the location of a node's file: its path, prefixed with the host if that is remote."""
    host, _ = split_location(node.directory or "")
    return f"{host}{path}"


def operator_seed_file(cluster: Cluster) -> str | Refusal:
    """Return the location of a symphony.config that has a seed of the operator, with which account JWTs are signed.

    Refuse if no node has one. Also refuse unless all nodes are up, because the others may have a newer JWT.
    """
    for node in cluster.nodes:
        config = node.symphony_config
        if not isinstance(config, Seen):
            continue
        public_keys = {seed.public_key for seed in config.value.seeds}
        if public_keys.isdisjoint(trusted_signers(cluster)):
            continue
        if not all(peer.is_up for peer in cluster.nodes):
            return NOT_ALL_UP
        return location_of(node, config.value.path)
    return Refusal("no symphony.config has a readable seed of a key that the operator lists. Use nsc")


def split_names(text: str) -> tuple[str, ...]:
    """Return the names in a parameter that separates them by commas; none for an empty one."""
    return tuple(name for name in text.split(",") if name)


def running_nodes(cluster: Cluster) -> tuple[Node, ...]:
    """Return the nodes whose servers are known to run."""
    return tuple(node for node in cluster.nodes if node.is_up)


def meta_views(cluster: Cluster) -> dict[str, MetaView]:
    """Return the meta group as each server sees it, by node."""
    views = {}
    for node in cluster.nodes:
        if view := meta_view(node):
            views[node.name] = view
    return views


def missing_parameters(parameters: Mapping[str, str], *names: str) -> str | None:
    """Return a message that names the parameters which the remedy lacks; ``None`` if it has all."""
    lacking = [name for name in names if not parameters.get(name)]
    return f"the remedy does not contain {' and '.join(lacking)}" if lacking else None


def client_of(action_io: ActionIO) -> JetStreamClient:
    """Return the typed client of a step. It is not a part of the API for plugins."""
    return cast("ActionRequests", action_io).client
