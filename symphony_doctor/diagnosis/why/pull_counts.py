"""Counts pulls through the message counters of the servers' own subscriptions (SUBSZ). Clients notice nothing."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Final, NamedTuple

from msgspec import Struct

from symphony_doctor.diagnosis.why.inquiry import RequestInquiry
from symphony_doctor.diagnosis.why.pull_watch import PULLS
from symphony_doctor.diagnosis.why.responses import ByNode, subscriptions_in
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.subjects import overlap

_API: Final = "$JS.API.>"
"""Each account imports these subjects on each server. The import counts every request, and passes on all but pulls
and direct gets to the subscription of the system account on each server."""
_MAX_SUBSCRIPTIONS: Final = 10_000


class _Subscription(NamedTuple):
    node: str
    client: int
    sid: str
    subject: str


class Counters(Struct, frozen=True):
    """The number of messages of each subscription to subjects of the JetStream API."""

    of_account: dict[_Subscription, int]
    of_system: dict[_Subscription, int]


async def read_counters(inquiry: RequestInquiry, account: str) -> Counters | None:
    """Read the message count of each subscription to the JetStream API, in an account and in the system account.

    Return ``None`` unless all servers have responded completely.
    """
    system = system_account(inquiry.cluster)
    if not account or not system or any(node.is_down for node in inquiry.cluster.nodes):
        return None
    responses = await asyncio.gather(
        inquiry.ask_each_server("SUBSZ", subscriptions=True, account=account, limit=_MAX_SUBSCRIPTIONS),
        inquiry.ask_each_server("SUBSZ", subscriptions=True, account=system, test="$JS.API.INFO"),
    )
    if not all(map(_is_complete, responses)):
        return None
    of_account, of_system = responses
    return Counters(of_account=_counters_in(of_account), of_system=_counters_in(of_system))


def counted_pulls(before: Counters, after: Counters, stream: str) -> dict[str, int]:
    """Return by consumer name how many pulls the consumers of a stream have received between two readings.

    The leader of a consumer subscribes to its exact pull subject. The count is known only if that subscription is the
    only one, and is in both readings; a new leader makes a new one.
    """
    prefix = f"{PULLS}.{stream}."
    subscriptions_per_subject = Counter(subscription.subject for subscription in after.of_account)
    pulls_by_consumer = {}
    for subscription, messages_after in after.of_account.items():
        subject = subscription.subject
        messages_before = before.of_account.get(subscription)
        is_of_one_consumer = (
            subject.startswith(prefix)
            and not subject.endswith((".*", ".>"))
            and subscriptions_per_subject[subject] == 1
        )
        if is_of_one_consumer and messages_before is not None and messages_before <= messages_after:
            pulls_by_consumer[subject.removeprefix(prefix)] = messages_after - messages_before
    return pulls_by_consumer


def count_unreceived(outer: tuple[Counters, Counters], inner: tuple[Counters, Counters], *, is_steady: bool) -> int:
    """Return a lower bound for the number of pulls and direct gets that had no subscriber; 0 if it is unknown.

    The account's import of ``$JS.API.>`` counts every request. From that total, subtract the ordinary API requests, and
    the pulls and direct gets that a consumer or a stream has received.

    ``outer`` and ``inner`` are the readings at the start and the end of two nested periods. The servers are not read at
    the same moment. To keep the result a lower bound, the total is from the shorter period, and the subtracted counts
    are from the longer one. ``is_steady`` means that no consumer was created or deleted.
    """
    outer_start, outer_end = outer
    inner_start, inner_end = inner
    system_increases = _increases(outer_start.of_system, outer_end.of_system)
    outer_increases = _increases(outer_start.of_account, outer_end.of_account)
    inner_increases = _increases(inner_start.of_account, inner_end.of_account)
    if not system_increases or outer_increases is None or inner_increases is None:
        return 0  # a counter has gone or has started again, or the system account has none

    # the system account receives each ordinary API request on every server
    api_request_count = max(system_increases.values())
    if api_request_count and not is_steady:
        return 0  # one of these requests may have deleted a consumer, and with it the count of its pulls
    total_count = _count_imported(inner_increases)
    if total_count is None:
        return 0
    server_count = len({subscription.node for subscription in system_increases})
    return max(0, total_count - api_request_count - _count_received(outer_increases, server_count))


def _count_imported(increases: dict[_Subscription, int]) -> int | None:
    """Return how many requests have passed an account's imports of ``$JS.API.>`` on all servers.

    Each server has one such import. A second subscription to that subject is a client's, and cannot be told from the
    import, so the result is then ``None``.
    """
    imports = [subscription for subscription in increases if subscription.subject == _API]
    if len(imports) > len({subscription.node for subscription in imports}):
        return None
    return sum(increases[subscription] for subscription in imports)


def _count_received(increases: dict[_Subscription, int], server_count: int) -> int:
    """Return how often, at most, the imports have counted the pulls and direct gets that reached a subscriber.

    Such a request passes the import of each server that it is routed to, so it can be counted once on every server.
    """
    return server_count * sum(count for subscription, count in increases.items() if subscription.subject != _API)


def _increases(before: dict[_Subscription, int], after: dict[_Subscription, int]) -> dict[_Subscription, int] | None:
    """Return the increase of each counter; ``None`` if one has gone or has started again."""
    if any(after.get(subscription, -1) < count for subscription, count in before.items()):
        return None
    return {subscription: count - before.get(subscription, 0) for subscription, count in after.items()}


def _is_complete(responses: ByNode) -> bool:
    """Tell whether each server has responded with a list of subscriptions that was not cut off."""
    if not responses:
        return False
    for response in responses.values():
        if not isinstance(response, Seen) or len(response.value.subscriptions_list) >= _MAX_SUBSCRIPTIONS:
            return False
    return True


def _counters_in(responses: ByNode) -> dict[_Subscription, int]:
    """Return the message count of each subscription to the JetStream API in some SUBSZ responses."""
    return {
        _Subscription(node, subscription.cid, subscription.sid, subscription.subject): subscription.msgs
        for node, subscription in subscriptions_in(responses)
        if overlap(subscription.subject, _API)
    }
