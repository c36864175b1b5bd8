"""Nodes that were not read: where they could change the result, the remedy is to read them."""

from __future__ import annotations

from collections.abc import Collection

from symphony_doctor.api import Cluster, Doctor, EvidenceState, Kind, Missing, Node, Remedy
from symphony_doctor.internal_api import gaps_in, gaps_of, node_of

from ..remedies.commands import READ_ALL
from .wording import listing


def unread(cluster: Cluster, kind: Kind) -> tuple[str, ...]:
    """Return the nodes of which some evidence is unknown.

    A node that is down and could not be read does not count: it may never return, so no repair can wait for it.
    """
    nodes = (node for node in cluster.nodes if node.directory is None or not node.is_down)
    return tuple(node.name for node in nodes if gaps_in(node.name, getattr(node, kind)))


def find_out(cluster: Cluster, names: Collection[str], question: str) -> Remedy:
    """Return the remedy that reads some nodes, to see ``question``. It has ``--ssh`` only if that can show more."""
    places = [node.directory for node in cluster.nodes if node.directory is not None]
    if all(node_of(cluster, name).directory is not None for name in names):
        return _read_again(cluster, names, question)
    if not places or any("://" in place for place in places):
        return Remedy(f"Read the files of {listing(names)} with --node, to see {question}", ())
    return Remedy(f"Read the files of {listing(names)}, to see {question}", (READ_ALL,))


def _read_again(cluster: Cluster, names: Collection[str], question: str) -> Remedy:
    """Return the remedy that reads nodes again whose directories were given. It states why the first read failed."""
    reasons: list[Missing] = []
    for name in names:
        reasons += _failures(node_of(cluster, name))
    if not reasons:
        return Remedy(f"Find out why the files of {listing(names)} cannot be read: they show {question}", ())
    why = reasons[0].why.rstrip(".")
    if all(reason.state is EvidenceState.TIMED_OUT for reason in reasons):
        title = f"Read the files of {listing(names)} with more time, to see {question} ({why})"
        return Remedy(title, (Doctor("run", ("--timeout", "120s")),))
    title = f"Read the files of {listing(names)} again, to see {question}"
    return Remedy(title, (), preconditions=(f"Resolve this: {why}",))


def _failures(node: Node) -> list[Missing]:
    files = (node.nats_config, node.symphony_config, node.account_files, node.stream_directories, node.store)
    return [gap.missing for gap in gaps_in(node.name, *files) if gap.missing.state is not EvidenceState.NOT_ASKED]


def read_first(cluster: Cluster, kind: Kind, question: str, among: Collection[str] | None = None) -> tuple[Remedy, ...]:
    """Return the remedy that reads the unread running nodes, or those ``among`` some; nothing without any files."""
    names = [name for name in unread(cluster, kind) if not node_of(cluster, name).is_down]
    names = names if among is None else [name for name in names if name in among]
    return (find_out(cluster, names, question),) if names and any(node.directory for node in cluster.nodes) else ()


def if_outvoted(
    cluster: Cluster, kind: Kind, differing_nodes: Collection[str], *remedies: Remedy
) -> tuple[Remedy, ...]:
    """Return ``remedies``, which change ``differing_nodes``, unless unread nodes could show that those nodes are right.

    For example, node1 and node2 have different values, and node3 was not read. Either value could be that of the
    majority, so the only remedy is to read node3. ``kind`` is the kind of evidence that contains the value.
    """
    unread_nodes = unread(cluster, kind)
    if not unread_nodes and cluster.size - len(differing_nodes) < cluster.majority:
        # all nodes were read, and still no value has a majority. The stored data must then show which value is right
        unread_nodes = _nodes_with_denied_data(cluster)
    agreeing_count = cluster.size - len({*differing_nodes, *unread_nodes})
    if differing_nodes and unread_nodes and agreeing_count < cluster.majority:
        return (find_out(cluster, unread_nodes, "which node must change"),)
    return remedies


def _nodes_with_denied_data(cluster: Cluster) -> tuple[str, ...]:
    """Return the nodes whose store or account files the doctor has no permission to read."""
    gaps = gaps_of(cluster, Kind.STORE, Kind.ACCOUNT_FILES)
    return tuple(sorted({gap.node for gap in gaps if gap.node and gap.missing.state is EvidenceState.DENIED}))
