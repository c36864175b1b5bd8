"""Server state of a node: up or down, and the missing evidence that follows."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import chain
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
    """Replace the reasons of all failed queries to a server that is down by one short reason."""
    server_down = Missing.of(Reason.SERVER_DOWN, running.how)
    changes: dict[str, Evidence[object]] = {}
    for kind in SYSTEM_ANSWERS:
        answer = getattr(node, kind)
        if isinstance(answer, Missing) and answer.state is not State.NOT_ASKED:
            changes[kind] = server_down
    return replace(node, **changes)


def unreachable_servers(files: Iterable[NodeFiles], answers: Iterable[ServerAnswers]) -> frozenset[str]:
    """Return the names of the servers that did not answer a request through the routes of their peers.

    A server with another system account never answers, so it does not count. For any other, its host drops all
    packets: the peers give up the route of the system account first, because there is always traffic on it.
    """
    all_answers = tuple(answers)
    system_accounts = set()
    meta_peer_ids: set[str] = set()
    for answered in all_answers:
        if isinstance(answered.server, Seen):
            system_accounts.add(answered.server.value.system_account)
        if isinstance(answered.meta_group, Seen):
            meta_peer_ids.update(peer.peer_id for peer in answered.meta_group.value.peers)
    configs = (node.nats_config.value for node in files if isinstance(node.nats_config, Seen))
    account_by_server_name = {
        config.server_name.value: config.system_account.value
        for config in configs
        if config.server_name and config.system_account
    }

    def has_same_system_account(server_name: str) -> bool:
        if server_name in account_by_server_name:
            return account_by_server_name[server_name] in system_accounts
        return peer_id(server_name) in meta_peer_ids  # the peers of a meta group have one system account

    # ``routed_as`` is the name of a server that was asked through a route. A request that timed out always counts; one
    # without responders counts only if the server shares the system account.
    return frozenset(
        answered.routed_as
        for answered in all_answers
        if answered.is_silent_on_routes or (answered.is_unanswered and has_same_system_account(answered.routed_as))
    )


def fading_servers(nodes: Sequence[Node]) -> frozenset[str]:
    """Return the names of servers that the meta leader has lost, and to which no route has all its connections.

    The connections to a host that drops all packets time out one by one. This shows it without the system account.
    """
    routes = list(chain.from_iterable(node.routes.value for node in nodes if isinstance(node.routes, Seen)))
    # a route is a pool of connections; the largest pool in the cluster stands for a complete one
    full_pool_size = max((route.connections for route in routes), default=0)
    fully_connected = {route.remote_name for route in routes if route.connections == full_pool_size}
    lost_by_leader: set[str] = set()
    for node in nodes:
        view = meta_view(node)
        if view is None or not view.leader:
            continue
        # only the leader has contact with all peers; a server lists only the others
        is_view_of_leader = all(peer.name != view.leader for peer in view.replicas)
        if is_view_of_leader:
            # ``active`` is the number of seconds since the leader's last contact with the peer
            lost_by_leader.update(peer.name for peer in view.replicas if peer.active > timing.LOST_QUORUM)
    return frozenset(lost_by_leader - fully_connected)


def server_state_of(
    node: Node,
    server_name: str | None,
    routed_servers: set[str],
    servers_with_working_route: set[str],
    route_probes: list[Evidence[RouteGreeting]],
    *,
    are_routes_unknown: bool,
    does_any_server_answer: bool,
    scope: Scope,
) -> Evidence[Running]:
    """Return whether the server of a node is up or down, or the reason why that is unknown.

    It is up if it responds on any port, or if it is among the ``routed_servers``, to which a peer has a route. Peers
    list the route to a host that drops all packets for minutes. So if the doctor's own connections have failed, it must
    be among the ``servers_with_working_route``.

    It is down if its unit or container has no process, if it hangs, or if its ports do not respond while another server
    does. ``route_probes`` are the connections to its route addresses.
    """
    if (responding := _up_if_responding(node)) is not None:
        return responding
    # "down" if the node's unit or container has no process, else ``None``
    no_process = _down_if_no_process(node)
    # Step 1: if no connection could be tried, only the process and the log can show that the server is down.
    is_out_of_reach = _is_out_of_reach(node, route_probes) and server_name not in servers_with_working_route
    if not scope.network or is_out_of_reach:
        return no_process or _down_if_log_ends_fatally(node) or _why_unasked(node, scope)

    # Step 2: the route port or a peer's route can show that the server is up.
    failures = [
        attempt
        for attempt in (node.greeting, *route_probes)
        if isinstance(attempt, Missing) and attempt.state is not State.NOT_ASKED
    ]
    hangs = any(failure.reason is Reason.NO_RESPONSE for failure in failures)
    # if the node has no process, it is another server that has its route port or its name
    if no_process is None:
        if any(isinstance(probe, Seen) for probe in route_probes):
            return Seen(Running(up=True, how="its route port responds"), "INFO")
        servers_taken_for_up = servers_with_working_route if failures else routed_servers
        if server_name in servers_taken_for_up and not hangs:
            return Seen(Running(up=True, how="another server has a route to it"), "ROUTEZ")

    # Step 3: decide between down and unknown. An interrupted or timed-out connection leaves that open.
    if (inconclusive := _inconclusive_failure(node, failures)) is not None:
        return inconclusive
    if no_process is not None and not hangs:
        return no_process
    # the failures may be this machine's if it reaches no server, or only cannot resolve the node's names
    is_only_unresolved = bool(failures) and all(failure.reason is Reason.UNRESOLVED for failure in failures)
    if not does_any_server_answer or (is_only_unresolved and are_routes_unknown):
        # then only a port that hangs or refuses the connection proves that the server is down
        return _state_by_closed_ports(node, failures, route_probes)
    if failures:
        return Seen(Running(up=False, how=failures[0].why, hangs=hangs), failures[0].where)
    # no connection was tried, as the address is unknown; only the lack of routes to the server can show its state
    return scope.no_greeting if are_routes_unknown else _state_without_route(node)


def _inconclusive_failure(node: Node, failures: list[Missing]) -> Missing | None:
    """Return the first failed connection that leaves open whether a server is down, or ``None``."""
    for attempt in (node.server, *failures):
        if isinstance(attempt, Missing) and attempt.state is State.INTERRUPTED:
            return attempt
    # a port that timed out after its TLS handshake has a process behind it
    return next((failure for failure in failures if failure.reason is Reason.TIMED_OUT), None)


def _state_without_route(node: Node) -> Evidence[Running]:
    """Return the state of a server whose address is unknown, and to which no peer has a route: down, unless it runs."""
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


def _up_if_responding(node: Node) -> Seen[Running] | None:
    if isinstance(node.server, Seen):
        return Seen(Running(up=True, how="its server responds"), "VARZ")
    if isinstance(node.greeting, Seen) or node.greeting.reason is Reason.TOO_MANY_CLIENTS:
        return Seen(Running(up=True, how="its client port responds"), node.greeting.where)
    if isinstance(node.ping, Seen):
        return Seen(Running(up=True, how="its server responds"), node.ping.where)
    return None


def still_loading(node: Node) -> Seen[Running] | None:
    """Return the state "not up yet" if a server's process runs, and its log shows that it still loads its streams.

    Return ``None`` in every other case.
    """
    if isinstance(node.server, Seen) or isinstance(node.greeting, Seen):
        return None
    has_process = isinstance(node.disk_waits, Seen)  # these are read from the running process
    if not isinstance(node.log, Seen) or not has_process:
        return None
    # skip the logs of a server that has stopped, or has ended with a fatal error and is not starting again
    ongoing_logs = (log for log in node.log.value if not log.stopped and (log.fatal is None or log.fatal.is_starting))
    loading_logs = [log for log in ongoing_logs if log.loading]
    if not loading_logs:
        return None
    newest_log = max(loading_logs, key=lambda log: log.started_at or 0.0)
    # the restore of a backup logs the same line, but a server has routes only after it has loaded its store
    has_routes_since_start = (newest_log.routed_at or 0.0) > (newest_log.started_at or 0.0)
    if has_routes_since_start:
        return None
    return Seen(Running(up=False, how="it is still loading its streams", loading=newest_log.loading), newest_log.path)


def _down_if_no_process(node: Node) -> Seen[Running] | None:
    """Return the state "down" if the unit or the container of a node has no process, or else ``None``."""
    if isinstance(node.instance, Seen) and node.instance.value.is_running is False:
        return Seen(Running(up=False, how=f"unit {node.instance.value.unit} has no process"), node.instance.where)
    if isinstance(node.pod, Seen) and (node.pod.value.is_stopped or node.pod.value.waiting):
        return Seen(Running(up=False, how="its container does not run"), node.pod.where)
    if isinstance(node.pod, Missing) and node.pod.reason is Reason.NO_POD:
        return Seen(Running(up=False, how=node.pod.why), node.pod.where)
    return None


def _down_if_log_ends_fatally(node: Node) -> Seen[Running] | None:
    """Return the state "down" if a node's log ends with a fatal line, else ``None``. Every start is logged."""
    logs = node.log.value if isinstance(node.log, Seen) else ()
    if not logs or any(log.fatal is None for log in logs):
        return None
    return Seen(Running(up=False, how="its log ends with a fatal line"), node.log.where)


def _state_by_closed_ports(
    node: Node, failures: list[Missing], route_probes: list[Evidence[RouteGreeting]]
) -> Evidence[Running]:
    """Return the state of a server if no other server shows that the doctor's network works.

    Only a port that hangs or refuses the connection then proves that it is down. Otherwise the state is unknown.
    """
    hung_port = next((failure for failure in failures if failure.reason is Reason.NO_RESPONSE), None)
    # A port that accepts a connection and then hangs is not a firewall's. But if the node is known only from a given
    # NATS address, that address may be a load balancer's.
    is_only_an_address = node.known_from == ("nats",)
    if hung_port is not None and not is_only_an_address:
        return Seen(Running(up=False, how=hung_port.why, hangs=True), hung_port.where)
    if failures and all(failure.reason is Reason.REFUSED for failure in failures):
        # a refusal on loopback may only mean that the node's directory is a copy from another machine
        closed_port = _conclusive_refusal(node, failures, route_probes)
        if closed_port is not None:
            return Seen(Running(up=False, how=closed_port.why), closed_port.where)
    why = "; ".join(failure.why for failure in failures) or "no server of the cluster is reachable from here"
    return Missing.of(Reason.NO_CONNECTION, detail=why)


def _conclusive_refusal(
    node: Node, refusals: list[Missing], route_probes: list[Evidence[RouteGreeting]]
) -> Missing | None:
    """Return a refused connection that proves that a node is down, or ``None``.

    Nothing listens on loopback either if the node's directory is a copy from another machine. So a refusal there counts
    only if the node has a unit here, if a server of this machine wrote its log, or if its log ends with a stop.
    """
    logs = node.log.value if isinstance(node.log, Seen) else ()
    # an original log was written by a server on this machine; ``route_probes`` are the attempts at the node's route
    # addresses
    was_logged_here = bool(route_probes) and all(log.is_original for log in logs)
    logs_confirm = bool(logs) and (was_logged_here or all(log.stopped for log in logs))
    if isinstance(node.instance, Seen) or logs_confirm:
        return refusals[0]
    # otherwise only a refusal at a route address that is not loopback counts
    on_other_hosts = (
        probe for probe in route_probes if isinstance(probe, Missing) and not _LOOPBACK.match(probe.where)
    )
    return next(on_other_hosts, None)
