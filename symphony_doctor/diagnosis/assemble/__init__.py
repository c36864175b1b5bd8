"""Observations of any mixture of sources become one ``Cluster``: pure, and the only place that does it.

- ``members``: which observations are of one node, and who is a node at all;
- ``hosts``: the nodes whose configuration was not read;
- ``foreign``: servers of another cluster that nodes have routes to, which are no nodes;
- ``running``: what a running server shows of its nats.config, which outranks the file;
- ``addresses``: which node is at which route address;
- ``certificates``: which port of which node has which certificate;
- ``merge``: which source is believed where several speak of one thing;
- ``server_state``: whether a node's server is up;
- ``listeners``, ``load_balancers``: where each node can be reached, and which servers of load balancers they are;
- ``client_paths``: how far clients get at each address;
- ``logs``: which node a log that was given is of;
- ``cluster``: what follows from all nodes together.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple, TypeVar

import msgspec
from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble.addresses import RouteMap, map_routes
from symphony_doctor.diagnosis.assemble.client_paths import client_paths
from symphony_doctor.diagnosis.assemble.cluster import build_cluster
from symphony_doctor.diagnosis.assemble.foreign import (
    foreign_answers,
    foreign_servers,
    stored_peers,
    without_foreign_addresses,
    without_foreign_routes,
)
from symphony_doctor.diagnosis.assemble.hosts import is_unread_host, with_data_directories, with_unread_hosts
from symphony_doctor.diagnosis.assemble.load_balancers import match_servers_to_nodes
from symphony_doctor.diagnosis.assemble.logs import unread_logs, with_logs
from symphony_doctor.diagnosis.assemble.members import (
    find_members,
    unreachable_addresses,
    with_expected,
    with_ui,
    without_duplicates,
)
from symphony_doctor.diagnosis.assemble.merge import merge_nodes
from symphony_doctor.diagnosis.assemble.node_draft import NodeDraft, with_probes
from symphony_doctor.diagnosis.assemble.running import with_what_runs
from symphony_doctor.diagnosis.assemble.scope import RunScope
from symphony_doctor.diagnosis.assemble.server_state import unreachable_servers
from symphony_doctor.model.access import Means, RefusedLogin, UsedAccess
from symphony_doctor.model.cluster import NO_BACKUPS, Cluster, Node
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.identity import Located, Token
from symphony_doctor.model.jetstream import StreamListing
from symphony_doctor.model.load_balancer import LoadBalancer
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.server import RouteGreeting
from symphony_doctor.sources.node.completed import completed
from symphony_doctor.sources.observation import (
    BackupDirectory,
    ExtensionAnswers,
    GivenCredentials,
    GivenLog,
    LoadBalancerFile,
    NodeFiles,
    Observation,
    PortProbe,
    ResolverPack,
    RouteProbe,
    ServerAnswers,
    ServiceAnswer,
    UiAnswers,
    WalkedPaths,
)

T = TypeVar("T")

__all__ = ["RunScope", "assemble", "build_cluster", "match_servers_to_nodes"]


def assemble(observations: Iterable[Observation], observed_at: float, scope: RunScope) -> Cluster:
    """Combine the observations of all sources into one ``Cluster``. Their order does not matter.

    The servers of other clusters are set apart first. Then the nodes are identified, and their evidence is merged.
    Last comes the evidence about the whole cluster. Raise ``UsageError`` if a given log fits no node.
    """
    observed = list(observations)
    files = with_data_directories(sorted(_of_type(observed, NodeFiles), key=attrgetter("directory")))
    answers = _in_stable_order(_of_type(observed, ServerAnswers))
    listings = _one_listing_per_account(_of_type(observed, StreamListing))
    given_logs = sorted(_of_type(observed, GivenLog), key=attrgetter("path"))
    # several probes can have tried the same route address, with different results
    route_probes = sorted(_of_type(observed, RouteProbe), key=_failure_last)

    # the servers of other clusters, by server id
    foreign = foreign_answers(files, answers, listings)
    answers = [answered for answered in answers if answered.server_id not in foreign]
    files = _without_foreign_hosts(files, foreign)

    evidence = _ServerEvidence(
        answers=answers,
        unreachable=unreachable_servers(files, answers),
        foreign=foreign,
        # only a successful probe identifies a node, so the order is reversed to let that one count
        route_greetings=_last_greeting_by_address(reversed(route_probes)),
        port_probes=sorted(_of_type(observed, PortProbe), key=repr),
    )
    members, routes, duplicate_messages = _identify_nodes(files, evidence, scope)
    members = with_ui(members, _of_type(observed, UiAnswers))

    # the checks get the failed probe of an address, which is sorted last, because a failure is worth a finding
    greeting_by_address = _last_greeting_by_address(route_probes)
    certificate_by_address = {probe.address: probe.certificate for probe in route_probes}
    account_jwts = _best_evidence([pack.tokens for pack in _of_type(observed, ResolverPack)])
    merged_nodes = merge_nodes(
        members,
        routes,
        greeting_by_address,
        certificate_by_address,
        account_jwts,
        evidence.unreachable,
        scope,
        listings,
    )
    merged_nodes = with_logs(merged_nodes, given_logs)
    nodes = [without_foreign_routes(node, foreign) for node in merged_nodes]
    return replace(
        _with_cluster_wide_evidence(build_cluster(nodes, observed_at), observed, scope),
        foreign_servers=foreign_servers(merged_nodes, foreign),
        # sentences on what was requested or found, and belongs to no node
        unseen=(*unreachable_addresses(members, answers), *duplicate_messages, *unread_logs(given_logs)),
        listings=listings,
    )


def _last_greeting_by_address(probes: Iterable[RouteProbe]) -> dict[str, Evidence[RouteGreeting]]:
    """Return the greeting, or the failure, of each route address. Of several probes of one address, the last counts."""
    return {probe.address: probe.answer for probe in probes}


def _of_type(observations: list[Observation], kind: type[T]) -> list[T]:
    return [observation for observation in observations if isinstance(observation, kind)]


def _without_foreign_hosts(files: list[NodeFiles], foreign: Mapping[str, ServerAnswers]) -> list[NodeFiles]:
    """Drop the files of hosts that were only presumed to be nodes, and that run a server of another cluster."""
    foreign_names = {answered.server_name for answered in foreign.values()}
    return [node for node in files if not (node.is_presumed and (node.server_name or "") in foreign_names)]


class _ServerEvidence(NamedTuple):
    """What the network shows about the servers, as far as it is needed to identify the nodes."""

    answers: list[ServerAnswers]
    unreachable: frozenset[str]
    """the names of servers that did not answer through the routes of their peers"""
    foreign: Mapping[str, ServerAnswers]
    """the servers of other clusters, by ID"""
    route_greetings: Mapping[str, Evidence[RouteGreeting]]
    port_probes: list[PortProbe]


class _Membership(NamedTuple):
    """The nodes of a cluster, their route addresses, and a message for each directory that would count twice."""

    members: list[NodeDraft]
    routes: RouteMap
    duplicate_messages: tuple[str, ...]


def _identify_nodes(files: list[NodeFiles], evidence: _ServerEvidence, scope: RunScope) -> _Membership:
    """Return the nodes of the cluster, including the hosts whose nats.config could not be read.

    Such a host belongs to the node that other evidence shows at its address. If there is none, it is a further node,
    provided that it belongs to this cluster.
    """
    unread_hosts = [node for node in files if is_unread_host(node)]
    read_nodes = [node for node in files if not is_unread_host(node)]
    members, routes, duplicate_messages = _match_files_and_servers(read_nodes, evidence, scope)
    members, unmatched_hosts = with_unread_hosts(members, routes, unread_hosts)
    further_nodes = _hosts_in_this_cluster(unmatched_hosts, files)
    if further_nodes:
        # more nodes can change all matches, so begin again
        members, routes, duplicate_messages = _match_files_and_servers([*read_nodes, *further_nodes], evidence, scope)
        # the new match lacks the unread hosts that belong to a node, so attach them again
        matched_hosts = (host for host in unread_hosts if host not in unmatched_hosts)
        members, _ = with_unread_hosts(members, routes, matched_hosts)
    return _Membership(members, routes, duplicate_messages)


def _hosts_in_this_cluster(hosts: Iterable[NodeFiles], all_files: list[NodeFiles]) -> list[NodeFiles]:
    """Return those of ``hosts`` that count as nodes of this cluster.

    A host is only presumed to be a node if nothing but a route names it, and a route can be wrong. Such a host counts
    only if its store shares a peer of the meta group with the stores of the certain nodes. Every other host counts.
    """
    _, cluster_peers = stored_peers(node for node in all_files if not node.is_presumed)
    nodes = []
    for host in hosts:
        _, peers_of_host = stored_peers((host,))
        if not host.is_presumed or cluster_peers & peers_of_host:
            nodes.append(host)
    return nodes


def _match_files_and_servers(files: list[NodeFiles], evidence: _ServerEvidence, scope: RunScope) -> _Membership:
    """Pair directories with servers, find the node at each route address, and add the nodes that only routes name."""
    members = find_members(completed(files), evidence.answers, evidence.unreachable, scope, frozenset(evidence.foreign))
    members, duplicate_messages = without_duplicates(members)
    members = with_what_runs(members, files)
    members = with_probes(members, evidence.port_probes)
    routes = map_routes(members, evidence.route_greetings)
    routes = without_foreign_addresses(routes, members, evidence.route_greetings, evidence.foreign)
    return _Membership(with_expected(members, routes, evidence.answers, scope), routes, duplicate_messages)


def _with_cluster_wide_evidence(cluster: Cluster, observed: list[Observation], scope: RunScope) -> Cluster:
    """Add the observations that belong to no single node. For each kind that is absent, record why."""
    balancers = list(dict.fromkeys(file.balancer for file in _of_type(observed, LoadBalancerFile)))
    distinct_claims = {credentials.claims for credentials in _of_type(observed, GivenCredentials)}
    claims = sorted(distinct_claims, key=lambda located: (located.where, located.value.digest))
    cluster_info = _best_evidence([answer.info for answer in _of_type(observed, ServiceAnswer)])
    extensions = _best_evidence([answer.extensions for answer in _of_type(observed, ExtensionAnswers)])
    backups = _best_evidence([directory.backups for directory in _of_type(observed, BackupDirectory)])
    # the reasons for absent evidence: what the user did not give, or that the run is offline
    no_cluster_info = scope.why(Reason.NOT_GIVEN, "credentials of an account with access to it (a second --creds)")
    no_extensions = scope.why(Reason.NOT_GIVEN, "extensions in the inventory, with credentials of their account")
    return replace(
        cluster,
        load_balancers=_load_balancers(balancers, cluster.nodes),
        cluster_info=cluster_info or no_cluster_info,
        client_paths=client_paths(_of_type(observed, WalkedPaths), scope),
        extensions=extensions or no_extensions,
        backups=backups or NO_BACKUPS,
        credentials=_credentials(claims),
        access=_used_access(_of_type(observed, UsedAccess), cluster.nodes),
        refused_logins=tuple(sorted(set(_of_type(observed, RefusedLogin)), key=repr)),
    )


def _one_listing_per_account(listings: Iterable[StreamListing]) -> tuple[StreamListing, ...]:
    """Return one listing of streams for each account. Of several, one that succeeded is preferred."""

    def preference(listing: StreamListing) -> tuple[str, bool, tuple[bytes, str]]:
        return listing.account, isinstance(listing.streams, Missing), _content_sort_key(listing)

    by_account: dict[str, StreamListing] = {}
    for listing in sorted(listings, key=preference):
        by_account.setdefault(listing.account, listing)
    return tuple(by_account.values())


def _used_access(used: Iterable[UsedAccess], nodes: Iterable[Node]) -> tuple[UsedAccess, ...]:
    """Return the distinct means of access that were used, the best first.

    The log of the meta group counts as one if it has supplied the streams of a node whose server did not report them.
    """
    accesses = set(used)
    for node in nodes:
        if isinstance(node.jetstream, Missing) and any(stream.is_assigned for stream in items_of(node.streams)):
            accesses.add(UsedAccess(Means.META_LOG))
            break
    return tuple(sorted(accesses, key=lambda access: (list(Means).index(access.means), access.source, repr(access))))


def _in_stable_order(answers: Iterable[ServerAnswers]) -> list[ServerAnswers]:
    """Sort answers, so that the result does not depend on the order in which they arrived.

    They are sorted by their server. Their content can be long, so it decides only between answers of one server.
    """

    def server_key(answered: ServerAnswers) -> tuple[bool, bool, str, str, str, str]:
        # of two servers with one name, the one at the address that nats.config names is the node's, and comes first
        return (
            # False sorts first: a server that belongs to a node's directory, then one whose address was not discovered
            answered.directory is None,
            answered.is_found,
            answered.address,
            answered.server_name or "",
            answered.server_id or "",
            answered.routed_as,
        )

    ordered: list[ServerAnswers] = []
    for _, group in groupby(sorted(answers, key=server_key), server_key):
        of_one_server = list(group)
        ordered += of_one_server if len(of_one_server) == 1 else sorted(of_one_server, key=_content_sort_key)
    return ordered


def _content_sort_key(value: object) -> tuple[bytes, str]:
    """Return a key that is the same for equal values, in every run."""
    try:
        return msgspec.json.encode(value, order="deterministic"), ""
    except (UnicodeEncodeError, OverflowError):
        return b"", repr(value)  # a file or a server may contain half a character, or a number of any length


def _failure_last(probe: RouteProbe) -> tuple[bool, str]:
    """Return a sort key that puts failed probes last. Several bundles can have probed the same address.

    A probe that got an answer shows which node is there. One that failed is worth a finding all the same.
    """
    return isinstance(probe.answer, Missing), repr(probe)


def _best_evidence(candidates: list[Evidence[T]]) -> Evidence[T] | None:
    """Choose one of the values that several bundles have for the whole cluster, or ``None`` if there are none.

    A value that was seen is preferred, and the choice does not depend on the order of the bundles.
    """
    if len(candidates) < 2:  # noqa: PLR2004 - nothing to choose from, and an answer may be long to compare
        return candidates[0] if candidates else None
    return min(candidates, key=lambda evidence: (isinstance(evidence, Missing), _content_sort_key(evidence)))


def _credentials(claims: list[Located[Token]]) -> Evidence[tuple[Located[Token], ...]]:
    if not claims:
        # nothing that was not given can expire
        return replace(Missing.of(Reason.NOT_GIVEN, detail="credentials file (--creds)"), state=EvidenceState.ABSENT)
    return Seen(tuple(claims), ", ".join(located.where for located in claims))


def _load_balancers(balancers: list[LoadBalancer], nodes: Iterable[Node]) -> Evidence[tuple[LoadBalancer, ...]]:
    if not balancers:
        return Missing.of(Reason.NOT_GIVEN, detail="load balancer configuration (--load-balancer)")
    placed = match_servers_to_nodes(balancers, nodes)
    return Seen(placed, ", ".join(balancer.path for balancer in placed))
