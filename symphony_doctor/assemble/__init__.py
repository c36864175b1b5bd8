"""Observations of any mixture of sources become one ``Cluster``: pure, and the only place that does it.

- ``members``: which observations are of one node, and who is a node at all;
- ``hosts``: the nodes whose configuration was not read;
- ``foreign``: servers of another cluster that nodes have routes to, which are no nodes;
- ``reported_settings``: what nats.config takes from an environment, by the server that runs with it;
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

from collections.abc import Iterable
from itertools import groupby
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from symphony_doctor.assemble.addresses import RouteMap, map_routes
from symphony_doctor.assemble.client_paths import client_paths
from symphony_doctor.assemble.cluster import build_cluster
from symphony_doctor.assemble.foreign import (
    foreign_answers,
    foreign_servers,
    stored_peers,
    without_foreign_addresses,
    without_foreign_routes,
)
from symphony_doctor.assemble.hosts import is_unread_host, with_data_directories, with_unread_hosts
from symphony_doctor.assemble.load_balancers import match_servers_to_nodes
from symphony_doctor.assemble.logs import unread_logs, with_logs
from symphony_doctor.assemble.members import (
    find_members,
    unreachable_addresses,
    with_expected,
    with_ui,
    without_duplicates,
)
from symphony_doctor.assemble.merge import merge_nodes
from symphony_doctor.assemble.node_draft import NodeDraft, with_probes
from symphony_doctor.assemble.reported_settings import with_reported_settings
from symphony_doctor.assemble.scope import Scope
from symphony_doctor.assemble.server_state import unreachable_servers
from symphony_doctor.model.access import Means, RefusedLogin, UsedAccess
from symphony_doctor.model.cluster import NO_BACKUPS, Cluster, Node
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen, State
from symphony_doctor.model.identity import Located, Token
from symphony_doctor.model.jetstream import StreamListing
from symphony_doctor.model.load_balancer import LoadBalancer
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

__all__ = ["Scope", "assemble", "build_cluster", "match_servers_to_nodes"]


def assemble(observations: Iterable[Observation], observed_at: float, scope: Scope) -> Cluster:
    """Build the snapshot; the order of the observations does not matter.

    Raises ``UsageError`` where it cannot be told which node a log that was given is of.
    """
    every = list(observations)
    files = sorted((each for each in every if isinstance(each, NodeFiles)), key=lambda each: each.directory)
    files = with_data_directories(files)
    answers = _in_one_order(each for each in every if isinstance(each, ServerAnswers))
    probed = sorted((each for each in every if isinstance(each, RouteProbe)), key=_failure_last)
    probes = {each.address: each.answer for each in probed}
    answering = {each.address: each.answer for each in reversed(probed)}
    shown = {each.address: each.certificate for each in probed}
    ports = sorted((each for each in every if isinstance(each, PortProbe)), key=repr)
    pack = _best([each.tokens for each in every if isinstance(each, ResolverPack)])
    listings = _listings(each for each in every if isinstance(each, StreamListing))
    foreign = foreign_answers(files, answers, listings)
    answers = [each for each in answers if each.server_id not in foreign]
    foreign_names = {each.server_name for each in foreign.values()}
    files = [each for each in files if not (each.is_presumed and (each.server_name or "") in foreign_names)]
    unreachable = unreachable_servers(files, answers)

    def members_of(read: list[NodeFiles]) -> tuple[list[NodeDraft], RouteMap, tuple[str, ...]]:
        found, doubles = without_duplicates(find_members(read, answers, unreachable, scope, frozenset(foreign)))
        found = with_probes([replace(each, node=with_reported_settings(each.node)) for each in found], ports)
        routes = without_foreign_addresses(map_routes(found, answering), found, answering, foreign)
        return with_expected(found, routes, answers, scope), routes, doubles

    unread = [each for each in files if is_unread_host(each)]
    read = [each for each in files if not is_unread_host(each)]
    members, routes, doubles = members_of(read)
    members, left = with_unread_hosts(members, routes, unread)
    # a route may name a host that is not a node's, but its store then has other peers
    _, own_peers = stored_peers(each for each in files if not each.is_presumed)
    if further := [each for each in left if not each.is_presumed or own_peers & stored_peers((each,))[1]]:
        members, routes, doubles = members_of([*read, *further])
        members, _ = with_unread_hosts(members, routes, (each for each in unread if each not in left))
    members = with_ui(members, (each for each in every if isinstance(each, UiAnswers)))
    given = sorted((each for each in every if isinstance(each, GivenLog)), key=lambda each: each.path)
    joined = with_logs(merge_nodes(members, routes, probes, shown, pack, unreachable, scope, listings), given)
    nodes = [without_foreign_routes(node, foreign) for node in joined]
    balancers = list(dict.fromkeys(each.balancer for each in every if isinstance(each, LoadBalancerFile)))
    given_claims = {each.claims for each in every if isinstance(each, GivenCredentials)}
    claims = sorted(given_claims, key=lambda each: (each.where, each.value.digest))
    return replace(
        build_cluster(nodes, observed_at),
        load_balancers=_load_balancers(balancers, nodes),
        cluster_info=_best([each.info for each in every if isinstance(each, ServiceAnswer)])
        or scope.why(Reason.NOT_GIVEN, "credentials of an account with access to it (a second --creds)"),
        client_paths=client_paths((each for each in every if isinstance(each, WalkedPaths)), scope),
        extensions=_best([each.extensions for each in every if isinstance(each, ExtensionAnswers)])
        or scope.why(Reason.NOT_GIVEN, "extensions in the inventory, with credentials of their account"),
        backups=_best([each.backups for each in every if isinstance(each, BackupDirectory)]) or NO_BACKUPS,
        credentials=_credentials(claims),
        foreign_servers=foreign_servers(joined, foreign),
        unseen=(*unreachable_addresses(members, answers), *doubles, *unread_logs(given)),
        access=_access((each for each in every if isinstance(each, UsedAccess)), nodes),
        listings=listings,
        refused_logins=tuple(sorted({each for each in every if isinstance(each, RefusedLogin)}, key=repr)),
    )


def _listings(found: Iterable[StreamListing]) -> tuple[StreamListing, ...]:
    """Return one listing for each account, one that succeeded if there are several."""
    ordered = sorted(found, key=lambda each: (each.account, isinstance(each.streams, Missing), _content(each)))
    return tuple(next(same) for _, same in groupby(ordered, lambda each: each.account))


def _access(used: Iterable[UsedAccess], nodes: Iterable[Node]) -> tuple[UsedAccess, ...]:
    """Return the means that were used, the best first."""
    assigned = (
        node.streams.value for node in nodes if isinstance(node.streams, Seen) and isinstance(node.jetstream, Missing)
    )
    log = [UsedAccess(Means.META_LOG)] if any(each.is_assigned for streams in assigned for each in streams) else []
    return tuple(sorted({*used, *log}, key=lambda each: (list(Means).index(each.means), each.source, repr(each))))


def _in_one_order(answers: Iterable[ServerAnswers]) -> list[ServerAnswers]:
    """Sort answers by who gave them. Their content, which may be long, decides only between answers of one server."""

    def server(each: ServerAnswers) -> tuple[bool, bool, str, str, str, str]:
        # of two servers with one name, the one at the address that nats.config names is the node's
        return (
            each.directory is None,
            each.is_found,
            each.address,
            each.server_name or "",
            each.server_id or "",
            each.routed_as,
        )

    ordered: list[ServerAnswers] = []
    for _, group in groupby(sorted(answers, key=server), server):
        same = list(group)
        ordered += same if len(same) == 1 else sorted(same, key=_content)
    return ordered


def _content(value: object) -> tuple[bytes, str]:
    """Return a key that is the same for equal values, in every run."""
    try:
        return msgspec.json.encode(value, order="deterministic"), ""
    except (UnicodeEncodeError, OverflowError):
        return b"", repr(value)  # a file or a server may contain half a character, or a number of any length


def _failure_last(probe: RouteProbe) -> tuple[bool, str]:
    """Order what several bundles say of one address: who is there is told by one that got an answer.

    That it cannot be reached from one place is worth a finding, though it can from another.
    """
    return isinstance(probe.answer, Missing), repr(probe)


def _best(found: list[Evidence[T]]) -> Evidence[T] | None:
    """Choose of what several bundles say of the whole cluster what was seen, in one order."""
    if len(found) < 2:  # noqa: PLR2004 - nothing to choose from, and an answer may be long to compare
        return found[0] if found else None
    return min(found, key=lambda each: (isinstance(each, Missing), _content(each)))


def _credentials(claims: list[Located[Token]]) -> Evidence[tuple[Located[Token], ...]]:
    if not claims:
        # nothing that was not given can expire
        return replace(Missing.of(Reason.NOT_GIVEN, detail="credentials file (--creds)"), state=State.ABSENT)
    return Seen(tuple(claims), ", ".join(each.where for each in claims))


def _load_balancers(balancers: list[LoadBalancer], nodes: Iterable[Node]) -> Evidence[tuple[LoadBalancer, ...]]:
    if not balancers:
        return Missing.of(Reason.NOT_GIVEN, detail="load balancer configuration (--load-balancer)")
    placed = match_servers_to_nodes(balancers, nodes)
    return Seen(placed, ", ".join(each.path for each in placed))
