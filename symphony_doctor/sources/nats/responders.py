"""The subscriptions on which the clients of a server respond to requests.

CONNZ has them with the traffic of their connection. SUBSZ has no traffic, and also lists the many subscriptions that
the server makes for each stream and consumer.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Responder
from symphony_doctor.sources.nats.closed import Ask
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.sources.nats.monitoring import Connz, ConnzEntry

MAX_CLIENTS: Final = 500
"""Connections that are read: each comes with the JWT of its client."""

MAX_SUBSCRIPTIONS: Final = 20_000

_DISCOVERY: Final = "$SRV."
"""A service of the NATS service API subscribes to subjects with this prefix."""

_OF_SYMPHONY: Final = ("cirata.extensions.", "cirata.services.")
_INBOX: Final = "_INBOX"


async def read(ask: Ask, largest: Evidence[Connz]) -> Evidence[tuple[Responder, ...]]:
    """Return the responders. ``largest`` is sorted by subscriptions. Of many clients, the busiest ones are read."""
    if isinstance(largest, Missing):
        return largest
    total = largest.value.total
    first = next(iter(largest.value.connections or ()), ConnzEntry())
    if first.subscriptions <= 0 or (total == 1 and first.name == OWN_NAME):
        return Seen((), "CONNZ")
    limit = min(MAX_CLIENTS, MAX_SUBSCRIPTIONS // first.subscriptions)
    if not limit:
        return Missing.of(Reason.NOT_READ, "CONNZ", f"has a client with more than {MAX_SUBSCRIPTIONS:,} subscriptions")
    found = await ask("busiest", {"sort": "msgs_to", "limit": limit, "auth": True, "subscriptions_detail": True})
    if isinstance(found, Missing):
        return found
    every = dict.fromkeys(each for client in found.value.connections or () for each in _responders(client))
    part = f"the subscriptions of the {limit:,} busiest of {total:,} clients were read"
    return Seen(tuple(every), "CONNZ", Missing.of(Reason.PARTLY_READ, "CONNZ", part) if total > limit else None)


def _responders(client: ConnzEntry) -> Iterator[Responder]:
    subscriptions = client.subscriptions_list_detail or ()
    has_discovery = any(each.subject.startswith(_DISCOVERY) for each in subscriptions)
    # a client with an inbox publishes requests, so its messages need not be responses
    has_inbox = any(each.subject.startswith(_INBOX) for each in subscriptions)
    for each in subscriptions:
        if each.subject.startswith(("$", _INBOX)):
            continue
        is_declared = bool(each.qgroup) and (has_discovery or each.subject.startswith(_OF_SYMPHONY))
        # the last request may still be in progress
        is_responding = each.msgs > 0 and client.in_msgs >= max(1, 0.9 * (each.msgs - 1))
        if is_declared or (is_responding and (each.qgroup or not has_inbox)):
            yield Responder(client.account or "$G", each.subject, is_declared)
