"""The remedies for machines that are gone: `symphony-doctor join --replace`, and `remove-node`."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Doctor, Node, Operation, Prediction, Remedy, Risk, Seen, peer_id, pod_of
from symphony_doctor.internal_api import (
    MIN_FAULT_TOLERANT,
    OnlyCopy,
    can_take_store_of,
    has_moved,
    is_host_unreachable,
    is_unusable,
    lost_with,
    server_name_of,
    stored_peers,
    voters,
)

from ..common.wording import listing, verb
from .commands import READ_ALL, option
from .paths import directory_argument

_NEW_HOST = "NEW-HOST"
_SSH_LOGIN = re.compile(r"ssh://(?P<user>[^/@]+@)?[^/]*?(?P<port>:\d+)?/")


class _Succession(NamedTuple):
    """The nodes that take the places of lost peers of the meta group, and the nodes whose machines are lost."""

    successors: list[Node]
    without_raft_state: list[Node]
    """those successors that still have streams, and get the store of the last intact node"""
    unreachable: list[Node]


def replace_machines(cluster: Cluster, emptied: Collection[str] = (), loss: str = "") -> tuple[Remedy, ...]:
    """Return the remedy that replaces lost peers with `join --replace`; nothing if none is lost or `join` would refuse.

    A peer of the meta group is missing if it does not run with its store. A successor is an existing node that can take
    its place. For a peer without a successor, the command has a placeholder for a new host.

    ``emptied`` names the nodes whose disks are blank. ``loss`` is a sentence about the data that would be lost.
    """
    # the peers that run and still have their stores
    members = voters(cluster)
    missing_peers = stored_peers(cluster) - {peer_id(node.peer_name) for node in members}
    if not missing_peers or not _can_join_replace(members, len(missing_peers)):
        return ()
    succession = _find_succession(cluster, members, missing_peers, emptied)
    if succession is None:
        return ()

    placeholders = _host_placeholders(len(missing_peers) - len(succession.successors))
    directories = _future_directories(members, succession, placeholders)
    lost_names = _peer_names(cluster, missing_peers)
    successor_names = [node.name for node in succession.successors]
    remedy = _replacement(lost_names, successor_names, placeholders, is_any_unreachable=bool(succession.unreachable))
    costs = _replacement_costs(loss, succession.without_raft_state)
    return (replace(remedy, commands=(_join_command(cluster, directories, lost_names),), costs=costs),)


def _future_directories(members: list[Node], succession: _Succession, new_hosts: list[str]) -> list[str]:
    """Return the directories of all nodes that the cluster will have after a replacement, as arguments for `join`.

    The ``members`` that stay come first, then the successors, then the ``new_hosts``. The directory on a new host is a
    guess: it has the SSH login and path of a lost machine, or else those of a member.
    """
    staying = _local_first(node for node in members if node not in succession.successors)
    directories = [directory_argument(node) for node in (*staying, *succession.successors)]
    for host in new_hosts:
        model = succession.unreachable[0] if succession.unreachable else staying[-1]
        directories.append(_directory_on_host(host, model))
    return directories


def _peer_names(cluster: Cluster, peer_ids: Iterable[str]) -> list[str]:
    """Return the sorted server names of some peers. An unknown name is ``NAME``, for the operator to fill in."""
    return sorted(server_name_of(cluster, peer) or "NAME" for peer in peer_ids)


def _replacement_costs(loss: str, without_raft_state: list[Node]) -> tuple[str, ...]:
    """Return the costs of a replacement: the ``loss`` of data, if any, and the stores that `join` refills."""
    costs = [loss] if loss else []
    if without_raft_state:
        names = listing(node.name for node in without_raft_state)
        costs.append(f"The Raft state of {names} is gone, so the same command refills its store")
    return tuple(costs)


def _find_succession(
    cluster: Cluster, members: list[Node], missing_peers: frozenset[str], emptied: Collection[str]
) -> _Succession | None:
    """Decide which nodes take the places of the ``missing_peers``; ``None`` if the nodes do not fit a replacement.

    ``members`` are the peers that run and still have their stores. Each other node is either a lost machine, or must
    be fit to succeed a peer. Places that are still vacant go to members that the operator has already added by hand.
    ``emptied`` names the nodes whose disks are blank.
    """
    succession = _classify_non_members(cluster, members)
    if not _are_successors_fit(cluster, succession, emptied):
        return None
    vacancies = len(missing_peers) - len(succession.successors)
    if vacancies < 0:
        return None  # there are more successors than places
    added_by_hand = _members_added_later(cluster, members, missing_peers)
    successors = succession.successors + added_by_hand[:vacancies]
    if not successors and not succession.unreachable:
        return None  # no machine is lost and none is new, so the peer was removed from the routes on purpose
    return succession._replace(successors=successors)


def _classify_non_members(cluster: Cluster, members: list[Node]) -> _Succession:
    """Divide the nodes that are not ``members`` into lost machines, whose hosts are unreachable, and successors."""
    non_members = [node for node in cluster.nodes if node not in members]
    unreachable = [node for node in non_members if node.directory is not None and is_host_unreachable(cluster, node)]
    successors = [node for node in non_members if node not in unreachable]
    without_raft_state = _refillable_from_last_member(successors, members) if unreachable else []
    return _Succession(successors, without_raft_state, unreachable)


def _refillable_from_last_member(nodes: list[Node], members: list[Node]) -> list[Node]:
    """Return the ``nodes`` to which `join` can copy the store of the only member; none if several members remain."""
    if len(members) != 1:
        return []
    return [node for node in nodes if _is_on_host(node) and can_take_store_of(node, members[0])]


def _are_successors_fit(cluster: Cluster, succession: _Succession, emptied: Collection[str]) -> bool:
    """Tell whether each successor can take the place of a lost peer.

    That needs a blank disk, except for a node without Raft state: `join` replaces its store in any case.
    """
    must_be_blank = [node for node in succession.successors if node not in succession.without_raft_state]
    peers = stored_peers(cluster)
    is_any_unreachable = bool(succession.unreachable)
    return all(_can_be_successor(node, peers, emptied, is_any_unreachable=is_any_unreachable) for node in must_be_blank)


def give_up_nodes(cluster: Cluster, names: Sequence[str]) -> Remedy:
    """Return the remedy that gives up peers which are permanently lost, while the others still have a quorum.

    The first way that is possible is chosen. Its cost names the data that is lost.

    1. Remove the peers, if none of them is still a configured node, or if the cluster can spare the one that is
    lost.
    2. Replace them with new machines, by `join --replace`.
    3. If the nodes are pods, start them again on empty volumes.
    4. Ask to read all nodes first, because `join` needs their directories.
    """
    lost_nodes = [node for node in cluster.nodes if node.name in names]
    staying = _local_first(node for node in cluster.nodes if node.name not in names)
    listed_names = listing(names)
    steps: tuple[Doctor, ...] = ()
    preconditions: tuple[str, ...] = ()
    if not lost_nodes or _can_spare(names, staying):
        title = f"Remove {listed_names} from the cluster"
        steps = _removal_commands(cluster, names, staying)
    elif _can_join_replace(staying, len(lost_nodes)):
        new_hosts = _host_placeholders(len(lost_nodes))
        title = f"Replace {listed_names} with {listing(new_hosts)}"
        preconditions = (f"Install Symphony on {listing(new_hosts)}",)
        directories = _directories_with_new_hosts(staying, new_hosts)
        steps = (_join_command(cluster, directories, [node.peer_name for node in lost_nodes]),)
    elif any(pod_of(node) for node in cluster.nodes):
        title = f"Start {listed_names} with the same name on an empty volume"
    else:
        title = f"Read all nodes, to get the arguments with which `join --replace` replaces {listed_names}"
        steps = (READ_ALL,)
    loss = removal_loss(cluster, names)
    return Remedy(
        title,
        steps,
        Risk.DESTRUCTIVE,
        is_alternative=True,
        condition=_permanently_lost_condition(names),
        preconditions=preconditions,
        costs=(f"Giving {verb(len(names), 'it', 'them')} up {loss}",),
    )


def _can_spare(names: Sequence[str], staying: Collection[Node]) -> bool:
    """Tell whether only one node is lost, and the ``staying`` nodes are enough to tolerate a further failure."""
    return len(names) == 1 and len(staying) >= MIN_FAULT_TOLERANT


def _directories_with_new_hosts(staying: list[Node], new_hosts: list[str]) -> list[str]:
    """Return the directories of the ``staying`` nodes, and one on each new host with the path of the last of them."""
    directories = [directory_argument(node) for node in staying]
    return directories + [_directory_on_host(host, model=staying[-1]) for host in new_hosts]


def _removal_commands(cluster: Cluster, names: Sequence[str], staying: Iterable[Node]) -> tuple[Doctor, ...]:
    """Return a `remove-node` command for each name. ``staying`` are the nodes that remain."""
    # without a report, the doctor has no access to the system account, and needs a signing key for it
    has_server_reports = any(isinstance(node.server, Seen) for node in staying)
    access_options = ("--temporary-keys",) if has_server_reports else ("--system-key", "--temporary-keys")
    # the peer id stands for a name that looks like an option
    arguments = [Prediction(cluster).peer(name) if name.startswith("-") else name for name in names]
    return tuple(Doctor("remove-node", (argument, *access_options)) for argument in arguments)


def _permanently_lost_condition(names: Sequence[str]) -> str:
    return f"{listing(names)} {verb(len(names), 'is', 'are')} permanently lost"


def removal_loss(cluster: Cluster, names: Sequence[str]) -> str:
    """Return what the removal of some nodes costs, as a phrase that begins with a verb."""
    risks = lost_with(cluster, Operation.REMOVE, names)
    lost = [risk.words for risk in risks if isinstance(risk, OnlyCopy)]
    if not lost:
        return "can lose streams and consumers with one replica" if risks else "loses no stream or durable consumer"
    may_lose_more = len(lost) < len(risks)
    qualifier = "at least " if may_lose_more else ""
    return f"loses {qualifier}{listing(lost, most=3)}"


def _can_join_replace(members: Collection[Node], missing_count: int) -> bool:
    """Tell whether `join --replace` can work with the remaining ``members`` of the meta group.

    They must run outside containers, with known directories and usable configuration files. If there are several, they
    must outnumber the missing peers. A single survivor needs no majority.
    """
    if not all(_is_on_host(node) for node in members):
        return False
    are_majority = len(members) > missing_count
    if len(members) > 1 and not are_majority:
        return False
    # join reads these files, so an unusable one must be repaired first
    return not any(is_unusable(node.nats_config) or is_unusable(node.symphony_config) for node in members)


def _local_first(nodes: Iterable[Node]) -> list[Node]:
    """Sort nodes so that those with a local directory come before those with a URL."""
    return sorted(nodes, key=lambda node: "://" in directory_argument(node))


def _host_placeholders(count: int) -> list[str]:
    """Return placeholders for the host names of ``count`` machines that the operator has yet to set up."""
    if count == 1:
        return [_NEW_HOST]
    return [f"{_NEW_HOST}-{number}" for number in range(1, count + 1)]


def follow_moved_node(cluster: Cluster) -> tuple[Remedy, ...]:
    """Return the remedy that corrects the routes to a node that was set up on a new machine under its old name.

    Return nothing unless exactly one node has moved, and all nodes are up and have a known directory on a host.
    """
    node = _only_moved_node(cluster)
    if node is None or not _are_all_running_on_hosts(cluster):
        return ()
    others = _local_first(other for other in cluster.nodes if other is not node)
    directories = [directory_argument(other) for other in others]
    # If the doctor has read the node's files, it knows the directory on the new machine. Otherwise the command gets a
    # placeholder, which the operator replaces with the new host.
    if isinstance(node.nats_config, Seen):
        destination = "a new machine"
        directories.append(directory_argument(node))
    else:
        destination = _NEW_HOST
        directories.append(_directory_on_host(_NEW_HOST, node))
    return (
        Remedy(
            f"Update the routes to {node.name}",
            (_join_command(cluster, directories, [node.peer_name]),),
            Risk.DISRUPTIVE,
            condition=f"{node.name} has moved to {destination}",
        ),
    )


def _only_moved_node(cluster: Cluster) -> Node | None:
    """Return the node that has moved to another machine; ``None`` if none or several have."""
    moved = [node for node in cluster.nodes if has_moved(cluster, node)]
    return moved[0] if len(moved) == 1 else None


def _are_all_running_on_hosts(cluster: Cluster) -> bool:
    """Tell whether every node is up, has a known directory, and runs outside a container."""
    return all(node.is_up and _is_on_host(node) for node in cluster.nodes)


def _join_command(cluster: Cluster, directories: list[str], replaced: list[str]) -> Doctor:
    """Return the `join` command for the directories of all nodes, with ``--replace`` for each replaced peer."""
    options: list[str] = []
    for name in replaced:
        options += option("--replace", name)
    # without a report, the doctor has no access to the system account, so let join add a signing key to it
    has_server_reports = any(isinstance(node.server, Seen) for node in cluster.nodes)
    if not has_server_reports:
        options.append("--system-key")
    return Doctor("join", (*directories, *options, "--temporary-keys"))


def _is_on_host(node: Node) -> bool:
    """Tell whether a node has a known directory, local or behind SSH, and does not run in a container."""
    return node.directory is not None and pod_of(node) is None


def _directory_on_host(host: str, model: Node) -> str:
    """Return the ssh:// URL of a directory on ``host``, with the SSH user, port and path of the node ``model``."""
    login = _SSH_LOGIN.match(model.directory or "")
    user, port = login.groups("") if login else ("", "")
    return f"ssh://{user}{host}{port}{model.host_directory}"


def _can_be_successor(
    node: Node, peers: Collection[str], emptied: Collection[str], *, is_any_unreachable: bool
) -> bool:
    """Tell whether a node can take the place of a lost peer.

    It must have a known directory outside a container, and no streams. It could then still be a peer that only needs a
    start, so one more sign is required: it is one of the ``emptied`` nodes, its id is not among the meta group's
    ``peers``, or the host of another node is unreachable (``is_any_unreachable``).
    """
    directories = node.stream_directories
    is_blank = not directories.value if isinstance(directories, Seen) else directories.is_absence
    has_new_name = isinstance(node.server_name, Seen) and peer_id(node.peer_name) not in peers
    if not _is_on_host(node) or not is_blank:
        return False
    return node.name in emptied or has_new_name or is_any_unreachable


def _members_added_later(cluster: Cluster, members: Collection[Node], missing: frozenset[str]) -> list[Node]:
    """Return the ``members`` of the meta group that seem to have been added by hand after some peers were lost.

    ``missing`` are the ids of the lost peers. A member that shares a stream with one of them is an original one; the
    others count as added. Return none unless the original members outnumber the missing peers.
    """
    assignments = Prediction(cluster).assignments or {}
    original_peers: set[str] = set()
    for assignment in assignments.values():
        if not missing.isdisjoint(assignment.peers):
            original_peers.update(assignment.peers)
    added = [node for node in members if peer_id(node.peer_name) not in original_peers]
    original_count = len(members) - len(added)
    return added if original_count > len(missing) else []


def _replacement(
    lost: list[str], successors: list[str], placeholders: list[str], *, is_any_unreachable: bool
) -> Remedy:
    """Return the remedy that replaces the ``lost`` peers, without its command.

    ``successors`` are the existing nodes that take their places; a node with a blank disk can succeed itself.
    ``placeholders`` stand for machines that do not exist yet. With ``is_any_unreachable``, a lost machine may only be
    switched off, so a title with placeholders first asks to start it.
    """
    if not placeholders and successors == lost:
        condition = f"the old {verb(len(lost), 'disk is', 'disks are')} lost"
        return Remedy(f"Fill {listing(successors)} from the other nodes", (), Risk.DISRUPTIVE, condition=condition)
    if not placeholders:
        title = f"Replace {listing(lost)} with {listing(successors)}"
        return Remedy(title, (), Risk.DISRUPTIVE, condition=_permanently_lost_condition(lost))
    # a peer that succeeds itself still has its machine
    absent = [name for name in lost if name not in successors]
    hosts = listing(placeholders)
    if not is_any_unreachable:
        title = f"Replace {listing(absent)} with {hosts}"
        installation = f"Install Symphony on {hosts}"
        return Remedy(
            title, (), Risk.DISRUPTIVE, condition=_permanently_lost_condition(absent), preconditions=(installation,)
        )
    machines = f"the {verb(len(absent), 'machine', 'machines')} of {listing(absent)}"
    title = f"Start {machines}, or replace {verb(len(absent), 'it if it is', 'them if they are')} lost"
    return Remedy(title, (), Risk.DISRUPTIVE, preconditions=(f"For a replacement, install Symphony on {hosts}",))
