"""Parts of all procedures: steps under headings, and the copies that they give up.

Each procedure was followed on real servers, with every message, sequence and acknowledgement compared afterwards.
"""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    ByHand,
    Cluster,
    Discard,
    Iterable,
    Nats,
    Node,
    StreamConfig,
    StreamKey,
    held_streams,
    on_each,
)
from symphony_doctor.internal_api import items_of, node_of

from ..common.wording import short_key
from .commands import (
    PREPARED_START,
    STOP,
    WAIT,
)

MAX_STREAMS = 50
"""Streams that one procedure has commands for."""


def owner(cluster: Cluster, key: str) -> str:
    """Name an account in a heading: by its name, else by its key."""
    account = cluster.account(key)
    return account.name if account is not None and account.name else short_key(key)


def step(text: str, *steps: AnyStep, node: str | None = None, account: str | None = None) -> tuple[AnyStep, ...]:
    """Return steps under a heading; without any, the heading is a task for a person.

    ``account`` is the public key of the account whose credentials they need.
    """
    placed = (replace(each, heading=text, node=node or each.node) for each in steps or (ByHand(),))
    return tuple(replace(each, account=account) if isinstance(each, Nats) else each for each in placed)


def discard(node: Node, streams: Iterable[StreamKey], source: Node | None = None) -> Discard:
    """Return the copies that a node gives up, for the command that does it: every remedy is checked by them."""
    keys = tuple(sorted((key.account, key.name) for key in streams))
    return Discard(keys, node.name, source.name if source is not None else None)


def whole_store(cluster: Cluster, name: str) -> Discard:
    """Return all copies of a node, for a step that gives up its store."""
    node = node_of(cluster, name)
    return discard(node, held_streams(node))


def while_stopped(
    names: Iterable[str], *changes: AnyStep, stop: str = "", start: str = "", wait: str = ""
) -> tuple[AnyStep, ...]:
    """Make step 2 while some nodes are all stopped: servers with former stores must not meet one with a new store.

    ``stop``, ``start`` and ``wait`` end the headings of the other steps.
    """
    nodes = tuple(names)
    return (
        *on_each(nodes, *step(f"1. Stop {stop or them(nodes)}", STOP)),
        *changes,
        *on_each(nodes, *step(f"3. Start {start or them(nodes)}", PREPARED_START)),
        *step(f"4. Wait until the cluster is healthy{wait}", WAIT),
    )


def stored_replicas(nodes: Iterable[Node]) -> dict[StreamKey, StreamConfig]:
    """Return the streams with several replicas on the disks of some nodes, each with its configuration."""
    return {
        StreamKey(each.account, each.name): each.config
        for node in nodes
        for each in items_of(node.stream_directories)
        if each.config is not None and each.config.num_replicas > 1
    }


def them(names: tuple[str, ...]) -> str:
    """Return the name of one node, or the number of several."""
    return f"these {len(names)} nodes" if len(names) > 1 else names[0]
