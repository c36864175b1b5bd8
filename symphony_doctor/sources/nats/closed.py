"""CONNZ of closed connections, and of the open ones that they are compared with."""

from __future__ import annotations

import zlib
from collections.abc import Awaitable, Callable

from symphony_doctor.model.closed_connections import ClientConnection, Ending
from symphony_doctor.model.evidence import Evidence, Missing
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.sources.nats.monitoring import Connz, ConnzEntry

FIRST_PAGE = 100
"""Connections that were closed last, of the 10,000 that a server remembers: each comes with the JWT of its client."""

_MOST = 1000
_HISTORY_SECONDS = 600
"""A second page is read if the first one covers less time. Health checks alone can fill it within a minute."""
_LONG_SECONDS = 2
_CLOSED = 1
_ENDINGS = {
    "": Ending.OPEN,
    "Client Closed": Ending.LEFT,
    "Read Error": Ending.LEFT,
    "Write Error": Ending.LEFT,
    "Stale Connection": Ending.STALE,
    "Authentication Timeout": Ending.LOGIN_TIMEOUT,
    "TLS Handshake Failure": Ending.TLS,
}

Ask = Callable[[str, dict[str, int | str]], Awaitable[Evidence[Connz]]]
"""Requests CONNZ, by a name for the request and its options."""


async def last_closed(ask: Ask) -> Evidence[Connz]:
    """Return the connections that were closed last."""
    return await ask("closed", {"state": _CLOSED, "sort": "stop", "limit": FIRST_PAGE})


async def history(ask: Ask, first: Connz) -> tuple[ClientConnection, ...] | None:
    """Return the recent connections of clients; ``None`` if a request fails.

    Open connections are requested only for addresses whose closed ones may have a common cause.
    """
    entries = [*(first.connections or ())]
    stops = [each.stop.timestamp() for each in entries if each.stop is not None]
    if len(stops) >= FIRST_PAGE and max(stops) - min(stops) < _HISTORY_SECONDS:
        more = await ask(
            "earlier", {"state": _CLOSED, "sort": "stop", "offset": FIRST_PAGE, "limit": _MOST - FIRST_PAGE}
        )
        if isinstance(more, Missing):
            return None
        entries += more.value.connections or ()
    # a connection that ends between two requests moves others to the next page
    found = connections(Connz(tuple({each.cid: each for each in entries}.values())))
    suspects = {
        each.host for each in found if not each.program or (each.lifetime >= _LONG_SECONDS and not each.is_doctor)
    }
    if not suspects:
        return ()
    current = await ask("open", {"sort": "cid", "limit": _MOST})
    if isinstance(current, Missing):
        return None
    return tuple(each for each in (*found, *connections(current.value)) if each.host in suspects)


def connections(connz: Connz) -> list[ClientConnection]:
    """Return the connections of NATS and WebSocket clients, except those that did nothing."""
    found = []
    for each in connz.connections or ():
        end = each.stop or connz.now
        is_client = each.kind in {"", "Client"} and each.type != "mqtt"
        if not is_client or not each.ip or each.start is None or end is None:
            continue
        ending = _ending(each)
        if each.has_connect or ending in {Ending.TLS, Ending.NOT_NATS, Ending.LOGIN_TIMEOUT}:
            found.append(
                ClientConnection(
                    each.ip,
                    ending,
                    each.start.timestamp(),
                    (end - each.start).total_seconds(),
                    (end - max(each.last_activity or each.start, each.start)).total_seconds(),
                    is_websocket=each.type == "websocket",
                    program=_hash(f"{each.lang} {each.name}") if each.has_connect else 0,
                    user=_hash(each.jwt) if each.jwt else 0,
                    # also "symphony-doctor repair": a backup ends many connections after the same time
                    is_doctor=each.name.partition(" ")[0] == OWN_NAME,
                )
            )
    return found


def _ending(entry: ConnzEntry) -> Ending:
    return Ending.NOT_NATS if entry.is_not_nats else _ENDINGS.get(entry.reason, Ending.OTHER)


def _hash(text: str) -> int:
    """Return a number that tells a few clients apart, and is too small to identify one."""
    return 1 + zlib.crc32(text.encode(errors="replace")) % 0xFFFF
