"""Routes: every server reaches every other one, under one cluster name and names of their own."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import combinations, permutations
from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    ConfiguredRoute,
    DamagedFiles,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Node,
    Reason,
    Remedy,
    RequestEffect,
    Seen,
    SettingChange,
    Severity,
    Subject,
    check,
    is_address,
    known,
    on_each,
    will_be_clustered,
)
from symphony_doctor.internal_api import (
    about_members,
    instances_with_data,
    is_absent,
    is_unformed,
    items_of,
    namespace_of,
    node_finding,
    node_of,
    one_sample,
    require,
    separated_nodes,
)

from ..common.causes import DOWN, UNFORMED, anywhere, on_same_node
from ..common.route_pools import lacks_connections, route_ends
from ..common.route_targets import (
    address_of,
    are_connected,
    former_address,
    host_of,
    is_connected,
    is_dialled,
    is_loopback,
    is_misspelt,
    is_open,
    listen_address,
    targets_of,
    wrong_routes,
)
from ..common.unread import read_first
from ..common.wording import listing, related_nodes, verb
from ..remedies.commands import edit, probe_address, restart, set_key
from ..remedies.identities import join_instances
from ..remedies.routes import correct_route
from ..remedies.starting import bring_up

_INCONCLUSIVE_STATES = frozenset({EvidenceState.INTERRUPTED, EvidenceState.CONTRADICTORY})


@check(
    "RT001",
    name="cluster-name-mismatch",
    severity=Severity.ERROR,
    needs=(Kind.CLUSTER_NAME,),
    explained_by=(*on_same_node("CF006"), *UNFORMED),
    compares=True,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def cluster_name_mismatch(cluster: Cluster) -> Iterator[Finding | Gap]:
    """cluster.name differs between nodes, or is missing on one: their routes are refused.

    What it means: servers accept routes only from servers of the same cluster name (specification,
    Troubleshooting: Cluster not forming).

    How it is seen: the name in VARZ or in the greeting of the running server, else in nats.config.

    What else it could be: a directory of another cluster was given to --node.

    By hand: set cluster.name as on the other nodes and restart that node. A name must not contain spaces. If all files
    already have the same name, restart the nodes that still use another one.

    Verify: the log contains 'Cluster ready', and ROUTEZ of the node lists all others.
    """
    seen_names = yield from require(cluster, lambda node: node.cluster_name)
    # a file with an empty name lets no server start, which CF001 reports
    names = {node: seen for node, seen in seen_names.items() if seen.value}
    nameless_nodes = [node for node in cluster.nodes if is_absent(node.cluster_name)]
    distinct_names = {seen.value for seen in names.values()}
    if len(distinct_names) > 1 or (distinct_names and nameless_nodes):
        yield _cluster_name_finding(cluster, names, nameless_nodes)


def _cluster_name_finding(cluster: Cluster, names: dict[str, Seen[str]], nameless_nodes: list[Node]) -> Finding:
    """Return the finding for the nodes that have a wrong cluster name, or none.

    ``names`` has the cluster name in use, by node. The right name is the one in the files of all nodes, else the one
    that most nodes use. In a tie, the separated nodes are misnamed. If that does not decide it, all nodes are.
    """
    name_in_files = _name_in_all_files(cluster)
    separated = separated_nodes(cluster)
    right_name = (
        name_in_files
        or _most_common(seen.value for seen in names.values())
        or _most_common(seen.value for node, seen in names.items() if node not in separated)
    )
    nameless = [node.name for node in nameless_nodes]
    misnamed = [node for node, seen in names.items() if seen.value != right_name]
    nodes = sorted(misnamed + nameless)
    fault = "a different cluster name" if misnamed else "no cluster name"
    expected = right_name or "the same on all nodes"
    if name_in_files is None:
        repair = _name_cluster(cluster, nodes, right_name)
    else:
        repair = restart(nodes, f"nats.config already contains {name_in_files}, but the server still uses the old name")
    return node_finding(
        title=f"{listing(nodes)} {verb(len(nodes), 'has', 'have')} {fault}",
        detail="Servers accept routes only from servers with the same cluster name.",
        subject=Subject("cluster", "cluster.name"),
        from_settings=("cluster.name",),
        nodes=nodes,
        evidence=_cluster_name_evidence(names, nameless_nodes, expected),
        # A node that runs alone loses its own streams when it joins. So if the store of a nameless node was not read,
        # the remedy is to read it, instead of the repair
        remedies=read_first(cluster, Kind.STORE, "which data it has", nameless) or repair,
    )


def _cluster_name_evidence(
    names: dict[str, Seen[str]], nameless_nodes: list[Node], expected: str
) -> tuple[EvidenceEntry, ...]:
    """Return an entry for each node that has a cluster name, and then for each node that has none."""
    with_name = [EvidenceEntry(node, seen.where, expected, seen.value) for node, seen in sorted(names.items())]
    without_name = [
        EvidenceEntry(node.name, node.cluster_name.where, expected, "no cluster name") for node in nameless_nodes
    ]
    return (*with_name, *without_name)


def _most_common(names: Iterable[str]) -> str | None:
    """Return the name that occurs more often than any other one; ``None`` in a tie."""
    counts = Counter(names)
    highest_count = max(counts.values(), default=0)
    winners = [name for name, count in counts.items() if count == highest_count]
    return winners[0] if len(winners) == 1 else None


def _name_in_all_files(cluster: Cluster) -> str | None:
    """Return the name that stands in the nats.config of every node; ``None`` where there is no such name."""
    blocks = [node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None for node in cluster.nodes]
    names = {block.name.value if block is not None and block.name is not None else None for block in blocks}
    return (names.pop() or None) if len(names) == 1 else None


def _name_cluster(cluster: Cluster, nodes: list[str], name: str | None) -> Remedy:
    """Return the remedy that gives some nodes a cluster name. If ``name`` is ``None``, the operator chooses it."""
    configs = (node_of(cluster, node).configured("cluster") for node in nodes)
    if name is not None and all(isinstance(config, Seen) and config.value.cluster is None for config in configs):
        change = f"add the cluster block, with the name {name}, a listen address and a route to each other node"
        return edit("nats.config", nodes, change)
    if name is None:
        return edit("nats.config", nodes, "set cluster.name to one name for all nodes")
    return set_key(nodes, "cluster.name", name)


@one_sample("only an operator changes a setting")
@check(
    "RT002",
    name="route-missing",
    severity=Severity.WARNING,
    needs=(Kind.CONFIGURED_ROUTES,),
    explained_by=(*on_same_node("CF006", "RT001", "RT003", "RT005"), *anywhere("RT013"), *UNFORMED),
    affects_requests=RequestEffect.NONE,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def route_missing(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node has no configured route to another node of the cluster.

    What it means: the two nodes discover each other only through a third node. If that node is down during a restart,
    they do not connect. If there is no chain of routes between two nodes, the cluster is split, which is an error. It
    is also an error if the two nodes have discovered each other but do not connect. A third node sends them an IP
    address, and their certificates may contain only host names. One route to a load balancer, or to a name for all
    nodes, is not enough. It can lead a server to itself, and the server then stops trying. A single instance with data
    needs `symphony-doctor join` instead of routes: see DL001.

    How it is seen: cluster.routes in nats.config, or the URLs in VARZ; the doctor matches each address to a node by the
    server name at that address, by the port, or by the host.

    What else it could be: the route exists, but the doctor cannot match its address to the node.

    By hand: add the route and restart the node while the others are up. Do not use a reload: it also adds the route,
    but the server then stops fetching missing account JWTs until it restarts.

    Verify: `symphony-doctor run` shows no RT002.
    """
    routes_by_node, gaps = known(cluster, lambda node: node.configured_routes)
    yield from gaps
    instances = instances_with_data(cluster) if cluster.size > 1 and is_unformed(cluster) else []
    if instances and not any(will_be_clustered(node, cluster) for node in instances):
        yield _not_joined(cluster, instances)
        return
    # if all nodes list only one and the same address, a single finding replaces those for each pair
    balancer_address = _only_shared_address(routes_by_node)
    if balancer_address is not None:
        yield _through_balancer(cluster, balancer_address, routes_by_node)
        return
    # the sets of nodes that chains of configured routes join; they are unknown unless the routes of all nodes are known
    groups = _configured_groups(cluster) if not gaps else []
    for node in cluster.nodes:
        if node.name in routes_by_node:
            yield from _missing_route_findings(cluster, node, routes_by_node[node.name], groups)


def _not_joined(cluster: Cluster, instances: list[Node]) -> Finding:
    """Return the finding for single ``instances`` with data, beside other nodes. Routes alone would cost that data."""
    names = [node.name for node in instances]
    return node_finding(
        title=f"{listing(node.name for node in cluster.nodes)} are not a cluster yet",
        detail=f"{listing(names)} {verb(len(names), 'is a single instance', 'are single instances')}. Do not add a "
        "cluster block by hand: a server that starts with it deletes the streams that it has stored alone.",
        subject=Subject("cluster", "routes"),
        nodes=names,
        evidence=(
            EvidenceEntry(node.name, node.nats_config.where, "a route to each other node", "no routes")
            for node in instances
        ),
        remedies=join_instances(cluster, names),
        severity=Severity.ERROR,
        is_independent=True,
    )


def _missing_route_findings(
    cluster: Cluster, node: Node, routes: Seen[tuple[ConfiguredRoute, ...]], groups: list[tuple[str, ...]]
) -> Iterator[Finding]:
    """Yield a finding for each other node to which none of the configured ``routes`` of ``node`` leads.

    ``groups`` are the sets of nodes that chains of configured routes join. They show whether the cluster is split.
    """
    _, nodes_without_route = wrong_routes(cluster, node)
    for other in nodes_without_route:
        address = address_of(cluster, other) or listen_address(cluster, other)
        listed = ", ".join(route.address for route in routes.value) or "no routes"
        detail, severity = _consequence(cluster, node, node_of(cluster, other), groups)
        yield node_finding(
            title=f"The configuration of {node.name} lists no route to {other}",
            detail=f"It is missing in cluster.routes. {detail}",
            subject=Subject("route", f"{node.name} -> {other}"),
            evidence=EvidenceEntry(node.name, routes.where, f"a route to {address or other}", listed),
            remedies=_add_route(node.name, other, address),
            severity=severity,
        )


def _only_shared_address(routes_by_node: dict[str, Seen[tuple[ConfiguredRoute, ...]]]) -> str | None:
    """Return the only route address of several nodes if it is not that of a single node, as with a load balancer."""
    distinct_routes: set[tuple[str, tuple[str, ...]]] = set()
    for routes in routes_by_node.values():
        distinct_routes.update((route.address, route.targets) for route in routes.value)
    do_all_have_routes = all(routes.value for routes in routes_by_node.values())
    if len(distinct_routes) != 1 or len(routes_by_node) == 1 or not do_all_have_routes:
        return None
    address, targets = distinct_routes.pop()
    return address if len(targets) != 1 else None


def _consequence(
    cluster: Cluster, node: Node, other: Node, groups: list[tuple[str, ...]]
) -> tuple[str, Severity | None]:
    """Return the detail and the severity for a route to ``other`` that the configuration of ``node`` lacks.

    ``groups`` are the nodes that chains of configured routes join. It is an error if the two nodes are in different
    groups, or fail to connect. Otherwise the severity is ``None``, which is the check's default.
    """
    are_in_different_groups = any(node.name in group and other.name not in group for group in groups)
    if are_in_different_groups:
        return _describe_split(node, other), Severity.ERROR
    # the nodes know each other through a third one, but have failed to connect
    if _never_met(cluster, node, other.name):
        return (
            "The two nodes are not connected, and neither lists the other. A third node sends them only IP addresses, "
            "which their certificates may not contain."
        ), Severity.ERROR
    if any(node.name in route.targets for route in items_of(other.configured_routes)):
        return f"{other.name} lists a route to {node.name}, so their connection depends on that one route.", None
    if not isinstance(other.configured_routes, Seen):
        return f"Unless {other.name} lists a route to {node.name}, they meet only while a third node is up.", None
    return f"{node.name} finds {other.name} only while a third node is up.", None


def _describe_split(node: Node, other: Node) -> str:
    """Say what it means that no chain of configured routes joins two nodes, given the routes that they have open."""
    if are_connected(node, other):
        return "The nodes are connected now, but no chain of configured routes joins them."
    if isinstance(node.routes, Seen) or isinstance(other.routes, Seen):
        return "The configured routes do not connect all nodes, so the cluster is split."
    return "The configured routes do not connect all nodes, so the cluster cannot form from them."


def _through_balancer(cluster: Cluster, address: str, routes: dict[str, Seen[tuple[ConfiguredRoute, ...]]]) -> Finding:
    """Return the finding for nodes whose only configured route is one shared ``address``, such as a load balancer.

    It is an error if connections between the nodes are missing already.
    """
    is_split = _are_connections_missing(cluster)
    consequence = "Connections are missing now." if is_split else "The cluster can split at any restart."
    return node_finding(
        title=f"The configurations list no routes between the nodes, only to {address}",
        detail="A load balancer or a name for all nodes can lead a server to itself, and the server then stops trying. "
        + consequence,
        subject=Subject("route", address),
        evidence=(
            EvidenceEntry(node, seen.value[0].where, "a route to each other node", address)
            for node, seen in routes.items()
        ),
        remedies=edit(
            "nats.config", routes, f"replace {address} in cluster.routes with the address of each other node"
        ),
        severity=Severity.ERROR if is_split else None,
        # earlier releases reported each pair of nodes, and mutes of those findings still apply
        former_subjects=tuple(Subject("route", f"{first} -> {second}") for first, second in permutations(routes, 2)),
    )


def _are_connections_missing(cluster: Cluster) -> bool:
    """Tell whether two servers that report their routes are not connected, or a route lacks part of its pool."""
    reporting = [node for node in cluster.nodes if isinstance(node.routes, Seen)]
    are_all_connected = all(are_connected(first, second) for first, second in combinations(reporting, 2))
    is_any_pool_incomplete = any(lacks_connections(cluster, pair) for pair in route_ends(cluster))
    return not are_all_connected or is_any_pool_incomplete


def _never_met(cluster: Cluster, node: Node, name: str) -> bool:
    """Tell whether two servers that are up are not connected, while neither is configured with a route to the other."""
    other = node_of(cluster, name)
    _, nodes_without_route = wrong_routes(cluster, other)
    return (
        node.is_up
        and other.is_up
        and isinstance(node.routes, Seen)
        and isinstance(other.routes, Seen)
        and not are_connected(node, other)
        and node.name in nodes_without_route
    )


def _add_route(node: str, other: str, address: str | None) -> Remedy:
    if address is None:
        return edit("nats.config", (node,), f"add a route to {other} in cluster.routes")
    route = f"nats-route://{address}"
    setting = SettingChange("cluster.routes", "add", route)
    return edit("nats.config", (node,), f"add {route} to cluster.routes", setting=setting, is_choice=False)


def _configured_groups(cluster: Cluster) -> list[tuple[str, ...]]:
    """Return the groups of nodes that chains of configured routes join."""
    names = frozenset(node.name for node in cluster.nodes)
    ends = {node.name: names & {node.name, *targets_of(items_of(node.configured_routes))} for node in cluster.nodes}
    return related_nodes(ends)


class _FailingRoute(NamedTuple):
    """A configured route of ``node``, and why the doctor could not connect to its address."""

    node: str
    route: ConfiguredRoute
    failure: Missing


@about_members
@check(
    "RT003",
    name="route-unreachable",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.CONFIGURED_ROUTES,),
    explained_by=(*DOWN, *on_same_node("RT007", "RT004", "DL001")),
)
def route_unreachable(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The address of a route is unreachable or is not a route port.

    What it means: the servers with this route cannot connect to that node (specification, Troubleshooting: Cluster not
    forming; Node won't rejoin).

    How it is seen: the doctor connects to every configured route and reads the greeting. It does not report a route
    that is open between the servers, unless the server at the other end is down. Servers notice an unreachable host
    late. If a name does not resolve, but the node responds at the address in other routes, the finding is a warning.
    So is a node that listens for routes only on a loopback address, but has connected to the others itself.

    What else it could be: a firewall between the doctor and the node, but not between the nodes; use system-account
    credentials, so that the doctor can compare ROUTEZ. Or a host name that exists only in the hosts file of that node.

    By hand: if the node is down, start it. Otherwise correct the host or port in cluster.routes, and open the port in
    firewalls and security groups.

    Verify: `nc -vz HOST PORT` from each other node, and `symphony-doctor run`.
    """
    routes_by_node = yield from require(cluster, lambda node: node.configured_routes)
    # a node that listens only on loopback gets one finding, instead of one for each route to it
    loopback_nodes = set()
    for node in cluster.nodes:
        if finding := _listens_locally(cluster, node):
            loopback_nodes.add(node.name)
            yield finding
    failing_by_address: dict[str, list[_FailingRoute]] = {}
    for node in cluster.nodes:
        for route in items_of(node.configured_routes):
            problem = _judge_route(cluster, node, route, loopback_nodes)
            if isinstance(problem, Gap):
                yield problem
            elif problem is not None:
                failing_by_address.setdefault(route.address, []).append(problem)
    for _, failing_routes in sorted(failing_by_address.items()):
        yield _unreachable_finding(cluster, failing_routes, has_unread_nodes=len(routes_by_node) < cluster.size)


def _judge_route(
    cluster: Cluster, node: Node, route: ConfiguredRoute, loopback_nodes: set[str]
) -> _FailingRoute | Gap | None:
    """Judge a configured route by its probe, which is the doctor's own connection to the address of the route.

    Return the route if it is broken, a gap if the probe proves nothing, and ``None`` if there is nothing to report.
    """
    probe = route.probe
    if isinstance(probe, Seen):
        return None  # the address responds
    if _has_other_finding(cluster, node, route, loopback_nodes):
        return None  # another finding reports that the target listens only on loopback, or has a new address
    if probe.state is EvidenceState.NOT_ASKED:
        return Gap(node.name, probe)
    if not _is_needed_and_broken(cluster, node, route):
        return None  # the servers are connected, so only the doctor cannot reach the address
    if probe.state in _INCONCLUSIVE_STATES or _is_overloaded(cluster, route, probe):
        # an interrupted probe, or a server that is too slow for any request, does not show a broken route
        return Gap(node.name, probe)
    return _FailingRoute(node.name, route, probe)


def _has_other_finding(cluster: Cluster, node: Node, route: ConfiguredRoute, loopback_nodes: set[str]) -> bool:
    """Tell whether a route leads to a node that listens only on loopback, or to a node's former address (RT005)."""
    former_route, _ = former_address(cluster, node) or (None, None)
    return route == former_route or not loopback_nodes.isdisjoint(route.targets)


def _is_needed_and_broken(cluster: Cluster, node: Node, route: ConfiguredRoute) -> bool:
    """Tell whether a route that the doctor cannot reach is also a problem for the server of ``node``.

    It is not if the servers are connected all the same, unless its host is misspelt.
    """
    if node.name in route.targets:
        return False  # a server closes the route to itself anyway
    if not route.targets:
        stray_routes, nodes_without_route = wrong_routes(cluster, node)
        may_be_meant_for_a_node = route in stray_routes and bool(nodes_without_route)
        if not may_be_meant_for_a_node:
            return False  # RT005 judges a route to no node while every node has its route
    return not is_open(cluster, node.name, route) or is_misspelt(cluster, node.name, route)


def _unreachable_finding(cluster: Cluster, failing_routes: list[_FailingRoute], *, has_unread_nodes: bool) -> Finding:
    """Return the finding for the routes to one unreachable address. It is a warning if all of them are still open.

    If the node at that address is down, the remedy is to start it. Otherwise it is to test or correct the address.
    """
    first = failing_routes[0]
    address = first.route.address
    # the nodes that may be at this address
    targets = first.route.targets
    dialling_nodes = tuple(failing.node for failing in failing_routes)
    is_target_down = bool(targets) and all(node_of(cluster, target).is_down for target in targets)
    target_name = " or ".join(targets) or "an unknown node"
    if is_target_down:
        title = f"{target_name} is down: its route port at {address} is unreachable"
        remedies = bring_up(cluster, targets)
    else:
        title = f"The route to {target_name} at {address} is unreachable"
        remedies = _probe_or_correct(cluster, first.route, dialling_nodes)
    nodes = _nodes_to_blame(dialling_nodes, targets, is_target_down=is_target_down, has_unread_nodes=has_unread_nodes)
    # a route that the servers opened earlier can still work, although its address is unreachable
    are_all_open = all(is_open(cluster, failing.node, failing.route) for failing in failing_routes)
    return node_finding(
        title=title,
        detail=f"{first.failure.why}. {listing(dialling_nodes)} {verb(len(failing_routes), 'has', 'have')} this route.",
        subject=Subject("route", address),
        nodes=nodes,
        evidence=(
            EvidenceEntry(name, route.where, "a reachable route port", failure.why)
            for name, route, failure in failing_routes
        ),
        remedies=remedies,
        severity=Severity.WARNING if are_all_open else None,
    )


def _nodes_to_blame(
    dialling_nodes: tuple[str, ...], targets: tuple[str, ...], *, is_target_down: bool, has_unread_nodes: bool
) -> tuple[str, ...]:
    """Choose which end of an unreachable route its finding is about.

    It is the target if that is down or several nodes fail to reach it. Otherwise it is the dialling node. If some nodes
    were not read, they may fail to reach the target too, so both ends are named.
    """
    if targets and (is_target_down or len(dialling_nodes) > 1):
        return targets
    if has_unread_nodes:
        return (*dialling_nodes, *targets)
    return dialling_nodes


class _RouteListener(NamedTuple):
    """The host and the port on which a server listens for routes. With ``is_name``, the host is a DNS name."""

    host: str
    port: int | None
    where: str
    is_name: bool = False


def _listens_locally(cluster: Cluster, node: Node) -> Finding | None:
    """Return the finding for a node whose route port is open only to its own machine, while others dial it."""
    listener = _possible_loopback_listener(node)
    if listener is None:
        return None
    others = [other for other in cluster.nodes if other is not node]
    refused_nodes = tuple(dict.fromkeys(other.name for other in others if _is_refused_by(other, node)))
    if not refused_nodes:
        return None
    if listener.is_name and any(is_dialled(other, node) for other in others):
        return None  # a server has connected, so the name is not a loopback address
    return _loopback_finding(cluster, node, listener, refused_nodes)


def _possible_loopback_listener(node: Node) -> _RouteListener | None:
    """Return where a node listens for routes if that is, or may be, a loopback address; else ``None``.

    A host name may be a loopback address, because Debian gives a machine's own name the address 127.0.1.1. If the
    server reports the address and nats.config sets one too, they must agree: for a server in a container, the file that
    the doctor has read can be about other addresses.
    """
    configured = _configured_listener(node)
    listener = _reported_listener(node) or configured
    if listener is None:
        return None
    if listener.is_name:
        does_file_agree = configured is None or configured.host == listener.host
    elif is_loopback(listener.host):
        does_file_agree = configured is None or is_loopback(configured.host)
    else:
        return None
    return listener if does_file_agree else None


def _reported_listener(node: Node) -> _RouteListener | None:
    """Return where the running server listens for routes, or ``None`` if it has not reported that."""
    if not isinstance(node.server, Seen):
        return None
    host = node.server.value.cluster_host
    is_name = bool(host) and not is_address(host) and not is_loopback(host)
    return _RouteListener(host, node.server.value.cluster_port, node.server.where, is_name)


def _configured_listener(node: Node) -> _RouteListener | None:
    """Return the route address in a node's nats.config, or ``None``. A host name in the file never sets ``is_name``."""
    cluster_block = node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None
    if cluster_block is None or cluster_block.listen is None:
        return None
    listen = cluster_block.listen
    return _RouteListener(listen.host or "", listen.port, listen.where)


def _is_refused_by(node: Node, target: Node) -> bool:
    """Tell whether a node has a route to an outside address of ``target``, whose host responds but does not listen."""
    return any(
        target.name in route.targets
        and isinstance(route.probe, Missing)
        and route.probe.reason is Reason.REFUSED
        and not is_loopback(host_of(route.address))
        for route in items_of(node.configured_routes)
    )


def _loopback_finding(
    cluster: Cluster, node: Node, listener: _RouteListener, refused_nodes: tuple[str, ...]
) -> Finding:
    """Return the finding for a route port on loopback. It is a warning if the node has dialled the others itself."""
    has_routes = is_connected(cluster, node)
    detail = f"{listing(refused_nodes)} cannot connect to it. "
    if has_routes:
        detail += (
            f"It is in the cluster only because it has connected to the others; when they restart, {node.name} can be "
            "missing."
        )
    else:
        detail += "The cluster will not form if other nodes listen in the same way."
    if listener.is_name and not namespace_of(cluster, node.name):
        detail += f" The /etc/hosts of {node.name} probably gives {listener.host} a loopback address."
    settings = node.nats_config.value.settings if isinstance(node.nats_config, Seen) else ()
    if any(setting.key == "cluster.host" for setting in settings):
        remedy = set_key((node.name,), "cluster.host", "0.0.0.0")  # noqa: S104 - an advice
    else:
        remedy = set_key((node.name,), "cluster.listen", f"0.0.0.0:{listener.port}")
    actual = f"{listener.host}:{listener.port}"
    return node_finding(
        title=f"{node.name} accepts routes only from its own machine: it listens on {listener.host}",
        detail=detail,
        evidence=EvidenceEntry(node.name, listener.where, "an address that the other nodes can reach", actual),
        remedies=remedy,
        severity=Severity.WARNING if has_routes else None,
    )


def _probe_or_correct(cluster: Cluster, route: ConfiguredRoute, nodes: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Correct the route if the right address is known, else look whether the port can be reached."""
    inspection = Remedy(
        f"Check from {nodes[0]} whether the port is reachable", on_each(nodes[:1], probe_address(route.address))
    )
    if correction := correct_route(cluster, route, nodes):
        return correction, inspection
    read_files = read_first(cluster, Kind.NATS_CONFIG, "the right address")
    packet_filter = "a NetworkPolicy" if namespace_of(cluster, nodes[0]) else "a firewall"
    return *read_files, replace(inspection, title=f"{inspection.title}, or {packet_filter} blocks it")


def _is_overloaded(cluster: Cluster, route: ConfiguredRoute, probe: Missing) -> bool:
    """Tell whether a route port times out, like all requests to its running server. The route may then be open."""
    targets = [node for node in map(cluster.node, route.targets) if node is not None]
    return (
        probe.reason is Reason.NO_RESPONSE
        and bool(targets)
        and all(
            node.is_up and isinstance(node.routes, Missing) and node.routes.state is EvidenceState.TIMED_OUT
            for node in targets
        )
    )
