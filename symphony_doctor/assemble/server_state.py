"""Server state of a node: up or down, and the missing evidence that follows."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.assemble.scope import Scope
from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen, State
from symphony_doctor.model.lookup import meta_view
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import RouteGreeting, Running
from symphony_doctor.sources.observation import SYSTEM_ANSWERS, NodeFiles, ServerAnswers

_LOOPBACK: Final = re.compile(r"localhost:|127\.|\[::1\]")


def without_server_answers(node: Node, running: Running) -> Node:
    """Give the same short reason to all that a node which is down could not be asked."""
    down = Missing.of(Reason.SERVER_DOWN, running.how)
    changes: dict[str, Evidence[object]] = {
        kind: down
        for kind in SYSTEM_ANSWERS
        if isinstance(found := getattr(node, kind), Missing) and found.state is not State.NOT_ASKED
    }
    return replace(node, **changes)


def unreachable_servers(files: Iterable[NodeFiles], answers: Iterable[ServerAnswers]) -> frozenset[str]:
    """Return the names of servers that did not answer by way of those that have a route to them.

    That nobody answers for one is the rule where it is of another system account. Else its host drops all packets,
    and the others gave up the route of the system account first, as there is always traffic on it.
    """
    every = tuple(answers)
    accounts = {each.server.value.system_account for each in every if isinstance(each.server, Seen)}
    configs = (each.nats_config.value for each in files if isinstance(each.nats_config, Seen))
    reported = {
        config.server_name.value: config.system_account.value in accounts
        for config in configs
        if config.server_name and config.system_account
    }
    # where no file tells it: the peers of a meta group have one system account
    groups = (each.meta_group.value for each in every if isinstance(each.meta_group, Seen))
    peers = {peer.peer_id for group in groups for peer in group.peers}
    return frozenset(
        each.routed_as
        for each in every
        if each.is_silent_on_routes
        or (each.is_unanswered and reported.get(each.routed_as, peer_id(each.routed_as) in peers))
    )


def fading_servers(nodes: Sequence[Node]) -> frozenset[str]:
    """Return the names of servers that the meta leader does not hear, and to which no route has all connections.

    The connections to a host that drops all packets time out one by one. This shows it without the system account.
    """
    routes = [route for node in nodes if isinstance(node.routes, Seen) for route in node.routes.value]
    full_size = max((route.connections for route in routes), default=0)
    whole = {route.remote_name for route in routes if route.connections == full_size}
    silent: set[str] = set()
    for node in nodes:
        view = meta_view(node)
        # a server lists only the others, and only the leader hears all of them
        if view is not None and view.leader and all(peer.name != view.leader for peer in view.replicas):
            silent.update(peer.name for peer in view.replicas if peer.active > timing.LOST_QUORUM)
    return frozenset(silent - whole)


def server_state_of(
    node: Node,
    server_name: str | None,
    routed: set[str],
    answering: set[str],
    route_probes: list[Evidence[RouteGreeting]],
    *,
    nobody_asked: bool,
    answering_any: bool,
    scope: Scope,
) -> Evidence[Running]:
    """Tell whether a server is up.

    Up: it answered, or another server has a route to it. Servers list the route to a host that drops all packets
    for minutes: where its addresses are silent, it must be among those ``heard`` by way of their routes; see
    ``unreachable_servers`` and ``fading_servers``.
    Down: its unit or container has no process; or neither its client address nor its route address responds, while
    some server of the cluster does; or no server has a route to it, and neither its address nor a process is known.
    A server that hangs is down. Where no server of the cluster responds, see ``_by_closed_ports``.
    """
    if (responding := _responding(node)) is not None:
        return responding
    is_unasked = not scope.network or (_is_out_of_reach(node, route_probes) and server_name not in answering)
    if is_unasked:
        return _without_process(node) or _by_log(node) or _why_unasked(node, scope)
    # without a process, it is another server that has its route port or its name
    stopped = _without_process(node)
    if stopped is None and any(isinstance(probe, Seen) for probe in route_probes):
        return Seen(Running(up=True, how="its route port responds"), "INFO")
    silent = [
        missing
        for missing in (node.greeting, *route_probes)
        if isinstance(missing, Missing) and missing.state is not State.NOT_ASKED
    ]
    hung = any(missing.reason is Reason.NO_RESPONSE for missing in silent)
    if stopped is None and server_name in (answering if silent else routed) and not hung:
        return Seen(Running(up=True, how="another server has a route to it"), "ROUTEZ")
    interrupted = [
        each for each in (node.server, *silent) if isinstance(each, Missing) and each.state is State.INTERRUPTED
    ]
    # a port that timed out after its TLS handshake has a process behind it
    if undecided := interrupted or [missing for missing in silent if missing.reason is Reason.TIMED_OUT]:
        return undecided[0]
    if stopped is not None and not hung:
        return stopped
    unresolved = [missing for missing in silent if missing.reason is Reason.UNRESOLVED]
    if not answering_any or (unresolved and len(unresolved) == len(silent) and nobody_asked):
        return _by_closed_ports(node, silent, route_probes)
    if silent:
        return Seen(Running(up=False, how=silent[0].why, hangs=hung), silent[0].where)
    return scope.no_greeting if nobody_asked else _without_route(node)


def _without_route(node: Node) -> Evidence[Running]:
    """Tell whether a server is down to which no other has a route, and whose address is unknown."""
    if node.has_process:
        # it may run alone, on ports that no usable file names
        return Missing.of(Reason.NO_CONNECTION, detail="its process runs, but its address is unknown")
    return Seen(Running(up=False, how="no server has a route to it"), "ROUTEZ")


def _is_out_of_reach(node: Node, route_probes: list[Evidence[RouteGreeting]]) -> bool:
    """Tell whether nothing has tested a node's ports, because this machine cannot reach them and SSH does not help."""
    attempts = (node.greeting, *route_probes)
    untested = [attempt for attempt in attempts if isinstance(attempt, Missing) and attempt.state is State.NOT_ASKED]
    return len(untested) == len(attempts) and any(attempt.reason is Reason.NOT_FORWARDED for attempt in untested)


def _why_unasked(node: Node, scope: Scope) -> Missing:
    return node.greeting if scope.network and isinstance(node.greeting, Missing) else scope.no_greeting


def _responding(node: Node) -> Seen[Running] | None:
    if isinstance(node.server, Seen):
        return Seen(Running(up=True, how="its server responds"), "VARZ")
    if isinstance(node.greeting, Seen) or node.greeting.reason is Reason.TOO_MANY_CLIENTS:
        return Seen(Running(up=True, how="its client port responds"), node.greeting.where)
    if isinstance(node.ping, Seen):
        return Seen(Running(up=True, how="its server responds"), node.ping.where)
    return None


def still_loading(node: Node) -> Seen[Running] | None:
    """Return that a server is not up yet: its process runs, and by its log it still loads streams."""
    if isinstance(node.server, Seen) or isinstance(node.greeting, Seen):
        return None
    if not isinstance(node.log, Seen) or not isinstance(node.disk_waits, Seen):
        return None
    running = (log for log in node.log.value if not log.stopped and (log.fatal is None or log.fatal.is_starting))
    logs = [log for log in running if log.loading]
    last = max(logs, key=lambda log: log.started_at or 0.0, default=None)
    # the restore of a backup logs the same line, but a server has routes only after it has loaded its store
    if last is None or (last.routed_at or 0.0) > (last.started_at or 0.0):
        return None
    return Seen(Running(up=False, how="it is still loading its streams", loading=last.loading), last.path)


def _without_process(node: Node) -> Seen[Running] | None:
    """Return that a server is down where its unit or its container has no process."""
    if isinstance(node.instance, Seen) and node.instance.value.is_running is False:
        return Seen(Running(up=False, how=f"unit {node.instance.value.unit} has no process"), node.instance.where)
    if isinstance(node.pod, Seen) and (node.pod.value.is_stopped or node.pod.value.waiting):
        return Seen(Running(up=False, how="its container does not run"), node.pod.where)
    if isinstance(node.pod, Missing) and node.pod.reason is Reason.NO_POD:
        return Seen(Running(up=False, how=node.pod.why), node.pod.where)
    return None


def _by_log(node: Node) -> Seen[Running] | None:
    """Return that a server is down where its log ends with the reason; every start since would be in it."""
    logs = node.log.value if isinstance(node.log, Seen) else ()
    if not logs or any(log.fatal is None for log in logs):
        return None
    return Seen(Running(up=False, how="its log ends with a fatal line"), node.log.where)


def _by_closed_ports(
    node: Node, silent: list[Missing], route_probes: list[Evidence[RouteGreeting]]
) -> Evidence[Running]:
    """Tell whether a server is down where no server of the cluster answers: closed or hung ports are the proof.

    That nothing listens on loopback is true as well where the directory is a copy from another machine. It is not where
    the node has a unit here, or where a server of this machine wrote the log and the routes to it are on loopback.
    """
    hung = next((missing for missing in silent if missing.reason is Reason.NO_RESPONSE), None)
    if hung is not None and node.known_from != ("nats",):
        # a firewall does not accept a connection; an address that was only given may be a load balancer's
        return Seen(Running(up=False, how=hung.why, hangs=True), hung.where)
    if silent and all(missing.reason is Reason.REFUSED for missing in silent):
        logs = node.log.value if isinstance(node.log, Seen) else ()
        is_here = bool(route_probes) and all(log.is_original for log in logs)
        stopped = isinstance(node.instance, Seen) or (bool(logs) and (is_here or all(log.stopped for log in logs)))
        elsewhere = (each for each in route_probes if isinstance(each, Missing) and not _LOOPBACK.match(each.where))
        closed = silent[0] if stopped else next(elsewhere, None)
        if closed is not None:
            return Seen(Running(up=False, how=closed.why), closed.where)
    why = "; ".join(missing.why for missing in silent) or "no server of the cluster is reachable from here"
    return Missing.of(Reason.NO_CONNECTION, detail=why)
