"""Parts of all procedures: steps under headings, and the copies that they give up.

Each procedure was followed on real servers, with every message, sequence and acknowledgement compared afterwards.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TypeVar

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    ByHand,
    Cluster,
    Discard,
    Iterable,
    Nats,
    Node,
    StreamKey,
    held_streams,
    on_each,
)
from symphony_doctor.internal_api import node_of

from ..common.wording import short_key
from .commands import (
    PREPARED_START,
    STOP,
    WAIT,
)

_PATHS_PER_COMMAND = 50
"""Even with the longest names, so many paths fit into the 128 KiB that Linux allows for a command sent through SSH."""

_T = TypeVar("_T")


def per_command(items: Sequence[_T]) -> Iterator[tuple[_T, ...]]:
    """Split streams or paths into groups that fit on one command line."""
    for first in range(0, len(items), _PATHS_PER_COMMAND):
        yield tuple(items[first : first + _PATHS_PER_COMMAND])


def account_label(cluster: Cluster, key: str) -> str:
    """Return the name of the account with a public key, or the shortened key if the name is unknown."""
    account = cluster.account(key)
    return account.name if account is not None and account.name else short_key(key)


def step(heading: str, *steps: AnyStep, node: str | None = None, account: str | None = None) -> tuple[AnyStep, ...]:
    """Return steps under a heading. Without any steps, the heading is a task for the operator.

    ``node`` overrides the node of each step. ``account`` is the public key of the account whose credentials the `nats`
    commands need.
    """
    if not steps:
        steps = (ByHand(),)
    labelled_steps = []
    for original in steps:
        labelled = replace(original, heading=heading, node=node or original.node)
        if isinstance(labelled, Nats):
            labelled = replace(labelled, account=account)
        labelled_steps.append(labelled)
    return tuple(labelled_steps)


def discard(node: Node, streams: Iterable[StreamKey], source: Node | None = None) -> Discard:
    """Return the declaration that a step discards a node's copies of some streams, in favour of those on ``source``.

    Without ``source``, the copy of each stream's leader stays. The doctor checks these declarations of every remedy for
    data loss.
    """
    keys = tuple(sorted((key.account, key.name) for key in streams))
    return Discard(keys, node.name, source.name if source is not None else None)


def discard_store(cluster: Cluster, name: str) -> Discard:
    """Return the declaration that a step discards all streams in the store of a node."""
    node = node_of(cluster, name)
    return discard(node, held_streams(node))


def while_stopped(
    names: Iterable[str], *changes: AnyStep, stop: str = "", start: str = "", wait: str = ""
) -> tuple[AnyStep, ...]:
    """Return a procedure that stops some nodes, makes the ``changes`` as its step 2, starts the nodes, and waits.

    All nodes stop first, because a server whose store was changed must not meet one whose store was not. ``stop`` and
    ``start`` replace the name or number of the nodes in those headings, and ``wait`` is appended to the last heading.
    """
    nodes = tuple(names)
    return (
        *on_each(nodes, *step(f"1. Stop {stop or name_or_count(nodes)}", STOP)),
        *changes,
        *on_each(nodes, *step(f"3. Start {start or name_or_count(nodes)}", PREPARED_START)),
        *step(f"4. Wait until the cluster is healthy{wait}", WAIT),
    )


def name_or_count(names: tuple[str, ...]) -> str:
    """Return the name of one node, or the number of several."""
    return f"these {len(names)} nodes" if len(names) > 1 else names[0]
