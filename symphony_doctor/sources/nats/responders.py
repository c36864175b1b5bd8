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

_DISCOVERY_PREFIX: Final = "$SRV."
"""A service of the NATS service API subscribes to subjects with this prefix."""

_SYMPHONY_PREFIXES: Final = ("cirata.extensions.", "cirata.services.")
_INBOX: Final = "_INBOX"


async def read(ask: Ask, largest: Evidence[Connz]) -> Evidence[tuple[Responder, ...]]:
    """Return the subscriptions on which the clients of a server respond to requests.

    ``largest`` is a page of CONNZ that begins with the client that has the most subscriptions. That number decides
    how many clients fit into one response. If not all fit, the busiest are read, and the result is marked as partial.

    A responder is a subscription on which a client serves requests. ``ask`` requests a further page of CONNZ.
    """
    if isinstance(largest, Missing):
        return largest
    client_count = largest.value.total
    largest_client = next(iter(largest.value.connections or ()), ConnzEntry())
    has_only_doctor = client_count == 1 and largest_client.name == OWN_NAME
    if largest_client.subscriptions <= 0 or has_only_doctor:
        return Seen((), "CONNZ")
    limit = min(MAX_CLIENTS, MAX_SUBSCRIPTIONS // largest_client.subscriptions)
    if not limit:
        return Missing.of(Reason.NOT_READ, "CONNZ", f"has a client with more than {MAX_SUBSCRIPTIONS:,} subscriptions")
    busiest = await ask("busiest", {"sort": "msgs_to", "limit": limit, "auth": True, "subscriptions_detail": True})
    if isinstance(busiest, Missing):
        return busiest

    gap = None
    if client_count > limit:
        detail = f"the subscriptions of the {limit:,} busiest of {client_count:,} clients were read"
        gap = Missing.of(Reason.PARTLY_READ, "CONNZ", detail)
    return Seen(_distinct_responders(busiest.value), "CONNZ", gap)


def _distinct_responders(page: Connz) -> tuple[Responder, ...]:
    """Return the responders of all clients on a page of CONNZ, each once."""
    responders: list[Responder] = []
    for client in page.connections or ():
        responders += _responders(client)
    return tuple(dict.fromkeys(responders))


def _responders(client: ConnzEntry) -> Iterator[Responder]:
    """Yield the subscriptions on which a client responds to requests.

    A queue subscription of a NATS service, or on a subject of Symphony's services, is declared as a responder. Any
    other counts if the client has published about one message for each that the subscription has received.
    """
    subscriptions = client.subscriptions_list_detail or ()
    # a NATS service subscribes to the discovery subjects of the service API
    is_service = _subscribes_under(client, _DISCOVERY_PREFIX)
    # a client with an inbox publishes requests, so its messages need not be responses
    has_inbox = _subscribes_under(client, _INBOX)
    for subscription in subscriptions:
        is_internal = subscription.subject.startswith(("$", _INBOX))
        if is_internal:
            continue
        is_queue = bool(subscription.qgroup)
        is_declared = is_queue and (is_service or subscription.subject.startswith(_SYMPHONY_PREFIXES))
        if is_declared or _seems_to_respond(subscription.msgs, client.in_msgs, is_queue=is_queue, has_inbox=has_inbox):
            # $G is the global account, which has the clients without an account
            yield Responder(client.account or "$G", subscription.subject, is_declared)


def _subscribes_under(client: ConnzEntry, prefix: str) -> bool:
    """Tell whether a client has a subscription whose subject begins with ``prefix``."""
    return any(subscription.subject.startswith(prefix) for subscription in client.subscriptions_list_detail or ())


def _seems_to_respond(received: int, published: int, *, is_queue: bool, has_inbox: bool) -> bool:
    """Tell whether a client has ``published`` enough messages to have answered those that a subscription ``received``.

    It must have answered 90 % of them, not counting the last one, which may still be in progress. A client with an
    inbox also publishes requests of its own, so the count proves nothing. The exception is a queue subscription, which
    is typical of a service.
    """
    publishes_as_many = received > 0 and published >= max(1, 0.9 * (received - 1))
    return publishes_as_many and (is_queue or not has_inbox)
