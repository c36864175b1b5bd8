"""CONNZ of closed connections, of the open ones that they are compared with, and of those with the most load."""

from __future__ import annotations

import zlib
from collections.abc import Awaitable, Callable

from symphony_doctor.model.closed_connections import ClientConnection, Ending
from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.identity import Flaw, Token
from symphony_doctor.model.server import ClientLoad
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.sources.nats.monitoring import Connz

FIRST_PAGE = 100
"""Connections that were closed last, of the 10,000 that a server remembers: each comes with the JWT of its client."""

_MAX_CONNECTIONS = 1000
_HISTORY_SECONDS = 600
"""A second page is read if the first one covers less time. Health checks alone can fill it within a minute."""
_LONG_SECONDS = 2
_CLOSED = 1
_MANY_SUBSCRIPTIONS = 1000
_BACKLOG = 2**20
_ENDINGS = {
    "": Ending.OPEN,
    "Client Closed": Ending.LEFT,
    "Read Error": Ending.LEFT,
    "Write Error": Ending.LEFT,
    "Stale Connection": Ending.STALE,
    "Authentication Timeout": Ending.LOGIN_TIMEOUT,
    "TLS Handshake Failure": Ending.TLS,
}

FIRST_REQUESTS: dict[str, dict[str, int | str]] = {
    "closed": {"state": _CLOSED, "sort": "stop", "limit": FIRST_PAGE},
    **{order: {"sort": order, "limit": 20, "auth": True} for order in ("subs", "pending")},
}

Ask = Callable[[str, dict[str, int | str]], Awaitable[Evidence[Connz]]]
"""Requests CONNZ, by a name for the request and its options."""


async def history(ask: Ask, first: Connz) -> tuple[ClientConnection, ...] | None:
    """Return the recent connections of clients; ``None`` if a request fails.

    Open connections are requested only for addresses whose closed ones may have a common cause.
    """
    entries = [*(first.connections or ())]
    stops = [each.stop.timestamp() for each in entries if each.stop is not None]
    if len(stops) >= FIRST_PAGE and max(stops) - min(stops) < _HISTORY_SECONDS:
        more = await ask(
            "earlier", {"state": _CLOSED, "sort": "stop", "offset": FIRST_PAGE, "limit": _MAX_CONNECTIONS - FIRST_PAGE}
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
    current = await ask("open", {"sort": "cid", "limit": _MAX_CONNECTIONS})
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
        ending = Ending.NOT_NATS if each.is_not_nats else _ENDINGS.get(each.reason, Ending.OTHER)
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


def loads(
    pages: dict[str, Evidence[Connz]], read_token: Callable[[str], Token | Flaw], mask: Callable[[str], str]
) -> tuple[ClientLoad, ...] | None:
    """Return the slow and the heavy clients in ``pages``; ``None`` if one of ``FIRST_REQUESTS`` failed."""
    if any(isinstance(pages[name], Missing) for name in FIRST_REQUESTS):
        return None
    read = [page.value for name in ("earlier", *FIRST_REQUESTS) if isinstance(page := pages.get(name), Seen)]
    found = []
    for each in {each.cid: each for page in read for each in page.connections or ()}.values():
        backlog = each.pending_bytes if each.pending_bytes >= _BACKLOG else 0
        is_notable = "Slow" in each.reason if each.stop else backlog or each.subscriptions >= _MANY_SUBSCRIPTIONS
        if is_notable and each.kind in {"", "Client"} and each.name.partition(" ")[0] != OWN_NAME:
            # the account comes from the JWT: with the option "auth", the server would look up deleted accounts
            user = read_token(each.jwt)
            account = each.account or ((user.account or user.issuer) if isinstance(user, Token) else "")
            load = (0, 0, 0, each.stop.timestamp()) if each.stop else (each.subscriptions, backlog, each.out_bytes, 0)
            found.append(ClientLoad(mask(each.name), account, each.ip, each.cid, *load))
    return tuple(found)


def _hash(text: str) -> int:
    """Return a number that distinguishes a few clients, and is too small to identify one."""
    return 1 + zlib.crc32(text.encode(errors="replace")) % 0xFFFF
