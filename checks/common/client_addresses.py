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
        """Return the words for these connections."""
        return f"{'WebSocket' if self.is_websocket else 'NATS'} connections from {self.host}"


def client_addresses(cluster: Cluster) -> tuple[list[ClientAddress], dict[str, Server], list[Gap]]:
    """Return the recent connections by address and kind of port, the servers, and the nodes that lack them."""
    servers, unknown = known(cluster, lambda node: node.server)
    gaps = list(unknown)
    found: dict[tuple[str, bool], dict[ClientConnection, str]] = {}
    for node, seen in sorted(servers.items()):
        if seen.value.recent_connections is None:
            gaps.append(Gap(node, Missing.of(Reason.UNKNOWN, detail="the list of closed connections")))
        for each in seen.value.recent_connections or ():
            found.setdefault((each.host, each.is_websocket), {})[each] = node
    return [ClientAddress(*key, found[key]) for key in sorted(found)], {n: s.value for n, s in servers.items()}, gaps


_FASTEST_CHECK = 0.4
_MAX_CHECKERS = 8
_REGULAR = 0.75


def is_health_check(origin: ClientAddress, failed: list[ClientConnection]) -> bool:
    """Tell whether attempts come at regular intervals on most nodes. One address can have several checkers."""
    starts = by_key((origin.nodes[each], each.started_at) for each in failed)
    return 2 * sum(len(times) for times in starts.values() if _is_regular(times)) >= len(failed)


def _is_regular(times: list[float]) -> bool:
    if len(times) < 2:  # noqa: PLR2004 - one attempt has no interval
        return True
    mean = (times[-1] - times[0]) / (len(times) - 1)
    if mean < _FASTEST_CHECK:
        return False
    for checkers in range(1, max(1, min(_MAX_CHECKERS, len(times) // 3)) + 1):
        gaps = [later - earlier for first in range(checkers) for earlier, later in pairwise(times[first::checkers])]
        period = median(gaps)
        near = sum(abs(gap - period) <= max(0.25 * period / checkers, 0.05 * period) for gap in gaps)
        if period >= _FASTEST_CHECK and near >= _REGULAR * len(gaps):
            return True
    return False
