"""Clients that connect, but do not log in before the server's timeout."""

from __future__ import annotations

from collections import Counter
from statistics import median

from symphony_doctor.api import (
    ClientConnection,
    Cluster,
    Ending,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    RequestEffect,
    Seen,
    SettingChange,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import node_finding, one_sample

from ..common.causes import SLOW_SERVER
from ..common.client_addresses import ClientAddress, client_addresses, is_health_check
from ..common.route_targets import is_loopback
from ..common.wording import listing
from ..remedies.commands import edit

_LEAST_SHARE = 0.2


@one_sample("it reports past events")
@check(
    "SV017",
    name="login-timeouts",
    severity=Severity.WARNING,
    needs=(Kind.SERVER,),
    explained_by=SLOW_SERVER,
    link="client",
    affects_requests=RequestEffect.LIKELY,
)
def login_timeouts(
    cluster: Cluster, *, least_attempts: float = 4, recent_seconds: float = 300
) -> Iterator[Finding | Gap]:
    """Clients need longer to log in than the servers wait.

    What it means: these clients get 'Authentication Timeout', and may need several attempts to connect. A server
    waits 2 seconds by default. Browsers on slow networks, and tabs in the background, can need longer.

    How it is seen: each server remembers its closed connections (CONNZ). At least least_attempts from one address timed
    out within recent_seconds, and they are at least a fifth of its logins. On the NATS port, other logins from
    that address must succeed, and attempts at a regular interval count as health checks.

    What else it could be: a monitor that holds WebSockets open. The clients or the servers are overloaded.

    By hand: raise timeout in the authorization block of nats.config. If the websocket block has an authorization block
    with a timeout, raise that one.

    Verify: `nats server report connections --state closed` shows no new 'Authentication Timeout'.
    """
    addresses, _, gaps = client_addresses(cluster)
    yield from gaps
    timeouts_by_address: list[tuple[ClientAddress, list[ClientConnection]]] = []
    for address in addresses:
        timeouts = _timed_out_logins(address, since=cluster.observed_at - recent_seconds)
        if len(timeouts) >= least_attempts:
            timeouts_by_address.append((address, timeouts))
    if timeouts_by_address:
        yield _timeouts_finding(cluster, timeouts_by_address)


def _timeouts_finding(
    cluster: Cluster, timeouts_by_address: list[tuple[ClientAddress, list[ClientConnection]]]
) -> Finding:
    """Return one finding for all logins that timed out. Its remedy sets five times the observed timeout."""
    count_by_node: Counter[str] = Counter()
    lifetimes: list[float] = []
    for address, connections in timeouts_by_address:
        count_by_node.update(address.nodes[connection] for connection in connections)
        lifetimes += (connection.lifetime for connection in connections)
    timeout = max(1, round(median(lifetimes)))  # such a connection lives as long as the server waits for its login
    new_timeout = 5 * timeout
    hosts = listing(dict.fromkeys(address.host for address, _ in timeouts_by_address), 3)
    clients = "Browsers" if all(address.is_websocket for address, _ in timeouts_by_address) else "Clients"
    block = "authorization block (also in websocket.authorization, if that has a timeout)"
    changes = {node.name: [*_timeout_changes(node, new_timeout)] for node in cluster.nodes}
    return node_finding(
        title=f"Logins from {hosts} time out after {timeout} s",
        detail=f"{clients} get 'Authentication Timeout', and may need several attempts to connect.",
        subject=Subject("setting", "authorization.timeout"),
        evidence=(
            EvidenceEntry(node, "CONNZ", "logins in time", f"{count} ended with Authentication Timeout")
            for node, count in sorted(count_by_node.items())
        ),
        remedies=edit("nats.config", changes, f"set timeout: {new_timeout} in the {block}", setting=changes),
    )


def _timed_out_logins(address: ClientAddress, since: float) -> list[ClientConnection]:
    """Return the logins from an address that have timed out since a time, oldest first.

    Return an empty list if timeouts are rare among the address's logins, or if they do not come from real clients.
    """
    recent = _connections_since(address, since)
    timed_out = [connection for connection in recent if connection.ending is Ending.LOGIN_TIMEOUT]
    login_count = sum(map(_has_logged_in, recent))
    are_clients = _are_real_clients(address, timed_out, has_logins=login_count > 0)
    is_common = len(timed_out) >= _LEAST_SHARE * (len(timed_out) + login_count)
    return timed_out if are_clients and is_common else []


def _connections_since(address: ClientAddress, since: float) -> list[ClientConnection]:
    """Return the connections from an address that had not ended before ``since``, oldest first."""
    # the keys of `address.nodes` are the connections from this address
    recent = [connection for connection in address.nodes if connection.ended_at >= since]
    return sorted(recent, key=lambda connection: connection.started_at)


def _has_logged_in(connection: ClientConnection) -> bool:
    """Tell whether a client other than the doctor has sent CONNECT in time. Only CONNECT names the program."""
    return bool(connection.program) and connection.ending is not Ending.LOGIN_TIMEOUT and not connection.is_doctor


def _are_real_clients(address: ClientAddress, timed_out: list[ClientConnection], *, has_logins: bool) -> bool:
    """Tell whether the logins that ``timed_out`` come from clients, and not from health checks, scans or the doctor.

    ``has_logins`` is true if other logins from the same address have succeeded.
    """
    if address.is_websocket:
        # Health checks and port scans do not open a WebSocket. The doctor does, and can time out on its own busy node.
        return has_logins or not is_loopback(address.host)
    return has_logins and not is_health_check(address, timed_out)


def _timeout_changes(node: Node, seconds: int) -> Iterator[SettingChange]:
    """Yield the changes of a node's nats.config that set the login timeout, also that of WebSockets if it has one."""
    keys = [setting.key for setting in node.nats_config.value.settings] if isinstance(node.nats_config, Seen) else []
    if keys and not any(key.startswith("authorization.") for key in keys):
        yield SettingChange("authorization", "set", f"{{ timeout: {seconds} }}")
    else:
        yield SettingChange("authorization.timeout", "set", str(seconds))
    yield from (SettingChange(key, "set", str(seconds)) for key in keys if key == "websocket.authorization.timeout")
