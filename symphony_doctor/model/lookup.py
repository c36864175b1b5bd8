"""Looks up the evidence that is there. Only for callers that report missing evidence themselves, or can do without."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.jetstream import Consumer, MetaView, Stream, StreamState
from symphony_doctor.model.log import FatalReason, Log, RepeatedLine
from symphony_doctor.model.server import Route

K = TypeVar("K")
T = TypeVar("T")


def items_of(evidence: Evidence[Iterable[T]]) -> tuple[T, ...]:
    """Return the items that were read; none if the evidence is missing."""
    return tuple(evidence.value) if isinstance(evidence, Seen) else ()


def node_of(cluster: Cluster, name: str) -> Node:
    """Return the node of that name. For an unknown name, all evidence of the result is missing."""
    return cluster.node(name) or Node(name)


def account_name(cluster: Cluster, key: str) -> str:
    """Return the name of an account; empty if it is unknown."""
    account = cluster.account(key)
    return account.name if account else ""


def is_healthy(node: Node) -> bool:
    """Tell whether the server of a node reports that it is healthy."""
    return isinstance(node.health, Seen) and node.health.value.ok


def meta_view(node: Node) -> MetaView | None:
    """Return the meta group as the server of a node reports it."""
    return node.jetstream.value.meta if isinstance(node.jetstream, Seen) else None


def meta_leader(node: Node) -> str:
    """Return the meta leader that the server of a node reports; empty if it reports none."""
    view = meta_view(node)
    return view.leader if view else ""


def is_last_peer(node: Node) -> bool:
    """Tell whether the server of a node leads a meta group without other peers, as after a forced quorum."""
    view = meta_view(node)
    return view is not None and bool(view.leader) and view.size == 1


def leader_views(cluster: Cluster) -> list[MetaView]:
    """Return the meta group as reported by each server that claims to lead it."""
    views = []
    for node in cluster.nodes:
        view = meta_view(node)
        if view and view.leader == node.peer_name:
            views.append(view)
    return views


def reported_streams(node: Node) -> tuple[StreamState, ...]:
    """Return the streams that the server of a node reports."""
    return node.jetstream.value.streams if isinstance(node.jetstream, Seen) else ()


def reported_consumers(*nodes: Node) -> list[Consumer]:
    """Return the consumers that the servers of some nodes report, each once.

    During an election, several report the same one. A report with a leader wins, then that with the lowest ack floor.
    """
    best_reports: dict[tuple[str, str, str], Consumer] = {}
    for node in nodes:
        if not isinstance(node.jetstream, Seen):
            continue
        for consumer in node.jetstream.value.consumers:
            key = (consumer.account, consumer.stream, consumer.name)
            best = best_reports.get(key)
            if best is None or _rank_of_report(consumer) < _rank_of_report(best):
                best_reports[key] = consumer
    return list(best_reports.values())


def _rank_of_report(consumer: Consumer) -> tuple[bool, int]:
    """Return a sort key under which a report with a leader comes first, and then the lower ack floor."""
    return not consumer.leader, consumer.acknowledged


def routes_between(node: Node, other: Node) -> list[Route]:
    """Return the routes to another node that a node's server reports."""
    name = other.server_name.value if isinstance(other.server_name, Seen) else None
    return [route for route in items_of(node.routes) if route.remote_name == name]


def route_addresses(cluster: Cluster, name: str) -> list[str]:
    """Return the addresses of the configured routes that can lead only to this node."""
    addresses: list[str] = []
    for node in cluster.nodes:
        addresses += (route.address for route in items_of(node.configured_routes) if route.targets == (name,))
    return addresses


def by_key(pairs: Iterable[tuple[K, T]]) -> dict[K, list[T]]:
    """Return the values of each key, in the order given."""
    values_by_key: dict[K, list[T]] = {}
    for key, value in pairs:
        values_by_key.setdefault(key, []).append(value)
    return values_by_key


def hangs(node: Node) -> bool:
    """Tell whether the ports of a node's server accept connections, although it does not respond."""
    return isinstance(node.running, Seen) and node.running.value.hangs


def runs_on_its_host(node: Node) -> bool:
    """Tell whether the process or the container of a node is known to run, with or without a server in it."""
    pod = node.pod
    has_running_container = isinstance(pod, Seen) and not pod.value.is_stopped and not pod.value.waiting
    return node.has_process or has_running_container


def runs_without_server(node: Node) -> bool:
    """Tell whether Symphony runs and serves its UI, but has started no server since its own start.

    That is the setup wizard after a start without symphony.config. A start of the service has no effect then.
    """
    logs = items_of(node.log)
    is_shut_down = bool(logs) and all(log.stopped for log in logs)
    # the output of a new container lacks the end of the former server
    has_no_start = isinstance(node.log, Seen) and not any(log.started_at or log.truncated for log in logs)
    is_new_container = isinstance(node.pod, Seen) and has_no_start
    serves_ui = isinstance(node.ui, Seen) and not node.ui.value.refused
    return node.is_down and (is_shut_down or is_new_container) and serves_ui and runs_on_its_host(node)


def logged_errors(node: Node) -> list[RepeatedLine]:
    """Return the warnings and errors of a server since its start that have no ``LogKind``, the latest last."""
    lines: list[RepeatedLine] = []
    for log in items_of(node.log):
        lines += log.repeated or ()
        lines += log.last_errors
    return sorted(lines, key=lambda line: max(line.times, default=0.0))


def ends_abruptly(logs: Evidence[tuple[Log, ...]]) -> bool:
    """Tell whether the log of a server that does not run lacks a shutdown and a known reason for its end.

    A panic and a lack of memory are not such reasons, because damaged data can cause both.
    """
    for log in items_of(logs):
        has_reason = log.fatal is not None and log.fatal.reason not in {FatalReason.OTHER, FatalReason.MEMORY}
        if log.stopped or has_reason:
            return False
    return bool(items_of(logs))


def describe_consumer_count(cluster: Cluster, stream: Stream) -> str:
    """Return the number of a stream's consumers, with "at least" if a server may have further ones."""
    count = stream.state.consumers if stream.state else 0
    reports = [node.jetstream for node in cluster.nodes if node.name in stream.listed_by]
    full_reports = [report for report in reports if isinstance(report, Seen) and not report.value.consumers_lacking]
    # each server counts only the consumers that it has a replica of
    is_complete = stream.config.num_replicas <= max(1, len(full_reports))
    return f"{count:,}" if is_complete else f"at least {count:,}"
