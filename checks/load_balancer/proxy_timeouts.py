"""Load balancers: connections that are closed while they wait for the next ping."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    Evidence,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Forwarding,
    Gap,
    Iterator,
    Kind,
    Layer,
    Missing,
    Node,
    ProxyTimeout,
    Seen,
    Service,
    Severity,
    Subject,
    TimeoutSetting,
    check,
    known,
)
from symphony_doctor.internal_api import cluster_finding, timing

from ..common.settings import setting_of
from .common import SOURCE, PoolInFile, change, forwardings, pools_of

_CONSEQUENCES = {
    Service.WEBSOCKET: "Browsers may lose their connection and miss updates until they reconnect.",
    Service.NATS: "Clients may lose their connection and miss messages until they reconnect.",
}


@check("LB008", name="lb-idle-timeout", severity=Severity.WARNING, needs=(Kind.LOAD_BALANCERS, Kind.LISTENERS))
def lb_idle_timeout(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A load balancer closes idle WebSocket or NATS connections before the next ping.

    What it means: an idle connection carries only pings, by default one every 2 minutes. A shorter timeout closes it
    again and again. The nginx example of the specification has this fault, because proxy_read_timeout is 60 s by
    default.

    How it is seen: the timeout on the way to each WebSocket or NATS port against ping_interval, or against
    websocket.ping_interval if that is set. For nginx it is proxy_read_timeout, or proxy_timeout in a stream block. For
    HAProxy it is timeout tunnel, or else timeout client and timeout server. For Caddy it is read_timeout and
    stream_timeout. Traefik has no such timeout. The finding is only a note if the timeout closes some connections: a
    server skips one ping after traffic, and most clients send their own ping every 2 minutes.

    What else it could be: all clients send pings more often. The given file is a part of an nginx configuration, and
    nginx.conf sets the timeout. Without nats.config, the doctor cannot see websocket.ping_interval.

    By hand: set the timeout to 1 hour, and reload the load balancer. Or set ping_interval on all nodes to less than
    half of the timeout.

    Verify: leave a page open for 5 minutes. `nats server report connections` shows an uptime above the old timeout.
    """
    gaps: list[Gap] = []
    is_forwarded = False
    for service in (Service.WEBSOCKET, Service.NATS):
        pools, pool_gaps = pools_of(cluster, service)
        gaps += pool_gaps
        # a forwarding is a place that leads to a pool of servers, such as an nginx proxy_pass
        for pool_in_file, forwarding in forwardings(pools):
            is_forwarded = True
            if isinstance(forwarding.timeouts, Missing):
                gaps.append(Gap(None, forwarding.timeouts))
            # NATS that is forwarded as HTTP does not work at all, and check LB004 reports that
            elif service is Service.WEBSOCKET or forwarding.layer is Layer.TCP:
                yield from _check_shortest_timeout(cluster, service, pool_in_file, forwarding)
    yield from _gaps_to_report(gaps, is_forwarded=is_forwarded)


def _gaps_to_report(gaps: list[Gap], *, is_forwarded: bool) -> Iterator[Gap]:
    """Yield each gap of the timeout check once. ``is_forwarded`` means that the files forward WebSocket or NATS.

    If the files forward one of the two services, the absence of the other is not a gap. If they forward neither, there
    is always a gap, because nothing was checked.
    """
    yield from dict.fromkeys(gap for gap in gaps if not (is_forwarded and gap.missing.is_absence))
    if not is_forwarded and not gaps:
        yield Gap(
            None, Missing(EvidenceState.ABSENT, "no server in the given files forwards to a WebSocket or NATS port")
        )


def _check_shortest_timeout(
    cluster: Cluster, service: Service, placed: PoolInFile, forwarding: Forwarding
) -> Iterator[Finding | Gap]:
    """Report the shortest timeout of one forwarding rule of a load balancer, if it can expire between two pings."""
    timeout = _shortest_timeout(forwarding.timeouts.get())
    if timeout is None:
        return
    uses_websocket_interval = service is Service.WEBSOCKET and any(_websocket_ping(node) for node in cluster.nodes)
    intervals, gaps = known(cluster, lambda node: _ping_interval(node, has_own=uses_websocket_interval))
    longest_interval = max((interval.value for interval in intervals.values()), default=0.0)
    is_certain = _always_expires(timeout, longest_interval)
    if is_certain or _can_expire(timeout, longest_interval):
        yield _timeout_finding(service, placed, forwarding, timeout, intervals, is_certain=is_certain)
    elif timeout.seconds <= timing.PING:
        # a node whose interval is unknown may use the default interval, for which this timeout is too short
        yield from gaps


def _always_expires(timeout: ProxyTimeout, server_interval: float) -> bool:
    """Tell whether a timeout closes every idle connection, given the seconds between the pings of the server.

    It does if neither the server nor the client sends a ping in time. Clients are assumed to use the default interval,
    ``timing.PING``. A limit on the lifetime of a connection expires in spite of pings.
    """
    return _is_lifetime(timeout) or timeout.seconds <= min(server_interval, timing.PING)


def _can_expire(timeout: ProxyTimeout, server_interval: float) -> bool:
    """Tell whether a timeout closes some idle connections, given the seconds between the pings of the server.

    If the server's ping is too late, only clients that send their own pings stay connected. A server also skips one
    ping after traffic. With pings every 40 s, it can be quiet for 80 s, so a timeout of 60 s can expire before a client
    sends its ping at the default interval, ``timing.PING``.
    """
    is_before_ping = timeout.seconds <= server_interval
    is_before_second_ping = timeout.seconds < min(2 * server_interval, timing.PING)
    return is_before_ping or is_before_second_ping


def _shortest_timeout(timeouts: tuple[ProxyTimeout, ...]) -> ProxyTimeout | None:
    """Return the shortest lifetime limit if one is within the default ping interval, else the shortest idle timeout."""
    short_lifetimes = [timeout for timeout in timeouts if _is_lifetime(timeout) and timeout.seconds <= timing.PING]
    idle_timeouts = [timeout for timeout in timeouts if not _is_lifetime(timeout)]
    return min(short_lifetimes or idle_timeouts, key=lambda timeout: timeout.seconds, default=None)


def _timeout_finding(
    service: Service,
    placed: PoolInFile,
    forwarding: Forwarding,
    timeout: ProxyTimeout,
    ping_intervals: dict[str, Seen[float]],
    *,
    is_certain: bool,
) -> Finding:
    """Return the finding for a load balancer's timeout that is too short.

    ``placed`` is the pool of servers in the load balancer's file, and ``forwarding`` the rule that leads to it.
    ``ping_intervals`` are by node. The longest one decides, because that node leaves its connections idle for longest.
    The finding is a warning if the timeout ``is_certain`` to close connections, and otherwise only information.
    """
    interval = max((seen.value for seen in ping_intervals.values()), default=0.0)
    if _is_lifetime(timeout):
        # a limit on the lifetime also closes a busy connection, so pings do not help against it
        affected = "all"
        cause = "The timeout also applies to connections with traffic."
        evidence = [_timeout_evidence(timeout, expected="hours")]
    else:
        affected = "idle"
        cause = f"The nodes send a ping every {interval:g} s"
        cause += "." if timeout.seconds <= interval else ", and skip one after traffic."
        evidence = _idle_timeout_evidence(timeout, ping_intervals, interval)
    protocol = "WebSocket" if service is Service.WEBSOCKET else "NATS"
    closes = "closes" if is_certain else "can close"
    where, instruction = _correction(placed, timeout, interval)
    return cluster_finding(
        title=f"{forwarding.title} {closes} {affected} {protocol} connections after {timeout.seconds:g} s",
        detail=f"{cause} {_CONSEQUENCES[service]}",
        subject=Subject("setting", f"{placed.path}: {forwarding.title}: {protocol} timeout"),
        evidence=evidence,
        remedies=change(placed, where, instruction),
        severity=Severity.WARNING if is_certain else Severity.INFO,
    )


def _timeout_evidence(timeout: ProxyTimeout, expected: str) -> EvidenceEntry:
    """Return the evidence that compares a load balancer's timeout with the ``expected`` duration."""
    by_default = " by default" if timeout.is_default else ""
    return EvidenceEntry(SOURCE, timeout.where, expected, f"{timeout.setting} is {timeout.seconds:g} s{by_default}")


def _idle_timeout_evidence(
    timeout: ProxyTimeout, ping_intervals: dict[str, Seen[float]], longest: float
) -> list[EvidenceEntry]:
    """Return the evidence for an idle timeout: the timeout itself, and each node with the ``longest`` ping interval.

    A server skips one ping after traffic, so the timeout must be longer than two intervals.
    """
    evidence = [_timeout_evidence(timeout, expected=f"more than {2 * longest:g} s")]
    evidence += (
        EvidenceEntry(node, seen.where, f"less than {timeout.seconds / 2:g} s", f"a ping every {longest:g} s")
        for node, seen in ping_intervals.items()
        if seen.value == longest
    )
    return evidence


def _correction(placed: PoolInFile, timeout: ProxyTimeout, interval: float) -> tuple[str, str]:
    """Return the line to edit and the change. A longer ``timeout client`` would also keep idle HTTP requests."""
    time = f"{int(2 * interval // 3600) + 1}h"
    if timeout.setting in {TimeoutSetting.CLIENT, TimeoutSetting.SERVER}:
        return placed.pool.where, f"add `timeout tunnel {time}` to {placed.pool.title}"
    if timeout.is_default:
        return timeout.where, f"add `{timeout.setting} {time};` next to proxy_pass"
    new_value = "24h" if _is_lifetime(timeout) else time
    return timeout.where, f"set `{timeout.setting} {new_value}`"


def _is_lifetime(timeout: ProxyTimeout) -> bool:
    return timeout.setting is TimeoutSetting.STREAM_TIMEOUT


def _ping_interval(node: Node, *, has_own: bool) -> Evidence[float]:
    """Return the seconds between the pings of a node: from its running server, else from nats.config or the default.

    ``has_own`` means that some node sets websocket.ping_interval, which then takes precedence. Servers do not report
    that setting, so the interval is unknown if this node's nats.config cannot show it.
    """
    if has_own:
        config = node.configured("websocket.ping_interval")
        websocket_interval = config if isinstance(config, Missing) else _websocket_ping(node)
        if websocket_interval is not None:
            return websocket_interval
    if isinstance(node.server, Seen):
        running_interval = _interval(dict(node.server.value.settings).get("ping_interval", ""), node.server.where)
        if running_interval is not None:
            return running_interval
    return _configured_ping_interval(node)


def _configured_ping_interval(node: Node) -> Evidence[float]:
    """Return ping_interval of nats.config in seconds, or the server's default if it is unset, zero or malformed."""
    config = node.configured("ping_interval")
    if isinstance(config, Missing):
        return config
    setting = setting_of(node, "ping_interval")
    interval = _interval(setting.shown, setting.where) if setting else None
    return interval or Seen(timing.PING, config.where)


def _websocket_ping(node: Node) -> Seen[float] | None:
    setting = setting_of(node, "websocket.ping_interval")
    return _interval(setting.shown, setting.where) if setting else None


def _interval(shown: str, where: str) -> Seen[float] | None:
    """Read seconds such as ``120s``; ``None`` for anything else, and for zero, which stands for the default."""
    try:
        seconds = float(shown.removesuffix("s"))
    except ValueError:
        return None
    return Seen(seconds, where) if 0 < seconds < float("inf") else None
