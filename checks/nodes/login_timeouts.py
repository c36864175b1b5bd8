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
    since = cluster.observed_at - recent_seconds
    found = [(each, late) for each in addresses if len(late := _timed_out(each, since)) >= least_attempts]
    if not found:
        return
    counts = Counter(address.nodes[each] for address, late in found for each in late)
    seconds = max(1, round(median(each.lifetime for _, late in found for each in late)))
    hosts = listing(dict.fromkeys(address.host for address, _ in found), 3)
    who = "Browsers" if all(address.is_websocket for address, _ in found) else "Clients"
    block = "authorization block (also in websocket.authorization, if that has a timeout)"
    changes = {node.name: [*_timeouts(node, 5 * seconds)] for node in cluster.nodes}
    yield node_finding(
        title=f"Logins from {hosts} time out after {seconds} s",
        detail=f"{who} get 'Authentication Timeout', and may need several attempts to connect.",
        subject=Subject("setting", "authorization.timeout"),
        evidence=(
            EvidenceEntry(node, "CONNZ", "logins in time", f"{count} ended with Authentication Timeout")
            for node, count in sorted(counts.items())
        ),
        remedies=edit("nats.config", changes, f"set timeout: {5 * seconds} in the {block}", setting=changes),
    )


def _timed_out(address: ClientAddress, since: float) -> list[ClientConnection]:
    """Return the recent logins from an address that timed out, if clients made them."""
    recent = sorted((each for each in address.nodes if each.ended_at >= since), key=lambda each: each.started_at)
    late = [each for each in recent if each.ending is Ending.LOGIN_TIMEOUT]
    logins = [
        each for each in recent if each.program and each.ending is not Ending.LOGIN_TIMEOUT and not each.is_doctor
    ]
    if address.is_websocket:
        # health checks and port scans do not open a WebSocket, but the doctor on a busy node does
        are_clients = bool(logins) or not is_loopback(address.host)
    else:
        are_clients = bool(logins) and not is_health_check(address, late)
    is_common = len(late) >= _LEAST_SHARE * (len(late) + len(logins))
    return late if are_clients and is_common else []


def _timeouts(node: Node, seconds: int) -> Iterator[SettingChange]:
    keys = [each.key for each in node.nats_config.value.settings] if isinstance(node.nats_config, Seen) else []
    if keys and not any(key.startswith("authorization.") for key in keys):
        yield SettingChange("authorization", "set", f"{{ timeout: {seconds} }}")
    else:
        yield SettingChange("authorization.timeout", "set", str(seconds))
    yield from (SettingChange(key, "set", str(seconds)) for key in keys if key == "websocket.authorization.timeout")
