"""Routes: every server reaches every other one, under one cluster name and names of their own."""

from __future__ import annotations

from collections import Counter
from itertools import combinations, permutations

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    ConfiguredRoute,
    DamagedFiles,
    EvidenceEntry,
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
    State,
    Subject,
    check,
    is_address,
    known,
    on_each,
)
from symphony_doctor.internal_api import is_absent, items_of, namespace_of, node_finding, node_of, one_sample, require

from ..common.causes import DOWN, anywhere, on_same_node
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
    wrong_routes,
)
from ..common.unread import read_first
from ..common.wording import listing, related_nodes, verb
from ..remedies.commands import edit, probe_address, restart, set_key
from ..remedies.routes import correct_route
from ..remedies.starting import bring_up

_UNDECIDED = frozenset({State.INTERRUPTED, State.CONTRADICTORY})


@check(
    "RT001",
    name="cluster-name-mismatch",
    severity=Severity.ERROR,
    needs=(Kind.CLUSTER_NAME,),
    explained_by=on_same_node("CF006"),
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
    values = yield from require(cluster, lambda node: node.cluster_name)
    # a file with an empty name lets no server start, which CF001 reports
    names = {node: seen.value for node, seen in values.items() if seen.value}
    without = [node for node in cluster.nodes if is_absent(node.cluster_name)]
    if not names or (len(set(names.values())) == 1 and not without):
        return
    counted = Counter(names.values()).most_common()
    tied = len(counted) > 1 and counted[0][1] == counted[1][1]
    written = _written(cluster)
    usual = written or (None if tied else counted[0][0])
    odd = sorted([*(node for node, name in names.items() if name != usual), *(node.name for node in without)])
    expected = usual or "the same on all nodes"
    yield node_finding(
        title=f"{listing(odd)} {verb(len(odd), 'has', 'have')} "
        + ("no cluster name" if len(odd) == len(without) else "a different cluster name"),
        detail="Servers accept routes only from servers with the same cluster name.",
        subject=Subject("cluster", "cluster.name"),
        from_settings=("cluster.name",),
        nodes=odd,
        evidence=(
            *(EvidenceEntry(node, values[node].where, expected, name) for node, name in sorted(names.items())),
            *(EvidenceEntry(node.name, node.cluster_name.where, expected, "no cluster name") for node in without),
        ),
        # a node that runs alone loses its own streams when it joins
        remedies=read_first(cluster, Kind.STORE, "which data it has", [node.name for node in without])
        or (
            _name_cluster(cluster, odd, usual)
            if written is None
            else restart(odd, f"nats.config already contains {written}, but the server still uses the old name")
        ),
    )


def _written(cluster: Cluster) -> str | None:
    """Return the name that stands in the nats.config of every node; ``None`` where there is no such name."""
    blocks = [node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None for node in cluster.nodes]
    names = {block.name.value if block is not None and block.name is not None else None for block in blocks}
    return (names.pop() or None) if len(names) == 1 else None


def _name_cluster(cluster: Cluster, nodes: list[str], name: str | None) -> Remedy:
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
    explained_by=(*on_same_node("CF006", "RT001", "RT003", "RT005"), *anywhere("RT013")),
    affects_requests=RequestEffect.NONE,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def route_missing(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node has no configured route to another node of the cluster.

    What it means: the two nodes connect only if a third node knows both. If that node is down during a restart, they do
    not find each other. If there is no chain of routes between two nodes, the cluster is split, which is an error. It
    is also an error if the two nodes know each other but do not connect. A third node sends them an IP address, and
    their certificates may contain only host names. One route to a load balancer, or to a name for all nodes, is not
    enough. It can lead a server to itself, and the server then stops trying.

    How it is seen: cluster.routes in nats.config, or the URLs in VARZ; the doctor matches each address to a node by the
    server name at that address, by the port, or by the host.

    What else it could be: the route exists, but the doctor cannot match its address to the node.

    By hand: add the route and restart the node while the others are up. Do not use a reload: it also adds the route,
    but the server then stops fetching missing account JWTs until it restarts.

    Verify: `symphony-doctor run` shows no RT002.
    """
    values, gaps = known(cluster, lambda node: node.configured_routes)
    yield from gaps
    common = {(route.address, route.targets) for seen in values.values() for route in seen.value}
    if len(common) == 1 and len(values) > 1 and all(seen.value for seen in values.values()):
        only, targets = common.pop()
        if len(targets) != 1:
            yield _through_balancer(cluster, only, values)
            return
    groups = _configured_groups(cluster) if not gaps else []
    for node in cluster.nodes:
        if node.name not in values:
            continue
        for other in wrong_routes(cluster, node)[1]:
            address = address_of(cluster, other) or listen_address(cluster, other)
            listed = ", ".join(route.address for route in values[node.name].value) or "no routes"
            detail, severity = _consequence(cluster, node, node_of(cluster, other), groups)
            yield node_finding(
                title=f"The configuration of {node.name} lists no route to {other}",
                detail=f"It is missing in cluster.routes. {detail}",
                subject=Subject("route", f"{node.name} -> {other}"),
                evidence=EvidenceEntry(node.name, values[node.name].where, f"a route to {address or other}", listed),
                remedies=_add_route(node.name, other, address),
                severity=severity,
            )


def _consequence(
    cluster: Cluster, node: Node, other: Node, groups: list[tuple[str, ...]]
) -> tuple[str, Severity | None]:
    """Return the detail and the severity of a route that the configuration of ``node`` lacks."""
    if any(node.name in group and other.name not in group for group in groups):
        if are_connected(node, other):
            return "The nodes are connected now, but no chain of configured routes joins them.", Severity.ERROR
        if isinstance(node.routes, Seen) or isinstance(other.routes, Seen):
            return "The configured routes do not connect all nodes, so the cluster is split.", Severity.ERROR
        return "The configured routes do not connect all nodes, so the cluster cannot form from them.", Severity.ERROR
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


def _through_balancer(cluster: Cluster, address: str, routes: dict[str, Seen[tuple[ConfiguredRoute, ...]]]) -> Finding:
    """Report nodes whose only route is one address that is not the address of a single node."""
    reporting = [node for node in cluster.nodes if isinstance(node.routes, Seen)]
    is_split = not all(are_connected(one, other) for one, other in combinations(reporting, 2))
    is_split |= any(lacks_connections(cluster, pair) for pair in route_ends(cluster))
    return node_finding(
        title=f"The configurations list no routes between the nodes, only to {address}",
        detail="A load balancer or a name for all nodes can lead a server to itself, and the server then stops trying. "
        + ("Connections are missing now." if is_split else "The cluster can split at any restart."),
        subject=Subject("route", address),
        evidence=(
            EvidenceEntry(node, seen.value[0].where, "a route to each other node", address)
            for node, seen in routes.items()
        ),
        remedies=edit(
            "nats.config", routes, f"replace {address} in cluster.routes with the address of each other node"
        ),
        severity=Severity.ERROR if is_split else None,
        former_subjects=tuple(Subject("route", f"{one} -> {other}") for one, other in permutations(routes, 2)),
    )


def _never_met(cluster: Cluster, node: Node, name: str) -> bool:
    """Tell whether two servers that are up are not connected, while neither is configured with a route to the other."""
    other = node_of(cluster, name)
    return (
        node.is_up
        and other.is_up
        and isinstance(node.routes, Seen)
        and isinstance(other.routes, Seen)
        and not are_connected(node, other)
        and node.name in wrong_routes(cluster, other)[1]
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
    ends = {
        node.name: names & {node.name, *(name for route in items_of(node.configured_routes) for name in route.targets)}
        for node in cluster.nodes
    }
    return related_nodes(ends)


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
    values = yield from require(cluster, lambda node: node.configured_routes)
    local = {node.name: found for node in cluster.nodes if (found := _listens_locally(cluster, node)) is not None}
    yield from local.values()
    failing: dict[str, list[tuple[str, ConfiguredRoute, Missing]]] = {}
    for node in cluster.nodes:
        unaimed, lacking = wrong_routes(cluster, node)
        former = former_address(cluster, node)
        for route in values[node.name].value if node.name in values else ():
            probe = route.probe
            if isinstance(probe, Seen) or (former is not None and route == former[0]):
                continue  # RT005 judges the former address of a node
            if local.keys() & set(route.targets):
                continue
            if probe.state is State.NOT_ASKED:
                yield Gap(node.name, probe)
            elif not route.targets and not (route in unaimed and lacking):
                continue  # a route to no node, while every node has its route: RT005 judges it
            # a server closes the route to itself: whether it can be reached is of no account
            elif node.name not in route.targets and (
                not is_open(cluster, node.name, route) or is_misspelt(cluster, node.name, route)
            ):
                if probe.state in _UNDECIDED or _is_overloaded(cluster, route, probe):
                    yield Gap(node.name, probe)
                else:
                    failing.setdefault(route.address, []).append((node.name, route, probe))
    for address, routes in sorted(failing.items()):
        targets = routes[0][1].targets
        listing_nodes = tuple(name for name, _, _ in routes)
        down = bool(targets) and all(node_of(cluster, target).is_down for target in targets)
        # the same route may fail on the nodes that were not read
        suspects = targets if len(values) < cluster.size else ()
        whose = " or ".join(targets) or "an unknown node"
        yield node_finding(
            title=(
                f"{whose} is down: its route port at {address} is unreachable"
                if down
                else f"The route to {whose} at {address} is unreachable"
            ),
            detail=f"{routes[0][2].why}. {listing(listing_nodes)} {verb(len(routes), 'has', 'have')} this route.",
            subject=Subject("route", address),
            nodes=targets if targets and (down or len(routes) > 1) else (*listing_nodes, *suspects),
            evidence=(
                EvidenceEntry(name, route.where, "a reachable route port", probe.why) for name, route, probe in routes
            ),
            remedies=(bring_up(cluster, targets) if down else _probe_or_correct(cluster, routes[0][1], listing_nodes)),
            severity=Severity.WARNING if all(is_open(cluster, name, route) for name, route, _ in routes) else None,
        )


def _listens_locally(cluster: Cluster, node: Node) -> Finding | None:
    """Report a node whose route port is open to its own machine alone, though others have routes to it."""
    config = node.nats_config
    server = node.server
    block = config.value.cluster if isinstance(config, Seen) else None
    listen = block.listen if block is not None else None
    if isinstance(server, Seen):
        host = server.value.cluster_host
        port = server.value.cluster_port
        where = server.where
    elif listen is not None:
        host = listen.host or ""
        port = listen.port
        where = listen.where
    else:
        return None
    # a name may stand for another address there: Debian gives a machine's own name the address 127.0.1.1
    is_name = isinstance(server, Seen) and bool(host) and not is_address(host) and not is_loopback(host)
    if not is_name and not is_loopback(host):
        return None
    # the server of a container can be seen through a file that is about other addresses
    if listen is not None and not (listen.host == host if is_name else is_loopback(listen.host or "")):
        return None
    others = tuple(
        dict.fromkeys(
            other.name
            for other in cluster.nodes
            if other is not node
            for route in items_of(other.configured_routes)
            if node.name in route.targets
            and isinstance(route.probe, Missing)
            # a host that answers, where nothing listens
            and route.probe.reason is Reason.REFUSED
            and not is_loopback(host_of(route.address))
        )
    )
    if not others or (is_name and any(is_dialled(other, node) for other in cluster.nodes if other is not node)):
        return None
    connects = is_connected(cluster, node)
    is_on_host = is_name and not namespace_of(cluster, node.name)
    has_host = isinstance(config, Seen) and any(each.key == "cluster.host" for each in config.value.settings)
    key, value = ("cluster.host", "0.0.0.0") if has_host else ("cluster.listen", f"0.0.0.0:{port}")  # noqa: S104 - an advice
    return node_finding(
        title=f"{node.name} accepts routes only from its own machine: it listens on {host}",
        detail=f"{listing(others)} cannot connect to it. "
        + (
            f"It is in the cluster only because it has connected to the others; when they restart, {node.name} can be "
            "missing."
            if connects
            else "The cluster will not form if other nodes listen in the same way."
        )
        + (f" The /etc/hosts of {node.name} probably gives {host} a loopback address." if is_on_host else ""),
        evidence=EvidenceEntry(node.name, where, "an address that the other nodes can reach", f"{host}:{port}"),
        remedies=set_key((node.name,), key, value),
        severity=Severity.WARNING if connects else None,
    )


def _probe_or_correct(cluster: Cluster, route: ConfiguredRoute, nodes: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Correct the route if the right address is known, else look whether the port can be reached."""
    inspection = Remedy(
        f"Check from {nodes[0]} whether the port is reachable", on_each(nodes[:1], probe_address(route.address))
    )
    if correction := correct_route(cluster, route, nodes):
        return correction, inspection
    first = read_first(cluster, Kind.NATS_CONFIG, "the right address")
    blocker = "a NetworkPolicy" if namespace_of(cluster, nodes[0]) else "a firewall"
    return *first, replace(inspection, title=f"{inspection.title}, or {blocker} blocks it")


def _is_overloaded(cluster: Cluster, route: ConfiguredRoute, probe: Missing) -> bool:
    """Return whether a route port is as silent as its server, which is up: whether the route is open is not known."""
    targets = [node for node in map(cluster.node, route.targets) if node is not None]
    return (
        probe.reason is Reason.NO_RESPONSE
        and bool(targets)
        and all(
            node.is_up and isinstance(node.routes, Missing) and node.routes.state is State.TIMED_OUT for node in targets
        )
    )
