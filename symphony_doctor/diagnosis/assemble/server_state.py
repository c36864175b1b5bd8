"""Server state of a node: up or down, and the missing evidence that follows."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final

from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble.scope import RunScope
from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.file_times import has_later_time_than_start
from symphony_doctor.model.log import Log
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
        if isinstance(answer, Missing) and answer.state is not EvidenceState.NOT_ASKED:
            changes[kind] = server_down
    return replace(node, **changes)


def unreachable_servers(files: Iterable[NodeFiles], answers: Iterable[ServerAnswers]) -> frozenset[str]:
    """Return the names of the servers that did not answer a request through the routes of their peers.

    A request that timed out always counts. A request without responders counts only if the server has the same system
    account as its peers, because any other server never answers. It then means that the server's host drops all
    packets: the peers give up the route of the system account first, since there is always traffic on it.
    """
    all_answers = tuple(answers)
    system_accounts = {answer.server.value.system_account for answer in all_answers if isinstance(answer.server, Seen)}
    meta_peer_ids = _meta_peer_ids(all_answers)
    account_by_server_name = _configured_system_accounts(files)

    def has_same_system_account(server_name: str) -> bool:
        if server_name in account_by_server_name:
            return account_by_server_name[server_name] in system_accounts
        return peer_id(server_name) in meta_peer_ids  # the peers of a meta group have one system account

    # ``routed_as`` is the name by which the server was asked; "silent" is a timeout, "unanswered" is no responders
    return frozenset(
        answered.routed_as
        for answered in all_answers
        if answered.is_silent_on_routes or (answered.is_unanswered and has_same_system_account(answered.routed_as))
    )


def _meta_peer_ids(answers: Iterable[ServerAnswers]) -> set[str]:
    """Return the IDs of all peers of the meta group that any server has reported."""
    peer_ids: set[str] = set()
    for answered in answers:
        if isinstance(answered.meta_group, Seen):
            peer_ids.update(peer.peer_id for peer in answered.meta_group.value.peers)
    return peer_ids


def _configured_system_accounts(files: Iterable[NodeFiles]) -> dict[str, str]:
    """Return the system account by server name, from each nats.config that sets both."""
    configs = (node.nats_config.value for node in files if isinstance(node.nats_config, Seen))
    return {
        config.server_name.value: config.system_account.value
        for config in configs
        if config.server_name and config.system_account
    }


def fading_servers(nodes: Sequence[Node]) -> frozenset[str]:
    """Return the names of servers that the meta leader has lost, and to which no route has all its connections.

    A route is a pool of connections. If a host drops all packets, the connections to it time out one by one. So these
    two signs reveal such a host even when the doctor has no credentials of the system account.
    """
    fully_connected = _servers_with_complete_route(nodes)
    return frozenset(_servers_lost_by_meta_leader(nodes) - fully_connected)


def _servers_with_complete_route(nodes: Sequence[Node]) -> set[str]:
    """Return the servers to which some route has as many connections as the largest route in the cluster."""
    routes = list(chain.from_iterable(node.routes.value for node in nodes if isinstance(node.routes, Seen)))
    full_pool_size = max((route.connections for route in routes), default=0)
    return {route.remote_name for route in routes if route.connections == full_pool_size}


def _servers_lost_by_meta_leader(nodes: Sequence[Node]) -> set[str]:
    """Return the servers with which the meta leader has had no contact for ``timing.LOST_QUORUM`` seconds.

    Only the leader is in contact with all peers, so only its own report counts.
    """
    lost_servers: set[str] = set()
    for node in nodes:
        view = meta_view(node)
        if view is None or not view.leader:
            continue
        # a server lists only the other peers, so the leader is missing from its own report
        is_view_of_leader = all(peer.name != view.leader for peer in view.replicas)
        if is_view_of_leader:
            # ``active`` is the number of seconds since the leader's last contact with the peer
            lost_servers.update(peer.name for peer in view.replicas if peer.active > timing.LOST_QUORUM)
    return lost_servers


def server_state_of(
    node: Node,
    server_name: str | None,
    routed_servers: set[str],
    servers_with_working_route: set[str],
    route_probes: list[Evidence[RouteGreeting]],
    *,
    are_routes_unknown: bool,
    does_any_server_answer: bool,
    scope: RunScope,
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
    down_without_process = _down_if_no_process(node)
    # Step 1: if no connection could be tried, only the process and the log can show that the server is down.
    is_out_of_reach = _is_out_of_reach(node, route_probes) and server_name not in servers_with_working_route
    if not scope.network or is_out_of_reach:
        return down_without_process or _state_by_log_alone(node, scope)

    # Step 2: routes can show that the server is up. Skip this for a node without a process: whatever answers at its
    # route address is then another server.
    failures = _failed_connections(node, route_probes)
    if down_without_process is None:
        servers_with_route = servers_with_working_route if failures else routed_servers
        up_by_routes = _up_by_routes(route_probes, failures, has_route_from_peer=server_name in servers_with_route)
        if up_by_routes is not None:
            return up_by_routes

    # Step 3: nothing shows that the server is up, so it is down or its state is unknown. If a connection was
    # interrupted or has timed out, the state stays unknown.
    if (inconclusive := _inconclusive_failure(node, failures)) is not None:
        return inconclusive
    if down_without_process is not None and not _hangs(failures):
        return down_without_process
    if not route_probes and _may_listen_on_former_port(node):
        detail = "its process runs, but the client port in nats.config may have changed since its start"
        return Missing.of(Reason.NO_CONNECTION, detail=detail)
    return _state_by_failures(
        node, route_probes, scope, are_routes_unknown=are_routes_unknown, does_any_server_answer=does_any_server_answer
    )


def _may_listen_on_former_port(node: Node) -> bool:
    """Tell whether a process runs with an older nats.config, and the client port in the present one is closed."""
    is_refused = isinstance(node.greeting, Missing) and node.greeting.reason is Reason.REFUSED
    if not is_refused or not node.has_process or _down_if_log_ends_fatally(node):
        return False
    return bool(has_later_time_than_start(node, "nats.config"))


def _state_by_log_alone(node: Node, scope: RunScope) -> Evidence[Running]:
    """Return "down" if the log of a server that was not contacted ends fatally, or else why it was not contacted."""
    return _down_if_log_ends_fatally(node) or _why_unasked(node, scope)


def _failed_connections(node: Node, route_probes: list[Evidence[RouteGreeting]]) -> list[Missing]:
    """Return the connections to a node's client port and route addresses that the doctor tried without success."""
    attempts = (node.greeting, *route_probes)
    return [
        attempt for attempt in attempts if isinstance(attempt, Missing) and attempt.state is not EvidenceState.NOT_ASKED
    ]


def _hangs(failures: list[Missing]) -> bool:
    """Tell whether some port has accepted the doctor's connection, and then did not respond."""
    return any(failure.reason is Reason.NO_RESPONSE for failure in failures)


def _up_by_routes(
    route_probes: list[Evidence[RouteGreeting]], failures: list[Missing], *, has_route_from_peer: bool
) -> Seen[Running] | None:
    """Return the state "up" if a server's route port responds, or if a peer has a route to it and no port hangs."""
    if any(isinstance(probe, Seen) for probe in route_probes):
        return Seen(Running(up=True, how="its route port responds"), "INFO")
    if has_route_from_peer and not _hangs(failures):
        return Seen(Running(up=True, how="another server has a route to it"), "ROUTEZ")
    return None


def _state_by_failures(
    node: Node,
    route_probes: list[Evidence[RouteGreeting]],
    scope: RunScope,
    *,
    are_routes_unknown: bool,
    does_any_server_answer: bool,
) -> Evidence[Running]:
    """Return the state "down" for a server that shows no sign of life, or the reason why its state is unknown.

    A failed connection normally proves that the server is down. But the fault may be on the doctor's own machine if it
    reaches no server at all, or if it only cannot resolve the node's names and does not know the routes of the peers.
    """
    failures = _failed_connections(node, route_probes)
    is_only_unresolved = bool(failures) and all(failure.reason is Reason.UNRESOLVED for failure in failures)
    if not does_any_server_answer or (is_only_unresolved and are_routes_unknown):
        # then only a port that hangs or refuses the connection proves that the server is down
        return _state_by_closed_ports(node, failures, route_probes)
    if failures:
        return Seen(Running(up=False, how=failures[0].why, hangs=_hangs(failures)), failures[0].where)
    # no connection was tried, as the address is unknown; only the lack of routes to the server can show its state
    return scope.no_greeting if are_routes_unknown else _state_without_route(node)


def _inconclusive_failure(node: Node, failures: list[Missing]) -> Missing | None:
    """Return the first failed connection that leaves open whether a server is down, or ``None``."""
    for attempt in (node.server, *failures):
        if isinstance(attempt, Missing) and attempt.state is EvidenceState.INTERRUPTED:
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
    untested = [
        attempt for attempt in attempts if isinstance(attempt, Missing) and attempt.state is EvidenceState.NOT_ASKED
    ]
    return len(untested) == len(attempts) and any(attempt.reason is Reason.NOT_FORWARDED for attempt in untested)


def _why_unasked(node: Node, scope: RunScope) -> Missing:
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
    log = _newest_loading_log(node.log.value)
    if log is None or _has_routes_since_start(log):
        return None
    return Seen(Running(up=False, how="it is still loading its streams", loading=log.loading), log.path)


def _newest_loading_log(logs: Iterable[Log]) -> Log | None:
    """Return the log with the latest start in which a server loads streams; ``None`` if there is none.

    A log does not count if its server has stopped, or has ended with a fatal error and is not starting again.
    """
    ongoing_logs = (log for log in logs if not log.stopped and (log.fatal is None or log.fatal.is_starting))
    loading_logs = [log for log in ongoing_logs if log.loading]
    return max(loading_logs, key=lambda log: log.started_at or 0.0, default=None)


def _has_routes_since_start(log: Log) -> bool:
    """Tell whether a server has logged a route since its start, which it does only after it has loaded its store.

    A later line about loading a stream then comes from the restore of a backup.
    """
    return (log.routed_at or 0.0) > (log.started_at or 0.0)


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
    hung_port = _conclusive_hang(node, failures)
    if hung_port is not None:
        return Seen(Running(up=False, how=hung_port.why, hangs=True), hung_port.where)
    if failures and all(failure.reason is Reason.REFUSED for failure in failures):
        # a refusal on loopback may only mean that the node's directory is a copy from another machine
        closed_port = _conclusive_refusal(node, failures, route_probes)
        if closed_port is not None:
            return Seen(Running(up=False, how=closed_port.why), closed_port.where)
    why = "; ".join(failure.why for failure in failures) or "no server of the cluster is reachable from here"
    return Missing.of(Reason.NO_CONNECTION, detail=why)


def _conclusive_hang(node: Node, failures: list[Missing]) -> Missing | None:
    """Return a connection that was accepted and got no response, if it proves that the node's server hangs.

    A firewall would not have accepted the connection, but a load balancer would. So it proves nothing for a node that
    is known only from a NATS address which the user has given.
    """
    is_only_an_address = node.known_from == ("nats",)
    if is_only_an_address:
        return None
    return next((failure for failure in failures if failure.reason is Reason.NO_RESPONSE), None)


def _conclusive_refusal(
    node: Node, refusals: list[Missing], route_probes: list[Evidence[RouteGreeting]]
) -> Missing | None:
    """Return a refused connection that proves that a node is down, or ``None``.

    If the node's directory is a copy from another machine, loopback refuses connections even while the node runs. So a
    refusal on loopback counts only if the node has a unit on this machine, or if its logs confirm it. Otherwise the
    refusal must be among the ``route_probes``, the connections to the node's route addresses, and on another host.
    """
    if isinstance(node.instance, Seen) or _do_logs_confirm_refusal(node, has_route_address=bool(route_probes)):
        return refusals[0]
    on_other_hosts = (
        probe for probe in route_probes if isinstance(probe, Missing) and not _LOOPBACK.match(probe.where)
    )
    return next(on_other_hosts, None)


def _do_logs_confirm_refusal(node: Node, *, has_route_address: bool) -> bool:
    """Tell whether the logs of a node show that a refusal on loopback means that its server is down.

    They do if all of them end with a stop. They also do if a server on this machine has written them (``is_original``),
    and the doctor has tried a route address of the node too.
    """
    logs = node.log.value if isinstance(node.log, Seen) else ()
    if not logs:
        return False
    was_logged_here = has_route_address and all(log.is_original for log in logs)
    return was_logged_here or all(log.stopped for log in logs)
