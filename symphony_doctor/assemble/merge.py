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
- up or down: see ``running``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.assemble.addresses import RouteMap, split
from symphony_doctor.assemble.certificates import certificates, route_tls
from symphony_doctor.assemble.listeners import listeners_of
from symphony_doctor.assemble.members import is_unplaced
from symphony_doctor.assemble.missing_reasons import better_reason, missing_from_config
from symphony_doctor.assemble.node_data import NodeData, streams_of
from symphony_doctor.assemble.node_draft import NodeDraft, logged_name
from symphony_doctor.assemble.scope import Scope
from symphony_doctor.assemble.server_state import fading_servers, server_state_of, still_loading, without_server_answers
from symphony_doctor.model.accounts import Account
from symphony_doctor.model.certificate import Certificate
from symphony_doctor.model.cluster import ConfiguredRoute, Node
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
    scope: Scope,
    listings: Iterable[StreamListing] = (),
) -> tuple[Node, ...]:
    """Return the nodes, sorted by name, with everything that is merged from several sources.

    ``unreachable`` are the names of servers that did not answer by way of those that have a route to them.
    """
    everyone = list(members)
    nodes = [member.node for member in everyone]
    server_names = {member.node.name: member.server_name for member in everyone}
    targets = _targets(everyone, routes)
    routed = {route.remote_name for node in nodes if isinstance(node.routes, Seen) for route in node.routes.value}
    heard = routed.difference(unreachable, fading_servers(nodes))
    nobody_asked = not any(isinstance(node.routes, Seen) for node in nodes)
    answering_any = any(isinstance(each, Seen) for node in nodes for each in (node.greeting, node.server))
    answering_any |= any(isinstance(each, Seen) for each in probes.values())
    believed = []
    held = NodeData(nodes, listings)
    for node in nodes:
        there = [address for address, names in targets.items() if names == (node.name,) and address in probes]
        route_probes = [probes[address] for address in there]
        running = still_loading(node) or server_state_of(
            node,
            server_names[node.name],
            routed,
            heard,
            route_probes,
            nobody_asked=nobody_asked,
            answering_any=answering_any,
            scope=scope,
        )
        encrypted = route_tls(node, route_probes)
        believed.append(
            replace(
                _merged(node, running, routes, pack, held, _identity(node, route_probes)),
                configured_routes=_configured_routes(node, routes, targets, probes, shown),
                route_tls=encrypted,
                certificates=certificates(node, encrypted, [(address, shown[address]) for address in there]),
            )
        )
    return tuple(sorted(believed, key=lambda node: node.name))


def _targets(members: list[NodeDraft], routes: RouteMap) -> dict[str, tuple[str, ...]]:
    """Return the nodes at each address, those that are only expected there included."""
    targets: dict[str, tuple[str, ...]] = {address: (name,) for address, name in routes.targets.items()}
    targets |= routes.shared
    answering = {name for _, name in routes.expected if name is not None}
    unplaced = tuple(
        member.node.name for member in members if member.node.name not in answering and is_unplaced(member, routes)
    )
    for address, name in routes.expected:
        own = tuple(
            each for each in unplaced if each in {address, split(address)[0], split(address)[0].partition(".")[0]}
        )
        targets[address] = (name,) if name is not None else own or unplaced
    return targets


def _merged(
    node: Node,
    running: Evidence[Running],
    routes: RouteMap,
    pack: Evidence[tuple[Token, ...]] | None,
    node_data: NodeData,
    identity: Evidence[_Identity],
) -> Node:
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
    for each in (node.server, node.greeting, node.ping, *probes):
        if isinstance(each, Seen) and (identity := each.value).server_name:
            cluster = identity.cluster_name if isinstance(identity, Server | Ping) else identity.cluster
            return Seen(_Identity(identity.server_name, cluster), each.where)
    return NOT_ASKED


def _server_name(node: Node, identity: Evidence[_Identity]) -> Evidence[str]:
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
    if isinstance(node.server, Seen) and node.server.value.operator_keys:
        server = node.server.value
        return Seen(OperatorIdentity(server.operator_keys, server.operators), "VARZ")
    if isinstance(node.nats_config, Seen):
        located = [each for each in node.nats_config.value.operators if isinstance(each.value, Token)]
        tokens = tuple(each.value for each in located if isinstance(each.value, Token))
        if tokens:
            return Seen(OperatorIdentity(tuple(token.subject for token in tokens), tokens), located[0].where)
        if node.nats_config.value.operators:
            first = node.nats_config.value.operators[0]
            why = f"{first.value.reason}: {first.value.detail}" if isinstance(first.value, Flaw) else "no operator JWT"
            unread = Missing.of(Reason.INVALID, first.where, f"cannot read the operator in nats.config: {why}")
            return better_reason(node.server, unread)
    return better_reason(node.server, missing_from_config(node, "operator"))


def _system_account(node: Node) -> Evidence[str]:
    if isinstance(node.server, Seen) and node.server.value.system_account:
        return Seen(node.server.value.system_account, "VARZ")
    if isinstance(node.nats_config, Seen):
        config = node.nats_config.value
        if config.system_account:
            return Seen(config.system_account.value, config.system_account.where)
        for each in config.operators if config.lacking("system_account") is None else ():
            if isinstance(each.value, Token) and each.value.system_account:
                return Seen(each.value.system_account, each.where)
    return better_reason(node.server, missing_from_config(node, "system_account"))


def _preload(node: Node) -> Evidence[tuple[Preloaded, ...]]:
    if isinstance(node.nats_config, Seen):
        config = node.nats_config
        return config.value.lacking("resolver_preload") or Seen(config.value.preload, config.where)
    return missing_from_config(node, "resolver_preload")


def _jetstream_enabled(node: Node) -> Evidence[bool]:
    config = node.nats_config
    unknown = config.value.lacking("jetstream.enabled") if isinstance(config, Seen) else None
    if isinstance(config, Seen) and unknown is None and option_for(node, "jetstream.enabled") is None:
        block = config.value.jetstream
        if block is None:
            return Seen(value=False, where=config.where)
        if not block.enabled:
            return Seen(value=False, where=block.where)
    if isinstance(node.jetstream, Seen):
        return Seen(node.jetstream.value.enabled, "JSZ")
    if isinstance(node.greeting, Seen):
        return Seen(node.greeting.value.jetstream, node.greeting.where)
    if unknown is not None:
        return unknown
    if isinstance(config, Seen):
        return Seen(value=True, where=config.where)
    return better_reason(node.greeting, missing_from_config(node, "jetstream.enabled"))


def _configured_routes(
    node: Node,
    routes: RouteMap,
    targets: Mapping[str, tuple[str, ...]],
    probes: Mapping[str, Evidence[RouteGreeting]],
    shown: Mapping[str, Evidence[Certificate]],
) -> Evidence[tuple[ConfiguredRoute, ...]]:
    listed = routes.listed.get(node.name)
    if listed is None:
        return better_reason(node.server, missing_from_config(node, "cluster.routes"))
    where = node.nats_config.where if isinstance(node.nats_config, Seen) else "VARZ"
    found = tuple(
        ConfiguredRoute(
            each.address,
            each.where,
            targets.get(each.address, ()),
            probes.get(each.address, NOT_ASKED),
            shown.get(each.address, NOT_ASKED),
        )
        for each in listed
    )
    return Seen(found, where)


def _accounts(node: Node, node_data: NodeData) -> Evidence[frozenset[str]]:
    files = node.account_files
    if isinstance(files, Seen):
        return Seen(node_data.accounts(files.value), files.where)
    if isinstance(node.resolver_accounts, Seen):
        return node.resolver_accounts
    return better_reason(node.resolver_accounts, files)


def _account_claims(node: Node, pack: Evidence[tuple[Token, ...]] | None) -> Evidence[tuple[Account, ...]]:
    files = node.account_files
    if isinstance(files, Seen):
        return Seen(
            tuple(
                Account(file.account, file.token.name, file.token, files.where, file.name)
                for file in files.value
                if isinstance(file.token, Token)
            ),
            files.where,
            files.lacking,
        )
    held = node.resolver_accounts
    if isinstance(held, Seen) and isinstance(pack, Seen):
        return Seen(
            tuple(
                Account(token.subject, token.name, token, pack.where)
                for token in pack.value
                if token.subject in held.value
            ),
            pack.where,
        )
    if isinstance(held, Seen) and isinstance(pack, Missing):
        return pack
    return better_reason(held, files)
