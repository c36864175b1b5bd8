"""The remedy for machines that are gone: `symphony-doctor join --replace`."""

from __future__ import annotations

import re
from collections.abc import Collection

from symphony_doctor.api import Cluster, Doctor, Node, Prediction, Remedy, Risk, Seen, path_argument, peer_id, pod_of
from symphony_doctor.internal_api import has_moved, is_host_unreachable, is_unusable, name_of, stored_peers, voters

from ..common.wording import listing, verb
from .commands import option

_NEW_HOST = "NEW-HOST"
_LOGIN = re.compile(r"ssh://(?P<user>[^/@]+@)?[^/]*?(?P<port>:\d+)?/")


def replace_machines(cluster: Cluster, emptied: Collection[str] = (), loss: str = "") -> tuple[Remedy, ...]:
    """Replace the peers whose hosts are unreachable or that have a successor, and the ``emptied`` nodes.

    Return nothing if no peer is lost, or if `join` would refuse. ``loss`` describes the data that would be lost.
    """
    peers = stored_peers(cluster)
    members = voters(cluster)
    missing = peers - {peer_id(node.peer_name) for node in members}
    if not missing or not all(map(_is_on_host, members)) or 1 < len(members) <= len(missing):
        return ()
    if any(is_unusable(node.nats_config) or is_unusable(node.symphony_config) for node in members):
        return ()  # join reads these files, so their rebuild comes first
    others = [node for node in cluster.nodes if node not in members]
    unreachable = [node for node in others if node.directory is not None and is_host_unreachable(cluster, node)]
    new_nodes = [node for node in others if node not in unreachable]
    if not all(_can_be_new(node, peers, emptied, has_gone=bool(unreachable)) for node in new_nodes) or len(
        new_nodes
    ) > len(missing):
        return ()
    new_nodes += _added_later(cluster, members, missing)[: len(missing) - len(new_nodes)]
    if not new_nodes and not unreachable:
        return ()  # the peer was removed from the routes on purpose
    staying = sorted((node for node in members if node not in new_nodes), key=lambda node: "://" in _place(node))
    count = len(missing) - len(new_nodes)
    placeholders = [_NEW_HOST] if count == 1 else [f"{_NEW_HOST}-{number + 1}" for number in range(count)]
    names = sorted(name_of(cluster, peer) or "NAME" for peer in missing)
    arguments = [_place(node) for node in (*staying, *new_nodes)]
    arguments += (_on_host(host, [*unreachable, *reversed(staying)][0]) for host in placeholders)
    title = _title(names, [node.name for node in new_nodes], placeholders, is_silent=bool(unreachable))
    return (Remedy(". ".join(filter(None, (title, loss))), (_join(cluster, arguments, names),), Risk.DISRUPTIVE),)


def follow_moved_node(cluster: Cluster) -> tuple[Remedy, ...]:
    """Correct the routes to a node that was set up by hand on a new machine, under its old name."""
    moved = [node for node in cluster.nodes if has_moved(cluster, node)]
    if len(moved) != 1 or not all(node.is_up and _is_on_host(node) for node in cluster.nodes):
        return ()
    node = moved[0]
    is_read = isinstance(moved[0].nats_config, Seen)
    places = sorted((_place(other) for other in cluster.nodes if other is not node), key=lambda place: "://" in place)
    places.append(_place(node) if is_read else _on_host(_NEW_HOST, node))
    title = f"If {node.name} has moved to {'a new machine' if is_read else _NEW_HOST}, let the routes follow"
    return (Remedy(title, (_join(cluster, places, [node.peer_name]),), Risk.DISRUPTIVE),)


def _join(cluster: Cluster, places: list[str], replaced: list[str]) -> Doctor:
    options = [word for name in replaced for word in option("--replace", name)]
    options += () if any(isinstance(node.server, Seen) for node in cluster.nodes) else ("--system-key",)
    return Doctor("join", (*places, *options, "--temporary-keys"))


def _is_on_host(node: Node) -> bool:
    """Tell whether the directory of a node is known, here or behind SSH."""
    return node.directory is not None and pod_of(node) is None


def _on_host(host: str, model: Node) -> str:
    """Return the directory of a node on another host, with the same SSH user and port."""
    login = _LOGIN.match(model.directory or "")
    user, port = login.groups("") if login else ("", "")
    return f"ssh://{user}{host}{port}{model.host_directory}"


def _can_be_new(node: Node, peers: Collection[str], emptied: Collection[str], *, has_gone: bool) -> bool:
    """Tell whether a node is known to have no data, and is not a peer that only needs a start."""
    directories = node.stream_directories
    is_blank = not directories.value if isinstance(directories, Seen) else directories.is_absence
    is_stranger = isinstance(node.server_name, Seen) and peer_id(node.peer_name) not in peers
    return _is_on_host(node) and is_blank and (node.name in emptied or is_stranger or has_gone)


def _added_later(cluster: Cluster, members: Collection[Node], missing: frozenset[str]) -> list[Node]:
    """Return the members that share no stream with the ``missing`` peers: they were added by hand since."""
    assignments = (Prediction(cluster).assignments or {}).values()
    earlier = {peer for stream in assignments if not missing.isdisjoint(stream.peers) for peer in stream.peers}
    added = [node for node in members if peer_id(node.peer_name) not in earlier]
    return added if len(members) - len(added) > len(missing) else []


def _place(node: Node) -> str:
    directory = node.directory or ""
    return directory if directory.startswith("ssh://") else path_argument(directory)


def _title(lost: list[str], new: list[str], placeholders: list[str], *, is_silent: bool) -> str:
    if not placeholders:
        if new == lost:
            return (
                f"If the old {verb(len(lost), 'disk is', 'disks are')} lost, fill {listing(new)} from the other nodes"
            )
        return f"If {listing(lost)} {verb(len(lost), 'is', 'are')} lost for good, let {listing(new)} take over"
    # a blank machine at its old address needs no start and no installation
    lost = [name for name in lost if name not in new]
    machines = verb(len(lost), f"the machine of {lost[0]}", f"the machines of {listing(lost)}")
    start = f"Start {machines}. If {verb(len(lost), 'it is', 'they are')}" if is_silent else f"If {listing(lost)} is"
    return f"{start} lost, install Symphony on {listing(placeholders)} and run"
