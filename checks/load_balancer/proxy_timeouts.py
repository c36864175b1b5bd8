"""Load balancers: connections that are closed while they wait for the next ping."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    Evidence,
    EvidenceEntry,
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
    State,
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
    for service in _CONSEQUENCES:
        pools, lacking = pools_of(cluster, service)
        gaps += lacking
        for placed, forwarding in forwardings(pools):
            is_forwarded = True
            if isinstance(forwarding.timeouts, Missing):
                gaps.append(Gap(None, forwarding.timeouts))
            elif service is Service.WEBSOCKET or forwarding.layer is Layer.TCP:  # LB004 reports NATS as HTTP
                yield from _judge(cluster, service, placed, forwarding)
    yield from dict.fromkeys(gap for gap in gaps if not (is_forwarded and gap.missing.is_absence))
    if not is_forwarded and not gaps:
        yield Gap(None, Missing(State.ABSENT, "no server in the given files forwards to a WebSocket or NATS port"))


def _judge(cluster: Cluster, service: Service, placed: PoolInFile, forwarding: Forwarding) -> Iterator[Finding | Gap]:
    timeouts = forwarding.timeouts.get()
    lifetimes = [each for each in timeouts if _is_lifetime(each) and each.seconds <= timing.PING]
    idle = (each for each in timeouts if not _is_lifetime(each))
    shortest = min(lifetimes or idle, key=lambda each: each.seconds, default=None)
    if shortest is None:
        return
    # VARZ does not contain websocket.ping_interval, so the value is unknown if other nodes set it
    has_own = service is Service.WEBSOCKET and any(_websocket_ping(node) for node in cluster.nodes)
    intervals, gaps = known(cluster, lambda node: _ping_interval(node, has_own=has_own))
    longest = max((each.value for each in intervals.values()), default=0.0)
    is_certain = bool(lifetimes) or shortest.seconds <= min(longest, timing.PING)
    if not (is_certain or shortest.seconds <= longest or shortest.seconds < min(2 * longest, timing.PING)):
        yield from gaps if shortest.seconds <= timing.PING else ()
        return
    kind = "WebSocket" if service is Service.WEBSOCKET else "NATS"
    closes = f"{'closes' if is_certain else 'can close'} {'all' if lifetimes else 'idle'}"
    cause = "The timeout also applies to connections with traffic."
    if not lifetimes:
        cause = f"The nodes send a ping every {longest:g} s"
        cause += "." if shortest.seconds <= longest else ", and skip one after traffic."
    actual = f"{shortest.setting} is {shortest.seconds:g} s{' by default' if shortest.is_default else ''}"
    yield cluster_finding(
        title=f"{forwarding.title} {closes} {kind} connections after {shortest.seconds:g} s",
        detail=f"{cause} {_CONSEQUENCES[service]}",
        subject=Subject("setting", f"{placed.path}: {forwarding.title}: {kind} timeout"),
        evidence=(
            EvidenceEntry(SOURCE, shortest.where, "hours" if lifetimes else f"more than {2 * longest:g} s", actual),
            *(
                EvidenceEntry(name, each.where, f"less than {shortest.seconds / 2:g} s", f"a ping every {longest:g} s")
                for name, each in intervals.items()
                if each.value == longest and not lifetimes
            ),
        ),
        remedies=change(placed, *_correction(placed, shortest, longest)),
        severity=Severity.WARNING if is_certain else Severity.INFO,
    )


def _correction(placed: PoolInFile, timeout: ProxyTimeout, interval: float) -> tuple[str, str]:
    """Return the line to edit and the change. A longer ``timeout client`` would also keep idle HTTP requests."""
    time = f"{int(2 * interval // 3600) + 1}h"
    if timeout.setting in {TimeoutSetting.CLIENT, TimeoutSetting.SERVER}:
        return placed.pool.where, f"add `timeout tunnel {time}` to {placed.pool.title}"
    if timeout.is_default:
        return timeout.where, f"add `{timeout.setting} {time};` next to proxy_pass"
    return timeout.where, f"set `{timeout.setting} {'24h' if _is_lifetime(timeout) else time}`"


def _is_lifetime(timeout: ProxyTimeout) -> bool:
    return timeout.setting is TimeoutSetting.STREAM_TIMEOUT


def _ping_interval(node: Node, *, has_own: bool) -> Evidence[float]:
    """Return the seconds between the pings of a node. With ``has_own``, websocket.ping_interval comes first."""
    if has_own:
        config = node.configured("websocket.ping_interval")
        own = config if isinstance(config, Missing) else _websocket_ping(node)
        if own is not None:
            return own
    if isinstance(node.server, Seen):
        running = _interval(dict(node.server.value.settings).get("ping_interval", ""), node.server.where)
        if running is not None:
            return running
    config = node.configured("ping_interval")
    if isinstance(config, Missing):
        return config
    setting = setting_of(node, "ping_interval")
    return (_interval(setting.shown, setting.where) if setting else None) or Seen(timing.PING, config.where)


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
