"""The overview of a cluster in a report: its nodes, routes and streams, and what `verify` has read."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, combinations
from typing import Final

from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.moments import moments_of
from symphony_doctor.diagnosis.engine.placements import may_lack_streams, placements_of
from symphony_doctor.diagnosis.engine.uncompared import uncompared_streams
from symphony_doctor.diagnosis.timeline.episodes import timeline_of
from symphony_doctor.model.cluster import Cluster, ConfiguredRoute, Node
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Replica
from symphony_doctor.model.lookup import account_name, items_of, leader_views, meta_leader, routes_between
from symphony_doctor.model.overview import NodeState, NodeView, Overview, RouteState, RouteView, Verified
from symphony_doctor.model.stored_copy import StoredCopies, StoredCopy, is_named
from symphony_doctor.model.timeline import DAY, Timeline
from symphony_doctor.safety.separation import separated_nodes

_IN_MEMORY: Final = Missing.of(Reason.NOT_READ, "a memory stream", "has no files, and no request reads one replica")
_ELSEWHERE: Final = Missing.of(Reason.NO_DIRECTORY)
_SYNC_KEYS: Final = (("jetstream", "sync_interval"), ("jetstream", "sync"))
_DEFAULT_SYNC_INTERVAL: Final = "120s"


def overview_of(cluster: Cluster) -> Overview:
    """Return the state of the nodes, routes and streams for display. Only the checks decide what is a fault."""
    return Overview(
        nodes=tuple(_node_view(node, cluster) for node in cluster.nodes),
        routes=tuple(_route_view(first, second) for first, second in combinations(cluster.nodes, 2)),
        streams=placements_of(cluster),
        moments=moments_of(cluster),
        verified=verified_of(cluster),
        probe=cluster.probe.value if isinstance(cluster.probe, Seen) else None,
        backup_at=_backup_at(cluster),
        timeline=_timeline_of_last_day(cluster),
        may_lack_streams=may_lack_streams(cluster),
        separated=separated_nodes(cluster),
        uncompared=uncompared_streams(cluster),
        sync_intervals=_sync_intervals(cluster),
    )


def _sync_intervals(cluster: Cluster) -> tuple[str, ...]:
    intervals = set()
    for node in cluster.nodes:
        if isinstance(node.nats_config, Seen) and node.nats_config.value.jetstream is not None:
            values = (
                setting.shown.lower() for setting in node.nats_config.value.settings if setting.path in _SYNC_KEYS
            )
            intervals.add(next(values, _DEFAULT_SYNC_INTERVAL))
    return tuple(sorted(intervals))


def _timeline_of_last_day(cluster: Cluster) -> Timeline | None:
    if not any(isinstance(node.log, Seen) for node in cluster.nodes):
        return None
    return timeline_of(cluster, cluster.observed_at - DAY, cluster.observed_at)


def _backup_at(cluster: Cluster) -> float | None:
    """Return when the newest backup began: 0 if there is none, and ``None`` if the backups were not read."""
    if not isinstance(cluster.backups, Seen):
        return None
    return newest.started_at if (newest := cluster.newest_backup) is not None else 0.0


def _node_view(node: Node, cluster: Cluster) -> NodeView:
    """Return a node's line in the overview. For a node that is not up, it has the time of the last sign of life."""
    running = node.running
    if node.is_up:
        state = NodeState.UP
    elif node.is_down:
        state = NodeState.DOWN
    else:
        state = NodeState.UNKNOWN
    return NodeView(
        name=node.name,
        state=state,
        how=running.value.how if isinstance(running, Seen) else running.why,
        version=node.version.value if isinstance(node.version, Seen) else "",
        is_leader=meta_leader(node) == node.peer_name,
        heard_at=None if node.is_up else max(_times_of_contact(node, cluster), default=None),
        where=running.where,
    )


def _times_of_contact(node: Node, cluster: Cluster) -> Iterator[float]:
    """Yield the times of a node's last log lines, and of its last contact with each leader of a Raft group."""
    for log in items_of(node.log):
        if log.last_at is not None:
            yield log.last_at
    name = node.peer_name
    for replica in _replicas(cluster):
        # never heard is 0
        if replica.name == name and replica.active > 0:
            yield cluster.observed_at - replica.active


def _replicas(cluster: Cluster) -> Iterator[Replica]:
    for stream in cluster.streams:
        if stream.by_leader and stream.state is not None:
            yield from stream.state.replicas
    for view in leader_views(cluster):
        yield from view.replicas


def _route_view(first: Node, second: Node) -> RouteView:
    configured = (*_configured_routes(first, second), *_configured_routes(second, first))
    # an address that can lead to several nodes identifies no route
    addresses = tuple(route.address for route in configured if len(route.targets) == 1)
    return replace(_route_with_state(first, second), addresses=addresses)


def _route_with_state(first: Node, second: Node) -> RouteView:
    """Return the state of the route between two nodes.

    A route that a server reports is open, unless the other server denies it, or a node has only learned it from its
    peers and lacks it in nats.config.
    """
    is_reported = routes_between(first, second) or routes_between(second, first)
    if not is_reported:
        state, why = _state_of_unreported_route(first, second)
        return RouteView(first.name, second.name, state, why)
    directions = ((first, second), (second, first))
    denying_nodes = tuple(here.name for here, there in directions if _reports_no_route(here, there))
    if denying_nodes:
        why = f"{denying_nodes[0]} does not report it"
        return RouteView(first.name, second.name, RouteState.ONE_WAY, why, denying_nodes)
    unconfigured_nodes = tuple(here.name for here, there in directions if _lacks_configured_route(here, there))
    if unconfigured_nodes:
        why = f"open, but not configured on {' and '.join(unconfigured_nodes)}"
        return RouteView(first.name, second.name, RouteState.LEARNED, why, unconfigured_nodes)
    return RouteView(first.name, second.name, RouteState.OPEN, "open")


def _state_of_unreported_route(first: Node, second: Node) -> tuple[RouteState, str]:
    """Return the state of a route that neither server reports, and the reason for that state."""
    down_nodes = [node.name for node in (first, second) if node.is_down]
    if down_nodes:
        verb = "is" if len(down_nodes) == 1 else "are"
        return RouteState.DOWN, f"{' and '.join(down_nodes)} {verb} down"
    were_routes_read = isinstance(first.routes, Seen) or isinstance(second.routes, Seen)
    if first.is_up and second.is_up and were_routes_read:
        return RouteState.BROKEN, "both are up, but have no route to each other"
    return _state_by_configured_addresses(first, second)


def _state_by_configured_addresses(first: Node, second: Node) -> tuple[RouteState, str]:
    """Return the state of a route, and the reason, if only the files and the doctor's own connections show it.

    The route is broken if the doctor failed to connect to an address that one node has for the other. Otherwise its
    state is unknown, because an address that responds does not prove that the servers are connected.
    """
    configured = [(first.name, route) for route in _configured_routes(first, second)]
    configured += [(second.name, route) for route in _configured_routes(second, first)]
    for name, route in configured:
        probe = route.probe
        if isinstance(probe, Missing) and probe.state is not EvidenceState.NOT_ASKED:
            return RouteState.BROKEN, f"{route.address}, configured on {name}: {probe.why}"
    return RouteState.UNKNOWN, _describe_unknown_route(first, second, [route for _, route in configured])


def _describe_unknown_route(first: Node, second: Node, configured: list[ConfiguredRoute]) -> str:
    """Say how much is known about the route between two nodes, from the routes ``configured`` on one to the other."""
    if any(isinstance(route.probe, Seen) for route in configured):
        return "configured, and its address responds; unknown whether it is open"
    if configured:
        return "configured; unknown whether it is open"
    if all(isinstance(node.configured_routes, Seen) for node in (first, second)):
        return "configured on neither node; unknown whether it exists"
    return "unknown"


def _reports_no_route(here: Node, there: Node) -> bool:
    """Tell whether the server of one node was asked, and has no route to the other, whose name is known."""
    return isinstance(here.routes, Seen) and isinstance(there.server_name, Seen) and not routes_between(here, there)


def _configured_routes(here: Node, there: Node) -> tuple[ConfiguredRoute, ...]:
    return tuple(route for route in items_of(here.configured_routes) if there.name in route.targets)


def _lacks_configured_route(here: Node, there: Node) -> bool:
    return isinstance(here.configured_routes, Seen) and not _configured_routes(here, there)


def verified_of(cluster: Cluster) -> Verified | None:
    """Sum up the stored replicas that `verify` has read on all nodes. Return ``None`` if it was not requested."""
    stores = {node.name: node.stored_copies.value for node in cluster.nodes if isinstance(node.stored_copies, Seen)}
    # An ordinary diagnosis reads some replicas too. Only `verify` marks its results as requested, and records the
    # stream names that the user gave.
    request = next((store for store in stores.values() if store.is_requested), None)
    if request is None:
        return None
    return _sum_up_verification(cluster, stores, request)


def _replicas_that_were_read(replicas: Iterable[StoredCopy]) -> list[StoredCopy]:
    """Return the replicas that `verify` could read. Each of the others has the reason in ``unverified``."""
    return [replica for replica in replicas if replica.unverified is None]


def _sum_up_verification(cluster: Cluster, stores: dict[str, StoredCopies], request: StoredCopies) -> Verified:
    """Count the replicas that `verify` has read in the ``stores``, which are by node name, and what it has left out.

    ``request`` is a result that has the stream names which the user gave.
    """
    all_replicas = list(chain.from_iterable(store.copies for store in stores.values()))
    read_replicas = _replicas_that_were_read(all_replicas)
    return Verified(
        nodes=tuple(name for name, store in stores.items() if _was_any_read(store.copies)),
        streams=len({(replica.account, replica.stream) for replica in read_replicas}),
        copies=len(read_replicas),
        size=sum(replica.size for replica in read_replicas),
        unchecked=sum(replica.unchecked for replica in read_replicas),
        # the replicated streams of which a replica was read, but not compared with another
        alone=_count_uncompared_streams(cluster, read_replicas),
        skipped=_skipped_streams(cluster, request.names, all_replicas),
    )


def _was_any_read(replicas: Iterable[StoredCopy]) -> bool:
    return any(replica.unverified is None for replica in replicas)


def _count_uncompared_streams(cluster: Cluster, read_replicas: list[StoredCopy]) -> int:
    """Count the streams with several replicas of which one was read, but not compared with another."""
    streams = (cluster.stream(replica.account, replica.stream) for replica in read_replicas if not replica.compared)
    replicated_streams = (stream for stream in streams if stream is not None and stream.config.num_replicas > 1)
    return len({(stream.account, stream.name) for stream in replicated_streams})


def _skipped_streams(
    cluster: Cluster, requested_names: tuple[str, ...], replicas: list[StoredCopy]
) -> tuple[tuple[str, str, Missing], ...]:
    """Return the account's name, the stream's name and the reason for each requested stream that was not verified.

    Either the read of a replica failed, or no directory that the doctor has read contains the stream.
    """
    skipped = [
        (replica.account, replica.stream, replica.unverified) for replica in replicas if replica.unverified is not None
    ]
    skipped += _streams_not_on_disk(cluster, requested_names, replicas)
    # an account without a known name is shown by the start of its key
    with_names = ((account_name(cluster, account) or account[:8], name, reason) for account, name, reason in skipped)
    return tuple(dict.fromkeys(with_names))


def _streams_not_on_disk(
    cluster: Cluster, requested_names: tuple[str, ...], replicas: list[StoredCopy]
) -> Iterator[tuple[str, str, Missing]]:
    """Yield the account key, the name and the reason for each requested stream that has none of the stored replicas.

    Either its files are on a node that was not read, or it has memory storage and so no files at all.
    """
    streams_on_disk = {(replica.account, replica.stream) for replica in replicas}
    for stream in cluster.streams:
        if is_named(stream.name, requested_names) and (stream.account, stream.name) not in streams_on_disk:
            reason = _ELSEWHERE if stream.config.is_file else _IN_MEMORY
            yield stream.account, stream.name, reason
