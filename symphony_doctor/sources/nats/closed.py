"""CONNZ of closed connections, of the open ones that they are compared with, and of those with the most load."""

from __future__ import annotations

import zlib
from collections.abc import Awaitable, Callable
from datetime import datetime

from msgspec.structs import replace

from symphony_doctor.model.closed_connections import ClientConnection, Ending
from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.identity import Flaw, Token
from symphony_doctor.model.server import ClientLoad
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.sources.nats.monitoring import Connz, ConnzEntry

FIRST_PAGE = 100
"""Connections that were closed last, of the 10,000 that a server remembers: each comes with the JWT of its client."""

_MAX_CONNECTIONS = 1000
_HISTORY_SECONDS = 600
"""A second page is read if the first one covers less time. Health checks alone can fill it within a minute."""
_LONG_SECONDS = 2
_STATE_CLOSED = 1
_MANY_SUBSCRIPTIONS = 1000
_MIN_BACKLOG_BYTES = 2**20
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
    "closed": {"state": _STATE_CLOSED, "sort": "stop", "limit": FIRST_PAGE},
    **{order: {"sort": order, "limit": 20, "auth": True} for order in ("subs", "pending")},
}

Ask = Callable[[str, dict[str, int | str]], Awaitable[Evidence[Connz]]]
"""Requests CONNZ, by a name for the request and its options."""


async def history(ask: Ask, first: Connz) -> tuple[ClientConnection, ...] | None:
    """Return the closed and open connections of each host whose closed ones may show a fault of the network path.

    Such a host has a connection that ended before its login, or one that is not the doctor's and has lasted a while.
    ``first`` is the first page of closed connections. Return ``None`` if a further request fails.
    """
    closed_connections = await _closed_connections(ask, first)
    if closed_connections is None:
        return None
    suspect_hosts = {connection.host for connection in closed_connections if _may_show_fault(connection)}
    if not suspect_hosts:
        return ()
    open_page = await ask("open", {"sort": "cid", "limit": _MAX_CONNECTIONS})
    if isinstance(open_page, Missing):
        return None
    all_connections = (*closed_connections, *connections(open_page.value))
    return tuple(connection for connection in all_connections if connection.host in suspect_hosts)


async def _closed_connections(ask: Ask, first: Connz) -> list[ClientConnection] | None:
    """Return a server's latest closed connections, from the ``first`` page of CONNZ and possibly a second one.

    The second page is requested only if the first covers too little time. Return ``None`` if that request fails.
    """
    entries = [*(first.connections or ())]
    if _covers_too_little_time(entries):
        second_page = await ask(
            "earlier",
            {"state": _STATE_CLOSED, "sort": "stop", "offset": FIRST_PAGE, "limit": _MAX_CONNECTIONS - FIRST_PAGE},
        )
        if isinstance(second_page, Missing):
            return None
        entries += second_page.value.connections or ()
    # a connection that ends between the two requests moves others to the second page, so they can appear twice
    entries_by_id = {entry.cid: entry for entry in entries}
    return connections(Connz(tuple(entries_by_id.values())))


def _covers_too_little_time(first_page: list[ConnzEntry]) -> bool:
    """Tell whether the first page of closed connections is full, and all of them ended within a short time."""
    stop_times = [entry.stop.timestamp() for entry in first_page if entry.stop is not None]
    return len(stop_times) >= FIRST_PAGE and max(stop_times) - min(stop_times) < _HISTORY_SECONDS


def _may_show_fault(connection: ClientConnection) -> bool:
    has_logged_in = bool(connection.program)
    return not has_logged_in or (connection.lifetime >= _LONG_SECONDS and not connection.is_doctor)


def connections(connz: Connz) -> list[ClientConnection]:
    """Convert the entries of CONNZ that are NATS or WebSocket clients, and have an address and times."""
    clients = []
    for entry in connz.connections or ():
        end = entry.stop or connz.now  # an open connection is measured until now
        if not entry.ip or entry.start is None or end is None:
            continue
        if _is_nats_client(entry):
            clients.append(_connection_of(entry, entry.start, end))
    return clients


def _is_nats_client(entry: ConnzEntry) -> bool:
    """Tell whether a connection is from a NATS or WebSocket client that has sent CONNECT, or has visibly failed before.

    Such a failure is an error of TLS, the use of another protocol, or a timeout of the login.
    """
    if not _is_client(entry) or entry.type == "mqtt":
        return False
    return entry.has_connect or _ending_of(entry) in {Ending.TLS, Ending.NOT_NATS, Ending.LOGIN_TIMEOUT}


def _ending_of(entry: ConnzEntry) -> Ending:
    """Return how a connection has ended, or that it is still open."""
    return Ending.NOT_NATS if entry.is_not_nats else _ENDINGS.get(entry.reason, Ending.OTHER)


def _connection_of(entry: ConnzEntry, start: datetime, end: datetime) -> ClientConnection:
    """Convert an entry of CONNZ that lasted from ``start`` to ``end``. Keep only hashes of its program and user."""
    last_activity = max(entry.last_activity or start, start)
    return ClientConnection(
        host=entry.ip,
        ending=_ending_of(entry),
        started_at=start.timestamp(),
        lifetime=(end - start).total_seconds(),
        idle=(end - last_activity).total_seconds(),
        is_websocket=entry.type == "websocket",
        program=_short_hash(f"{entry.lang} {entry.name}") if entry.has_connect else 0,
        user=_short_hash(entry.jwt) if entry.jwt else 0,
        is_doctor=_is_doctor(entry),
    )


def _is_client(entry: ConnzEntry) -> bool:
    return entry.kind in {"", "Client"}


def _is_doctor(entry: ConnzEntry) -> bool:
    """Tell whether a connection is a doctor's. That includes "symphony-doctor repair": a backup opens many of them."""
    first_word, _, _ = entry.name.partition(" ")
    return first_word == OWN_NAME


def loads(
    pages: dict[str, Evidence[Connz]], read_token: Callable[[str], Token | Flaw], mask: Callable[[str], str]
) -> tuple[ClientLoad, ...] | None:
    """Return the clients that were dropped as slow consumers, and the open ones with a backlog or many subscriptions.

    ``pages`` are the responses to CONNZ by the name of their request. ``FIRST_REQUESTS`` ask for the latest closed
    connections, and for the open ones with the most subscriptions and pending bytes. Return ``None`` if one of them
    has failed. A client on several pages counts once. The doctor's own connections are omitted.
    """
    if any(isinstance(pages[name], Missing) for name in FIRST_REQUESTS):
        return None
    return tuple(
        _load_of(entry, read_token(entry.jwt), mask(entry.name))
        for entry in _distinct_entries(pages)
        if _is_slow_or_heavy(entry) and _is_client(entry) and not _is_doctor(entry)
    )


def _distinct_entries(pages: dict[str, Evidence[Connz]]) -> list[ConnzEntry]:
    """Return the connections on the pages of CONNZ that can show a load, each only once."""
    entries_by_id: dict[int, ConnzEntry] = {}
    for name in ("earlier", *FIRST_REQUESTS):  # "earlier" is the optional second page of closed connections
        page = pages.get(name)
        if isinstance(page, Seen):
            entries_by_id |= {entry.cid: entry for entry in page.value.connections or ()}
    return list(entries_by_id.values())


def _is_slow_or_heavy(entry: ConnzEntry) -> bool:
    if entry.stop:
        return "Slow" in entry.reason
    return entry.pending_bytes >= _MIN_BACKLOG_BYTES or entry.subscriptions >= _MANY_SUBSCRIPTIONS


def _load_of(entry: ConnzEntry, user: Token | Flaw, masked_name: str) -> ClientLoad:
    """Convert a connection. A closed one has only the time of its end, and an open one only its counters."""
    account = entry.account
    if not account and isinstance(user, Token):
        # closed connections are requested without the option "auth": the server would look up deleted accounts
        account = user.account or user.issuer
    client = ClientLoad(
        masked_name, account, entry.ip, entry.cid, subscriptions=0, pending_bytes=0, sent_bytes=0, dropped_at=0
    )
    if entry.stop:
        return replace(client, dropped_at=entry.stop.timestamp())
    backlog = entry.pending_bytes if entry.pending_bytes >= _MIN_BACKLOG_BYTES else 0
    return replace(client, subscriptions=entry.subscriptions, pending_bytes=backlog, sent_bytes=entry.out_bytes)


def _short_hash(text: str) -> int:
    """Return a number that distinguishes a few clients, and is too small to identify one."""
    return 1 + zlib.crc32(text.encode(errors="replace")) % 0xFFFF
