"""The recent connections of all servers by the address that they came from."""

from __future__ import annotations

from itertools import pairwise
from statistics import median

from msgspec import Struct
from symphony_doctor.api import ClientConnection, Cluster, Gap, Missing, Reason, Server, known
from symphony_doctor.internal_api import by_key


class ClientAddress(Struct, frozen=True):
    """The connections from one address to one kind of port, each with its node."""

    host: str
    is_websocket: bool
    nodes: dict[ClientConnection, str]

    @property
    def name(self) -> str:
        """Return how a message names these connections."""
        protocol = "WebSocket" if self.is_websocket else "NATS"
        return f"{protocol} connections from {self.host}"


def client_addresses(cluster: Cluster) -> tuple[list[ClientAddress], dict[str, Server], list[Gap]]:
    """Group the recent connections of all servers by their address and kind of port.

    Return these groups, the servers by node, and a gap for each node whose connections are unknown.
    """
    servers, server_gaps = known(cluster, lambda node: node.server)
    gaps = list(server_gaps)
    by_address: dict[tuple[str, bool], dict[ClientConnection, str]] = {}
    for node, seen in sorted(servers.items()):
        if seen.value.recent_connections is None:
            gaps.append(Gap(node, Missing.of(Reason.UNKNOWN, detail="the list of closed connections")))
        for connection in seen.value.recent_connections or ():
            node_by_connection = by_address.setdefault((connection.host, connection.is_websocket), {})
            node_by_connection[connection] = node
    addresses = [
        ClientAddress(host, is_websocket, by_address[host, is_websocket]) for host, is_websocket in sorted(by_address)
    ]
    return addresses, {node: seen.value for node, seen in servers.items()}, gaps


_MIN_CHECK_INTERVAL_SECONDS = 0.4
_MAX_CHECKERS = 8
_MIN_REGULAR_SHARE = 0.75


def is_health_check(origin: ClientAddress, failed: list[ClientConnection]) -> bool:
    """Tell whether at least half of some failed connections reached their nodes at regular intervals."""
    starts_by_node = by_key((origin.nodes[connection], connection.started_at) for connection in failed)
    regular_count = sum(len(times) for times in starts_by_node.values() if _is_regular(times))
    return 2 * regular_count >= len(failed)


def _is_regular(times: list[float]) -> bool:
    """Tell whether the ascending times of some attempts are as regular as those of a health check.

    One address can have several checkers that take turns, so each plausible number of checkers is tried.
    """
    if len(times) < 2:  # noqa: PLR2004 - one attempt has no interval
        return True
    mean_interval = (times[-1] - times[0]) / (len(times) - 1)
    if mean_interval < _MIN_CHECK_INTERVAL_SECONDS:
        return False
    most_checkers = max(1, min(_MAX_CHECKERS, len(times) // 3))
    return any(_fits_checkers(times, checkers) for checkers in range(1, most_checkers + 1))


def _fits_checkers(times: list[float], checkers: int) -> bool:
    """Tell whether attempts are regular if so many checkers with the same period make them in turn."""
    intervals: list[float] = []
    for checker in range(checkers):
        intervals += (later - earlier for earlier, later in pairwise(times[checker::checkers]))
    period = median(intervals)
    tolerance = max(0.25 * period / checkers, 0.05 * period)
    regular_count = sum(abs(interval - period) <= tolerance for interval in intervals)
    return period >= _MIN_CHECK_INTERVAL_SECONDS and regular_count >= _MIN_REGULAR_SHARE * len(intervals)
