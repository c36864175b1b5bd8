"""Merge of evidence about the same node from several sources, by their order of trust.

- server name, cluster name, version: the running server, else nats.config;
- operator, system account: the running server (it is what replicates now), else nats.config;
- resolver preload: nats.config, no server tells it;
- JetStream on or off: off if nats.config has none or the server says off;
- configured routes: nats.config, else VARZ;
- accounts held: the files of the resolver (they survive a restart), else the server's list;
- account claims: the files, else the resolver pack for the accounts that the server's list names;
- streams: the server, else the directories, the log of the meta group and the listings of accounts;
- hosts and ports of its clients: see ``listeners``;
- TLS of routes, certificates: see ``certificates``;
- up or down: see ``server_state``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from itertools import chain

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble.addresses import RouteMap, split
from symphony_doctor.diagnosis.assemble.certificates import certificates, route_tls
from symphony_doctor.diagnosis.assemble.listeners import listeners_of
from symphony_doctor.diagnosis.assemble.members import is_unplaced
from symphony_doctor.diagnosis.assemble.missing_reasons import better_reason, missing_from_config
from symphony_doctor.diagnosis.assemble.node_data import NodeData, streams_of
from symphony_doctor.diagnosis.assemble.node_draft import NodeDraft, logged_name
from symphony_doctor.diagnosis.assemble.scope import RunScope
from symphony_doctor.diagnosis.assemble.server_state import (
    fading_servers,
    server_state_of,
    still_loading,
    without_server_answers,
)
from symphony_doctor.model.accounts import Account
from symphony_doctor.model.certificate import Certificate
from symphony_doctor.model.cluster import ConfiguredRoute, Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.effective import option_for
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing, Reason, Seen
from symphony_doctor.model.identity import Flaw, OperatorIdentity, Preloaded, Token
from symphony_doctor.model.jetstream import StreamListing
from symphony_doctor.model.server import Ping, RouteGreeting, Running, Server


class _Identity(Struct, frozen=True):
    server_name: str
    cluster_name: str


def merge_nodes(
    members: Iterable[NodeDraft],
    routes: RouteMap,
    probes: Mapping[str, Evidence[RouteGreeting]],
    shown: Mapping[str, Evidence[Certificate]],
    pack: Evidence[tuple[Token, ...]] | None,
    unreachable: Collection[str],
    scope: RunScope,
    listings: Iterable[StreamListing] = (),
) -> tuple[Node, ...]:
    """Complete each node with the values that several sources can supply, and return the nodes sorted by name.

    ``probes`` and ``shown`` are the greeting and the certificate at each route address. ``pack`` has the account JWTs
    that a resolver has sent. ``unreachable`` are the names of servers that did not answer through their peers' routes.
    """
    all_members = list(members)
    nodes = [member.node for member in all_members]
    server_names = {member.node.name: member.server_name for member in all_members}
    nodes_by_address = _nodes_by_address(all_members, routes)
    routed_servers = _servers_at_end_of_routes(nodes)
    # a route to a lost host stays open for a while, so an open route alone does not show that its server works
    servers_with_working_route = routed_servers.difference(unreachable, fading_servers(nodes))
    are_routes_unknown = not any(isinstance(node.routes, Seen) for node in nodes)
    does_any_server_answer = _does_any_server_answer(nodes, probes.values())
    # the streams and accounts on all nodes, computed once
    node_data = NodeData(nodes, listings)
    merged_nodes = []
    for node in nodes:
        addresses = _probed_addresses_of(node, nodes_by_address, probes)
        route_probes = [probes[address] for address in addresses]
        # whether the server is up. One that still loads its streams is not up yet, whatever else is known
        running = still_loading(node) or server_state_of(
            node,
            server_names[node.name],
            routed_servers,
            servers_with_working_route,
            route_probes,
            are_routes_unknown=are_routes_unknown,
            does_any_server_answer=does_any_server_answer,
            scope=scope,
        )
        has_route_tls = route_tls(node, route_probes)
        merged_node = replace(
            _with_merged_evidence(node, running, routes, pack, node_data, _identity(node, route_probes)),
            configured_routes=_configured_routes(node, routes, nodes_by_address, probes, shown),
            route_tls=has_route_tls,
            certificates=certificates(node, has_route_tls, [(address, shown[address]) for address in addresses]),
        )
        merged_nodes.append(merged_node)
    return tuple(sorted(merged_nodes, key=lambda node: node.name))


def _servers_at_end_of_routes(nodes: list[Node]) -> set[str]:
    """Return the names of the servers to which some node reports an open route."""
    open_routes = chain.from_iterable(node.routes.value for node in nodes if isinstance(node.routes, Seen))
    return {route.remote_name for route in open_routes}


def _probed_addresses_of(
    node: Node, nodes_by_address: Mapping[str, tuple[str, ...]], probed: Collection[str]
) -> list[str]:
    """Return the ``probed`` route addresses that can only be this node's. Any other address proves nothing about it."""
    return [address for address, names in nodes_by_address.items() if names == (node.name,) and address in probed]


def _does_any_server_answer(nodes: list[Node], route_probes: Iterable[Evidence[RouteGreeting]]) -> bool:
    if any(isinstance(node.greeting, Seen) or isinstance(node.server, Seen) for node in nodes):
        return True
    return any(isinstance(probe, Seen) for probe in route_probes)


def _nodes_by_address(members: list[NodeDraft], routes: RouteMap) -> dict[str, tuple[str, ...]]:
    """Return the names of the nodes that may be at each route address.

    ``routes`` has three kinds of address. Its ``targets`` belong to one certain node, and its ``shared`` addresses to
    one of several. At an ``expected`` address there is a node that is not identified yet. If its server has answered,
    its name is known. Otherwise it can be any node whose route address is unknown, preferably one that is named like
    the host.
    """
    nodes_by_address: dict[str, tuple[str, ...]] = {address: (name,) for address, name in routes.targets.items()}
    nodes_by_address |= routes.shared
    unplaced_names = _nodes_without_route_address(members, routes)
    for address, answering_name in routes.expected:
        if answering_name is not None:
            nodes_by_address[address] = (answering_name,)
        else:
            nodes_by_address[address] = _named_like(address, unplaced_names) or unplaced_names
    return nodes_by_address


def _nodes_without_route_address(members: list[NodeDraft], routes: RouteMap) -> tuple[str, ...]:
    """Return the nodes whose own route address is unknown, and whose name no server at a route address has sent."""
    answering_names = {name for _, name in routes.expected if name is not None}
    return tuple(
        member.node.name
        for member in members
        if member.node.name not in answering_names and is_unplaced(member, routes)
    )


def _named_like(address: str, names: tuple[str, ...]) -> tuple[str, ...]:
    """Return those ``names`` that equal an address, its host, or its host without the domain."""
    host, _ = split(address)
    short_host, _, _ = host.partition(".")
    return tuple(name for name in names if name in {address, host, short_host})


def _with_merged_evidence(
    node: Node,
    running: Evidence[Running],
    routes: RouteMap,
    pack: Evidence[tuple[Token, ...]] | None,
    node_data: NodeData,
    identity: Evidence[_Identity],
) -> Node:
    """Fill in the names, identity, accounts, streams, ports and version of a node, each from its most trusted source.

    For a node that is down, all failed queries first get that as their one reason.
    """
    if isinstance(running, Seen) and not running.value.up:
        node = without_server_answers(node, running.value)
    name = _server_name(node, identity)
    return replace(
        node,
        running=running,
        server_name=name,
        cluster_name=_cluster_name(node, identity),
        operator=_operator(node),
        system_account=_system_account(node),
        preload=_preload(node),
        jetstream_enabled=_jetstream_enabled(node),
        accounts=_accounts(node, node_data),
        account_claims=_account_claims(node, pack),
        streams=streams_of(node, name, running, node_data),
        listeners=listeners_of(node, name, routes),
        version=_version(node),
    )


def _identity(node: Node, probes: Iterable[Evidence[RouteGreeting]]) -> Evidence[_Identity]:
    """Return the names that a server reports of itself, in whichever way it was reached."""
    for report in (node.server, node.greeting, node.ping, *probes):
        if isinstance(report, Seen) and report.value.server_name:
            reported = report.value
            cluster_name = reported.cluster_name if isinstance(reported, Server | Ping) else reported.cluster
            return Seen(_Identity(reported.server_name, cluster_name), report.where)
    return NOT_ASKED


def _server_name(node: Node, identity: Evidence[_Identity]) -> Evidence[str]:
    """Return a node's server name from its server, else from nats.config, its log, or the routes of its peers."""
    if isinstance(identity, Seen):
        return Seen(identity.value.server_name, identity.where)
    if isinstance(node.nats_config, Seen) and node.nats_config.value.server_name:
        located = node.nats_config.value.server_name
        return Seen(located.value, located.where)
    if (logged := logged_name(node)) is not None:
        return Seen(logged, node.log.where)
    if isinstance(node.server_name, Seen):
        return node.server_name  # from the routes of its peers
    return better_reason(node.greeting, missing_from_config(node, "server_name"))


def _cluster_name(node: Node, identity: Evidence[_Identity]) -> Evidence[str]:
    """Return a node's cluster name from its server, else from nats.config, or the reason why it has none."""
    if isinstance(identity, Seen) and identity.value.cluster_name:
        return Seen(identity.value.cluster_name, identity.where)
    config = node.nats_config
    if isinstance(config, Seen) and config.value.cluster and config.value.cluster.name:
        located = config.value.cluster.name
        return Seen(located.value, located.where)
    if isinstance(node.greeting, Seen):
        return Missing.of(Reason.NOT_CLUSTERED, node.greeting.where)
    return better_reason(node.greeting, missing_from_config(node, "cluster.name"))


def _version(node: Node) -> Evidence[str]:
    if isinstance(node.server, Seen):
        return Seen(node.server.value.version, "VARZ")
    if isinstance(node.greeting, Seen):
        return Seen(node.greeting.value.version, node.greeting.where)
    if isinstance(node.ping, Seen):
        return Seen(node.ping.value.version, node.ping.where)
    return better_reason(node.server, node.greeting)


def _operator(node: Node) -> Evidence[OperatorIdentity]:
    """Return the operators that a node trusts: those of its running server, else the valid JWTs in nats.config."""
    if isinstance(node.server, Seen) and node.server.value.operator_keys:
        server = node.server.value
        return Seen(OperatorIdentity(server.operator_keys, server.operators), "VARZ")
    configured = _configured_operator(node)
    return configured if isinstance(configured, Seen) else better_reason(node.server, configured)


def _configured_operator(node: Node) -> Evidence[OperatorIdentity]:
    """Return the operators with a valid JWT in nats.config. If all JWTs are invalid, quote the flaw of the first."""
    entries = node.nats_config.value.operators if isinstance(node.nats_config, Seen) else ()
    if not entries:
        return missing_from_config(node, "operator")
    tokens = tuple(entry.value for entry in entries if isinstance(entry.value, Token))
    if tokens:
        where = next(entry.where for entry in entries if isinstance(entry.value, Token))
        return Seen(OperatorIdentity(tuple(token.subject for token in tokens), tokens), where)
    first = entries[0]
    if isinstance(first.value, Flaw) and first.value.is_unread:
        return Missing.of(Reason.NOT_READ, "the operator JWT", f"is unknown: {first.value.detail}")
    why = f"{first.value.reason}: {first.value.detail}" if isinstance(first.value, Flaw) else "no operator JWT"
    return Missing.of(Reason.INVALID, first.where, f"cannot read the operator in nats.config: {why}")


def _system_account(node: Node) -> Evidence[str]:
    """Return the system account of the running server, else the one that the node's nats.config leads to."""
    if isinstance(node.server, Seen) and node.server.value.system_account:
        return Seen(node.server.value.system_account, "VARZ")
    configured = _configured_system_account(node.nats_config.value) if isinstance(node.nats_config, Seen) else None
    if configured is not None:
        return configured
    return better_reason(node.server, missing_from_config(node, "system_account"))


def _configured_system_account(config: NatsConfig) -> Seen[str] | None:
    """Return the system account that a nats.config sets, else that in an operator's JWT; ``None`` if it is unknown."""
    if config.system_account:
        return Seen(config.system_account.value, config.system_account.where)
    if config.lacking("system_account") is not None:
        return None  # an unresolved variable or an unread include could set it, and would override the operator's JWT
    for operator in config.operators:
        if isinstance(operator.value, Token) and operator.value.system_account:
            return Seen(operator.value.system_account, operator.where)
    return None


def _preload(node: Node) -> Evidence[tuple[Preloaded, ...]]:
    if isinstance(node.nats_config, Seen):
        config = node.nats_config
        return config.value.lacking("resolver_preload") or Seen(config.value.preload, config.where)
    return missing_from_config(node, "resolver_preload")


def _jetstream_enabled(node: Node) -> Evidence[bool]:
    """Return whether a node has JetStream. It is off if either nats.config or the running server says so."""
    turned_off = _jetstream_turned_off_in_file(node)
    if turned_off is not None:
        return turned_off
    if isinstance(node.jetstream, Seen):
        return Seen(node.jetstream.value.enabled, "JSZ")
    if isinstance(node.greeting, Seen):
        return Seen(node.greeting.value.jetstream, node.greeting.where)
    # no server has answered, and the file does not turn it off
    config = node.nats_config
    if not isinstance(config, Seen):
        return better_reason(node.greeting, missing_from_config(node, "jetstream.enabled"))
    why_unresolved = config.value.lacking("jetstream.enabled")
    return why_unresolved if why_unresolved is not None else Seen(value=True, where=config.where)


def _jetstream_turned_off_in_file(node: Node) -> Seen[bool] | None:
    """Return the value false, with its place, if a node's nats.config turns JetStream off; otherwise ``None``.

    The file cannot turn it off if the doctor cannot resolve that setting, or if an option of the command line sets it.
    """
    config = node.nats_config
    if not isinstance(config, Seen) or config.value.lacking("jetstream.enabled") is not None:
        return None
    if option_for(node, "jetstream.enabled") is not None:
        return None
    block = config.value.jetstream
    if block is None:
        return Seen(value=False, where=config.where)
    return None if block.enabled else Seen(value=False, where=block.where)


def _configured_routes(
    node: Node,
    routes: RouteMap,
    nodes_by_address: Mapping[str, tuple[str, ...]],
    greeting_by_address: Mapping[str, Evidence[RouteGreeting]],
    certificate_by_address: Mapping[str, Evidence[Certificate]],
) -> Evidence[tuple[ConfiguredRoute, ...]]:
    """Return a node's configured routes, each with the nodes, the greeting and the certificate at its address.

    If neither nats.config nor the server shows the routes, return the reason.
    """
    listed = routes.listed.get(node.name)
    if listed is None:
        return better_reason(node.server, missing_from_config(node, "cluster.routes"))
    where = node.nats_config.where if isinstance(node.nats_config, Seen) else "VARZ"
    configured = tuple(
        ConfiguredRoute(
            route.address,
            route.where,
            nodes_by_address.get(route.address, ()),
            greeting_by_address.get(route.address, NOT_ASKED),
            certificate_by_address.get(route.address, NOT_ASKED),
        )
        for route in listed
    )
    return Seen(configured, where)


def _accounts(node: Node, node_data: NodeData) -> Evidence[frozenset[str]]:
    files = node.account_files
    if isinstance(files, Seen):
        return Seen(node_data.accounts(files.value), files.where)
    if isinstance(node.resolver_accounts, Seen):
        return node.resolver_accounts
    return better_reason(node.resolver_accounts, files)


def _account_claims(node: Node, pack: Evidence[tuple[Token, ...]] | None) -> Evidence[tuple[Account, ...]]:
    """Return the accounts of a node with their JWTs, from the valid files of its resolver.

    Without the files, the server lists only the keys of its accounts. Their JWTs then come from ``pack``, which has
    those that any resolver has sent.
    """
    files = node.account_files
    if isinstance(files, Seen):
        accounts = tuple(
            Account(file.account, file.token.name, file.token, files.where, file.name)
            for file in files.value
            if isinstance(file.token, Token)
        )
        return Seen(accounts, files.where, files.lacking)
    listed_keys = node.resolver_accounts
    # neither source gives the accounts, so return the more helpful of the two reasons
    if not isinstance(listed_keys, Seen) or pack is None:
        return better_reason(listed_keys, files)
    if isinstance(pack, Missing):
        return pack
    tokens = (token for token in pack.value if token.subject in listed_keys.value)
    return Seen(tuple(Account(token.subject, token.name, token, pack.where) for token in tokens), pack.where)
