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
from symphony_doctor.internal_api import is_absent, is_single_instance, node_finding, node_of, require

from ..common.causes import UNFORMED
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
    explained_by=UNFORMED,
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
    server_names = yield from require(cluster, lambda node: node.server_name)
    is_clustered = cluster.size > 1
    nodes_by_name: dict[str, list[str]] = {}
    for node in cluster.nodes:
        seen = server_names.get(node.name)
        is_nameless = _is_nameless(node, seen)
        if seen is not None and not is_nameless:
            nodes_by_name.setdefault(seen.value, []).append(node.name)
        if is_nameless and is_clustered:
            yield node_finding(
                title=f"{node.name} has no server_name",
                detail="Without a name in nats.config, the server will not return as the same peer of the meta group.",
                evidence=EvidenceEntry(node.name, node.server_name.where, "a unique server_name", "none"),
                remedies=name_server(cluster, node.name),
            )
    for name, nodes in sorted(nodes_by_name.items()):
        if len(nodes) > 1:
            yield from _shared_name_findings(cluster, name, tuple(nodes), server_names)


def _is_nameless(node: Node, name: Seen[str] | None) -> bool:
    """Tell whether a node certainly has no server_name: its file sets none, or the reported ``name`` is its id."""
    if name is None:
        return is_absent(node.server_name)
    if is_single_instance(node) and isinstance(node.nats_config, Seen):
        # only the name with which it will join a cluster matters
        return node.nats_config.value.server_name is None and not node.nats_config.value.lacking("server_name")
    return _is_id(node, name.value)


def _is_id(node: Node, name: str) -> bool:
    """Tell whether a name is the ID of a node's server. A server without a server_name reports its ID instead."""
    return any(
        isinstance(reported, Seen) and reported.value.server_id == name for reported in (node.server, node.greeting)
    )


def _shared_name_findings(
    cluster: Cluster, name: str, nodes: tuple[str, ...], server_names: dict[str, Seen[str]]
) -> Iterator[Finding]:
    """Yield the findings for ``nodes`` that all use the server name ``name``.

    Usually that is one finding. With three or more nodes, the evidence can show that all but one, the owner of the
    name, had different names before. Each of those then gets its own finding, whose remedy restores its former name.
    """
    renamed = renamed_nodes(cluster, name, nodes)
    former_names = {former_name(cluster, node) for node in renamed}
    has_each_its_former_name = len(former_names) == len(renamed) == len(nodes) - 1
    if len(nodes) == _PAIR or not has_each_its_former_name:
        yield _shared_name_finding(name, nodes, server_names, _resolve_shared_name(cluster, name, nodes))
        return
    (owner,) = set(nodes).difference(renamed)
    for node in renamed:
        finding = _shared_name_finding(name, tuple(sorted((owner, node))), server_names, name_server(cluster, node))
        yield replace(finding, subject=Subject("node", f"{name} on {node}"))


def _shared_name_finding(
    name: str, nodes: tuple[str, ...], server_names: dict[str, Seen[str]], remedy: Remedy
) -> Finding:
    """Return the finding for nodes that have the same server name."""
    return node_finding(
        title=f"{listing(nodes)} have the same server_name, {name}",
        detail="Servers that run with one name refuse each other's routes, and count as one peer in every Raft group.",
        subject=Subject("node", name),
        from_settings=("server_name",),
        evidence=(EvidenceEntry(node, server_names[node].where, "a unique name", name) for node in nodes),
        remedies=remedy,
    )


def _resolve_shared_name(cluster: Cluster, name: str, nodes: tuple[str, ...]) -> Remedy:
    """Return the remedy for ``nodes`` that all use the server name ``name``.

    A wrongly renamed node deletes its streams, so the choices are, in this order: rename the only node that had another
    name before; read the unread stores for evidence; rename a node without streams, if none had another name; let the
    operator decide.
    """
    with_former_name = renamed_nodes(cluster, name, nodes)
    if len(with_former_name) == 1:
        return name_server(cluster, with_former_name[0])
    if read_stores := read_first(cluster, Kind.STORE, f"which node had the name {name} first"):
        return read_stores[0]
    empty_nodes = [node for node in nodes if _has_no_streams(node_of(cluster, node))]
    if empty_nodes and not with_former_name:
        return name_server(cluster, empty_nodes[-1])
    return _let_operator_decide(cluster, name, nodes)


def _let_operator_decide(cluster: Cluster, name: str, nodes: tuple[str, ...]) -> Remedy:
    """Return the remedy that shows the logged names, so that the operator finds the node that must give up ``name``.

    If the meta group misses a server, one of the nodes was that server. Otherwise one node is a copy of the other,
    probably the one that started last.
    """
    inspection = on_each(nodes, ReadLog(grep=("Name:",)))
    if missing_name := former_name(cluster, nodes[0]):
        return Remedy(
            f"Decide which of {listing(nodes)} was called {missing_name}",
            inspection,
            follow_ups=(f"Set server_name to {missing_name} there, and restart it",),
            costs=("With the wrong choice, a node deletes the streams that only it has",),
            restarts_by_hand=nodes,
        )
    servers = {node: node_of(cluster, node).server for node in nodes}
    started_at = {node: server.value.started_at for node, server in servers.items() if isinstance(server, Seen)}
    is_start_order_known = len({*started_at.values()}) == len(nodes)
    if not is_start_order_known:
        return Remedy(
            f"Find out which of {listing(nodes)} had the name {name} first",
            inspection,
            follow_ups=("Set up the other one as a new node",),
        )
    newest = max(started_at, key=lambda node: started_at[node])
    return Remedy(
        f"Stop {newest} and set it up as a new node, with a different server_name and an empty storage/",
        inspection,
        condition=f"{newest}, which started last, is a copy of the other node",
        restarts_by_hand=(newest,),
    )


def _has_no_streams(node: Node) -> bool:
    """Tell whether a node is known to have no streams, from its disk or else from its server."""
    directories = node.stream_directories
    if isinstance(directories, Seen):
        return not directories.value
    return directories.is_absence or (
        isinstance(node.streams, Seen) and not node.streams.value and node.streams.lacking is None
    )
