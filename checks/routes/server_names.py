"""The name of a server, which is its identity in JetStream."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    DamagedFiles,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    ReadLog,
    Remedy,
    Seen,
    Severity,
    Subject,
    check,
    on_each,
)
from symphony_doctor.internal_api import is_absent, node_finding, node_of, require

from ..common.former_names import former_name, renamed_nodes
from ..common.unread import read_first
from ..common.wording import listing
from ..remedies.names import name_server

_PAIR = 2


@check(
    "RT004",
    name="server-name",
    severity=Severity.ERROR,
    needs=(Kind.SERVER_NAME,),
    repairs_start=True,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def server_name(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node has no server_name, or two nodes have the same one.

    What it means: the name is a server's identity in every Raft group. Two servers with the same name refuse each
    other's routes and count as one peer. A server without a name is a new peer after every restart.

    How it is seen: server_name in VARZ or the greeting, else in nats.config; a running server without one
    reports its id instead. Of two servers with one name, the stores, the logs and the hosts in the routes show which
    one was renamed. If they disagree, `fix` changes neither.

    What else it could be: --node names the same directory twice.

    By hand: give the node the name that it had before: the meta group still has a peer with that name. With another
    name, the node is a new peer and deletes its copy of every stream. If the shared name has streams with one replica,
    both servers accept writes to them. Move the renamed node's copies out of its store first, or it deletes them.
    `fix` does so, and DL009 then names the copies.

    Verify: `nats server list` shows every name once.
    """
    values = yield from require(cluster, lambda node: node.server_name)
    clustered = cluster.size > 1
    by_name: dict[str, list[str]] = {}
    for node in cluster.nodes:
        seen = values.get(node.name)
        if seen is not None and not _is_id(node, seen.value):
            by_name.setdefault(seen.value, []).append(node.name)
        elif clustered and (seen is not None or is_absent(node.server_name)):
            yield node_finding(
                title=f"{node.name} has no server_name",
                detail="Without a name in nats.config, the server will not return as the same peer of the meta group.",
                evidence=EvidenceEntry(node.name, node.server_name.where, "a unique server_name", "none"),
                remedies=name_server(cluster, node.name),
            )
    for name, nodes in sorted(by_name.items()):
        if len(nodes) > 1:
            yield from _duplicates(cluster, name, tuple(nodes), values)


def _is_id(node: Node, name: str) -> bool:
    return any(
        isinstance(reported, Seen) and reported.value.server_id == name for reported in (node.server, node.greeting)
    )


def _duplicates(cluster: Cluster, name: str, nodes: tuple[str, ...], values: dict[str, Seen[str]]) -> Iterator[Finding]:
    """Yield one finding, or one for each renamed node if there are several and each has a former name of its own."""
    renamed = renamed_nodes(cluster, name, nodes)
    former_names = {former_name(cluster, node) for node in renamed}
    if len(nodes) == _PAIR or not len(former_names) == len(renamed) == len(nodes) - 1:
        yield _duplicate(name, nodes, values, _apart(cluster, name, nodes))
        return
    (owner,) = set(nodes).difference(renamed)
    for node in renamed:
        finding = _duplicate(name, tuple(sorted((owner, node))), values, name_server(cluster, node))
        yield replace(finding, subject=Subject("node", f"{name} on {node}"))


def _duplicate(name: str, nodes: tuple[str, ...], values: dict[str, Seen[str]], remedy: Remedy) -> Finding:
    return node_finding(
        title=f"{listing(nodes)} have the same server_name, {name}",
        detail="Servers that run with one name refuse each other's routes, and count as one peer in every Raft group.",
        subject=Subject("node", name),
        from_settings=("server_name",),
        evidence=(EvidenceEntry(node, values[node].where, "a unique name", name) for node in nodes),
        remedies=remedy,
    )


def _apart(cluster: Cluster, name: str, nodes: tuple[str, ...]) -> Remedy:
    """Rename the node that had another name, else one without data. If the evidence does not decide, rename none."""
    suspects = renamed_nodes(cluster, name, nodes)
    if len(suspects) == 1:
        return name_server(cluster, suspects[0])
    if first := read_first(cluster, Kind.STORE, f"which node had the name {name} first"):
        return first[0]
    empty = [each for each in nodes if _holds_nothing(node_of(cluster, each))]
    if empty and not suspects:
        return name_server(cluster, empty[-1])
    inspection = on_each(nodes, ReadLog(grep=("Name:",)))
    if missing_name := former_name(cluster, nodes[0]):
        return Remedy(
            f"Decide which of {listing(nodes)} was called {missing_name}",
            inspection,
            follow_ups=(f"Set server_name to {missing_name} there, and restart it",),
            costs=("With the wrong choice, a node deletes the streams that only it has",),
            restarts_by_hand=nodes,
        )
    servers = {each: node_of(cluster, each).server for each in nodes}
    started = {each: server.value.started_at for each, server in servers.items() if isinstance(server, Seen)}
    if len({*started.values()}) < len(nodes):
        return Remedy(
            f"Find out which of {listing(nodes)} had the name {name} first",
            inspection,
            follow_ups=("Set up the other one as a new node",),
        )
    newest = max(started, key=lambda each: started[each])
    return Remedy(
        f"Stop {newest} and set it up as a new node, with a different server_name and an empty storage/",
        inspection,
        condition=f"{newest}, which started last, is a copy of the other node",
        restarts_by_hand=(newest,),
    )


def _holds_nothing(node: Node) -> bool:
    directories = node.stream_directories
    if isinstance(directories, Seen):
        return not directories.value
    return directories.is_absence or (
        isinstance(node.streams, Seen) and not node.streams.value and node.streams.lacking is None
    )
