"""Decides which nodes the cluster has, from all observations.

A node is known from its files (a directory that was given), from NATS (a server that answered, or that another
server has routes to) or from routes (an address that nodes are configured to connect to). These need not agree. The
rules apply in this order:

1. Every directory that was given is a node, whatever the servers report.
2. Every server that answered is a node. It belongs to the directory with its ``server_name``, else to the one whose
   nats.config names its address and whose store it uses. Else it belongs to a directory without a readable
   nats.config: the one with its name, or the only one left if it is the only server left. Else it is a further node.
3. Every server that another server has routes to is a node, unless it belongs to another cluster (see ``foreign``).
   If it does not answer through those routes and a directory could not be read, it is the node of that directory.
4. Any other address is a node if it answers as a route port, or if more than half of the nodes list it. Half are
   enough if the host has the name of an unaccounted peer of the meta group. The node gets the name that it answers
   with, else that of the only unaccounted peer if there is only one such address, else that of its host.

A peer of the meta group alone is not a node, because it may be a stale peer. Neither is an address if all peers of
the meta group are known nodes, and the nodes that list the address have no route to one of them: that node has
moved, and this was its address.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import chain
from pathlib import PurePath
from typing import Any, NamedTuple

from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble.addresses import RouteMap, lacks_route_port, split
from symphony_doctor.diagnosis.assemble.foreign import stored_peers
from symphony_doctor.diagnosis.assemble.listeners import ui_of_instance
from symphony_doctor.diagnosis.assemble.node_draft import NodeDraft, drafts_from_files, empty_draft, with_absent_pods
from symphony_doctor.diagnosis.assemble.scope import RunScope
from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.model.certificate import Port
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.container_files import is_in_container
from symphony_doctor.model.evidence import NOT_ASKED, Missing, Reason, Seen
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.lookup import by_key, items_of, meta_view, runs_on_its_host
from symphony_doctor.model.names import format_address, is_address
from symphony_doctor.model.raft import name_of_peer, peer_id
from symphony_doctor.model.server import Server
from symphony_doctor.model.stateful_sets import shared_stateful_set
from symphony_doctor.sources.observation import SYSTEM_ANSWERS, NodeFiles, ServerAnswers, UiAnswers


class _NamedAnswers(NamedTuple):
    """The answers of a server that has reported its name."""

    answers: ServerAnswers
    server_name: str


def find_members(
    files: Iterable[NodeFiles],
    answers: Iterable[ServerAnswers],
    unreachable: frozenset[str],
    scope: RunScope,
    foreign: frozenset[str] = frozenset(),
) -> list[NodeDraft]:
    """Return a node for each directory, each server that answered, and each server that another has a route to.

    A server and its directory become one node. ``unreachable`` are the names of servers that did not answer through
    the routes of their peers. ``foreign`` are the IDs of servers of another cluster.
    """
    members = drafts_from_files(files, scope)
    _assign_answers(members, answers, scope)
    # A node is named after its server. If that name is shared or missing, the node is named after its host, or else
    # after the only peer of the meta group that has no node
    _name_by_servers(members)
    _name_by_hosts(members)
    _name_blank_container(members)
    # last, add the servers that only the routes of the others show
    _add_routed_servers(members, unreachable, foreign, scope)
    return members


def _assign_answers(members: list[NodeDraft], answers: Iterable[ServerAnswers], scope: RunScope) -> None:
    """Add the result from each client address to the node that it belongs to, changing ``members`` in place.

    The servers that match a node directly come first, then the remaining servers, then the addresses that failed.
    """
    failed_attempts: list[ServerAnswers] = []
    unmatched_servers: list[_NamedAnswers] = []
    for answered in _configured_servers_first(members, answers):
        if answered.server_name is None:
            failed_attempts.append(answered)
        elif not _assign_to_known_node(members, answered, answered.server_name):
            unmatched_servers.append(_NamedAnswers(answered, answered.server_name))
    # the directories whose own address did not answer, so that no unmatched server can be theirs
    silent_directories = frozenset(attempt.directory for attempt in failed_attempts if attempt.directory is not None)
    _assign_unmatched_servers(members, unmatched_servers, silent_directories, scope)
    for attempt in failed_attempts:
        _assign_failed_attempt(members, attempt)


def _configured_servers_first(members: list[NodeDraft], answers: Iterable[ServerAnswers]) -> list[ServerAnswers]:
    """Sort first the servers that have the name which is configured in the directory through which they were reached.

    If two servers have the same name, the node with that name thus gets the right one.
    """
    configured = {(member.directory, member.server_name) for member in members if member.directory is not None}
    return sorted(answers, key=lambda answered: (answered.directory, answered.server_name) not in configured)


def _name_by_servers(members: list[NodeDraft]) -> None:
    """Rename each node that is named after its host to the name that its server reports, if no other node has it."""
    for index, member in enumerate(members):
        reports = (report.value for report in (member.node.server, member.node.greeting) if isinstance(report, Seen))
        # a server without a name reports its ID in place of it
        name = next((report.server_name for report in reports if report.server_name != report.server_id), None)
        if not member.is_named_by_host or not name:
            continue
        is_taken = any(name in {other.node.name, other.server_name} for other in members if other is not member)
        if not is_taken:
            members[index] = replace(member, node=replace(member.node, name=name), server_name=name)


def _name_by_hosts(members: list[NodeDraft]) -> None:
    """Rename the nodes whose servers share a name, or have none, to their hosts.

    Otherwise a remedy could send the operator to the wrong node. The names stay if the hosts are not unique either.
    """
    _, peer_ids = stored_peers(member.node for member in members)
    # each group is renamed as a whole or not at all
    for indexes in _groups_without_unique_name(members):
        hosts = {index: _host_of(members[index]) for index in indexes}
        # the host name loses its domain if the meta group has a peer with that short name
        new_names = {index: _peer_name_of_host(host, peer_ids) for index, host in hosts.items() if host}
        _rename_if_unique(members, new_names)


def _groups_without_unique_name(members: list[NodeDraft]) -> list[list[int]]:
    """Return the positions of the nodes that share a server name, in groups, and then each nameless node by itself."""
    indexes_by_name = by_key((member.server_name, index) for index, member in enumerate(members) if member.server_name)
    groups_with_one_name = [indexes for indexes in indexes_by_name.values() if len(indexes) > 1]
    nameless_nodes = [[index] for index, member in enumerate(members) if _is_nameless(member)]
    return [*groups_with_one_name, *nameless_nodes]


def _rename_if_unique(members: list[NodeDraft], new_names: dict[int, str]) -> None:
    """Give the nodes at some positions new names, unless two nodes would then have the same name."""
    other_names = {member.node.name for index, member in enumerate(members) if index not in new_names}
    are_distinct = len(set(new_names.values())) == len(new_names)
    if are_distinct and other_names.isdisjoint(new_names.values()):
        for index, name in new_names.items():
            members[index] = replace(members[index], node=replace(members[index].node, name=name))


def _name_blank_container(members: list[NodeDraft]) -> None:
    """Name a container that has no nats.config after the peer of the meta group that no other node accounts for.

    This is done only if there is exactly one node without a server name, and exactly one such peer.
    """
    unnamed_indexes = [index for index, member in enumerate(members) if member.server_name is None]
    if len(unnamed_indexes) != 1:
        return
    index = unnamed_indexes[0]
    blank = members[index]
    if _is_blank_container(blank) and (name := only_peer_without_node(members)) is not None:
        members[index] = replace(blank, node=replace(blank.node, name=name))


def _is_blank_container(member: NodeDraft) -> bool:
    """Tell whether a node is a container without nats.config, and has no better name than that of its directory."""
    is_named_by_directory = member.node.name == PurePath(member.directory or "").name
    return is_in_container(member.node) and is_named_by_directory and isinstance(member.node.nats_config, Missing)


def only_peer_without_node(members: list[NodeDraft]) -> str | None:
    """Return the one peer of the meta group whose name no server has; ``None`` if there is not exactly one.

    Also return ``None`` if a node already goes by that name.
    """
    unaccounted_peers = _peer_names(members, addresses=()) - {member.server_name for member in members}
    if len(unaccounted_peers) == 1 and unaccounted_peers.isdisjoint(member.node.name for member in members):
        return unaccounted_peers.pop()
    return None


def _peer_names(members: list[NodeDraft], addresses: Iterable[str]) -> set[str]:
    """Return the meta group's peers as the servers report them, or else as guessed from a disk and ``addresses``."""
    return _meta_peer_names(members) or _stored_peer_names(members, addresses)


def _is_nameless(member: NodeDraft) -> bool:
    """Tell whether a node's server runs under its id, or its readable nats.config sets no name."""
    if member.server_name is None:
        return isinstance(member.node.nats_config, Seen)
    return member.server_name == member.server_id


def _peer_name_of_host(host: str, peers: frozenset[str]) -> str:
    """Return a host name without its domain if the meta group has a peer of that name, else the whole name."""
    label = host.partition(".")[0]
    return label if peer_id(label) in peers else host


def _host_of(member: NodeDraft) -> str:
    """Return the host of a node's directory, else of its client port; empty if that does not identify the node."""
    if member.directory is not None:
        return member.host
    host = split(member.node.client_url)[0] if member.node.client_url else ""
    return "" if host in LOOPBACK_HOSTS else host


def with_ui(members: list[NodeDraft], answers: Iterable[UiAnswers]) -> list[NodeDraft]:
    """Give each node what its UI port answered. An answer is matched by directory, or else by client address."""
    all_answers = list(answers)
    by_directory = {answer.directory: answer.ui for answer in all_answers if answer.directory}
    by_client_url = {answer.client: answer.ui for answer in all_answers if answer.client and not answer.directory}
    completed = []
    for member in members:
        ui = by_directory.get(member.directory or "") or by_client_url.get(member.node.client_url or "")
        if ui is None:
            completed.append(member)
        else:
            completed.append(replace(member, node=replace(member.node, ui=ui_of_instance(member.node, ui))))
    return completed


def with_expected(
    members: list[NodeDraft], routes: RouteMap, answers: Iterable[ServerAnswers], scope: RunScope
) -> list[NodeDraft]:
    """Add the nodes that are known only from a route address, or from a given client address that does not respond.

    Such nodes are down or were not examined, but they count for the size of the cluster and its quorum.
    """
    existing_names = {member.node.name for member in members}
    # at an expected address, the name is that of the server which greeted there, or None
    answering_names = [name for _, name in routes.expected if name is not None]
    # the others are named after unaccounted peers or after their addresses; ``known_from`` lists these sources
    silent_names, known_from = _names_at_silent_addresses(members, routes)
    all_members = list(members)
    all_members += [
        _expected_node(name, known_from=("routes", "nats"), scope=scope)
        for name in answering_names
        if name not in existing_names
    ]
    all_members += [_expected_node(name, known_from, scope) for name in silent_names if name not in existing_names]
    # record which nodes have no pod, then assign the client addresses that did not respond, or add nodes for them
    return _with_silent_addresses(with_absent_pods(all_members), answers, scope)


def _names_at_silent_addresses(members: list[NodeDraft], routes: RouteMap) -> tuple[list[str], tuple[str, ...]]:
    """Return names for the further nodes at route addresses that sent no server name, and the sources that show them.

    If the meta group has as many unaccounted peers as there are such nodes, they get the names of the peers, and the
    sources are "routes" and "nats". Otherwise they are named after their addresses, and only "routes" shows them.
    """
    unplaced_members = [member for member in members if is_unplaced(member, routes)]
    silent_addresses = [address for address, name in routes.expected if name is None]
    accounted_names = _accounted_names(members, unplaced_members, routes)
    unaccounted_peers = sorted(_peer_names(members, silent_addresses) - accounted_names)
    if not unaccounted_peers:
        # no peer is missing, so such an address is usually a former one or a load balancer; drop those
        silent_addresses = _addresses_that_may_be_nodes(silent_addresses, members, routes)
    # An unplaced member is a known node whose own route address is unknown. Each must be at one of these addresses, so
    # only the surplus addresses are further nodes
    further_addresses = silent_addresses[len(unplaced_members) :]
    if len(unaccounted_peers) == len(further_addresses):
        # it is not known which peer is at which address
        return unaccounted_peers, ("routes", "nats")
    return [_name_at(address, routes, members) for address in further_addresses], ("routes",)


def _accounted_names(members: list[NodeDraft], unplaced_members: list[NodeDraft], routes: RouteMap) -> set[str | None]:
    """Return the peer names that belong to a known node, or to a server that has answered at a route address.

    For the ``unplaced_members``, whose own route address is unknown, the name of the node counts too.
    """
    return {
        *(member.server_name for member in members),
        *(member.node.name for member in unplaced_members),
        *(name for _, name in routes.expected),
    }


def _addresses_that_may_be_nodes(silent_addresses: list[str], members: list[NodeDraft], routes: RouteMap) -> list[str]:
    """Return the route addresses without a response at which there may be a further node.

    If every peer of the meta group is present, such an address is usually a former one or a load balancer. It then
    counts only if it may belong to a node that has not started yet.
    """
    if _do_all_peers_answer(members) or _are_all_stored_peers_present(members, routes):
        return [address for address in silent_addresses if _may_be_unstarted_node(address, members, routes)]
    return silent_addresses


def _may_be_unstarted_node(address: str, members: list[NodeDraft], routes: RouteMap) -> bool:
    """Tell whether a silent address is probably a node that has never started, given that all peers are present.

    It is more likely a former address or a load balancer, unless the cluster has an even number of nodes without it.
    """
    if len(members) % 2 != 0:
        return False
    return not _is_former_address(address, members, routes) and not _is_of_dropped_pod(address, members)


def _first_label(address: str) -> str:
    """Return the host of ``host:port`` up to its first dot."""
    host, _ = split(address)
    return host.partition(".")[0]


def _name_at(address: str, routes: RouteMap, members: Iterable[NodeDraft]) -> str:
    """Return the name for an unknown node at an address: that of its pod in a StatefulSet, else that of its host."""
    label = _first_label(address)
    stateful_set = shared_stateful_set(member.node for member in members)
    is_pod = stateful_set is not None and stateful_set.ordinal_of(label) is not None
    return label if is_pod else routes.name_at(address)


def _is_of_dropped_pod(address: str, members: Iterable[NodeDraft]) -> bool:
    """Tell whether an address is that of a pod beyond ``spec.replicas``, which its StatefulSet will not start."""
    label = _first_label(address)
    stateful_set = shared_stateful_set(member.node for member in members)
    if stateful_set is None or stateful_set.ordinal_of(label) is None:
        return False
    return label not in stateful_set.wanted_pods


def _do_all_peers_answer(members: Iterable[NodeDraft]) -> bool:
    """Tell whether the servers that answer are all the peers that the meta leader counts."""
    answering_names = {member.server_name for member in members if isinstance(member.node.jetstream, Seen)}
    for member in members:
        view = meta_view(member.node)
        if view and view.leader in answering_names and view.size == len(answering_names):
            followers_answer = all(replica.has_name and replica.name in answering_names for replica in view.replicas)
            if followers_answer:
                return True
    return False


def _stored_peer_names(members: list[NodeDraft], addresses: Iterable[str]) -> set[str]:
    """Return the names of the meta group's peers according to a disk, as far as they can be guessed.

    The disk has only IDs, which are hashes of the names. So likely names are hashed and compared with each ID. If none
    matches, ``name_of_peer`` tries names that resemble them.
    """
    guesses = _likely_server_names(members, addresses)
    guess_by_id = {peer_id(name): name for name in guesses}
    _, peer_ids = stored_peers(member.node for member in members)
    names = (guess_by_id.get(peer) or name_of_peer(peer, guesses) for peer in peer_ids)
    return {name for name in names if name}


def _likely_server_names(members: list[NodeDraft], addresses: Iterable[str]) -> list[str]:
    """Return the hosts of ``addresses``, with and without their domain, and then the known server names."""
    names: list[str] = []
    for address in addresses:
        host, _ = split(address)
        names += (host, _first_label(address))
    names += (member.server_name for member in members if member.server_name)
    return names


def _are_all_stored_peers_present(members: list[NodeDraft], routes: RouteMap) -> bool:
    """Tell whether no server reports the meta group, but each peer that a disk lists for it has answered.

    If no server has answered at all, a directory for each peer is enough.
    """
    group_size, peer_ids = stored_peers(member.node for member in members)
    present_members = [member for member in members if member.server_id] or members
    present_names = [*(member.server_name for member in present_members), *(name for _, name in routes.expected)]
    present_ids = {peer_id(name) for name in present_names if name}
    disk_lists_all_peers = 0 < group_size <= len(peer_ids)
    return not _meta_peer_names(members) and disk_lists_all_peers and peer_ids <= present_ids


def _is_former_address(address: str, members: Iterable[NodeDraft], routes: RouteMap) -> bool:
    """Tell whether all nodes that list an address lack a route to some known node, which then was at that address."""
    listing_or_reached: set[str | None] = set()
    for name, listed_routes in routes.listed.items():
        if any(route.address == address for route in listed_routes):
            listing_or_reached.add(name)
            listing_or_reached.update(routes.targets.get(route.address) for route in listed_routes)
    return any(member.node.name not in listing_or_reached for member in members)


def is_unplaced(member: NodeDraft, routes: RouteMap) -> bool:
    """Tell whether a node may be at any unresolved route address, because its own route address is unknown.

    That is so if no route is known to lead to it, and its route port or its server name is unknown or lost.
    """
    node = member.node
    if routes.leads_to(node.name):
        return False
    is_port_known = isinstance(node.server, Seen) or (
        isinstance(node.nats_config, Seen)
        and node.nats_config.value.lacking("cluster.listen", "cluster.host", "cluster.port") is None
    )
    return not is_port_known or member.server_name is None or _has_lost_port(node)


def _has_lost_port(node: Node) -> bool:
    """Tell whether a node lacks its route port, and its store is not that of an instance which always ran alone."""
    if not lacks_route_port(node):
        return False
    was_member = isinstance(node.store, Seen) and isinstance(node.store.value.meta, Seen)
    return was_member or not items_of(node.stream_directories)


def _unowned_silent_addresses(members: Iterable[NodeDraft], answers: Iterable[ServerAnswers]) -> list[ServerAnswers]:
    """Return the failed attempts to reach client addresses that belong to no node."""
    owned_addresses = {member.node.client_url for member in members}
    owned_addresses |= {_without_domain(address) for address in owned_addresses if address is not None}
    failed = (attempt for attempt in answers if attempt.address and attempt.server_name is None and _was_tried(attempt))
    return [attempt for attempt in failed if attempt.directory is None and attempt.address not in owned_addresses]


def _was_tried(answers: ServerAnswers) -> bool:
    return not (isinstance(answers.greeting, Missing) and answers.greeting.reason is Reason.NOT_FORWARDED)


def _without_domain(address: str) -> str:
    """Return ``host:port`` with the short name of the host, as people type it."""
    host, port = split(address)
    return address if is_address(host) else format_address(host.partition(".")[0], port)


def _with_silent_addresses(
    members: list[NodeDraft], answers: Iterable[ServerAnswers], scope: RunScope
) -> list[NodeDraft]:
    """Return the nodes, after accounting for the given client addresses that did not respond and belong to no node.

    If some nodes have no client address, the failed addresses are taken to be theirs. Otherwise each failed address
    becomes a further node. That is not done if the doctor has credentials, because the cluster itself then lists its
    nodes.
    """
    attempts = _unowned_silent_addresses(members, answers)
    has_node_without_address = any(member.node.client_url is None for member in members)
    if attempts and has_node_without_address:
        _assign_failures_to_nodes_without_address(members, attempts)
        return members
    if scope.credentials:
        return members
    further_nodes = (_with_answers(empty_draft(attempt.address, ("nats",), scope), attempt) for attempt in attempts)
    return [*members, *(NodeDraft(node, None) for node in further_nodes)]


def _assign_failures_to_nodes_without_address(members: list[NodeDraft], attempts: list[ServerAnswers]) -> None:
    """Record failed connection ``attempts`` in those of the ``members`` that have no client address.

    With one attempt and one such node, the address must be that node's. With several, it is unknown which address
    belongs to which node, so each node gets all the failures as the reason why it is unreachable.
    """
    indexes = [index for index, member in enumerate(members) if member.node.client_url is None]
    if len(attempts) == 1 and len(indexes) == 1:
        index = indexes[0]
        members[index] = replace(members[index], node=_with_answers(members[index].node, attempts[0]))
        return
    no_greeting = _combined_failure(attempts)
    for index in indexes:
        members[index] = replace(members[index], node=replace(members[index].node, greeting=no_greeting))


def _combined_failure(attempts: list[ServerAnswers]) -> Missing:
    """Return one reason for a missing greeting that lists why each of the ``attempts`` to connect has failed."""
    reasons = "; ".join(attempt.greeting.why for attempt in attempts if isinstance(attempt.greeting, Missing))
    return Missing.of(Reason.NO_CONNECTION, detail=f"none of the given addresses responds: {reasons}")


def unreachable_addresses(members: Iterable[NodeDraft], answers: Iterable[ServerAnswers]) -> tuple[str, ...]:
    """Return the reason for each given address that did not respond, and that belongs to no node."""
    all_members = list(members)
    if any(member.node.client_url is None for member in all_members):
        return ()  # they may belong to a node without an address, whose evidence has these reasons already
    attempts = _unowned_silent_addresses(all_members, answers)
    return tuple(attempt.greeting.why for attempt in attempts if isinstance(attempt.greeting, Missing))


def _assign_to_known_node(members: list[NodeDraft], answered: ServerAnswers, name: str) -> bool:
    """Add the answers of the server ``name`` to its node in ``members``, and tell whether there is such a node."""
    candidates = _indexes_of_matching_nodes(members, answered, name)
    if not candidates:
        return False
    index = candidates[0]
    node = _with_answers(members[index].node, answered)
    members[index] = replace(members[index], node=node, server_id=answered.server_id)
    return True


def _indexes_of_matching_nodes(members: list[NodeDraft], answered: ServerAnswers, name: str) -> list[int]:
    """Return the positions of the nodes that best match the server ``name``; empty if none matches.

    The best match has the server's ID. Of the nodes without a server yet, one with its name and its directory comes
    next, then the only one with its name, then one with its directory and no name, and then any with its name.
    """
    same_server = [index for index, member in enumerate(members) if member.server_id == answered.server_id]
    if same_server:
        return same_server
    same_name = _unassigned_with_name(members, name)
    if same_name_and_directory := _in_directory(members, same_name, answered.directory):
        return same_name_and_directory
    if len(same_name) == 1:
        return same_name
    # a node without a server name can only be recognised by the address in its directory
    nameless = _unassigned_with_name(members, None)
    return _in_directory(members, nameless, answered.directory) or same_name


def _unassigned_with_name(members: list[NodeDraft], name: str | None) -> list[int]:
    """Return the positions of the nodes that have no server yet, and whose configured server name is ``name``."""
    return [index for index, member in enumerate(members) if member.server_id is None and member.server_name == name]


def _in_directory(members: list[NodeDraft], indexes: list[int], directory: str | None) -> list[int]:
    """Return those ``indexes`` whose node has ``directory``; none if there is no directory to compare with."""
    if directory is None:
        return []
    return [index for index in indexes if members[index].directory == directory]


def _assign_unmatched_servers(
    members: list[NodeDraft], servers: list[_NamedAnswers], silent_directories: frozenset[str], scope: RunScope
) -> None:
    """Assign the servers that no nats.config names to a directory, or else append them to ``members`` as further nodes.

    A directory is matched by its ports and routes, then by its name or its store, and last by elimination.
    ``silent_directories`` are those whose own address did not answer, so that none of these servers is theirs.
    """
    _assign_by_settings(members, servers, silent_directories)
    remaining_servers = _assign_by_name_or_store(members, servers, silent_directories)
    # the index of the one directory that is left for the one remaining server; None if that is ambiguous
    last_directory = _only_possible_directory(members, remaining_servers, silent_directories)
    for answered, name in remaining_servers:
        if _assign_to_known_node(members, answered, name):
            continue  # another address of a server that was assigned meanwhile
        if last_directory is not None:
            _assign_server(members, last_directory, answered, name)
        else:
            label = _unique_label(members, answered, name, remaining_servers)
            # the source "nats" means that the node is known only from its server's responses
            node = _with_answers(empty_draft(label, ("nats",), scope), answered)
            members.append(NodeDraft(node, name, server_id=answered.server_id))


def _assign_by_name_or_store(
    members: list[NodeDraft], servers: list[_NamedAnswers], silent_directories: frozenset[str]
) -> list[_NamedAnswers]:
    """Assign each server to the directory that has its name, or whose store it uses. Return the remaining servers.

    ``members`` is changed in place. ``silent_directories`` are not matched by name: their own address did not answer.
    """
    remaining_servers = []
    for answered, name in servers:
        if _assign_to_known_node(members, answered, name):
            continue  # another address of a server that was assigned meanwhile
        for index, member in enumerate(members):
            is_named_alike = _is_unidentified_directory(member, silent_directories) and member.node.name == name
            if is_named_alike or _is_renamed(member, answered):  # a renamed server still uses the same store
                _assign_server(members, index, answered, name)
                break
        else:
            remaining_servers.append(_NamedAnswers(answered, name))
    return remaining_servers


def _only_possible_directory(
    members: list[NodeDraft], servers: list[_NamedAnswers], silent_directories: frozenset[str]
) -> int | None:
    """Return the index of the directory that must belong to the one remaining server, by elimination; else ``None``.

    Exactly one unidentified directory and one server must be left. ``silent_directories`` do not count, because their
    own address did not answer. The pair is refused if the directory is named after another peer of the meta group.
    """
    unidentified_indexes = [
        index for index, member in enumerate(members) if _is_unidentified_directory(member, silent_directories)
    ]
    server_ids = {server.answers.server_id for server in servers}
    if len(unidentified_indexes) != 1 or len(server_ids) != 1:
        return None
    index = unidentified_indexes[0]
    short_name, _, _domain = members[index].node.name.partition(".")
    if short_name == servers[0].server_name:
        return index
    # a directory or a host with the name of another peer is that peer's
    _, peer_ids = stored_peers(member.node for member in members)
    return None if peer_id(short_name) in peer_ids else index


def _unique_label(members: list[NodeDraft], answered: ServerAnswers, name: str, servers: list[_NamedAnswers]) -> str:
    """Return the name for a further node: that of its server, followed by its address or ID if the name is taken."""
    if all(member.node.name != name for member in members):
        return name
    addresses = (other.address for other, _ in servers if other.server_id == answered.server_id and other.address)
    place = next(addresses, answered.server_id)
    return f"{name} at {place}"


def _assign_by_settings(
    members: list[NodeDraft], servers: list[_NamedAnswers], silent_directories: frozenset[str]
) -> None:
    """Assign servers to the directories whose nats.config has their ports and routes, but no usable server name.

    A pair is only formed if the directory fits no other server, and the server no other directory.
    """
    # reversed, so that of several answers of one server the first is kept
    server_by_id = {server.answers.server_id: server for server in reversed(servers)}
    fitting_ids_by_index = {}
    for index, member in enumerate(members):
        if _is_unidentified_directory(member, silent_directories):
            fitting_ids_by_index[index] = [
                server_id for server_id, server in server_by_id.items() if _has_settings_of(member, server.answers)
            ]
    directories_per_server = Counter(chain.from_iterable(fitting_ids_by_index.values()))
    for index, server_ids in fitting_ids_by_index.items():
        if len(server_ids) == 1 and directories_per_server[server_ids[0]] == 1:
            answered, name = server_by_id[server_ids[0]]
            _assign_server(members, index, answered, name)


def _has_settings_of(member: NodeDraft, answered: ServerAnswers) -> bool:
    """Tell whether a server runs with the routes and the ports that a nats.config sets."""
    if isinstance(member.node.nats_config, Missing) or isinstance(answered.server, Missing):
        return False
    config = member.node.nats_config.value
    server = answered.server.value
    if config.cluster is None or config.lacking("cluster.routes") is not None:
        return False  # without known routes, the file does not identify a server
    configured_routes = {(route.host, route.port) for route in config.cluster.routes}
    running_routes = {route_address(url) for url in server.cluster_routes}
    return configured_routes == running_routes and not _do_ports_differ(config, server)


def _do_ports_differ(config: NatsConfig, server: Server) -> bool:
    """Tell whether a server uses another route port or WebSocket port than a nats.config sets.

    A port that the file does not set is not compared, and neither is a WebSocket port that the server does not report.
    """
    route_listen = config.cluster.listen if config.cluster is not None else None
    if route_listen is not None and route_listen.port != server.cluster_port:
        return True
    websocket = server.listener(Port.WEBSOCKET)
    return config.websocket is not None and websocket is not None and config.websocket.port != websocket.number


def without_duplicates(members: list[NodeDraft]) -> tuple[list[NodeDraft], tuple[str, ...]]:
    """Drop the directories that would count a node twice. Return the other nodes, and a message for each dropped one.

    If the server_name in a nats.config cannot be resolved, its directory and its server can appear as two nodes. Such a
    directory is certainly a duplicate only if all peers of the meta group have answered: it must belong to one of them.
    """
    duplicates = [member for member in members if _may_be_duplicate(member)]
    if not duplicates or not _do_all_peers_answer(members):
        return members, ()
    messages = tuple(
        f"{member.node.name} was skipped because its server is unknown: {member.node.nats_config.get().unresolved.why}"
        for member in duplicates
    )
    return [member for member in members if member not in duplicates], messages


def _may_be_duplicate(member: NodeDraft) -> bool:
    """Tell whether a directory has a readable nats.config, but was matched with neither a server nor an address."""
    has_parsed_config = isinstance(member.node.nats_config, Seen)
    return _is_unidentified_directory(member) and member.node.client_url is None and has_parsed_config


def _is_renamed(member: NodeDraft, answered: ServerAnswers) -> bool:
    """Tell whether the server at a directory's address is its own, although nats.config has another server name.

    That is the case if the server uses the directory's store. If the server does not report its store, it is enough
    that no other server can be listening at that address.
    """
    answered_for_directory = member.directory is not None and member.directory == answered.directory
    if member.server_id is not None or not answered_for_directory:
        return False
    if isinstance(answered.jetstream, Missing):
        return _must_own_its_port(member)
    store = member.node.store
    return isinstance(store, Seen) and _is_path_of(answered.jetstream.value.store_dir, store.value.path)


def _must_own_its_port(member: NodeDraft) -> bool:
    """Tell whether the server on a node's client port can only be that of the node.

    If the node's process runs, it has the port: it would have exited if another server had taken it. A node on a host
    of its own has no second server next to it, so there it is enough that the node is not known to be stopped.
    """
    instance = member.node.instance
    is_stopped = isinstance(instance, Seen) and instance.value.is_running is False
    return runs_on_its_host(member.node) or (bool(member.host) and not is_stopped)


def _is_path_of(used: str, path: str) -> bool:
    """Tell whether the store that a server reports as ``used`` is ``path``. A relative one must match its end."""
    return bool(used) and (used == path or (not used.startswith("/") and path.endswith(f"/{used.removeprefix('./')}")))


def _assign_server(members: list[NodeDraft], index: int, answered: ServerAnswers, name: str) -> None:
    """Assign the server ``name`` to the node at ``index``, although its nats.config does not have that name."""
    member = members[index]
    node = _with_answers(member.node, answered)
    has_real_name = name != answered.server_id
    is_named_by_file = node.name == member.server_name
    if has_real_name and is_named_by_file and all(name != other.node.name for other in members):
        node = replace(node, name=name)  # until the next start the node has the name that it runs with
    members[index] = replace(member, node=node, server_name=name, server_id=answered.server_id)


def _is_unidentified_directory(member: NodeDraft, excluded: frozenset[str] = frozenset()) -> bool:
    """Tell whether a node is a directory, not among ``excluded``, that has neither a server nor a known server_name."""
    config = member.node.nats_config
    is_name_known = isinstance(config, Seen) and config.value.lacking("server_name") is None
    return member.directory not in {None, *excluded} and member.server_id is None and not is_name_known


def _assign_failed_attempt(members: list[NodeDraft], attempt: ServerAnswers) -> None:
    """Record a failed connection on the node of its directory, unless that node's server has answered elsewhere."""
    for index, member in enumerate(members):
        if attempt.directory is not None and member.directory == attempt.directory:
            if member.server_id is None:
                members[index] = replace(member, node=_with_answers(member.node, attempt))
            return


def _with_answers(node: Node, answered: ServerAnswers) -> Node:
    """Return a node with the answers of its server. What another address of that server has given already is kept."""
    changes = _answers_that_node_lacks(node, answered)
    lacks_reported_routes = isinstance(node.routes, Missing) or node.routes.is_inferred
    if isinstance(answered.routes, Seen) and lacks_reported_routes:
        # routes that come with a ping are only inferred from its responses, which show no details of a route
        changes["routes"] = replace(answered.routes, is_inferred=isinstance(answered.ping, Seen))
    # the certificates from all addresses are collected. Each records where it was seen, so the whole has no such place
    changes["certificates"] = Seen((*items_of(node.certificates), *answered.certificates), "")
    # the sources that show that this node exists; "nats" stands for a server that has responded
    known_from = node.known_from
    if answered.server_name is not None and "nats" not in known_from:
        known_from = (*known_from, "nats")
    client_url = node.client_url or answered.address or None
    return replace(node, known_from=known_from, client_url=client_url, **changes)


def _answers_that_node_lacks(node: Node, answered: ServerAnswers) -> dict[str, Any]:
    """Return the results of the requests to a server for which its node has no value yet, by the name of the field."""
    answers = {}
    # these fields have the same names in the answers and in the node
    for field in ("greeting", *SYSTEM_ANSWERS, "ping"):
        answer = getattr(answered, field)
        if answer != NOT_ASKED and not isinstance(getattr(node, field), Seen):
            answers[field] = answer
    return answers


def _add_routed_servers(
    members: list[NodeDraft], unreachable: frozenset[str], foreign: frozenset[str], scope: RunScope
) -> None:
    """Append to ``members`` the servers that have not answered, but to which another server has a route.

    ``unreachable`` are the names of servers that did not answer through such a route. ``foreign`` are the IDs of the
    servers of another cluster, which are never added.
    """
    accounted_names = {member.server_name for member in members}
    accounted_ids = {*foreign, *(member.server_id for member in members)}
    accounted_names |= _match_with_unread_directories(members, unreachable - accounted_names)
    for member in list(members):
        for route in items_of(member.node.routes):
            is_accounted_for = route.remote_name in accounted_names or route.remote_id in accounted_ids
            if route.remote_name and not is_accounted_for:
                accounted_names.add(route.remote_name)
                members.append(_expected_node(route.remote_name, ("nats",), scope))


def _match_with_unread_directories(members: list[NodeDraft], lost_servers: frozenset[str]) -> frozenset[str]:
    """Return the names of the ``lost_servers`` if they can all belong to directories that were not read; else none.

    A host that is gone stays in the routes for minutes, and its directory cannot be read. It must not count as two
    nodes. With exactly one lost server and one unread directory, that node in ``members`` gets the server's name.
    """
    unread_members = [
        member for member in members if member.directory and not member.server_name and not member.server_id
    ]
    if len(lost_servers) > len(unread_members):
        return frozenset()
    if len(lost_servers) == len(unread_members) == 1:
        # findings about replicas name the server, and the operator can have given its directory another name
        (server_name,) = lost_servers
        (unread_member,) = unread_members
        node = replace(unread_member.node, server_name=Seen(server_name, "ROUTEZ"))
        members[members.index(unread_member)] = replace(unread_member, node=node)
    return lost_servers


def _expected_node(name: str, known_from: tuple[str, ...], scope: RunScope) -> NodeDraft:
    return NodeDraft(empty_draft(name, known_from, scope), name if "nats" in known_from else None)


def _meta_peer_names(members: Iterable[NodeDraft]) -> set[str]:
    """Return the names of the peers that any server reports for the meta group. Some may be stale peers."""
    names: set[str] = set()
    for member in members:
        jetstream = member.node.jetstream
        group = member.node.meta_group
        if isinstance(jetstream, Seen) and jetstream.value.meta is not None:
            names |= {replica.name for replica in jetstream.value.meta.replicas if replica.has_name}
        if isinstance(group, Seen):
            names |= {peer.name for peer in group.value.peers if peer.name}
    return names
